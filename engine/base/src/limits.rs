//! Size, count and time limits. Sizes and counts are checked before memory is allocated.
//!
//! Whatever one limit admits must pass all later ones. Each such pair has a compile-time assertion beside the later limit,
//! and `tests/system/size_limits.rs` takes the largest inputs through replication, tiering, a restore and a mirror.

pub use corelog_batch::{BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, COPY_BYTES_MAX};

/// Block size for direct I/O, in bytes. The position and length of every write are multiples of it.
pub const BLOCK_BYTES: usize = 4096;

/// Largest frame accepted on the Kafka and HTTP listeners, in bytes. One produce request may carry
/// many batches.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(FRAME_BYTES_MAX > BATCH_BYTES_MAX);

/// Default of `max.message.bytes`, as in Kafka: 1 MiB plus the batch's offset and length fields.
pub const BATCH_BYTES_DEFAULT: usize = (1 << 20) + 12;

/// Longest value of a topic setting, in bytes: the longest string in non-flexible Kafka messages.
pub const SETTING_VALUE_BYTES_MAX: usize = i16::MAX as usize;

/// The default and the maximum of `corelog.inline.max.bytes` in version 0.1.0, in bytes.
pub const INLINE_BYTES_V0_1: usize = 256 << 10;

/// Longest topic name, in bytes (Kafka's own limit).
pub const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Maximum number of partitions per topic that the metadata format allows.
/// `partitions_per_topic_max` can lower it.
pub const TOPIC_PARTITIONS_MAX: u32 = 10_000;

/// Maximum average of replicas per core on a broker that gets a new replicated partition. An election makes all replicas of
/// a core resume their heartbeats. If the core cannot keep up with them, their leases expire.
pub const CORE_REPLICAS_MAX: u32 = 12_000;

/// Replicas per core beyond [`CORE_REPLICAS_MAX`] that only dead letters and their redrives can use. A consumer group gets its
/// retry logs with its first dead letter, which may be long after topics have reached the limit.
pub const CORE_REPLICAS_RESERVE: u32 = 1_000;

/// `partitions_per_broker_max` divided by this number is reserved in the same way. That reserve is within the limit, because no
/// broker could otherwise replace one that has used it.
pub const BROKER_RESERVE_DIVISOR: u32 = 10;

/// Default and maximum of the setting `metadata_bytes_max`. It is a quarter of the largest snapshot that a broker receives,
/// because changes that cannot be rejected, such as new replicas and remote logs, enlarge the metadata further.
pub const METADATA_BYTES_MAX: usize = 256 << 20;

/// Number of key slots per partition when a topic is created.
pub const SLOTS_PER_PARTITION: u32 = 64;

/// Default number of partitions of the internal offsets topic.
pub const OFFSETS_TOPIC_PARTITIONS: u32 = 16;

/// Maximum number of producers in one partition's table. This is a format limit, which bounds
/// `corelog_engine::producer::SNAPSHOT_BYTES_MAX`. The capacity is set by
/// `producer_state_bytes_per_core`.
pub const PRODUCERS_PER_PARTITION_MAX: usize = 100_000;

/// Maximum number of messages in the deduplication window of one partition. This is a format limit as well.
pub const RECENT_MESSAGES_PER_PARTITION_MAX: usize = 100_000;

/// Number of recent batches tracked per producer for duplicate detection, as in Kafka.
pub const PRODUCER_BATCHES: usize = 5;

/// Maximum number of producers for which a core tracks a rejected batch.
pub const REJECTED_BATCHES_PER_CORE_MAX: usize = 4_096;

/// Maximum number of producers for which a connection tracks a batch that was rejected before it
/// reached the owning core.
pub const REJECTED_BATCHES_PER_CONNECTION_MAX: usize = 256;

/// Maximum number of publishes per partition that are waiting to become durable.
pub const PUBLISHES_WAITING_PER_PARTITION_MAX: usize = 4_096;

/// Maximum number of bytes per partition that are waiting to be written.
pub const STAGED_BYTES_PER_PARTITION_MAX: usize = 64 << 20;
const _: () = assert!(STAGED_BYTES_PER_PARTITION_MAX >= BATCH_BYTES_MAX);

/// Maximum size of one durable write, in bytes.
pub const WRITE_BYTES_MAX: usize = 8 << 20;

/// Default of the setting `compaction_map_bytes_per_core`.
pub const KEY_MAP_BYTES_DEFAULT: usize = 128 << 20;

/// Default of the setting `fetches_waiting_per_core_max`.
pub const FETCHES_WAITING_PER_CORE_MAX: usize = 100_000;

/// Maximum size of a fetch response, in bytes.
pub const FETCH_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(FETCH_BYTES_MAX >= BATCH_BYTES_MAX);

/// Maximum size of one disk read for a fetch, in bytes. Larger reads would delay durable writes in
/// the device queue.
pub const DISK_READ_BYTES_MAX: usize = 2 << 20;

/// Maximum number of readahead ranges per core.
pub const READAHEAD_RANGES_MAX: usize = 32;

/// Maximum wait time of a fetch, in milliseconds.
pub const FETCH_WAIT_MS_MAX: u64 = 300_000;

/// Largest metadata or assignment blob of one group member, in bytes.
pub const MEMBER_BLOB_BYTES_MAX: usize = 1 << 20;

/// Maximum number of topic entries in the assignments of a classic group's members. It bounds the work of the requests that
/// decode them.
pub const GROUP_TOPIC_ENTRIES_MAX: usize = 1 << 18;

/// The least that a topic in the subscription of a classic member counts toward the size of its group, in bytes. It bounds the
/// work of the requests that decode the subscriptions.
pub const SUBSCRIBED_TOPIC_BYTES_MIN: usize = 16;

/// Longest metadata string of one committed offset, in bytes (Kafka: 4096).
pub const OFFSET_METADATA_BYTES_MAX: usize = 4096;

/// Maximum total size of the metadata strings of one group's offsets, in bytes. One small request reads
/// them all.
pub const GROUP_OFFSET_METADATA_BYTES_MAX: usize = 16 << 20;

/// Shortest and longest session timeouts of group members, in milliseconds.
pub const SESSION_TIMEOUT_MS: core::ops::RangeInclusive<u32> = 500..=1_800_000;

/// Default of `message.timestamp.after.max.ms`, as in Kafka: one hour.
pub const TIMESTAMP_AHEAD_MS_DEFAULT: u64 = 3_600_000;

/// Default size at which a segment rolls, in bytes. A topic can override it.
pub const SEGMENT_BYTES_DEFAULT: u64 = 1 << 30;

/// Size of the first zero-filled range of a new segment, in bytes.
pub const EXTEND_BYTES_MIN: u64 = 64 << 10;

/// Maximum size of one zero-fill, in bytes. A write that overlaps the range waits for the zero-fill
/// to complete.
pub const EXTEND_BYTES_MAX: u64 = 4 << 20;

/// Initial size of one space reservation, in bytes.
pub const RESERVE_BYTES_MIN: u64 = 16 << 20;

/// Maximum size of one space reservation, in bytes.
pub const RESERVE_BYTES_MAX: u64 = 128 << 20;

/// Minimum number of log bytes between two sparse index entries, except in an internal log.
pub const INDEX_INTERVAL_BYTES: u32 = 16 << 10;

/// Number of appended bytes after which a recovery checkpoint is due.
pub const CHECKPOINT_INTERVAL_BYTES: u64 = 64 << 20;

/// Maximum number of partitions that one core recovers concurrently.
pub const CONCURRENT_RECOVERIES_MAX: usize = 64;

/// Bytes read at a time by recovery and other scans.
pub const SCAN_READ_BYTES: usize = 1 << 20;

/// The size of the reads and writes of compaction. Durable writes of publishes queue behind them in the device.
pub const COMPACTION_IO_BYTES: usize = 128 << 10;

/// Approximate number of bytes that a timestamp lookup decompresses and scans before it yields.
pub const LOOKUP_STEP_BYTES: usize = 256 << 10;

/// Maximum number of concurrent timestamp lookups per core. Each may hold one decompressed batch.
pub const CONCURRENT_LOOKUPS_MAX: usize = 4;

/// Maximum number of queued timestamp lookups per core.
pub const LOOKUPS_WAITING_MAX: usize = 10_000;

/// Maximum number of pending DeleteRecords requests per core.
pub const DELETIONS_WAITING_MAX: usize = 10_000;

/// How long a DeleteRecords request waits for the replicas, in milliseconds.
pub const DELETION_WAIT_MS: u64 = 20_000;

/// Number of producer ids allocated to a broker by one metadata record.
pub const PRODUCER_ID_BLOCK: u64 = 1_000;

/// Size of the range from which each producer id is picked. A client may use an id that it
/// invented, or that was issued by another broker or by this one before its data was removed. The
/// broker cannot detect this, so ids are sparse to avoid a collision with the next new producer.
pub const PRODUCER_ID_SPREAD: u64 = 1 << 20;

/// Maximum number of unacknowledged bytes in flight to one follower.
pub const REPLICATION_WINDOW_BYTES: usize = 16 << 20;

/// A follower that has not caught up with its leader for this many milliseconds is out of sync, and does not count for `min.insync.replicas`.
pub const REPLICA_LAG_MS_MAX: u64 = 5_000;

/// Size of one read for a lagging follower, in bytes. Also the maximum size of an append that
/// contains several batches.
pub const CATCH_UP_READ_BYTES: usize = 1 << 20;

/// Maximum number of bytes in flight to a lagging follower, per partition.
pub const CATCH_UP_WINDOW_BYTES: usize = 4 * CATCH_UP_READ_BYTES;

/// Maximum number of bytes by which a core extends the windows of all its distant followers together.
pub const WINDOW_EXTENSION_BYTES_MAX: usize = 48 << 20;

/// The longest supported round trip between two brokers, in milliseconds. A connection with TLS takes several, and must be
/// established within two seconds.
pub const PEER_ROUND_TRIP_MS_MAX: u64 = 250;

/// Maximum number of concurrent reads for lagging followers per core, so that live traffic is not
/// starved.
pub const CONCURRENT_CATCH_UP_READS_MAX: usize = 4;

/// Maximum number of appends per partition that a follower queues while a truncation or an epoch
/// entry becomes durable.
pub const APPENDS_WAITING_MAX: usize = 256;

/// A smaller frame of another broker is decoded in the link's receive buffer, and a larger one has its own allocation.
pub const SHARED_FRAME_BYTES_MAX: usize = 64 << 10;

/// Maximum total size of the appends that a follower queues per partition, in bytes. It exceeds the
/// leader's window, so only duplicate appends can reach it.
pub const APPENDS_WAITING_BYTES_MAX: usize =
    CATCH_UP_WINDOW_BYTES + WINDOW_EXTENSION_BYTES_MAX + BATCH_BYTES_MAX;

/// Maximum number of entries in an epoch history, on disk and in a message.
pub const HISTORY_ENTRIES_MAX: usize = 1_000;

/// The age and the size above which segments are deleted. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionLimits {
    /// The age of a segment's last append, in milliseconds.
    pub ms: Option<u64>,
    /// The size of the log, in bytes.
    pub bytes: Option<u64>,
}

impl RetentionLimits {
    /// Whether a segment with this last append time has expired.
    pub fn is_expired(&self, append_ms: u64, now_ms: u64) -> bool {
        self.ms
            .is_some_and(|ms| append_ms.saturating_add(ms) < now_ms)
    }
}

/// Longest delay of a publish or a retry, in milliseconds: 30 days.
pub const DELAY_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// Shortest and longest duration of a lease or an extension, in milliseconds.
pub const LEASE_MS: core::ops::RangeInclusive<u32> = 100..=3_600_000;
