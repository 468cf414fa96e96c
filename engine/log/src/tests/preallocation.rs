//! The preallocation budget, checked against file sizes.

use corelog_base::disk::{DiskRequest, LogFile};
use corelog_base::ids::Offset;
use corelog_base::limits::{BLOCK_BYTES, EXTEND_BYTES_MIN};

use super::harness::{Harness, batch, crash_at_every_step, settings};
use crate::{LogPhase, PreallocationBudget, PreallocationSettings};

fn budget(limit_bytes: u64) -> PreallocationBudget {
    PreallocationBudget::new(PreallocationSettings {
        limit_bytes,
        window_ms: 1,
    })
}

fn preallocated(harness: &Harness) -> u64 {
    let file = harness.disk.file(LogFile::Segment(Offset::ZERO)).unwrap();
    file.bytes.len() as u64 - harness.log.bytes().next_multiple_of(BLOCK_BYTES as u64)
}

fn write(harness: &mut Harness, budget: &mut PreallocationBudget, batches: usize) {
    for _ in 0..batches {
        budget.update(&mut harness.log);
        harness.append(&[batch(100_000, 1)]);
        harness.run();
    }
}

fn written(budget: &mut PreallocationBudget, batches: usize) -> Harness {
    let mut harness = Harness::new(settings());
    write(&mut harness, budget, batches);
    assert!(preallocated(&harness) > EXTEND_BYTES_MIN);
    harness
}

fn start_round(harness: &mut Harness, budget: &mut PreallocationBudget) {
    harness.now_ms += 1;
    budget.start_round(harness.now().monotonic);
    harness.call(|log, _, queue| budget.reclaim(log, queue));
}

fn assert_released_when_idle(harness: &mut Harness, budget: &mut PreallocationBudget) {
    for _ in 0..4 {
        start_round(harness, budget);
        harness.run();
    }
    assert_eq!(preallocated(harness), EXTEND_BYTES_MIN);
    assert_eq!(budget.held_bytes(), 0);
    harness.assert_contents_from(0);
}

#[test]
fn preallocation_is_bounded_by_recent_writes_and_by_the_limit() {
    assert!(preallocated(&written(&mut budget(1 << 30), 5)) <= 2 << 20);
    assert!(preallocated(&written(&mut budget(1 << 20), 50)) <= 1 << 20);
}

#[test]
fn hot_log_reaches_large_extensions_in_few_steps() {
    let harness = written(&mut budget(1 << 30), 200);
    let requests = harness.disk.requests.iter();
    let extensions = requests.filter(|request| matches!(request, DiskRequest::Extend { .. }));
    assert!(extensions.count() < 12);
    assert!(preallocated(&harness) >= 16 << 20);
}

#[test]
fn idle_log_releases_its_space_and_preallocates_again() {
    let mut budget = budget(1 << 30);
    let mut harness = written(&mut budget, 5);
    assert_released_when_idle(&mut harness, &mut budget);
    write(&mut harness, &mut budget, 5);
    assert!(preallocated(&harness) > EXTEND_BYTES_MIN);
}

#[test]
fn space_left_by_a_clean_shutdown_is_released() {
    let mut harness = written(&mut budget(1 << 30), 5);
    harness.stop(b"");
    assert_released_when_idle(&mut harness.reopen_and_run(), &mut budget(1 << 30));
}

#[test]
fn lowered_limit_releases_the_space_of_an_active_log() {
    let mut budget = budget(1 << 30);
    let mut harness = written(&mut budget, 5);
    budget.set_limit(0);
    start_round(&mut harness, &mut budget);
    harness.run();
    assert_eq!(preallocated(&harness), EXTEND_BYTES_MIN);
}

#[test]
fn append_during_a_release_survives_a_crash_at_every_step() {
    crash_at_every_step(
        || written(&mut budget(1 << 30), 5),
        |harness| {
            start_round(harness, &mut budget(0));
            harness.append(&[batch(200_000, 2)]);
            assert!(matches!(
                harness.disk.pending[..],
                [(_, DiskRequest::Truncate { .. })]
            ));
        },
        |mut harness, progress| {
            let acknowledged = 5 + u64::from(!progress.is_empty());
            assert_eq!(harness.log.phase(), LogPhase::Ready);
            assert!(harness.log.end() >= Offset(acknowledged));
            harness.assert_contents_from(0);
        },
    );
}

#[test]
fn segment_that_is_unreadable_while_it_closes_is_trimmed() {
    use corelog_base::disk::DiskError;

    let mut harness = Harness::new(settings());
    let bytes = harness.append(&[batch(100, 1)]).batches[0].len();
    harness.run();
    harness.stop(b"");
    // Without its index, the segment is scanned before it is sealed.
    let files = harness.disk.files.as_mut().unwrap();
    files.remove(&LogFile::OffsetIndex(Offset::ZERO));
    let mut harness = harness.reopen_and_run();
    let bytes = bytes + harness.append(&[batch(100, 2)]).batches[0].len();
    harness.run();
    let segment = LogFile::Segment(Offset::ZERO);
    assert!(harness.disk.file_mut(segment).bytes.len() > bytes);

    let reads_segment = |request: &DiskRequest| match request {
        DiskRequest::Read { file, .. } => matches!(file.file, LogFile::Segment(_)),
        _ => false,
    };
    harness.disk.fail_next = Some((reads_segment, DiskError::Failed("EIO".into())));
    harness.call(|log, _, queue| log.close_below(Offset(2), queue));
    harness.run();
    assert!(harness.disk.fail_next.is_none());
    assert_eq!(harness.disk.file_mut(segment).bytes.len(), bytes);
    harness.reopen_and_run().assert_contents_from(0);
}
