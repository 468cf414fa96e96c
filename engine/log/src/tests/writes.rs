//! Write scheduling.

use std::vec::Vec;

use corelog_base::disk::{DiskRequest, LogFile, Preallocation};
use corelog_base::ids::Offset;

use super::harness::{Harness, batch, buffer, settings};
use crate::LogSettings;

fn data_writes(harness: &Harness) -> Vec<(u64, usize)> {
    harness
        .disk
        .pending
        .iter()
        .filter_map(|(_, request)| match request {
            DiskRequest::Write { file, position, .. }
                if matches!(file.file, LogFile::Segment(_)) =>
            {
                Some((position.get(), request.write_bytes()))
            }
            _ => None,
        })
        .collect()
}

fn initialized_log(settings: LogSettings) -> Harness {
    let mut harness = Harness::new(settings);
    harness.append(&[batch(10, 0)]);
    harness.run();
    harness
}

#[test]
fn small_batches_coalesce_during_in_flight_write() {
    let mut harness = initialized_log(settings());
    for fill in 0..20 {
        harness.append(&[batch(100, fill)]);
    }
    assert_eq!(data_writes(&harness).len(), 1);
    assert_eq!(harness.log.staged_bytes(), 20 * batch(100, 0).len() as u64);
    harness.complete(0);
    assert_eq!(harness.durable, Offset(2));
    assert_eq!(data_writes(&harness).len(), 1);
    harness.run();
    assert_eq!(harness.durable, Offset(21));
    assert_eq!(harness.log.staged_bytes(), 0);
    harness.assert_contents_from(0);
}

#[test]
fn large_batches_are_written_concurrently() {
    let mut harness = initialized_log(settings());
    for fill in 0..6 {
        harness.append(&[batch(1 << 20, fill)]);
    }
    let writes = data_writes(&harness);
    assert_eq!(writes.len(), 4);
    assert!(writes.iter().all(|(_, bytes)| *bytes > 1_000_000));
    // A later write does not advance the durable end until the earlier ones complete.
    harness.complete_where(|request| request.write_bytes() > 0);
    let is_write = |(_, request): &(_, DiskRequest)| request.write_bytes() > 0;
    let index = harness.disk.pending.iter().rposition(is_write).unwrap();
    harness.complete(index);
    assert_eq!(harness.durable, Offset(2));
    harness.run();
    assert_eq!(harness.durable, Offset(7));
    harness.assert_contents_from(0);
}

#[test]
fn write_size_and_concurrency_are_bounded() {
    let mut harness = initialized_log(LogSettings {
        write_bytes_max: 1 << 20,
        ..settings()
    });
    for fill in 0..12 {
        harness.append(&[batch(700_000, fill)]);
    }
    for _ in 0..1_000 {
        assert!(
            data_writes(&harness)
                .iter()
                .all(|(_, bytes)| *bytes <= 1 << 20)
        );
        assert!(data_writes(&harness).len() <= 4);
        if harness.disk.pending.is_empty() {
            break;
        }
        harness.complete(0);
    }
    assert_eq!(harness.durable, Offset(13));
    harness.assert_contents_from(0);
}

#[test]
fn batches_of_one_publish_get_consecutive_offsets() {
    let mut harness = initialized_log(settings());
    let batches = [batch(50, 1), batch(60, 2), batch(70, 3)];
    let payload = batches.concat();
    let appended = harness.append_verified(buffer(payload.into()));
    assert_eq!(
        (appended.first_offset, appended.end_offset),
        (Offset(1), Offset(4))
    );
    harness.run();
    harness.assert_contents_from(0);
}

#[test]
fn large_uniquely_owned_buffer_is_stamped_in_place() {
    let mut harness = initialized_log(settings());
    let unique = bytes::BytesMut::from(&batch(70_000, 1)[..]).freeze();
    let address = unique.as_ptr();
    let appended = harness.append_verified(buffer(unique));
    assert_eq!(appended.batches[0].as_ptr(), address);
    let small = bytes::BytesMut::from(&batch(5_000, 1)[..]).freeze();
    let address = small.as_ptr();
    let appended = harness.append_verified(buffer(small));
    assert_ne!(appended.batches[0].as_ptr(), address);
    let shared = batch(70_000, 2);
    let other = shared.clone();
    let appended = harness.append_verified(buffer(shared));
    assert_ne!(appended.batches[0].as_ptr(), other.as_ptr());
    assert_eq!(&other[..8], &[0; 8]);
}

#[test]
fn idle_log_evicts_and_rereads_partial_block() {
    let mut harness = initialized_log(settings());
    for fill in 0..5 {
        harness.call(|log, now, queue| log.tick(now, queue));
        harness.call(|log, now, queue| log.tick(now, queue));
        harness.append(&[batch(1_000, fill)]);
        let (_, first) = &harness.disk.pending[0];
        assert!(matches!(first, DiskRequest::Read { .. }), "{first:?}");
        harness.run();
    }
    harness.assert_contents_from(0);
    let mut harness = harness.reopen_and_run();
    harness.assert_contents_from(0);
}

#[test]
fn append_time_never_decreases() {
    let mut harness = initialized_log(settings());
    let first = harness.append(&[batch(10, 1)]).append_time_ms;
    harness.now_ms -= 500_000;
    let second = harness.append(&[batch(10, 1)]).append_time_ms;
    assert_eq!(first, second);
    harness.run();
    harness.stop(b"");
    let harness = harness.reopen_and_run();
    assert_eq!(harness.log.last_append_ms(), first);
}

#[test]
fn staged_batches_are_read_from_memory() {
    let mut harness = initialized_log(settings());
    harness.append(&[batch(100, 1), batch(100, 2), batch(100, 3)]);
    let started = harness.call(|log, _, queue| log.read(Offset(2), 1 << 20, Offset(4), queue));
    let crate::ReadStatus::Ready(chunks) = started else {
        panic!("staged batches are in memory");
    };
    assert_eq!(
        chunks,
        [harness.appended[&2].clone(), harness.appended[&3].clone()]
    );
}

/// Unaligned large batches cause single-block writes between the large ones. These must not switch
/// preallocation to writing zeros, which would double the bytes written.
#[test]
fn no_zeros_are_written_ahead_of_large_batches() {
    let mut harness = initialized_log(settings());
    for fill in 0..60 {
        harness.append(&[batch(1_000_000, fill)]);
        if fill % 4 == 3 {
            harness.run();
        }
    }
    harness.run();
    let preallocated = |kind: Preallocation| {
        let requests = harness.disk.requests.iter();
        let lengths = requests.filter_map(move |request| match request {
            DiskRequest::Extend { from, to, mode, .. } if *mode == kind => {
                Some(to.get() - from.get())
            }
            _ => None,
        });
        lengths.sum::<u64>()
    };
    assert!(preallocated(Preallocation::ZeroFilled) <= 64 << 10);
    assert!(preallocated(Preallocation::Reserved) >= 16 << 20);
    harness.assert_contents_from(0);
}

#[test]
fn segment_is_allocated_at_its_first_record() {
    let mut harness = Harness::new(settings());
    harness.call(|log, _, queue| log.initialize(queue));
    harness.run();
    let segment = LogFile::Segment(Offset::ZERO);
    assert!(harness.log.is_initialized());
    assert_eq!(harness.disk.file_mut(segment).bytes.len(), 0);
    harness.append(&[batch(100, 1)]);
    harness.run();
    assert!(harness.disk.file_mut(segment).bytes.len() >= 64 << 10);
    harness.assert_contents_from(0);
}
