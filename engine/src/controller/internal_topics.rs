//! Adds replicas to internal topics as zones, or the brokers of a single zone, join the cluster. `rebalance` spreads them within each zone.
//!
//! The first broker creates the internal topics with one replica. The cluster cannot survive the
//! loss of that broker until they span all zones, and only brokers with replicas can coordinate groups and transactions.

use super::brokers::missing_replicas;
use super::decisions::Decisions;
use super::moves::add_next_replica;
use super::view::View;
use crate::time::Monotonic;

/// Interval between two checks while replicas are missing.
const CHECK_INTERVAL_MS: u64 = 500;

/// Schedules the checks for missing replicas.
#[derive(Debug, Default)]
pub(super) struct InternalTopics {
    next_check: Option<Monotonic>,
}

impl InternalTopics {
    pub(super) fn next_wake(&self) -> Option<Monotonic> {
        self.next_check
    }

    /// Requests a check. A scheduled check keeps its time, so that its proposals can commit first.
    pub(super) fn schedule(&mut self, now: Monotonic) {
        self.next_check.get_or_insert(now);
    }

    /// Proposes one more replica for each partition that lacks some.
    pub(super) fn process_due<'a>(&mut self, view: &View<'a>, out: &mut Decisions<'a>) {
        if self.next_check.take_if(|due| *due <= view.now).is_none() {
            return;
        }
        for id in missing_replicas(view.image) {
            self.next_check = Some(view.now.plus_ms(CHECK_INTERVAL_MS));
            // If no broker is reachable and has room, the next check tries again.
            if let Some(partition) = view.image.partition(id) {
                add_next_replica(id, partition, view, out);
            }
        }
    }
}
