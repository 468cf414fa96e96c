//! Measures the disk through the broker's own disk code, on one core.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_analysis::disk::{DiskCell, DiskMeasurement, DiskPlan, DiskReport};
use corelog_runtime::{
    CoreOptions, DirectBuffer, DirectFile, FilledBuffer, SyncMode, clock, directory, run_core,
    spawn_local, yield_now,
};
use corelog_shard::cpus::core_cpus;
use corelog_shard::resources::IO_MEMORY_BYTES;
use corelog_tuning::Latencies;

use futures_lite::future::zip;

use super::{Progress, Steps, pseudorandom_bytes, raise_locked_memory_limit};

/// The temporary file in the data directory that the measurement uses.
const FILE_NAME: &str = "tune-disk.tmp";

/// Blocks of this size saturate a disk regardless of how they are submitted.
const LARGE_BLOCK_BYTES: usize = 1 << 20;

/// Size of the writes that fill the file, in bytes.
const CHUNK_BYTES: usize = 4 << 20;

#[derive(Clone, Copy)]
enum OperationKind {
    Append,
    Read,
}

struct Measurement {
    file: DirectFile,
    kind: OperationKind,
    cell: DiskCell,
    file_bytes: u64,
    end_us: u64,
    next_position: Cell<u64>,
    /// Operations are submitted one at a time, as fio and independent programs do. Batched
    /// submission would make small operations cheaper on a virtual disk.
    is_submitting: Cell<bool>,
    latencies: RefCell<Latencies>,
    /// Write buffers, reused so that filling them is not measured. Their content is incompressible.
    content: Vec<FilledBuffer>,
}

/// Measures durable appends and reads in `data_dir`.
///
/// # Errors
/// File system and reactor errors.
pub fn tune_disk(data_dir: &Path, plan: DiskPlan, progress: Progress) -> io::Result<DiskReport> {
    raise_locked_memory_limit(1, IO_MEMORY_BYTES);
    std::fs::create_dir_all(data_dir)?;
    let directory: PathBuf = data_dir.to_path_buf();
    let options = CoreOptions {
        name: String::from("tune-disk"),
        io_memory_bytes: IO_MEMORY_BYTES,
        // Use the CPU of the broker's first core. On other CPUs, completions of some disks need a
        // second wakeup, which makes 4 KiB operations 25% slower.
        cpu: core_cpus(1, Some(data_dir)).first().copied(),
        ..CoreOptions::default()
    };
    run_core(options, move || async move {
        let path = directory.join(FILE_NAME);
        directory::remove(&path).await?;
        let free_bytes = directory::space(&directory).await?.available_bytes;
        if free_bytes < plan.file_bytes {
            let message = format!("only {} MB are free", free_bytes / 1_000_000);
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        let report = measure_all(&directory, &plan, progress).await;
        directory::remove(&path).await?;
        report
    })?
    .join()?
}

async fn measure_all(
    directory: &Path,
    plan: &DiskPlan,
    progress: Progress,
) -> io::Result<DiskReport> {
    let file = DirectFile::create(directory, FILE_NAME, SyncMode::SyncedWrites).await?;
    let content = pseudorandom_bytes(CHUNK_BYTES);
    let steps = Steps::new(1 + 2 * plan.cells.len(), progress);
    let mut report = DiskReport::default();
    let filling = fill(&file, plan.file_bytes, &content);
    let mut should_continue = steps.perform(filling).await?.is_some();
    for cell in &plan.cells {
        for kind in [OperationKind::Append, OperationKind::Read] {
            if !should_continue {
                break;
            }
            let measuring = measure(&file, kind, *cell, plan, &content);
            let result = steps.perform(measuring).await?;
            should_continue = result.is_some();
            match kind {
                OperationKind::Append => report.append.extend(result),
                OperationKind::Read => report.read.extend(result),
            }
        }
    }
    Ok(report)
}

/// Writes the whole file once, so that appends go to initialized extents.
async fn fill(file: &DirectFile, file_bytes: u64, content: &[u8]) -> io::Result<()> {
    let mut position = 0;
    while position < file_bytes {
        file.write_at(DirectBuffer::from_parts(&[content]), position)
            .await?;
        position += CHUNK_BYTES as u64;
    }
    file.fdatasync().await
}

async fn measure(
    file: &DirectFile,
    kind: OperationKind,
    cell: DiskCell,
    plan: &DiskPlan,
    content: &Rc<[u8]>,
) -> io::Result<DiskMeasurement> {
    // Each in-flight write has its own buffer, as in a real workload. Reads need that memory to be
    // free.
    let buffer_count = match kind {
        OperationKind::Append => cell.in_flight,
        OperationKind::Read => 0,
    };
    let content = (0..buffer_count)
        .map(|_| DirectBuffer::from_parts(&[&content[..cell.block_bytes]]).into())
        .collect();
    let start_us = clock::monotonic().0;
    let measurement = Rc::new(Measurement {
        file: file.clone(),
        kind,
        cell,
        file_bytes: plan.file_bytes,
        end_us: start_us + plan.cell_ms * 1_000,
        next_position: Cell::new(0),
        is_submitting: Cell::new(false),
        latencies: RefCell::new(Latencies::new()),
        content,
    });
    let workers: Vec<_> = (0..cell.in_flight)
        .map(|index| spawn_local(run_worker(Rc::clone(&measurement), index)))
        .collect();
    for worker in workers {
        worker.await?;
    }
    let elapsed_us = clock::monotonic().0 - start_us;
    let latencies = measurement.latencies.borrow();
    Ok(DiskMeasurement::new(cell, &latencies, elapsed_us))
}

/// Issues operations sequentially until the measurement ends.
async fn run_worker(measurement: Rc<Measurement>, index: usize) -> io::Result<()> {
    let block_bytes = measurement.cell.block_bytes;
    loop {
        if clock::monotonic().0 >= measurement.end_us {
            return Ok(());
        }
        while measurement.is_submitting.replace(true) {
            yield_now().await;
        }
        let started_us = clock::monotonic().0;
        let position = measurement.next_position.get();
        let next_position = position + block_bytes as u64;
        measurement.next_position.set(
            if next_position + block_bytes as u64 > measurement.file_bytes {
                0
            } else {
                next_position
            },
        );
        let operation = async {
            match measurement.kind {
                OperationKind::Append => {
                    let buffer = measurement.content[index].clone();
                    measurement.file.write_at_durable(buffer, position).await
                }
                OperationKind::Read => measurement
                    .file
                    .read_at(position, block_bytes)
                    .await
                    .map(drop),
            }
        };
        let submitted = async {
            if measurement.cell.in_flight > 1 && block_bytes < LARGE_BLOCK_BYTES {
                yield_now().await;
            }
            measurement.is_submitting.set(false);
        };
        zip(operation, submitted).await.0?;
        measurement
            .latencies
            .borrow_mut()
            .record(clock::monotonic().0 - started_us);
    }
}
