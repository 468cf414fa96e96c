//! Pure functions that validate a request against the image and convert it into metadata records.
//!
//! The control plane runs them sequentially on the latest image. `apply` checks again for conflicts
//! with concurrent changes.

mod brokers;
mod placement;
mod topic_changes;
mod topics;

pub use brokers::{
    BrokerSettings, BrokerStart, bump_producer_epoch, describe_broker, grant_producer_ids,
    initialize_log, mark_replicas_lost, may_be_last_replica, missing_replicas, start_broker,
};
pub(crate) use placement::BrokerLoads;
pub use topic_changes::{TopicChange, change_topic};
pub use topics::{
    TopicDefaults, TopicLimits, TopicPlan, TopicRequest, create_topic, delete_topic,
    ensure_offsets_topic,
};

/// A source of unique 16-byte ids: the operating system's RNG in a broker, or a seeded RNG in
/// simulation.
pub type RandomId<'a> = &'a mut dyn FnMut() -> [u8; 16];
