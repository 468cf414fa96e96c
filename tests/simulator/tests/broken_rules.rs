//! Disables each safety rule of replication, delivery, object storage, transactions, compaction, the journal,
//! cutovers and retention in turn, and checks that the simulator reports the violation that the rule prevents. A rule is broken for
//! the whole process, so this binary has a single test.

use Runs::{
    Cutovers, Delivery, GrownGroups, Payloads, Replicated, Scripted, Tiering, Transactions,
};
use corelog_delivery_checker as delivery;
use corelog_engine::mutations::{Rule, break_rule};
use corelog_simulator::cluster::delivery::cutovers;
use corelog_simulator::cluster::invariants;
use corelog_simulator::cluster::scenarios::{self, Scenario, weeks};
use corelog_simulator::cluster::{clocks, objects, transactions};
use corelog_simulator::features::{Feature, Selection};
use corelog_simulator::ledger::repetitions;
use corelog_simulator::{Run, Workload, find_violation};

/// The simulator makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const COMPLETENESS: &str = "a leader has all batches committed in earlier epochs";
const STORED: &str = "a replica has all batches below its high watermark";
const ONE_LEADER: &str = "at most one incarnation leads an epoch";
const HISTORY: &str = "a follower with the epoch entry has the leader's epoch history";
const TRUNCATION: &str = "requires truncation at offset";

/// The runs that are searched for a violation.
enum Runs {
    Replicated,
    Delivery,
    Cutovers,
    /// Ordered share groups on a topic that grows and deletes records.
    DeletedSources,
    /// Share groups on a topic whose contract changes.
    OrderChanges,
    /// Consumer groups on a topic that grows.
    GrownGroups,
    Deduplication,
    Tiering,
    Payloads,
    CompactedPayloads,
    Transactions,
    /// A scenario, for a violation that random runs rarely cause.
    Scripted(&'static str),
}

/// Returns part of the expected violation, and the runs that cause it.
fn detection(rule: Rule) -> (&'static str, Runs) {
    match rule {
        Rule::DurablePromise => (
            "a promise is durable before the election response",
            Replicated,
        ),
        Rule::AgreementEndsWithRole => (
            invariants::LINK_LEASE,
            Scripted("quiesced-follower-is-fenced"),
        ),
        Rule::AcknowledgedBeforeQuiesced => (
            invariants::QUIESCED_LOG,
            Scripted("idle-partition-with-stalled-follower"),
        ),
        Rule::KeptPromise => (TRUNCATION, Replicated),
        Rule::FencedLeader => (ONE_LEADER, Replicated),
        Rule::DurableAcknowledgement => (COMPLETENESS, Replicated),
        Rule::AcknowledgementOfLogId => ("a healthy majority recovers in bounded time", Replicated),
        Rule::PrecedingHeld => (TRUNCATION, Replicated),
        Rule::LateAppendNeverTruncates => {
            ("a replica's high watermark never decreases", Replicated)
        }
        Rule::ProbeMatchesToPreceding => (TRUNCATION, Replicated),
        Rule::EndInResponse => (COMPLETENESS, Replicated),
        Rule::ProducersTruncated => ("producer batches are not in offset order", Replicated),
        Rule::SnapshotBeforeTruncation => (
            "a batch is stored only once",
            Scripted("crash-after-truncation"),
        ),
        Rule::FirstBatchResent => (
            "the second batch waits for the first",
            Scripted("first-batch-goes-elsewhere"),
        ),
        Rule::LogStartAdopted => (
            invariants::DELETED_RECORDS,
            Scripted("voter-misses-deletion"),
        ),
        Rule::LeadershipOnce => (ONE_LEADER, Replicated),
        Rule::StaleEntriesRemoved => (HISTORY, Replicated),
        Rule::EntryOnceDurable => ("the latest offset never decreases", Replicated),
        Rule::EntryTruncates => ("epoch entry does not start at the log end", Replicated),
        Rule::EntryBeforeBatch => (
            "replicated batch does not match the epoch history",
            Replicated,
        ),
        Rule::EntriesTruncatedWithLog => {
            ("epoch entry starts before the previous entry", Replicated)
        }
        Rule::RecordedPromise => (
            "a log never acts below its promised epoch",
            Scripted("disk-silently-loses-promise"),
        ),
        Rule::AcknowledgementOfEpoch => (
            COMPLETENESS,
            Scripted("late-acknowledgement-from-old-epoch"),
        ),
        Rule::MatchedAcknowledgement => {
            (COMPLETENESS, Scripted("late-append-after-follower-restart"))
        }
        Rule::CompletedWrites => (
            "in-flight writes complete before the election response",
            Scripted("stalled-write-across-epochs"),
        ),
        Rule::EntryInResponse => (COMPLETENESS, Scripted("epoch-commits-only-older-records")),
        Rule::EntryBeforeCommit => (COMPLETENESS, Scripted("partial-tail-reaches-quorum")),
        Rule::OwnBatch => (
            "an offset is assigned only once",
            Scripted("offset-reused-during-publish"),
        ),
        Rule::MatchedHighWatermark => (
            "committed batches are identical on all replicas",
            Scripted("high-watermark-before-truncation"),
        ),
        Rule::EntriesInOrder => (HISTORY, Scripted("follower-misses-empty-epochs")),
        Rule::FenceOfEstablished => (COMPLETENESS, Scripted("election-fences-established-set")),
        Rule::FenceOfPending => (COMPLETENESS, Scripted("election-fences-pending-set")),
        Rule::PickOfAll => (COMPLETENESS, Scripted("election-compares-all-responses")),
        Rule::OneChange => (COMPLETENESS, Scripted("pending-change-blocks-next-change")),
        Rule::CheckedOnApply => (ONE_LEADER, Scripted("late-second-leader-assignment")),
        Rule::PendingThoughWithdrawn => (COMPLETENESS, Scripted("election-fences-withdrawn-set")),
        Rule::ResponseOfLogId => (COMPLETENESS, Scripted("election-ignores-replacement-log")),
        Rule::RetryCopied => (delivery::COMPLETION, Delivery),
        Rule::ExpiryCounted => (delivery::COUNTS, Delivery),
        Rule::ReceiptOfLease => (delivery::RECEIPTS, Delivery),
        Rule::CommittedSettlement => (delivery::DURABILITY, Delivery),
        Rule::ForwardedHeadersRemoved => (delivery::FORWARDING, Delivery),
        Rule::SuspectsSplit => (delivery::SUSPECTS, Scripted("expired-batch")),
        Rule::WorkerReserved => (delivery::BYSTANDERS, Scripted("suspect-beside-other-lease")),
        Rule::IsolationConfirmed => (delivery::BYSTANDERS, Scripted("lost-reservation")),
        Rule::ParkedBlocksKey => (delivery::KEY_ORDER, Delivery),
        Rule::LeaseSurvivesFailover => (delivery::LEASES, Delivery),
        Rule::LeaseLimit => (delivery::ATTEMPTS, Delivery),
        Rule::RedriveKeepsHistory => (delivery::IDENTITY, Delivery),
        Rule::IntentKept => (delivery::DEAD_LETTERS, Delivery),
        Rule::RedriveMarked => (delivery::REDRIVES, Delivery),
        Rule::ParkedLimit => (delivery::MEMORY, Delivery),
        Rule::WaitingMessagesCopied => (delivery::LANES, Scripted("deletion-behind-retry")),
        Rule::LaneBlocksKey => (delivery::KEY_ORDER, Delivery),
        Rule::LanePinsPayload => (objects::DELIVERED_REFERENCES, Payloads),
        Rule::LiveCopyRetained => (delivery::COMPLETION, Delivery),
        Rule::PurgeApplied => (delivery::PURGES, Scripted("deletion-behind-retry")),
        Rule::CancellationApplied => (delivery::SKIPS, Scripted("delays-of-one-key")),
        Rule::RunSettledInOrder => (delivery::KEY_ORDER, Scripted("run-settled-out-of-order")),
        Rule::SettlementUsesReserve => (delivery::ADMISSION, Delivery),
        Rule::LagIncludesParked => (delivery::LAG, Delivery),
        Rule::CommittedUpload => (
            objects::COMMITTED_UPLOADS,
            Scripted("segment-with-uncommitted-tail"),
        ),
        Rule::UploadVerified => (objects::COMPLETE_MANIFESTS, Tiering),
        Rule::VerifiedBeforeDeletion => (objects::BOTH_TIERS, Tiering),
        Rule::ManifestFenced => (objects::FENCED_MANIFESTS, Tiering),
        Rule::LaterEpochKept => (objects::KEPT_OBJECTS, Scripted("sweep-by-deposed-leader")),
        Rule::OrphansSwept => (objects::NO_GARBAGE, Tiering),
        Rule::UploadConfirmed
        | Rule::PinnedBeforeAppend
        | Rule::PinOutlivesAttempt
        | Rule::DeletionIsFinal => (objects::LOG_REFERENCES, Payloads),
        Rule::RetryLogAsked => (objects::DELIVERED_REFERENCES, Payloads),
        Rule::DecisionCommitted => (
            transactions::ATOMICITY,
            Scripted("coordinator-fails-before-decision"),
        ),
        Rule::LateMarkerIgnored => (transactions::DURABILITY, Transactions),
        Rule::MarkersResumed => ("does not commit", Transactions),
        Rule::MarkerRepeated | Rule::TransactionTimesOut => {
            (transactions::COMPLETION, Transactions)
        }
        Rule::LateWriteRejected => (
            transactions::COMPLETION,
            Scripted("verification-after-marker"),
        ),
        Rule::ZombieFenced | Rule::WriteVerified | Rule::OffsetsFenced => {
            (transactions::FENCING, Transactions)
        }
        Rule::OpenTransactionHidden | Rule::MarkerCommitted => {
            (transactions::STABLE_PREFIX, Transactions)
        }
        Rule::TransactionReopened => (transactions::STABLE_PREFIX, Scripted("marker-truncated")),
        Rule::TransactionStartsAtWrite => (transactions::STABLE_OFFSET, Transactions),
        Rule::AbortIndexed | Rule::AbortedRemoved => (transactions::COMMITTED_READS, Transactions),
        Rule::OffsetsPending => (transactions::ATOMICITY, Transactions),
        Rule::FatalErrorConfirmed => (
            transactions::NO_SPURIOUS_ERRORS,
            Scripted("deposed-coordinator"),
        ),
        Rule::HorizonRespected => (
            transactions::DELETED_KEYS,
            Scripted("replica-misses-tombstones"),
        ),
        Rule::CleanCopy => (
            transactions::DELETED_KEYS,
            Scripted("repair-from-uncompacted-replica"),
        ),
        Rule::ProducerBatchKept => (
            transactions::KEPT_SEQUENCES,
            Scripted("replica-misses-tombstones"),
        ),
        Rule::StableCompaction => (transactions::LATEST_VALUES, Transactions),
        Rule::SwapCommitted => (STORED, Scripted("crash-during-swap")),
        Rule::TargetReached => (transactions::COMPACTION_PROGRESS, Transactions),
        Rule::PlaceholderOfEpoch => (transactions::COMPACTED_COPIES, Transactions),
        Rule::TailFlushedFirst | Rule::FlushedBeforeRetired => (STORED, Replicated),
        Rule::RecordsCanceled => (STORED, Scripted("journaled-tail-is-truncated")),
        Rule::LeasedMessageCopied => (delivery::NACKS, Scripted("nack-after-deletion")),
        Rule::InheritedLeaseCopied => (delivery::NACKS, Scripted("nack-after-deletion")),
        Rule::DelaysInLane => (delivery::STARVATION, Scripted("delays-of-one-key")),
        Rule::DuplicateNeedsNoPin => (transactions::KEPT_SEQUENCES, Runs::CompactedPayloads),
        Rule::CopiedTombstoneKept => (delivery::TOMBSTONES, Scripted("tombstone-behind-retry")),
        Rule::GapPauses => (delivery::GAPS, Scripted("deletion-behind-retry")),
        Rule::LostNackReported => (delivery::NACKS, Scripted("nack-after-deletion")),
        Rule::NackCopied => (delivery::NACKS, Scripted("nack-on-full-disk")),
        Rule::IdleExpiryCounted => (delivery::LOSSES, Scripted("deletion-without-workers")),
        Rule::DelayWithinRetention => (delivery::DELAYS, Scripted("delay-beyond-retention")),
        Rule::TombstoneDelivered => (delivery::TOMBSTONES, Scripted("tombstone-behind-retry")),
        Rule::GapFinished => (cutovers::RELEASE, GrownGroups),
        Rule::StartAtEndNoticed => (cutovers::RELEASE, GrownGroups),
        Rule::StartTimedByLeader => (cutovers::RELEASE, GrownGroups),
        Rule::StartStored => (cutovers::NO_HISTORY, GrownGroups),
        Rule::MovedKeyRejected => (cutovers::MOVED_KEYS, Cutovers),
        Rule::GraceBeforeOffset => (
            cutovers::MOVED_KEYS,
            Scripted("stale-producer-during-growth"),
        ),
        Rule::RecentMessagesReplicated | Rule::RecentMessagesInherited => {
            (repetitions::STORED_ONCE, Runs::Deduplication)
        }
        Rule::NarrowedBeforeAppend => (cutovers::ONE_PARTITION, Cutovers),
        Rule::DeadLetterPlaced => (cutovers::ONE_PARTITION, Delivery),
        Rule::SourcesCommitted => (cutovers::DRAINING, GrownGroups),
        Rule::MovedKeyNotRedriven => (delivery::LEASES, Cutovers),
        Rule::VersionedCutover => (delivery::VERSIONS, Cutovers),
        Rule::MajorityTime => (clocks::TRUE_AGE, Replicated),
        Rule::RetentionWaits | Rule::GivesWayOnlyWhenShort => {
            (weeks::NOTHING_LOST, Scripted("weeks-on-one-broker"))
        }
        Rule::SetAsideBounded => (
            weeks::DRIVE_SPARED,
            Scripted("failing-group-on-small-drive"),
        ),
        Rule::HeldKeyBlocked => (delivery::KEY_ORDER, Cutovers),
        Rule::UnfinishedRekeyed => (delivery::KEY_ORDER, Runs::OrderChanges),
        Rule::DrainedByKey => (delivery::STARVATION, Cutovers),
        Rule::DeletedSourceDrained => (delivery::KEY_ORDER, Runs::DeletedSources),
    }
}

/// The workloads and the number of seeds for runs with the `required` features and any of the `optional` ones.
fn combined(required: &[Feature], optional: &[Feature]) -> (Vec<Workload>, u64) {
    let selection = Selection::with(required).and_at_most(optional);
    let workloads = [1, 3].map(|brokers| Workload::Combined(brokers, selection));
    (workloads.to_vec(), 3_000)
}

fn is_detected(rule: Rule) -> bool {
    let (expected, runs) = detection(rule);
    let (workloads, seeds) = match runs {
        Scripted(name) => {
            let scenario = scenarios::all().filter(|scenario| scenario.name == name);
            (scenario.flat_map(Scenario::workloads).collect(), 200)
        }
        Delivery => combined(
            &[Feature::ShareGroups],
            &[Feature::Delays, Feature::Resets, Feature::Retention],
        ),
        Cutovers => combined(
            &[Feature::ShareGroups, Feature::Growth],
            &[Feature::Delays, Feature::Retention],
        ),
        Runs::DeletedSources => combined(
            &[
                Feature::ShareGroups,
                Feature::PauseKey,
                Feature::Growth,
                Feature::DeleteRecords,
            ],
            &[],
        ),
        Runs::OrderChanges => combined(
            &[Feature::ShareGroups, Feature::SettingChanges],
            &[Feature::Delays],
        ),
        GrownGroups => combined(
            &[Feature::ConsumerGroups, Feature::Growth],
            &[Feature::Transactions],
        ),
        Runs::Deduplication => combined(&[Feature::Deduplication, Feature::Growth], &[]),
        Tiering => combined(
            &[Feature::Tiering],
            &[
                Feature::Retention,
                Feature::DeleteRecords,
                Feature::SettingChanges,
            ],
        ),
        Payloads => combined(
            &[Feature::Payloads],
            &[
                Feature::ShareGroups,
                Feature::Delays,
                Feature::Retention,
                Feature::DeleteRecords,
            ],
        ),
        Runs::CompactedPayloads => combined(&[Feature::Payloads, Feature::Compaction], &[]),
        Transactions => combined(
            &[Feature::Transactions],
            &[Feature::ConsumerGroups, Feature::Compaction],
        ),
        Replicated => (
            vec![Workload::Replicated(3), Workload::Replicated(4)],
            3_000,
        ),
    };
    break_rule(Some(rule));
    let runs = (1..=seeds).flat_map(|seed| {
        workloads
            .iter()
            .map(move |workload| Run::new(*workload, seed))
    });
    let found = find_violation(runs, expected);
    found.inspect(|run| println!("detected by {run}")).is_some()
}

#[test]
fn every_broken_rule_is_detected() {
    let mut survivors = Rule::ALL.to_vec();
    survivors.retain(|rule| !is_detected(*rule));
    assert_eq!(survivors, [], "no run reported the expected violation");
}
