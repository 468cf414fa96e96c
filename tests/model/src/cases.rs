//! The checked configurations: the full protocol under several bounds, and one mutant per rule.

use super::protocol::{Bounds, Protocol};
use super::rules::{Rule, Rules};

/// Three voters, any of which may crash.
const THREE_VOTERS: Bounds = Bounds {
    brokers: 3,
    voters: 3,
    epochs: 2,
    batches: 1,
    disk_losses: 0,
    changes: 0,
    resizes: false,
    crashes: true,
    silent_write_loss: false,
};

/// Three voters with logs of up to two batches.
const TWO_BATCHES: Bounds = Bounds {
    batches: 2,
    ..THREE_VOTERS
};

/// Three voters and three epochs.
const THREE_EPOCHS: Bounds = Bounds {
    epochs: 3,
    ..THREE_VOTERS
};

/// Three voters and four epochs.
const FOUR_EPOCHS: Bounds = Bounds {
    epochs: 4,
    ..THREE_VOTERS
};

/// Three voters, one of which loses its disk.
const DISK_LOSS: Bounds = Bounds {
    disk_losses: 1,
    ..THREE_VOTERS
};

/// Three voters, one of which loses its disk and rejoins as a new replica.
const REJOIN: Bounds = Bounds {
    epochs: 3,
    changes: 1,
    ..DISK_LOSS
};

/// Three voters, and a disk that loses a batch.
const SILENT_WRITE_LOSS: Bounds = Bounds {
    silent_write_loss: true,
    ..THREE_VOTERS
};

/// Two voters and a learner that can replace one of them: a minimal replica set change.
const TWO_VOTERS: Bounds = Bounds {
    voters: 2,
    epochs: 3,
    changes: 1,
    ..THREE_VOTERS
};

/// A sole voter that is replaced by a learner that has never voted, followed by the reverse change.
const ONE_VOTER: Bounds = Bounds {
    brokers: 2,
    voters: 1,
    epochs: 4,
    batches: 2,
    changes: 2,
    ..THREE_VOTERS
};

/// Three voters and a learner that can replace one of them.
const FOUR_BROKERS: Bounds = Bounds {
    brokers: 4,
    epochs: 3,
    changes: 1,
    ..THREE_VOTERS
};

/// Bounds under which all invariants must hold.
pub const SAFETY_CASES: [Bounds; 16] = [
    Bounds {
        epochs: 3,
        ..TWO_BATCHES
    },
    Bounds {
        epochs: 5,
        ..THREE_VOTERS
    },
    REJOIN,
    ONE_VOTER,
    Bounds {
        changes: 2,
        resizes: true,
        ..TWO_VOTERS
    },
    FOUR_BROKERS,
    Bounds {
        epochs: 4,
        ..SILENT_WRITE_LOSS
    },
    Bounds {
        batches: 2,
        epochs: 3,
        ..SILENT_WRITE_LOSS
    },
    Bounds {
        epochs: 4,
        ..TWO_BATCHES
    },
    Bounds {
        epochs: 3,
        batches: 3,
        ..THREE_VOTERS
    },
    Bounds {
        epochs: 4,
        ..REJOIN
    },
    Bounds {
        disk_losses: 2,
        changes: 2,
        ..REJOIN
    },
    Bounds {
        batches: 2,
        ..REJOIN
    },
    Bounds {
        epochs: 4,
        ..TWO_VOTERS
    },
    Bounds {
        disk_losses: 1,
        ..FOUR_BROKERS
    },
    Bounds {
        resizes: true,
        ..FOUR_BROKERS
    },
];

/// A disabled rule and the smallest bounds under which its absence causes a violation.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The disabled rule.
    pub rule: Rule,
    /// The behavior without the rule.
    pub description: &'static str,
    /// The search bounds.
    pub bounds: Bounds,
}

const fn mutant(rule: Rule, description: &'static str, bounds: Bounds) -> Mutant {
    Mutant {
        rule,
        description,
        bounds,
    }
}

/// One mutant per rule.
pub const MUTANTS: [Mutant; 35] = [
    mutant(
        Rule::DurablePromise,
        "a crash resets the promise to the latest epoch entry",
        THREE_VOTERS,
    ),
    mutant(
        Rule::KeptPromise,
        "an append from an older epoch lowers the promise",
        THREE_VOTERS,
    ),
    mutant(
        Rule::FencedLeader,
        "a leader keeps leading after it has promised a higher epoch",
        THREE_VOTERS,
    ),
    mutant(
        Rule::MatchedAcknowledgement,
        "acknowledgements and epoch entries ignore the match offset",
        FOUR_EPOCHS,
    ),
    mutant(
        Rule::DurableAcknowledgement,
        "in-flight writes are acknowledged",
        THREE_VOTERS,
    ),
    mutant(
        Rule::AcknowledgementOfEpoch,
        "a reelected leader counts delayed acknowledgements from its earlier epoch",
        THREE_EPOCHS,
    ),
    mutant(
        Rule::AcknowledgementOfLogId,
        "a new log without a promise acknowledges on behalf of the lost log",
        DISK_LOSS,
    ),
    mutant(
        Rule::ResponseOfLogId,
        "a new log votes on behalf of the lost log",
        DISK_LOSS,
    ),
    mutant(
        Rule::ResponseIsNotAcknowledgement,
        "the new leader counts the durable end in a promise response as acknowledged",
        THREE_EPOCHS,
    ),
    mutant(
        Rule::PrecedingHeld,
        "a follower appends without checking the epoch of the preceding batch",
        TWO_BATCHES,
    ),
    mutant(
        Rule::LateAppendNeverTruncates,
        "a delayed append truncates the batches that follow it",
        TWO_BATCHES,
    ),
    mutant(
        Rule::ProbeMatchesToPreceding,
        "an empty append advances the match offset to the follower's log end",
        TWO_BATCHES,
    ),
    mutant(
        Rule::CompletedWrites,
        "a write completes after a promise and overwrites a newer batch",
        THREE_VOTERS,
    ),
    mutant(
        Rule::EntryInResponse,
        "a promise response reports the epoch of the last batch",
        FOUR_EPOCHS,
    ),
    mutant(
        Rule::EndInResponse,
        "promise responses with the same latest epoch entry rank equally",
        THREE_VOTERS,
    ),
    mutant(
        Rule::FenceOfEstablished,
        "only the pending set is fenced during a change",
        TWO_VOTERS,
    ),
    mutant(
        Rule::FenceOfPending,
        "only the established set is fenced",
        TWO_VOTERS,
    ),
    mutant(
        Rule::PendingThoughWithdrawn,
        "a pending set is discarded when a later epoch reverts to the established set",
        Bounds {
            epochs: 4,
            crashes: false,
            ..TWO_VOTERS
        },
    ),
    mutant(
        Rule::PickOfAll,
        "the most up-to-date new voter is elected even if other replicas are ahead",
        TWO_VOTERS,
    ),
    mutant(
        Rule::OneChange,
        "a second change replaces the pending one",
        Bounds {
            epochs: 4,
            changes: 2,
            crashes: false,
            ..TWO_VOTERS
        },
    ),
    mutant(
        Rule::LeadershipOnce,
        "a restarted leader resumes leadership in the same epoch",
        THREE_VOTERS,
    ),
    mutant(
        Rule::CheckedOnApply,
        "two controllers each assign a different leader",
        THREE_VOTERS,
    ),
    mutant(
        Rule::EntryBeforeCommit,
        "followers count toward the quorum before they store the epoch entry",
        FOUR_EPOCHS,
    ),
    mutant(
        Rule::OwnBatch,
        "a producer is acknowledged when any batch commits at its offset",
        THREE_VOTERS,
    ),
    mutant(
        Rule::ProducersTruncated,
        "a duplicate is acknowledged with the offset of a truncated batch",
        THREE_VOTERS,
    ),
    mutant(
        Rule::MatchedHighWatermark,
        "a follower exposes all durable batches below the leader's high watermark",
        THREE_VOTERS,
    ),
    mutant(
        Rule::StaleEntriesRemoved,
        "a follower keeps epoch entries that the leader lacks",
        THREE_EPOCHS,
    ),
    mutant(
        Rule::EntriesInOrder,
        "the latest eligible epoch entry is stored first",
        TWO_VOTERS,
    ),
    mutant(
        Rule::EntryOnceMatched,
        "an epoch entry is stored above durable batches that diverge from the leader",
        FOUR_EPOCHS,
    ),
    mutant(
        Rule::EntryOnceDurable,
        "an epoch entry is stored above in-flight writes",
        THREE_EPOCHS,
    ),
    mutant(
        Rule::EntryTruncates,
        "storing an epoch entry keeps the older batches above it",
        THREE_EPOCHS,
    ),
    mutant(
        Rule::EntryBeforeBatch,
        "batches are appended before their epoch entry is stored",
        TWO_BATCHES,
    ),
    mutant(
        Rule::EntriesTruncatedWithLog,
        "epoch entries above the truncation point are kept",
        Bounds {
            epochs: 4,
            crashes: false,
            ..TWO_BATCHES
        },
    ),
    mutant(
        Rule::ExtraResponse,
        "a voter that silently lost a batch counts like any other",
        SILENT_WRITE_LOSS,
    ),
    mutant(
        Rule::RecordedPromise,
        "a replica that lost a batch and a promise resumes with its older promise",
        Bounds {
            epochs: 3,
            ..SILENT_WRITE_LOSS
        },
    ),
];

/// Returns the protocol with the given bounds and an optional disabled rule.
pub const fn protocol(bounds: Bounds, disabled: Option<Rule>) -> Protocol {
    Protocol {
        bounds,
        rules: Rules { disabled },
        is_reduced: true,
    }
}
