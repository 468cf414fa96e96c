//! Background lookups of the producer id, topic metadata and topic settings.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::Poll;

use corelog_wire::{ErrorCode, InitProducerIdRequest, Uuid};

use super::state::{Lookup, Shared, State};
use crate::core::{INLINE_SETTING, PublishFailure};
use crate::transport::client::Client;
use crate::transport::error::ClientError;
use crate::transport::runtime::Runtime;

/// Interval between periodic refreshes, which detect added partitions and changed settings.
const METADATA_MAX_AGE_MS: u64 = 300_000;

/// Cap on the request timeout of lookups, since any other broker can serve them.
const REQUEST_TIMEOUT_MS_MAX: u64 = 5_000;

enum Query {
    ProducerId(InitProducerIdRequest),
    Topics {
        /// The topics whose metadata is refreshed.
        names: BTreeSet<String>,
        /// The topics whose settings are also fetched, with the start time of each lookup.
        lookups: BTreeMap<String, u64>,
        /// Whether a leader error or a missing leader triggered the refresh.
        is_stale: bool,
    },
}

/// Runs lookups one at a time. Never returns.
pub(super) async fn run_lookups<R: Runtime>(
    mut client: Client<R>,
    shared: &Shared<R>,
) -> Infallible {
    client.settings.request_timeout_ms = client
        .settings
        .request_timeout_ms
        .min(REQUEST_TIMEOUT_MS_MAX);
    let mut failures = 0;
    let mut topic_ids = BTreeMap::new();
    let mut refresh_at_ms = shared.clock.now_ms().saturating_add(METADATA_MAX_AGE_MS);
    // Alternate between the queries, so that records can be enqueued while no producer id is
    // available.
    let mut topics_first = false;
    loop {
        // No waker is needed: the driver polls this future before every sleep.
        let query = poll_fn(|_| {
            let now_ms = shared.clock.now_ms();
            let query = shared.with(|state| {
                let id =
                    |state: &mut State| state.core.producer_id_request().map(Query::ProducerId);
                let mut topics =
                    |state: &mut State| next_topics_query(state, now_ms, &mut refresh_at_ms);
                if topics_first {
                    topics(state).or_else(|| id(state))
                } else {
                    id(state).or_else(|| topics(state))
                }
            });
            query.map_or(Poll::Pending, Poll::Ready)
        });
        let query = query.await;
        topics_first = matches!(query, Query::ProducerId(_));
        let succeeded = match query {
            Query::ProducerId(request) => init_producer_id(&mut client, shared, &request).await,
            Query::Topics {
                names,
                lookups,
                is_stale,
            } => {
                if is_stale {
                    client.report_stale_metadata();
                }
                let result =
                    refresh_topics(&mut client, shared, (&names, &lookups), &mut topic_ids).await;
                result.unwrap_or_else(|error| {
                    if error.is_access_denied() {
                        on_authentication_failed(shared, &error, is_stale)
                    } else {
                        shared.with(|state| state.core.request_metadata_refresh())
                    }
                    false
                })
            }
        };
        // The result may have unblocked a batch.
        shared.wake_driver();
        failures = if succeeded { 0 } else { failures + 1 };
        if failures > 0 {
            client.back_off(failures).await;
        }
    }
}

fn next_topics_query(state: &mut State, now_ms: u64, refresh_at_ms: &mut u64) -> Option<Query> {
    if *refresh_at_ms <= now_ms {
        *refresh_at_ms = now_ms.saturating_add(METADATA_MAX_AGE_MS);
        for name in state.core.topics() {
            let periodic = || Lookup::periodic(now_ms);
            state
                .lookups
                .entry(name.to_owned())
                .or_insert_with(periodic);
        }
    }
    let is_stale = state.core.take_metadata_refresh(now_ms);
    if !is_stale && state.lookups.is_empty() {
        return None;
    }
    let start_time = |(name, lookup): (&String, &Lookup)| (name.clone(), lookup.started_at_ms);
    let known = state.core.topics().map(str::to_owned);
    Some(Query::Topics {
        names: known.chain(state.lookups.keys().cloned()).collect(),
        lookups: state.lookups.iter().map(start_time).collect(),
        is_stale,
    })
}

/// Fails the pending lookups, and the pending records if they depend on the failed request.
fn on_authentication_failed<R: Runtime>(
    shared: &Shared<R>,
    error: &ClientError,
    blocks_records: bool,
) {
    let failure = PublishFailure::Authentication(error.to_string().into());
    shared.with_and_notify(&mut Vec::new(), |state| {
        if blocks_records {
            state.core.fail_all(&failure);
        }
        state.lookups.clear();
        state.authentication_failure = Some(failure);
    });
    shared.progress.notify_waiters();
}

/// Returns whether the broker assigned a producer id.
async fn init_producer_id<R: Runtime>(
    client: &mut Client<R>,
    shared: &Shared<R>,
    request: &InitProducerIdRequest,
) -> bool {
    let result = match client.call(request).await {
        Ok(response) if response.error_code.is_none() => {
            Ok((response.producer_id, response.producer_epoch))
        }
        Ok(response) => Err(response.error_code),
        Err(error) if error.is_connection_error() => Err(ErrorCode::NETWORK_EXCEPTION),
        Err(error) if error.is_access_denied() => {
            on_authentication_failed(shared, &error, true);
            // Records that are enqueued from now on wait for the next attempt.
            Err(ErrorCode::NETWORK_EXCEPTION)
        }
        Err(error) => {
            let reason = error.to_string();
            shared.with_and_notify(&mut Vec::new(), |state| {
                state.core.on_producer_id_failed(&reason)
            });
            return false;
        }
    };
    shared.with_and_notify(&mut Vec::new(), |state| state.core.on_producer_id(result));
    result.is_ok()
}

/// Returns whether all lookups completed. `topic_ids` holds the ids seen so far, to detect
/// recreated topics.
async fn refresh_topics<R: Runtime>(
    client: &mut Client<R>,
    shared: &Shared<R>,
    (names, lookups): (&BTreeSet<String>, &BTreeMap<String, u64>),
    topic_ids: &mut BTreeMap<String, Uuid>,
) -> Result<bool, ClientError> {
    let requested: Vec<&str> = names.iter().map(String::as_str).collect();
    client.refresh_metadata(Some(&requested)).await?;
    let mut settings = Vec::new();
    let mut is_complete = true;
    for (name, started_at_ms) in lookups {
        if client.metadata().partition_count(name).is_none() {
            let timeout_ms = client.settings.leader_timeout_ms;
            let is_expired = started_at_ms.saturating_add(timeout_ms) <= shared.clock.now_ms();
            if is_topic_pending(client, name) && !is_expired {
                is_complete = false;
            } else {
                settings.push((name, Vec::new()));
            }
            continue;
        }
        match client.topic_settings(name).await {
            Ok(reported) => settings.push((name, reported)),
            Err(error) if error.is_connection_error() => return Err(error),
            // The principal may lack permission to read settings, and other broker implementations
            // may not provide them.
            Err(_) => settings.push((name, Vec::new())),
        }
    }
    shared.with_and_notify(&mut Vec::new(), |state| {
        let reported = client.metadata();
        for name in names {
            let (Some(topic), Some(count)) = (reported.topic(name), reported.partition_count(name))
            else {
                continue;
            };
            let previous_id = topic_ids.insert(name.clone(), topic.id);
            if previous_id.is_some_and(|previous_id| previous_id != topic.id) {
                state.core.on_topic_recreated(name, count);
            }
            if let Some(table) = &topic.slot_table {
                state.core.set_slot_table(name, table);
            }
            state.core.set_topic(name, count);
        }
        state.metadata.clone_from(reported);
        state.authentication_failure = None;
        for name in names {
            if let Some(failure) = state.denial(name) {
                state.core.fail_topic(name, &failure);
            }
        }
        for (name, reported) in &settings {
            let reported = reported.iter();
            let reported =
                reported.filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?)));
            // The metadata has this setting even if the principal may not read the others.
            let inline = client.metadata().topic(name);
            let inline = inline.and_then(|topic| Some(topic.inline_bytes_max?.to_string()));
            let inline = inline.as_deref().map(|bytes| (INLINE_SETTING, bytes));
            state.core.set_topic_settings(name, reported.chain(inline));
            state.lookups.remove(*name);
        }
    });
    shared.progress.notify_waiters();
    Ok(is_complete)
}

/// Whether a topic without partitions may become available soon.
fn is_topic_pending<R: Runtime>(client: &Client<R>, name: &str) -> bool {
    match client.metadata().topic(name) {
        Some(topic) => topic.error.is_none() || topic.error.is_retriable(),
        None => client.settings.allow_auto_topic_creation,
    }
}
