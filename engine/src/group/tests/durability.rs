//! Tests that state changes only through committed appends, across append failures, restarts and
//! leader changes.

use super::*;
use crate::metadata::Config;

#[test]
fn failed_commit_leaves_state_unchanged() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.commit("g", Some(&fences[0]), 5).unwrap();
    harness.auto_commit = false;
    for (failure, expected) in [
        (Rejection::NotLeader, Rejection::NotCoordinator),
        (Rejection::StorageError, Rejection::NotCoordinator),
        (
            Rejection::PolicyViolation,
            Rejection::CoordinatorUnavailable,
        ),
        (
            Rejection::RequestTimedOut,
            Rejection::CoordinatorUnavailable,
        ),
    ] {
        let id = harness.send("g", commit(Some(&fences[0]), partition(1, 0), 40));
        assert!(harness.is_waiting(id));
        assert_eq!(harness.offset("g"), Some(5));
        harness.fail_one(failure);
        assert_eq!(harness.rejection(id), expected);
        assert_eq!(harness.offset("g"), Some(5));
    }
    let id = harness.send("g", commit(None, partition(1, 0), 1));
    assert_eq!(harness.rejection(id), Rejection::UnknownMember);
    let id = harness.send("h", commit(None, partition(1, 0), 1));
    harness.fail_one(Rejection::PolicyViolation);
    assert_eq!(harness.rejection(id), Rejection::CoordinatorUnavailable);
    assert_eq!(harness.state("h"), GroupState::Dead);
    assert_eq!(harness.coordinator.size().0, 1);
}

#[test]
fn failed_assignment_can_be_retried() {
    let mut harness = Harness::new();
    let a = harness.send("g", GroupAction::Join(join("a")));
    let joined = harness.joined(a);
    let fence = fence(&joined, None);
    harness.auto_commit = false;
    let id = harness.send(
        "g",
        sync(&fence, vec![("a".to_string(), Bytes::from_static(b"1"))]),
    );
    assert!(harness.is_waiting(id));
    assert_eq!(harness.state("g"), GroupState::CompletingRebalance);
    harness.fail_one(Rejection::PolicyViolation);
    assert_eq!(harness.rejection(id), Rejection::CoordinatorUnavailable);
    assert_eq!(harness.state("g"), GroupState::CompletingRebalance);
    let description = harness.describe("g");
    assert!(description.members[0].assignment.is_empty());
    // After this error, clients rejoin and receive the current generation.
    let retry = harness.send("g", GroupAction::Join(rejoin("a")));
    assert_eq!(harness.joined(retry), joined);
    harness.auto_commit = true;
    let id = harness.send(
        "g",
        sync(&fence, vec![("a".to_string(), Bytes::from_static(b"2"))]),
    );
    assert_eq!(harness.assignment(id), "2");
}

#[test]
fn failed_deletion_keeps_group_and_offsets() {
    let mut harness = Harness::new();
    harness.commit("g", None, 5).unwrap();
    harness.auto_commit = false;
    let id = harness.send("g", GroupAction::DeleteGroup);
    assert_eq!(
        harness.commit("g", None, 6),
        Err(Rejection::CoordinatorUnavailable)
    );
    let join = harness.send("g", GroupAction::Join(join("a")));
    assert_eq!(harness.rejection(join), Rejection::CoordinatorUnavailable);
    harness.fail_one(Rejection::PolicyViolation);
    assert_eq!(harness.rejection(id), Rejection::CoordinatorUnavailable);
    assert_eq!(harness.offset("g"), Some(5));
    let id = harness.send("g", GroupAction::DeleteOffsets(vec![partition(1, 0)], None));
    harness.fail_one(Rejection::PolicyViolation);
    assert_eq!(harness.rejection(id), Rejection::CoordinatorUnavailable);
    assert_eq!(harness.offset("g"), Some(5));
    harness.auto_commit = true;
    assert!(
        harness
            .call("g", GroupAction::DeleteOffsets(vec![partition(1, 0)], None))
            .is_ok()
    );
    assert_eq!(harness.offset("g"), None);
    assert_eq!(harness.coordinator.size().0, 0);
}

#[test]
fn join_waits_for_generation_reservation() {
    let mut harness = Harness::new();
    harness.auto_commit = false;
    let id = harness.send("g", GroupAction::Join(join("a")));
    assert!(harness.is_waiting(id));
    harness.fail_one(Rejection::PolicyViolation);
    assert_eq!(harness.rejection(id), Rejection::CoordinatorUnavailable);
    let id = harness.send("g", GroupAction::Join(rejoin("a")));
    harness.advance_ms(3_000);
    assert!(harness.is_waiting(id));
    harness.commit_all();
    assert_eq!(harness.joined(id).generation, Generation(1));
}

#[test]
fn members_and_assignments_survive_a_restart() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a", "b"]);
    harness.commit("g", Some(&fences[1]), 5).unwrap();
    let before = harness.describe("g");
    harness.restart();
    let after = harness.describe("g");
    assert_eq!(format!("{before:?}"), format!("{after:?}"));
    // Members get a full session timeout after the restart.
    harness.advance_ms(9_999);
    assert_eq!(harness.heartbeat("g", &fences[0]), Ok(()));
    assert_eq!(harness.commit("g", Some(&fences[1]), 6), Ok(()));
    assert_eq!(harness.offset("g"), Some(6));
    let id = harness.send("g", sync(&fences[1], vec![]));
    assert_eq!(harness.assignment(id), "for b");
    harness.advance_ms(10_001);
    assert_eq!(harness.state("g"), GroupState::Empty);
}

#[test]
fn generations_increase_across_restarts() {
    let mut harness = Harness::new();
    let mut newest = Generation::ZERO;
    for round in 0..200 {
        let id = harness.send("g", GroupAction::Join(join(&format!("m{round}"))));
        let joined = harness.joined(id);
        assert!(joined.generation > newest, "round {round}");
        newest = joined.generation;
        match round % 3 {
            0 => drop(harness.sync_all("g", &[(None, joined.clone())])),
            1 => drop(harness.call("g", leave(&joined.member_id))),
            _ => {}
        }
        if round % 5 == 0 {
            harness.restart();
        }
        harness.advance_ms(60_000);
        assert_eq!(harness.state("g"), GroupState::Empty);
        assert!(harness.describe("g").generation >= newest || round % 3 == 2 || round % 5 == 0);
    }
}

#[test]
fn commit_to_empty_group_also_persists_empty_state() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.auto_commit = false;
    // The member expires, and the append that records it fails.
    harness.advance_ms(10_001);
    assert_eq!(harness.state("g"), GroupState::Empty);
    harness.fail_one(Rejection::PolicyViolation);
    let id = harness.send("g", commit(None, partition(1, 0), 100));
    assert_eq!(harness.pending_appends.len(), 1);
    harness.commit_one();
    assert!(harness.take_response(id).is_ok());
    harness.restart();
    assert_eq!(
        harness.commit("g", Some(&fences[0]), 40),
        Err(Rejection::UnknownMember)
    );
    assert_eq!(harness.offset("g"), Some(100));
}

#[test]
fn failed_empty_group_record_is_retried() {
    let mut harness = Harness::new();
    harness.stable_group("g", &["a"]);
    harness.auto_commit = false;
    harness.advance_ms(10_001);
    for _ in 0..3 {
        assert_eq!(harness.pending_appends.len(), 1);
        harness.fail_one(Rejection::PolicyViolation);
        assert_eq!(harness.pending_appends.len(), 0);
        harness.advance_ms(1_001);
    }
    harness.commit_all();
    harness.advance_ms(5_000);
    assert_eq!(harness.pending_appends.len(), 0);
    harness.restart();
    assert_eq!(harness.state("g"), GroupState::Empty);
}

#[test]
fn resigned_coordinator_rejects_requests() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.auto_commit = false;
    let commit = harness.send("g", commit(Some(&fences[0]), partition(1, 0), 9));
    let join = harness.send("g", GroupAction::Join(join("b")));
    let mut out = Vec::new();
    harness.coordinator.resign(&mut out);
    harness.apply_effects(out);
    assert_eq!(harness.rejection(commit), Rejection::NotCoordinator);
    assert_eq!(harness.rejection(join), Rejection::NotCoordinator);
    // The append completes after the resignation and produces no response.
    harness.commit_all();
    harness.tick();
    assert!(harness.responses.is_empty());
    assert_eq!(harness.coordinator.next_wake(), None);
    assert_eq!(
        harness.heartbeat("g", &fences[0]),
        Err(Rejection::NotCoordinator)
    );
}

#[test]
fn coordinator_rejects_requests_while_loading() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.commit("g", Some(&fences[0]), 5).unwrap();
    harness.coordinator = Coordinator::new(harness.settings.clone(), harness.config, harness.now);
    let rejected = harness.call("g", GroupAction::DescribeGroup);
    assert_eq!(rejected.unwrap_err(), Rejection::CoordinatorLoading);
    harness.replay();
    assert_eq!(
        harness.commit("g", Some(&fences[0]), 6),
        Err(Rejection::CoordinatorLoading)
    );
    harness.load();
    assert_eq!(harness.offset("g"), Some(5));
    assert_eq!(harness.commit("g", Some(&fences[0]), 6), Ok(()));
}

#[test]
fn in_flight_appends_are_bounded() {
    let mut harness = Harness::with_settings(Settings {
        appends_waiting_max: 3,
        ..Settings::default()
    });
    harness.auto_commit = false;
    let ids: Vec<RequestId> = (0..5)
        .map(|index| harness.send("g", commit(None, partition(1, index), 1)))
        .collect();
    assert!(harness.is_waiting(ids[2]));
    assert_eq!(harness.rejection(ids[3]), Rejection::CoordinatorUnavailable);
    harness.commit_all();
    assert!(harness.take_response(ids[0]).is_ok());
    assert_eq!(harness.offsets("g").len(), 3);
}

#[test]
fn commit_validates_each_offset_separately() {
    let mut harness = Harness::with_config(
        Settings::default(),
        Config {
            offsets_per_group_max: 2,
            ..Config::default()
        },
    );
    let offset = |index: u32, metadata: String| OffsetToCommit {
        partition: partition(1, index),
        offset: Offset(1).into(),
        leader_epoch: None,
        metadata,
    };
    let offsets = vec![
        offset(0, "x".repeat(4_097)),
        offset(1, "x".repeat(4_096)),
        offset(2, String::new()),
        offset(3, String::new()),
    ];
    let commit = Commit {
        fence: None,
        offsets,
        is_reset: false,
    };
    let results = match harness.call("g", GroupAction::Commit(commit)) {
        Ok(GroupResponse::Commit(results)) => results,
        other => panic!("{other:?}"),
    };
    let results: Vec<_> = results.into_iter().map(|(_, result)| result).collect();
    assert_eq!(
        results,
        [
            Err(Rejection::OffsetMetadataTooLarge),
            Ok(()),
            Ok(()),
            Err(Rejection::Overloaded)
        ]
    );
    assert_eq!(
        harness.offsets("g"),
        [(partition(1, 1), 1), (partition(1, 2), 1)]
    );
}

#[test]
fn topic_deletion_removes_its_offsets() {
    let mut harness = Harness::new();
    for group in ["g", "h"] {
        for topic in [1, 2] {
            harness
                .call(group, commit(None, partition(topic, 0), 5))
                .unwrap();
        }
    }
    harness.auto_commit = false;
    let before = harness.send("g", commit(None, partition(1, 7), 5));
    let mut out = Vec::new();
    harness
        .coordinator
        .purge_topic(topic_id(1), harness.now, &mut out);
    harness.apply_effects(out);
    assert_eq!(
        harness.commit("g", None, 9),
        Err(Rejection::UnknownTopicOrPartition)
    );
    harness.commit_one();
    assert!(harness.take_response(before).is_ok());
    harness.fail_one(Rejection::PolicyViolation);
    harness.auto_commit = true;
    harness.advance_ms(1_001);
    for _ in 0..2 {
        for group in ["g", "h"] {
            assert_eq!(harness.offsets(group), [(partition(2, 0), 5)]);
        }
        harness.restart();
    }
    assert_eq!(
        harness.coordinator.topics().into_iter().collect::<Vec<_>>(),
        [topic_id(2)]
    );
}

#[test]
fn offset_fetch_for_unknown_group_returns_empty_list() {
    let mut harness = Harness::new();
    assert_eq!(harness.offsets("never seen"), []);
    assert_eq!(harness.coordinator.size().0, 0);
}
