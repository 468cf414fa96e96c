//! Rebuilds a coordinator's groups from the log of its partition.

use alloc::collections::{BTreeMap, BTreeSet};
use core::fmt;

use bytes::Bytes;

use super::id::GroupId;
use super::record::{
    CBOR_HEADER, Key, PendingOffset, RecordedGroup, StoredOffset, decode_generation, decode_starts,
};
use super::state::Group;
use super::transactions::PendingKey;
use crate::ids::TopicId;

/// A log record could not be decoded. The partition must then not be served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayError {
    /// Written by a newer version of corelog.
    NewerVersion {
        /// The kind of key or value.
        kind: &'static str,
        /// The version found.
        version: u8,
    },
    /// The record has an unknown format or inconsistent lengths.
    Malformed {
        /// The kind of key or value.
        kind: &'static str,
        /// The number of bytes decoded when the error was detected.
        position: usize,
        /// The size of the key or value.
        bytes: usize,
    },
}

impl fmt::Display for ReplayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewerVersion { kind, version } => write!(
                f,
                "unsupported {kind} version {version}: the offsets topic was written by a newer \
                 corelog; upgrade this broker"
            ),
            Self::Malformed {
                kind,
                position,
                bytes,
            } => write!(
                f,
                "malformed {kind} in the offsets topic at byte {position} of {bytes}"
            ),
        }
    }
}

/// The keys modified since the current snapshot began. Snapshot records for these keys may be stale
/// and are ignored.
#[derive(Debug, Default)]
pub(super) struct ModifiedKeys {
    in_snapshot: bool,
    keys: BTreeSet<Key>,
    groups: BTreeSet<GroupId>,
    topics: BTreeSet<TopicId>,
}

impl ModifiedKeys {
    fn insert(&mut self, key: &Key, is_tombstone: bool) {
        if !self.in_snapshot {
            return;
        }
        match key {
            Key::Group(group) if is_tombstone => {
                self.groups.insert(group.clone());
            }
            Key::Topic(topic) => {
                self.topics.insert(*topic);
            }
            _ => {
                self.keys.insert(key.clone());
            }
        }
    }

    /// Whether a snapshot record should be applied. A snapshot that began before the log start
    /// offset is ignored: the log starts at or before a complete snapshot, so a newer one follows.
    fn should_apply(&self, key: &Key) -> bool {
        let is_deleted = match key {
            Key::Group(group) | Key::Generation(group) | Key::Starts(group) => {
                self.groups.contains(group)
            }
            Key::Offset(group, partition) | Key::Pending(group, PendingKey { partition, .. }) => {
                self.groups.contains(group) || self.topics.contains(&partition.topic)
            }
            Key::Subscription(group, topic) => {
                self.groups.contains(group) || self.topics.contains(topic)
            }
            Key::Topic(_) | Key::SnapshotBegin | Key::SnapshotEnd | Key::Barrier => false,
        };
        self.in_snapshot && !is_deleted && !self.keys.contains(key)
    }
}

/// Applies one record of the log.
pub(super) fn apply(
    groups: &mut BTreeMap<GroupId, Group>,
    modified: &mut ModifiedKeys,
    key: Key,
    is_snapshot_record: bool,
    value: Option<&Bytes>,
) -> Result<(), ReplayError> {
    match &key {
        Key::SnapshotBegin => {
            *modified = ModifiedKeys {
                in_snapshot: true,
                ..ModifiedKeys::default()
            };
        }
        Key::SnapshotEnd => *modified = ModifiedKeys::default(),
        _ if is_snapshot_record && !modified.should_apply(&key) => return Ok(()),
        _ if is_snapshot_record => {}
        _ => modified.insert(&key, value.is_none()),
    }
    let name = match &key {
        Key::Group(name)
        | Key::Generation(name)
        | Key::Starts(name)
        | Key::Subscription(name, _)
        | Key::Offset(name, _)
        | Key::Pending(name, _) => name,
        Key::Topic(topic) => {
            groups
                .values_mut()
                .for_each(|group| group.purge_topic(*topic));
            return Ok(());
        }
        Key::SnapshotBegin | Key::SnapshotEnd | Key::Barrier => return Ok(()),
    };
    let Some(value) = value else {
        match &key {
            Key::Offset(_, partition) => {
                if let Some(group) = groups.get_mut(name) {
                    group.remove_offset(*partition);
                }
            }
            Key::Pending(_, key) => {
                if let Some(group) = groups.get_mut(name) {
                    group.remove_pending_offset(*key);
                }
            }
            Key::Starts(_) => {
                if let Some(group) = groups.get_mut(name) {
                    group.progress.restore_starts(&[], None);
                }
            }
            Key::Subscription(_, topic) => {
                if let Some(group) = groups.get_mut(name) {
                    group.purge_subscription(*topic);
                }
            }
            _ => drop(groups.remove(name)),
        }
        return Ok(());
    };
    let group = groups
        .entry(name.clone())
        .or_insert_with(|| Group::new(name.clone()));
    match key {
        Key::Group(_) => {
            // Copy the value so that it does not keep the entire batch in memory.
            let value = Bytes::copy_from_slice(value);
            if value.starts_with(&CBOR_HEADER) {
                return group.restore_incremental(value);
            }
            let recorded = RecordedGroup::decode(&value)?;
            group.restore(value, recorded);
        }
        Key::Generation(_) => {
            let reserved = decode_generation(value)?;
            group.reserved_generation = group.reserved_generation.max(reserved);
            group.max_used_generation = group.max_used_generation.max(reserved);
        }
        Key::Starts(_) => {
            let starts = decode_starts(value)?;
            let value = Bytes::copy_from_slice(value);
            group.progress.restore_starts(&starts, Some(value));
        }
        Key::Subscription(_, topic) => group.restore_subscription(topic, value)?,
        Key::Offset(_, partition) => group.put_offset(partition, StoredOffset::decode(value)?),
        Key::Pending(_, key) => group.put_pending_offset(key, PendingOffset::decode(value)?),
        Key::Topic(_) | Key::SnapshotBegin | Key::SnapshotEnd | Key::Barrier => {}
    }
    Ok(())
}
