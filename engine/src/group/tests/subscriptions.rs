//! Tests of what a consumer group holds, and of how that is stored.

use super::incremental::consumer;
use super::*;
use crate::group::request::{DeletedRecords, GroupPosition};
use crate::metadata::FeatureLevel;
use crate::partition::gaps::NextRecord;
use crate::partition::operation::FoundOffset;

const DAY_MS: u64 = 86_400_000;

impl Harness {
    fn partition_of_t(&self, index: u32) -> PartitionId {
        PartitionId {
            topic: self.image.topic_named("default", "t").unwrap().id,
            partition: PartitionIndex(index),
        }
    }

    fn commit_to_t(&mut self, group: &str, index: u32, offset: u64) {
        let action = commit(None, self.partition_of_t(index), offset);
        self.call(group, action).unwrap();
    }

    fn positions(&mut self) -> Vec<GroupPosition> {
        match self.call("", GroupAction::FindPositions(vec![self.partition_of_t(0)])) {
            Ok(GroupResponse::FindPositions(positions)) => positions,
            other => panic!("{other:?}"),
        }
    }

    fn subscriptions(&mut self, group: &str) -> Vec<SubscribedTopic> {
        match self.call(group, GroupAction::DescribeProgress) {
            Ok(GroupResponse::DescribeProgress(progress)) => progress.subscriptions,
            other => panic!("{other:?}"),
        }
    }

    /// Answers all probes as if each partition had messages up to `end`, or had no leader.
    fn answer_probes(&mut self, end: impl Fn(PartitionId) -> Option<u64>) {
        while let Some(probe) = self.coordinator.take_probes().pop() {
            let partition = probe.partition();
            let response = end(partition).map(|end| match probe.request(self.now.monotonic) {
                ProbeRequest::FindRecords(read) => ProbeResponse::RecordsFound(vec![NextRecord {
                    partition,
                    offset: read.partitions[0].offset,
                    timestamp_ms: Some(1),
                    is_final: true,
                    log_start_offset: Offset::ZERO,
                }]),
                _ => ProbeResponse::OffsetFound(FoundOffset {
                    offset: Some(Offset(end)),
                    timestamp_ms: None,
                    leader_epoch: None,
                }),
            });
            let result = response.ok_or(Rejection::NotLeader);
            let mut out = Vec::new();
            self.coordinator
                .complete_probe(&probe, result, &self.image, self.now, &mut out);
            self.apply_effects(out);
        }
    }

    /// Restarts from a snapshot alone.
    fn restart_from_snapshot(&mut self) {
        let end = self.log.len();
        self.begin_snapshot();
        assert_eq!(self.log_start_offset, end);
        self.restart();
    }
}

#[test]
fn offsets_expire_only_once_every_partition_has_shown_that_it_is_finished() {
    let mut harness = Harness::with_topic(2);
    harness.commit_to_t("g", 0, 5);
    harness.commit_to_t("g", 1, 5);
    harness.advance_ms(8 * DAY_MS);
    let last = harness.partition_of_t(1);
    for (end_of_last, offsets) in [(None, 2), (Some(6), 2), (Some(5), 0)] {
        harness.advance_ms(3_600_000);
        harness.answer_probes(|id| if id == last { end_of_last } else { Some(5) });
        assert_eq!(harness.offsets("g").len(), offsets, "{end_of_last:?}");
    }
    harness.restart();
    assert_eq!(harness.coordinator.size(), (0, 0));
}

#[test]
fn commit_during_the_search_keeps_the_offsets() {
    let mut harness = Harness::with_topic(1);
    harness.commit_to_t("g", 0, 5);
    harness.advance_ms(8 * DAY_MS);
    harness.commit_to_t("g", 0, 5);
    harness.answer_probes(|_| Some(5));
    assert_eq!(harness.offsets("g").len(), 1);
}

#[test]
fn subscription_survives_a_failed_append_and_a_snapshot() {
    let mut harness = Harness::with_topic(1);
    assert!(harness.image.feature_level() >= FeatureLevel::V0_3);
    harness.auto_commit = false;
    harness.send("g", GroupAction::MemberHeartbeat(consumer("a", 0).into()));
    harness.commit_one();
    assert!(harness.fail_one(Rejection::PolicyViolation));
    harness.auto_commit = true;
    harness.advance_ms(DAY_MS);
    assert_eq!(harness.state("g"), GroupState::Empty);

    harness.restart_from_snapshot();
    let positions = harness.positions();
    assert!(positions[0].is_uncommitted && positions[0].is_abandoned);
    harness.advance_ms(2 * DAY_MS + 3_600_000);
    assert_eq!(harness.state("g"), GroupState::Dead);
}

#[test]
fn repeated_reports_count_each_lost_message_once() {
    let mut harness = Harness::with_topic(1);
    harness.commit_to_t("behind", 0, 3);
    harness.commit_to_t("ahead", 0, 20);
    harness.advance_ms(4 * DAY_MS);
    for (start, end) in [(0, 10), (0, 10), (0, 15)] {
        let deleted = DeletedRecords {
            partition: harness.partition_of_t(0),
            start: Offset(start),
            end: Offset(end),
            voids: Default::default(),
        };
        harness
            .call("", GroupAction::ReportDeleted(vec![deleted]))
            .unwrap();
    }
    harness.restart_from_snapshot();
    let loss = harness.subscriptions("behind")[0].loss.clone().unwrap();
    assert_eq!(loss.messages[&PartitionIndex(0)].count, 12);
    assert_eq!(harness.subscriptions("ahead")[0].loss, None);
}

#[test]
fn another_tenant_evicts_a_group_only_after_the_retention_of_offsets() {
    let mut harness = Harness::with_topic(1);
    harness.commit_to_t("g", 0, 0);
    for (days, expected) in [(2, [false, false]), (2, [true, false]), (4, [true, true])] {
        harness.advance_ms(days * DAY_MS);
        let may_evict = |tenant| {
            harness
                .coordinator
                .evictable(Some(tenant), harness.now)
                .is_some()
        };
        assert_eq!([TenantId::ZERO, TenantId(9)].map(may_evict), expected);
    }
}

#[test]
fn only_the_latest_evicted_groups_are_kept() {
    let mut harness = Harness::with_topic(1);
    for number in 0..40 {
        harness.commit_to_t(&format!("g{number}"), 0, 0);
        harness.advance_ms(1);
    }
    harness.advance_ms(4 * DAY_MS);
    while let Some(group) = harness
        .coordinator
        .evictable(Some(TenantId::ZERO), harness.now)
    {
        let mut out = Vec::new();
        harness
            .coordinator
            .evict(&group, &harness.image, harness.now, &mut out);
        harness.apply_effects(out);
        harness.advance_ms(1);
    }
    harness.restart();
    harness.advance_ms(1_000);
    assert_eq!(
        (
            harness.coordinator.size().0,
            harness.coordinator.load().groups
        ),
        (32, 0)
    );
    assert!(harness.subscriptions("g39")[0].is_evicted && harness.positions().is_empty());
    harness.advance_ms(8 * DAY_MS);
    assert_eq!(harness.coordinator.size(), (0, 0));
}
