//! Shares the read-ahead of a core among its retry logs, so that what one has read stays buffered until it is delivered.
//!
//! The subscriptions get equal parts of the memory. Once that of a subscription is full, its logs read in turn as its workers make
//! room. A subscription that has nothing to deliver may read regardless.
//!
//! Invariant 1: a log that waits gets a turn after each earlier one, and a subscription gets at least one turn a second.

use alloc::collections::BTreeMap;

use corelog_base::turns::Turns;

use crate::ids::{PartitionId, PartitionIndex, TopicId};
use crate::share::Content;
use crate::time::Monotonic;

/// The reads at a time of a subscription that has neither room nor messages to deliver.
const STARVED_READS_MAX: usize = 2;

/// What one log adds to the sums of its subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    bytes: usize,
    ready: usize,
    loading: usize,
}

impl Usage {
    pub fn new(bytes: usize, content: Content) -> Self {
        Self {
            bytes,
            ready: usize::from(content == Content::Ready),
            loading: usize::from(content == Content::Loading),
        }
    }
}

#[derive(Debug, Default)]
struct Subscription {
    usage: Usage,
    waiting: Turns<PartitionIndex>,
    /// Whether no waiting log has had a turn since the last maintenance.
    is_owed: bool,
    /// Its workers count as running until this time.
    active_until: Monotonic,
}

#[derive(Debug)]
pub(super) struct ReadTurns {
    limit: usize,
    total: usize,
    /// By retry topic. Idle ones are removed once a second.
    subscriptions: BTreeMap<TopicId, Subscription>,
}

impl ReadTurns {
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            total: 0,
            subscriptions: BTreeMap::new(),
        }
    }

    /// Records a change of a log's buffers, and whether it waits for a turn.
    pub fn update(&mut self, log: PartitionId, old: Usage, new: Usage, is_waiting: bool) {
        if old == new && !is_waiting && !self.subscriptions.contains_key(&log.topic) {
            return;
        }
        let Subscription { usage, waiting, .. } = self.subscriptions.entry(log.topic).or_default();
        self.total = self.total + new.bytes - old.bytes;
        usage.bytes = usage.bytes + new.bytes - old.bytes;
        usage.ready = usage.ready + new.ready - old.ready;
        usage.loading = usage.loading + new.loading - old.loading;
        if is_waiting {
            waiting.push(log.partition)
        } else {
            waiting.remove(log.partition)
        }
    }

    pub fn on_fetch(&mut self, topic: TopicId, active_until: Monotonic) {
        self.subscriptions.entry(topic).or_default().active_until = active_until;
    }

    pub fn has_workers(&self, topic: TopicId, now: Monotonic) -> bool {
        self.subscriptions
            .get(&topic)
            .is_some_and(|subscription| now < subscription.active_until)
    }

    fn has_room(&self, subscription: &Subscription) -> bool {
        let Usage {
            bytes,
            ready,
            loading,
        } = subscription.usage;
        (self.total < self.limit && bytes < self.limit / self.subscriptions.len())
            || (ready == 0 && loading < STARVED_READS_MAX)
            || subscription.is_owed
    }

    /// The waiting log of a retry topic that may read now.
    pub fn next(&self, topic: TopicId) -> Option<PartitionId> {
        let subscription = self.subscriptions.get(&topic)?;
        let partition = subscription.waiting.iter().next()?;
        self.has_room(subscription)
            .then_some(PartitionId { topic, partition })
    }

    /// Whether `log` may start reads in its next poll.
    pub fn take(&mut self, log: PartitionId) -> bool {
        let is_next = self.next(log.topic) == Some(log);
        if is_next && let Some(subscription) = self.subscriptions.get_mut(&log.topic) {
            subscription.waiting.pop();
            subscription.is_owed = false;
        }
        let subscription = self.subscriptions.get(&log.topic);
        is_next
            || subscription.is_none_or(|subscription| {
                subscription.waiting.is_empty() && self.has_room(subscription)
            })
    }

    /// Called once a second.
    pub fn maintain(&mut self, now: Monotonic) {
        self.subscriptions.retain(|_, subscription| {
            subscription.is_owed = !subscription.waiting.is_empty();
            subscription.is_owed
                || subscription.usage != Usage::default()
                || now < subscription.active_until
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_of_a_full_subscription_read_in_turn_and_others_are_not_delayed() {
        let log = |topic, index| PartitionId {
            topic: TopicId([topic; 16]),
            partition: PartitionIndex(index),
        };
        let none = Usage::default();
        let full = Usage::new(100, Content::Ready);
        let mut turns = ReadTurns::new(100);
        turns.update(log(1, 0), none, full, false);
        for index in [2, 1, 3] {
            assert!(!turns.take(log(1, index)));
            turns.update(log(1, index), none, none, true);
        }
        assert!(turns.take(log(2, 0)));

        turns.maintain(Monotonic(0));
        assert!(!turns.take(log(1, 1)) && turns.take(log(1, 2)));
        assert_eq!(turns.next(log(1, 0).topic), None);
        // The buffered messages wait for their keys, so the workers have nothing to do.
        turns.update(log(1, 0), full, Usage::new(100, Content::Idle), false);
        assert_eq!(turns.next(log(1, 0).topic), Some(log(1, 1)));
    }
}
