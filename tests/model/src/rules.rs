//! The protocol rules that mutants disable, one at a time.
//!
//! Each rule is a statement in `docs/replication.md`. Only [`Rule::ExtraResponse`] is stronger than
//! the specification. [`super::cases::MUTANTS`] describes the behavior without each rule. If a
//! mutant survives, either the rule is unnecessary or the model is too weak.
//!
//! Three rules marked in the specification have no switch, because other rules imply them:
//! - An acknowledgement is capped at the match offset. Once a follower has the epoch entry, its
//!   entire log matches the leader's, so [`Rule::MatchedAcknowledgement`] also removes the cap for
//!   storing the entry.
//! - A replica acknowledges nothing more in an epoch after promising a later one. With
//!   [`Rule::CompletedWrites`], no writes remain to be acknowledged.
//! - A replica becomes leader only in its promised epoch. [`Rule::FencedLeader`] prevents any other
//!   leader from acting.

/// A protocol rule that can be disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A promise is durable before it has any effect.
    DurablePromise,
    /// An append from an epoch below the promised one is rejected.
    KeptPromise,
    /// A leader acts only while its epoch is its promised epoch.
    FencedLeader,
    /// A follower acknowledges only batches known to match the leader's log.
    MatchedAcknowledgement,
    /// A follower acknowledges only durable batches.
    DurableAcknowledgement,
    /// An acknowledgement counts only for its own epoch.
    AcknowledgementOfEpoch,
    /// An acknowledgement counts only for its own log ID. A new log starts with the promise in the
    /// metadata record that adds it.
    AcknowledgementOfLogId,
    /// A promise response counts only for its own log ID.
    ResponseOfLogId,
    /// A promise response does not count as an acknowledgement.
    ResponseIsNotAcknowledgement,
    /// A follower appends only if it has the preceding batch.
    PrecedingHeld,
    /// A follower truncates only where its log diverges.
    LateAppendNeverTruncates,
    /// An empty append advances the match offset only to its preceding offset.
    ProbeMatchesToPreceding,
    /// In-flight writes complete or fail before a promise response is sent.
    CompletedWrites,
    /// A promise response reports the latest epoch entry.
    EntryInResponse,
    /// A promise response reports the durable end.
    EndInResponse,
    /// An election requires a fence quorum of the established set.
    FenceOfEstablished,
    /// An election requires a fence quorum of the pending set.
    FenceOfPending,
    /// An assigned set stays pending until the entry of its epoch or a later one is committed.
    PendingThoughWithdrawn,
    /// The elected leader belongs to the new voter set and ranks highest among all counted
    /// responses.
    PickOfAll,
    /// No change begins while a set is pending.
    OneChange,
    /// A broker acquires leadership at most once per epoch.
    LeadershipOnce,
    /// Whether an election is still open is checked when the metadata record is applied.
    CheckedOnApply,
    /// A leader commits nothing until a commit quorum has stored its epoch entry.
    EntryBeforeCommit,
    /// A producer is acknowledged only when the high watermark passes its own batch.
    OwnBatch,
    /// Truncating the log also truncates the producer table that is used to acknowledge duplicates.
    ProducersTruncated,
    /// A follower's high watermark never exceeds its match offset.
    MatchedHighWatermark,
    /// A follower removes epoch entries that the leader lacks.
    StaleEntriesRemoved,
    /// A follower stores the leader's epoch entries in order.
    EntriesInOrder,
    /// A follower stores an epoch entry only when all batches below it match the leader's.
    EntryOnceMatched,
    /// A follower stores an epoch entry only when all batches below it are durable.
    EntryOnceDurable,
    /// Storing an epoch entry truncates the log to the entry's offset.
    EntryTruncates,
    /// An epoch entry is durable before any batch at or above its offset.
    EntryBeforeBatch,
    /// Truncating the log removes the epoch entries that start above the truncation point.
    EntriesTruncatedWithLog,
    /// Counting a voter that has restarted and not caught up since requires one response more than
    /// a fence quorum. The specification waits only a limited time for that response.
    ExtraResponse,
    /// A restarted replica promises the epoch in the metadata before it accepts any append, because
    /// it may have lost a promise.
    RecordedPromise,
}

impl Rule {
    /// The rule's command-line name, in kebab case.
    pub fn name(self) -> String {
        let mut name = String::new();
        for character in format!("{self:?}").chars() {
            if character.is_ascii_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(character.to_ascii_lowercase());
        }
        name
    }

    /// Whether disabling the rule gives an effect to past state that the reduction would clear.
    pub(super) const fn is_required_for_reduction(self) -> bool {
        matches!(
            self,
            Self::DurablePromise
                | Self::KeptPromise
                | Self::FencedLeader
                | Self::AcknowledgementOfEpoch
                | Self::AcknowledgementOfLogId
                | Self::LeadershipOnce
        )
    }
}

/// The enabled rules: all, or all but one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The disabled rule, if any.
    pub disabled: Option<Rule>,
}

impl Rules {
    /// Whether `rule` is enabled.
    pub fn is_enabled(self, rule: Rule) -> bool {
        self.disabled != Some(rule)
    }
}
