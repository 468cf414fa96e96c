//! Measures one core's CPU cost per record, using the broker's own network, validation, log and
//! disk code.
//!
//! The same batch is reused, so it stays in the CPU caches like a batch that was just received.

mod append;
mod traffic;

use std::hint::black_box;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use corelog_analysis::core_cost::{CoreCell, CoreMeasurement, CorePlan, CpuUsage, Stage};
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_engine::batch_validation::{self, BatchValidator, PublishRules, VerifiedBatches};
use corelog_engine::limits::BATCH_BYTES_MAX;
use corelog_runtime::{CoreOptions, clock, directory, run_core, yield_now};
use corelog_shard::cpus::core_cpus;

use super::{Progress, Steps, pseudorandom_bytes, raise_locked_memory_limit};

/// The temporary subdirectory of the data directory that holds the logs.
const DIRECTORY_NAME: &str = "tune-core.tmp";

/// Batches processed between clock reads, because reading the clock costs more than a small batch.
const BATCHES_PER_CLOCK_READ: u64 = 16;

/// The input for measuring one combination of record size and batch size.
#[derive(Clone, Debug)]
struct Sample {
    /// The batch as a producer sends it.
    batch: Bytes,
    records: usize,
    stage_ms: u64,
}

/// Runs `plan` on the CPU of the broker's first core, appending to the disk that holds `data_dir`.
///
/// # Errors
/// File system, network and reactor errors.
pub fn tune_core(
    data_dir: &Path,
    plan: CorePlan,
    progress: Progress,
) -> io::Result<Vec<CoreMeasurement>> {
    raise_locked_memory_limit(1, CoreOptions::default().io_memory_bytes);
    std::fs::create_dir_all(data_dir)?;
    let directory: PathBuf = data_dir.join(DIRECTORY_NAME);
    let cpus = core_cpus(1, Some(data_dir));
    let options = CoreOptions {
        name: String::from("tune-core"),
        cpu: cpus.first().copied(),
        ..CoreOptions::default()
    };
    run_core(options, move || async move {
        directory::remove_all(&directory).await?;
        directory::create(&directory).await?;
        let results = measure_all(&directory, &plan, progress).await;
        directory::remove_all(&directory).await?;
        results
    })?
    .join()?
}

async fn measure_all(
    directory: &Path,
    plan: &CorePlan,
    progress: Progress,
) -> io::Result<Vec<CoreMeasurement>> {
    let steps = Steps::new(plan.cells.len() * Stage::ALL.len(), progress);
    let mut results = Vec::with_capacity(plan.cells.len());
    for cell in &plan.cells {
        let sample = Sample::build(*cell, plan.stage_ms)?;
        let mut costs = Vec::with_capacity(Stage::ALL.len());
        for stage in Stage::ALL {
            let Some(cost) = steps.perform(measure(stage, &sample, directory)).await? else {
                return Ok(results);
            };
            costs.push((stage, cost));
        }
        results.push(CoreMeasurement::new(
            cell.record_bytes,
            sample.batch.len(),
            sample.records,
            &costs,
        ));
    }
    Ok(results)
}

async fn measure(stage: Stage, sample: &Sample, directory: &Path) -> io::Result<CpuUsage> {
    match stage {
        Stage::Receive => traffic::receive(sample).await,
        Stage::Verify => measure_repeatedly(sample, || verify(&sample.batch).map(drop)).await,
        Stage::Append => append::append(sample, directory).await,
        Stage::Send => traffic::send(sample).await,
        Stage::Checksum => {
            let checksum = || {
                black_box(crc32c::crc32c(black_box(&sample.batch)));
                Ok(())
            };
            measure_repeatedly(sample, checksum).await
        }
        Stage::Copy => {
            let mut copy = vec![0; sample.batch.len()];
            let copying = || {
                black_box(&mut copy).copy_from_slice(black_box(&sample.batch));
                Ok(())
            };
            measure_repeatedly(sample, copying).await
        }
    }
}

impl Sample {
    fn build(cell: CoreCell, stage_ms: u64) -> io::Result<Self> {
        let value = pseudorandom_bytes(cell.record_bytes);
        let options = BatchOptions {
            batch_bytes_max: BATCH_BYTES_MAX,
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::with_capacity(options, cell.batch_bytes);
        let timestamp_ms = i64::try_from(clock::wall().0).unwrap_or(i64::MAX);
        let fits = |builder: &BatchBuilder| {
            let next = builder.bytes_with(timestamp_ms, None, Some(&value[..]), &[]);
            builder.is_empty() || next <= cell.batch_bytes
        };
        while fits(&builder) {
            builder
                .append(timestamp_ms, None, Some(&value[..]), &[])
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

/// Runs the broker's batch validation.
fn verify(batch: &Bytes) -> io::Result<VerifiedBatches> {
    let rules = PublishRules::PERMISSIVE;
    // The batch is uncompressed, so validation finishes in one call.
    match BatchValidator::new(batch.clone(), rules).step(usize::MAX) {
        Ok(batch_validation::Progress::Done(batches)) => Ok(batches),
        other => Err(io::Error::other(format!(
            "generated batch failed validation: {other:?}"
        ))),
    }
}

/// Measures the CPU time of `operation`, called once per batch for the duration of a stage.
async fn measure_repeatedly(
    sample: &Sample,
    mut operation: impl FnMut() -> io::Result<()>,
) -> io::Result<CpuUsage> {
    let end_us = clock::monotonic().0 + sample.stage_ms * 1_000;
    let mut cost = CpuUsage::default();
    while clock::monotonic().0 < end_us {
        let started_ns = clock::thread_cpu_ns();
        for _ in 0..BATCHES_PER_CLOCK_READ {
            operation()?;
        }
        cost.cpu_ns += clock::thread_cpu_ns() - started_ns;
        cost.batches += BATCHES_PER_CLOCK_READ;
        yield_now().await;
    }
    Ok(cost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_every_stage_and_removes_its_files() {
        let directory = std::env::temp_dir().join(format!("tune-core-{}", std::process::id()));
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
        let results = tune_core(&directory, plan, Box::new(|_, _| true)).unwrap();
        let remaining = std::fs::read_dir(&directory).unwrap().count();
        std::fs::remove_dir(&directory).unwrap();
        assert_eq!(remaining, 0);
        let [small, large] = &results[..] else {
            panic!("expected one result per configuration: {results:?}");
        };
        assert!(small.records_per_batch > 30 && small.batch_bytes <= 5_000);
        assert_eq!(large.records_per_batch, 1);
        for result in &results {
            assert_eq!(result.costs.len(), Stage::ALL.len());
            for cost in &result.costs {
                assert!(cost.ns_per_record > 0.0, "{cost:?}");
            }
        }
    }
}
