//! Runs two cores under concurrent disk, network and cross-core load and detects stalls.
//!
//! `cargo run --release -p corelog-shard --example soak -- --seconds 600 --directory <on a real disk>`
//!
//! A stall is a timer or cross-core message that a reactor handles more than 50 ms late. Each core
//! has a monitor thread, pinned to the same CPU, that wakes periodically and samples the kernel's
//! scheduler statistics for the core's thread. A stall is attributed to the machine if:
//!
//! - the monitor thread was also delayed;
//! - the core's thread (for a message, either core's) was waiting in the run queue; or
//! - the thread was blocked in the kernel, and an independent direct write waited as long for the
//!   disk.
//!
//! Any other stall is attributed to the reactor and makes the program exit with status 1.

use std::cell::{Cell, RefCell};
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use corelog_runtime::channel::{Receiver, Reply, Sender, bounded, reply};
use corelog_runtime::{
    Connector, CoreOptions, DirectBuffer, DirectFile, Listener, SocketOptions, Stream, SyncMode,
    check_locked_memory, clock, directory, run_core, sleep, spawn_background, spawn_local,
    yield_now,
};
use corelog_shard::cpus::core_cpus;

mod monitor;

use monitor::{CoreResults, LateEvent, STALL_US, probe_disk, report, sample_thread, thread_path};

/// Messages per cross-core burst.
const BURST: usize = 300;

/// Number and size of the files that each core appends to.
const FILES: usize = 4;
const FILE_BYTES: u64 = 32 << 20;

/// Number of connections from each core to the other, and the frame size.
const CONNECTIONS: usize = 4;
const FRAME_BYTES: usize = 256 << 10;

/// Registered memory of each core.
const IO_MEMORY_BYTES: usize = 32 << 20;

/// A message to the other core.
struct Ping {
    sent_us: u64,
    pong: Reply<u64>,
}

fn main() -> io::Result<()> {
    let Settings {
        seconds,
        directory,
        order,
    } = parse_settings(std::env::args().skip(1))?;
    check_locked_memory(2, IO_MEMORY_BYTES).map_err(io::Error::other)?;
    let cpus = core_cpus(2, None);
    if cpus.is_empty() {
        eprintln!("the cores are not pinned, because there are fewer than two CPUs");
    }
    let (to_first, first_inbox) = bounded::<Ping>(1024);
    let (to_second, second_inbox) = bounded::<Ping>(1024);
    let (first_address_sender, first_address) = reply::<SocketAddr>();
    let (second_address_sender, second_address) = reply::<SocketAddr>();
    let (first_signal, second_receiver) = bounded::<()>(4);
    let (second_signal, first_receiver) = bounded::<()>(4);
    let stop = Arc::new(AtomicBool::new(false));
    let mut cores = Vec::new();
    let mut monitors = Vec::new();
    let endpoints = [
        (
            to_second,
            first_inbox,
            first_address_sender,
            second_address,
            Barrier(first_signal, first_receiver),
        ),
        (
            to_first,
            second_inbox,
            second_address_sender,
            first_address,
            Barrier(second_signal, second_receiver),
        ),
    ];
    for (index, (outbox, inbox, address_sender, peer_address, barrier)) in
        endpoints.into_iter().enumerate()
    {
        let cpu = cpus.get(index).copied();
        let options = CoreOptions {
            cpu,
            busy_poll_us: if cpu.is_some() { 50 } else { 0 },
            io_memory_bytes: IO_MEMORY_BYTES,
            name: format!("core-{index}"),
            ..CoreOptions::default()
        };
        let directory = directory.join(format!("core-{index}"));
        let (path_sender, path_receiver) = std::sync::mpsc::channel();
        let core = run_core(options, move || async move {
            let listener = Listener::bind(
                SocketAddr::from(([127, 0, 0, 1], 0)),
                SocketOptions::default(),
            )?;
            let _ = address_sender.send(listener.local_address());
            let peer_address = peer_address.await.map_err(io::Error::other)?;
            let _ = path_sender.send(thread_path()?);
            let load = Workload {
                outbox,
                inbox,
                listener,
                peer_address,
                directory,
                order,
                barrier,
            };
            load.run(Duration::from_secs(seconds)).await
        })?;
        cores.push(core);
        let stop = Arc::clone(&stop);
        monitors.push(std::thread::spawn(move || {
            let thread = path_receiver.recv().unwrap_or_default();
            sample_thread(cpu, &thread, &stop)
        }));
    }
    let prober = {
        let path = directory.join("probe");
        let stop = Arc::clone(&stop);
        fs::create_dir_all(&directory)?;
        std::thread::spawn(move || probe_disk(&path, &stop))
    };
    let mut results = Vec::new();
    for core in cores {
        results.push(core.join()??);
    }
    stop.store(true, Ordering::Relaxed);
    let mut samples = Vec::new();
    for monitor in monitors {
        samples.push(
            monitor
                .join()
                .map_err(|_| io::Error::other("monitor thread panicked"))?,
        );
    }
    let probes = prober
        .join()
        .map_err(|_| io::Error::other("disk probe thread panicked"))??;
    let mut reactor_stalls = 0;
    for (index, results) in results.iter().enumerate() {
        reactor_stalls += report(index, seconds, results, &samples, &probes);
    }
    if reactor_stalls > 0 {
        println!("result: FAILED, {reactor_stalls} stalls above 50 ms attributed to the reactor");
        std::process::exit(1);
    }
    println!("result: passed, no stall above 50 ms attributed to the reactor");
    fs::remove_dir_all(&directory)
}

struct Settings {
    seconds: u64,
    directory: PathBuf,
    order: SyncMode,
}

fn parse_settings(mut arguments: impl Iterator<Item = String>) -> io::Result<Settings> {
    let order = SyncMode::SyncedWrites;
    let mut settings = Settings {
        seconds: 120,
        directory: PathBuf::from("target/soak"),
        order,
    };
    while let Some(name) = arguments.next() {
        let value = arguments.next().unwrap_or_default();
        match (name.as_str(), value.as_str()) {
            ("--seconds", _) => settings.seconds = value.parse().map_err(io::Error::other)?,
            ("--directory", _) => settings.directory = PathBuf::from(value),
            ("--durable", "synced-writes") => settings.order = SyncMode::SyncedWrites,
            ("--durable", "write-then-sync") => settings.order = SyncMode::WriteThenSync,
            _ => {
                let expected =
                    "expected --seconds, --directory or --durable synced-writes|write-then-sync";
                return Err(io::Error::other(format!("{name} {value}: {expected}")));
            }
        }
    }
    Ok(settings)
}

/// The workload of one core.
struct Workload {
    outbox: Sender<Ping>,
    inbox: Receiver<Ping>,
    listener: Listener,
    peer_address: SocketAddr,
    directory: PathBuf,
    order: SyncMode,
    barrier: Barrier,
}

/// Synchronizes the start and the end of the two cores.
struct Barrier(Sender<()>, Receiver<()>);

impl Barrier {
    async fn wait(&self) -> io::Result<()> {
        self.0
            .send(())
            .await
            .map_err(|_| io::Error::other("the other core has exited"))?;
        self.1.recv().await.map_err(io::Error::other)
    }
}

/// Measurements shared by the tasks of one core.
#[derive(Default)]
struct Recorder {
    deadline_us: Cell<u64>,
    late_events: RefCell<Vec<LateEvent>>,
    timer_us: RefCell<Vec<u64>>,
    one_way_us: RefCell<Vec<u64>>,
    burst_us: RefCell<Vec<u64>>,
    frame_us: RefCell<Vec<u64>>,
    write_us: RefCell<Vec<u64>>,
    written: Cell<u64>,
    received: Cell<u64>,
}

impl Recorder {
    fn is_running(&self) -> bool {
        clock::monotonic().0 < self.deadline_us.get()
    }

    fn record_delay(&self, kind: &'static str, due_us: u64, latencies: &RefCell<Vec<u64>>) {
        let served_us = clock::monotonic().0;
        let late_us = served_us.saturating_sub(due_us);
        latencies.borrow_mut().push(late_us);
        if late_us > STALL_US {
            self.late_events.borrow_mut().push(LateEvent {
                due_us,
                served_us,
                kind,
            });
        }
    }
}

impl Workload {
    async fn run(self, duration: Duration) -> io::Result<CoreResults> {
        let Self {
            outbox,
            inbox,
            listener,
            peer_address,
            directory,
            order,
            barrier,
        } = self;
        directory::create_all(&directory).await?;
        let mut files = Vec::new();
        for index in 0..FILES {
            files.push(zero_filled_file(&directory, index, order).await?);
        }
        // A core that is still creating its files cannot respond yet.
        barrier.wait().await?;
        let recorder = Rc::new(Recorder::default());
        recorder
            .deadline_us
            .set(clock::monotonic().0 + duration.as_micros() as u64);
        spawn_local(serve_pings(inbox, Rc::clone(&recorder))).detach();
        spawn_local(accept(listener, Rc::clone(&recorder))).detach();
        spawn_background(run_background_load(Rc::clone(&recorder))).detach();
        let mut tasks = vec![
            spawn_local(measure_timer_delay(Rc::clone(&recorder))),
            spawn_local(ping_in_bursts(
                outbox.clone(),
                Duration::from_millis(2),
                Rc::clone(&recorder),
            )),
            // This pause is long enough for both reactors to go to sleep.
            spawn_local(ping_in_bursts(
                outbox,
                Duration::from_millis(37),
                Rc::clone(&recorder),
            )),
        ];
        for file in files {
            tasks.push(spawn_local(append(file, Rc::clone(&recorder))));
        }
        for _ in 0..CONNECTIONS {
            tasks.push(spawn_local(send_frames(peer_address, Rc::clone(&recorder))));
        }
        for task in tasks {
            task.await?;
        }
        // The other core may still be waiting for responses.
        barrier.wait().await?;
        Ok(CoreResults {
            late_events: recorder.late_events.take(),
            latencies: vec![
                ("delay of a 1 ms timer", recorder.timer_us.take()),
                ("cross-core message, one way", recorder.one_way_us.take()),
                ("300-message burst, round trip", recorder.burst_us.take()),
                ("256 KiB frame, round trip", recorder.frame_us.take()),
                ("durable append of 4..64 KiB", recorder.write_us.take()),
            ],
            bytes: [recorder.written.get(), recorder.received.get()],
        })
    }
}

async fn measure_timer_delay(recorder: Rc<Recorder>) -> io::Result<()> {
    while recorder.is_running() {
        let due_us = clock::monotonic().0 + 1_000;
        sleep(Duration::from_millis(1)).await;
        recorder.record_delay("a timer", due_us, &recorder.timer_us);
    }
    Ok(())
}

async fn serve_pings(inbox: Receiver<Ping>, recorder: Rc<Recorder>) {
    while let Ok(ping) = inbox.recv().await {
        recorder.record_delay("a message", ping.sent_us, &recorder.one_way_us);
        let _ = ping.pong.send(clock::monotonic().0);
    }
}

async fn ping_in_bursts(
    outbox: Sender<Ping>,
    pause: Duration,
    recorder: Rc<Recorder>,
) -> io::Result<()> {
    while recorder.is_running() {
        let started_at = clock::monotonic().0;
        let mut responses = Vec::with_capacity(BURST);
        for _ in 0..BURST {
            let (pong, response) = reply();
            let ping = Ping {
                sent_us: clock::monotonic().0,
                pong,
            };
            outbox
                .send(ping)
                .await
                .map_err(|_| io::Error::other("the other core has exited"))?;
            responses.push(response);
        }
        for response in responses {
            let replied_us = response.await.map_err(io::Error::other)?;
            let late_us = clock::monotonic().0.saturating_sub(replied_us);
            if late_us > STALL_US {
                recorder.record_delay("a reply", replied_us, &recorder.burst_us);
            }
        }
        recorder
            .burst_us
            .borrow_mut()
            .push(clock::monotonic().0 - started_at);
        sleep(pause).await;
    }
    Ok(())
}

async fn zero_filled_file(
    directory: &Path,
    index: usize,
    order: SyncMode,
) -> io::Result<DirectFile> {
    let name = format!("log-{index}");
    directory::remove(&directory.join(&name)).await?;
    let file = DirectFile::create(directory, name, order).await?;
    for position in (0..FILE_BYTES).step_by(1 << 20) {
        file.write_at(DirectBuffer::zeroed(1 << 20), position)
            .await?;
    }
    file.fdatasync().await?;
    Ok(file)
}

async fn append(file: DirectFile, recorder: Rc<Recorder>) -> io::Result<()> {
    let mut position = 0;
    let mut length = 4 << 10;
    while recorder.is_running() {
        let started_at = clock::monotonic().0;
        file.write_at_durable(DirectBuffer::zeroed(length), position)
            .await?;
        recorder
            .write_us
            .borrow_mut()
            .push(clock::monotonic().0 - started_at);
        recorder.written.set(recorder.written.get() + length as u64);
        if length == 64 << 10 {
            let read = file.read_at(position, length).await?;
            assert_eq!(read.len(), length, "short read of the range just written");
        }
        position += length as u64;
        length = if length == 64 << 10 {
            4 << 10
        } else {
            length * 2
        };
        if position + length as u64 > FILE_BYTES {
            position = 0;
        }
    }
    Ok(())
}

async fn accept(listener: Listener, recorder: Rc<Recorder>) -> io::Result<()> {
    loop {
        let stream = listener.accept().await?.into_stream()?;
        spawn_local(serve(stream, Rc::clone(&recorder))).detach();
    }
}

async fn serve(stream: Stream, recorder: Rc<Recorder>) -> io::Result<()> {
    let mut frame = BytesMut::with_capacity(FRAME_BYTES);
    loop {
        frame.clear();
        stream.read_exact_into(&mut frame, FRAME_BYTES).await?;
        recorder
            .received
            .set(recorder.received.get() + FRAME_BYTES as u64);
        stream
            .write_all(frame.get(..64).unwrap_or_default())
            .await?;
    }
}

async fn send_frames(address: SocketAddr, recorder: Rc<Recorder>) -> io::Result<()> {
    let stream = Connector::default()
        .connect(address, Duration::from_secs(10))
        .await?;
    let frame = Bytes::from(vec![0x5A; FRAME_BYTES / 4]);
    let mut response = [0; 64];
    while recorder.is_running() {
        let started_at = clock::monotonic().0;
        let mut parts = [frame.clone(), frame.clone(), frame.clone(), frame.clone()];
        stream.write_all_parts(&mut parts).await?;
        stream.read_exact(&mut response).await?;
        recorder
            .frame_us
            .borrow_mut()
            .push(clock::monotonic().0 - started_at);
    }
    Ok(())
}

/// Simulates well-behaved background work, which yields to the reactor after each short time slice.
async fn run_background_load(recorder: Rc<Recorder>) {
    let mut state = 1_u64;
    while recorder.is_running() {
        for _ in 0..20_000 {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
        }
        std::hint::black_box(state);
        yield_now().await;
        sleep(Duration::from_micros(500)).await;
    }
}
