//! The size reports that a rebalance needs, and its liveness.

use corelog_engine::controller::ControllerEvent;
use corelog_engine::ids::BrokerId;
use corelog_engine::load::{DiskSpace, LogSizes};
use corelog_engine::metadata::{BrokerMode, MetadataRecord, RebalanceState};

use super::world::World;
use crate::violation::CheckResult;

const DISK: DiskSpace = DiskSpace {
    capacity_bytes: 1 << 40,
    spare_bytes: 1 << 39,
    excess_bytes: 0,
};

impl World {
    /// During a rebalance, gives the controller on `id` the sizes from the brokers that it can reach.
    pub(super) fn report_log_sizes(&mut self, id: BrokerId) -> CheckResult {
        if self.consensus.image.rebalance() != RebalanceState::Running {
            return Ok(());
        }
        let brokers = self.brokers.iter();
        let reachable = brokers
            .filter(|broker| broker.is_up() && self.network.is_connected_both_ways(id, broker.id));
        let reports = reachable.map(|broker| {
            let mut sizes = LogSizes {
                disk: DISK,
                ..LogSizes::default()
            };
            for core in broker.running_cores() {
                sizes.append(core.state.log_sizes());
            }
            (broker.id, sizes)
        });
        let event = ControllerEvent::LogSizes(reports.collect());
        self.step_controller(id, event)
    }

    /// Ends the drain, or completes the announced restart, of the broker for which the controller says that its rebalance waits.
    fn end_maintenance(&mut self) {
        let image = &self.consensus.image;
        if image.rebalance() != RebalanceState::Running {
            return;
        }
        let mut controllers = self.brokers.iter().filter_map(|broker| {
            let incarnation = broker.incarnation.as_ref()?;
            incarnation.controller.state.rebalance_progress()
        });
        let awaited = controllers.find_map(|progress| progress.waits_for);
        let Some((broker, registered)) = awaited.and_then(|id| Some((id, image.broker(id)?)))
        else {
            return;
        };
        let process = self.broker(broker).incarnation.as_ref();
        if registered.stopping && process.map(|process| process.id) == registered.incarnation {
            self.kill(broker);
        } else if registered.mode == BrokerMode::Drained {
            self.commit(MetadataRecord::BrokerModeChanged {
                broker,
                from: BrokerMode::Drained,
                to: BrokerMode::Active,
            });
        }
    }

    /// A move waits for all brokers of its partition, so it need not end while one stays down.
    pub(super) fn await_replica_changes(&mut self) -> CheckResult {
        self.eventually(
            "the rebalance ends and topics reach their replication factors",
            |world| {
                if world.brokers.iter().any(|broker| broker.stays_down) {
                    return true;
                }
                world.end_maintenance();
                let image = &world.consensus.image;
                image.rebalance() != RebalanceState::Running
                    && image.replication_targets().next().is_none()
            },
        )
    }
}
