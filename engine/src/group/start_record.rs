//! Stores where the members of a group have started to read (`progress`), so that a new coordinator knows it too.
//!
//! Starts are not committed offsets: they are deleted when the group becomes empty, because its next members apply
//! `auto.offset.reset` again. One record has all starts of a group.
//!
//! Invariant: no record is appended after the tombstone of the group, which it would otherwise outlive.

use alloc::vec;

use bytes::Bytes;

use super::pending::{Change, Context};
use super::record::{Key, encode_starts};
use super::state::Group;
use crate::mutations::{Rule, holds};

/// Maximum number of starts in the record. It then has at most 512 KiB, and fits in a snapshot part with the group record.
const STARTS_MAX: usize = 16_384;

/// The state of a group's record of starts.
#[derive(Debug, Default)]
pub(super) struct StartRecord {
    /// The committed value.
    pub value: Option<Bytes>,
    /// Whether the starts have changed since the last append, or that has failed.
    pub is_outdated: bool,
    pub appends_in_flight: usize,
}

impl StartRecord {
    /// Whether the log has the current starts.
    pub fn is_settled(&self) -> bool {
        !self.is_outdated && self.appends_in_flight == 0
    }

    pub fn on_appended(&mut self, value: Option<Bytes>, is_committed: bool) {
        self.appends_in_flight -= 1;
        if is_committed {
            self.value = value;
        } else {
            self.is_outdated = true;
        }
    }
}

impl Group {
    /// Appends the starts if they have changed. A failed append is repeated in the next round of probes.
    pub(super) fn store_starts(&mut self, ctx: &mut Context<'_>) {
        if !self.progress.record.is_outdated || self.deleting || !holds(Rule::StartStored) {
            return;
        }
        let has_starts = self.progress.starts_at_end().next().is_some();
        // The starts of a topic's sources alone would release its added partitions from their beginning.
        let excess = self.progress.starts_at_end().nth(STARTS_MAX);
        let omitted_topic = excess.map(|(id, _)| id.topic);
        let starts = self.progress.starts_at_end();
        let starts = starts.take_while(|(id, _)| Some(id.topic) != omitted_topic);
        let value = has_starts.then(|| encode_starts(starts));
        if value != self.progress.record.value || self.progress.record.appends_in_flight > 0 {
            let key = Key::Starts(self.id.clone());
            let record = match &value {
                Some(value) => key.with_value(value.clone()),
                None => key.without_value(),
            };
            let appended = self.append(vec![record], None, Change::Starts(value), ctx);
            if appended.is_err() {
                return;
            }
            self.progress.record.appends_in_flight += 1;
        }
        self.progress.record.is_outdated = false;
    }
}
