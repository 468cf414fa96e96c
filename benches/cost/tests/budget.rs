//! Checks the counts of small clusters against a budget. Each partition has the load that it has at the target rate.

use corelog_cost::{Report, SHAPES, SITUATIONS, Scenario};

const SMALL: Scenario = Scenario {
    brokers: 3,
    cores: 8,
    partitions: 16,
    rate: 125_000,
    producers: 2,
    linger_us: 5_000,
    consumers: 2,
    commit_window_us: 4_000,
    warm_up_records: 25_000,
    records: 25_000,
};

/// The number of producers, and the counts for them. Update a row if a change is meant to alter it.
const BUDGETS: [(u32, Budget); 2] = [
    (
        2,
        Budget {
            disk_writes: 3_840,
            disk_bytes: 92_233_728,
            peer_messages: 5_120,
            core_messages: 4_400,
            wakeups: 9_024,
            allocations_max: 80_000,
        },
    ),
    (
        400,
        Budget {
            disk_writes: 2_357,
            disk_bytes: 91_123_712,
            peer_messages: 3_082,
            core_messages: 45_238,
            wakeups: 34_318,
            allocations_max: 480_000,
        },
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Budget {
    disk_writes: u64,
    disk_bytes: u64,
    peer_messages: u64,
    core_messages: u64,
    wakeups: u64,
    /// A limit, because the count depends on the standard library and on the optimization level.
    allocations_max: u64,
}

fn assert_requirements(report: &Report) {
    assert!(
        report.per_replica(report.total.disk_writes) <= 0.1,
        "{report}"
    );
    assert!(report.write_amplification() <= 1.5, "{report}");
    assert!(
        report.per_replica(report.total.peer_messages) <= 0.2,
        "{report}"
    );
    assert!(report.ack_p99_us < 15_000, "{report}");
    assert!(report.copies() <= 2.0, "{report}");
}

/// The journal takes these writes, and begins a new generation about every three seconds.
#[test]
fn journaled_load_has_no_bursts_and_two_copies() {
    let scenario = Scenario {
        cores: 1,
        partitions: 128,
        rate: 10_000,
        producers: 16,
        consumers: 0,
        warm_up_records: 40_000,
        records: 35_000,
        ..SMALL
    };
    let report = scenario.run();
    assert!(report.write_amplification() > 2.0, "{report}");
    assert!(report.peak_write_percent <= 300, "{report}");
    // The margin is for the headers of peer messages, and for the few bytes that complete the last block of an append buffer's chunk.
    assert!(report.copies() < 2.025, "{report}");
}

#[test]
fn counts_match_the_budget() {
    let measured = BUDGETS.map(|(producers, budget)| {
        let report = Scenario { producers, ..SMALL }.run();
        assert_requirements(&report);
        let counts = report.total;
        let measured = Budget {
            disk_writes: counts.disk_writes,
            disk_bytes: counts.disk_bytes,
            peer_messages: counts.peer_messages,
            core_messages: counts.core_messages,
            wakeups: counts.wakeups,
            allocations_max: counts.allocations.max(budget.allocations_max),
        };
        (producers, measured)
    });
    assert_eq!(measured, BUDGETS);
}

#[test]
fn target_load_meets_the_requirements() {
    if std::env::var_os("CORELOG_LONG").is_none_or(|value| value != "1") {
        return println!("skipped: the target load (set CORELOG_LONG=1)");
    }
    for (brokers, cores) in [(9, 8), (3, 64)] {
        for producers in [16, 400] {
            let scenario = Scenario {
                brokers,
                cores,
                partitions: 128,
                rate: 1_000_000,
                producers,
                consumers: 16,
                warm_up_records: 200_000,
                records: 200_000,
                ..SMALL
            };
            assert_requirements(&scenario.run());
        }
    }
}

/// The most bytes read, bytes written and round trips of each of the [`SITUATIONS`]. Lower a row if a change improves it.
const DELIVERY_BUDGETS: [[f64; 3]; SITUATIONS.len()] = [
    [0.01, 1.23, 0.015], // healthy stream
    [1.89, 0.86, 0.005], // one busy key
    [1.89, 0.89, 0.005], // 10 keys
    [2.30, 1.80, 0.046], // 10 keys, retries
    [1.88, 0.89, 0.005], // 10 skewed keys
    [2.29, 1.78, 0.042], // 10 skewed keys, retries
    [1.10, 0.06, 0.005], // 1,000 keys
    [1.33, 0.35, 0.021], // 1,000 keys, retries
    [1.69, 0.94, 0.006], // 1,000 skewed keys
    [1.77, 1.27, 0.032], // 1,000 skewed keys, retries
    [1.10, 0.06, 0.005], // a million keys
    [1.14, 0.11, 0.013], // a million keys, retries
    [1.21, 0.32, 0.005], // a million skewed keys
    [1.39, 0.57, 0.022], // a million skewed keys, retries
    [1.20, 0.32, 0.006], // 1,000 keys, 1% poison
    [1.43, 0.54, 0.006], // 1,000 keys, a killed worker
    [2.23, 1.86, 0.005], // 10 keys, compressed
    [1.31, 0.05, 0.014], // 3,000 slow keys
];

/// Three times the buffers for pending messages.
const DELIVERED_MESSAGES: u64 = 36_000;

/// Runs every other situation, so that two tests share the work.
fn assert_delivery_budgets(first: usize) {
    let rows = SITUATIONS.iter().zip(DELIVERY_BUDGETS);
    for (situation, [read, written, round_trips]) in rows.skip(first).step_by(2) {
        let report = situation.run(DELIVERED_MESSAGES);
        assert!(
            report.read <= read && report.written <= written && report.round_trips <= round_trips,
            "{}: {report:?}",
            situation.name
        );
    }
}

#[test]
fn even_situations_of_delivery_stay_within_their_budgets() {
    assert_delivery_budgets(0);
}

#[test]
fn odd_situations_of_delivery_stay_within_their_budgets() {
    assert_delivery_budgets(1);
}

/// The highest cost of each of the [`SHAPES`], at its usual size and at ten times that.
const SHAPE_BUDGETS: [f64; SHAPES.len()] = [1.5, 1.5, 600.0, 1_500.0, 1.2, 6.0, 24.0];

fn assert_shape_budgets(factor: u64) {
    for (shape, budget) in SHAPES.iter().zip(SHAPE_BUDGETS) {
        let cost = (shape.cost)(factor * shape.messages);
        println!("{}: {cost:.2}", shape.name);
        assert!(cost <= budget, "{}: {cost} exceeds {budget}", shape.name);
    }
}

#[test]
fn shapes_of_delivery_stay_within_their_budgets() {
    assert_shape_budgets(1);
}

#[test]
fn long_shapes_of_delivery_stay_within_the_same_budgets() {
    if std::env::var_os("CORELOG_LONG").is_none_or(|value| value != "1") {
        return println!("skipped: shapes at ten times their size (set CORELOG_LONG=1)");
    }
    assert_shape_budgets(10);
}

#[test]
fn long_backlog_is_read_at_most_three_times() {
    if std::env::var_os("CORELOG_LONG").is_none_or(|value| value != "1") {
        return println!("skipped: backlogs of 500,000 messages (set CORELOG_LONG=1)");
    }
    for situation in SITUATIONS {
        let report = situation.run(500_000);
        assert!(report.read <= 3.0, "{}: {report:?}", situation.name);
    }
}
