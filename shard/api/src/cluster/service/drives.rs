//! The status and the administration of the brokers' drives.

use std::collections::BTreeSet;

use corelog_engine::health::DriveHealth;
use corelog_engine::ids::{BrokerId, PartitionId, TopicId};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::PartitionDescription;
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_net::peer::drives::{DriveCommand, DriveRequest, DriveResult};
use corelog_runtime::channel::reply;
use corelog_runtime::tenants::retain_yielding;

use crate::mesh::{ToCore, ToSupport};
use crate::service::Service;
use crate::service::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};

/// The drives of the brokers.
#[derive(Clone, Copy)]
pub struct Drives<'a> {
    service: &'a Service,
}

impl Service {
    /// The drives of the brokers.
    pub fn drives(&self) -> Drives<'_> {
        Drives { service: self }
    }
}

/// The replicas on one of this broker's drives.
#[derive(Clone, Default)]
pub struct DriveLogs {
    /// The offsets and sizes of the replicas, including those that are moving here.
    pub logs: Vec<(PartitionId, PartitionDescription)>,
    /// Which of them are moving here.
    pub incoming: BTreeSet<PartitionId>,
}

impl Drives<'_> {
    /// The state of this broker's drives.
    pub async fn local(self) -> Result<Vec<DriveHealth>, DetailedRejection> {
        self.service.authorize(Action::DescribeCluster)?;
        self.service
            .shard
            .call_support(ToSupport::LocalDrives)
            .await
    }

    /// This broker's drives, with the visible replicas that the routing policy reaches.
    pub async fn describe_logs(self) -> Result<Vec<(DriveHealth, DriveLogs)>, DetailedRejection> {
        let service = self.service;
        service.authorize(Action::DescribeReplicas)?;
        let mut drives = service.shard.call_support(ToSupport::LocalDrives).await?;
        let mut contents = vec![DriveLogs::default(); drives.len()];
        for inbox in service.shard.core_senders() {
            let (sender, receiver) = reply();
            // A core that has exited has no logs to report.
            if inbox.send(ToCore::Report(sender)).await.is_ok()
                && let Ok(report) = receiver.await
            {
                for (content, drive) in contents.iter_mut().zip(&report.drives) {
                    let ids = drive.replicas.iter().chain(&drive.incoming);
                    content.logs.extend(
                        ids.filter_map(|id| Some((*id, report.partitions.get(id).cloned()?))),
                    );
                    content.incoming.extend(&drive.incoming);
                }
            }
        }
        for (drive, content) in drives.iter_mut().zip(&mut contents) {
            // The free space would reveal how much other tenants store.
            drive.space = if service.is_operator() {
                drive.space
            } else {
                None
            };
            retain_yielding(&mut content.logs, |(id, _)| {
                service.serves(*id) && service.permits_topic(TopicAccess::Describe, id.topic)
            })
            .await;
        }
        Ok(drives.into_iter().zip(contents).collect())
    }

    /// The drives of one broker or of all, with their partitions of `topic`.
    pub async fn list(
        self,
        broker: Option<BrokerId>,
        topic: Option<TopicId>,
    ) -> Result<Vec<(BrokerId, DriveResult)>, DetailedRejection> {
        self.service.authorize(Action::DescribeCluster)?;
        if let Some(broker) = broker {
            let drives = self.send(broker, DriveRequest::Describe(topic)).await?;
            return Ok(vec![(broker, Ok(drives))]);
        }
        let brokers = self.service.shard.image(|image| {
            let members = image
                .brokers()
                .filter(|(_, broker)| !broker.is_decommissioned());
            Vec::from_iter(members.map(|(id, _)| id))
        });
        let describe = |broker| {
            let sent = self.send(broker, DriveRequest::Describe(topic));
            async move { (broker, sent.await) }
        };
        Ok(fan_out(IN_FLIGHT_REQUESTS_MAX, brokers, describe).await)
    }

    /// Changes the drive with this path or id. Completes before the replicas have moved.
    pub async fn change(
        self,
        broker: BrokerId,
        drive: &str,
        command: DriveCommand,
    ) -> Result<(), DetailedRejection> {
        self.service.authorize(Action::AlterCluster)?;
        let target = format!("drive {drive} of broker {broker}");
        let (operation, resource) = match command {
            DriveCommand::Drain => ("drain_drive", target),
            DriveCommand::CancelDrain => ("cancel_drive_drain", target),
            DriveCommand::Receive(id) => {
                let topic = self.service.audit_name(id.topic);
                (
                    "move_to_drive",
                    format!("partition {topic}-{} to {target}", id.partition),
                )
            }
        };
        let sent = self.send(broker, DriveRequest::Change(drive.to_owned(), command));
        self.service
            .audited(operation, resource, sent)
            .await
            .map(drop)
    }

    fn send(self, broker: BrokerId, request: DriveRequest) -> impl Future<Output = DriveResult> {
        let message = move |reply| ToSupport::Drives(broker, request, reply);
        let sent = self
            .require_reachable(broker)
            .map(|()| self.service.shard.call_support(message));
        async move { sent?.await }
    }

    fn require_reachable(self, broker: BrokerId) -> Result<(), DetailedRejection> {
        let shard = &self.service.shard;
        if shard.image(|image| (image.broker(broker)).is_none_or(|known| known.is_decommissioned()))
        {
            let detail = format!("the cluster has no broker {broker}");
            return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        }
        if broker != shard.settings().broker && shard.cluster_view().drives_of(broker).is_empty() {
            let detail = format!("broker {broker} does not report its drives; start or upgrade it");
            return Err(DetailedRejection::new(Rejection::RequestTimedOut, detail));
        }
        Ok(())
    }
}
