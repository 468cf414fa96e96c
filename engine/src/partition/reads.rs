//! Decides whether a replica may serve a client's read, including follower fetching (KIP-392).
//!
//! Invariants:
//! 1. A follower serves only committed records, and only while it is in contact with its leader. A
//!    consumer waits on an isolated follower for at most one fetch.
//! 2. A consumer is only redirected to a replica that has the requested offset and keeps up with
//!    the leader.
//! 3. A follower serves no record that it knows the leader has deleted.

use alloc::vec::Vec;
use core::ops::Range;

use super::Replica;
use super::epochs::{EpochHistory, divergence};
use super::leader::LeaderState;
use super::store::Store;
use crate::context::{Context, Environment};
use crate::health::DegradedPartition;
use crate::health::FOLLOWER_LAG_RECORDS_MAX;
use crate::ids::{BrokerId, LeaderEpoch, LogId, Offset};
use crate::load::Traffic;
use crate::log::{BatchChunks, DiskQueue, EpochEnd, FoundRecord, LogPhase, ReadStatus, TimeQuery};
use crate::partition::operation::{FetchPartition, FetchRejection, Fetched};
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// A partition counts as having consumers for this long after a read, in milliseconds.
const READER_IDLE_TIMEOUT_MS: u64 = 60_000;

/// Whether the followers on a broker serve the consumers of `zone`. A stopping broker sends them back to the leaders.
fn serves_zone(broker: BrokerId, zone: &str, env: &Environment) -> bool {
    let broker = env.image.broker(broker);
    broker.is_some_and(|broker| broker.zone == zone && !broker.stopping)
}

impl Store {
    /// Checks the client's leader epoch against the replica's (KIP-320).
    ///
    /// # Errors
    /// [`Rejection::FencedLeaderEpoch`] if it is older, and [`Rejection::UnknownLeaderEpoch`] if it
    /// is newer.
    pub fn check_epoch(&self, client_epoch: Option<LeaderEpoch>) -> Result<(), Rejection> {
        match client_epoch {
            Some(epoch) if epoch < self.epoch => Err(Rejection::FencedLeaderEpoch),
            Some(epoch) if epoch > self.epoch => Err(Rejection::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    /// Checks that the log is readable.
    ///
    /// # Errors
    /// If the log is recovering, stopped, corrupt or removed.
    pub fn check_readable(&self) -> Result<(), Rejection> {
        match self.log.phase() {
            LogPhase::Ready | LogPhase::Truncating | LogPhase::Stopping | LogPhase::Failed => {
                Ok(())
            }
            LogPhase::Recovering | LogPhase::Stopped => Err(Rejection::NotLeader),
            LogPhase::Corrupt => Err(Rejection::StorageError),
            LogPhase::Removed => Err(Rejection::UnknownTopicOrPartition),
        }
    }

    /// Validates the fetch epoch and offset. Returns the diverging epoch if the caller's log diverges.
    pub fn check_range(&self, requested: &FetchPartition) -> Result<Option<EpochEnd>, Rejection> {
        self.check_epoch(requested.leader_epoch)?;
        self.check_readable()?;
        if requested.offset < self.log_start() {
            return Err(self.out_of_range(requested.offset));
        }
        // After a truncation, the client's offset can be beyond the log end. Divergence is checked first, so that the
        // client learns where to resume instead of resetting its offset.
        if let Some(last) = requested.last_fetched_epoch
            && let Some(diverging) = divergence(self.epoch_end(last), last, requested.offset)?
        {
            return Ok(Some(diverging));
        }
        // An offset between the high watermark and the log end is not yet readable, but is in range.
        if requested.offset > self.log.end() {
            return Err(self.out_of_range(requested.offset));
        }
        Ok(None)
    }

    pub(super) fn out_of_range(&self, offset: Offset) -> Rejection {
        Rejection::out_of_range(offset, self.log_start(), self.high_watermark())
    }

    /// Whether `offset` is committed and retained, and the log is readable.
    pub(crate) fn can_read_committed(&self, offset: Offset) -> bool {
        self.check_readable().is_ok() && (self.log.start()..self.high_watermark()).contains(&offset)
    }

    /// Reads committed batches from the log. The read fails with `LogError::Oversized` if the first
    /// batch on disk exceeds `bytes_max`.
    pub(crate) fn read_committed(
        &mut self,
        offset: Offset,
        bytes_max: usize,
        cx: &mut Context,
    ) -> ReadStatus<BatchChunks> {
        let up_to = self.high_watermark();
        let disk = cx.disk(self.partition);
        self.log.read_bounded(offset, bytes_max, up_to, disk)
    }

    pub(crate) fn read(
        &mut self,
        range: Range<Offset>,
        bytes_max: usize,
        cx: &mut Context,
    ) -> ReadStatus<BatchChunks> {
        let disk = cx.disk(self.partition);
        self.log.read(range.start, bytes_max, range.end, disk)
    }

    pub(crate) fn find_by_timestamp(
        &mut self,
        query: TimeQuery,
        up_to: Offset,
        disk: &mut dyn DiskQueue,
    ) -> ReadStatus<Option<FoundRecord>> {
        self.log.find_by_timestamp(query, up_to, disk)
    }

    /// The newest epoch at or below `epoch` and its end offset, or `None` if unknown.
    pub(crate) fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        EpochHistory::new(self, epoch).end_of(epoch)
    }
}

impl Replica {
    /// The number of committed records that the slowest follower has not acknowledged, or 0 if this
    /// replica is not the leader.
    pub fn follower_lag(&self) -> u64 {
        let start = self.store.log.start();
        let end = self.store.high_watermark();
        let followers = self.role.followers().iter();
        let matched = followers.map(|follower| follower.match_offset().unwrap_or(start).max(start));
        end.get().saturating_sub(matched.min().unwrap_or(end).get())
    }

    /// The brokers of the voting followers that lag by more than [`FOLLOWER_LAG_RECORDS_MAX`].
    pub(crate) fn followers_behind<'a>(
        &'a self,
        env: &'a Environment,
    ) -> impl Iterator<Item = BrokerId> {
        let start = self.store.log.start();
        let end = self.store.high_watermark();
        let behind = self.role.followers().iter().filter(move |follower| {
            let matched = follower.match_offset().unwrap_or(start).max(start);
            follower.is_voter && end.get().saturating_sub(matched.get()) > FOLLOWER_LAG_RECORDS_MAX
        });
        behind.filter_map(|follower| Some(self.store.address_of(follower.log_id, env)?.broker))
    }

    /// The records and bytes that this replica has appended as the leader since it was opened.
    pub fn ingress(&self) -> Traffic {
        self.store.ingress
    }

    /// The [`Traffic::load`] per second of the recent appends, as the leader or as a follower.
    pub fn write_load(&self) -> u64 {
        self.store.meter.load()
    }

    /// Checks that the replica may serve a read that requires the leader.
    pub(super) fn check_leader_read(
        &self,
        client_epoch: Option<LeaderEpoch>,
        env: &Environment,
    ) -> Result<(), Rejection> {
        self.check_leader()?;
        // A leader that is cut off from its quorum may have been replaced without knowing it.
        self.role.check_lease(env)?;
        self.store.check_epoch(client_epoch)?;
        self.store.check_readable()
    }

    /// The offset below which this replica serves no records. A follower that is catching up may still have earlier ones.
    pub fn readable_start(&self) -> Offset {
        let leader_start = self
            .role
            .follower()
            .map(|follower| follower.leader_log_start());
        self.store.log_start().max(leader_start.unwrap_or_default())
    }

    /// The log start offset for a fetch response. A follower of a tiered partition deletes local segments when its leader
    /// does, which can be before its metadata has their upload. It therefore reports only what the metadata has deleted.
    fn reported_start(&self) -> Offset {
        let tiering = self.store.tiering();
        if tiering.is_enabled && self.role.follower().is_some() {
            tiering.remote.unwrap_or_default().start
        } else {
            self.store.log_start()
        }
    }

    pub(crate) fn fetch_error(&self, rejection: Rejection) -> FetchRejection {
        let known = self.check_readable().is_ok();
        let known = |offset: Offset| known.then_some(offset);
        FetchRejection {
            rejection,
            log_start_offset: known(self.reported_start()),
            high_watermark: known(self.store.high_watermark()),
        }
    }

    pub(crate) fn fetched(&self, batches: BatchChunks) -> Fetched {
        Fetched {
            high_watermark: self.store.high_watermark(),
            log_start_offset: self.reported_start(),
            batches,
            diverging: None,
            preferred_replica: None,
            last_stable_offset: self.store.unstable_from(),
            aborted: Vec::new(),
        }
    }

    /// Admits a fetch. Returns a response without records if the client must truncate its log or
    /// fetch from another replica, and `None` if the read can proceed.
    pub(crate) fn admit_fetch(
        &mut self,
        requested: &FetchPartition,
        client_zone: Option<&str>,
        cx: &mut Context,
    ) -> Result<Option<Fetched>, Rejection> {
        let env = cx.env;
        if let Some(follower) = self.role.follower() {
            let is_local =
                client_zone.is_some_and(|zone| serves_zone(env.settings.broker, zone, env));
            let has_contact =
                follower.has_leader_contact_since(env.lease_window_start(), &env.link_contacts);
            // Only the leader reads the remote tier.
            let is_remote =
                self.store.tiering.is_some() && requested.offset < self.store.log.start();
            let is_deleted =
                (self.store.log_start()..self.readable_start()).contains(&requested.offset);
            // `NotLeader` sends the consumer back to the leader. On an isolated follower, it would otherwise keep
            // waiting for records that never arrive.
            if !is_local || !has_contact || is_remote || is_deleted || self.election_epoch.is_some()
            {
                return Err(Rejection::NotLeader);
            }
        } else {
            self.check_leader()?;
            self.role.check_lease(env)?;
        }
        let mut response = self.fetched(BatchChunks::new());
        if let Some(diverging) = self.store.check_range(requested)? {
            response.diverging = Some(diverging);
        } else if let Some(broker) = self.preferred_replica(requested.offset, client_zone, env) {
            response.preferred_replica = Some(broker);
        } else {
            // The leader delays new high watermarks for a follower without consumers, until an
            // acknowledgment tells it that there is one.
            if !self.has_consumers(cx.now)
                && let Some(follower) = self.role.follower_mut()
            {
                follower.schedule_ack();
                cx.scheduler.mark_dirty(self.store.partition);
            }
            self.last_read_at = Some(cx.now);
            return Ok(None);
        }
        Ok(Some(response))
    }

    /// Returns a broker with a caught-up follower in the client's zone, if this leader is in a
    /// different zone.
    fn preferred_replica(
        &self,
        offset: Offset,
        client_zone: Option<&str>,
        env: &Environment,
    ) -> Option<BrokerId> {
        let zone = client_zone.filter(|zone| env.zone_of(env.settings.broker) != Some(zone))?;
        let log = Some(self.store.leader_offsets()).filter(|log| log.start <= offset)?;
        let caught_up = self.role.followers().iter().filter(|follower| {
            follower.has_reached(offset)
                && follower.has_contact_since(env.lease_window_start(), &env.link_contacts)
                && follower.is_nearly_caught_up(&log, &env.settings.replication, env.now.monotonic)
        });
        let mut brokers =
            caught_up.filter_map(|follower| self.store.live_broker_of(follower.log_id, env));
        brokers.find(|broker| serves_zone(*broker, zone, env))
    }

    /// Whether a consumer has fetched from this replica recently.
    pub(super) fn has_consumers(&self, now: Monotonic) -> bool {
        self.last_read_at
            .is_some_and(|at| now.ms_since(at) < READER_IDLE_TIMEOUT_MS)
    }

    /// Whether a consumer or follower is likely to read the batches that end at `end`.
    pub(crate) fn expects_reads(&self, end: Offset, env: &Environment) -> bool {
        let earliest = env.lease_window_start();
        let mut followers = self.role.followers().iter();
        self.has_consumers(env.now.monotonic)
            || followers.any(|follower| {
                follower.has_contact_since(earliest, &env.link_contacts)
                    && !follower.has_reached(end)
            })
    }

    /// See [`TailCache::overhead_bytes`](super::tail_cache::TailCache::overhead_bytes).
    pub(crate) fn tail_overhead_bytes(&self, end: Offset, bytes: usize) -> usize {
        self.store.tail().overhead_bytes(end, bytes)
    }

    /// An offset below which no replica serves records again, even after an election.
    pub(crate) fn replicated_start(&self) -> Offset {
        let start = self.store.log_start();
        let store = &self.store;
        let recorded = store.tiering().remote.unwrap_or_default().start;
        let since = store.start_confirmable_at();
        let mut followers = self.role.followers().iter();
        // A follower that has not stored the new start could be elected, and serve the deleted records again.
        if followers
            .all(|follower| follower.has_reached(start) && follower.has_stored_start(start, since))
        {
            start
        } else {
            recorded
        }
    }

    /// The offset up to which each replica durably matches this leader's log.
    pub(crate) fn match_offsets(&self) -> Result<Vec<(LogId, Option<Offset>)>, Rejection> {
        self.check_leader()?;
        let local = (self.store.log.log_id(), Some(self.store.log.durable_end()));
        let followers = self.role.followers().iter();
        let ends = followers.map(|follower| (follower.log_id, follower.match_offset()));
        Ok(core::iter::once(local).chain(ends).collect())
    }

    /// The health report of a partition's leader. `None` on other replicas and for a healthy partition.
    pub(crate) fn degradation(&self, env: &Environment) -> Option<DegradedPartition> {
        let now = env.now.monotonic;
        let mut is_available = !self.store.has_failed();
        let mut lagging = Vec::new();
        // The followers of a new partition are still creating their logs, and nothing is committed.
        let is_starting = |leader: &LeaderState| {
            let is_empty = leader.is_provisional() || self.log().end() == Offset::ZERO;
            (leader.is_new(now) && is_empty) || leader.is_taking_over(now)
        };
        if self
            .role
            .leader()
            .is_some_and(|leader| leader.is_provisional() || !is_starting(leader))
        {
            is_available &= self.role.check_control_lease(env).is_ok();
        }
        if self
            .role
            .leader()
            .is_some_and(|leader| !is_starting(leader))
        {
            let behind = self.role.followers().iter();
            let behind = behind.filter(|follower| !follower.is_in_sync(&env.link_contacts, now));
            lagging.extend(behind.map(|follower| follower.log_id));
        }
        // The metadata is looked up last, because this runs for every active replica twice a second.
        let is_degraded = !is_available || !lagging.is_empty();
        (is_degraded && self.store.is_assigned_leader(env)).then(|| DegradedPartition {
            partition: self.partition(),
            epoch: self.store.metadata(env).leader_epoch,
            is_available,
            lagging,
        })
    }
}
