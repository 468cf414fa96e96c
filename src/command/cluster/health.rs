//! `cluster health`: the status of the cluster as an exit code.

use corelog_api::cluster::{self, ClusterHealth, HealthStatus};

use super::ConnectionArguments;
use crate::failure::Failure;
use crate::output::Output;

/// Exit code for a cluster that serves every partition but needs attention.
const CODE_DEGRADED: u8 = 3;

/// Prints the health of the cluster, and fails unless it is healthy.
pub(super) fn check(connection: &ConnectionArguments, output: &Output) -> Result<(), Failure> {
    // The controller has the most recent metadata, and an isolated broker the least.
    let health = connection.discover()?.call_best(
        &cluster::health(),
        |health: &ClusterHealth| match health.controller_id {
            Some(controller) if controller == health.broker_id => 0,
            Some(_) => 1,
            None => 2,
        },
    )?;
    let printed = output.result(&health, |health| {
        let heading = format!(
            "{} (reported by broker {})",
            health.status, health.broker_id
        );
        health
            .problems
            .iter()
            .fold(heading, |text, problem| text + "\n  " + problem)
    });
    // A closed pipe must not turn an outage into exit code 0.
    let failure = Failure::new(format!("the cluster is {}", health.status));
    match health.status.known() {
        Some(HealthStatus::Healthy) => printed,
        Some(HealthStatus::Degraded) => Err(Failure {
            code: CODE_DEGRADED,
            ..failure
        }),
        _ => Err(failure),
    }
}
