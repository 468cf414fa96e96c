//! Finds the pins whose references compaction has removed.
//!
//! A *probe* reads the pinned offsets from the partition's leader. If a reference is missing there, another replica may
//! still have it, because the record that supersedes it can be above that replica's clean offset. So the probe then asks
//! the same leader how far its compaction has read, and the pin is released once the horizon has reached that offset.
//!
//! Invariants:
//! 1. One request is in flight, and at most [`READS_PER_S`] reads start per second.
//! 2. A reference that was found is read again only after the horizon has advanced.

use alloc::collections::BTreeMap;
use alloc::vec;
use core::ops::{Bound, Range};

use bytes::Bytes;
use corelog_batch::{batches, decompress, record_refs};

use super::calls::{CallResponse, CallResult, CatalogCall};
use super::table::Pin;
use super::{ObjectId, PayloadRef, ReferenceBounds, StateContext};
use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::metadata::Isolation;
use crate::partition::operation::{Fetch, FetchPartition};

const READS_PER_S: usize = 64;
/// The size of a read, and the decompressed size after which its remaining batches are ignored.
const READ_BYTES: usize = 64 << 10;
/// A batch that decompresses to more bytes would block the core, so it counts as a reference.
const BODY_BYTES_MAX: usize = 2 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    partition: PartitionId,
    object: ObjectId,
}

#[derive(Debug, Default)]
pub(super) struct Probes {
    probes: BTreeMap<Key, Probe>,
    /// The probes take turns. This one has had the latest.
    last: Option<Key>,
    call: Option<(u64, Step)>,
    reads: usize,
}

#[derive(Debug)]
struct Probe {
    pin: Pin,
    /// The pinned offsets that may have a reference on the leader.
    unchecked: Range<Offset>,
    /// The horizon at which no replica has a reference below `unchecked`.
    required_horizon: Offset,
    /// The latest report of the partition.
    epoch: LeaderEpoch,
    horizon: Offset,
    /// The horizon at which the last read found a reference.
    found_at: Option<Offset>,
    is_visited: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The read began at this horizon, in this epoch.
    Read(Offset, LeaderEpoch),
    /// The leader of this epoch has no reference below this offset.
    Confirm(Offset, LeaderEpoch),
}

impl Probes {
    /// Drops the probes that the previous pass has not visited.
    pub fn start_pass(&mut self) {
        self.probes
            .retain(|_, probe| core::mem::take(&mut probe.is_visited));
    }

    /// Whether compaction has removed all references of the pin from all replicas. If unknown, schedules a probe.
    pub fn is_removed(&mut self, id: ObjectId, pin: &Pin, bounds: &ReferenceBounds) -> bool {
        let (None, Some((first, end)), Some(compaction)) =
            (pin.pending_from, pin.offsets, bounds.compaction)
        else {
            return false;
        };
        let key = Key {
            partition: pin.partition,
            object: id,
        };
        let horizon = compaction.horizon;
        let epoch = bounds.oldest_ticket.epoch;
        if self.probes.get(&key).is_some_and(|probe| probe.pin != *pin) {
            self.probes.remove(&key);
        }
        if first >= horizon {
            return false;
        }
        let probe = self.probes.entry(key).or_insert_with(|| {
            self.call.take_if(|_| self.last == Some(key));
            Probe {
                pin: *pin,
                unchecked: first..end,
                required_horizon: Offset::ZERO,
                epoch,
                horizon,
                found_at: None,
                is_visited: true,
            }
        });
        probe.epoch = epoch;
        probe.horizon = horizon;
        probe.is_visited = true;
        probe.unchecked.start = probe.unchecked.start.max(bounds.start);
        probe.unchecked.is_empty() && probe.required_horizon <= horizon
    }

    /// Called once a second.
    pub fn maintain(&mut self, cx: &mut StateContext) {
        self.reads = 0;
        self.start_read(cx);
    }

    fn start_read(&mut self, cx: &mut StateContext) {
        if self.call.is_some() || self.reads == READS_PER_S {
            return;
        }
        let later = (
            self.last.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        let Some((&key, probe)) = self.probes.range(later).find(|(_, probe)| probe.is_due()) else {
            // The next round starts in the next second.
            self.last = None;
            return;
        };
        let fetch = Fetch {
            partitions: vec![FetchPartition {
                partition: key.partition,
                offset: probe.unchecked.start,
                bytes_max: READ_BYTES,
                leader_epoch: Some(probe.epoch),
                last_fetched_epoch: None,
                skips_deleted: false,
            }],
            bytes_min: 0,
            bytes_max: READ_BYTES,
            wait_until: cx.now.monotonic,
            client_zone: None,
            isolation: Isolation::ReadUncommitted,
            reader: None,
            session: None,
            watcher: None,
        };
        self.call = Some((
            cx.call(key.partition, CatalogCall::Fetch(fetch)),
            Step::Read(probe.horizon, probe.epoch),
        ));
        self.last = Some(key);
        self.reads += 1;
    }

    pub fn owns(&self, token: u64) -> bool {
        self.call.is_some_and(|(call, _)| call == token)
    }

    /// After an error, the probe is repeated in the next round.
    pub fn on_response(&mut self, result: CallResult, cx: &mut StateContext) {
        let Some(((_, step), key)) = self.call.take().zip(self.last) else {
            return;
        };
        match (self.probes.get_mut(&key), step, result) {
            (Some(probe), Step::Read(horizon, epoch), Ok(CallResponse::Fetched(mut parts))) => {
                let chunks = parts
                    .pop()
                    .and_then(|part| part.result.ok())
                    .map(|fetched| fetched.batches);
                let (end, is_found) = scan(
                    &chunks.unwrap_or_default(),
                    key.object,
                    probe.unchecked.clone(),
                );
                if end > probe.unchecked.start {
                    self.call = Some((
                        cx.call(key.partition, CatalogCall::ReferenceBounds),
                        Step::Confirm(end, epoch),
                    ));
                } else if is_found {
                    probe.found_at = Some(horizon);
                }
            }
            (Some(probe), Step::Confirm(end, epoch), Ok(CallResponse::ReferenceBounds(bounds))) => {
                if bounds.oldest_ticket.epoch == epoch
                    && let Some(compaction) = bounds.compaction
                {
                    probe.unchecked.start = probe.unchecked.start.max(end);
                    probe.required_horizon = probe.required_horizon.max(compaction.reach);
                }
            }
            _ => {}
        }
        self.start_read(cx);
    }
}

impl Probe {
    fn is_due(&self) -> bool {
        self.unchecked.start < self.unchecked.end.min(self.horizon)
            && self.found_at != Some(self.horizon)
    }
}

/// Returns the offset below which the batches have no reference to `id` in `offsets`, and whether the scan stopped at
/// one. An unreadable batch counts as a reference.
fn scan(chunks: &[Bytes], id: ObjectId, offsets: Range<Offset>) -> (Offset, bool) {
    let mut end = offsets.start;
    let mut bytes = 0;
    for batch in chunks.iter().cloned().flat_map(batches) {
        let Ok((header, batch)) = batch else {
            return (end, true);
        };
        if header.record_count > 0 {
            let Ok(body) = decompress(&batch, BODY_BYTES_MAX.max(batch.len())) else {
                return (end, true);
            };
            let mut records = record_refs(&header, &body);
            let is_found = records.any(|record| {
                record.map_or(true, |record| {
                    Offset::from_wire(record.offset(&header))
                        .is_some_and(|offset| offsets.contains(&offset))
                        && PayloadRef::from_headers(record.headers)
                            .is_some_and(|reference| reference.id == id)
                })
            });
            if is_found {
                return (end, true);
            }
            bytes += body.len();
        }
        end = end.max(Offset::from_wire(header.next_offset()).unwrap_or_default());
        if end >= offsets.end || bytes >= READ_BYTES {
            break;
        }
    }
    (end, false)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use alloc::vec::Vec;

    use corelog_batch::compaction::{empty_batch, placeholder};

    use super::*;
    use crate::ids::{PartitionIndex, TopicId};
    use crate::objects::{CompactionBounds, Ticket};
    use crate::partition::operation::{Fetched, FetchedPartition};

    fn bounds(epoch: u32, horizon: u64) -> ReferenceBounds {
        let epoch = LeaderEpoch(epoch);
        let horizon = Offset(horizon);
        let reach = Offset(20);
        ReferenceBounds {
            oldest_ticket: Ticket { epoch, sequence: 0 },
            start: Offset::ZERO,
            end: Offset(30),
            compaction: Some(CompactionBounds { horizon, reach }),
        }
    }

    #[test]
    fn missing_reference_is_removed_once_all_replicas_have_compacted_as_far_as_the_same_leader() {
        let partition = PartitionId {
            topic: TopicId::ZERO,
            partition: PartitionIndex::ZERO,
        };
        let pin = Pin {
            partition,
            ticket: Ticket::default(),
            offsets: Some((Offset(3), Offset(4))),
            pending_from: None,
            has_several_pending: false,
            awaits_topic: false,
        };
        let fetched = Fetched {
            high_watermark: Offset(30),
            log_start_offset: Offset::ZERO,
            batches: vec![empty_batch(&placeholder(0, 7, 1)).to_vec().into()],
            diverging: None,
            preferred_replica: None,
            last_stable_offset: None,
            aborted: Vec::new(),
        };
        let cx = &mut StateContext {
            log: partition,
            epoch: LeaderEpoch::ZERO,
            now: Default::default(),
            image: &crate::metadata::Image::new(),
            settings: &Default::default(),
            config: &crate::metadata::Config::default(),
            counters: &mut Default::default(),
            has_backlog: false,
            snapshots: &mut Default::default(),
            outputs: &mut crate::state_log::Outputs::new(),
        };
        for confirming_epoch in [1, 2] {
            let mut probes = Probes::default();
            let id = ObjectId::default();
            assert!(!probes.is_removed(id, &pin, &bounds(1, 10)));
            probes.maintain(cx);
            let result = Ok(fetched.clone());
            probes.on_response(
                Ok(CallResponse::Fetched(vec![FetchedPartition {
                    partition,
                    result,
                    watched_from: None,
                }])),
                cx,
            );
            probes.on_response(
                Ok(CallResponse::ReferenceBounds(bounds(confirming_epoch, 10))),
                cx,
            );
            assert!(!probes.is_removed(id, &pin, &bounds(2, 19)));
            assert_eq!(
                probes.is_removed(id, &pin, &bounds(2, 20)),
                confirming_epoch == 1
            );
        }
    }
}
