//! Topic lookup by name or id.

use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{Image, Topic};
use corelog_engine::rejection::Rejection;
use corelog_wire::{Uuid, WireString};

/// A topic reference in a request. Older versions use the name, and newer versions use the id
/// (KIP-516).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TopicKey {
    /// By name.
    Name(WireString),
    /// By id.
    Id(TopicId),
}

impl TopicKey {
    /// Creates a key from the id if the request version uses topic ids, otherwise from a copy of
    /// the name.
    pub fn new(name: &WireString, id: Uuid, uses_topic_ids: bool) -> Self {
        if uses_topic_ids {
            Self::Id(TopicId(id.0))
        } else {
            Self::Name(name.detached())
        }
    }

    /// Looks up the topic within `tenant`.
    ///
    /// # Errors
    /// [`Rejection::UnknownTopicOrPartition`] or [`Rejection::UnknownTopicId`].
    pub fn find<'a>(&self, image: &'a Image, tenant: &str) -> Result<&'a Topic, Rejection> {
        match self {
            Self::Name(name) => image
                .topic_named(tenant, name)
                .ok_or(Rejection::UnknownTopicOrPartition),
            Self::Id(id) => image
                .topic(*id)
                .filter(|topic| topic.tenant == tenant)
                .ok_or(Rejection::UnknownTopicId),
        }
    }

    /// Returns the name, or an empty string for an id key. Versions with topic ids have no name
    /// field.
    pub fn name(&self) -> WireString {
        match self {
            Self::Name(name) => name.clone(),
            Self::Id(_) => WireString::default(),
        }
    }

    /// Returns the id, or the zero UUID for a name key.
    pub fn id(&self) -> Uuid {
        match self {
            Self::Name(_) => Uuid::ZERO,
            Self::Id(id) => Uuid(*id.bytes()),
        }
    }
}

/// Resolves a partition number to its id.
///
/// # Errors
/// [`Rejection::UnknownTopicOrPartition`] if the partition does not exist.
pub fn resolve_partition(topic: &Topic, index: i32) -> Result<PartitionId, Rejection> {
    let index = u32::try_from(index).map_err(|_| Rejection::UnknownTopicOrPartition)?;
    let partition = PartitionIndex(index);
    match topic.partition(partition) {
        Some(_) => Ok(PartitionId {
            topic: topic.id,
            partition,
        }),
        None => Err(Rejection::UnknownTopicOrPartition),
    }
}
