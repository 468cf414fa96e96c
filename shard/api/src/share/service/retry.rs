//! Makes the waiting retries of a group due at once.

use std::time::Duration;

use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{Contract, Inspect, InspectedMessage, RetryNow, Stage, secret_hash};
use corelog_engine::tenant::{GroupAccess, TopicAccess};
use corelog_runtime::sleep;
use corelog_runtime::tenants::retain_yielding;

use super::ShareGroups;
use super::subscriptions::RetryLog;
use crate::service::routing::RETRY_TIMEOUT_MS;

/// The pause before a retry log is asked again that has too many uncommitted writes.
const CONGESTION_DELAY: Duration = Duration::from_millis(20);

/// Each request has a copy of the key, so fewer are sent at a time if it is long.
const IN_FLIGHT_KEY_BYTES_MAX: usize = 4 << 20;

fn invalid(detail: impl Into<String>) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidRequest, detail.into())
}

impl ShareGroups<'_> {
    /// Makes the retries due that are in all of `topic`, `partition` and `key`, as far as those are given. Returns their number.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`] if `key` cannot be retried. If a partition is unavailable,
    /// the retries of the others are still due.
    pub async fn retry_now(
        self,
        group: &str,
        topic: Option<&str>,
        partition: Option<u32>,
        key: Option<&[u8]>,
    ) -> Result<u64, DetailedRejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        let mut logs = self.selected_logs(group, topic, partition).await?;
        if key.is_some() {
            let is_ordered = |log: &RetryLog| {
                let order = self.service.subscriptions().order(log.log.topic);
                match order.map(|order| order.contract) {
                    Some(Contract::PauseKey) => true,
                    Some(Contract::PausePartition) => partition.is_some(),
                    Some(Contract::DeadLetter | Contract::ConvergeByVersion) | None => false,
                }
            };
            retain_yielding(&mut logs, is_ordered).await;
            if logs.is_empty() {
                return Err(invalid(
                    "nothing was retried, because the retries of a key can be found only under corelog.order=key, which the group has in none of the selected topics that the user may read; omit the key to retry the whole topic, or one partition",
                ));
            }
        }
        let mut resource = format!("group {}/{group}", self.service.principal().tenant);
        if topic.is_some() {
            resource += &format!(" topic {}", self.service.audit_name(logs[0].source.topic));
        }
        let mut entry = self.service.begin_audit("retry_messages", resource);
        let (mut count, mut error) = (0, None);
        let logs_max = IN_FLIGHT_KEY_BYTES_MAX / key.map_or(0, <[u8]>::len).max(1);
        for logs in logs.chunks(logs_max.max(1)) {
            let (more, rejection) = self.retry_in(logs, key).await;
            count += more;
            error = error.or(rejection);
        }
        entry.resource += &format!(" count {count}");
        entry.finish(error);
        match (error, key) {
            (Some(rejection), _) => {
                let detail = format!(
                    "{count} retries were made due, but a partition failed, so repeat the request: {}",
                    rejection.text()
                );
                Err(DetailedRejection::new(rejection, detail))
            }
            (None, Some(key)) if count == 0 => self.require_unblocked(&logs, key).await.map(|()| 0),
            (None, _) => Ok(count),
        }
    }

    /// The retry logs of a request, of which there is at least one.
    async fn selected_logs(
        self,
        group: &str,
        topic: Option<&str>,
        partition: Option<u32>,
    ) -> Result<Vec<RetryLog>, DetailedRejection> {
        let Some(name) = topic else {
            return match partition {
                Some(_) => Err(invalid("a partition needs a topic")),
                None => self.readable_logs(group).await,
            };
        };
        let topics = self.service.topics();
        let source = topics.read_for(TopicAccess::Read, name, |topic| topic.id)?;
        let only = partition.map(|index| self.service.partitions().require(name, index));
        let only = only.transpose()?;
        let mut logs = self.readable_logs(group).await?;
        logs.retain(|log| log.source.topic == source && only.is_none_or(|id| id == log.source));
        if logs.is_empty() {
            let detail = format!(
                "group {group} has never fetched from topic {name}; start one of its workers first"
            );
            return Err(DetailedRejection::new(Rejection::GroupIdNotFound, detail));
        }
        Ok(logs)
    }

    /// Returns the number of retries, and the first error.
    async fn retry_in(self, logs: &[RetryLog], key: Option<&[u8]>) -> (u64, Option<Rejection>) {
        let now = || self.service.shard.now().monotonic;
        let mut positions = Vec::from_iter(logs.iter().map(|log| (log.log, Offset::ZERO)));
        let mut deadline = now().plus_ms(RETRY_TIMEOUT_MS);
        let (mut count, mut error) = (0_u64, None);
        while !positions.is_empty() {
            let request = |&(log, from): &(PartitionId, Offset)| {
                (log, RetryNow(key.map(|key| key.to_vec().into()), from))
            };
            let results = self.call_each(positions.iter().map(request)).await;
            let mut is_congested = false;
            for ((log, from), result) in std::mem::take(&mut positions).into_iter().zip(results) {
                match result {
                    Ok((more, next)) => {
                        count = count.saturating_add(more);
                        deadline = now().plus_ms(RETRY_TIMEOUT_MS);
                        positions.extend(next.map(|next| (log, next)));
                    }
                    Err(Rejection::Overloaded) if now() < deadline => {
                        is_congested = true;
                        positions.push((log, from));
                    }
                    Err(rejection) => error = error.or(Some(rejection)),
                }
            }
            if is_congested {
                sleep(CONGESTION_DELAY).await;
            }
        }
        (count, error)
    }

    /// Fails with the remedy if `key` waits for something that is not a retry.
    async fn require_unblocked(
        self,
        logs: &[RetryLog],
        key: &[u8],
    ) -> Result<(), DetailedRejection> {
        // Whatever blocks the key also blocks a message after all others.
        let inspection = |log: &RetryLog| {
            let shard = &self.service.shard;
            let secret = shard.image(|image| Some(image.subscription(log.log.topic)?.secret))?;
            let message = InspectedMessage {
                offset: Offset(i64::MAX.cast_unsigned()),
                key: Some(secret_hash(key, secret)),
            };
            Some((log.log, Inspect(vec![message])))
        };
        for result in self.call_each(logs.iter().filter_map(inspection)).await {
            let Some(blocker) = result?.pop().and_then(|inspection| inspection.blocker) else {
                continue;
            };
            let (cause, remedy) = match blocker.stage {
                Some(Stage::Paused) => (
                    "is paused by a dead letter",
                    "deliver it again with `corelog dlq redrive`, or give it up with `corelog group skip`",
                ),
                Some(Stage::Expired) => (
                    "is paused by lost messages",
                    "continue without them with `corelog group skip`",
                ),
                Some(Stage::Delayed(_)) => (
                    "waits for a message that its producer has delayed",
                    "wait for its delivery time, or cancel it with `corelog group skip --offset`",
                ),
                // A worker holds the message, it is about to be delivered, or the key waits for another of the partitions.
                _ => continue,
            };
            return Err(invalid(format!(
                "nothing was retried, because the key {cause} at offset {} of partition {}; {remedy}",
                blocker.position.offset, blocker.position.partition
            )));
        }
        Ok(())
    }
}
