//! `cluster wait`: waits until the cluster can tolerate the loss of a broker.

use std::thread;
use std::time::Duration;

use super::{ConnectionArguments, NO_CONTROLLER, Status, status};
use crate::command::http_client::HttpBrokers;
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
    let brokers = connection.discover()?;
    let (mut healthy_polls, mut last_problem) = (0, String::new());
    loop {
        let status = status(&brokers)?;
        match status
            .first_problem()
            .or_else(|| replication_lag_problem(&brokers, &status))
        {
            None => healthy_polls += 1,
            Some(problem) => {
                healthy_polls = 0;
                if problem != last_problem {
                    output.note(&format!("waiting: {problem}"));
                    last_problem = problem;
                }
            }
        }
        if healthy_polls == HEALTHY_POLLS_REQUIRED {
            return output.result(&status, |_| {
                String::from("all brokers are up and all replicas are in sync")
            });
        }
        thread::sleep(POLL_INTERVAL);
    }
}

impl Status {
    /// Returns a reason why stopping a broker is unsafe, according to the control plane.
    pub fn first_problem(&self) -> Option<String> {
        let down = self.brokers.iter().find(|broker| broker.state == "down");
        if let Some(broker) = down {
            return Some(format!("broker {} is down", broker.id));
        }
        if self.controller_id.is_none() {
            return Some(String::from(NO_CONTROLLER));
        }
        let partitions = [
            (self.leaderless, "leaderless partition"),
            (self.under_replicated, "under-replicated partition"),
        ];
        let problem = partitions.into_iter().find(|(count, _)| *count > 0);
        problem.map(|(count, label)| counted(count, label))
    }
}

fn replication_lag_problem(brokers: &HttpBrokers, status: &Status) -> Option<String> {
    let members = status
        .brokers
        .iter()
        .filter(|broker| broker.state != "removed");
    members
        .filter_map(|broker| Some((broker.id, broker.http.as_ref()?)))
        .find_map(
            |(id, address)| match brokers.get_text(address, "/metrics") {
                Ok(metrics) if max_lag(&metrics) > LAG_RECORDS_MAX => Some(format!(
                    "followers of partitions led by broker {id} are lagging"
                )),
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
mod tests {
    use super::*;

    #[test]
    fn max_lag_covers_all_cores() {
        let metrics = "# TYPE corelog_follower_lag_records gauge\ncorelog_follower_lag_records{core=\"0\"} 7\n\
                       corelog_follower_lag_records{core=\"1\"} 90000\ncorelog_cores 2\n";
        assert_eq!(max_lag(metrics), 90_000);
        assert_eq!(max_lag("corelog_cores 2\n"), 0);
    }
}
