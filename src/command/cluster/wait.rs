//! `cluster wait`: waits until the cluster can tolerate the loss of a broker.

use std::thread;
use std::time::Duration;

use corelog_api::cluster::{self, BrokerState, Cluster};
use corelog_client::admin::AdminClient;

use super::{ConnectionArguments, NO_CONTROLLER, status};
use crate::failure::Failure;
use crate::output::Output;
use crate::units::counted;

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Required number of consecutive healthy polls. A broker that restarted with an empty disk appears
/// in sync until the partition leaders detect the loss.
const HEALTHY_POLLS_REQUIRED: u32 = 3;

/// Tolerated follower lag, in committed records. Under load some records are always in flight.
const LAG_RECORDS_MAX: u64 = 10_000;

/// The per-core metric in which leaders report follower lag.
const LAG_METRIC: &str = "corelog_follower_lag_records";

/// Waits until all brokers are up and all replicas are in sync.
pub(super) fn wait(connection: &ConnectionArguments, output: &Output) -> Result<(), Failure> {
    let mut last_problem = String::new();
    let mut report = |problem: String| {
        if problem != last_problem {
            output.note(&format!("waiting: {problem}"));
            last_problem = problem;
        }
    };
    let status = loop {
        match poll_until_healthy(connection, &mut report) {
            Err(failure) if failure.is_unreachable => report(failure.message),
            result => break result?,
        }
        thread::sleep(POLL_INTERVAL);
    };
    output.result(&status, |_| {
        String::from("all brokers are up and all replicas are in sync")
    })
}

fn poll_until_healthy(
    connection: &ConnectionArguments,
    mut report: impl FnMut(String),
) -> Result<Cluster, Failure> {
    let brokers = connection.discover()?;
    let mut healthy_polls = 0;
    loop {
        let status = status(&brokers)?;
        match first_problem(&status).or_else(|| replication_lag_problem(&brokers, &status)) {
            None => healthy_polls += 1,
            Some(problem) => {
                healthy_polls = 0;
                report(problem);
            }
        }
        if healthy_polls == HEALTHY_POLLS_REQUIRED {
            return Ok(status);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns a reason why stopping a broker is unsafe, according to the control plane.
fn first_problem(status: &Cluster) -> Option<String> {
    let mut brokers = status.brokers.iter();
    if let Some(broker) = brokers
        .find(|broker| broker.state == BrokerState::Down || broker.state == BrokerState::Stopping)
    {
        return Some(format!("broker {} is {}", broker.id, broker.state));
    }
    let counts = status.partitions;
    if status.controller_id.is_none() {
        Some(String::from(NO_CONTROLLER))
    } else if counts.leaderless > 0 {
        Some(counted(counts.leaderless, "leaderless partition"))
    } else if counts.changing_leader > 0 {
        Some(counted(
            counts.changing_leader,
            "unfinished leader transfer",
        ))
    } else if counts.under_replicated > 0 {
        Some(counted(
            counts.under_replicated,
            "under-replicated partition",
        ))
    } else if counts.raising_replication > 0 {
        let partitions = counted(counts.raising_replication, "partition");
        Some(format!(
            "the replication factor of {partitions} is being raised"
        ))
    } else {
        None
    }
}

fn replication_lag_problem(brokers: &AdminClient, status: &Cluster) -> Option<String> {
    let members = status
        .brokers
        .iter()
        .filter(|broker| broker.state != BrokerState::Removed);
    members
        .filter_map(|broker| Some((broker.id, broker.http.as_ref()?)))
        .find_map(
            |(id, address)| match brokers.for_broker(address).call(&cluster::metrics()) {
                Ok(metrics) if max_lag(&String::from_utf8_lossy(&metrics)) > LAG_RECORDS_MAX => {
                    Some(format!(
                        "followers of partitions led by broker {id} are lagging"
                    ))
                }
                Ok(_) => None,
                Err(_) => Some(format!("broker {id} is not responding over HTTP")),
            },
        )
}

/// Returns the highest follower lag, or 0 if the broker version does not export the metric.
fn max_lag(metrics: &str) -> u64 {
    let values = metrics.lines().filter_map(|line| {
        let sample = line.strip_prefix(LAG_METRIC)?;
        sample.rsplit(' ').next()?.parse().ok()
    });
    values.max().unwrap_or(0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn wait_continues_until_a_raised_topic_has_its_durability() {
        let status = json!({
            "cluster": "c", "controller_id": 1, "brokers": [], "partitions": 2, "leaderless": 0, "under_replicated": 0,
            "feature_level": 1, "voters": [1], "recoveries": [], "changing_leader": 0, "raising_replication": 0,
            "misplaced_replicas": 0, "misplaced_leaders": 0,
        });
        let mut status: Cluster = serde_json::from_value(status).unwrap();
        assert_eq!(first_problem(&status), None);
        status.partitions.raising_replication = 2;
        assert_eq!(
            first_problem(&status).unwrap(),
            "the replication factor of 2 partitions is being raised"
        );
    }

    #[test]
    fn max_lag_covers_all_cores() {
        let metrics = "# TYPE corelog_follower_lag_records gauge\ncorelog_follower_lag_records{core=\"0\"} 7\n\
                       corelog_follower_lag_records{core=\"1\"} 90000\ncorelog_cores 2\n";
        assert_eq!(max_lag(metrics), 90_000);
        assert_eq!(max_lag("corelog_cores 2\n"), 0);
    }
}
