//! Finds the oldest message of a key that has failed, is delayed or holds up others. A trace starts there.
//!
//! The result decides only the order of the messages, so a group that is unavailable or over a limit is left out.

use corelog_engine::ids::Offset;
use corelog_engine::share::{
    Contract, FindCopies, Inspect, InspectedMessage, SourcePosition, secret_hash,
};

use super::groups::{RetryLogs, TracedGroup};
use super::removed::{RETRY_LOGS_MAX, selects};
use super::{Tracer, paused_blocker};

/// No message has this offset.
const AFTER_ALL: Offset = Offset(i64::MAX as u64);

impl Tracer<'_> {
    /// Asks the ordered groups what a new message of the key would wait for. The search of the dead letters then includes that.
    pub(super) async fn find_blockers(&mut self, groups: &[TracedGroup]) {
        let query = self.query;
        let Some(key) = &query.key else { return };
        for group in groups {
            let Some(logs) =
                (group.logs.as_ref()).filter(|logs| is_ordered(logs) && self.has_time())
            else {
                continue;
            };
            let message = InspectedMessage {
                offset: AFTER_ALL,
                key: Some(secret_hash(key, logs.secret)),
            };
            let asked = query.partitions.iter().take(RETRY_LOGS_MAX);
            let requests = asked.map(|id| (logs.of(id.partition), Inspect(vec![message])));
            let results = self.service.share_groups().call_each(requests).await;
            for inspection in results.into_iter().flatten().flatten() {
                if let Some(blocker) = inspection.blocker {
                    self.note_unfinished(blocker.position);
                }
                let index = self.memory.dead_letters.entry(group.name.clone());
                index
                    .or_default()
                    .blockers
                    .extend(paused_blocker(&inspection));
            }
        }
    }

    /// Adds the waiting dead letters and the retries of the unordered groups, and decides where the trace starts.
    pub(super) async fn find_unfinished(&mut self, groups: &[TracedGroup]) {
        if self.query.key.is_none() {
            return;
        }
        for group in groups {
            self.index_dead_letters(group, &[], |_, _| {}).await;
        }
        let logs = groups.iter().filter_map(|group| group.logs.as_ref());
        for logs in logs.filter(|logs| !is_ordered(logs)) {
            self.find_retries(logs).await;
        }
        let oldest = self.unfinished.iter().take(RETRY_LOGS_MAX);
        self.memory.unfinished_from = oldest.map(|(index, offset)| (*index, *offset)).collect();
    }

    /// Without an order, a retry log does not know the keys of its messages, so their copies are read.
    async fn find_retries(&mut self, logs: &RetryLogs) {
        if !self.has_time() {
            return;
        }
        let query = self.query;
        let asked = query.partitions.iter().take(RETRY_LOGS_MAX);
        let requests = Vec::from_iter(asked.map(|id| {
            let below = *self.unfinished.get(&id.partition).unwrap_or(&AFTER_ALL);
            (logs.of(id.partition), FindCopies { below, key: None })
        }));
        let results = self.service.share_groups().call_each(requests).await;
        for (id, found) in query.partitions.iter().zip(results) {
            let partition = id.partition;
            let mut last_read = None;
            for offset in found.into_iter().flat_map(|found| found.copies) {
                let copy = self
                    .read_copy(logs.of(partition), offset, &mut last_read)
                    .await;
                if let Some(copy) = copy.filter(|copy| selects(query, partition, copy)) {
                    let offset = copy.offset;
                    self.note_unfinished(SourcePosition { partition, offset });
                    break;
                }
            }
        }
    }

    pub(super) fn note_unfinished(&mut self, SourcePosition { partition, offset }: SourcePosition) {
        let oldest = self.unfinished.entry(partition).or_insert(offset);
        *oldest = offset.min(*oldest);
    }
}

fn is_ordered(logs: &RetryLogs) -> bool {
    matches!(
        logs.policy.contract,
        Contract::PauseKey | Contract::PausePartition
    )
}
