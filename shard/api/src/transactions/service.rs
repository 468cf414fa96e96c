//! Transactions. The coordinator of a transactional id is the leader of its partition of the transactions topic.
//!
//! A transactional batch is published with `Produce::set_transaction`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use corelog_batch::transaction::EndMarker;
use corelog_engine::admission::RequestClass;
use corelog_engine::controller;
use corelog_engine::group::Pattern;
use corelog_engine::ids::{PartitionId, Producer, ProducerId};
use corelog_engine::metadata::Image;
use corelog_engine::operation::Operation;
use corelog_engine::quota::Rate;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{Commit, PartitionResults};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess, TransactionAccess};
use corelog_engine::transaction::{
    self, AddParticipants, DescribeTransaction, EndTransaction, InitProducer, LISTED_MAX,
    ListTransactions, Marker, Outcome, Participant, Protocol, ToCoordinator, TransactionAction,
    TransactionDescription, TransactionRef, TransactionState, TransactionalCommit, WriteMarker,
};
use corelog_net::operations::transactions::TransactionOwner;
use corelog_runtime::tenants::{consume_budget, retain_yielding};

use crate::mesh::ToSupport;
use crate::randomness::random_id;
use crate::service::{Routing, Service};

/// Maximum number of transactional ids that a listing returns.
const LISTING_MAX: usize = 100_000;

/// Selects the transactional ids of a listing. The default selects all.
#[derive(Debug, Default)]
pub struct TransactionFilter {
    /// The states to list, or `None` for all.
    pub states: Option<Vec<TransactionState>>,
    /// The producer ids to list, or `None` for all.
    pub producers: Option<BTreeSet<ProducerId>>,
    /// Omits ids whose latest transaction started at most this many milliseconds ago.
    pub older_than_ms: Option<u64>,
    /// Must match the whole id.
    pub pattern: Option<Pattern>,
}

impl TransactionFilter {
    async fn matches(
        &mut self,
        service: &Service,
        description: &TransactionDescription,
        now_ms: u64,
    ) -> bool {
        let age_ms = now_ms.saturating_sub(description.started_ms.unwrap_or(0));
        let is_selected = self
            .states
            .as_ref()
            .is_none_or(|all| all.contains(&description.state))
            && self
                .producers
                .as_ref()
                .is_none_or(|all| all.contains(&description.producer.id))
            && self.older_than_ms.is_none_or(|ms| age_ms > ms);
        let Some(mut pattern) = self.pattern.take_if(|_| is_selected) else {
            return is_selected;
        };
        // The client determines the cost of a match, which can be tens of milliseconds.
        let _permit = service.shard.validation_permits.acquire().await;
        let id = description.id.clone();
        let matched = service
            .meter
            .offload(move || (pattern.matches(&id), pattern));
        let (is_match, pattern) = matched.await;
        self.pattern = Some(pattern);
        is_match
    }
}

/// Transactions and their coordinators.
#[derive(Clone, Copy)]
pub struct Transactions<'a> {
    service: &'a Service,
}

impl Service {
    /// Transactions and their coordinators.
    pub fn transactions(&self) -> Transactions<'_> {
        Transactions { service: self }
    }
}

impl Transactions<'_> {
    /// The partition of the transactions topic that stores an id of the principal's tenant, if the topic exists.
    pub fn coordinator(self, id: &str) -> Option<PartitionId> {
        let tenant = self.service.principal().tenant_id;
        self.service
            .shard
            .image(|image| transaction::coordinator_of(image, tenant, id))
    }

    /// Authorizes `access` to a transactional id and returns its coordinator. The first use creates the transactions topic.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`] for an empty or oversize id.
    pub async fn require_coordinator(
        self,
        access: TransactionAccess,
        id: &str,
    ) -> Result<PartitionId, Rejection> {
        self.service.require_transaction(access, id)?;
        if !transaction::is_valid_id(id) {
            return Err(Rejection::InvalidRequest);
        }
        if let Some(coordinator) = self.coordinator(id) {
            return Ok(coordinator);
        }
        let created = self.service.propose(|image, defaults| {
            controller::ensure_transactions_topic(image, defaults, &mut random_id)
        });
        // The creation also fails if another request has just created the topic.
        let _ = Box::pin(created).await;
        self.coordinator(id)
            .ok_or(Rejection::CoordinatorUnavailable)
    }

    /// Issues the next epoch of a transactional id, which fences its earlier producers and aborts their transaction.
    /// `current` is the identity of a producer that recovers from an error. See [`InitProducer::is_exclusive`].
    pub async fn init(
        self,
        id: &str,
        timeout_ms: u32,
        current: Option<Producer>,
        is_exclusive: bool,
    ) -> Result<Producer, Rejection> {
        let coordinator = self
            .require_coordinator(TransactionAccess::Write, id)
            .await?;
        // A quota must be paid first, because a repeated request would get the new id for free.
        let meter = &self.service.meter;
        let pays_first =
            meter.is_limited(Rate::ProducerIds) && !self.keeps_producer_id(coordinator, id).await;
        if pays_first {
            meter.charge_producer_id().await?;
        }
        let unused_id = self.unused_producer_id().await?;
        let init = InitProducer {
            timeout_ms,
            current,
            unused_id,
            is_exclusive,
        };
        let producer = self.call(coordinator, id, init).await?;
        if producer.id == unused_id && !pays_first {
            meter.charge_producer_id().await?;
        }
        Ok(producer)
    }

    /// Whether a transactional id is known to have a producer id with epochs left.
    async fn keeps_producer_id(self, coordinator: PartitionId, id: &str) -> bool {
        let described = self.call(coordinator, id, DescribeTransaction).await;
        described.is_ok_and(|described| !transaction::needs_unused_id(described.producer))
    }

    /// The participant that stores the offsets of a group.
    pub fn group_participant(self, group: &str) -> Result<Participant, Rejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        Ok(Participant {
            partition: self.service.coordinator(group)?,
            group: Some(group.to_owned()),
        })
    }

    /// Adds partitions and groups to the producer's transaction, and starts one if none is open. [`Protocol::V2`] does not need this.
    pub async fn add_participants(
        self,
        id: &str,
        producer: Producer,
        participants: Vec<Participant>,
    ) -> Result<(), Rejection> {
        let coordinator = self
            .require_coordinator(TransactionAccess::Write, id)
            .await?;
        // Each partition gets a marker, which cannot be rejected, even if the producer publishes nothing.
        let partitions = participants
            .iter()
            .filter(|participant| participant.group.is_none())
            .count();
        if partitions > 0 {
            self.service.admit_class(RequestClass::Publish)?;
            let bytes = partitions * EndMarker::BATCH_BYTES;
            self.service.meter.charge_markers(bytes).await?;
        }
        let add = AddParticipants {
            producer,
            participants,
        };
        self.call(coordinator, id, add).await.map(drop)
    }

    /// Commits or aborts the producer's transaction, and returns the producer's identity for its next one.
    pub async fn end(
        self,
        id: &str,
        producer: Producer,
        outcome: Outcome,
        protocol: Protocol,
    ) -> Result<Producer, Rejection> {
        let coordinator = self
            .require_coordinator(TransactionAccess::Write, id)
            .await?;
        let unused_id = if protocol == Protocol::V2 && transaction::needs_unused_id(producer) {
            self.service.meter.charge_producer_id().await?;
            Some(self.unused_producer_id().await?)
        } else {
            None
        };
        let end = EndTransaction {
            producer,
            outcome,
            protocol,
            unused_id,
        };
        self.call(coordinator, id, end).await
    }

    /// Commits offsets that take effect when the producer's transaction commits.
    pub async fn commit_offsets(
        self,
        transaction: TransactionRef,
        producer: Producer,
        group: &str,
        commit: Commit,
    ) -> Result<PartitionResults, Rejection> {
        self.require_coordinator(TransactionAccess::Write, &transaction.id)
            .await?;
        let commit = TransactionalCommit {
            transaction,
            producer,
            commit,
            serial: None,
        };
        self.service.groups().call(group, commit).await
    }

    /// Describes a transactional id, with the participants that the principal may see.
    pub async fn describe(self, id: &str) -> Result<TransactionDescription, Rejection> {
        let coordinator = self
            .require_coordinator(TransactionAccess::Describe, id)
            .await?;
        let mut description = self.call(coordinator, id, DescribeTransaction).await?;
        let is_visible = |participant: &Participant| match &participant.group {
            Some(group) => self
                .service
                .permits(Action::Group(GroupAccess::Describe, group)),
            None => self
                .service
                .permits_topic(TopicAccess::Describe, participant.partition.topic),
        };
        retain_yielding(&mut description.participants, is_visible).await;
        Ok(description)
    }

    /// Lists the transactional ids that the principal may see, without their participants, from the coordinators that the
    /// routing policy reaches. `reserve` is called with the size of each entry in bytes before it is kept.
    ///
    /// # Errors
    /// If a coordinator is unavailable, or more than [`LISTING_MAX`] ids match.
    pub async fn list(
        self,
        filter: TransactionFilter,
        reserve: impl AsyncFn(usize),
    ) -> Result<Vec<TransactionDescription>, DetailedRejection> {
        let mut listed = Vec::new();
        let visit = async |description: TransactionDescription| {
            reserve(size_of_val(&description) + description.id.len()).await;
            listed.push(description);
            if listed.len() > LISTING_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        self.visit(filter, None, visit).await?;
        if listed.len() > LISTING_MAX {
            let detail = format!("more than {LISTING_MAX} transactional ids match; use a filter");
            return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        }
        Ok(listed)
    }

    /// Like [`Self::list`], but passes the ids that follow `start` to `visit`. Each coordinator's ids
    /// arrive in order, and `Break` skips its others.
    ///
    /// # Errors
    /// If a coordinator is unavailable.
    pub async fn visit(
        self,
        mut filter: TransactionFilter,
        start: Option<&str>,
        mut visit: impl AsyncFnMut(TransactionDescription) -> ControlFlow<()>,
    ) -> Result<(), DetailedRejection> {
        let now_ms = self.service.shard.now().wall.0;
        let visit_selected = async |description: TransactionDescription| {
            if self.may_describe(&description.id)
                && filter.matches(self.service, &description, now_ms).await
            {
                visit(description).await
            } else {
                ControlFlow::Continue(())
            }
        };
        self.visit_all(start, visit_selected).await
    }

    fn may_describe(self, id: &str) -> bool {
        self.service
            .permits(Action::Transaction(TransactionAccess::Describe, id))
    }

    /// The owners of the open transactions that `producers` have in a partition. A transaction without one is hanging, or has ended.
    ///
    /// # Errors
    /// If a coordinator is unavailable.
    pub async fn owners(
        self,
        partition: PartitionId,
        producers: &BTreeSet<ProducerId>,
    ) -> Result<BTreeMap<ProducerId, TransactionOwner>, DetailedRejection> {
        let mut candidates = BTreeMap::new();
        let collect = async |listed: TransactionDescription| {
            let is_open = matches!(
                listed.state,
                TransactionState::Ongoing | TransactionState::Prepare(_)
            );
            if is_open && producers.contains(&listed.producer.id) {
                candidates.insert(listed.producer.id, listed.id);
            }
            ControlFlow::Continue(())
        };
        self.visit_all(None, collect).await?;
        let mut owners = BTreeMap::new();
        for (producer, id) in candidates {
            if !self.may_describe(&id) {
                owners.insert(producer, TransactionOwner::Hidden);
                continue;
            }
            let participants = self.describe(&id).await?.participants;
            if participants
                .iter()
                .any(|participant| participant.partition == partition)
            {
                owners.insert(producer, TransactionOwner::Id(id));
            }
        }
        Ok(owners)
    }

    /// Like [`Self::visit`], but also for the tenant's ids that the principal may not see.
    async fn visit_all(
        self,
        start: Option<&str>,
        mut visit: impl AsyncFnMut(TransactionDescription) -> ControlFlow<()>,
    ) -> Result<(), DetailedRejection> {
        let coordinators = self
            .service
            .reachable_coordinators(Image::transactions_topic);
        'coordinators: for coordinator in coordinators {
            let mut after = start.map(str::to_owned);
            loop {
                let page = self
                    .call(coordinator, "", ListTransactions { after })
                    .await?;
                after = page
                    .get(LISTED_MAX - 1)
                    .map(|description| description.id.clone());
                for description in page {
                    consume_budget().await;
                    if visit(description).await.is_break() {
                        continue 'coordinators;
                    }
                }
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Aborts the producer's open transaction in one partition, without its coordinator (KIP-664). It is the remedy for a
    /// hanging transaction. If the coordinator later commits that transaction, the other partitions keep their records.
    pub async fn abort(self, partition: PartitionId, producer: Producer) -> Result<(), Rejection> {
        let marker = Marker {
            producer,
            serial: None,
            outcome: Outcome::Abort,
        };
        self.service.authorize_marker(partition, &marker)?;
        let topic = self.service.audit_name(partition.topic);
        let index = partition.partition;
        let entry = self.service.begin_audit(
            "abort_transaction",
            format_args!(
                "partition {topic}-{index}, producer {} in epoch {}",
                producer.id, producer.epoch
            ),
        );
        // A retry after an unknown outcome could abort the producer's next transaction.
        let service = match self.service.routing {
            Routing::Cluster => self.service.with_routing(Routing::ClusterWithoutRetries),
            _ => self.service.clone(),
        };
        let result = service
            .partitions()
            .call(WriteMarker(partition, marker))
            .await;
        entry.finish(result.err());
        result
    }

    async fn unused_producer_id(self) -> Result<ProducerId, Rejection> {
        let message =
            |reply| ToSupport::InitProducer(self.service.principal().tenant_id, None, reply);
        let producer = self.service.shard.call_support(message).await;
        producer
            .map(|producer| producer.id)
            .map_err(|error| error.rejection)
    }

    /// Performs an operation on a coordinator, and reports partition errors as coordinator errors.
    async fn call<O: Operation<Action = TransactionAction>>(
        self,
        coordinator: PartitionId,
        id: &str,
        operation: O,
    ) -> Result<O::Response, Rejection> {
        let sent = self.service.partitions().call(ToCoordinator {
            coordinator,
            tenant: self.service.principal().tenant_id,
            id: id.to_owned(),
            operation,
        });
        sent.await.map_err(|rejection| match rejection {
            Rejection::NotLeader | Rejection::UnknownTopicOrPartition => Rejection::NotCoordinator,
            other => self.service.meter.count(other),
        })
    }
}
