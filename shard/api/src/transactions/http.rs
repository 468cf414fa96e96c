//! `/v1/transactions`, and the open transactions of a partition.
//!
//! Invariants:
//! 1. A transaction is validated and permitted completely before it fences an earlier one.
//! 2. The commit is requested only after every batch and offset has been stored.
//! 3. No transaction waits for its timeout. It continues if its client disconnects, and is aborted if it fails or its
//!    handler is dropped.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{Offset, PartitionId, Producer, TopicId};
use corelog_engine::metadata::slots::KeyRouting;
use corelog_engine::operation::ToLeader;
use corelog_engine::partition::query::DescribeOpenTransactions;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Commit, DescribeGroup, OffsetToCommit};
use corelog_engine::tenant::{GroupAccess, TopicAccess, TransactionAccess};
use corelog_engine::transaction::{
    OpenTransaction, Outcome, Protocol, TransactionDescription, TransactionRef,
};
use corelog_net::http::offsets::CommitRequest;
use corelog_net::http::transactions::{
    TransactionPartition, TransactionRequest, aborted, assign_producer,
    describe_transaction_response, list_transactions_response, no_open_transaction, not_hanging,
    open_transactions_response, outcome_unknown, plan_transaction, transaction_response,
    validate_transaction,
};
use corelog_net::http::{HttpResponse, Page, PageBuilder, Problem, PublishPlan};
use corelog_net::operations::transactions::TransactionOwner;
use corelog_runtime::tenants::{collect_yielding, consume_budget};
use corelog_runtime::{clock, sleep, spawn_local};

use super::service::TransactionFilter;
use crate::http::context::{RequestContext, body_work, entry_work, offload_if_large};
use crate::produce::http::{
    CUTOVER_BACKOFF_MAX, CUTOVER_BACKOFF_MIN, CUTOVER_WAIT_MS, PUBLISH_TIMEOUT_MS, admit_chunked,
    publish_context,
};
use crate::produce::service::{Produce, ProduceTarget};
use crate::service::Service;

/// A transaction that is ready to start.
struct Prepared {
    request: TransactionRequest,
    /// The ids of `request.topics`.
    topics: Vec<TopicId>,
    /// The slot table of each topic when the batches were built.
    routings: Vec<Option<KeyRouting>>,
    plan: PublishPlan,
    commit: Option<(String, Commit)>,
    /// `None` if there are no messages.
    produce: Option<Produce>,
}

/// Aborts the producer's transaction when it is dropped.
struct AbortGuard {
    service: Service,
    transaction: Option<(String, Producer)>,
}

impl Drop for AbortGuard {
    fn drop(&mut self) {
        if let Some((id, producer)) = self.transaction.take() {
            let service = self.service.clone();
            // If this fails, the timeout or the next request with the id aborts the transaction.
            let abort = async move {
                let ended = service
                    .transactions()
                    .end(&id, producer, Outcome::Abort, Protocol::V2);
                let _ = ended.await;
            };
            spawn_local(abort).detach();
        }
    }
}

pub(crate) async fn run_transaction(
    context: &mut RequestContext,
    id: &str,
) -> Result<HttpResponse, Problem> {
    let mut prepared = prepare(context, id).await.map_err(aborted)?;
    let service = &context.service;
    let request = &prepared.request;
    let producer = service
        .transactions()
        .init(id, request.timeout_ms, request.current, true);
    let producer = producer.await.map_err(|error| aborted(error.into()))?;
    if prepared.plan.batches.is_empty() && prepared.commit.is_none() {
        return Ok(transaction_response(request, &prepared.plan, &[], producer));
    }
    let mut guard = AbortGuard {
        service: service.clone(),
        transaction: Some((id.to_owned(), producer)),
    };
    let first_offsets = write(service, &mut prepared, id, producer).await;
    let first_offsets = first_offsets.map_err(aborted)?;
    let ended = service
        .transactions()
        .end(id, producer, Outcome::Commit, Protocol::V2);
    let next = ended.await.map_err(|rejection| match rejection {
        // The transaction has timed out.
        Rejection::InvalidTxnState => aborted(rejection.into()),
        // Even a fenced commit may have been preceded by an attempt whose response was lost.
        _ => outcome_unknown(rejection),
    })?;
    guard.transaction = None;
    let Prepared { request, plan, .. } = prepared;
    let work = entry_work(plan.messages.len());
    let encode = move || transaction_response(&request, &plan, &first_offsets, next);
    Ok(offload_if_large(service, work, encode).await)
}

async fn prepare(context: &mut RequestContext, id: &str) -> Result<Prepared, Problem> {
    (context.service).require_transaction(TransactionAccess::Write, id)?;
    let is_chunked = context.content_length().is_none();
    let body = context.read_json().await?;
    let service = &context.service;
    let bytes = body.text_bytes();
    let work = body_work(&body);
    if is_chunked && bytes > 0 {
        admit_chunked(service, bytes).await?;
    }
    // The body is parsed twice, because the settings of its topics are available only on this thread.
    let text = body.clone();
    let validate = move || validate_transaction(text.parse()?);
    let request = offload_if_large(service, work, validate).await?;
    let now = context.shard.now();
    context.shard.last_needed_at.set(now.monotonic);
    let topics = request.topics.iter();
    let topics = topics.map(|name| publish_context(service, name));
    let topics = collect_yielding(topics).await.into_iter();
    let (topics, contexts): (Vec<_>, Vec<_>) = topics.collect::<Result<_, _>>()?;
    let routings = contexts
        .iter()
        .map(|context| context.routing.clone())
        .collect();
    let names = request.topics.clone();
    let plan = move || plan_transaction(&body.parse()?, &names, &contexts);
    let plan = offload_if_large(service, work, plan).await?;
    let commit = match &request.commit {
        Some((group, offsets)) => {
            context
                .reserve_offsets(group, offsets.offsets.len())
                .await?;
            Some((group.clone(), check_commit(service, group, offsets).await?))
        }
        None => None,
    };
    // Fencing and committing offsets must be possible while publishes are not admitted.
    let produce = if plan.batches.is_empty() {
        None
    } else {
        Some(service.publisher().begin(
            context.arrived_at,
            now.monotonic,
            PUBLISH_TIMEOUT_MS,
            false,
        )?)
    };
    Ok(Prepared {
        request,
        topics,
        routings,
        plan,
        commit,
        produce,
    })
}

/// Applies the checks of `offsets:commit`, except that of the member's generation.
async fn check_commit(
    service: &Service,
    group: &str,
    request: &CommitRequest,
) -> Result<Commit, Problem> {
    service.require_group(GroupAccess::Read, group)?;
    let mut commit = Commit {
        fence: request.fence.clone(),
        offsets: Vec::with_capacity(request.offsets.len()),
        is_reset: false,
    };
    for entry in &request.offsets {
        consume_budget().await;
        service
            .topics()
            .read_for(TopicAccess::Read, &entry.topic, |_| ())?;
        commit.offsets.push(OffsetToCommit {
            partition: service
                .partitions()
                .require(&entry.topic, entry.partition.get())?,
            offset: entry.offset.into(),
            leader_epoch: None,
            metadata: entry.metadata.clone(),
        });
    }
    // A broker to which the commit is forwarded then checks each topic once.
    commit.offsets.sort_by_key(|entry| entry.partition);
    service.offsets().require_within_log(&commit).await?;
    // The coordinator accepts such a commit in a transaction, because older Kafka clients name no member.
    if commit.fence.is_none()
        && !(service.groups().call(group, DescribeGroup).await?.members).is_empty()
    {
        return Err(Rejection::UnknownMember.into());
    }
    Ok(commit)
}

/// Stores the batches and the offsets in the producer's transaction. Returns the first offset of each batch.
async fn write(
    service: &Service,
    prepared: &mut Prepared,
    id: &str,
    producer: Producer,
) -> Result<Vec<Offset>, Problem> {
    let transaction = TransactionRef {
        id: id.to_owned(),
        protocol: Protocol::V2,
    };
    let mut first_offsets = vec![Offset::ZERO; prepared.plan.batches.len()];
    if let Some(produce) = &mut prepared.produce {
        let deadline = clock::monotonic().plus_ms(CUTOVER_WAIT_MS);
        produce.set_transaction(transaction.clone())?;
        assign_producer(&mut prepared.plan, producer);
        let mut partitions = vec![BTreeSet::new(); prepared.topics.len()];
        for batch in &prepared.plan.batches {
            partitions[batch.topic].insert(batch.partition);
        }
        for (topic, partitions) in prepared.topics.iter().zip(partitions) {
            consume_budget().await;
            service
                .partitions()
                .wait_for_leaders(*topic, partitions.into_iter())
                .await;
        }
        // A leader holds only a few batches while it verifies the first, so the others follow in a second round.
        let mut seen = BTreeSet::new();
        let batches = prepared.plan.batches.iter_mut().enumerate();
        let (first, others): (Vec<_>, Vec<_>) =
            batches.partition(|(_, batch)| seen.insert((batch.topic, batch.partition)));
        for round in [first, others] {
            let mut pending = Vec::with_capacity(round.len());
            for (index, batch) in round {
                consume_budget().await;
                let target = ProduceTarget::find(service, prepared.topics[batch.topic])?;
                let target = target.routed_by(prepared.routings[batch.topic].clone());
                let bytes = std::mem::take(&mut batch.bytes);
                let target = target.allow_codec_overhead();
                let copy = (!service.is_standalone())
                    .then(|| (target.clone(), batch.partition, bytes.clone()));
                match produce.submit(&target, batch.partition, bytes, false).await {
                    Err(error) if error.rejection != Rejection::NotLeader => {
                        return Err(error.rejection.into());
                    }
                    submitted => pending.push((index, copy, submitted)),
                }
            }
            produce.dispatch().await;
            produce.until_answered().await;
            // A batch is repeated only once all earlier ones are stored, and its sequence prevents a duplicate.
            let mut has_repeated = false;
            for (index, copy, submitted) in pending {
                let mut outcome =
                    submitted.and_then(|pending| Ok(produce.result(pending)?.first_offset));
                let mut backoff = CUTOVER_BACKOFF_MIN;
                let mut follows_gap = has_repeated;
                while let (Err(error), Some((target, partition, bytes))) = (&outcome, &copy)
                    && is_caused_by_handover(error.rejection, follows_gap)
                    && clock::monotonic() < deadline
                {
                    // One wave moves many leaders, so the wait for an earlier batch has usually covered this one.
                    if !std::mem::take(&mut follows_gap) {
                        sleep(backoff).await;
                        backoff = CUTOVER_BACKOFF_MAX.min(2 * backoff);
                    }
                    has_repeated = true;
                    let submitted = produce
                        .submit(target, *partition, bytes.clone(), false)
                        .await;
                    produce.dispatch().await;
                    produce.until_answered().await;
                    outcome =
                        submitted.and_then(|pending| Ok(produce.result(pending)?.first_offset));
                }
                first_offsets[index] = outcome.map_err(|error| error.rejection)?;
            }
        }
    }
    if let Some((group, commit)) = prepared.commit.take() {
        let results = service
            .transactions()
            .commit_offsets(transaction, producer, &group, commit);
        for (_, result) in results.await? {
            result?;
        }
    }
    Ok(first_offsets)
}

/// Whether a move of the partition's leader or of the transaction's coordinator explains the error of a batch. `follows_gap`
/// means that the batch was sent while an earlier one was missing.
fn is_caused_by_handover(rejection: Rejection, follows_gap: bool) -> bool {
    match rejection {
        Rejection::NotLeader
        | Rejection::NotEnoughReplicasAfterAppend
        | Rejection::TransactionUnverified => true,
        Rejection::OutOfOrderSequence(_) => follows_gap,
        _ => false,
    }
}

pub(crate) async fn list_transactions(
    context: &RequestContext,
    page: &Page,
) -> Result<HttpResponse, Problem> {
    let mut builder =
        PageBuilder::new(page.size, |listed: &TransactionDescription| listed.id.len());
    let visit = async |listed: TransactionDescription| builder.offer(listed.id.clone(), listed);
    let filter = TransactionFilter::default();
    let after = page.after.as_deref();
    context
        .service
        .transactions()
        .visit(filter, after, visit)
        .await?;
    let listed = builder.finish();
    let work = entry_work(listed.entries.len());
    let encode = move || list_transactions_response(&listed);
    Ok(offload_if_large(&context.service, work, encode).await)
}

pub(crate) async fn describe_transaction(
    context: &RequestContext,
    id: &str,
) -> Result<HttpResponse, Problem> {
    let description = context.service.transactions().describe(id).await?;
    let service = &context.service;
    let count = description.participants.len();
    context.reserve_entries(count).await?;
    let mut partitions = Vec::new();
    for participant in description
        .participants
        .iter()
        .filter(|part| part.group.is_none())
    {
        consume_budget().await;
        let id = participant.partition;
        let name = service.catalog(|catalog| Some(catalog.topic(id.topic).ok()?.name.clone()));
        partitions.extend(name.map(|topic| TransactionPartition {
            topic,
            partition: id.partition.get(),
        }));
    }
    let encode = move || {
        let participants = description.participants.iter();
        let groups = participants.filter_map(|participant| participant.group.as_deref());
        describe_transaction_response(&description, partitions, groups.collect())
    };
    Ok(offload_if_large(service, entry_work(count), encode).await)
}

pub(crate) async fn abort_transaction(
    context: &RequestContext,
    id: &str,
) -> Result<HttpResponse, Problem> {
    let service = &context.service;
    service.require_transaction(TransactionAccess::Write, id)?;
    let timeout_ms = service.transactions().describe(id).await?.timeout_ms;
    service
        .transactions()
        .init(id, timeout_ms, None, true)
        .await?;
    Ok(HttpResponse::no_content())
}

pub(crate) async fn list_open_transactions(
    context: &RequestContext,
    topic: &str,
    &partition: &u32,
) -> Result<HttpResponse, Problem> {
    let partition = context.service.partitions().require(topic, partition)?;
    let open = open_transactions(&context.service, partition).await?;
    Ok(open_transactions_response(&open))
}

pub(crate) async fn abort_hanging_transaction(
    context: &RequestContext,
    topic: &str,
    &partition: &u32,
    &offset: &u64,
) -> Result<HttpResponse, Problem> {
    let offset = Offset(offset);
    let service = &context.service;
    service.require_abort_permission()?;
    let partition = service.partitions().require(topic, partition)?;
    let open = open_transactions(service, partition).await?;
    match open
        .into_iter()
        .find(|(transaction, _)| transaction.first_offset == offset)
    {
        Some((hanging, None)) => {
            service
                .transactions()
                .abort(partition, hanging.producer)
                .await?
        }
        Some((_, Some(owner))) => return Err(not_hanging(&owner)),
        None => return Err(no_open_transaction(offset)),
    }
    Ok(HttpResponse::no_content())
}

/// The open transactions of a partition in offset order, each with the id whose coordinator will end it.
async fn open_transactions(
    service: &Service,
    partition: PartitionId,
) -> Result<Vec<(OpenTransaction, Option<TransactionOwner>)>, Problem> {
    let mut open = service
        .partitions()
        .call(ToLeader(partition, DescribeOpenTransactions))
        .await?;
    if open.is_empty() {
        return Ok(Vec::new());
    }
    let producers = BTreeSet::from_iter(open.iter().map(|transaction| transaction.producer.id));
    let owners = service.transactions().owners(partition, &producers).await?;
    // A transaction that has ended meanwhile must not be reported as hanging.
    let remaining = service
        .partitions()
        .call(ToLeader(partition, DescribeOpenTransactions))
        .await?;
    let remaining = BTreeMap::from_iter(remaining.iter().map(|open| (open.first_offset, open)));
    open.retain(|transaction| remaining.get(&transaction.first_offset) == Some(&transaction));
    open.sort_unstable_by_key(|transaction| transaction.first_offset);
    let with_owner = |transaction: OpenTransaction| {
        let owner = owners.get(&transaction.producer.id).cloned();
        (transaction, owner)
    };
    Ok(open.into_iter().map(with_owner).collect())
}
