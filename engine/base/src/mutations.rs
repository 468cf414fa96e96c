//! Mutation testing of the protocol's safety rules (marked * in `docs/replication.md`). Breaking
//! one loses acknowledged data or exposes uncommitted records. Replica rules are listed first, then
//! controller rules, and then the rules behind the invariants of `corelog_engine::share`, `corelog_engine::tier`, `corelog_engine::objects`,
//! `corelog_engine::transaction`, `corelog_engine::partition::compaction`, the journal of `corelog_engine::log`, `corelog_engine::metadata::slots`,
//! `corelog_engine::cluster_clock` and `corelog_engine::partition::hold`.
//!
//! The code that enforces a rule checks [`holds`], which is always true in normal builds. The
//! `broken-rules` feature can disable one rule, to verify that the simulator detects the violation.

/// A safety rule that a test build can break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Rule {
    /// A promise is durable before it is reported. If broken, a promise in memory suffices.
    DurablePromise,
    /// An append from an epoch below the promised one is rejected. If broken, it is accepted as
    /// current.
    KeptPromise,
    /// A restarted replica promises the epoch in the metadata before it accepts any leader's
    /// messages. If broken, it uses the promise on its disk.
    RecordedPromise,
    /// A leader that has promised a newer epoch stops appending, committing and responding. If
    /// broken, it continues.
    FencedLeader,
    /// Acknowledged records, and records below an epoch entry, match the leader's log. If broken,
    /// they only need to be durable.
    MatchedAcknowledgement,
    /// Acknowledged records are durable. If broken, in-flight writes count.
    DurableAcknowledgement,
    /// An acknowledgment counts only for its own epoch. If broken, it counts for any epoch.
    AcknowledgementOfEpoch,
    /// An acknowledgment counts only for the log ID in the metadata. If broken, any log on that
    /// broker counts.
    AcknowledgementOfLogId,
    /// A follower has the record preceding an append. If broken, only the log length is checked.
    PrecedingHeld,
    /// A late append never truncates. If broken, the log is truncated to the end of the append.
    LateAppendNeverTruncates,
    /// A message without batches confirms a match only up to its preceding offset. If broken, it
    /// confirms the whole log.
    ProbeMatchesToPreceding,
    /// In-flight writes complete before a promise is reported and before their range is
    /// overwritten. If broken, they may complete later.
    CompletedWrites,
    /// An election response contains the newest durable epoch entry. If broken, it contains the
    /// last record's epoch.
    EntryInResponse,
    /// An election response contains the durable end offset. If broken, only epoch entries are
    /// compared.
    EndInResponse,
    /// No record is committed until a quorum has the epoch entry. If broken, the entry is not
    /// required.
    EntryBeforeCommit,
    /// A publish is acknowledged only when its own batch commits. If broken, any batch at its
    /// offset counts.
    OwnBatch,
    /// A follower's high watermark is capped at its match offset. If broken, it adopts the leader's
    /// on receipt, capped only at its durable end offset.
    MatchedHighWatermark,
    /// The producer table is truncated with the log. If broken, it keeps truncated batches.
    ProducersTruncated,
    /// A truncation below the checkpoint first stores the producers of the deleted segments. If
    /// broken, they are only in memory until the next checkpoint.
    SnapshotBeforeTruncation,
    /// An unknown producer starts above sequence zero only with a batch that it has resent. If
    /// broken, the first batch to arrive is stored.
    FirstBatchResent,
    /// A leader adopts the highest log start offset of its election. If broken, it keeps its own.
    LogStartAdopted,
    /// An epoch is led once, by one broker incarnation. If broken, a restarted leader resumes its
    /// epoch.
    LeadershipOnce,
    /// Epoch entries that the leader lacks are removed. If broken, they remain.
    StaleEntriesRemoved,
    /// No epoch entry is skipped. If broken, the newest is added first.
    EntriesInOrder,
    /// Adding an epoch entry truncates the batches at and above its offset. If broken, they remain.
    EntryTruncates,
    /// An epoch entry is added before any batch at or above its offset. If broken, batches are
    /// appended first.
    EntryBeforeBatch,
    /// Truncation removes the epoch entries above the new log end. If broken, they remain.
    EntriesTruncatedWithLog,
    /// An epoch entry is added once all preceding records are durable. If broken, they only need to
    /// match.
    EntryOnceDurable,
    /// An election requires a fence quorum of the established set. If broken, a quorum of the
    /// pending set suffices.
    FenceOfEstablished,
    /// An election requires a fence quorum of the pending set. If broken, a quorum of the
    /// established set suffices.
    FenceOfPending,
    /// The elected log is the most up to date of all responses and is among the new voters. If
    /// broken, only the new voters are compared.
    PickOfAll,
    /// No membership change starts while a set is pending. If broken, a third set replaces the
    /// pending one.
    OneChange,
    /// Applying a leader assignment checks that the election is still open. If broken, a late or
    /// second assignment takes effect.
    CheckedOnApply,
    /// A set that had a leader stays pending until a later epoch entry is committed. If broken, it
    /// stays only until the established set has a leader again.
    PendingThoughWithdrawn,
    /// Only voters respond to an election, and a response counts only for the log that sent it. If
    /// broken, a broker's replacement log responds for the lost one.
    ResponseOfLogId,
    /// A core changes its generation when a quiesced replica is fenced, fails or closes. If broken, the heartbeats of its
    /// links keep renewing the lease.
    AgreementEndsWithRole,
    /// Only a follower that has acknowledged the whole log quiesces. If broken, any follower that responds does.
    AcknowledgedBeforeQuiesced,
    /// A failed message is parked for its retry. If broken, it is dropped.
    RetryCopied,
    /// Messages that retention deletes are counted. If broken, they are not.
    ExpiryCounted,
    /// A receipt settles only its own lease. If broken, it also settles later ones.
    ReceiptOfLease,
    /// A settlement is confirmed after its commit. If broken, it is confirmed at once.
    CommittedSettlement,
    /// The broker's headers are removed from a publish. If broken, the publish is rejected.
    ForwardedHeadersRemoved,
    /// The messages of an expired lease are retried in parts, between other leases. If broken, they come first, one at a time.
    SuspectsSplit,
    /// An isolated message is the only one that its worker holds. If broken, it is only alone in its response.
    WorkerReserved,
    /// The expiry of a suspect counts only if all other logs kept its worker reserved. If broken, it always counts.
    IsolationConfirmed,
    /// A parked message blocks its key. If broken, its successors are delivered.
    ParkedBlocksKey,
    /// A new leader waits for existing leases. If broken, they expire at once.
    LeaseSurvivesFailover,
    /// A lease has a maximum total duration. If broken, every extension is granted.
    LeaseLimit,
    /// A redrive keeps the time of the first delivery. If broken, it replaces that time.
    RedriveKeepsHistory,
    /// A failed dead-letter publish is repeated unchanged. If broken, a new producer repeats it.
    IntentKept,
    /// A dead letter is marked as redriven. If broken, each redrive delivers it.
    RedriveMarked,
    /// No new messages are read at the limit of parked messages. If broken, there is no limit.
    ParkedLimit,
    /// The messages that wait for their key move to its lane. If broken, they fill the window.
    WaitingMessagesCopied,
    /// A message waits for the earlier ones in the lane of its key. If broken, it overtakes them.
    LaneBlocksKey,
    /// The large payload of a message in a lane stays pinned. If broken, it is released with the source record.
    LanePinsPayload,
    /// A retry log is truncated only up to its oldest live copy. If broken, it is truncated to its latest snapshot.
    LiveCopyRetained,
    /// DeleteRecords removes undelivered messages from a share group. If broken, its buffers and lanes still deliver them.
    PurgeApplied,
    /// A canceled message is dropped when the group reaches it. If broken, it is delivered unless it was parked.
    CancellationApplied,
    /// A run of one key is settled in order. If broken, a message can be acknowledged before its predecessor fails.
    RunSettledInOrder,
    /// A settlement may use reserved disk space. If broken, it is rejected like a publish.
    SettlementUsesReserve,
    /// The lag includes parked messages. If broken, it omits them.
    LagIncludesParked,
    /// Only committed records are uploaded. If broken, durable ones are.
    CommittedUpload,
    /// An object is read back before a manifest names it. If broken, any response to its write suffices.
    UploadVerified,
    /// A local segment is deleted only after its upload. If broken, local retention ignores the remote log.
    VerifiedBeforeDeletion,
    /// Only the current leader changes the remote log. If broken, a deposed one does too.
    ManifestFenced,
    /// A sweep keeps the objects of later leader epochs. If broken, it deletes them.
    LaterEpochKept,
    /// Objects that nothing refers to are deleted. If broken, they remain.
    OrphansSwept,
    /// An upload is pinned only if its object exists. If broken, the session suffices.
    UploadConfirmed,
    /// A reference is appended after its pin is committed. If broken, it is appended at once.
    PinnedBeforeAppend,
    /// A pin is settled only once its attempt can no longer append. If broken, any report settles it.
    PinOutlivesAttempt,
    /// An object is kept while a retry log holds it. If broken, only logs count.
    RetryLogAsked,
    /// An expired or deleted upload cannot be pinned. If broken, it can.
    DeletionIsFinal,
    /// Markers are sent after the outcome is committed. If broken, they are sent at once.
    DecisionCommitted,
    /// A new coordinator repeats the markers of decided transactions. If broken, it does not.
    MarkersResumed,
    /// A marker is sent until its participant acknowledges it. If broken, it is sent once.
    MarkerRepeated,
    /// A transaction is aborted after its timeout. If broken, it stays open.
    TransactionTimesOut,
    /// The coordinator checks the producer's epoch. If broken, any epoch is accepted.
    ZombieFenced,
    /// A transaction's first write to a partition is confirmed by the coordinator. If broken, it is appended at once.
    WriteVerified,
    /// A write is rejected if its marker arrived during the verification. If broken, it is stored.
    LateWriteRejected,
    /// A marker ends only its own transaction. If broken, it ends the producer's open one.
    LateMarkerIgnored,
    /// The last stable offset stays below open transactions. If broken, they are readable.
    OpenTransactionHidden,
    /// A transaction is stable once its marker is committed. If broken, an appended marker suffices.
    MarkerCommitted,
    /// Aborted transactions are listed in fetch responses. If broken, they appear committed.
    AbortIndexed,
    /// Truncating a marker reopens its transaction. If broken, it stays closed.
    TransactionReopened,
    /// Offsets in a transaction are fenced by the group's generation. If broken, any member may commit them.
    OffsetsFenced,
    /// Offsets in a transaction take effect with its commit. If broken, they do so at once.
    OffsetsPending,
    /// A tombstone or marker stays until all replicas have compacted past it. If broken, only the local one must.
    HorizonRespected,
    /// Compaction removes aborted records. If broken, it treats them as committed.
    AbortedRemoved,
    /// Compaction keeps the headers of a producer's last batches. If broken, it drops them with their records.
    ProducerBatchKept,
    /// Compaction stops at the last stable offset. If broken, it continues to the high watermark.
    StableCompaction,
    /// A rewritten segment is durably committed before the originals are removed. If broken, they are removed first.
    SwapCommitted,
    /// A repair copies only from a replica that has compacted as far. If broken, it accepts any copy.
    CleanCopy,
    /// A follower compacts up to the leader's target. If broken, it never compacts.
    TargetReached,
    /// A placeholder covers offsets of one leader epoch. If broken, adjacent placeholders are always merged.
    PlaceholderOfEpoch,
    /// A coordinator confirms its leadership before it reports a fatal error. If broken, a deposed one reports it.
    FatalErrorConfirmed,
    /// A transaction starts at its first write. If broken, it starts at the producer's previous marker.
    TransactionStartsAtWrite,
    /// The journal flushes a tail before a request that overlaps it. If broken, the request starts at once.
    TailFlushedFirst,
    /// A segment's journal records are canceled before it is truncated or replaced. If broken, they are replayed.
    RecordsCanceled,
    /// A generation of the journal is retired once its records are flushed. If broken, it is retired at once.
    FlushedBeforeRetired,
    /// A leased message is copied when the source removes it. If broken, a failover loses its content.
    LeasedMessageCopied,
    /// A nack of a message that the source has removed fails, and counts as a loss. If broken, it succeeds.
    LostNackReported,
    /// A nack is reported as applied only once its message has a copy. If broken, also while the copy waits for space.
    NackCopied,
    /// Deleted messages are counted even if no worker fetches. If broken, only a fetch notices them.
    IdleExpiryCounted,
    /// A delay is at most the topic's retention. If broken, a longer one is accepted.
    DelayWithinRetention,
    /// A tombstone stays until every share group has it. If broken, it expires regardless.
    TombstoneDelivered,
    /// Markers, aborted records and deleted records do not keep an added partition withheld. If broken, only a commit passes them.
    GapFinished,
    /// A group that starts at the end of a source gets its added partitions from their end. If broken, it gets them late and in full.
    StartAtEndNoticed,
    /// The age of a member's offset lookup is compared on the leader's clock. If broken, clock drift hides the lookup.
    StartTimedByLeader,
    /// A start at the end of a partition is stored before the group commits. If broken, a new coordinator does not know it.
    StartStored,
    /// After a cutover, a source rejects the moved keys. If broken, it appends them.
    MovedKeyRejected,
    /// A source records its cutover offset after its grace period. If broken, it does so while it accepts moved keys.
    GraceBeforeOffset,
    /// A follower remembers the messages of the deduplication window. If broken, it stores them again once it leads.
    RecentMessagesReplicated,
    /// An added partition knows the recent messages of its sources. If broken, it stores them again.
    RecentMessagesInherited,
    /// A batch on which the candidate partitioners differ is appended once they are narrowed. If broken, it is appended at once.
    NarrowedBeforeAppend,
    /// A dead letter follows the partitioner of a topic that checks keys. If broken, it goes to a fixed partition.
    DeadLetterPlaced,
    /// A group gets an added partition once it has committed the cutover offsets. If broken, it gets it at once.
    SourcesCommitted,
    /// A share group finishes the messages of a source even if retention has deleted them. If broken, deletion ends the wait.
    DeletedSourceDrained,
    /// An unfinished key of a source holds back only that key. If broken, the whole added partition waits.
    DrainedByKey,
    /// A moved key waits for its unfinished messages in a source. If broken, it is delivered at once.
    HeldKeyBlocked,
    /// A new order applies to the messages that a group has already read. If broken, they keep the previous one.
    UnfinishedRekeyed,
    /// The delayed messages behind a blocked key go into its lane once room is short. If broken, they can fill the state.
    DelaysInLane,
    /// A new leader copies the messages of inherited leases. If broken, a later deletion loses their content.
    InheritedLeaseCopied,
    /// The retry of a stored batch is a duplicate even if its payload is deleted. If broken, it is rejected.
    DuplicateNeedsNoPin,
    /// A reset keeps the copies of later tombstones. If broken, it discards them, although the source may have removed them.
    CopiedTombstoneKept,
    /// A lost message pauses its key or partition until a skip. If broken, later messages are delivered.
    GapPauses,
    /// A topic with versions grows with a cutover. If broken, a moved key continues with lower versions.
    VersionedCutover,
    /// An ordered dead letter is not redriven once its key has moved. If broken, two partitions deliver the key at once.
    MovedKeyNotRedriven,
    /// A broker uses the time of a majority. If broken, it uses its own clock.
    MajorityTime,
    /// Retention waits for the groups of a topic that says so. If broken, it deletes every expired segment.
    RetentionWaits,
    /// An abandoned group gives way only while space is short. If broken, it always does.
    GivesWayOnlyWhenShort,
    /// What a group sets aside stops growing while a drive is nearly low. If broken, it fills the drive.
    SetAsideBounded,
}

impl Rule {
    /// All rules.
    pub const ALL: [Self; 131] = [
        Self::DurablePromise,
        Self::KeptPromise,
        Self::RecordedPromise,
        Self::FencedLeader,
        Self::MatchedAcknowledgement,
        Self::DurableAcknowledgement,
        Self::AcknowledgementOfEpoch,
        Self::AcknowledgementOfLogId,
        Self::PrecedingHeld,
        Self::LateAppendNeverTruncates,
        Self::ProbeMatchesToPreceding,
        Self::CompletedWrites,
        Self::EntryInResponse,
        Self::EndInResponse,
        Self::EntryBeforeCommit,
        Self::OwnBatch,
        Self::MatchedHighWatermark,
        Self::ProducersTruncated,
        Self::SnapshotBeforeTruncation,
        Self::FirstBatchResent,
        Self::LogStartAdopted,
        Self::LeadershipOnce,
        Self::StaleEntriesRemoved,
        Self::EntriesInOrder,
        Self::EntryTruncates,
        Self::EntryBeforeBatch,
        Self::EntriesTruncatedWithLog,
        Self::EntryOnceDurable,
        Self::FenceOfEstablished,
        Self::FenceOfPending,
        Self::PickOfAll,
        Self::OneChange,
        Self::CheckedOnApply,
        Self::PendingThoughWithdrawn,
        Self::ResponseOfLogId,
        Self::AgreementEndsWithRole,
        Self::AcknowledgedBeforeQuiesced,
        Self::RetryCopied,
        Self::ExpiryCounted,
        Self::ReceiptOfLease,
        Self::CommittedSettlement,
        Self::ForwardedHeadersRemoved,
        Self::SuspectsSplit,
        Self::WorkerReserved,
        Self::IsolationConfirmed,
        Self::ParkedBlocksKey,
        Self::LeaseSurvivesFailover,
        Self::LeaseLimit,
        Self::RedriveKeepsHistory,
        Self::IntentKept,
        Self::RedriveMarked,
        Self::ParkedLimit,
        Self::WaitingMessagesCopied,
        Self::LaneBlocksKey,
        Self::LanePinsPayload,
        Self::LiveCopyRetained,
        Self::PurgeApplied,
        Self::CancellationApplied,
        Self::RunSettledInOrder,
        Self::SettlementUsesReserve,
        Self::LagIncludesParked,
        Self::CommittedUpload,
        Self::UploadVerified,
        Self::VerifiedBeforeDeletion,
        Self::ManifestFenced,
        Self::LaterEpochKept,
        Self::OrphansSwept,
        Self::UploadConfirmed,
        Self::PinnedBeforeAppend,
        Self::PinOutlivesAttempt,
        Self::RetryLogAsked,
        Self::DeletionIsFinal,
        Self::DecisionCommitted,
        Self::MarkersResumed,
        Self::MarkerRepeated,
        Self::TransactionTimesOut,
        Self::ZombieFenced,
        Self::WriteVerified,
        Self::LateWriteRejected,
        Self::LateMarkerIgnored,
        Self::OpenTransactionHidden,
        Self::MarkerCommitted,
        Self::AbortIndexed,
        Self::TransactionReopened,
        Self::OffsetsFenced,
        Self::OffsetsPending,
        Self::HorizonRespected,
        Self::AbortedRemoved,
        Self::ProducerBatchKept,
        Self::StableCompaction,
        Self::SwapCommitted,
        Self::CleanCopy,
        Self::TargetReached,
        Self::PlaceholderOfEpoch,
        Self::FatalErrorConfirmed,
        Self::TransactionStartsAtWrite,
        Self::TailFlushedFirst,
        Self::RecordsCanceled,
        Self::FlushedBeforeRetired,
        Self::LeasedMessageCopied,
        Self::LostNackReported,
        Self::NackCopied,
        Self::IdleExpiryCounted,
        Self::DelayWithinRetention,
        Self::TombstoneDelivered,
        Self::GapFinished,
        Self::StartAtEndNoticed,
        Self::StartTimedByLeader,
        Self::StartStored,
        Self::MovedKeyRejected,
        Self::GraceBeforeOffset,
        Self::RecentMessagesReplicated,
        Self::RecentMessagesInherited,
        Self::NarrowedBeforeAppend,
        Self::DeadLetterPlaced,
        Self::SourcesCommitted,
        Self::DeletedSourceDrained,
        Self::DrainedByKey,
        Self::HeldKeyBlocked,
        Self::UnfinishedRekeyed,
        Self::DelaysInLane,
        Self::InheritedLeaseCopied,
        Self::DuplicateNeedsNoPin,
        Self::CopiedTombstoneKept,
        Self::GapPauses,
        Self::VersionedCutover,
        Self::MovedKeyNotRedriven,
        Self::MajorityTime,
        Self::RetentionWaits,
        Self::GivesWayOnlyWhenShort,
        Self::SetAsideBounded,
    ];

    /// Whether the rule belongs to the replication protocol.
    pub const fn is_replication(self) -> bool {
        (self as u8) < Self::RetryCopied as u8
    }
}

/// Whether the rule is enforced. Always true in this build.
#[cfg(not(feature = "broken-rules"))]
#[inline]
pub const fn holds(_rule: Rule) -> bool {
    true
}

/// Whether a rule is broken. Never true in this build.
#[cfg(not(feature = "broken-rules"))]
pub(crate) const fn is_any_broken() -> bool {
    false
}

#[cfg(feature = "broken-rules")]
pub(crate) use injection::is_any_broken;
#[cfg(feature = "broken-rules")]
pub use injection::{break_rule, holds};

#[cfg(feature = "broken-rules")]
mod injection {
    use core::sync::atomic::{AtomicU8, Ordering};

    use super::Rule;

    const NONE: u8 = u8::MAX;

    /// The rule that is broken, process-wide.
    static BROKEN: AtomicU8 = AtomicU8::new(NONE);

    /// Breaks `rule` for the whole process and restores the previously broken rule.
    pub fn break_rule(rule: Option<Rule>) {
        BROKEN.store(rule.map_or(NONE, |rule| rule as u8), Ordering::Relaxed);
    }

    /// Whether the rule is enforced.
    pub fn holds(rule: Rule) -> bool {
        BROKEN.load(Ordering::Relaxed) != rule as u8
    }

    /// Whether a rule is broken.
    pub(crate) fn is_any_broken() -> bool {
        BROKEN.load(Ordering::Relaxed) != NONE
    }
}
