//! `cluster wait`: waits until a broker can be stopped.

use std::thread;
use std::time::{Duration, Instant};

use corelog_api::cluster::{Broker, BrokerState, Cluster};
use corelog_client::admin::AdminClient;

use super::{WaitArguments, status};
use crate::failure::Failure;
use crate::output::Output;

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Required number of consecutive healthy polls. A broker that restarted with an empty disk appears
/// in sync until the partition leaders detect the loss, and its full disk is unknown until its next report.
const HEALTHY_POLLS_REQUIRED: u32 = 3;

/// Waits until the given broker can be stopped, or else until all brokers are up and any one of them can.
pub(super) fn wait(arguments: &WaitArguments, output: &Output) -> Result<(), Failure> {
    let started_at = Instant::now();
    let mut last_problem = String::new();
    let mut report = |problem: String| {
        if let Some(timeout) = arguments.timeout
            && started_at.elapsed() >= timeout
        {
            return Err(Failure::new(format!(
                "gave up after {timeout:?}: {problem}"
            )));
        }
        if problem != last_problem {
            output.note(&format!("waiting: {problem}"));
            last_problem = problem;
        }
        Ok(())
    };
    let status = loop {
        let brokers = arguments.connection.discover();
        match brokers
            .and_then(|brokers| poll_until_stoppable(&brokers, arguments.broker, &mut report))
        {
            Err(failure) if failure.is_unreachable => report(failure.message)?,
            result => break result?,
        }
        thread::sleep(POLL_INTERVAL);
    };
    output.result(&status, |_| match arguments.broker {
        Some(id) => format!("broker {id} can be stopped"),
        None => String::from("all brokers are up and all replicas are in sync"),
    })
}

/// Polls until `broker`, or else any broker, can be stopped. `report` gets each reason against it, and may end the wait.
pub(super) fn poll_until_stoppable(
    brokers: &AdminClient,
    broker: Option<u32>,
    mut report: impl FnMut(String) -> Result<(), Failure>,
) -> Result<Cluster, Failure> {
    let mut healthy_polls = 0;
    loop {
        let status = status(brokers)?;
        let problem = match broker {
            Some(id) => stop_problem(find_broker(&status, id)?),
            None => first_problem(&status),
        };
        match problem {
            None => healthy_polls += 1,
            Some(problem) => {
                healthy_polls = 0;
                report(problem)?;
            }
        }
        if healthy_polls == HEALTHY_POLLS_REQUIRED {
            return Ok(status);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

pub(super) fn find_broker(status: &Cluster, id: u32) -> Result<&Broker, Failure> {
    let broker = status.brokers.iter().find(|broker| broker.id == id);
    broker.ok_or_else(|| {
        Failure::new(format!(
            "broker {id} is unknown; `corelog cluster status` lists the brokers"
        ))
    })
}

/// The first reason not to stop the broker.
pub(super) fn stop_problem(broker: &Broker) -> Option<String> {
    let blocker = broker.stop_blockers.first()?;
    Some(format!("broker {} cannot be stopped: {blocker}", broker.id))
}

fn first_problem(status: &Cluster) -> Option<String> {
    let is_absent = |broker: &&Broker| {
        broker.state == BrokerState::Down || broker.state == BrokerState::Stopping
    };
    match status.members().find(is_absent) {
        Some(broker) => Some(format!("broker {} is {}", broker.id, broker.state)),
        None => status.members().find_map(stop_problem),
    }
}
