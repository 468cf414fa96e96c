//! Replays an internal log into its state machine.
//!
//! The [`Loader`] decides what to read and what a failure means, and the host performs the reads. The log of a group
//! coordinator is read from its replica, because a broker is not ready until it has loaded. The other logs can be numerous,
//! so they use a [`fetch`], which is bounded by the memory budget and waits for uncommitted batches.
//!
//! Invariants:
//! 1. A log is loaded only after every batch from its start, or from the snapshot that its last batch names, has been
//!    applied, once and in order.
//! 2. An unreadable log is unavailable, and never counts as empty or as shorter. Its read is repeated until it succeeds.
//! 3. If a deletion overtakes the replay, the state is discarded and the replay starts again.

use alloc::string::{String, ToString};
use alloc::vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use crate::context::Context;
use crate::core_state::calls::{Caller, LogKind, Purpose};
use crate::core_state::context::CoreContext;
use crate::effect::Report;
use crate::ids::{Offset, PartitionId};
use crate::limits::SCAN_READ_BYTES;
use crate::log::{BatchChunks, LogError};
use crate::partition::Replica;
use crate::rejection::Rejection;
use crate::request::{Fetch, FetchPartition, Request, RequestResult, Response};

/// How long a fetch waits for a commit, in milliseconds.
const FETCH_WAIT_MS: u64 = 3_000;

/// The replay of one read ends with the batch that reaches this many decompressed bytes.
const REPLAY_BYTES_MAX: usize = 4 * SCAN_READ_BYTES;

/// Returns the offset from which a log that ends with this batch must be replayed, or the reason why the batch is invalid.
pub(in crate::core_state) type ReplayStart = fn(&Bytes) -> Result<Offset, String>;

/// The progress of the replay of one log.
#[derive(Debug)]
pub(super) struct Loader {
    log: PartitionId,
    /// The offset at which the replay started.
    start: Offset,
    /// The first offset that has not been applied.
    next: Offset,
    state: LoadState,
    read: Read,
    replay_start: Option<ReplayStart>,
    /// Whether the last batch has yet to be read and passed to `replay_start`.
    is_seeking: bool,
}

/// Whether a log can serve requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core_state) enum LoadState {
    Loading,
    /// A read has failed, and none has succeeded since. It is repeated once a second.
    Unreadable,
    /// A read of the replica has found corruption. It is repeated only after a repair, because each read would start another.
    Corrupt,
    /// The log has intact batches that this build cannot apply.
    Invalid,
    Loaded,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    Due,
    InFlight,
    /// The last read made no progress. The next waits for [`Loader::resume`] or [`Loader::on_repaired`].
    Paused,
}

/// What the owner of a [`Loader`] must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Read from this offset, and pass the result to [`Loader::on_read`].
    Read(Offset),
    /// Discard the state that has been built, and ask for the next step.
    Restart,
    /// Start serving requests.
    Activate,
}

/// Why a read returned no batches.
#[derive(Debug)]
pub(super) enum ReadError {
    /// The read did not reach the log, as after a timeout or during an election.
    Unavailable,
    /// The read failed for this reason, which may end without a repair.
    Unreadable(String),
    /// The replica lacks intact batches, for this reason.
    Corrupt(String),
}

impl From<Rejection> for ReadError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::StorageError => Self::Unreadable(
                "a read failed while the log was being loaded; it is repeated every second".into(),
            ),
            _ => Self::Unavailable,
        }
    }
}

impl Loader {
    /// Starts the replay of a log that has the offsets from `start`.
    pub fn new(log: PartitionId, start: Offset, replay_start: Option<ReplayStart>) -> Self {
        Self {
            log,
            start,
            next: start,
            state: LoadState::Loading,
            read: Read::Due,
            replay_start,
            is_seeking: replay_start.is_some(),
        }
    }

    pub fn state(&self) -> LoadState {
        self.state
    }

    /// The offsets that have been applied.
    pub fn replayed(&self) -> Range<Offset> {
        self.start..self.next
    }

    /// The next step for a log that now has these offsets, or `None` if there is nothing to do.
    pub fn next_step(&mut self, offsets: Range<Offset>) -> Option<Step> {
        let has_ended = matches!(self.state, LoadState::Loaded | LoadState::Invalid);
        if has_ended || self.read == Read::InFlight {
            return None;
        }
        if self.next >= offsets.end {
            self.state = LoadState::Loaded;
            return Some(Step::Activate);
        }
        // An earlier leader has requested the deletion.
        if self.next < offsets.start {
            *self = Self::new(self.log, offsets.start, self.replay_start);
            return Some(Step::Restart);
        }
        if self.read == Read::Paused {
            return None;
        }
        self.read = Read::InFlight;
        let last = Offset(offsets.end.0 - 1);
        Some(Step::Read(if self.is_seeking { last } else { self.next }))
    }

    /// Completes a [`Step::Read`], and passes each batch to `apply`. That returns the decompressed size of the batch in
    /// bytes, or the reason why it is invalid.
    pub fn on_read(
        &mut self,
        result: Result<BatchChunks, ReadError>,
        cx: &mut Context,
        apply: impl FnMut(&BatchHeader, Bytes) -> Result<usize, String>,
    ) {
        let before = (self.is_seeking, self.next);
        let result = result.map(|chunks| match self.replay_start {
            Some(replay_start) if self.is_seeking => self.seek(chunks, replay_start),
            _ => self.replay(chunks, apply),
        });
        let has_progress = (self.is_seeking, self.next) != before;
        match result {
            // Only progress shows that an unreadable log has recovered. A timeout or an empty read does not.
            Ok(Ok(())) if self.next > before.1 => self.state = LoadState::Loading,
            Ok(Ok(())) | Err(ReadError::Unavailable) => {}
            Ok(Err(reason)) => self.invalidate(reason, cx),
            Err(ReadError::Unreadable(reason)) => self.fail(LoadState::Unreadable, reason, cx),
            Err(ReadError::Corrupt(reason)) => self.fail(LoadState::Corrupt, reason, cx),
        }
        // A read that fails immediately would otherwise be repeated in a tight loop.
        self.read = if has_progress {
            Read::Due
        } else {
            Read::Paused
        };
    }

    fn seek(&mut self, chunks: BatchChunks, replay_start: ReplayStart) -> Result<(), String> {
        if let Some(batch) = chunks.into_iter().flat_map(corelog_batch::batches).next() {
            let (_, bytes) = batch.map_err(|error| error.to_string())?;
            self.start = self.start.max(replay_start(&bytes)?);
            self.next = self.start;
            self.is_seeking = false;
        }
        Ok(())
    }

    fn replay(
        &mut self,
        chunks: BatchChunks,
        mut apply: impl FnMut(&BatchHeader, Bytes) -> Result<usize, String>,
    ) -> Result<(), String> {
        let mut replayed_bytes = 0;
        for batch in chunks.into_iter().flat_map(corelog_batch::batches) {
            let (header, bytes) = batch.map_err(|error| error.to_string())?;
            replayed_bytes += apply(&header, bytes)?;
            self.next = Offset::from_wire(header.next_offset())
                .ok_or("a batch of an internal log has a negative offset")?;
            if replayed_bytes >= REPLAY_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Makes the log unavailable, because its content cannot be applied.
    pub fn invalidate(&mut self, reason: String, cx: &mut Context) {
        self.fail(LoadState::Invalid, reason, cx);
    }

    /// Reports a failure, unless it repeats the previous one.
    fn fail(&mut self, state: LoadState, reason: String, cx: &mut Context) {
        if core::mem::replace(&mut self.state, state) != state {
            cx.counters.log_failures += 1;
            cx.report(Report::LogStopped(self.log, reason));
        }
    }

    /// Lets the next step repeat a read that made no progress. Called once a second.
    pub fn resume(&mut self) {
        if self.read == Read::Paused && self.state != LoadState::Corrupt {
            self.read = Read::Due;
        }
    }

    /// Lets the next step repeat a read that made no progress, because the log may have become readable.
    pub fn on_repaired(&mut self) {
        if self.read == Read::Paused {
            self.read = Read::Due;
        }
    }
}

/// Performs a [`Step::Read`] with a call. It waits for the commit of any batches that were appended before a reload.
pub(super) fn fetch(kind: LogKind, replica: &Replica, offset: Offset, cx: &mut CoreContext) {
    let log = replica.partition();
    let partition = FetchPartition {
        partition: log,
        offset,
        bytes_max: SCAN_READ_BYTES,
        leader_epoch: Some(replica.epoch()),
        last_fetched_epoch: None,
        skips_deleted: false,
    };
    let request = Request::Fetch(Fetch {
        partitions: vec![partition],
        bytes_min: 1,
        bytes_max: SCAN_READ_BYTES,
        wait_until: cx.now.plus_ms(FETCH_WAIT_MS),
        client_zone: None,
        isolation: Default::default(),
        reader: None,
        session: None,
        watcher: None,
    });
    cx.call(Caller::Log(kind, log, Purpose::Load), log, request);
}

/// The batches in the response to a [`fetch`].
pub(in crate::core_state) fn fetched_batches(
    result: RequestResult,
) -> Result<BatchChunks, Rejection> {
    let Response::Fetched(mut partitions) = result? else {
        return Err(Rejection::NotLeader);
    };
    let fetched = partitions.pop().ok_or(Rejection::NotLeader)?.result;
    fetched
        .map(|fetched| fetched.batches)
        .map_err(|error| error.rejection)
}

/// The batches of a read of the replica.
pub(super) fn read_batches(
    result: Result<BatchChunks, LogError>,
) -> Result<BatchChunks, ReadError> {
    match result {
        // The offsets are committed, so waiting would not produce them.
        Ok(chunks) if chunks.is_empty() => Err(ReadError::Corrupt(
            "a read of committed offsets returned no batches".into(),
        )),
        Ok(chunks) => Ok(chunks),
        Err(error @ LogError::Disk { .. }) => Err(ReadError::Unreadable(error.to_string())),
        Err(error) => Err(ReadError::Corrupt(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{PartitionIndex, TopicId};

    #[test]
    fn replay_that_a_deletion_overtakes_starts_again() {
        let log = PartitionId {
            topic: TopicId([1; 16]),
            partition: PartitionIndex(0),
        };
        let mut loader = Loader::new(log, Offset(2), None);
        let offsets = Offset(5)..Offset(9);
        assert_eq!(loader.next_step(offsets.clone()), Some(Step::Restart));
        assert_eq!(
            loader.next_step(offsets.clone()),
            Some(Step::Read(Offset(5)))
        );
        assert_eq!(loader.next_step(offsets), None);
        assert_eq!(loader.state(), LoadState::Loading);
    }
}
