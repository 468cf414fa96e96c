//! Routes a core's events, and the events that its replicas emit in response, to the subsystems.
//!
//! Invariants:
//! 1. Subsystems call replicas, and replicas only emit events, so no subsystem is reentered.
//! 2. All events are delivered before the next log progress or replica stage is processed, and
//!    before the step ends.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::CoreSettings;
use super::cache::Cache;
use super::calls::{Caller, LogKind};
use super::cleaner::Cleaner;
use super::context::CoreContext;
use super::coordinators::Coordinators;
use super::cutovers::Cutovers;
use super::fetch::{Fetches, Sources};
use super::held::{Appenders, HeldWrites, OffsetCommit, Write};
use super::host::{Host, LogEvent};
use super::inheritance::Inheritance;
use super::lookups::Lookups;
use super::pins::reference_bounds;
use super::placements::{Placements, Released};
use super::producers::ProducerAdmission;
use super::scrubber::Scrubber;
use super::share_cursors::ShareCursors;
use super::shares::Shares;
use super::surveys::Surveys;
use crate::context::{Environment, Resources};
use crate::drive::DriveState;
use crate::effect::{CallId, Event};
use crate::ids::PartitionId;
use crate::intake::Taken;
use crate::limits::APPENDS_WAITING_MAX;
use crate::log::{Journals, LogProgress};
use crate::metadata::{Applied, Config, MetadataRecord};
use crate::objects::{Catalog, ObjectAction, ObjectResponse};
use crate::partition::protocol::{PeerBody, PeerMessage};
use crate::partition::{
    PartitionEvent, Partitions, Replica, on_link_message, rejection_of, send_link_heartbeats,
};
use crate::rejection::Rejection;
use crate::request::{
    GroupAction, GroupRequest, Publish, Request, RequestId, RequestResult, Response,
};
use crate::tier::Tier;
use crate::time::Monotonic;
use crate::transaction::{self};

/// Interval between deadline checks of pending publishes and of failed logs, in milliseconds.
const TIMEOUT_CHECK_INTERVAL_MS: u64 = 100;

/// Interval between maintenance passes (segment rolling, retention, checkpoints), in milliseconds.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;

/// The subsystems of one core, and their periodic timers.
#[derive(Debug)]
pub(super) struct Subsystems {
    pub partitions: Partitions,
    pub producers: ProducerAdmission,
    pub cache: Cache,
    pub coordinators: Coordinators,
    pub shares: Shares,
    pub catalogs: Host<Catalog>,
    pub transactions: Host<transaction::Coordinator>,
    placements: Placements,
    inheritance: Inheritance,
    held: HeldWrites,
    pub tier: Tier,
    scrubber: Scrubber,
    cleaner: Cleaner,
    share_cursors: ShareCursors,
    surveys: Surveys,
    cutovers: Cutovers,
    pub journal: Journals,
    pub fetches: Fetches,
    lookups: Lookups,
    next_timeout_check: Monotonic,
    next_maintenance: Monotonic,
}

impl Subsystems {
    pub fn new(settings: &CoreSettings, env: &Environment) -> Self {
        Self {
            partitions: Partitions::new(env, &settings.drives),
            producers: ProducerAdmission::new(
                settings.producer_state_bytes,
                env.settings.config.producer_horizon_ms,
            ),
            cache: Cache::default(),
            coordinators: Coordinators::new(settings.group.clone()),
            shares: Shares::new(settings),
            catalogs: Host::new(()),
            transactions: Host::new(()),
            placements: Placements::new(settings),
            inheritance: Inheritance::default(),
            held: HeldWrites::new(settings.memory_bytes),
            tier: Tier::new(&env.settings),
            scrubber: Scrubber::default(),
            cleaner: Cleaner::default(),
            share_cursors: ShareCursors::default(),
            surveys: Surveys::new(settings.group.abandoned_after_ms),
            cutovers: Cutovers::default(),
            journal: Journals::new(settings.journal, settings.core, env.drives.len()),
            fetches: Fetches::new(settings),
            lookups: Lookups::default(),
            next_timeout_check: env.now.monotonic.plus_ms(TIMEOUT_CHECK_INTERVAL_MS),
            next_maintenance: env.now.monotonic.plus_ms(MAINTENANCE_INTERVAL_MS),
        }
    }

    /// Applies a change of the cluster settings to the state that was derived from them.
    pub fn reconfigure(&mut self, config: &Config, now: Monotonic) {
        self.coordinators.reconfigure(config);
        self.scrubber.reconfigure(config.scrub_interval_ms, now);
        self.producers.set_horizon(config.producer_horizon_ms);
        self.cleaner.resume(now);
        self.tier.resume(now);
    }

    /// Handles an event. `applied` is the change that it has made to the metadata image.
    pub fn step(&mut self, event: Event, applied: Option<Applied>, cx: &mut CoreContext) {
        let mut first_log_effect = cx.disk_without_poll().effects.len();
        match (applied, event) {
            (Some(applied), Event::Metadata(MetadataRecord::CoreMoved(moved))) => {
                self.partitions.adopt_location(&moved, cx.env);
                self.on_metadata(&applied, cx);
            }
            (Some(applied), _) => self.on_metadata(&applied, cx),
            (None, Event::Disk { operation, result }) => {
                let now = cx.now;
                let queue = cx.disk_without_poll();
                self.journal.on_disk(operation, result, now, queue);
                first_log_effect = queue.effects.len();
            }
            (None, event) => self.on_event(event, cx),
        }
        self.finish_step(first_log_effect, cx);
    }

    /// Handles events that can share a step. Each replica that they affect advances once, after the last of them.
    pub fn step_all(&mut self, events: impl Iterator<Item = Event>, cx: &mut CoreContext) {
        let first_log_effect = cx.disk_without_poll().effects.len();
        let mut peer_messages = 0_usize;
        for event in events {
            assert!(event.is_groupable(), "the event needs its own step");
            // A follower drops the appends that overflow its queue.
            if matches!(event, Event::Peer(_)) {
                peer_messages += 1;
                if peer_messages.is_multiple_of(APPENDS_WAITING_MAX / 2) {
                    self.run_until_idle(cx);
                }
            }
            self.on_event(event, cx);
            self.deliver_events(cx);
            // The messages that a settlement releases must go to waiting fetches before a later one sees them.
            while self.shares.advance_next(&mut self.partitions, cx) {
                self.deliver_events(cx);
            }
        }
        self.finish_step(first_log_effect, cx);
    }

    /// Like [`Self::step_all`], for publishes.
    pub fn step_publishes(
        &mut self,
        Taken { mut ids, publishes }: Taken<'_>,
        cx: &mut CoreContext,
    ) {
        let first_log_effect = cx.disk_without_poll().effects.len();
        for publish in publishes {
            self.on_publish(ids.next().expect("a publish has no id"), publish, cx);
            if cx.scheduler.has_events() {
                self.deliver_events(cx);
            }
        }
        self.finish_step(first_log_effect, cx);
    }

    fn on_event(&mut self, event: Event, cx: &mut CoreContext) {
        let partitions = &mut self.partitions;
        let cache = &mut self.cache;
        let tier = &mut self.tier;
        match event {
            Event::Request { id, request } => {
                if let Some(response) = self.on_request(id, request, cx).transpose() {
                    cx.reply(id, response);
                }
            }
            Event::Response { id, result } => self.on_response(id, result, cx),
            Event::CompleteEarly(id) => {
                self.coordinators.cancel(id, cx);
                self.shares.complete_early(id, cx);
                self.fetches.complete_early(
                    id,
                    &mut Sources {
                        partitions,
                        cache,
                        tier,
                    },
                    cx,
                );
            }
            Event::Store { id, result } if self.catalogs.owns_store(id) => {
                self.catalogs.on_store(id, result, partitions, cx)
            }
            Event::Store { id, result } => {
                tier.on_store(id, result, partitions, cx);
                self.retry_remote_reads(cx);
            }
            Event::Peer(PeerMessage {
                body: PeerBody::Link(message),
                ..
            }) => on_link_message(&message, cx),
            // The sender's metadata may be ahead of this core's, or behind it.
            Event::Peer(message) => {
                if let Some(replica) = partitions.get_mut(message.partition)
                    && !(matches!(message.body, PeerBody::Append(_))
                        && replica.drops_appends(cx.env))
                {
                    replica.on_peer(message, cx);
                }
            }
            Event::Control(id, request) => partitions.on_control(id, request, cx),
            Event::Drive(drive, status) if status.state == DriveState::Failed => {
                self.journal.abandon(drive);
                partitions.on_drive_failed(drive, cx);
            }
            Event::Drive(drive, status) => {
                if let Some(bytes) = status.preallocation_bytes {
                    partitions.set_preallocation_limit(drive, bytes);
                }
            }
            Event::Transferred(outcome) => partitions.on_transferred(outcome, cx),
            Event::NearlyFullQuotas(quotas) => {
                self.surveys.set_nearly_full_quotas(quotas, &cx.env.image)
            }
            Event::RemoteGroups(groups) => self.coordinators.set_remote_groups(groups),
            Event::StorageHeadroom(headroom) => self.shares.set_storage_headroom(headroom, cx.env),
            Event::Tick => self.on_tick(cx),
            Event::Stop => {
                self.fetches.stop(
                    &mut Sources {
                        partitions,
                        cache,
                        tier,
                    },
                    cx,
                );
                self.coordinators.stop(cx);
                self.shares.stop(cx);
                self.catalogs.stop(cx);
                self.transactions.stop(cx);
                self.lookups.stop(cx);
                self.expire_calls(cx);
                self.partitions.stop(cx);
                self.release_placed(cx);
            }
            // Handled by `CoreState::update_environment` and by the journal.
            Event::Metadata(_)
            | Event::MetadataCurrent(_)
            | Event::ControllerResponded
            | Event::Disk { .. } => {}
        }
    }

    /// Passes the result of a call to its owner. Ignores a call that has already ended.
    fn on_response(&mut self, id: CallId, result: RequestResult, cx: &mut CoreContext) {
        let Some(caller) = cx.calls.finish(id) else {
            return;
        };
        let partitions = &mut self.partitions;
        match caller {
            Caller::Verification(queue) => {
                let (held, to) = &mut self.held_writes();
                held.on_verified(queue, result, to, cx);
            }
            Caller::Pin(queue, ticket) => {
                let (held, to) = &mut self.held_writes();
                held.on_pinned(queue, ticket, result, to, cx);
            }
            Caller::ShareCursor(source) => self
                .share_cursors
                .on_response(source, result, partitions, cx),
            Caller::Survey(question) => self.surveys.on_response(question, result, partitions, cx),
            Caller::Inheritance(added) => {
                if let Some(messages) = self.inheritance.on_response(added, result, cx) {
                    if let Err(rejection) = self.producers.inherit(added, messages, partitions, cx)
                    {
                        self.placements.reject(added, rejection);
                    }
                    self.release_placed(cx);
                }
            }
            Caller::Purge(catalog) => {
                let is_released = matches!(
                    result,
                    Ok(Response::Object(ObjectResponse::NeedsDeletion(false)))
                );
                self.tier.purger.on_answer(catalog, is_released, cx.now);
                self.ask_about_deleted_topic(cx);
            }
            Caller::Log(LogKind::Groups, log, purpose) => self
                .coordinators
                .on_response(log, purpose, result, partitions, cx),
            Caller::Log(LogKind::Catalog, log, purpose) => self
                .catalogs
                .on_response(log, purpose, result, partitions, cx),
            Caller::Log(LogKind::Transactions, log, purpose) => self
                .transactions
                .on_response(log, purpose, result, partitions, cx),
            Caller::Log(LogKind::Retry, log, purpose) => self
                .shares
                .on_response(log, purpose, result, partitions, cx),
        }
    }

    fn ask_about_deleted_topic(&mut self, cx: &mut CoreContext) {
        if let Some((catalog, topic)) = self.tier.purger.next_question(cx) {
            let request = Request::Object(catalog, Box::new(ObjectAction::NeedsDeletion(topic)));
            cx.call(Caller::Purge(catalog), catalog, request);
        }
    }

    /// Times out calls, and the writes that wait for them. Called once a second, and at shutdown.
    fn expire_calls(&mut self, cx: &mut CoreContext) {
        for id in cx.calls.overdue(cx.env) {
            self.on_response(id, Err(Rejection::RequestTimedOut), cx);
        }
        let (held, to) = &mut self.held_writes();
        held.maintain(to, cx);
    }

    /// The held writes, and the subsystems to which they are released.
    fn held_writes(&mut self) -> (&mut HeldWrites, Appenders<'_>) {
        let appenders = Appenders {
            producers: &mut self.producers,
            coordinators: &mut self.coordinators,
            partitions: &mut self.partitions,
        };
        (&mut self.held, appenders)
    }

    /// The entry of every publish. It waits for its topic's partitioner if necessary, and then for any confirmations.
    #[inline(always)]
    fn on_publish(&mut self, id: RequestId, publish: Publish, cx: &mut CoreContext) {
        let partition = publish.partition;
        if !self
            .placements
            .must_hold(&publish, &mut self.partitions, cx)
        {
            self.append_or_hold(id, publish, cx);
        } else if let Some(released) = self.placements.hold(id, publish, cx) {
            self.on_placed(released, cx);
        } else {
            self.inheritance.start(partition, &self.partitions, cx);
        }
    }

    fn on_placed(&mut self, released: Released, cx: &mut CoreContext) {
        match released.rejection {
            None => self.append_or_hold(released.id, released.publish, cx),
            Some(rejection) => self
                .producers
                .reject(released.id, &released.publish, rejection, cx),
        }
    }

    fn release_placed(&mut self, cx: &mut CoreContext) {
        for released in self.placements.release(&mut self.partitions, cx) {
            self.on_placed(released, cx);
            self.deliver_events(cx);
        }
        for partition in self.placements.waiting() {
            self.inheritance.start(partition, &self.partitions, cx);
        }
    }

    #[inline(always)]
    fn append_or_hold(&mut self, id: RequestId, publish: Publish, cx: &mut CoreContext) {
        if self.held.must_hold(&publish, &self.partitions, cx.env) {
            let (held, to) = &mut self.held_writes();
            held.hold(id, Write::Publish(publish), to, cx);
        } else {
            self.producers
                .publish(id, publish, &mut self.partitions, cx);
        }
    }

    /// Passes a request to its group coordinator, unless it must wait for a transaction coordinator.
    fn on_group_request(
        &mut self,
        id: RequestId,
        request: GroupRequest,
        cx: &mut CoreContext,
    ) -> Result<(), Rejection> {
        let coordinator = request.coordinator;
        let tenant = request.tenant();
        if let GroupAction::CommitInTransaction(commit) = request.action {
            let write = Write::Commit(OffsetCommit {
                coordinator,
                tenant,
                group: request.group,
                commit,
            });
            let (held, to) = &mut self.held_writes();
            held.hold(id, write, to, cx);
            return Ok(());
        }
        if let GroupAction::EndTransaction(marker) = &request.action {
            self.held.on_group_marker(coordinator, marker);
        }
        self.coordinators
            .handle(id, request, &mut self.partitions, cx)
    }

    /// Returns `None` if a subsystem has accepted the request and is responsible for the response.
    fn on_request(
        &mut self,
        id: RequestId,
        request: Request,
        cx: &mut CoreContext,
    ) -> Result<Option<Response>, Rejection> {
        let partitions = &mut self.partitions;
        let cache = &mut self.cache;
        let tier = &mut self.tier;
        let env = cx.env;
        match request {
            Request::Publish(publish) => self.on_publish(id, publish, cx),
            // The shard splits a group.
            Request::Publishes(..) => return Err(Rejection::InvalidRequest),
            Request::Fetch(fetch) => {
                let sources = &mut Sources {
                    partitions,
                    cache,
                    tier,
                };
                self.fetches.start(id, fetch, sources, cx)?;
            }
            Request::FindRecords(fetch) => {
                let sources = &mut Sources {
                    partitions,
                    cache,
                    tier,
                };
                self.fetches.start_search(id, fetch, sources, cx)?;
            }
            Request::FindOffset(find) => self.lookups.start(id, find, partitions, tier, cx),
            Request::Object(log, action) => {
                let writes = action.rules().needs_writable_log;
                self.catalogs.admit(log, writes, partitions, env)?;
                self.catalogs.run(log, partitions, cx, |catalog, cx| {
                    catalog.handle(id, *action, cx)
                });
            }
            Request::Transaction(log, request) => {
                let writes = request.action.rules().needs_writable_log;
                self.transactions.admit(log, writes, partitions, env)?;
                self.transactions
                    .run(log, partitions, cx, |coordinator, cx| {
                        coordinator.handle(id, *request, cx)
                    });
            }
            Request::Marker(partition, marker) => {
                // A read-only log may not store the marker, which then cannot fence a write that is being held.
                if partitions.get(partition).is_some_and(Replica::is_read_only)
                    && self.held.holds(partition, marker.producer.id)
                {
                    return Err(Rejection::Overloaded);
                }
                self.producers
                    .write_marker(id, partition, marker, partitions, cx)?
            }
            Request::ReferenceBounds(partition) => {
                // A held publish may have pinned objects whose references are not in the log yet.
                let oldest_ticket = self.held.oldest_ticket(partition);
                let bounds = reference_bounds(partition, oldest_ticket, partitions, env)?;
                return Ok(Some(Response::ReferenceBounds(bounds)));
            }
            Request::Group(request) => self.on_group_request(id, request, cx)?,
            Request::ShareFetch(fetch) => self.shares.fetch(id, fetch, partitions, cx)?,
            Request::Share(log, action) => self.shares.handle(id, log, action, partitions, cx)?,
            Request::DeleteRecords(partition, before) => {
                partitions.delete_records(id, partition, before, cx)?
            }
            Request::FindEpochEnd(find) => {
                let leader = partitions.readable_leader(find.partition, find.leader_epoch, env)?;
                return Ok(Some(Response::EpochEnd(leader.store.epoch_end(find.epoch))));
            }
            Request::DescribePartition(partition) => {
                let leader = partitions.readable_leader(partition, None, env)?;
                // A new leader's high watermark can be lower than one that its predecessor has reported.
                leader.check_high_watermark()?;
                return Ok(Some(Response::Partition(leader.describe())));
            }
            Request::Query(partition, query) => {
                let leader = partitions.readable_leader(partition, None, env)?;
                return Ok(Some(Response::Query(query.evaluate(leader, env))));
            }
            Request::DescribeReplicas(partition) => {
                let replica = partitions.resolve(partition, env)?;
                return Ok(Some(Response::Replicas(replica.match_offsets()?)));
            }
        }
        Ok(None)
    }

    fn on_metadata(&mut self, applied: &Applied, cx: &mut CoreContext) {
        self.shares.on_metadata(cx);
        self.partitions.on_metadata(applied, cx);
        self.deliver_events(cx);
        for part in applied.parts() {
            self.coordinators.on_metadata(part, cx.env);
            match part {
                Applied::RemoteLog(id) => self.tier.on_changed(*id, &mut self.partitions, cx),
                Applied::TopicSettings(_) | Applied::PartitionsAdded(_) => self.tier.invalidate(),
                _ => {}
            }
            if let Applied::PartitionsAdded(first) = part
                && let Some(topic) = cx.env.image.topic(first.topic)
            {
                self.cutovers.start(topic, &mut self.partitions, cx);
            }
            if let Applied::TopicCreated(id) = part
                && let Some(subscription) = cx.env.image.subscription(*id)
            {
                self.surveys.on_subscribed(
                    subscription.source,
                    &mut self.partitions,
                    &cx.env.image,
                );
            }
            if let Applied::TopicDeleted(topic) = part {
                self.coordinators
                    .purge_topic(topic.id, &mut self.partitions, cx);
            }
        }
        self.release_placed(cx);
    }

    /// Repeats the lookups and fetches that wait for the remote tier, if that is due.
    fn retry_remote_reads(&mut self, cx: &mut CoreContext) {
        let partitions = &mut self.partitions;
        let cache = &mut self.cache;
        let tier = &mut self.tier;
        let Some(woken) = tier.cache.take_woken(cx.now) else {
            return;
        };
        for id in &woken {
            self.lookups.retry_remote(*id, partitions, tier, cx);
        }
        let sources = &mut Sources {
            partitions,
            cache,
            tier,
        };
        let visits = self.fetches.retry_remote(&woken, sources, cx);
        tier.cache.pace(woken.len() + visits, cx.now);
    }

    fn on_tick(&mut self, cx: &mut CoreContext) {
        self.retry_remote_reads(cx);
        let partitions = &mut self.partitions;
        let cache = &mut self.cache;
        let tier = &mut self.tier;
        partitions.fire_timers(cx);
        send_link_heartbeats(cx);
        self.fetches.expire(
            &mut Sources {
                partitions,
                cache,
                tier,
            },
            cx,
        );
        self.coordinators.tick(partitions, cx);
        self.shares.tick(partitions, cx);
        self.catalogs.tick(partitions, cx);
        self.transactions.tick(partitions, cx);
        self.scrubber.advance(partitions, cx);
        self.cleaner.advance(partitions, cx);
        self.lookups.advance_search(partitions, tier, cx);
        if tier
            .next_deadline()
            .is_some_and(|deadline| deadline <= cx.now)
        {
            tier.advance(partitions, cx);
        }
        if cx.now >= self.next_timeout_check {
            self.next_timeout_check = cx.now.plus_ms(TIMEOUT_CHECK_INTERVAL_MS);
            partitions.expire_requests(cx);
            partitions.reopen_failed_logs(cx);
            cache.expire_reads(cx);
        }
        if cx.now >= self.next_maintenance {
            self.next_maintenance = cx.now.plus_ms(MAINTENANCE_INTERVAL_MS);
            partitions.maintain_storage(cx);
            self.deliver_events(cx);
            self.expire_calls(cx);
            self.coordinators.maintain(&mut self.partitions, cx);
            self.shares.maintain(&mut self.partitions, cx);
            self.cutovers.maintain(&mut self.partitions, cx);
            self.placements.maintain(cx.now);
            self.fetches.expire_watches(cx.now);
            self.release_placed(cx);
            let idle_before_ms = self.producers.idle_before_ms(cx.env.now);
            self.partitions.maintain_replicas(idle_before_ms, cx);
            self.deliver_events(cx);
            self.surveys.maintain(&mut self.partitions, cx);
            self.tier.maintain(&mut self.partitions, cx);
            self.ask_about_deleted_topic(cx);
            self.catalogs.maintain(&mut self.partitions, cx);
            self.transactions.maintain(&mut self.partitions, cx);
        }
    }

    /// Delivers disk completions, performs the scheduled work, and passes the logs' disk requests to the journal.
    fn finish_step(&mut self, mut first: usize, cx: &mut CoreContext) {
        let now = cx.now;
        let env = cx.env;
        let is_enabled = !env.is_stopping;
        let is_shared = env.image.has_several_tenants();
        loop {
            while let Some((operation, result)) = self.journal.next_completion(now) {
                if let Some((id, progress)) = self.partitions.on_disk(operation, result, cx) {
                    self.on_log_progress(id, progress, cx);
                }
            }
            self.run_until_idle(cx);
            let queue = cx.disk_without_poll();
            let drive_of = |id| self.partitions.drive_of(id);
            self.journal
                .intercept(first, is_enabled, is_shared, now, &drive_of, queue);
            first = queue.effects.len();
            if self.journal.has_completions() {
                continue;
            }
            // Fetches are woken last, so that each finds all records that the step has committed.
            let sources = &mut Sources {
                partitions: &mut self.partitions,
                cache: &mut self.cache,
                tier: &mut self.tier,
            };
            if !self.fetches.wake_changed(sources, cx) {
                break;
            }
        }
        self.journal.advance(now, cx.disk_without_poll());
        cx.counters.journal = self.journal.counters();
    }

    /// Performs the work that the step has scheduled, and any work that results from it.
    fn run_until_idle(&mut self, cx: &mut CoreContext) {
        self.deliver_events(cx);
        loop {
            if let Some(id) = cx.scheduler.next_poll() {
                self.poll_log(id, cx);
            } else if let Some(id) = cx.scheduler.next_dirty() {
                self.advance_replica(id, cx);
            } else if cx.links.take_recheck() {
                self.partitions.recheck_quiesced(cx);
            } else if self.shares.advance_next(&mut self.partitions, cx)
                || self.partitions.resume_drive_move(cx)
            {
                self.deliver_events(cx);
            } else {
                break;
            }
        }
        self.producers.evict_idle(&mut self.partitions, cx);
    }

    /// Starts the write of a log's appends, and passes them to the cache. Collects progress that needed no disk I/O, such as a lookup served from the index or a
    /// stop with nothing to write.
    fn poll_log(&mut self, id: PartitionId, cx: &mut CoreContext) {
        let mut progress = Vec::new();
        if let Some(replica) = self.partitions.poll(id, &mut progress, cx) {
            self.producers.track(replica);
            if let Some((end, bytes)) = replica.store.take_cached() {
                self.cache.insert(id, end, bytes, &mut self.partitions, cx);
            }
            if !progress.is_empty() {
                self.on_log_progress(id, progress, cx);
            }
        }
    }

    fn on_log_progress(
        &mut self,
        id: PartitionId,
        progress: Vec<LogProgress>,
        cx: &mut CoreContext,
    ) {
        for item in progress {
            let is_write = matches!(item, LogProgress::DurableEnd(_));
            self.partitions.on_progress(id, item, cx);
            self.deliver_events(cx);
            // A checkpoint is issued after the responses and appends that the write has unblocked.
            if is_write && let Some(replica) = self.partitions.get_mut(id) {
                replica.store.checkpoint_if_due(cx);
            }
        }
    }

    fn advance_replica(&mut self, id: PartitionId, cx: &mut CoreContext) {
        let Some(mut replica) = self.partitions.get_mut(id) else {
            return self.partitions.report_lost_log(id, cx);
        };
        for stage in Replica::STAGES {
            stage(replica, cx);
            if cx.scheduler.has_events() {
                self.deliver_events(cx);
                replica = self.partitions.expect_open(id);
            }
        }
        cx.scheduler.schedule_poll(id);
        self.partitions.open_queued(cx);
    }

    #[inline]
    fn deliver_events(&mut self, cx: &mut CoreContext) {
        while let Some((id, event)) = cx.scheduler.next_event() {
            self.on_partition_event(id, event, cx);
        }
        self.partitions.open_queued(cx);
    }

    fn on_partition_event(&mut self, id: PartitionId, event: PartitionEvent, cx: &mut CoreContext) {
        if matches!(event, PartitionEvent::HighWatermark) {
            self.cutovers.on_high_watermark(id, &self.partitions, cx);
        }
        if let Some(event) = LogEvent::of(&event) {
            let partitions = &mut self.partitions;
            self.coordinators.on_event(id, event, partitions, cx);
            self.shares.on_event(id, event, partitions, cx);
            self.catalogs.on_event(id, event, partitions, cx);
            self.transactions.on_event(id, event, partitions, cx);
        }
        let Self {
            partitions,
            producers,
            cache,
            coordinators,
            tier,
            scrubber,
            cleaner,
            share_cursors,
            surveys,
            fetches,
            lookups,
            ..
        } = self;
        match event {
            PartitionEvent::MemoryNeeded(bytes) => cache.evict_for(bytes, partitions, cx.memory),
            PartitionEvent::HighWatermark => fetches.mark_changed(id),
            PartitionEvent::BatchFailed(start, rejection) => {
                producers.on_rejected(id, start, rejection, cx.now)
            }
            // These concern only the hosts.
            PartitionEvent::StateLogAppend(_) | PartitionEvent::Repaired => {}
            PartitionEvent::Read(read, result) => {
                if fetches.owns_read(id, read) {
                    fetches.on_read(
                        id,
                        read,
                        result,
                        &mut Sources {
                            partitions,
                            cache,
                            tier,
                        },
                        cx,
                    );
                } else if cache.readahead.owns_read(id, read) {
                    cache.readahead.on_read(id, read, result, cx.memory);
                } else if tier.owns_read(id, read) {
                    tier.on_read(id, result.ok(), partitions, cx);
                } else if scrubber.owns_read(id, read) {
                    scrubber.on_read(result, cx);
                } else if cleaner.owns_read(id, read) {
                    cleaner.on_read(result, partitions, cx);
                } else if coordinators.owns_read(id, read) {
                    coordinators.on_read(id, result, partitions, cx);
                } else {
                    cx.counters.stray_completions += 1;
                }
            }
            PartitionEvent::Found(read, result) => {
                let result = result.map_err(|error| rejection_of(&error));
                lookups.complete(id, read, result, partitions, tier, cx);
            }
            PartitionEvent::LeaderReady => tier.invalidate(),
            PartitionEvent::CompactionDue => {
                cleaner.enqueue(id, cx);
                cleaner.advance(partitions, cx);
            }
            PartitionEvent::ShareCursorNeeded => share_cursors.query(id, partitions, cx),
            PartitionEvent::SurveyDue => surveys.enqueue(id),
            PartitionEvent::RewriteAdvanced => cleaner.advance(partitions, cx),
            PartitionEvent::Rewritten => cache.on_rewritten(id, cx.memory),
            PartitionEvent::SteppedDown | PartitionEvent::LogFailed => {
                // Waiting consumers would otherwise learn of the leader change only when their fetches time out.
                fetches.retry_parked(
                    id,
                    &mut Sources {
                        partitions,
                        cache,
                        tier,
                    },
                    cx,
                );
            }
            PartitionEvent::Closed => {
                producers.on_closed(id);
                cache.on_closed(id, cx.memory);
                fetches.on_closed(
                    id,
                    &mut Sources {
                        partitions,
                        cache,
                        tier,
                    },
                    cx,
                );
                lookups.on_closed(id, partitions, tier, cx);
                tier.on_closed(id);
                scrubber.on_closed(id);
                cleaner.on_closed(id, cx);
            }
        }
    }

    pub fn next_wake(&self, resources: &Resources, now: Monotonic) -> Monotonic {
        let scheduler = &resources.scheduler;
        let deadlines = [
            (!scheduler.waiting().is_empty() || self.partitions.has_logs_to_reopen())
                .then_some(self.next_timeout_check),
            scheduler.next_deadline(),
            resources.links.next_deadline(),
            self.fetches.next_deadline(),
            self.coordinators.next_deadline(),
            self.shares.next_deadline(),
            self.catalogs.next_deadline(),
            self.transactions.next_deadline(),
            self.tier.next_deadline(),
            self.tier.cache.next_wake(),
            self.lookups.is_searching().then_some(now),
            self.scrubber.next_deadline(),
            self.cleaner.next_deadline(),
        ];
        let deadlines = deadlines.into_iter().flatten();
        deadlines.fold(self.next_maintenance, Monotonic::min)
    }

    pub fn is_stopped(&self) -> bool {
        self.fetches.is_empty()
            && self.lookups.is_empty()
            && !self.cache.readahead.is_reading()
            && !self.coordinators.is_reading()
            && self.journal.is_idle()
            && self.partitions.iter().all(Replica::is_stopped)
    }
}
