//! How a producer behaves.

use corelog_batch::{BatchOptions, Codec};

/// How a producer behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSettings {
    /// Largest batch in bytes, header included and before compression. A larger record is sent in its own
    /// batch, which the topic's `max.message.bytes` limits.
    pub batch_bytes_max: usize,
    /// How long a batch that is not full waits for more records, in milliseconds.
    pub linger_ms: u64,
    /// Most bytes of records whose outcome is not known yet; beyond it publishes are refused. One record is
    /// taken even if it is larger.
    pub buffered_bytes_max: usize,
    /// Largest request in bytes of batches; one batch goes out even if it is larger.
    pub request_bytes_max: usize,
    /// Most requests to one broker that wait for their answers.
    pub requests_in_flight_per_broker_max: usize,
    /// Most batches of one partition that wait for their answers. At most 5 are used, which is what brokers
    /// remember.
    pub batches_in_flight_per_partition_max: usize,
    /// How long a batch rests after the first refusal that may pass, in milliseconds. The rest doubles with each
    /// further one, and up to half of it is left out by chance, so that producers do not come back together.
    pub retry_backoff_ms: u64,
    /// The longest rest, in milliseconds.
    pub retry_backoff_ms_max: u64,
    /// How long a record's outcome may take, in milliseconds; then it is `No` or `Unknown`. Records that share a
    /// batch share its end, which comes up to a sixteenth earlier.
    pub delivery_timeout_ms: u64,
    /// How long the broker may wait for replicas, in milliseconds.
    pub request_timeout_ms: i32,
    /// Whether each message without an id gets one, in the record header `corelog.message-id`. It follows the
    /// message over every face of corelog and over each resend, and costs 52 bytes a record. Without, ids that
    /// the caller gives are stored all the same.
    pub message_ids: bool,
    /// How batches are compressed.
    pub codec: Codec,
}

impl Default for ProducerSettings {
    fn default() -> Self {
        Self {
            batch_bytes_max: 256 << 10,
            linger_ms: 5,
            buffered_bytes_max: 32 << 20,
            request_bytes_max: 1 << 20,
            requests_in_flight_per_broker_max: 5,
            batches_in_flight_per_partition_max: 5,
            retry_backoff_ms: 100,
            retry_backoff_ms_max: 1_000,
            delivery_timeout_ms: 120_000,
            request_timeout_ms: 30_000,
            message_ids: true,
            codec: Codec::None,
        }
    }
}

impl ProducerSettings {
    /// What its batches have in common.
    pub(super) fn batch(&self) -> BatchOptions {
        BatchOptions {
            codec: self.codec,
            batch_bytes_max: self.batch_bytes_max,
            ..BatchOptions::default()
        }
    }
}

/// Batches of one producer and partition that a broker recognises as repeats (KIP-98).
pub(super) const BATCHES_REMEMBERED: usize = 5;
