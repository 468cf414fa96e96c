//! What a connection knows about the client's library (KIP-511), and how it makes a producer follow a cutover.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use corelog_batch::KeyHash;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::slots::{KeyCheck, SlotMap};
use corelog_engine::time::Monotonic;
use corelog_runtime::{clock, sleep};

use crate::service::catalog::read_slot_map;
use crate::shard::Shard;

/// How often a producer's connection looks for cutovers, in milliseconds. The refresh follows one interval later, so that
/// whichever broker the producer asks knows of the cutover too.
const CUTOVER_POLL_MS: u64 = 250;

/// How long a connection that begins with moved keys stays open, in milliseconds. Its producer has probably refreshed, and is
/// sending its backlog. Frequent disconnects would raise its backoff above the grace period.
const RECONNECTED_MS: u64 = 5_000;

/// The shortest time between two metadata refreshes that a connection requests, in milliseconds.
const REFRESH_INTERVAL_MS: u64 = 5_000;

/// The number of partitions from which one metadata refresh serves librdkafka better than a hint for each moved leader.
const MANY_PARTITIONS: usize = 256;

/// What makes a library refresh its metadata without failing or reordering a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// The end of a connection, even an idle one. This works for the Java client and librdkafka.
    Disconnect,
    /// NOT_LEADER_OR_FOLLOWER for an idempotent batch. franz-go ignores a disconnect.
    Error,
}

/// The progress of the refresh that follows a cutover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Refresh {
    #[default]
    Unneeded,
    Planned,
    Due,
}

#[derive(Debug, Default)]
pub(crate) struct ClientLibrary {
    trigger: Cell<Option<Trigger>>,
    /// The topics with checked keys that the client publishes to, each with the slot epoch that it is assumed to know.
    slot_epochs: RefCell<BTreeMap<TopicId, u32>>,
    refresh: Cell<Refresh>,
    next_poll: Cell<Monotonic>,
    default_hash: Cell<Option<KeyHash>>,
    /// The earliest time for the next refresh. `None` unless the library is known to repeat a batch unchanged.
    next_refresh: Cell<Option<Monotonic>>,
}

impl ClientLibrary {
    /// Takes the software name of an ApiVersions request.
    pub fn identify(&self, software_name: &str) {
        let default_hash = KeyHash::default_of(software_name);
        self.default_hash.set(default_hash);
        // kafkajs partitions its records again after a retriable error, and then drops, repeats and reorders some of them.
        let keeps_partition = default_hash.is_some() || software_name == "apache-kafka-java";
        self.next_refresh
            .set(keeps_partition.then(Monotonic::default));
        self.trigger.set(match (software_name, default_hash) {
            ("apache-kafka-java", _) | (_, Some(KeyHash::Crc32)) => Some(Trigger::Disconnect),
            ("kgo", _) => Some(Trigger::Error),
            _ => None,
        });
    }

    /// The [`KeyCheck::grace_ms`] of the library.
    pub fn grace_ms(&self) -> u16 {
        match self.trigger.get() {
            None => 0,
            Some(Trigger::Disconnect) => 2_000,
            // franz-go lets five seconds pass between two refreshes, and holds back the partition meanwhile.
            Some(Trigger::Error) => 7_000,
        }
    }

    /// Notes a batch for a topic with checked keys.
    pub fn on_publish(&self, topic: TopicId, check: KeyCheck, shard: &Shard) {
        // The producer has connected during a cutover. After it, the rejection of its batch causes the refresh.
        let is_incomplete = |map: Option<&SlotMap>| map.is_some_and(|map| !map.is_complete());
        let known = || {
            let is_behind =
                check.is_stale() && read_slot_map(shard, topic, is_incomplete) == Some(true);
            if is_behind && self.trigger.get() == Some(Trigger::Disconnect) {
                self.next_poll
                    .set(clock::monotonic().plus_ms(RECONNECTED_MS));
            }
            check.epoch.saturating_sub(is_behind.into())
        };
        if check.grace_ms > 0 {
            self.slot_epochs
                .borrow_mut()
                .entry(topic)
                .or_insert_with(known);
        }
    }

    /// Watches the topics of earlier batches for cutovers. Completes when the connection must be closed because of one.
    pub async fn until_refresh_by_disconnect(&self, shard: &Shard) {
        while !self.slot_epochs.borrow().is_empty() {
            let now = clock::monotonic();
            if now >= self.next_poll.get() {
                self.next_poll.set(now.plus_ms(CUTOVER_POLL_MS));
                self.poll_cutovers(shard);
            }
            if self.take_refresh(Trigger::Disconnect) {
                return;
            }
            sleep(Duration::from_micros(self.next_poll.get().0 - now.0)).await;
        }
        std::future::pending().await
    }

    fn poll_cutovers(&self, shard: &Shard) {
        if self.refresh.get() == Refresh::Planned {
            self.refresh.set(Refresh::Due);
        }
        self.slot_epochs.borrow_mut().retain(|topic, known| {
            let Some(epoch) = read_slot_map(shard, *topic, |map| map.map_or(0, SlotMap::epoch))
            else {
                return false;
            };
            if epoch > *known {
                *known = epoch;
                self.refresh.set(Refresh::Planned);
            }
            true
        });
    }

    /// Whether a stored batch must be answered with NOT_LEADER_OR_FOLLOWER because of a cutover.
    pub fn take_refresh_by_error(&self) -> bool {
        self.take_refresh(Trigger::Error)
    }

    fn take_refresh(&self, trigger: Trigger) -> bool {
        let is_due = self.refresh.get() == Refresh::Due && self.trigger.get() == Some(trigger);
        if is_due {
            self.refresh.set(Refresh::Unneeded);
        }
        is_due
    }

    /// Infers the default partitioner of an unidentified library. Older versions of sarama do not send their software name.
    pub fn observe_client_id(&self, client_id: Option<&str>) {
        if self.default_hash.get().is_none() {
            self.default_hash
                .set(client_id.and_then(KeyHash::default_of));
        }
    }

    /// The default partitioner of the library, if it is known.
    pub fn default_hash(&self) -> Option<KeyHash> {
        self.default_hash.get()
    }

    /// Whether a rejected publish to a topic of this size should name the leader (KIP-951). librdkafka backs off even after a
    /// hint, and skips the refresh that would spare the other moved partitions the same delay.
    pub fn benefits_from_hint(&self, partitions: usize) -> bool {
        !self.is_librdkafka() || partitions < MANY_PARTITIONS
    }

    /// Whether the library is librdkafka or one of its bindings.
    pub fn is_librdkafka(&self) -> bool {
        self.default_hash.get() == Some(KeyHash::Crc32)
    }

    /// Whether to make a producer that has missed a cutover refresh its metadata now. Clients do that after
    /// NOT_LEADER_OR_FOLLOWER, but not after INVALID_PARTITIONS, and would send moved keys to their former partitions for
    /// minutes. The retry of the batch must get the real error.
    pub fn begin_refresh(&self, now: Monotonic) -> bool {
        let is_due = self.next_refresh.get().is_some_and(|next| next <= now);
        if is_due {
            self.next_refresh
                .set(Some(now.plus_ms(REFRESH_INTERVAL_MS)));
        }
        is_due
    }
}
