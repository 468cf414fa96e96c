//! A replica's view of its remote tier ([`crate::tier`]).

use bytes::Bytes;

use super::store::Store;
use super::{Replica, Role, encode_producers};
use crate::context::{Context, Environment, PartitionEffect};
use crate::disk::DiskLevel;
use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::limits::RetentionLimits;
use crate::log::ClosedSegment;
use crate::log::RetentionBounds;
use crate::metadata::{MetadataRecord, RemoteChange, RemoteLog};
use crate::mutations::{Rule, holds};
use crate::partition::operation::RemoteDescription;
use crate::rejection::Rejection;
use crate::time::{Monotonic, Now};

/// The interval at which a proposal of a log start offset is repeated, in milliseconds.
const PROPOSAL_RETRY_MS: u64 = 500;

/// A log start offset that was proposed for both tiers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProposedStart {
    pub start: Offset,
    /// When the proposal may be repeated.
    pub retry_at: Monotonic,
}

/// The metadata that concerns a partition's remote tier.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tiering {
    pub is_enabled: bool,
    /// Whether closed segments are uploaded.
    pub copies: bool,
    /// The limits of both tiers together.
    pub retention: RetentionLimits,
    pub remote: Option<RemoteLog>,
}

impl Tiering {
    /// Returns `None` for a partition that has never been tiered.
    pub(super) fn of(id: PartitionId, env: &Environment) -> Option<Self> {
        let settings = &env.image.topic(id.topic)?.settings;
        let tiering = Self {
            is_enabled: settings.is_tiered(),
            copies: settings.is_tiered() && !settings.is_remote_copy_disabled(),
            retention: settings.retention(),
            remote: env.image.remote_log(id),
        };
        tiering.is_used().then_some(tiering)
    }

    /// Whether the partition has, or will have, a remote log.
    pub fn is_used(&self) -> bool {
        self.is_enabled || self.remote.is_some()
    }

    /// The remote log, if the metadata decides which records are deleted.
    pub(super) fn governing(&self) -> Option<RemoteLog> {
        Some(self.remote.unwrap_or_default())
            .filter(|remote| self.is_enabled || remote.has_records())
    }
}

impl Store {
    pub(crate) fn tiering(&self) -> Tiering {
        self.tiering.as_deref().copied().unwrap_or_default()
    }

    pub(super) fn refresh_tiering(&mut self, env: &Environment) {
        self.tiering = Tiering::of(self.partition, env).map(Into::into);
    }

    /// The oldest retained offset of both tiers.
    pub(crate) fn log_start(&self) -> Offset {
        match self
            .tiering
            .as_ref()
            .and_then(|tiering| tiering.remote.as_ref())
        {
            Some(remote) if remote.has_records() => remote.start,
            Some(remote) => remote.start.max(self.log.start()),
            None => self.log.start(),
        }
    }

    /// The offset up to which retention may delete local segments.
    pub(super) fn deletable_end(&self) -> Offset {
        match self.tiering().governing() {
            Some(remote) if holds(Rule::VerifiedBeforeDeletion) => remote.end,
            _ => Offset(u64::MAX),
        }
    }

    /// The leader epoch of the record before `offset`.
    pub(crate) fn epoch_before(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.preceding(offset).epoch
    }

    /// The log start offset that the limits of both tiers give if they apply to the local segments.
    pub(crate) fn retention_start(&mut self, now: Now, cx: &mut Context) -> Offset {
        let limits = self.tiering().retention;
        let bounds = RetentionBounds {
            deletable_end: self.high_watermark(),
            expirable_end: self.expirable_end(cx.env),
        };
        let disk = cx.disk(self.partition);
        self.log.retention_start(limits, bounds, now, disk)
    }

    /// See [`crate::log::Log::closed_segment`].
    pub(crate) fn closed_segment(
        &mut self,
        offset: Offset,
        cx: &mut Context,
    ) -> Option<ClosedSegment> {
        self.log.closed_segment(offset, cx.disk_without_poll())
    }

    /// The producer snapshot at a committed offset.
    pub(crate) fn producers_at(&self, offset: Offset) -> Bytes {
        encode_producers(&self.producers().as_of(offset))
    }

    /// Proposes to delete the committed records below `start` from both tiers, unless it has just done so.
    pub(crate) fn propose_start(&mut self, start: Offset, cx: &mut Context) {
        let proposed = self.proposed_start;
        if start > proposed.start || cx.now >= proposed.retry_at {
            let retry_at = cx.now.plus_ms(PROPOSAL_RETRY_MS);
            self.proposed_start = ProposedStart { start, retry_at };
            cx.emit(PartitionEffect::Propose(MetadataRecord::RemoteLogChanged {
                partition: self.partition,
                epoch: self.epoch,
                change: RemoteChange::Start(start, self.epoch_before(start)),
            }));
        }
    }

    /// The size of the closed segments that wait for their upload, in bytes.
    fn upload_backlog(&self) -> u64 {
        let tiering = self.tiering.as_ref().filter(|tiering| tiering.copies);
        tiering.map_or(0, |tiering| {
            self.log
                .closed_from(tiering.remote.unwrap_or_default().end)
                .bytes
        })
    }

    pub(super) fn describe_remote(&self) -> Option<RemoteDescription> {
        let tiering = self.tiering.as_ref()?;
        let remote = tiering.governing()?;
        let closed = tiering.copies.then(|| self.log.closed_from(remote.end));
        let pending = closed.unwrap_or_default();
        Some(RemoteDescription {
            local_start: self.log.start().max(remote.start),
            end: remote.end,
            bytes: remote.bytes(),
            pending_bytes: pending.bytes,
            pending_since_ms: pending.since_ms,
        })
    }
}

impl Replica {
    /// Makes a leader's local log follow a log start offset in the metadata. Returns whether it is still behind.
    pub(crate) fn follow_remote_start(&mut self, cx: &mut Context) -> bool {
        let start = self.store.log_start();
        let is_behind = self.log().start() < start;
        if is_behind && self.role.follower().is_none() {
            self.store
                .advance_log_start(start.min(self.high_watermark()), cx);
        }
        is_behind
    }

    /// Whether the log ends below the remote log, or has other records at its end.
    pub(super) fn lacks_remote_records(&self, env: &Environment) -> bool {
        let remote = self.store.tiering().remote.unwrap_or_default();
        let log = self.log();
        let loss_epoch = self.store.metadata(env).loss_epoch;
        if log.end() < remote.end {
            return loss_epoch.is_some() || log.end() == Offset::ZERO;
        }
        let epochs = remote.end_epoch.zip(self.store.epoch_before(remote.end));
        let predates_loss = remote
            .manifest
            .zip(loss_epoch)
            .is_some_and(|(manifest, lost_in)| manifest.epoch < lost_in);
        predates_loss
            && log.start() < remote.end
            && epochs.is_some_and(|(remote, local)| remote != local)
    }

    /// Checks that the remote tier permits an append.
    #[inline(always)]
    pub(super) fn check_remote_tier(&self, env: &Environment) -> Result<(), Rejection> {
        let Some(tiering) = &self.store.tiering else {
            return Ok(());
        };
        // The store may have records at the next offsets.
        if tiering.remote.is_some_and(|remote| remote.is_stale)
            && self.store.metadata(env).loss_epoch.is_some()
        {
            return Err(Rejection::ObjectStoreUnavailable);
        }
        // Tiered topics yield first, so that an outage of the store does not fill the disk for the others.
        if env.drive(self.store.drive).level != DiskLevel::Normal && self.store.upload_backlog() > 0
        {
            Err(Rejection::UploadBacklog)
        } else {
            Ok(())
        }
    }

    /// Whether the replica must reset its log before it leads `epoch`, and starts the reset. After an accepted loss or
    /// a restore, the store can have records that no replica has, and their offsets must not be assigned again.
    pub(super) fn skips_to_remote_end(&mut self, epoch: LeaderEpoch, cx: &mut Context) -> bool {
        let Some(remote) = self.store.tiering().remote else {
            return false;
        };
        let is_behind = self.lacks_remote_records(cx.env);
        if self.log().phase() != crate::log::LogPhase::Ready {
            return is_behind || self.store.is_resetting();
        }
        if is_behind
            && matches!(self.role, Role::Follower(_))
            && remote.end_epoch.is_none_or(|end_epoch| end_epoch <= epoch)
        {
            self.store.reset_to_remote_end(&remote, epoch, cx);
        }
        is_behind
    }
}
