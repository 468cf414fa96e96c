//! Disables each safety rule of the replication protocol in turn, and checks that the simulator
//! reports the violation that the rule prevents. A rule is broken for the whole process, so this
//! binary has a single test.

use corelog_engine::partition::protocol::mutations::{Rule, break_rule};
use corelog_tests::sim::cluster::scenarios::{self, Scenario};
use corelog_tests::sim::{Run, Workload, search};

/// The simulator makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const COMPLETENESS: &str = "a leader has all batches committed in earlier epochs";
const ONE_LEADER: &str = "at most one incarnation leads an epoch";
const HISTORY: &str = "a follower with the epoch entry has the leader's epoch history";
const TRUNCATION: &str = "requires truncation at offset";

/// Returns part of the expected violation, and a scenario if random runs rarely cause it.
fn detection(rule: Rule) -> (&'static str, Option<&'static str>) {
    match rule {
        Rule::DurablePromise => ("a promise is durable before the election response", None),
        Rule::KeptPromise => (TRUNCATION, None),
        Rule::FencedLeader => (ONE_LEADER, None),
        Rule::DurableAcknowledgement => (COMPLETENESS, None),
        Rule::AcknowledgementOfLogId => ("a healthy majority recovers in bounded time", None),
        Rule::PrecedingHeld => (TRUNCATION, None),
        Rule::LateAppendNeverTruncates => ("a replica's high watermark never decreases", None),
        Rule::ProbeMatchesToPreceding => (TRUNCATION, None),
        Rule::EndInResponse => (COMPLETENESS, None),
        Rule::ProducersTruncated => ("producer batches are not in offset order", None),
        Rule::LeadershipOnce => (ONE_LEADER, None),
        Rule::StaleEntriesRemoved => (HISTORY, None),
        Rule::EntryOnceDurable => ("an offset commit is visible to all later requests", None),
        Rule::EntryTruncates => ("epoch entry does not start at the log end", None),
        Rule::EntryBeforeBatch => ("replicated batch does not match the epoch history", None),
        Rule::EntriesTruncatedWithLog => ("epoch entry starts before the previous entry", None),
        Rule::RecordedPromise => (
            "a log never acts below its promised epoch",
            Some("disk-silently-loses-promise"),
        ),
        Rule::AcknowledgementOfEpoch => (COMPLETENESS, Some("late-acknowledgement-from-old-epoch")),
        Rule::MatchedAcknowledgement => (COMPLETENESS, Some("late-append-after-follower-restart")),
        Rule::CompletedWrites => (
            "in-flight writes complete before the election response",
            Some("stalled-write-across-epochs"),
        ),
        Rule::EntryInResponse => (COMPLETENESS, Some("epoch-commits-only-older-records")),
        Rule::EntryBeforeCommit => (COMPLETENESS, Some("partial-tail-reaches-quorum")),
        Rule::OwnBatch => (
            "an offset is assigned only once",
            Some("offset-reused-during-publish"),
        ),
        Rule::MatchedHighWatermark => (
            "committed batches are identical on all replicas",
            Some("high-watermark-before-truncation"),
        ),
        Rule::EntriesInOrder => (HISTORY, Some("follower-misses-empty-epochs")),
        Rule::FenceOfEstablished => (COMPLETENESS, Some("election-fences-established-set")),
        Rule::FenceOfPending => (COMPLETENESS, Some("election-fences-pending-set")),
        Rule::PickOfAll => (COMPLETENESS, Some("election-compares-all-responses")),
        Rule::OneChange => (COMPLETENESS, Some("pending-change-blocks-next-change")),
        Rule::CheckedOnApply => (ONE_LEADER, Some("late-second-leader-assignment")),
        Rule::PendingThoughWithdrawn => (COMPLETENESS, Some("election-fences-withdrawn-set")),
        Rule::ResponseOfLogId => (COMPLETENESS, Some("election-ignores-replacement-log")),
    }
}

fn is_detected(rule: Rule) -> bool {
    let (expected, scenario) = detection(rule);
    let (workloads, seeds) = match scenario {
        Some(name) => {
            let scenario = scenarios::all().filter(|scenario| scenario.name == name);
            (scenario.flat_map(Scenario::workloads).collect(), 200)
        }
        None => (
            vec![Workload::Replicated(3), Workload::Replicated(4)],
            3_000,
        ),
    };
    break_rule(Some(rule));
    let runs = (1..=seeds).flat_map(|seed| workloads.iter().map(move |it| Run::new(*it, seed)));
    let found = search(runs, None, |run| {
        let violation = run.execute(false).violation?;
        violation.to_string().contains(expected).then_some(run)
    });
    found.inspect(|run| println!("detected by {run}")).is_some()
}

#[test]
fn every_broken_rule_is_detected() {
    let mut survivors = Rule::ALL.to_vec();
    survivors.retain(|rule| !is_detected(*rule));
    assert_eq!(survivors, [], "no run reported the expected violation");
}
