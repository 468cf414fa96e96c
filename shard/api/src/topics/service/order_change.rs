//! Refuses a change of a topic's or a group's `corelog.order`, or of `corelog.after_last_attempt`, that a share group could not apply
//! at once, or that would leave it with dead letters that it can no longer redrive.
//!
//! The groups keep running, so an obstacle can arise between the check and the change. The partition then reports the stall
//! `order_change` until the obstacle is gone.

use std::time::Duration;

use corelog_engine::controller::TopicChange;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::{GroupConfig, GroupConfigChange, Image, Setting, TopicSettings};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{
    Contract, DeadLetter, DescribeShare, GroupOrder, ShareStatus, SubscriptionKind,
};
use corelog_engine::time::Monotonic;
use corelog_net::text::counted;
use corelog_runtime::timeout;
use corelog_tuning::quantity::Unit;

use super::Topics;
use crate::dead_letters::service::waiting::{Count, ask_as_broker};
use crate::mesh::ToSupport;
use crate::service::routing::{IN_FLIGHT_REQUESTS_MAX, fan_out};
use crate::service::{Routing, Service};

/// A group whose retry logs do not respond within this time is unavailable. An election takes less.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the dead letters of all groups are read, in milliseconds.
const COUNT_MS_MAX: u64 = 10_000;

/// The settings that decide what waits for a failed message.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Ordering {
    /// `None` if the group is unordered.
    order: Option<Contract>,
    pauses: bool,
}

impl Ordering {
    fn of(order: GroupOrder) -> Self {
        Self {
            order: Some(order.contract).filter(|contract| contract.is_ordered()),
            pauses: order.pauses_after_last_attempt,
        }
    }

    /// Whether a redrive is refused unless the dead letter has paused its key, because later messages may have passed it.
    fn strands(self, dead_letter: &DeadLetter) -> bool {
        self.pauses && (self.order != Some(Contract::PauseKey) || dead_letter.message.key.is_some())
    }
}

/// What stands in the way of a change in one group.
enum Obstacle {
    /// State that belongs to the keys of the current order, and cannot be converted.
    KeyState {
        paused: u64,
        held: u64,
        lane_bytes: u64,
    },
    DeadLetters(Count),
    Unavailable(Rejection),
}

/// A subscription whose ordering a change would make stricter or different.
struct Reordered {
    retry_topic: TopicId,
    tenant: String,
    topic: String,
    group: String,
    kind: SubscriptionKind,
    secret: (u64, u64),
    old: Ordering,
    new: Ordering,
}

impl Reordered {
    /// Compares a subscription with what it would be under the given new settings. Returns `None` if nothing needs a check.
    fn find(
        image: &Image,
        retry_topic: TopicId,
        topic_settings: Option<&TopicSettings>,
        group_config: Option<&GroupConfig>,
    ) -> Option<Self> {
        let (subscription, source, config) = image.subscription_settings(retry_topic)?;
        let old = Ordering::of(subscription.order(&source.settings, config));
        let new = Ordering::of(subscription.order(
            topic_settings.unwrap_or(&source.settings),
            group_config.unwrap_or(config),
        ));
        let is_changed = old.order != new.order || (new.pauses && !old.pauses);
        (is_changed && subscription.kind != SubscriptionKind::Consumer).then(|| Self {
            retry_topic,
            tenant: source.tenant.clone(),
            topic: source.name.clone(),
            group: subscription.group.clone(),
            kind: subscription.kind,
            secret: subscription.secret,
            old,
            new,
        })
    }

    fn setting(&self) -> &'static str {
        if self.old.order == self.new.order {
            Setting::AfterLastAttempt.name()
        } else {
            Setting::Order.name()
        }
    }
}

impl Topics<'_> {
    /// Checks an authorized change of a topic against the state of its share groups.
    pub(crate) async fn check_topic_order(
        self,
        change: &TopicChange,
    ) -> Result<(), DetailedRejection> {
        let names = [Setting::Order.name(), Setting::AfterLastAttempt.name()];
        if !(change.settings.iter()).any(|(name, _)| names.contains(&name.as_str())) {
            return Ok(());
        }
        let service = &self.service.with_routing(Routing::Cluster);
        // Another broker may have just subscribed a group.
        service.refresh_metadata().await?;
        if (service.shard).image(|image| image.retry_topics_on(change.topic).next().is_none()) {
            return Ok(());
        }
        let preview = TopicChange {
            validate_only: true,
            ..change.clone()
        };
        let message = |reply| ToSupport::AlterTopic(preview, reply);
        let settings = service.shard.call_support(message).await?.settings;
        let reordered = service.shard.image(|image| {
            let retry_topics = image.retry_topics_on(change.topic);
            retry_topics
                .filter_map(|retry| Reordered::find(image, retry.id, Some(&settings), None))
                .collect()
        });
        let subject = |reordered: &Reordered| format!("topic {}", reordered.topic);
        check_each(service, reordered, subject).await
    }

    /// Checks an authorized change of a group's settings against its state. The metadata must be fresh.
    pub(crate) async fn check_group_order(
        self,
        change: &GroupConfigChange,
    ) -> Result<(), DetailedRejection> {
        if !(change.values.iter()).any(|(name, _)| name == Setting::Order.name()) {
            return Ok(());
        }
        let service = &self.service.with_routing(Routing::Cluster);
        let reordered = service.shard.image(|image| {
            let config = image.changed_group_config(change)?;
            let retry_topics = image.retry_topics_of(service.viewed_tenant(), &change.group);
            let found = retry_topics
                .filter_map(|retry| Reordered::find(image, retry.id, None, Some(&config)));
            Ok::<_, DetailedRejection>(found.collect())
        })?;
        let subject = |reordered: &Reordered| format!("group {:.256}", reordered.group);
        check_each(service, reordered, subject).await
    }
}

/// Fails for the first subscription that has an obstacle. `subject` names the topic or group whose settings change.
async fn check_each(
    service: &Service,
    subscriptions: Vec<Reordered>,
    subject: fn(&Reordered) -> String,
) -> Result<(), DetailedRejection> {
    let count_until = service.shard.now().monotonic.plus_ms(COUNT_MS_MAX);
    for reordered in &subscriptions {
        let Err(obstacle) = reordered.check(service, count_until).await else {
            continue;
        };
        let group = service.visible_group("share group", &reordered.tenant, &reordered.group);
        let (rejection, reason) = obstacle.explain(&group);
        let detail = format!(
            "cannot change {} of {}, because {reason}",
            reordered.setting(),
            subject(reordered)
        );
        return Err(DetailedRejection::new(rejection, detail));
    }
    Ok(())
}

impl Reordered {
    async fn check(&self, service: &Service, count_until: Monotonic) -> Result<(), Obstacle> {
        let Self {
            retry_topic,
            old,
            new,
            ..
        } = *self;
        let logs = service.topics().partition_ids(retry_topic);
        let describe = |log| ask_as_broker(service, log, DescribeShare);
        let responses = timeout(
            STATUS_TIMEOUT,
            fan_out(IN_FLIGHT_REQUESTS_MAX, logs, describe),
        )
        .await;
        let responses = responses.ok_or(Obstacle::Unavailable(Rejection::RequestTimedOut))?;
        let statuses: Result<Vec<_>, _> = responses.into_iter().collect();
        let statuses = statuses.map_err(Obstacle::Unavailable)?;
        let sum = |value: fn(&ShareStatus) -> u64| {
            statuses.iter().map(value).fold(0, u64::saturating_add)
        };

        if old.order != new.order {
            let paused = sum(|status| status.paused_keys);
            let held = sum(|status| status.held_keys);
            let lane_bytes = old.order.map_or(0, |_| sum(|status| status.lane_bytes));
            if paused > 0 || held > 0 || lane_bytes > 0 {
                return Err(Obstacle::KeyState {
                    paused,
                    held,
                    lane_bytes,
                });
            }
        }

        // A shadow group accepts a redrive under any order.
        let unredriven = sum(|status| status.totals.unredriven());
        if !new.pauses || unredriven == 0 || self.kind == SubscriptionKind::Shadow {
            return Ok(());
        }
        // That total includes dead letters that were skipped or deleted, for which there would be no remedy.
        let is_stranded = |dead_letter: &DeadLetter| new.strands(dead_letter);
        let dead_letters = service.dead_letters();
        let counted =
            dead_letters.count_waiting(retry_topic, None, self.secret, &is_stranded, count_until);
        let pending = sum(|status| status.dead_letters_pending);
        Err(Obstacle::DeadLetters(
            match counted.await.map_err(Obstacle::Unavailable)? {
                // A pending dead letter may have been stored and counted since.
                Count::Exactly(count) | Count::AtLeast(count) if pending > 0 => {
                    Count::AtLeast(count.max(pending))
                }
                Count::Exactly(0) => return Ok(()),
                count => count,
            },
        ))
    }
}

impl Obstacle {
    /// The error, and the reason with its remedy.
    fn explain(self, group: &str) -> (Rejection, String) {
        const RESOLVE: &str =
            "redrive them with `corelog dlq redrive` or give them up with `corelog dlq discard`";
        let reason = match self {
            Self::KeyState {
                paused,
                held,
                lane_bytes,
            } => {
                let lanes = Unit::Bytes.format(lane_bytes as f64);
                let parts = [
                    (paused, counted(paused, "paused key")),
                    (held, counted(held, "held key")),
                    (
                        lane_bytes,
                        format!("{lanes} of messages that wait for their key"),
                    ),
                ];
                let present = parts.into_iter().filter(|(count, _)| *count > 0);
                format!(
                    "{group} has {}, which cannot be converted to another order; redrive or skip what `corelog group paused` lists, \
                     let the workers finish the messages behind it, and retry",
                    Vec::from_iter(present.map(|(_, part)| part)).join(" and ")
                )
            }
            Self::DeadLetters(Count::AtLeast(0)) => format!(
                "{group} may have dead letters that could no longer be redriven, and its dead-letter topic is too large to check; \
                 {RESOLVE}, shorten that topic with `corelog topic delete-records`, and retry"
            ),
            Self::DeadLetters(count) => {
                let count = match count {
                    Count::Exactly(count) => counted(count, "dead letter"),
                    Count::AtLeast(count) => format!("at least {}", counted(count, "dead letter")),
                };
                format!(
                    "{group} has {count} that could no longer be redriven; first {RESOLVE}, or use corelog.after_last_attempt=continue"
                )
            }
            Self::Unavailable(cause) => {
                // The text of the cause is written for a publish, and would mislead the client.
                tracing::warn!(%cause, "failed to check a share group before a change of the order");
                let reason = format!(
                    "the state of {group} is unavailable; check `corelog cluster health`, and retry"
                );
                return (Rejection::CoordinatorUnavailable, reason);
            }
        };
        (Rejection::InvalidConfig, reason)
    }
}
