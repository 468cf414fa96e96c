//! Holds the writes that need a confirmation before they are appended: that of their transaction coordinator
//! ([`super::verification`]), and then that of the object catalog ([`super::pins`]).
//!
//! Invariants:
//! 1. A write never overtakes a held one of the same producer. The service layer orders those without a producer id.
//! 2. Only the first write of a queue is being verified, and none is queued unless it or an earlier one needs a confirmation.
//! 3. The held writes are bounded in size, and one tenant cannot exhaust that limit.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use super::context::CoreContext;
use super::coordinators::Coordinators;
use super::pins::Pins;
use super::producers::ProducerAdmission;
use super::verification::{self, Verification};
use crate::context::Environment;
use crate::fairness::SharedLimit;
use crate::ids::{PartitionId, Producer, ProducerId, TenantId};
use crate::objects::Ticket;
use crate::partition::Partitions;
use crate::rejection::Rejection;
use crate::request::{GroupAction, GroupRequest, Publish, RequestId, RequestResult};
use crate::transaction::{Marker, TransactionRef, TransactionalCommit};

/// The minimum size with which a held write counts, in bytes. It bounds their number.
const WRITE_BYTES_MIN: usize = 4 << 10;
/// The same for a publish with references, which has several calls in flight.
const PINNED_BYTES_MIN: usize = 16 << 10;
/// Maximum length of a queue.
const QUEUE_MAX: usize = 256;
/// Maximum length of a queue that a transactional write without references joins. Each may need a round trip of its own.
const TRANSACTIONAL_QUEUE_MAX: usize = 64;

/// The held writes of one core.
#[derive(Debug)]
pub(super) struct HeldWrites {
    queues: BTreeMap<QueueId, VecDeque<Held>>,
    limits: Limits,
    /// See [`Ticket::sequence`].
    next_ticket: u64,
}

/// The memory of the held writes. An unresponsive catalog cannot use up that of transactions, nor the reverse.
#[derive(Debug)]
struct Limits {
    transactions: SharedLimit,
    pins: SharedLimit,
}

impl Limits {
    fn of(&mut self, write: &Write) -> &mut SharedLimit {
        if write.waits_only_for_transaction() {
            &mut self.transactions
        } else {
            &mut self.pins
        }
    }
}

/// The writes of one producer to one log, or those without a producer id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    pub partition: PartitionId,
    pub producer: Option<ProducerId>,
}

/// A request that may need a confirmation.
#[derive(Debug)]
pub(super) enum Write {
    Publish(Publish),
    Commit(OffsetCommit),
}

/// A [`GroupAction::CommitInTransaction`] with its address.
#[derive(Debug)]
pub(super) struct OffsetCommit {
    pub coordinator: PartitionId,
    pub tenant: TenantId,
    pub group: String,
    pub commit: Box<TransactionalCommit>,
}

#[derive(Debug)]
struct Held {
    id: RequestId,
    write: Write,
    tenant: TenantId,
    /// The size with which the write counts toward the limit.
    bytes: usize,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// No confirmation has been requested.
    Queued,
    Verifying(Verification),
    Verified,
    Pinning(Pins),
}

/// The subsystems that append a write once it is released.
pub(super) struct Appenders<'a> {
    pub producers: &'a mut ProducerAdmission,
    pub coordinators: &'a mut Coordinators,
    pub partitions: &'a mut Partitions,
}

impl HeldWrites {
    pub fn new(memory_bytes: usize) -> Self {
        let limit_bytes = (memory_bytes / 8).max(1 << 20);
        Self {
            queues: BTreeMap::new(),
            limits: Limits {
                transactions: SharedLimit::new(limit_bytes),
                pins: SharedLimit::new(limit_bytes),
            },
            next_ticket: 0,
        }
    }

    /// Whether the publish needs a confirmation, or follows one that is held.
    #[inline]
    pub fn must_hold(&self, publish: &Publish, partitions: &Partitions, env: &Environment) -> bool {
        let follows_held = || {
            let start = publish.batches.start();
            start.is_some_and(|start| self.holds(publish.partition, start.producer.id))
        };
        !publish.batches.references().is_empty()
            || verification::is_required(publish, partitions, env)
            || (!self.queues.is_empty() && follows_held())
    }

    /// Whether a write of the producer to the partition is held.
    pub fn holds(&self, partition: PartitionId, producer: ProducerId) -> bool {
        let producer = Some(producer);
        self.queues.contains_key(&QueueId {
            partition,
            producer,
        })
    }

    /// Queues a write, or rejects it.
    pub fn hold(&mut self, id: RequestId, write: Write, to: &mut Appenders, cx: &mut CoreContext) {
        let queue = write.queue();
        let tenant = write.tenant(cx.env);
        let bytes = write.bytes();
        if let Err(rejection) = self.check_admission(&write, bytes, cx.env) {
            return to.reject(id, &write, rejection, cx);
        }
        self.limits.of(&write).add(tenant, bytes);
        self.queues.entry(queue).or_default().push_back(Held {
            id,
            write,
            tenant,
            bytes,
            stage: Stage::Queued,
        });
        self.advance(queue, to, cx);
    }

    fn check_admission(
        &mut self,
        write: &Write,
        bytes: usize,
        env: &Environment,
    ) -> Result<(), Rejection> {
        let tenant = write.tenant(env);
        // The offsets partitions are shared, so a tenant could otherwise fill the queue of another one's producer.
        // The owner depends on the id of the offsets topic. A core that does not know it yet is not the coordinator.
        if let Write::Commit(offsets) = write
            && env.image.offsets_topic().is_some()
            && !env
                .image
                .owns_producer_id(tenant, offsets.commit.producer.id)
        {
            return Err(Rejection::InvalidProducerIdMapping);
        }
        let (queue_max, overloaded) = if write.waits_only_for_transaction() {
            (TRANSACTIONAL_QUEUE_MAX, verification::unavailable(write))
        } else {
            (QUEUE_MAX, Rejection::Overloaded)
        };
        let queued = self.queues.get(&write.queue()).map_or(0, VecDeque::len);
        let limit = self.limits.of(write);
        // A tenant may always have one held write, or a write that exceeds its share would fail on every retry.
        let fits = limit.used(tenant) == 0 || limit.fits(tenant, bytes);
        if fits && queued < queue_max {
            Ok(())
        } else {
            Err(overloaded)
        }
    }

    /// Requests the confirmations that are due, and appends or rejects the writes that no longer wait.
    fn advance(&mut self, queue: QueueId, to: &mut Appenders, cx: &mut CoreContext) {
        let mut waiting = VecDeque::new();
        for mut held in self.queues.remove(&queue).unwrap_or_default() {
            // The writes without a producer id come from unrelated clients, so they do not wait for each other.
            let ahead = if queue.producer.is_some() {
                waiting.front()
            } else {
                None
            };
            let outcome = self.poll(&mut held, ahead, to.partitions, cx);
            if outcome == Ok(false) {
                waiting.push_back(held);
                continue;
            }
            self.limits.of(&held.write).release(held.tenant, held.bytes);
            match (outcome, held.stage, held.write) {
                (Err(rejection), _, write) => to.reject(held.id, &write, rejection, cx),
                (Ok(_), Stage::Pinning(pins), Write::Publish(publish)) => {
                    pins.finish(held.id, publish, to, cx)
                }
                (Ok(_), _, write) => to.append(held.id, write, cx),
            }
        }
        if !waiting.is_empty() {
            self.queues.insert(queue, waiting);
        }
    }

    /// Moves a write to its next stage, and returns whether it can be released. `ahead` is the first write that it must
    /// not overtake.
    fn poll(
        &mut self,
        held: &mut Held,
        ahead: Option<&Held>,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Result<bool, Rejection> {
        let queue = held.write.queue();
        if matches!(held.stage, Stage::Queued) {
            let needs_verification = match &held.write {
                Write::Publish(publish) => verification::is_required(publish, partitions, cx.env),
                Write::Commit(_) => true,
            };
            match ahead {
                None if needs_verification => {
                    let verification =
                        Verification::start(&held.write, held.tenant, partitions, cx)?;
                    held.stage = Stage::Verifying(verification);
                }
                // An earlier write may open the transaction, or be rejected by its coordinator.
                Some(first) if needs_verification || matches!(first.stage, Stage::Verifying(_)) => {
                    return Ok(false);
                }
                _ => {}
            }
        }
        // Pins need not wait for earlier writes, so a producer's round trips to the catalog overlap. A publish that only
        // follows pins has an empty set of its own, so that it times out with them and stays in its leader epoch.
        let follows_pins = ahead.is_some_and(|first| matches!(first.stage, Stage::Pinning(_)));
        if let (Stage::Queued | Stage::Verified, Write::Publish(publish)) =
            (&held.stage, &held.write)
            && (follows_pins || !publish.batches.references().is_empty())
        {
            held.stage = Stage::Pinning(Pins::new(publish, self.next_ticket, partitions, cx.env)?);
            self.next_ticket += 1;
        }
        let is_confirmed = match (&mut held.stage, &held.write) {
            (Stage::Verifying(_), _) => false,
            (Stage::Pinning(pins), Write::Publish(publish)) => pins.poll(queue, publish, cx),
            _ => true,
        };
        Ok(is_confirmed && ahead.is_none())
    }

    /// Handles the response of a transaction coordinator.
    pub fn on_verified(
        &mut self,
        queue: QueueId,
        result: RequestResult,
        to: &mut Appenders,
        cx: &mut CoreContext,
    ) {
        let Some(writes) = self.queues.get_mut(&queue) else {
            return;
        };
        let Some(held) = writes.front_mut() else {
            return;
        };
        let Stage::Verifying(verification) = &held.stage else {
            return;
        };
        match verification.conclude(&mut held.write, result, to.partitions) {
            Ok(()) => held.stage = Stage::Verified,
            Err(rejection) => {
                self.limits.of(&held.write).release(held.tenant, held.bytes);
                to.reject(held.id, &held.write, rejection, cx);
                writes.pop_front();
            }
        }
        self.advance(queue, to, cx);
    }

    /// Notes that a marker has reached a group of this offsets partition.
    pub fn on_group_marker(&mut self, partition: PartitionId, marker: &Marker) {
        let producer = Some(marker.producer.id);
        let writes = self.queues.get_mut(&QueueId {
            partition,
            producer,
        });
        // The marker can overtake the coordinator's confirmation. The held offset commit must then be rejected, because
        // its transaction has ended.
        if let Some(held) = writes.and_then(VecDeque::front_mut)
            && let Stage::Verifying(verification) = &mut held.stage
        {
            verification.on_marker(marker);
        }
    }

    /// Handles the response of the catalog to one pin.
    pub fn on_pinned(
        &mut self,
        queue: QueueId,
        ticket: Ticket,
        result: RequestResult,
        to: &mut Appenders,
        cx: &mut CoreContext,
    ) {
        let mut writes = self.queues.get_mut(&queue).into_iter().flatten();
        let pins = writes.find_map(|held| match &mut held.stage {
            Stage::Pinning(pins) if pins.ticket() == ticket => Some(pins),
            _ => None,
        });
        // The publish may have timed out before the catalog responded.
        if let Some(pins) = pins {
            pins.on_response(result);
            self.advance(queue, to, cx);
        }
    }

    /// Rejects the publishes whose pins have timed out. Called once a second, and at shutdown.
    pub fn maintain(&mut self, to: &mut Appenders, cx: &mut CoreContext) {
        for queue in Vec::from_iter(self.queues.keys().copied()) {
            self.advance(queue, to, cx);
        }
    }

    /// The lowest ticket number with which references may still be appended to the partition.
    pub fn oldest_ticket(&self, partition: PartitionId) -> u64 {
        let first = QueueId {
            partition,
            producer: None,
        };
        let queues = self
            .queues
            .range(first..)
            .take_while(|(queue, _)| queue.partition == partition);
        let tickets = queues
            .flat_map(|(_, writes)| writes)
            .filter_map(|held| match &held.stage {
                Stage::Pinning(pins) => Some(pins.ticket().sequence),
                _ => None,
            });
        tickets.min().unwrap_or(self.next_ticket)
    }
}

impl Write {
    pub fn queue(&self) -> QueueId {
        let partition = match self {
            Self::Publish(publish) => publish.partition,
            Self::Commit(offsets) => offsets.coordinator,
        };
        let producer = self.producer().map(|producer| producer.id);
        QueueId {
            partition,
            producer,
        }
    }

    pub fn producer(&self) -> Option<Producer> {
        match self {
            Self::Publish(publish) => publish.batches.start().map(|start| start.producer),
            Self::Commit(offsets) => Some(offsets.commit.producer),
        }
    }

    pub fn transaction(&self) -> Option<&TransactionRef> {
        match self {
            Self::Publish(publish) => publish.transaction.as_deref(),
            Self::Commit(offsets) => Some(&offsets.commit.transaction),
        }
    }

    fn waits_only_for_transaction(&self) -> bool {
        match self {
            Self::Publish(publish) => {
                publish.transaction.is_some() && publish.batches.references().is_empty()
            }
            Self::Commit(_) => true,
        }
    }

    fn tenant(&self, env: &Environment) -> TenantId {
        match self {
            Self::Publish(publish) => env.image.share_of_topic(publish.partition.topic).tenant,
            Self::Commit(offsets) => offsets.tenant,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Publish(publish) if publish.batches.references().is_empty() => {
                publish.batches.bytes().len().max(WRITE_BYTES_MIN)
            }
            Self::Publish(publish) => publish.batches.bytes().len().max(PINNED_BYTES_MIN),
            Self::Commit(offsets) => {
                let encoded = crate::encoding::encode(&offsets.commit, 0);
                (offsets.group.len() + encoded.len()).max(WRITE_BYTES_MIN)
            }
        }
    }
}

impl Appenders<'_> {
    fn append(&mut self, id: RequestId, write: Write, cx: &mut CoreContext) {
        match write {
            Write::Publish(publish) => self.producers.publish(id, publish, self.partitions, cx),
            Write::Commit(offsets) => {
                let request = GroupRequest {
                    coordinator: offsets.coordinator,
                    group: offsets.group,
                    action: GroupAction::CommitInTransaction(offsets.commit),
                    tenant: Some(offsets.tenant),
                };
                if let Err(rejection) = self.coordinators.handle(id, request, self.partitions, cx) {
                    cx.reply(id, Err(rejection));
                }
            }
        }
    }

    fn reject(&mut self, id: RequestId, write: &Write, rejection: Rejection, cx: &mut CoreContext) {
        match write {
            Write::Publish(publish) => self.producers.reject(id, publish, rejection, cx),
            Write::Commit(_) => cx.reply(id, Err(rejection)),
        }
    }
}
