//! A leader's part in mirroring a topic of another cluster (`docs/mirror.md`).
//!
//! A topic with `corelog.mirror.source` is *read-only*. A leader that has applied the setting rejects publishes, and so does
//! every later leader, because its election follows the setting in the metadata log.
//!
//! Invariants:
//! 1. A read-only log grows only by mirrored batches of its source, and by the markers of its open transactions.
//! 2. Mirrored batches are appended only at the offsets that they had in the source. Repeated and concurrent attempts
//!    therefore store each record once.
//! 3. [`Rejection::TopicReadOnly`] means that no attempt to publish the batch is stored in this log.

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::Replica;
use crate::batch_validation::{MIRRORED_SPAN_MAX, VerifiedBatches};
use crate::ids::TopicId;
use crate::metadata::Image;
use crate::partition::operation::PartitionDescription;
use crate::producer::SequenceCheck;
use crate::rejection::Rejection;

/// Topics, each with the `corelog.mirror.source` that it must have for a mirror's write to a group to be accepted.
#[derive(Clone, Debug, Encode, Decode)]
pub struct MirrorFence(#[n(0)] pub Vec<(TopicId, TopicId)>);

impl MirrorFence {
    /// Checks the fence against the image with which the write is handled.
    ///
    /// # Errors
    /// [`Rejection::MirrorConflict`] if a topic has another source, has none or does not exist.
    pub fn check(&self, image: &Image) -> Result<(), Rejection> {
        let Self(topics) = self;
        let source = |topic: TopicId| image.topic(topic)?.settings.mirror_source();
        let holds = topics
            .iter()
            .all(|(topic, expected)| source(*topic) == Some(*expected));
        holds.then_some(()).ok_or(Rejection::MirrorConflict)
    }
}

/// The offsets of a partition, with the source that its leader had applied when it read them.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct MirrorPosition {
    /// See [`crate::metadata::TopicSettings::mirror_source`].
    #[n(0)]
    pub source: Option<TopicId>,
    /// The offsets.
    #[n(1)]
    pub log: PartitionDescription,
}

impl MirrorPosition {
    /// Whether only mirrored batches of `source` can still extend the log, and all of it is committed.
    pub fn is_settled(&self, source: Option<TopicId>) -> bool {
        source.is_some()
            && self.source == source
            && self.log.stable_end() == self.log.log_end_offset
    }
}

impl Replica {
    /// `None` until the leader knows its high watermark.
    pub(super) fn mirror_position(&self) -> Option<MirrorPosition> {
        self.check_high_watermark().ok()?;
        Some(MirrorPosition {
            source: self.publishes.mirror_source(),
            log: self.describe(),
        })
    }

    /// Whether the topic rejects publishes.
    pub(crate) fn is_read_only(&self) -> bool {
        self.publishes.mirror_source().is_some()
    }

    /// Enforces the invariants for a publish.
    #[inline]
    pub(crate) fn check_mirror(&self, batches: &VerifiedBatches) -> Result<(), Rejection> {
        let source = self.publishes.mirror_source();
        let claimed = batches.mirror_source();
        if source.is_none() && claimed.is_none() {
            return Ok(());
        }
        self.check_mirrored(batches, source, claimed)
    }

    fn check_mirrored(
        &self,
        batches: &VerifiedBatches,
        source: Option<TopicId>,
        claimed: Option<TopicId>,
    ) -> Result<(), Rejection> {
        let first = batches.batches().first().map(|batch| &batch.header);
        if claimed.is_some() {
            let is_next =
                first.is_some_and(|header| header.base_offset == self.log().end().to_wire());
            // Placeholders are small, so the limit on staged bytes does not bound the segments that they open.
            let uncommitted = self
                .log()
                .end()
                .get()
                .saturating_sub(self.high_watermark().get());
            return match (
                claimed == source && is_next,
                uncommitted > MIRRORED_SPAN_MAX,
            ) {
                (false, _) => Err(Rejection::MirrorConflict),
                (true, true) => Err(Rejection::Overloaded),
                (true, false) => Ok(()),
            };
        }
        // An earlier leader may still commit the first attempt.
        self.check_high_watermark()
            .map_err(|_| Rejection::NotLeader)?;
        // These results append nothing, and tell a producer whether its earlier attempt is stored.
        match first.map(|header| self.producers().check(header)) {
            Some(
                SequenceCheck::Duplicate(_)
                | SequenceCheck::OldDuplicate { .. }
                | SequenceCheck::SequenceLost,
            ) => Ok(()),
            _ => Err(Rejection::TopicReadOnly),
        }
    }
}
