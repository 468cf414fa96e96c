//! The rules that turn evidence into a state.

use alloc::format;

use super::{
    Coverage, DeadLetterSummary, Evidence, Reader, Remedy, State, Subject, Transaction, Verdict,
    Wait, timeline,
};
use crate::ids::Offset;
use crate::metadata::Isolation;
use crate::share::{Blocker, Contract, DeadLetterState, SourcePosition, Stage};

/// Decides the state of `subject` in one group.
pub fn decide(subject: &Subject, evidence: &Evidence, now_ms: u64) -> Verdict {
    let case = Case {
        subject,
        evidence,
        offset: subject.position.offset,
        now_ms,
    };
    let mut verdict = match evidence.reader {
        Reader::Consumer {
            committed,
            waits_for,
        } => case.in_consumer_group(committed, waits_for),
        Reader::Share {
            contract,
            pauses,
            isolation,
            start,
        } => case.in_share_group(contract, pauses, isolation, start),
    };
    verdict.events = timeline::events(evidence);
    // The attempts after the last dead letter leave no record.
    if !matches!(verdict.state, State::Done | State::Unknown) {
        verdict.attempts = timeline::last_attempt(&verdict.events);
    }
    if evidence.inspection.copy.is_some() && evidence.history.is_none() {
        verdict.add_detail("Its history could not be read from the retry log.");
    }
    verdict
}

struct Case<'a> {
    subject: &'a Subject,
    evidence: &'a Evidence,
    offset: Offset,
    now_ms: u64,
}

impl Case<'_> {
    fn in_consumer_group(
        &self,
        committed: Option<Offset>,
        waits_for: Option<SourcePosition>,
    ) -> Verdict {
        if self.evidence.inspection.stage == Stage::InOutbox {
            return in_outbox().with_remedy(Remedy::CheckDeadLetterTopic);
        }
        if let Some(dead_letter) = self.evidence.dead_letters.last() {
            let verdict = Verdict::new(State::DeadLettered, "A consumer has set it aside.");
            return offer_redrive(verdict, dead_letter, Remedy::RedriveToShadow(self.offset));
        }
        let mut verdict = match (committed, waits_for) {
            (Some(committed), _) if committed > self.offset => self.committed_past(committed),
            _ if self.subject.is_removed => expired(),
            (_, Some(position)) => behind_partition(position),
            (Some(committed), None) => unread(&format!(
                "The group's committed offset is {committed}. A consumer may have read further."
            )),
            (None, None) => unread("The group has no committed offset in this partition."),
        };
        if self.subject.transaction == Some(Transaction::Aborted) {
            verdict.add_detail("Consumers with read_committed never receive it.");
        } else if self.subject.is_unstable {
            verdict.add_detail("Consumers with read_committed wait for an open transaction.");
            verdict.remedies.push(Remedy::ListTransactions);
        }
        verdict
    }

    fn committed_past(&self, committed: Offset) -> Verdict {
        let detail = format!("The group has committed past it, to offset {committed}.");
        let mut verdict = Verdict::new(State::Done, detail);
        if self.subject.is_removed {
            verdict.state = State::Unknown;
            verdict.add_detail("Whether it read the message before its removal is not recorded.");
        }
        self.allow_for_unseen_dead_letters(verdict)
    }

    fn in_share_group(
        &self,
        contract: Contract,
        pauses: bool,
        isolation: Isolation,
        start: Offset,
    ) -> Verdict {
        let inspection = &self.evidence.inspection;
        let reads_committed = isolation == Isolation::ReadCommitted;
        let is_aborted = self.subject.transaction == Some(Transaction::Aborted);
        match inspection.stage {
            Stage::Undelivered | Stage::Passed if reads_committed && is_aborted => Verdict::new(
                State::Skipped,
                "Its transaction was aborted, and the group receives only committed messages.",
            ),
            Stage::Undelivered if reads_committed && self.subject.is_unstable => {
                blocked(Wait::Transaction).with_remedy(Remedy::ListTransactions)
            }
            Stage::Undelivered if self.subject.is_removed && !inspection.is_buffered => expired(),
            Stage::Undelivered => self.undelivered(contract, self.subject.deliver_at_ms),
            Stage::Delayed(due_ms) => self.undelivered(contract, Some(due_ms)),
            Stage::Leased { until_ms, .. } => {
                Verdict::new(State::Leased, "A worker holds it.").until(until_ms)
            }
            Stage::Failed => Verdict::new(
                State::Retrying,
                "It has failed, and is retried or dead-lettered once the group has stored a copy.",
            ),
            Stage::Retrying(due_ms) if due_ms > self.now_ms => {
                Verdict::new(State::Retrying, "It waits for a retry.")
                    .until(due_ms)
                    .with_remedy(retry(contract))
            }
            Stage::Retrying(_) => self.available(contract, State::Retrying, "Its retry is due"),
            Stage::Redriven => self.available(contract, State::Redriven, "It was redriven"),
            Stage::Paused => self.paused(contract),
            Stage::InOutbox => in_outbox().with_remedy(Remedy::DescribeGroup),
            Stage::Acknowledged => Verdict::new(
                State::Done,
                "A worker has acknowledged it. Only failures that led to a dead letter remain recorded.",
            ),
            Stage::Expired => expired(),
            Stage::Passed => self.passed(contract, pauses, start),
        }
    }

    /// The verdict for a copy that the next fetch could receive, unless its key or its partition holds it back.
    fn available(&self, contract: Contract, state: State, event: &str) -> Verdict {
        let inspection = &self.evidence.inspection;
        if let Some(blocker) = inspection.blocker {
            return behind_message(blocker, contract, self.evidence);
        }
        let detail = match inspection.stall.and_then(Wait::of_retries) {
            Some(wait) => format!("{event}, but it waits, because {}.", wait.cause()),
            None => format!("{event}, and waits for a worker."),
        };
        Verdict::new(state, detail).with_remedy(Remedy::DescribeGroup)
    }

    fn undelivered(&self, contract: Contract, due_ms: Option<u64>) -> Verdict {
        let inspection = &self.evidence.inspection;
        if let Some(blocker) = inspection.blocker {
            return behind_message(blocker, contract, self.evidence);
        }
        if let Some(due_ms) = due_ms.filter(|due_ms| *due_ms > self.now_ms) {
            return Verdict::new(State::Delayed, "Its producer has delayed it.")
                .until(due_ms)
                .with_remedy(Remedy::SkipPartition(self.offset));
        }
        match inspection.stall.and_then(Wait::of_new_messages) {
            Some(wait) => blocked(wait).with_remedy(Remedy::DescribeGroup),
            None => unread("It waits for a worker."),
        }
    }

    fn paused(&self, contract: Contract) -> Verdict {
        let Evidence {
            inspection,
            dead_letters,
            coverage,
            ..
        } = self.evidence;
        let detail = format!(
            "Its {} is paused until a redrive or a skip.",
            unit(contract)
        );
        let mut verdict = Verdict::new(State::DeadLettered, detail);
        let redrive = Remedy::Redrive(self.offset);
        let is_gone = matches!(coverage, Coverage::Complete | Coverage::Retained)
            && inspection.copy.is_none();
        match dead_letters.last() {
            Some(dead_letter) => verdict = offer_redrive(verdict, dead_letter, redrive),
            None if is_gone => verdict.add_detail("The dead-letter topic no longer has it."),
            None => verdict.remedies.push(redrive),
        }
        verdict.with_remedy(skip(contract, self.offset))
    }

    /// The retry log has no record of the message, so only its dead letters tell how it ended.
    fn passed(&self, contract: Contract, pauses: bool, start: Offset) -> Verdict {
        let inspection = &self.evidence.inspection;
        let is_ordered = contract == Contract::PausePartition
            || (contract == Contract::PauseKey && self.subject.key.is_some());
        let mut verdict = match self.evidence.dead_letters.last() {
            Some(dead_letter) if dead_letter.state == Some(DeadLetterState::Redriven) => {
                Verdict::new(
                    State::Done,
                    "The group has finished it after a redrive. The later attempts are no longer recorded.",
                )
            }
            Some(dead_letter) if dead_letter.state == Some(DeadLetterState::Discarded) => {
                let verdict =
                    Verdict::new(State::Skipped, "It was dead-lettered, and then discarded.");
                return offer_redrive(verdict, dead_letter, Remedy::RedriveToShadow(self.offset));
            }
            Some(dead_letter) if dead_letter.state.is_none() => {
                let detail = "It was dead-lettered. Whether it was redriven is unavailable.";
                return Verdict::new(State::Unknown, detail);
            }
            Some(dead_letter) if is_ordered && pauses => {
                let detail = "It was dead-lettered, and later messages no longer wait for it: after a skip, an offset reset or under corelog.after_last_attempt=continue.";
                let verdict = Verdict::new(State::Skipped, detail);
                return offer_redrive(verdict, dead_letter, Remedy::RedriveToShadow(self.offset));
            }
            Some(dead_letter) => {
                let verdict = Verdict::new(State::DeadLettered, "It is in the dead-letter topic.");
                return offer_redrive(verdict, dead_letter, Remedy::Redrive(self.offset));
            }
            None if self.offset < start => {
                let detail = format!(
                    "The group subscribed after it, at offset {start}. A delivery after an offset reset is not recorded."
                );
                return Verdict::new(State::Skipped, detail);
            }
            None if self.subject.is_removed && inspection.may_have_losses => Verdict::new(
                State::Unknown,
                "The group has finished it, or the topic removed it first; which of them is no longer recorded.",
            ),
            None => Verdict::new(
                State::Done,
                "The group has finished it. Its attempts are no longer recorded.",
            ),
        };
        if inspection.has_skips {
            verdict.add_detail("It may be among the messages that the group has skipped.");
        }
        self.allow_for_unseen_dead_letters(verdict)
    }

    /// Upholds invariant 1 for a message that appears to be done.
    fn allow_for_unseen_dead_letters(&self, mut verdict: Verdict) -> Verdict {
        if !self.evidence.inspection.has_dead_letters {
            return verdict;
        }
        let unknown = |reason: &str| {
            let detail = format!("The group has finished or dead-lettered it. {reason}");
            Verdict::new(State::Unknown, detail)
        };
        match self.evidence.coverage {
            Coverage::Complete => verdict,
            Coverage::Retained => {
                verdict.add_detail("It may have had a dead letter that was deleted since, or is in an earlier dead-letter topic.");
                verdict
            }
            Coverage::Partial => unknown("The dead-letter topic was not read to its end.")
                .with_remedy(Remedy::ListDeadLetters),
            Coverage::Denied => unknown("Telling which requires Read on the dead-letter topic."),
        }
    }
}

fn unread(detail: &str) -> Verdict {
    Verdict::new(State::Unread, detail).with_remedy(Remedy::DescribeGroup)
}

fn blocked(wait: Wait) -> Verdict {
    Verdict::new(
        State::Blocked,
        format!("It waits, because {}.", wait.cause()),
    )
}

fn expired() -> Verdict {
    let detail = "The topic removed it before the group had finished it.";
    Verdict::new(State::Expired, detail)
}

fn in_outbox() -> Verdict {
    let detail = "Its dead letter has not reached the dead-letter topic yet.";
    Verdict::new(State::DeadLettered, detail)
}

fn offer_redrive(mut verdict: Verdict, dead_letter: &DeadLetterSummary, remedy: Remedy) -> Verdict {
    if dead_letter.is_content_omitted {
        verdict.add_detail("It is too large to be redriven.");
    } else {
        verdict.remedies.push(remedy);
    }
    verdict
}

fn behind_partition(position: SourcePosition) -> Verdict {
    let SourcePosition { partition, offset } = position;
    let detail = format!(
        "It waits for offset {offset} of partition {partition}, from before the topic grew."
    );
    Verdict {
        blocked_by: Some(position),
        ..Verdict::new(State::Blocked, detail).with_remedy(Remedy::Trace(position))
    }
}

fn behind_message(blocker: Blocker, contract: Contract, evidence: &Evidence) -> Verdict {
    let offset = blocker.position.offset;
    let condition = match blocker.stage {
        None => return behind_partition(blocker.position),
        Some(Stage::Paused) => "was dead-lettered",
        Some(Stage::Leased { .. }) => "a worker holds",
        Some(Stage::Delayed(_)) => "is delayed",
        Some(Stage::Expired) => "was lost",
        Some(Stage::Redriven) => "was redriven",
        Some(_) => "waits for a retry",
    };
    let detail = format!(
        "Its {} waits for offset {offset}, which {condition}.",
        unit(contract)
    );
    let mut verdict = Verdict::new(State::Blocked, detail);
    verdict.blocked_by = Some(blocker.position);
    if blocker.stage == Some(Stage::Paused) {
        let has_dead_letter = blocker.is_in_outbox || evidence.has_dead_letter_of_blocker;
        if evidence.coverage == Coverage::Retained && !has_dead_letter {
            verdict.add_detail("The dead-letter topic does not have that message.");
        } else {
            verdict.remedies.push(Remedy::Redrive(offset));
        }
    }
    if matches!(blocker.stage, Some(Stage::Retrying(_))) {
        verdict.remedies.push(retry(contract));
    }
    if blocker.is_skippable {
        verdict.remedies.push(skip(contract, offset));
    }
    verdict
}

/// What an ordered contract pauses.
fn unit(contract: Contract) -> &'static str {
    match contract {
        Contract::PausePartition => "partition",
        _ => "key",
    }
}

fn retry(contract: Contract) -> Remedy {
    match contract {
        Contract::PauseKey => Remedy::RetryKey,
        _ => Remedy::RetryPartition,
    }
}

fn skip(contract: Contract, offset: Offset) -> Remedy {
    match contract {
        Contract::PausePartition => Remedy::SkipPartition(offset),
        _ => Remedy::SkipKey(offset),
    }
}
