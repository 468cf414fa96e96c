//! `cluster wait`: until a cluster could do without one of its brokers.

use std::thread;
use std::time::Duration;

use super::{NO_CONTROLLER, Reach, Status, status};
use crate::command::web::text_at;
use crate::failure::Failure;
use crate::output::Output;

/// How often the cluster is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// So often in a row nothing may be wrong: a broker that has just come back with an empty disk counts as whole until its
/// leaders have noticed.
const GOOD_LOOKS: u32 = 3;

/// Committed records that a follower may lack: under load some are always on their way.
const LAG_RECORDS_MAX: u64 = 10_000;

/// What each leader's core tells of its followers.
const LAG_METRIC: &str = "corelog_follower_lag_records";

/// Waits until all brokers are up and all replicas are in sync.
pub(super) fn wait(reach: &Reach, output: &Output) -> Result<(), Failure> {
    let brokers = reach.find()?;
    let (mut good_looks, mut told) = (0, String::new());
    loop {
        let status = status(&brokers)?;
        match status.what_is_wrong().or_else(|| who_is_behind(&status)) {
            None => good_looks += 1,
            Some(wrong) => {
                good_looks = 0;
                if wrong != told {
                    output.note(&format!("waiting: {wrong}"));
                    told = wrong;
                }
            }
        }
        if good_looks == GOOD_LOOKS {
            return output.result(&status, |_| {
                String::from("all brokers are up and all replicas are in sync")
            });
        }
        thread::sleep(LOOK_EVERY);
    }
}

impl Status {
    /// Why no broker may be missing now, as far as the control plane knows.
    pub fn what_is_wrong(&self) -> Option<String> {
        let down = self.brokers.iter().find(|one| one.state == "down");
        if let Some(broker) = down {
            return Some(format!("broker {} is down", broker.id));
        }
        if self.control_leader.is_none() {
            return Some(String::from(NO_CONTROLLER));
        }
        let partitions = [
            (self.leaderless, "leaderless partitions"),
            (self.under_replicated, "under-replicated partitions"),
        ];
        let wrong = partitions.into_iter().find(|(count, _)| *count > 0);
        wrong.map(|(count, what)| format!("{count} {what}"))
    }
}

fn who_is_behind(status: &Status) -> Option<String> {
    let up = status.brokers.iter().filter(|one| one.state != "removed");
    up.filter_map(|broker| Some((broker.id, broker.http.as_ref()?)))
        .find_map(|(id, address)| match text_at(address, "/metrics") {
            Ok(metrics) if largest_lag(&metrics) > LAG_RECORDS_MAX => {
                Some(format!("copies of what broker {id} leads are behind"))
            }
            Ok(_) => None,
            Err(_) => Some(format!("broker {id} does not answer over HTTP")),
        })
}

/// Builds that do not tell it count as without any.
fn largest_lag(metrics: &str) -> u64 {
    let values = metrics.lines().filter_map(|line| {
        let labelled = line.strip_prefix(LAG_METRIC)?;
        labelled.rsplit(' ').next()?.parse().ok()
    });
    values.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_furthest_follower_of_any_core_counts() {
        let metrics = "# TYPE corelog_follower_lag_records gauge\ncorelog_follower_lag_records{core=\"0\"} 7\n\
                       corelog_follower_lag_records{core=\"1\"} 90000\ncorelog_cores 2\n";
        assert_eq!(largest_lag(metrics), 90_000);
        assert_eq!(largest_lag("corelog_cores 2\n"), 0);
    }
}
