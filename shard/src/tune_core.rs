//! Measures what one core pays for a record, with the broker's own code: connections, checks, log and disk.
//!
//! Batches are the same ones again and again, and so stand in the processor's caches, as those do that have just come.

mod appending;
mod traffic;

use std::hint::black_box;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_engine::limits::BATCH_BYTES_MAX;
use corelog_engine::publish::{Inspection, Progress, PublishRules, VerifiedBatches};
use corelog_tuning::core_cost::{CoreCell, CoreFigure, CorePlan, Spent, Stage};

use crate::tune_disk::noise;
use crate::tune_steps::{Steps, check_cores};
use crate::uring::{CoreOptions, MachineShare, clock, directory, next_turn, place_cores, run_core};

/// Name of the folder that logs are written in, below the data directory. It is removed afterwards.
const FOLDER_NAME: &str = "tune-core.tmp";

/// Looks at the clock are dearer than a small batch; so many go between two of them.
const BATCHES_PER_LOOK: u64 = 16;

/// One kind of batch, ready to be measured.
#[derive(Clone, Debug)]
struct Sample {
    /// The batch as a producer sends it.
    batch: Bytes,
    records: usize,
    stage_ms: u64,
}

/// Measures with batches as planned, on the core that would be the broker's first; appends go to the disk of `data_dir`.
/// `progress` hears how many steps of how many are done, and says whether to go on; what was measured is returned either
/// way.
///
/// # Errors
/// Whatever the file system, the network or the reactor says.
pub fn tune_core(
    data_dir: &Path,
    plan: CorePlan,
    progress: impl Fn(usize, usize) -> bool + Send + 'static,
) -> io::Result<Vec<CoreFigure>> {
    check_cores(1, CoreOptions::default().io_memory_bytes);
    std::fs::create_dir_all(data_dir)?;
    let folder: PathBuf = data_dir.join(FOLDER_NAME);
    let placement = place_cores(1, MachineShare::WHOLE, Some(data_dir))?;
    let options = CoreOptions {
        name: String::from("tune-core"),
        cpu: placement.cpus.first().copied().flatten(),
        ..CoreOptions::default()
    };
    run_core(options, move || async move {
        directory::remove_all(&folder).await?;
        directory::create(&folder).await?;
        let figures = measure_all(&folder, &plan, progress).await;
        directory::remove_all(&folder).await?;
        figures
    })?
    .join()?
}

async fn measure_all(
    folder: &Path,
    plan: &CorePlan,
    progress: impl Fn(usize, usize) -> bool,
) -> io::Result<Vec<CoreFigure>> {
    let steps = Steps::new(plan.cells.len() * Stage::ALL.len(), progress);
    let mut figures = Vec::with_capacity(plan.cells.len());
    for cell in &plan.cells {
        let sample = Sample::build(*cell, plan.stage_ms)?;
        let mut spent = Vec::with_capacity(Stage::ALL.len());
        for stage in Stage::ALL {
            let Some(cost) = steps.perform(measure(stage, &sample, folder)).await? else {
                return Ok(figures);
            };
            spent.push((stage, cost));
        }
        figures.push(CoreFigure::new(
            cell.record_bytes,
            sample.batch.len(),
            sample.records,
            &spent,
        ));
    }
    Ok(figures)
}

async fn measure(stage: Stage, sample: &Sample, folder: &Path) -> io::Result<Spent> {
    match stage {
        Stage::Receive => traffic::receive(sample).await,
        Stage::Verify => repeat(sample, || verify(&sample.batch).map(drop)).await,
        Stage::Append => appending::append(sample, folder).await,
        Stage::Send => traffic::send(sample).await,
        Stage::Checksum => {
            let checksum = || {
                black_box(crc32c::crc32c(black_box(&sample.batch)));
                Ok(())
            };
            repeat(sample, checksum).await
        }
        Stage::Copy => {
            let mut copy = vec![0; sample.batch.len()];
            let copying = || {
                black_box(&mut copy).copy_from_slice(black_box(&sample.batch));
                Ok(())
            };
            repeat(sample, copying).await
        }
    }
}

impl Sample {
    fn build(cell: CoreCell, stage_ms: u64) -> io::Result<Self> {
        let value = noise(cell.record_bytes);
        let options = BatchOptions {
            batch_bytes_max: BATCH_BYTES_MAX,
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::with_capacity(options, cell.batch_bytes);
        let stamp_ms = i64::try_from(clock::wall().0).unwrap_or(i64::MAX);
        let fits = |builder: &BatchBuilder| {
            let next = builder.bytes_with(stamp_ms, None, Some(&value[..]), &[]);
            builder.is_empty() || next <= cell.batch_bytes
        };
        while fits(&builder) {
            builder
                .append(stamp_ms, None, Some(&value[..]), &[])
                .map_err(io::Error::other)?;
        }
        let records = usize::try_from(builder.record_count()).unwrap_or(1);
        Ok(Self {
            batch: builder.build().map_err(io::Error::other)?.freeze(),
            records,
            stage_ms,
        })
    }
}

/// All that a broker checks of a publish.
fn verify(batch: &Bytes) -> io::Result<VerifiedBatches> {
    let rules = PublishRules::PERMISSIVE;
    // Nothing is compressed, so one turn is enough.
    match Inspection::new(batch.clone(), rules).turn(usize::MAX) {
        Ok(Progress::Done(batches)) => Ok(batches),
        other => Err(io::Error::other(format!(
            "a batch built here is refused: {other:?}"
        ))),
    }
}

/// Does something to one batch after the other, for as long as the sample says.
async fn repeat(sample: &Sample, mut once: impl FnMut() -> io::Result<()>) -> io::Result<Spent> {
    let end_us = clock::monotonic().0 + sample.stage_ms * 1_000;
    let mut spent = Spent::default();
    while clock::monotonic().0 < end_us {
        let begun_ns = clock::thread_cpu_ns();
        for _ in 0..BATCHES_PER_LOOK {
            once()?;
        }
        spent.cpu_ns += clock::thread_cpu_ns() - begun_ns;
        spent.batches += BATCHES_PER_LOOK;
        next_turn().await;
    }
    Ok(spent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stage_is_measured_and_nothing_is_left_behind() {
        let folder = std::env::temp_dir().join(format!("tune-core-{}", std::process::id()));
        let plan = CorePlan {
            cells: vec![
                CoreCell {
                    record_bytes: 100,
                    batch_bytes: 5_000,
                },
                CoreCell {
                    record_bytes: 10_000,
                    batch_bytes: 1_000,
                },
            ],
            stage_ms: 10,
        };
        let figures = tune_core(&folder, plan, |_, _| true).unwrap();
        let left = std::fs::read_dir(&folder).unwrap().count();
        std::fs::remove_dir(&folder).unwrap();
        assert_eq!(left, 0);
        let [small, large] = &figures[..] else {
            panic!("a figure for each cell: {figures:?}");
        };
        assert!(small.records_per_batch > 30 && small.batch_bytes <= 5_000);
        assert_eq!(large.records_per_batch, 1);
        for figure in &figures {
            assert_eq!(figure.costs.len(), Stage::ALL.len());
            for cost in &figure.costs {
                assert!(cost.ns_per_record > 0.0, "{cost:?}");
            }
        }
    }
}
