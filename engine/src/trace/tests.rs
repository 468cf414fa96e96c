use alloc::vec;

use super::*;
use crate::ids::PartitionIndex;
use crate::share::{Blocker, ErrorClass, Stage, Stall};

const NOW_MS: u64 = 1_000;
const OFFSET: Offset = Offset(7);

struct Story {
    subject: Subject,
    evidence: Evidence,
}

fn position(offset: Offset) -> SourcePosition {
    SourcePosition {
        partition: PartitionIndex(0),
        offset,
    }
}

/// Attempt `n` failed at the time `10 * n`.
fn history(attempts: u32) -> History {
    let mut history = History::default();
    for attempt in 1..=attempts {
        let at_ms = 10 * u64::from(attempt);
        history.record_failure(attempt, 5, at_ms, ErrorClass::Transient, "timeout");
    }
    history
}

fn share(contract: Contract, stage: Stage) -> Story {
    Story {
        subject: Subject {
            key: Some("key".into()),
            is_removed: false,
            ..Subject::removed(position(OFFSET))
        },
        evidence: Evidence {
            reader: Reader::Share {
                contract,
                pauses: contract.is_ordered(),
                isolation: Isolation::ReadCommitted,
                start: Offset(2),
            },
            inspection: Inspection {
                stage,
                ..Inspection::default()
            },
            history: None,
            dead_letters: vec![],
            has_dead_letter_of_blocker: false,
            coverage: Coverage::Complete,
        },
    }
}

fn unordered(stage: Stage) -> Story {
    share(Contract::DeadLetter, stage)
}

fn consumer(committed: Option<u64>) -> Story {
    let mut story = unordered(Stage::Undelivered);
    story.evidence.reader = Reader::Consumer {
        committed: committed.map(Offset),
        waits_for: None,
    };
    story
}

impl Story {
    fn removed(mut self) -> Self {
        self.subject.is_removed = true;
        self
    }

    fn with_dead_letter(mut self, attempts: u32, is_redriven: bool) -> Self {
        self.evidence.inspection.has_dead_letters = true;
        self.evidence.dead_letters.push(DeadLetterSummary {
            history: history(attempts),
            state: Some(if is_redriven {
                crate::share::DeadLetterState::Redriven
            } else {
                crate::share::DeadLetterState::Waiting
            }),
            is_content_omitted: false,
        });
        self
    }

    #[track_caller]
    fn expect(&self, state: State, remedies: &[Remedy]) -> Verdict {
        let verdict = decide(&self.subject, &self.evidence, NOW_MS);
        assert_eq!(
            (verdict.state, verdict.remedies.as_slice()),
            (state, remedies)
        );
        verdict
    }
}

#[test]
fn message_is_unread_until_it_is_delivered_or_committed() {
    for story in [
        consumer(None),
        consumer(Some(7)),
        unordered(Stage::Undelivered),
        unordered(Stage::Delayed(NOW_MS)).removed(),
    ] {
        story.expect(State::Unread, &[Remedy::DescribeGroup]);
    }
}

#[test]
fn only_share_groups_delay_a_message() {
    let mut stories = [
        unordered(Stage::Undelivered),
        unordered(Stage::Delayed(2_000)),
    ];
    stories[0].subject.deliver_at_ms = Some(2_000);
    for story in stories {
        let cancel = Remedy::SkipPartition(story.subject.position.offset);
        let verdict = story.expect(State::Delayed, &[cancel]);
        assert_eq!(verdict.until_ms, Some(2_000));
    }
    let mut story = consumer(None);
    story.subject.deliver_at_ms = Some(2_000);
    story.expect(State::Unread, &[Remedy::DescribeGroup]);
}

#[test]
fn leased_message_counts_the_current_attempt() {
    let mut story = unordered(Stage::Leased {
        attempt: 3,
        since_ms: 900,
        until_ms: 1_900,
    });
    story.evidence.history = Some(history(2));
    let verdict = story.expect(State::Leased, &[]);
    assert_eq!((verdict.attempts, verdict.until_ms), (Some(3), Some(1_900)));
}

#[test]
fn retry_reports_a_history_that_is_missing() {
    let mut story = unordered(Stage::Retrying(2_000));
    story.evidence.inspection.copy = Some(Offset(40));
    assert!(
        story
            .expect(State::Retrying, &[Remedy::RetryPartition])
            .detail
            .contains("could not be read")
    );
    story.evidence.history = Some(history(2));
    assert_eq!(
        story
            .expect(State::Retrying, &[Remedy::RetryPartition])
            .attempts,
        Some(2)
    );
    unordered(Stage::Retrying(NOW_MS)).expect(State::Retrying, &[Remedy::DescribeGroup]);
}

#[test]
fn remedies_of_a_blocked_message_name_its_blocker() {
    let head = Offset(3);
    for (contract, stage, remedies) in [
        (
            Contract::PauseKey,
            Some(Stage::Paused),
            vec![Remedy::Redrive(head), Remedy::SkipKey(head)],
        ),
        (
            Contract::PausePartition,
            Some(Stage::Retrying(2_000)),
            vec![Remedy::RetryPartition, Remedy::SkipPartition(head)],
        ),
        (
            Contract::PauseKey,
            None,
            vec![Remedy::Trace(position(head))],
        ),
    ] {
        let mut story = share(contract, Stage::Undelivered);
        story.evidence.inspection.blocker = Some(Blocker {
            position: position(head),
            stage,
            is_skippable: stage.is_some(),
            is_in_outbox: false,
        });
        let verdict = story.expect(State::Blocked, &remedies);
        assert_eq!(verdict.blocked_by, Some(position(head)));
    }
}

#[test]
fn blocker_can_be_redriven_while_its_dead_letter_is_in_the_outbox() {
    let head = Offset(1);
    for (is_in_outbox, remedies) in [(true, vec![Remedy::Redrive(head)]), (false, vec![])] {
        let mut story = share(Contract::PauseKey, Stage::Undelivered);
        story.evidence.coverage = Coverage::Retained;
        story.evidence.inspection.blocker = Some(Blocker {
            position: position(head),
            stage: Some(Stage::Paused),
            is_skippable: false,
            is_in_outbox,
        });
        story.expect(State::Blocked, &remedies);
    }
}

#[test]
fn due_retry_behind_a_leased_message_of_its_key_does_not_wait_for_a_worker() {
    for stage in [Stage::Retrying(NOW_MS), Stage::Redriven] {
        let mut story = share(Contract::PauseKey, stage);
        story.evidence.inspection.blocker = Some(Blocker {
            position: position(Offset(3)),
            stage: Some(Stage::Leased {
                attempt: 1,
                since_ms: 900,
                until_ms: 2_000,
            }),
            is_skippable: false,
            is_in_outbox: false,
        });
        let verdict = story.expect(State::Blocked, &[]);
        assert_eq!(verdict.blocked_by, Some(position(Offset(3))));
    }
}

#[test]
fn stalls_transactions_and_cutovers_block_a_message() {
    let mut story = unordered(Stage::Undelivered);
    story.evidence.inspection.stall = Some(Stall::DeadLetterRate);
    story.expect(State::Blocked, &[Remedy::DescribeGroup]);
    story.subject.is_unstable = true;
    story.expect(State::Blocked, &[Remedy::ListTransactions]);

    let mut story = consumer(None);
    let source = position(Offset(3));
    story.evidence.reader = Reader::Consumer {
        committed: None,
        waits_for: Some(source),
    };
    story.expect(State::Blocked, &[Remedy::Trace(source)]);
}

#[test]
fn dead_letter_gets_only_the_remedies_that_work() {
    let redrive = Remedy::Redrive(OFFSET);
    let skip = Remedy::SkipKey(OFFSET);
    let paused = share(Contract::PauseKey, Stage::Paused);
    paused.expect(State::DeadLettered, &[skip]);
    let mut paused = paused.with_dead_letter(2, false);
    paused.expect(State::DeadLettered, &[redrive, skip]);
    paused.evidence.dead_letters[0].is_content_omitted = true;
    paused.expect(State::DeadLettered, &[skip]);

    let mut keyless = share(Contract::PauseKey, Stage::Passed).with_dead_letter(2, false);
    keyless.subject.key = None;
    keyless.expect(State::DeadLettered, &[redrive]);
    unordered(Stage::InOutbox).expect(State::DeadLettered, &[Remedy::DescribeGroup]);
    let mut pending = consumer(Some(8));
    pending.evidence.inspection.stage = Stage::InOutbox;
    pending.expect(State::DeadLettered, &[Remedy::CheckDeadLetterTopic]);
    consumer(Some(8))
        .with_dead_letter(1, false)
        .expect(State::DeadLettered, &[Remedy::RedriveToShadow(OFFSET)]);
}

#[test]
fn redriven_message_lists_each_failure_once() {
    let mut story = unordered(Stage::Redriven)
        .with_dead_letter(1, true)
        .with_dead_letter(2, true);
    let mut copy = history(2);
    copy.record_redrive(30);
    story.evidence.history = Some(copy.clone());
    assert_eq!(
        story
            .expect(State::Redriven, &[Remedy::DescribeGroup])
            .events,
        [
            Event::Delivered {
                attempt: 1,
                at_ms: 5
            },
            Event::Failed(copy.failures[0].clone()),
            Event::DeadLettered(Some(10)),
            Event::Redriven(None),
            Event::Failed(copy.failures[1].clone()),
            Event::DeadLettered(Some(20)),
            Event::Redriven(Some(30)),
        ]
    );
}

#[test]
fn done_message_names_the_evidence_that_is_gone() {
    consumer(Some(8)).expect(State::Done, &[]);
    unordered(Stage::Acknowledged).expect(State::Done, &[]);
    unordered(Stage::Passed).removed().expect(State::Done, &[]);
    let mut story = unordered(Stage::Passed).with_dead_letter(1, true);
    story.evidence.inspection.has_skips = true;
    story.evidence.coverage = Coverage::Retained;
    let verdict = story.expect(State::Done, &[]);
    assert!(verdict.detail.contains("skipped") && verdict.detail.contains("deleted"));
    assert_eq!(verdict.attempts, None);
}

#[test]
fn skips_late_subscriptions_and_aborts_pass_a_message() {
    share(Contract::PauseKey, Stage::Passed)
        .with_dead_letter(1, false)
        .expect(State::Skipped, &[Remedy::RedriveToShadow(OFFSET)]);
    let mut stories = [unordered(Stage::Passed), unordered(Stage::Passed)];
    stories[0].subject.position.offset = Offset(1);
    stories[1].subject.transaction = Some(Transaction::Aborted);
    for story in stories {
        story.expect(State::Skipped, &[]);
    }
}

#[test]
fn removed_message_has_expired_unless_it_was_finished() {
    for story in [
        consumer(Some(7)),
        unordered(Stage::Undelivered),
        unordered(Stage::Expired),
    ] {
        story.removed().expect(State::Expired, &[]);
    }
}

#[test]
fn state_is_unknown_without_the_evidence() {
    consumer(Some(8)).removed().expect(State::Unknown, &[]);
    let mut story = unordered(Stage::Passed).removed();
    story.evidence.inspection.may_have_losses = true;
    story.expect(State::Unknown, &[]);

    for mut story in [consumer(Some(8)), unordered(Stage::Passed)] {
        story.evidence.coverage = Coverage::Denied;
        story.expect(State::Done, &[]);
        story.evidence.inspection.has_dead_letters = true;
        story.expect(State::Unknown, &[]);
        story.evidence.coverage = Coverage::Partial;
        story.expect(State::Unknown, &[Remedy::ListDeadLetters]);
    }
}
