//! The requests to the leader of a retry log. [`super::SharePartition::handle`] performs them. Offsets refer to the source partition.

use alloc::vec::Vec;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use super::{
    ConsumerFailure, Correction, DeadLetterRef, DeadLetterState, FindCopies, FoundCopies,
    InspectedMessage, Inspection, KeyQuery, PausedKey, RedriveCandidate, Renewal, Renewed,
    SessionEnd, SessionLeases, Settled, Settlement, ShareStatus, UnfinishedKeys, WorkerReservation,
    WorkerState,
};
use crate::ids::{Offset, PartitionId, PartitionIndex};
use crate::producer::Voids;
use crate::rejection::Rejection;
use crate::request_table::{LogRules, RetrySafety, requests};

/// What a principal must be allowed to do with the group and the topic of a retry log.
#[derive(Clone, Copy, Debug)]
pub enum Access {
    /// Describe both.
    Describe,
    /// Describe the group and read the topic, because the response contains message keys or error texts.
    Inspect,
    /// Read both.
    Consume,
    /// Only brokers may send the request.
    Brokers,
}

requests! {
    /// An operation on one retry log.
    #[derive(PartialEq, Eq)]
    pub enum ShareAction: LogRules<Access>;
    /// The response to a [`ShareAction`].
    #[derive(PartialEq, Eq)]
    #[allow(clippy::large_enum_variant, reason = "a `Response` holds it in a box")]
    pub enum ShareResponse;

    /// Settles or extends deliveries, and returns one result for each settlement.
    #[n(0)]
    Settle(#[n(0)] settlements: Vec<Settlement>) -> Vec<Result<Settled, Rejection>> {
        access: Access::Consume,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Ends the leases of a Kafka share session.
    #[n(1)]
    EndSession(#[n(0)] leases: SessionLeases, #[n(1)] end: SessionEnd) -> () {
        access: Access::Consume,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Returns the position, the lag and the progress of redrives.
    #[n(2)]
    DescribeShare -> ShareStatus {
        access: Access::Describe,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }

    /// Lists paused keys by the offset of their failed message: from this offset, at most this many.
    #[n(3)]
    ListPaused(#[n(0)] from: Offset, #[n(1)] limit: u32) -> Vec<PausedKey> {
        access: Access::Inspect,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }

    /// Gives up the failed or delayed message that blocks this key, or the partition if the key is `None`, and returns its offset.
    /// If an offset is given, the message must have it. A gap or a delayed message with that offset need not block anything yet.
    #[n(4)]
    Skip(#[n(0)] key: Option<ByteVec>, #[n(1)] offset: Option<Offset>) -> Offset {
        access: Access::Consume,
        // A second skip could give up the key's next message.
        retry: RetrySafety::Never,
        needs_writable_log: true,
    }

    /// Restarts delivery at an offset, which voids leases, parked messages and pauses.
    #[n(5)]
    ResetShare(#[n(0)] offset: Offset) -> () {
        access: Access::Consume,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Dead-letters a message for a consumer group.
    #[n(6)]
    DeadLetter(#[n(0)] failure: ConsumerFailure) as ConsumerFailure -> Settled {
        access: Access::Consume,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    // The number 7 must not be reused.

    /// For each range of source offsets that the source has deleted, whether the retry log may still deliver or
    /// dead-letter one of its messages.
    #[n(8)]
    FindHeld(#[n(0)] ranges: Vec<(Offset, Offset)>) -> Vec<bool> {
        access: Access::Brokers,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: true,
    }

    /// Whether all messages below this offset are finished, including those in the partition's own sources.
    /// `added` is the partition that asks.
    #[n(9)]
    IsDrained(#[n(0)] offset: Offset, #[n(1)] added: PartitionIndex) -> bool {
        access: Access::Brokers,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }

    /// Finds the keys that an added partition must hold. Returns `None` if the group has not read up to the cutover offset.
    #[n(10)]
    FindUnfinished(#[n(0)] query: KeyQuery) -> Option<UnfinishedKeys> {
        access: Access::Brokers,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }

    /// Removes the messages below this offset that no worker has received, because DeleteRecords has deleted them.
    /// The voids of the source are not counted as lost.
    #[n(11)]
    Purge(#[n(0)] end: Offset, #[n(1)] voids: Option<Voids>) -> () {
        access: Access::Brokers,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Makes an added partition wait for its sources again, because one of them was reset.
    #[n(13)]
    RecheckSources -> () {
        access: Access::Consume,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Leases nothing to a worker, because another retry log of the group has a suspect for it. `None` cancels that log's
    /// reservation. Also returns an id that stays the same unless this log may have leased to the worker.
    #[n(16)]
    Reserve(#[n(0)] claimant: PartitionId, #[n(1)] reservation: Option<WorkerReservation>) -> (WorkerState, u64) {
        access: Access::Brokers,
        retry: RetrySafety::Idempotent,
        needs_writable_log: false,
    }

    /// For each message, whether a redrive would now make it available again.
    #[n(24)]
    FindRedrivable(#[n(0)] candidates: Vec<RedriveCandidate>) -> Vec<bool> {
        access: Access::Describe,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: true,
    }

    /// Gives up those of these messages that were dead-lettered and block their key or partition, and returns their offsets.
    #[n(25)]
    SkipPaused(#[n(0)] offsets: Vec<Offset>) -> Vec<Offset> {
        access: Access::Consume,
        // The response to a repetition would omit the messages that the first request has skipped.
        retry: RetrySafety::Never,
        needs_writable_log: true,
    }

    /// Redrives one dead letter. Returns `false` if a redrive would ignore or defer it.
    #[n(26)]
    RedriveCorrected(#[n(0)] correction: Correction) as Correction -> bool {
        access: Access::Consume,
        // A repetition would report that nothing was redriven.
        retry: RetrySafety::Never,
        needs_writable_log: true,
    }

    /// Gives up a delayed message of the source, wherever the group is. The caller has read its key and its delivery time.
    #[n(27)]
    Cancel(#[n(0)] offset: Offset, #[n(1)] key: Option<ByteVec>, #[n(2)] due_ms: u64) -> Offset {
        access: Access::Consume,
        // A repetition would report that nothing was canceled.
        retry: RetrySafety::Never,
        needs_writable_log: true,
    }

    /// The number of messages that are failing, or `None` if workers have just processed others.
    #[n(28)]
    CountFailing -> Option<u32> {
        access: Access::Brokers,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }

    /// Returns the state of each dead letter.
    #[n(32)]
    DescribeDeadLetters(#[n(0)] dead_letters: Vec<DeadLetterRef>) -> Vec<DeadLetterState> {
        access: Access::Describe,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: true,
    }

    /// Gives up those of these dead letters that are open, and returns the previous state of each. `None` if it stays open.
    #[n(33)]
    DiscardDeadLetters(#[n(0)] dead_letters: Vec<DeadLetterRef>) -> Vec<Option<DeadLetterState>> {
        access: Access::Consume,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Makes the retries of a key, or of all keys, due at once. Examines a bounded number of messages from the offset. Returns the
    /// number of retries, and the offset at which to continue.
    #[n(34)]
    RetryNow(#[n(0)] key: Option<ByteVec>, #[n(1)] from: Offset) -> (u64, Option<Offset>) {
        access: Access::Consume,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Extends the leases of a worker.
    #[n(35)]
    Renew(#[n(0)] renewal: Renewal) -> Renewed {
        access: Access::Consume,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Returns the state of each message.
    #[n(40)]
    Inspect(#[n(0)] messages: Vec<InspectedMessage>) -> Vec<Inspection> {
        access: Access::Inspect,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }

    /// Finds the copies of messages that the source may have removed.
    #[n(41)]
    FindCopies(#[n(0)] query: FindCopies) as FindCopies -> FoundCopies {
        access: Access::Inspect,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }
}
