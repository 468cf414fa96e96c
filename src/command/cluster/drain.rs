//! `cluster drain`: moves the leaders off a broker that can be stopped, and waits until they have moved.

use std::thread;
use std::time::{Duration, Instant};

use corelog_api::cluster::{Cluster, ClusterChange};
use corelog_api::operations;
use corelog_client::admin::AdminClient;

use super::wait::{find_broker, poll_until_stoppable, stop_problem};
use super::{DrainArguments, status, submit_change};
use crate::failure::Failure;
use crate::output::Output;
use crate::units::counted;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The command fails if nothing moves for this long. The controller has then tried every other replica.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the command waits for a reason not to stop the broker to pass, such as a leader transfer.
const BLOCKER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn run(arguments: &DrainArguments, output: &Output) -> Result<(), Failure> {
    let connection = &arguments.target.connection;
    let id = arguments.target.broker;
    if arguments.cancel {
        return submit_change(
            connection,
            ClusterChange::CancelDrain { broker: id },
            output,
        );
    }
    let brokers = connection.discover()?;
    if !arguments.force {
        let remedy = "Nothing was changed; see `corelog cluster health`, or use --force to move the leaders anyway";
        check_stoppable(&brokers, id, remedy)?;
    }
    let mut status = move_leaders(&brokers, id, output)?;
    if !arguments.force {
        let remedy = format!(
            "The drain remains in effect; run `corelog cluster wait --broker {id}` before you stop it"
        );
        status = check_stoppable(&brokers, id, &remedy)?;
    } else if let Some(problem) = stop_problem(find_broker(&status, id)?) {
        output.note(&format!("warning: {problem}"));
    }
    output.result(&status, |_| {
        format!("broker {id} is drained; undo with `corelog cluster drain {id} --cancel`")
    })
}

fn check_stoppable(brokers: &AdminClient, id: u32, remedy: &str) -> Result<Cluster, Failure> {
    let started_at = Instant::now();
    poll_until_stoppable(brokers, Some(id), |problem| {
        if started_at.elapsed() >= BLOCKER_TIMEOUT {
            return Err(Failure::new(format!("{problem}. {remedy}")));
        }
        Ok(())
    })
}

fn move_leaders(brokers: &AdminClient, id: u32, output: &Output) -> Result<Cluster, Failure> {
    brokers.call(&operations::change_cluster(&ClusterChange::Drain {
        broker: id,
    }))?;
    let mut fewest = u32::MAX;
    let mut progress_at = Instant::now();
    loop {
        let status = status(brokers)?;
        let broker = status.brokers.iter().find(|broker| broker.id == id);
        // The count is unknown only without a controller, and the wait then continues.
        let leaders = broker.and_then(|broker| broker.leader_count).unwrap_or(0);
        if leaders == 0 && status.controller_id.is_some_and(|other| other != id) {
            return Ok(status);
        }
        let remaining = match leaders {
            0 => String::from("the controller quorum"),
            _ => counted(u64::from(leaders), "partition"),
        };
        if leaders < fewest {
            fewest = leaders;
            progress_at = Instant::now();
            output.note(&format!("waiting: broker {id} leads {remaining}"));
        }
        if progress_at.elapsed() >= PROGRESS_TIMEOUT {
            return Err(Failure::new(format!(
                "broker {id} still leads {remaining}, for which no other broker is eligible and in \
                 sync. The drain remains in effect; check `corelog cluster health`, and look for \
                 topics with one replica and for other drained brokers"
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
}
