//! The operator of share groups, which subscribes, describes, skips, resets, redrives and deletes
//! dead-letter topics.

use corelog_batch::headers;
use corelog_delivery_checker::{
    Correction, History, Order, Policy, Redrive, Reply, Reset, Skip, Span, Status,
};
use corelog_engine::controller::{
    SubscriptionRequest, TopicDefaults, TopicRequest, add_redrive, change_group_config,
    create_dead_letter_topic, create_topic, set_redrive_state, subscribe,
};
use corelog_engine::ids::{BrokerId, Offset, PartitionId, TopicId};
use corelog_engine::metadata::{GroupConfigChange, MetadataRecord, Topic};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{RequestId, RequestResult, Response};
use corelog_engine::share::{
    self, DeadLetter, DeadLetterFilter, RedriveId, RedriveState, ShareAction, ShareResponse,
    ShareStatus, Stall, SubscriptionKind,
};

use super::{CORRECTED, Observed, Purpose, SHADOW_GROUP, is_dead_letter_topic, redrive_index};
use crate::cluster::clients::Route;
use crate::cluster::requests::PendingRequest;
use crate::cluster::world::World;
use crate::features::Feature;
use crate::violation::CheckResult;

const SHARED_DEAD_LETTER_TOPIC: &str = "failures.dlq";

/// How far a core may exceed its limit, for uncommitted appends and the batches that it needs next.
const MEMORY_EXCESS_BYTES: u64 = 64 << 10;

/// The most paused keys that the operator lists with one request.
const PAGE_KEYS_MAX: u32 = 4;

impl World {
    pub(in crate::cluster) fn run_operator(&mut self, client: usize) -> CheckResult {
        let plan = self.plan.delivery.clone();
        if self.rng.one_in(plan.upgrade_one_in)
            && let Some(level) = self.consensus.image.next_feature_level()
        {
            self.trace.cover_if(!self.shares.logs.is_empty(), "upgrade");
            self.commit(MetadataRecord::FeatureLevel { level });
        }
        let group = self.rng.pick(plan.groups);
        let logs = self.shares.logs_of(group);
        if logs.is_empty() {
            self.subscribe_group(group);
            return Ok(());
        }
        let log = self.rng.pick(&logs);
        if !self.rng.one_in(4) {
            return Ok(());
        }
        let Some(route) = self.route(log) else {
            return Ok(());
        };
        let is_faulty = !self.in_liveness_phase;
        let repair_one_in = match self.shares.is_draining {
            true if !self.shares.logs[&log].paused.is_empty() => 2,
            _ if is_faulty => plan.repair_one_in,
            _ => 0,
        };
        let dead_letter_topic = self.dead_letter_topic(log.topic).map(|topic| topic.id);
        let policy = self.consensus.image.retry_policy(log.topic);
        if policy.is_some_and(|policy| policy.is_paused) && (!is_faulty || self.rng.one_in(4)) {
            self.configure_group(group, "corelog.paused", "false".into());
        } else if is_faulty && self.rng.one_in(plan.pause_one_in) {
            self.configure_group(group, "corelog.paused", "true".into());
        } else if plan.shares_dead_letter_topic && dead_letter_topic.is_none() && self.rng.one_in(4)
        {
            self.create_shared_dead_letter_topic();
        } else if let Some(topic) = dead_letter_topic
            && is_faulty
            && self.rng.one_in(plan.deletion_one_in)
        {
            self.request_deletion(topic);
        } else if is_faulty && group != SHADOW_GROUP && self.rng.one_in(plan.reset_one_in) {
            self.reset_offset(client, log, route);
        } else if let end @ 1.. = self.shares.logs[&log].history.log_start_offset
            && is_faulty
            && self.rng.one_in(10)
        {
            self.shares.log(log).history.purge_end = end;
            let purge = ShareAction::Purge(Offset(end), None);
            self.send_action(client, (log, route), purge, Purpose::Purge(end));
        } else if group != SHADOW_GROUP
            && !self.shares.is_draining
            && self.rng.one_in(plan.correction_one_in)
        {
            self.record_committed_messages()?;
            self.correct_dead_letter(client, log, route);
        } else if is_faulty && group != SHADOW_GROUP && self.rng.one_in(plan.cancel_one_in) {
            self.record_committed_messages()?;
            self.cancel_delayed(client, log, route);
        } else if self.rng.one_in(repair_one_in) {
            self.skip_key(client, log, route);
        } else if self.rng.one_in(repair_one_in) {
            self.record_committed_messages()?;
            for _ in 0..self.rng.between(1, 2) {
                self.start_redrive(group);
            }
        } else {
            self.change_redrive(log.topic);
            self.send_action(
                client,
                (log, route),
                ShareAction::DescribeShare,
                Purpose::Other,
            );
            if plan.policy.strictest_order() != Order::Unordered {
                let from = self.shares.logs[&log].next_page;
                self.send_action(
                    client,
                    (log, route),
                    ShareAction::ListPaused(from, PAGE_KEYS_MAX),
                    Purpose::Other,
                );
            }
        }
        Ok(())
    }

    /// Commits the records of a decision, and returns whether it took effect.
    pub(in crate::cluster) fn commit_decision(
        &mut self,
        records: Result<Vec<MetadataRecord>, DetailedRejection>,
    ) -> bool {
        if let Err(rejection) = &records {
            self.record_trace(&[50], || format!("metadata change rejected: {rejection:?}"));
        }
        let is_applied =
            records.is_ok_and(|records| records.into_iter().all(|record| self.try_commit(record)));
        let shares = &mut self.shares;
        for topic in self.consensus.image.topics() {
            if is_dead_letter_topic(&topic.name) && !shares.dead_letter_topics.contains(&topic.id) {
                let mut earlier = shares.dead_letter_topics.iter();
                let is_recreated = earlier.any(|id| self.consensus.image.topic(*id).is_none());
                self.trace
                    .cover_if(is_recreated, "recreated dead-letter topic");
                shares.dead_letter_topics.push(topic.id);
                shares
                    .recorded_ends
                    .extend(topic.iter().map(|(id, _)| (id, 0)));
            }
        }
        is_applied
    }

    pub(in crate::cluster) fn topic_defaults(&self) -> TopicDefaults {
        TopicDefaults {
            config: self.plan.controller.config,
            ..TopicDefaults::default()
        }
    }

    /// Whether a share group has subscribed to the source topic.
    pub(in crate::cluster) fn has_subscriptions(&self) -> bool {
        !self.shares.logs.is_empty()
    }

    fn dead_letter_topic(&self, retry: TopicId) -> Option<&Topic> {
        self.topic_named(&self.consensus.image.retry_policy(retry)?.dead_letter_topic)
    }

    fn create_shared_dead_letter_topic(&mut self) {
        let (partitions, order) = self.rng.pick(&[(1, "none"), (3, "key")]);
        let request = TopicRequest {
            tenant: self.plan.tenant_of(SHARED_DEAD_LETTER_TOPIC).into(),
            name: SHARED_DEAD_LETTER_TOPIC.into(),
            partitions,
            replication_factor: -1,
            configs: vec![("corelog.order".into(), Some(order.into()))],
            ..TopicRequest::default()
        };
        let image = &self.consensus.image;
        let defaults = self.topic_defaults();
        let records = create_topic(image, &request, &defaults, &mut || self.rng.id());
        self.commit_decision(records.map(|creation| creation.records));
    }

    /// Handles a core's request for the default dead-letter topic, which may be lost.
    pub(in crate::cluster) fn on_missing_dead_letter_topic(
        &mut self,
        id: BrokerId,
        retry: TopicId,
    ) {
        // The dead letters of a scripted group stay pending, because it has no history to check them against.
        if !self.shares.logs.keys().any(|log| log.topic == retry) {
            return;
        }
        if self.can_reach_metadata_log(id) && (self.in_liveness_phase || !self.rng.one_in(4)) {
            let image = &self.consensus.image;
            let defaults = self.topic_defaults();
            let records = create_dead_letter_topic(image, retry, &defaults, &mut || self.rng.id());
            self.commit_decision(records);
        }
    }

    pub(in crate::cluster) fn configure_group(&mut self, group: &str, name: &str, value: String) {
        let change = GroupConfigChange {
            tenant: self.plan.tenant_id(),
            group: group.into(),
            replaces: false,
            values: vec![(name.into(), Some(value))],
        };
        assert!(self.commit_decision(change_group_config(&self.consensus.image, change)));
    }

    /// Changes the attempts or the backoff of a random group, within the bounds of its [`Policy`].
    pub(in crate::cluster) fn reconfigure_share_group(&mut self) {
        let plan = &self.plan.delivery;
        if plan.groups.is_empty() {
            return;
        }
        let group = self.rng.pick(plan.groups);
        let policy = &plan.policy;
        let attempts = policy.attempts_max + self.rng.pick(&[0, policy.attempts_added]);
        let backoff_ms = policy.backoff_ms * self.rng.between(1, 2);
        if self.rng.one_in(2) {
            self.configure_group(group, "corelog.retry.max.attempts", attempts.to_string());
        } else {
            self.configure_group(group, "corelog.retry.backoff.ms", backoff_ms.to_string());
        }
        self.trace.reach(Feature::SettingChanges);
    }

    fn subscribe_group(&mut self, group: &'static str) {
        if self.plan.delivery.shares_dead_letter_topic {
            let topic = SHARED_DEAD_LETTER_TOPIC.into();
            self.configure_group(group, "corelog.dead_letter.topic", topic);
        }
        if !self.plan.delivery.committed_readers.contains(&group) {
            self.configure_group(group, "share.isolation.level", "read_uncommitted".into());
        }
        let sources = self.source_partitions();
        let is_shadow = group == SHADOW_GROUP;
        let ends = sources
            .iter()
            .map(|source| self.invariants.committed_end(*source));
        let starts: Vec<Offset> = ends.map(|end| Offset(self.rng.below(end + 1))).collect();
        let request = SubscriptionRequest {
            group: group.into(),
            source: sources[0].topic,
            kind: if is_shadow {
                SubscriptionKind::Shadow
            } else {
                SubscriptionKind::Share
            },
            start_offsets: if is_shadow {
                Vec::new()
            } else {
                starts.clone()
            },
            default_order: Default::default(),
        };
        let image = &self.consensus.image;
        let defaults = self.topic_defaults();
        let records = subscribe(image, &request, &defaults, &mut || self.rng.id());
        self.commit_decision(records);
        self.observe_retry_logs(group, &starts);
    }

    /// Starts the histories of a group's new retry logs. Those without an element in `starts` start at offset 0.
    pub(super) fn observe_retry_logs(&mut self, group: &'static str, starts: &[Offset]) {
        let sources = self.source_partitions();
        let known = self.shares.logs_of(group);
        let image = &self.consensus.image;
        let Some(retry) = image.retry_topic(group, sources[0].topic) else {
            return;
        };
        let redrives = known
            .first()
            .map_or(0, |log| self.shares.logs[log].history.redrives.len());
        for ((log, _), source) in retry.iter().zip(sources).skip(known.len()) {
            let index = source.partition.0;
            let history = History {
                policy: Policy {
                    is_shadow: group == SHADOW_GROUP,
                    ..self.plan.delivery.policy
                },
                slot_epoch: image
                    .slot_map(source.topic)
                    .map_or(0, |slot_map| slot_map.epoch_of(index).into()),
                start_offset: starts.get(index as usize).map_or(0, |offset| offset.get()),
                redrives: vec![Redrive::default(); redrives],
                memory_bytes_max: self.plan.core.share.memory_bytes as u64 + MEMORY_EXCESS_BYTES,
                // At the limit, the messages of the window can still fail, and a redrive adds one message.
                parked_max: (self.plan.core.share.parked_max
                    + self.plan.core.share.window_messages_max
                    + 1) as u64,
                ..History::default()
            };
            let (positions, status, paused) = Default::default();
            self.shares.logs.insert(
                log,
                Observed {
                    group,
                    log,
                    source,
                    history,
                    positions,
                    status,
                    paused,
                    next_page: Offset(0),
                },
            );
        }
    }

    fn reset_offset(&mut self, client: usize, log: PartitionId, route: Route) {
        let observed = self.shares.log(log);
        let offset = self
            .rng
            .below(self.invariants.committed_end(observed.source) + 1);
        let resets = &mut observed.history.resets;
        let purpose = Purpose::Reset(resets.len());
        resets.push(Reset {
            span: Span::open(self.now_us),
            offset,
            is_confirmed: false,
        });
        self.send_action(
            client,
            (log, route),
            ShareAction::ResetShare(Offset(offset)),
            purpose,
        );
    }

    /// Skips a key that was recently paused, or the first key in whatever state it is.
    fn skip_key(&mut self, client: usize, log: PartitionId, route: Route) {
        let listed = self.shares.log(log).paused.pop();
        if let Some(gap) = listed.as_ref().filter(|gap| gap.lost > 0) {
            self.trace.cover("gap");
            let action = ShareAction::Skip(gap.key.clone(), Some(gap.offset));
            self.send_action(client, (log, route), action, Purpose::Skip);
            return;
        }
        // About half of the skips name the listed message, which may no longer block its key.
        let expected = listed
            .as_ref()
            .map(|paused| paused.offset)
            .filter(|offset| offset.get().is_multiple_of(2));
        let is_listed = listed.is_some();
        let key = listed.and_then(|paused| paused.key);
        let key = key.map(|key| String::from_utf8_lossy(&key).into_owned());
        let policy = &self.plan.delivery.policy;
        let key = match policy.strictest_order() {
            Order::Unordered => return,
            // The partition may have either order, and both accept the key that they have listed.
            _ if is_listed && policy.order_changes.is_some() => key,
            Order::Key => key.or_else(|| Some("key-0".into())),
            Order::Partition => None,
        };
        let key_bytes = key.clone().map(|key| key.into_bytes().into());
        let action = match expected {
            Some(offset) if self.rng.one_in(2) => ShareAction::SkipPaused(vec![offset]),
            _ => ShareAction::Skip(key_bytes, expected),
        };
        let id = self.send_action(client, (log, route), action, Purpose::Skip);
        let skip = Skip {
            span: Span::open(self.now_us),
            key,
            offset: None,
        };
        self.shares.log(log).history.skips.insert(id.0, skip);
    }

    /// Redrives a recent dead letter with another value, whether or not it has been redriven. Returns `None` if there is none.
    fn correct_dead_letter(&mut self, client: usize, log: PartitionId, route: Route) -> Option<()> {
        let observed = self.shares.log(log);
        let age = self.rng.below(3) as usize;
        let index = observed.positions.len().checked_sub(1)?.saturating_sub(age);
        let (partition, position) = observed.positions[index];
        self.consensus.image.topic(partition.topic)?;
        let secret = self.consensus.image.subscription(log.topic)?.secret;
        let batch = self.invariants.batch_at(partition, position)?;
        let mut letters = DeadLetter::read_batch(&batch.bytes, secret).into_iter();
        let letter = letters.find(|letter| letter.position.get() == position)?;

        let history = &mut observed.history;
        let purpose = Purpose::Correction(history.corrections.len());
        let failure = self.rng.pick(&["none", "transient", "permanent"]);
        let value = format!("{failure} {CORRECTED} {}", self.last_request);
        let failed = &history.dead_letters[index].message;
        history.corrections.push(Correction {
            start_us: self.now_us,
            letter: (failed.offset, failed.redrives),
            value: value.clone(),
            reply: Reply::Unknown,
        });
        let correction = share::Correction {
            sequence: letter.sequence,
            message: Box::new(share::Message {
                value: Some(value.into()),
                headers: letter.message.headers.without(headers::OBJECT),
                ..letter.message
            }),
        };
        let action = ShareAction::RedriveCorrected(correction);
        self.send_action(client, (log, route), action, purpose);
        Some(())
    }

    /// Cancels the newest message that is not due.
    fn cancel_delayed(&mut self, client: usize, log: PartitionId, route: Route) {
        let now_us = self.now_us;
        let now_ms = self.true_time().0;
        let history = &self.shares.log(log).history;
        let mut messages = history.messages.iter().rev();
        let Some((&offset, message)) = messages.find(|(_, message)| message.due_us > now_us) else {
            return;
        };
        let key = message.content.key.clone();
        let due_ms = now_ms + (message.due_us - now_us) / 1_000;
        let key_bytes = key.clone().map(|key| key.into_bytes().into());
        let action = ShareAction::Cancel(Offset(offset), key_bytes, due_ms);
        let id = self.send_action(client, (log, route), action, Purpose::Skip);
        let skip = Skip {
            span: Span::open(now_us),
            key,
            offset: None,
        };
        self.shares.log(log).history.skips.insert(id.0, skip);
    }

    /// Returns `None` if there are no dead letters or too many redrives.
    fn start_redrive(&mut self, group: &str) -> Option<()> {
        let origin = if group == SHADOW_GROUP {
            self.plan.delivery.groups[0]
        } else {
            group
        };
        let origins = self.shares.logs_of(origin);
        let targets = self.shares.logs_of(group);
        let from_offset = self.rng.pick(&[0, 0, 0, 10]);
        let state = if self.rng.one_in(4) {
            RedriveState::Paused
        } else {
            RedriveState::Running
        };
        let rate_per_s = self.rng.pick(&[5, 200]);
        let topic = self.dead_letter_topic(origins.first()?.topic)?;
        let ends = topic
            .iter()
            .map(|(id, _)| Offset(self.invariants.committed_end(id)));
        let ranges: Vec<_> = ends.map(|end| (Offset(0), end)).collect();
        ranges.iter().find(|(start, end)| start < end)?;
        let topic = topic.id;
        let redrive = share::Redrive {
            id: RedriveId(self.shares.log(targets[0]).history.redrives.len() as u64 + 1),
            origin: origins[0].topic,
            dead_letter_topic: topic,
            ranges,
            filter: DeadLetterFilter {
                from_offset: Some(Offset(from_offset)),
                ..DeadLetterFilter::default()
            },
            rate_per_s,
            state,
            created_ms: self.true_time().0,
        };
        let records = add_redrive(&self.consensus.image, targets[0].topic, redrive);
        self.commit_decision(records).then_some(())?;
        for (origin, target) in origins.into_iter().zip(targets) {
            let origin = self.shares.log(origin);
            let letters = origin.positions.iter().zip(&origin.history.dead_letters);
            let selected = letters.filter(|((partition, position), letter)| {
                partition.topic == topic
                    && *position < self.invariants.committed_end(*partition)
                    && letter.message.offset >= from_offset
            });
            let redrive = Redrive {
                start_us: if state == RedriveState::Running {
                    self.now_us
                } else {
                    u64::MAX
                },
                scope: selected
                    .map(|(_, letter)| (letter.message.offset, letter.message.redrives))
                    .collect(),
                ..Redrive::default()
            };
            // A shadow run delivers the values that the dead letters have.
            let corrections = origin.history.corrections.clone();
            let history = &mut self.shares.log(target).history;
            history.corrections = corrections;
            history.redrives.push(redrive);
        }
        Some(())
    }

    /// Resumes a paused redrive, or occasionally pauses or cancels the latest one.
    fn change_redrive(&mut self, retry: TopicId) -> Option<()> {
        let redrives = &self.consensus.image.subscription(retry)?.redrives;
        let (id, state) = match self.rng.below(12) {
            0 if !self.in_liveness_phase => (redrives.last()?.id, RedriveState::Paused),
            1 if !self.in_liveness_phase => (redrives.last()?.id, RedriveState::Canceled),
            2..=6 => (
                redrives
                    .iter()
                    .find(|redrive| redrive.state == RedriveState::Paused)?
                    .id,
                RedriveState::Running,
            ),
            _ => return None,
        };
        let records = set_redrive_state(&self.consensus.image, retry, id, state);
        if self.commit_decision(records) && state == RedriveState::Running {
            self.trace.cover("resumed redrive");
            for (_, observed) in self
                .shares
                .logs
                .iter_mut()
                .filter(|(log, _)| log.topic == retry)
            {
                let redrive = &mut observed.history.redrives[redrive_index(id)];
                redrive.start_us = redrive.start_us.min(self.now_us);
            }
        }
        Some(())
    }

    pub(super) fn on_operator_response(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        span: Span,
        purpose: &Purpose,
        result: &RequestResult,
    ) {
        let is_draining = self.shares.is_draining;
        let observed = self.shares.log(pending.partition);
        let history = &mut observed.history;
        match (purpose, result) {
            (Purpose::Reset(index), _) => {
                let reset = &mut history.resets[*index];
                reset.span = span;
                reset.is_confirmed = result.is_ok();
                if result.is_ok() {
                    self.trace.reach(Feature::Resets);
                }
            }
            (Purpose::Correction(index), Ok(Response::Share(response))) => {
                let is_applied = **response == ShareResponse::RedriveCorrected(true);
                history.corrections[*index].reply = if is_applied {
                    Reply::Applied
                } else {
                    Reply::Rejected
                };
            }
            (Purpose::Purge(end), Ok(_)) => history.purges.push((span.end_us, *end)),
            (Purpose::Skip, Err(rejection @ (Rejection::NotPaused | Rejection::MessageLeased))) => {
                self.trace.cover_if(
                    *rejection == Rejection::MessageLeased,
                    "skip of a leased message",
                );
                history.skips.remove(&id.0);
            }
            (_, Ok(Response::Share(response))) => match &**response {
                ShareResponse::Skip(offset) | ShareResponse::Cancel(offset) => {
                    let is_cancel = matches!(**response, ShareResponse::Cancel(_));
                    self.trace.cover(if is_cancel { "cancel" } else { "skip" });
                    history
                        .skips
                        .entry(id.0)
                        .and_modify(|skip| (skip.span, skip.offset) = (span, Some(offset.get())));
                }
                ShareResponse::SkipPaused(offsets) => {
                    self.trace.cover_if(!offsets.is_empty(), "skip by offset");
                    if let Some(skip) = history.skips.remove(&id.0)
                        && let Some(offset) = offsets.first().map(|offset| offset.get())
                    {
                        let offset = Some(offset);
                        history.skips.insert(
                            id.0,
                            Skip {
                                span,
                                offset,
                                ..skip
                            },
                        );
                    }
                }
                ShareResponse::ListPaused(paused) => {
                    observed.paused.clone_from(paused);
                    // The first page may have only retries that wait for the skip of a later gap.
                    observed.next_page = match paused.get(PAGE_KEYS_MAX as usize - 1) {
                        Some(last) if is_draining => Offset(last.offset.get() + 1),
                        _ => Offset(0),
                    };
                }
                ShareResponse::DescribeShare(status) => self.record_status(pending, span, status),
                _ => {}
            },
            _ => {}
        }
    }

    fn record_status(&mut self, pending: &PendingRequest, span: Span, status: &ShareStatus) {
        let memory_bytes = self.broker(pending.broker).running_cores()[pending.core]
            .state
            .share_memory_bytes();
        // A redrive reserves more memory for a read than the limits of the simulator allow.
        let has_redrives = self
            .shares
            .logs
            .values()
            .any(|log| !log.history.redrives.is_empty());
        let observed = self.shares.log(pending.partition);
        let totals = &status.totals;
        observed.status = status.clone();
        observed.history.statuses.push(Status {
            span,
            end_offset: status.read_offset.get(),
            lag: status.unfinished,
            oldest_timestamp_ms: status.oldest_timestamp_ms,
            paused_keys: status.paused_keys,
            parked: status.retrying + status.delayed + status.paused_keys - status.gaps,
            memory_bytes: if has_redrives { 0 } else { memory_bytes as u64 },
            acked: totals.acked,
            dead_lettered: totals.dead_lettered,
            skipped: totals.skipped,
            expired: totals.expired,
            redriven: totals.redriven,
        });
        for progress in &status.redrives {
            let is_complete =
                progress.is_complete && progress.deferred == 0 && progress.expired.is_empty();
            observed.history.redrives[redrive_index(progress.id)].is_complete |= is_complete;
            self.trace
                .cover_if(progress.ignored > 0, "repeated redrive");
        }
        self.trace
            .cover_if(status.stall == Some(Stall::Draining), "draining");
        self.trace
            .cover_if(status.stall == Some(Stall::Paused), "paused group");
        let has_continued = self.plan.delivery.policy.continues && totals.redriven > 0;
        self.trace
            .cover_if(has_continued, "redrive of a continued key");
        self.trace.cover_if(status.lane_bytes > 0, "lane");
        self.trace
            .cover_if(status.stall == Some(Stall::Outage), "outage");
        self.trace
            .cover_if(status.stall == Some(Stall::OrderChange), "order change");
        self.trace.cover_if(status.held_keys > 0, "held key");
        self.trace.cover_if(totals.expired > 0, "expired message");
        self.trace
            .cover_if(status.stall == Some(Stall::StateLimit), "state limit");
        self.trace.cover_if(
            status.stall == Some(Stall::DeadLetterRate),
            "dead-letter rate limit",
        );
        self.trace.cover_if(
            status.stall == Some(Stall::DeadLetterTopic),
            "unavailable dead-letter topic",
        );
    }
}
