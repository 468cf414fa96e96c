#![allow(clippy::unwrap_used, clippy::panic)]

use super::*;
use crate::report::scenario::page;

const ACCEPTANCE: Acceptance = Acceptance {
    rate_scale: 1.0,
    time_scale: 1.0,
    target_ms: 50.0,
    stops_zone: true,
};
const FAILOVER: usize = 2;
const PEAK: usize = 3;
const CATCH_UP: usize = 4;

fn scenario() -> Scenario {
    Scenario {
        description: "a test".to_owned(),
        brokers: 3,
        must_acknowledge_all: false,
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
            ..LoadSpec::default()
        },
        groups: vec![GroupSpec {
            name: "orders".to_owned(),
            consumers: 1,
            fetch_bytes_min: None,
        }],
        phases: vec![Phase {
            name: "steady".to_owned(),
            seconds: 60.0,
            publish: 1.0,
            ..Phase::default()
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

fn p99(ms: f64) -> LatencySummary {
    LatencySummary {
        p99_us: (ms * 1e3) as u64,
        ..LatencySummary::default()
    }
}

fn busy(host: &str, utilization: f64) -> Option<Busiest> {
    Some(Busiest {
        host: host.into(),
        utilization,
    })
}

/// An acceptance run with an audit.
fn passing() -> ScenarioResult {
    let scenario = ACCEPTANCE.scenario().unwrap();
    let result = |phase: &Phase| PhaseResult {
        name: phase.name.clone(),
        expect: phase.expect,
        ack_latency: p99(50.0),
        is_drained: phase.until_drained,
        stopped_zones: vec!["c".into()],
        generator: busy("<agent>", 0.5),
        ..PhaseResult::default()
    };
    ScenarioResult {
        phases: scenario.phases.iter().map(result).collect(),
        scenario,
        acknowledged: 1,
        groups: vec![GroupResult::default()],
        audit: Some(Audit::default()),
        ..ScenarioResult::default()
    }
}

#[test]
fn acceptance_at_full_scale_is_the_stated_load() {
    let scenario = ACCEPTANCE.scenario().unwrap();
    assert_eq!(scenario.validate(), Ok(()));
    let steady = scenario.load.records_per_s.unwrap();
    let phases = &scenario.phases;
    let peak = &phases[PEAK];
    assert_eq!((peak.publish * steady, peak.seconds), (3e6, 900.0));
    let seconds_before: f64 = phases[..PEAK].iter().map(|phase| phase.seconds).sum();
    assert_eq!(seconds_before, 390.0);
    let demand = crate::plan::Demand::default();
    let read_rate = |phase: usize| phases[phase].read["readers"] * steady;
    assert_eq!(read_rate(PEAK), demand.peak_consumed_records_per_s);
    assert_eq!(read_rate(CATCH_UP), demand.catch_up_records_per_s);
    let invalid = Acceptance {
        rate_scale: f64::NAN,
        ..ACCEPTANCE
    };
    assert!(invalid.scenario().is_err());
}

#[test]
fn each_fault_fails_the_run() {
    let faults: [fn(&mut ScenarioResult); 18] = [
        |run| run.phases[PEAK].ack_latency = p99(50.1),
        |run| run.phases[PEAK].ack_latency = LatencySummary::default(),
        |run| run.phases[PEAK].stopped_zones.clear(),
        |run| run.phases[CATCH_UP].is_drained = false,
        |run| run.is_interrupted = true,
        |run| run.acknowledged = 0,
        |run| run.unacknowledged = 1,
        |run| run.groups[0].delivery.unread = 1,
        |run| run.groups[0].delivery.corrupt = 1,
        |run| run.groups[0].delivery.duplicates = 1,
        |run| run.groups[0].delivery.out_of_order = 1,
        |run| run.groups[0].delivery.misplaced = 1,
        |run| run.audit.as_mut().unwrap().log.unread = 1,
        |run| run.audit.as_mut().unwrap().log.misplaced = 1,
        |run| run.audit.as_mut().unwrap().lost_commits = vec!["one".into()],
        |run| run.retention_overdue = 1,
        |run| run.deleted_early = 1,
        |run| {
            run.scenario.load.style = Style::Probe;
            run.errors.insert("rejected".into(), 0);
        },
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        let mut run = passing();
        run.phases[FAILOVER].ack_latency = p99(2_000.0);
        assert!(run.judge().passed);
        fault(&mut run);
        let verdict = run.judge();
        assert!(!verdict.passed, "fault {index}");
        assert_eq!(verdict.violations.len(), 1, "fault {index}");
    }
}

#[test]
fn bottleneck_distinguishes_generators_brokers_and_the_network() {
    let mut run = passing();
    let assert_names = |run: &ScenarioResult, expected: &str| {
        let verdict = run.judge();
        assert!(verdict.bottleneck.contains(expected), "{verdict:?}");
        assert_eq!(verdict.generator_limited, expected.contains("generator"));
    };
    assert_names(&run, "No target was missed");
    run.phases[PEAK].ack_latency = p99(400.0);
    run.phases[PEAK].brokers.stages = vec![Stage {
        name: "disk",
        mean_ms: 1.0,
        p99_ms: 4.0,
    }];
    run.phases[PEAK].brokers.p99_ms = Some(5.0);
    assert_names(&run, "network");
    run.phases[PEAK].brokers.p99_ms = Some(300.0);
    run.phases[PEAK].brokers.drive = busy("broker 1", 0.99);
    assert_names(&run, "no bottleneck");
    run.phases[PEAK].brokers.stages[0].p99_ms = 290.0;
    assert_names(&run, "drives were the limit");
    run.phases[PEAK].brokers.drive = busy("broker 1", 0.32);
    assert_names(&run, "no bottleneck");
    run.phases[PEAK].brokers.cpu_pressure = busy("broker 3", 0.6);
    assert_names(&run, "broker 3, tasks waited for a CPU 60%");
    run.phases[PEAK].brokers.steal = busy("broker 1", 0.2);
    assert_names(&run, "broker 1 had 20% steal time");
    run.phases[PEAK].brokers.core = busy("broker 2", 0.95);
    assert_names(&run, "a core of broker 2");
    run.phases[PEAK].generator = busy("agent", 0.95);
    assert_names(&run, "a core of broker 2");
    run.phases[PEAK].brokers.p99_ms = Some(5.0);
    assert_names(&run, "a generator was the limit");
}

#[test]
fn page_escapes_the_names_of_hosts() {
    let mut run = passing();
    run.verdict = run.judge();
    let page = page(&run);
    assert!(page.contains("&lt;agent&gt;") && !page.contains("<agent>"));
}
