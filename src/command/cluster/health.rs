//! `cluster health`: the status of the cluster as an exit code.

use corelog_api::cluster::{ClusterHealth, HealthStatus, SurvivedFailure};
use corelog_api::operations;

use super::ConnectionArguments;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;

/// Exit code for a cluster that serves every partition but needs attention.
const CODE_DEGRADED: u8 = 3;

/// Prints the health of the cluster, and fails unless it is healthy.
pub(super) fn check(connection: &ConnectionArguments, output: &Output) -> Result<(), Failure> {
    // The controller has the most recent metadata, and an isolated broker the least.
    let health = connection.discover()?.call_best(
        &operations::cluster_health(),
        |health: &ClusterHealth| match health.controller_id {
            Some(controller) if controller == health.broker_id => 0,
            Some(_) => 1,
            None => 2,
        },
    )?;
    let printed = output.result(&health, format_health);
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

fn format_health(health: &ClusterHealth) -> String {
    let mut lines = vec![format!(
        "{} (reported by broker {})",
        health.status, health.broker_id
    )];
    for (problem, remedy) in health.problems.iter().zip(&health.remedies) {
        lines.push(format!("  {}", escape(problem)));
        lines.push(format!("    next: {remedy}"));
    }
    let survives = match health.survives.known() {
        Some(SurvivedFailure::Zone) => "the loss of any one zone",
        Some(SurvivedFailure::Broker) => {
            "the loss of any one broker, but not of a zone; that needs brokers in three zones (the setting `zone`)"
        }
        _ => "no further failure: the loss of one broker can stop publishes",
    };
    lines.push(format!("survives {survives}"));
    let stoppable = Vec::from_iter(health.stoppable_brokers.iter().map(u32::to_string));
    lines.push(match stoppable.as_slice() {
        [] => String::from("no broker should be stopped now"),
        _ => format!(
            "brokers that can be stopped, one at a time: {}",
            stoppable.join(", ")
        ),
    });
    lines.join("\n")
}
