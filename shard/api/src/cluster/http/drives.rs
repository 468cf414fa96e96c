//! `/v1/cluster/drives`: the status and the administration of drives.

use corelog_engine::ids::{BrokerId, PartitionId, PartitionIndex};
use corelog_net::http::drives::{DriveChange, DriveQuery, list_response};
use corelog_net::http::{HttpResponse, Problem};
use corelog_net::peer::drives::DriveCommand;

use crate::http::context::RequestContext;

pub(crate) async fn list_drives(
    context: &RequestContext,
    query: &DriveQuery,
) -> Result<HttpResponse, Problem> {
    let service = &context.service;
    let find = |name| service.topics().read_administered(name, |topic| topic.id);
    let topic = service
        .cluster()
        .describe(|_| query.topic.as_deref().map(find).transpose())??;
    let drives = service
        .drives()
        .list(query.broker.map(BrokerId), topic)
        .await?;
    Ok(list_response(drives))
}

pub(crate) async fn change_drive(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    // The variants of a change are buffered while they are parsed, which multiplies their size.
    context.service.require_operator()?;
    let body = context.read_json().await?;
    let change: DriveChange = body.parse()?;
    let service = &context.service;
    let (broker, drive, command) = match change {
        DriveChange::Drain { broker, drive } => (broker, drive, DriveCommand::Drain),
        DriveChange::CancelDrain { broker, drive } => (broker, drive, DriveCommand::CancelDrain),
        DriveChange::MoveReplica {
            broker,
            drive,
            topic,
            partition,
        } => {
            let id = PartitionId {
                topic: service
                    .topics()
                    .read_administered(&topic, |topic| topic.id)?,
                partition: PartitionIndex(partition),
            };
            (broker, drive, DriveCommand::Receive(id))
        }
    };
    service
        .drives()
        .change(BrokerId(broker), &drive, command)
        .await?;
    Ok(HttpResponse::no_content())
}
