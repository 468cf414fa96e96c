//! The consequences of a topic's deletion, purge, growth and settings.

use std::collections::BTreeSet;

use corelog_api::changes::ConsequenceKind::{Delete, Reorder, Skip, Unprotect};
use corelog_api::topics::{ChangeTopicRequest, DeletionPreview, UnprocessedMessages};
use corelog_engine::controller::TopicPlan;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::{MetadataRecord, Partitioner, Setting, TopicSettings};
use corelog_engine::tenant::TopicAccess;
use corelog_net::http::Problem;
use corelog_net::http::changes::{Report, Scope};
use corelog_net::text::counted;

use super::delivery;
use super::effects::{Effect, of_topic_setting};
use super::messages::{self, Extent, GROUPS_MAX, Subject, Wait};
use super::service::Delivery;
use crate::groups::http::backlog::Backlog;
use crate::http::context::RequestContext;
use crate::service::Service;

/// Counts the deletion of a topic, or of its oldest messages.
pub(super) async fn of_deletion(
    context: &RequestContext,
    name: &str,
    extent: Extent,
) -> Result<Report, Problem> {
    let topic = Subject::find(&context.service, TopicAccess::Delete, name)?;
    if matches!(extent, Extent::Topic) {
        let dead_letters = context.service.dead_letters();
        dead_letters.check_topic_deletion(topic.id).await?;
    }
    let mut report = Report::default();
    let deleted = messages::count(context, &topic, &extent).await?;
    add_deleted(&topic, deleted, &mut report);
    report.confine_to(topic.tag);
    Ok(report)
}

fn add_deleted(topic: &Subject, deleted: DeletionPreview, report: &mut Report) {
    if let Some(text) = deleted.warning {
        let count = (deleted.unavailable_partitions == 0).then_some(deleted.messages);
        report.add(Delete, topic.scope_of(None), count, text);
    }
}

/// Counts a change of settings or partitions.
pub(super) async fn of_change(
    context: &RequestContext,
    name: &str,
    request: ChangeTopicRequest,
) -> Result<Report, Problem> {
    let service = &context.service;
    let grows = request.partitions.is_some() || !request.move_slots.is_empty();
    let access = if grows {
        TopicAccess::Alter
    } else {
        TopicAccess::AlterConfigs
    };
    let topic = Subject::find(service, access, name)?;
    let plan = topic.plan(service, request).await?;
    let owner = service.viewing(Some(&topic.tenant))?;
    let deliveries = (owner.previews()).deliveries_of_topic(access, topic.id, &plan.settings)?;
    let mut change = TopicPreview {
        context,
        owner: &owner,
        topic: &topic,
        new: &plan.settings,
        backlogs: None,
        report: Report::default(),
    };
    for effect in effects(&topic.settings, &plan) {
        match effect {
            Effect::Retention => change.retention().await?,
            Effect::Compaction => change.compaction().await,
            Effect::Delivery => {
                delivery::add_weakened(context, &owner, &deliveries, &mut change.report).await;
            }
            Effect::Mirror => change.mirror(),
            Effect::None | Effect::Limit => {}
        }
    }
    if grows {
        change.growth(&plan, &deliveries).await;
    }
    let mut report = change.report;
    // A conditional change fails if it is repeated after a lost response, so a harmless one stays unconditional.
    if !report.is_harmless() {
        report.confine_to(topic.tag);
    }
    Ok(report)
}

/// The effects of the settings that would be stored differently.
fn effects(old: &TopicSettings, plan: &TopicPlan) -> BTreeSet<Effect> {
    let [old, new] = [old, &plan.settings].map(|settings| settings.describe(plan.partitioner));
    let changed = old.iter().zip(&new).filter(|(old, new)| old != new);
    changed
        .filter_map(|(old, _)| Setting::named(old.name))
        .map(of_topic_setting)
        .collect()
}

/// The groups that have not processed all messages of a topic.
#[derive(Clone)]
struct Backlogs {
    groups: Vec<UnprocessedMessages>,
    /// Whether there can be no others.
    is_complete: bool,
}

struct TopicPreview<'a> {
    context: &'a RequestContext,
    /// The caller's service, viewing the tenant of the topic.
    owner: &'a Service,
    topic: &'a Subject,
    new: &'a TopicSettings,
    /// `None` until they are needed.
    backlogs: Option<Backlogs>,
    report: Report,
}

impl TopicPreview<'_> {
    async fn backlogs(&mut self) -> Backlogs {
        if let Some(backlogs) = &self.backlogs {
            return backlogs.clone();
        }
        let (readers, mut is_complete) = messages::readers(self.owner, &self.topic.name).await;
        let mut groups = Vec::new();
        for group in readers {
            let backlog = Backlog::if_known(self.context, self.owner, &group, Some(self.topic.id));
            match backlog.await.as_ref().map(Backlog::messages) {
                Some(0) => {}
                Some(messages) => groups.push(UnprocessedMessages { group, messages }),
                None => is_complete = false,
            }
        }
        groups.sort_by_key(|behind| std::cmp::Reverse(behind.messages));
        let backlogs = Backlogs {
            groups,
            is_complete,
        };
        self.backlogs.insert(backlogs).clone()
    }

    /// Adds the backlog of each group, of which `fate` says what can then happen to it.
    async fn add_unprotected(&mut self, fate: &str) {
        let backlogs = self.backlogs().await;
        let name = &self.topic.given_name;
        for UnprocessedMessages { group, messages } in &backlogs.groups {
            let text = format!(
                "group {group:.80} has not processed up to {} of topic {name}, {fate}",
                counted(messages, "message")
            );
            let scope = self.topic.scope_of(Some(group));
            self.report.add(Unprotect, scope, Some(*messages), text);
        }
        if !backlogs.is_complete && messages::may_have_messages(self.context, self.topic).await {
            let text = format!(
                "groups that could not be checked may not have processed messages of topic {name}, {fate}"
            );
            self.report
                .add(Unprotect, self.topic.scope_of(None), None, text);
        }
    }

    async fn retention(&mut self) -> Result<(), Problem> {
        let (topic, lag) = (self.topic, self.owner.lag());
        let Some(extent) = Extent::of_settings(&topic.settings, self.new, lag) else {
            return Ok(());
        };
        let deleted = messages::count(self.context, topic, &extent).await?;
        let has_counted_dead_letters = !deleted.unredriven.is_empty();
        add_deleted(topic, deleted, &mut self.report);
        let Extent::Beyond {
            age_ms,
            bytes,
            wait,
            ..
        } = extent
        else {
            return Ok(());
        };
        let name = &topic.given_name;
        let fate = match wait {
            Wait::Ends => {
                self.report.note(format!(
                    "with this change, the retention of {name} no longer waits for the messages that groups have not finished; \
                     to keep waiting, also set corelog.retention.wait=true"
                ));
                Some("for which retention no longer waits")
            }
            Wait::Continues => bytes.map(|_| "for which retention.bytes does not wait"),
            Wait::None => None,
        };
        if wait == Wait::Continues && age_ms.is_some() {
            self.report.note(format!(
                "the retention of {name} still waits for the messages that groups have not finished; if retention.ms is a promise \
                 to delete, also set corelog.retention.wait=false"
            ));
        }
        if let Some(fate) = fate {
            self.add_unprotected(fate).await;
            if !has_counted_dead_letters {
                self.add_unprotected_dead_letters(fate).await;
            }
        }
        // The broker knows a delay only once a group has read the message, so any stored message may have one.
        if age_ms.is_some()
            && wait != Wait::Continues
            && messages::may_have_messages(self.context, topic).await
        {
            self.report.note(format!(
                "retention.ms also applies to the stored messages of {name}; one with a longer delay can be deleted before its \
                 delivery (docs/semantics.md#delays-and-retention)"
            ));
            // They were unprotected before, so only their time is shorter.
            if wait == Wait::None {
                for UnprocessedMessages { group, messages } in self.backlogs().await.groups {
                    self.report.note(format!(
                        "group {group:.80} has not processed up to {} of {name}, which can now be deleted sooner",
                        counted(messages, "message")
                    ));
                }
            }
        }
        Ok(())
    }

    async fn add_unprotected_dead_letters(&mut self, fate: &str) {
        let topic = self.topic;
        let (counts, _) = self
            .owner
            .lag()
            .unredriven_in(&topic.name, GROUPS_MAX)
            .await;
        let counts = Vec::from_iter(counts.into_iter().filter(|(_, count)| *count > 0));
        if counts.is_empty() || !messages::may_have_messages(self.context, topic).await {
            return;
        }
        for (group, count) in counts {
            let text = format!(
                "group {group:.80} has not redriven up to {} in topic {}, {fate}",
                counted(count, "dead letter"),
                topic.given_name
            );
            let scope = topic.scope_of(Some(&group));
            self.report.add(Unprotect, scope, Some(count), text);
        }
    }

    async fn compaction(&mut self) {
        let (old, new) = (&self.topic.settings, self.new);
        let is_sooner = new.delete_retention_ms() < old.delete_retention_ms()
            || new.min_compaction_lag_ms() < old.min_compaction_lag_ms();
        if old.is_compacted() && new.is_compacted() && is_sooner {
            self.add_unprotected("of which compaction removes tombstones or replaced ones sooner")
                .await;
        }
    }

    fn mirror(&mut self) {
        // A source of all zeros only makes the topic read-only.
        let source = self.topic.settings.mirror_source();
        if source.is_some_and(|source| source != TopicId::ZERO) {
            let text = format!(
                "topic {} no longer receives the records of its source that were not copied yet; `corelog mirror switchover` waits for them",
                self.topic.given_name
            );
            self.report.add(Skip, self.topic.scope_of(None), None, text);
        }
    }

    async fn growth(&mut self, plan: &TopicPlan, deliveries: &[Delivery]) {
        let is_cutover = |record: &MetadataRecord| matches!(record, MetadataRecord::SlotsMoved(_));
        let has_cutover = plan.withheld.iter().any(is_cutover);
        if has_cutover || self.topic.checks_keys {
            self.report.note(producer_note(plan.partitioner));
        }
        if has_cutover {
            return;
        }
        const REMEDY: &str = "or set corelog.order=key on the topic";
        let mut backlogs = self.backlogs().await;
        backlogs.groups.retain(|behind| {
            let delivery = deliveries.iter().find(|found| found.group == behind.group);
            delivery.is_none_or(|delivery| delivery.new.contract.needs_cutover())
        });
        let name = &self.topic.given_name;
        let mut advise = |scope: Scope<'_>, count, text| {
            self.report.add(Reorder, scope, count, text).is_advisory = true;
        };
        for UnprocessedMessages { group, messages } in &backlogs.groups {
            let text = format!(
                "keys of topic {name} move to the new partitions, where their later messages can overtake up to {} that group \
                 {group:.80} has not processed; let it catch up first, {REMEDY}",
                counted(messages, "message")
            );
            advise(self.topic.scope_of(Some(group)), Some(*messages), text);
        }
        if !backlogs.is_complete && messages::may_have_messages(self.context, self.topic).await {
            let text = format!(
                "keys of topic {name} move to the new partitions, and can be overtaken in groups that could not be checked; \
                 let those catch up first, {REMEDY}"
            );
            advise(self.topic.scope_of(None), None, text);
        }
    }
}

/// Names the producers that can fail while a topic that checks keys grows.
fn producer_note(partitioner: Partitioner) -> String {
    let failures = if partitioner == Partitioner::Routed {
        "the topic is routed, so every Kafka producer gets INVALID_PARTITIONS (with acks=0, no error) for keys that move, \
         until it has read the new slot table"
    } else {
        "running Kafka producers follow this change by themselves, but can get INVALID_PARTITIONS (with acks=0, no error) for keys \
         that move with a linger.ms above 1 s, a backlog of more than 15 s, or during a failover; so can kafkajs, which does not \
         refresh its metadata in time"
    };
    format!(
        "{failures}; such records are not stored, and later ones of their keys can overtake them (docs/partitions.md#producers)"
    )
}
