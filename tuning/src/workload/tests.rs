use super::*;

fn at(partition: usize, offset: i64) -> RecordPosition {
    RecordPosition { partition, offset }
}

fn id(producer: u32, sequence: u64) -> RecordId {
    RecordId { producer, sequence }
}

#[test]
fn tracker_classifies_lost_duplicate_reordered_and_corrupt_records() {
    let mut delivery = DeliveryTracker::new(2, 2, 1);
    for _ in 0..200 {
        let sequence = delivery.next_sequence(1);
        if sequence != 150 {
            delivery.acknowledge(1, sequence);
        }
    }
    // Record 150 is unacknowledged and may be missing, but 7 must not be. Record 9 arrives after
    // later records of its partition.
    for sequence in (0..200).filter(|sequence| ![7, 9, 150].contains(sequence)) {
        let position = at((sequence % 2) as usize, sequence as i64);
        let outcome = delivery.record_read(0, position, Some(id(1, sequence)));
        assert_eq!(outcome, ReadOutcome::New, "{sequence}");
    }
    assert_eq!(delivery.backlog(0), 2);
    for (position, record, outcome) in [
        (at(1, 200), Some(id(1, 9)), ReadOutcome::OutOfOrder),
        (at(1, 11), Some(id(1, 11)), ReadOutcome::Redelivered),
        (at(1, 201), Some(id(1, 11)), ReadOutcome::Duplicate),
        (at(1, 202), Some(id(1, 200)), ReadOutcome::Corrupt),
        (at(1, 203), Some(id(2, 0)), ReadOutcome::Corrupt),
        (at(2, 0), Some(id(1, 7)), ReadOutcome::Corrupt),
        (at(0, 200), None, ReadOutcome::Corrupt),
    ] {
        assert_eq!(
            delivery.record_read(0, position, record),
            outcome,
            "{position:?}"
        );
    }
    let result = delivery.summarize(0);
    assert_eq!(
        result,
        DeliveryResult {
            expired: 0,
            records: 198,
            redelivered: 1,
            unread: 1,
            duplicates: 1,
            out_of_order: 1,
            corrupt: 4,
        }
    );
}

#[test]
fn value_identifies_record_and_exposes_corruption() {
    let generator = RecordGenerator::new(100, 0, 0.0);
    let mut value = Vec::new();
    generator.write(7, 123_456, &mut value);
    assert_eq!(value.len(), 100);
    assert_eq!(generator.read(&value), Some(id(7, 123_456)));
    for index in [0, 5, 50, 99] {
        let mut changed = value.clone();
        changed[index] ^= 1;
        assert_ne!(
            generator.read(&changed),
            Some(id(7, 123_456)),
            "byte {index}"
        );
    }
    assert_eq!(generator.read(&value[..99]), None);
    assert_eq!(generator.key(0, 0), None);
}

#[test]
fn hot_key_receives_configured_share() {
    let generator = RecordGenerator::new(12, 100, 0.5);
    let mut counts = [0; 100];
    for sequence in 0..10_000 {
        let key = u64::from_be_bytes(generator.key(3, sequence).expect("the record has no key"));
        counts[key as usize] += 1;
    }
    assert!((4_800..5_300).contains(&counts[0]), "{}", counts[0]);
    assert!(counts[1..].iter().all(|count| (10..120).contains(count)));
}

#[test]
fn values_of_varying_size_are_verified_by_their_length() {
    let generator = RecordGenerator::new(100, 0, 0.0).with_varying_sizes();
    let values = [0, 1, 2].map(|sequence| generator.value(id(1, sequence)));
    assert!(values.iter().any(|value| value.len() != values[0].len()));
    for (sequence, value) in (0..).zip(values) {
        assert_eq!(generator.read(&value), Some(id(1, sequence)));
        assert_eq!(generator.read(&value[..value.len() - 1]), None);
    }
}
