//! Tells the coordinators what retention has deleted after an abandoned group gave way, so that the group's loss is still
//! known once it has committed a later offset.
//!
//! A report follows the deletion, because only whole segments go, and the remote tier takes its time. If the leader fails in
//! between, the loss is visible only until that commit.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::context::Environment;
use crate::ids::{Offset, PartitionId};
use crate::partition::{Partitions, Replica};
use crate::request::DeletedRecords;
use crate::time::Monotonic;

/// How long the deletions that follow a verdict are reported, in milliseconds.
const WATCH_MS: u64 = 60_000;

#[derive(Debug)]
struct Watch {
    /// All coordinators know of the deletions below this offset, or are being told.
    reported_end: Offset,
    until: Monotonic,
}

/// The partitions in which a group has recently given way.
#[derive(Debug, Default)]
pub(super) struct Losses(BTreeMap<PartitionId, Watch>);

impl Losses {
    /// Must precede the verdict that releases the group's records.
    pub fn watch(&mut self, replica: &Replica, env: &Environment) {
        self.watch_from(replica.partition(), next_start(replica, env), env);
    }

    /// Reports these deletions again.
    pub fn on_undelivered(&mut self, deleted: &[DeletedRecords], env: &Environment) {
        for records in deleted {
            self.watch_from(records.partition, records.start, env);
        }
    }

    fn watch_from(&mut self, id: PartitionId, offset: Offset, env: &Environment) {
        let earlier = self.0.get(&id).map(|watch| watch.reported_end);
        let watch = Watch {
            reported_end: earlier.map_or(offset, |earlier| earlier.min(offset)),
            until: env.now.monotonic.plus_ms(WATCH_MS),
        };
        self.0.insert(id, watch);
    }

    /// The deletions that have not been reported yet, by partition.
    pub fn take_deleted(
        &mut self,
        partitions: &Partitions,
        env: &Environment,
    ) -> Vec<DeletedRecords> {
        let mut deleted = Vec::new();
        self.0.retain(|&partition, watch| {
            let Some(replica) = partitions.get(partition) else {
                return false;
            };
            let (start, end) = (watch.reported_end, next_start(replica, env));
            if start < end {
                let voids = replica
                    .producers()
                    .transactions()
                    .voids()
                    .within(start..end);
                deleted.push(DeletedRecords {
                    partition,
                    start,
                    end,
                    voids,
                });
                watch.reported_end = end;
            }
            env.now.monotonic < watch.until
        });
        deleted
    }
}

/// The log start, including a change that is not durable yet. The report then precedes any reaction to the deletion.
fn next_start(replica: &Replica, env: &Environment) -> Offset {
    let start = replica.store.log_start();
    let partition = env.image.partition(replica.partition());
    match partition.and_then(|partition| partition.remote.as_ref()) {
        Some(remote) if remote.has_records() => start,
        _ => start.max(replica.log().next_start()),
    }
}
