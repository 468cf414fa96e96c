//! Asks the catalog to pin the objects that a publish refers to ([`crate::objects`]). The publish is
//! [held](super::held) until then.
//!
//! Invariant: a publish with references is appended only in the leader epoch of its ticket, after all its pins are
//! committed. A duplicate appends nothing, so it succeeds even if its objects have been deleted.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::calls::Caller;
use super::context::CoreContext;
use super::held::{Appenders, QueueId};
use crate::context::Environment;
use crate::ids::{Offset, PartitionId};
use crate::mutations::{Rule, holds};
use crate::objects::{
    CompactionBounds, ObjectAction, ObjectId, PinObject, ReferenceBounds, SettlePin, Ticket,
    catalog_of,
};
use crate::partition::{Partitions, Replica};
use crate::producer::SequenceCheck;
use crate::rejection::Rejection;
use crate::request::{Publish, Request, RequestId, RequestResult};
use crate::time::Monotonic;

/// Maximum number of pin requests in flight for one publish.
const CALLS_PER_PUBLISH_MAX: usize = 16;
/// Maximum time for which a publish waits for its pins, in milliseconds.
const WAIT_MS_MAX: u64 = 15_000;

/// The pins of one publish.
#[derive(Debug)]
pub(super) struct Pins {
    ticket: Ticket,
    /// A lower bound of the offsets of the publish.
    from: Offset,
    expires_at: Monotonic,
    /// The number of references whose pins were requested.
    requested: usize,
    /// The number of those requests that have ended.
    answered: usize,
    error: Option<Rejection>,
}

impl Pins {
    /// Starts an attempt with the ticket number `sequence`, if the partition accepts publishes.
    pub fn new(
        publish: &Publish,
        sequence: u64,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> Result<Self, Rejection> {
        let leader = partitions.resolve(publish.partition, env)?;
        leader.check_publish(publish, env)?;
        Ok(Self {
            ticket: Ticket {
                epoch: leader.epoch(),
                sequence,
            },
            from: leader.log().end(),
            expires_at: publish.deadline.min(env.now.monotonic.plus_ms(WAIT_MS_MAX)),
            requested: 0,
            answered: 0,
            error: None,
        })
    }

    pub fn ticket(&self) -> Ticket {
        self.ticket
    }

    /// Requests further pins. Returns whether the attempt is decided, so that [`Self::finish`] may follow.
    pub fn poll(&mut self, queue: QueueId, publish: &Publish, cx: &mut CoreContext) -> bool {
        let count = publish.batches.references().len();
        while self.error.is_none()
            && self.requested < count.min(self.answered + CALLS_PER_PUBLISH_MAX)
        {
            self.request_next(queue, publish, cx);
        }
        if self.expires_at <= cx.now || cx.env.is_stopping {
            self.error.get_or_insert(Rejection::CatalogUnavailable);
        }
        self.error.is_some() || self.answered == count || !holds(Rule::PinnedBeforeAppend)
    }

    fn request_next(&mut self, queue: QueueId, publish: &Publish, cx: &mut CoreContext) {
        let reference = &publish.batches.references()[self.requested];
        self.requested += 1;
        let Some(catalog) = catalog_of(&cx.env.image, reference.id) else {
            // The object may be in a catalog that this core's metadata does not have yet.
            self.answered += 1;
            self.error = Some(Rejection::CatalogUnavailable);
            return;
        };
        let pin = ObjectAction::Pin(PinObject {
            reference: reference.clone(),
            partition: publish.partition,
            ticket: self.ticket,
            from: self.from,
            is_copy: publish.batches.has_copies(),
        });
        cx.call(
            Caller::Pin(queue, self.ticket),
            catalog,
            Request::Object(catalog, Box::new(pin)),
        );
    }

    pub fn on_response(&mut self, result: RequestResult) {
        self.answered += 1;
        let error = result.err().map(|error| match error {
            // The client would take any other retriable error to be about its own partition.
            Rejection::ObjectStoreUnavailable => Rejection::ObjectStoreUnavailable,
            error if error.is_retriable() => Rejection::CatalogUnavailable,
            error => error,
        });
        self.error = self.error.or(error);
    }

    /// Appends or rejects the publish, and reports the outcome to the catalog.
    pub fn finish(
        self,
        id: RequestId,
        mut publish: Publish,
        to: &mut Appenders,
        cx: &mut CoreContext,
    ) {
        let partition = publish.partition;
        let ticket = self.ticket;
        let references = publish.batches.references()[..self.requested].iter();
        let objects: Vec<ObjectId> = references.map(|reference| reference.id).collect();
        let log_end =
            |partitions: &Partitions| partitions.get(partition).map(|replica| replica.log().end());
        let first = log_end(to.partitions);
        match self.check(&publish, to.partitions) {
            Ok(()) => {
                publish.leader_epoch = Some(ticket.epoch);
                to.producers.publish(id, publish, to.partitions, cx);
            }
            Err(rejection) => to.producers.reject(id, &publish, rejection, cx),
        }
        let offsets = first
            .zip(log_end(to.partitions))
            .filter(|(first, end)| first < end);
        for id in objects {
            let Some(catalog) = catalog_of(&cx.env.image, id) else {
                return;
            };
            let settle = ObjectAction::Settle(SettlePin {
                id,
                partition,
                ticket,
                offsets,
            });
            cx.call_without_response(catalog, Request::Object(catalog, Box::new(settle)));
        }
    }

    /// Checks that the publish may be passed to its partition.
    fn check(&self, publish: &Publish, partitions: &Partitions) -> Result<(), Rejection> {
        let replica = partitions
            .get(publish.partition)
            .ok_or(Rejection::NotLeader)?;
        // A log that accepts no appends may not know its duplicates, and rejects the publish with its own error.
        if let Some(error) = self.error
            && replica.check_appendable().is_ok()
            && !is_duplicate(publish, replica)
        {
            return Err(error);
        }
        if replica.epoch() == self.ticket.epoch {
            Ok(())
        } else {
            Err(Rejection::NotLeader)
        }
    }
}

/// The bounds of the references in a partition whose oldest attempt has the ticket number `oldest_ticket`.
pub(super) fn reference_bounds(
    partition: PartitionId,
    oldest_ticket: u64,
    partitions: &mut Partitions,
    env: &Environment,
) -> Result<ReferenceBounds, Rejection> {
    let leader = partitions.readable_leader(partition, None, env)?;
    leader.check_high_watermark()?;
    let topic = env.image.topic(partition.topic);
    let is_compacted = topic.is_some_and(|topic| topic.settings.is_compacted());
    Ok(ReferenceBounds {
        oldest_ticket: Ticket {
            epoch: leader.epoch(),
            sequence: oldest_ticket,
        },
        start: leader.replicated_start(),
        end: leader.log().end(),
        compaction: is_compacted.then(|| CompactionBounds {
            horizon: leader.compaction_horizon(),
            reach: leader.compaction_reach(),
        }),
    })
}

/// Whether the replica has already stored the batch of a publish.
fn is_duplicate(publish: &Publish, replica: &Replica) -> bool {
    let [only] = publish.batches.batches() else {
        return false;
    };
    matches!(
        replica.producers().check(&only.header),
        SequenceCheck::Duplicate(_) | SequenceCheck::OldDuplicate { .. }
    ) && holds(Rule::DuplicateNeedsNoPin)
}
