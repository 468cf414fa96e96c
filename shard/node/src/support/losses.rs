//! Keeps a broker that has lost files from serving or voting with what remains.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corelog_control::{AppliedIndex, Control, ControlError, FaultCounters};
use corelog_engine::controller::{last_replicas, mark_replicas_lost};
use corelog_engine::corruption::Corruption;
use corelog_engine::ids::BrokerId;
use corelog_engine::log::LogFloors;
use corelog_engine::metadata::identity_file::StoreIdentity;
use corelog_engine::metadata::{Image, MetadataRecord};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::{SupportOptions, decide_with_retry};
use crate::data_directory::loss::LossList;
use crate::data_directory::{Drive, JournalLoss, discard_journals, update_identity, write_floors};
use crate::data_loss::remedy;
use crate::event_loop::FLOORS_INTERVAL;

/// The minimum time between two updates of the identity file.
const IDENTITY_INTERVAL: Duration = Duration::from_millis(250);

/// The replicas of a starting broker that may lack acknowledged records.
#[derive(Clone, Default)]
struct StaleReplicas {
    journals: Vec<JournalLoss>,
    accepted: LossList,
    /// Whether the data directory was rolled back, which affects every replica.
    is_rolled_back: bool,
    faults: Arc<FaultCounters>,
}

impl StaleReplicas {
    /// Returns the records that mark them as lost, or the damage of a journal that affects the last replica of a partition.
    fn mark_lost(
        &self,
        image: &Image,
        broker: BrokerId,
    ) -> Result<Vec<MetadataRecord>, Corruption> {
        let loss_of = |id| self.journals.iter().find(|loss| loss.affects(id));
        if let Some(loss) = last_replicas(image, broker).find_map(|hosted| loss_of(hosted.id)) {
            return Err(loss.cause.clone());
        }
        let is_stale = |id| loss_of(id).is_some() || self.accepted.is_stale(id);
        let mut records = mark_replicas_lost(image, broker);
        records.retain(|record| {
            self.is_rolled_back
                || matches!(record, MetadataRecord::LogMarkedLost { partition, .. } if is_stale(*partition))
        });
        // A retry finds nothing to mark if an attempt without a response was committed.
        let counter = &self.faults.stale_replicas;
        counter.fetch_max(records.len() as u64, Ordering::Relaxed);
        Ok(records)
    }

    fn count(&self) -> u64 {
        self.faults.stale_replicas.load(Ordering::Relaxed)
    }
}

/// Marks the replicas as lost if they may lack acknowledged records. The image must be current, and
/// no core may have opened a log.
///
/// # Errors
/// If a journal is lost and a partition has no other replica.
pub(super) async fn discard_stale_replicas(
    control: &Control,
    options: &SupportOptions,
) -> Result<(), ControlError> {
    let broker = options.start.broker;
    let root = &options.data_dir;
    let journals = &options.losses.journals;
    let accepted = &options.losses.accepted;
    let cause = match journals.first() {
        Some(loss) => Some(loss.cause.to_string()),
        None if accepted.has_stale_replicas() => Some(String::from("a journal was lost")),
        None => control
            .has_stale_replicas()
            .then(|| String::from("the data directory was rolled back")),
    };
    if let Some(cause) = cause {
        let stale = StaleReplicas {
            journals: journals.clone(),
            accepted: accepted.clone(),
            is_rolled_back: control.has_stale_replicas(),
            faults: Arc::clone(&options.control_faults),
        };
        let mark = move |image: &Image| match stale.mark_lost(image, broker) {
            Ok(records) => Ok((records, Ok(stale.count()))),
            Err(cause) => Ok((Vec::new(), Err(cause))),
        };
        let (_, marked) = decide_with_retry(control, None, mark).await?;
        let replicas = marked.map_err(|cause| {
            let remedy = remedy(root);
            ControlError::DataLost(format!("acknowledged data may be lost: {cause}. {remedy}"))
        })?;
        if replicas > 0 {
            tracing::warn!(
                replicas,
                cause,
                "discarded replicas that may lack records; copying them again from their leaders"
            );
        }
        control.clear_stale_replicas().await?;
    }
    let storage = |error: std::io::Error| ControlError::Storage(error.to_string());
    if !journals.is_empty() {
        let count = journals.len() as u64;
        options
            .control_faults
            .lost_journals
            .fetch_add(count, Ordering::Relaxed);
        let discarded = options.drives.prepare(|_, root| discard_journals(root));
        discarded.await.map_err(storage)?;
    }
    if !accepted.is_empty() {
        tracing::warn!("starting without the data whose loss was accepted");
        let removed = options.drives.prepare_home(LossList::remove);
        removed.await.map_err(storage)?;
    }
    Ok(())
}

/// Records the progress of the metadata store in the identity file, so that the next start
/// recognizes another store or an older copy. Records it a last time when `stop` completes.
pub(super) async fn track_store(
    control: Control,
    options: SupportOptions,
    mut applied: watch::Receiver<AppliedIndex>,
    mut stop: oneshot::Receiver<()>,
) {
    let mut recorded = options.identity;
    let mut is_stopping = false;
    loop {
        let index = applied.borrow_and_update().0;
        let mut identity = recorded;
        identity.store = control.read(|image| {
            let current = StoreIdentity {
                offsets_topic: image.offsets_topic()?.id,
                index,
                is_shared: image.brokers().count() > 1,
            };
            // The other brokers recognize every later rollback.
            let shared = recorded
                .store
                .filter(|store| store.is_shared && current.is_shared);
            Some(shared.unwrap_or(current))
        });
        if identity != recorded {
            let write = move |drive: &Drive| {
                let mut own = identity;
                own.drive = identity.drive.and(Some(drive.id));
                update_identity(&drive.path, &own)
            };
            match options.drives.write_all(write).await {
                Ok(()) => recorded = identity,
                // The next change repeats the update.
                Err(error) => tracing::warn!(%error, "failed to update the identity file"),
            }
        }
        if is_stopping {
            return;
        }
        let changed = async {
            tokio::time::sleep(IDENTITY_INTERVAL).await;
            applied.changed().await
        };
        is_stopping = tokio::select! {
            changed = changed => changed.is_err(),
            _ = &mut stop => true,
        };
    }
}

/// Stores the floors that the cores report, so that the next start recognizes an older copy of a log. No publish waits for it.
pub(super) struct FloorWriter {
    floors: watch::Sender<LogFloors>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl FloorWriter {
    /// Starts with the floors that are `stored` already.
    pub fn spawn(stored: LogFloors, control: Control, options: &SupportOptions) -> Self {
        let (floors, mut changes) = watch::channel(stored);
        let (stop, mut stopped) = oneshot::channel();
        let drives = options.drives.clone();
        let broker = options.start.broker;
        let pruned = floors.clone();
        let task = tokio::spawn(async move {
            let mut is_stopping = false;
            let mut has_failed = false;
            while !is_stopping {
                is_stopping = tokio::select! {
                    () = tokio::time::sleep(FLOORS_INTERVAL) => false,
                    _ = &mut stopped => true,
                };
                if !has_failed && !changes.has_changed().unwrap_or(false) {
                    continue;
                }
                pruned.send_modify(|floors| {
                    control.read(|image| {
                        floors.retain_assigned(|id| Some(image.replica(id, broker)?.log_id))
                    });
                });
                let floors = changes.borrow_and_update().clone();
                let result = drives
                    .write_all(move |drive| write_floors(&drive.path, &floors))
                    .await;
                if let Err(error) = &result
                    && !has_failed
                {
                    tracing::warn!(%error, "failed to store the floors of the logs; retrying");
                }
                has_failed = result.is_err();
            }
        });
        Self { floors, stop, task }
    }

    pub fn update(&self, newer: LogFloors) {
        self.floors.send_if_modified(|floors| floors.update(newer));
    }

    /// Stores the floors a last time.
    pub async fn finish(self) {
        drop(self.stop);
        let _ = self.task.await;
    }
}

#[cfg(test)]
mod tests {
    use corelog_engine::controller::{self, BrokerStart, TopicDefaults};
    use corelog_engine::ids::IncarnationId;

    use super::*;
    use crate::randomness::random_id;

    const BROKER: BrokerId = BrokerId(1);
    const INCARNATION: IncarnationId = IncarnationId([1; 16]);

    fn apply(records: Vec<MetadataRecord>, image: &mut Image) {
        for record in &records {
            image.apply(record).unwrap();
        }
    }

    /// Three brokers with the offsets topic, whose logs on [`BROKER`] are initialized.
    fn cluster() -> Image {
        let mut image = Image::new();
        for id in 1..=3 {
            let start = BrokerStart {
                broker: BrokerId(id),
                incarnation: INCARNATION,
                zone: format!("zone-{id}"),
                cores: 1,
                addresses: Vec::new(),
            };
            let records = controller::start_broker(&image, &start);
            apply(records.unwrap(), &mut image);
        }
        let defaults = TopicDefaults::default();
        let records = controller::ensure_offsets_topic(&image, &defaults, &mut random_id);
        apply(records.unwrap(), &mut image);
        let records = image.replicas_on(BROKER).flat_map(|hosted| {
            let log_id = hosted.replica.log_id;
            controller::initialize_log(&image, hosted.id, log_id, INCARNATION, INCARNATION).unwrap()
        });
        apply(records.collect(), &mut image);
        image
    }

    #[test]
    fn retried_proposal_counts_each_stale_replica_once() {
        let mut image = cluster();
        let replicas = image.replicas_on(BROKER).count() as u64;
        assert_ne!(replicas, 0);
        let stale = StaleReplicas {
            is_rolled_back: true,
            ..StaleReplicas::default()
        };
        // The first attempt is lost, and so is the response to the second.
        stale.mark_lost(&image, BROKER).unwrap();
        apply(stale.mark_lost(&image, BROKER).unwrap(), &mut image);
        assert_eq!(stale.mark_lost(&image, BROKER).unwrap(), []);
        assert_eq!(stale.count(), replicas);
    }
}
