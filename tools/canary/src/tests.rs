use std::collections::{BTreeMap, BTreeSet};

use corelog_client::core::{BrokerAddress, PartitionMetadata, TopicMetadata};
use corelog_client::wire::{ErrorCode, Uuid};

use super::finding::Finding::{self, *};
use super::ledger::{ENTRIES_PER_PARTITION_MAX, Header, Key, Ledger, Outcome, Pending, Times};
use super::metrics::Metrics;
use super::reconciler::observe;
use super::state::State;
use super::topic::replicas_led_by;

const WINDOW_MS: i64 = 1_000;
const RETENTION_MS: i64 = 100_000;

/// The key of a message in partition 0.
fn key(sequence: u64) -> Key {
    Key {
        partition: 0,
        sequence,
    }
}

/// One partition of a cluster, with the canary's ledger and results.
struct World {
    ledger: Ledger,
    now_ms: i64,
    /// The sequence at each offset.
    log: Vec<u64>,
    log_start: usize,
    committed: Option<i64>,
    results: BTreeMap<u64, i64>,
}

impl World {
    /// Starts with `count` acknowledged messages.
    fn new(count: usize) -> Self {
        let mut world = Self {
            ledger: Ledger::new(Header::new(1, "t"), []),
            now_ms: 0,
            log: Vec::new(),
            log_start: 0,
            committed: None,
            results: BTreeMap::new(),
        };
        (0..count).for_each(|_| world.acknowledge());
        world
    }

    fn publish(&mut self, outcome: Outcome, is_stored: bool) {
        let key = self.ledger.begin(0, self.now_ms).key;
        let offset = (outcome == Outcome::Acknowledged).then_some(self.log.len() as i64);
        self.log.extend(is_stored.then_some(key.sequence));
        self.ledger.on_outcome(key, outcome, offset);
    }

    fn acknowledge(&mut self) {
        self.publish(Outcome::Acknowledged, true);
    }

    fn consume(&mut self) {
        let start = self.log_start.max(self.committed.unwrap_or(0) as usize);
        for (offset, sequence) in self.log.iter().enumerate().skip(start) {
            self.results.entry(*sequence).or_insert(offset as i64);
            self.ledger.on_processed(key(*sequence));
        }
        self.committed = Some(self.log.len() as i64);
    }

    /// Reconciles with a broker that has the log up to `end`. Returns findings with their sequences.
    fn reconcile_up_to(&mut self, end: usize) -> Vec<(Finding, u64)> {
        let mut scan = self.ledger.start_scan(0);
        scan.committed = self.committed;
        scan.results = self.results.clone();
        scan.log_start_offset = self.log_start as i64;
        scan.high_watermark = end as i64;
        let start = self.log_start.max(scan.start_offset as usize);
        for (offset, sequence) in self.log[..end].iter().enumerate().skip(start) {
            scan.observe(key(*sequence), offset as i64);
        }
        let times = Times {
            now_ms: self.now_ms,
            window_ms: WINDOW_MS,
            retention_ms: RETENTION_MS,
        };
        let findings = self.ledger.reconcile(&scan, times).into_iter();
        findings
            .map(|(finding, key)| (finding, key.sequence))
            .collect()
    }

    /// Also checks that a second reconciliation repeats nothing.
    #[track_caller]
    fn expect(&mut self, expected: &[(Finding, u64)]) {
        assert_eq!(self.reconcile_up_to(self.log.len()), expected);
        assert_eq!(self.reconcile_up_to(self.log.len()), []);
    }

    fn pending(&self) -> u64 {
        self.ledger.pending().count
    }

    fn floor(&mut self) -> u64 {
        self.ledger.take_changes().floors[0].sequence
    }
}

#[test]
fn delayed_messages_stay_pending_and_verified_ones_leave_after_the_window() {
    let mut world = World::new(2);
    world.now_ms = 50 * WINDOW_MS;
    world.expect(&[]);
    assert_eq!(
        world.ledger.pending(),
        Pending {
            count: 2,
            oldest_ms: Some(0)
        }
    );
    world.acknowledge();
    world.consume();
    world.expect(&[(Verified, 0), (Verified, 1), (Verified, 2)]);
    assert_eq!((world.pending(), world.floor()), (0, 2));
}

#[test]
fn stale_broker_causes_no_finding() {
    let mut world = World::new(3);
    world.consume();
    world.expect(&[(Verified, 0), (Verified, 1), (Verified, 2)]);
    world.now_ms = 50 * WINDOW_MS;
    world.committed = Some(0);
    assert_eq!(world.reconcile_up_to(1), []);
    assert_eq!(world.pending(), 2);
    world.committed = Some(3);
    world.expect(&[]);
    assert_eq!((world.pending(), world.floor()), (0, 3));
}

#[test]
fn truncation_is_a_loss_once_a_later_message_is_stored() {
    let mut world = World::new(4);
    world.log.truncate(1);
    world.expect(&[]);
    world.acknowledge();
    world.expect(&[(Missing, 1), (Missing, 2), (Missing, 3)]);
}

#[test]
fn overwritten_record_is_a_loss_even_after_its_verification() {
    let mut world = World::new(1);
    world.consume();
    world.expect(&[(Verified, 0)]);
    world.log[0] = 99;
    world.expect(&[(Missing, 0)]);
}

#[test]
fn invalid_batch_in_a_response_is_a_loss() {
    let mut world = World::new(2);
    let mut scan = world.ledger.start_scan(0);
    scan.high_watermark = 2;
    assert_eq!(observe(1, vec![0; 100].into(), 0, &mut scan), 1);
    scan.observe(key(1), 1);
    let times = Times {
        now_ms: 0,
        window_ms: WINDOW_MS,
        retention_ms: RETENTION_MS,
    };
    assert_eq!(world.ledger.reconcile(&scan, times), [(Corrupt, key(0))]);
    assert_eq!(world.pending(), 1);
}

#[test]
fn deletion_is_a_loss_only_before_the_retention_time() {
    let mut world = World::new(1);
    world.consume();
    world.expect(&[(Verified, 0)]);
    world.acknowledge();
    world.now_ms = RETENTION_MS;
    world.acknowledge();
    world.log_start = 3;
    world.expect(&[(Expired, 1), (Deleted, 2)]);
}

#[test]
fn committed_message_without_a_result_is_a_loss() {
    let mut world = World::new(2);
    world.consume();
    world.results.remove(&1);
    world.acknowledge();
    world.acknowledge();
    world.committed = Some(3);
    world.expect(&[(Verified, 0), (ResultLost, 1), (Skipped, 2)]);
    assert_eq!(world.pending(), 1);
}

#[test]
fn log_decides_unknown_outcomes() {
    let mut world = World::new(0);
    world.publish(Outcome::Unknown, false);
    world.publish(Outcome::Failed, false);
    world.now_ms = WINDOW_MS;
    world.expect(&[]);
    world.publish(Outcome::Unknown, true);
    world.expect(&[(UnknownNotStored, 0), (UnknownStored, 2)]);
    world.log[0] = 99;
    world.expect(&[(Missing, 2)]);
}

#[test]
fn consumed_message_must_exist_without_an_acknowledgment() {
    let mut world = World::new(0);
    world.publish(Outcome::Unknown, true);
    world.consume();
    world.log[0] = 99;
    world.expect(&[(Missing, 0)]);
}

#[test]
fn unknown_outcome_may_be_stored_after_a_later_message() {
    let mut world = World::new(0);
    world.publish(Outcome::Unknown, false);
    world.acknowledge();
    world.expect(&[]);
    world.log.push(0);
    world.expect(&[(UnknownStored, 0)]);
}

#[test]
fn each_extra_copy_is_a_duplicate() {
    let mut world = World::new(2);
    world.log.push(0);
    world.expect(&[(StoredTwice, 0)]);
    world.log.extend([0, 0]);
    world.publish(Outcome::Failed, true);
    world.expect(&[(StoredTwice, 0), (StoredTwice, 0), (StoredAfterFailure, 2)]);
}

#[test]
fn moved_or_overtaking_message_violates_the_order() {
    let mut world = World::new(3);
    world.log.swap(1, 2);
    world.expect(&[(Reordered, 1), (Reordered, 2)]);

    let mut world = World::new(0);
    world.log = vec![1, 0];
    for offset in [1, 0] {
        let key = world.ledger.begin(0, 0).key;
        (world.ledger).on_outcome(key, Outcome::Acknowledged, Some(offset));
    }
    world.expect(&[(Reordered, 1)]);

    let metrics = Metrics::new();
    metrics.count_finding(Reordered, 1);
    let text = metrics.text();
    assert!(text.contains("corelog_canary_order_violations_total 1\n"));
}

#[test]
fn message_acknowledged_during_a_scan_is_not_judged() {
    let mut ledger = Ledger::new(Header::new(1, "t"), []);
    let key = ledger.begin(0, 0).key;
    let mut scan = ledger.start_scan(0);
    ledger.on_outcome(key, Outcome::Acknowledged, Some(0));
    scan.high_watermark = 1;
    let times = Times {
        now_ms: 0,
        window_ms: 0,
        retention_ms: -1,
    };
    assert_eq!(ledger.reconcile(&scan, times), []);
}

#[test]
fn position_below_an_acknowledged_commit_is_reported_once() {
    let mut ledger = World::new(0).ledger;
    ledger.set_committed(0, 5);
    let checks = [5, 3, 3, 4].map(|offset| ledger.check_position(0, offset));
    assert_eq!(checks, [None, Some(5), None, None]);
}

#[test]
fn full_partition_evicts_failures_before_acknowledged_messages() {
    let mut world = World::new(ENTRIES_PER_PARTITION_MAX - 1);
    (0..3).for_each(|_| world.publish(Outcome::Failed, false));
    assert_eq!(world.floor(), 0);
    (0..3).for_each(|_| world.acknowledge());
    let expected = (ENTRIES_PER_PARTITION_MAX as u64, 2);
    assert_eq!((world.pending(), world.floor()), expected);
}

#[test]
fn state_survives_a_restart_and_stays_bounded() {
    let directory = std::env::temp_dir().join(format!("corelog-canary-{}", std::process::id()));
    let mut world = World::new(0);
    let (state, ledger) = State::open(&directory, "t").unwrap();
    assert!(State::open(&directory, "t").is_err(), "it is locked");
    world.ledger = ledger;
    corelog_tools::block_on(async {
        for sequence in 0..20 {
            world.acknowledge();
            let message = vec![(key(sequence), sequence as i64); 2];
            assert_eq!(state.process(message).await?, [None, Some(sequence as i64)]);
            world.consume();
            world.expect(&[(Verified, sequence)]);
            state.save(world.ledger.take_changes()).await?;
            world.now_ms += WINDOW_MS;
        }
        assert_eq!(state.results(0).await?, [(19, 19)].into());
        world
            .log
            .push(world.ledger.begin(0, world.now_ms).key.sequence);
        state.save(world.ledger.take_changes()).await
    })
    .unwrap();
    drop(state);

    assert!(State::open(&directory, "other").is_err());
    let canary_id = world.ledger.header().canary_id;
    (_, world.ledger) = State::open(&directory, "t").unwrap();
    assert_eq!(
        (world.ledger.header().canary_id, world.floor()),
        (canary_id, 19)
    );
    world.expect(&[(UnknownStored, 20)]);
    assert_eq!(world.ledger.begin(0, 0).key, key(21));
    std::fs::remove_dir_all(directory).unwrap();
}

#[test]
fn added_partition_keeps_one_replica_per_zone_on_live_brokers() {
    let brokers = [(1, "a"), (2, "b"), (3, "c"), (4, "b"), (5, "d")].map(|(id, zone)| {
        let address = BrokerAddress {
            host: String::new(),
            port: 0,
            rack: Some(zone.to_owned()),
        };
        (id, address)
    });
    let partitions = [(0, [1, 2, 3]), (1, [1, 2, 9])].map(|(index, replicas)| {
        let partition = PartitionMetadata {
            leader: Some(1),
            leader_epoch: 0,
            replicas: replicas.into(),
            in_sync_replicas: Vec::new(),
            error: ErrorCode::NONE,
        };
        (index, partition)
    });
    let topic = TopicMetadata {
        id: Uuid::ZERO,
        error: ErrorCode::NONE,
        is_internal: false,
        partitions: partitions.into(),
        slot_table: None,
        inline_bytes_max: None,
    };
    let brokers = BTreeMap::from(brokers);
    let replicas = [3, 4, 5].map(|leader| replicas_led_by(leader, &topic, &brokers).unwrap());
    assert_eq!(replicas, [[3, 1, 2], [4, 1, 3], [5, 1, 2]]);
}

#[test]
fn documentation_lists_every_metric() {
    let metrics = Metrics::new();
    metrics.count_publish(Outcome::InFlight, Some(1));
    metrics.observe("publish", Some(1), std::time::Duration::ZERO);
    metrics.set_coverage(&[(1, true)].into());
    let text = metrics.text();
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let exposed: BTreeSet<String> = types
        .map(|line| match line.split_once(' ').unwrap() {
            (name, "counter") => format!("{name}_total"),
            (name, _) => name.to_owned(),
        })
        .collect();
    let rows = include_str!("../../../docs/canary.md").lines();
    let rows = rows.filter(|line| line.starts_with("| `corelog_"));
    let documented = rows.map(|line| line.split('`').nth(1).unwrap().to_owned());
    assert_eq!(exposed, documented.collect::<BTreeSet<_>>());
}
