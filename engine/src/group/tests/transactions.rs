//! Tests of offsets that are committed in transactions.

use alloc::boxed::Box;

use proptest::prelude::*;

use super::*;
use crate::group::request::TransactionalCommit;
use crate::ids::{Producer, ProducerEpoch, ProducerId, TransactionSerial};
use crate::metadata::Config;
use crate::producer::{Marker, Outcome, Protocol, TransactionRef};

/// A producer id and a serial.
type Transaction = (u64, u64);

fn producer(id: u64) -> Producer {
    Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(0),
    }
}

fn in_transaction((id, serial): Transaction, action: GroupAction) -> GroupAction {
    let GroupAction::Commit(commit) = action else {
        panic!("{action:?}")
    };
    GroupAction::CommitInTransaction(Box::new(TransactionalCommit {
        transaction: TransactionRef {
            id: format!("transaction-{id}"),
            protocol: Protocol::V2,
        },
        producer: producer(id),
        commit,
        serial: Some(TransactionSerial(serial)),
    }))
}

fn marker((id, serial): Transaction, outcome: Outcome) -> GroupAction {
    GroupAction::EndTransaction(Marker {
        producer: producer(id),
        serial: Some(TransactionSerial(serial)),
        outcome,
    })
}

impl Harness {
    /// Commits `offset` for partition 0 of topic 1 in the group `g`.
    pub(super) fn commit_pending(
        &mut self,
        transaction: Transaction,
        fence: Option<&MemberFence>,
        offset: u64,
    ) -> Result<(), Rejection> {
        match self.call(
            "g",
            in_transaction(transaction, commit(fence, partition(1, 0), offset)),
        )? {
            GroupResponse::Commit(results) => results[0].1,
            other => panic!("{other:?}"),
        }
    }

    fn end(&mut self, transaction: Transaction, outcome: Outcome) {
        let response = self.call("g", marker(transaction, outcome));
        assert!(
            matches!(response, Ok(GroupResponse::EndTransaction(()))),
            "{response:?}"
        );
    }

    fn stable_offset(&mut self, index: u32) -> Result<Option<u64>, Rejection> {
        let fetch = OffsetFetch {
            fence: None,
            partitions: Some(vec![partition(1, index)]),
            requires_stable: true,
        };
        match self.call("g", GroupAction::FetchOffsets(fetch))? {
            GroupResponse::FetchOffsets(offsets) => Ok(offsets
                .first()
                .map(|stored| stored.offset.0.cast_unsigned())),
            other => panic!("{other:?}"),
        }
    }
}

const UNSTABLE: Result<Option<u64>, Rejection> = Err(Rejection::UnstableOffsetCommit);

#[test]
fn offsets_take_effect_with_the_marker_of_their_transaction() {
    for (outcome, expected) in [(Outcome::Commit, Some(5)), (Outcome::Abort, None)] {
        let mut harness = Harness::new();
        harness.commit_pending((1, 2), None, 5).unwrap();
        harness.begin_snapshot();
        harness.advance_ms(30 * 86_400_000);
        harness.restart();
        harness.end((1, 1), Outcome::Commit);
        harness.end((2, 2), Outcome::Commit);
        assert_eq!(
            harness.commit_pending((1, 1), None, 4),
            Err(Rejection::InvalidTxnState)
        );
        assert_eq!(
            (harness.offset("g"), harness.stable_offset(0)),
            (None, UNSTABLE)
        );
        assert_eq!(harness.stable_offset(1), Ok(None));
        harness.end((1, 2), outcome);
        assert_eq!(harness.stable_offset(0), Ok(expected));
        harness.restart();
        assert_eq!(harness.stable_offset(0), Ok(expected));
        assert_eq!(
            harness.coordinator.size().0,
            usize::from(expected.is_some())
        );
    }
}

#[test]
fn offsets_are_unstable_while_their_appends_are_in_flight() {
    let mut harness = Harness::new();
    harness.auto_commit = false;
    harness.send(
        "g",
        in_transaction((1, 1), commit(None, partition(1, 0), 5)),
    );
    assert_eq!(harness.stable_offset(0), UNSTABLE);
    assert!(
        harness
            .call("g", marker((1, 1), Outcome::Abort))
            .unwrap_err()
            .is_retriable()
    );
    harness.commit_all();
    harness.send("g", marker((1, 1), Outcome::Commit));
    assert_eq!(harness.stable_offset(0), UNSTABLE);
    harness.fail_one(Rejection::NotEnoughReplicas(None));
    assert_eq!(harness.stable_offset(0), UNSTABLE);
    harness.auto_commit = true;
    harness.end((1, 1), Outcome::Commit);
    assert_eq!(harness.stable_offset(0), Ok(Some(5)));
}

#[test]
fn marker_without_offsets_waits_for_an_append_and_ignores_limits() {
    let settings = Settings {
        bytes_max: 0,
        ..Settings::default()
    };
    let config = Config {
        groups_per_core_max: 0,
        ..Config::default()
    };
    let mut harness = Harness::with_config(settings, config);
    harness.auto_commit = false;
    for group in ["g", "", &"g".repeat(2_000)] {
        let id = harness.send(group, marker((1, 1), Outcome::Commit));
        assert!(harness.is_waiting(id));
        harness.commit_all();
        harness.take_response(id).unwrap();
    }
    harness.restart();
    assert_eq!(harness.coordinator.size(), (0, 0));
}

#[test]
fn members_are_fenced_as_in_kafka() {
    let mut harness = Harness::new();
    let unknown = MemberFence {
        generation: Generation(1),
        member_id: "z".into(),
        instance_id: None,
    };
    let is_illegal = |result| matches!(result, Err(Rejection::IllegalGeneration(_)));
    assert!(is_illegal(harness.commit_pending(
        (1, 1),
        Some(&unknown),
        1
    )));
    let fence = harness
        .stable_group_from("g", vec![static_join("a", "one")])
        .remove(0);
    assert_eq!(
        harness.commit_pending((1, 1), Some(&unknown), 1),
        Err(Rejection::UnknownMember)
    );
    let replaced = MemberFence {
        member_id: "z".into(),
        ..fence.clone()
    };
    assert_eq!(
        harness.commit_pending((1, 1), Some(&replaced), 1),
        Err(Rejection::FencedInstanceId)
    );
    let stale = MemberFence {
        generation: Generation(fence.generation.0 - 1),
        ..fence.clone()
    };
    assert!(is_illegal(harness.commit_pending((1, 1), Some(&stale), 1)));
    assert_eq!(harness.stable_offset(0), Ok(None));
    harness.commit_pending((1, 1), Some(&fence), 1).unwrap();
    harness.commit_pending((1, 1), None, 2).unwrap();
}

#[test]
fn member_id_without_a_generation_commits_only_while_the_group_is_empty() {
    let standalone = |member_id: &str| MemberFence {
        generation: Generation::NONE,
        member_id: member_id.into(),
        instance_id: None,
    };
    let stranger = standalone("z");
    let mut harness = Harness::new();
    // The group does not exist at first, and is empty afterward.
    for serial in [1, 2] {
        harness
            .commit_pending((1, serial), Some(&stranger), serial)
            .unwrap();
        harness.end((1, serial), Outcome::Commit);
        assert_eq!(harness.offset("g"), Some(serial));
    }
    let mut harness = Harness::new();
    for offset in [1, 2] {
        harness.commit("g", Some(&stranger), offset).unwrap();
        assert_eq!(harness.offset("g"), Some(offset));
    }

    let member = harness
        .stable_group_from("g", vec![static_join("a", "one")])
        .remove(0);
    for fence in [stranger, standalone(&member.member_id)] {
        assert!(harness.commit("g", Some(&fence), 3).is_err());
        assert!(harness.commit_pending((1, 1), Some(&fence), 3).is_err());
    }
    assert_eq!(harness.stable_offset(0), Ok(Some(2)));
}

#[test]
fn pending_offsets_are_bounded_so_that_the_marker_fits() {
    let mut harness = Harness::with_settings(Settings {
        append_bytes_max: 4_000,
        ..Settings::default()
    });
    for index in 0..100 {
        let action = in_transaction((1, 1), commit(None, partition(1, index), 1));
        harness.call("g", action).unwrap();
    }
    assert_eq!(
        harness.commit_pending((2, 1), None, 1),
        Err(Rejection::Overloaded)
    );
    assert!(harness.coordinator.load().bytes > 2_000);
    harness.end((1, 1), Outcome::Commit);
    assert_eq!(harness.offsets("g").len(), 15);
    harness.commit_pending((2, 1), None, 1).unwrap();
}

#[derive(Clone, Debug)]
enum Step {
    Pending(u64, u32),
    End(u64, bool),
    Commit(u32),
    DeleteOffset(u32),
    DeleteGroup,
    Purge,
    Snapshot,
    CompleteAppend(bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..3_u64, 0..3_u32).prop_map(|(id, index)| Step::Pending(id, index)),
        4 => (0..3_u64, any::<bool>()).prop_map(|(id, commits)| Step::End(id, commits)),
        2 => (0..3_u32).prop_map(Step::Commit),
        1 => (0..3_u32).prop_map(Step::DeleteOffset),
        1 => prop_oneof![Just(Step::DeleteGroup), Just(Step::Purge)],
        1 => Just(Step::Snapshot),
        12 => prop::bool::weighted(0.9).prop_map(Step::CompleteAppend),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// The model is Kafka's rule: a partition has the offset of the latest request whose transaction has committed.
    /// The offset of each request is its index.
    #[test]
    fn latest_committed_request_wins(steps in prop::collection::vec(step(), 1..80)) {
        let mut harness = Harness::with_settings(Settings { snapshot_part_bytes: 1, ..Settings::default() });
        harness.auto_commit = false;
        let mut requests = Vec::new();
        for (step, offset) in steps.iter().zip(0..) {
            let action = match *step {
                Step::Pending(id, index) => in_transaction((id, 1), commit(None, partition(1, index), offset)),
                Step::End(id, true) => marker((id, 1), Outcome::Commit),
                Step::End(id, false) => marker((id, 1), Outcome::Abort),
                Step::Commit(index) => commit(None, partition(1, index), offset),
                Step::DeleteOffset(index) => GroupAction::DeleteOffsets(vec![partition(1, index)], None),
                Step::DeleteGroup => GroupAction::DeleteGroup,
                Step::Purge => {
                    harness.commit_all();
                    let mut out = Vec::new();
                    harness.coordinator.purge_topic(topic_id(1), harness.now, &mut out);
                    harness.apply_effects(out);
                    harness.commit_all();
                    requests.push((None, step, offset));
                    continue;
                }
                Step::Snapshot => { harness.begin_snapshot(); continue }
                Step::CompleteAppend(true) => { harness.commit_one(); continue }
                Step::CompleteAppend(false) => { harness.fail_one(Rejection::NotEnoughReplicas(None)); continue }
            };
            requests.push((Some(harness.send("g", action)), step, offset));
        }
        harness.commit_all();

        let mut committed = BTreeMap::<u32, u64>::new();
        let mut pending = BTreeMap::new();
        for (id, step, offset) in requests {
            match *step {
                _ if id.is_some_and(|id| harness.take_response(id).is_err()) => {}
                Step::Pending(id, index) => _ = pending.insert((id, index), offset),
                Step::End(id, commits) => {
                    for ((_, index), offset) in pending.extract_if(.., |key, _| key.0 == id) {
                        if commits {
                            let latest = committed.entry(index).or_default();
                            *latest = offset.max(*latest);
                        }
                    }
                }
                Step::Commit(index) => _ = committed.insert(index, offset),
                Step::DeleteOffset(index) => {
                    committed.remove(&index);
                    pending.retain(|key, _| key.1 != index);
                }
                _ => (committed, pending) = Default::default(),
            }
        }
        for _ in 0..2 {
            for index in 0..3 {
                let expected = committed.get(&index).copied();
                let is_open = pending.iter().any(|(key, offset)| key.1 == index && Some(*offset) > expected);
                prop_assert_eq!(harness.stable_offset(index), if is_open { UNSTABLE } else { Ok(expected) });
            }
            let expected = Vec::from_iter(committed.iter().map(|(index, offset)| (partition(1, *index), *offset)));
            prop_assert_eq!(harness.offsets("g"), expected);
            prop_assert!(harness.coordinator.groups.values().all(|group| group.bytes == group.count_bytes()));
            harness.restart();
        }
    }
}
