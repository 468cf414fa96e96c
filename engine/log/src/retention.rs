//! Retention and the log start offset. Whole segments are deleted, oldest first.
//!
//! Retention uses the broker's append time, which never decreases, and ignores producer timestamps.
//! The new log start is durable before files are removed. A segment is kept while a read, lookup or
//! scan uses it, and until the checkpoint has passed it.

use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;
use corelog_base::limits::RetentionLimits;
use corelog_base::time::Now;

use super::DiskQueue;
use super::appender::SegmentAppender;
use super::io::{LogIo, Reply};
use super::progress::LogResult;
use super::seal::{SEAL_FILE_BYTES, Seal};
use super::store::Store;
use super::task::Task;

/// The offsets that retention must not pass.
#[derive(Clone, Copy, Debug)]
pub struct RetentionBounds {
    /// No segment that ends above this offset is deleted.
    pub deletable_end: Offset,
    /// No segment that ends above this offset is deleted for its age.
    pub expirable_end: Offset,
}

impl RetentionBounds {
    /// Both limits apply to all segments below `end`.
    pub const fn below(end: Offset) -> Self {
        Self {
            deletable_end: end,
            expirable_end: end,
        }
    }
}

/// Advances the log start past expired and excess segments.
pub(super) fn apply(
    bounds: RetentionBounds,
    is_pinned: impl Fn(Offset) -> bool,
    now: Now,
    store: &mut Store,
    queue: &mut dyn DiskQueue,
) {
    let limits = RetentionLimits {
        ms: store.settings.retention_ms,
        bytes: store.settings.retention_bytes,
    };
    let start = find_start(limits, bounds, is_pinned, now, store, queue);
    if start > store.state.latest().start {
        store.state.advance_start(start, &mut store.status);
    }
    let segments = &store.segments;
    let is_active_expired = segments.appenders().len() == 1
        && !segments.appenders().any(SegmentAppender::is_empty)
        && limits.is_expired(segments.last_append_ms(), now.wall.0);
    if is_active_expired {
        store.roll();
    }
}

/// The offset after the expired and excess segments within `bounds`, or zero if there are none.
pub(super) fn find_start(
    limits: RetentionLimits,
    bounds: RetentionBounds,
    is_pinned: impl Fn(Offset) -> bool,
    now: Now,
    store: &mut Store,
    queue: &mut dyn DiskQueue,
) -> Offset {
    let segments = &store.segments;
    let is_expired = |append_ms| limits.is_expired(append_ms, now.wall.0);
    let mut excess = limits
        .bytes
        .map_or(0, |limit| segments.bytes().saturating_sub(limit));
    let mut start = Offset::ZERO;
    for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
        let base = segment.base();
        if next.base() > bounds.deletable_end || !segments.is_closed(base) || is_pinned(base) {
            break;
        }
        let append_ms = segment.last_append_ms();
        let expires = append_ms.is_some_and(is_expired) && next.base() <= bounds.expirable_end;
        if segment.bytes() > excess && !expires {
            if limits.ms.is_some() && append_ms.is_none() {
                read_seal(base, &mut store.io, queue);
            }
            break;
        }
        excess = excess.saturating_sub(segment.bytes());
        start = next.base();
    }
    start
}

/// Starts to read the seal of the segment at `base`, which has the time of its last append.
pub(super) fn read_seal(base: Offset, io: &mut LogIo, queue: &mut dyn DiskQueue) {
    if !io.is_running(Task::ReadSeal(base)) {
        io.read(
            queue,
            Task::ReadSeal(base),
            LogFile::Seal(base),
            0,
            SEAL_FILE_BYTES,
        );
    }
}

/// Handles the read of a seal. A segment whose seal is lost gets the append time of the next one, which unlike the
/// current time does not change with each restart. Until that is known, the latest possible time is assumed.
pub(super) fn on_seal_read(
    base: Offset,
    result: LogResult<Reply>,
    now: Now,
    store: &mut Store,
    queue: &mut dyn DiskQueue,
) {
    let file = result.ok().map(Reply::into_chunk);
    let seal = file.and_then(|file| Seal::decode(&file.bytes));
    let segments = &mut store.segments;
    let next = segments.after(base);
    let next_ms = next.and_then(|next| segments[next].last_append_ms());
    let latest_ms = next_ms.unwrap_or(segments.last_append_ms().max(now.wall.0));
    // This read does not pin its segment, which may have been removed or rewritten.
    let segment = segments.get_mut(base);
    let Some(segment) = segment.filter(|segment| segment.last_append_ms().is_none()) else {
        return;
    };
    segment.on_seal_read(seal, latest_ms);
    let is_lost = segment.crc().is_none();
    segments.limit_append_times_before(base);
    if is_lost
        && next_ms.is_none()
        && store.status.is_ready()
        && let Some(next) = next.filter(|next| segments.is_closed(*next))
    {
        read_seal(next, &mut store.io, queue);
    }
}

/// Queues the oldest segment for removal if it is entirely below the durable log start, and returns
/// its base offset.
pub(super) fn expire_first(
    is_pinned: impl Fn(Offset) -> bool,
    store: &mut Store,
) -> Option<Offset> {
    let base = store.segments.first_base()?;
    let durable = store.state.durable();
    let is_obsolete = store.segments.iter().nth(1)?.base() <= durable.start.offset
        && base < durable.checkpoint_segment
        && store.segments.is_closed(base)
        && !is_pinned(base)
        && store.state.allows_changes();
    if is_obsolete {
        store.obsolete.extend(store.segments.remove_first());
    }
    is_obsolete.then_some(base)
}
