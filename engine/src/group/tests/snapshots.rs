//! Tests that snapshots bound the log size without losing state.

use super::*;

fn small_part_settings() -> Settings {
    Settings {
        initial_rebalance_delay_ms: 0,
        snapshot_part_bytes: 300,
        snapshot_interval_bytes: u64::MAX,
        ..Settings::default()
    }
}

fn populated_harness() -> Harness {
    let mut harness = Harness::with_settings(small_part_settings());
    for number in 0..10 {
        let group = format!("g{number}");
        harness.stable_group(&group, &["a", "b"]);
    }
    for number in 0..10 {
        for index in 0..20 {
            let target = partition(1, index);
            harness
                .call(
                    &format!("s{number}"),
                    commit(None, target, u64::from(index)),
                )
                .unwrap();
        }
    }
    harness
}

#[test]
fn restart_from_snapshot_restores_all_state() {
    let mut harness = populated_harness();
    let before = harness.dump_state();
    let size = harness.log.len();
    harness.begin_snapshot();
    assert!(harness.log_start_offset >= size);
    assert!(
        harness.log.len() - harness.log_start_offset > 20,
        "the snapshot should have many parts"
    );
    assert_eq!(harness.snapshots.bytes_since(), 0);
    harness.restart();
    assert_eq!(harness.dump_state(), before);
    assert_eq!(harness.snapshots.bytes_since(), 0);
}

#[test]
fn interleaved_appends_override_snapshot_records() {
    let mut harness = populated_harness();
    harness.auto_commit = false;
    harness.begin_snapshot();
    let mut round = 0;
    while !harness.pending_appends.is_empty() {
        // These commits are in flight while the previous part is committed and the next one is
        // built.
        for number in 0..10 {
            let target = partition(1, round % 20);
            harness.send(
                &format!("s{number}"),
                commit(None, target, 1_000 + u64::from(round)),
            );
        }
        match round {
            3 => drop(harness.send("s9", GroupAction::DeleteGroup)),
            5 => drop(harness.send(
                "s8",
                GroupAction::DeleteOffsets(vec![partition(1, 19)], None),
            )),
            7 => drop(harness.send("g9", leave("a"))),
            _ => {}
        }
        let waiting = harness.pending_appends.len();
        for _ in 0..waiting {
            harness.commit_one();
        }
        round += 1;
        assert!(round < 1_000);
        if harness.log_start_offset > 0 {
            break;
        }
    }
    harness.commit_all();
    assert!(harness.log_start_offset > 0);
    harness.auto_commit = true;
    let offsets: Vec<_> = (0..10)
        .map(|number| harness.offsets(&format!("s{number}")))
        .collect();
    harness.restart();
    let after: Vec<_> = (0..10)
        .map(|number| harness.offsets(&format!("s{number}")))
        .collect();
    assert_eq!(after, offsets);
    assert_eq!(harness.state("g0"), GroupState::Stable);
}

#[test]
fn records_before_snapshot_do_not_affect_replay() {
    let mut harness = populated_harness();
    harness.auto_commit = false;
    harness.begin_snapshot();
    // Snapshot records of just deleted keys are appended after their tombstones.
    for number in 0..10 {
        harness.commit_one();
        harness.send(&format!("s{number}"), GroupAction::DeleteGroup);
        harness.send(
            &format!("s{number}"),
            GroupAction::DeleteOffsets(vec![partition(1, 3)], None),
        );
        harness.send("g1", commit(None, partition(2, 0), 1));
    }
    harness.commit_all();
    harness.auto_commit = true;
    let first = harness.log_start_offset;
    assert!(first > 0);
    harness.begin_snapshot();
    let newest = harness.log_start_offset;
    assert!(newest > first);
    let before = harness.dump_state();
    for start in 0..=newest {
        harness.log_start_offset = start;
        harness.restart();
        assert_eq!(harness.dump_state(), before, "from {start}");
    }
}

#[test]
fn snapshot_includes_append_in_flight_at_its_start() {
    let mut harness = Harness::with_settings(small_part_settings());
    harness.auto_commit = false;
    let first = harness.send("g", commit(None, partition(1, 0), 5));
    let failing = harness.send("h", commit(None, partition(1, 0), 6));
    harness.begin_snapshot();
    harness.commit_one();
    harness.fail_one(Rejection::PolicyViolation);
    harness.commit_all();
    assert!(harness.take_response(first).is_ok() && harness.take_response(failing).is_err());
    assert!(harness.log_start_offset > 0);
    harness.restart();
    assert_eq!(harness.offset("g"), Some(5));
    assert_eq!(harness.offset("h"), None);
}

#[test]
fn unfinished_snapshot_does_not_advance_log_start() {
    let mut harness = populated_harness();
    let before = harness.dump_state();
    harness.auto_commit = false;
    harness.begin_snapshot();
    for _ in 0..5 {
        harness.commit_one();
    }
    assert_eq!(harness.log_start_offset, 0);
    harness.restart();
    harness.auto_commit = true;
    assert_eq!(harness.dump_state(), before);
    // The next snapshot completes.
    harness.begin_snapshot();
    assert!(harness.log_start_offset > 0);
    harness.restart();
    assert_eq!(harness.dump_state(), before);
}

#[test]
fn snapshot_is_retried_after_failed_part() {
    let mut harness = Harness::with_settings(Settings {
        snapshot_interval_bytes: 1_000,
        ..small_part_settings()
    });
    harness.auto_commit = false;
    for index in 0..100 {
        harness.send("g", commit(None, partition(1, index), 1));
    }
    while harness.pending_appends.len() > 1 {
        harness.commit_one();
    }
    harness.commit_one();
    let parts = harness.pending_appends.len();
    assert_eq!(parts, 1);
    harness.fail_one(Rejection::PolicyViolation);
    assert!(harness.pending_appends.is_empty());
    assert_eq!(harness.log_start_offset, 0);
    harness.auto_commit = true;
    harness.advance_ms(1_001);
    assert!(harness.log_start_offset > 0);
    harness.restart();
    assert_eq!(harness.offsets("g").len(), 100);
}

#[test]
fn automatic_snapshots_bound_log_size() {
    let mut harness = Harness::with_settings(Settings {
        snapshot_interval_bytes: 10_000,
        ..small_part_settings()
    });
    let fences = harness.stable_group("g", &["a"]);
    for offset in 0..10_000 {
        harness.commit("g", Some(&fences[0]), offset).unwrap();
    }
    let retained_bytes: usize = harness.log[harness.log_start_offset..]
        .iter()
        .flatten()
        .map(GroupRecord::bytes_len)
        .sum();
    assert!(retained_bytes < 15_000, "{retained_bytes}");
    assert!(harness.snapshots.bytes_since() <= 10_100);
    harness.restart();
    assert!(harness.snapshots.bytes_since() <= 10_100);
    assert_eq!(harness.offset("g"), Some(9_999));
    assert_eq!(harness.heartbeat("g", &fences[0]), Ok(()));
}

#[test]
fn kafka_readers_see_no_stale_copy_and_a_tombstone_for_each_offset() {
    let mut harness = populated_harness();
    harness.settings.snapshot_part_bytes = 1 << 20;
    harness.restart();
    harness.auto_commit = false;
    harness.begin_snapshot();
    harness.send("s0", commit(None, partition(1, 0), 1_000));
    harness.send(
        "s1",
        GroupAction::DeleteOffsets(vec![partition(1, 0)], None),
    );
    harness.send("s2", GroupAction::DeleteGroup);
    harness.commit_all();
    assert!(harness.log_start_offset > 0);

    for start in [0, harness.log_start_offset] {
        let mut latest = BTreeMap::new();
        for stored in harness.log[start..].iter().flatten() {
            if let Some(record) = KafkaRecord::from_stored(stored, 0).unwrap() {
                latest.insert(record.key(|_| Some("t")).unwrap(), record.value);
            }
        }
        let offset = |group: &str, index: u8| {
            let key = [
                b"\0\x01\0\x02",
                group.as_bytes(),
                b"\0\x01t\0\0\0",
                &[index],
            ]
            .concat();
            let value = latest[&key].as_ref()?;
            Some(u64::from_be_bytes(value[2..10].try_into().unwrap()))
        };
        assert_eq!((offset("s0", 0), offset("s0", 1)), (Some(1_000), Some(1)));
        assert_eq!((offset("s1", 0), offset("s1", 1)), (None, Some(1)));
        assert_eq!((offset("s2", 0), offset("s2", 19)), (None, None));
    }
}
