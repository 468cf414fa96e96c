//! Dead letters and redrives.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::request::MemberFence;
use corelog_engine::share::{
    DeadLetter, DeadLetterFilter, DeadLetterState, Redrive, RedriveProgress, RedriveState,
};

use super::{PagePosition, PositionPage};

/// The dead letters of a group that a request refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The source topic.
    pub topic: String,
    /// The topic to read instead of the group's current dead-letter topic.
    pub dead_letter_topic: Option<String>,
    /// The filter.
    pub filter: DeadLetterFilter,
}

/// The start and the end of each partition of the dead-letter topic when its dead letters were counted. Other partitions were empty.
pub type CountedRanges = BTreeMap<PartitionIndex, (Offset, Offset)>;

/// A validated request for a page of dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterQuery {
    /// The dead letters to list.
    pub selection: Selection,
    /// If set, lists only the open ones, or only the others. One whose state is unknown counts as open.
    pub is_open: Option<bool>,
    /// The page, by position in the dead-letter topic.
    pub page: PositionPage,
}

/// One page of dead letters.
#[derive(Debug, Default)]
pub struct DeadLetterPage {
    /// The name of the dead-letter topic.
    pub dead_letter_topic: String,
    /// The other topics to which the group has sent dead letters.
    pub other_topics: Vec<String>,
    /// The dead letters, in the order of that topic's partitions and offsets.
    pub entries: Vec<DeadLetterEntry>,
    /// Where the next page starts.
    pub next: Option<PagePosition>,
    /// On the first page, the number of dead letters that have not reached that topic.
    pub pending: Option<u64>,
}

/// An entry of a [`DeadLetterPage`].
#[derive(Debug)]
pub struct DeadLetterEntry {
    /// The partition of the dead-letter topic.
    pub stored_in: PartitionIndex,
    /// The dead letter.
    pub dead_letter: DeadLetter,
    /// What has become of it, or `None` if its retry log is unavailable.
    pub state: Option<DeadLetterState>,
    /// The URL of a large payload.
    pub payload_url: Option<String>,
}

/// A message that a consumer group gives up on.
#[derive(Debug)]
pub struct DeadLetterRequest {
    /// The source topic.
    pub topic: String,
    /// The source partition.
    pub partition: PartitionIndex,
    /// The offset of the message.
    pub offset: Offset,
    /// The error text.
    pub error: String,
    /// The member, or `None` for a consumer that has not joined the group.
    pub fence: Option<MemberFence>,
}

/// A request to redrive dead letters.
#[derive(Debug)]
pub struct RedriveRequest {
    /// The dead letters to redrive.
    pub selection: Selection,
    /// The limit that a dry run has returned.
    pub counted: Option<CountedRanges>,
    /// Maximum number of messages per second.
    pub rate_per_s: u32,
    /// Whether to only count them.
    pub dry_run: bool,
    /// The group that receives them instead of the real one.
    pub shadow_group: Option<String>,
}

/// A request to give up open dead letters.
#[derive(Debug)]
pub struct DiscardRequest {
    /// The dead letters to discard.
    pub selection: Selection,
    /// The limit that a dry run or an earlier page has returned.
    pub counted: Option<CountedRanges>,
    /// Where an earlier request has stopped.
    pub start: Option<PagePosition>,
    /// Whether to only count them.
    pub dry_run: bool,
}

/// The result of a [`DiscardRequest`].
#[derive(Debug, Default)]
pub struct Discarded {
    /// The name of the dead-letter topic.
    pub dead_letter_topic: String,
    /// The start and end offset that the request covers in each of its partitions.
    pub ranges: Vec<(Offset, Offset)>,
    /// The number of dead letters.
    pub count: u64,
    /// The time of the latest of their failures, in milliseconds since the Unix epoch.
    pub last_failed_ms: Option<u64>,
    /// Where the request has stopped, unless it has examined all dead letters.
    pub next: Option<PagePosition>,
}

/// A request to redrive one dead letter with another payload.
#[derive(Debug)]
pub struct CorrectionRequest {
    /// The topics, without a filter.
    pub selection: Selection,
    /// The position in the dead-letter topic.
    pub position: PagePosition,
    /// The new payload.
    pub payload: Bytes,
}

/// A redrive with its names and its progress.
#[derive(Debug)]
pub struct RedriveDescription {
    /// The definition.
    pub redrive: Redrive,
    /// The source topic.
    pub topic: String,
    /// The group that receives the messages.
    pub receiving_group: String,
    /// The dead-letter topic, unless it was deleted.
    pub dead_letter_topic: Option<String>,
    /// The progress of each source partition, or `None` if its retry log is unavailable.
    pub partitions: Vec<Option<RedriveProgress>>,
    /// For a new redrive, the number of dead letters that have not reached the dead-letter topic.
    pub pending: Option<u64>,
}

impl RedriveDescription {
    /// The effective state. The metadata records a completion only when its capacity is needed.
    pub fn state(&self) -> RedriveState {
        let is_complete = |partition: &Option<RedriveProgress>| {
            partition
                .as_ref()
                .is_some_and(|progress| progress.is_complete)
        };
        if !self.redrive.state.is_final()
            && !self.partitions.is_empty()
            && self.partitions.iter().all(is_complete)
        {
            RedriveState::Completed
        } else {
            self.redrive.state
        }
    }
}
