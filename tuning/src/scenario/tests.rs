#![allow(clippy::unwrap_used, clippy::panic)]

use super::*;

fn scenario() -> Scenario {
    Scenario {
        about: "a test".to_owned(),
        brokers: 3,
        topic: TopicForm {
            partitions: 4,
            settings: BTreeMap::from([
                ("retention.ms".to_owned(), "60000".to_owned()),
                ("segment.bytes".to_owned(), "1000000".to_owned()),
            ]),
        },
        load: LoadForm {
            records_per_s: Some(1_000.0),
            producers: 2,
            keys: 10,
            hot_key_share: 0.5,
            record_bytes: 100,
            batch_bytes: 10_000,
            linger_ms: 5,
        },
        groups: vec![GroupForm {
            name: "orders".to_owned(),
            readers: 1,
        }],
        phases: vec![Phase {
            name: "steady".to_owned(),
            seconds: 60.0,
            publish: 1.0,
            producers: None,
            read: BTreeMap::new(),
            until_drained: false,
        }],
        events: vec![BrokerEvent {
            at_s: 20.0,
            broker: 2,
            action: BrokerAction::Kill,
        }],
    }
}

#[test]
fn a_late_record_stays_due_when_it_was_and_a_new_rate_begins_behind_it() {
    let mut schedule = Schedule::new(0, 1);
    schedule.begin(0, 0.0, Some(10.0), 0);
    assert_eq!((schedule.due_by(0.05), schedule.due_by(0.1)), (0, 1));
    schedule.begin(1, 10.0, Some(1_000.0), 7);
    assert_eq!(schedule.due_by(10.5), 100 + 500);
    let late = schedule.due(99).unwrap();
    assert_eq!((late.phase, late.at_s), (0, 10.0));
    let first = schedule.due(100).unwrap();
    assert_eq!((first.phase, first.at_s), (1, 10.001));
}

#[test]
fn without_a_rate_everything_is_due_and_the_next_rate_begins_with_what_was_not_sent() {
    let mut schedule = Schedule::new(0, 1);
    schedule.begin(0, 0.0, None, 0);
    assert_eq!(schedule.due_by(0.0), u64::MAX);
    schedule.begin(1, 5.0, Some(0.0), 1_234);
    schedule.begin(1, 6.0, Some(2.0), 1_234);
    assert_eq!(schedule.due(1_233), None);
    assert_eq!(schedule.due(1_234).unwrap().at_s, 6.5);
    assert_eq!(schedule.due_by(7.0), 1_236);
}

#[test]
fn producers_of_one_rate_take_turns() {
    let due = |index| {
        let mut schedule = Schedule::new(index, 4);
        schedule.begin(0, 0.0, Some(1.0), 0);
        schedule.due(0).unwrap().at_s
    };
    assert_eq!([0, 1, 2, 3].map(due), [0.25, 0.5, 0.75, 1.0]);
}

#[test]
fn a_loss_a_repeat_a_swap_and_a_foreign_record_are_told_apart() {
    let mut delivery = Delivery::new(2, 2, 1);
    for _ in 0..200 {
        let sequence = delivery.take(1);
        if sequence != 150 {
            delivery.acknowledge(1, sequence);
        }
    }
    // 150 has no acknowledgement and may stay away, 7 may not; 9 comes behind 10 in its partition.
    for sequence in (0..200).filter(|sequence| ![7, 9, 150].contains(sequence)) {
        let place = ((sequence % 2) as usize, sequence as i64);
        let seen = delivery.read(0, place, Some((1, sequence)));
        assert_eq!(seen, Seen::New, "{sequence}");
    }
    assert_eq!(delivery.backlog(0), 2);
    for (place, record, seen) in [
        ((1, 200), Some((1, 9)), Seen::OutOfOrder),
        ((1, 11), Some((1, 11)), Seen::Again),
        ((1, 201), Some((1, 11)), Seen::StoredTwice),
        ((1, 202), Some((1, 200)), Seen::Changed),
        ((1, 203), Some((2, 0)), Seen::Changed),
        ((2, 0), Some((1, 7)), Seen::Changed),
        ((0, 200), None, Seen::Changed),
    ] {
        assert_eq!(delivery.read(0, place, record), seen, "{place:?}");
    }
    let judged = delivery.judge(0);
    assert_eq!(
        judged,
        ReadingResult {
            expired: 0,
            records: 198,
            read_again: 1,
            unread: 1,
            stored_twice: 1,
            out_of_order: 1,
            changed: 4,
        }
    );
}

#[test]
fn a_record_is_known_by_its_value_and_one_changed_byte_is_seen() {
    let form = RecordForm::new(100, 0, 0.0);
    let mut value = Vec::new();
    form.write(7, 123_456, &mut value);
    assert_eq!(value.len(), 100);
    assert_eq!(form.read(&value), Some((7, 123_456)));
    for at in [0, 5, 50, 99] {
        let mut changed = value.clone();
        changed[at] ^= 1;
        assert_ne!(form.read(&changed), Some((7, 123_456)), "byte {at}");
    }
    assert_eq!(form.read(&value[..99]), None);
    assert_eq!(form.key(0, 0), None);
}

#[test]
fn the_hot_key_has_its_share_and_the_others_have_the_rest() {
    let form = RecordForm::new(12, 100, 0.5);
    let mut counts = [0; 100];
    for sequence in 0..10_000 {
        let key = u64::from_be_bytes(form.key(3, sequence).unwrap());
        counts[key as usize] += 1;
    }
    assert!((4_800..5_300).contains(&counts[0]), "{}", counts[0]);
    assert!(counts[1..].iter().all(|count| (10..120).contains(count)));
}

#[test]
fn a_scenario_that_cannot_be_run_says_what_to_change() {
    assert_eq!(scenario().check(), Ok(()));
    let refusal = |change: fn(&mut Scenario)| {
        let mut changed = scenario();
        change(&mut changed);
        changed.check().unwrap_err()
    };
    for (told, change) in [
        ("brokers", (|it| it.brokers = 2) as fn(&mut Scenario)),
        ("producers", |it| it.load.producers = 0),
        ("record_bytes", |it| it.load.record_bytes = 3),
        ("hot_key_share", |it| it.load.keys = 0),
        ("phases", |it| it.phases.clear()),
        ("seconds", |it| it.phases[0].seconds = f64::NAN),
        ("no group x", |it| {
            it.phases[0].read.insert("x".to_owned(), 1.0);
        }),
        ("two groups", |it| it.groups.push(it.groups[0].clone())),
        ("no broker 4", |it| it.events[0].broker = 4),
        ("not within", |it| it.events[0].at_s = 60.0),
    ] {
        let refused = refusal(change);
        assert!(refused.contains(told), "{refused}");
    }
}

#[test]
fn a_shorter_run_keeps_its_events_and_its_retention_in_proportion() {
    let scaled = scenario().scaled(0.1);
    assert_eq!((scaled.seconds(), scaled.events[0].at_s), (6.0, 2.0));
    assert_eq!(scaled.topic.settings["retention.ms"], "6000");
    assert_eq!(scaled.topic.settings["segment.bytes"], "1000000");
}
