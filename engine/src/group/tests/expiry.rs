//! Tests of offset and group retention.

use super::*;

const DAY_MS: u64 = 86_400_000;

#[test]
fn offsets_of_empty_group_expire_after_retention() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.commit("g", Some(&fences[0]), 5).unwrap();
    harness.call("g", leave("a")).unwrap();
    harness.advance_ms(7 * DAY_MS - 1_000);
    assert_eq!(harness.offset("g"), Some(5));
    harness.advance_ms(3_600_000);
    assert_eq!(harness.state("g"), GroupState::Dead);
    harness.restart();
    assert_eq!(harness.state("g"), GroupState::Dead);
}

#[test]
fn offsets_do_not_expire_while_group_has_members() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.commit("g", Some(&fences[0]), 5).unwrap();
    for _ in 0..(8 * DAY_MS / 9_000_000) {
        for _ in 0..1_000 {
            harness.advance_clock_ms(9_000);
            harness.heartbeat("g", &fences[0]).unwrap();
        }
        harness.tick();
    }
    assert_eq!(harness.offset("g"), Some(5));
    // Start a rebalance when the offsets are already older than the retention period.
    harness.send("g", GroupAction::Join(join("b")));
    assert_eq!(harness.state("g"), GroupState::PreparingRebalance);
    harness.advance_ms(9_000);
    assert_eq!(harness.offset("g"), Some(5));
}

#[test]
fn retention_period_continues_across_restarts() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.commit("g", Some(&fences[0]), 5).unwrap();
    harness.call("g", leave("a")).unwrap();
    for _ in 0..6 {
        harness.advance_ms(DAY_MS);
        harness.restart();
        assert_eq!(harness.offset("g"), Some(5));
    }
    harness.advance_ms(DAY_MS + 3_600_000);
    assert_eq!(harness.offset("g"), None);
}

#[test]
fn standalone_offsets_expire_by_commit_time() {
    let mut harness = Harness::new();
    harness.call("g", commit(None, partition(1, 0), 5)).unwrap();
    harness.advance_ms(4 * DAY_MS);
    harness.call("g", commit(None, partition(1, 1), 6)).unwrap();
    harness.advance_ms(4 * DAY_MS);
    assert_eq!(harness.offsets("g"), [(partition(1, 1), 6)]);
    harness.advance_ms(4 * DAY_MS);
    assert_eq!(harness.coordinator.size().0, 0);
    harness.restart();
    assert_eq!(harness.coordinator.size().0, 0);
}

#[test]
fn commit_to_empty_group_restarts_offset_retention() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.commit("g", Some(&fences[0]), 5).unwrap();
    harness.call("g", leave("a")).unwrap();
    harness.advance_ms(4 * DAY_MS);
    harness.commit("g", None, 6).unwrap();
    harness.advance_ms(4 * DAY_MS);
    assert_eq!(harness.offset("g"), Some(6));
}

#[test]
fn wall_clock_step_does_not_expire_offsets() {
    for jump_ms in [365 * DAY_MS as i64, -365 * DAY_MS as i64] {
        let mut harness = Harness::new();
        harness.commit("g", None, 5).unwrap();
        harness.now.wall.0 = harness.now.wall.0.saturating_add_signed(jump_ms);
        harness.advance_ms(DAY_MS);
        harness.call("g", commit(None, partition(1, 1), 5)).unwrap();
        harness.now.wall.0 = harness.now.wall.0.saturating_add_signed(-jump_ms);
        harness.advance_ms(DAY_MS);
        assert_eq!(harness.offsets("g").len(), 2);
    }
}

#[test]
fn failed_expiry_is_retried() {
    let mut harness = Harness::new();
    harness.commit("g", None, 5).unwrap();
    harness.auto_commit = false;
    harness.advance_ms(7 * DAY_MS + 3_600_000);
    assert_eq!(harness.pending_appends.len(), 1);
    harness.fail_one(Rejection::PolicyViolation);
    assert_eq!(harness.offset("g"), Some(5));
    harness.auto_commit = true;
    harness.advance_ms(3_600_000);
    assert_eq!(harness.offset("g"), None);
}

#[test]
fn empty_group_without_offsets_expires_sooner() {
    let mut harness = Harness::new();
    harness.stable_group("g", &["a"]);
    harness.call("g", leave("a")).unwrap();
    harness.advance_ms(599_000);
    assert_eq!(harness.state("g"), GroupState::Empty);
    harness.advance_ms(10_000);
    assert_eq!(harness.state("g"), GroupState::Dead);
}
