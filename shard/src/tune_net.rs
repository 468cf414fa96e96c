//! Measures the network through the broker's own connections, with one core on each side.
//!
//! The listening side takes messages and answers them, without keeping any. What it is asked for is bounded
//! (`corelog_tuning::net`), and so is the number of its connections; it asks nobody who they are, so it is there for the
//! minutes of a measurement only.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use corelog_tuning::Latencies;
use corelog_tuning::net::{
    CONNECTIONS_MAX, Greeting, MESSAGE_BYTES_MAX, NetCell, NetFigure, NetPlan,
};
use futures_lite::future::or;

use crate::tune_disk::noise;
use crate::tune_steps::{Steps, check_cores};
use crate::uring::channel::reply;
use crate::uring::{
    Connector, CoreOptions, Listener, MachineShare, SocketOptions, Stream, clock, place_cores,
    run_core, sleep, spawn_local, timeout,
};

/// The listening side ends when nobody has connected for this long.
const PATIENCE: Duration = Duration::from_secs(600);

/// How often it looks whether it is still wanted.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A greeting must come, and a connection come about, within this time.
const GREETING_PATIENCE: Duration = Duration::from_secs(10);

/// The last answers must come within this time after a measurement's end.
const ANSWER_PATIENCE: Duration = Duration::from_secs(30);

/// How long the end of all is told to a peer that may be gone.
const FAREWELL_PATIENCE: Duration = Duration::from_secs(1);

/// Bytes taken off a connection at a time; they are passed over.
const RECEIVE_BYTES: usize = 256 << 10;

/// Memory that no disk operation uses here, in bytes: as little as the reactor takes.
const IO_MEMORY_BYTES: usize = 1 << 20;

/// Waits at `address` for measurements and answers them, until one of them is over, nobody has come for ten minutes, or
/// `is_wanted` says no. `listening` is told the address, also where port 0 was asked for.
///
/// # Errors
/// If the address cannot be listened at; whatever the system says.
pub fn answer_tune_net(
    address: SocketAddr,
    listening: impl FnOnce(SocketAddr) + Send + 'static,
    is_wanted: impl Fn() -> bool + Send + 'static,
) -> io::Result<()> {
    let answering = run_core(core_options(1)?, move || async move {
        let listener = Listener::bind(address, SocketOptions::default())?;
        listening(listener.local_address());
        answer_all(&listener, is_wanted).await
    })?;
    answering.join()?
}

/// Measures to whoever answers at `peer`, or over the loopback without one. `progress` hears how many steps of how many
/// are done, and says whether to go on; what was measured is returned either way.
///
/// # Errors
/// If nobody answers there, or somebody else does; whatever the system says.
pub fn tune_net(
    peer: Option<SocketAddr>,
    plan: NetPlan,
    progress: impl Fn(usize, usize) -> bool + Send + 'static,
) -> io::Result<Vec<NetFigure>> {
    let Some(peer) = peer else {
        return over_loopback(plan, progress);
    };
    let measuring = run_core(core_options(0)?, move || async move {
        measure_all(peer, &plan, progress).await
    })?;
    measuring.join()?
}

fn over_loopback(
    plan: NetPlan,
    progress: impl Fn(usize, usize) -> bool + Send + 'static,
) -> io::Result<Vec<NetFigure>> {
    let (address_to, address) = reply::<SocketAddr>();
    let is_over = Arc::new(AtomicBool::new(false));
    let is_known = Arc::clone(&is_over);
    let answering = run_core(core_options(1)?, move || async move {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = Listener::bind(any_port, SocketOptions::default())?;
        // Nobody waits for it only if the process is ending.
        let _ = address_to.send(listener.local_address());
        answer_all(&listener, || !is_known.load(Ordering::Relaxed)).await
    })?;
    let address = futures_lite::future::block_on(address).map_err(io::Error::other);
    let figures = address.and_then(|address| tune_net(Some(address), plan, progress));
    is_over.store(true, Ordering::Relaxed);
    answering.join()??;
    figures
}

/// Each side has a CPU of its own where there are two.
fn core_options(side: usize) -> io::Result<CoreOptions> {
    check_cores(2, IO_MEMORY_BYTES);
    let cpus = place_cores(2, MachineShare::WHOLE, None)?.cpus;
    Ok(CoreOptions {
        name: format!("tune-net-{side}"),
        cpu: cpus.get(side).copied().flatten(),
        io_memory_bytes: IO_MEMORY_BYTES,
        ..CoreOptions::default()
    })
}

async fn answer_all(listener: &Listener, is_wanted: impl Fn() -> bool) -> io::Result<()> {
    let over = Rc::new(std::cell::Cell::new(false));
    let last_us = Rc::new(std::cell::Cell::new(clock::monotonic().0));
    let accepting = async {
        let mut answering = VecDeque::new();
        loop {
            let stream = listener.accept().await?.into_stream()?;
            last_us.set(clock::monotonic().0);
            let over = Rc::clone(&over);
            answering.push_back(spawn_local(async move {
                // A connection that breaks is its peer's affair.
                if let Ok(Greeting::Over) = answer(stream).await {
                    over.set(true);
                }
            }));
            if answering.len() > CONNECTIONS_MAX {
                // The oldest one is dropped, and closed with it.
                answering.pop_front();
            }
        }
    };
    let ending = async {
        let patience_us = PATIENCE.as_micros() as u64;
        while !over.get() && is_wanted() && clock::monotonic().0 < last_us.get() + patience_us {
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    };
    or(accepting, ending).await
}

/// Answers one connection until its peer closes it, and says what it was for.
async fn answer(stream: Stream) -> io::Result<Greeting> {
    let mut greeting = [0; Greeting::BYTES];
    timeout(GREETING_PATIENCE, stream.read_exact(&mut greeting))
        .await
        .ok_or(io::ErrorKind::TimedOut)??;
    let told = Greeting::decode(&greeting).ok_or(io::ErrorKind::InvalidData)?;
    stream.write_all(&greeting).await?;
    let Greeting::Exchange {
        message_bytes,
        answer_bytes,
    } = told
    else {
        return Ok(told);
    };
    let answer = noise(answer_bytes.min(MESSAGE_BYTES_MAX));
    let mut received = BytesMut::with_capacity(message_bytes.min(RECEIVE_BYTES));
    while pass_over(&stream, &mut received, message_bytes)
        .await
        .is_ok()
    {
        stream.write_all(&answer).await?;
    }
    Ok(told)
}

/// Receives exactly so many bytes and forgets them.
async fn pass_over(stream: &Stream, received: &mut BytesMut, bytes: usize) -> io::Result<()> {
    let mut missing = bytes;
    while missing > 0 {
        received.clear();
        match stream.read_up_to(received, missing).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            got => missing -= got,
        }
    }
    Ok(())
}

async fn measure_all(
    peer: SocketAddr,
    plan: &NetPlan,
    progress: impl Fn(usize, usize) -> bool,
) -> io::Result<Vec<NetFigure>> {
    let steps = Steps::new(plan.cells.len(), progress);
    let mut figures = Vec::with_capacity(plan.cells.len());
    for cell in &plan.cells {
        let measuring = measure(peer, *cell, plan.cell_ms);
        let Some(figure) = steps.perform(measuring).await? else {
            break;
        };
        figures.push(figure);
    }
    // Whoever listens ends also without this, later.
    let _ = timeout(FAREWELL_PATIENCE, greet(peer, Greeting::Over)).await;
    Ok(figures)
}

/// A connection to `peer` that is for this.
async fn greet(peer: SocketAddr, greeting: Greeting) -> io::Result<Stream> {
    let stream = Connector::default()
        .connect(peer, GREETING_PATIENCE)
        .await?;
    let told = greeting.encode();
    stream.write_all(&told).await?;
    let mut repeated = [0; Greeting::BYTES];
    let answered = timeout(GREETING_PATIENCE, stream.read_exact(&mut repeated)).await;
    if !matches!(answered, Some(Ok(()))) || repeated != told {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "whoever listens there is no `corelog tune net --listen` of this version",
        ));
    }
    Ok(stream)
}

async fn measure(peer: SocketAddr, cell: NetCell, cell_ms: u64) -> io::Result<NetFigure> {
    let mut streams = Vec::with_capacity(cell.connections);
    for _ in 0..cell.connections {
        streams.push(greet(peer, cell.greeting()).await?);
    }
    let begun_us = clock::monotonic().0;
    let end_us = begun_us + cell_ms * 1_000;
    let lanes = streams
        .into_iter()
        .map(|stream| spawn_local(lane(stream, cell, end_us)));
    let lanes: Vec<_> = lanes.collect();
    let mut latencies = Latencies::new();
    let ending = async {
        for lane in lanes {
            latencies.add(&lane.await?);
        }
        Ok::<(), io::Error>(())
    };
    let patience = Duration::from_millis(cell_ms) + ANSWER_PATIENCE;
    timeout(patience, ending).await.unwrap_or_else(|| {
        let silence = "the other side stopped answering";
        Err(io::Error::new(io::ErrorKind::TimedOut, silence))
    })?;
    let elapsed_us = clock::monotonic().0 - begun_us;
    Ok(NetFigure::new(cell, &latencies, elapsed_us))
}

/// Sends messages until the time is over, with so many of them unanswered, and waits for the last answers.
///
/// One task does both: either the messages or the answers are so short that all that are under way fit into the kernel's
/// buffers, so neither side waits for the other to read.
async fn lane(stream: Stream, cell: NetCell, end_us: u64) -> io::Result<Latencies> {
    let Greeting::Exchange {
        message_bytes,
        answer_bytes,
    } = cell.greeting()
    else {
        return Ok(Latencies::new());
    };
    let message = noise(message_bytes);
    let mut received = BytesMut::with_capacity(answer_bytes.min(RECEIVE_BYTES));
    let mut latencies = Latencies::new();
    let mut sent_us = VecDeque::with_capacity(cell.in_flight);
    loop {
        let now_us = clock::monotonic().0;
        // One is sent in any case: a slow machine has a figure, too.
        let is_first = latencies.count() == 0 && sent_us.is_empty();
        if is_first || now_us < end_us && sent_us.len() < cell.in_flight {
            sent_us.push_back(now_us);
            stream.write_all(&message).await?;
            continue;
        }
        let Some(begun_us) = sent_us.pop_front() else {
            return Ok(latencies);
        };
        pass_over(&stream, &mut received, answer_bytes).await?;
        latencies.record(clock::monotonic().0 - begun_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loopback_is_measured_and_both_sides_end() {
        let plan = NetPlan::standard(3, 1);
        let cells = plan.cells.len();
        let figures = tune_net(None, plan, |_, _| true).unwrap();
        assert_eq!(figures.len(), cells);
        for figure in &figures {
            assert!(figure.messages_per_s > 0.0, "{figure:?}");
        }
    }

    #[test]
    fn a_measurement_that_is_ended_early_keeps_what_it_has() {
        let figures = tune_net(None, NetPlan::standard(1, 1), |done, _| done < 2).unwrap();
        assert_eq!(figures.len(), 2);
    }

    #[test]
    fn whoever_is_no_longer_wanted_stops_listening() {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        answer_tune_net(any_port, |_| {}, || false).unwrap();
    }
}
