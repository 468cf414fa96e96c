//! The liveness phase of object storage. All closed segments must be uploaded, and the remote tier must
//! have only what its manifests need. Then all records are deleted, and only the state of each topic may remain.

use bytes::Bytes;
use corelog_engine::ids::{LeaderEpoch, PartitionId};
use corelog_engine::store::PATHS_MAX;
use corelog_engine::tier::TopicState;
use corelog_engine::tier::format::{Kind, ObjectName, decode};

use super::store::TIMEOUT_US;
use super::{NO_GARBAGE, ObjectPlan};
use crate::cluster::clients::SCENARIO_CLIENT;
use crate::cluster::world::{INVARIANT_LIVENESS, World};
use crate::violation::{CheckResult, Violation, ensure};

/// The interval between checks, in milliseconds.
const POLL_INTERVAL_MS: u64 = 1_000;

impl World {
    /// Ends the faults of the store, and waits until brokers have seen and forgotten the last failure.
    pub(in crate::cluster) fn clear_store_faults(&mut self) -> CheckResult {
        let plan = &mut self.plan.objects;
        if !plan.is_enabled {
            return Ok(());
        }
        *plan = ObjectPlan {
            is_enabled: true,
            latency_us: 2_000,
            payload_one_in: plan.payload_one_in,
            ..ObjectPlan::default()
        };
        self.objects.store.unavailable_until_us = 0;
        self.run_for_ms(TIMEOUT_US / 1_000 + 1_500)
    }

    /// Checks that uploads finish and that all garbage is collected. Producers must have stopped.
    pub(in crate::cluster) fn drain_store(&mut self) -> CheckResult {
        if !self.plan.objects.is_enabled {
            return Ok(());
        }
        // A payload is kept while a replica that may have its reference is down.
        self.clear_faults()?;
        self.plan.client_pause_us = 4_000_000;
        if self.rng.one_in(10) {
            self.trace.cover("listing with several pages");
            self.add_orphans(2 * PATHS_MAX);
        }
        // Paced uploads of many small segments can take longer than the timeout, but must make progress.
        while let backlog @ 1.. = self.pending_upload_bytes() {
            self.poll(|world| {
                let has_shrunk = world.pending_upload_bytes() < backlog;
                ensure(has_shrunk, INVARIANT_LIVENESS, || {
                    format!(
                        "{backlog} bytes are not uploaded; {}",
                        world.describe_state()
                    )
                })
            })?;
        }
        self.poll(|world| {
            let pending = world.pending_upload();
            ensure(pending.is_none(), INVARIANT_LIVENESS, || {
                format!("{pending:?} is not uploaded; {}", world.describe_state())
            })?;
            world.check_garbage(|path| {
                path.starts_with("payloads/") || world.objects.tiers.is_needed(path)
            })
        })?;
        // Most records are now only in the remote tier.
        for partition in self.user_partitions().repeat(4) {
            if let Some(route) = self.route(partition) {
                self.look_up_timestamp(SCENARIO_CLIENT, route, partition);
            }
        }
        // A payload that is released too early is deleted within this time.
        let has_payloads = self.plan.objects.payload_one_in > 0;
        self.run_for_ms(if has_payloads {
            self.plan.core.config.object_grace_ms * 2
        } else {
            500
        })?;
        if self.rng.one_in(4) {
            for partition in self.user_partitions() {
                self.reconfigure(partition.topic, false);
            }
            self.run_for_ms(2 * POLL_INTERVAL_MS)?;
        }
        let deletes_topics = self.plan.delivery.groups.is_empty() && self.rng.one_in(3);
        self.poll(|world| {
            world.delete_everything(deletes_topics);
            world.check_garbage(|_| false)?;
            let cores = world
                .brokers
                .iter()
                .flat_map(|broker| broker.running_cores());
            let bytes: u64 = cores
                .flat_map(|core| core.state.object_usage())
                .map(|usage| usage.1)
                .sum();
            ensure(bytes == 0, NO_GARBAGE, || {
                format!("the catalog counts {bytes} bytes")
            })
        })
    }

    /// Adds objects that failed uploads could have left behind to each remote log and to the catalog.
    fn add_orphans(&mut self, count: usize) {
        let image = &self.consensus.image;
        let mut paths = self.orphaned_payloads(count);
        for (id, partition) in image.partitions() {
            for log in partition.remote.iter().cycle().take(count) {
                let base = self.rng.below(log.end.get() + 10);
                let name = ObjectName {
                    kind: self
                        .rng
                        .pick(&[Kind::Manifest, Kind::Page, Kind::Index, Kind::Part]),
                    base,
                    end: base + self.rng.between(1, 10),
                    epoch: LeaderEpoch::ZERO,
                    attempt: self.rng.below(u64::MAX),
                };
                paths.push(name.path(id));
            }
        }
        self.objects
            .store
            .objects
            .extend(paths.into_iter().map(|path| (path, Bytes::new())));
    }

    /// Runs until `check` passes.
    pub(in crate::cluster) fn poll(
        &mut self,
        check: impl Fn(&mut Self) -> CheckResult,
    ) -> CheckResult {
        let deadline_us = self.now_us + self.plan.liveness_timeout_us;
        loop {
            self.check_remote_logs()?;
            match check(self) {
                Err(_) if self.now_us < deadline_us => self.run_for_ms(POLL_INTERVAL_MS)?,
                result => return result,
            }
        }
    }

    /// The size of the closed segments that wait for their upload on the running leaders.
    fn pending_upload_bytes(&self) -> u64 {
        let pending = |id: PartitionId| {
            let leader = self.consensus.image.partition(id)?.leader;
            let (_, replica, _) = self.broker(leader).replica(id)?;
            Some(replica.describe().remote?.pending_bytes)
        };
        self.user_partitions().into_iter().filter_map(pending).sum()
    }

    /// A partition whose leader has a closed segment that waits for its upload.
    fn pending_upload(&self) -> Option<PartitionId> {
        self.user_partitions().into_iter().find(|id| {
            let leader = self
                .consensus
                .image
                .partition(*id)
                .map(|partition| partition.leader);
            let replica = leader.and_then(|leader| self.broker(leader).replica(*id));
            replica.is_none_or(|replica| {
                replica
                    .1
                    .describe()
                    .remote
                    .is_some_and(|remote| remote.pending_bytes > 0)
            })
        })
    }

    /// Checks that a restore would find the current state of every topic that has been tiered. Returns their paths.
    fn current_topic_states(&self) -> Result<Vec<&String>, Violation> {
        let image = &self.consensus.image;
        let mut paths = Vec::new();
        for (id, partition) in image.partitions() {
            let topic = image.topic(id.topic);
            if id.partition.0 != 0 || partition.remote.is_none() {
                continue;
            }
            let Some(topic) = topic else {
                continue;
            };
            let start = |(id, _)| image.remote_log(id).unwrap_or_default().start;
            let is_current = |state: TopicState| {
                let starts = state.logs.iter().map(|log| log.start);
                state.description.settings == topic.settings && starts.eq(topic.iter().map(start))
            };
            let prefix = Kind::State.prefix(id);
            let mut objects = self.objects.store.objects.iter();
            let newest = objects.rfind(|(path, _)| path.starts_with(&prefix));
            ensure(
                newest.is_some_and(|(_, bytes)| decode(bytes).is_ok_and(is_current)),
                "the store has the last state of every tiered topic",
                || format!("{id}: {newest:?}; {}", self.describe_state()),
            )?;
            paths.extend(newest.map(|(path, _)| path));
        }
        Ok(paths)
    }

    fn check_garbage(&self, is_needed: impl Fn(&str) -> bool) -> CheckResult {
        let store = &self.objects.store;
        let states = self.current_topic_states()?;
        let paths = store.objects.keys();
        let garbage =
            Vec::from_iter(paths.filter(|path| !is_needed(path) && !states.contains(path)));
        let unpurged: Vec<_> = self.consensus.image.deleted_remote_topics().collect();
        ensure(
            garbage.is_empty() && unpurged.is_empty() && store.pending_writes == 0,
            NO_GARBAGE,
            || {
                format!(
                    "{garbage:?}, deleted topics {unpurged:?}; {}",
                    self.describe_state()
                )
            },
        )
    }

    /// Requests the deletion of all topics, or of all their records.
    fn delete_everything(&mut self, deletes_topics: bool) {
        let topics = self
            .consensus
            .image
            .topics()
            .filter(|topic| !topic.internal);
        let partitions =
            topics.flat_map(|topic| topic.iter().map(|(id, partition)| (id, partition.leader)));
        for (id, leader) in partitions.collect::<Vec<_>>() {
            let range = self
                .broker(leader)
                .replica(id)
                .map(|replica| replica.1.describe());
            if deletes_topics {
                self.request_deletion(id.topic);
            } else if let Some(range) =
                range.filter(|range| range.log_start_offset < range.high_watermark)
            {
                self.delete_records(SCENARIO_CLIENT, id, range.high_watermark.get());
            }
        }
    }
}
