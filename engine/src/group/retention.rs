//! Expires the offsets and subscriptions of a consumer group, and then the group.
//!
//! As in Kafka, offsets expire when an empty group has not used them for a week, or when the members have not read their
//! topic for that long. Unlike in Kafka, an empty group keeps them while it holds an unread message (`holds`). Only the
//! partitions know that, so the coordinator probes them one after the other, and gives up at the first such message.
//!
//! Invariant: the offsets that an empty group holds data with expire only after all their partitions have responded.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::offsets::topic_range;
use super::pending::{Change, Context};
use super::progress::{ProbeResponse, Question};
use super::rebalance::Phase;
use super::record::Key;
use super::settings::REMOVALS_PER_APPEND_MAX;
use super::state::Group;
use super::subscriptions::Usage;
use super::transactions::OffsetChanges;
use crate::ids::{PartitionId, PartitionIndex, TopicId};
use crate::metadata::Image;

/// Minimum and maximum interval between the reviews of a group, in milliseconds.
pub(super) const REVIEW_INTERVAL_MS: RangeInclusive<u64> = 1_000..=3_600_000;

/// When the subscription to a topic ends, with its offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry {
    /// After at least this many milliseconds.
    After(u64),
    /// The members have left the topic, unless they are only starting.
    IfStillLeft,
    /// If the group has no unread message.
    IfFinished,
    Now,
}

/// What a review has found.
#[derive(Default)]
struct Expired {
    /// The topics whose subscriptions end.
    topics: Vec<TopicId>,
    /// Further offsets.
    partitions: Vec<PartitionId>,
}

impl Group {
    /// Whether anything of the group can expire.
    pub(super) fn may_expire(&self) -> bool {
        self.incremental
            .as_ref()
            .is_none_or(|group| group.may_expire())
    }

    pub(super) fn review_soon(&mut self, ctx: &Context<'_>) {
        let soon = ctx.now.monotonic.plus_ms(*REVIEW_INTERVAL_MS.start());
        self.next_review = self.next_review.min(soon);
        self.wake_by(soon);
    }

    /// Finds out whether the group is abandoned, and removes what has expired.
    pub(super) fn review(&mut self, image: &Image, ctx: &mut Context<'_>) {
        if ctx.now.monotonic < self.next_review {
            return;
        }
        if !self.is_settled() {
            // A transaction can stay open for long. Everything else settles within seconds.
            if self.phase == Phase::Empty && self.pending_offsets.is_unstable(None) {
                self.next_review = ctx.now.monotonic.plus_ms(*REVIEW_INTERVAL_MS.end());
            }
            return;
        }
        self.maintain_subscriptions(image, ctx);
        let abandoned_in_ms = self.update_standing(ctx);
        let due_in_ms = self.expire(image, ctx).min(abandoned_in_ms);
        let delay_ms = due_in_ms.clamp(*REVIEW_INTERVAL_MS.start(), *REVIEW_INTERVAL_MS.end());
        self.next_review = ctx.now.monotonic.plus_ms(delay_ms);
    }

    /// Whether no request is about to change what the group needs.
    pub(super) fn is_settled(&self) -> bool {
        self.may_expire()
            && match self.phase {
                Phase::Empty => {
                    !self.is_busy()
                        && !self.pending_offsets.is_unstable(None)
                        && self.pending_members.is_empty()
                }
                Phase::PreparingRebalance { .. } => false,
                // Running members commit all the time, so each topic is checked separately.
                Phase::CompletingRebalance | Phase::Stable => true,
            }
    }

    /// Returns the time until more may expire, in milliseconds.
    fn expire(&mut self, image: &Image, ctx: &mut Context<'_>) -> u64 {
        let mut due_in_ms = u64::MAX;
        let mut expired = Expired::default();
        let mut unless_unread = Vec::new();
        for topic in Vec::from_iter(self.topics()) {
            let expiry = self.expiry_of(topic, image, ctx);
            match self.confirm_left(topic, expiry, ctx) {
                Expiry::After(ms) => {
                    let single_ms = self.expire_single(topic, &mut expired.partitions, image, ctx);
                    due_in_ms = due_in_ms.min(ms).min(single_ms);
                }
                Expiry::IfFinished => unless_unread.push(topic),
                Expiry::IfStillLeft | Expiry::Now => expired.topics.push(topic),
            }
        }
        if let grace_ms @ 1.. = ctx.clock.grace_remaining_ms(ctx.settings, ctx.now) {
            return grace_ms;
        }
        if self.phase == Phase::Empty && self.topics().count() == expired.topics.len() {
            let empty_ms = self
                .empty_since_ms
                .map_or(u64::MAX, |ms| ctx.clock.age_ms(ms, ctx.now));
            if let remaining_ms @ 1.. = ctx
                .settings
                .empty_group_retention_ms
                .saturating_sub(empty_ms)
            {
                return remaining_ms;
            }
            if !self.is_removable() {
                self.delete(None, ctx);
            }
            return 0;
        }
        if !expired.topics.is_empty() || !expired.partitions.is_empty() {
            self.remove(expired, image, ctx);
            return 0;
        }
        if !unless_unread.is_empty() && !self.progress.is_probing() {
            self.search_unread(unless_unread, image, ctx);
        }
        due_in_ms
    }

    fn expiry_of(&self, topic: TopicId, image: &Image, ctx: &Context<'_>) -> Expiry {
        if self.is_reading(topic) || self.pending_keys_of(topic).next().is_some() {
            return Expiry::After(u64::MAX);
        }
        let holds = self.holds_topic(topic, image);
        let has_commits = !self.offsets.is_empty();
        let retention_ms = match (has_commits || self.loss_time_ms(topic).is_some(), holds) {
            (true, _) => ctx.settings.offsets_retention_ms,
            (false, true) => ctx.settings.abandoned_after_ms,
            (false, false) => 0,
        };
        let used_ms = self.last_use_ms(topic, self.commit_time_ms(topic).unwrap_or(0));
        match retention_ms.saturating_sub(ctx.clock.age_ms(used_ms, ctx.now)) {
            remaining_ms @ 1.. => Expiry::After(remaining_ms),
            0 if self.phase != Phase::Empty => Expiry::IfStillLeft,
            0 if holds && has_commits => Expiry::IfFinished,
            0 => Expiry::Now,
        }
    }

    fn loss_time_ms(&self, topic: TopicId) -> Option<u64> {
        Some(self.subscriptions.get(topic)?.loss.as_ref()?.at_ms)
    }

    /// The time from which an offset in `topic` ages. A loss restarts it, so that the group stays to report it.
    fn last_use_ms(&self, topic: TopicId, commit_time_ms: u64) -> u64 {
        let later = self.empty_since_ms.max(self.loss_time_ms(topic));
        commit_time_ms
            .max(self.unread_since_ms(topic))
            .max(later.unwrap_or(0))
    }

    /// Delays [`Expiry::IfStillLeft`]. After a long stop, the members that read the topic may start later than the others.
    fn confirm_left(&mut self, topic: TopicId, expiry: Expiry, ctx: &Context<'_>) -> Expiry {
        let now = ctx.now.monotonic;
        let Some(subscription) = self.subscriptions.get_mut(topic) else {
            return expiry;
        };
        match expiry {
            Expiry::After(_) => subscription.overdue_at = None,
            Expiry::IfStillLeft => {
                let overdue_ms = now.ms_since(*subscription.overdue_at.get_or_insert(now));
                if let remaining_ms @ 1.. = ctx.settings.expiry_grace_ms.saturating_sub(overdue_ms)
                {
                    return Expiry::After(remaining_ms);
                }
            }
            Expiry::IfFinished | Expiry::Now => {}
        }
        expiry
    }

    /// Finds the offsets of a topic that expire before its subscription. Returns the time until the next does, in milliseconds.
    fn expire_single(
        &self,
        topic: TopicId,
        expired: &mut Vec<PartitionId>,
        image: &Image,
        ctx: &Context<'_>,
    ) -> u64 {
        let mut due_in_ms = u64::MAX;
        if self.subscriptions.usage(topic) == Some(Usage::Evicted) {
            // The append of the eviction has failed.
            expired.extend(self.partitions_in(topic));
        } else if self.phase == Phase::Empty && !self.holds_topic(topic, image) {
            let floor_ms = self.last_use_ms(topic, 0);
            for (id, stored) in self.offsets.range(topic_range(topic)) {
                let age_ms = ctx
                    .clock
                    .age_ms(stored.commit_time_ms.max(floor_ms), ctx.now);
                match ctx.settings.offsets_retention_ms.saturating_sub(age_ms) {
                    0 => expired.push(*id),
                    remaining_ms => due_in_ms = due_in_ms.min(remaining_ms),
                }
            }
        }
        due_in_ms
    }

    fn remove(&mut self, mut expired: Expired, image: &Image, ctx: &mut Context<'_>) {
        for topic in expired.topics {
            expired.partitions.extend(self.partitions_in(topic));
            self.unsubscribe(topic);
        }
        self.store_subscriptions(image, ctx);
        self.remove_offsets(&expired.partitions, ctx);
    }

    /// Appends the tombstones of offsets. The next review finds those whose append has failed.
    pub(super) fn remove_offsets(&mut self, partitions: &[PartitionId], ctx: &mut Context<'_>) {
        self.review_soon(ctx);
        for chunk in partitions.chunks(REMOVALS_PER_APPEND_MAX) {
            let keys = chunk.iter().map(|id| Key::Offset(self.id.clone(), *id));
            let records = keys.map(|key| key.without_value()).collect();
            let change = Change::OffsetsRemoved {
                id: None,
                partitions: chunk.to_vec(),
                changes: OffsetChanges::default(),
                results: Vec::new(),
            };
            if self.append(records, None, change, ctx).is_err() {
                return;
            }
        }
    }

    /// Begins to look for an unread message in the sorted `topics`. They expire together, because a group that has lost its
    /// last commit would hold the others for only a few days.
    fn search_unread(&mut self, topics: Vec<TopicId>, image: &Image, ctx: &mut Context<'_>) {
        self.searched_topics = topics;
        self.search_after(None, image, ctx);
    }

    /// Probes the next partition, or ends the search if `finished` was the last.
    fn search_after(
        &mut self,
        finished: Option<PartitionId>,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        let topics = &self.searched_topics;
        let first = finished.map_or(0, |id| topics.partition_point(|topic| *topic < id.topic));
        let mut unsearched = topics[first..].iter().flat_map(|&topic| {
            let resumed = finished.filter(|id| id.topic == topic);
            let from = resumed.map_or(0, |id| id.partition.get() + 1);
            let count = image
                .topic(topic)
                .map_or(0, |topic| topic.partition_count());
            (from..count).map(move |index| PartitionId {
                topic,
                partition: PartitionIndex(index),
            })
        });
        if let Some(next) = unsearched.find(|id| self.held_offset(*id, image).is_some()) {
            return self.progress.ask(next, Question::AnyUnread);
        }
        let topics = core::mem::take(&mut self.searched_topics);
        // The group may have returned during the search.
        let is_due = |topic: &TopicId| self.expiry_of(*topic, image, ctx) == Expiry::IfFinished;
        if self.is_settled() && topics.iter().all(is_due) {
            let partitions = Vec::new();
            self.remove(Expired { topics, partitions }, image, ctx);
        }
    }

    /// Continues the search with the result of a probe, or `None` if that has failed.
    pub(super) fn on_unread_probe(
        &mut self,
        id: PartitionId,
        response: Option<ProbeResponse>,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        let position = self.held_offset(id, image).unwrap_or_default();
        match response {
            Some(ProbeResponse::OffsetFound(end)) => match end.offset {
                Some(end) if position >= end => self.search_after(Some(id), image, ctx),
                _ => self
                    .progress
                    .ask(id, Question::NextUnread { from: position }),
            },
            Some(ProbeResponse::RecordsFound(found)) => match found.first() {
                Some(next) if next.is_final && next.timestamp_ms.is_none() => {
                    self.search_after(Some(id), image, ctx);
                }
                // The leader remembers how far it has come, so the search of the next review continues there.
                _ => self.searched_topics = Vec::new(),
            },
            Some(ProbeResponse::Readers(_)) | None => self.searched_topics = Vec::new(),
        }
    }
}
