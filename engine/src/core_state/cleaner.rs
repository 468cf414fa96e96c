//! Runs the compaction passes of one core, one at a time and at a limited rate. Tenants take turns in proportion to
//! their weights, and a long pass is paused between two batches for the turns of other tenants.
//!
//! Invariants:
//! 1. A partition waits for at most one new pass, and has at most one running or paused.
//! 2. At most one pass has a key map of the full size, so all maps together stay within 1.5 times that size.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

use crate::context::Context;
use crate::fairness::FairQueue;
use crate::ids::PartitionId;
use crate::log::{BatchChunks, LogError, ReadId};
use crate::pacer::Pacer;
use crate::partition::Partitions;
use crate::partition::compaction::{Pass, PassStatus};
use crate::time::Monotonic;

/// The work that an idle tenant may save up, in bytes.
const CREDIT_BYTES_MAX: u64 = 64 << 20;
/// The work after which a pass lets other tenants take their turn, in bytes.
const TURN_BYTES: u64 = 8 << 20;
/// Maximum number of paused passes.
const PAUSED_MAX: usize = 4;
/// The key map of a pass that starts while another is paused is smaller by this factor.
const SMALL_MAP_DIVISOR: usize = 2 * PAUSED_MAX;

#[derive(Debug)]
enum Turn {
    Start(PartitionId),
    Resume(PartitionId),
}

/// The pass whose turn it is.
#[derive(Debug)]
struct Running {
    pass: Box<Pass>,
    /// Its work in this turn, in bytes.
    work_bytes: u64,
}

#[derive(Debug)]
pub(super) struct Cleaner {
    queue: FairQueue<Turn>,
    queued: BTreeSet<PartitionId>,
    paused: BTreeMap<PartitionId, Box<Pass>>,
    running: Option<Running>,
    pacer: Pacer,
    /// Whether the next step waits only for the pacer.
    is_throttled: bool,
}

impl Default for Cleaner {
    fn default() -> Self {
        Self {
            queue: FairQueue::new(CREDIT_BYTES_MAX),
            queued: BTreeSet::new(),
            paused: BTreeMap::new(),
            running: None,
            pacer: Pacer::default(),
            is_throttled: false,
        }
    }
}

impl Cleaner {
    /// Ends a wait for the rate limit, which may have changed.
    pub fn resume(&mut self, now: Monotonic) {
        self.pacer.resume(now);
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.is_throttled.then(|| self.pacer.ready_at())
    }

    pub fn enqueue(&mut self, id: PartitionId, cx: &Context) {
        if self.queued.insert(id) {
            self.queue.push_back(
                cx.env.image.share_of_topic(id.topic).tenant,
                Turn::Start(id),
            );
        }
    }

    /// Takes the next step of the current pass, and continues with another pass when its turn ends.
    pub fn advance(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        self.is_throttled = false;
        while self.running.is_some() || !self.queue.is_empty() {
            if !self.pacer.is_ready(cx.now) {
                self.is_throttled = true;
                return;
            }
            let Some(Running { pass, work_bytes }) = &mut self.running else {
                self.running = self.next_pass(partitions, cx).map(|pass| Running {
                    pass,
                    work_bytes: 0,
                });
                continue;
            };
            let pauses = *work_bytes >= TURN_BYTES
                && !self.queue.is_empty()
                && self.paused.len() < PAUSED_MAX;
            // The replica is missing if it was closed and that event is still queued.
            let id = pass.partition();
            let step = partitions
                .get_mut(id)
                .map(|replica| pass.advance(replica, pauses, cx));
            let (status, bytes) = step.unwrap_or((PassStatus::Ended, 0));
            self.charge(bytes, cx);
            match status {
                PassStatus::Waiting => return,
                PassStatus::Ended => drop(self.end_turn(id, cx)),
                PassStatus::Paused => {
                    let pass = self.end_turn(id, cx).expect("no pass is running");
                    self.paused.insert(id, pass);
                    self.queue.push_front(
                        cx.env.image.share_of_topic(id.topic).tenant,
                        Turn::Resume(id),
                    );
                }
            }
        }
    }

    fn next_pass(&mut self, partitions: &mut Partitions, cx: &mut Context) -> Option<Box<Pass>> {
        let id = match self.queue.pop()? {
            Turn::Resume(id) => return self.paused.remove(&id),
            Turn::Start(id) => id,
        };
        self.queued.remove(&id);
        if self.paused.contains_key(&id) {
            return None;
        }
        let replica = partitions.get_mut(id)?;
        let divisor = if self.paused.is_empty() {
            1
        } else {
            SMALL_MAP_DIVISOR
        };
        Pass::start(replica, cx.env.settings.compaction_map_bytes / divisor, cx).map(Box::new)
    }

    pub fn owns_read(&self, id: PartitionId, read: ReadId) -> bool {
        let pass = self.running.as_ref().map(|running| &running.pass);
        pass.is_some_and(|pass| pass.partition() == id && pass.owns_read(read))
    }

    pub fn on_read(
        &mut self,
        result: Result<BatchChunks, LogError>,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        let bytes = self
            .running
            .as_mut()
            .map_or(0, |running| running.pass.on_read(result, cx));
        self.charge(bytes, cx);
        self.advance(partitions, cx);
    }

    pub fn on_closed(&mut self, id: PartitionId, cx: &Context) {
        self.paused.remove(&id);
        self.end_turn(id, cx);
    }

    /// Takes the running pass if it belongs to this partition, and charges its tenant.
    fn end_turn(&mut self, id: PartitionId, cx: &Context) -> Option<Box<Pass>> {
        let Running { pass, work_bytes } = self
            .running
            .take_if(|running| running.pass.partition() == id)?;
        self.queue
            .charge(cx.env.image.share_of_topic(id.topic), work_bytes);
        Some(pass)
    }

    fn charge(&mut self, bytes: usize, cx: &Context) {
        if let Some(running) = &mut self.running {
            running.work_bytes += bytes as u64;
        }
        self.pacer.charge(
            bytes,
            cx.env.settings.config.compaction_bytes_per_s_per_core,
            cx.now,
        );
    }
}
