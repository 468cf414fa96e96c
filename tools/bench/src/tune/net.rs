//! `tune net`: measures network throughput and latency.

use std::net::{SocketAddr, ToSocketAddrs};

use clap::Args;
use corelog_analysis::net::{CONNECTIONS_MAX, NetMeasurement, NetPlan, NetReport};
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_cli::shell::ShellCommand;
use corelog_cli::signals::stop_on_signal;
use corelog_cli::table::{Table, cell};
use corelog_cli::units::SECONDS;
use serde::Serialize;

use super::progress::{no_results_error, with_progress};

/// Arguments of `tune net`.
#[derive(Args, Debug)]
pub struct NetArguments {
    /// Run as the server on this address. Exits after one measurement, or after ten minutes without
    /// a client.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["connect", "connections", "seconds"])]
    listen: Option<String>,
    /// Connect to a machine that runs `corelog tune net --listen`. By default, loopback is
    /// measured.
    #[arg(long, value_name = "HOST:PORT")]
    connect: Option<String>,
    /// Concurrent connections in throughput measurements.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=CONNECTIONS_MAX as i64))]
    connections: u16,
    /// How long to measure.
    #[arg(long = "duration", value_name = "DURATION", default_value = "15s", value_parser = SECONDS.range::<u64>(1..=3_600))]
    seconds: u64,
}

/// Runs the measurement and prints the results, or acts as the server with `--listen`.
pub fn run(arguments: &NetArguments, output: &Output) -> Result<(), Failure> {
    if let Some(address) = &arguments.listen {
        return listen(address, *output);
    }
    let peer = arguments.connect.as_deref().map(resolve).transpose()?;
    let plan = NetPlan::standard(arguments.connections.into(), arguments.seconds);
    let measurements = with_progress(output, |progress| {
        corelog_hardware::tune_net(peer, plan, progress)
    })?;
    let peer = arguments.connect.as_deref().unwrap_or("loopback");
    let measurements = measurements.map_err(|error| {
        let remedy = match &arguments.connect {
            Some(peer) => format!(
                "; run `{}` on that machine first",
                ShellCommand::new("tune net").option("listen", peer)
            ),
            None => String::new(),
        };
        Failure::new(format!(
            "network measurement to {peer} failed: {error}{remedy}"
        ))
    })?;
    if measurements.is_empty() {
        return Err(no_results_error());
    }
    let report = NetReport {
        peer: peer.to_owned(),
        measurements,
    };
    output.result(&report, |report| table(&report.measurements).to_string())
}

/// The address printed once the server is listening.
#[derive(Debug, Serialize)]
struct ListenerInfo {
    address: SocketAddr,
}

impl ListenerInfo {
    fn text(&self) -> String {
        let address = self.address;
        let connect_address = if address.ip().is_unspecified() {
            format!("THIS-MACHINE:{}", address.port())
        } else {
            address.to_string()
        };
        format!(
            "listening on {address}; on the other machine, run: {}",
            ShellCommand::new("tune net").option("connect", connect_address)
        )
    }
}

fn listen(address: &str, output: Output) -> Result<(), Failure> {
    let resolved = resolve(address)?;
    let on_listen = move |address: SocketAddr| {
        // Keep serving even if standard output is closed.
        let _ = output.result(&ListenerInfo { address }, ListenerInfo::text);
    };
    let stop = stop_on_signal()?;
    let should_continue = Box::new(move || !stop.is_requested());
    corelog_hardware::serve_tune_net(resolved, Box::new(on_listen), should_continue)
        .map_err(|error| Failure::io(format!("measurement server on {address} failed"), &error))
}

fn resolve(address: &str) -> Result<SocketAddr, Failure> {
    let addresses = address.to_socket_addrs();
    let addresses = addresses.map_err(|error| {
        Failure::usage(format!(
            "failed to resolve {address}: {error}; expected HOST:PORT, such as 10.0.0.5:9100"
        ))
    })?;
    // Prefer IPv4, on which brokers listen by default.
    let mut addresses: Vec<SocketAddr> = addresses.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let first = addresses.first().copied();
    first.ok_or_else(|| Failure::new(format!("{address} did not resolve to any address")))
}

fn table(measurements: &[NetMeasurement]) -> Table {
    Table::new(
        [
            "TEST",
            "BYTES",
            "CONNECTIONS",
            "IN FLIGHT",
            "MB/S",
            "MESSAGES/S",
            "P50 US",
            "P99 US",
        ],
        measurements.iter().map(|measurement| {
            [
                cell(measurement.kind.name()),
                cell(measurement.message_bytes),
                cell(measurement.connections),
                cell(measurement.in_flight),
                cell(format!("{:.1}", measurement.mb_per_s)),
                cell(format!("{:.0}", measurement.messages_per_s)),
                cell(measurement.p50_us),
                cell(measurement.p99_us),
            ]
        }),
    )
}
