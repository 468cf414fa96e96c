//! Makes the producer of a connection refresh its metadata during a cutover, while the sources still accept its moved keys.
//!
//! The protocol has no request for that, so the broker uses what every client handles when a leader moves. Each step is taken only
//! if the earlier ones had no visible effect:
//!
//! 1. The connection is closed.
//! 2. If a new connection has moved keys, its producer gets NOT_LEADER_OR_FOLLOWER. An idempotent batch is stored first, so its retry
//!    is a duplicate. For other producers a whole request is refused and the connection closed, so nothing overtakes its retry.
//! 3. After the cutover, the first batch with moved keys gets that error too, and its retry the real one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::ids::TopicId;
use corelog_engine::metadata::slots::{KeyCheck, SlotMap};
use corelog_engine::time::Monotonic;
use corelog_runtime::{clock, sleep};

use super::client_library::{ClientLibrary, Kind};
use crate::service::catalog::read_slot_map;
use crate::shard::Shard;

/// How often a producer's connection looks for cutovers, in milliseconds. It is closed one interval later, so that
/// whichever broker the producer asks knows of the cutover too.
const CUTOVER_POLL_MS: u64 = 250;

/// How long the close waits for a moment without requests in flight, in milliseconds. A client that loses several requests may
/// retry them in another order, unless it is idempotent.
const QUIET_WAIT_MS: u64 = 500;

/// How long a connection that begins with moved keys stays open, in milliseconds. Its producer has probably refreshed, and is
/// sending its backlog. Frequent disconnects would raise its backoff above the grace period.
const RECONNECTED_MS: u64 = 5_000;

/// How long moved keys count as the backlog of a producer that has refreshed, in milliseconds.
const BACKLOG_MS: u64 = 1_000;

/// The shortest time between two errors of step 3, in milliseconds. The retry of the batch must arrive within it.
const LATE_INTERVAL_MS: u64 = 10_000;

/// The progress of step 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Close {
    #[default]
    Unneeded,
    Planned,
    /// Due once no request is in flight, and at this time at the latest.
    Due(Monotonic),
}

/// The progress of step 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reminder {
    #[default]
    Unneeded,
    /// The connection has sent moved keys since this time.
    Watching(Monotonic),
    /// The next request for this topic is refused.
    Refusing(TopicId),
    Sent,
}

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Refresh {
    pub library: Rc<ClientLibrary>,
    /// Whether the client sends all its batches to this node.
    is_only_node: bool,
    /// The topics with checked keys that the client publishes to, each with the slot epoch that it is assumed to know.
    slot_epochs: RefCell<BTreeMap<TopicId, u32>>,
    next_poll: Cell<Monotonic>,
    close: Cell<Close>,
    reminder: Cell<Reminder>,
    next_late_error: Cell<Monotonic>,
    /// Whether the latest produce request had `acks=0`.
    is_unacknowledged: Cell<bool>,
    /// Whether the current request arrived while others were in flight.
    is_pipelined: Cell<bool>,
}

impl Refresh {
    pub fn new(library: Rc<ClientLibrary>, is_only_node: bool) -> Self {
        Self {
            library,
            is_only_node,
            slot_epochs: RefCell::default(),
            next_poll: Cell::default(),
            close: Cell::default(),
            reminder: Cell::default(),
            next_late_error: Cell::default(),
            is_unacknowledged: Cell::default(),
            is_pipelined: Cell::default(),
        }
    }

    /// Notes whether the request that starts now follows others that are in flight.
    pub fn on_request(&self, is_pipelined: bool) {
        self.is_pipelined.set(is_pipelined);
    }

    /// Notes a produce request, and returns whether all its batches must be refused (step 2).
    pub fn on_produce(&self, acks: i16, has_topic: impl FnOnce(TopicId) -> bool) -> bool {
        self.is_unacknowledged.set(acks == 0);
        let Reminder::Refusing(topic) = self.reminder.get() else {
            return false;
        };
        // A producer that pipelines is probably sending a backlog, and could reorder its retries.
        let is_refused = acks != 0 && !self.is_pipelined.get() && has_topic(topic);
        if is_refused {
            self.reminder.set(Reminder::Sent);
            self.close.set(Close::Due(Monotonic::default()));
        }
        is_refused
    }

    /// Notes a batch for a topic with checked keys. Returns whether it gets an error even if it is stored (step 2).
    pub fn on_batch(
        &self,
        topic: TopicId,
        check: KeyCheck,
        is_idempotent: bool,
        shard: &Shard,
    ) -> bool {
        let kind = self.library.kind();
        if kind == Kind::Native || (kind == Kind::Unidentified && !self.is_only_node) {
            return false;
        }
        let is_incomplete = |map: Option<&SlotMap>| map.is_some_and(|map| !map.is_complete());
        let is_behind =
            check.is_stale() && read_slot_map(shard, topic, is_incomplete) == Some(true);
        let mut slot_epochs = self.slot_epochs.borrow_mut();
        let known = slot_epochs.entry(topic).or_insert(check.epoch);
        if !is_behind || *known < check.epoch {
            return false;
        }
        let now = clock::monotonic();
        match self.reminder.get() {
            // Step 1 is still to come.
            Reminder::Unneeded if self.close.get() != Close::Unneeded => {}
            Reminder::Unneeded if kind == Kind::Standard && is_idempotent => {
                self.reminder.set(Reminder::Sent);
                return true;
            }
            Reminder::Unneeded => {
                self.reminder.set(Reminder::Watching(now));
                // The producer may have first connected during the cutover, and have missed step 1.
                self.close.set(Close::Planned);
                self.next_poll.set(now.plus_ms(RECONNECTED_MS));
            }
            Reminder::Watching(since)
                if kind != Kind::Prompt && now.ms_since(since) >= BACKLOG_MS =>
            {
                self.reminder.set(Reminder::Refusing(topic));
            }
            Reminder::Watching(_) | Reminder::Refusing(_) | Reminder::Sent => {}
        }
        false
    }

    /// Watches the topics of earlier batches for cutovers. Completes when the connection must be closed because of one.
    pub async fn until_close(&self, shard: &Shard, is_idle: impl Fn() -> bool) {
        loop {
            let now = clock::monotonic();
            let wake_at = match self.close.get() {
                Close::Due(deadline) if now >= deadline || is_idle() => {
                    return self.close.set(Close::Unneeded);
                }
                Close::Due(_) => now.plus_ms(1),
                _ if self.slot_epochs.borrow().is_empty() => return std::future::pending().await,
                _ if now >= self.next_poll.get() => {
                    self.poll_cutovers(shard, now);
                    continue;
                }
                _ => self.next_poll.get(),
            };
            sleep(Duration::from_micros(wake_at.0 - now.0)).await;
        }
    }

    fn poll_cutovers(&self, shard: &Shard, now: Monotonic) {
        self.next_poll.set(now.plus_ms(CUTOVER_POLL_MS));
        if self.close.get() == Close::Planned {
            self.close.set(Close::Due(now.plus_ms(QUIET_WAIT_MS)));
        }
        self.slot_epochs.borrow_mut().retain(|topic, known| {
            let Some(epoch) = read_slot_map(shard, *topic, |map| map.map_or(0, SlotMap::epoch))
            else {
                return false;
            };
            if epoch > *known {
                *known = epoch;
                self.close.set(Close::Planned);
            }
            true
        });
    }

    /// Whether the producer would not notice that the broker has discarded a request.
    pub fn is_unacknowledged(&self) -> bool {
        self.is_unacknowledged.get()
    }

    /// Whether a batch that has missed a cutover gets the error of step 3. Clients do not refresh after INVALID_PARTITIONS, and
    /// would send moved keys to their former partitions for minutes.
    pub fn take_late_error(&self, now: Monotonic) -> bool {
        let keeps_partition = !matches!(self.library.kind(), Kind::Native | Kind::Unidentified);
        let is_due = keeps_partition && self.next_late_error.get() <= now;
        if is_due {
            self.next_late_error.set(now.plus_ms(LATE_INTERVAL_MS));
        }
        is_due
    }
}
