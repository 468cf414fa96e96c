//! Deferred creation of the logs of large topics (`docs/replication.md`).
//!
//! Creating a log takes several syncs and a metadata record. The first leader of a partition in a
//! large topic therefore serves its empty log from memory. It *starts*, which means that it creates
//! its files and contacts its followers, at the first write, handover, cutover or change of its replicas, or when its
//! turn in the core's queue comes.
//!
//! Invariants:
//! 1. Only the leader of epoch zero is deferred, so no other leader has committed a record.
//! 2. A deferred leader has no records and sends nothing. To other replicas and to the controller,
//!    it is indistinguishable from a leader with a slow disk.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use super::Replica;
use super::leader::Startup;
use crate::context::{Context, Environment};
use crate::ids::{LeaderEpoch, PartitionId, TopicId};
use crate::partition_map::PartitionMap;
use crate::time::Monotonic;

/// A leader that is creating its log.
#[derive(Clone, Copy, Debug)]
struct Start {
    partition: PartitionId,
    /// The start no longer counts after this time, so that a partition without a quorum does not block the others.
    until: Monotonic,
}

/// The deferred leaders of one core. An entry can outlive its leader.
#[derive(Debug, Default)]
pub(crate) struct DeferredLeaders {
    queue: VecDeque<PartitionId>,
    /// The starts in progress, oldest first.
    starting: VecDeque<Start>,
}

impl DeferredLeaders {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.starting.is_empty()
    }

    /// Ends the start of a leader whose epoch entry is committed.
    pub(super) fn on_started(&mut self, id: PartitionId) {
        self.starting.retain(|start| start.partition != id);
    }
}

/// Starts queued leaders up to the core's limit. None starts while the core `is_opening` logs, because
/// an unopened log serves no request and would wait for the same disk.
pub(super) fn start_queued(
    replicas: &mut PartitionMap<Box<Replica>>,
    is_opening: bool,
    cx: &mut Context,
) {
    let now = cx.now;
    let limit = cx.env.settings.replication.background_starts_max;
    let is_over = |start: &mut Start| {
        start.until <= now
            || replicas
                .get(&start.partition)
                .and_then(|replica| replica.startup())
                != Some(Startup::Starting)
    };
    while cx.deferred.starting.pop_front_if(is_over).is_some() {}
    while cx.deferred.starting.len() < limit
        && !is_opening
        && !cx.env.is_stopping
        && let Some(id) = cx.deferred.queue.pop_front()
    {
        if let Some(replica) = replicas.get_mut(&id) {
            replica.start_if_deferred(cx);
        }
    }
}

/// Whether the topic has had a cutover, which waits for the commits of its sources.
pub(super) fn has_cutover(topic: TopicId, env: &Environment) -> bool {
    env.image
        .slot_map(topic)
        .is_some_and(|slot_map| slot_map.epoch() > 0)
}

impl Replica {
    fn startup(&self) -> Option<Startup> {
        self.role.leader().map(|leader| leader.startup)
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.startup() == Some(Startup::Deferred)
    }

    fn may_defer(&self, env: &Environment) -> bool {
        let partition = self.store.metadata(env);
        let settings = &env.settings.replication;
        let topic = env.image.topic(self.partition().topic);
        topic.is_some_and(|topic| {
            !topic.internal && topic.partition_count() > settings.eager_partitions_max
        }) && self.store.epoch == LeaderEpoch::ZERO
            && self.role.leads_other_voters()
            && partition.remote.is_none()
            && !has_cutover(self.partition().topic, env)
            && partition
                .replicas
                .iter()
                .all(|replica| !replica.initialized && replica.votes.any() && !replica.retiring)
    }

    /// Creates the files of a new leader's log, or queues their creation.
    pub(super) fn initialize_or_defer(&mut self, cx: &mut Context) {
        let id = self.partition();
        let may_defer = self.may_defer(cx.env);
        match self.role.leader_mut() {
            Some(leader) if may_defer => {
                leader.startup = Startup::Deferred;
                cx.deferred.queue.push_back(id);
            }
            _ => self.store.log.initialize(cx.disk(id)),
        }
    }

    /// Starts a deferred leader that has a learner or a retiring voter. The change waits for the leader's reports, and
    /// meanwhile counts toward the cluster's limit of concurrent moves.
    pub(super) fn start_if_replicas_change(&mut self, cx: &mut Context) {
        if self.is_deferred() && !self.may_defer(cx.env) {
            self.start_if_deferred(cx);
        }
    }

    /// Starts a deferred leader, regardless of the core's limit. A rejected first write could be overtaken by a later one.
    #[inline]
    pub(super) fn start_if_deferred(&mut self, cx: &mut Context) {
        let id = self.partition();
        let leader = self.role.leader_mut();
        let Some(leader) = leader.filter(|leader| leader.startup == Startup::Deferred) else {
            return;
        };
        leader.start(cx.now);
        self.store.log.initialize(cx.disk(id));
        let timeout_ms = cx.env.settings.replication.commit_timeout_ms;
        let until = cx.now.plus_ms(timeout_ms / 2);
        cx.deferred.starting.push_back(Start {
            partition: id,
            until,
        });
        cx.scheduler.mark_dirty(id);
    }
}
