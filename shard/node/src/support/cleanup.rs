//! Removes the directories of deleted topics and of replicas that moved to other brokers.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corelog_control::ControlError;
use corelog_engine::broker::{DeletionStep, StepOutcome, is_reassigned};
use corelog_engine::controller::{delete_topic, keeps_former_replica};
use corelog_engine::drive::{DriveIndex, DriveState};
use corelog_engine::ids::{BrokerId, TopicId};
use corelog_engine::metadata::{Image, TopicTag};
use corelog_engine::rejection::DetailedRejection;
use corelog_runtime::channel::{Reply, reply};

use super::{PROPOSAL_TIMEOUT, Support, SupportOptions, decide_with_retry, to_rejection};
use crate::data_directory::{self, DeletionScan};
use crate::mesh::ToCore;

/// Initial delay between checks of whether the cores have released a deleted topic.
const DELETION_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// The longest such delay.
const DELETION_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The time between two checks for former replicas that can be deleted.
const FORMER_REPLICAS_INTERVAL: Duration = Duration::from_secs(2);

/// A request to delete a topic: the tag that the topic must have, and the response channel.
pub(super) type DeleteRequest = (Option<TopicTag>, Reply<Result<(), DetailedRejection>>);

type Step = DeletionStep<DeleteRequest>;

/// Moves unassigned logs away and finds the deletions that the previous process did not finish.
/// `image` must include all changes committed before this start.
pub(super) async fn scan_data_directory(
    options: &SupportOptions,
    image: &Image,
    deleted: &[TopicId],
) -> io::Result<DeletionScan> {
    let broker = options.start.broker;
    let known = Arc::new((image.clone(), deleted.to_vec()));
    let scans = options.drives.prepare(move |_, root| {
        let (image, deleted) = &*known;
        Ok(scan_drive(root, broker, image, deleted))
    });
    let mut all = DeletionScan::default();
    for scan in scans.await? {
        all.deleted.extend(scan.deleted);
    }
    all.deleted.sort();
    all.deleted.dedup();
    Ok(all)
}

fn scan_drive(root: &Path, broker: BrokerId, image: &Image, deleted: &[TopicId]) -> DeletionScan {
    let has_moved = |partition| is_reassigned(image, partition, broker);
    match data_directory::move_unassigned_logs(root, has_moved) {
        Ok(0) => {}
        Ok(count) => tracing::info!(
            count,
            "removing partitions that were reassigned to other brokers"
        ),
        Err(error) => {
            tracing::warn!(%error, "failed to move the logs of reassigned partitions");
        }
    }
    let is_known = |topic| image.topic(topic).is_some();
    let scan = match data_directory::scan_deletions(root, deleted, is_known) {
        Ok(scan) => scan,
        Err(error) => {
            tracing::warn!(%error, "failed to scan for interrupted topic deletions; retrying at the next start");
            return DeletionScan::default();
        }
    };
    if let Some(first) = scan.unknown.first() {
        tracing::warn!(
            directories = scan.unknown.len(),
            first,
            "ignoring directories in topics/ that are not in the metadata"
        );
    }
    scan
}

impl Support {
    /// Handles a client's request to delete a topic.
    pub(super) async fn delete_topic(&self, topic: TopicId, request: DeleteRequest) {
        let mut deletions = self.deletions.lock().await;
        let accepted = self
            .control
            .read(|image| deletions.request(image, topic, request));
        drop(deletions);
        match accepted {
            Ok(step) => self.run_deletion(topic, step).await,
            Err(((_, reply), error)) => drop(reply.send(Err(error))),
        }
    }

    /// Removes the directory of a topic that is deleted in the metadata.
    pub(super) async fn clean_up_topic(self: Arc<Self>, topic: TopicId) {
        let step = self.deletions.lock().await.on_deleted(topic);
        self.run_deletion(topic, step).await;
    }

    async fn run_deletion(&self, topic: TopicId, mut next: Option<Step>) {
        while let Some(step) = next {
            let outcome = self.perform_step(topic, step).await;
            next = self.deletions.lock().await.complete(topic, outcome);
        }
    }

    async fn perform_step(&self, topic: TopicId, step: Step) -> StepOutcome {
        let drives = &self.options.drives;
        let (operation, action): (fn(&Path, _) -> _, _) = match step {
            Step::Propose(request) => return self.propose_deletion(topic, request).await,
            Step::AwaitRelease => {
                let mut delay = DELETION_BACKOFF_MIN;
                while !self.is_topic_released(topic).await {
                    tokio::time::sleep(delay).await;
                    delay = (delay * 2).min(DELETION_BACKOFF_MAX);
                }
                return StepOutcome::Finished;
            }
            Step::WriteMarker => (data_directory::mark_deletion, "write the marker"),
            Step::RemoveMarker => (data_directory::unmark_deletion, "remove the marker"),
            Step::RemoveDirectory => {
                // The marker on any drive makes the next start repeat the removal on all of them.
                if let Err(error) = drives
                    .run_on_all(move |root| data_directory::remove_topic(root, topic))
                    .await
                {
                    tracing::warn!(%topic, %error, "failed to remove the directory of a deleted topic; retrying at the next start");
                    return StepOutcome::Finished;
                }
                (data_directory::unmark_deletion, "remove the marker")
            }
        };
        for (drive, _) in drives.working() {
            let work = drives.run(drive, move |root| operation(root, topic));
            if let Err(error) = drives.while_online(drive, work).await {
                tracing::warn!(%topic, %error, "failed to {action} while deleting a topic");
            }
        }
        StepOutcome::Finished
    }

    async fn propose_deletion(
        &self,
        topic: TopicId,
        (expected, reply): DeleteRequest,
    ) -> StepOutcome {
        let plan = move |image: &Image| Ok((delete_topic(image, topic, expected)?, ()));
        let result = decide_with_retry(&self.control, Some(PROPOSAL_TIMEOUT), plan).await;
        if let Ok((index, ())) = result {
            self.distribution.wait_until_applied(index).await;
        }
        let outcome = match result {
            Err(ControlError::Rejected(_) | ControlError::Overloaded { .. }) => {
                StepOutcome::Rejected
            }
            _ => StepOutcome::Finished,
        };
        let _ = reply.send(result.map(drop).map_err(to_rejection));
        outcome
    }

    async fn is_topic_released(&self, topic: TopicId) -> bool {
        for core in &self.cores {
            let (reply_to, receiver) = reply();
            let sent = core.send(ToCore::IsTopicReleased(topic, reply_to)).await;
            if sent.is_err() || !receiver.await.unwrap_or(false) {
                return false;
            }
        }
        true
    }

    /// Deletes the logs of former replicas, each once it can no longer be the best copy of its partition. Runs until the drive fails.
    pub(super) async fn delete_former_replicas(self: Arc<Self>, drive: DriveIndex) {
        let drives = &self.options.drives;
        let broker = self.options.start.broker;
        let mut kept_count = 0;
        let mut has_failed = false;
        loop {
            let status = drives.statuses()[drive.get()];
            if status.state == DriveState::Failed {
                return;
            }
            let control = self.control.clone();
            let is_needed = move |id| {
                control.read(|image| keeps_former_replica(image, id, broker, status.level))
            };
            let result = drives
                .run(drive, move |root| {
                    data_directory::delete_unassigned_logs(root, is_needed)
                })
                .await;
            match &result {
                Ok(kept) => {
                    if kept.len() > kept_count {
                        tracing::warn!(logs = kept.len(), first = %kept[0].display(), "keeping outdated logs until their partitions have been replicated again");
                    }
                    kept_count = kept.len();
                }
                Err(_) if has_failed => {}
                Err(error) => tracing::warn!(%error, "failed to delete former replicas; retrying"),
            }
            has_failed = result.is_err();
            tokio::time::sleep(FORMER_REPLICAS_INTERVAL).await;
        }
    }
}
