//! Round trips and corruption detection for the log's file formats.

use std::vec::Vec;

use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_base::limits::INDEX_INTERVAL_BYTES;

use super::harness::{LOG_ID, PARTITION};
use super::rng::Rng;
use crate::frame::FrameError;
use crate::index::SparseIndex;
use crate::seal::{SEAL_FILE_BYTES, Seal, decode_producers, encode_producers};
use crate::state::{Checkpoint, DurableState, SLOT_BYTES, Slots, read_slots};

fn sample_state() -> DurableState {
    let mut state = DurableState::new(PARTITION, LOG_ID);
    state.promised = LeaderEpoch(9);
    state.checkpoint = Checkpoint {
        offset: Offset(70),
        segment: Offset(50),
        position: 8_000,
        crc: Some(77),
        last_append_ms: 5,
        first_append_ms: 4,
        has_snapshot: true,
    };
    state.start = Offset(20);
    state.start_epoch = Some(LeaderEpoch(2));
    state.durable_end = Offset(80);
    state.truncate_to = Some(Offset(75));
    for (epoch, offset) in [(3, 10), (5, 30), (9, 30)] {
        state.begin_epoch(LeaderEpoch(epoch), Offset(offset));
    }
    state
}

#[test]
fn state_round_trips_and_newer_slot_wins() {
    let older = sample_state();
    let mut newer = sample_state();
    newer.clean = true;
    let mut file = older.encode(4);
    file.resize(SLOT_BYTES, 0);
    file.extend_from_slice(&newer.encode(5));
    let Slots::State {
        state,
        sequence,
        slot,
    } = read_slots(&file)
    else {
        panic!("unreadable");
    };
    assert_eq!((state, sequence, slot), (newer, 5, 1));
}

#[test]
fn state_of_an_earlier_version_is_unsupported_and_not_corrupt() {
    let mut old = sample_state().encode(7);
    old[9] = 4;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&old[..16]), &old[20..]);
    old[16..20].copy_from_slice(&crc.to_be_bytes());
    assert!(matches!(
        read_slots(&old),
        Slots::Invalid(FrameError::UnsupportedVersion(_))
    ));
}

#[test]
fn bit_flips_and_truncation_are_detected() {
    let state = sample_state().encode(1);
    let seal = Seal {
        base: Offset(3),
        end: Offset(9),
        length_bytes: 100,
        crc: 5,
        last_append_ms: 6,
        max_timestamp_ms: -1,
    };
    let mut index = SparseIndex::new(Offset(100));
    index.add_batch(Offset(100), 0, 5, INDEX_INTERVAL_BYTES);
    index.add_batch(Offset(120), 40_000, 6, INDEX_INTERVAL_BYTES);
    let (offsets, times) = index.encode(50_000);
    let producers = encode_producers(Offset(6), b"snapshot");
    assert_eq!(Seal::decode(&seal.encode()), Some(seal));
    assert_eq!(seal.encode().len(), SEAL_FILE_BYTES);
    assert_eq!(
        SparseIndex::decode(Offset(100), 50_000, &offsets, &times),
        Some(index)
    );
    assert_eq!(decode_producers(Offset(6), &producers).unwrap(), "snapshot");
    assert!(decode_producers(Offset(7), &producers).is_err());
    assert!(SparseIndex::decode(Offset(101), 1, &offsets, &times).is_none());
    assert!(SparseIndex::decode(Offset(100), 50_001, &offsets, &times).is_none());
    type Decodes = fn(&[u8], &[u8]) -> bool;
    let files: [(&[u8], Decodes); 5] = [
        (&state, |file, _| DurableState::decode(file).is_ok()),
        (&seal.encode(), |file, _| Seal::decode(file).is_some()),
        (&offsets, |file, times| {
            SparseIndex::decode(Offset(100), 1, file, times).is_some()
        }),
        (&times, |file, _| {
            let mut index = SparseIndex::new(Offset(100));
            index.add_batch(Offset(100), 0, 5, INDEX_INTERVAL_BYTES);
            index.add_batch(Offset(120), 40_000, 6, INDEX_INTERVAL_BYTES);
            SparseIndex::decode(Offset(100), 1, &index.encode(50_000).0, file).is_some()
        }),
        (&producers, |file, _| {
            decode_producers(Offset(6), &bytes::Bytes::copy_from_slice(file)).is_ok()
        }),
    ];
    for (file, decodes) in files {
        assert!(decodes(file, &times));
        for bit in 0..file.len() * 8 {
            let mut corrupted = file.to_vec();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert!(!decodes(&corrupted, &times), "bit {bit}");
        }
        for length in 0..file.len() {
            assert!(!decodes(&file[..length], &times), "length {length}");
        }
    }
}

#[test]
fn state_errors_name_the_field_and_its_value() {
    let reason = |slot: &[u8]| DurableState::decode(slot).unwrap_err().into_reason();
    let mut state = sample_state();
    state.promised = LeaderEpoch(8);
    let mut slot = state.encode(1);
    assert_eq!(
        reason(&slot),
        "log state: newest epoch is 9, expected at most 8"
    );
    slot[7] = b'X';
    assert_eq!(
        reason(&slot),
        "log state: magic is corelogX, expected corelogS"
    );
}

#[test]
fn random_bytes_do_not_decode_as_state() {
    let mut rng = Rng::new(5);
    for _ in 0..200 {
        let file: Vec<u8> = (0..rng.below(40_000))
            .map(|_| rng.below(256) as u8)
            .collect();
        assert!(!matches!(read_slots(&file), Slots::State { .. }));
    }
}

#[test]
fn log_start_keeps_the_newest_entry_below_it_and_the_epoch_before() {
    let mut state = sample_state();
    // Removing epochs 9 and 5 must leave epoch 3.
    state.advance_start(Offset(30));
    assert_eq!(state.start_epoch, Some(LeaderEpoch(3)));
    assert_eq!(state.history.len(), 3);
    assert_eq!(state.epoch_at(Offset(30)), Some(LeaderEpoch(9)));
    state.advance_start(Offset(31));
    assert_eq!(state.start_epoch, Some(LeaderEpoch(9)));
    assert_eq!(state.history.len(), 3);
    assert_eq!(state.epoch_at(Offset(30)), Some(LeaderEpoch(9)));
    // The batch containing 31 may start at 30, and a follower that resets there needs the preceding
    // epoch.
    assert_eq!(state.epoch_at(Offset(29)), Some(LeaderEpoch(3)));
    assert_eq!(state.epoch_at(Offset(0)), None);
}
