//! `dev --zones`: a cluster on one machine, a broker in a process of its own for each zone.

use std::path::Path;
use std::time::Duration;

use corelog_shard::IoBackend;
use corelog_shard::data_directory::DataDirectory;
use serde::Serialize;

use super::broker::DevArguments;
use crate::brokers::{Brokers, BrokersOptions, Running, status};
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::{StopRequest, runtime};

/// How often the brokers and the signals are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Reads the number of zones.
pub fn parse_zones(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(zones @ (1 | 3 | 5)) => Ok(zones),
        _ => Err(String::from(
            "1, 3 or 5: an even number stops with as few losses as the odd one below it",
        )),
    }
}

/// What is printed once all listen.
#[derive(Debug, Serialize)]
struct Cluster {
    brokers: Vec<Running>,
    control_leader: Option<u32>,
}

/// Starts the brokers, and keeps them until a signal asks for their end.
pub fn run(arguments: &DevArguments, output: &Output) -> Result<(), Failure> {
    let runtime = runtime()?;
    let stop = runtime.block_on(async { StopRequest::listen() })?;
    let folder = &arguments.data_dir;
    if DataDirectory::exists(folder) {
        return Err(Failure::usage(format!(
            "{} holds the data of a single broker: start it without --zones, or give another --data-dir",
            folder.display()
        )));
    }
    let mut brokers = Brokers::start(&BrokersOptions {
        // What brings a broker back is typed in another terminal, perhaps in another folder.
        folder: std::path::absolute(folder)
            .map_err(|error| Failure::io(folder.display(), &error))?,
        count: arguments.zones,
        cores: arguments.cores.max(1),
        kafka_port: arguments.kafka_port,
        http_port: arguments.http_port,
        peer_port: arguments.peer_port,
        arguments: (0..arguments.zones)
            .map(|index| further_arguments(arguments, index))
            .collect(),
        cpus: Vec::new(),
        is_measured: false,
    })?;
    let looked = runtime.block_on(async {
        let mut is_told = false;
        while !stop.is_requested() {
            for (Running { id, zone, .. }, restart) in brokers.newly_ended()? {
                let (running, all) = brokers.count_running();
                let rest = match running * 2 > all {
                    true => String::from("the others go on"),
                    false => format!(
                        "and with {running} of {all} left nothing can be published until another one is back"
                    ),
                };
                output.note(&format!(
                    "broker {id} (zone {zone}) has ended, {rest}. In another terminal this brings it back, until it is stopped there:\n  {restart}"
                ));
            }
            // Others may have been brought back from elsewhere.
            if brokers.have_ended() && brokers.count_running().0 == 0 {
                return Err(Failure::new(
                    "every broker has ended; start again to go on with their data",
                ));
            }
            if !is_told && brokers.are_up() {
                is_told = true;
                tell(brokers.running(), folder, output)?;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    });
    if looked.is_ok() {
        output
            .note("stopping: every broker closes its logs in order; a second signal ends at once");
    }
    runtime.block_on(brokers.end());
    looked
}

/// What a broker is told beside its place: the nodes that it shows, the I/O backend, and the calibration.
fn further_arguments(arguments: &DevArguments, index: u16) -> Vec<String> {
    let nodes = arguments.nodes(index).into_iter();
    let told = nodes.flat_map(|nodes| {
        let listen = nodes.first.to_string();
        let count = nodes.count.to_string();
        [
            String::from("--virtual-nodes"),
            count,
            String::from("--virtual-nodes-listen"),
            listen,
        ]
    });
    let backend = Some(arguments.io_backend).filter(|backend| *backend != IoBackend::Auto);
    let told = told.chain(backend.map(|backend| format!("--io-backend={}", backend.name())));
    let calibration = arguments.calibration_file.iter().flat_map(|file| {
        [
            String::from("--calibration-file"),
            file.display().to_string(),
        ]
    });
    told.chain(calibration).collect()
}

fn tell(running: Vec<Running>, folder: &Path, output: &Output) -> Result<(), Failure> {
    let leader = |one: &Running| status(&one.http)?.control_leader;
    let cluster = Cluster {
        control_leader: running.iter().find_map(leader),
        brokers: running,
    };
    output.result(&cluster, |cluster| {
        let line = |one: &Running| {
            format!(
                "\n  {}  zone {}  Kafka {}  HTTP http://{}/v1  process {}",
                one.id, one.zone, one.kafka, one.http, one.pid
            )
        };
        let lines: String = cluster.brokers.iter().map(line).collect();
        format!(
            "corelog: {} brokers are up{lines}\n  data        {}\n  durability  every acknowledged record is on \
             stable storage in two zones\n  stop        Ctrl-C",
            cluster.brokers.len(),
            folder.display()
        )
    })
}
