//! The part of partition leaders in a cutover ([`crate::metadata::slots`]).
//!
//! A leader that has applied a cutover appends no message of a moved key after its grace period (`partition/grace.rs`).
//! Every later leader has applied it too, because its election follows the cutover in the metadata log. Otherwise that
//! election would have fenced this leader first.
//!
//! Invariants:
//! 1. A cutover offset is proposed only when it is committed, and is at least the log end at which a leader with a
//!    committed epoch entry had applied the cutover and ended its grace period. It is therefore valid in every later epoch.
//! 2. [`Rejection::WrongPartition`] means that no attempt to publish the batch is stored, or ever will be.

use alloc::collections::BTreeMap;

use crate::context::{Context, PartitionEffect};
use crate::ids::{LeaderEpoch, Offset, PartitionId, PartitionIndex};
use crate::log::LogPhase;
use crate::metadata::placement::{HashCheck, KeyCheck, Verdict};
use crate::metadata::slots::{RetainedCutover, SlotMap};
use crate::metadata::{Image, MetadataRecord, Topic};
use crate::mutations::{Rule, holds};
use crate::partition::{Partitions, Replica};
use crate::partitioner::KeyHashes;
use crate::producer::SequenceCheck;
use crate::rejection::Rejection;
use crate::request::Publish;

/// The sources that this core leads, and whose cutover offset is not committed yet.
#[derive(Debug, Default)]
pub(super) struct Cutovers {
    waiting: BTreeMap<PartitionId, Fence>,
}

#[derive(Clone, Copy, Debug)]
struct Fence {
    slot_epoch: u32,
    leader_epoch: LeaderEpoch,
    end: Offset,
}

impl Cutovers {
    /// Proposes the missing offsets of all topics. Called once a second, which repeats lost proposals.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        let env = cx.env;
        let previous = core::mem::take(&mut self.waiting);
        for topic in env.image.topics() {
            self.advance(topic, &previous, partitions, cx);
        }
    }

    /// Starts the cutover that has added partitions to `topic`, if there is one.
    pub fn start(&mut self, topic: &Topic, partitions: &mut Partitions, cx: &mut Context) {
        let cutovers = topic
            .slot_map
            .iter()
            .flat_map(|map| map.retained_cutovers());
        for cutover in cutovers.filter(|cutover| cutover.offset.is_none()) {
            let id = PartitionId {
                topic: topic.id,
                partition: PartitionIndex(cutover.source),
            };
            if let Some(leader) = partitions.get_mut(id).filter(|replica| is_ready(replica)) {
                let leader_epoch = leader.epoch();
                leader.grace.begin(leader_epoch, cx.now);
            }
        }
        self.advance(topic, &BTreeMap::new(), partitions, cx);
    }

    fn advance(
        &mut self,
        topic: &Topic,
        previous: &BTreeMap<PartitionId, Fence>,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        let Some(map) = &topic.slot_map else { return };
        for RetainedCutover {
            epoch: slot_epoch,
            source,
            offset,
        } in map.retained_cutovers()
        {
            let id = PartitionId {
                topic: topic.id,
                partition: PartitionIndex(source),
            };
            let Some(leader) = partitions.get(id).filter(|replica| is_ready(replica)) else {
                continue;
            };
            match offset {
                Some(offset) if offset > leader.store.log_start() => {}
                Some(_) => propose(id, slot_epoch, Offset::ZERO, cx),
                None => {
                    let leader_epoch = leader.epoch();
                    let end = leader.log().end();
                    let grace = &mut partitions.expect_open(id).grace;
                    grace.expire(cx.now);
                    if grace.is_open(leader_epoch) && holds(Rule::GraceBeforeOffset) {
                        continue;
                    }
                    let earlier = previous.get(&id);
                    let earlier = earlier.filter(|fence| {
                        (fence.slot_epoch, fence.leader_epoch) == (slot_epoch, leader_epoch)
                    });
                    let fence = Fence {
                        slot_epoch,
                        leader_epoch,
                        end: earlier.map_or(end, |earlier| earlier.end.min(end)),
                    };
                    self.waiting.insert(id, fence);
                    self.on_high_watermark(id, partitions, cx);
                }
            }
        }
    }

    pub fn on_high_watermark(
        &mut self,
        id: PartitionId,
        partitions: &Partitions,
        cx: &mut Context,
    ) {
        if let Some(&fence) = self.waiting.get(&id)
            && let Some(leader) = partitions.get(id).filter(|replica| is_ready(replica))
            && leader.epoch() == fence.leader_epoch
            && leader.high_watermark() >= fence.end
        {
            self.waiting.remove(&id);
            cx.counters.cutover_proposals += 1;
            propose(id, fence.slot_epoch, fence.end, cx);
        }
    }
}

fn is_ready(replica: &Replica) -> bool {
    replica.is_ready_leader() && replica.log().phase() == LogPhase::Ready
}

fn propose(source: PartitionId, slot_epoch: u32, offset: Offset, cx: &mut Context) {
    cx.emit(PartitionEffect::Propose(MetadataRecord::CutoverRecorded {
        source,
        slot_epoch,
        offset,
    }));
}

/// Decides whether a partition of `topic` owns the keys of a publish.
pub(super) fn judge_keys(publish: &Publish, topic: &Topic, leader: &Replica) -> Verdict {
    let check = publish.key_check.unwrap_or_default();
    let map = topic.slot_map.as_deref();
    let candidates = topic.checked_hashes();
    if map.is_none() && candidates.is_none() {
        // The receiving core may know of a cutover or a contract that this core has not applied yet.
        return if check.has_foreign_key {
            Verdict::Undecided
        } else {
            Verdict::Accept
        };
    }
    let is_outbox = (publish.batches.start()).is_some_and(|start| start.producer.id.is_outbox());
    if is_outbox && !holds(Rule::DeadLetterPlaced) {
        return Verdict::Accept;
    }
    let epoch = map.map_or(0, SlotMap::epoch);
    let is_paused = map.is_some_and(|map| map.is_paused(publish.partition.partition.get()));
    let is_open = leader.grace.is_open(leader.epoch());
    let tolerated =
        candidates.and_then(|candidates| judge_in_grace(check, candidates, epoch, is_open));
    let verdict = match (candidates, check.hashes) {
        _ if check.epoch < epoch || is_paused => Verdict::Undecided,
        // The outbox may have given up this batch, after it checked the keys with the current candidates (invariant 2).
        (Some(candidates), Some(hashes)) if is_outbox && hashes.candidates != candidates => {
            Verdict::Undecided
        }
        (Some(candidates), Some(hashes)) => hashes.verdict(candidates),
        (Some(_), None) => Verdict::Undecided,
        (None, _) if !check.has_foreign_key => Verdict::Accept,
        (None, Some(_)) => Verdict::Undecided,
        (None, None) => Verdict::Moved,
    };
    let verdict = tolerated.filter(|_| !is_paused).unwrap_or(verdict);
    match verdict {
        Verdict::Accept => verdict,
        Verdict::Narrow(_) if !holds(Rule::NarrowedBeforeAppend) => Verdict::Accept,
        _ if !holds(Rule::MovedKeyRejected) => Verdict::Accept,
        _ if check.epoch > epoch => Verdict::Undecided,
        _ => verdict,
    }
}

/// Judges the keys by the partition count before the latest cutover, if that still applies to the producer and permits them.
/// `epoch` is the leader's slot epoch, and `is_open` says whether it is in its grace period.
fn judge_in_grace(
    check: KeyCheck,
    candidates: KeyHashes,
    epoch: u32,
    is_open: bool,
) -> Option<Verdict> {
    let hashes = check.hashes.filter(|_| check.grace_ms > 0)?;
    // The receiving core may have applied the cutover before or after the leader.
    let fitting = match (i64::from(check.epoch) - i64::from(epoch), is_open) {
        (1, _) | (0, true) => hashes.fitted_previous,
        (-1, true) => hashes.fitting,
        _ => return None,
    };
    let verdict = HashCheck { fitting, ..hashes }.verdict(candidates);
    matches!(verdict, Verdict::Accept | Verdict::Narrow(_)).then_some(verdict)
}

/// Checks that the partition owns the keys of a publish, and is not paused.
pub(super) fn check_keys(
    publish: &Publish,
    leader: &Replica,
    image: &Image,
) -> Result<(), Rejection> {
    let topic = image.topic(publish.partition.topic);
    let rejection = match topic.map_or(Verdict::Accept, |topic| judge_keys(publish, topic, leader))
    {
        Verdict::Accept => return Ok(()),
        Verdict::Undecided => Rejection::SlotPaused,
        Verdict::Narrow(_) => Rejection::PartitionerUndecided,
        Verdict::Moved => Rejection::WrongPartition,
        Verdict::Conflict(conflict) => Rejection::PartitionerConflict(Some(conflict)),
    };
    if !is_ready(leader) {
        return Err(Rejection::SlotPaused);
    }
    // The retry of a batch that was appended before the cutover must be reported as a duplicate.
    if let [only] = publish.batches.batches()
        && !matches!(
            leader.producers().check(&only.header),
            SequenceCheck::NoProducerId | SequenceCheck::Next | SequenceCheck::UnknownProducer
        )
    {
        return Ok(());
    }
    Err(rejection)
}
