//! The state machine of one partition of the catalog.
//!
//! Invariants:
//! 1. At most [`CONFIRMATIONS_MAX`] pins wait for the store.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_batch::payload::is_valid_encryption;

use super::calls::{CallResponse, CallResult, CatalogCall};
use super::collector::{Collector, may_have_lost_pins};
use super::table::{Object, Pin, Table};
use super::{
    AdoptObject, FindObject, FinishUpload, ObjectAction, ObjectId, ObjectInfo, ObjectResponse,
    ObjectState, OpenUpload, PAYLOAD_BYTES_MAX, PayloadRef, PinObject, Session, SettlePin,
    StateContext, Ticket, issuing_epoch, new_id, payload_path,
};
use crate::ids::{LeaderEpoch, Offset, RequestId, TenantId, TopicId};
use crate::invariants::{Checker, invariant};
use crate::metadata::MetadataRecord;
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::state_log::{
    BATCH_BYTES, Part, Progress, Replayed, StateEffect, StateMachine, StateSize,
};
use crate::store::{
    PATHS_MAX, StoreError, StoreRequest, StoreResponse, StoreResult, StoreSettings,
};

/// Maximum number of pins that wait for the store to confirm their object.
const CONFIRMATIONS_MAX: usize = 256;
/// Maximum number of partitions to which clients can publish one upload.
const UPLOAD_PINS_MAX: usize = 64;

impl StateContext<'_> {
    /// The error is retriable, because the sender's metadata may be ahead of this core's.
    fn tenant_of(&self, topic: TopicId) -> Result<TenantId, Rejection> {
        let topic = self.image.topic(topic);
        let tenant = topic.and_then(|topic| self.image.registry().tenant_named(&topic.tenant));
        Ok(tenant.ok_or(Rejection::UnknownTopicOrPartition)?.id)
    }

    /// Whether the metadata lists the topic as deleted, or its restore as aborted.
    pub(super) fn is_deleted(&self, topic: TopicId) -> bool {
        self.image.is_deleted_remote_topic(topic)
    }
}

/// One partition of the catalog.
#[derive(Debug)]
pub(crate) struct Catalog {
    table: Table,
    collector: Collector,
    confirmations: BTreeMap<u64, (RequestId, PinObject)>,
    /// The last object that the snapshot has written.
    snapshot_cursor: Option<ObjectId>,
}

impl Catalog {
    pub fn new(settings: &StoreSettings) -> Self {
        Self {
            table: Table::new(settings.objects_max),
            collector: Collector::default(),
            confirmations: BTreeMap::new(),
            snapshot_cursor: None,
        }
    }

    /// The size of each tenant's upload sessions and payloads, in bytes.
    pub fn usage(&self) -> impl Iterator<Item = (TenantId, u64)> {
        self.table.bytes_by_tenant()
    }
}

impl StateMachine for Catalog {
    type Response = ObjectResponse;
    type Call = CatalogCall;
    type CallResponse = CallResponse;
    /// A record to propose.
    type Effect = Box<MetadataRecord>;

    fn replay(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<Replayed, String> {
        self.table.replay(header, batch)
    }

    fn flush(&mut self, cx: &mut StateContext) {
        cx.append_values(self.table.take_unwritten());
    }

    fn write_snapshot(&mut self, part: Part, _: &mut StateContext) -> Progress {
        if part == Part::First {
            self.snapshot_cursor = None;
        }
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            let Some((id, object)) = self.table.after(self.snapshot_cursor).next() else {
                return Progress::Finished;
            };
            bytes += object.record_bytes();
            self.table.write(id, Some(object.clone()));
            self.snapshot_cursor = Some(id);
        }
        Progress::Written
    }

    fn close(&mut self) -> Vec<RequestId> {
        self.confirmations.values().map(|(id, _)| *id).collect()
    }

    fn on_store(&mut self, token: u64, result: StoreResult, cx: &mut StateContext) {
        let Some((id, pin)) = self.confirmations.remove(&token) else {
            return self.collector.on_store(token, result, &mut self.table, cx);
        };
        // The upload has verified the digest, and the object cannot be overwritten.
        let result = match result {
            Ok(StoreResponse::Size(size)) if size == pin.reference.size => self.pin(&pin, cx),
            Ok(_) | Err(StoreError::NotFound) => Err(Rejection::UploadIncomplete),
            Err(StoreError::Unavailable) => Err(Rejection::ObjectStoreUnavailable),
        };
        let response = result.map(ObjectResponse::Pin);
        cx.reply(id, response);
    }

    fn on_response(&mut self, token: u64, result: CallResult, cx: &mut StateContext) {
        self.collector
            .on_response(token, result, &mut self.table, cx);
    }

    fn maintain(&mut self, cx: &mut StateContext) {
        self.collector.maintain(&mut self.table, cx);
        cx.snapshot_if_due(StateSize {
            live_bytes: self.table.record_bytes() as u64,
            growth_bytes_min: cx.settings.snapshot_bytes,
        });
    }

    fn check_invariants(&self, checker: &mut Checker) {
        self.table.check_invariants(checker);
        let waiting = self.confirmations.len();
        invariant!(
            1,
            waiting <= CONFIRMATIONS_MAX,
            "{waiting} pins are waiting"
        );
    }
}

impl Catalog {
    pub fn handle(&mut self, id: RequestId, action: ObjectAction, cx: &mut StateContext) {
        let response = match action {
            ObjectAction::Open(open) => self.open(open, cx).map(ObjectResponse::Open),
            ObjectAction::Finish(finish) => self.finish(&finish, cx).map(ObjectResponse::Finish),
            ObjectAction::Find(find) => match self.find(&find, cx) {
                Ok(()) => {
                    let found = StateEffect::Reply(id, Ok(ObjectResponse::Find(())));
                    return cx.outputs.immediate.push(found);
                }
                Err(rejection) => Err(rejection),
            },
            ObjectAction::Adopt(adopt) => self.adopt(&adopt, cx).map(ObjectResponse::Adopt),
            // Until this core has applied the deletion, it may accept further pins.
            ObjectAction::NeedsDeletion(topic) => Ok(ObjectResponse::NeedsDeletion(
                !cx.is_deleted(topic) || self.table.awaits(topic),
            )),
            ObjectAction::List(list) => {
                Ok(ObjectResponse::List(self.list(list.after.map(ObjectId))))
            }
            ObjectAction::Settle(settle) => {
                self.settle(&settle);
                Ok(ObjectResponse::Settle(()))
            }
            ObjectAction::Pin(pin) => match self.check_pin(&pin, cx) {
                Ok(Some(object))
                    if object.state == ObjectState::Open && holds(Rule::UploadConfirmed) =>
                {
                    if self.confirmations.len() < CONFIRMATIONS_MAX {
                        let path = payload_path(object.tenant, pin.reference.id);
                        let token = cx.store(StoreRequest::Head { path });
                        self.confirmations.insert(token, (id, pin));
                        return;
                    }
                    Err(Rejection::Overloaded)
                }
                _ => self.pin(&pin, cx).map(ObjectResponse::Pin),
            },
        };
        cx.reply(id, response);
    }

    fn open(&mut self, open: OpenUpload, cx: &mut StateContext) -> Result<Session, Rejection> {
        let tenant = cx.tenant_of(open.topic)?;
        let id = new_id(cx.log, cx.epoch, open.nonce);
        if open.size > PAYLOAD_BYTES_MAX {
            return Err(Rejection::PayloadTooLarge);
        }
        if !is_valid_encryption(&open.encryption) {
            return Err(Rejection::InvalidRequest);
        }
        let mut object = Object {
            tenant,
            topic: open.topic,
            size: open.size,
            sha256: open.sha256,
            encryption_crc: crc32c::crc32c(open.encryption.as_bytes()),
            expires_at_ms: cx.now.wall.0.saturating_add(cx.config.object_url_ttl_ms),
            state: ObjectState::Open,
            pins: Vec::new(),
            leaves_settings: Some(true),
        };
        if let Some(existing) = self.table.get(id) {
            object.leaves_settings = existing.leaves_settings;
            object.expires_at_ms = existing.expires_at_ms;
            if object != *existing {
                return Err(Rejection::UploadExpired);
            }
        } else if self.table.has_capacity(tenant) {
            cx.counters.store.sessions_opened += 1;
        } else {
            return Err(Rejection::TooManyObjects);
        }
        let expires_at_ms = object.expires_at_ms;
        self.table.write(id, Some(object));
        Ok(Session {
            reference: PayloadRef {
                id,
                size: open.size,
                sha256: open.sha256.unwrap_or_default(),
                encryption: open.encryption,
            },
            expires_at_ms,
        })
    }

    /// Looks up an object of the tenant that owns `topic`.
    fn object(
        &self,
        id: ObjectId,
        topic: TopicId,
        cx: &StateContext,
    ) -> Result<Option<&Object>, Rejection> {
        let tenant = cx.tenant_of(topic)?;
        let object = self.table.get(id);
        // This leader may have been deposed. A forged id must not delay its sender for long, so the
        // epoch must be plausible.
        let is_newer =
            |epoch: LeaderEpoch| (1..=1_000).contains(&epoch.0.saturating_sub(cx.epoch.0));
        if object.is_none() && issuing_epoch(id, cx.log).is_some_and(is_newer) {
            return Err(Rejection::NotLeader);
        }
        Ok(object.filter(|object| object.tenant == tenant))
    }

    /// Looks up the session of a client's upload.
    fn session(
        &self,
        id: ObjectId,
        topic: TopicId,
        cx: &StateContext,
    ) -> Result<&Object, Rejection> {
        let object = self
            .object(id, topic, cx)?
            .filter(|object| object.topic == topic);
        let object = object.ok_or(Rejection::UnknownUpload)?;
        // A producer may retry a stored publish after the expiry.
        let is_expired = object.state == ObjectState::Open && cx.now.wall.0 >= object.expires_at_ms;
        if (is_expired || object.is_deleted()) && holds(Rule::DeletionIsFinal) {
            return Err(Rejection::UploadExpired);
        }
        Ok(object)
    }

    fn finish(&mut self, finish: &FinishUpload, cx: &StateContext) -> Result<(), Rejection> {
        let reference = &finish.reference;
        let mut object = self.session(reference.id, finish.topic, cx)?.clone();
        if object.sha256.is_none() && reference.size <= object.size {
            object.size = reference.size;
            object.sha256 = Some(reference.sha256);
        }
        if !object.matches(reference) {
            return Err(Rejection::PayloadMismatch);
        }
        self.table.write(reference.id, Some(object));
        Ok(())
    }

    fn find(&self, find: &FindObject, cx: &StateContext) -> Result<(), Rejection> {
        let is_found = |object: &Object| {
            let mut pins = object.pins.iter();
            !object.is_deleted()
                && object.matches(&find.reference)
                && pins.any(|pin| pin.partition.topic == find.topic)
        };
        let object = self.object(find.reference.id, find.topic, cx)?;
        // The path of the object still derives from the tenant of the topic.
        let is_unknown =
            may_have_lost_pins(find.reference.id, cx) && !object.is_some_and(Object::is_deleted);
        (object.is_some_and(is_found) || is_unknown)
            .then_some(())
            .ok_or(Rejection::UnknownUpload)
    }

    fn list(&self, after: Option<ObjectId>) -> Vec<ObjectInfo> {
        const LISTED_PINS_MAX: usize = 4;
        let describe = |(id, object): (ObjectId, &Object)| ObjectInfo {
            id,
            tenant: object.tenant,
            topic: object.topic,
            size: object.size,
            sha256: object.sha256,
            state: object.state,
            references: object
                .pins
                .iter()
                .filter_map(|pin| Some((pin.partition, pin.offsets?)))
                .take(LISTED_PINS_MAX)
                .collect(),
        };
        let objects = self.table.after(after).take(PATHS_MAX);
        objects.map(describe).collect()
    }

    /// Returns the object to pin. A copy of a reference that is already dangling needs no pin, and rejecting it would
    /// block all later dead letters.
    fn check_pin(&self, pin: &PinObject, cx: &StateContext) -> Result<Option<&Object>, Rejection> {
        let id = pin.reference.id;
        let topic = pin.partition.topic;
        if pin.is_copy {
            let object = self.object(id, topic, cx)?;
            return Ok(object.filter(|object| !object.is_deleted() && !object.pins.is_empty()));
        }
        let object = self.session(id, topic, cx)?;
        if !object.matches(&pin.reference) {
            return Err(Rejection::UnknownUpload);
        }
        let others = object.pins.iter();
        if others
            .filter(|other| other.partition != pin.partition)
            .count()
            >= UPLOAD_PINS_MAX
        {
            return Err(Rejection::InvalidRecord);
        }
        Ok(Some(object))
    }

    fn pin(&mut self, request: &PinObject, cx: &StateContext) -> Result<(), Rejection> {
        let Some(mut object) = self.check_pin(request, cx)?.cloned() else {
            return Ok(());
        };
        let mut pins = object.pins.iter_mut();
        match pins.find(|pin| pin.partition == request.partition) {
            Some(pin) => {
                // A delayed request of an earlier attempt cannot be settled by the report of the latest one.
                pin.has_several_pending |= request.ticket < pin.ticket
                    || (request.ticket > pin.ticket && pin.pending_from.is_some());
                pin.pending_from = Some(pin.pending_from.unwrap_or(request.from).min(request.from));
                pin.ticket = pin.ticket.max(request.ticket);
            }
            None => object.pins.push(Pin {
                partition: request.partition,
                ticket: request.ticket,
                offsets: None,
                pending_from: Some(request.from),
                has_several_pending: false,
                awaits_topic: false,
            }),
        }
        object.state = ObjectState::Pinned;
        self.table.write(request.reference.id, Some(object));
        Ok(())
    }

    fn adopt(&mut self, adopt: &AdoptObject, cx: &StateContext) -> Result<(), Rejection> {
        let reference = &adopt.reference;
        let partition = adopt.partition;
        if cx.is_deleted(partition.topic) {
            return Err(Rejection::InvalidRequest);
        }
        // The collector would take the tenant for deleted.
        cx.image
            .registry()
            .tenant(adopt.tenant)
            .ok_or(Rejection::CatalogUnavailable)?;
        let mut object = match self.table.get(reference.id) {
            // The collector is about to remove the entry.
            Some(existing) if existing.is_deleted() => return Err(Rejection::CatalogUnavailable),
            Some(existing) if existing.tenant == adopt.tenant && existing.matches(reference) => {
                existing.clone()
            }
            Some(_) => return Err(Rejection::PayloadMismatch),
            None if !self.table.has_capacity(adopt.tenant) => {
                return Err(Rejection::TooManyObjects);
            }
            None => Object {
                tenant: adopt.tenant,
                topic: partition.topic,
                size: reference.size,
                sha256: Some(reference.sha256),
                encryption_crc: crc32c::crc32c(reference.encryption.as_bytes()),
                expires_at_ms: 0,
                state: ObjectState::Pinned,
                pins: Vec::new(),
                leaves_settings: None,
            },
        };
        if cx.image.topic(object.topic).is_none() {
            object.topic = partition.topic;
        }
        let first = adopt.offset;
        let end = Offset(adopt.offset.0.saturating_add(1).min(i64::MAX as u64));
        match object
            .pins
            .iter_mut()
            .find(|pin| pin.partition == partition)
        {
            Some(pin) => {
                let (known_first, known_end) = pin.offsets.unwrap_or((first, end));
                pin.offsets = Some((known_first.min(first), known_end.max(end)));
            }
            None => object.pins.push(Pin {
                partition,
                ticket: Ticket::default(),
                offsets: Some((first, end)),
                pending_from: None,
                has_several_pending: false,
                awaits_topic: true,
            }),
        }
        object.state = ObjectState::Pinned;
        self.table.write(reference.id, Some(object));
        Ok(())
    }

    fn settle(&mut self, settle: &SettlePin) {
        let is_only_attempt = |pin: &Pin| {
            (pin.partition, pin.ticket) == (settle.partition, settle.ticket)
                && pin.pending_from.is_some()
                && !pin.has_several_pending
        };
        let object = self.table.get(settle.id);
        if object.is_some_and(|object| object.pins.iter().any(is_only_attempt)) {
            self.table.update(settle.id, |object| {
                object.settle(settle.partition, settle.offsets)
            });
        }
    }
}
