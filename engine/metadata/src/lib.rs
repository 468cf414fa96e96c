//! Cluster metadata: an image built by applying an ordered log of records.
//!
//! [`record`] defines the records and [`image`] the state. [`apply`] applies a record to the image,
//! and the controller converts requests into records. The control plane orders and stores the
//! records. Every core applies them in that order to its own [`Image`].
//!
//! The modules form layers. The image is made of values, such as [`settings`], [`votes`] and [`share`]. Records refer to
//! both. Subjects such as [`slots`], [`placement`] and [`subscriptions`] query the image, and [`apply`] changes it.
//!
//! Invariants:
//!
//! 1. `apply` depends only on the image and the record, so the same sequence of records always
//!    produces the same image.
//! 2. A record that `apply` rejects leaves the image unchanged.
//! 3. Topic ids and log ids are never reused. A recreated topic shares nothing with its
//!    predecessor.
//! 4. A partition's leader epoch never decreases, and increases whenever the leader's incarnation
//!    changes.
//! 5. Each replica's core exists on its broker, and only a voter is assigned as leader.
//! 6. A producer id is granted once.
//! 7. A topic's tenant exists, and partitions are added only within the tenant's quota.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod apply;
mod apply_error;
mod broker_mode;
mod demotion;
mod features;
mod frame;
pub mod identity_file;
pub mod image;
mod key_history;
pub mod order;
pub mod placement;
mod producers;
pub mod quorum;
pub mod record;
pub mod recovery;
pub mod share;
pub mod tenant;
mod refused_topics;
mod remote_log;
pub mod retention;
pub mod settings;
mod size_limit;
mod slot_map;
pub mod slots;
pub mod snapshot;
pub mod subscriptions;
pub mod topic_name;
pub mod votes;
mod weights;

pub use apply::Applied;
pub use apply_error::ApplyError;
pub use broker_mode::BrokerMode;
pub use demotion::DemotionCause;
pub use features::{FeatureLevel, FeatureRange, TEST_LEVEL_TOPIC};
pub use frame::DecodeError;
pub use frame::Format;
pub use image::zones::{FAULT_TOLERANT_REPLICAS, FailureDomain};
pub use image::{
    Broker, HostedReplica, Image, LeaderExclusion, Partition, RebalanceState, Replica, Topic,
    TopicTag, group_partition, qualified_name,
};
pub use key_history::KeyHistory;
pub use record::{
    Address, BrokerRegistered, ElectionStarted, GroupConfigChange, LeaderAssigned, LossAccepted,
    MetadataRecord, PartitionAssignment, RedriveChange, ReplicaAssignment, SubscriptionCreated,
    TopicCreated, TopicRestored,
};
pub use refused_topics::REFUSED_TOPICS_MAX;
pub use remote_log::{ManifestSummary, RemoteChange, RemoteLog};
pub use settings::{
    ClusterConfig, ClusterConfigChange, ClusterSetting, Config, ConfigSource, Durability,
    GroupConfig, GroupSetting, GroupType, Isolation, ListEdit, OffsetQuery, Partitioner, Setting,
    SettingDescription, SettingKind, TimestampType, TopicSettings,
};
pub use size_limit::SizeLimit;

pub use votes::{Leadership, VoterSet, Votes, commit_quorum, fence_quorum};

/// The internal topic that stores groups and their offsets. The name is the same as in Kafka.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The internal topic that stores the state of large payloads (`corelog_engine::objects`).
pub const OBJECTS_TOPIC: &str = "__corelog_objects";

/// The internal topic that stores transactional ids (`corelog_engine::transaction`). The name is the same as in Kafka.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Maximum length of a string in a metadata record, in bytes. Applies to hosts, zones and tenants.
/// Topic names have a separate limit.
pub const STRING_BYTES_MAX: usize = 1_024;

/// Maximum voters per partition.
pub const REPLICAS_MAX: usize = 7;

/// Maximum replicas per partition, including learners and replicas awaiting removal. Each voter may
/// have a successor.
pub const REPLICAS_TOTAL_MAX: usize = 2 * REPLICAS_MAX;

/// Maximum producers whose bumped epoch is tracked. Beyond this, the oldest producer id is evicted.
pub const PRODUCER_EPOCHS_MAX: usize = 10_000;

/// Like [`PRODUCER_EPOCHS_MAX`], for each tenant other than `default`.
pub const TENANT_PRODUCER_EPOCHS_MAX: usize = 1_000;

/// Maximum cores per broker.
pub const CORES_MAX: u16 = 1_024;

/// Maximum brokers per cluster.
pub const BROKERS_MAX: usize = 1_000;

/// Maximum addresses per broker.
pub const BROKER_ADDRESSES_MAX: usize = 16;

/// Maximum partitions per topic, as the bound of a decoded list.
const PARTITIONS_MAX: usize = corelog_base::limits::TOPIC_PARTITIONS_MAX as usize;
