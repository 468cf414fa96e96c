//! The metadata that a principal can see.

use std::collections::BTreeMap;

use corelog_engine::catalog::{Catalog, TopicRef};
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::slots::SlotMap;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_runtime::tenants::{ENTRIES_PER_POLL, consume_budget};

use super::Service;
use super::access::check_action;
use crate::shard::Shard;

/// A catalog whose decisions on a long list of topics were made in advance ([`Service::catalog_of`]).
pub struct CheckedCatalog<'a> {
    service: &'a Service,
    access: TopicAccess,
    decisions: BTreeMap<String, Result<(), Rejection>>,
}

impl CheckedCatalog<'_> {
    /// Like [`Service::catalog`]. Consuming the decisions keeps them from outliving a revocation.
    pub fn read<T>(self, read: impl FnOnce(Catalog<'_>) -> T) -> T {
        let decided = |access: TopicAccess, name: &str| {
            if access == self.access {
                self.decisions.get(name).copied()
            } else {
                None
            }
        };
        self.service.catalog_with(&decided, read)
    }
}

impl Service {
    /// Reads the metadata that the principal can see. `read` must not send requests, because the
    /// core's state is borrowed while it runs.
    pub fn catalog<T>(&self, read: impl FnOnce(Catalog<'_>) -> T) -> T {
        self.catalog_with(&|_, _| None, read)
    }

    /// Decides `access` to each of `topics` while yielding, for a caller that then looks them all up.
    pub async fn catalog_of<'t>(
        &self,
        access: TopicAccess,
        topics: impl IntoIterator<Item = impl Into<TopicRef<'t>>>,
    ) -> CheckedCatalog<'_> {
        let mut decisions = BTreeMap::new();
        for (index, topic) in topics.into_iter().enumerate() {
            consume_budget().await;
            // The first ones are decided by their lookups, so that a short list is checked only once.
            if index < ENTRIES_PER_POLL {
                continue;
            }
            self.with_authorizer(|authorizer, image| {
                let name = match topic.into() {
                    TopicRef::Name(name) => Some(name),
                    TopicRef::Id(id) => image.topic(id).map(|topic| topic.name.as_str()),
                };
                if let Some(name) = name.filter(|name| !decisions.contains_key(*name)) {
                    decisions.insert(
                        name.to_owned(),
                        check_action(authorizer, Action::Topic(access, name)),
                    );
                }
            });
        }
        CheckedCatalog {
            service: self,
            access,
            decisions,
        }
    }

    /// Like [`Self::catalog`], for a response that also requires `action`.
    pub fn catalog_for<T>(
        &self,
        action: Action<'_>,
        read: impl FnOnce(Catalog<'_>) -> T,
    ) -> Result<T, Rejection> {
        self.authorize(action)?;
        Ok(self.catalog(read))
    }

    fn catalog_with<T>(
        &self,
        decided: &impl Fn(TopicAccess, &str) -> Option<Result<(), Rejection>>,
        read: impl FnOnce(Catalog<'_>) -> T,
    ) -> T {
        self.with_authorizer(|authorizer, image| {
            let check = |access, name: &str| {
                decided(access, name)
                    .unwrap_or_else(|| check_action(authorizer, Action::Topic(access, name)))
            };
            let record = |action: Action<'_>, rejection| self.record_denial(action, rejection);
            let catalog = Catalog::new(image, &self.principal.tenant, &check);
            read(
                catalog
                    .on_denial(&record)
                    .with_other_tenants(authorizer.sees_all_tenants()),
            )
        })
    }
}

/// Adds the topic's name to the error of a lookup.
pub(crate) fn named_topic_error(name: &str, rejection: Rejection) -> DetailedRejection {
    // The precision bounds an invalid name, which could exceed the length limit of a Kafka string.
    let detail = match rejection {
        Rejection::UnknownTopicOrPartition => format!("topic {name:.249} does not exist"),
        _ => format!("topic {name:.249}: {rejection}"),
    };
    DetailedRejection::new(rejection, detail)
}

/// Reads the cutovers of a topic that the caller has already found in the catalog. Returns `None` if the topic was deleted.
pub fn read_slot_map<T>(
    shard: &Shard,
    topic: TopicId,
    read: impl FnOnce(Option<&SlotMap>) -> T,
) -> Option<T> {
    shard.image(|image| image.topic(topic).map(|_| read(image.slot_map(topic))))
}
