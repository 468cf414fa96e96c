//! A model of metadata consensus: a totally ordered, append-only log that is available while a
//! majority of its members can communicate.

use std::collections::BTreeMap;

use corelog_engine::ids::{BrokerId, TopicId};
use corelog_engine::metadata::{Image, MetadataRecord};

/// The metadata log and its leader.
#[derive(Debug, Default)]
pub struct Consensus {
    /// The result of applying all records.
    pub image: Image,
    records: Vec<MetadataRecord>,
    /// The index of the record that deleted each topic.
    deletions: BTreeMap<TopicId, usize>,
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
        if applied {
            for topic in record.deleted_topics() {
                self.deletions.insert(topic, self.records.len());
            }
        }
        self.records.push(record);
        applied
    }

    /// Whether one of the first `records` records deleted the topic.
    pub fn is_deleted_within(&self, topic: TopicId, records: usize) -> bool {
        self.deletions.get(&topic).is_some_and(|at| *at < records)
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
