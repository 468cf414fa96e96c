//! Consumer groups (KIP-848) and the membership of share groups (KIP-932).

use super::*;
use crate::metadata::GroupType;
use crate::rejection::GroupKind;
use crate::tenant::{Principal, Role};
use crate::tests::metadata::tenants::{SHOP, acl, create_acls, create_tenant, create_user};
use crate::tests::metadata::{apply_all, create, image_with_broker, request};

impl Harness {
    /// A harness with the topic `t`.
    pub(super) fn with_topic(partitions: i32) -> Self {
        let mut harness = Self::new();
        harness.image = image_with_broker(1);
        harness.create_topic("t", partitions);
        harness
    }

    pub(super) fn create_topic(&mut self, name: &str, partitions: i32) {
        let mut request = request(name, partitions);
        request.tenant = self
            .image
            .registry()
            .tenant(self.tenant.unwrap_or_default())
            .unwrap()
            .name
            .clone();
        let mut ids = || {
            self.metadata_version += 1;
            u128::from(self.metadata_version).to_be_bytes()
        };
        create(&mut self.image, &request, &mut ids);
    }

    /// Sends a heartbeat to the group `g`, and returns the epoch and the assignment.
    fn beat(
        &mut self,
        request: MemberHeartbeat,
    ) -> Result<(i32, BTreeSet<PartitionId>), Rejection> {
        let id = self.send("g", GroupAction::MemberHeartbeat(request.into()));
        self.advance_ms(100);
        match self.take_response(id)? {
            GroupResponse::MemberHeartbeat(status) => Ok((
                status.member_epoch,
                flatten(&status.assignment.unwrap_or_default()),
            )),
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn flatten(topics: &[TopicAssignment]) -> BTreeSet<PartitionId> {
    let ids = topics.iter().flat_map(|assignment| {
        assignment.partitions.iter().map(|index| PartitionId {
            topic: assignment.topic,
            partition: PartitionIndex(*index),
        })
    });
    ids.collect()
}

pub(super) fn consumer(id: &str, member_epoch: i32) -> MemberHeartbeat {
    MemberHeartbeat {
        group_type: GroupType::Consumer,
        member_id: id.into(),
        member_epoch,
        rebalance_timeout_ms: Some(10_000),
        topics: Some(["t".into(), "u".into()].into()),
        principal: Some(Principal::anonymous()),
        ..MemberHeartbeat::default()
    }
}

pub(super) fn owning(id: &str, epoch: i32, owned: &BTreeSet<PartitionId>) -> MemberHeartbeat {
    MemberHeartbeat {
        owned: Some(owned.clone()),
        ..consumer(id, epoch)
    }
}

fn worker(id: &str, epoch: i32) -> MemberHeartbeat {
    MemberHeartbeat {
        group_type: GroupType::Share,
        ..consumer(id, epoch)
    }
}

fn matching(pattern: &str, epoch: i32) -> MemberHeartbeat {
    MemberHeartbeat {
        topics: None,
        pattern: Some(pattern.into()),
        ..consumer("a", epoch)
    }
}

fn at_epoch(id: &str, epoch: u32) -> MemberFence {
    MemberFence {
        generation: Generation(epoch),
        member_id: id.into(),
        instance_id: None,
    }
}

#[test]
fn partition_is_revoked_before_it_is_reassigned_and_the_old_epoch_is_fenced() {
    let mut harness = Harness::with_topic(4);
    let (_, all) = harness.beat(consumer("a", 0)).unwrap();
    assert_eq!(harness.beat(consumer("b", 0)), Ok((2, [].into())));
    let (epoch, kept) = harness.beat(owning("a", 1, &all)).unwrap();
    assert_eq!((epoch, all.len(), kept.len()), (1, 4, 2));
    harness.restart();
    assert_eq!(harness.beat(consumer("b", 2)), Ok((2, [].into())));
    assert_eq!(harness.state("g"), GroupState::Reconciling);
    harness.commit("g", Some(&at_epoch("a", 1)), 5).unwrap();
    // The client repeats the request as if the response were lost in a failover.
    for _ in 0..2 {
        assert_eq!(harness.beat(owning("a", 1, &kept)), Ok((2, kept.clone())));
        harness.restart();
    }
    assert_eq!(harness.beat(consumer("b", 2)), Ok((2, &all - &kept)));
    assert_eq!(harness.state("g"), GroupState::Stable);
    assert_eq!(
        harness.beat(owning("a", 1, &all)),
        Err(Rejection::FencedMemberEpoch)
    );
    assert_eq!(
        harness.beat(owning("a", 3, &kept)),
        Err(Rejection::FencedMemberEpoch)
    );
    assert_eq!(
        harness.commit("g", Some(&at_epoch("a", 1)), 6),
        Err(Rejection::StaleMemberEpoch)
    );
    assert_eq!(
        harness.commit_pending((1, 1), Some(&at_epoch("a", 1)), 6),
        Err(Rejection::IllegalGeneration(None))
    );
    for fence in [Some(&at_epoch("a", 2)), None] {
        harness.commit_pending((1, 1), fence, 6).unwrap();
    }
    assert_eq!(harness.commit("g", None, 6), Err(Rejection::UnknownMember));
    let fetch = OffsetFetch {
        fence: Some(at_epoch("a", 1)),
        partitions: None,
        requires_stable: false,
    };
    assert_eq!(
        harness
            .call("g", GroupAction::FetchOffsets(fetch))
            .unwrap_err(),
        Rejection::StaleMemberEpoch
    );
    assert_eq!(harness.offset("g"), Some(5));
}

#[test]
fn unsubscribed_topic_stays_assigned_until_its_revocation() {
    let mut harness = Harness::with_topic(1);
    // Many subscriptions lengthen the pause of the assignor.
    let large = MemberHeartbeat {
        topics: Some((0..30_000).map(|index| format!("x{index}")).collect()),
        ..consumer("large", 0)
    };
    harness.beat(large).unwrap();
    harness.advance_ms(500);
    let (epoch, all) = harness.beat(consumer("a", 0)).unwrap();
    let unsubscribe = |epoch| MemberHeartbeat {
        topics: Some(["u".into()].into()),
        ..owning("a", epoch, &all)
    };
    let (epoch, assigned) = harness.beat(unsubscribe(epoch)).unwrap();
    assert_eq!((all.len(), &assigned), (1, &all));
    harness.advance_ms(500);
    assert_eq!(harness.beat(unsubscribe(epoch)).unwrap().1, [].into());
}

#[test]
fn members_and_then_the_group_expire() {
    let mut harness = Harness::with_topic(2);
    let (_, all) = harness.beat(consumer("a", 0)).unwrap();
    harness.beat(consumer("b", 0)).unwrap();
    for _ in 0..2 {
        harness.beat(owning("a", 1, &all)).unwrap();
        harness.advance_ms(6_000);
    }
    assert_eq!(
        harness.beat(owning("a", 1, &all)),
        Err(Rejection::UnknownMember)
    );
    assert_eq!(harness.beat(consumer("b", 2)), Ok((3, all)));
    harness.advance_clock_ms(45_000);
    assert_eq!(
        harness.commit("g", Some(&at_epoch("b", 3)), 1),
        Err(Rejection::UnknownMember)
    );
    harness.advance_ms(harness.settings.abandoned_after_ms + 3_600_000);
    assert_eq!(harness.coordinator.size(), (0, 0));
}

#[test]
fn responses_wait_for_the_record() {
    let mut harness = Harness::with_topic(2);
    harness.beat(consumer("a", 0)).unwrap();
    harness.auto_commit = false;
    let left = harness.send("g", GroupAction::MemberHeartbeat(consumer("a", -1).into()));
    assert_eq!(
        harness.commit("g", None, 1),
        Err(Rejection::CoordinatorLoading)
    );
    let joined = harness.send("g", GroupAction::MemberHeartbeat(consumer("b", 0).into()));
    assert!(harness.is_waiting(left));
    // The record without the member is followed by the two changes of the subscription.
    for _ in 0..3 {
        harness.commit_one();
        assert!(!harness.is_waiting(left) && harness.is_waiting(joined));
    }
    harness.fail_one(Rejection::Overloaded);
    assert_eq!(harness.rejection(joined), Rejection::CoordinatorUnavailable);
    let retried = harness.send("g", GroupAction::MemberHeartbeat(consumer("b", 0).into()));
    harness.advance_ms(RETRY_MS);
    assert!(harness.is_waiting(retried));
    harness.commit_one();
    harness.take_response(retried).unwrap();
}

#[test]
fn static_member_keeps_its_partitions_across_a_restart() {
    let mut harness = Harness::with_topic(2);
    let instance = |id, epoch| MemberHeartbeat {
        instance_id: Some("i".into()),
        ..consumer(id, epoch)
    };
    let joined = harness.beat(instance("a", 0));
    assert_eq!(
        harness.beat(instance("b", 0)),
        Err(Rejection::UnreleasedInstanceId)
    );
    harness.beat(instance("a", -2)).unwrap();
    harness.restart();
    assert_eq!(
        harness.commit("g", Some(&at_epoch("a", 1)), 1),
        Err(Rejection::UnknownMember)
    );
    assert_eq!(harness.beat(instance("b", 0)), joined);
    assert_eq!(
        harness.beat(instance("a", 1)),
        Err(Rejection::FencedInstanceId)
    );
}

#[test]
fn pattern_follows_topics_and_permissions() {
    let mut harness = Harness::with_topic(1);
    let acls = create_acls(
        SHOP,
        ["t1", "t3", "at1", "t1a"]
            .map(|name| acl("bob", name))
            .into(),
    );
    apply_all(
        &mut harness.image,
        &[
            create_tenant("shop"),
            create_user(SHOP, "bob", Role::User),
            acls,
        ]
        .map(Into::into),
    );
    harness.tenant = Some(SHOP);
    let principal = harness
        .image
        .registry()
        .principal("bob", String::new())
        .unwrap();
    let mut epoch = 0;
    let mut assigned = |harness: &mut Harness| {
        let request = MemberHeartbeat {
            principal: Some(principal.clone()),
            ..matching(r"t\d*", epoch)
        };
        let response = harness.beat(request).unwrap();
        epoch = response.0;
        response.1.len()
    };
    for (name, expected) in [("t1", 1), ("t2", 1), ("at1", 1), ("t1a", 1), ("t3", 2)] {
        harness.create_topic(name, 1);
        assert_eq!(assigned(&mut harness), expected, "{name}");
    }
    let topic = harness.image.topic_named("shop", "t1").unwrap().id;
    let deletion = crate::metadata::MetadataRecord::TopicDeleted {
        topic,
        expected: None,
        retry_topics: alloc::vec::Vec::new(),
    };
    for (record, expected) in [
        (create_acls(SHOP, vec![acl("bob", "t2")]).into(), 3),
        (deletion, 2),
    ] {
        apply_all(&mut harness.image, &[record]);
        harness.metadata_version += 1;
        assert_eq!(assigned(&mut harness), expected);
    }
}

#[test]
fn expensive_pattern_is_matched_over_several_heartbeats() {
    let mut harness = Harness::with_topic(1);
    for number in 0..8 {
        harness.create_topic(&format!("{number:0>200}"), 1);
    }
    let (epoch, first) = harness.beat(matching("0.*|x{1000}", 0)).unwrap();
    assert!((1..8).contains(&first.len()));
    assert_eq!(
        harness
            .beat(matching("0.*|x{1000}", epoch))
            .unwrap()
            .1
            .len(),
        8
    );
}

#[test]
fn rejected_heartbeats_change_nothing() {
    let mut harness = Harness::with_topic(1_000);
    for pattern in [
        "(",
        "(?iu)a",
        "(?x)a",
        "a)|(b",
        "(a{1000}){1000}",
        &"a".repeat(5_000),
    ] {
        assert_eq!(
            harness.beat(matching(pattern, 0)),
            Err(Rejection::InvalidRegularExpression)
        );
    }
    let custom = MemberHeartbeat {
        assignor: Some("custom".into()),
        ..consumer("a", 0)
    };
    assert_eq!(harness.beat(custom), Err(Rejection::UnsupportedAssignor));
    for request in [consumer("", 0), consumer("a", -2), consumer("a", -3)] {
        assert_eq!(harness.beat(request), Err(Rejection::InvalidRequest));
    }
    assert_eq!(
        harness.beat(consumer("a", 1)),
        Err(Rejection::UnknownMember)
    );
    harness.coordinator.settings.bytes_max = 50_000;
    assert_eq!(harness.beat(consumer("a", 0)), Err(Rejection::Overloaded));
    assert_eq!((harness.coordinator.size(), harness.log.len()), ((0, 0), 0));
    harness.coordinator.config.members_per_group_max = 1;
    harness.beat(worker("a", 0)).unwrap();
    let excess = harness.beat(worker("b", 0));
    assert!(matches!(excess, Err(Rejection::GroupFull(Some(_)))));
}

#[test]
fn classic_group_with_opaque_metadata_is_not_converted() {
    let mut harness = Harness::with_topic(1);
    let fences = harness.stable_group("g", &["a"]);
    assert_eq!(
        harness.beat(consumer("b", 0)),
        Err(Rejection::InconsistentGroupProtocol)
    );
    assert_eq!(
        harness.beat(worker("b", 0)),
        Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)))
    );
    harness.heartbeat("g", &fences[0]).unwrap();
}

#[test]
fn share_members_have_all_partitions_and_the_type_is_permanent() {
    let mut harness = Harness::with_topic(3);
    let (_, all) = harness.beat(worker("a", 0)).unwrap();
    assert_eq!(harness.beat(worker("b", 0)), Ok((2, all)));
    harness.create_topic("u", 2);
    let unchanged = MemberHeartbeat {
        topics: None,
        ..worker("a", 1)
    };
    for _ in 0..2 {
        assert_eq!(harness.beat(unchanged.clone()).unwrap().1.len(), 5);
    }
    harness.advance_ms(30 * 24 * 3_600_000);
    harness.restart();
    assert_eq!(harness.state("g"), GroupState::Empty);
    assert_eq!(
        harness.beat(consumer("a", 0)),
        Err(Rejection::WrongGroupType(Some(GroupKind::Share)))
    );
    assert_eq!(
        harness.commit("g", None, 1),
        Err(Rejection::WrongGroupType(Some(GroupKind::Share)))
    );
    assert_eq!(
        harness.call("g", GroupAction::Join(join("a"))).unwrap_err(),
        Rejection::WrongGroupType(Some(GroupKind::Share))
    );
    harness.call("g", GroupAction::ClaimShareGroup).unwrap();
    harness.call("g", GroupAction::DeleteGroup).unwrap();
    harness.commit("g", None, 1).unwrap();
    assert_eq!(
        harness.call("g", GroupAction::ClaimShareGroup).unwrap_err(),
        Rejection::WrongGroupType(Some(GroupKind::Consumer))
    );
}

#[test]
fn share_group_expires_with_its_tenant() {
    let mut harness = Harness::new();
    harness.call("g", GroupAction::ClaimShareGroup).unwrap();
    harness
        .coordinator
        .release_deleted_tenants(|_| true, harness.now);
    harness.advance_ms(3_600_000);
    assert_eq!(harness.coordinator.size(), (0, 0));
}
