#![allow(clippy::unwrap_used, clippy::panic)]

use super::*;

fn scenario() -> Scenario {
    Scenario {
        description: "a test".to_owned(),
        brokers: 3,
        topic: TopicSpec {
            partitions: 4,
            settings: BTreeMap::from([
                ("retention.ms".to_owned(), "60000".to_owned()),
                ("segment.bytes".to_owned(), "1000000".to_owned()),
            ]),
        },
        load: LoadSpec {
            records_per_s: Some(1_000.0),
            producers: 2,
            keys: 10,
            hot_key_share: 0.5,
            record_bytes: 100,
            batch_bytes: 10_000,
            linger_ms: 5,
        },
        groups: vec![GroupSpec {
            name: "orders".to_owned(),
            consumers: 1,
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
fn validation_error_names_invalid_field() {
    assert_eq!(scenario().validate(), Ok(()));
    let error_for = |change: fn(&mut Scenario)| {
        let mut changed = scenario();
        change(&mut changed);
        changed.validate().unwrap_err()
    };
    for (expected, change) in [
        (
            "brokers is 2",
            (|scenario| scenario.brokers = 2) as fn(&mut Scenario),
        ),
        ("producers", |scenario| scenario.load.producers = 0),
        ("record_bytes is 3", |scenario| {
            scenario.load.record_bytes = 3
        }),
        ("hot_key_share", |scenario| scenario.load.keys = 0),
        ("phases", |scenario| scenario.phases.clear()),
        ("seconds", |scenario| scenario.phases[0].seconds = f64::NAN),
        ("unknown group x", |scenario| {
            scenario.phases[0].read.insert("x".to_owned(), 1.0);
        }),
        ("duplicate group", |scenario| {
            scenario.groups.push(scenario.groups[0].clone())
        }),
        ("unknown broker 4", |scenario| scenario.events[0].broker = 4),
        ("outside the scenario duration", |scenario| {
            scenario.events[0].at_s = 60.0
        }),
    ] {
        let error = error_for(change);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn scaling_applies_to_events_and_retention() {
    let scaled = scenario().scaled(0.1);
    assert_eq!((scaled.seconds(), scaled.events[0].at_s), (6.0, 2.0));
    assert_eq!(scaled.topic.settings["retention.ms"], "6000");
    assert_eq!(scaled.topic.settings["segment.bytes"], "1000000");
}
