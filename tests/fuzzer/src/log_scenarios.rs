//! On-disk log states for the recovery fuzzer to corrupt.

use std::sync::OnceLock;

use bytes::Bytes;
use corelog_batch::Codec;
use corelog_engine::batch_validation::VerifiedBatches;
use corelog_engine::ids::{LeaderEpoch, Offset};
use corelog_engine::log::LogPhase;

use super::batches::batch;
use super::log_disk::{Files, LogHarness};
use super::metadata::producers_snapshot;

/// The files of each scenario. The log is initialized in all but the first.
pub(super) fn scenarios() -> &'static [Files] {
    static SCENARIOS: OnceLock<Vec<Files>> = OnceLock::new();
    SCENARIOS.get_or_init(|| {
        vec![
            None,
            killed_early(),
            stopped(),
            killed_after_checkpoint(),
            start_offset_advanced(),
            killed_during_truncation(),
        ]
    })
}

fn append(log: &mut LogHarness, batches: usize) {
    for index in 0..batches {
        let codec = Codec::ALL[index % Codec::ALL.len()];
        let producer = (index % 2 == 1).then_some((7, index as i32 * 9));
        let verified = VerifiedBatches::from_internal(Bytes::from(batch(codec, 9, producer)));
        let epoch = log.log.epoch().unwrap_or_default();
        log.call(|log, now, queue| {
            log.append(verified.into_buffer(), epoch, now);
            log.flush(queue)
        });
        log.run();
        if log.log.checkpoint_due() {
            log.call(|log, _, queue| log.checkpoint(producers_snapshot(), queue));
            log.run();
        }
    }
}

fn begin_epoch(log: &mut LogHarness, epoch: u32) {
    log.call(|log, _, queue| log.begin_epoch(LeaderEpoch(epoch), queue));
    log.run();
}

fn initialized_log() -> LogHarness {
    let mut log = LogHarness::open(None, false);
    begin_epoch(&mut log, 1);
    log
}

/// One segment, no checkpoint.
fn killed_early() -> Files {
    let mut log = initialized_log();
    append(&mut log, 5);
    log.disk.files
}

/// Several segments and epochs, stopped cleanly.
fn stopped() -> Files {
    let mut log = initialized_log();
    append(&mut log, 25);
    begin_epoch(&mut log, 3);
    append(&mut log, 25);
    log.call(|log, _, queue| log.stop(producers_snapshot(), queue));
    log.run();
    assert_eq!(log.log.phase(), LogPhase::Stopped);
    log.disk.files
}

/// Reopened after a clean stop, appended to and killed.
fn killed_after_checkpoint() -> Files {
    let mut log = LogHarness::open(stopped(), true);
    begin_epoch(&mut log, 4);
    append(&mut log, 8);
    log.disk.files
}

/// The oldest records have been deleted.
fn start_offset_advanced() -> Files {
    let mut log = LogHarness::open(stopped(), true);
    begin_epoch(&mut log, 4);
    append(&mut log, 4);
    log.call(|log, _, queue| log.delete_before(Offset(200), queue));
    log.run();
    log.disk.files
}

fn killed_during_truncation() -> Files {
    let mut log = LogHarness::open(killed_after_checkpoint(), true);
    let to = Offset(log.log.end().get() - 30);
    log.call(|log, _, queue| log.truncate(to, |_| Default::default(), queue));
    log.run_at_most(4);
    log.disk.files
}

#[cfg(test)]
mod tests {
    use corelog_engine::disk::LogFile;

    use super::*;

    #[test]
    fn scenarios_contain_every_file_kind() {
        let names: Vec<LogFile> = scenarios()
            .iter()
            .flatten()
            .flat_map(|files| files.keys().copied())
            .collect();
        for (kind, is_kind) in [
            (
                "state",
                (|name| matches!(name, LogFile::State)) as fn(&LogFile) -> bool,
            ),
            (
                "segment",
                |name| matches!(name, LogFile::Segment(base) if base.get() > 0),
            ),
            ("index", |name| matches!(name, LogFile::OffsetIndex(_))),
            ("time index", |name| matches!(name, LogFile::TimeIndex(_))),
            ("seal", |name| matches!(name, LogFile::Seal(_))),
            ("producers", |name| matches!(name, LogFile::Producers(_))),
        ] {
            assert!(names.iter().any(is_kind), "no {kind}: {names:?}");
        }
    }

    #[test]
    fn uncorrupted_scenarios_recover() {
        for (index, files) in scenarios().iter().enumerate() {
            let log = LogHarness::open(files.clone(), index > 0);
            assert_eq!(
                log.log.phase(),
                LogPhase::Ready,
                "scenario {index}: {:?}",
                log.progress
            );
        }
    }
}
