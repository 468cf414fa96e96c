//! A stub control plane. Records are ordered and durable immediately, and reach the core after a
//! delay.

use corelog_engine::controller::{BrokerStart, initialize_log, start_broker};
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId, LogId, PartitionId, TopicId};
use corelog_engine::metadata::{
    DEFAULT_TENANT, Image, MetadataRecord, OFFSETS_TOPIC, PartitionAssignment, Partitioner,
    ReplicaAssignment, TopicCreated, TopicSettings,
};

use super::rng::Rng;

/// The only broker.
pub const BROKER: BrokerId = BrokerId(1);
/// The broker's only core.
pub const CORE: CoreIndex = CoreIndex(0);

/// The metadata log and image.
#[derive(Debug, Default)]
pub struct ControlPlane {
    /// The result of applying all records.
    pub image: Image,
    records: Vec<MetadataRecord>,
}

impl ControlPlane {
    /// Appends a record and returns `true`, or drops it if it does not apply to the image.
    pub fn commit(&mut self, record: MetadataRecord) -> bool {
        let applied = self.image.apply(&record).is_ok();
        if applied {
            self.records.push(record);
        }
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

    /// Registers a new broker incarnation.
    pub fn start_broker(&mut self, rng: &mut Rng) {
        let start = BrokerStart {
            broker: BROKER,
            incarnation: IncarnationId(rng.id()),
            zone: String::from("a"),
            cores: 1,
            addresses: Vec::new(),
        };
        let records = start_broker(&self.image, &start);
        assert!(records.is_ok(), "broker registration rejected: {records:?}");
        for record in records.unwrap_or_default() {
            self.commit(record);
        }
    }

    /// Converts a core's proposal into the records to commit.
    pub fn resolve_proposal(&self, proposal: MetadataRecord) -> Vec<MetadataRecord> {
        match proposal {
            MetadataRecord::LogInitialized {
                partition,
                log_id,
                creator,
            } => initialize_log(&self.image, partition, log_id, creator).unwrap_or_default(),
            other => vec![other],
        }
    }

    /// Builds a record that creates a topic.
    pub fn create_topic_record(
        &self,
        name: &str,
        partitions: u32,
        settings: TopicSettings,
        rng: &mut Rng,
    ) -> MetadataRecord {
        MetadataRecord::TopicCreated(TopicCreated {
            topic: TopicId(rng.id()),
            tenant: String::from(DEFAULT_TENANT),
            name: String::from(name),
            partitioner: Partitioner::Murmur2,
            slots: 64,
            internal: name == OFFSETS_TOPIC,
            settings,
            partitions: (0..partitions).map(|_| assignment(rng)).collect(),
        })
    }

    /// Resolves a topic name and partition index in the current metadata.
    pub fn partition(&self, name: &str, number: u32) -> Option<PartitionId> {
        let topic = self.image.topic_named(DEFAULT_TENANT, name)?;
        let mut partitions = topic.iter().map(|(id, _)| id);
        partitions.find(|id| id.partition.0 == number)
    }
}

pub(super) fn assignment(rng: &mut Rng) -> PartitionAssignment {
    PartitionAssignment {
        leader: BROKER,
        replicas: vec![ReplicaAssignment {
            broker: BROKER,
            log_id: LogId(rng.id()),
            core: CORE,
        }],
    }
}
