//! Holds a publish until its topic's candidate partitioners are narrowed to those that agree with its keys
//! ([`crate::metadata::placement`]), and reports the producers that agree with none. A publish to an added partition also
//! waits here for the recent messages of the sources ([`super::inheritance`]), and for the end of the pause if it
//! is from a Kafka producer.
//!
//! Unlike a write in [`super::held`], such a publish makes no call, and holds back all producers of its partition.
//!
//! Invariants:
//! 1. A publish never overtakes a held one of the same partition. If the first times out, those behind it fail too.
//! 2. Holding decides nothing. The keys are checked again right before the append.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::CoreSettings;
use super::cutovers::judge_keys;
use super::inheritance::is_lacking;
use crate::context::{Context, PartitionEffect};
use crate::effect::Report;
use crate::fairness::SharedLimit;
use crate::ids::{PartitionId, TenantId, TopicId};
use crate::metadata::placement::{RecentConflict, Verdict};
use crate::metadata::{Image, Topic, TopicTag};
use crate::partition::{Partitions, Replica};
use crate::partitioner::PartitionerConflict;
use crate::producer::SequenceCheck;
use crate::rejection::Rejection;
use crate::request::{Publish, RequestId};
use crate::time::Monotonic;

/// The minimum size with which a held publish counts, in bytes. It bounds their number.
const PUBLISH_BYTES_MIN: usize = 1 << 10;
/// Maximum time for which a publish is held, in milliseconds. It covers a change of the controller.
const HOLD_MS_MAX: u64 = 10_000;
/// The minimum interval between two reports of a topic's conflicts, in milliseconds.
const REPORT_INTERVAL_MS: u64 = 60_000;

/// The held publishes of one core.
#[derive(Debug)]
pub(super) struct Placements {
    held: BTreeMap<PartitionId, VecDeque<Held>>,
    limit: SharedLimit,
    /// The states of topics from which this core has proposed to narrow since the last maintenance.
    proposed: BTreeMap<TopicId, TopicTag>,
    /// When the next conflict of a topic may be reported.
    next_reports: BTreeMap<TopicId, Monotonic>,
}

#[derive(Debug)]
struct Held {
    id: RequestId,
    publish: Publish,
    tenant: TenantId,
    expires_at: Monotonic,
    /// Set once the publish has waited in vain.
    rejection: Option<Rejection>,
}

/// A publish that is not held, or no longer.
pub(super) struct Released {
    pub id: RequestId,
    pub publish: Publish,
    /// Set if the publish must be rejected instead of served.
    pub rejection: Option<Rejection>,
}

impl Placements {
    pub fn new(settings: &CoreSettings) -> Self {
        Self {
            held: BTreeMap::new(),
            limit: SharedLimit::new((settings.memory_bytes / 8).max(1 << 20)),
            proposed: BTreeMap::new(),
            next_reports: BTreeMap::new(),
        }
    }

    /// Whether a publish must wait for its topic's partitioner, for the sources of its partition, or behind one that does.
    #[inline(always)]
    pub fn must_hold(
        &mut self,
        publish: &Publish,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> bool {
        self.held.contains_key(&publish.partition)
            || publish.key_check.is_some() && self.obstacle(publish, partitions, cx).is_some()
    }

    /// The partitions that have held publishes.
    pub fn waiting(&self) -> impl Iterator<Item = PartitionId> {
        self.held.keys().copied()
    }

    /// Makes the next [`Self::release`] reject the held publishes of a partition.
    pub fn reject(&mut self, partition: PartitionId, rejection: Rejection) {
        if let Some(first) = self.held.get_mut(&partition).and_then(VecDeque::front_mut) {
            first.rejection = Some(rejection);
        }
    }

    /// Holds a publish. Returns it with its rejection if its tenant holds too much.
    pub fn hold(&mut self, id: RequestId, publish: Publish, cx: &Context) -> Option<Released> {
        let partition = publish.partition;
        let tenant = cx.env.image.share_of_topic(partition.topic).tenant;
        if self.limit.used(tenant) > 0 && !self.limit.fits(tenant, cost(&publish)) {
            return Some(Released {
                id,
                publish,
                rejection: Some(Rejection::Overloaded),
            });
        }
        self.limit.add(tenant, cost(&publish));
        self.held.entry(partition).or_default().push_back(Held {
            id,
            expires_at: publish.deadline.min(cx.now.plus_ms(HOLD_MS_MAX)),
            publish,
            tenant,
            rejection: None,
        });
        None
    }

    /// Returns the publishes that no longer wait, in the order of their arrival at each partition.
    pub fn release(&mut self, partitions: &mut Partitions, cx: &mut Context) -> Vec<Released> {
        let mut released = Vec::new();
        for (partition, mut queue) in core::mem::take(&mut self.held) {
            let mut rejection = None;
            while let Some(held) = queue.pop_front() {
                rejection = rejection.or(held.rejection);
                if rejection.is_none()
                    && let Some(obstacle) = self.obstacle(&held.publish, partitions, cx)
                {
                    if cx.now < held.expires_at {
                        queue.push_front(held);
                        self.held.insert(partition, queue);
                        break;
                    }
                    rejection = Some(obstacle);
                }
                self.limit.release(held.tenant, cost(&held.publish));
                released.push(Released {
                    id: held.id,
                    publish: held.publish,
                    rejection,
                });
            }
        }
        released
    }

    /// Lets the next [`Self::release`] repeat proposals, which may have been lost. Called once a second.
    pub fn maintain(&mut self, now: Monotonic) {
        self.proposed.clear();
        self.next_reports.retain(|_, next| *next > now);
    }

    /// Why the publish must wait, as the error for a timeout. Proposes to narrow the candidates, or records a conflict.
    fn obstacle(
        &mut self,
        publish: &Publish,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> Option<Rejection> {
        let env = cx.env;
        let topic = env.image.topic(publish.partition.topic)?;
        let leader = partitions.get_mut(publish.partition)?;
        let verdict = judge_keys(publish, topic, leader);
        let awaits_sources = awaits_sources(publish, topic, leader, &env.image);
        let is_concerned =
            awaits_sources || matches!(verdict, Verdict::Narrow(_) | Verdict::Conflict(_));
        if !is_concerned || env.is_stopping || !may_serve(publish, leader, cx) {
            return None;
        }
        if !is_new(publish, leader) {
            // After a failover, a retry needs the messages of the sources to report its repeated records.
            return is_lacking(leader, &env.image).then_some(Rejection::SlotPaused);
        }
        match verdict {
            Verdict::Narrow(remaining) => {
                let tag = topic.tag();
                if self.proposed.insert(topic.id, tag) != Some(tag) {
                    cx.emit(PartitionEffect::Propose(topic.narrowing(remaining)));
                }
                Some(Rejection::PartitionerUndecided)
            }
            Verdict::Conflict(conflict) => {
                self.record(conflict, &topic.name, leader, cx);
                None
            }
            Verdict::Moved => None,
            Verdict::Accept | Verdict::Undecided => Some(Rejection::SlotPaused),
        }
    }

    fn record(
        &mut self,
        conflict: PartitionerConflict,
        topic_name: &str,
        leader: &mut Replica,
        cx: &mut Context,
    ) {
        let partition = leader.partition();
        let time_ms = cx.env.now.wall.0;
        leader.recent_conflict = Some(RecentConflict { conflict, time_ms });
        cx.counters.partitioner_conflicts[conflict.suspect()] += 1;
        let next_report = self.next_reports.entry(partition.topic).or_insert(cx.now);
        if *next_report <= cx.now {
            *next_report = cx.now.plus_ms(REPORT_INTERVAL_MS);
            let report = Report::PartitionerConflict(partition, topic_name.into(), conflict);
            cx.report(report);
        }
    }
}

/// Whether the publish is for an added partition, and waits for something that depends on its sources.
fn awaits_sources(publish: &Publish, topic: &Topic, leader: &Replica, image: &Image) -> bool {
    let index = publish.partition.partition.get();
    if !topic
        .slot_map
        .as_ref()
        .is_some_and(|map| map.is_paused(index))
    {
        return is_lacking(leader, image);
    }
    // A Kafka producer could run out of retries, or let a later batch overtake one.
    publish.key_check.is_some_and(|check| check.grace_ms > 0)
}

/// Whether the replica could serve the publish.
fn may_serve(publish: &Publish, replica: &Replica, cx: &Context) -> bool {
    replica.check_publish(publish, cx.env).is_ok() && replica.check_mirror(&publish.batches).is_ok()
}

/// Whether the publish is neither a retry nor fenced. Otherwise its keys say nothing about the topic's producers.
fn is_new(publish: &Publish, replica: &Replica) -> bool {
    publish.batches.batches().iter().all(|batch| {
        !matches!(
            replica.producers().check(&batch.header),
            SequenceCheck::Duplicate(_)
                | SequenceCheck::OldDuplicate { .. }
                | SequenceCheck::Fenced
        )
    })
}

fn cost(publish: &Publish) -> usize {
    publish.batches.bytes().len().max(PUBLISH_BYTES_MIN)
}
