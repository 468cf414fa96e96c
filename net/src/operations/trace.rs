//! Traces of messages.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::share::SourcePosition;
use corelog_engine::trace::{Subject, Verdict};
use minicbor::{Decode, Encode};

use super::PagePosition;

/// The messages and the groups that a trace examines.
#[derive(Clone, Debug)]
pub struct TraceQuery {
    /// The name of the topic.
    pub topic: String,
    /// Its id.
    pub source: TopicId,
    /// The partitions that may have had the messages.
    pub partitions: Vec<PartitionId>,
    /// The key of the messages.
    pub key: Option<Vec<u8>>,
    /// The id of the messages.
    pub message_id: Option<String>,
    /// The offset of the message. There is then one partition.
    pub offset: Option<Offset>,
    /// The earliest timestamp, in milliseconds since the Unix epoch.
    pub from_ms: Option<u64>,
    /// The exclusive end of the timestamps.
    pub to_ms: Option<u64>,
    /// The only group to examine.
    pub group: Option<String>,
    /// Whether the page finds where the trace starts, and adds the messages that the topic no longer has.
    pub is_first_page: bool,
}

/// What the earlier pages of a trace have found out. The client holds it in its cursor, and a forged one misleads only itself.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct TraceMemory {
    /// The offset of the key's oldest unfinished message, in each partition that has one.
    #[n(0)]
    pub unfinished_from: BTreeMap<PartitionIndex, Offset>,
    /// By the name of the group.
    #[n(1)]
    pub dead_letters: BTreeMap<String, DeadLetterIndex>,
}

/// Where a dead-letter topic has the records that a trace needs, so that later pages need not search it again.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct DeadLetterIndex {
    /// The dead-letter topic, once it exists.
    #[n(0)]
    pub topic: Option<TopicId>,
    /// The offset up to which each of its partitions was searched.
    #[n(1)]
    pub ends: BTreeMap<PartitionIndex, Offset>,
    /// The latest dead letters of each message that may belong to the trace.
    #[n(2)]
    pub records: BTreeMap<SourcePosition, Vec<PagePosition>>,
    /// The other messages that the search has looked for, because traced ones wait for them.
    #[n(3)]
    pub blockers: BTreeSet<SourcePosition>,
    /// The number of all dead letters of each traced partition.
    #[n(4)]
    pub counts: BTreeMap<PartitionIndex, u64>,
    /// Whether `records` has reached its limit. It then covers only `range`, and the `blockers`.
    #[n(5)]
    pub is_truncated: bool,
    /// The first message that a truncated index covers, and the first after it that it does not, unless it covers all of them.
    #[n(6)]
    pub range: Option<(SourcePosition, Option<SourcePosition>)>,
}

impl DeadLetterIndex {
    /// Whether `records` has the dead letters of this message, if it belongs to the trace and the search has passed any.
    pub fn covers(&self, message: SourcePosition) -> bool {
        !self.is_truncated
            || (self.range)
                .is_some_and(|(start, end)| start <= message && end.is_none_or(|end| message < end))
    }

    /// Narrows the covered messages to those from `start` and before `end`.
    pub fn truncate(&mut self, start: SourcePosition, end: Option<SourcePosition>) {
        let (old_start, old_end) = self.range.unwrap_or((start, end));
        self.is_truncated = true;
        self.range = Some((start.max(old_start), end.into_iter().chain(old_end).min()));
    }
}

/// One page of a trace.
#[derive(Debug, Default)]
pub struct Trace {
    /// The messages, by position.
    pub subjects: Vec<Subject>,
    /// The groups, by name.
    pub groups: Vec<GroupVerdicts>,
    /// For the next page.
    pub memory: TraceMemory,
    /// What is gone or could not be examined.
    pub notes: BTreeSet<String>,
}

/// What has happened to the messages of a [`Trace`] in one group.
#[derive(Debug)]
pub struct GroupVerdicts {
    /// The name of the group.
    pub group: String,
    /// Whether it is a share group.
    pub is_share: bool,
    /// One for each message.
    pub verdicts: Vec<Verdict>,
}
