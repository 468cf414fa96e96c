//! Leader leases and requests from the controller.
//!
//! Leases bound how long an isolated leader serves stale reads. Safety does not depend on them,
//! because a record is only reported as committed once a quorum stores it.

use super::CoreState;
use crate::health::BrokerHealth;
use crate::ids::PartitionId;
use crate::partition::protocol::ControlRequest;
use crate::rejection::Rejection;
use crate::time::{Monotonic, Now};

impl CoreState {
    /// Checks that a quorum has responded to the leader within the lease. A sole voter always
    /// passes.
    pub(super) fn check_lease(&self, id: PartitionId) -> Result<(), Rejection> {
        let Some(leader) = self.replicas.get(&id).and_then(|it| it.leader_state()) else {
            return Ok(());
        };
        match leader.has_quorum_contact_since(self.lease_window_start()) {
            true => Ok(()),
            false => Err(Rejection::NotLeader),
        }
    }

    /// The earliest contact time that still counts toward the leader lease.
    pub(super) fn lease_window_start(&self) -> Monotonic {
        let settings = self.settings.replication;
        let lease_us = settings.leader_lease_ms.saturating_mul(1_000);
        Monotonic(self.step_started_at.0.saturating_sub(lease_us))
    }

    /// Like [`CoreState::check_lease`], but also requires a recent controller response. Used for
    /// publishes.
    pub(super) fn check_control_lease(&self, id: PartitionId) -> Result<(), Rejection> {
        self.check_lease(id)?;
        let leader = self.replicas.get(&id).and_then(|it| it.leader_state());
        let needs_lease = leader.is_some_and(|leader| leader.has_other_voters());
        let (responded_at, _) = self.last_controller_response;
        let elapsed_ms = self.step_started_at.ms_since(responded_at);
        match needs_lease && elapsed_ms > self.settings.replication.control_lease_ms {
            true => Err(Rejection::NotLeader),
            false => Ok(()),
        }
    }

    /// The health of this core and of the partitions it leads, as of the last step.
    pub fn health(&self) -> BrokerHealth {
        let degraded = self.replicas().filter_map(|replica| {
            let id = replica.partition();
            let has_leases = self.check_control_lease(id).is_ok();
            replica.degradation(self.image.partition(id)?, has_leases, self.step_started_at)
        });
        BrokerHealth {
            disk_level: self.disk_level,
            has_stalled_core: false,
            degraded: degraded.collect(),
        }
    }

    /// Handles a controller request for a local replica.
    pub(super) fn on_control(&mut self, id: PartitionId, request: ControlRequest, now: Now) {
        let settings = self.settings.replication;
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        match request {
            ControlRequest::Handover { epoch, to } => {
                replica.start_handover(epoch, to, now.monotonic, &settings);
            }
        }
        self.dirty.insert(id);
    }
}
