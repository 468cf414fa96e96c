//! Asks the leader about the records of an idempotent producer that this core has refused.
//!
//! A refusal tells the producer that its records are not stored, so it may publish them again under other sequences. But they may
//! be the retry of a batch that was stored before a setting changed, a quota was reached or their timestamps became too old.

use std::num::NonZeroU32;

use corelog_engine::batch_validation::{NOT_STORED, VerifiedBatches};
use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::metadata::FeatureLevel;
use corelog_engine::producer::BatchStart;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Published};

use super::{NextStep, PendingPublish, Produce, ProduceTarget};

/// A submitted inquiry, or why its leader cannot be asked. See [`Produce::answer`].
#[derive(Clone, Copy)]
pub struct Inquiry(Result<PendingPublish, Rejection>);

impl Inquiry {
    /// Whether this refusal is final, although an earlier attempt with the same records may have passed.
    pub fn is_needed(refusal: Rejection) -> bool {
        matches!(
            refusal,
            Rejection::MessageTooLarge
                | Rejection::InvalidRecord
                | Rejection::InvalidTimestamp
                | Rejection::InvalidDelay
                | Rejection::QuotaExceeded(_)
        )
    }
}

impl Produce {
    /// Submits the question whether a partition has the `count` records from `start`. Returns `None` if it cannot have them,
    /// or if its leader may be too old to tell.
    pub async fn inquire(
        &mut self,
        target: &ProduceTarget,
        partition: PartitionIndex,
        start: BatchStart,
        count: NonZeroU32,
    ) -> Option<Inquiry> {
        let level = self.service.shard.image(|image| image.feature_level());
        if level < FeatureLevel::V0_3 || start.producer.id.is_outbox() {
            return None;
        }
        let topic = target.topic;
        let added = self.add_to_group(Publish {
            partition: PartitionId { topic, partition },
            batches: VerifiedBatches::inquiry(start, count),
            leader_epoch: None,
            deadline: self.deadline,
            follows_rejected: false,
            ignores_min_insync: self.ignores_min_insync,
            transaction: None,
            serial: None,
            key_check: None,
        });
        if let Ok((pending, NextStep::Send)) = added {
            self.send(pending.group).await;
        }
        Some(Inquiry(added.map(|(pending, _)| pending)))
    }

    /// The result that replaces the refusal, unless the records are not stored. It must follow [`Self::until_answered`].
    pub fn answer(&self, Inquiry(pending): Inquiry) -> Option<Result<&Published, Rejection>> {
        match pending.and_then(|pending| self.result(pending)) {
            Err(NOT_STORED) => None,
            result => Some(result),
        }
    }
}
