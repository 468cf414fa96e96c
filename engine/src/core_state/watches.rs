//! Tells the cores that serve consumers which partitions have new records, so that they read only those
//! ([`crate::fetch_interest`]).
//!
//! A fetch with a [`Watcher`] leaves a *watch* on each partition that it has read to the end. The watch reports the size of
//! new records until they reach the minimum size of the fetch. It also ends when it expires or the replica stops leading.
//!
//! Invariants:
//! 1. Between steps, a watch on a leader has reported all readable records.
//! 2. The watches are within their limit, and one tenant cannot take all of it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::context::CoreContext;
use crate::fairness::SharedLimit;
use crate::ids::{Offset, PartitionId, TenantId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::metadata::Isolation;
use crate::partition::{Partitions, Replica};
use crate::request::{Change, Fetch, Fetched, Watcher, WatcherId};
use crate::time::Monotonic;

/// The watches on the partitions of one core.
#[derive(Debug)]
pub(super) struct Watches {
    watches: BTreeMap<(PartitionId, WatcherId), Watch>,
    limit: SharedLimit,
    /// The changes of this step.
    unsent: Vec<(WatcherId, Change)>,
}

#[derive(Debug)]
struct Watch {
    tenant: TenantId,
    round: u32,
    until: Monotonic,
    isolation: Isolation,
    /// The records below this offset were read or reported.
    end: Offset,
    /// The watch ends once it has reported this many more bytes.
    missing_bytes: usize,
}

impl Watches {
    pub fn new(watches_max: usize) -> Self {
        Self {
            watches: BTreeMap::new(),
            limit: SharedLimit::new(watches_max),
            unsent: Vec::new(),
        }
    }

    /// Watches a partition if `fetched`, which was read from `offset`, has all its readable records. Returns the offset that
    /// follows them.
    pub fn start(
        &mut self,
        (fetch, watcher, tenant): (&Fetch, Watcher, TenantId),
        replica: &Replica,
        offset: Offset,
        fetched: &Fetched,
    ) -> Option<Offset> {
        let next = if fetched.batches.is_empty() {
            offset
        } else {
            fetched.next_offset()?
        };
        let end = replica.store.readable_end(fetch.isolation);
        let fits = self.limit.fits(tenant, 1)
            || self
                .watches
                .contains_key(&(replica.partition(), watcher.id));
        if next < end || fetched.needs_client_action() || !fits {
            return None;
        }
        let watch = Watch {
            tenant,
            round: watcher.round,
            until: watcher.until,
            isolation: fetch.isolation,
            end: next,
            missing_bytes: fetch.bytes_min.max(1),
        };
        // The tenant of a connection's fetches changes when a second tenant is created.
        if let Some(replaced) = self
            .watches
            .insert((replica.partition(), watcher.id), watch)
        {
            self.limit.release(replaced.tenant, 1);
        }
        self.limit.add(tenant, 1);
        Some(next)
    }

    pub fn covers(&self, partition: PartitionId) -> bool {
        self.watches.range(keys_of(partition)).next().is_some()
    }

    /// Reports the new records of a replica.
    pub fn on_records(&mut self, replica: &Replica) {
        self.report(replica.partition(), |watch| {
            let end = replica.store.readable_end(watch.isolation);
            // The high watermark can advance while an open transaction holds back the last stable offset.
            if end <= watch.end {
                return 0;
            }
            let start = core::mem::replace(&mut watch.end, end);
            // Records that are not cached count as sufficient.
            let bytes = replica.tail_bytes(start..end, watch.missing_bytes);
            bytes.unwrap_or(watch.missing_bytes)
        });
    }

    /// Ends the watches of a partition, and makes their watchers read it again.
    pub fn cancel(&mut self, partition: PartitionId) {
        self.report(partition, |_| usize::MAX);
    }

    fn report(&mut self, partition: PartitionId, mut new_bytes: impl FnMut(&mut Watch) -> usize) {
        let ended = self
            .watches
            .extract_if(keys_of(partition), |(_, watcher), watch| {
                let round = watch.round;
                let bytes = new_bytes(watch);
                if bytes > 0 {
                    self.unsent.push((
                        *watcher,
                        Change {
                            partition,
                            round,
                            bytes,
                        },
                    ));
                }
                watch.missing_bytes = watch.missing_bytes.saturating_sub(bytes);
                watch.missing_bytes == 0
            });
        ended.for_each(|(_, watch)| self.limit.release(watch.tenant, 1));
    }

    /// Sends each watcher the changes of this step, in one message.
    pub fn notify(&mut self, cx: &mut CoreContext) {
        self.unsent
            .sort_unstable_by_key(|(watcher, change)| (*watcher, change.partition));
        for of_watcher in self
            .unsent
            .chunk_by(|(first, _), (second, _)| first == second)
        {
            cx.notify(
                of_watcher[0].0,
                of_watcher.iter().map(|(_, change)| *change).collect(),
            );
        }
        self.unsent.clear();
    }

    pub fn expire(&mut self, now: Monotonic) {
        let expired = self.watches.extract_if(.., |_, watch| watch.until < now);
        expired.for_each(|(_, watch)| self.limit.release(watch.tenant, 1));
    }

    pub fn check_invariants(&self, partitions: &Partitions, checker: &mut Checker) {
        invariant!(1, self.unsent.is_empty(), "{:?} are not sent", self.unsent);
        for ((partition, _), watch) in checker.walk(&self.watches) {
            let replica = partitions.get(*partition);
            let is_current = |replica: &Replica| {
                replica.check_leader().is_err()
                    || replica.store.readable_end(watch.isolation) <= watch.end
            };
            invariant!(
                1,
                replica.is_some_and(is_current),
                "partition {partition} has {watch:?}"
            );
        }
        invariant_eq!(2, self.limit.total(), self.watches.len());
    }
}

fn keys_of(partition: PartitionId) -> RangeInclusive<(PartitionId, WatcherId)> {
    (partition, WatcherId::MIN)..=(partition, WatcherId::MAX)
}
