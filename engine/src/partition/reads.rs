//! Decides whether a replica may serve a client's read, including follower fetching (KIP-392).
//!
//! Invariants:
//! 1. A follower serves only committed records, and only while it is in contact with its leader. A
//!    consumer waits on an isolated follower for at most one fetch.
//! 2. A consumer is only redirected to a replica that has the requested offset and keeps up with
//!    the leader.

use alloc::vec::Vec;

use super::Replica;
use super::epochs::{EpochHistory, divergence};
use crate::context::{Context, Environment};
use crate::ids::{BrokerId, LeaderEpoch, LogId, Offset};
use crate::log::{BatchChunks, ReadStatus};
use crate::rejection::Rejection;
use crate::request::{EpochEnd, FetchPartition, FetchRejection, Fetched};

/// A partition counts as having consumers for this long after a read, in milliseconds.
const READER_IDLE_TIMEOUT_MS: u64 = 60_000;

impl Replica {
    /// Checks that the replica may serve a read that requires the leader.
    pub(super) fn check_leader_read(
        &self,
        client_epoch: Option<LeaderEpoch>,
        env: &Environment,
    ) -> Result<(), Rejection> {
        self.check_leader()?;
        self.check_lease(env)?;
        self.check_epoch(client_epoch)?;
        self.check_readable()
    }

    /// Admits a fetch. Returns a response without records if the client must truncate its log or
    /// fetch from another replica, and `None` if the read can proceed.
    pub(crate) fn admit_fetch(
        &mut self,
        requested: &FetchPartition,
        client_zone: Option<&str>,
        env: &Environment,
    ) -> Result<Option<Fetched>, Rejection> {
        self.check_can_serve_fetch(client_zone, env)?;
        let mut response = self.fetched(BatchChunks::new());
        if let Some(diverging) = self.check_range(requested)? {
            response.diverging = Some(diverging);
        } else if let Some(broker) = self.preferred_replica(requested.offset, client_zone, env) {
            response.preferred_replica = Some(broker);
        } else {
            self.last_read_at = Some(env.now.monotonic);
            return Ok(None);
        }
        Ok(Some(response))
    }

    /// Checks that the replica is the leader, or a follower in the client's zone.
    fn check_can_serve_fetch(
        &self,
        client_zone: Option<&str>,
        env: &Environment,
    ) -> Result<(), Rejection> {
        let Some(follower) = self.follower_state() else {
            self.check_leader()?;
            return self.check_lease(env);
        };
        let is_same_zone = client_zone.is_some() && client_zone == env.zone_of(env.settings.broker);
        let has_leader_contact =
            follower.last_message.is_some() && follower.last_message_at >= env.lease_window_start();
        match is_same_zone && has_leader_contact && self.election_epoch.is_none() {
            true => Ok(()),
            false => Err(Rejection::NotLeader),
        }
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
        let log = self.leader_offsets();
        let caught_up = self.followers().iter().filter(|follower| {
            follower.match_offset() >= Some(offset)
                && follower.has_responded_since(env.lease_window_start())
                && follower.is_nearly_caught_up(&log, &env.settings.replication)
        });
        let mut brokers = caught_up.filter_map(|it| self.live_broker_of(it.log_id, env));
        brokers.find(|broker| env.zone_of(*broker) == Some(zone))
    }

    /// Validates the fetch epoch and offset. Returns the diverging epoch if the caller's log diverges.
    pub(crate) fn check_range(
        &self,
        requested: &FetchPartition,
    ) -> Result<Option<EpochEnd>, Rejection> {
        self.check_epoch(requested.leader_epoch)?;
        self.check_readable()?;
        if requested.offset < self.log.start() {
            return Err(self.out_of_range(requested.offset));
        }
        if let Some(last) = requested.last_fetched_epoch {
            let end = self.epoch_end(last);
            if let Some(diverging) = divergence(end, last, requested.offset)? {
                return Ok(Some(diverging));
            }
        }
        // An offset between the high watermark and the log end is not yet readable, but is in range.
        if requested.offset > self.log.end() {
            return Err(self.out_of_range(requested.offset));
        }
        Ok(None)
    }

    pub(super) fn out_of_range(&self, offset: Offset) -> Rejection {
        Rejection::out_of_range(offset, self.log.start(), self.high_watermark())
    }

    pub(crate) fn fetch_error(&self, rejection: Rejection) -> FetchRejection {
        let known = self.check_readable().is_ok();
        let known = |offset: Offset| known.then_some(offset);
        FetchRejection {
            rejection,
            log_start_offset: known(self.log.start()),
            high_watermark: known(self.high_watermark()),
        }
    }

    pub(crate) fn fetched(&self, batches: BatchChunks) -> Fetched {
        Fetched {
            high_watermark: self.high_watermark(),
            log_start_offset: self.log.start(),
            batches,
            diverging: None,
            preferred_replica: None,
        }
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
        let (up_to, disk) = (self.high_watermark(), cx.disk(self.partition));
        self.log.read_bounded(offset, bytes_max, up_to, disk)
    }

    /// Whether a consumer or follower is likely to read the batches that end at `end`.
    pub(crate) fn expects_reads(&self, end: Offset, env: &Environment) -> bool {
        let is_recent = |at| env.now.monotonic.ms_since(at) < READER_IDLE_TIMEOUT_MS;
        let earliest = env.lease_window_start();
        let mut followers = self.followers().iter();
        self.last_read_at.is_some_and(is_recent)
            || followers.any(|it| it.has_responded_since(earliest) && it.match_offset() < Some(end))
    }

    /// The newest epoch at or below `epoch` and its end offset, or `None` if unknown.
    pub(crate) fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        EpochHistory::new(self, epoch).end_of(epoch)
    }

    /// The offset up to which each replica durably matches this leader's log.
    pub(crate) fn match_offsets(&self) -> Result<Vec<(LogId, Option<Offset>)>, Rejection> {
        self.check_leader()?;
        let local = (self.log.log_id(), Some(self.log.durable_end()));
        let followers = self.followers().iter();
        let ends = followers.map(|it| (it.log_id, it.match_offset()));
        Ok(core::iter::once(local).chain(ends).collect())
    }
}
