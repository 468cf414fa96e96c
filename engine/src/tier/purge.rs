//! Deletes the remote objects of deleted topics.
//!
//! Invariants:
//! 1. Only a topic that the metadata lists as deleted is purged. An unknown topic never is.
//! 2. The topic stays in that list until a listing after the grace period is empty, because a former leader may have had
//!    an upload in flight.

use alloc::collections::BTreeMap;

use super::format::topic_prefix;
use crate::context::Context;
use crate::effect::Effect;
use crate::ids::{CoreIndex, TopicId};
use crate::metadata::MetadataRecord;
use crate::store::{PATHS_MAX, StoreId, StoreRequest, StoreResponse, StoreResult};
use crate::time::Monotonic;

/// The delay after a failure or a proposal, in milliseconds.
const RETRY_MS: u64 = 5_000;

/// Runs on the first core of the first live broker. It is harmless if several cores believe that they are that one.
#[derive(Debug, Default)]
pub(super) struct Purger {
    /// For each topic, the end of its grace period and the time of its next listing.
    topics: BTreeMap<TopicId, (Monotonic, Monotonic)>,
    /// The request in flight, and when it was sent.
    request: Option<(StoreId, TopicId, Monotonic)>,
}

impl Purger {
    pub fn advance(&mut self, cx: &mut Context) {
        let (image, settings) = (&cx.env.image, &cx.env.settings);
        if self.request.is_some() || settings.core != CoreIndex::ZERO {
            return;
        }
        let is_first = || image.brokers().find(|it| !it.1.fenced).map(|it| it.0);
        let deleted = image.deleted_remote_topics();
        let new = (cx.now.plus_ms(settings.store.grace_ms), cx.now);
        self.topics = deleted
            .take_while(|_| is_first() == Some(settings.broker))
            .map(|id| (id, self.topics.get(&id).copied().unwrap_or(new)))
            .collect();
        if let Some((&topic, _)) = self.topics.iter().find(|it| it.1.1 <= cx.now) {
            let id = cx.store(StoreRequest::List {
                prefix: topic_prefix(topic),
                after: None,
                limit: PATHS_MAX,
            });
            self.request = Some((id, topic, cx.now));
        }
    }

    pub fn on_store(&mut self, id: StoreId, result: StoreResult, cx: &mut Context) {
        let Some((_, topic, sent_at)) = self.request.take_if(|it| it.0 == id) else {
            return;
        };
        let Some((grace_end, due)) = self.topics.get_mut(&topic) else {
            return;
        };
        match result {
            Ok(StoreResponse::Listed(paths)) if !paths.is_empty() => {
                let id = cx.store(StoreRequest::Delete { paths });
                self.request = Some((id, topic, cx.now));
            }
            Ok(StoreResponse::Listed(_)) if sent_at < *grace_end => *due = *grace_end,
            Ok(StoreResponse::Listed(_)) => {
                cx.emit(Effect::Propose(MetadataRecord::RemoteTopicPurged(topic)));
                *due = cx.now.plus_ms(RETRY_MS);
            }
            Ok(_) => {}
            Err(_) => *due = cx.now.plus_ms(RETRY_MS),
        }
        self.advance(cx);
    }
}
