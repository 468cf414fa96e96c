//! Tests that stale members cannot commit offsets (`docs/replication.md`, invariant 4).

use super::*;

/// Sends a commit, heartbeat, sync and offset fetch as the given member, and returns their results.
fn send_fenced_requests(harness: &mut Harness, fence: &MemberFence) -> [Result<(), Rejection>; 4] {
    [
        harness.commit("g", Some(fence), 40),
        harness.heartbeat("g", fence),
        harness.call("g", sync(fence, vec![])).map(drop),
        harness
            .call(
                "g",
                GroupAction::FetchOffsets(OffsetFetch {
                    fence: Some(fence.clone()),
                    partitions: None,
                    requires_stable: false,
                }),
            )
            .map(drop),
    ]
}

#[test]
fn expired_member_cannot_commit() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a", "b"]);
    harness.advance_ms(6_000);
    harness.heartbeat("g", &fences[1]).unwrap();
    // Member `a` pauses past its session timeout, and no timer runs in the meantime.
    harness.advance_clock_ms(6_000);
    assert_eq!(
        harness.commit("g", Some(&fences[0]), 40),
        Err(Rejection::UnknownMember)
    );
    let b = harness.send("g", GroupAction::Join(rejoin("b")));
    let joined = [(None, harness.joined(b))];
    let b = harness.sync_all("g", &joined);
    assert_eq!(harness.commit("g", Some(&b[0]), 100), Ok(()));
    assert_eq!(
        send_fenced_requests(&mut harness, &fences[0]),
        [Err(Rejection::UnknownMember); 4]
    );
    let mut guessed = fences[0].clone();
    guessed.generation = b[0].generation;
    assert_eq!(
        send_fenced_requests(&mut harness, &guessed),
        [Err(Rejection::UnknownMember); 4]
    );
    assert_eq!(harness.offset("g"), Some(100));
}

#[test]
fn older_generation_cannot_commit() {
    let mut harness = Harness::new();
    let old = harness.stable_group("g", &["a"]);
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    let joined = [(None, harness.joined(a))];
    let new = harness.sync_all("g", &joined);
    assert_eq!(harness.commit("g", Some(&new[0]), 100), Ok(()));
    assert_eq!(
        send_fenced_requests(&mut harness, &old[0]),
        [Err(Rejection::stale_generation(
            old[0].generation,
            new[0].generation
        )); 4]
    );
    let mut newer = new[0].clone();
    newer.generation = Generation(newer.generation.0 + 1);
    assert_eq!(
        send_fenced_requests(&mut harness, &newer),
        [Err(Rejection::stale_generation(
            newer.generation,
            new[0].generation
        )); 4]
    );
    assert_eq!(harness.offset("g"), Some(100));
}

#[test]
fn non_member_cannot_commit_to_non_empty_group() {
    let mut harness = Harness::new();
    harness.commit("g", None, 5).unwrap();
    let fences = harness.stable_group("g", &["a"]);
    assert_eq!(harness.commit("g", None, 40), Err(Rejection::UnknownMember));
    harness.send("g", GroupAction::Join(join("b")));
    assert_eq!(harness.state("g"), GroupState::PreparingRebalance);
    assert_eq!(harness.commit("g", None, 40), Err(Rejection::UnknownMember));
    harness.send("g", GroupAction::Join(rejoin("a")));
    assert_eq!(harness.state("g"), GroupState::CompletingRebalance);
    assert_eq!(harness.commit("g", None, 40), Err(Rejection::UnknownMember));
    assert_eq!(harness.offset("g"), Some(5));
    harness.call("g", leave("a")).unwrap();
    harness.call("g", leave("b")).unwrap();
    assert_eq!(harness.commit("g", None, 6), Ok(()));
    assert_eq!(
        harness.commit("g", Some(&fences[0]), 40),
        Err(Rejection::UnknownMember)
    );
    assert_eq!(harness.offset("g"), Some(6));
}

#[test]
fn member_commit_to_unknown_group_is_rejected() {
    let mut harness = Harness::new();
    let fence = MemberFence {
        generation: Generation(1),
        member_id: "a".to_string(),
        instance_id: None,
    };
    assert_eq!(
        harness.commit("g", Some(&fence), 1),
        Err(Rejection::IllegalGeneration(None))
    );
    assert_eq!(
        harness.heartbeat("g", &fence),
        Err(Rejection::UnknownMember)
    );
    assert_eq!(harness.coordinator.size().0, 0);
}

#[test]
fn commit_is_rejected_while_completing_rebalance() {
    let mut harness = Harness::new();
    let a = harness.send("g", GroupAction::Join(join("a")));
    let a = fence(&harness.joined(a), None);
    assert_eq!(harness.state("g"), GroupState::CompletingRebalance);
    assert_eq!(
        harness.commit("g", Some(&a), 1),
        Err(Rejection::RebalanceInProgress)
    );
}

#[test]
fn member_can_commit_while_preparing_rebalance() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    let b = harness.send("g", GroupAction::Join(join("b")));
    assert_eq!(harness.state("g"), GroupState::PreparingRebalance);
    assert_eq!(harness.commit("g", Some(&fences[0]), 9), Ok(()));
    // The new member does not belong to this generation, even if it guesses the number.
    let guessed = MemberFence {
        member_id: "b".to_string(),
        ..fences[0].clone()
    };
    assert_eq!(
        harness.commit("g", Some(&guessed), 40),
        Err(Rejection::stale_generation(
            guessed.generation,
            fences[0].generation
        ))
    );
    assert!(harness.is_waiting(b));
    assert_eq!(harness.offset("g"), Some(9));
}

#[test]
fn replaced_static_member_is_fenced_in_every_request() {
    let mut harness = Harness::new();
    let fences =
        harness.stable_group_from("g", vec![static_join("a1", "a"), static_join("b1", "b")]);
    let restarted = harness.send("g", GroupAction::Join(static_join("a2", "a")));
    let joined = harness.joined(restarted);
    let new = fence(&joined, Some("a"));
    assert_eq!(harness.commit("g", Some(&new), 100), Ok(()));
    assert_eq!(
        send_fenced_requests(&mut harness, &fences[0]),
        [Err(Rejection::FencedInstanceId); 4]
    );
    let mut no_instance = fences[0].clone();
    no_instance.instance_id = None;
    assert_eq!(
        send_fenced_requests(&mut harness, &no_instance),
        [Err(Rejection::UnknownMember); 4]
    );
    let mut unknown_instance = fences[0].clone();
    unknown_instance.instance_id = Some("c".to_string());
    assert_eq!(
        send_fenced_requests(&mut harness, &unknown_instance),
        [Err(Rejection::UnknownMember); 4]
    );
    let mut wrong_instance = fences[1].clone();
    wrong_instance.instance_id = Some("a".to_string());
    assert_eq!(
        send_fenced_requests(&mut harness, &wrong_instance),
        [Err(Rejection::FencedInstanceId); 4]
    );
    let rejoin = Join {
        member_id: "a1".to_string(),
        ..static_join("a1", "a")
    };
    let id = harness.send("g", GroupAction::Join(rejoin));
    assert_eq!(harness.rejection(id), Rejection::FencedInstanceId);
    let leaving = LeavingMember {
        member_id: "a1".to_string(),
        instance_id: Some("a".to_string()),
    };
    let left = harness
        .call("g", GroupAction::Leave(vec![leaving]))
        .unwrap();
    assert!(
        matches!(left, GroupResponse::Leave(results) if results == [Err(Rejection::FencedInstanceId)])
    );
    assert_eq!(harness.offset("g"), Some(100));
}

#[test]
fn old_generation_stays_fenced_after_restart() {
    let mut harness = Harness::new();
    let old = harness.stable_group("g", &["a", "b"]);
    // The members receive a new generation, which the restart then discards.
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    let b = harness.send("g", GroupAction::Join(rejoin("b")));
    assert!(!harness.is_waiting(b));
    let lost = fence(&harness.joined(a), None);
    assert!(lost.generation > old[0].generation);
    harness.restart();
    assert_eq!(
        harness.heartbeat("g", &lost),
        Err(Rejection::stale_generation(
            lost.generation,
            old[0].generation
        ))
    );
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    let b = harness.send("g", GroupAction::Join(rejoin("b")));
    let joined = [(None, harness.joined(a)), (None, harness.joined(b))];
    assert!(joined[0].1.generation > lost.generation);
    harness.sync_all("g", &joined);
    assert_eq!(
        harness.commit("g", Some(&lost), 40),
        Err(Rejection::stale_generation(
            lost.generation,
            joined[0].1.generation
        ))
    );
    assert_eq!(
        harness.commit("g", Some(&old[0]), 40),
        Err(Rejection::stale_generation(
            old[0].generation,
            joined[0].1.generation
        ))
    );
    assert_eq!(harness.offset("g"), None);
}

#[test]
fn in_flight_commit_succeeds_after_generation_change() {
    let mut harness = Harness::new();
    let fences = harness.stable_group("g", &["a"]);
    harness.auto_commit = false;
    let commit = harness.send("g", commit(Some(&fences[0]), partition(1, 0), 9));
    harness.send("g", GroupAction::Join(join("b")));
    let a = harness.send("g", GroupAction::Join(rejoin("a")));
    assert!(!harness.is_waiting(a));
    assert_eq!(harness.offset("g"), None);
    harness.commit_all();
    assert!(harness.take_response(commit).is_ok());
    assert_eq!(harness.offset("g"), Some(9));
}

#[test]
fn wall_clock_step_does_not_affect_sessions() {
    for step_ms in [-3_600_000_i64, 3_600_000, 365 * 86_400_000] {
        let mut harness = Harness::new();
        let fences = harness.stable_group("g", &["a"]);
        harness.now.wall.0 = harness.now.wall.0.saturating_add_signed(step_ms);
        harness.advance_ms(9_000);
        assert_eq!(harness.heartbeat("g", &fences[0]), Ok(()));
        harness.now.wall.0 = harness.now.wall.0.saturating_add_signed(-step_ms);
        harness.advance_ms(9_999);
        assert_eq!(harness.commit("g", Some(&fences[0]), 1), Ok(()));
        harness.now.wall.0 = harness.now.wall.0.saturating_add_signed(step_ms);
        harness.advance_ms(10_000);
        assert_eq!(
            harness.commit("g", Some(&fences[0]), 2),
            Err(Rejection::UnknownMember)
        );
    }
}
