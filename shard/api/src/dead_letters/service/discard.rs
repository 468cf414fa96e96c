//! Gives up open dead letters, so that retention no longer waits for them.

use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{DeadLetter, DeadLetterState, DiscardDeadLetters};
use corelog_engine::tenant::GroupAccess;
use corelog_net::operations::dead_letters::{DeadLetterEntry, DiscardRequest, Discarded};

use super::{DeadLetters, Scope, by_retry_log, decoded_bytes, invalid};

/// A request starts no further page after this many milliseconds, and returns its position.
const DISCARD_MS_MAX: u64 = 5_000;

/// Maximum number of dead letters in one transition of a retry log.
const PAGE_DEAD_LETTERS_MAX: usize = 1_000;

impl DeadLetters<'_> {
    /// Discards or counts the open dead letters that `request` selects.
    ///
    /// # Errors
    /// [`Rejection::CoordinatorUnavailable`] if the state of a
    /// dead letter is unknown. Those of earlier pages stay discarded.
    pub async fn discard(
        self,
        group: &str,
        request: &DiscardRequest,
    ) -> Result<Discarded, DetailedRejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        let shard = &self.service.shard;
        let scope = self
            .scope(group, &request.selection, request.start.is_none())
            .await?
            .limited_to(request.counted.as_ref());
        let is_wanted = |dead_letter: &DeadLetter| dead_letter.matches(&request.selection.filter);
        let deadline = shard.now().monotonic.plus_ms(DISCARD_MS_MAX);
        let mut discarded = Discarded {
            dead_letter_topic: scope.topic_name.clone(),
            ranges: scope.ranges.clone(),
            next: Some(request.start.unwrap_or_default()),
            ..Discarded::default()
        };
        while let Some(start) = discarded.next
            && shard.now().monotonic < deadline
        {
            let (mut page, _reservation) = self
                .scan_page(
                    &scope,
                    &is_wanted,
                    start,
                    PAGE_DEAD_LETTERS_MAX,
                    decoded_bytes,
                )
                .await?;
            if page.entries.iter().any(|entry| entry.state.is_none()) {
                let detail = format!(
                    "a partition of group {group} is unavailable; repeat the request when `corelog group describe` shows all partitions"
                );
                return Err(DetailedRejection::new(
                    Rejection::CoordinatorUnavailable,
                    detail,
                ));
            }
            page.entries
                .retain(|entry| entry.state.is_some_and(DeadLetterState::is_open));
            discarded.count += if request.dry_run {
                page.entries.len() as u64
            } else {
                self.discard_entries(&scope, &page.entries).await?
            };
            let failures = page
                .entries
                .iter()
                .filter_map(|entry| entry.dead_letter.message.history.last_failure());
            discarded.last_failed_ms = failures
                .map(|failure| failure.at_ms)
                .chain(discarded.last_failed_ms)
                .max();
            discarded.next = page.next;
        }
        Ok(discarded)
    }

    /// Returns how many were still open.
    async fn discard_entries(
        self,
        scope: &Scope,
        entries: &[DeadLetterEntry],
    ) -> Result<u64, DetailedRejection> {
        let logs = by_retry_log(scope.retry_topic, entries.iter(), |entry| {
            &entry.dead_letter
        });
        let requests = logs.into_iter().map(|(log, entries)| {
            let dead_letters = entries.iter().map(|entry| entry.dead_letter.to_ref());
            (log, DiscardDeadLetters(dead_letters.collect()))
        });
        let mut count = 0;
        for states in self.service.share_groups().call_each(requests).await {
            for previous in states? {
                let detail = "a partition tracks too many separate ranges of redriven and discarded dead letters; use a wider filter";
                count += u64::from(previous.ok_or_else(|| invalid(detail.into()))?.is_open());
            }
        }
        Ok(count)
    }
}
