//! Plans the next manifest: adds an uploaded segment, and applies the retention of both tiers.

use alloc::vec::Vec;

use super::cache::{INCONSISTENT, Miss};
use super::format::{Extent, Manifest, TopicDescription};
use super::reads::Reader;
use crate::ids::{LeaderEpoch, Offset};
use crate::limits::RetentionLimits;
use crate::metadata::{ManifestSummary, RemoteLog};
use crate::partition::hold::Expired;

/// The inputs of retention.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    pub limits: RetentionLimits,
    pub now_ms: u64,
    /// The size of the local records above the remote log.
    pub local_bytes: u64,
    /// No segment that ends above this offset is deleted for its age.
    pub expirable_end: Offset,
    /// Whether it is worth a job to find out if the oldest segment ends above that offset.
    pub may_expire: bool,
}

impl Retention {
    fn is_expired(&self, last_append_ms: u64) -> bool {
        self.limits.is_expired(last_append_ms, self.now_ms)
    }

    /// Whether the size limit deletes a segment, given the size of the later remote segments.
    fn is_excess(&self, later_bytes: u64) -> bool {
        let rest = later_bytes.saturating_add(self.local_bytes);
        self.limits.bytes.is_some_and(|limit| rest >= limit)
    }

    /// Whether the manifest has deleted records, or may have to delete its oldest segment.
    pub fn is_due(&self, log: &RemoteLog) -> bool {
        log.manifest.is_some_and(|manifest| {
            manifest.start < log.start
                || self.is_excess(manifest.bytes.saturating_sub(manifest.first_bytes))
                || (self.may_expire && self.is_expired(manifest.first_append_ms))
        })
    }
}

/// The segments that are older than `retention.ms`.
pub(super) fn find_expired(reader: &mut Reader, retention: &Retention) -> Result<Expired, Miss> {
    let is_expired = |extent: &&Extent| retention.is_expired(extent.last_append_ms);
    let remote_bytes = reader.log.bytes();
    let (pages, segments) = reader.extents()?;
    let end_position = (segments.last().or(pages.last())).map_or(0, Extent::end_position);
    let whole_pages = pages.iter().take_while(is_expired).count();
    let last_page = whole_pages.checked_sub(1).map(|index| pages[index]);
    let last_segment = match pages.get(whole_pages).copied() {
        Some(page) => {
            let page = reader.cache.page(reader.id, &page, reader.cx)?;
            page.iter().take_while(is_expired).last().copied()
        }
        None => segments.iter().take_while(is_expired).last().copied(),
    };
    Ok(last_segment.or(last_page).map_or_default(|last| Expired {
        end: last.end,
        bytes: remote_bytes.saturating_sub(end_position.saturating_sub(last.end_position())),
    }))
}

/// A manifest, which has no summary if it is empty, and the page that it adds.
pub(super) type Plan = (Manifest, Option<(Extent, Vec<Extent>)>);

/// Plans the successor of the current manifest. `added` is an uploaded segment and the epoch of its last record.
pub(super) fn plan(
    reader: &mut Reader,
    added: Option<(Extent, Option<LeaderEpoch>)>,
    retention: &Retention,
    (epoch, attempt): (LeaderEpoch, u64),
) -> Result<Plan, Miss> {
    let mut log = reader.log;
    let (pages, segments) = reader.extents()?;
    let mut pages = pages.to_vec();
    let mut segments = segments.to_vec();
    let mut end_position = (segments.last().or(pages.last())).map_or(0, Extent::end_position);
    if let Some((mut segment, end_epoch)) = added {
        assert_eq!(segment.base, log.end, "gap in the remote log");
        segment.position = end_position;
        end_position = segment.end_position();
        log.end = segment.end;
        log.end_epoch = end_epoch;
        segments.push(segment);
    }

    // A page is deleted if its last segment is.
    let start = log.start;
    let deleted_count = |extents: &[Extent]| {
        let is_deleted = |extent: &&Extent| {
            let later_bytes = end_position.saturating_sub(extent.end_position());
            extent.end <= start
                || retention.is_excess(later_bytes)
                || (extent.end <= retention.expirable_end
                    && retention.is_expired(extent.last_append_ms))
        };
        extents.iter().take_while(is_deleted).count()
    };
    pages.drain(..deleted_count(&pages));
    let first = match pages.first() {
        Some(page) => {
            let page = reader.cache.page(reader.id, page, reader.cx)?;
            Some(*page.get(deleted_count(page)).ok_or(INCONSISTENT)?)
        }
        None => {
            segments.drain(..deleted_count(&segments));
            segments.first().copied()
        }
    };

    log.start = first.map_or(log.end, |extent| extent.base.max(start));
    log.version = log.version.saturating_add(1);
    log.manifest = first.map(|first| ManifestSummary {
        epoch,
        attempt,
        start: log.start,
        bytes: end_position.saturating_sub(first.position),
        first_bytes: first.bytes,
        first_append_ms: first.last_append_ms,
        max_timestamp_ms: max_timestamp_ms(&pages).max(max_timestamp_ms(&segments)),
    });

    let env = reader.cx.env;
    // Pages grow with their number, so the manifest grows only with the square root of the segment count.
    let page_segments = env.settings.store.page_segments.max(pages.len() / 4);
    let mut new_page = None;
    if let [first, .., last] = segments[..]
        && segments.len() >= page_segments
    {
        let page = Extent {
            base: first.base,
            epoch,
            attempt,
            position: first.position,
            bytes: end_position.saturating_sub(first.position),
            max_timestamp_ms: max_timestamp_ms(&segments),
            ..last
        };
        pages.push(page);
        new_page = Some((page, core::mem::take(&mut segments)));
    }
    let topic = env.image.topic(reader.id.topic).ok_or(INCONSISTENT)?;
    let manifest = Manifest {
        log,
        topic: TopicDescription::new(&env.image, topic),
        pages,
        segments,
    };
    Ok((manifest, new_page))
}

/// The remote log without records that follows `log`, for a partition that continues at `start`.
pub(super) fn emptied(log: &RemoteLog, start: Offset, epoch: Option<LeaderEpoch>) -> RemoteLog {
    RemoteLog {
        start,
        end: start,
        end_epoch: epoch,
        version: log.version.saturating_add(1),
        ..RemoteLog::default()
    }
}

fn max_timestamp_ms(extents: &[Extent]) -> i64 {
    let timestamps = extents.iter().map(|extent| extent.max_timestamp_ms);
    timestamps.max().unwrap_or(-1)
}
