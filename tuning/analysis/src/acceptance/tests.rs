use super::*;
use crate::report::acceptance::page;

const PLAN: Plan = Plan {
    rate_scale: 1.0,
    time_scale: 1.0,
    stops_zone: true,
};
const FAILOVER: usize = 2;
const PEAK: usize = 3;

fn p99(p99: f64) -> Option<Percentiles> {
    Some(Percentiles {
        p99,
        ..Percentiles::default()
    })
}

fn busy(host: &str, utilization: f64) -> Option<Busiest> {
    Some(Busiest {
        host: host.into(),
        utilization,
    })
}

fn passing() -> Measurements {
    let result = |phase: Phase| PhaseResult {
        phase,
        acknowledged_per_s: phase.records_per_s,
        ack_ms: p99(50.0),
        end_to_end_ms: None,
        generator: busy("<agent>", 0.5),
        brokers: BrokerUsage::default(),
    };
    Measurements {
        plan: PLAN,
        target_ms: 50.0,
        phases: PLAN.phases().into_iter().map(result).collect(),
        catch_up_s: Some(900.0),
        stopped_zones: vec!["c".into()],
        verification: Verification {
            acknowledged: 1,
            ..Verification::default()
        },
        ..Measurements::default()
    }
}

#[test]
fn full_scale_is_the_stated_load() {
    let peak = PLAN.phases()[PEAK];
    assert_eq!((peak.records_per_s, peak.seconds), (3e6, 900.0));
    assert_eq!(PLAN.scheduled_by(peak.start_s + 1.0), 393e6);
    let demand = crate::plan::Demand::default();
    assert_eq!(
        PLAN.consumer_records_per_s(peak.start_s),
        demand.peak_consumed_records_per_s
    );
    assert_eq!(
        PLAN.consumer_records_per_s(PLAN.seconds()),
        demand.catch_up_records_per_s
    );
    assert!(
        Plan {
            rate_scale: f64::NAN,
            ..PLAN
        }
        .validate()
        .is_err()
    );
}

#[test]
fn each_fault_fails_the_run() {
    let faults: [fn(&mut Measurements); 8] = [
        |run| run.phases[PEAK].ack_ms = p99(50.1),
        |run| run.phases[PEAK].ack_ms = None,
        |run| run.unacknowledged = 1,
        |run| run.corrupt = 1,
        |run| run.verification.missing = 1,
        |run| run.verification.out_of_order = 1,
        |run| run.catch_up_s = None,
        |run| run.stopped_zones.clear(),
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        let mut run = passing();
        run.phases[FAILOVER].ack_ms = p99(2_000.0);
        assert!(run.verdict().passed);
        fault(&mut run);
        assert!(!run.verdict().passed, "fault {index}");
    }
}

#[test]
fn bottleneck_distinguishes_generators_brokers_and_the_network() {
    let mut run = passing();
    let assert_names = |run: &Measurements, expected: &str| {
        let verdict = run.verdict();
        assert!(verdict.bottleneck.contains(expected), "{verdict:?}");
        assert_eq!(verdict.generator_limited, expected.contains("generator"));
    };
    assert_names(&run, "None at this load");
    run.phases[PEAK].ack_ms = p99(400.0);
    run.phases[PEAK].brokers.stages = vec![Stage {
        name: "disk",
        mean_ms: 1.0,
        p99_ms: 4.0,
    }];
    run.phases[PEAK].brokers.p99_ms = Some(5.0);
    assert_names(&run, "network");
    run.phases[PEAK].brokers.p99_ms = Some(300.0);
    assert_names(&run, "drives");
    run.phases[PEAK].brokers.core = busy("broker 2", 0.95);
    assert_names(&run, "a core of broker 2");
    run.phases[PEAK].generator = busy("agent", 0.95);
    assert_names(&run, "a core of broker 2");
    run.phases[PEAK].brokers.p99_ms = Some(5.0);
    assert_names(&run, "a generator was the limit");
}

#[test]
fn page_escapes_the_names_of_hosts() {
    let page = page(&passing());
    assert!(page.contains("&lt;agent&gt;") && !page.contains("<agent>"));
}
