//! Tests of group membership and rebalances.

use super::*;
use crate::metadata::Config;

#[test]
fn single_member_group_lifecycle() {
    let mut harness = Harness::new();
    assert_eq!(harness.state("g"), GroupState::Dead);
    let id = harness.send("g", GroupAction::Join(join("a")));
    let joined = harness.joined(id);
    assert_eq!(joined.leader, "a");
    assert_eq!(joined.protocol, "range");
    assert_eq!(joined.protocol_type, "consumer");
    assert_eq!(joined.members.len(), 1);
    assert_eq!(joined.members[0].metadata, "metadata of a");
    assert_eq!(harness.state("g"), GroupState::CompletingRebalance);
    let fence = fence(&joined, None);
    assert_eq!(harness.heartbeat("g", &fence), Ok(()));
    let id = harness.send(
        "g",
        sync(&fence, vec![("a".to_string(), Bytes::from_static(b"all"))]),
    );
    assert_eq!(harness.assignment(id), "all");
    assert_eq!(harness.state("g"), GroupState::Stable);
    assert_eq!(harness.commit("g", Some(&fence), 7), Ok(()));
    assert_eq!(harness.offset("g"), Some(7));
    let left = harness.call("g", leave("a")).unwrap();
    assert!(matches!(left, GroupResponse::Leave(results) if results == [Ok(())]));
    let description = harness.describe("g");
    assert_eq!(description.state, GroupState::Empty);
    assert!(description.generation > joined.generation);
    assert_eq!(harness.offset("g"), Some(7));
    assert!(harness.call("g", GroupAction::DeleteGroup).is_ok());
    assert_eq!(harness.state("g"), GroupState::Dead);
    assert_eq!(harness.offset("g"), None);
}

#[test]
fn two_members_share_a_generation_and_only_the_leader_sees_both() {
    let mut harness = Harness::new();
    let first = harness.send("g", GroupAction::Join(join("a")));
    let first = harness.joined(first);
    let second = harness.send("g", GroupAction::Join(join("b")));
    assert!(harness.is_waiting(second));
    let old = fence(&first, None);
    assert_eq!(
        harness.heartbeat("g", &old),
        Err(Rejection::RebalanceInProgress)
    );
    let rejoin_id = harness.send("g", GroupAction::Join(rejoin("a")));
    let a = harness.joined(rejoin_id);
    let b = harness.joined(second);
    assert_eq!(a.generation, b.generation);
    assert!(a.generation > first.generation);
    assert_eq!((a.leader.as_str(), b.leader.as_str()), ("a", "a"));
    assert_eq!((a.members.len(), b.members.len()), (2, 0));
    // The follower's sync waits for the leader's.
    let follower = harness.send("g", sync(&fence(&b, None), vec![]));
    assert!(harness.is_waiting(follower));
    let assignments = vec![
        ("a".to_string(), Bytes::from_static(b"1")),
        ("b".to_string(), Bytes::from_static(b"2")),
        ("unknown".to_string(), Bytes::from_static(b"3")),
    ];
    let leader = harness.send("g", sync(&fence(&a, None), assignments));
    assert_eq!(harness.assignment(leader), "1");
    assert_eq!(harness.assignment(follower), "2");
    let description = harness.describe("g");
    assert_eq!(description.members.len(), 2);
    assert_eq!(description.members[1].assignment, "2");
}

#[test]
fn leaving_member_triggers_rebalance() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a", "b", "c"]);
    harness.call("g", leave("b")).unwrap();
    assert_eq!(
        harness.heartbeat("g", &fences[0]),
        Err(Rejection::RebalanceInProgress)
    );
    assert_eq!(
        harness.heartbeat("g", &fences[1]),
        Err(Rejection::UnknownMember)
    );
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    assert!(harness.is_waiting(a));
    let c = harness.send("g", GroupAction::Join(rejoin("c")));
    let joined = [(None, harness.joined(a)), (None, harness.joined(c))];
    assert!(joined[0].1.generation > fences[0].generation);
    harness.sync_all("g", &joined);
}

#[test]
fn expired_member_triggers_rebalance() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a", "b"]);
    harness.advance_ms(6_000);
    assert_eq!(harness.heartbeat("g", &fences[0]), Ok(()));
    harness.advance_ms(6_000);
    assert_eq!(harness.state("g"), GroupState::PreparingRebalance);
    assert_eq!(
        harness.heartbeat("g", &fences[1]),
        Err(Rejection::UnknownMember)
    );
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    let joined = [(None, harness.joined(a))];
    harness.sync_all("g", &joined);
}

#[test]
fn members_that_do_not_rejoin_are_removed() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a", "b", "c"]);
    let d = harness.send("g", GroupAction::Join(join("d")));
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    for _ in 0..5 {
        harness.advance_ms(6_000);
        // These members send heartbeats but do not rejoin.
        for fence in &fences[1..] {
            let result = harness.heartbeat("g", fence);
            assert!(matches!(
                result,
                Err(Rejection::RebalanceInProgress | Rejection::UnknownMember)
            ));
        }
    }
    let a = harness.joined(a);
    let d = harness.joined(d);
    assert_eq!(a.members.len(), 2);
    harness.sync_all("g", &[(None, a), (None, d)]);
    assert_eq!(
        harness.heartbeat("g", &fences[1]),
        Err(Rejection::UnknownMember)
    );
}

#[test]
fn initial_delay_collects_consumers_into_one_generation() {
    let mut harness = Harness::with_settings(Settings {
        initial_rebalance_delay_ms: 100,
        ..Settings::default()
    });
    let a = harness.send("g", GroupAction::Join(join("a")));
    harness.advance_ms(60);
    let b = harness.send("g", GroupAction::Join(join("b")));
    harness.advance_ms(60);
    // The initial delay was extended because another member joined.
    assert!(harness.is_waiting(a) && harness.is_waiting(b));
    harness.advance_ms(100);
    let joined = [(None, harness.joined(a)), (None, harness.joined(b))];
    assert_eq!(joined[0].1.generation, joined[1].1.generation);
    harness.sync_all("g", &joined);
}

#[test]
fn initial_delay_is_capped_by_rebalance_timeout() {
    let mut harness = Harness::with_settings(Settings {
        initial_rebalance_delay_ms: 1_000,
        ..Settings::default()
    });
    let mut waiting = Vec::new();
    for index in 0..10 {
        let short = Join {
            rebalance_timeout_ms: 3_000,
            ..join(&format!("m{index}"))
        };
        waiting.push(harness.send("g", GroupAction::Join(short)));
        harness.advance_ms(400);
    }
    assert!(!harness.is_waiting(waiting[0]));
}

#[test]
fn new_member_must_rejoin_with_assigned_id() {
    let mut harness = Harness::new();
    let required = Join {
        member_id_required: true,
        ..join("a")
    };
    let response = harness
        .call("g", GroupAction::Join(required.clone()))
        .unwrap();
    assert!(
        matches!(response, GroupResponse::Join(JoinOutcome::MemberIdRequired(id)) if id == "a")
    );
    assert_eq!(harness.state("g"), GroupState::Empty);
    let with_id = Join {
        member_id: "a".to_string(),
        ..required
    };
    let id = harness.send("g", GroupAction::Join(with_id));
    assert_eq!(harness.joined(id).member_id, "a");
}

#[test]
fn expired_pending_member_leaves_no_group() {
    let mut harness = Harness::new();
    let required = Join {
        member_id_required: true,
        ..join("a")
    };
    harness
        .call("g", GroupAction::Join(required.clone()))
        .unwrap();
    harness.advance_ms(10_001);
    assert_eq!(harness.state("g"), GroupState::Dead);
    let with_id = Join {
        member_id: "a".to_string(),
        ..required
    };
    let id = harness.send("g", GroupAction::Join(with_id));
    assert_eq!(harness.rejection(id), Rejection::UnknownMember);
    assert!(harness.log.is_empty());
}

#[test]
fn rebalance_waits_for_pending_members() {
    let mut harness = Harness::new();
    harness.stable_group("g", &["a"]);
    let required = Join {
        member_id_required: true,
        ..join("b")
    };
    harness
        .call("g", GroupAction::Join(required.clone()))
        .unwrap();
    // A rejoin by the leader starts a rebalance.
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    assert!(harness.is_waiting(a));
    let with_id = Join {
        member_id: "b".to_string(),
        ..required
    };
    let b = harness.send("g", GroupAction::Join(with_id));
    let joined = [(None, harness.joined(a)), (None, harness.joined(b))];
    harness.sync_all("g", &joined);
}

#[test]
fn unchanged_follower_rejoins_without_rebalance() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a", "b"]);
    let id = harness.send("g", GroupAction::Join(rejoin("b")));
    assert_eq!(harness.joined(id).generation, fences[1].generation);
    assert_eq!(harness.state("g"), GroupState::Stable);
    let changed = with_protocols(rejoin("b"), &["range", "other"]);
    let id = harness.send("g", GroupAction::Join(changed));
    assert!(harness.is_waiting(id));
    assert_eq!(harness.state("g"), GroupState::PreparingRebalance);
}

#[test]
fn most_preferred_common_protocol_is_chosen() {
    let mut harness = Harness::with_settings(Settings {
        initial_rebalance_delay_ms: 100,
        ..Settings::default()
    });
    let joins = [
        with_protocols(join("a"), &["only-a", "sticky", "range"]),
        with_protocols(join("b"), &["sticky", "range"]),
        with_protocols(join("c"), &["range", "sticky"]),
    ];
    let ids = joins.map(|join| harness.send("g", GroupAction::Join(join)));
    let incompatible = harness.send(
        "g",
        GroupAction::Join(with_protocols(join("d"), &["only-a"])),
    );
    assert_eq!(
        harness.rejection(incompatible),
        Rejection::InconsistentGroupProtocol
    );
    let other_type = Join {
        protocol_type: "connect".to_string(),
        ..join("e")
    };
    let other_type = harness.send("g", GroupAction::Join(other_type));
    assert_eq!(
        harness.rejection(other_type),
        Rejection::InconsistentGroupProtocol
    );
    harness.advance_ms(300);
    for id in ids {
        assert_eq!(harness.joined(id).protocol, "sticky");
    }
}

#[test]
fn leader_that_never_syncs_is_removed() {
    let mut harness = Harness::new();
    let a = harness.send("g", GroupAction::Join(join("a")));
    let a = fence(&harness.joined(a), None);
    for _ in 0..6 {
        harness.advance_ms(6_000);
        let _result = harness.heartbeat("g", &a);
    }
    assert_eq!(harness.heartbeat("g", &a), Err(Rejection::UnknownMember));
    assert_eq!(harness.state("g"), GroupState::Empty);
}

#[test]
fn second_join_replaces_pending_join() {
    let mut harness = Harness::new();
    harness.stable_group("g", &["a", "b"]);
    let first = harness.send("g", GroupAction::Join(rejoin("a")));
    let second = harness.send("g", GroupAction::Join(rejoin("a")));
    assert_eq!(harness.rejection(first), Rejection::RebalanceInProgress);
    assert!(harness.is_waiting(second));
}

#[test]
fn canceled_join_gets_no_response_and_member_expires() {
    let mut harness = Harness::new();
    harness.stable_group("g", &["a"]);
    let b = harness.send("g", GroupAction::Join(join("b")));
    harness.coordinator.cancel(b, harness.now);
    for _ in 0..3 {
        harness.advance_ms(5_000);
        let fence = MemberFence {
            generation: harness.describe("g").generation,
            member_id: "a".to_string(),
            instance_id: None,
        };
        let _result = harness.heartbeat("g", &fence);
    }
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    assert_eq!(harness.joined(a).members.len(), 1);
    assert!(harness.is_waiting(b));
    assert_eq!(harness.coordinator.requests_waiting(), 0);
}

#[test]
fn joins_that_exceed_limits_are_rejected() {
    let settings = Settings {
        initial_rebalance_delay_ms: 0,
        ..Settings::default()
    };
    let config = Config {
        members_per_group_max: 2,
        groups_per_core_max: 2,
        ..Config::default()
    };
    let mut harness = Harness::with_config(settings, config);
    let rejected = |harness: &mut Harness, group: &str, join: Join| {
        let id = harness.send(group, GroupAction::Join(join));
        harness.rejection(id)
    };
    let short = Join {
        session_timeout_ms: 1,
        ..join("a")
    };
    assert_eq!(
        rejected(&mut harness, "g", short),
        Rejection::InvalidSessionTimeout
    );
    assert_eq!(
        rejected(&mut harness, "", join("a")),
        Rejection::InvalidGroupId
    );
    let no_protocols = with_protocols(join("a"), &[]);
    assert_eq!(
        rejected(&mut harness, "g", no_protocols),
        Rejection::InconsistentGroupProtocol
    );
    let long = join(&"x".repeat(10_000));
    assert_eq!(rejected(&mut harness, "g", long), Rejection::InvalidRequest);
    let large = Join {
        protocols: vec![("range".to_string(), Bytes::from(vec![0; (1 << 20) + 1]))],
        ..join("a")
    };
    assert_eq!(
        rejected(&mut harness, "g", large),
        Rejection::RecordListTooLarge
    );
    assert_eq!(
        rejected(&mut harness, "g", rejoin("a")),
        Rejection::UnknownMember
    );
    assert_eq!(harness.coordinator.size().0, 0);
    harness.stable_group("g", &["a", "b"]);
    let excess = rejected(&mut harness, "g", join("c")).detail().unwrap();
    assert!(excess.contains("the limit of 2 members"), "{excess}");
    harness.commit("h", None, 1).unwrap();
    assert_eq!(
        rejected(&mut harness, "i", join("c")),
        Rejection::Overloaded
    );
    assert_eq!(harness.commit("i", None, 1), Err(Rejection::Overloaded));
}

#[test]
fn total_group_memory_is_bounded() {
    let mut harness = Harness::with_settings(Settings {
        initial_rebalance_delay_ms: 0,
        bytes_max: 3 << 20,
        ..Settings::default()
    });
    let large = |name: &str| Join {
        protocols: vec![("range".to_string(), Bytes::from(vec![0; 1 << 20]))],
        ..join(name)
    };
    let mut rejected = 0;
    for index in 0..10 {
        let id = harness.send(&format!("g{index}"), GroupAction::Join(large("a")));
        match harness.take_response(id) {
            Ok(_) => {}
            Err(rejection) => {
                assert_eq!(rejection, Rejection::Overloaded);
                rejected += 1;
            }
        }
    }
    assert!(rejected >= 7, "{rejected}");
    assert!(harness.coordinator.size().1 <= 3 << 20);
}

#[test]
fn groups_are_listed_in_order() {
    let mut harness = Harness::new();
    harness.commit("b", None, 1).unwrap();
    harness.stable_group("a", &["m"]);
    let listed = match harness.call("", GroupAction::ListAfter("".into())) {
        Ok(GroupResponse::ListAfter(listed)) => listed,
        other => panic!("{other:?}"),
    };
    let summary: Vec<_> = listed
        .iter()
        .map(|listing| {
            (
                listing.group.as_str(),
                listing.protocol_type.as_str(),
                listing.state,
            )
        })
        .collect();
    assert_eq!(
        summary,
        [
            ("a", "consumer", GroupState::Stable),
            ("b", "", GroupState::Empty)
        ]
    );
}

#[test]
fn non_empty_group_cannot_be_deleted() {
    let mut harness = Harness::new();
    harness.stable_group("g", &["a"]);
    let rejected = harness.call("g", GroupAction::DeleteGroup);
    assert_eq!(rejected.unwrap_err(), Rejection::NonEmptyGroup);
    let rejected = harness.call("g", GroupAction::DeleteOffsets(vec![partition(1, 0)], None));
    assert_eq!(rejected.unwrap_err(), Rejection::NonEmptyGroup);
    let unknown = harness.call("h", GroupAction::DeleteGroup);
    assert_eq!(unknown.unwrap_err(), Rejection::GroupIdNotFound);
}

#[test]
fn deleting_unsubscribed_offsets_requires_current_generation() {
    let mut harness = Harness::new();
    harness.commit("g", None, 5).unwrap();
    let fences = harness.stable_group("g", &["a"]);
    let current = fences[0].generation;
    let mut remove = |generation| {
        let action = GroupAction::DeleteOffsets(vec![partition(1, 0)], Some(generation));
        let removed = harness.call("g", action).map(drop);
        (removed, harness.offset("g"))
    };
    let other = Generation(current.get() + 1);
    assert_eq!(
        remove(other),
        (Err(Rejection::RebalanceInProgress), Some(5))
    );
    assert_eq!(remove(current), (Ok(()), None));
}
