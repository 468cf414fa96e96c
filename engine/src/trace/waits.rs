//! Why messages are not delivered although a worker is free. Traces, descriptions of groups and findings all take their reasons
//! and remedies from here.

use crate::share::Stall;

/// What keeps messages from a free worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// A dead letter or a gap has paused their key or partition. This includes the dead-lettered messages.
    Paused,
    /// Their own retry or delivery time has not come.
    Scheduled,
    /// They are in an open transaction, or follow one.
    Transaction,
    /// Their partition is stalled.
    Stall(Stall),
    /// None of the others is known to apply: they follow an unfinished message of their key, or have not been read.
    Queued,
}

impl Wait {
    /// What a stall means for the messages that have not been tried.
    pub const fn of_new_messages(stall: Stall) -> Option<Self> {
        match stall {
            // Delivery continues until the waiting dead letters reach their limit.
            Stall::DeadLetterTopic => None,
            _ => Some(Self::Stall(stall)),
        }
    }

    /// What a stall means for due retries and redriven messages.
    pub const fn of_retries(stall: Stall) -> Option<Self> {
        match stall {
            Stall::Paused
            | Stall::Gap
            | Stall::Outage
            | Stall::DeadLetterRate
            | Stall::OrderChange => Some(Self::Stall(stall)),
            Stall::FailedMessage
            | Stall::StateLimit
            | Stall::DiskSpace
            | Stall::DeadLetterTopic
            | Stall::Unreadable
            | Stall::Draining => None,
        }
    }

    /// The name in the HTTP API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Paused => "paused_key",
            Self::Scheduled => "scheduled",
            Self::Transaction => "transaction",
            Self::Stall(stall) => stall.name(),
            Self::Queued => "queued",
        }
    }

    /// A clause that can follow "because".
    pub const fn cause(self) -> &'static str {
        match self {
            Self::Paused => "a dead letter or a gap has paused the key or the partition",
            Self::Scheduled => "the time of the retry or the delivery has not come",
            Self::Transaction => "a transaction is open",
            Self::Queued => {
                "an earlier message of the key is unfinished, or the group has not read that far"
            }
            Self::Stall(Stall::Paused) => "the group is paused",
            Self::Stall(Stall::FailedMessage) => {
                "a message has failed under corelog.order=partition"
            }
            Self::Stall(Stall::StateLimit) => "too many messages or keys are waiting",
            Self::Stall(Stall::DeadLetterRate) => {
                "a partition has reached corelog.dead_letter.max.per.minute"
            }
            Self::Stall(Stall::DeadLetterTopic) => "the dead-letter topic does not accept messages",
            Self::Stall(Stall::Unreadable) => "a partition or the group's state cannot be read",
            Self::Stall(Stall::Draining) => {
                "an added partition waits for the messages from before the topic grew"
            }
            Self::Stall(Stall::Gap) => "the topic has removed earlier messages of the partition",
            Self::Stall(Stall::DiskSpace) => {
                "disk space is running out, and the group's retries, waiting messages or dead letters keep growing"
            }
            Self::Stall(Stall::Outage) => "many messages keep failing",
            Self::Stall(Stall::OrderChange) => {
                "a partition still has paused, held or stored messages of the previous corelog.order"
            }
        }
    }

    /// What an operator can do, unless the wait is part of normal delivery.
    pub const fn remedy(self) -> Option<&'static str> {
        Some(match self {
            Self::Scheduled | Self::Queued | Self::Stall(Stall::Draining) => return None,
            Self::Paused | Self::Stall(Stall::FailedMessage) => {
                "fix the cause and run `corelog dlq redrive`, or give the message up with `corelog group skip`, which also works after its dead letter was deleted"
            }
            Self::Transaction => {
                "if it stays open, find its producer with `corelog transaction list`"
            }
            Self::Stall(Stall::Paused) => "run `corelog group resume`",
            Self::Stall(Stall::StateLimit) => {
                "resume paused keys, or raise share_bytes_per_core or the quota stored_bytes"
            }
            Self::Stall(Stall::DiskSpace) => {
                "fix the workers and run `corelog group retry` or `corelog dlq redrive`, give up dead letters with `corelog dlq discard`, or free disk space"
            }
            Self::Stall(Stall::DeadLetterRate) => "fix the workers; delivery resumes automatically",
            Self::Stall(Stall::DeadLetterTopic) => {
                "check that it exists and has a leader, and check the disk and the quotas stored_bytes and partitions"
            }
            Self::Stall(Stall::Unreadable) => "check `corelog cluster health` and the broker's log",
            Self::Stall(Stall::Gap) => "pass the gap with `corelog group skip` and its --partition",
            Self::Stall(Stall::Outage) => {
                "fix the workers or what they call, and retries resume automatically; `corelog group paused` lists the failing keys"
            }
            Self::Stall(Stall::OrderChange) => {
                "redrive or skip what `corelog group paused` lists, and let the workers finish the messages behind it; the new order then applies automatically"
            }
        })
    }
}
