//! Checks that hold at any point of a history.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use super::inference::ROUNDING_US;
use super::{
    ADMISSION, ATTEMPTS, Action, BYSTANDERS, Cause, DEAD_LETTERS, DURABILITY, DeadLetter, Delivery,
    History, IDENTITY, KEY_ORDER, LEASES, MEMORY, Order, PURGES, RECEIPTS, REDRIVES, Received,
    Reply, SKIPS, VERSIONS,
};
use crate::violation::{CheckResult, Violation, ensure};

impl History {
    /// Checks the invariants that do not require the group to be idle.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_safety(&self) -> CheckResult {
        for status in &self.statuses {
            let is_bounded = status.memory_bytes <= self.memory_bytes_max
                && (status.parked <= self.parked_max || self.policy.is_shadow);
            ensure(is_bounded, MEMORY, || format!("{status:?}"))?;
        }
        self.check_contents()?;
        for (index, delivery) in self.deliveries.iter().enumerate() {
            self.check_settlements(delivery)?;
            for other in &self.deliveries[..index] {
                self.check_pair(other, delivery)?;
            }
            self.check_delivery(delivery)?;
        }
        // A key can continue before its dead letter is visible, so only a complete history shows that it was allowed to.
        if !self.policy.continues {
            self.check_predecessors()?;
        }
        self.dead_letters
            .iter()
            .try_for_each(|letter| self.check_dead_letter(letter))
    }

    fn check_contents(&self) -> CheckResult {
        let mut ids = BTreeMap::new();
        let mut offsets = BTreeMap::new();
        let delivered = self.deliveries.iter().map(|delivery| &delivery.message);
        for received in delivered.chain(self.dead_letters.iter().map(|letter| &letter.message)) {
            let offset = received.offset;
            let source = self.messages.get(&offset);
            let is_equal = source.is_some_and(|source| {
                source.content.key == received.content.key
                    && source.content.headers == received.content.headers
                    && self.has_current_value(received, &source.content.value)
                    && (source.id.is_none() || source.id == received.id)
            });
            let has_own_id = match &received.id {
                Some(id) => {
                    *ids.entry(offset).or_insert(id) == id
                        && *offsets.entry(id).or_insert(offset) == offset
                }
                None => received.last_error.is_none(),
            };
            ensure(is_equal && has_own_id, IDENTITY, || {
                format!("{received:?} was published as {source:?}")
            })?;
        }
        Ok(())
    }

    fn check_settlements(&self, delivery: &Delivery) -> CheckResult {
        let details = || format!("{delivery:?}");
        let endings = delivery
            .possible()
            .filter(|settlement| settlement.is_confirmed() && settlement.ends_lease());
        let outcome = delivery.outcome().as_ref().map(discriminant);
        let is_settled_once = endings.clone().all(|ending| {
            Some(discriminant(&ending.action)) == outcome
                && delivery.accepted_until_us() <= ending.span.end_us
        });
        let applied = endings
            .filter(|ending| ending.reply == Reply::Applied)
            .count();
        let is_void = self.resets.iter().any(|reset| {
            reset.is_confirmed
                && delivery.span.end_us < reset.span.start_us
                && reset.span.end_us < delivery.accepted_until_us()
        });
        ensure(
            is_settled_once && applied <= 1 && !is_void,
            RECEIPTS,
            details,
        )?;
        let limit_us =
            delivery.span.end_us + self.policy.longest_us(self.policy.lease_total_ms_max);
        for settlement in &delivery.settlements {
            let span = settlement.span;
            match (settlement.action, settlement.reply) {
                (_, Reply::Throttled) => ensure(false, ADMISSION, details)?,
                (Action::Forge, _) => ensure(!settlement.is_confirmed(), RECEIPTS, details)?,
                (_, Reply::Stale) => {
                    ensure(self.release_us(delivery) <= span.end_us, LEASES, details)?
                }
                (Action::Extend(_), Reply::Applied) if span.start_us > limit_us => {
                    let lease = delivery.span.start_us..=span.end_us;
                    ensure(
                        self.failovers_us
                            .iter()
                            .any(|failover_us| lease.contains(failover_us)),
                        ATTEMPTS,
                        details,
                    )?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_delivery(&self, delivery: &Delivery) -> CheckResult {
        let policy = &self.policy;
        let message = &delivery.message;
        let offset = message.offset;
        let end_us = delivery.span.end_us;
        let details = || format!("{delivery:?}");
        let has_version = !policy.has_versions
            || delivery.version == Some((self.slot_epoch, offset))
            || policy.may_omit_versions && delivery.version.is_none();
        let has_history = message.last_error.is_some() == (message.attempt > 1);
        ensure(has_version && has_history, IDENTITY, details)?;
        let is_due = self.messages[&offset].due_us <= end_us + ROUNDING_US;
        ensure(is_due || policy.has_clock_steps, ATTEMPTS, details)?;
        if message.redrives > 0 || policy.is_shadow {
            let letter = (offset, message.redrives.wrapping_sub(1));
            let runs = self.redrives.iter();
            let mut runs = runs.filter(|run| run.scope.contains(&letter));
            let is_requested = runs.any(|run| run.start_us <= end_us)
                || !policy.is_shadow
                    && (self.possible_corrections()).any(|correction| {
                        correction.letter == letter && correction.start_us <= end_us
                    });
            ensure(is_requested, REDRIVES, details)?;
        }
        if self.may_restart(offset) {
            return Ok(());
        }
        let mut purges = self.purges.iter();
        let is_purged = purges.any(|(at_us, end)| *at_us < delivery.span.start_us && offset < *end);
        ensure(message.redrives > 0 || !is_purged, PURGES, details)?;
        let mut skips = self.skips.values();
        let is_skipped = skips
            .any(|skip| skip.offset == Some(offset) && skip.span.end_us < delivery.span.start_us);
        let is_revived = message.redrives > 0 || !self.resets.is_empty();
        ensure(!is_skipped || is_revived, SKIPS, details)?;
        // An expiry does not count toward the limit if the worker may have held other messages.
        let nacked = self.deliveries_of(offset).filter(|earlier| {
            earlier.message.redrives == message.redrives
                && earlier.message.attempt < message.attempt
                && matches!(earlier.outcome(), Some(Action::Nack(..)))
        });
        let nacked = BTreeSet::from_iter(nacked.map(|earlier| earlier.message.attempt));
        let is_permitted = message.attempt > self.attempts_before_redrive(message)
            && (policy.has_probes
                || nacked.len() < (policy.attempts_max + policy.attempts_added) as usize);
        ensure(
            is_permitted && offset >= self.start_offset,
            ATTEMPTS,
            details,
        )
    }

    /// Checks two deliveries that must not overlap. One of their two orders must be valid.
    fn check_pair(&self, a: &Delivery, b: &Delivery) -> CheckResult {
        let sequence = self.policy.order.sequence(&a.message.content.key);
        if a.message.offset != b.message.offset
            && (sequence.is_none()
                || sequence != self.policy.order.sequence(&b.message.content.key))
        {
            return Ok(());
        }
        // The order of the responses is the likelier one, so its violation is the one to report.
        let mut pair = [a, b];
        pair.sort_by_key(|delivery| delivery.span.end_us);
        let [a, b] = pair;
        let result = self.check_succession(a, b);
        result.or_else(|violation| self.check_succession(b, a).map_err(|_| violation))
    }

    /// Checks that `next` can have been leased after `first`.
    fn check_succession(&self, first: &Delivery, next: &Delivery) -> CheckResult {
        let details = || format!("{first:?} is followed by {next:?}");
        let old = &first.message;
        let new = &next.message;
        let end_us = next.span.end_us;
        ensure(self.release_us(first) <= end_us, LEASES, details)?;
        ensure(first.accepted_until_us() <= end_us, RECEIPTS, details)?;
        let mut resets = self.resets_since(first.span.start_us);
        if self.policy.is_shadow || resets.any(|reset| reset.span.start_us <= end_us) {
            return Ok(());
        }
        if old.offset != new.offset {
            let is_late_redrive = self.policy.continues && new.redrives > 0;
            return ensure(
                old.offset < new.offset || is_late_redrive,
                KEY_ORDER,
                details,
            );
        }
        // A redrive can restore a dead letter from before the reset.
        if self.may_restart(old.offset) && old.redrives + new.redrives > 0 {
            return Ok(());
        }
        let is_redriven = new.redrives > old.redrives;
        let is_counted = new.attempt > old.attempt && new.redrives >= old.redrives;
        let is_returned = first.earliest_us(Action::Return).is_some();
        let invariant = if old.redrives > 0 {
            REDRIVES
        } else {
            DURABILITY
        };
        match first.outcome() {
            Some(Action::Ack) => ensure(false, invariant, details)?,
            Some(Action::Nack(..)) => ensure(is_counted, invariant, details)?,
            _ => ensure(
                is_counted || is_returned && new.attempt == old.attempt,
                ATTEMPTS,
                details,
            )?,
        }
        ensure(
            old.first_seen_ms == new.first_seen_ms || is_returned,
            IDENTITY,
            details,
        )?;
        if new.attempt != old.attempt + 1 || is_returned {
            return Ok(());
        }
        self.check_cause(first, new)?;
        if is_redriven || new.last_error == Some(Cause::LeaseExpired) {
            return Ok(());
        }
        let is_due = first.possible().any(|settlement| match settlement.action {
            Action::Nack(Cause::Transient, delay_ms) => {
                let delay_us = self
                    .policy
                    .shortest_us(delay_ms.unwrap_or(self.policy.backoff_ms / 2));
                self.policy.has_clock_steps || settlement.span.start_us + delay_us <= end_us
            }
            _ => false,
        });
        ensure(is_due, ATTEMPTS, details)
    }

    /// Checks that `reported` has the error class with which `delivery` ended.
    fn check_cause(&self, delivery: &Delivery, reported: &Received) -> CheckResult {
        let details = || format!("{delivery:?} is followed by {reported:?}");
        if reported.last_error == Some(Cause::LeaseExpired) {
            return ensure(delivery.outcome().is_none(), DURABILITY, details);
        }
        let is_reported = delivery.possible().any(
            |settlement| matches!(settlement.action, Action::Nack(cause, _) if Some(cause) == reported.last_error),
        );
        ensure(is_reported, IDENTITY, details)
    }

    /// Checks key order against the source, which includes messages that were never delivered.
    pub(super) fn check_predecessors(&self) -> CheckResult {
        if self.policy.is_shadow {
            return Ok(());
        }
        // For each sequence, the finish time and the offset of the message that finished last.
        let mut latest: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for (&offset, message) in self.messages.range(self.start_offset..) {
            let Some(sequence) = self.policy.order.sequence(&message.content.key) else {
                continue;
            };
            let latest = latest.entry(sequence).or_default();
            for delivery in self.deliveries_of(offset) {
                ensure(latest.0 <= delivery.span.end_us, KEY_ORDER, || {
                    format!("{delivery:?} overtakes offset {}", latest.1)
                })?;
            }
            *latest = (self.passed_us(offset), offset).max(*latest);
        }
        Ok(())
    }

    /// Checks each delivery against the order that it promises, if the order has changed. `other` is this history, or that of a
    /// partition that had keys before a cutover. Both must have all dead letters.
    pub(super) fn check_promised_orders(&self, other: &Self) -> CheckResult {
        let Some(changes) = self.policy.order_changes else {
            return Ok(());
        };
        if self.policy.is_shadow {
            return Ok(());
        }
        let is_same = std::ptr::eq(self, other);
        for delivery in &self.deliveries {
            let end_us = delivery.span.end_us;
            let (order, end) = if is_same {
                (delivery.order, delivery.message.offset)
            } else {
                (delivery.order.min(Order::Key), u64::MAX)
            };
            let Some(sequence) = order.sequence(&delivery.message.content.key) else {
                continue;
            };
            let is_related = |key: &Option<String>| order.sequence(key) == Some(sequence);
            let earlier = other.messages.range(other.start_offset..);
            for (&offset, message) in earlier.take_while(|(offset, _)| **offset < end) {
                if !is_related(&message.content.key) {
                    continue;
                }
                // A message that was dead-lettered under another order does not pause its key.
                let failed_us = other.dead_lettered_us(offset);
                let is_passed = other.passed_us(offset) <= end_us
                    || (changes.first_us <= end_us
                        && failed_us.is_some_and(|at_us| at_us <= end_us));
                ensure(is_passed, KEY_ORDER, || {
                    format!("{delivery:?} overtakes offset {offset}")
                })?;
            }
            let granted_before = |held: &&Delivery| {
                is_same
                    && held.span.end_us < delivery.span.start_us
                    && is_related(&held.message.content.key)
            };
            for held in self.deliveries.iter().filter(granted_before) {
                ensure(self.release_us(held) <= end_us, LEASES, || {
                    format!("{held:?} is followed by {delivery:?}")
                })?;
            }
        }
        Ok(())
    }

    /// Checks key order against the group's history of a partition that had keys before a cutover moved them to this
    /// one. Returns whether there was such a key.
    ///
    /// # Errors
    /// The first delivery that overtakes a message of `earlier`.
    pub fn check_follows(&self, earlier: &Self) -> Result<bool, Violation> {
        self.check_promised_orders(earlier)?;
        let mut has_moved_key = false;
        if self.policy.has_versions {
            return self.check_versions(earlier);
        }
        if self.policy.is_shadow || self.policy.order == Order::Unordered {
            return Ok(false);
        }
        for (&offset, message) in earlier.messages.range(earlier.start_offset..) {
            let key = &message.content.key;
            let mut deliveries = self.deliveries.iter();
            if let Some(first) =
                deliveries.find(|delivery| key.is_some() && delivery.message.content.key == *key)
            {
                ensure(
                    earlier.passed_us(offset) <= first.span.end_us,
                    KEY_ORDER,
                    || format!("{first:?} overtakes offset {offset} of an earlier partition"),
                )?;
                for old in earlier
                    .deliveries_of(offset)
                    .filter(|_| earlier.resets.is_empty())
                {
                    ensure(earlier.release_us(old) <= first.span.end_us, LEASES, || {
                        format!("{first:?} does not follow {old:?} of an earlier partition")
                    })?;
                }
                has_moved_key = true;
            }
        }
        Ok(has_moved_key)
    }

    fn check_versions(&self, earlier: &Self) -> Result<bool, Violation> {
        let mut has_moved_key = false;
        for new in self.deliveries.iter().filter(|new| new.version.is_some()) {
            let key = &new.message.content.key;
            for old in &earlier.deliveries {
                if key.is_some() && old.message.content.key == *key {
                    ensure(old.version < new.version, VERSIONS, || {
                        format!("{old:?} of an earlier partition is followed by {new:?}")
                    })?;
                    has_moved_key = true;
                }
            }
        }
        Ok(has_moved_key)
    }

    fn check_dead_letter(&self, letter: &DeadLetter) -> CheckResult {
        let message = &letter.message;
        if self.may_restart(message.offset) {
            return Ok(());
        }
        let copies = self.dead_letters.iter().filter(|other| {
            (other.topic, other.message.offset, other.message.redrives)
                == (letter.topic, message.offset, message.redrives)
        });
        let copies = copies.count();
        ensure(copies == 1, DEAD_LETTERS, || {
            format!("{copies} copies of {letter:?}")
        })?;
        let is_final = message.last_error == Some(Cause::Permanent)
            || message.attempt >= self.attempts_before_redrive(message) + self.policy.attempts_max
            || self.policy.has_deadline;
        ensure(is_final, ATTEMPTS, || {
            format!("{letter:?} had attempts left")
        })?;
        for delivery in self.deliveries_of(message.offset) {
            let delivered = &delivery.message;
            if delivered.redrives != message.redrives {
                continue;
            }
            let details = || format!("{delivery:?} is followed by {letter:?}");
            ensure(delivery.outcome() != Some(Action::Ack), DURABILITY, details)?;
            if delivery.earliest_us(Action::Return).is_some() {
                continue;
            }
            let has_history = delivered.attempt <= message.attempt
                && delivered.first_seen_ms == message.first_seen_ms;
            ensure(has_history, IDENTITY, details)?;
            if delivered.attempt == message.attempt {
                self.check_cause(delivery, message)?;
                let mut all = self.deliveries.iter();
                let has_companion = all.any(|other| {
                    other.span == delivery.span && other.message.offset != message.offset
                });
                let has_expired = message.last_error == Some(Cause::LeaseExpired);
                ensure(!(has_expired && has_companion), BYSTANDERS, details)?;
            }
        }
        Ok(())
    }
}
