//! Garbage collection for one partition of the catalog.
//!
//! A *pass* visits a bounded number of objects per second, and compares their pins with the bounds that the partitions
//! have reported, or in a compacted topic with the results of `probes`. The objects that no log refers to are then
//! *checked* with the retry logs. A *sweep* lists the store and deletes the objects that have no entry.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::calls::{CallResponse, CallResult, CatalogCall};
use super::opt_in::OptIn;
use super::probes::Probes;
use super::table::{Object, Pin, Table};
use super::{
    ObjectId, ObjectState, ReferenceBounds, StateContext, issuing_epoch, payload_path,
    payload_prefix,
};
use crate::ids::{Offset, PartitionId};
use crate::mutations::{Rule, holds};
use crate::share::{ShareAction, ShareResponse};
use crate::store::{PATHS_MAX, StoreRequest, StoreResponse, StoreResult};
use crate::time::Monotonic;

/// The number of objects that a pass visits per second.
const VISITS_MAX: usize = 4_096;
/// Maximum number of requests in flight to partitions, and to retry logs.
const CALLS_MAX: usize = 64;
/// Maximum interval between the starts of two passes, in milliseconds.
const PASS_INTERVAL_MS_MAX: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Collector {
    /// The last object that the current pass has visited.
    cursor: Option<ObjectId>,
    next_pass: Monotonic,
    bounds: BTreeMap<PartitionId, CachedBounds>,
    unpolled: BTreeSet<PartitionId>,
    polls: BTreeMap<u64, PartitionId>,
    probes: Probes,
    opt_in: OptIn,
    check: Check,
    deletion: Option<Deletion>,
    sweep: Sweep,
}

#[derive(Debug, Default)]
struct CachedBounds {
    /// The latest report of the partition.
    latest: Option<ReferenceBounds>,
    /// Whether the current pass has asked for another.
    is_requested: bool,
}

/// A request to delete objects from the store.
#[derive(Debug)]
struct Deletion {
    token: u64,
    ids: Vec<ObjectId>,
}

/// Whether a retry log holds the offsets of a pin.
#[derive(Clone, Copy, Debug)]
struct Question {
    /// An index in [`Check::objects`].
    object: usize,
    offsets: (Offset, Offset),
}

#[derive(Debug)]
struct CheckedObject {
    id: ObjectId,
    /// The object as it was when the check began.
    object: Object,
    /// Whether a retry log may hold it.
    is_held: bool,
}

/// The objects for which retry logs are being asked.
#[derive(Debug, Default)]
struct Check {
    objects: Vec<CheckedObject>,
    unsent: BTreeMap<PartitionId, Vec<Question>>,
    calls: BTreeMap<u64, Vec<usize>>,
}

#[derive(Debug, Default)]
struct Sweep {
    due: Option<Monotonic>,
    request: Option<u64>,
    /// The last listed path, until the listing is complete.
    after: Option<String>,
}

impl Collector {
    pub fn maintain(&mut self, table: &mut Table, cx: &mut StateContext) {
        if self.check.objects.is_empty() && self.deletion.is_none() {
            self.advance_pass(table, cx);
        }
        self.send_calls(table, cx);
        self.probes.maintain(cx);
        self.sweep.advance(cx);
    }

    fn advance_pass(&mut self, table: &mut Table, cx: &mut StateContext) {
        let now = cx.now.monotonic;
        if self.cursor.is_none() {
            if now < self.next_pass {
                return;
            }
            self.next_pass = now.plus_ms((cx.config.object_grace_ms / 4).min(PASS_INTERVAL_MS_MAX));
            self.bounds
                .retain(|_, cached| core::mem::take(&mut cached.is_requested));
            self.probes.start_pass();
            self.opt_in.start_pass();
        }
        let ids = Vec::from_iter(table.after(self.cursor).map(|(id, _)| id).take(VISITS_MAX));
        let mut deleted = Vec::new();
        for &id in &ids {
            if deleted.len().max(self.check.objects.len()) == PATHS_MAX {
                break;
            }
            self.cursor = Some(id);
            self.opt_in.visit(id, table, cx);
            self.visit(id, table, cx);
            let object = table
                .get(id)
                .filter(|object| object.state == ObjectState::Deleting);
            deleted.extend(object.map(|object| (id, payload_path(object.tenant, id))));
        }
        if table.after(self.cursor).next().is_none() {
            self.cursor = None;
        }
        if !deleted.is_empty() {
            let (ids, paths) = deleted.into_iter().unzip();
            let token = cx.store(StoreRequest::Delete { paths });
            self.deletion = Some(Deletion { token, ids });
        }
    }

    fn visit(&mut self, id: ObjectId, table: &mut Table, cx: &mut StateContext) {
        let Some(object) = table.get(id) else {
            return;
        };
        let is_abandoned = cx.image.registry().tenant(object.tenant).is_none();
        // The purge of a deleted topic waits for this, so it also applies to objects that are never collected.
        let has_ended = |pin: &Pin| {
            let topic = pin.partition.topic;
            pin.awaits_topic
                && (is_abandoned || cx.image.topic(topic).is_some() || cx.is_deleted(topic))
        };
        if object.pins.iter().any(has_ended) {
            return table.update(id, |object| {
                for pin in &mut object.pins {
                    pin.awaits_topic &= !has_ended(pin);
                }
            });
        }
        if may_have_lost_pins(id, cx) && !is_abandoned {
            return;
        }
        let now_ms = cx.now.for_expiry().wall.0;
        let grace_ms = cx.config.object_grace_ms;
        match object.state {
            ObjectState::Open if now_ms >= object.expires_at_ms => {
                cx.counters.store.sessions_expired += 1;
                table.update(id, |object| object.state = ObjectState::Deleting);
            }
            ObjectState::Expired if now_ms >= object.expires_at_ms.saturating_add(grace_ms) => {
                table.update(id, |object| object.state = ObjectState::Deleting);
            }
            ObjectState::Unpinned(since_ms) if now_ms < since_ms.saturating_add(grace_ms) => {}
            ObjectState::Pinned if object.pins.iter().any(|pin| pin.awaits_topic) => {}
            ObjectState::Pinned | ObjectState::Unpinned(_) => {
                let mut is_released = true;
                let mut settled = None;
                for pin in &object.pins {
                    // The catalog knew the topic when it accepted the pin, so the topic is deleted.
                    if cx.image.partition(pin.partition).is_none() {
                        continue;
                    }
                    // Offsets of an earlier epoch may have been assigned again after an accepted loss.
                    let bounds = self.bounds_of(pin.partition);
                    let bounds =
                        bounds.filter(|bounds| bounds.oldest_ticket.epoch >= pin.ticket.epoch);
                    is_released &= bounds.is_some_and(|bounds| {
                        is_deleted(pin, &bounds) || self.probes.is_removed(id, pin, &bounds)
                    });
                    // Truncated offsets must not remain in the pin: a retry log that waits for new messages there
                    // would appear to hold the object.
                    if let Some(bounds) = bounds.filter(|bounds| is_deleted(pin, bounds))
                        && pin.offsets.is_some_and(|(_, end)| end > bounds.start)
                    {
                        let partition = pin.partition;
                        return table.update(id, |object| object.truncate(partition, bounds.start));
                    }
                    if let Some((from, bounds)) = pin.pending_from.zip(bounds)
                        && (bounds.oldest_ticket > pin.ticket || !holds(Rule::PinOutlivesAttempt))
                    {
                        settled = Some((
                            pin.partition,
                            (from < bounds.end).then_some((from, bounds.end)),
                        ));
                    }
                }
                if let Some((partition, offsets)) = settled {
                    table.update(id, |object| object.settle(partition, offsets));
                } else if is_released {
                    self.check.add(id, object, cx);
                }
            }
            _ => {}
        }
    }

    /// Returns the partition's latest report, and requests a new one once per pass.
    fn bounds_of(&mut self, partition: PartitionId) -> Option<ReferenceBounds> {
        let cached = self.bounds.entry(partition).or_default();
        if !core::mem::replace(&mut cached.is_requested, true) {
            self.unpolled.insert(partition);
        }
        cached.latest
    }

    fn send_calls(&mut self, table: &mut Table, cx: &mut StateContext) {
        while self.polls.len() < CALLS_MAX
            && let Some(partition) = self.unpolled.pop_first()
        {
            if !self.polls.values().any(|polled| *polled == partition) {
                let token = cx.call(partition, CatalogCall::ReferenceBounds);
                self.polls.insert(token, partition);
            }
        }
        self.check.advance(table, cx);
    }

    pub fn on_response(
        &mut self,
        token: u64,
        result: CallResult,
        table: &mut Table,
        cx: &mut StateContext,
    ) {
        if let Some(partition) = self.polls.remove(&token) {
            if let (Ok(CallResponse::ReferenceBounds(new)), Some(cached)) =
                (result, self.bounds.get_mut(&partition))
            {
                cached.latest = Some(new);
            }
        } else if self.probes.owns(token) {
            self.probes.on_response(result, cx);
        } else {
            self.check.on_response(token, result);
        }
        self.send_calls(table, cx);
    }

    pub fn on_store(
        &mut self,
        token: u64,
        result: StoreResult,
        table: &mut Table,
        cx: &mut StateContext,
    ) {
        let Some(Deletion { ids, .. }) = self.deletion.take_if(|deletion| deletion.token == token)
        else {
            return self.sweep.on_store(token, result, table, cx);
        };
        // After a failure, the next pass repeats the deletion.
        if result.is_err() {
            return;
        }
        for id in ids {
            let Some(object) = table.get(id) else {
                continue;
            };
            cx.counters.store.payloads_deleted += u64::from(!object.pins.is_empty());
            let last_upload_ms = object
                .expires_at_ms
                .saturating_add(cx.config.object_grace_ms);
            if cx.now.for_expiry().wall.0 < last_upload_ms {
                table.update(id, |object| {
                    object.state = ObjectState::Expired;
                    object.pins = Vec::new();
                });
            } else {
                table.write(id, None);
            }
        }
    }
}

/// Whether no replica has any reference of the pin.
fn is_deleted(pin: &Pin, bounds: &ReferenceBounds) -> bool {
    let (None, Some((_, end))) = (pin.pending_from, pin.offsets) else {
        return false;
    };
    // After the latest attempt, the leader has every record of the pin that can be committed. The others were truncated.
    let is_later = bounds.oldest_ticket > pin.ticket;
    end <= bounds.start || (is_later && bounds.end <= bounds.start)
}

/// Whether an unsafe recovery of the catalog may have removed entries of the object.
pub(super) fn may_have_lost_pins(id: ObjectId, cx: &StateContext) -> bool {
    let loss_epoch = cx
        .image
        .partition(cx.log)
        .and_then(|partition| partition.loss_epoch);
    let Some(lost_in) = loss_epoch else {
        return false;
    };
    // The age of an id that this catalog has not issued is unknown.
    issuing_epoch(id, cx.log).is_none_or(|issued_in| issued_in < lost_in)
}

impl Check {
    fn add(&mut self, id: ObjectId, object: &Object, cx: &StateContext) {
        if holds(Rule::RetryLogAsked) {
            for pin in &object.pins {
                let offsets = pin.offsets.unwrap_or_default();
                for retry in cx.image.retry_topics_on(pin.partition.topic) {
                    let log = PartitionId {
                        topic: retry.id,
                        ..pin.partition
                    };
                    self.unsent.entry(log).or_default().push(Question {
                        object: self.objects.len(),
                        offsets,
                    });
                }
            }
        }
        self.objects.push(CheckedObject {
            id,
            object: object.clone(),
            is_held: false,
        });
    }

    /// A retry log that does not respond may hold every object.
    fn on_response(&mut self, token: u64, result: CallResult) {
        let held = match result {
            Ok(CallResponse::Share(response)) => match *response {
                ShareResponse::FindHeld(held) => held,
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        let indexes = self.calls.remove(&token).unwrap_or_default();
        for (position, index) in indexes.into_iter().enumerate() {
            self.objects[index].is_held |= held.get(position) != Some(&false);
        }
    }

    fn advance(&mut self, table: &mut Table, cx: &mut StateContext) {
        while self.calls.len() < CALLS_MAX
            && let Some((log, questions)) = self.unsent.pop_first()
        {
            let (indexes, ranges) = questions
                .iter()
                .map(|question| (question.object, question.offsets))
                .unzip();
            let token = cx.call(log, CatalogCall::Share(ShareAction::FindHeld(ranges)));
            self.calls.insert(token, indexes);
        }
        if !self.calls.is_empty() {
            return;
        }
        for CheckedObject {
            id,
            object: checked,
            is_held,
        } in self.objects.drain(..)
        {
            let state = match (checked.state, is_held) {
                (_, true) => ObjectState::Pinned,
                (ObjectState::Pinned, false) => ObjectState::Unpinned(cx.now.wall.0),
                (_, false) => ObjectState::Deleting,
            };
            // A pin during the check invalidates it.
            if state != checked.state && table.get(id) == Some(&checked) {
                table.update(id, |object| object.state = state);
            }
        }
    }
}

impl Sweep {
    fn advance(&mut self, cx: &mut StateContext) {
        let now = cx.now.monotonic;
        // The first sweep is early, so that frequent restarts do not prevent it.
        let first = now.plus_ms(
            cx.config
                .object_grace_ms
                .min(cx.config.object_sweep_interval_ms),
        );
        if self.request.is_none() && *self.due.get_or_insert(first) <= now {
            self.request = Some(cx.store(StoreRequest::List {
                prefix: payload_prefix(cx.log.partition),
                after: self.after.clone(),
                limit: PATHS_MAX,
            }));
        }
    }

    fn on_store(&mut self, token: u64, result: StoreResult, table: &Table, cx: &mut StateContext) {
        let now = cx.now.monotonic;
        if self.request.take_if(|request| *request == token).is_none() {
            return;
        }
        let mut paths = match result {
            Ok(StoreResponse::Listed(paths)) => paths,
            Ok(_) => return,
            Err(_) => {
                self.due = Some(now.plus_ms(cx.config.object_grace_ms.min(60_000)));
                return;
            }
        };
        self.after = paths.get(PATHS_MAX - 1).cloned();
        if self.after.is_none() {
            self.due = Some(now.plus_ms(cx.config.object_sweep_interval_ms));
        }
        // An entry is committed before its upload starts. A later leader may have entries that this one lacks.
        let is_orphan = |id| {
            issuing_epoch(id, cx.log).is_some_and(|epoch| epoch <= cx.epoch)
                && !may_have_lost_pins(id, cx)
                && table.get(id).is_none()
        };
        paths.retain(|path| {
            (path.rsplit('/').next().and_then(ObjectId::parse)).is_some_and(is_orphan)
        });
        if !paths.is_empty() && holds(Rule::OrphansSwept) {
            cx.counters.store.orphans_deleted += paths.len() as u64;
            self.request = Some(cx.store(StoreRequest::Delete { paths }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LeaderEpoch, PartitionIndex, TopicId};
    use crate::objects::Ticket;

    #[test]
    fn truncated_offsets_do_not_keep_a_pin_that_the_next_leader_has_extended() {
        let ticket = |sequence| Ticket {
            epoch: LeaderEpoch(1),
            sequence,
        };
        // The previous leader appended the reference at offset 16, and this one at offset 2.
        let pin = Pin {
            partition: PartitionId {
                topic: TopicId::ZERO,
                partition: PartitionIndex::ZERO,
            },
            ticket: ticket(20),
            offsets: Some((Offset(2), Offset(17))),
            pending_from: None,
            has_several_pending: false,
            awaits_topic: false,
        };
        let bounds = |sequence, start, end| ReferenceBounds {
            oldest_ticket: ticket(sequence),
            start: Offset(start),
            end: Offset(end),
            compaction: None,
        };
        assert!(is_deleted(&pin, &bounds(21, 10, 10)));
        assert!(!is_deleted(&pin, &bounds(21, 2, 10)));
        assert!(!is_deleted(&pin, &bounds(20, 2, 2)));
    }
}
