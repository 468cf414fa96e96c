//! A model of metadata consensus: a totally ordered, append-only log that is available while a
//! majority of its members can communicate.

use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::{Image, MetadataRecord};

/// The metadata log and its leader.
#[derive(Debug, Default)]
pub struct Consensus {
    /// The result of applying all records.
    pub image: Image,
    records: Vec<MetadataRecord>,
    /// The current leader of the consensus group.
    pub leader: Option<BrokerId>,
    /// The previous leader, which some brokers may still contact.
    pub previous_leader: Option<BrokerId>,
}

impl Consensus {
    /// Appends a record and returns whether it applied. As in production, a record that lost a race
    /// has no effect.
    pub fn commit(&mut self, record: MetadataRecord) -> bool {
        let applied = self.image.apply(&record).is_ok();
        self.records.push(record);
        applied
    }

    /// Returns the record at `index`.
    pub fn record(&self, index: usize) -> Option<&MetadataRecord> {
        self.records.get(index)
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Whether the log is empty.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}
