//! The topics of the metadata image that one principal can see.
//!
//! Invariants:
//! 1. A topic of another tenant is indistinguishable from one that does not exist. Only an
//!    operator finds it, as `tenant/topic` or by id, and never to read or write records.
//! 2. A name is authorized before it is looked up, so the error does not reveal whether a
//!    forbidden topic exists.
//! 3. A catalog gives no access to the unfiltered image.
//! 4. Hidden topics are never listed. Only [`Catalog::administered_topic`] finds them.

use alloc::borrow::Cow;
use alloc::format;

use crate::health::ClusterView;
use crate::ids::{BrokerId, PartitionId, PartitionIndex, TopicId};
use crate::metadata::{Broker, Image, Partition, Replica, Topic, qualified_name};
use crate::rejection::Rejection;
use crate::tenant::{Action, TopicAccess, operation_bits};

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
    on_denial: &'a dyn Fn(Action<'_>, Rejection),
    has_other_tenants: bool,
}

impl<'a> Catalog<'a> {
    /// The topics of `tenant` that `authorize` permits.
    pub fn new(image: &'a Image, tenant: &'a str, authorize: TopicAuthorizer<'a>) -> Self {
        Self {
            image,
            tenant,
            authorize,
            on_denial: &|_, _| {},
            has_other_tenants: false,
        }
    }

    /// Reports each denied lookup to `on_denial`. Topics that are omitted from a list are not reported.
    #[must_use]
    pub fn on_denial(self, on_denial: &'a dyn Fn(Action<'_>, Rejection)) -> Self {
        Self { on_denial, ..self }
    }

    /// Sets whether lookups find the topics of other tenants (invariant 1).
    #[must_use]
    pub fn with_other_tenants(self, has_other_tenants: bool) -> Self {
        Self {
            has_other_tenants,
            ..self
        }
    }

    /// The same catalog without reports of denials, for topics that the client did not request.
    #[must_use]
    pub fn unaudited(self) -> Self {
        self.on_denial(&|_, _| {})
    }

    /// The brokers, and the replicas of topics found through the catalog.
    pub fn placement(self) -> Placement<'a> {
        Placement(self.image)
    }

    /// The name by which the principal refers to `topic`.
    pub fn name(self, topic: &Topic) -> Cow<'_, str> {
        if topic.tenant == self.tenant {
            topic.name.as_str().into()
        } else {
            qualified_name(topic)
        }
    }

    /// The operations allowed on `topic`, as a bit set of ACL operation codes (KIP-430).
    pub fn operations(self, topic: &Topic) -> i32 {
        let is_allowed =
            |access: &TopicAccess| self.unaudited().topic_for(*access, topic.id).is_ok();
        operation_bits(
            TopicAccess::ALL
                .into_iter()
                .filter(is_allowed)
                .map(TopicAccess::operation),
        )
    }

    /// Like [`Self::topics`], followed for an operator by the topics of all other tenants.
    pub fn administered_topics(self) -> impl Iterator<Item = &'a Topic> {
        let all = self.has_other_tenants.then(|| self.image.topics());
        self.topics().chain(
            all.into_iter()
                .flatten()
                .filter(move |topic| topic.tenant != self.tenant && !topic.is_hidden()),
        )
    }

    /// The tenant's topics that the principal may describe, ordered by name.
    pub fn topics(self) -> impl Iterator<Item = &'a Topic> {
        let topics = self
            .image
            .topics_of(self.tenant)
            .filter(|topic| !topic.is_hidden());
        topics.filter(move |topic| (self.authorize)(TopicAccess::Describe, &topic.name).is_ok())
    }

    /// Looks up a topic that the principal may describe.
    ///
    /// # Errors
    /// See [`Self::topic_for`].
    pub fn topic<'t>(self, topic: impl Into<TopicRef<'t>>) -> Result<&'a Topic, Rejection> {
        self.topic_for(TopicAccess::Describe, topic)
    }

    /// Like [`Self::topic`], but an operator also finds retry topics.
    ///
    /// # Errors
    /// See [`Self::topic_for`].
    pub fn administered_topic(self, name: &str) -> Result<&'a Topic, Rejection> {
        match self.topic(name) {
            Err(unknown @ Rejection::UnknownTopicOrPartition) if self.has_other_tenants => {
                let (tenant, name) = name.split_once('/').unwrap_or((self.tenant, name));
                self.image
                    .topic_named(tenant, name)
                    .filter(|topic| topic.is_hidden())
                    .ok_or(unknown)
            }
            found => found,
        }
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
        let check = |name: &str| {
            (self.authorize)(access, name)
                .inspect_err(|rejection| (self.on_denial)(Action::Topic(access, name), *rejection))
        };
        let spans_tenants = self.has_other_tenants;
        // An operator gets the metadata of such a topic, so its client would retry an unknown topic forever.
        let check_tenant = |tenant: &str, name: &str| {
            if !matches!(access, TopicAccess::Read | TopicAccess::Write)
                || tenant == self.tenant
                || self.image.registry().tenant_named(tenant).is_none()
            {
                return Ok(());
            }
            let rejection = Rejection::TopicAuthorizationFailed;
            (self.on_denial)(
                Action::Topic(access, &format!("{tenant}/{name}")),
                rejection,
            );
            Err(rejection)
        };
        match topic.into() {
            TopicRef::Name(name) => {
                let qualified = spans_tenants.then(|| name.split_once('/')).flatten();
                let (tenant, name) = qualified
                    .filter(|(tenant, _)| *tenant != self.tenant)
                    .unwrap_or((self.tenant, name));
                check_tenant(tenant, name)?;
                check(name)?;
                let topic = self
                    .image
                    .topic_named(tenant, name)
                    .filter(|topic| !topic.is_hidden());
                topic.ok_or(Rejection::UnknownTopicOrPartition)
            }
            TopicRef::Id(id) => {
                let topic = self
                    .image
                    .topic(id)
                    .filter(|topic| !topic.is_hidden())
                    .filter(|topic| spans_tenants || topic.tenant == self.tenant);
                let topic = topic.ok_or(Rejection::UnknownTopicId)?;
                check_tenant(&topic.tenant, &topic.name)?;
                check(&topic.name).map(|()| topic)
            }
        }
    }
}

/// The part of the image that has no names of topics, tenants or users.
#[derive(Clone, Copy)]
pub struct Placement<'a>(&'a Image);

impl<'a> Placement<'a> {
    /// See [`Image::brokers`].
    pub fn brokers(self) -> impl Iterator<Item = (BrokerId, &'a Broker)> {
        self.0.brokers()
    }

    /// See [`Image::broker`].
    pub fn broker(self, id: BrokerId) -> Option<&'a Broker> {
        self.0.broker(id)
    }

    /// See [`Image::partition`].
    pub fn partition(self, id: PartitionId) -> Option<&'a Partition> {
        self.0.partition(id)
    }

    /// See [`Image::replica`].
    pub fn replica(self, id: PartitionId, broker: BrokerId) -> Option<&'a Replica> {
        self.0.replica(id, broker)
    }

    /// See [`Image::active_leader`].
    pub fn active_leader(self, partition: &'a Partition) -> Option<&'a Replica> {
        self.0.active_leader(partition)
    }

    /// See [`Image::group_coordinator`].
    pub fn group_coordinator(self, group: &str) -> Option<PartitionId> {
        self.0.group_coordinator(group)
    }

    /// See [`ClusterView::is_online`].
    pub fn is_online(self, view: &ClusterView, broker: BrokerId) -> bool {
        view.is_online(self.0, broker)
    }

    /// The number of partitions of the offsets topic, once it exists.
    pub fn group_coordinators(self) -> Option<u32> {
        self.0.offsets_topic().map(Topic::partition_count)
    }

    /// Whether the view shows that the leader in the image is outdated, as it can be while there is no controller.
    pub fn has_outdated_leader(
        self,
        view: &ClusterView,
        id: PartitionId,
        partition: &Partition,
    ) -> bool {
        view.controller.is_none() && view.active_leader(self.0, id, partition).is_none()
    }

    /// See [`ClusterView::is_in_sync`].
    pub fn is_in_sync(
        self,
        view: &ClusterView,
        id: PartitionId,
        partition: &Partition,
        replica: &Replica,
    ) -> bool {
        view.is_in_sync(self.0, id, partition, replica)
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
