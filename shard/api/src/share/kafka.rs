//! ShareFetch (KIP-932): in a share session for Kafka clients, and with receipts for the native client.
//!
//! Invariant: a request that exceeds a quota acquires no records, but its acknowledgments are applied.

pub mod acknowledge;
mod elsewhere;
pub mod offsets;
pub mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::ids::{PartitionId, TopicId};
use corelog_engine::limits::FETCH_WAIT_MS_MAX;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{Contract, DefaultOrder, Receipt, ShareFetched, WorkerId};
use corelog_engine::tenant::{GroupAccess, TopicAccess};
use corelog_net::kafka::share_fetch::{
    PartitionKey, ShareFetchBuilder, has_acknowledgments, lease_request, requested_partitions,
    start_position,
};
use corelog_net::kafka::share_pace::EarlyResponses;
use corelog_net::kafka::{TopicKey, error_code};
use corelog_runtime::sleep;
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    SHARE_SESSION_CLOSE, SHARE_SESSION_OPEN, ShareFetchPartitionData, ShareFetchRequest,
    ShareFetchResponse,
};
use futures_lite::future::zip;

use self::acknowledge::{SettlementPlan, WHOLE_LEASE};
use self::sessions::{ShareSessions, session_error};
use super::service::fetch::{Leases, ShareFetchParameters};
use crate::cluster::kafka::failover::{current_leader, wait_for_leader};
use crate::fetch::service::Delivery;
use crate::kafka::call::{Call, Pending, ResponseAction};
use crate::reservation::Reservation;

/// The wait of a fetch that has an error or cannot acquire records, in milliseconds. Clients repeat such a
/// fetch without a backoff.
const BACKOFF_MS: u64 = 50;

/// The acquire mode in which the broker may exceed `max_records` to complete a batch (KIP-1206).
const ACQUIRE_BATCH_OPTIMIZED: i8 = 0;

/// ShareFetch. It starts after all earlier responses are sent, so a connection holds the records of one fetch.
pub(crate) fn fetch(
    sessions: Rc<ShareSessions>,
    rotation: usize,
    call: Call,
    request: ShareFetchRequest,
) -> Pending {
    Pending::deferred(async move {
        respond(&call, &sessions, &request, rotation)
            .await
            .unwrap_or_else(|error| {
                call.respond(&ShareFetchResponse {
                    error_code: error_code(error.rejection),
                    error_message: Some(error.detail.into()),
                    ..Default::default()
                })
            })
    })
}

async fn respond(
    call: &Call,
    sessions: &ShareSessions,
    request: &ShareFetchRequest,
    rotation: usize,
) -> Result<ResponseAction, DetailedRejection> {
    call.service
        .require_group(GroupAccess::Read, &request.group_id)?;
    let has_session = !request.use_receipts && !request.probe;
    if (!has_session || request.share_session_epoch == SHARE_SESSION_OPEN)
        && has_acknowledgments(&request.topics)
    {
        return Err(DetailedRejection::new(
            Rejection::InvalidRequest,
            "acknowledgments in a ShareFetch need an open share session",
        ));
    }
    let wait_ms = u64::try_from(request.max_wait_ms)
        .unwrap_or(0)
        .min(FETCH_WAIT_MS_MAX);
    let mut fetch = Fetch {
        call,
        sessions,
        request,
        parameters: ShareFetchParameters {
            lease: lease_request(
                request,
                call.service.group_settings().lease_ms(&request.group_id),
            )?,
            worker: WorkerId::of_member(&request.member_id),
            is_memberless: false,
            wait_until: call.shard.now().monotonic.plus_ms(wait_ms),
            rotation,
            delivery: Delivery::ZeroCopy,
        },
        logs: BTreeMap::new(),
        response: ShareFetchBuilder::default(),
        reservation: None,
    };
    if has_session {
        fetch.in_session().await?
    } else {
        fetch.without_session().await?
    }
    let response = fetch.response.finish(fetch.parameters.lease.lease_ms);
    Ok(call.respond_with_reservation(&response, fetch.reservation))
}

/// One ShareFetch request in progress.
struct Fetch<'a> {
    call: &'a Call,
    sessions: &'a ShareSessions,
    request: &'a ShareFetchRequest,
    parameters: ShareFetchParameters,
    /// The retry logs to lease from, with their source partitions.
    logs: BTreeMap<PartitionId, PartitionKey>,
    response: ShareFetchBuilder,
    reservation: Option<Reservation>,
}

impl Fetch<'_> {
    async fn in_session(&mut self) -> Result<(), DetailedRejection> {
        let call = self.call;
        let request = self.request;
        let epoch = request.share_session_epoch;
        let now = || call.shard.now().monotonic;
        let mut session =
            self.sessions
                .begin(call, &request.group_id, &request.member_id, epoch)?;
        let partitions = session.state.partitions().len();
        let is_within_limit = session.state.update_partitions(request);
        let has_memory = session.reserve();
        if !is_within_limit || (!has_memory && session.state.partitions().len() > partitions) {
            return Err(session_error(call, Rejection::ShareSessionLimitReached));
        }
        let acquires = epoch != SHARE_SESSION_CLOSE && self.parameters.lease.messages_max > 0;
        if acquires {
            if session.state.is_expired(now()) && !has_acknowledgments(&request.topics) {
                return Err(session_error(call, Rejection::ShareSessionNotFound));
            }
            self.find_logs(session.state.partitions()).await?;
            session.take_over(&mut self.logs).await;
        }
        let lease_ms = self.parameters.lease.lease_ms;
        let plan = SettlementPlan::new(
            call,
            &request.group_id,
            &mut session.state,
            &request.topics,
            request.is_renew_ack.then_some(lease_ms),
        )
        .await;

        let ShareFetchParameters {
            lease, wait_until, ..
        } = &mut self.parameters;
        let capacity = if has_memory && !call.shard.is_leaving() {
            session.state.capacity(now())
        } else {
            0
        };
        lease.session = Some(session.id);
        lease.run_max = call.service.group_settings().run_max(&request.group_id);
        lease.messages_max = lease.messages_max.min(capacity);
        if request.share_acquire_mode == ACQUIRE_BATCH_OPTIMIZED {
            lease.messages_extra = (lease.messages_max / 4).min(capacity - lease.messages_max);
        }
        *wait_until = session.state.limit_wait(*wait_until, now());
        // librdkafka always asks one broker at a time, and the Java client does with a record limit.
        let asks_in_turn = self.sessions.library.is_librdkafka()
            || request.share_acquire_mode != ACQUIRE_BATCH_OPTIMIZED;
        let early = asks_in_turn.then_some(&mut session.early_responses);
        // The settlements are enqueued first, so the same commit can lease their successors.
        let leasing = async {
            if acquires {
                self.lease(early).await
            } else {
                None
            }
        };
        let (acknowledged, leases) = zip(plan.settle(call, &mut session.state), leasing).await;
        self.response.add_acknowledged(acknowledged);
        if let Some(leases) = leases {
            let leased = leases.logs().iter().filter_map(|fetched| {
                Some((
                    *self.logs.get(&fetched.log)?,
                    fetched.log,
                    fetched.result.as_ref().ok()?,
                ))
            });
            let leased = Vec::from_iter(leased);
            // A handover may have begun during the wait.
            let is_led = !call.shard.is_leaving()
                && leased
                    .iter()
                    .all(|(key, ..)| led_partition(call, *key).is_ok());
            if is_led && session.state.deliver(&leased, lease_ms, now()) {
                self.add_results(leases.deliver());
            }
        }
        if self.response.has_errors() && session.is_handing_over() {
            self.response.remove_redirects();
        }
        self.sessions.finish(session, epoch).await;
        Ok(())
    }

    async fn without_session(&mut self) -> Result<(), DetailedRejection> {
        let partitions = requested_partitions(&self.request.topics).map(|(key, _)| key);
        self.find_logs(&partitions.collect()).await?;
        if !self.request.probe {
            let leases = self.lease(None).await;
            self.add_results(leases.map(Leases::deliver).unwrap_or_default());
        } else if self.logs.is_empty() {
            self.back_off().await;
        } else {
            let logs = Vec::from_iter(self.logs.keys().copied());
            let available = self
                .call
                .service
                .share_fetcher()
                .probe(&logs, &self.parameters)
                .await;
            self.add_results(available);
        }
        Ok(())
    }

    /// Finds the retry log of each partition, and subscribes the group if necessary.
    async fn find_logs(
        &mut self,
        partitions: &BTreeSet<PartitionKey>,
    ) -> Result<(), DetailedRejection> {
        let call = self.call;
        let from = start_position(self.request)?;
        if call.throttle.rejection.is_some() {
            return Ok(());
        }
        let started_at = call.shard.now().monotonic;
        let default_order = default_order(self.request.use_receipts || self.request.probe);
        let mut previous = None;
        for &key in partitions {
            let (topic_id, index) = key;
            consume_budget().await;
            let mut led = led_partition(call, key);
            if led == Err(Rejection::NotLeader) {
                wait_for_leader(call, &TopicKey::Id(topic_id), index, started_at).await;
                // This broker may be the next leader.
                led = led_partition(call, key);
            }
            let source = match led {
                Ok(source) => source,
                Err(rejection) => {
                    let leader = (rejection == Rejection::NotLeader)
                        .then(|| current_leader(call, &TopicKey::Id(topic_id), index));
                    self.response
                        .add_error(key, rejection.into(), leader.flatten());
                    continue;
                }
            };
            let retry_topic = match previous.take() {
                Some((topic, result)) if topic == source.topic => result,
                _ => {
                    call.service
                        .subscriptions()
                        .join(&self.request.group_id, source.topic, from, default_order)
                        .await
                        .inspect(|_| {
                            // The response must not report a longer lease than the one granted.
                            let lease = &mut self.parameters.lease;
                            lease.lease_ms = call.service.group_settings().limit_lease_ms(
                                &self.request.group_id,
                                source.topic,
                                lease.lease_ms,
                            );
                        })
                }
            };
            previous = Some((source.topic, Result::clone(&retry_topic)));
            match retry_topic {
                Ok(topic) => {
                    self.logs.insert(PartitionId { topic, ..source }, key);
                }
                Err(error) if matches!(error.rejection, Rejection::WrongGroupType(_)) => {
                    return Err(error);
                }
                Err(error) => self.response.add_error(key, error, None),
            }
        }
        if self.response.has_errors() {
            let soon = call.shard.now().monotonic.plus_ms(BACKOFF_MS);
            self.parameters.wait_until = self.parameters.wait_until.min(soon);
        }
        Ok(())
    }

    /// Returns `None` if the client is throttled or disconnected, or if memory is exhausted. With `early`, it also does
    /// if only other brokers have messages.
    async fn lease(&mut self, early: Option<&mut EarlyResponses>) -> Option<Leases> {
        let logs = Vec::from_iter(self.logs.keys().copied());
        let mut leases = None;
        if !logs.is_empty() && self.parameters.lease.messages_max > 0 {
            let fetcher = self.call.service.share_fetcher();
            let fetched = match early {
                // Boxing keeps the state of three fetches out of every request's future.
                Some(early) => Box::pin(self.lease_or_yield(&logs, early)).await?,
                None => fetcher.fetch(&logs, &self.parameters).await,
            };
            (leases, self.reservation) = fetched.ok().unzip();
        }
        if leases.as_ref().is_none_or(|leases| leases.bytes() == 0) {
            self.back_off().await;
        }
        if !self.sessions.is_disconnected.get() {
            leases
        } else {
            None
        }
    }

    async fn back_off(&self) {
        let remaining_ms = self
            .parameters
            .wait_until
            .ms_since(self.call.shard.now().monotonic);
        if remaining_ms > 0 {
            sleep(Duration::from_millis(remaining_ms.min(BACKOFF_MS))).await;
        }
    }

    fn add_results(&mut self, results: Vec<ShareFetched>) {
        let ShareFetchRequest {
            use_receipts,
            probe,
            ..
        } = *self.request;
        for ShareFetched { log, result } in results {
            let Some(&key) = self.logs.get(&log) else {
                continue;
            };
            match result {
                Ok(mut leased) => {
                    if probe {
                        leased.available = leased.available.max(1);
                    } else if use_receipts
                        && let Some(sign) =
                            self.call.service.share_groups().receipt_signer(log.topic)
                    {
                        let receipt = sign(Receipt {
                            log,
                            offset: WHOLE_LEASE,
                            lease: leased.lease,
                        });
                        let data = self.response.partition(key);
                        data.receipt = Bytes::copy_from_slice(&receipt);
                        data.order = order(self.call, log.topic);
                    }
                    self.response
                        .add_records(key, leased, use_receipts || probe);
                }
                Err(rejection) => self.response.add_error(key, rejection.into(), None),
            }
        }
    }
}

/// The order that a client expects without a setting. Kafka's share consumers keep the behavior of Kafka.
pub(crate) fn default_order(is_native: bool) -> DefaultOrder {
    if is_native {
        DefaultOrder::Key
    } else {
        DefaultOrder::Unordered
    }
}

/// The order of a subscription, as the native client receives it.
fn order(call: &Call, retry_topic: TopicId) -> i8 {
    let order = call.service.subscriptions().order(retry_topic);
    match order.map(|order| order.contract) {
        Some(Contract::DeadLetter | Contract::ConvergeByVersion) => {
            ShareFetchPartitionData::UNORDERED
        }
        Some(Contract::PauseKey) => ShareFetchPartitionData::KEY_ORDER,
        // The strictest order is also safe for a topic that has just been deleted.
        Some(Contract::PausePartition) | None => ShareFetchPartitionData::PARTITION_ORDER,
    }
}

/// Looks up a source partition that the client may read and that this node leads.
pub(crate) fn led_partition(
    call: &Call,
    (topic, index): PartitionKey,
) -> Result<PartitionId, Rejection> {
    let id = call
        .service
        .partitions()
        .find_for(TopicAccess::Read, topic, index)?;
    leads(call, id).then_some(id).ok_or(Rejection::NotLeader)
}

fn leads(call: &Call, id: PartitionId) -> bool {
    let leader = call
        .service
        .catalog(|catalog| Some(catalog.placement().partition(id)?.leader));
    leader == Some(call.shard.settings().broker) && call.service.serves(id)
}
