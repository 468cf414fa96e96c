//! Tests that a request stores no more than a later request may read.

use super::*;
use crate::controller::{TopicChange, TopicDefaults, change_topic};
use crate::group::incremental::{decode_assignment, encode_assignment};
use crate::group::settings::RECORD_BYTES_PER_MS;
use crate::limits::{
    GROUP_OFFSET_METADATA_BYTES_MAX, GROUP_TOPIC_ENTRIES_MAX, OFFSET_METADATA_BYTES_MAX,
    SUBSCRIBED_TOPIC_BYTES_MIN, TOPIC_PARTITIONS_MAX,
};
use crate::metadata::MetadataRecord;
use crate::rejection::GroupLimit;
use crate::tests::metadata::{apply_all, create, image_with_broker, request, sequential_ids};

/// Commits offset 1 with `metadata_bytes` of metadata to each partition, and returns the results.
fn commit_partitions(
    harness: &mut Harness,
    indexes: impl Iterator<Item = u32>,
    metadata_bytes: usize,
) -> Vec<Result<(), Rejection>> {
    let mut offsets = Vec::new();
    for index in indexes {
        let GroupAction::Commit(mut single) = commit(None, partition(1, index), 1) else {
            unreachable!();
        };
        single.offsets[0].metadata = "m".repeat(metadata_bytes);
        offsets.append(&mut single.offsets);
    }
    let action = GroupAction::Commit(Commit {
        fence: None,
        offsets,
        is_reset: false,
    });
    match harness.call("g", action) {
        Ok(GroupResponse::Commit(results)) => {
            results.into_iter().map(|(_, result)| result).collect()
        }
        other => panic!("unexpected response {other:?}"),
    }
}

#[test]
fn repeated_partition_is_stored_once() {
    let mut harness = Harness::new();
    let results = commit_partitions(&mut harness, [0, 1, 0, 1, 0].into_iter(), 0);
    assert_eq!(results, [Ok(()); 5]);
    assert_eq!(harness.log.last().unwrap().len(), 2);

    let deletion = GroupAction::DeleteOffsets(vec![partition(1, 0); 5], None);
    harness.call("g", deletion).unwrap();
    assert_eq!(harness.log.last().unwrap().len(), 1);
    assert_eq!(harness.offsets("g"), [(partition(1, 1), 1)]);
}

#[test]
fn offset_metadata_of_a_group_is_bounded() {
    const LONGEST: usize = OFFSET_METADATA_BYTES_MAX;
    let count = (GROUP_OFFSET_METADATA_BYTES_MAX / LONGEST) as u32;
    let mut harness = Harness::new();
    for first in (0..count).step_by(512) {
        let results = commit_partitions(&mut harness, first..first + 512, LONGEST);
        assert!(results.iter().all(Result::is_ok));
    }
    harness.restart();
    let mut commit_one =
        |index, bytes| commit_partitions(&mut harness, [index].into_iter(), bytes)[0];
    assert_eq!(commit_one(count, 1), Err(Rejection::OffsetMetadataTooLarge));
    assert_eq!(commit_one(count, 0), Ok(()));
    assert_eq!(commit_one(0, LONGEST), Ok(()));
    assert_eq!(commit_one(0, 0), Ok(()));
    assert_eq!(commit_one(count, LONGEST), Ok(()));
}

/// A subscription or an assignment that declares `count` topics, and is long enough for them.
fn with_topic_entries(count: usize) -> Bytes {
    let mut bytes = vec![0; 10 + 6 * count];
    bytes[2..6].copy_from_slice(&(count as u32).to_be_bytes());
    bytes.into()
}

fn subscribing_to(count: usize, join: Join) -> Join {
    Join {
        protocols: vec![("range".to_string(), with_topic_entries(count))],
        ..join
    }
}

#[test]
fn topics_in_the_subscriptions_of_a_classic_group_are_bounded() {
    let mut harness = Harness::new();
    let bytes_max = Settings::default().group_members_bytes_max;
    let topics_max = bytes_max / SUBSCRIBED_TOPIC_BYTES_MIN;
    let half = |name| subscribing_to(topics_max / 2 - 500, join(name));
    harness.stable_group_from("g", vec![half("a"), half("b")]);
    harness.restart();
    let excess = GroupAction::Join(subscribing_to(1_000, join("c")));
    let id = harness.send("g", excess.clone());
    assert_eq!(
        harness.rejection(id),
        GroupLimit::MemberBytes(bytes_max).exceeded()
    );

    harness.call("g", leave("b")).unwrap();
    let id = harness.send("g", excess);
    assert!(harness.is_waiting(id));
}

#[test]
fn hundred_members_can_subscribe_to_two_thousand_topics() {
    let names = Vec::from_iter((0..100).map(|index| format!("member-{index:03}")));
    let joins = names.iter().map(|name| subscribing_to(2_000, join(name)));
    Harness::new().stable_group_from("g", joins.collect());
}

#[test]
fn topics_in_the_assignments_of_a_classic_group_are_bounded() {
    let mut harness = Harness::new();
    let id = harness.send("g", GroupAction::Join(join("a")));
    let leader = fence(&harness.joined(id), None);
    let assign = |count: usize| {
        let halves = [("a", count / 2), ("b", count.div_ceil(2))];
        let halves = halves.map(|(name, count)| (name.into(), with_topic_entries(count)));
        sync(&leader, halves.into())
    };
    let excess = harness.call("g", assign(GROUP_TOPIC_ENTRIES_MAX + 1));
    assert_eq!(excess.err(), Some(Rejection::RecordListTooLarge));
    harness.call("g", assign(GROUP_TOPIC_ENTRIES_MAX)).unwrap();
}

#[test]
fn withheld_partitions_count_toward_the_memory_of_the_groups() {
    let mut harness = Harness::with_settings(Settings {
        initial_rebalance_delay_ms: 0,
        bytes_max: 200_000,
        ..Settings::default()
    });
    harness.image = image_with_broker(1);
    let mut topic = request("t", 1);
    topic.configs = vec![("corelog.order".into(), Some("key".into()))];
    create(&mut harness.image, &topic, &mut || [1; 16]);
    let unknown = encode_assignment(&[TopicAssignment {
        topic: topic_id(1),
        name: "t".into(),
        partitions: (1..TOPIC_PARTITIONS_MAX).collect(),
    }]);
    let assign = |harness: &mut Harness, group| {
        let id = harness.send(group, GroupAction::Join(join("a")));
        let leader = fence(&harness.joined(id), None);
        let action = sync(&leader, vec![("a".into(), unknown.clone())]);
        harness.call(group, action).map(drop)
    };
    assert_eq!(assign(&mut harness, "first"), Ok(()));
    let rejected = assign(&mut harness, "second");
    assert_eq!(rejected, Err(Rejection::CoordinatorUnavailable));

    harness.call("first", leave("a")).unwrap();
    assert_eq!(assign(&mut harness, "third"), Ok(()));
}

#[test]
fn partition_is_withheld_until_the_coordinator_knows_it() {
    #[derive(PartialEq)]
    enum Failover {
        WhileUnknown,
        OnceKnown,
    }
    // With another id, the topic has been recreated.
    for (failover, later_id) in [
        (None, 1),
        (Some(Failover::WhileUnknown), 1),
        (Some(Failover::OnceKnown), 1),
        (None, 200),
    ] {
        let mut harness = Harness::new();
        harness.image = image_with_broker(1);
        create(&mut harness.image, &request("t", 1), &mut || [1; 16]);
        let (leader, _) = assign_to_self(&mut harness, join("a"), vec![0, 1]);
        if failover == Some(Failover::WhileUnknown) {
            harness.restart();
        }
        assert_eq!(harness.heartbeat("g", &leader), Ok(()));

        harness.image = image_with_broker(1);
        let mut ids = [[later_id; 16]].into_iter();
        let mut other_ids = sequential_ids();
        let mut next_id = || ids.next().unwrap_or_else(&mut other_ids);
        create(&mut harness.image, &request("t", 2), &mut next_id);
        if failover == Some(Failover::OnceKnown) {
            harness.restart();
        }
        let released = harness.heartbeat("g", &leader);
        assert_eq!(released, Err(Rejection::RebalanceInProgress));
    }
}

/// Forms a group whose only member assigns itself `partitions` of the topic `t`. Returns those that it receives.
fn assign_to_self(
    harness: &mut Harness,
    join: Join,
    partitions: Vec<u32>,
) -> (MemberFence, Vec<u32>) {
    let assignment = encode_assignment(&[TopicAssignment {
        topic: topic_id(1),
        name: "t".into(),
        partitions,
    }]);
    let id = harness.send("g", GroupAction::Join(join));
    let leader = fence(&harness.joined(id), None);
    let id = harness.send("g", sync(&leader, vec![("a".into(), assignment)]));
    let (topics, _) = decode_assignment(&harness.assignment(id)).unwrap();
    let received = topics.into_iter().flat_map(|(_, indexes)| indexes);
    (leader, received.collect())
}

#[test]
fn topic_is_withheld_until_the_coordinator_knows_it() {
    for (restarts_while_unknown, restarts_once_known) in
        [(false, false), (true, false), (false, true)]
    {
        let mut harness = Harness::new();
        harness.image = image_with_broker(1);
        let (leader, received) = assign_to_self(&mut harness, join("a"), vec![0, 1]);
        assert_eq!(received, [0]);
        if restarts_while_unknown {
            harness.restart();
        }
        assert_eq!(harness.heartbeat("g", &leader), Ok(()));

        create(&mut harness.image, &request("t", 2), &mut sequential_ids());
        if restarts_once_known {
            harness.restart();
        }
        let released = harness.heartbeat("g", &leader);
        assert_eq!(released, Err(Rejection::RebalanceInProgress));
        let (leader, received) = assign_to_self(&mut harness, rejoin("a"), vec![0, 1]);
        assert_eq!(received, [0, 1]);
        assert_eq!(harness.heartbeat("g", &leader), Ok(()));
    }
}

#[test]
fn kafka_streams_keeps_a_topic_that_the_coordinator_does_not_know() {
    let streams = with_protocols(join("a"), &["stream"]);
    let (_, received) = assign_to_self(&mut Harness::new(), streams, vec![0, 1]);
    assert_eq!(received, [0, 1]);
}

#[test]
fn kafka_streams_keeps_added_partitions() {
    let mut harness = Harness::new();
    harness.image = image_with_broker(1);
    create(&mut harness.image, &request("t", 1), &mut || [1; 16]);
    let streams = with_protocols(join("a"), &["stream"]);
    let (leader, received) = assign_to_self(&mut harness, streams, vec![0, 1]);
    assert_eq!(received, [0, 1]);
    harness.restart();
    assert_eq!(harness.heartbeat("g", &leader), Ok(()));
}

#[test]
fn memory_for_trailing_partitions_does_not_depend_on_their_number() {
    let [narrow, wide] = [3, 100].map(|count| {
        let mut harness = Harness::new();
        harness.image = image_with_broker(1);
        create(
            &mut harness.image,
            &request("t", count),
            &mut sequential_ids(),
        );
        let (leader, _) = assign_to_self(&mut harness, join("a"), vec![0]);
        harness.restart();
        let released = harness.heartbeat("g", &leader);
        assert_eq!(released, Err(Rejection::RebalanceInProgress));
        harness.coordinator.groups.values().next().unwrap().bytes
    });
    assert_eq!(narrow, wide);
}

#[test]
fn partition_is_released_by_a_coordinator_that_knew_fewer_than_were_assigned() {
    let with_partitions = |count| {
        let mut image = image_with_broker(1);
        create(&mut image, &request("t", count), &mut sequential_ids());
        image
    };
    let mut harness = Harness::new();
    harness.image = with_partitions(3);
    let (leader, received) = assign_to_self(&mut harness, join("a"), vec![0, 1, 2, 3]);
    assert_eq!(received, [0, 1, 2]);
    harness.image = with_partitions(1);
    harness.restart();
    assert_eq!(harness.heartbeat("g", &leader), Ok(()));

    harness.image = with_partitions(4);
    let released = harness.heartbeat("g", &leader);
    assert_eq!(released, Err(Rejection::RebalanceInProgress));
}

#[test]
fn withheld_partitions_that_do_not_fit_are_derived_once_a_second() {
    let mut harness = Harness::new();
    harness.image = image_with_broker(1);
    let mut topic = request("t", 1);
    topic.configs = vec![("corelog.order".into(), Some("key".into()))];
    create(&mut harness.image, &topic, &mut || [1; 16]);
    let change = TopicChange {
        topic: topic_id(1),
        partitions: Some(2),
        ..TopicChange::default()
    };
    let defaults = TopicDefaults::default();
    let mut ids = sequential_ids();
    let plan = change_topic(&harness.image, &change, &defaults, &mut ids);
    apply_all(&mut harness.image, &plan.unwrap().records);
    let subscription = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t");
    let member = Join {
        protocols: vec![("range".to_string(), subscription)],
        ..join("a")
    };
    let fence = harness.stable_group_from("g", vec![member]).remove(0);
    harness.settings.bytes_max = 0;
    harness.restart();
    assert_eq!(harness.heartbeat("g", &fence), Ok(()));

    let drained = MetadataRecord::CutoverRecorded {
        source: partition(1, 0),
        slot_epoch: 1,
        offset: Offset::ZERO,
    };
    apply_all(&mut harness.image, &[drained]);
    harness.advance_clock_ms(999);
    assert_eq!(harness.heartbeat("g", &fence), Ok(()));
    harness.advance_clock_ms(1);
    assert_eq!(
        harness.heartbeat("g", &fence),
        Err(Rejection::RebalanceInProgress)
    );
}

#[test]
fn small_requests_rewrite_a_large_group_at_a_limited_rate() {
    const PAUSE_MS: u64 = 100;
    let impatient = |name, instance| Join {
        rebalance_timeout_ms: 1,
        ..static_join(name, instance)
    };
    let metadata = Bytes::from(vec![0; PAUSE_MS as usize * RECORD_BYTES_PER_MS]);
    let large = Join {
        protocols: vec![("range".to_string(), metadata)],
        ..impatient("b1", "b")
    };
    let restart = impatient("a2", "a");
    let rebalance = Join {
        member_id: "a1".into(),
        ..impatient("a1", "a")
    };
    for small in [restart, rebalance] {
        let mut harness = Harness::new();
        harness.stable_group_from("g", vec![impatient("a1", "a"), large.clone()]);
        let id = harness.send("g", GroupAction::Join(small));
        harness.advance_ms(PAUSE_MS - 1);
        assert!(harness.is_waiting(id));
        harness.advance_ms(2);
        harness.joined(id);
    }
}

#[test]
#[should_panic = "invariant 3 of corelog_engine::group::state"]
fn miscounted_memory_violates_an_invariant() {
    let mut harness = Harness::new();
    harness.stable_group("g", &["a"]);
    for group in harness.coordinator.groups.values_mut() {
        group.members_bytes += 1;
    }
    harness.tick();
}
