//! Operator tools for the object store: discovery, checks and restores.
//!
//! Invariants:
//! 1. A request performs one bounded step, and the broker keeps no state between steps.
//! 2. Decoding, checksums and scans run on the blocking pool.
//! 3. A failure of the store fails the step. Only a missing or invalid object is a finding.

mod check;
mod namespace;
mod restore;

use corelog_batch::payload::parse_hex;
use corelog_engine::ids::TopicId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_net::operations::store::{StoredTopic, StoredTopicList};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::namespace::Namespace;
use crate::service::Service;

type Result<T, E = DetailedRejection> = std::result::Result<T, E>;

/// Maximum concurrent requests for metadata, and copies.
const REQUESTS_MAX: usize = 16;
/// Maximum concurrent reads of parts and payloads.
const READS_MAX: usize = 4;
/// The amount of data after which a step that reads or copies it ends, in bytes.
const STEP_BYTES: u64 = 128 << 20;
/// The number of topics and partitions after which a page of topics ends.
const PAGE_WEIGHT: usize = 128;

/// The operator's listings, checks and restores of the object store.
#[derive(Clone, Copy)]
pub struct ObjectStore<'a> {
    service: &'a Service,
}

impl Service {
    /// The operator's listings, checks and restores of the object store.
    pub fn object_store(&self) -> ObjectStore<'_> {
        ObjectStore { service: self }
    }
}

impl<'a> ObjectStore<'a> {
    /// Lists the topics of all clusters that share the store: up to `size` of them, after the token `after`.
    pub async fn list_topics(self, after: &str, size: usize) -> Result<StoredTopicList> {
        self.service.require_operator()?;
        let own = self.own_namespace()?;
        let mut list = StoredTopicList::default();
        let mut weight = 0;

        let clusters = own.store.directories("").await.map_err(unavailable)?;
        for cluster in clusters.into_iter().filter(|cluster| {
            parse_hex::<16>(cluster).is_some() && format!("{cluster}0").as_str() > after
        }) {
            let namespace = own.of_cluster(&cluster);
            for id in namespace.topics().await? {
                let token = format!("{cluster}/{id}");
                if token.as_str() <= after {
                    continue;
                }
                let is_unfinished_restore =
                    cluster == own.cluster && own.is_unfinished_restore(id).await?;
                let topic = StoredTopic {
                    cluster_id: cluster.clone(),
                    is_own_cluster: cluster == own.cluster,
                    is_unfinished_restore,
                    topic_id: id.to_string(),
                    ..StoredTopic::default()
                };
                match namespace.topic(id).await {
                    Ok(None) if is_unfinished_restore => list.topics.push(topic),
                    Ok(None) => {}
                    Ok(Some(stored)) => {
                        let logs = (0..).zip(stored.retained_logs());
                        let empty = logs.filter(|(index, log)| {
                            log.manifest.is_none() && !stored.corrupt_partitions.contains(index)
                        });
                        weight += stored.logs.len();
                        list.topics.push(StoredTopic {
                            empty_partitions: empty.map(|(index, _)| index).collect(),
                            bytes: stored.bytes(),
                            corrupt_partitions: Vec::from_iter(stored.corrupt_partitions),
                            tenant: stored.state.description.tenant,
                            name: stored.state.description.name,
                            partitions: stored.state.description.partitions,
                            updated_at_ms: stored.updated_at_ms,
                            ..topic
                        });
                    }
                    Err(error) if error.rejection == Rejection::ObjectLost => {
                        list.topics.push(StoredTopic {
                            error: Some(error.detail),
                            ..topic
                        });
                    }
                    Err(error) => return Err(error),
                }
                weight += 1;
                if weight >= PAGE_WEIGHT || list.topics.len() >= size {
                    list.next_page_token = Some(token);
                    return Ok(list);
                }
            }
        }
        Ok(list)
    }

    fn own_namespace(self) -> Result<Namespace<'a>> {
        let store = self.service.configured_store()?;
        Ok(Namespace {
            service: self.service,
            store: store.without_prefix(),
            cluster: store.prefix().into(),
        })
    }
}

/// Runs up to `limit` futures at a time, and returns their results in order or the first error.
async fn concurrently<T>(
    limit: usize,
    futures: impl IntoIterator<Item: Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    stream::iter(futures).buffered(limit).try_collect().await
}

fn unavailable(error: corelog_store::Error) -> DetailedRejection {
    DetailedRejection::new(Rejection::ObjectStoreUnavailable, error.to_string())
}

fn invalid(detail: impl Into<String>) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidRequest, detail.into())
}

fn parse_topic_id(text: &str) -> Option<TopicId> {
    parse_hex(text).map(TopicId)
}

fn encode_token(cursor: &impl Serialize) -> String {
    serde_json::to_string(cursor).unwrap_or_default()
}

fn decode_token<T: DeserializeOwned>(token: &str) -> Result<T> {
    serde_json::from_str(token).map_err(|_| invalid_token())
}

fn invalid_token() -> DetailedRejection {
    invalid("page_token does not belong to this request; start again without it")
}
