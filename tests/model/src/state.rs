//! The model's state: replicas, leaderships, controller metadata and the committed log.
//!
//! All types are small and of fixed size, because a search stores millions of states.

/// Maximum number of brokers. Each has one replica of the partition.
pub const REPLICAS_MAX: usize = 4;
/// Maximum number of leader epochs.
pub const EPOCHS_MAX: usize = 5;
/// Maximum number of batches in a log. Each batch has one record, so offsets count batches.
pub const LENGTH_MAX: usize = 3;

/// A leader epoch, starting at 1. 0 means none.
pub type Epoch = u8;
/// A log offset, starting at 0. End offsets are exclusive.
pub type Offset = u8;

/// A batch, identified by its epoch and offset. A leader assigns each offset once per epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Batch(u8);

impl Batch {
    /// Creates a batch of `epoch`. `is_resumed` distinguishes a second leadership in that epoch,
    /// which only a mutant allows.
    pub const fn new(epoch: Epoch, is_resumed: bool) -> Self {
        Self(epoch << 1 | is_resumed as u8)
    }

    /// The batch's leader epoch.
    pub const fn epoch(self) -> Epoch {
        self.0 >> 1
    }

    /// Whether the batch was appended during a second leadership in its epoch.
    pub const fn is_resumed(self) -> bool {
        self.0 & 1 == 1
    }

    /// The 4-bit encoding used in fingerprints.
    pub const fn bits(self) -> u8 {
        self.0
    }
}

/// The batches of a log, starting at offset 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Log {
    batches: [Batch; LENGTH_MAX],
    end: Offset,
}

impl Log {
    /// The log end offset.
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// The batch at `offset`, if any.
    pub fn get(&self, offset: Offset) -> Option<Batch> {
        (offset < self.end).then(|| self.batches[usize::from(offset)])
    }

    /// The epoch of the batch before `offset`; 0 if there is none.
    pub fn epoch_before(&self, offset: Offset) -> Epoch {
        let last = offset.checked_sub(1).and_then(|last| self.get(last));
        last.map_or(0, Batch::epoch)
    }

    /// Appends a batch.
    pub fn push(&mut self, batch: Batch) {
        self.batches[usize::from(self.end)] = batch;
        self.end += 1;
    }

    /// Replaces the batch at `offset`, if any.
    pub fn overwrite(&mut self, offset: Offset, batch: Batch) {
        if offset < self.end {
            self.batches[usize::from(offset)] = batch;
        }
    }

    /// Removes the batches at and above `to`.
    pub fn truncate(&mut self, to: Offset) {
        while self.end > to {
            self.end -= 1;
            self.batches[usize::from(self.end)] = Batch::default();
        }
    }

    /// Whether both logs reach `to` and are equal below it.
    pub fn prefix_matches(&self, other: &Self, to: Offset) -> bool {
        let to = usize::from(to);
        to <= usize::from(self.end.min(other.end)) && self.batches[..to] == other.batches[..to]
    }

    /// The 14-bit encoding used in fingerprints.
    pub fn bits(&self) -> u64 {
        let batches = self.batches.iter();
        batches.fold(u64::from(self.end), |bits, batch| {
            bits << 4 | u64::from(batch.bits())
        })
    }
}

/// A set of epochs. A replica's history needs no offsets: only the leader of an epoch creates its
/// entry, so `Leadership::start_offset` applies to all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EpochSet(u8);

impl EpochSet {
    /// Whether the set contains `epoch`.
    pub const fn contains(self, epoch: Epoch) -> bool {
        self.0 >> epoch & 1 == 1
    }

    /// Whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Adds `epoch`.
    pub const fn insert(&mut self, epoch: Epoch) {
        self.0 |= 1 << epoch;
    }

    /// Removes `epoch`.
    pub const fn remove(&mut self, epoch: Epoch) {
        self.0 &= !(1 << epoch);
    }

    /// Returns the set restricted to `epoch`.
    pub const fn only(self, epoch: Epoch) -> Self {
        Self(self.0 & 1 << epoch)
    }

    /// Returns the epochs in either set.
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the epochs that are not in `other`.
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the epochs at or above `epoch`.
    pub const fn starting_at(self, epoch: Epoch) -> Self {
        Self(self.0 & !((1 << epoch) - 1))
    }

    /// The highest epoch, or 0 if the set is empty.
    pub fn newest(self) -> Epoch {
        self.0.checked_ilog2().unwrap_or(0) as Epoch
    }

    /// The 6-bit encoding used in fingerprints.
    pub const fn bits(self) -> u8 {
        self.0
    }
}

impl Iterator for EpochSet {
    type Item = Epoch;

    /// Removes and returns the lowest epoch.
    fn next(&mut self) -> Option<Epoch> {
        let oldest = self.0.trailing_zeros() as Epoch;
        (self.0 != 0).then(|| {
            self.remove(oldest);
            oldest
        })
    }
}

/// A log ID. Each broker has an original log and, after a disk loss, a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogId(u8);

impl LogId {
    /// The ID of the original or replacement log of `broker`.
    pub const fn new(broker: usize, is_replacement: bool) -> Self {
        Self(broker as u8 + REPLICAS_MAX as u8 * is_replacement as u8)
    }

    /// The broker that hosts the log.
    pub const fn broker(self) -> usize {
        self.0 as usize % REPLICAS_MAX
    }

    /// Whether the log was created after a disk loss.
    pub const fn is_replacement(self) -> bool {
        self.0 as usize >= REPLICAS_MAX
    }
}

/// A set of voters, identified by log ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoterSet(u8);

impl VoterSet {
    /// The original logs of the first `count` brokers.
    pub const fn first(count: usize) -> Self {
        Self((1 << count) - 1)
    }

    /// Whether the set contains `log`.
    pub const fn contains(self, log: LogId) -> bool {
        self.0 >> log.0 & 1 == 1
    }

    /// Whether the set contains any log of `broker`.
    pub const fn contains_broker(self, broker: usize) -> bool {
        self.contains(LogId::new(broker, false)) || self.contains(LogId::new(broker, true))
    }

    /// Whether the set is empty, which represents an absent set.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Iterates over the members.
    pub fn logs(self) -> impl Iterator<Item = LogId> {
        (0..2 * REPLICAS_MAX as u8)
            .map(LogId)
            .filter(move |log| self.contains(*log))
    }

    /// Returns the set with `log` added.
    pub const fn with(self, log: LogId) -> Self {
        Self(self.0 | 1 << log.0)
    }

    /// Returns the set with `log` removed.
    pub const fn without(self, log: LogId) -> Self {
        Self(self.0 & !(1 << log.0))
    }

    /// The number of voters.
    pub const fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The number of acknowledgements required to commit: `n / 2 + 1`.
    pub const fn commit_quorum(self) -> usize {
        self.count() / 2 + 1
    }

    /// The number of promises required to fence: enough to intersect every commit quorum.
    pub const fn fence_quorum(self) -> usize {
        self.count() - self.commit_quorum() + 1
    }
}

/// A broker's replica. The durable state is `promise`, `history`, and the log up to `durable_end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replica {
    /// The promised epoch.
    pub promise: Epoch,
    /// The log, including in-flight writes.
    pub log: Log,
    /// All batches below this offset are on stable storage.
    pub durable_end: Offset,
    /// The epochs whose entries are durably stored.
    pub history: EpochSet,
    /// Below this offset, the log is known to match the leader of the promised epoch.
    pub match_offset: Offset,
    /// The largest high watermark that the replica has had.
    pub high_watermark: Offset,
    /// The epoch that the replica currently leads, or 0.
    pub leader_epoch: Epoch,
    /// The epochs that the replica has led.
    pub led_epochs: EpochSet,
    /// Whether this log was created after a disk loss.
    pub is_replacement: bool,
    /// Whether the replica has restarted and not caught up with a leader since. Tracked only if
    /// silent write loss is enabled.
    pub is_suspect: bool,
    /// Whether the replica is permanently outside all voter sets. It then takes no steps, and its
    /// state is cleared.
    pub is_removed: bool,
    /// State used only by mutants.
    pub mutant_state: MutantState,
}

/// An optional batch with its offset.
pub type BatchAt = Option<(Offset, Batch)>;

/// Replica state that is needed only when a rule is disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MutantState {
    /// A publish that still waits for the high watermark after leadership ends, or a batch left in
    /// the producer table after truncation.
    pub pending_publish: BatchAt,
    /// A write that was still in flight at the time of a promise.
    pub stray_write: BatchAt,
    /// Whether the replica is leading the same epoch for a second time.
    pub is_resumed: bool,
}

impl Replica {
    /// Durably removes the batches at and above `to`.
    pub fn truncate(&mut self, to: Offset) {
        self.log.truncate(to);
        self.durable_end = self.durable_end.min(to);
        self.match_offset = self.match_offset.min(to);
    }

    /// Removes the batches that are not durable yet.
    pub fn drop_writes_in_flight(&mut self) {
        self.log.truncate(self.durable_end);
    }
}

/// One leader's term in one epoch, including the messages in flight to and from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The part of the leader's log that has been sent. Any of it may be delivered at any time.
    pub log: Log,
    /// The leader's epoch history. Empty if no leader was assigned in this epoch.
    pub history: EpochSet,
    /// The offset of the epoch entry.
    pub start_offset: Offset,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// Whether the epoch entry is committed.
    pub is_committed: bool,
    /// The voters in this epoch's metadata record.
    pub voters: VoterSet,
    /// For each broker, the highest acknowledged end offset plus one, or 0 if it has not
    /// acknowledged.
    pub acknowledged: [u8; REPLICAS_MAX],
}

/// The state of the whole system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    /// Indexed by broker.
    pub replicas: [Replica; REPLICAS_MAX],
    /// Indexed by epoch. Element 0 holds the initial voters.
    pub leaderships: [Leadership; EPOCHS_MAX + 1],
    /// The batches committed by any leader.
    pub committed: Log,
    /// The current epoch in the metadata.
    pub epoch: Epoch,
    /// The voter set of the election in progress. Empty once `epoch` has a leader.
    pub election_voters: VoterSet,
    /// The latest epoch whose entry the controller knows to be committed.
    pub established: Epoch,
    /// Number of replica set changes so far.
    pub changes: u8,
    /// Number of disk losses and silent write losses so far.
    pub losses: u8,
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
}

impl State {
    /// The current log ID of `broker`.
    pub const fn log_id(&self, broker: usize) -> LogId {
        LogId::new(broker, self.replicas[broker].is_replacement)
    }

    /// The leadership of `epoch`.
    pub const fn leadership(&self, epoch: Epoch) -> &Leadership {
        &self.leaderships[epoch as usize]
    }
}

/// A violated invariant, numbered as in the crate documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// 1: a second leader was assigned in an epoch.
    TwoLeaders,
    /// 2: two different batches were committed at one offset.
    ConflictingCommits,
    /// 3: a leader lacks a committed batch.
    CommittedBatchLost,
    /// 4: a replica exposes an uncommitted batch.
    UncommittedRead,
    /// 5: a replica truncated a batch that it knew to be committed.
    CommittedBatchTruncated,
    /// 6: a producer was acknowledged for another producer's batch.
    WrongBatchAcknowledged,
}
