use super::*;

const STREAM: Stream = Stream {
    partition: 3,
    producer: 7,
};
const GROUP: Reader = Reader::Group(0);

fn id(producer: u32, sequence: u64) -> RecordId {
    RecordId { producer, sequence }
}

/// A ledger in which `sent` records were sent, and these numbers acknowledged.
fn published(sent: u64, acknowledged: &[u64]) -> Ledger {
    let mut ledger = Ledger {
        entries: vec![Entry::Sent(STREAM, sent)],
    };
    let mut producer = AckRecorder::default();
    for number in acknowledged {
        producer.acknowledge(STREAM, *number, &mut ledger);
    }
    producer.flush(&mut ledger);
    ledger
}

/// Adds what one thread receives, as offsets and numbers.
fn read(ledger: &mut Ledger, reader: Reader, records: impl IntoIterator<Item = (i64, u64)>) {
    let mut recorder = ReadRecorder::new(reader, false);
    for (offset, number) in records {
        recorder.read(STREAM, Mark { number, offset }, ledger);
    }
    recorder.flush(ledger);
}

/// Two members read `log`. The first loses the partition at `revoked`, the second reads from
/// `committed` to `returned`, and the first reads the rest.
fn verify_rebalances(
    acknowledged: &[u64],
    log: &[u64],
    [committed, revoked, returned]: [usize; 3],
) -> DeliveryResult {
    let mut ledger = published(5, acknowledged);
    let first: Vec<usize> = (0..revoked).chain(returned..log.len()).collect();
    for offsets in [(committed..returned).collect(), first] {
        let records = offsets.iter().map(|offset| (*offset as i64, log[*offset]));
        read(&mut ledger, GROUP, records);
    }
    ledger.verify(GROUP, None)
}

#[track_caller]
fn assert_for_all_rebalances(acknowledged: &[u64], log: &[u64], unread: u64, is_ordered: bool) {
    for revoked in 0..=log.len() {
        for committed in 0..=revoked {
            for returned in committed..=log.len() {
                let rebalances = [committed, revoked, returned];
                let result = verify_rebalances(acknowledged, log, rebalances);
                let context = format!("{log:?} {rebalances:?} {result:?}");
                assert_eq!(result.unread, unread, "{context}");
                let faults = result.out_of_order + result.duplicates;
                assert_eq!(faults == 0, is_ordered, "{context}");
                assert_eq!(result.first_fault.is_none(), is_ordered, "{context}");
            }
        }
    }
}

#[test]
fn every_short_log_is_judged_correctly_across_rebalances() {
    // Record 2 was not acknowledged, so the log may or may not have it.
    let acknowledged = [0, 1, 3];
    for length in 0..=5 {
        for digits in 0..4_u64.pow(length) {
            let log: Vec<u64> = (0..length)
                .map(|place| digits / 4_u64.pow(place) % 4)
                .collect();
            let unread = acknowledged.iter().filter(|number| !log.contains(number));
            let is_ordered = log.is_sorted_by(|left, right| left < right);
            assert_for_all_rebalances(&acknowledged, &log, unread.count() as u64, is_ordered);
        }
    }
}

#[test]
fn rebalance_may_repeat_records_but_not_skip_them() {
    let log = [0, 1, 2, 3, 4];
    let repeated = DeliveryResult {
        records: 5,
        redelivered: 2,
        ..DeliveryResult::default()
    };
    assert_eq!(verify_rebalances(&log, &log, [1, 3, 5]), repeated);
    let skipped = verify_rebalances(&log, &log, [3, 1, 5]);
    assert_eq!(skipped.unread, 2);
    assert_eq!(
        skipped.first_unread.as_deref(),
        Some("partition 3: records 1..3 of producer 7")
    );
}

#[test]
fn late_and_corrupt_records_are_faults_of_their_reader() {
    let mut ledger = published(3, &[0, 1, 2]);
    read(&mut ledger, GROUP, [(0, 0), (2, 2), (1, 1)]);
    ReadRecorder::new(GROUP, false).read_corrupt(3, 3, &mut ledger);
    let result = ledger.verify(GROUP, None);
    assert_eq!((result.out_of_order, result.corrupt), (1, 1));
    assert_eq!(ledger.verify(Reader::Group(1), None).first_fault, None);
}

/// Audits a log of offsets and numbers. Records 0 and 1 were acknowledged at their numbers, and record 2 was sent.
fn audit(seen: &[(i64, u64)], log: &[(i64, u64)], key_of: Option<KeyOf>) -> DeliveryResult {
    let mut ledger = published(3, &[0, 1]);
    let mut producer = AckRecorder::default();
    for (offset, number) in [(0, 0), (1, 1)] {
        producer.place(STREAM, Mark { number, offset }, &mut ledger);
    }
    producer.flush(&mut ledger);
    read(&mut ledger, GROUP, seen.iter().copied());
    read(&mut ledger, Reader::Audit, log.iter().copied());
    ledger.verify(Reader::Audit, key_of)
}

#[test]
fn audit_accepts_only_the_acknowledged_records_and_a_sent_one() {
    let check = |numbers: &[u64]| audit(&[], &Vec::from_iter((0..).zip(numbers.to_vec())), None);
    for result in [check(&[0, 1]), check(&[0, 1, 2])] {
        assert_eq!((result.unread, result.first_fault), (0, None));
    }
    assert_eq!(check(&[0]).unread, 1);
    assert_eq!(check(&[0, 2]).misplaced, 1);
    assert_eq!(check(&[0, 1, 1]).duplicates, 1);
    assert_eq!(check(&[0, 2, 1]).out_of_order, 1);
    assert_eq!(check(&[0, 1, 3]).corrupt, 1);
}

#[test]
fn audit_requires_the_offsets_of_acknowledgments_and_reads() {
    let log = [(0, 0), (1, 1), (2, 2)];
    assert_eq!(audit(&log, &log, None).first_fault, None);
    assert_eq!(
        audit(&log, &log[..2], None).unread,
        1,
        "a read record is lost"
    );
    assert_eq!(audit(&[(3, 2)], &log, None).misplaced, 1, "it has moved");
    let with_gap = [(0, 0), (1, 1), (3, 2)];
    assert_eq!(audit(&[], &with_gap, None).misplaced, 1);
}

#[test]
fn compaction_may_remove_only_superseded_records() {
    let key_of: KeyOf = |_, number| number % 2;
    let compacted = audit(&[], &[(1, 1), (2, 2)], Some(key_of));
    assert_eq!((compacted.expired, compacted.unread), (1, 0));
    assert_eq!(compacted.first_fault, None);
    assert_eq!(audit(&[], &[(0, 0), (2, 2)], Some(key_of)).unread, 1);
}

#[test]
fn interleaved_producers_need_one_span_each() {
    let mut member = ReadRecorder::new(GROUP, false);
    let mut ledger = Ledger::default();
    for offset in 0..100_000_u32 {
        let stream = Stream {
            producer: offset % 10,
            ..STREAM
        };
        let mark = Mark {
            number: (offset / 10).into(),
            offset: offset.into(),
        };
        member.read(stream, mark, &mut ledger);
    }
    member.flush(&mut ledger);
    assert_eq!(ledger.entries.len(), 10);
}

#[test]
fn one_loss_in_billions_is_found() {
    let mark = |number: u64| Mark {
        number,
        offset: number.cast_signed(),
    };
    let span = |first, last| Span {
        stream: STREAM,
        first: mark(first),
        last: mark(last),
    };
    let entries = vec![
        Entry::Sent(STREAM, 5_000_000_001),
        Entry::Acknowledged(span(0, 5_000_000_000)),
        Entry::Read(GROUP, span(3_000_000_001, 5_000_000_000)),
        Entry::Read(GROUP, span(0, 2_999_999_999)),
    ];
    let result = Ledger { entries }.verify(GROUP, None);
    assert_eq!((result.unread, result.first_fault), (1, None));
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
