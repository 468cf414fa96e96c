//! Incremental fetch sessions (KIP-227). After the initial full fetch, requests and responses
//! contain only the partitions that changed.
//!
//! Invariants:
//! 1. A session accepts only the next epoch in sequence.
//! 2. A partition is omitted from a response only if the client already has all of its information.

use std::collections::BTreeMap;

use corelog_wire::{EpochAndEndOffset, ErrorCode, FetchPartitionData, FetchRequest};

use super::TopicKey;
use super::fetch::{RequestedPartition, TOPIC_IDS_MIN_VERSION, requested_partitions};

/// Epoch that opens a session.
const INITIAL_EPOCH: i32 = 0;
/// Epoch of a sessionless fetch, which also closes any existing session.
const FINAL_EPOCH: i32 = -1;

/// Approximate memory use per session partition without its topic name, in bytes.
const PARTITION_BYTES: usize = 256;

/// The session operation specified by a Fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionAction {
    /// Fetches without a session.
    None {
        /// The existing session to close, if any.
        closes: Option<i32>,
    },
    /// Opens a new session.
    Open {
        /// The existing session to close, if any.
        closes: Option<i32>,
    },
    /// Fetches incrementally in an existing session.
    Continue {
        /// The session id.
        id: i32,
        /// The session epoch.
        epoch: i32,
    },
}

impl SessionAction {
    /// Decodes the session id and epoch of a request. Requests before version 7 are sessionless.
    pub fn from_request(request: &FetchRequest) -> Self {
        let closes = (request.session_id != 0).then_some(request.session_id);
        match request.session_epoch {
            FINAL_EPOCH => Self::None { closes },
            INITIAL_EPOCH => Self::Open { closes },
            epoch => Self::Continue {
                id: request.session_id,
                epoch,
            },
        }
    }
}

#[derive(Clone, Debug)]
struct SessionPartition {
    requested: RequestedPartition,
    /// The high watermark, last stable offset and log start offset last sent to the client. `None` before the
    /// first response and after an error.
    last_sent: Option<[i64; 3]>,
}

/// The state of one client's fetch session.
#[derive(Clone, Debug)]
pub struct FetchSession {
    next_epoch: i32,
    uses_topic_ids: bool,
    partitions: BTreeMap<(TopicKey, i32), SessionPartition>,
}

impl FetchSession {
    /// Creates a session from a full fetch request.
    pub fn open(request: &FetchRequest, version: i16) -> Self {
        let mut session = Self {
            next_epoch: 1,
            uses_topic_ids: version >= TOPIC_IDS_MIN_VERSION,
            partitions: BTreeMap::new(),
        };
        session.update_partitions(request, version);
        session
    }

    /// Returns the number of partitions in the session.
    pub fn len(&self) -> usize {
        self.partitions.len()
    }

    /// The approximate memory of the session, in bytes. Each partition may have two copies of its topic name.
    pub fn memory_bytes(&self) -> usize {
        let partition_bytes = |(topic, _): &(TopicKey, i32)| match topic {
            TopicKey::Name(name) => PARTITION_BYTES + 2 * name.as_bytes().len(),
            TopicKey::Id(_) => PARTITION_BYTES,
        };
        self.partitions
            .keys()
            .map(partition_bytes)
            .sum::<usize>()
            .max(PARTITION_BYTES)
    }

    /// Whether the session has no partitions.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Applies the next incremental fetch request.
    ///
    /// # Errors
    /// `INVALID_FETCH_SESSION_EPOCH` or `FETCH_SESSION_TOPIC_ID_ERROR`. The session is unchanged,
    /// and the client must open a new one.
    pub fn advance(
        &mut self,
        epoch: i32,
        request: &FetchRequest,
        version: i16,
    ) -> Result<(), ErrorCode> {
        if epoch != self.next_epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if self.uses_topic_ids != (version >= TOPIC_IDS_MIN_VERSION) {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        self.next_epoch = epoch.checked_add(1).unwrap_or(1);
        for topic in &request.forgotten_topics_data {
            let key = TopicKey::new(&topic.topic, topic.topic_id, self.uses_topic_ids);
            for partition in &topic.partitions {
                self.partitions.remove(&(key.clone(), *partition));
            }
        }
        self.update_partitions(request, version);
        Ok(())
    }

    fn update_partitions(&mut self, request: &FetchRequest, version: i16) {
        for requested in requested_partitions(request, version) {
            let key = (requested.topic.clone(), requested.index);
            match self.partitions.get_mut(&key) {
                Some(existing) => existing.requested = requested,
                None => {
                    let last_sent = None;
                    self.partitions.insert(
                        key,
                        SessionPartition {
                            requested,
                            last_sent,
                        },
                    );
                }
            }
        }
    }

    /// Returns all partitions of the session in a stable order.
    pub fn requested(&self) -> Vec<RequestedPartition> {
        self.partitions
            .values()
            .map(|partition| partition.requested.clone())
            .collect()
    }

    /// Returns whether the response must include `data`, and records it as sent.
    pub fn update_and_should_send(&mut self, topic: &TopicKey, data: &FetchPartitionData) -> bool {
        let key = (topic.clone(), data.partition_index);
        let Some(partition) = self.partitions.get_mut(&key) else {
            return true;
        };
        // Errors, divergence and redirects are repeated in every response until the client acts on
        // them.
        let needs_client_action = !data.error_code.is_none()
            || data.diverging_epoch != EpochAndEndOffset::default()
            || data.preferred_read_replica >= 0;
        let offsets = [
            data.high_watermark,
            data.last_stable_offset,
            data.log_start_offset,
        ];
        let should_send =
            needs_client_action || !data.records.is_empty() || partition.last_sent != Some(offsets);
        partition.last_sent = (!needs_client_action).then_some(offsets);
        should_send
    }
}
