//! How long a leader may answer by itself, and what the control plane asks of it.
//!
//! The leases bound how long a leader that is cut off serves old reads. Safety never rests on them: nothing is
//! answered as committed that a quorum does not hold.

use super::CoreState;
use crate::health::BrokerHealth;
use crate::identity::PartitionId;
use crate::rejection::Rejection;
use crate::replication::ControlRequest;
use crate::time::{Monotonic, Now};

impl CoreState {
    /// Whether a quorum has answered the leader here lately. Where nobody else votes it always may serve.
    pub(super) fn check_lease(&self, id: PartitionId) -> Result<(), Rejection> {
        let Some(leading) = self.replicas.get(&id).and_then(|it| it.leading()) else {
            return Ok(());
        };
        match leading.is_heard_since(self.lease_began()) {
            true => Ok(()),
            false => Err(Rejection::NotLeader),
        }
    }

    /// Whoever was heard since then counts as there.
    pub(super) fn lease_began(&self) -> Monotonic {
        let settings = self.settings.replication;
        let lease_us = settings.leader_lease_ms.saturating_mul(1_000);
        Monotonic(self.step_began.0.saturating_sub(lease_us))
    }

    /// As [`CoreState::check_lease`], for publishes: they also need a control plane that answers now and then.
    pub(super) fn check_control_lease(&self, id: PartitionId) -> Result<(), Rejection> {
        self.check_lease(id)?;
        let leading = self.replicas.get(&id).and_then(|it| it.leading());
        let is_bound = leading.is_some_and(|own| own.has_other_voters());
        let (answered, _) = self.control_answered;
        let silent_ms = self.step_began.ms_since(answered);
        match is_bound && silent_ms > self.settings.replication.control_lease_ms {
            true => Err(Rejection::NotLeader),
            false => Ok(()),
        }
    }

    /// The health of this core and of the partitions it leads, as of the last step.
    pub fn health(&self) -> BrokerHealth {
        let degraded = self.replicas().filter_map(|replica| {
            let id = replica.partition();
            let has_leases = self.check_control_lease(id).is_ok();
            replica.degradation(self.image.partition(id)?, has_leases, self.step_began)
        });
        BrokerHealth {
            disk_level: self.level,
            has_stalled_core: false,
            degraded: degraded.collect(),
        }
    }

    /// The control plane asks something of a replica here.
    pub(super) fn on_control(&mut self, id: PartitionId, request: ControlRequest, now: Now) {
        let settings = self.settings.replication;
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        match request {
            ControlRequest::HandOver { epoch, to } => {
                replica.begin_hand_over(epoch, to, now.monotonic, &settings);
            }
        }
        self.stirred.insert(id);
    }
}
