//! The inputs and outputs of a [`super::SharePartition`].

use alloc::vec::Vec;

use bytes::Bytes;

use super::{RetryPolicy, Subscription};
use crate::ids::{Offset, PartitionId};
use crate::metadata::Image;
use crate::request::Request;
use crate::time::Now;

/// The limits of share groups on one core.
#[derive(Clone, Debug)]
pub struct ShareSettings {
    /// Memory for the state and the buffered messages of all retry logs, in bytes.
    pub memory_bytes: usize,
}

impl Default for ShareSettings {
    fn default() -> Self {
        Self {
            memory_bytes: 256 << 20,
        }
    }
}

/// The context of one call to a share partition.
#[derive(Debug)]
pub struct ShareContext<'a> {
    /// The current time.
    pub now: Now,
    /// The limits.
    pub settings: &'a ShareSettings,
    /// The cluster metadata.
    pub image: &'a Image,
    /// The subscription that owns the retry log.
    pub subscription: &'a Subscription,
    /// Its current policy.
    pub policy: &'a RetryPolicy,
    /// Above this size, the partition takes on no new messages. It still finishes those that it has.
    pub memory_bytes_max: usize,
    /// Whether the disk is full or many appends are uncommitted. Writes that can wait, such as copies
    /// of delayed messages and redrives, must then wait.
    pub is_congested: bool,
    /// The requested actions, in order.
    pub effects: &'a mut Vec<ShareEffect>,
}

/// Correlates a call with its response. Chosen by the share partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallToken(pub u64);

/// An action that a share partition requests.
#[derive(Debug)]
pub enum ShareEffect {
    /// Appends one record batch to the retry log, at the next offsets. If the append fails, the share
    /// partition is dropped and loaded again.
    Append(Bytes),
    /// Sends a request to the leader of a partition. Exactly one response follows, possibly an error.
    /// A publish, or a request to the retry log itself, first waits until all earlier transitions
    /// are committed.
    Call(CallToken, PartitionId, Request),
    /// Deletes the retry log below this offset, once all earlier transitions are committed.
    AdvanceLogStart(Offset),
    /// Creates the default dead-letter topic. There is no response, and the request may be lost.
    CreateDeadLetterTopic,
}

/// Whether a share partition has messages to lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// About this many messages can be leased now.
    Ready(u32),
    /// The next message can be leased now, but must be delivered alone.
    Isolated,
    /// A read that does not wait for new records is in progress, and may provide messages.
    Reading,
    /// No message can be leased.
    Empty,
}
