//! The settings of the share partitions of a core.

/// The limits of share groups on one core.
#[derive(Clone, Debug)]
pub struct ShareSettings {
    /// Memory for the state and the buffered messages of all retry logs, in bytes.
    pub memory_bytes: usize,
    /// Maximum number of source messages that are ready, leased or queued behind their key. This and
    /// the following limits apply to each partition, and must be positive.
    pub window_messages_max: usize,
    /// Maximum size of a chunk of a lane that has several messages of an uncompressed source, in bytes. Must be less than 4 MiB.
    pub chunk_bytes: usize,
    /// Lanes do not grow beyond this many bytes while no worker fetches, no message is delayed, and all dead letters have expired.
    pub abandoned_lane_bytes_max: u64,
    /// While a drive is nearly low, the copies of a partition may grow by at least this many bytes, and so may its dead letters.
    pub set_aside_bytes_min: u64,
    /// This many different messages must fail, in one partition or in several, with hardly any success, before retries slow down.
    pub outage_failures: usize,
    /// During an outage, untried messages are delivered freely until this many have been stored without a success.
    pub outage_messages_max: u64,
    /// The number of messages to keep ready, unless leases are larger.
    pub ready_messages: usize,
    /// No new messages are read at this number of parked messages and lanes.
    pub parked_max: usize,
    /// No new messages are read at this number of unpublished dead letters.
    pub dead_letters_pending_max: usize,
    /// Redrives pause while this many redriven messages wait for a worker.
    pub redriven_ready_max: usize,
    /// The number of settled ranges for which a repeated settlement is reported as a duplicate.
    pub recent_settlements_max: usize,
    /// The number of offsets for which dead letters of a consumer group are deduplicated, and of pending cancellations.
    pub reported_offsets_max: usize,
    /// The number of unfinished keys that the sources of an added partition hand over at once. With more, the partition
    /// asks for this many of its own keys at a time.
    pub handover_keys_max: usize,
    /// Maximum memory for message content, in bytes.
    pub buffer_bytes: usize,
    /// Maximum size of a read, in bytes.
    pub read_bytes: usize,
    /// Maximum number of concurrent reads of parked messages.
    pub copy_reads_max: usize,
    /// The size at which a batch of the retry log is closed, in bytes. A copy is read with its whole batch.
    pub append_bytes: usize,
    /// Minimum growth of the retry log between snapshots, in bytes.
    pub snapshot_bytes: u64,
    /// The data that one activity processes before it yields, in bytes.
    pub work_bytes: usize,
    /// The number of source records that one transition examines.
    pub scan_records: usize,
    /// Reads stop and buffers are released this long after the last fetch. Must exceed one second.
    pub idle_ms: u64,
    /// How long a read waits for new source records.
    pub source_wait_ms: u64,
    /// The delay after a failed read.
    pub read_backoff_ms: u64,
}

impl ShareSettings {
    /// A smaller chunk is written only if its key is stopped or keeps workers idle, and may later be merged with others.
    pub fn small_chunk_bytes(&self) -> usize {
        self.chunk_bytes / 8 * 3
    }
}

impl Default for ShareSettings {
    fn default() -> Self {
        Self {
            memory_bytes: 256 << 20,
            window_messages_max: 1 << 17,
            chunk_bytes: 64 << 10,
            abandoned_lane_bytes_max: 1 << 30,
            set_aside_bytes_min: 1 << 20,
            outage_failures: 20,
            outage_messages_max: 10_000,
            ready_messages: 256,
            parked_max: 1 << 22,
            dead_letters_pending_max: 100_000,
            redriven_ready_max: 1_024,
            recent_settlements_max: 4_096,
            reported_offsets_max: 16_384,
            handover_keys_max: 1_024,
            buffer_bytes: 32 << 20,
            read_bytes: 1 << 20,
            copy_reads_max: 32,
            append_bytes: 4 << 10,
            snapshot_bytes: 4 << 20,
            work_bytes: 256 << 10,
            scan_records: 512,
            idle_ms: 5_000,
            source_wait_ms: 1_000,
            read_backoff_ms: 50,
        }
    }
}
