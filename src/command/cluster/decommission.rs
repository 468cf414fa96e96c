//! `cluster decommission`: empties a broker, and waits until it can be switched off.

use std::thread;
use std::time::{Duration, Instant};

use corelog_api::cluster::{Broker, Cluster, ClusterChange};
use corelog_client::admin::AdminClient;

use super::{DecommissionArguments, NO_CONTROLLER, status, submit_change};
use crate::failure::Failure;
use crate::output::{Output, Unit};

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum time between two lines of progress.
const NOTE_INTERVAL: Duration = Duration::from_secs(2);

/// A decommission that is absent from this many responses in a row was canceled. The metadata of a broker may lag briefly.
const ABSENT_POLLS_MAX: u32 = 20;

/// How long the wait continues while no broker responds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(arguments: &DecommissionArguments, output: &Output) -> Result<(), Failure> {
    let connection = &arguments.target.connection;
    let broker = arguments.target.broker;
    if arguments.cancel {
        return submit_change(
            connection,
            ClusterChange::CancelDecommission { broker },
            output,
        );
    }
    submit_change(connection, ClusterChange::Decommission { broker }, output)?;
    if !arguments.no_wait {
        wait(&connection.discover()?, broker, output)?;
    }
    Ok(())
}

/// Waits until broker `id` has no replicas and no part in the controller quorum.
fn wait(brokers: &AdminClient, id: u32, output: &Output) -> Result<(), Failure> {
    let progress = output.progress(Some(0), Unit::Steps);
    let mut total = 0;
    let mut absent_polls = 0;
    let mut last_note = String::new();
    let mut next_note_at = Instant::now();
    while absent_polls < ABSENT_POLLS_MAX {
        let status = status_with_retries(brokers)?;
        let broker = status.brokers.iter().find(|broker| broker.id == id);
        let remaining = broker.map_or(0, |broker| u64::from(broker.replicas));
        total = remaining.max(total);
        progress.set_length(total);
        progress.set_position(total - remaining);
        match broker.and_then(|broker| waits(&status, broker)) {
            None => absent_polls += 1,
            Some(waits) if waits.is_empty() => {
                progress.finish_and_clear();
                output.note(&match status.voters[..] {
                    [] => format!("broker {id} has no replicas, but this version keeps its vote until it stops; shut down one broker at a time"),
                    [only] => format!("{}; broker {only} is now the only controller voter", describe(id, &waits)),
                    _ => format!("{}; the controller has {} voters", describe(id, &waits), status.voters.len()),
                });
                return Ok(());
            }
            Some(waits) => {
                absent_polls = 0;
                let note = describe(id, &waits);
                if note != last_note && Instant::now() >= next_note_at {
                    progress.suspend(|| output.note(&note));
                    last_note = note;
                    next_note_at = Instant::now() + NOTE_INTERVAL;
                }
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
    progress.finish_and_clear();
    Err(Failure::new(format!(
        "the decommission of broker {id} was canceled; keep the broker running"
    )))
}

fn status_with_retries(brokers: &AdminClient) -> Result<Cluster, Failure> {
    let started_at = Instant::now();
    loop {
        match status(brokers) {
            Err(_) if started_at.elapsed() < RETRY_TIMEOUT => thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

/// `None` if the broker is not being decommissioned.
fn waits(status: &Cluster, broker: &Broker) -> Option<Vec<String>> {
    if status.controller_id.is_none() {
        return Some(vec![format!("the cluster to recover ({NO_CONTROLLER})")]);
    }
    broker.decommission_waits_for.clone()
}

/// Describes the state of a decommission in one line.
pub(super) fn describe(id: u32, waits: &[String]) -> String {
    if waits.is_empty() {
        format!("broker {id} is decommissioned and can be shut down")
    } else {
        format!("broker {id} is waiting for {}", waits.join(", and for "))
    }
}
