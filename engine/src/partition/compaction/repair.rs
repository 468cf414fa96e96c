//! Repairs a compacted log, in which another replica's copy of a batch can have a different size.
//!
//! The replica rewrites the corrupt segment. It reads the intact batches locally, and requests the
//! others from each peer in turn ([`PeerBody::CopyRequest`]).
//!
//! Invariants:
//! 1. A copy of offsets below the clean offset comes from a replica whose clean offset is at least as
//!    high. Otherwise it could restore a value whose tombstone is gone.
//! 2. A copy has no transactional records. The recipient may have forgotten their outcome.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::compaction::{empty_batch, is_placeholder, without_transaction};
use corelog_batch::{BatchHeader, Batches};

use super::pass::has_transaction;
use crate::context::Context;
use crate::ids::{LogId, Offset, ProducerId};
use crate::limits::SCAN_READ_BYTES;
use crate::log::{BatchChunks, LogError, LogPhase, ReadId, ReadStatus, RewriteStatus};
use crate::mutations::{Rule, holds};
use crate::partition::protocol::PeerBody;
use crate::partition::protocol::validation::StoredBatch;
use crate::partition::store::Store;
use crate::partition::{PartitionEvent, Replica};
use crate::report::Report;

/// The copies that peers have supplied.
#[derive(Clone, Copy, Debug)]
struct Copies {
    first_offset: Offset,
    count: u64,
}

/// The rewrite of one corrupt segment.
#[derive(Debug)]
pub(in crate::partition) struct SegmentRepair {
    generation: u64,
    /// The next offset to copy, and the end of the segment once it is known.
    next: Offset,
    end: Offset,
    step: Step,
    repaired: Option<Copies>,
}

#[derive(Debug)]
enum Step {
    /// Waiting until the segment that contains `next` can be rewritten.
    Closing,
    Copying(Batches),
    Reading(ReadId),
    AwaitingCopy,
    Swapping,
}

impl SegmentRepair {
    /// The offset that must be fetched from another replica.
    pub fn awaited_offset(&self) -> Option<Offset> {
        matches!(self.step, Step::AwaitingCopy).then_some(self.next)
    }

    pub fn owns_read(&self, read: ReadId) -> bool {
        matches!(self.step, Step::Reading(id) if id == read)
    }

    pub fn on_read(&mut self, result: Result<BatchChunks, LogError>) {
        self.step = match result.unwrap_or_default().into_iter().next() {
            Some(chunk) => Step::Copying(corelog_batch::batches(chunk)),
            None => Step::AwaitingCopy,
        };
    }

    /// Returns `None` while the repair continues, and then whether it has succeeded.
    fn advance(&mut self, store: &mut Store, cx: &mut Context) -> Option<bool> {
        loop {
            let log = &mut store.log;
            let disk = cx.disk_without_poll();
            match (&mut self.step, log.rewrite_status()) {
                (Step::Reading(_), _) => return None,
                _ if log.phase() != LogPhase::Ready
                    || log.rewrite_generation() != self.generation =>
                {
                    return Some(false);
                }
                (_, RewriteStatus::Busy) => return None,
                (Step::Closing, _) if self.next >= log.end() => return Some(false),
                (Step::Closing, _) if self.next >= log.rewritable_end() => {
                    log.close_below(self.next.plus(1), disk);
                    store.checkpoint_if_due(cx);
                    return None;
                }
                (Step::Closing, _) => {
                    let segments = log.closed_segments(disk)?;
                    let Some(segment) = segments
                        .iter()
                        .find(|segment| (segment.base..segment.end).contains(&self.next))
                    else {
                        return Some(false);
                    };
                    log.start_rewrite(segment.base, disk);
                    self.next = segment.base;
                    self.end = segment.end;
                    self.step = Step::Copying(corelog_batch::batches(Bytes::new()));
                }
                (_, RewriteStatus::Failed(_)) => return Some(false),
                (Step::Swapping, _) => return Some(true),
                (Step::AwaitingCopy, _) => return None,
                (Step::Copying(_), _) if self.next == self.end => {
                    log.commit_rewrite(disk);
                    self.step = Step::Swapping;
                }
                (Step::Copying(batches), _) => match batches.next() {
                    Some(Ok((mut header, batch))) => {
                        let excess = header.next_offset() - self.end.to_wire();
                        if excess > 0 && is_placeholder(&header) {
                            header.last_offset_delta -= excess as i32;
                        }
                        self.next = Offset(header.next_offset().unsigned_abs());
                        if self.next > self.end || !log.rewrite_batch(&header, &batch, disk) {
                            return Some(false);
                        }
                    }
                    _ => {
                        self.next = self.next.max(log.start());
                        let next = self.next;
                        let end = self.end;
                        match log.read_in_background(
                            next,
                            SCAN_READ_BYTES,
                            end,
                            cx.disk(store.partition),
                        ) {
                            ReadStatus::Pending(read) => self.step = Step::Reading(read),
                            ReadStatus::Ready(_) => return Some(false),
                        }
                    }
                },
            }
        }
    }
}

impl Replica {
    /// Whether the repair of a segment is in progress.
    pub fn is_repairing(&self) -> bool {
        self.log().is_repairing() || self.segment_repair.is_some()
    }

    /// Starts to rewrite the segment that contains `offset`, unless another repair is in progress.
    pub(in crate::partition) fn start_segment_repair(&mut self, offset: Offset, cx: &mut Context) {
        if self.is_repairing() || self.log().phase() != LogPhase::Ready {
            return;
        }
        // A pass must not record a clean offset for batches that a copy has replaced.
        self.store.log.cancel_rewrite(cx.disk(self.store.partition));
        self.segment_repair = Some(Box::new(SegmentRepair {
            generation: self.log().rewrite_generation(),
            next: offset,
            end: offset,
            step: Step::Closing,
            repaired: None,
        }));
    }

    pub(in crate::partition) fn advance_segment_repair(&mut self, cx: &mut Context) {
        let Some(repair) = &mut self.segment_repair else {
            return;
        };
        match (repair.advance(&mut self.store, cx), repair.repaired) {
            // The other replicas have been removed.
            (None, _) if repair.awaited_offset().is_some() && self.is_unreplicated() => {
                self.abort_segment_repair(cx)
            }
            (None, _) => {}
            (Some(false), _) => self.abort_segment_repair(cx),
            (Some(true), repaired) => {
                if let Some(copies) = repaired {
                    cx.counters.batches_repaired += copies.count;
                    cx.report(Report::BatchRepaired(
                        self.store.partition,
                        copies.first_offset,
                    ));
                }
                self.segment_repair = None;
                // A rewrite changes the segments. The next read reports one that is still corrupt.
                self.repair.corrupt.clear();
                self.compaction.end_backoff();
                self.store.notify(PartitionEvent::Repaired, cx);
            }
        }
    }

    /// Ends the repair. The next read of the corrupt data starts another one.
    pub(in crate::partition) fn abort_segment_repair(&mut self, cx: &mut Context) {
        self.segment_repair = None;
        self.store.log.cancel_rewrite(cx.disk(self.store.partition));
    }

    /// Handles batches from a replica with this clean offset.
    pub(in crate::partition) fn on_copy(
        &mut self,
        clean_offset: Offset,
        batches: Bytes,
        cx: &mut Context,
    ) {
        if let Some(offset) = self.log().batch_to_repair() {
            // The peer has been compacted, so it cannot supply the batch for a repair in place.
            self.store.log.abort_repair();
            self.start_segment_repair(offset, cx);
        }
        let log = &self.store.log;
        let Some(repair) = self
            .segment_repair
            .as_mut()
            .filter(|repair| repair.awaited_offset().is_some())
        else {
            return;
        };
        let is_clean = log.reliable(log.clean_offset()) <= clean_offset.max(repair.next)
            || !holds(Rule::CleanCopy);
        let mut expected = repair.next;
        let mut bytes = 0;
        for (header, batch) in corelog_batch::batches(batches.clone()).map_while(Result::ok) {
            let Ok(batch) = StoredBatch::validate(&header, batch) else {
                cx.counters.peer_messages_rejected += 1;
                break;
            };
            // An epoch and an offset identify a record.
            let last = Offset(batch.end.min(repair.end).get().saturating_sub(1));
            let is_local = |offset| {
                log.epoch_of(offset)
                    .is_none_or(|epoch| epoch == batch.epoch)
            };
            let is_next = expected < repair.end && (batch.first..batch.end).contains(&expected);
            if !is_clean || !is_next || !is_local(expected) || !is_local(last) {
                break;
            }
            expected = batch.end;
            bytes += batch.bytes.len();
        }
        if bytes > 0 {
            let none = Copies {
                first_offset: repair.next,
                count: 0,
            };
            repair.repaired.get_or_insert(none).count += 1;
            repair.step = Step::Copying(corelog_batch::batches(batches.slice(..bytes)));
        }
    }
}

/// Sends committed batches to a replica that repairs a segment, up to the first one of an open transaction.
pub(in crate::partition) fn send_copy(
    store: &Store,
    to: LogId,
    chunks: &BatchChunks,
    cx: &mut Context,
) {
    let transactions = store.producers().transactions();
    let stable = store.last_stable_offset();
    let resolve = |(header, batch): (BatchHeader, Bytes)| {
        let first = Offset::from_wire(header.base_offset)?;
        if !has_transaction(&header) {
            return Some(batch);
        }
        (first < stable).then(|| {
            if transactions.is_aborted(ProducerId(header.producer_id as u64), first) {
                empty_batch(&header)
            } else {
                without_transaction(header, &batch)
            }
        })
    };
    let batches = chunks.iter().cloned().flat_map(corelog_batch::batches);
    let batches = Vec::from_iter(batches.map_while(|batch| resolve(batch.ok()?)))
        .concat()
        .into();
    let clean_offset = store.log.reliable(store.log.clean_offset());
    store.send(
        to,
        PeerBody::CopyResponse {
            clean_offset,
            batches,
        },
        cx,
    );
}
