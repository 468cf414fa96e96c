//! Serves an operator's requests for drives, and passes them on to the broker that has the drives.

use std::path::Path;

use corelog_control::Control;
use corelog_engine::drive::DriveIndex;
use corelog_engine::health::DriveHealth;
use corelog_engine::ids::{BrokerId, TopicId};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use corelog_net::peer::drives::{DriveContent, DriveRequest, DriveResult};
use corelog_runtime::channel::{Reply, Sender, reply};
use tokio::time::timeout;

use super::controller::{DRIVES_TIMEOUT, send_to_broker};
use crate::mesh::{CoreSenders, ToCore};

/// Sends a request to another broker.
pub(super) async fn forward(
    control: Control,
    broker: BrokerId,
    request: DriveRequest,
) -> DriveResult {
    match send_to_broker(control, broker, ControllerMessage::Drives(request)).await {
        Some(ControllerResponse::Drives(result)) => result,
        _ => Err(no_response(&format!("broker {broker}"))),
    }
}

/// Serves a request for this broker's `drives`.
pub(super) async fn serve(
    drives: Vec<DriveHealth>,
    cores: CoreSenders,
    request: DriveRequest,
) -> DriveResult {
    match request {
        DriveRequest::Describe(topic) => {
            let contents = contents(drives.len(), &cores, topic).await?;
            Ok(drives.into_iter().zip(contents).collect())
        }
        DriveRequest::Change(name, command) => {
            let index = find(&drives, &name)?;
            ask(&cores[0], |reply| {
                ToCore::DriveCommand(index, command, reply)
            })
            .await??;
            Ok(Vec::new())
        }
    }
}

/// Fails unless all cores report, because a drive that looks empty may be removed.
pub(super) async fn contents(
    drives: usize,
    cores: &CoreSenders,
    topic: Option<TopicId>,
) -> Result<Vec<DriveContent>, DetailedRejection> {
    let mut contents = vec![DriveContent::default(); drives];
    for core in cores {
        let report = ask(core, ToCore::Report).await?;
        for (content, drive) in contents.iter_mut().zip(&report.drives) {
            content.incoming += drive.incoming.len() as u64;
            for id in &drive.replicas {
                content.replicas += 1;
                content.log_bytes += report.partitions.get(id).map_or(0, |log| log.log_bytes);
                if Some(id.topic) == topic {
                    content.partitions.push(id.partition.get());
                }
            }
        }
    }
    Ok(contents)
}

fn find(drives: &[DriveHealth], name: &str) -> Result<DriveIndex, DetailedRejection> {
    for (index, drive) in DriveIndex::all(drives.len()).zip(drives) {
        if Path::new(&drive.path) == Path::new(name) || drive.id.to_string() == name {
            return Ok(index);
        }
    }
    let paths = Vec::from_iter(drives.iter().map(|drive| drive.path.as_str())).join(", ");
    let detail = format!("the broker has no drive {name:.200}; its drives are {paths}");
    Err(DetailedRejection::new(Rejection::InvalidRequest, detail))
}

async fn ask<T>(
    core: &Sender<ToCore>,
    message: impl FnOnce(Reply<T>) -> ToCore,
) -> Result<T, DetailedRejection> {
    let (sender, response) = reply();
    let exchange = async {
        core.send(message(sender)).await.ok()?;
        response.await.ok()
    };
    let response = timeout(DRIVES_TIMEOUT, exchange).await.ok().flatten();
    response.ok_or_else(|| no_response("a core of the broker"))
}

fn no_response(from: &str) -> DetailedRejection {
    let detail = format!("no response from {from}; it is safe to repeat the request");
    DetailedRejection::new(Rejection::RequestTimedOut, detail)
}
