//! Makes the producer of a connection refresh its metadata during a cutover, while the sources still accept its moved keys.
//!
//! The protocol has no request for that, so the broker uses what every client handles when a leader moves. Each step is taken only
//! if the earlier ones had no visible effect:
//!
//! 1. The connection is closed.
//! 2. If a new connection has moved keys, its producer gets NOT_LEADER_OR_FOLLOWER. An idempotent batch is stored first, so its retry
//!    is a duplicate. For other producers a whole request is refused, and the connection ends at the next one, which could
//!    overtake the retry.
//! 3. After the cutover, the first batch with moved keys gets that error too, and its retry the real one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::ids::TopicId;
use corelog_engine::metadata::slots::{KeyCheck, SlotMap};
use corelog_engine::time::Monotonic;
use corelog_runtime::{clock, sleep, timeout};

use super::client_library::{ClientLibrary, Kind};
use crate::service::catalog::read_slot_map;
use crate::shard::Shard;

/// How often a producer's connection looks for cutovers, in milliseconds. It is closed one interval later, so that
/// whichever broker the producer asks knows of the cutover too.
const CUTOVER_POLL_MS: u64 = 250;

/// How long the close waits for a moment without requests in flight, in milliseconds, if it is safe without one.
const QUIET_WAIT_MS: u64 = 500;

/// How long the close follows the last response to a producer without idempotence, in milliseconds. kafka-python discards a response
/// that it reads together with the end of the stream, and repeats the batch. For a busy producer, this shrinks to 0 within a second.
const SETTLE_MS: u64 = 50;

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
    /// Due since this time.
    Due(Monotonic),
    /// The client has seen the end of the connection, but what it has sent until then is still stored.
    Half,
}

/// What a producer does about a request that the broker has discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Retries {
    /// It has `acks=0`.
    Never,
    /// Several requests may be retried in another order.
    #[default]
    Unordered,
    Ordered,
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
    /// The client may still ask for the metadata on this connection.
    Refused,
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
    retries: Cell<Retries>,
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
            retries: Cell::default(),
            is_pipelined: Cell::default(),
        }
    }

    /// Notes whether the request that starts now follows others that are in flight.
    pub fn on_request(&self, is_pipelined: bool) {
        self.is_pipelined.set(is_pipelined);
    }

    /// Notes a produce request, and returns whether all its batches must be refused (step 2).
    pub fn on_produce(&self, acks: i16, has_topic: impl FnOnce(TopicId) -> bool) -> bool {
        match (acks, self.retries.get()) {
            (0, _) => self.retries.set(Retries::Never),
            (_, Retries::Never) => self.retries.set(Retries::Unordered),
            _ => {}
        }
        let Reminder::Refusing(topic) = self.reminder.get() else {
            return false;
        };
        // A producer that pipelines is probably sending a backlog, and could reorder its retries.
        let is_refused = acks != 0 && !self.is_pipelined.get() && has_topic(topic);
        if is_refused {
            self.reminder.set(Reminder::Refused);
            self.close.set(Close::Unneeded);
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
        if self.retries.get() != Retries::Never {
            let is_ordered = is_idempotent || kind == Kind::Prompt;
            self.retries.set(if is_ordered {
                Retries::Ordered
            } else {
                Retries::Unordered
            });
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
            Reminder::Watching(_) | Reminder::Refusing(_) | Reminder::Refused | Reminder::Sent => {}
        }
        false
    }

    /// Whether [`Self::until_close`] can complete.
    pub fn is_watching(&self) -> bool {
        matches!(self.close.get(), Close::Due(_)) || !self.slot_epochs.borrow().is_empty()
    }

    /// Watches the topics of earlier batches for cutovers. Completes when the connection must be closed because of one, and
    /// [`Self::is_half_closed`] then says how. `drained` completes once no request is in flight.
    pub async fn until_close(&self, shard: &Shard, drained: impl Future<Output = ()>) {
        let due_at = loop {
            let now = clock::monotonic();
            let next_poll = self.next_poll.get();
            match self.close.get() {
                Close::Due(since) => break since,
                Close::Half => std::future::pending().await,
                _ if self.slot_epochs.borrow().is_empty() => std::future::pending().await,
                _ if now >= next_poll => self.poll_cutovers(shard, now),
                _ => sleep(Duration::from_micros(next_poll.0 - now.0)).await,
            }
        };
        let wait_ms = due_at.plus_ms(QUIET_WAIT_MS).ms_since(clock::monotonic());
        match self.retries.get() {
            // If it is never quiet, errors after the cutover are better than records in the wrong order.
            Retries::Unordered => {
                drained.await;
                let waited_ms = clock::monotonic().ms_since(due_at);
                let settle_ms = SETTLE_MS.saturating_sub(waited_ms / 20);
                if settle_ms > 0 {
                    sleep(Duration::from_millis(settle_ms)).await;
                }
            }
            _ if wait_ms == 0 => {}
            _ => _ = timeout(Duration::from_millis(wait_ms), drained).await,
        }
        if self.retries.get() == Retries::Never {
            self.close.set(Close::Half);
        }
    }

    fn poll_cutovers(&self, shard: &Shard, now: Monotonic) {
        self.next_poll.set(now.plus_ms(CUTOVER_POLL_MS));
        if self.close.get() == Close::Planned {
            self.close.set(Close::Due(now));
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

    /// Whether the broker goes on reading after the close, because the producer would not repeat a discarded request.
    pub fn is_half_closed(&self) -> bool {
        self.close.get() == Close::Half
    }

    /// Whether a produce request must end the connection, because an earlier one was refused (step 2).
    pub fn has_refused(&self) -> bool {
        self.reminder.get() == Reminder::Refused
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
