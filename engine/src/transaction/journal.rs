//! The transactional ids of one coordinator, and their log format.
//!
//! A record replaces or removes the state of one id, or adds participants to it. The log can therefore be truncated once
//! every id has been written again.
//!
//! Invariants:
//! 1. `memory` is charged the size of every id.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use corelog_batch::BatchHeader;
use minicbor::{Decode, Encode};

use super::{Participant, TransactionState};
use crate::encoding::encode;
use crate::fairness::SharedLimit;
use crate::ids::{Producer, ProducerId, TenantId, TransactionSerial};
use crate::invariants::{Checker, invariant_eq};
use crate::state_log::{Replayed, StateSize, replay_values};

/// The memory for the ids of one coordinator, in bytes.
const MEMORY_BYTES: usize = 16 << 20;
/// The estimated memory of an id and of a participant, without their names, in bytes.
const ID_BYTES: usize = 256;
const PARTICIPANT_BYTES: usize = 96;
/// Minimum growth of the log between snapshots, in bytes.
const SNAPSHOT_BYTES: u64 = 4 << 20;

/// A transactional id within its tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(super) struct Key {
    #[n(0)]
    pub tenant: TenantId,
    #[n(1)]
    pub id: String,
}

/// The durable state of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Transaction {
    #[n(0)]
    pub producer: Producer,
    /// The same producer before its last change of epoch, until it starts a transaction. It may repeat its last request.
    #[n(1)]
    pub previous: Option<Producer>,
    #[n(2)]
    pub timeout_ms: u32,
    #[n(3)]
    pub state: TransactionState,
    /// The serial number of the latest transaction.
    #[n(4)]
    pub serial: TransactionSerial,
    /// The producer that the markers name. Its id differs from that of `producer` after the last epoch.
    #[n(5)]
    pub marker_producer: Producer,
    #[n(6)]
    pub started_ms: Option<u64>,
    #[n(7)]
    pub updated_ms: u64,
    #[n(8)]
    pub participants: BTreeSet<Participant>,
    /// The `unused_id` of the request that initialized the producer.
    #[n(9)]
    pub initializer: ProducerId,
}

#[derive(Debug, Encode, Decode)]
enum Entry {
    #[n(0)]
    Replace(#[n(0)] Key, #[n(1)] Option<Transaction>),
    #[n(1)]
    Add(#[n(0)] Key, #[n(1)] Vec<Participant>),
    /// Changes nothing. Its commit proves that the coordinator was the leader.
    #[n(2)]
    Confirm,
}

/// The ids, with the records that are not in the log yet.
#[derive(Debug)]
pub(super) struct Journal {
    ids: BTreeMap<Key, Transaction>,
    unwritten: Vec<Vec<u8>>,
    memory: SharedLimit,
}

impl Journal {
    pub fn new() -> Self {
        Self {
            ids: BTreeMap::new(),
            unwritten: Vec::new(),
            memory: SharedLimit::new(MEMORY_BYTES),
        }
    }

    pub fn size(&self) -> StateSize {
        StateSize {
            live_bytes: self.memory.capped_total() as u64,
            growth_bytes_min: SNAPSHOT_BYTES,
        }
    }

    pub fn get(&self, key: &Key) -> Option<&Transaction> {
        self.ids.get(key)
    }

    pub fn after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, &Transaction)> {
        self.ids.range::<Key, _>((
            key.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        ))
    }

    /// A tenant's new ids leave a quarter of the memory to participants, so that its existing producers can continue.
    pub fn admits_id(&self, key: &Key) -> bool {
        self.memory.used(key.tenant) < MEMORY_BYTES / 4 * 3
            && self.memory.fits(key.tenant, ID_BYTES + key.id.len())
    }

    pub fn admits_participants(&self, key: &Key, participants: &[Participant]) -> bool {
        self.memory
            .fits(key.tenant, participants.iter().map(participant_bytes).sum())
    }

    /// Replaces or removes the state of an id.
    pub fn write(&mut self, key: &Key, transaction: Option<Transaction>) {
        self.append(Entry::Replace(key.clone(), transaction));
    }

    pub fn add(&mut self, key: &Key, participants: Vec<Participant>) {
        self.append(Entry::Add(key.clone(), participants));
    }

    /// Ensures that the next batch is not empty.
    pub fn confirm(&mut self) {
        if self.unwritten.is_empty() {
            self.append(Entry::Confirm);
        }
    }

    /// Removes a participant that has its marker, and completes the transaction after the last one. This is not written,
    /// because the next coordinator can repeat the markers.
    pub fn acknowledge(&mut self, key: &Key, participant: &Participant) {
        if let Some(transaction) = self.ids.get_mut(key)
            && let TransactionState::Prepare(outcome) = transaction.state
            && transaction.participants.remove(participant)
        {
            self.memory
                .release(key.tenant, participant_bytes(participant));
            if transaction.participants.is_empty() {
                transaction.state = TransactionState::Complete(outcome);
            }
        }
    }

    fn append(&mut self, entry: Entry) {
        self.unwritten.push(encode(&entry, 0));
        self.apply(entry);
    }

    fn apply(&mut self, entry: Entry) {
        match entry {
            Entry::Replace(key, new) => {
                if let Some(old) = self.ids.remove(&key) {
                    self.memory.release(key.tenant, id_bytes(&key, &old));
                }
                if let Some(new) = new {
                    self.memory.add(key.tenant, id_bytes(&key, &new));
                    self.ids.insert(key, new);
                }
            }
            // If the state of the id was truncated, a later record has it again.
            Entry::Add(key, participants) => {
                if let Some(transaction) = self.ids.get_mut(&key) {
                    for participant in participants {
                        let bytes = participant_bytes(&participant);
                        if transaction.participants.insert(participant) {
                            self.memory.add(key.tenant, bytes);
                        }
                    }
                }
            }
            Entry::Confirm => {}
        }
    }

    /// The encoded entries to append.
    pub fn take_unwritten(&mut self) -> impl Iterator<Item = Vec<u8>> {
        self.unwritten.drain(..)
    }

    pub fn replay(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<Replayed, String> {
        replay_values(header, batch, |entry| self.apply(entry))
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        let mut bytes = 0;
        for (key, transaction) in checker.walk(&self.ids) {
            checker.count(transaction.participants.len());
            bytes += id_bytes(key, transaction);
        }
        self.memory.check_invariants(checker);
        invariant_eq!(1, self.memory.total(), bytes);
    }
}

/// The estimated memory of an id, which exceeds the size of its record.
pub(super) fn id_bytes(key: &Key, transaction: &Transaction) -> usize {
    let participants = transaction.participants.iter().map(participant_bytes);
    ID_BYTES + key.id.len() + participants.sum::<usize>()
}

fn participant_bytes(participant: &Participant) -> usize {
    PARTICIPANT_BYTES + participant.group.as_ref().map_or(0, String::len)
}
