//! Tests of static membership (KIP-345).

use super::*;

fn restart_member(harness: &mut Harness, name: &str, instance: &str) -> RequestId {
    harness.send("g", GroupAction::Join(static_join(name, instance)))
}

fn two_static_members(harness: &mut Harness) -> Vec<MemberFence> {
    harness.stable_group_from("g", vec![static_join("a1", "a"), static_join("b1", "b")])
}

#[test]
fn restarted_static_member_keeps_assignment_without_rebalance() {
    let mut harness = Harness::new();
    let fences = two_static_members(&mut harness);
    let id = restart_member(&mut harness, "b2", "b");
    let joined = harness.joined(id);
    assert_eq!(joined.generation, fences[1].generation);
    assert!(!joined.skip_assignment);
    assert_eq!(harness.state("g"), GroupState::Stable);
    let id = harness.send("g", sync(&fence(&joined, Some("b")), vec![]));
    assert_eq!(harness.assignment(id), "for b1");
    assert_eq!(harness.heartbeat("g", &fences[0]), Ok(()));
}

#[test]
fn restarted_static_leader_skips_assignment() {
    let mut harness = Harness::new();
    two_static_members(&mut harness);
    let id = restart_member(&mut harness, "a2", "a");
    let joined = harness.joined(id);
    assert_eq!(joined.leader, "a2");
    assert!(joined.skip_assignment);
    assert_eq!(joined.members.len(), 2);
}

#[test]
fn restarted_static_member_with_new_protocols_triggers_rebalance() {
    let mut harness = Harness::new();
    let fences = two_static_members(&mut harness);
    let changed = with_protocols(static_join("b2", "b"), &["range", "sticky"]);
    let b = harness.send("g", GroupAction::Join(changed));
    assert_eq!(harness.state("g"), GroupState::PreparingRebalance);
    let a = Join {
        member_id: "a1".to_string(),
        ..static_join("a1", "a")
    };
    let a = harness.send("g", GroupAction::Join(a));
    let a = harness.joined(a);
    let b = harness.joined(b);
    assert!(a.generation > fences[0].generation);
    harness.sync_all(
        "g",
        &[(Some("a".to_string()), a), (Some("b".to_string()), b)],
    );
}

#[test]
fn absent_static_member_stays_until_session_expires() {
    let mut harness = Harness::new();
    let fences = two_static_members(&mut harness);
    harness.advance_ms(9_000);
    assert_eq!(harness.heartbeat("g", &fences[0]), Ok(()));
    assert_eq!(harness.describe("g").members.len(), 2);
    harness.advance_ms(2_000);
    assert_eq!(harness.describe("g").members.len(), 1);
}

#[test]
fn replacement_takes_effect_only_after_commit() {
    let mut harness = Harness::new();
    let fences = two_static_members(&mut harness);
    harness.auto_commit = false;
    let id = restart_member(&mut harness, "a2", "a");
    assert!(harness.is_waiting(id));
    // The old member remains valid until the replacement is committed.
    assert_eq!(harness.heartbeat("g", &fences[0]), Ok(()));
    harness.fail_one(Rejection::PolicyViolation);
    assert_eq!(harness.rejection(id), Rejection::CoordinatorUnavailable);
    assert_eq!(harness.heartbeat("g", &fences[0]), Ok(()));
    let id = restart_member(&mut harness, "a3", "a");
    harness.commit_all();
    assert_eq!(harness.joined(id).member_id, "a3");
    assert_eq!(
        harness.heartbeat("g", &fences[0]),
        Err(Rejection::FencedInstanceId)
    );
    harness.restart();
    assert_eq!(
        harness.heartbeat("g", &fences[0]),
        Err(Rejection::FencedInstanceId)
    );
}

#[test]
fn concurrent_replacements_are_batched_and_all_succeed() {
    let mut harness = Harness::new();
    let names: Vec<String> = (0..20).map(|number| format!("m{number}")).collect();
    let joins = names
        .iter()
        .map(|name| static_join(&format!("{name}-1"), name))
        .collect();
    let fences = harness.stable_group_from("g", joins);
    harness.auto_commit = false;
    let ids: Vec<RequestId> = names
        .iter()
        .map(|name| {
            harness.send(
                "g",
                GroupAction::Join(static_join(&format!("{name}-2"), name)),
            )
        })
        .collect();
    // There are two appends: one for the first replacement and one for all the others.
    assert!(harness.commit_one());
    assert!(harness.commit_one());
    assert!(!harness.commit_one());
    for id in ids {
        assert_eq!(harness.joined(id).generation, fences[0].generation);
    }
    assert_eq!(harness.state("g"), GroupState::Stable);
    let before = harness.describe("g");
    harness.restart();
    assert_eq!(
        member_assignments(&harness.describe("g")),
        member_assignments(&before)
    );
    assert!(
        before
            .members
            .iter()
            .all(|member| member.member_id.ends_with("-2"))
    );
}

#[test]
fn member_replaced_during_rebalance_stays_fenced_after_restart() {
    let mut harness = Harness::new();
    let fences = two_static_members(&mut harness);
    harness.send("g", GroupAction::Join(static_join("c1", "c")));
    assert_eq!(harness.state("g"), GroupState::PreparingRebalance);
    let waiting = restart_member(&mut harness, "b2", "b");
    assert!(harness.is_waiting(waiting));
    harness.restart();
    assert_eq!(
        harness.commit("g", Some(&fences[1]), 40),
        Err(Rejection::FencedInstanceId)
    );
    assert_eq!(harness.commit("g", Some(&fences[0]), 1), Ok(()));
}

#[test]
fn member_replaced_after_expiry_stays_fenced_after_restart() {
    let mut harness = Harness::new();
    let fences = two_static_members(&mut harness);
    harness.advance_ms(6_000);
    harness.heartbeat("g", &fences[1]).unwrap();
    harness.advance_ms(6_000);
    // Member `a1` has expired. A new member takes its instance id, and a restart interrupts the
    // rebalance.
    assert_eq!(
        harness.heartbeat("g", &fences[0]),
        Err(Rejection::UnknownMember)
    );
    let waiting = restart_member(&mut harness, "a2", "a");
    assert!(harness.is_waiting(waiting));
    harness.restart();
    assert_eq!(
        harness.commit("g", Some(&fences[0]), 40),
        Err(Rejection::FencedInstanceId)
    );
    let restarted = Join {
        member_id: "a2".to_string(),
        ..static_join("a2", "a")
    };
    let id = harness.send("g", GroupAction::Join(restarted));
    assert!(
        harness.is_waiting(id),
        "a rejoin by the leader should start a rebalance"
    );
}

#[test]
fn group_with_pending_replacement_cannot_be_deleted() {
    let mut harness = Harness::new();
    harness.stable_group_from("g", vec![static_join("a1", "a")]);
    harness.auto_commit = false;
    harness.advance_ms(10_001);
    assert_eq!(harness.state("g"), GroupState::Empty);
    let waiting = restart_member(&mut harness, "a2", "a");
    let rejected = harness.call("g", GroupAction::DeleteGroup);
    assert_eq!(rejected.unwrap_err(), Rejection::NonEmptyGroup);
    harness.fail_one(Rejection::PolicyViolation);
    harness.commit_all();
    assert_eq!(harness.joined(waiting).member_id, "a2");
}

#[test]
fn latest_replacement_wins() {
    let mut harness = Harness::new();
    two_static_members(&mut harness);
    harness.auto_commit = false;
    let first = restart_member(&mut harness, "a2", "a");
    let second = restart_member(&mut harness, "a3", "a");
    let third = restart_member(&mut harness, "a4", "a");
    assert_eq!(harness.rejection(second), Rejection::FencedInstanceId);
    harness.commit_all();
    let first = harness.joined(first);
    let third = harness.joined(third);
    let first = fence(&first, Some("a"));
    let third = fence(&third, Some("a"));
    assert_eq!(
        harness.heartbeat("g", &first),
        Err(Rejection::FencedInstanceId)
    );
    assert_eq!(harness.heartbeat("g", &third), Ok(()));
}

#[test]
fn leader_cannot_assign_during_replacement() {
    let mut harness = Harness::new();
    two_static_members(&mut harness);
    // Run a rebalance until it waits for the leader's assignment.
    let rejoin = |name: &str, instance: &str| Join {
        member_id: name.to_string(),
        ..static_join(name, instance)
    };
    let a = harness.send("g", GroupAction::Join(rejoin("a1", "a")));
    let b = harness.send("g", GroupAction::Join(rejoin("b1", "b")));
    let a = fence(&harness.joined(a), Some("a"));
    harness.joined(b);
    assert_eq!(harness.state("g"), GroupState::CompletingRebalance);
    harness.auto_commit = false;
    let restarted = restart_member(&mut harness, "b2", "b");
    let rejected = harness.call("g", sync(&a, vec![]));
    assert_eq!(rejected.unwrap_err(), Rejection::RebalanceInProgress);
    harness.commit_all();
    assert_eq!(harness.state("g"), GroupState::PreparingRebalance);
    assert!(harness.is_waiting(restarted));
}

#[test]
fn admin_removes_static_member_by_instance_id() {
    let mut harness = Harness::new();
    two_static_members(&mut harness);
    let leaving = LeavingMember {
        member_id: String::new(),
        instance_id: Some("b".to_string()),
    };
    harness
        .call("g", GroupAction::Leave(vec![leaving]))
        .unwrap();
    assert_eq!(harness.describe("g").members.len(), 1);
}

fn member_assignments(description: &GroupDescription) -> Vec<(&str, &Bytes)> {
    let members = description.members.iter();
    members
        .map(|member| (member.member_id.as_str(), &member.assignment))
        .collect()
}
