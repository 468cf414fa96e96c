//! The objects of one partition of the catalog, and their log format.
//!
//! Each record of the log has the complete state of one object, or its removal. The log can therefore be truncated once
//! every object has been written again.
//!
//! Invariants:
//! 1. `count` is charged for every object, and `bytes` has only tenants with objects.
//! 2. `awaited` counts the pins that await each topic, and has no other topics.
//! 3. `record_bytes` is the sum over all objects.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use corelog_batch::BatchHeader;
use minicbor::{Decode, Encode};

use super::{ObjectId, ObjectState, PayloadRef, Ticket, object_id};
use crate::encoding::encode;
use crate::fairness::SharedLimit;
use crate::ids::{Offset, PartitionId, TenantId, TopicId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::state_log::{Replayed, replay_values};

/// The estimated size of the record of an object without its pins, and of a pin, in bytes.
const OBJECT_BYTES: usize = 112;
const PIN_BYTES: usize = 48;

/// A session or a payload.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Object {
    #[n(0)]
    pub tenant: TenantId,
    #[n(1)]
    pub topic: TopicId,
    #[n(2)]
    pub size: u64,
    #[cbor(n(3), with = "minicbor::bytes")]
    pub sha256: Option<[u8; 32]>,
    #[n(4)]
    pub encryption_crc: u32,
    #[n(5)]
    pub expires_at_ms: u64,
    #[n(6)]
    pub state: ObjectState,
    /// One per partition. A pin remains after its offsets are deleted, because a redrive can return the message to the
    /// retry logs of that partition.
    #[n(7)]
    pub pins: Vec<Pin>,
    /// `Some(true)` if the object does not [opt its topics into references](super::opt_in), or has done so.
    #[n(8)]
    pub leaves_settings: Option<bool>,
}

/// The references to an object in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Pin {
    #[n(0)]
    pub partition: PartitionId,
    /// The latest attempt.
    #[n(1)]
    pub ticket: Ticket,
    /// A range with the references of all settled attempts.
    #[n(2)]
    pub offsets: Option<(Offset, Offset)>,
    /// If attempts are unsettled, a lower bound of their offsets.
    #[n(3)]
    pub pending_from: Option<Offset>,
    /// Whether attempts other than the latest may be unsettled.
    #[n(4)]
    pub has_several_pending: bool,
    /// Whether a restore has yet to create the topic.
    #[n(5)]
    pub awaits_topic: bool,
}

#[derive(Encode, Decode)]
struct Entry {
    #[cbor(n(0), with = "object_id")]
    id: ObjectId,
    #[n(1)]
    object: Option<Object>,
}

impl Object {
    pub fn matches(&self, reference: &PayloadRef) -> bool {
        (self.size, self.sha256) == (reference.size, Some(reference.sha256))
            && self.encryption_crc == crc32c::crc32c(reference.encryption.as_bytes())
    }

    pub fn is_deleted(&self) -> bool {
        matches!(self.state, ObjectState::Deleting | ObjectState::Expired)
    }

    /// Ends the unsettled attempts of a pin, which have appended at `offsets`.
    pub fn settle(&mut self, partition: PartitionId, offsets: Option<(Offset, Offset)>) {
        for pin in self
            .pins
            .iter_mut()
            .filter(|pin| pin.partition == partition)
        {
            let ranges = pin.offsets.into_iter().chain(offsets);
            pin.offsets = ranges.reduce(|(first, end), (other_first, other_end)| {
                (first.min(other_first), end.max(other_end))
            });
            pin.pending_from = None;
            pin.has_several_pending = false;
        }
        self.pins
            .retain(|pin| pin.offsets.is_some() || pin.pending_from.is_some());
        if self.pins.is_empty() {
            self.state = ObjectState::Open;
        }
    }

    /// Removes the offsets at and above `end` from a pin.
    pub fn truncate(&mut self, partition: PartitionId, end: Offset) {
        for pin in self
            .pins
            .iter_mut()
            .filter(|pin| pin.partition == partition)
        {
            pin.offsets = pin.offsets.map(|(from, to)| (from.min(end), to.min(end)));
        }
    }

    /// The estimated size of its record.
    pub fn record_bytes(&self) -> usize {
        OBJECT_BYTES + self.pins.len() * PIN_BYTES
    }

    fn awaited_topics(&self) -> impl Iterator<Item = TopicId> {
        let pins = self.pins.iter().filter(|pin| pin.awaits_topic);
        pins.map(|pin| pin.partition.topic)
    }

    fn stored_bytes(&self) -> u64 {
        // Without a digest, the size is only an upper bound, and the broker admits the body once it has arrived.
        if self.is_deleted() || self.sha256.is_none() {
            0
        } else {
            self.size
        }
    }
}

/// The objects by id, with the changes that are not in the log yet.
#[derive(Debug)]
pub(super) struct Table {
    objects: BTreeMap<ObjectId, Object>,
    unwritten: BTreeSet<ObjectId>,
    bytes: BTreeMap<TenantId, u64>,
    count: SharedLimit,
    awaited: BTreeMap<TopicId, usize>,
    record_bytes: usize,
}

impl Table {
    pub fn new(objects_max: usize) -> Self {
        Self {
            objects: BTreeMap::new(),
            unwritten: BTreeSet::new(),
            bytes: BTreeMap::new(),
            count: SharedLimit::new(objects_max),
            awaited: BTreeMap::new(),
            record_bytes: 0,
        }
    }

    /// The estimated size of the records of all objects.
    pub fn record_bytes(&self) -> usize {
        self.record_bytes
    }

    pub fn get(&self, id: ObjectId) -> Option<&Object> {
        self.objects.get(&id)
    }

    pub fn after(&self, id: Option<ObjectId>) -> impl Iterator<Item = (ObjectId, &Object)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        let objects = self.objects.range((from, Bound::Unbounded));
        objects.map(|(id, object)| (*id, object))
    }

    pub fn has_capacity(&self, tenant: TenantId) -> bool {
        self.count.fits(tenant, 1)
    }

    pub fn bytes_by_tenant(&self) -> impl Iterator<Item = (TenantId, u64)> {
        self.bytes.iter().map(|(tenant, bytes)| (*tenant, *bytes))
    }

    /// Whether a pin waits for a restore to create the topic.
    pub fn awaits(&self, topic: TopicId) -> bool {
        self.awaited.contains_key(&topic)
    }

    /// Adds, replaces or removes an object.
    pub fn write(&mut self, id: ObjectId, object: Option<Object>) {
        self.apply(id, object);
        self.unwritten.insert(id);
    }

    /// Changes an object, if it exists.
    pub fn update(&mut self, id: ObjectId, change: impl FnOnce(&mut Object)) {
        if let Some(mut object) = self.get(id).cloned() {
            change(&mut object);
            self.write(id, Some(object));
        }
    }

    fn apply(&mut self, id: ObjectId, object: Option<Object>) {
        if let Some(old) = self.objects.remove(&id) {
            self.count.release(old.tenant, 1);
            self.record_bytes -= old.record_bytes();
            let bytes = self.bytes.remove(&old.tenant).unwrap_or(0);
            let rest = bytes.saturating_sub(old.stored_bytes());
            self.bytes.extend((rest > 0).then_some((old.tenant, rest)));
            for topic in old.awaited_topics() {
                let pins = self.awaited.remove(&topic).unwrap_or(0);
                self.awaited.extend((pins > 1).then(|| (topic, pins - 1)));
            }
        }
        if let Some(mut new) = object {
            self.count.add(new.tenant, 1);
            self.record_bytes += new.record_bytes();
            let bytes = self.bytes.entry(new.tenant).or_default();
            *bytes = bytes.saturating_add(new.stored_bytes());
            for topic in new.awaited_topics() {
                *self.awaited.entry(topic).or_default() += 1;
            }
            new.pins.shrink_to_fit();
            self.objects.insert(id, new);
        }
    }

    /// The encoded entries to append.
    pub fn take_unwritten(&mut self) -> impl Iterator<Item = Vec<u8>> {
        core::mem::take(&mut self.unwritten).into_iter().map(|id| {
            let object = self.get(id).cloned();
            encode(&Entry { id, object }, 0)
        })
    }

    /// Applies a batch of the log.
    pub fn replay(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<Replayed, String> {
        replay_values(header, batch, |Entry { id, object }| self.apply(id, object))
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        self.count.check_invariants(checker);
        invariant_eq!(1, self.count.total(), self.objects.len());
        let record_bytes = checker
            .walk(self.objects.values())
            .map(Object::record_bytes);
        invariant_eq!(3, self.record_bytes, record_bytes.sum::<usize>());
        for (tenant, bytes) in checker.walk(&self.bytes) {
            invariant!(
                1,
                self.count.used(*tenant) > 0,
                "tenant {tenant} has {bytes} bytes without an object"
            );
        }
        for (topic, pins) in checker.walk(&self.awaited) {
            invariant!(2, *pins > 0, "topic {topic} is awaited without a pin");
        }
    }
}
