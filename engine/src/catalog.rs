//! The topics of the metadata image that one principal can see.
//!
//! Invariants:
//! 1. A topic of another tenant is indistinguishable from one that does not exist.
//! 2. A name is authorized before it is looked up, so the error does not reveal whether a
//!    forbidden topic exists.

use crate::admission::TopicAccess;
use crate::ids::{PartitionId, PartitionIndex, TopicId};
use crate::metadata::{Image, Topic};
use crate::rejection::Rejection;

/// A topic as a client identifies it.
#[derive(Clone, Copy, Debug)]
pub enum TopicRef<'a> {
    /// By name, within the client's tenant.
    Name(&'a str),
    /// By id (KIP-516).
    Id(TopicId),
}

impl<'a, S: AsRef<str> + ?Sized> From<&'a S> for TopicRef<'a> {
    fn from(name: &'a S) -> Self {
        Self::Name(name.as_ref())
    }
}

impl From<TopicId> for TopicRef<'_> {
    fn from(id: TopicId) -> Self {
        Self::Id(id)
    }
}

/// Checks a principal's access to the named topic.
pub type TopicAuthorizer<'a> = &'a dyn Fn(TopicAccess, &str) -> Result<(), Rejection>;

/// Looks up topics on behalf of a principal.
#[derive(Clone, Copy)]
pub struct Catalog<'a> {
    image: &'a Image,
    tenant: &'a str,
    authorize: TopicAuthorizer<'a>,
}

impl<'a> Catalog<'a> {
    /// The topics of `tenant` that `authorize` permits.
    pub fn new(image: &'a Image, tenant: &'a str, authorize: TopicAuthorizer<'a>) -> Self {
        Self {
            image,
            tenant,
            authorize,
        }
    }

    /// The unfiltered image, for brokers and for the replicas of topics found through the catalog.
    pub fn placement(self) -> &'a Image {
        self.image
    }

    /// The topics that the principal may describe, ordered by name.
    pub fn topics(self) -> impl Iterator<Item = &'a Topic> {
        let topics = self.image.topics_of(self.tenant);
        topics.filter(move |topic| (self.authorize)(TopicAccess::Describe, &topic.name).is_ok())
    }

    /// Looks up a topic that the principal may describe.
    ///
    /// # Errors
    /// See [`Self::topic_for`].
    pub fn topic<'t>(self, topic: impl Into<TopicRef<'t>>) -> Result<&'a Topic, Rejection> {
        self.topic_for(TopicAccess::Describe, topic)
    }

    /// Looks up a topic to which the principal has `access`.
    ///
    /// # Errors
    /// An authorization failure, [`Rejection::UnknownTopicOrPartition`] for an unknown name, or
    /// [`Rejection::UnknownTopicId`].
    pub fn topic_for<'t>(
        self,
        access: TopicAccess,
        topic: impl Into<TopicRef<'t>>,
    ) -> Result<&'a Topic, Rejection> {
        match topic.into() {
            TopicRef::Name(name) => {
                (self.authorize)(access, name)?;
                let topic = self.image.topic_named(self.tenant, name);
                topic.ok_or(Rejection::UnknownTopicOrPartition)
            }
            TopicRef::Id(id) => {
                let topic = self.image.topic(id).filter(|it| it.tenant == self.tenant);
                let topic = topic.ok_or(Rejection::UnknownTopicId)?;
                (self.authorize)(access, &topic.name).map(|()| topic)
            }
        }
    }
}

/// Resolves a partition number to its id.
///
/// # Errors
/// [`Rejection::UnknownTopicOrPartition`] if the partition does not exist.
pub fn resolve_partition(
    topic: &Topic,
    index: impl TryInto<u32>,
) -> Result<PartitionId, Rejection> {
    match index.try_into() {
        Ok(index) if index < topic.partition_count() => Ok(PartitionId {
            topic: topic.id,
            partition: PartitionIndex(index),
        }),
        _ => Err(Rejection::UnknownTopicOrPartition),
    }
}
