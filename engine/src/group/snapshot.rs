//! Snapshots bound the size of the offsets topic. The coordinator rewrites its state to the log in
//! parts, then advances the log start offset to the beginning of the snapshot.
//!
//! Parts are appended one at a time, interleaved with ordinary records. Each part contains the
//! state that was committed when it was built, so it may be older than records that precede it in
//! the log. Replay therefore applies a snapshot record only if no ordinary record has modified its
//! key since the snapshot began. An unmodified key is up to date in the snapshot, and a modified
//! key has a newer record.
//!
//! Records before the latest complete snapshot may be present, absent or partly present, because
//! only entire segments are deleted. Replay produces the same state in each case.
//!
//! Invariants:
//! 1. Parts are built only after the begin marker is committed, so every earlier append has either
//!    been applied or failed.
//! 2. The log start offset advances only after the end marker is committed. Until then, even across
//!    a restart, the log starts at an earlier snapshot.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Bound;

use super::id::GroupId;
use super::pending::{Change, Context, PendingOperations};
use super::record::{Key, encode_generation};
use super::settings::RETRY_MS;
use super::state::Group;
use super::transactions::PendingKey;
use super::{GroupEffect, GroupRecord, Settings};
use crate::ids::{Generation, Offset, PartitionId};
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// The progress of a snapshot.
#[derive(Debug, Default)]
enum Progress {
    #[default]
    Idle,
    /// The begin marker is in flight.
    Opening,
    /// Parts are being written.
    Writing {
        begin_offset: Offset,
        cursor: Cursor,
    },
    /// The end marker is in flight.
    Closing { begin_offset: Offset },
}

/// The position at which the next part starts.
#[derive(Clone, Debug)]
enum Cursor {
    /// At the group record of the first group within this bound.
    Group(Bound<GroupId>),
    /// At the offsets of this group that follow this one.
    Offsets(GroupId, OffsetKey),
    /// All state has been written.
    End,
}

/// A group's committed offsets are written before its pending ones.
#[derive(Clone, Copy, Debug)]
enum OffsetKey {
    Committed(PartitionId),
    Pending(PendingKey),
}

/// Schedules snapshots and tracks the one in progress.
#[derive(Debug, Default)]
pub(super) struct SnapshotSchedule {
    progress: Progress,
    /// Bytes of ordinary records since the newest complete snapshot began.
    bytes_since: u64,
    /// The portion of `bytes_since` that precedes the latest begin marker.
    bytes_before: u64,
    /// Bytes of snapshot records since the latest begin marker.
    size: u64,
    last_size: u64,
    not_before: Monotonic,
}

impl SnapshotSchedule {
    /// Bytes of records since the newest complete snapshot began.
    pub(super) fn bytes_since(&self) -> u64 {
        self.bytes_since
    }

    /// Whether no snapshot is being written.
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.progress, Progress::Idle)
    }

    /// When to begin a snapshot, if one is due and none is being written.
    pub(super) fn due(&self, settings: &Settings) -> Option<Monotonic> {
        let threshold = settings.snapshot_interval_bytes.max(2 * self.last_size);
        let is_due = self.is_idle() && self.bytes_since >= threshold;
        is_due.then_some(self.not_before)
    }

    fn on_begin(&mut self) {
        self.bytes_before = self.bytes_since;
        self.size = 0;
    }

    fn on_end(&mut self) {
        self.bytes_since -= self.bytes_before.min(self.bytes_since);
        self.bytes_before = 0;
        self.last_size = self.size;
    }

    /// Accounts for a record during replay.
    pub(super) fn count_replayed(&mut self, key: &Key, is_snapshot_record: bool, bytes: u64) {
        match key {
            Key::SnapshotBegin => self.on_begin(),
            Key::SnapshotEnd => self.on_end(),
            _ if is_snapshot_record => self.size += bytes,
            _ => self.bytes_since += bytes,
        }
    }

    /// Counts ordinary records that were committed.
    pub(super) fn count_committed(&mut self, bytes: usize) {
        self.bytes_since += bytes as u64;
    }

    /// Starts a snapshot by appending its begin marker.
    pub(super) fn begin(&mut self, ctx: &mut Context<'_>) {
        let records = vec![Key::SnapshotBegin.without_value()];
        match ctx.append(None, records, None, Change::SnapshotBegin) {
            Ok(_) => self.progress = Progress::Opening,
            Err(_) => self.abort(ctx),
        }
    }

    /// Abandons the snapshot and delays the next attempt.
    fn abort(&mut self, ctx: &Context<'_>) {
        self.progress = Progress::Idle;
        self.not_before = ctx.now.monotonic.plus_ms(RETRY_MS);
    }

    /// Handles the result of a snapshot append and issues the next one.
    pub(super) fn advance(
        &mut self,
        result: Result<Offset, Rejection>,
        bytes: usize,
        groups: &BTreeMap<GroupId, Group>,
        ctx: &mut Context<'_>,
    ) {
        let Ok(offset) = result else {
            return self.abort(ctx);
        };
        match core::mem::take(&mut self.progress) {
            Progress::Idle => {}
            Progress::Opening => {
                self.on_begin();
                let cursor = Cursor::Group(Bound::Unbounded);
                self.write(offset, cursor, groups, ctx);
            }
            Progress::Writing {
                begin_offset,
                cursor,
            } => {
                self.size += bytes as u64;
                self.write(begin_offset, cursor, groups, ctx);
            }
            Progress::Closing { begin_offset } => {
                self.on_end();
                ctx.out.push(GroupEffect::AdvanceLogStart(begin_offset));
            }
        }
    }

    /// Appends the next part, or the end marker.
    fn write(
        &mut self,
        begin_offset: Offset,
        cursor: Cursor,
        groups: &BTreeMap<GroupId, Group>,
        ctx: &mut Context<'_>,
    ) {
        let (mut records, cursor) = next_part(groups, cursor, ctx.settings.snapshot_part_bytes);
        mark_superseded(&mut records, ctx.outstanding);
        let result = if records.is_empty() {
            self.progress = Progress::Closing { begin_offset };
            let closing = vec![Key::SnapshotEnd.without_value()];
            ctx.append(None, closing, None, Change::SnapshotEnd)
        } else {
            self.progress = Progress::Writing {
                begin_offset,
                cursor,
            };
            ctx.append(None, records, None, Change::SnapshotPart)
        };
        if result.is_err() {
            self.abort(ctx);
        }
    }
}

/// Marks the offsets and groups of a part that an in-flight append changes. Unlike replay, a Kafka client takes the last
/// record of a key for the current one. The copies are still written, because that append may fail.
fn mark_superseded(records: &mut [GroupRecord], outstanding: &PendingOperations) {
    let mut offsets = BTreeSet::new();
    let mut changed_groups = BTreeSet::new();
    let mut deleted_groups = BTreeSet::new();
    for append in outstanding.appends() {
        let Some(group) = &append.group else {
            continue;
        };
        if append.recorded.is_some() {
            changed_groups.insert(group);
        }
        match &append.change {
            Change::Offsets { changes, .. } | Change::Transaction { changes, .. } => {
                offsets.extend(
                    changes
                        .committed
                        .iter()
                        .map(|(partition, _)| (*partition, group)),
                );
            }
            Change::OffsetsRemoved { partitions, .. } => {
                offsets.extend(partitions.iter().map(|partition| (*partition, group)));
            }
            Change::Deletion(_) => {
                changed_groups.insert(group);
                deleted_groups.insert(group);
            }
            _ => {}
        }
    }
    if offsets.is_empty() && changed_groups.is_empty() {
        return;
    }
    for record in records {
        record.is_superseded = match Key::decode(&record.key) {
            Ok((Key::Group(group), _)) => changed_groups.contains(&group),
            Ok((Key::Offset(group, partition), _)) => {
                deleted_groups.contains(&group) || offsets.contains(&(partition, &group))
            }
            _ => false,
        };
    }
}

/// Builds the next part and returns it with the updated cursor. The part is empty only if no state
/// remains.
fn next_part(
    groups: &BTreeMap<GroupId, Group>,
    cursor: Cursor,
    bytes_max: usize,
) -> (Vec<GroupRecord>, Cursor) {
    let mut part = Part {
        records: Vec::new(),
        bytes: 0,
        bytes_max,
    };
    let mut next = match cursor {
        Cursor::End => return (part.records, Cursor::End),
        Cursor::Group(from) => from,
        Cursor::Offsets(id, after) => {
            let group = groups.get(&id);
            if let Some(last) = group.and_then(|group| part.add_offsets(group, Some(after))) {
                return (part.records, Cursor::Offsets(id, last));
            }
            Bound::Excluded(id)
        }
    };
    loop {
        let found = groups.range((next, Bound::Unbounded)).next();
        let Some((id, group)) = found else {
            return (part.records, Cursor::End);
        };
        let fits = part.add_group(group);
        if !fits {
            return (part.records, Cursor::Group(Bound::Included(id.clone())));
        }
        if let Some(last) = part.add_offsets(group, None) {
            return (part.records, Cursor::Offsets(id.clone(), last));
        }
        next = Bound::Excluded(id.clone());
    }
}

/// A part being filled.
struct Part {
    records: Vec<GroupRecord>,
    bytes: usize,
    bytes_max: usize,
}

impl Part {
    fn push(&mut self, record: GroupRecord) {
        self.bytes += record.bytes_len();
        self.records.push(record);
    }

    /// Adds a group's record, starts and generation reservation if they fit or the part is empty. Returns
    /// whether it did.
    fn add_group(&mut self, group: &Group) -> bool {
        let starts = group.progress.record.value.as_ref();
        let added_bytes = group.recorded.as_ref().map_or(0, bytes::Bytes::len)
            + starts.map_or(0, |starts| starts.len() + group.id.name.len() + 32)
            + 2 * group.id.name.len()
            + 64;
        if !self.records.is_empty() && self.bytes + added_bytes > self.bytes_max {
            return false;
        }
        let name = group.id.clone();
        if let Some(recorded) = &group.recorded {
            self.push(Key::Group(name.clone()).snapshot_record(recorded.clone()));
        }
        if let Some(starts) = starts {
            self.push(Key::Starts(name.clone()).snapshot_record(starts.clone()));
        }
        if group.reserved_generation > Generation::ZERO {
            self.push(
                Key::Generation(name).snapshot_record(encode_generation(group.reserved_generation)),
            );
        }
        true
    }

    /// Adds a group's offsets that follow `after`. If they do not all fit, returns the last one added.
    fn add_offsets(&mut self, group: &Group, after: Option<OffsetKey>) -> Option<OffsetKey> {
        let (committed_from, pending_from) = match after {
            None => (Some(Bound::Unbounded), Bound::Unbounded),
            Some(OffsetKey::Committed(last)) => (Some(Bound::Excluded(last)), Bound::Unbounded),
            Some(OffsetKey::Pending(last)) => (None, Bound::Excluded(last)),
        };
        let committed = committed_from
            .into_iter()
            .flat_map(|from| group.offsets.range((from, Bound::Unbounded)))
            .map(|(key, offset)| (OffsetKey::Committed(*key), offset.encode()));
        let pending = &group.pending_offsets.stored;
        let pending = pending
            .range((pending_from, Bound::Unbounded))
            .map(|(key, offset)| (OffsetKey::Pending(*key), offset.encode()));
        let mut last = None;
        for (position, value) in committed.chain(pending) {
            if last.is_some() && self.bytes >= self.bytes_max {
                return last;
            }
            let key = match position {
                OffsetKey::Committed(partition) => Key::Offset(group.id.clone(), partition),
                OffsetKey::Pending(key) => Key::Pending(group.id.clone(), key),
            };
            self.push(key.snapshot_record(value));
            last = Some(position);
        }
        None
    }
}
