//! The topics that a consumer group reads or has read, whether or not it has committed to them.
//!
//! A *subscription* begins when a member subscribes to the topic, or with the first commit to it. It lets the group hold
//! data (`holds`) and find the partitions that were added later, and it records what the group has lost. It ends with the
//! offsets of its topic (`expiry`).
//!
//! A change applies in memory at once, and is appended until that succeeds. Below [`FeatureLevel::V0_3`], nothing is stored.
//!
//! Invariants:
//! 1. No record is appended after the tombstone of the group, which it would otherwise outlive.
//! 2. Subscriptions count toward the memory of the groups. A group whose subscription does not fit has only its offsets.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;
use minicbor::{Decode, Encode};

use super::ReplayError;
use super::offsets::topic_range;
use super::pending::{Change, Context};
use super::rebalance::Phase;
use super::record::{CBOR_HEADER, Key};
use super::settings::RETRY_MS;
use super::state::{Group, Standing};
use crate::encoding;
use crate::ids::{Generation, GroupOffset, Offset, PartitionId, PartitionIndex, TopicId};
use crate::metadata::{FeatureLevel, Image, Topic};
use crate::time::Monotonic;

/// The estimated memory of a subscription, and of its loss in one partition, in bytes.
const SUBSCRIPTION_BYTES: usize = 192;
const LOST_PARTITION_BYTES: usize = 64;

/// An append ends with the record that reaches this size, in bytes.
const APPEND_BYTES_MAX: usize = 256 << 10;

/// The time that running members get to commit in an added partition, in milliseconds. Members that never commit then choose their
/// position there as in any other partition, instead of reading it from its start after every rebalance.
const FIRST_COMMIT_WAIT_MS: u64 = 3_600_000;

/// What a group has lost in one topic by giving way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Loss {
    /// When the group last lost something, or continued past lost messages, in milliseconds since the Unix epoch.
    #[n(0)]
    pub at_ms: u64,
    /// The messages that retention has deleted.
    #[n(1)]
    pub messages: BTreeMap<PartitionIndex, LostMessages>,
    /// When its offsets were deleted to make room for others, in milliseconds since the Unix epoch.
    #[n(2)]
    pub offsets_at_ms: Option<u64>,
}

/// The messages that a group has lost in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LostMessages {
    /// Their number.
    #[n(0)]
    pub count: u64,
    /// The offset after the last.
    #[n(1)]
    pub end: Offset,
}

/// A subscription, as described to administrators.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SubscribedTopic {
    /// The topic.
    #[n(0)]
    pub topic: TopicId,
    /// Whether the group gives way in all its partitions.
    #[n(1)]
    pub is_abandoned: bool,
    /// Whether the group has lost its offsets, and has not returned since. It then holds nothing.
    #[n(2)]
    pub is_evicted: bool,
    /// What the group has lost.
    #[n(3)]
    pub loss: Option<Loss>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Usage {
    /// A member subscribes to the topic.
    #[n(0)]
    Read,
    /// No member has done so since this time, in milliseconds since the Unix epoch.
    #[n(1)]
    Unread(#[n(0)] u64),
    /// The offsets have made room for others (`eviction`). Only the loss is left.
    #[n(2)]
    Evicted,
}

/// A group's use of one topic. The numbered fields are its record.
#[derive(Debug, Encode, Decode)]
pub(super) struct Subscription {
    /// The partition count when the subscription began. All records of later partitions are new to the group.
    #[n(0)]
    partitions: u32,
    #[n(1)]
    pub usage: Usage,
    #[n(2)]
    pub loss: Option<Box<Loss>>,
    /// Whether the log may have a record of it.
    #[cbor(skip)]
    is_stored: bool,
    /// The time of the latest commit request, whose append may be in flight.
    #[cbor(skip)]
    pub commit_time_ms: u64,
    /// Since when its offsets are due to expire, if members have been seen running without the topic since then.
    #[cbor(skip)]
    pub overdue_at: Option<Monotonic>,
    /// The partition count to which the topic had grown at some time, while the group had no commit.
    #[cbor(skip)]
    grown: Option<(u32, Monotonic)>,
    /// The first partition that counts as added for the members that an earlier coordinator had.
    #[cbor(skip)]
    first_inherited: Option<u32>,
}

/// The subscriptions of a group.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    topics: BTreeMap<TopicId, Subscription>,
    /// The topics whose record is outdated.
    unstored: BTreeSet<TopicId>,
    /// The members that `topics` reflects. `None` after loading.
    followed: Option<Membership>,
}

/// Changes whenever the subscriptions of the members may have changed, and is cheap to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Membership {
    generation: Generation,
    has_members: bool,
    /// A large consumer group drops the topics of a former member only when it next runs its assignor.
    assigned_topics: Option<usize>,
}

impl Subscription {
    fn new(partitions: u32, usage: Usage) -> Self {
        Self {
            partitions,
            usage,
            loss: None,
            is_stored: false,
            commit_time_ms: 0,
            overdue_at: None,
            grown: None,
            first_inherited: None,
        }
    }

    fn bytes(&self) -> usize {
        let lost_partitions = self.loss.as_ref().map_or(0, |loss| loss.messages.len());
        SUBSCRIPTION_BYTES + lost_partitions * LOST_PARTITION_BYTES
    }

    fn encode(&self) -> Bytes {
        let mut value = encoding::encode(self, CBOR_HEADER.len());
        value[..CBOR_HEADER.len()].copy_from_slice(&CBOR_HEADER);
        value.into()
    }
}

impl Subscriptions {
    pub fn get(&self, topic: TopicId) -> Option<&Subscription> {
        self.topics.get(&topic)
    }

    /// For the fields that are not stored.
    pub fn get_mut(&mut self, topic: TopicId) -> Option<&mut Subscription> {
        self.topics.get_mut(&topic)
    }

    pub fn usage(&self, topic: TopicId) -> Option<Usage> {
        self.get(topic).map(|subscription| subscription.usage)
    }

    pub fn iter(&self) -> impl Iterator<Item = (TopicId, &Subscription)> {
        self.topics.iter().map(|(topic, found)| (*topic, found))
    }

    /// Whether there is none, in memory or in the log.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.unstored.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.topics.values().map(Subscription::bytes).sum()
    }

    /// The values for a snapshot, from a topic on.
    pub fn stored(&self, from: Bound<TopicId>) -> impl Iterator<Item = (TopicId, Bytes)> {
        let later = self.topics.range((from, Bound::Unbounded));
        let stored = later.filter(|(_, subscription)| subscription.is_stored);
        stored.map(|(topic, subscription)| (*topic, subscription.encode()))
    }
}

impl Group {
    /// The topics in which the group has offsets or a subscription, in order. The cost does not depend on their partitions.
    pub(super) fn topics(&self) -> impl Iterator<Item = TopicId> {
        let first_in = |from: Bound<TopicId>| {
            let partitions = from.map(|topic| *topic_range(topic).end());
            let committed = self.offsets.range((partitions, Bound::Unbounded)).next();
            let subscribed = self.subscriptions.topics.range((from, Bound::Unbounded));
            let subscribed = subscribed.map(|(topic, _)| *topic).next();
            committed
                .map(|(id, _)| id.topic)
                .into_iter()
                .chain(subscribed)
                .min()
        };
        core::iter::successors(first_in(Bound::Unbounded), move |topic| {
            first_in(Bound::Excluded(*topic))
        })
    }

    /// Whether a member reads `topic`, or might.
    pub(super) fn is_reading(&self, topic: TopicId) -> bool {
        match self.subscriptions.usage(topic) {
            Some(usage) => usage == Usage::Read,
            None => self.phase != Phase::Empty,
        }
    }

    /// Whether the group was reading the topic before this partition existed.
    pub(super) fn is_added_later(&self, id: PartitionId) -> bool {
        self.subscriptions.get(id.topic).is_some_and(|found| {
            let first_added = found.first_inherited.unwrap_or(found.partitions);
            found.usage != Usage::Evicted && id.partition.get() >= first_added
        })
    }

    /// Updates the subscriptions if the members have changed.
    pub(super) fn follow_members(&mut self, image: &Image, ctx: &mut Context<'_>) {
        let has_members = match self.phase {
            // The members are still announcing their subscriptions.
            Phase::PreparingRebalance { .. } => return,
            Phase::Empty => false,
            Phase::CompletingRebalance | Phase::Stable => true,
        };
        let current = Some(Membership {
            generation: self.generation,
            has_members,
            assigned_topics: self
                .incremental
                .as_ref()
                .map(|group| group.topic_ids().len()),
        });
        let previous = core::mem::replace(&mut self.subscriptions.followed, current);
        if previous == current || self.is_share() {
            return;
        }
        if previous.is_none() {
            self.subscribe_to_committed(image, ctx);
        }
        let read = if self.has_opaque_members() {
            self.topics().collect()
        } else {
            self.read_topics(image)
        };
        let stopped_ms = self
            .empty_since_ms
            .unwrap_or(ctx.clock.timestamp_ms(ctx.now));
        for (topic, subscription) in &mut self.subscriptions.topics {
            if subscription.usage == Usage::Read && !(has_members && read.contains(topic)) {
                subscription.usage = Usage::Unread(stopped_ms);
                subscription.first_inherited = None;
                self.subscriptions.unstored.insert(*topic);
            }
        }
        for topic in read.iter().filter_map(|id| image.topic(*id)) {
            if has_members {
                self.subscribe(topic, Usage::Read, ctx);
            }
            if previous.is_none() {
                self.inherit_cutovers(topic);
            }
        }
        self.review_soon(ctx);
    }

    /// Gives a subscription to the offsets that lack one, because an earlier version has stored them.
    fn subscribe_to_committed(&mut self, image: &Image, ctx: &Context<'_>) {
        let unread = Usage::Unread(self.empty_since_ms.unwrap_or(0));
        let missing = self
            .topics()
            .filter(|id| self.subscriptions.get(*id).is_none());
        for topic in Vec::from_iter(missing.filter_map(|id| image.topic(id))) {
            self.subscribe(topic, unread, ctx);
        }
    }

    /// The previous coordinator may not have stored where the members started (`progress`). Their next lookups would then
    /// look like those of a new group, which skips the records of the partitions that are withheld.
    fn inherit_cutovers(&mut self, topic: &Topic) {
        if let Some(map) = &topic.slot_map
            && !self.has_offsets_in(topic.id)
            && let Some(subscription) = self.subscriptions.get_mut(topic.id)
        {
            let first_added = (0..subscription.partitions).find(|index| map.epoch_of(*index) > 0);
            subscription.first_inherited = first_added;
        }
    }

    /// Begins or continues the subscription to `topic`.
    fn subscribe(&mut self, topic: &Topic, usage: Usage, ctx: &Context<'_>) {
        let partitions = topic.partition_count();
        match self.subscriptions.usage(topic.id) {
            Some(Usage::Read) => {}
            Some(previous) => {
                self.change_subscription(topic.id, |subscription| {
                    subscription.usage = usage;
                    if previous == Usage::Evicted {
                        subscription.partitions = partitions;
                    }
                });
            }
            None if self.remaining_offset_capacity(ctx).memory_bytes < SUBSCRIPTION_BYTES => {}
            None => {
                self.put_subscription(topic.id, Some(Subscription::new(partitions, usage)));
                self.subscriptions.unstored.insert(topic.id);
            }
        }
    }

    /// Notes offsets that are about to be appended, and appends the subscriptions that they begin.
    pub(super) fn note_commit(
        &mut self,
        offsets: impl Iterator<Item = (PartitionId, GroupOffset)>,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        self.standing = Standing::InUse;
        let now_ms = ctx.clock.timestamp_ms(ctx.now);
        for (id, offset) in offsets {
            self.progress.on_commit(id, image);
            if matches!(
                self.subscriptions.usage(id.topic),
                None | Some(Usage::Evicted)
            ) && let Some(topic) = image.topic(id.topic)
            {
                let usage = if self.has_opaque_members() {
                    Usage::Read
                } else {
                    Usage::Unread(now_ms)
                };
                self.subscribe(topic, usage, ctx);
            }
            let Some(subscription) = self.subscriptions.topics.get_mut(&id.topic) else {
                continue;
            };
            subscription.commit_time_ms = now_ms;
            // The group may return days after its loss, which is news to its owner only then.
            if let Some(loss) = &mut subscription.loss
                && let Some(lost) = loss.messages.get(&id.partition)
                && offset.position() >= Some(lost.end)
                && self
                    .offsets
                    .get(&id)
                    .and_then(|stored| stored.offset.position())
                    < Some(lost.end)
            {
                loss.at_ms = now_ms;
                self.subscriptions.unstored.insert(id.topic);
            }
        }
        self.store_subscriptions(image, ctx);
    }

    /// Performs the work that depends on the metadata or on time. Called at least once an hour.
    pub(super) fn maintain_subscriptions(&mut self, image: &Image, ctx: &Context<'_>) {
        let now = ctx.now.monotonic;
        let has_commits = !self.offsets.is_empty();
        for (id, subscription) in &mut self.subscriptions.topics {
            let count = image.topic(*id).map_or(0, Topic::partition_count);
            let mut is_outdated = !subscription.is_stored;
            subscription.grown = match subscription.grown {
                _ if has_commits || count <= subscription.partitions => None,
                // A stopped group has not had the chance to read the added partitions.
                _ if subscription.usage != Usage::Read => None,
                None => Some((count, now)),
                Some((grown, at)) if now.ms_since(at) >= FIRST_COMMIT_WAIT_MS => {
                    subscription.partitions = subscription.partitions.max(grown);
                    is_outdated = true;
                    None
                }
                waiting => waiting,
            };
            self.subscriptions
                .unstored
                .extend(is_outdated.then_some(*id));
        }
    }

    /// Changes the stored fields of a subscription, if it exists.
    pub(super) fn change_subscription(
        &mut self,
        topic: TopicId,
        change: impl FnOnce(&mut Subscription),
    ) {
        if let Some(subscription) = self.subscriptions.topics.get_mut(&topic) {
            self.bytes -= subscription.bytes();
            change(subscription);
            self.bytes += subscription.bytes();
            self.subscriptions.unstored.insert(topic);
        }
    }

    pub(super) fn unsubscribe(&mut self, topic: TopicId) {
        if self.put_subscription(topic, None).is_some() {
            self.subscriptions.unstored.insert(topic);
        }
    }

    /// Drops a subscription that a tombstone in the log covers.
    pub(super) fn purge_subscription(&mut self, topic: TopicId) {
        self.put_subscription(topic, None);
        self.subscriptions.unstored.remove(&topic);
    }

    /// Applies a replayed record.
    pub(super) fn restore_subscription(
        &mut self,
        topic: TopicId,
        value: &[u8],
    ) -> Result<(), ReplayError> {
        let fields = value.strip_prefix(&CBOR_HEADER);
        let decoded = fields.and_then(|fields| encoding::decode(fields).ok());
        let mut subscription: Subscription = decoded.ok_or(ReplayError::Malformed {
            kind: "subscription record",
            position: CBOR_HEADER.len(),
            bytes: value.len(),
        })?;
        subscription.is_stored = true;
        self.put_subscription(topic, Some(subscription));
        Ok(())
    }

    fn put_subscription(
        &mut self,
        topic: TopicId,
        subscription: Option<Subscription>,
    ) -> Option<Subscription> {
        self.bytes += subscription.as_ref().map_or(0, Subscription::bytes);
        let previous = match subscription {
            Some(subscription) => self.subscriptions.topics.insert(topic, subscription),
            None => self.subscriptions.topics.remove(&topic),
        };
        self.bytes -= previous.as_ref().map_or(0, Subscription::bytes);
        previous
    }

    /// Appends the records that are outdated (invariant 1).
    pub(super) fn store_subscriptions(&mut self, image: &Image, ctx: &mut Context<'_>) {
        if self.deleting || self.subscriptions.unstored.is_empty() {
            return;
        }
        if image.feature_level() < FeatureLevel::V0_3 {
            // `maintain_subscriptions` finds them again once the level has risen.
            return self.subscriptions.unstored.clear();
        }
        let mut topics = Vec::new();
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < APPEND_BYTES_MAX
            && let Some(topic) = self.subscriptions.unstored.pop_first()
        {
            let key = Key::Subscription(self.id.clone(), topic);
            let record = match self.subscriptions.topics.get_mut(&topic) {
                Some(subscription) => {
                    subscription.is_stored = true;
                    key.with_value(Subscription::encode(subscription))
                }
                None => key.without_value(),
            };
            bytes += record.bytes_len();
            records.push(record);
            topics.push(topic);
        }
        let appended = self.append(records, None, Change::Subscriptions(topics.clone()), ctx);
        self.on_subscriptions_appended(topics, appended.is_ok(), ctx);
    }

    /// Arranges for the next append, if this one has failed or did not have room for all changes.
    pub(super) fn on_subscriptions_appended(
        &mut self,
        topics: Vec<TopicId>,
        has_succeeded: bool,
        ctx: &Context<'_>,
    ) {
        if !has_succeeded {
            self.subscriptions.unstored.extend(topics);
        }
        if !self.subscriptions.unstored.is_empty() {
            self.wake_by(ctx.now.monotonic.plus_ms(RETRY_MS));
        }
    }
}
