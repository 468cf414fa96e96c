//! Benchmarks the choices behind the on-disk layout: one file per partition versus one journal per
//! core, file growth strategies, and O_DSYNC versus `fdatasync`.
//!
//! `cargo run --release -p corelog-shard --example layout -- --directory <directory on the target disk>`
//!
//! Each round runs every row once, so a machine that slows down over time affects all rows equally.
//! Each result is the median of the rounds, followed by the minimum and maximum.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use corelog_runtime::channel::{LocalReply, local_reply};
use corelog_runtime::{
    BLOCK_BYTES, CoreOptions, DirectBuffer, DirectFile, SyncMode, Task, clock, directory, run_core,
    sleep, spawn_background, spawn_local,
};
use corelog_shard::cpus::core_cpus;

const MIB: u64 = 1 << 20;

/// Maximum size of a coalesced write.
const COALESCE_BYTES_MAX: usize = 1 << 20;

/// Bytes buffered per partition before journal data is copied to the partition's file.
const COPY_BYTES: usize = 64 << 10;

struct Settings {
    directory: PathBuf,
    row_ms: u64,
    rounds: usize,
    only: Option<String>,
}

fn main() -> io::Result<()> {
    let settings = parse_settings(std::env::args().skip(1))?;
    let cpus = core_cpus(1, None);
    let options = CoreOptions {
        cpu: cpus.first().copied(),
        io_memory_bytes: 64 << 20,
        ring_depth: 512,
        ..CoreOptions::default()
    };
    run_core(options, move || async move { measure(&settings).await })?.join()?
}

fn parse_settings(mut arguments: impl Iterator<Item = String>) -> io::Result<Settings> {
    let directory = PathBuf::from("target/layout-bench");
    let mut settings = Settings {
        directory,
        row_ms: 1_000,
        rounds: 3,
        only: None,
    };
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or_else(|| bad_argument(&name))?;
        match name.as_str() {
            "--directory" => settings.directory = PathBuf::from(value),
            "--row-ms" => settings.row_ms = value.parse().map_err(|_| bad_argument(&value))?,
            "--rounds" => settings.rounds = value.parse().map_err(|_| bad_argument(&value))?,
            "--only" => settings.only = Some(value),
            _ => return Err(bad_argument(&name)),
        }
    }
    Ok(settings)
}

fn bad_argument(argument: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        format!(
            "{argument}: expected --directory, --row-ms, --rounds or --only layout|growth|sync"
        ),
    )
}

/// The result of one row in one round.
#[derive(Clone, Default)]
struct Sample {
    mb_per_s: f64,
    writes_per_s: f64,
    p50_us: u64,
    p99_us: u64,
}

impl Sample {
    fn new(bytes: u64, micros: u64, mut latencies_us: Vec<u64>) -> Self {
        latencies_us.sort_unstable();
        let percentile = |quantile: f64| {
            let index = ((latencies_us.len() as f64 * quantile) as usize)
                .min(latencies_us.len().saturating_sub(1));
            latencies_us.get(index).copied().unwrap_or_default()
        };
        let seconds = micros.max(1) as f64 / 1e6;
        Self {
            mb_per_s: bytes as f64 / 1e6 / seconds,
            writes_per_s: latencies_us.len() as f64 / seconds,
            p50_us: percentile(0.50),
            p99_us: percentile(0.99),
        }
    }
}

/// Samples by row name, in insertion order.
#[derive(Default)]
struct Table {
    rows: Vec<(String, Vec<Sample>)>,
}

impl Table {
    fn add(&mut self, name: String, sample: Sample) {
        match self.rows.iter_mut().find(|row| row.0 == name) {
            Some(row) => row.1.push(sample),
            None => self.rows.push((name, vec![sample])),
        }
    }

    fn print(&self, title: &str) {
        println!("\n{title}");
        println!(
            "{:<44} {:>22} {:>10} {:>9} {:>9}",
            "", "MB/s (low..high)", "writes/s", "p50 us", "p99 us"
        );
        for (name, samples) in &self.rows {
            let mut sorted = samples.clone();
            sorted.sort_by(|left, right| left.mb_per_s.total_cmp(&right.mb_per_s));
            let (Some(low), Some(high)) = (sorted.first(), sorted.last()) else {
                continue;
            };
            let median = &sorted[sorted.len() / 2];
            let range = format!(
                "{:.1} ({:.1}..{:.1})",
                median.mb_per_s, low.mb_per_s, high.mb_per_s
            );
            println!(
                "{name:<44} {range:>22} {:>10.0} {:>9} {:>9}",
                median.writes_per_s, median.p50_us, median.p99_us
            );
        }
    }
}

async fn measure(settings: &Settings) -> io::Result<()> {
    let is_selected = |part: &str| settings.only.as_deref().is_none_or(|only| only == part);
    directory::create_all(&settings.directory).await?;
    if is_selected("sync") {
        measure_sync(settings).await?;
    }
    if is_selected("growth") {
        measure_growth(settings).await?;
    }
    if is_selected("layout") {
        measure_layout(settings).await?;
    }
    directory::remove_all(&settings.directory).await
}

/// Writes zeros over `from..to`, `step` bytes at a time, without syncing.
async fn fill_zeros(file: &DirectFile, from: u64, to: u64, step: u64) -> io::Result<()> {
    let mut position = from;
    while position < to {
        let count = step.min(to - position);
        file.write_at(DirectBuffer::zeroed(count as usize), position)
            .await?;
        position += count;
    }
    Ok(())
}

async fn new_file(directory: &Path, name: &str, order: SyncMode) -> io::Result<DirectFile> {
    directory::remove(&directory.join(name)).await?;
    DirectFile::create(directory, name, order).await
}

thread_local! {
    static PATTERN: Vec<u8> = (0..COALESCE_BYTES_MAX).map(|index| (index * 31 % 251) as u8).collect();
}

/// Fills a buffer with one memory copy, as the publish path does.
fn payload(bytes: usize) -> DirectBuffer {
    PATTERN.with(|pattern| DirectBuffer::from_parts(&[pattern.get(..bytes).unwrap_or(pattern)]))
}

/// Appends `batch_bytes` at a time with `in_flight` concurrent writes, until `row_ms` has elapsed
/// or `limit` bytes are written. Calls `preallocator` before each write.
async fn append(
    file: &DirectFile,
    batch_bytes: usize,
    in_flight: usize,
    limit: u64,
    row_ms: u64,
    preallocator: Rc<Preallocator>,
) -> io::Result<Sample> {
    let started_at = clock::monotonic().0;
    let next = Rc::new(Cell::new(0_u64));
    let latencies = Rc::new(RefCell::new(Vec::new()));
    let writers: Vec<Task<io::Result<()>>> = (0..in_flight)
        .map(|_| {
            let file = file.clone();
            let next = Rc::clone(&next);
            let latencies = Rc::clone(&latencies);
            let preallocator = Rc::clone(&preallocator);
            spawn_local(async move {
                loop {
                    let position = next.get();
                    let start = clock::monotonic().0;
                    if position + batch_bytes as u64 > limit || start - started_at > row_ms * 1_000
                    {
                        return Ok(());
                    }
                    next.set(position + batch_bytes as u64);
                    preallocator
                        .prepare_up_to(position + batch_bytes as u64)
                        .await?;
                    file.write_at_durable(payload(batch_bytes), position)
                        .await?;
                    latencies.borrow_mut().push(clock::monotonic().0 - start);
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await?;
    }
    let micros = clock::monotonic().0 - started_at;
    Ok(Sample::new(next.get(), micros, latencies.take()))
}

/// Writes zeros ahead of the append position.
struct Preallocator {
    file: DirectFile,
    /// Bytes to zero ahead of the append position; 0 disables preallocation.
    distance: u64,
    /// Whether an append waits until its range is zeroed.
    is_blocking: bool,
    filled: Cell<u64>,
    filling: Cell<bool>,
}

impl Preallocator {
    fn new(file: &DirectFile, distance: u64, is_blocking: bool) -> Rc<Self> {
        Rc::new(Self {
            file: file.clone(),
            distance,
            is_blocking,
            filled: Cell::new(0),
            filling: Cell::new(false),
        })
    }

    fn disabled(file: &DirectFile) -> Rc<Self> {
        Self::new(file, 0, false)
    }

    async fn prepare_up_to(self: &Rc<Self>, end: u64) -> io::Result<()> {
        if self.distance == 0 {
            return Ok(());
        }
        while self.is_blocking && end > self.filled.get() {
            if self.filling.replace(true) {
                sleep(Duration::from_micros(50)).await;
                continue;
            }
            let from = self.filled.get();
            let to = (end + self.distance).next_multiple_of(BLOCK_BYTES as u64);
            fill_zeros(&self.file, from, to, MIB).await?;
            self.filled.set(to);
            self.filling.set(false);
        }
        if self.is_blocking {
            return Ok(());
        }
        if end + self.distance / 2 > self.filled.get() && !self.filling.replace(true) {
            let preallocator = Rc::clone(self);
            spawn_background(async move {
                // Skip the range that in-flight appends may be writing.
                let from = preallocator.filled.get().max(end + MIB);
                let to = from + preallocator.distance;
                if fill_zeros(&preallocator.file, from, to, MIB).await.is_ok() {
                    preallocator.filled.set(to);
                }
                preallocator.filling.set(false);
            })
            .detach();
        }
        Ok(())
    }
}

const SIZES: [(usize, &str, u64); 3] = [
    (4 << 10, "4 KiB", 64 * MIB),
    (64 << 10, "64 KiB", 512 * MIB),
    (1 << 20, "1 MiB", 2048 * MIB),
];

async fn measure_sync(settings: &Settings) -> io::Result<()> {
    let mut table = Table::default();
    for _ in 0..settings.rounds {
        for (batch_bytes, size, limit) in SIZES {
            for in_flight in [1, 4] {
                for (order, name) in [
                    (SyncMode::SyncedWrites, "O_DSYNC"),
                    (SyncMode::WriteThenSync, "write, fdatasync"),
                ] {
                    let file = new_file(&settings.directory, "sync", order).await?;
                    let limit = limit.min(512 * MIB);
                    fill_zeros(&file, 0, limit, MIB).await?;
                    file.fdatasync().await?;
                    let sample = append(
                        &file,
                        batch_bytes,
                        in_flight,
                        limit,
                        settings.row_ms,
                        Preallocator::disabled(&file),
                    )
                    .await?;
                    table.add(format!("{size}, {in_flight} in flight, {name}"), sample);
                    drop(file);
                }
            }
        }
    }
    table.print("Durable writes to previously written blocks");
    directory::remove(&settings.directory.join("sync")).await
}

async fn measure_growth(settings: &Settings) -> io::Result<()> {
    let mut table = Table::default();
    let mut fills = Table::default();
    let mut write_zeroes_error = None;
    for _ in 0..settings.rounds {
        for (batch_bytes, size, limit) in SIZES {
            for in_flight in [1, 4] {
                let row = |name: &str| format!("{size}, {in_flight} in flight, {name}");
                let limit = limit.min(512 * MIB);
                let run = async |file: &DirectFile, preallocator| {
                    append(
                        file,
                        batch_bytes,
                        in_flight,
                        limit,
                        settings.row_ms,
                        preallocator,
                    )
                    .await
                };
                let create_file =
                    async || new_file(&settings.directory, "growth", SyncMode::SyncedWrites).await;

                let file = create_file().await?;
                table.add(
                    row("no preallocation"),
                    run(&file, Preallocator::disabled(&file)).await?,
                );

                let file = create_file().await?;
                file.allocate(limit).await?;
                file.fdatasync().await?;
                table.add(
                    row("reserved (unwritten extents)"),
                    run(&file, Preallocator::disabled(&file)).await?,
                );

                let file = create_file().await?;
                match write_zeroes(file.path(), limit) {
                    Ok(()) => {
                        file.fdatasync().await?;
                        table.add(
                            row("FALLOC_FL_WRITE_ZEROES"),
                            run(&file, Preallocator::disabled(&file)).await?,
                        );
                    }
                    Err(error) => write_zeroes_error = Some(error),
                }

                let file = create_file().await?;
                let started_at = clock::monotonic().0;
                fill_zeros(&file, 0, limit, MIB).await?;
                file.fdatasync().await?;
                let filled = Sample::new(limit, clock::monotonic().0 - started_at, Vec::new());
                fills.add(
                    format!("{} MiB of zeros, then one sync", limit / MIB),
                    filled,
                );
                table.add(
                    row("zero-filled, fill time excluded"),
                    run(&file, Preallocator::disabled(&file)).await?,
                );
                table.add(
                    row("recycled (over old batches)"),
                    run(&file, Preallocator::disabled(&file)).await?,
                );

                let file = create_file().await?;
                let preallocator = Preallocator::new(&file, 4 * MIB, true);
                table.add(
                    row("zero-filled, 4 MiB steps, blocking"),
                    run(&file, preallocator).await?,
                );

                let file = create_file().await?;
                let preallocator = Preallocator::new(&file, 16 * MIB, false);
                table.add(
                    row("zero-filled, 16 MiB, in background"),
                    run(&file, preallocator).await?,
                );

                let file = create_file().await?;
                file.allocate(limit).await?;
                file.fdatasync().await?;
                let preallocator = Preallocator::new(&file, 16 * MIB, false);
                table.add(
                    row("reserved, zero-filled in background"),
                    run(&file, preallocator).await?,
                );
            }
        }
    }
    table.print("File growth strategies: durable appends");
    fills.print("Cost of zero-filling");
    if let Some(error) = write_zeroes_error {
        println!(
            "FALLOC_FL_WRITE_ZEROES: not supported by this kernel, file system or disk ({error})"
        );
    }
    directory::remove(&settings.directory.join("growth")).await
}

/// Offloads zeroing to the device. Requires Linux 6.17 or later and device support.
#[allow(unsafe_code)]
fn write_zeroes(path: &Path, length: u64) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    const FALLOC_FL_WRITE_ZEROES: libc::c_int = 0x80;
    let file = std::fs::OpenOptions::new().write(true).open(path)?;
    // SAFETY: the descriptor stays open during the call, and `fallocate` takes no pointers.
    let result = unsafe {
        libc::fallocate(
            file.as_raw_fd(),
            FALLOC_FL_WRITE_ZEROES,
            0,
            length as libc::off_t,
        )
    };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// An append-only file with one write in flight. Batches that arrive meanwhile are coalesced into
/// the next write.
struct Log {
    file: DirectFile,
    length: u64,
    end: Cell<u64>,
    writing: Cell<bool>,
    waiting: RefCell<VecDeque<LocalReply<()>>>,
}

impl Log {
    fn new(file: DirectFile, length: u64) -> Rc<Self> {
        let waiting = RefCell::default();
        Rc::new(Self {
            file,
            length,
            end: Cell::new(0),
            writing: Cell::new(false),
            waiting,
        })
    }

    async fn append(self: &Rc<Self>, batch_bytes: usize) -> io::Result<()> {
        let (done, durable) = local_reply();
        self.waiting.borrow_mut().push_back(done);
        if !self.writing.replace(true) {
            let log = Rc::clone(self);
            spawn_local(async move { log.write_waiting(batch_bytes).await }).detach();
        }
        durable
            .await
            .map_err(|_| io::Error::other("durable write failed"))
    }

    async fn write_waiting(self: Rc<Self>, batch_bytes: usize) {
        loop {
            let group: Vec<LocalReply<()>> = {
                let mut waiting = self.waiting.borrow_mut();
                let count = waiting.len().min(COALESCE_BYTES_MAX / batch_bytes);
                waiting.drain(..count).collect()
            };
            if group.is_empty() {
                self.writing.set(false);
                return;
            }
            let bytes = group.len() * batch_bytes;
            let position = if self.end.get() + bytes as u64 > self.length {
                0
            } else {
                self.end.get()
            };
            self.end.set(position + bytes as u64);
            if self
                .file
                .write_at_durable(payload(bytes), position)
                .await
                .is_ok()
            {
                for done in group {
                    let _ = done.send(());
                }
            }
        }
    }
}

/// A partition file that receives a copy of the data that is already durable in the journal.
struct PartitionCopy {
    log: Rc<Log>,
    buffered_bytes: Cell<usize>,
}

impl PartitionCopy {
    /// Buffers a batch. Once [`COPY_BYTES`] are buffered, writes them and waits for completion.
    async fn append(&self, batch_bytes: usize) -> io::Result<()> {
        self.buffered_bytes
            .set(self.buffered_bytes.get() + batch_bytes);
        if self.buffered_bytes.get() < COPY_BYTES {
            return Ok(());
        }
        let bytes = self.buffered_bytes.replace(0);
        let end = self.log.end.get();
        let position = if end + bytes as u64 > self.log.length {
            0
        } else {
            end
        };
        self.log.end.set(position + bytes as u64);
        self.log.file.write_at(payload(bytes), position).await
    }
}

async fn measure_layout(settings: &Settings) -> io::Result<()> {
    let mut table = Table::default();
    for partitions in [1_usize, 1_000] {
        let length = if partitions == 1 { 256 * MIB } else { MIB };
        let mut logs = Vec::new();
        for partition in 0..partitions {
            logs.push(
                zero_filled_log(
                    &settings.directory,
                    &format!("partition-{partition}"),
                    length,
                )
                .await?,
            );
        }
        let journal = zero_filled_log(&settings.directory, "journal", 256 * MIB).await?;
        for _ in 0..settings.rounds {
            for (batch_bytes, size) in [(4 << 10, "4 KiB"), (64 << 10, "64 KiB")] {
                for publishers in [1, 64] {
                    let row = |name: &str| {
                        format!("{partitions} partitions, {size}, {publishers} publishers, {name}")
                    };
                    let files: Vec<Rc<Log>> = logs.clone();
                    let sample =
                        publish(files, Vec::new(), batch_bytes, publishers, settings.row_ms)
                            .await?;
                    table.add(row("file per partition"), sample);
                    let sample = publish(
                        vec![Rc::clone(&journal)],
                        Vec::new(),
                        batch_bytes,
                        publishers,
                        settings.row_ms,
                    )
                    .await?;
                    table.add(row("journal"), sample);
                    let copies = logs
                        .iter()
                        .map(|log| {
                            Rc::new(PartitionCopy {
                                log: Rc::clone(log),
                                buffered_bytes: Cell::new(0),
                            })
                        })
                        .collect();
                    let sample = publish(
                        vec![Rc::clone(&journal)],
                        copies,
                        batch_bytes,
                        publishers,
                        settings.row_ms,
                    )
                    .await?;
                    table.add(row("journal, copied"), sample);
                }
            }
        }
    }
    table.print("One file per partition versus one journal per core: durable appends");
    Ok(())
}

async fn zero_filled_log(directory: &Path, name: &str, length: u64) -> io::Result<Rc<Log>> {
    let file = new_file(directory, name, SyncMode::SyncedWrites).await?;
    fill_zeros(&file, 0, length, MIB).await?;
    file.fdatasync().await?;
    Ok(Log::new(file, length))
}

/// Runs closed-loop publishers that choose partitions round-robin.
async fn publish(
    logs: Vec<Rc<Log>>,
    copies: Vec<Rc<PartitionCopy>>,
    batch_bytes: usize,
    publishers: usize,
    row_ms: u64,
) -> io::Result<Sample> {
    let started_at = clock::monotonic().0;
    let latencies = Rc::new(RefCell::new(Vec::new()));
    let logs = Rc::new(logs);
    let copies = Rc::new(copies);
    let next = Rc::new(Cell::new(0_usize));
    let tasks: Vec<Task<io::Result<()>>> = (0..publishers)
        .map(|_| {
            let logs = Rc::clone(&logs);
            let copies = Rc::clone(&copies);
            let next = Rc::clone(&next);
            let latencies = Rc::clone(&latencies);
            spawn_local(async move {
                loop {
                    let start = clock::monotonic().0;
                    if start - started_at > row_ms * 1_000 {
                        return Ok(());
                    }
                    let index = next.replace(next.get().wrapping_add(1));
                    logs[index % logs.len()].append(batch_bytes).await?;
                    latencies.borrow_mut().push(clock::monotonic().0 - start);
                    if !copies.is_empty() {
                        copies[index % copies.len()].append(batch_bytes).await?;
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await?;
    }
    let micros = clock::monotonic().0 - started_at;
    let latencies = latencies.take();
    Ok(Sample::new(
        latencies.len() as u64 * batch_bytes as u64,
        micros,
        latencies,
    ))
}
