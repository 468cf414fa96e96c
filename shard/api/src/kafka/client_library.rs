//! What a connection knows about the client's library (KIP-511).

use std::cell::Cell;

use corelog_batch::KeyHash;
use corelog_batch::payload::GeneratedIds;
use corelog_wire::{ApiVersionsRequest, WireString};

/// The number of partitions from which one metadata refresh serves librdkafka better than a hint for each moved leader.
const MANY_PARTITIONS: usize = 256;

/// How a library is led through a cutover ([`super::refresh`]). Only those that need less or other treatment are named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Any library that is not listed here. It retries a batch unchanged, and queues the records of a partition without a leader.
    Standard,
    /// The Java client and librdkafka, which refresh their metadata as soon as a connection ends.
    Prompt,
    /// sarama and @platformatic/kafka, which fail the records of a partition without a leader after a few seconds.
    Impatient,
    /// A client that cannot be told from kafkajs, which is impatient too. It partitions a send again after a retriable error, and
    /// then drops or repeats records, unless the send went to one node and none of it was stored.
    #[default]
    Unidentified,
    /// The Rust client, which moves its pending records to their new partitions.
    Native,
}

#[derive(Debug, Default)]
pub(crate) struct ClientLibrary {
    kind: Cell<Kind>,
    default_hash: Cell<Option<KeyHash>>,
    has_client_id: Cell<bool>,
}

impl ClientLibrary {
    /// Takes the software name and the version of an ApiVersions request.
    pub fn identify(&self, software_name: &str, version: i16) {
        let default_hash = KeyHash::default_of(software_name);
        self.default_hash.set(default_hash);
        self.has_client_id.set(false);
        self.kind.set(match (software_name, default_hash) {
            (ApiVersionsRequest::CORELOG_SOFTWARE_NAME, _) => Kind::Native,
            ("apache-kafka-java", _) | (_, Some(KeyHash::Crc32)) => Kind::Prompt,
            (_, Some(KeyHash::Fnv1a)) => Kind::Impatient,
            _ if software_name.contains("platformatic") => Kind::Impatient,
            // kafkajs sends this version on its first connection, and no such request on the others.
            _ if version == 2 => Kind::Unidentified,
            _ => Kind::Standard,
        });
    }

    /// Infers the default partitioner of an unidentified library from its first produce request. Older versions of sarama
    /// do not send their software name.
    pub fn observe_client_id(&self, client_id: Option<WireString>) {
        if self.has_client_id.replace(true) {
            return;
        }
        if self.default_hash.get().is_none() {
            self.default_hash
                .set(client_id.and_then(|id| KeyHash::default_of(&id)));
        }
        if self.kind() == Kind::Unidentified && self.default_hash.get().is_some() {
            self.kind.set(Kind::Impatient);
        }
    }

    pub fn kind(&self) -> Kind {
        self.kind.get()
    }

    /// The [`corelog_engine::metadata::slots::KeyCheck::grace_ms`] of the library.
    pub fn grace_ms(&self) -> u16 {
        match self.kind() {
            Kind::Native => 0,
            Kind::Prompt => 2_000,
            // The leader of an added partition holds their batches meanwhile, and their requests time out after five seconds.
            Kind::Impatient | Kind::Unidentified => 3_000,
            // franz-go lets five seconds pass between two refreshes, and holds back the partition meanwhile.
            Kind::Standard => 7_000,
        }
    }

    /// Only the Rust client generates message ids.
    pub fn generated_ids(&self) -> GeneratedIds {
        match self.kind() {
            Kind::Native => GeneratedIds::Intended,
            _ => GeneratedIds::Copied,
        }
    }

    /// Whether the partitions that a cutover has paused are reported without a leader.
    pub fn waits_for_leaders(&self) -> bool {
        matches!(self.kind(), Kind::Standard | Kind::Prompt)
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
}
