//! Measures the network through the broker's own connection code, with one core on each side.
//!
//! The server discards each message and responds to it. Message sizes and the number of connections
//! are bounded (`corelog_analysis::net`). The server is unauthenticated, so it runs only for the
//! duration of a measurement.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use corelog_analysis::net::{
    CONNECTIONS_MAX, Handshake, MESSAGE_BYTES_MAX, NetCell, NetMeasurement, NetPlan,
};
use corelog_runtime::channel::reply;
use corelog_runtime::{
    Connector, CoreOptions, Listener, SocketOptions, Stream, clock, run_core, sleep, spawn_local,
    timeout,
};
use corelog_shard::cpus::core_cpus;
use corelog_tuning::Latencies;
use futures_lite::future::or;

use super::{Progress, Steps, pseudorandom_bytes, raise_locked_memory_limit};

/// The server exits after this time without a new connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// How often the server checks whether to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for connecting and for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for outstanding responses after a measurement ends.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for sending the shutdown message to a server that may have exited.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Size of the buffer for discarded input, in bytes.
const RECEIVE_BYTES: usize = 256 << 10;

/// The reactor's minimum I/O memory, in bytes. This measurement does no disk I/O.
const IO_MEMORY_BYTES: usize = 1 << 20;

/// Serves measurements at `address` until one completes, no client has connected for ten minutes,
/// or `should_continue` returns `false`. `on_listen` receives the bound address, which resolves
/// port 0.
///
/// # Errors
/// If the address cannot be bound or another system call fails.
pub fn serve_tune_net(
    address: SocketAddr,
    on_listen: Box<dyn FnOnce(SocketAddr) + Send>,
    should_continue: Box<dyn Fn() -> bool + Send>,
) -> io::Result<()> {
    let server = run_core(core_options(1)?, move || async move {
        let listener = Listener::bind(address, SocketOptions::default())?;
        on_listen(listener.local_address());
        serve_connections(&listener, should_continue).await
    })?;
    server.join()?
}

/// Measures the network to the server at `peer`, or the loopback interface if `peer` is `None`.
///
/// # Errors
/// If `peer` is unreachable or is not a measurement server, or a system call fails.
pub fn tune_net(
    peer: Option<SocketAddr>,
    plan: NetPlan,
    progress: Progress,
) -> io::Result<Vec<NetMeasurement>> {
    let Some(peer) = peer else {
        return over_loopback(plan, progress);
    };
    let measuring = run_core(core_options(0)?, move || async move {
        measure_all(peer, &plan, progress).await
    })?;
    measuring.join()?
}

fn over_loopback(plan: NetPlan, progress: Progress) -> io::Result<Vec<NetMeasurement>> {
    let (address_sender, address) = reply::<SocketAddr>();
    let is_done = Arc::new(AtomicBool::new(false));
    let server_is_done = Arc::clone(&is_done);
    let server = run_core(core_options(1)?, move || async move {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = Listener::bind(any_port, SocketOptions::default())?;
        // The receiver is dropped only if the process is exiting.
        let _ = address_sender.send(listener.local_address());
        serve_connections(&listener, || !server_is_done.load(Ordering::Relaxed)).await
    })?;
    let address = futures_lite::future::block_on(address).map_err(io::Error::other);
    let results = address.and_then(|address| tune_net(Some(address), plan, progress));
    is_done.store(true, Ordering::Relaxed);
    server.join()??;
    results
}

/// Pins each side to its own CPU if two are available.
fn core_options(side: usize) -> io::Result<CoreOptions> {
    raise_locked_memory_limit(2, IO_MEMORY_BYTES);
    let cpus = core_cpus(2, None);
    Ok(CoreOptions {
        name: format!("tune-net-{side}"),
        cpu: cpus.get(side).copied(),
        io_memory_bytes: IO_MEMORY_BYTES,
        ..CoreOptions::default()
    })
}

async fn serve_connections(
    listener: &Listener,
    should_continue: impl Fn() -> bool,
) -> io::Result<()> {
    let is_done = Rc::new(std::cell::Cell::new(false));
    let last_accept_us = Rc::new(std::cell::Cell::new(clock::monotonic().0));
    let accepting = async {
        let mut connections = VecDeque::new();
        loop {
            let stream = listener.accept().await?.into_stream()?;
            last_accept_us.set(clock::monotonic().0);
            let is_done = Rc::clone(&is_done);
            connections.push_back(spawn_local(async move {
                // The client reports connection errors.
                if let Ok(Handshake::Shutdown) = serve_connection(stream).await {
                    is_done.set(true);
                }
            }));
            if connections.len() > CONNECTIONS_MAX {
                // Dropping the oldest task closes its connection.
                connections.pop_front();
            }
        }
    };
    let finished = async {
        let timeout_us = IDLE_TIMEOUT.as_micros() as u64;
        while !is_done.get()
            && should_continue()
            && clock::monotonic().0 < last_accept_us.get() + timeout_us
        {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    or(accepting, finished).await
}

/// Serves one connection until the client closes it, and returns its handshake.
async fn serve_connection(stream: Stream) -> io::Result<Handshake> {
    let mut handshake = [0; Handshake::BYTES];
    timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut handshake))
        .await
        .ok_or(io::ErrorKind::TimedOut)??;
    let decoded = Handshake::decode(&handshake).ok_or(io::ErrorKind::InvalidData)?;
    let Handshake::Exchange {
        message_bytes,
        response_bytes,
    } = decoded
    else {
        stream.write_all(&handshake).await?;
        return Ok(decoded);
    };
    let response = pseudorandom_bytes(response_bytes.min(MESSAGE_BYTES_MAX));
    // The client starts its clock after the echo, so the response must be ready by then.
    stream.write_all(&handshake).await?;
    let mut received = BytesMut::with_capacity(message_bytes.min(RECEIVE_BYTES));
    while discard_exact(&stream, &mut received, message_bytes)
        .await
        .is_ok()
    {
        stream.write_all(&response).await?;
    }
    Ok(decoded)
}

/// Reads and discards exactly `bytes` bytes.
async fn discard_exact(stream: &Stream, received: &mut BytesMut, bytes: usize) -> io::Result<()> {
    let mut missing = bytes;
    while missing > 0 {
        received.clear();
        match stream.read_up_to(received, missing).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => missing -= count,
        }
    }
    Ok(())
}

async fn measure_all(
    peer: SocketAddr,
    plan: &NetPlan,
    progress: Progress,
) -> io::Result<Vec<NetMeasurement>> {
    let steps = Steps::new(plan.cells.len(), progress);
    let mut results = Vec::with_capacity(plan.cells.len());
    for cell in &plan.cells {
        let measuring = measure(peer, *cell, plan.cell_ms);
        let Some(result) = steps.perform(measuring).await? else {
            break;
        };
        results.push(result);
    }
    // If this fails, the server exits after its idle timeout.
    let _ = timeout(SHUTDOWN_TIMEOUT, connect(peer, Handshake::Shutdown)).await;
    Ok(results)
}

/// Connects to `peer` and performs the handshake.
async fn connect(peer: SocketAddr, handshake: Handshake) -> io::Result<Stream> {
    let stream = Connector::default()
        .connect(peer, HANDSHAKE_TIMEOUT)
        .await?;
    let encoded = handshake.encode();
    stream.write_all(&encoded).await?;
    let mut echo = [0; Handshake::BYTES];
    let response = timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut echo)).await;
    if !matches!(response, Some(Ok(()))) || echo != encoded {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "handshake failed: the peer is not running `corelog tune net --listen` of this version",
        ));
    }
    Ok(stream)
}

async fn measure(peer: SocketAddr, cell: NetCell, cell_ms: u64) -> io::Result<NetMeasurement> {
    let mut streams = Vec::with_capacity(cell.connections);
    for _ in 0..cell.connections {
        streams.push(connect(peer, cell.handshake()).await?);
    }
    let (message_bytes, _) = cell.exchange_bytes();
    // Generating a message can take longer than sending it, and must not be measured.
    let message = pseudorandom_bytes(message_bytes);
    let started_us = clock::monotonic().0;
    let end_us = started_us + cell_ms * 1_000;
    let workers = streams
        .into_iter()
        .map(|stream| spawn_local(run_worker(stream, cell, Rc::clone(&message), end_us)));
    let workers: Vec<_> = workers.collect();
    let mut latencies = Latencies::new();
    let finished = async {
        for worker in workers {
            latencies.add(&worker.await?);
        }
        Ok::<(), io::Error>(())
    };
    let time_limit = Duration::from_millis(cell_ms) + RESPONSE_TIMEOUT;
    timeout(time_limit, finished).await.unwrap_or_else(|| {
        let message = "the peer stopped responding";
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    })?;
    let elapsed_us = clock::monotonic().0 - started_us;
    Ok(NetMeasurement::new(cell, &latencies, elapsed_us))
}

/// Keeps the configured number of messages in flight until `end_us`, then waits for the remaining
/// responses.
///
/// One task can both send and receive without deadlock: either the messages or the responses are
/// small enough that all in flight fit in the socket buffers.
async fn run_worker(
    stream: Stream,
    cell: NetCell,
    message: Rc<[u8]>,
    end_us: u64,
) -> io::Result<Latencies> {
    let (_, response_bytes) = cell.exchange_bytes();
    let mut received = BytesMut::with_capacity(response_bytes.min(RECEIVE_BYTES));
    let mut latencies = Latencies::new();
    let mut sent_us = VecDeque::with_capacity(cell.in_flight);
    loop {
        let now_us = clock::monotonic().0;
        // Always send one message, so that a slow machine also produces a result.
        let is_first = latencies.count() == 0 && sent_us.is_empty();
        if is_first || now_us < end_us && sent_us.len() < cell.in_flight {
            sent_us.push_back(now_us);
            stream.write_all(&message).await?;
            continue;
        }
        let Some(started_us) = sent_us.pop_front() else {
            return Ok(latencies);
        };
        discard_exact(&stream, &mut received, response_bytes).await?;
        latencies.record(clock::monotonic().0 - started_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_measurement_completes_on_both_sides() {
        let plan = NetPlan::standard(3, 1);
        let cells = plan.cells.len();
        let results = tune_net(None, plan, Box::new(|_, _| true)).unwrap();
        assert_eq!(results.len(), cells);
        for result in &results {
            assert!(result.messages_per_s > 0.0, "{result:?}");
        }
    }

    #[test]
    fn canceled_measurement_returns_partial_results() {
        let results =
            tune_net(None, NetPlan::standard(1, 1), Box::new(|done, _| done < 2)).unwrap();
        assert_eq!(results.len(), 2);
    }

    #[test]
    fn canceled_server_stops_listening() {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        serve_tune_net(any_port, Box::new(|_| {}), Box::new(|| false)).unwrap();
    }
}
