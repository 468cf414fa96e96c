//! The consequences of a group's settings.

use std::collections::BTreeSet;

use corelog_api::changes::ConsequenceKind::Unprotect;
use corelog_engine::metadata::GroupSetting;
use corelog_net::http::Problem;
use corelog_net::http::changes::{Report, Scope};
use corelog_net::text::counted;

use super::effects::{Effect, of_group_setting};
use super::service::GroupPlan;
use super::{delivery, messages};
use crate::groups::http::backlog::Backlog;
use crate::http::context::RequestContext;

pub(super) async fn of_settings(
    context: &RequestContext,
    group: &str,
    values: Vec<(String, Option<String>)>,
) -> Result<Report, Problem> {
    let service = &context.service;
    let GroupPlan {
        old,
        new,
        deliveries,
    } = service
        .previews()
        .plan_group_settings(group, values)
        .await?;
    let differs = |setting: &GroupSetting| {
        old.values().get(setting.name()) != new.values().get(setting.name())
    };
    let changed = GroupSetting::ALL.iter().copied().filter(differs);
    let mut report = Report::default();
    for effect in BTreeSet::from_iter(changed.map(of_group_setting)) {
        match effect {
            Effect::Retention if old.retention_wait() && !new.retention_wait() => {
                add_released(context, group, &mut report).await;
            }
            Effect::Delivery => {
                delivery::add_weakened(context, service, &deliveries, &mut report).await;
            }
            _ => {}
        }
    }
    Ok(report)
}

/// Adds the messages and the dead letters that retention keeps for the group.
async fn add_released(context: &RequestContext, group: &str, report: &mut Report) {
    let service = &context.service;
    let subject = format!("retention no longer waits for group {group:.80}");
    let whole = Scope {
        topic: None,
        group: Some(group),
    };
    let Some(backlog) = Backlog::if_known(context, service, group, None).await else {
        let text = format!(
            "{subject}, whose unfinished messages cannot be counted, because it is unavailable or you may not describe it"
        );
        report.add(Unprotect, whole, None, text);
        return;
    };
    for (id, unprocessed) in backlog.by_topic() {
        let waiting = service.catalog(|catalog| {
            let topic = catalog.unaudited().topic(id).ok()?;
            let retention_ms = topic.settings.retention().ms?;
            let waits = service.lag().retention_waits(topic, group);
            waits.then(|| (topic.name.clone(), retention_ms))
        });
        let Some((topic, retention_ms)) = waiting.filter(|_| unprocessed > 0) else {
            continue;
        };
        let mut text = format!(
            "{subject}, which has not processed up to {} of topic {topic}",
            counted(unprocessed, "message")
        );
        let partitions = backlog.partitions_of(id);
        let expired = messages::count_expired(context, group, &partitions, retention_ms).await;
        match expired.unwrap_or(unprocessed).min(unprocessed) {
            0 => {}
            expired => {
                text += &format!(
                    "; up to {expired} of them are older than retention.ms, and are permanently deleted at once"
                );
            }
        }
        let scope = Scope {
            topic: Some(&topic),
            ..whole
        };
        report.add(Unprotect, scope, Some(unprocessed), text);
    }
    for (topic, work) in service.lag().work(group, &backlog.logs).await {
        if work.dead_letters > 0 {
            let text = format!(
                "{subject}, whose {} from topic {topic} can then be deleted before a redrive",
                counted(work.dead_letters, "dead letter")
            );
            let scope = Scope {
                topic: Some(&topic),
                ..whole
            };
            report.add(Unprotect, scope, Some(work.dead_letters), text);
        }
    }
}
