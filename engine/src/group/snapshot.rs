//! The content of a snapshot of the offsets topic: a begin marker, the state of all groups in parts, and an end
//! marker. [`crate::state_log::Snapshots`] decides when each is written, and when the log is truncated.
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
//! 2. Each append waits for the commit of the previous one, and a failed append abandons the snapshot. An end marker
//!    therefore follows only a complete snapshot.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Bound;

use super::GroupRecord;
use super::id::GroupId;
use super::pending::{Change, Context, PendingOperations};
use super::record::{Key, encode_generation};
use super::state::Group;
use super::transactions::PendingKey;
use crate::ids::{Generation, PartitionId, TopicId};
use crate::state_log::{self, Progress};

/// What a snapshot does next.
#[derive(Debug, Default)]
enum Step {
    /// There is no snapshot, or it has failed.
    #[default]
    Idle,
    Write(Cursor),
    /// The end marker has been appended.
    Finish,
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

/// A group's committed offsets are written first, then its pending ones, and then its subscriptions.
#[derive(Clone, Copy, Debug)]
enum OffsetKey {
    Committed(PartitionId),
    Pending(PendingKey),
    Subscription(TopicId),
}

/// Writes the snapshot in progress.
#[derive(Debug, Default)]
pub(super) struct SnapshotWriter {
    step: Step,
    is_appending: bool,
    /// The size of the records since the latest begin marker, in bytes.
    bytes: u64,
    /// The size of the latest complete snapshot, in bytes.
    complete_bytes: u64,
}

impl SnapshotWriter {
    pub(super) fn complete_bytes(&self) -> u64 {
        self.complete_bytes
    }

    /// Accounts for a record during replay.
    pub(super) fn count_replayed(&mut self, key: &Key, is_snapshot_record: bool, bytes: usize) {
        match key {
            Key::SnapshotBegin => self.bytes = 0,
            Key::SnapshotEnd => self.complete_bytes = self.bytes,
            _ if is_snapshot_record => self.bytes += bytes as u64,
            _ => {}
        }
    }

    /// Appends a marker or the next part.
    pub(super) fn write(
        &mut self,
        part: state_log::Part,
        groups: &BTreeMap<GroupId, Group>,
        ctx: &mut Context<'_>,
    ) -> Progress {
        if self.is_appending {
            return Progress::Blocked;
        }
        let (records, next) = match (part, core::mem::take(&mut self.step)) {
            (state_log::Part::First, _) => {
                self.bytes = 0;
                let marker = vec![Key::SnapshotBegin.without_value()];
                (marker, Step::Write(Cursor::Group(Bound::Unbounded)))
            }
            (_, Step::Idle) => return Progress::Failed,
            (_, Step::Write(cursor)) => {
                let (mut records, cursor) =
                    next_part(groups, cursor, ctx.settings.snapshot_part_bytes);
                mark_superseded(&mut records, ctx.outstanding);
                if records.is_empty() {
                    (vec![Key::SnapshotEnd.without_value()], Step::Finish)
                } else {
                    (records, Step::Write(cursor))
                }
            }
            (_, Step::Finish) => {
                self.complete_bytes = self.bytes;
                return Progress::Finished;
            }
        };
        if ctx.append(None, records, None, Change::Snapshot).is_err() {
            return Progress::Failed;
        }
        self.step = next;
        self.is_appending = true;
        Progress::Written
    }

    /// Completes the append of [`Self::write`], whose records have this size.
    pub(super) fn on_appended(&mut self, is_committed: bool, bytes: usize) {
        self.is_appending = false;
        self.bytes += bytes as u64;
        if !is_committed {
            self.step = Step::Idle;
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
        use Bound::{Excluded, Unbounded};
        let (committed_from, pending_from, subscribed_from) = match after {
            None => (Some(Unbounded), Some(Unbounded), Unbounded),
            Some(OffsetKey::Committed(last)) => (Some(Excluded(last)), Some(Unbounded), Unbounded),
            Some(OffsetKey::Pending(last)) => (None, Some(Excluded(last)), Unbounded),
            Some(OffsetKey::Subscription(last)) => (None, None, Excluded(last)),
        };
        let committed = committed_from
            .into_iter()
            .flat_map(|from| group.offsets.range((from, Unbounded)))
            .map(|(key, offset)| (OffsetKey::Committed(*key), offset.encode()));
        let pending = pending_from
            .into_iter()
            .flat_map(|from| group.pending_offsets.stored.range((from, Unbounded)))
            .map(|(key, offset)| (OffsetKey::Pending(*key), offset.encode()));
        let subscribed = group
            .subscriptions
            .stored(subscribed_from)
            .map(|(topic, value)| (OffsetKey::Subscription(topic), value));
        let mut last = None;
        for (position, value) in committed.chain(pending).chain(subscribed) {
            if last.is_some() && self.bytes >= self.bytes_max {
                return last;
            }
            let key = match position {
                OffsetKey::Committed(partition) => Key::Offset(group.id.clone(), partition),
                OffsetKey::Pending(key) => Key::Pending(group.id.clone(), key),
                OffsetKey::Subscription(topic) => Key::Subscription(group.id.clone(), topic),
            };
            self.push(key.snapshot_record(value));
            last = Some(position);
        }
        None
    }
}
