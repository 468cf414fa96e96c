//! Refuses a change of `corelog.order` or `corelog.after_last_attempt` that a share group could not apply at once, or that would
//! leave it with dead letters that it can no longer redrive.
//!
//! The groups keep running, so an obstacle can arise between the check and the change. The partition then reports the stall
//! `order_change` until the obstacle is gone.

use std::time::Duration;

use corelog_engine::controller::TopicChange;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::{Setting, TopicSettings};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{
    Contract, DeadLetter, DescribeShare, ShareStatus, Subscription, SubscriptionKind,
};
use corelog_engine::tenant::{Action, GroupAccess};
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
    /// `None` if the topic is unordered.
    order: Option<Contract>,
    pauses: bool,
}

impl Ordering {
    fn of(settings: &TopicSettings) -> Self {
        Self {
            order: Some(settings.contract()).filter(|contract| contract.is_ordered()),
            pauses: settings.pauses_after_last_attempt(),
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

impl Topics<'_> {
    /// Checks an authorized change against the state of the topic's share groups.
    pub(super) async fn check_order_change(
        self,
        change: &TopicChange,
    ) -> Result<(), DetailedRejection> {
        let names = [Setting::Order.name(), Setting::AfterLastAttempt.name()];
        let mut listed = change.settings.iter();
        if !change.replaces_settings && !listed.any(|(name, _)| names.contains(&name.as_str())) {
            return Ok(());
        }
        let service = &self.service.with_routing(Routing::Cluster);
        // Another broker may have just subscribed a group.
        service.refresh_metadata().await?;
        let found = service.shard.image(|image| {
            let topic = image.topic(change.topic)?;
            let retry_topics = image.retry_topics_on(topic.id);
            let subscriptions = retry_topics
                .filter_map(|retry| Some((retry.id, image.subscription(retry.id)?.clone())))
                .filter(|(_, subscription)| subscription.kind != SubscriptionKind::Consumer);
            let names = (topic.tenant.clone(), topic.name.clone());
            Some((
                names,
                Ordering::of(&topic.settings),
                Vec::from_iter(subscriptions),
            ))
        });
        let ((tenant, topic), old, subscriptions) = found.ok_or(Rejection::UnknownTopicId)?;
        if subscriptions.is_empty() {
            return Ok(());
        }
        let preview = TopicChange {
            validate_only: true,
            ..change.clone()
        };
        let message = |reply| ToSupport::AlterTopic(preview, reply);
        let new = Ordering::of(&service.shard.call_support(message).await?.settings);
        let setting = if old.order != new.order {
            Setting::Order
        } else if new.pauses && !old.pauses {
            Setting::AfterLastAttempt
        } else {
            return Ok(());
        };
        let check = Check {
            service,
            old,
            new,
            count_until: service.shard.now().monotonic.plus_ms(COUNT_MS_MAX),
        };
        for (retry_topic, subscription) in &subscriptions {
            let Err(obstacle) = check.group(*retry_topic, subscription).await else {
                continue;
            };
            let name = &subscription.group;
            let is_visible = service.sees_all_tenants()
                || (tenant == service.principal().tenant
                    && service.permits(Action::Group(GroupAccess::Describe, name)));
            let group = if is_visible {
                format!("share group {name:.256}")
            } else {
                String::from("a share group that you may not describe")
            };
            let (rejection, reason) = obstacle.explain(&group);
            let detail = format!(
                "cannot change {} of topic {topic}, because {reason}",
                setting.name()
            );
            return Err(DetailedRejection::new(rejection, detail));
        }
        Ok(())
    }
}

struct Check<'a> {
    service: &'a Service,
    old: Ordering,
    new: Ordering,
    count_until: Monotonic,
}

impl Check<'_> {
    async fn group(
        &self,
        retry_topic: TopicId,
        subscription: &Subscription,
    ) -> Result<(), Obstacle> {
        let Self {
            service, old, new, ..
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
        if !new.pauses || unredriven == 0 || subscription.kind == SubscriptionKind::Shadow {
            return Ok(());
        }
        // That total includes dead letters that were skipped or deleted, for which there would be no remedy.
        let is_stranded = |dead_letter: &DeadLetter| new.strands(dead_letter);
        let dead_letters = service.dead_letters();
        let counted = dead_letters.count_waiting(
            retry_topic,
            subscription.secret,
            &is_stranded,
            self.count_until,
        );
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
                let reason = format!(
                    "the state of {group} is unavailable ({cause}); check `corelog cluster health`, and retry"
                );
                return (Rejection::CoordinatorUnavailable, reason);
            }
        };
        (Rejection::InvalidConfig, reason)
    }
}
