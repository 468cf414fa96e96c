//! What decisions rest on, beside what is known of each partition.

use alloc::collections::BTreeMap;

use super::sessions::Sessions;
use super::settings::ControllerSettings;
use crate::identity::{BrokerId, ProcessId};
use crate::metadata::{Broker, Image, Partition, Replica, Votes};
use crate::time::Monotonic;

/// The cluster as it is now, as far as the controller knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct View<'a> {
    pub(super) image: &'a Image,
    pub(super) sessions: &'a Sessions,
    pub(super) settings: &'a ControllerSettings,
    pub(super) now: Monotonic,
}

impl<'a> View<'a> {
    pub(super) fn new(
        image: &'a Image,
        sessions: &'a Sessions,
        settings: &'a ControllerSettings,
        now: Monotonic,
    ) -> Self {
        Self {
            image,
            sessions,
            settings,
            now,
        }
    }

    /// The process of a broker, if it is the one on record and lives.
    pub(super) fn process(&self, broker: BrokerId) -> Option<ProcessId> {
        let process = self.sessions.process(broker)?;
        let known = self.image.broker(broker)?;
        (known.process == Some(process)).then_some(process)
    }

    pub(super) fn is_live(&self, broker: BrokerId) -> bool {
        self.process(broker).is_some()
    }

    /// Who leads a partition, and lives.
    pub(super) fn leader(&self, partition: &'a Partition) -> Option<&'a Replica> {
        let leader = self.image.leader_in_office(partition)?;
        self.is_live(leader.broker).then_some(leader)
    }

    /// Whether a broker takes new replicas.
    pub(super) fn takes_replicas(&self, broker: BrokerId) -> bool {
        let is_open = |known: &Broker| !known.cordoned;
        self.is_live(broker) && self.image.broker(broker).is_some_and(is_open)
    }

    pub(super) fn is_draining(&self, broker: BrokerId) -> bool {
        let known = self.image.broker(broker);
        known.is_some_and(|known| known.draining)
    }

    /// Whether a broker is dead for so long that what it keeps is copied elsewhere.
    pub(super) fn is_given_up(&self, broker: BrokerId) -> bool {
        let dead_since = self.sessions.dead_since(broker);
        dead_since.is_some_and(|since| self.now.ms_since(since) >= self.settings.replace_after_ms)
    }

    /// Whether what this replica is there for has to be done by another one from now on.
    pub(super) fn needs_successor(&self, replica: &Replica) -> bool {
        let has_new_log = replica.struck && self.is_live(replica.broker);
        has_new_log || self.is_draining(replica.broker) || self.is_given_up(replica.broker)
    }

    /// Whether there is nothing to do about a partition.
    pub(super) fn is_settled(&self, partition: &'a Partition) -> bool {
        let is_settled = |replica: &Replica| {
            replica.votes == Votes::ALL
                && !replica.struck
                && !replica.retiring
                && !self.needs_successor(replica)
        };
        self.leader(partition).is_some()
            && partition.established_epoch == partition.leader_epoch
            && partition.replicas.iter().all(is_settled)
    }
}

/// How many partitions each broker leads, once all that is decided has come to be.
#[derive(Debug, Default)]
pub(super) struct LeadCounts {
    changes: BTreeMap<BrokerId, i64>,
}

impl LeadCounts {
    pub(super) fn of(&self, broker: BrokerId, image: &Image) -> i64 {
        let leads = image.broker(broker).map_or(0, Broker::lead_count);
        i64::from(leads) + self.changes.get(&broker).copied().unwrap_or_default()
    }

    /// A partition goes from one to the other.
    pub(super) fn change(&mut self, from: BrokerId, to: BrokerId) {
        *self.changes.entry(from).or_default() -= 1;
        *self.changes.entry(to).or_default() += 1;
    }
}
