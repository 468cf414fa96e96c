//! Diagnostic output for the test cluster.

use std::string::String;
use std::vec::Vec;

use super::{Cluster, orders};
use crate::partition::protocol::ReplicaReport;

impl Cluster {
    /// Formats the cluster state for a failure message.
    pub fn dump_state(&self) -> String {
        let partition = self.image.partition(orders()).unwrap();
        let mut state = std::format!("{partition:#?}\npromises {:?}", self.promises(orders()));
        for (broker, log_id, report) in &self.controller_reports {
            if matches!(report, ReplicaReport::LogLost { .. }) {
                state += &std::format!("\nbroker {broker}, log {log_id}: {report:?}");
            }
        }
        for (broker, report) in self.log_failure_reports() {
            state += &std::format!("\nbroker {broker}: {report:?}");
        }
        for broker in self.nodes.keys() {
            let mut replicas = self.core(*broker).replicas();
            let Some(replica) = replicas.find(|replica| replica.partition() == orders()) else {
                state += &std::format!("\nbroker {broker}: no replica");
                continue;
            };
            let log = replica.log();
            state += &std::format!(
                "\nbroker {broker}: log {:?} {:?}, {} of {} durable, history {:?}, promised {} ({}), promising {:?}, watermark {}, {:?}",
                log.log_id(),
                log.phase(),
                log.durable_end(),
                log.end(),
                log.history()
                    .map(|entry| (entry.epoch.0, entry.first_offset.0))
                    .collect::<Vec<_>>(),
                log.promised(),
                log.durable_promise(),
                replica.election_epoch(),
                replica.high_watermark(),
                replica.role()
            );
        }
        state
    }
}
