//! Share groups: fetches with a lease, settlements, renewals, retries, paused keys and resets.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use corelog_api::messages::Isolation;
use corelog_api::share::{RetryRequest, RetryResponse, SkipMatchingRequest, SkipRequest};
use corelog_api::{PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX};
use corelog_batch::headers;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::OffsetQuery;
use corelog_engine::rejection::{GroupKind, Rejection};
use corelog_engine::share::{
    Cancel, Contract, DefaultOrder, DescribeShare, INSPECTED_MAX, Inspect, InspectedMessage,
    LeaseRequest, Leased, ListPaused, PausedKey, Receipt, Skip, SkipPaused, SourcePosition, Stage,
    SubscriptionKind, WorkerId,
};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_net::http::fetch::{FetchFrom, FetchRequest, FetchedPartition, leased_response};
use corelog_net::http::paused::{
    PausedQuery, SkipTarget, is_selected, listed_key, next_selectable, paused_page,
    paused_response, skip_matching_page, skip_response, skip_target,
};
use corelog_net::http::share::{
    ReceiptOutcome, renew_response, retried_key, settle_response, settle_results,
    unsettled_response, validate_ack, validate_extend, validate_nack, validate_renew,
    validate_return,
};
use corelog_net::http::single_message::MessageQuery;
use corelog_net::http::{HttpResponse, Problem};
use corelog_net::operations::{PagePosition, PositionPage};
use corelog_runtime::sleep;
use corelog_runtime::tenants::consume_budget;
use futures_lite::future::or;
use serde::de::DeserializeOwned;

use super::service::fetch::ShareFetchParameters;
use crate::fetch::http::all_partitions;
use crate::fetch::http::decoder::{BatchDecoder, Decoded};
use crate::fetch::http::read_one;
use crate::fetch::service::Delivery;
use crate::http::context::{RequestContext, entry_work, offload_if_large};
use crate::payloads;
use crate::randomness::random_id;
use crate::service::Service;
use crate::shard::WorkerHeartbeats;

/// A topic from which a fetch leases.
struct Source<'a> {
    name: &'a str,
    id: TopicId,
    contract: Contract,
}

/// Applies the settlements of the request and then leases messages. Subscribes the group to the topics if necessary.
pub(crate) async fn fetch_leased(
    context: &mut RequestContext,
    group: &str,
    request: &FetchRequest,
    lease_ms: u32,
) -> Result<HttpResponse, Problem> {
    let service = &context.service;
    service.require_group(GroupAccess::Read, group)?;
    let wait_until = context.shard.now().monotonic.plus_ms(request.wait_ms);
    // All topics are checked before the first subscription is created.
    let (partitions, _) = all_partitions(context, &request.topics).await?;
    for name in &request.topics {
        consume_budget().await;
        // The response has no field for the granted duration, so a worker would outlast a shortened lease.
        let lease_ms_max = service.group_settings().limit_lease_ms(
            group,
            service.topics().read(name, |topic| topic.id)?,
            lease_ms,
        );
        if lease_ms_max < lease_ms {
            return Err(Problem::rejected(Rejection::InvalidLease).with_detail(format!(
                "lease_ms is {lease_ms}, but corelog.lease.max.ms is {lease_ms_max} for topic {name}; request a shorter lease"
            )));
        }
    }
    let from = request.from.map(|from| match from {
        FetchFrom::Earliest => OffsetQuery::Earliest,
        FetchFrom::Latest => OffsetQuery::Latest,
    });
    let mut sources = BTreeMap::new();
    let mut retry_topics = BTreeMap::new();
    for name in &request.topics {
        consume_budget().await;
        let id = service.topics().read(name, |topic| topic.id)?;
        let subscriptions = service.subscriptions();
        let retry_topic = subscriptions
            .join(group, id, from, DefaultOrder::Key)
            .await?;
        let order = subscriptions.order(retry_topic);
        let contract = order.ok_or(Rejection::CoordinatorUnavailable)?.contract;
        sources.insert(retry_topic, Source { name, id, contract });
        retry_topics.insert(name.as_str(), retry_topic);
    }
    let logs = Vec::from_iter(partitions.iter().map(|(name, partition)| PartitionId {
        topic: retry_topics[&**name],
        partition: *partition,
    }));
    context.retain_entries(logs.len());
    let worker_id = request.worker_id.as_deref();
    if let Some(worker_id) = worker_id {
        announce(context, group, worker_id);
    }
    let shares = service.share_groups();
    let mut settled = Vec::new();
    if !request.settlements.is_empty() {
        // Boxed to keep the future of each fetch small.
        let results = Box::pin(shares.settle_receipts(group, &request.settlements)).await;
        // A worker that dropped such a settlement would keep renewing its lease, so it must repeat the request.
        let mut errors = results.iter().filter_map(|result| result.err());
        if let Some(rejection) = errors.find(|rejection| rejection.is_retriable()) {
            return Ok(unsettled_response(rejection, &results));
        }
        let work = entry_work(results.len());
        settled = offload_if_large(service, work, move || settle_results(&results)).await;
        if request.messages_max == 0 {
            let encode = move || leased_response(&[], &[], settled);
            return Ok(offload_if_large(service, work, encode).await);
        }
    }
    let parameters = ShareFetchParameters {
        lease: LeaseRequest {
            messages_max: request.messages_max as u32,
            bytes_max: request.bytes_max,
            lease_ms,
            session: worker_id.map(|id| shares.worker_session(id)),
            is_combined: false,
            messages_extra: 0,
            run_max: request.run_max,
        },
        worker: worker_id.and_then(WorkerId::of_member),
        is_memberless: true,
        wait_until,
        // A counter could advance in step with other requests and always select the same partition.
        rotation: u128::from_be_bytes(random_id()) as usize,
        delivery: Delivery::Decoded,
    };
    let disconnected = async {
        or(
            context.stream.until_peer_closes(),
            keep_announcing(context, group, worker_id),
        )
        .await;
        None
    };
    let Some(fetched) = or(disconnected, async {
        Some(service.share_fetcher().fetch(&logs, &parameters).await)
    })
    .await
    else {
        return Err(Problem::invalid(
            "the client closed its side of the connection, so no messages were leased",
        ));
    };
    let (leases, reservation) = fetched?;
    let mut decoder = BatchDecoder::new(service, request.reader(), reservation);
    let mut ends = Vec::new();
    let mut errors = BTreeMap::new();
    for fetched in leases.logs() {
        consume_budget().await;
        let mut end = Offset::ZERO;
        let decoded = match (&fetched.result, sources.get(&fetched.log.topic)) {
            (Ok(leased), Some(source)) => {
                decode(service, &mut decoder, source, fetched.log, leased, &mut end).await
            }
            (Ok(_), None) => Ok(()),
            (Err(rejection), _) => Err((*rejection, None)),
        };
        errors.extend(decoded.err().map(|error| (fetched.log, error)));
        ends.push(end);
    }
    let partitions = Vec::from_iter(partitions.into_iter().zip(&logs).map(
        |((topic, partition), log)| FetchedPartition {
            topic,
            partition,
            next_offset: None,
            log_start_offset: None,
            high_watermark: None,
            last_stable_offset: None,
            rejection: errors.remove(log),
        },
    ));
    let Decoded {
        mut messages,
        json_bytes,
        reservation,
    } = decoder.finish();
    payloads::http::link(context, &mut messages).await;
    context.response_reservation = Some(reservation);
    let work = json_bytes + entry_work(messages.len() + partitions.len() + settled.len());
    let response = offload_if_large(service, work, move || {
        leased_response(&messages, &partitions, settled)
    })
    .await;
    leases.deliver_below(&ends);
    Ok(response)
}

/// Keeps the worker among the members of the group.
fn announce(context: &RequestContext, group: &str, worker_id: &str) {
    let client = || (context.client_id(), context.client.to_string());
    let shares = context.service.share_groups();
    shares.announce_worker(group, worker_id, client);
}

/// Does so while a fetch waits, which can outlast a session. Never completes.
async fn keep_announcing(context: &RequestContext, group: &str, worker_id: Option<&str>) {
    let Some(worker_id) = worker_id else {
        return pending().await;
    };
    loop {
        sleep(Duration::from_millis(WorkerHeartbeats::INTERVAL_MS)).await;
        announce(context, group, worker_id);
    }
}

/// Decodes the leased messages of one log, and sets `end` to the first offset that does not fit.
async fn decode(
    service: &Service,
    decoder: &mut BatchDecoder<'_>,
    source: &Source<'_>,
    log: PartitionId,
    leased: &Leased,
    end: &mut Offset,
) -> Result<(), (Rejection, Option<String>)> {
    let sign = service
        .share_groups()
        .receipt_signer(log.topic)
        .ok_or((Rejection::UnknownTopicOrPartition, None))?;
    let first = decoder.reader().messages_mut().len();
    decoder.reader().select(leased.ranges.clone());
    let partition = PartitionId {
        topic: source.id,
        ..log
    };
    let decoded = decoder
        .read(source.name, partition, end, leased.batches.clone())
        .await;
    let lease = leased.lease;
    // The reader has returned only leased messages, in the order of their offsets.
    let mut messages = decoder.reader().messages_mut()[first..]
        .iter_mut()
        .peekable();
    for range in &leased.ranges {
        let end = range.first.get().saturating_add(range.count.into());
        while let Some(message) = messages.next_if(|message| message.offset.get() < end) {
            let offset = message.offset;
            let receipt = sign(Receipt { log, offset, lease });
            message.set_delivery(source.contract, range, &receipt);
        }
    }
    decoded
}

pub(crate) async fn ack(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    settle(context, group, validate_ack).await
}

pub(crate) async fn nack(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    settle(context, group, validate_nack).await
}

pub(crate) async fn return_messages(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    settle(context, group, validate_return).await
}

pub(crate) async fn extend(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    settle(context, group, validate_extend).await
}

/// Acknowledges, fails, returns or extends deliveries.
async fn settle<B: DeserializeOwned + 'static>(
    context: &mut RequestContext,
    group: &str,
    validate: fn(B) -> Result<Vec<ReceiptOutcome>, Problem>,
) -> Result<HttpResponse, Problem> {
    context.service.require_group(GroupAccess::Read, group)?;
    let receipts = context.parse(validate).await?;
    let service = &context.service;
    let results = service
        .share_groups()
        .settle_receipts(group, &receipts)
        .await;
    if results
        .iter()
        .all(|result| *result == Err(Rejection::InvalidReceipt))
        && service.groups().is_consumer_group(group).await
    {
        return Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)).into());
    }
    let work = entry_work(results.len());
    Ok(offload_if_large(service, work, move || settle_response(&results)).await)
}

/// Extends the leases of a worker in all topics of the group.
pub(crate) async fn renew_leases(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.service.require_group(GroupAccess::Read, group)?;
    let request = context.parse(validate_renew).await?;
    let service = &context.service;
    let shares = service.share_groups();
    let logs = shares.readable_logs(group).await?;
    context.reserve_entries(logs.len()).await?;
    announce(context, group, &request.worker_id);
    let results = shares
        .renew_leases(
            &logs,
            &request.worker_id,
            request.lease_ms,
            request.age_ms_max,
        )
        .await;
    let mut names = BTreeMap::<TopicId, Option<Arc<str>>>::new();
    let mut partitions = Vec::with_capacity(logs.len());
    for (log, result) in logs.iter().zip(results) {
        let PartitionId { topic, partition } = log.source;
        let name = names.entry(topic).or_insert_with(|| {
            service.catalog(|catalog| {
                Some(catalog.unaudited().topic(topic).ok()?.name.as_str().into())
            })
        });
        // A topic that was deleted meanwhile has no leases.
        partitions.extend(name.clone().map(|name| (name, partition, result)));
    }
    let work = entry_work(partitions.len());
    Ok(offload_if_large(service, work, move || renew_response(&partitions)).await)
}

/// Makes waiting retries due at once.
pub(crate) async fn retry_messages(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let body: RetryRequest<'_> = body.parse()?;
    let key = retried_key(&body)?;
    let shares = context.service.share_groups();
    let retried = shares
        .retry_now(group, body.topic.as_deref(), body.partition, key.as_deref())
        .await?;
    Ok(HttpResponse::json(200, &RetryResponse { retried }))
}

/// Lists one page of blocked keys, ordered by partition and by the offset of the failed message.
pub(crate) async fn list_paused_keys(
    context: &RequestContext,
    group: &str,
    query: &PausedQuery,
) -> Result<HttpResponse, Problem> {
    let PositionPage { start, size } = paused_page(query)?;
    let service = &context.service;
    service.require_group(GroupAccess::Describe, group)?;
    let (topic, partitions) = find_subscription(service, group, &query.topic).await?;
    let start = start.unwrap_or_default();
    let (mut entries, next) = match listed_key(query)? {
        Some(key) => find_paused(service, topic, start, partitions, size, &key).await?,
        None => read_paused(service, topic, start, partitions, size).await?,
    };
    add_delivery_times(context, topic, &mut entries).await?;
    Ok(paused_response(&entries, next))
}

/// Examines one page of blocked keys, and gives up the dead letters that match a filter.
pub(crate) async fn skip_matching_keys(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let body: SkipMatchingRequest = context.read_json().await?.parse()?;
    let PositionPage { start, size } = skip_matching_page(&body)?;
    let service = &context.service;
    let access = if body.dry_run {
        GroupAccess::Describe
    } else {
        GroupAccess::Read
    };
    service.require_group(access, group)?;
    let (topic, mut end) = find_subscription(service, group, &body.topic).await?;
    let mut start = start.unwrap_or_default();
    if let Some(index) = body.partition {
        let partition = service.partitions().require(&body.topic, index)?.partition;
        start = start.max(PagePosition {
            partition,
            offset: Offset::ZERO,
        });
        end = index + 1;
    }
    let Some(start) = next_selectable(&body, start) else {
        return Ok(paused_response(&[], None));
    };
    if let Some(last) = body.only.as_ref().and_then(|only| only.last()) {
        end = end.min(last.partition.saturating_add(1));
    }
    let (mut entries, next) = read_paused(service, topic, start, end, size).await?;
    let next = next.and_then(|next| next_selectable(&body, next));
    entries.retain(|(partition, paused)| is_selected(&body, *partition, paused));
    if body.dry_run {
        return Ok(paused_response(&entries, next));
    }
    let mut skipped = Vec::new();
    for keys in entries.chunk_by(|a, b| a.0 == b.0) {
        let log = PartitionId {
            topic,
            partition: keys[0].0,
        };
        let skip = SkipPaused(keys.iter().map(|(_, paused)| paused.offset).collect());
        // A key that was redriven or skipped since the listing is left out.
        let offsets = service.share_groups().call(log, skip).await?;
        let confirmed = keys
            .iter()
            .filter(|(_, paused)| offsets.binary_search(&paused.offset).is_ok());
        skipped.extend(confirmed.cloned());
    }
    Ok(paused_response(&skipped, next))
}

/// Up to `size` blocked keys from `start` in the retry logs below the index `end`, and the position of the next one.
async fn read_paused(
    service: &Service,
    topic: TopicId,
    start: PagePosition,
    end: u32,
    size: usize,
) -> Result<(Vec<(PartitionIndex, PausedKey)>, Option<PagePosition>), Rejection> {
    let PagePosition {
        mut partition,
        mut offset,
    } = start;
    let mut entries = Vec::new();
    while partition.get() < end && entries.len() <= size {
        let list = ListPaused(offset, (size + 1 - entries.len()) as u32);
        let keys = service
            .share_groups()
            .call(PartitionId { topic, partition }, list)
            .await?;
        let next = keys
            .last()
            .map(|key| Offset(key.offset.get().saturating_add(1)));
        entries.extend(keys.into_iter().map(|key| (partition, key)));
        partition.0 += u32::from(next.is_none());
        offset = next.unwrap_or(Offset::ZERO);
    }
    let next = entries.get(size).map(|(partition, paused)| PagePosition {
        partition: *partition,
        offset: paused.offset,
    });
    entries.truncate(size);
    Ok((entries, next))
}

/// Like [`read_paused`] for the entries of one key. Examines about [`PAGE_SIZE_MAX`] entries, a page at a time.
async fn find_paused(
    service: &Service,
    topic: TopicId,
    start: PagePosition,
    end: u32,
    size: usize,
    key: &[u8],
) -> Result<(Vec<(PartitionIndex, PausedKey)>, Option<PagePosition>), Rejection> {
    let mut found = Vec::new();
    let mut next = Some(start);
    for _ in 0..PAGE_SIZE_MAX / PAGE_SIZE_DEFAULT {
        let Some(from) = next else { break };
        let (entries, rest) = read_paused(service, topic, from, end, PAGE_SIZE_DEFAULT).await?;
        next = rest;
        for (partition, paused) in entries {
            if paused
                .key
                .as_ref()
                .is_none_or(|listed| listed.as_slice() != key)
            {
                continue;
            }
            if found.len() == size {
                let offset = paused.offset;
                return Ok((found, Some(PagePosition { partition, offset })));
            }
            found.push((partition, paused));
        }
    }
    Ok((found, next))
}

/// Sets `retry_at_ms` of the keys that are held for a delayed message, which its own partition need not list. It stays
/// unset while that partition is unavailable.
async fn add_delivery_times(
    context: &RequestContext,
    topic: TopicId,
    entries: &mut [(PartitionIndex, PausedKey)],
) -> Result<(), Rejection> {
    let mut by_source: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (_, held) in entries {
        if let Some(SourcePosition { partition, offset }) = held.waits_for {
            let log = PartitionId { topic, partition };
            by_source.entry(log).or_default().push((offset, held));
        }
    }
    let mut chunks = Vec::new();
    let mut requests = Vec::new();
    for (log, keys) in &mut by_source {
        for keys in keys.chunks_mut(INSPECTED_MAX) {
            let awaited = keys
                .iter()
                .map(|&(offset, _)| InspectedMessage { offset, key: None });
            requests.push((*log, Inspect(awaited.collect())));
            chunks.push(keys);
        }
    }
    // Concurrent requests to unavailable sources time out together.
    let results = context.service.share_groups().call_each(requests).await;
    let now_ms = context.shard.now().wall.0;
    for (keys, result) in chunks.into_iter().zip(results) {
        let inspections = match result {
            Err(rejection) if rejection.is_retriable() => continue,
            result => result?,
        };
        for ((_, held), inspection) in keys.iter_mut().zip(inspections) {
            if let Stage::Delayed(due_ms) = inspection.stage
                && due_ms > now_ms
            {
                held.retry_at_ms = Some(due_ms);
            }
        }
    }
    Ok(())
}

/// Gives up the failed message that blocks a key or a partition, or cancels a delayed one.
pub(crate) async fn skip_key(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let body: SkipRequest<'_> = body.parse()?;
    let service = &context.service;
    service.require_group(GroupAccess::Read, group)?;
    let (topic, partitions) = find_subscription(service, group, &body.topic).await?;
    let SkipTarget {
        partition: index,
        key,
        offset,
    } = skip_target(&body, partitions)?;
    let by_key = if body.partition.is_none() {
        key.as_deref()
    } else {
        None
    };
    let candidates = service.topics().read(&body.topic, |topic| {
        let owner = topic.key_routing()?.table.partition_of(by_key?);
        let map = topic.slot_map.as_ref();
        Some(map.map_or_else(|| vec![owner], |map| map.lineage(owner)))
    })?;
    for index in candidates.unwrap_or_else(|| vec![index]) {
        let source = service.partitions().require(&body.topic, index)?;
        let log = PartitionId { topic, ..source };
        if let Some((offset, counted)) = offset.zip(body.lost) {
            require_counted_loss(service, log, offset, counted).await?;
        }
        let cancel = find_delayed(context, &body.topic, source, offset, key.as_deref()).await;
        let skipped = match cancel {
            Some(cancel) => service.share_groups().call(log, cancel).await,
            None => {
                let key = key.clone().map(Into::into);
                service.share_groups().call(log, Skip(key, offset)).await
            }
        };
        match skipped {
            Err(Rejection::NotPaused) => {}
            skipped => return Ok(skip_response(index, skipped?)),
        }
    }
    let problem = Problem::rejected(Rejection::NotPaused);
    Err(match offset {
        Some(offset) => problem.with_detail(format!(
            "the message at offset {offset} neither blocks this key or partition nor waits for its delivery time in this group, so nothing was skipped; list the paused keys, or trace the message"
        )),
        None => problem,
    })
}

/// Fails if the gap at `offset` has more than `counted` messages.
async fn require_counted_loss(
    service: &Service,
    log: PartitionId,
    offset: Offset,
    counted: u64,
) -> Result<(), Problem> {
    let listed = service
        .share_groups()
        .call(log, ListPaused(offset, 1))
        .await?;
    match listed.first() {
        Some(gap) if gap.offset == offset && gap.lost > counted => {
            Err(Problem::rejected(Rejection::NotPaused).with_detail(format!(
                "the gap at offset {offset} has grown from {counted} to {} messages, so nothing was skipped; list the paused keys again",
                gap.lost
            )))
        }
        _ => Ok(()),
    }
}

/// The request that cancels the message at `offset`, if the topic has it, it has `key` or that is `None`, and it is not due.
async fn find_delayed(
    context: &RequestContext,
    topic: &str,
    source: PartitionId,
    offset: Option<Offset>,
    key: Option<&[u8]>,
) -> Option<Cancel> {
    let offset = offset?;
    // A group that reads uncommitted messages also waits for those of open and aborted transactions.
    let query = MessageQuery {
        isolation: Some(Isolation::ReadUncommitted),
        envelope: false,
    };
    let read = read_one(context, topic, source, offset, query).await;
    let message = read.messages.first()?;
    let due_ms = headers::number(headers::last(message.headers.refs(), headers::DELIVER_AT)?)?;
    let is_selected = message.offset == offset && (key.is_none() || key == message.key.as_deref());
    let key = message.key.as_deref().map(|key| key.to_vec().into());
    (is_selected && due_ms > context.shard.now().wall.0).then_some(Cancel(offset, key, due_ms))
}

/// The offset of the group's oldest unfinished message in each of `sources`, which are partitions of one topic, and the number of
/// its leases there. There are no offsets if it does not subscribe to the topic.
pub(crate) async fn oldest_unfinished(
    service: &Service,
    group: &str,
    sources: &[PartitionId],
) -> Result<(BTreeMap<PartitionId, Offset>, u64), Rejection> {
    let logs = sources
        .iter()
        .filter_map(|source| service.subscriptions().retry_log(group, *source));
    let statuses = service
        .share_groups()
        .call_each(Vec::from_iter(logs.map(|log| (log, DescribeShare))))
        .await;
    let mut offsets = BTreeMap::new();
    let mut leased = 0_u64;
    for (source, status) in sources.iter().zip(statuses) {
        let status = status?;
        offsets.insert(*source, status.start_offset);
        leased = leased.saturating_add(status.leased);
    }
    Ok((offsets, leased))
}

/// Restarts delivery at `targets`, which are partitions of one topic. Returns their previous start offsets and number of leases.
pub(crate) async fn reset(
    service: &Service,
    group: &str,
    targets: &[(PartitionId, Offset)],
    is_dry_run: bool,
) -> Result<(BTreeMap<PartitionId, Offset>, u64), Problem> {
    let sources = Vec::from_iter(targets.iter().map(|(source, _)| *source));
    // The reset starts only if all partitions are available, because it is atomic only within each.
    let (previous, leased) = oldest_unfinished(service, group, &sources).await?;
    if !is_dry_run && let Some((source, _)) = targets.first() {
        let offsets =
            BTreeMap::from_iter(targets.iter().map(|(id, offset)| (id.partition, *offset)));
        let topic = service
            .subscriptions()
            .subscribe(group, source.topic, SubscriptionKind::Share, &offsets)
            .await?;
        let errors = service.share_groups().reset(topic, &offsets).await;
        if let Some(error) = errors.into_values().next() {
            return Err(error.into());
        }
    }
    Ok((previous, leased))
}

/// Whether the principal can see that the group has a share subscription. Sends no request.
pub(crate) fn is_share_group(service: &Service, group: &str) -> bool {
    service.permits(Action::Group(GroupAccess::Describe, group))
        && service
            .subscriptions()
            .list(group)
            .iter()
            .flatten()
            .any(|subscribed| subscribed.kind != SubscriptionKind::Consumer)
}

/// The retry topic and the partition count of a share group's subscription.
async fn find_subscription(
    service: &Service,
    group: &str,
    topic: &str,
) -> Result<(TopicId, u32), Problem> {
    let (source, partitions) = service
        .topics()
        .read_for(TopicAccess::Read, topic, |topic| {
            (topic.id, topic.partition_count())
        })?;
    let mut subscriptions = service.subscriptions().list(group)?.into_iter();
    match subscriptions.find(|subscribed| {
        subscribed.source == source && subscribed.kind != SubscriptionKind::Consumer
    }) {
        Some(subscribed) => Ok((subscribed.retry_topic, partitions)),
        None if service.groups().is_consumer_group(group).await => {
            Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)).into())
        }
        None => Err(
            Problem::rejected(Rejection::GroupIdNotFound).with_detail(format!(
                "group {group} has never fetched from topic {topic}; start one of its workers first"
            )),
        ),
    }
}
