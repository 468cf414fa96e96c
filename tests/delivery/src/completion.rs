//! Checks that hold once the faults have stopped and the workers have had enough time.

use std::collections::BTreeSet;

use super::{
    Action, COMPLETION, COUNTS, DEAD_LETTERS, DeadLetter, Delivery, History, LAG, REDRIVES,
    Redrive, Reply, STARVATION, Status, TOMBSTONES,
};
use crate::violation::{CheckResult, Violation, ensure};

impl History {
    /// Checks that only messages behind a dead letter of their own key or partition are unfinished.
    ///
    /// # Errors
    /// The first other unfinished message.
    pub fn check_progress(&self) -> CheckResult {
        self.check_progress_after(&[])
    }

    /// Like [`History::check_progress`], for a partition whose keys may have been in `earlier` partitions.
    ///
    /// # Errors
    /// The first other unfinished message.
    pub fn check_progress_after(&self, earlier: &[&Self]) -> CheckResult {
        let mut statuses = earlier
            .iter()
            .chain([&self])
            .filter_map(|history| history.statuses.last());
        let has_paused_keys = statuses.any(|status| status.paused_keys > 0);
        let invariant = if has_paused_keys {
            STARVATION
        } else {
            COMPLETION
        };
        let order = self.policy.strictest_order();
        for offset in self.unfinished_offsets() {
            let sequence = order.sequence(&self.messages[&offset].content.key);
            let own = self
                .dead_letters
                .iter()
                .filter(|letter| letter.message.offset < offset);
            let mut preceding = own.chain(earlier.iter().flat_map(|history| &history.dead_letters));
            let is_blocked = preceding
                .any(|DeadLetter { message, .. }| order.sequence(&message.content.key) == sequence);
            if sequence.is_none() || self.policy.continues || !is_blocked {
                return Err(self.unfinished(invariant, offset));
            }
        }
        Ok(())
    }

    /// Checks all invariants. The last status must be from after the group became idle with no paused
    /// keys, and the history must have all dead letters.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_complete(&self) -> CheckResult {
        self.check_safety()?;
        if self.policy.continues {
            self.check_predecessors()?;
        }
        self.check_promised_orders(self)?;
        if let Some(offset) = self.unfinished_offsets().next() {
            return Err(self.unfinished(COMPLETION, offset));
        }
        self.check_tombstones()?;
        self.check_redrives()?;
        self.check_lag()?;
        match self.statuses.last() {
            Some(status) => self.check_totals(status),
            None => Err(Violation::new(COUNTS, "the history has no status")),
        }
    }

    /// The messages that are certainly not acknowledged, dead-lettered, skipped or expired.
    fn unfinished_offsets(&self) -> impl Iterator<Item = u64> {
        let confirmed = self.resets.iter().filter(|reset| reset.is_confirmed);
        let reset = confirmed.max_by_key(|reset| reset.span.start_us);
        let (start, since_us) = reset.map_or((self.start_offset, 0), |reset| {
            (reset.offset, reset.span.start_us)
        });
        let offsets = self.messages.range(start..).map(|(offset, _)| *offset);
        offsets
            .filter(move |offset| {
                !self.policy.is_shadow && self.finished_us(*offset, since_us).is_none()
            })
            .filter(|offset| self.dead_letters_of(*offset).next().is_none())
    }

    fn unfinished(&self, invariant: &'static str, offset: u64) -> Violation {
        let message = self.messages.get(&offset);
        let last = self.deliveries_of(offset).last();
        let details = format!("offset {offset} is unfinished: {message:?}, last delivery {last:?}");
        Violation::new(invariant, details)
    }

    /// Checks that compaction has not removed the last message of a key that the group knows.
    fn check_tombstones(&self) -> CheckResult {
        if self.policy.is_shadow || !self.resets.is_empty() {
            return Ok(());
        }
        for &offset in self.tombstones.range(self.log_start_offset..) {
            let key = &self.messages[&offset].content.key;
            let mut later = self.messages.range(offset + 1..);
            let mut deliveries = self.deliveries.iter();
            let is_needed = !later.any(|(_, message)| message.content.key == *key)
                && deliveries.any(|delivery| delivery.message.content.key == *key);
            // The response with its only delivery may have been lost.
            let is_handled = self.deliveries_of(offset).next().is_some()
                || self.dead_letters_of(offset).next().is_some()
                || self.skipped_us(offset).is_some();
            if is_needed && !is_handled {
                return Err(self.unfinished(TOMBSTONES, offset));
            }
        }
        Ok(())
    }

    fn check_redrives(&self) -> CheckResult {
        // An order that pauses keys rules out the redrive of a dead letter from before it, which has paused nothing.
        let may_omit =
            self.policy.order_changes.is_some() && !self.policy.continues && !self.policy.is_shadow;
        let complete = (self.redrives.iter()).filter(|redrive| redrive.is_complete && !may_omit);
        let corrected = (self.corrections.iter())
            .filter(|correction| correction.reply == Reply::Applied && !self.policy.is_shadow);
        let selected = complete
            .flat_map(|redrive| {
                let scope = redrive.scope.iter();
                scope.filter(move |(offset, _)| !self.has_moved_on(*offset, redrive))
            })
            .chain(corrected.map(|correction| &correction.letter))
            .map(|(offset, count)| (*offset, count + 1));
        let delivered = self
            .deliveries
            .iter()
            .map(|delivery| (delivery.message.offset, delivery.message.redrives));
        for (offset, redrives) in selected.chain(delivered.filter(|(_, count)| *count > 0)) {
            // A shadow run omits a dead letter while it delivers another one of the same message.
            let is_match = |count: u32| count == redrives || self.policy.is_shadow;
            let is_acked = |delivery: &Delivery| {
                is_match(delivery.message.redrives) && delivery.earliest_us(Action::Ack).is_some()
            };
            if !self.deliveries_of(offset).any(is_acked)
                && !self
                    .dead_letters_of(offset)
                    .any(|letter| is_match(letter.redrives))
                && self.skipped_us(offset).is_none()
                && offset >= self.purge_end
                && self.resets.is_empty()
            {
                return Err(self.unfinished(REDRIVES, offset));
            }
        }
        Ok(())
    }

    /// Whether the key of a dead letter may have continued in another partition, which rules out a redrive.
    fn has_moved_on(&self, offset: u64, redrive: &Redrive) -> bool {
        let message = self.messages.get(&offset);
        let key = message.and_then(|message| message.content.key.as_ref());
        self.policy.continues
            && !self.policy.is_shadow
            && key.is_some_and(|key| redrive.moved_keys.contains(key))
    }

    fn check_lag(&self) -> CheckResult {
        if self.policy.is_shadow {
            return Ok(());
        }
        let reset_us = self.resets.iter().map(|reset| reset.span.start_us).min();
        let messages = self
            .messages
            .range(self.start_offset..)
            .map(|(&offset, message)| {
                let failed_us = self.dead_lettered_us(offset);
                let ends = [self.finished_us(offset, 0), failed_us, reset_us];
                (
                    offset,
                    message.timestamp_ms,
                    ends.into_iter().flatten().fold(u64::MAX, u64::min),
                )
            });
        let messages: Vec<(u64, u64, u64)> = messages.collect();
        for status in &self.statuses {
            let unfinished = messages.iter().filter(|(offset, _, until_us)| {
                *offset < status.end_offset && status.span.end_us < *until_us
            });
            // Timestamps need not ascend, and an earlier message may also be unfinished.
            let is_included = |(first, ..): &(u64, u64, u64)| {
                let mut candidates = self
                    .messages
                    .range(..=first)
                    .map(|(_, message)| message.timestamp_ms);
                status
                    .oldest_timestamp_ms
                    .is_some_and(|oldest| candidates.any(|timestamp_ms| oldest <= timestamp_ms))
            };
            let is_counted = unfinished.clone().count() as u64 <= status.lag;
            ensure(
                is_counted && unfinished.clone().next().is_none_or(is_included),
                LAG,
                || {
                    let unfinished: Vec<_> =
                        unfinished.map(|message| (message.0, message.1)).collect();
                    format!("{status:?} omits some of these offsets and timestamps: {unfinished:?}")
                },
            )?;
        }
        Ok(())
    }

    fn check_totals(&self, status: &Status) -> CheckResult {
        let check = |invariant, name: &str, total: u64, min: usize, max: usize| {
            ensure((min..=max).contains(&(total as usize)), invariant, || {
                format!("{name} is {total}, expected {min} to {max}: {status:?}")
            })
        };
        check(COMPLETION, "the final lag", status.lag, 0, 0)?;
        let deliveries = self.deliveries.iter();
        let confirmed = deliveries
            .clone()
            .filter(|delivery| delivery.outcome() == Some(Action::Ack));
        let possible = deliveries.filter_map(|delivery| delivery.earliest_us(Action::Ack));
        check(
            COUNTS,
            "acked",
            status.acked,
            confirmed.count(),
            possible.count(),
        )?;

        // A publish with an unknown outcome is repeated in a recreated dead-letter topic.
        let letters = &self.dead_letters;
        let failures: BTreeSet<_> = letters
            .iter()
            .map(|letter| (letter.message.offset, letter.message.redrives))
            .collect();
        let is_one_topic = letters
            .iter()
            .all(|letter| letter.topic == letters[0].topic);
        let min = if is_one_topic {
            letters.len()
        } else {
            failures.len()
        };
        check(
            DEAD_LETTERS,
            "dead_lettered",
            status.dead_lettered,
            min,
            letters.len(),
        )?;
        if self.policy.is_shadow || !self.resets.is_empty() {
            return Ok(());
        }

        let skipped = self.skips.values().filter_map(|skip| skip.offset);
        // The skip of a gap gives up messages that have been counted as expired.
        let skipped = skipped.filter(|offset| *offset >= self.log_start_offset);
        let gaps = self.gaps.range(self.start_offset..);
        let compacted = gaps
            .clone()
            .filter(|offset| self.messages.contains_key(offset))
            .count();
        // The group counts such a record as skipped if it has read it, and otherwise not at all.
        let dispensed = self
            .dispensable
            .range(self.start_offset..)
            .filter(|offset| **offset < self.log_start_offset && !self.gaps.contains(offset))
            .count();
        check(
            COUNTS,
            "skipped",
            status.skipped,
            skipped.count(),
            self.skips.len() + compacted + dispensed,
        )?;
        let deleted = self.log_start_offset.saturating_sub(self.start_offset);
        check(
            COUNTS,
            "expired",
            status.expired,
            0,
            deleted as usize + compacted,
        )?;
        // A skipped message may also count as dead-lettered.
        let started = status.end_offset.saturating_sub(self.start_offset) + status.redriven;
        let ended = (status.acked + status.dead_lettered + status.expired) as usize;
        let name = "the sum of source and redriven messages";
        check(
            COUNTS,
            name,
            started,
            ended,
            ended + status.skipped as usize + gaps.count() + dispensed,
        )
    }
}
