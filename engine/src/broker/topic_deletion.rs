//! Crash-safe removal of the directories of deleted topics.
//!
//! The broker that receives the request writes a durable marker and then proposes the metadata
//! record. The other brokers write their markers when they apply the record. Once its cores have
//! released the topic, each broker removes the topic's directory and finally the marker.
//!
//! The next start resolves a deletion that a crash interrupted. If the marked topic is absent from
//! the metadata, its directory is removed. Otherwise the record was never committed, and only the
//! marker is removed.
//!
//! Invariants:
//! 1. A directory is removed only if a record or a marker proves that its topic was deleted. A
//!    topic that is merely unknown is never treated as deleted.
//! 2. A directory is removed only after every core has released its topic.
//! 3. A topic has at most one step in flight, so a rejected request cannot remove the marker of a
//!    concurrent one.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;

use crate::controller::delete_topic;
use crate::ids::TopicId;
use crate::metadata::Image;
use crate::rejection::{DetailedRejection, Rejection};

/// Maximum queued requests to delete one topic.
const REQUESTS_PER_TOPIC_MAX: usize = 1_024;

/// An action on one topic. The caller performs it and then calls [`TopicDeletions::complete`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeletionStep<R> {
    /// Durably create the marker.
    WriteMarker,
    /// Propose the records of [`delete_topic`] and respond to the request.
    Propose(R),
    /// Durably remove the marker of a rejected deletion.
    RemoveMarker,
    /// Wait until every core has applied the deletion record and released the topic. A core that
    /// lags behind may not have opened the topic yet.
    AwaitRelease,
    /// Durably remove the directory and, if that succeeds, the marker.
    RemoveDirectory,
}

/// The result of a [`DeletionStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// The step has finished. This includes a proposal with an unknown outcome, and a failed disk
    /// operation: deletion must work on a full disk, and the next start repeats the cleanup.
    Finished,
    /// The proposal was certainly not stored.
    Rejected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Unmarked,
    Marked,
    Proposing,
    Releasing,
    Removing,
}

#[derive(Debug)]
struct Deletion<R> {
    phase: Phase,
    requests: VecDeque<R>,
    /// Whether a proposal may have been stored, in which case the marker must remain.
    may_commit: bool,
    is_deleted: bool,
}

/// The deletions in progress on one broker. `R` is the caller's representation of a request.
#[derive(Debug)]
pub struct TopicDeletions<R> {
    /// The topics that have a step in flight.
    active: BTreeMap<TopicId, Deletion<R>>,
}

impl<R> Default for TopicDeletions<R> {
    fn default() -> Self {
        Self {
            active: BTreeMap::new(),
        }
    }
}

impl<R> TopicDeletions<R> {
    /// Accepts a client's request. Returns the first step, unless the topic has one in flight.
    /// `image` must include every record reported to [`TopicDeletions::on_deleted`].
    ///
    /// # Errors
    /// Returns the request if the topic is unknown or internal, or has too many queued requests.
    pub fn request(
        &mut self,
        image: &Image,
        topic: TopicId,
        request: R,
    ) -> Result<Option<DeletionStep<R>>, (R, DetailedRejection)> {
        if let Err(error) = delete_topic(image, topic, None) {
            return Err((request, error));
        }
        let queued = self
            .active
            .get(&topic)
            .map_or(0, |deletion| deletion.requests.len());
        if queued >= REQUESTS_PER_TOPIC_MAX {
            let detail = format!("{queued} requests to delete the topic are pending; retry later");
            return Err((
                request,
                DetailedRejection::new(Rejection::Overloaded, detail),
            ));
        }
        Ok(self.start(topic, |deletion| deletion.requests.push_back(request)))
    }

    /// Handles an applied deletion record, or a topic in [`DeletionRecovery::interrupted`]. Returns
    /// the first step, unless the topic has one in flight.
    pub fn on_deleted(&mut self, topic: TopicId) -> Option<DeletionStep<R>> {
        self.start(topic, |deletion| deletion.is_deleted = true)
    }

    fn start(
        &mut self,
        topic: TopicId,
        update: impl FnOnce(&mut Deletion<R>),
    ) -> Option<DeletionStep<R>> {
        let is_idle = !self.active.contains_key(&topic);
        update(self.active.entry(topic).or_insert(Deletion {
            phase: Phase::Marked,
            requests: VecDeque::new(),
            may_commit: false,
            is_deleted: false,
        }));
        is_idle.then_some(DeletionStep::WriteMarker)
    }

    /// Completes the topic's step and returns the next one, if any.
    ///
    /// # Panics
    /// If the topic has no step in flight (invariant 3).
    pub fn complete(&mut self, topic: TopicId, outcome: StepOutcome) -> Option<DeletionStep<R>> {
        let Some(mut deletion) = self.active.remove(&topic) else {
            unreachable!("topic {topic} has no deletion step in flight")
        };
        deletion.may_commit |=
            deletion.phase == Phase::Proposing && outcome != StepOutcome::Rejected;
        let has_work = deletion.is_deleted || !deletion.requests.is_empty();
        let (phase, step) = match deletion.phase {
            Phase::Unmarked if has_work => (Phase::Marked, DeletionStep::WriteMarker),
            Phase::Marked | Phase::Proposing => match deletion.requests.pop_front() {
                Some(request) => (Phase::Proposing, DeletionStep::Propose(request)),
                None if deletion.is_deleted => (Phase::Releasing, DeletionStep::AwaitRelease),
                None if deletion.may_commit => return None,
                None => (Phase::Unmarked, DeletionStep::RemoveMarker),
            },
            Phase::Releasing => (Phase::Removing, DeletionStep::RemoveDirectory),
            Phase::Unmarked | Phase::Removing => return None,
        };
        self.active.insert(topic, Deletion { phase, ..deletion });
        Some(step)
    }
}

/// The deletions that a broker resolves at startup.
#[derive(Debug)]
pub struct DeletionRecovery {
    /// Marked topics that still exist. The caller removes their markers before it accepts requests.
    pub aborted: BTreeSet<TopicId>,
    /// Deleted topics, which the caller passes to [`TopicDeletions::on_deleted`].
    pub interrupted: BTreeSet<TopicId>,
}

impl DeletionRecovery {
    /// Classifies the `marked` topics, and the `deleted` ones: those that have a directory and
    /// were deleted by the replayed metadata. `exists` must reflect the complete metadata log.
    pub fn new(
        marked: impl IntoIterator<Item = TopicId>,
        deleted: impl IntoIterator<Item = TopicId>,
        exists: impl Fn(TopicId) -> bool,
    ) -> Self {
        let topics = marked.into_iter().chain(deleted);
        let (aborted, interrupted) = topics.partition(|topic| exists(*topic));
        Self {
            aborted,
            interrupted,
        }
    }
}
