//! Topic references in Kafka requests.

use corelog_engine::catalog::TopicRef;
use corelog_engine::ids::TopicId;
use corelog_wire::{ProduceTopic, Uuid, WireString};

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

impl<'a> From<&'a TopicKey> for TopicRef<'a> {
    fn from(key: &'a TopicKey) -> Self {
        match key {
            TopicKey::Name(name) => Self::Name(name),
            TopicKey::Id(id) => Self::Id(*id),
        }
    }
}

impl From<ProduceTopic<'_>> for TopicKey {
    fn from(topic: ProduceTopic<'_>) -> Self {
        match topic {
            ProduceTopic::Name(name) => Self::Name((*String::from_utf8_lossy(name)).into()),
            ProduceTopic::Id(id) => Self::Id(TopicId(id.0)),
        }
    }
}

impl<'a> From<&'a TopicKey> for ProduceTopic<'a> {
    #[inline]
    fn from(key: &'a TopicKey) -> Self {
        match key {
            TopicKey::Name(name) => Self::Name(name.as_bytes()),
            TopicKey::Id(id) => Self::Id(Uuid(*id.bytes())),
        }
    }
}
