//! What a connection knows about the client's library (KIP-511).

use std::cell::Cell;

use corelog_batch::KeyHash;
use corelog_engine::time::Monotonic;

/// The shortest time between two metadata refreshes that a connection requests, in milliseconds.
const REFRESH_INTERVAL_MS: u64 = 5_000;

/// The number of partitions from which one metadata refresh serves librdkafka better than a hint for each moved leader.
const MANY_PARTITIONS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct ClientLibrary {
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
