//! Holds a publish until the catalog has pinned the objects that it refers to ([`crate::objects`]).
//!
//! Invariants:
//! 1. A publish with references is appended only in the leader epoch of its ticket, after all its pins are committed.
//!    A duplicate appends nothing, so it succeeds even if its objects have been deleted.
//! 2. A publish never overtakes a held one of the same producer. The service layer orders those without a producer id.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::calls::Calls;
use super::producers::ProducerAdmission;
use crate::context::{Context, CoreSettings};
use crate::effect::{CallId, Effect};
use crate::fairness::SharedLimit;
use crate::ids::{Offset, PartitionId, ProducerId, TenantId};
use crate::mutations::{Rule, holds};
use crate::objects::{
    CompactionBounds, ObjectAction, ObjectId, PinObject, ReferenceBounds, SettlePin, Ticket,
    catalog_of,
};
use crate::partition::Partitions;
use crate::producer::SequenceCheck;
use crate::rejection::Rejection;
use crate::request::{Publish, Request, RequestId, RequestResult};
use crate::share::CallToken;

/// The minimum size with which a held publish counts, in bytes. It bounds their number.
const PUBLISH_BYTES_MIN: usize = 16 << 10;
/// Maximum number of held publishes per partition.
const HELD_MAX: usize = 256;
/// Maximum number of pin requests in flight for one publish.
const CALLS_PER_PUBLISH_MAX: usize = 16;
/// Maximum time for which a publish is held, in milliseconds.
const HOLD_MS_MAX: u64 = 15_000;

/// The held publishes of one core.
#[derive(Debug)]
pub(super) struct Pins {
    held: BTreeMap<PartitionId, VecDeque<Held>>,
    limit: SharedLimit,
    calls: Calls,
    next_sequence: u64,
}

#[derive(Debug)]
struct Held {
    id: RequestId,
    publish: Publish,
    tenant: TenantId,
    ticket: Ticket,
    from: Offset,
    expires_at: crate::time::Monotonic,
    /// The number of references whose pins were requested, and confirmed.
    requested: usize,
    pinned: usize,
    error: Option<Rejection>,
}

/// The subsystems that a publish passes through.
pub(super) struct Appenders<'a> {
    pub producers: &'a mut ProducerAdmission,
    pub partitions: &'a mut Partitions,
}

impl Pins {
    pub fn new(settings: &CoreSettings) -> Self {
        Self {
            held: BTreeMap::new(),
            limit: SharedLimit::new((settings.memory_bytes / 8).max(1 << 20)),
            calls: Calls::default(),
            next_sequence: 0,
        }
    }

    /// Appends a publish, or holds it.
    pub fn publish(
        &mut self,
        id: RequestId,
        publish: Publish,
        to: &mut Appenders,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        let partition = publish.partition;
        let follows = |held: &VecDeque<Held>| {
            let mut earlier = held.iter().filter_map(|held| producer_of(&held.publish));
            earlier.any(|producer| Some(producer) == producer_of(&publish))
        };
        let count = self.held.get(&partition).map_or(0, VecDeque::len);
        let has_references = !publish.batches.references().is_empty();
        if !has_references && !self.held.get(&partition).is_some_and(follows) {
            return to.producers.publish(id, publish, to.partitions, cx);
        }
        let tenant = cx.env.image.share_of_topic(partition.topic).tenant;
        let admitted = to.partitions.resolve(partition, cx.env).and_then(|leader| {
            leader.check_publish(&publish, cx.env)?;
            let fits = self.limit.used(tenant) == 0 || self.limit.fits(tenant, cost(&publish));
            if fits && count < HELD_MAX {
                Ok((leader.epoch(), leader.log().end()))
            } else {
                Err(Rejection::Overloaded)
            }
        });
        let (epoch, from) = admitted.inspect_err(|rejection| {
            to.producers
                .on_publish_rejected(&publish, *rejection, cx.now)
        })?;
        self.limit.add(tenant, cost(&publish));
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.held.entry(partition).or_default().push_back(Held {
            id,
            expires_at: publish.deadline.min(cx.now.plus_ms(HOLD_MS_MAX)),
            publish,
            tenant,
            ticket: Ticket { epoch, sequence },
            from,
            requested: 0,
            pinned: 0,
            error: None,
        });
        self.advance(partition, to, cx);
        Ok(())
    }

    /// Whether a publish of the producer to the partition is held.
    pub fn holds(&self, partition: PartitionId, producer: ProducerId) -> bool {
        let mut held = self.held.get(&partition).into_iter().flatten();
        held.any(|held| producer_of(&held.publish) == Some(producer))
    }

    fn request_pin(calls: &mut Calls, held: &mut Held, index: usize, cx: &mut Context) {
        let (partition, batches) = (held.publish.partition, &held.publish.batches);
        let reference = &batches.references()[index];
        let Some(catalog) = catalog_of(&cx.env.image, reference.id) else {
            // The object may be in a catalog that this core's metadata does not have yet.
            held.pinned += 1;
            held.error = Some(Rejection::CatalogUnavailable);
            return;
        };
        let pin = ObjectAction::Pin(PinObject {
            reference: reference.clone(),
            partition,
            ticket: held.ticket,
            from: held.from,
            is_copy: batches.has_copies(),
        });
        let request = Box::new(Request::Object(catalog, Box::new(pin)));
        let token = CallToken(held.ticket.sequence);
        calls.send(partition, token, catalog, request, cx);
    }

    pub fn on_response(
        &mut self,
        call: CallId,
        result: &RequestResult,
        to: &mut Appenders,
        cx: &mut Context,
    ) {
        let Some((partition, CallToken(sequence))) = self.calls.finish(call) else {
            return;
        };
        let mut held = self.held.get_mut(&partition).into_iter().flatten();
        if let Some(held) = held.find(|held| held.ticket.sequence == sequence) {
            held.pinned += 1;
            let error = result.as_ref().err().map(|error| match *error {
                // The client would take any other retriable error to be about its own partition.
                Rejection::ObjectStoreUnavailable => Rejection::ObjectStoreUnavailable,
                error if error.is_retriable() => Rejection::CatalogUnavailable,
                error => error,
            });
            held.error = held.error.or(error);
            self.advance(partition, to, cx);
        }
    }

    /// Requests pins, and appends or rejects the publishes that no longer wait.
    fn advance(&mut self, partition: PartitionId, to: &mut Appenders, cx: &mut Context) {
        let mut waiting = VecDeque::<Held>::new();
        let mut blocked = BTreeSet::new();
        for mut held in self.held.remove(&partition).unwrap_or_default() {
            let (count, producer) = (
                held.publish.batches.references().len(),
                producer_of(&held.publish),
            );
            while held.error.is_none()
                && held.requested < count.min(held.pinned + CALLS_PER_PUBLISH_MAX)
            {
                let index = held.requested;
                held.requested += 1;
                Self::request_pin(&mut self.calls, &mut held, index, cx);
            }
            if held.expires_at <= cx.now || cx.env.is_stopping {
                held.error.get_or_insert(Rejection::CatalogUnavailable);
            }
            let is_pinned = held.pinned == count || !holds(Rule::PinnedBeforeAppend);
            let is_next = producer.is_none_or(|producer| !blocked.contains(&producer));
            if !is_next || (held.error.is_none() && !is_pinned) {
                blocked.extend(producer);
                waiting.push_back(held);
                continue;
            }

            self.limit.release(held.tenant, cost(&held.publish));
            finish(held, to, cx);
        }
        if !waiting.is_empty() {
            self.held.insert(partition, waiting);
        }
    }

    /// Times out calls and publishes. Called once a second, and at shutdown.
    pub fn maintain(&mut self, to: &mut Appenders, cx: &mut Context) {
        for call in self.calls.overdue(cx) {
            self.on_response(call, &Err(Rejection::RequestTimedOut), to, cx);
        }
        for partition in Vec::from_iter(self.held.keys().copied()) {
            self.advance(partition, to, cx);
        }
    }

    /// The bounds of the references in a partition that this core leads.
    pub fn bounds(
        &self,
        partition: PartitionId,
        partitions: &mut Partitions,
        cx: &Context,
    ) -> Result<ReferenceBounds, Rejection> {
        let leader = partitions.readable_leader(partition, None, cx.env)?;
        leader.check_high_watermark()?;
        let oldest = self.held.get(&partition).and_then(VecDeque::front);
        let topic = cx.env.image.topic(partition.topic);
        let is_compacted = topic.is_some_and(|topic| topic.settings.is_compacted());
        Ok(ReferenceBounds {
            oldest_ticket: Ticket {
                epoch: leader.epoch(),
                sequence: oldest.map_or(self.next_sequence, |oldest| oldest.ticket.sequence),
            },
            start: leader.replicated_start(),
            end: leader.log().end(),
            compaction: is_compacted.then(|| CompactionBounds {
                horizon: leader.compaction_horizon(),
                reach: leader.compaction_reach(),
            }),
        })
    }
}

/// Appends or rejects a publish, and reports the outcome to the catalog.
fn finish(held: Held, to: &mut Appenders, cx: &mut Context) {
    let (mut publish, ticket) = (held.publish, held.ticket);
    let partition = publish.partition;
    let references = publish.batches.references()[..held.requested].iter();
    let ids: Vec<ObjectId> = references.map(|reference| reference.id).collect();
    let end =
        |partitions: &Partitions| partitions.get(partition).map(|replica| replica.log().end());
    let is_current =
        (to.partitions.get(partition)).is_some_and(|replica| replica.epoch() == ticket.epoch);
    let first = end(to.partitions);
    // A log that accepts no appends may not know its duplicates, and rejects the publish with its own error.
    let is_appendable =
        (to.partitions.get(partition)).is_some_and(|replica| replica.check_appendable().is_ok());
    let error = held
        .error
        .filter(|_| is_appendable && !is_duplicate(&publish, to.partitions));
    let result = match error.or((!is_current).then_some(Rejection::NotLeader)) {
        Some(rejection) => {
            to.producers
                .on_publish_rejected(&publish, rejection, cx.now);
            Err(rejection)
        }
        None => {
            publish.leader_epoch = Some(ticket.epoch);
            to.producers.publish(held.id, publish, to.partitions, cx)
        }
    };
    if let Err(rejection) = result {
        cx.reply(held.id, Err(rejection));
    }
    let offsets = first
        .zip(end(to.partitions))
        .filter(|range| range.0 < range.1);
    for id in ids {
        let Some(catalog) = catalog_of(&cx.env.image, id) else {
            return;
        };
        let settle = ObjectAction::Settle(SettlePin {
            id,
            partition,
            ticket,
            offsets,
        });
        let call = Effect::Call {
            id: cx.next_call_id(),
            partition: catalog,
            request: Box::new(Request::Object(catalog, Box::new(settle))),
        };
        cx.emit(call);
    }
}

/// Whether the partition has already stored the batch of a publish.
fn is_duplicate(publish: &Publish, partitions: &Partitions) -> bool {
    let replica = partitions.get(publish.partition);
    let (Some(replica), [only]) = (replica, publish.batches.batches()) else {
        return false;
    };
    matches!(
        replica.producers().check(&only.header),
        SequenceCheck::Duplicate(_) | SequenceCheck::OldDuplicate { .. }
    ) && holds(Rule::DuplicateNeedsNoPin)
}

fn producer_of(publish: &Publish) -> Option<ProducerId> {
    publish.batches.start().map(|start| start.producer.id)
}

fn cost(publish: &Publish) -> usize {
    publish.batches.bytes().len().max(PUBLISH_BYTES_MIN)
}
