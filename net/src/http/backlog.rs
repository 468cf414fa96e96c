//! Divides the lag of a group by what its messages wait for. Descriptions, metrics and findings all take their counts from here.
//!
//! Invariant: the parts add up to the lag, and no message is in two of them.

use corelog_api::groups::BlockedRecords;
use corelog_engine::share::{ShareStatus, Stall};
use corelog_engine::trace::Wait;

/// The lag of a partition, or the sum over several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Messages that workers could start now. An estimate.
    pub ready: u64,
    /// Messages that workers hold.
    pub leased: u64,
    /// The others, for which further workers would not help. No count is zero.
    blocked: Vec<(Wait, u64)>,
}

impl Backlog {
    /// Divides the lag of a consumer group. `unstable` of its `unread` records wait for an open transaction.
    pub(super) fn of_consumers(unread: u64, unstable: u64) -> Self {
        let mut backlog = Self {
            ready: unread - unstable,
            ..Self::default()
        };
        backlog.block(Wait::Transaction, unstable);
        backlog
    }

    /// Divides the lag of a share group. `unstable` of its `unread` records wait for an open transaction.
    pub(super) fn of_share(status: &ShareStatus, unread: u64, unstable: u64) -> Self {
        let readable = unread - unstable;
        let mut rest = status.unfinished.saturating_add(readable);
        // The counts of a status overlap. For example, a due retry is also ready.
        let mut take = |count: u64| {
            let taken = count.min(rest);
            rest -= taken;
            taken
        };
        let unread_ready = if status.is_unread_ready { readable } else { 0 };
        let mut backlog = Self {
            leased: take(status.leased),
            ready: take(status.ready.saturating_add(unread_ready)),
            blocked: Vec::new(),
        };
        backlog.block(Wait::Paused, take(status.paused_messages));
        let scheduled = status.retrying.saturating_add(status.delayed);
        backlog.block(Wait::Scheduled, take(scheduled));
        backlog.block(wait_of_the_rest(status), rest);
        backlog.block(Wait::Transaction, unstable);
        backlog
    }

    fn block(&mut self, wait: Wait, count: u64) {
        match self.blocked.iter_mut().find(|(known, _)| *known == wait) {
            Some((_, sum)) => *sum = sum.saturating_add(count),
            None if count > 0 => self.blocked.push((wait, count)),
            None => {}
        }
    }

    /// Adds the lag of another partition.
    pub fn add(&mut self, other: &Self) {
        self.ready = self.ready.saturating_add(other.ready);
        self.leased = self.leased.saturating_add(other.leased);
        for &(wait, count) in &other.blocked {
            self.block(wait, count);
        }
    }

    /// Removes unread offsets that have turned out to have no message, such as the markers of transactions.
    pub fn remove_empty(&mut self, mut count: u64) {
        let is_unread = |wait: &Wait| matches!(wait, Wait::Queued | Wait::Stall(_));
        let blocked = self.blocked.iter_mut().filter(|(wait, _)| is_unread(wait));
        for part in blocked.map(|(_, part)| part).chain([&mut self.ready]) {
            let removed = count.min(*part);
            *part -= removed;
            count -= removed;
        }
        self.blocked.retain(|(_, count)| *count > 0);
    }

    /// The messages that wait for this reason.
    pub fn waiting_for(&self, wait: Wait) -> u64 {
        let found = self.blocked.iter().find(|(known, _)| *known == wait);
        found.map_or(0, |(_, count)| *count)
    }

    /// Whether any message waits for something other than its turn.
    pub(super) fn has_obstacle(&self) -> bool {
        self.blocked.iter().any(|(wait, _)| *wait != Wait::Queued)
    }

    pub(super) fn blocked_view(&self) -> Vec<BlockedRecords> {
        let view = |&(wait, records): &(Wait, u64)| BlockedRecords {
            reason: wait.name().into(),
            records,
            cause: wait.cause().into(),
            remedy: wait.remedy().map(Into::into),
        };
        self.blocked.iter().map(view).collect()
    }
}

/// What holds back the messages for which a status has no count.
fn wait_of_the_rest(status: &ShareStatus) -> Wait {
    match status.stall {
        Some(Stall::FailedMessage | Stall::Gap) if status.paused_keys > 0 => Wait::Paused,
        // The first message waits for a retry, like that of a key.
        Some(Stall::FailedMessage) | None => Wait::Queued,
        Some(stall) => Wait::of_new_messages(stall).unwrap_or(Wait::Queued),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_in_one_part() {
        let status = ShareStatus {
            unfinished: 20,
            leased: 2,
            ready: 3,
            retrying: 1,
            delayed: 3,
            paused_keys: 1,
            paused_messages: 5,
            ..ShareStatus::default()
        };
        for (stall, rest) in [
            (None, Wait::Queued),
            (Some(Stall::DeadLetterTopic), Wait::Queued),
            (Some(Stall::Paused), Wait::Stall(Stall::Paused)),
        ] {
            let backlog = Backlog::of_share(
                &ShareStatus {
                    stall,
                    ..status.clone()
                },
                100,
                30,
            );
            assert_eq!((backlog.leased, backlog.ready), (2, 3));
            let expected = [
                (Wait::Paused, 5),
                (Wait::Scheduled, 4),
                (rest, 76),
                (Wait::Transaction, 30),
            ];
            assert_eq!(backlog.blocked, expected);
        }
    }

    #[test]
    fn records_behind_an_open_transaction_are_never_ready() {
        let status = ShareStatus {
            unfinished: 1,
            ready: 1,
            is_unread_ready: true,
            ..ShareStatus::default()
        };
        assert_eq!(Backlog::of_share(&status, 100, 90).ready, 11);
        let mut consumers = Backlog::of_consumers(100, 99);
        consumers.remove_empty(1);
        assert_eq!(consumers.ready, 0);
        assert_eq!(consumers.blocked, [(Wait::Transaction, 99)]);
    }
}
