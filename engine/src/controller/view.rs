//! The cluster-wide inputs to the controller's decisions.

use super::placement::{Measurements, Occupancy};
use super::sessions::Sessions;
use super::settings::ControllerSettings;
use crate::ids::{BrokerId, IncarnationId};
use crate::metadata::{Broker, Image, LeaderExclusion, Partition, Replica, Votes};
use crate::time::Monotonic;

/// A read-only view of the image, sessions, reports and settings at one point in time.
#[derive(Clone, Copy, Debug)]
pub(super) struct View<'a> {
    pub(super) image: &'a Image,
    pub(super) sessions: &'a Sessions,
    pub(super) measured: &'a Measurements,
    pub(super) settings: &'a ControllerSettings,
    pub(super) now: Monotonic,
}

impl<'a> View<'a> {
    pub(super) fn new(
        image: &'a Image,
        sessions: &'a Sessions,
        measured: &'a Measurements,
        settings: &'a ControllerSettings,
        now: Monotonic,
    ) -> Self {
        Self {
            image,
            sessions,
            measured,
            settings,
            now,
        }
    }

    /// A new model of what the brokers hold.
    pub(super) fn occupancy(&self) -> Occupancy<'a> {
        let is_live = |broker| self.is_live(broker);
        Occupancy::of_controller(self.image, &self.settings.config, self.measured, is_live)
    }

    /// Whether `balance_after_ms` has passed since then.
    pub(super) fn has_lasted(&self, since: Monotonic) -> bool {
        self.now.ms_since(since) >= self.settings.balance_after_ms
    }

    /// The broker's registered incarnation, if it is live.
    pub(super) fn live_incarnation(&self, broker: BrokerId) -> Option<IncarnationId> {
        let incarnation = self.sessions.incarnation(broker)?;
        let info = self.image.broker(broker)?;
        (info.incarnation == Some(incarnation)).then_some(incarnation)
    }

    pub(super) fn is_live(&self, broker: BrokerId) -> bool {
        self.live_incarnation(broker).is_some()
    }

    /// The partition's leader, if its broker is live.
    pub(super) fn leader(&self, partition: &'a Partition) -> Option<&'a Replica> {
        let leader = self.image.active_leader(partition)?;
        self.is_live(leader.broker).then_some(leader)
    }

    /// Whether the broker is live and not cordoned.
    pub(super) fn accepts_replicas(&self, broker: BrokerId) -> bool {
        let is_uncordoned = |info: &Broker| !info.is_cordoned();
        self.is_live(broker) && self.image.broker(broker).is_some_and(is_uncordoned)
    }

    /// Whether balancing may move leaders to the broker.
    pub(super) fn accepts_leaders(&self, broker: BrokerId) -> bool {
        let since = self.sessions.live_since(broker);
        since.is_some_and(|since| self.has_lasted(since)) && self.can_take_leaders(broker)
    }

    /// Like [`View::accepts_leaders`], but also for a broker that has only just started.
    pub(super) fn can_take_leaders(&self, broker: BrokerId) -> bool {
        self.is_fit(broker) && self.accepts_replicas(broker) && self.exclusion(broker).is_none()
    }

    /// Whether the broker has recently neither had a full disk nor missed its elections.
    pub(super) fn is_fit(&self, broker: BrokerId) -> bool {
        let unfit_at = self.sessions.unfit_at(broker);
        unfit_at.is_none_or(|at| self.has_lasted(at))
    }

    /// Why the broker should not lead, if there is a reason.
    pub(super) fn exclusion(&self, broker: BrokerId) -> Option<LeaderExclusion> {
        self.image.broker(broker)?.leader_exclusion()
    }

    pub(super) fn is_draining(&self, broker: BrokerId) -> bool {
        let info = self.image.broker(broker);
        info.is_some_and(|info| info.is_decommissioning())
    }

    /// Whether the broker has been down long enough for its replicas to be replaced.
    pub(super) fn is_down_too_long(&self, broker: BrokerId) -> bool {
        let down_since = self.sessions.down_since(broker);
        down_since.is_some_and(|since| {
            self.now.ms_since(since) >= self.settings.config.replica_replacement_delay_ms
        })
    }

    /// Whether the replica must be replaced.
    pub(super) fn needs_successor(&self, replica: &Replica) -> bool {
        let has_new_log = replica.marked_lost && self.is_live(replica.broker);
        has_new_log || self.is_draining(replica.broker) || self.is_down_too_long(replica.broker)
    }

    /// Whether the partition needs no action from the controller.
    pub(super) fn is_settled(&self, partition: &'a Partition) -> bool {
        let is_settled = |replica: &Replica| {
            replica.votes == Votes::ALL
                && !replica.marked_lost
                && !replica.retiring
                && !self.needs_successor(replica)
        };
        self.leader(partition).is_some()
            && partition.established_epoch == partition.leader_epoch
            && partition.replicas.iter().all(is_settled)
    }
}
