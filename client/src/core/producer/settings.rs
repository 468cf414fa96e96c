//! Producer settings and their defaults.

use corelog_batch::{BatchOptions, Codec};

/// Producer settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSettings {
    /// Maximum uncompressed batch size in bytes, including the header. A larger record is sent in
    /// its own batch, subject to the topic's `max.message.bytes`.
    pub batch_bytes_max: usize,
    /// How long a batch that is not full waits for more records, in milliseconds.
    pub linger_ms: u64,
    /// Maximum size of all pending records, in bytes. An empty buffer accepts one record even if it
    /// is larger.
    pub buffered_bytes_max: usize,
    /// No more batches are added to a request once it holds this many bytes. A request always holds
    /// at least one batch.
    pub request_bytes_max: usize,
    /// Maximum number of in-flight requests per broker.
    pub requests_in_flight_per_broker_max: usize,
    /// Maximum number of in-flight batches per partition. Capped at 5, the broker's deduplication
    /// window.
    pub batches_in_flight_per_partition_max: usize,
    /// Initial backoff after a retriable error, in milliseconds. It doubles with each failure, and
    /// jitter reduces it by up to half so that producers do not retry in lockstep.
    pub retry_backoff_ms: u64,
    /// Maximum backoff, in milliseconds.
    pub retry_backoff_ms_max: u64,
    /// Time after which a pending record completes as `Failed` or `Unknown`, in milliseconds.
    /// Records in a batch share one deadline, so a record can expire early by up to 1/16 of the
    /// timeout plus the linger time.
    pub delivery_timeout_ms: u64,
    /// How long the broker may wait for replicas, in milliseconds.
    pub request_timeout_ms: i32,
    /// Whether to generate a `corelog.message-id` header for records that have no id. The id is
    /// stable across retries, is visible in all corelog APIs, and adds 52 bytes per record. Ids
    /// supplied by the caller are always stored.
    pub message_ids: bool,
    /// The compression codec. A batch is sent uncompressed if compression fails or the `compression`
    /// feature is disabled.
    pub codec: Codec,
    /// A larger value is uploaded to the cluster's object store, if it has one. `None` uses the topic's
    /// `corelog.inline.max.bytes`, without which no value is uploaded. Values of up to 1 KiB are always inline.
    pub inline_bytes_max: Option<usize>,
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
            inline_bytes_max: None,
        }
    }
}

impl ProducerSettings {
    /// The options for building this producer's batches.
    pub(super) fn batch_options(&self) -> BatchOptions {
        BatchOptions {
            codec: self.codec,
            batch_bytes_max: self.batch_bytes_max,
            ..BatchOptions::default()
        }
    }
}

/// The number of recent batches per producer and partition that a broker can deduplicate (KIP-98).
pub(super) const DEDUPLICATION_WINDOW_BATCHES: usize = 5;
