//! Deletes the remote objects of deleted topics.
//!
//! Invariants:
//! 1. Only a topic that the metadata lists as deleted is purged. An unknown topic never is.
//! 2. The topic stays in that list until a listing after the grace period is empty, because a former leader may have had
//!    an upload in flight.
//! 3. A marker is written before the first object is deleted, and is deleted after the last, so that a restore does not
//!    offer the remains of the topic. A failure to write it does not stop the deletion, because the store may be full.
//! 4. The topic also stays in that list until no partition of the catalog needs it there. The catalog has no other way to
//!    tell a restore that has ended from one that is running, and would keep its payloads forever.

use alloc::collections::BTreeMap;
use alloc::vec;

use bytes::Bytes;

use super::format::{deletion_marker, topic_prefix};
use crate::context::{Context, PartitionEffect};
use crate::ids::{CoreIndex, PartitionId, TopicId};
use crate::metadata::{Image, MetadataRecord};
use crate::objects::catalog_for;
use crate::store::{PATHS_MAX, StoreId, StoreRequest, StoreResponse, StoreResult};
use crate::time::Monotonic;

/// The delay after a failure or a proposal, in milliseconds.
const RETRY_MS: u64 = 5_000;

/// Runs on the first core of the first live broker. It is harmless if several cores believe that they are that one.
#[derive(Debug, Default)]
pub(crate) struct Purger {
    topics: BTreeMap<TopicId, Purge>,
    /// The request in flight.
    request: Option<SentRequest>,
    /// The topic about which the catalog is being asked.
    question: Option<TopicId>,
}

#[derive(Clone, Copy, Debug)]
struct SentRequest {
    id: StoreId,
    topic: TopicId,
    sent_at: Monotonic,
}

#[derive(Clone, Copy, Debug)]
struct Purge {
    grace_end: Monotonic,
    next_listing: Monotonic,
    is_marked: bool,
    /// The number of leading partitions of the catalog that no longer need the deletion.
    released_catalogs: u32,
    next_question: Monotonic,
}

impl Purge {
    /// The next partition of the catalog that may still need the deletion.
    fn pending_catalog(&self, image: &Image) -> Option<PartitionId> {
        if self.released_catalogs >= image.objects_topic()?.partition_count() {
            return None;
        }
        catalog_for(image, self.released_catalogs.into())
    }
}

impl Purger {
    /// Returns a partition of the catalog and the topic to ask it about, unless a question is unanswered. The caller must
    /// then call [`Purger::on_answer`] once.
    pub fn next_question(&mut self, cx: &Context) -> Option<(PartitionId, TopicId)> {
        if self.question.is_some() || cx.env.is_stopping {
            return None;
        }
        let (catalog, topic) = self
            .topics
            .iter()
            .filter(|(_, purge)| purge.next_question <= cx.now)
            .find_map(|(topic, purge)| Some((purge.pending_catalog(&cx.env.image)?, *topic)))?;
        self.question = Some(topic);
        Some((catalog, topic))
    }

    /// `is_released` is false if the partition still needs the deletion, or has not answered.
    pub fn on_answer(&mut self, catalog: PartitionId, is_released: bool, now: Monotonic) {
        let topic = self.question.take();
        let Some(purge) = topic.and_then(|topic| self.topics.get_mut(&topic)) else {
            return;
        };
        if is_released && catalog.partition.0 == purge.released_catalogs {
            purge.released_catalogs += 1;
        } else {
            purge.next_question = now.plus_ms(RETRY_MS);
        }
    }

    pub fn advance(&mut self, cx: &mut Context) {
        let image = &cx.env.image;
        let settings = &cx.env.settings;
        if self.request.is_some() || settings.core != CoreIndex::ZERO {
            return;
        }
        let is_first = || {
            image
                .brokers()
                .find(|(_, broker)| !broker.fenced)
                .map(|(id, _)| id)
        };
        let deleted = image.deleted_remote_topics();
        let new = Purge {
            grace_end: cx.now.plus_ms(settings.config.object_grace_ms),
            next_listing: cx.now,
            is_marked: false,
            released_catalogs: 0,
            next_question: cx.now,
        };
        self.topics = deleted
            .take_while(|_| is_first() == Some(settings.broker))
            .map(|id| (id, self.topics.get(&id).copied().unwrap_or(new)))
            .collect();
        if let Some((&topic, _)) = self
            .topics
            .iter()
            .find(|(_, purge)| purge.next_listing <= cx.now)
        {
            let id = cx.store(StoreRequest::List {
                prefix: topic_prefix(topic),
                after: None,
                limit: PATHS_MAX,
            });
            self.request = Some(SentRequest {
                id,
                topic,
                sent_at: cx.now,
            });
        }
    }

    pub fn on_store(&mut self, id: StoreId, result: StoreResult, cx: &mut Context) {
        let Some(SentRequest { topic, sent_at, .. }) =
            self.request.take_if(|request| request.id == id)
        else {
            return;
        };
        let Some(purge) = self.topics.get_mut(&topic) else {
            return;
        };
        match result {
            Ok(StoreResponse::Listed(mut paths)) if !paths.is_empty() => {
                let marker = deletion_marker(topic);
                let request = if core::mem::replace(&mut purge.is_marked, true) {
                    if paths.len() > 1 {
                        paths.retain(|path| *path != marker);
                    }
                    StoreRequest::Delete { paths }
                } else {
                    StoreRequest::Put {
                        path: marker,
                        parts: vec![Bytes::from_static(b"deleted\n")],
                    }
                };
                self.request = Some(SentRequest {
                    id: cx.store(request),
                    topic,
                    sent_at: cx.now,
                });
            }
            Ok(StoreResponse::Listed(_)) if sent_at < purge.grace_end => {
                purge.next_listing = purge.grace_end
            }
            Ok(StoreResponse::Listed(_)) => {
                if purge.pending_catalog(&cx.env.image).is_none() {
                    let purged = MetadataRecord::RemoteTopicPurged(topic);
                    cx.emit(PartitionEffect::Propose(purged));
                    // A late step of a restore may add pins and repeat the abort before the next call of `advance`.
                    purge.released_catalogs = 0;
                }
                purge.next_listing = cx.now.plus_ms(RETRY_MS);
            }
            Ok(_) => {}
            Err(_) => purge.next_listing = cx.now.plus_ms(RETRY_MS),
        }
        self.advance(cx);
    }
}
