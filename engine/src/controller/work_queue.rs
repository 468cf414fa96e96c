//! Schedules the partitions that need reconciliation.
//!
//! Invariants:
//! 1. `due` has exactly the deadlines of the queued partitions.
//! 2. A queued partition is in the metadata image.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::reconcile::{PartitionReconciler, Requeue};
use crate::ids::PartitionId;
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::metadata::{Image, MetadataRecord, Partition};
use crate::time::Monotonic;

/// Events that arrive within this delay are handled in one pass.
const BATCH_DELAY_MS: u64 = 5;

/// The batch delay grows by one millisecond per this many queued partitions.
const PARTITIONS_PER_DELAY_MS: usize = 200;

const BATCH_DELAY_MS_MAX: u64 = 100;

/// Initial backoff after a rejected proposal. It doubles with each rejection.
const RETRY_BACKOFF_MS: u64 = 100;

const RETRY_DOUBLINGS_MAX: u32 = 7;

const PARTITIONS_PER_PASS_MAX: usize = 20_000;

/// The state and deadline of each partition with pending work. Other partitions have no entry.
#[derive(Debug, Default)]
pub(super) struct WorkQueue {
    partitions: BTreeMap<PartitionId, PartitionReconciler>,
    due: BTreeSet<(Monotonic, PartitionId)>,
    /// When the most recently queued partitions are due.
    batch_deadline: Monotonic,
}

impl WorkQueue {
    /// Schedules a partition for the next pass and returns its state.
    pub(super) fn enqueue(
        &mut self,
        id: PartitionId,
        partition: &Partition,
        now: Monotonic,
    ) -> &mut PartitionReconciler {
        if self.batch_deadline <= now {
            let extra_delay_ms = (self.partitions.len() / PARTITIONS_PER_DELAY_MS) as u64;
            self.batch_deadline =
                now.plus_ms((BATCH_DELAY_MS + extra_delay_ms).min(BATCH_DELAY_MS_MAX));
        }
        let state = self
            .partitions
            .entry(id)
            .or_insert_with(|| PartitionReconciler::new(partition, now));
        if state.wake.is_none_or(|wake| self.batch_deadline < wake) {
            if let Some(wake) = state.wake.replace(self.batch_deadline) {
                self.due.remove(&(wake, id));
            }
            self.due.insert((self.batch_deadline, id));
        }
        state
    }

    /// Marks the proposals in `record` as no longer in flight, whether or not they took effect. A
    /// retry backs off, because it may be rejected for the same reason.
    pub(super) fn complete_proposals(&mut self, record: &MetadataRecord, now: Monotonic) {
        let mut complete = |id: PartitionId| {
            let state = self.partitions.get_mut(&id);
            let Some(state) = state.filter(|state| now < state.next_proposal_at) else {
                return;
            };
            let retry_at =
                now.plus_ms(RETRY_BACKOFF_MS << state.rejected_proposals.min(RETRY_DOUBLINGS_MAX));
            state.rejected_proposals += 1;
            state.next_proposal_at = retry_at;
            if let Some(wake) = state.wake.replace(retry_at) {
                self.due.remove(&(wake, id));
            }
            self.due.insert((retry_at, id));
        };
        match record {
            MetadataRecord::ElectionsStarted(elections) => {
                elections.iter().for_each(|entry| complete(entry.partition));
            }
            MetadataRecord::LeadersAssigned(leaders) => {
                leaders.iter().for_each(|entry| complete(entry.partition));
            }
            MetadataRecord::EpochsEstablished(epochs) => {
                epochs.iter().for_each(|(id, _)| complete(*id));
            }
            MetadataRecord::ReplicaAdded { partition, .. }
            | MetadataRecord::ReplicaRemoved { partition, .. }
            | MetadataRecord::LogMarkedLost { partition, .. } => complete(*partition),
            _ => {}
        }
    }

    /// Returns the partitions that are due and clears their deadlines.
    pub(super) fn take_due(&mut self, now: Monotonic) -> Vec<PartitionId> {
        let mut ids = Vec::new();
        while ids.len() < PARTITIONS_PER_PASS_MAX
            && let Some((at, id)) = self.due.first().copied()
            && at <= now
        {
            self.due.pop_first();
            if let Some(state) = self.partitions.get_mut(&id) {
                state.wake = None;
            }
            ids.push(id);
        }
        ids
    }

    pub(super) fn get_mut(&mut self, id: PartitionId) -> Option<&mut PartitionReconciler> {
        self.partitions.get_mut(&id)
    }

    /// Reschedules or removes a partition after it was reconciled.
    pub(super) fn requeue(&mut self, id: PartitionId, next: Requeue, now: Monotonic) {
        match next {
            Requeue::At(at) => {
                let at = at.max(now.plus_ms(1));
                if let Some(state) = self.partitions.get_mut(&id) {
                    state.wake = Some(at);
                    self.due.insert((at, id));
                }
            }
            Requeue::OnEvent => {}
            Requeue::Never => self.remove(id),
        }
    }

    pub(super) fn remove(&mut self, id: PartitionId) {
        if let Some(wake) = self.partitions.remove(&id).and_then(|state| state.wake) {
            self.due.remove(&(wake, id));
        }
    }

    pub(super) fn iter_mut(
        &mut self,
    ) -> impl Iterator<Item = (PartitionId, &mut PartitionReconciler)> {
        self.partitions.iter_mut().map(|(&id, state)| (id, state))
    }

    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.partitions.contains_key(&id)
    }

    /// Whether the partition has a deadline, so that it is reconciled even without an event.
    pub(super) fn is_scheduled(&self, id: PartitionId) -> bool {
        self.partitions
            .get(&id)
            .is_some_and(|state| state.wake.is_some())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PartitionId, &PartitionReconciler)> {
        self.partitions.iter().map(|(&id, state)| (id, state))
    }

    /// The number of queued partitions that have a learner.
    pub(super) fn learner_count(&self) -> usize {
        self.partitions
            .values()
            .filter(|state| state.has_learner)
            .count()
    }

    pub(super) fn next_wake(&self) -> Option<Monotonic> {
        self.due.first().map(|(at, _)| *at)
    }

    pub(super) fn check_invariants(&self, image: &Image, checker: &mut Checker) {
        let mut scheduled = 0;
        for (id, state) in checker.walk(&self.partitions) {
            invariant!(
                2,
                image.partition(*id).is_some(),
                "partition {id} is queued"
            );
            if let Some(wake) = state.wake {
                invariant!(
                    1,
                    self.due.contains(&(wake, *id)),
                    "partition {id} is not due at {wake:?}"
                );
                scheduled += 1;
            }
        }
        invariant_eq!(1, self.due.len(), scheduled);
    }
}
