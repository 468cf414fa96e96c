//! Every bound in one place. Each is checked before memory is reserved.

/// Direct I/O works in blocks of this many bytes; positions and lengths of writes are multiples.
pub const BLOCK_BYTES: usize = 4096;

/// Largest frame accepted on the Kafka and HTTP listeners, in bytes. One produce request may carry
/// many batches.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// Largest single record batch, in bytes: the upper bound of `max.message.bytes`.
pub const BATCH_BYTES_MAX: usize = 32 << 20;

/// Default of `max.message.bytes`, as in Kafka: 1 MiB plus the batch's offset and length fields.
pub const BATCH_BYTES_DEFAULT: usize = (1 << 20) + 12;

/// Longest value of a topic setting, in bytes: the longest string in non-flexible Kafka messages.
pub const SETTING_VALUE_BYTES_MAX: usize = i16::MAX as usize;

/// Largest body that one compressed batch may open to, in bytes.
pub const BATCH_OPENED_BYTES_MAX: usize = 64 << 20;

/// Largest record published over HTTP (key, value and headers), in bytes.
pub const INLINE_BYTES_MAX: usize = 256 << 10;

/// Longest topic name, in bytes (Kafka's own limit).
pub const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Most partitions of one topic that the metadata format allows. `partitions_per_topic_max` can lower it.
pub const TOPIC_PARTITIONS_MAX: u32 = 10_000;

/// Default of the setting `topics_max`.
pub const TOPICS_MAX: u32 = 100_000;

/// Default of the setting `partitions_per_broker_max`.
pub const BROKER_PARTITIONS_MAX: u32 = 100_000;

/// Slots for each partition at a topic's creation.
pub const SLOTS_PER_PARTITION: u32 = 64;

/// Partitions of the internal topic of group offsets.
pub const OFFSETS_TOPIC_PARTITIONS: u32 = 16;

/// Most producers in one partition's table. This is a format limit: a snapshot, at up to 136 bytes per producer, must
/// fit in one replication frame. The capacity is set by [`crate::producer::ProducerLimits`].
pub const PRODUCERS_PER_PARTITION_MAX: usize = 100_000;

/// Batches remembered per producer for recognizing repeats (Kafka: five).
pub const PRODUCER_BATCHES: usize = 5;

/// Most producers for which one core remembers that a batch was refused.
pub const REFUSED_BATCHES_PER_CORE_MAX: usize = 4_096;

/// The same for one connection, whose batches may be refused before a core hears of them.
pub const REFUSED_BATCHES_PER_CONNECTION_MAX: usize = 256;

/// Most publishes of one partition that may wait for durability.
pub const PUBLISHES_WAITING_PER_PARTITION_MAX: usize = 4_096;

/// Most bytes of one partition that may wait for their durable write.
pub const STAGED_BYTES_PER_PARTITION_MAX: usize = 64 << 20;

/// Most bytes in one durable write.
pub const WRITE_BYTES_MAX: usize = 8 << 20;

/// Default of the setting `fetches_waiting_per_core_max`.
pub const FETCHES_WAITING_PER_CORE_MAX: usize = 100_000;

/// Most bytes one fetch answer may carry.
pub const FETCH_BYTES_MAX: usize = 64 << 20;

/// Most bytes that one read of the disk brings for a fetch. Larger ones would keep durable writes waiting in
/// the device's queue.
pub const DISK_READ_BYTES_MAX: usize = 2 << 20;

/// Most stretches of logs that one core has read before somebody asked for them.
pub const STRETCHES_AHEAD_MAX: usize = 32;

/// Longest wait of a fetch, in milliseconds.
pub const FETCH_WAIT_MS_MAX: u64 = 300_000;

/// Default of the setting `groups_per_core_max`.
pub const GROUPS_PER_CORE_MAX: usize = 100_000;

/// Default of the setting `members_per_group_max`.
pub const GROUP_MEMBERS_MAX: usize = 10_000;

/// Largest metadata or assignment blob of one group member, in bytes.
pub const MEMBER_BLOB_BYTES_MAX: usize = 1 << 20;

/// Longest metadata string of one committed offset, in bytes (Kafka: 4096).
pub const OFFSET_METADATA_BYTES_MAX: usize = 4096;

/// Shortest and longest session timeouts of group members, in milliseconds.
pub const SESSION_TIMEOUT_MS: core::ops::RangeInclusive<u32> = 500..=1_800_000;

/// Default of `message.timestamp.after.max.ms`, as in Kafka: one hour.
pub const TIMESTAMP_AHEAD_MS_DEFAULT: u64 = 3_600_000;

/// Size to which a segment grows before it rolls, in bytes, unless its topic says otherwise.
pub const SEGMENT_BYTES_DEFAULT: u64 = 1 << 30;

/// First stretch of a new segment that is written with zeros, in bytes.
pub const EXTEND_BYTES_MIN: u64 = 64 << 10;

/// Largest stretch written with zeros at a time, in bytes. A write that reaches into it waits for it.
pub const EXTEND_BYTES_MAX: u64 = 4 << 20;

/// First and largest stretch reserved at a time, in bytes.
pub const RESERVE_BYTES: (u64, u64) = (16 << 20, 128 << 20);

/// One sparse index entry stands for at least this many bytes of log.
pub const INDEX_INTERVAL_BYTES: u64 = 16 << 10;

/// A recovery checkpoint is due after this many bytes appended.
pub const CHECKPOINT_INTERVAL_BYTES: u64 = 64 << 20;

/// Partitions that one core recovers at the same time.
pub const RECOVERIES_AT_ONCE_MAX: usize = 64;

/// Bytes read at a time by recovery and other scans.
pub const SCAN_READ_BYTES: usize = 1 << 20;

/// Bytes that a look-up by time opens and looks at in one turn, about.
pub const LOOK_UP_TURN_BYTES: usize = 256 << 10;

/// Most look-ups by time that one core has in work; each may hold one opened batch.
pub const LOOK_UPS_AT_ONCE_MAX: usize = 4;

/// Most look-ups by time that wait on one core for others to end.
pub const LOOK_UPS_WAITING_MAX: usize = 10_000;

/// Most requests to delete records that wait on one core for their logs.
pub const DELETIONS_WAITING_MAX: usize = 10_000;

/// How long a request to delete records waits for those who keep them, in milliseconds.
pub const DELETION_WAIT_MS: u64 = 20_000;

/// Producer ids handed to a broker with one metadata record.
pub const PRODUCER_ID_BLOCK: u64 = 1_000;

/// Numbers of which one becomes a producer id. A broker cannot know who has given out the id that a publish names: another one, or itself before
/// its data was removed. Whoever has such an id, or made one up, must not meet the next producer's.
pub const PRODUCER_ID_SPREAD: u64 = 1 << 20;

/// Most bytes on their way to one follower that it has not acknowledged.
pub const REPLICATION_WINDOW_BYTES: usize = 16 << 20;

/// A follower that has not caught up with its leader for this many milliseconds is out of sync, and does not count for `min.insync.replicas`.
pub const REPLICA_LAG_MS_MAX: u64 = 5_000;

/// Bytes read at a time for a follower that is behind, and the most in one append of more than one batch.
pub const CATCH_UP_READ_BYTES: usize = 1 << 20;

/// Most bytes on their way to one follower that is behind, for each partition.
pub const CATCH_UP_WINDOW_BYTES: usize = 4 * CATCH_UP_READ_BYTES;

/// Reads for followers that are behind that one core has in work. Live traffic goes on beside them.
pub const CATCH_UP_READS_AT_ONCE_MAX: usize = 4;

/// Most appends of one partition that wait on a follower for a cut or an entry to be durable.
pub const APPENDS_WAITING_MAX: usize = 256;

/// Most bytes of them. More than a leader has on its way, so that it is only met by doubled ones.
pub const APPENDS_WAITING_BYTES_MAX: usize = 2 * REPLICATION_WINDOW_BYTES + BATCH_BYTES_MAX;

/// Most entries of an epoch history, on disk and in a message.
pub const HISTORY_ENTRIES_MAX: usize = 1_000;
