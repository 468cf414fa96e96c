//! Measures the disk through the broker's own disk code, on one core.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_tuning::{DiskCell, DiskFigure, DiskPlan, DiskReport, Latencies};

use futures_lite::future::zip;

use crate::resources::IO_MEMORY_BYTES;
use crate::tune_steps::{Steps, check_cores};
use crate::uring::{
    CoreOptions, DirectBuffer, DirectFile, FilledBuffer, MachineShare, WriteOrder, clock,
    directory, next_turn, place_cores, run_core, spawn_local,
};

/// Name of the file that is measured on, below the data directory. It is removed afterwards.
const FILE_NAME: &str = "tune-disk.tmp";

/// Blocks of this size keep a disk busy however they are handed over.
const LARGE_BLOCK_BYTES: usize = 1 << 20;

/// The file is written in pieces of this many bytes.
const PIECE_BYTES: usize = 4 << 20;

#[derive(Clone, Copy)]
enum Kind {
    Append,
    Read,
}

struct Measurement {
    file: DirectFile,
    kind: Kind,
    cell: DiskCell,
    file_bytes: u64,
    end_us: u64,
    next: Cell<u64>,
    /// One operation at a time is handed to the kernel, as they come from many programs, and from fio. Small ones
    /// that are handed over together cost a virtual disk less.
    handing_over: Cell<bool>,
    latencies: RefCell<Latencies>,
    /// What is written, again and again, since filling memory is no work of the disk. Neither zeros nor
    /// anything that a device could fold.
    content: Vec<FilledBuffer>,
}

/// Measures durable appends and reads below `data_dir`. `progress` hears how many steps of how many are done, and says
/// whether to go on; what was measured is returned either way.
///
/// # Errors
/// Whatever the file system or the reactor says.
pub fn tune_disk(
    data_dir: &Path,
    plan: DiskPlan,
    progress: impl Fn(usize, usize) -> bool + Send + 'static,
) -> io::Result<DiskReport> {
    check_cores(1, IO_MEMORY_BYTES);
    std::fs::create_dir_all(data_dir)?;
    let folder: PathBuf = data_dir.to_path_buf();
    let options = CoreOptions {
        name: String::from("tune-disk"),
        io_memory_bytes: IO_MEMORY_BYTES,
        // Where the broker's first core stands. Elsewhere an answer of some disks wakes one CPU, and that one the
        // core's: 4 KiB take a quarter longer.
        cpu: place_cores(1, MachineShare::WHOLE, Some(data_dir))?
            .cpus
            .first()
            .copied()
            .flatten(),
        ..CoreOptions::default()
    };
    run_core(options, move || async move {
        let path = folder.join(FILE_NAME);
        directory::remove(&path).await?;
        let free_bytes = directory::space(&folder).await?.available_bytes;
        if free_bytes < plan.file_bytes {
            let what = format!("{} MB are free", free_bytes / 1_000_000);
            return Err(io::Error::new(io::ErrorKind::StorageFull, what));
        }
        let report = measure_all(&folder, &plan, progress).await;
        directory::remove(&path).await?;
        report
    })?
    .join()?
}

async fn measure_all(
    folder: &Path,
    plan: &DiskPlan,
    progress: impl Fn(usize, usize) -> bool,
) -> io::Result<DiskReport> {
    let file = DirectFile::create(folder, FILE_NAME, WriteOrder::SyncedWrites).await?;
    let content = noise(PIECE_BYTES);
    let steps = Steps::new(1 + 2 * plan.cells.len(), progress);
    let mut report = DiskReport::default();
    let filling = fill(&file, plan.file_bytes, &content);
    let mut is_wanted = steps.perform(filling).await?.is_some();
    for cell in &plan.cells {
        for kind in [Kind::Append, Kind::Read] {
            if !is_wanted {
                break;
            }
            let measuring = measure(&file, kind, *cell, plan, &content);
            let figure = steps.perform(measuring).await?;
            is_wanted = figure.is_some();
            match kind {
                Kind::Append => report.append.extend(figure),
                Kind::Read => report.read.extend(figure),
            }
        }
    }
    Ok(report)
}

/// Writes the whole file once, so that appends find written extents.
async fn fill(file: &DirectFile, file_bytes: u64, content: &[u8]) -> io::Result<()> {
    let mut position = 0;
    while position < file_bytes {
        file.write_at(DirectBuffer::from_parts(&[content]), position)
            .await?;
        position += PIECE_BYTES as u64;
    }
    file.fdatasync().await
}

/// Bytes without a pattern, the same in every run (Marsaglia's xorshift, 2003).
pub(crate) fn noise(length: usize) -> Rc<[u8]> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut word = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    let words = (0..length.div_ceil(8)).flat_map(|_| word());
    words.take(length).collect()
}

async fn measure(
    file: &DirectFile,
    kind: Kind,
    cell: DiskCell,
    plan: &DiskPlan,
    content: &Rc<[u8]>,
) -> io::Result<DiskFigure> {
    // A buffer for each write in flight, as programs have that write to a disk. Reads find the memory free.
    let written = match kind {
        Kind::Append => cell.in_flight,
        Kind::Read => 0,
    };
    let content = (0..written)
        .map(|_| DirectBuffer::from_parts(&[&content[..cell.block_bytes]]).into())
        .collect();
    let start_us = clock::monotonic().0;
    let measurement = Rc::new(Measurement {
        file: file.clone(),
        kind,
        cell,
        file_bytes: plan.file_bytes,
        end_us: start_us + plan.cell_ms * 1_000,
        next: Cell::new(0),
        handing_over: Cell::new(false),
        latencies: RefCell::new(Latencies::new()),
        content,
    });
    let lanes: Vec<_> = (0..cell.in_flight)
        .map(|index| spawn_local(lane(Rc::clone(&measurement), index)))
        .collect();
    for lane in lanes {
        lane.await?;
    }
    let elapsed_us = clock::monotonic().0 - start_us;
    let latencies = measurement.latencies.borrow();
    Ok(DiskFigure::new(cell, &latencies, elapsed_us))
}

/// One operation after the other until the time is over.
async fn lane(measurement: Rc<Measurement>, index: usize) -> io::Result<()> {
    let block_bytes = measurement.cell.block_bytes;
    loop {
        if clock::monotonic().0 >= measurement.end_us {
            return Ok(());
        }
        while measurement.handing_over.replace(true) {
            next_turn().await;
        }
        let begun_us = clock::monotonic().0;
        let position = measurement.next.get();
        let following = position + block_bytes as u64;
        measurement
            .next
            .set(if following + block_bytes as u64 > measurement.file_bytes {
                0
            } else {
                following
            });
        let operation = async {
            match measurement.kind {
                Kind::Append => {
                    let buffer = measurement.content[index].clone();
                    measurement.file.write_at_durable(buffer, position).await
                }
                Kind::Read => measurement
                    .file
                    .read_at(position, block_bytes)
                    .await
                    .map(drop),
            }
        };
        let handed_over = async {
            if measurement.cell.in_flight > 1 && block_bytes < LARGE_BLOCK_BYTES {
                next_turn().await;
            }
            measurement.handing_over.set(false);
        };
        zip(operation, handed_over).await.0?;
        measurement
            .latencies
            .borrow_mut()
            .record(clock::monotonic().0 - begun_us);
    }
}
