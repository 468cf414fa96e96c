#![allow(clippy::unwrap_used, clippy::panic)]

mod addressing;
mod changes;
mod descriptions;
mod fetch;
mod groups;
mod produce;
mod replicas;
mod share;
mod topics;

use bytes::Bytes;
use corelog_engine::catalog::Catalog;
use corelog_engine::controller::{self, BrokerStart, TopicDefaults, TopicPlan, TopicRequest};
use corelog_engine::ids::{
    BrokerId, CoreIndex, IncarnationId, LogId, PartitionId, PartitionIndex, TopicId,
};
use corelog_engine::metadata::{Address, Image, MetadataRecord, ReplicaAssignment};
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_wire::WireString;

/// A cluster of one broker with an offsets topic.
pub struct Cluster {
    pub image: Image,
    id_counter: u128,
}

impl Cluster {
    pub fn new() -> Self {
        let mut cluster = Self {
            image: Image::new(),
            id_counter: 1,
        };
        cluster.add_broker(3, "a");
        let mut id_counter = cluster.id_counter;
        let records = controller::ensure_offsets_topic(
            &cluster.image,
            &TopicDefaults::default(),
            &mut || next_id(&mut id_counter),
        )
        .unwrap();
        cluster.id_counter = id_counter;
        cluster.apply(records);
        cluster
    }

    pub fn catalog(&self) -> Catalog<'_> {
        Catalog::new(&self.image, DEFAULT_TENANT, &|_, _| Ok(()))
    }

    pub fn add_broker(&mut self, broker: u32, zone: &str) {
        self.add_broker_at(broker, zone, [(super::LISTENER, 9092)]);
    }

    /// Adds a two-core broker with the given listeners.
    pub fn add_broker_at(
        &mut self,
        broker: u32,
        zone: &str,
        ports: impl IntoIterator<Item = (&'static str, u16)>,
    ) {
        let address = |(listener, port): (&str, u16)| Address {
            listener: listener.into(),
            host: "broker.example".into(),
            port,
        };
        let start = BrokerStart {
            broker: BrokerId(broker),
            incarnation: IncarnationId([7; 16]),
            zone: zone.into(),
            cores: 2,
            addresses: ports.into_iter().map(address).collect(),
        };
        let records = controller::start_broker(&self.image, &start).unwrap();
        self.apply(records);
    }

    /// Creates a single-partition topic with replicas on `brokers`.
    pub fn create_on(&mut self, name: &str, brokers: &[i32]) -> PartitionId {
        let plan = self.create_from_request(TopicRequest {
            tenant: DEFAULT_TENANT.into(),
            name: name.into(),
            partitions: -1,
            replication_factor: -1,
            assignments: vec![(0, brokers.to_vec())],
            ..TopicRequest::default()
        });
        PartitionId {
            topic: plan.topic,
            partition: PartitionIndex(0),
        }
    }

    /// Adds a learner on `broker`, optionally as a replacement for the replica on `replaces`.
    pub fn add_learner(&mut self, partition: PartitionId, broker: u32, replaces: Option<u32>) {
        let metadata = self.image.partition(partition).unwrap();
        let replaced = replaces.and_then(|replaced| metadata.replica_on(BrokerId(replaced)));
        let added = MetadataRecord::ReplicaAdded {
            partition,
            replica: ReplicaAssignment {
                broker: BrokerId(broker),
                log_id: LogId(next_id(&mut self.id_counter)),
                core: CoreIndex(0),
            },
            replaces: replaced.map(|replaced| replaced.log_id),
        };
        self.apply(vec![added]);
    }

    pub fn create(&mut self, name: &str, partitions: i32) -> TopicPlan {
        self.create_from_request(TopicRequest {
            tenant: DEFAULT_TENANT.into(),
            name: name.into(),
            partitions,
            replication_factor: 1,
            configs: vec![("retention.ms".into(), Some("5".into()))],
            ..TopicRequest::default()
        })
    }

    fn create_from_request(&mut self, request: TopicRequest) -> TopicPlan {
        let mut id_counter = self.id_counter;
        let plan = controller::create_topic(
            &self.image,
            &request,
            &TopicDefaults::default(),
            &mut || next_id(&mut id_counter),
        )
        .unwrap();
        self.id_counter = id_counter;
        self.apply(plan.records.clone());
        plan
    }

    pub fn delete(&mut self, topic: TopicId) {
        let records = controller::delete_topic(&self.image, topic, None).unwrap();
        self.apply(records);
    }

    fn apply(&mut self, records: Vec<MetadataRecord>) {
        for record in records {
            self.image.apply(&record).unwrap();
        }
    }
}

fn next_id(id_counter: &mut u128) -> [u8; 16] {
    *id_counter += 1;
    id_counter.to_be_bytes()
}

pub fn text(text: &str) -> WireString {
    WireString::from(text)
}

/// Builds a producer batch with one record.
pub fn batch(codec: corelog_batch::Codec, value: &[u8]) -> Bytes {
    let options = corelog_batch::BatchOptions {
        codec,
        ..corelog_batch::BatchOptions::default()
    };
    let mut builder = corelog_batch::BatchBuilder::new(options);
    builder.append(1, None, Some(value), &[]).unwrap();
    builder.build().unwrap().freeze()
}
