//! Refuses the deletion of a topic that has dead letters which a group could still redrive.

use std::time::Duration;

use corelog_engine::ids::TopicId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::TopicAccess;
use corelog_net::text::counted;
use corelog_runtime::timeout;

use super::DeadLetters;
use super::waiting::Count;
use crate::service::Routing;

/// How long the dead letters of all groups are read.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);

impl DeadLetters<'_> {
    /// Checks that the principal can delete a topic now.
    pub async fn check_topic_deletion(self, topic: TopicId) -> Result<(), DetailedRejection> {
        self.service.authorize_topic(TopicAccess::Delete, topic)?;
        let service = &self.service.with_routing(Routing::Cluster);
        let found = service.shard.image(|image| {
            let deleted = image.topic(topic)?;
            let writers = image
                .retry_topics_in(&deleted.tenant)
                .filter(|retry_topic| image.dead_letter_topics(retry_topic).contains(&topic))
                .filter_map(|retry_topic| {
                    let subscription = retry_topic.subscription.as_ref()?;
                    Some((
                        retry_topic.id,
                        subscription.group.clone(),
                        subscription.secret,
                    ))
                });
            Some((
                deleted.tenant.clone(),
                deleted.name.clone(),
                Vec::from_iter(writers),
            ))
        });
        // The deletion itself reports an unknown topic.
        let (tenant, name, writers) = found.unwrap_or_default();
        let deadline = service
            .shard
            .now()
            .monotonic
            .plus_ms(COUNT_TIMEOUT.as_millis() as u64);
        for (retry_topic, group, secret) in writers {
            const REMEDY: &str = "redrive them with `corelog dlq redrive`, give them up with `corelog dlq discard`, \
                or delete the group or its source topic first";
            let group = service.visible_group("group", &tenant, &group);
            let dead_letters = service.dead_letters();
            let count =
                dead_letters.count_waiting(retry_topic, Some(topic), secret, &|_| true, deadline);
            let (rejection, reason) = match timeout(2 * COUNT_TIMEOUT, count).await {
                Some(Ok(Count::Exactly(0))) => continue,
                Some(Ok(Count::Exactly(count))) => {
                    let count = counted(count, "dead letter");
                    (
                        Rejection::TopicHasDeadLetters,
                        format!("it has {count} of {group} to redrive; {REMEDY}"),
                    )
                }
                Some(Ok(Count::AtLeast(0))) => (
                    Rejection::TopicHasDeadLetters,
                    format!(
                        "it is too large to check for dead letters of {group}; empty it with `corelog topic delete-records`, and retry"
                    ),
                ),
                Some(Ok(Count::AtLeast(count))) => {
                    let count = counted(count, "dead letter");
                    (
                        Rejection::TopicHasDeadLetters,
                        format!("it has at least {count} of {group} to redrive; {REMEDY}"),
                    )
                }
                Some(Err(_)) | None => (
                    Rejection::CoordinatorUnavailable,
                    format!(
                        "it may have dead letters of {group}, which cannot be read now; check `corelog cluster health`, or delete the group first"
                    ),
                ),
            };
            let detail = format!("cannot delete topic {name}, because {reason}");
            return Err(DetailedRejection::new(rejection, detail));
        }
        Ok(())
    }
}
