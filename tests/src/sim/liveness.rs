//! The liveness phase: faults stop, and the broker must recover in bounded time.

use bytes::Bytes;
use corelog_engine::disk::{DiskLevel, LogFile};
use corelog_engine::effect::Event;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::limits::BLOCK_BYTES;
use corelog_engine::log::LogPhase;
use corelog_engine::request::{Fetch, FetchPartition};
use corelog_engine::time::Monotonic;

use super::faults::DiskFaults;
use super::pending::PendingRequest;
use super::violation::{CheckResult, ensure};
use super::world::{Incarnation, World};

/// Timeout for each liveness check, in microseconds.
const LIVENESS_TIMEOUT_US: u64 = 120_000_000;

impl World {
    /// Stops injecting faults and checks that the broker recovers.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn check_liveness(&mut self) -> CheckResult {
        self.record_trace(&[19], || "liveness phase begins".to_string());
        self.in_liveness_phase = true;
        self.disk.faults = DiskFaults::default();
        self.disk.is_full = false;
        self.cancel_planned_exit();
        self.await_ready()?;
        self.wait("all publishes complete", |world| {
            world.unfinished_producer().is_none()
        })?;
        for partition in self.intact_partitions() {
            self.probe(partition)?;
        }
        self.check_all()?;
        // Restart and repeat the checks with only the on-disk state.
        if self.rng.one_in(2) {
            self.crash();
        } else {
            let start_count = self.start_count();
            self.stop(u64::MAX)?;
            self.wait("the process stops", |world| {
                world.incarnation.is_none() || world.start_count() > start_count
            })?;
        }
        self.await_ready()?;
        self.check_all()?;
        self.wait("idle logs release preallocated space", |world| {
            world
                .intact_partitions()
                .iter()
                .all(|partition| world.has_released_space(*partition))
        })
    }

    /// Whether the segment files are no larger than their data plus the minimum preallocation.
    fn has_released_space(&self, partition: PartitionId) -> bool {
        let files = self.disk.directories.get(&partition).into_iter().flatten();
        let segments = files.filter(|(name, _)| matches!(name, LogFile::Segment(_)));
        let file_bytes: u64 = segments.map(|(_, file)| file.bytes.len() as u64).sum();
        let slack = self.plan.core.log.extend_bytes.0 + BLOCK_BYTES as u64;
        let log = self
            .incarnation
            .as_ref()
            .and_then(|incarnation| incarnation.core.describe(partition));
        log.is_some_and(|log| file_bytes <= log.log_bytes + slack)
    }

    fn await_ready(&mut self) -> CheckResult {
        // Logs that stopped after a disk fault reopen automatically.
        self.wait("the core becomes ready", |world| {
            let is_ready = |incarnation: &Incarnation| {
                incarnation.core.is_ready() && incarnation.core.has_reopened()
            };
            world.has_applied_all_metadata() && world.incarnation.as_ref().is_some_and(is_ready)
        })?;
        self.step(Event::DiskLevel(DiskLevel::Normal))?;
        self.check_phases()
    }

    fn check_all(&mut self) -> CheckResult {
        self.wait("all fetches complete", |world| {
            world.requests.values().all(|pending| !pending.is_fetch())
        })?;
        for partition in self.readable_partitions() {
            self.read_all(partition)?;
        }
        self.check_sealed_segments()?;
        self.check_groups()?;
        self.check_budget()
    }

    /// Checks that sealed segments are plain Kafka segments: complete batches with no trailing
    /// bytes.
    fn check_sealed_segments(&mut self) -> CheckResult {
        let mut torn = Vec::new();
        for (partition, files) in &self.disk.directories {
            let is_sealed = |base: &Offset| files.contains_key(&LogFile::Seal(*base));
            for (file, contents) in files {
                let LogFile::Segment(base) = file else {
                    continue;
                };
                let mut batches = corelog_batch::batches(Bytes::copy_from_slice(&contents.bytes));
                if is_sealed(base) && !batches.all(|batch| batch.is_ok()) {
                    torn.push((*partition, *base));
                }
            }
        }
        torn.into_iter().try_for_each(|(partition, base)| {
            let is_intact = self.is_intact(partition);
            ensure(
                !is_intact,
                "a sealed segment contains only complete batches",
                || format!("{partition}, segment {base}"),
            )
        })
    }

    /// Either crashes the process now or cancels its planned exit. A process that is shutting down
    /// always crashes.
    fn cancel_planned_exit(&mut self) {
        let Some(incarnation) = &mut self.incarnation else {
            return;
        };
        if incarnation.is_stopping || self.rng.one_in(2) {
            self.crash();
        } else if let Some(incarnation) = &mut self.incarnation {
            incarnation.cancel_exit();
        }
    }

    /// Processes events until `is_done` returns `true`.
    fn wait(
        &mut self,
        description: &'static str,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> CheckResult {
        let deadline = self.now_us + LIVENESS_TIMEOUT_US;
        while !is_done(self) {
            let progressed = self.now_us < deadline && self.run_next_event()?;
            ensure(
                progressed,
                "the broker recovers in bounded time after faults stop",
                || {
                    format!(
                        "waiting until {description}: timed out after {} s; {}",
                        LIVENESS_TIMEOUT_US / 1_000_000,
                        self.describe_state()
                    )
                },
            )?;
        }
        Ok(())
    }

    fn describe_state(&self) -> String {
        let Some(incarnation) = &self.incarnation else {
            return "the broker is not running".to_string();
        };
        let logs: Vec<String> = incarnation
            .core
            .replicas()
            .map(|replica| {
                format!(
                    "{} {:?} {:?}",
                    replica.partition(),
                    replica.log.phase(),
                    replica.describe()
                )
            })
            .collect();
        format!(
            "ready: {}; {}",
            incarnation.core.is_ready(),
            logs.join("; ")
        )
    }

    fn check_phases(&mut self) -> CheckResult {
        let Some(incarnation) = &self.incarnation else {
            return Ok(());
        };
        let phases: Vec<(PartitionId, LogPhase)> = incarnation
            .core
            .replicas()
            .map(|replica| (replica.partition(), replica.log.phase()))
            .collect();
        for (partition, phase) in phases {
            let is_intact = self.is_intact(partition);
            ensure(
                phase == LogPhase::Ready || !is_intact,
                "an intact partition is available after a restart",
                || format!("{partition} is {phase:?}"),
            )?;
        }
        Ok(())
    }

    /// Returns the uncorrupted partitions of user topics, which must be available.
    fn intact_partitions(&mut self) -> Vec<PartitionId> {
        let topics = self.control.image.topics().filter(|topic| !topic.internal);
        let all: Vec<PartitionId> = topics
            .flat_map(|topic| topic.iter().map(|(id, _)| id))
            .collect();
        all.into_iter()
            .filter(|partition| self.is_intact(*partition))
            .collect()
    }

    /// Returns the partitions with readable logs, including corrupted ones.
    fn readable_partitions(&self) -> Vec<PartitionId> {
        let replicas = self
            .incarnation
            .iter()
            .flat_map(|incarnation| incarnation.core.replicas());
        replicas
            .filter(|replica| replica.check_readable().is_ok())
            .map(|replica| replica.partition())
            .collect()
    }

    /// Checks that the partition accepts a new batch.
    fn probe(&mut self, partition: PartitionId) -> CheckResult {
        let sent = self.build_non_idempotent(partition, 1);
        let deadline = self.now_us + LIVENESS_TIMEOUT_US;
        let pending = PendingRequest::Publish {
            client: usize::MAX,
            partition,
            batches: sent.clone(),
            is_fenced: false,
        };
        // The batch is not idempotent, so it is sent once, with a deadline beyond the liveness
        // timeout.
        self.publish(partition, &sent, pending)?;
        let is_pending = |world: &Self| {
            let mut pending = world.requests.values();
            pending.any(|pending| {
                matches!(
                    pending,
                    PendingRequest::Publish {
                        client: usize::MAX,
                        ..
                    }
                )
            })
        };
        while is_pending(self) && self.now_us < deadline && self.run_next_event()? {}
        ensure(
            self.ledger.sent(sent[0]).acknowledged,
            "an intact partition accepts publishes",
            || format!("{partition}; {}", self.describe_state()),
        )
    }

    /// Reads and verifies all records from the log start offset to the high watermark.
    fn read_all(&mut self, partition: PartitionId) -> CheckResult {
        let offsets = self
            .incarnation
            .as_ref()
            .and_then(|incarnation| incarnation.core.describe(partition));
        let Some(offsets) = offsets else {
            return Ok(());
        };
        let is_intact = self.is_intact(partition);
        self.ledger.observe_offsets(
            partition,
            offsets.log_start_offset.get(),
            offsets.high_watermark.get(),
        )?;
        let mut next = offsets.log_start_offset.get();
        for _ in 0..100_000 {
            if next >= offsets.high_watermark.get() {
                break;
            }
            let before = next;
            let part = FetchPartition {
                partition,
                offset: Offset(next),
                bytes_max: 256 << 10,
                leader_epoch: None,
                last_fetched_epoch: None,
            };
            let fetch = Fetch {
                partitions: vec![part],
                bytes_min: 0,
                bytes_max: 256 << 10,
                wait_until: Monotonic(self.now_us),
                client_zone: None,
            };
            self.next_fetch_offset = None;
            self.send_fetch(usize::MAX, fetch)?;
            self.wait("a fetch completes", |world| {
                world.requests.values().all(|part| !part.is_fetch())
            })?;
            next = self.next_fetch_offset.unwrap_or(next);
            if next == before {
                // Only a corrupted partition may fail to make progress.
                ensure(
                    !is_intact,
                    "records below the high watermark are readable",
                    || format!("{partition} at {next} of {:?}", offsets),
                )?;
                return Ok(());
            }
        }
        // Retention may have advanced the log start offset during the read.
        let start = self
            .ledger
            .history(partition)
            .map_or(0, |history| history.log_start_offset);
        self.ledger
            .check_complete(partition, start, offsets.high_watermark.get())
    }

    fn check_groups(&mut self) -> CheckResult {
        for client in 0..self.clients.len() {
            let Some(group) = self.clients.member(client).map(|member| member.group()) else {
                continue;
            };
            let coordinator = self.control.image.group_coordinator(group);
            if !coordinator.is_some_and(|partition| self.is_intact(partition)) {
                continue;
            }
            self.offset_fetch_successes = 0;
            self.fetch_offsets(client, group)?;
            self.wait("the coordinator responds", |world| {
                !world
                    .requests
                    .values()
                    .any(|pending| matches!(pending, PendingRequest::OffsetFetch { .. }))
            })?;
            ensure(
                self.offset_fetch_successes > 0,
                "a coordinator with an intact partition serves its groups",
                || format!("{group}; {}", self.describe_state()),
            )?;
            self.wait("the member receives its assignment", |world| {
                let member = world.clients.member(client);
                member.is_some_and(|member| member.is_stable())
            })?;
        }
        Ok(())
    }

    /// Checks that reads have released their memory reservations.
    fn check_budget(&mut self) -> CheckResult {
        let Some(incarnation) = &mut self.incarnation else {
            return Ok(());
        };
        let used = incarnation.core.budget().used_bytes();
        let cached = incarnation.core.tail_cache_bytes() + incarnation.core.readahead_bytes();
        ensure(
            used == cached,
            "memory reserved for reads is released",
            || {
                format!(
                    "{used} bytes reserved, {cached} bytes in the tail cache and readahead buffers"
                )
            },
        )
    }
}
