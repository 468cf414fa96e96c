//! `cluster drain`: moves the leaders off a broker and waits until they have moved.

use std::thread;
use std::time::{Duration, Instant};

use corelog_api::cluster::{self, ClusterChange};

use super::{BrokerArguments, status};
use crate::failure::Failure;
use crate::output::Output;
use crate::units::counted;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The command fails if nothing moves for this long. The controller has then tried every other replica.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn drain(arguments: &BrokerArguments, output: &Output) -> Result<(), Failure> {
    let (brokers, id) = (arguments.connection.discover()?, arguments.broker);
    brokers.call(&cluster::change(&ClusterChange::Drain { broker: id }))?;
    let (mut fewest, mut progress_at) = (u32::MAX, Instant::now());
    loop {
        let status = status(&brokers)?;
        let broker = status.brokers.iter().find(|broker| broker.id == id);
        // The count is unknown only without a controller, and the wait then continues.
        let leaders = broker.and_then(|broker| broker.leader_count).unwrap_or(0);
        if leaders == 0 && status.controller_id.is_some_and(|other| other != id) {
            return output.result(&status, |_| {
                format!("broker {id} is drained; undo with `corelog cluster undrain {id}`")
            });
        }
        let remaining = match leaders {
            0 => String::from("the controller quorum"),
            _ => counted(u64::from(leaders), "partition"),
        };
        if leaders < fewest {
            (fewest, progress_at) = (leaders, Instant::now());
            output.note(&format!("waiting: broker {id} leads {remaining}"));
        }
        if progress_at.elapsed() >= PROGRESS_TIMEOUT {
            return Err(Failure::new(format!(
                "broker {id} still leads {remaining}, for which no other broker is eligible and in \
                 sync. The drain remains in effect; check `corelog cluster health`, and look for \
                 topics with one replica"
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
}
