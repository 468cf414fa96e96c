//! Transactions. The coordinator of a transactional id is the leader of its partition of the transactions topic.
//!
//! A transactional batch is published with [`super::Produce::set_transaction`].

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use corelog_engine::admission::RequestClass;
use corelog_engine::controller;
use corelog_engine::group::Pattern;
use corelog_engine::ids::{PartitionId, Producer, ProducerId};
use corelog_engine::metadata::{FeatureLevel, Topic};
use corelog_engine::operation::PartitionResults;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::Commit;
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess, TransactionAccess};
use corelog_engine::transaction::{
    self, AddParticipants, DescribeTransaction, EndTransaction, InitProducer, LISTED_MAX,
    ListTransactions, Marker, Outcome, Participant, Protocol, ToCoordinator, TransactionAction,
    TransactionDescription, TransactionOperation, TransactionRef, TransactionRequest,
    TransactionState, TransactionalCommit, WriteMarker,
};
use corelog_runtime::tenants::{consume_budget, retain_yielding};

use super::{Routing, Service};
use crate::mesh::ToSupport;
use crate::randomness::random_id;
use crate::shard::Shard;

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

impl Shard {
    /// Whether every broker supports transactions. Clients learn this before they authenticate.
    pub fn supports_transactions(&self) -> bool {
        self.image(|image| image.feature_level() >= FeatureLevel::TRANSACTIONS)
    }
}

impl Service {
    /// Checks access to a transactional id, so that a denial takes precedence over other errors in a request.
    pub fn require_transaction(
        &self,
        access: TransactionAccess,
        id: &str,
    ) -> Result<(), Rejection> {
        self.authorize(Action::Transaction(access, id))
    }

    /// The partition of the transactions topic that stores an id of the principal's tenant, if the topic exists.
    pub fn transaction_coordinator(&self, id: &str) -> Option<PartitionId> {
        let tenant = self.principal.tenant_id;
        self.shard
            .image(|image| transaction::coordinator_of(image, tenant, id))
    }

    /// Authorizes `access` to a transactional id and returns its coordinator. The first use creates the transactions topic.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`] for an empty or oversize id, or [`Rejection::UnsupportedVersion`] until all brokers are upgraded.
    pub async fn require_transaction_coordinator(
        &self,
        access: TransactionAccess,
        id: &str,
    ) -> Result<PartitionId, Rejection> {
        self.require_transaction(access, id)?;
        if !transaction::is_valid_id(id) {
            return Err(Rejection::InvalidRequest);
        }
        if let Some(coordinator) = self.transaction_coordinator(id) {
            return Ok(coordinator);
        }
        let created = self.propose(|image, defaults, _| {
            controller::ensure_transactions_topic(image, defaults, &mut random_id)
        });
        match Box::pin(created).await {
            Err(error) if error.rejection == Rejection::UnsupportedVersion => Err(error.rejection),
            // The creation also fails if another request has just created the topic.
            _ => self
                .transaction_coordinator(id)
                .ok_or(Rejection::CoordinatorUnavailable),
        }
    }

    /// Issues the next epoch of a transactional id, which fences its earlier producers and aborts their transaction.
    /// `current` is the identity of a producer that recovers from an error. See [`InitProducer::is_exclusive`].
    pub async fn init_transactions(
        &self,
        id: &str,
        timeout_ms: u32,
        current: Option<Producer>,
        is_exclusive: bool,
    ) -> Result<Producer, Rejection> {
        let coordinator = self
            .require_transaction_coordinator(TransactionAccess::Write, id)
            .await?;
        let init = InitProducer {
            timeout_ms,
            current,
            unused_id: self.unused_producer_id().await?,
            is_exclusive,
        };
        self.call_transaction(coordinator, id, init).await
    }

    /// The participant that stores the offsets of a group.
    pub fn group_participant(&self, group: &str) -> Result<Participant, Rejection> {
        self.require_group(GroupAccess::Read, group)?;
        Ok(Participant {
            partition: self.coordinator(group)?,
            group: Some(group.to_owned()),
        })
    }

    /// Adds partitions and groups to the producer's transaction, and starts one if none is open. [`Protocol::V2`] does not need this.
    pub async fn add_participants(
        &self,
        id: &str,
        producer: Producer,
        participants: Vec<Participant>,
    ) -> Result<(), Rejection> {
        let coordinator = self
            .require_transaction_coordinator(TransactionAccess::Write, id)
            .await?;
        // Each partition gets a marker, which cannot be rejected, even if the producer publishes nothing.
        let partitions = participants
            .iter()
            .filter(|participant| participant.group.is_none())
            .count();
        if partitions > 0 {
            self.admit(RequestClass::Publish)?;
            (self.meter.admit_storage()).map_err(|rejection| self.meter.count(rejection))?;
        }
        let add = AddParticipants {
            producer,
            participants,
        };
        self.call_transaction(coordinator, id, add).await
    }

    /// Commits or aborts the producer's transaction, and returns the producer's identity for its next one.
    pub async fn end_transaction(
        &self,
        id: &str,
        producer: Producer,
        outcome: Outcome,
        protocol: Protocol,
    ) -> Result<Producer, Rejection> {
        let coordinator = self
            .require_transaction_coordinator(TransactionAccess::Write, id)
            .await?;
        let unused_id = if protocol == Protocol::V2 && transaction::needs_unused_id(producer) {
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
        self.call_transaction(coordinator, id, end).await
    }

    /// Commits offsets that take effect when the producer's transaction commits.
    pub async fn commit_in_transaction(
        &self,
        transaction: TransactionRef,
        producer: Producer,
        group: &str,
        commit: Commit,
    ) -> Result<PartitionResults, Rejection> {
        self.require_transaction_coordinator(TransactionAccess::Write, &transaction.id)
            .await?;
        let commit = TransactionalCommit {
            transaction,
            producer,
            commit,
            serial: None,
        };
        self.call_group(group, commit).await
    }

    /// Describes a transactional id, with the participants that the principal may see.
    pub async fn describe_transaction(
        &self,
        id: &str,
    ) -> Result<TransactionDescription, Rejection> {
        let coordinator = self
            .require_transaction_coordinator(TransactionAccess::Describe, id)
            .await?;
        let mut description = self
            .call_transaction(coordinator, id, DescribeTransaction)
            .await?;
        let is_visible = |participant: &Participant| match &participant.group {
            Some(group) => self.permits(Action::Group(GroupAccess::Describe, group)),
            None => self.permits_topic(TopicAccess::Describe, participant.partition.topic),
        };
        retain_yielding(&mut description.participants, is_visible).await;
        Ok(description)
    }

    /// Lists the transactional ids that the principal may see, without their participants, from the coordinators that the
    /// routing policy reaches. `reserve` is called with the size of each entry in bytes before it is kept.
    ///
    /// # Errors
    /// If a coordinator is unavailable, or more than [`LISTING_MAX`] ids match.
    pub async fn list_transactions(
        &self,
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
        self.visit_transactions(filter, None, visit).await?;
        if listed.len() > LISTING_MAX {
            let detail = format!("more than {LISTING_MAX} transactional ids match; use a filter");
            return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        }
        Ok(listed)
    }

    /// Like [`Self::list_transactions`], but passes the ids that follow `start` to `visit`. Each coordinator's ids
    /// arrive in order, and `Break` skips its others.
    ///
    /// # Errors
    /// If a coordinator is unavailable.
    pub async fn visit_transactions(
        &self,
        mut filter: TransactionFilter,
        start: Option<&str>,
        mut visit: impl AsyncFnMut(TransactionDescription) -> ControlFlow<()>,
    ) -> Result<(), DetailedRejection> {
        let is_local = matches!(self.routing, Routing::Broker | Routing::VirtualNode(_));
        let broker = self.shard.settings().broker;
        let coordinators: Vec<PartitionId> = self.shard.image(|image| {
            let partitions = image.transactions_topic().into_iter().flat_map(Topic::iter);
            let reachable = partitions.filter(|(id, partition)| {
                !is_local || partition.leader == broker && self.serves(*id)
            });
            reachable.map(|(id, _)| id).collect()
        });
        let now_ms = self.shard.now().wall.0;
        'coordinators: for coordinator in coordinators {
            let mut after = start.map(str::to_owned);
            loop {
                let page = self
                    .call_transaction(coordinator, "", ListTransactions { after })
                    .await?;
                after = page
                    .get(LISTED_MAX - 1)
                    .map(|description| description.id.clone());
                for description in page {
                    consume_budget().await;
                    if self.permits(Action::Transaction(
                        TransactionAccess::Describe,
                        &description.id,
                    )) && filter.matches(self, &description, now_ms).await
                        && visit(description).await.is_break()
                    {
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

    /// Checks the right to call [`Self::abort_transaction`], so that a denial takes precedence over other errors.
    pub fn require_abort_permission(&self) -> Result<(), Rejection> {
        self.authorize(Action::AbortTransaction)
    }

    /// Aborts the producer's open transaction in one partition, without its coordinator (KIP-664). It is the remedy for a
    /// hanging transaction. If the coordinator later commits that transaction, the other partitions keep their records.
    pub async fn abort_transaction(
        &self,
        partition: PartitionId,
        producer: Producer,
    ) -> Result<(), Rejection> {
        let marker = Marker {
            producer,
            serial: None,
            outcome: Outcome::Abort,
        };
        self.authorize_marker(partition, &marker)?;
        if !self.shard.supports_transactions() {
            return Err(Rejection::UnsupportedVersion);
        }
        let (topic, index) = (self.audit_name(partition.topic), partition.partition);
        let entry = self.begin_audit(
            "abort_transaction",
            format_args!(
                "partition {topic}-{index}, producer {} in epoch {}",
                producer.id, producer.epoch
            ),
        );
        // A retry after an unknown outcome could abort the producer's next transaction.
        let service = match self.routing {
            Routing::Cluster => self.with_routing(Routing::ClusterWithoutRetries),
            _ => self.clone(),
        };
        let result = service.call(WriteMarker(partition, marker)).await;
        entry.finish(result.err());
        result
    }

    async fn unused_producer_id(&self) -> Result<ProducerId, Rejection> {
        self.meter.charge_producer_id().await?;
        let message = |reply| ToSupport::InitProducer(self.principal.tenant_id, None, reply);
        let producer = self.shard.call_support(message).await;
        producer
            .map(|producer| producer.id)
            .map_err(|error| error.rejection)
    }

    /// Performs an operation on a coordinator, and reports partition errors as coordinator errors.
    async fn call_transaction<O: TransactionOperation>(
        &self,
        coordinator: PartitionId,
        id: &str,
        operation: O,
    ) -> Result<O::Response, Rejection> {
        let sent = self.call(ToCoordinator {
            coordinator,
            tenant: self.principal.tenant_id,
            id: id.to_owned(),
            operation,
        });
        sent.await.map_err(|rejection| match rejection {
            Rejection::NotLeader | Rejection::UnknownTopicOrPartition => Rejection::NotCoordinator,
            other => self.meter.count(other),
        })
    }

    pub(super) fn authorize_transaction_request(
        &self,
        request: &TransactionRequest,
    ) -> Result<(), Rejection> {
        let require = |access| self.require_transaction(access, &request.id);
        match &request.action {
            _ if request.tenant != self.principal.tenant_id => {
                Err(Rejection::TransactionalIdAuthorizationFailed)
            }
            // Brokers send this without a principal.
            TransactionAction::Verify(..) => Err(Rejection::ClusterAuthorizationFailed(None)),
            // The response is filtered instead.
            TransactionAction::List(_) => self.authorize(Action::DescribeBrokers),
            TransactionAction::Describe => require(TransactionAccess::Describe),
            TransactionAction::Init(_) | TransactionAction::End(_) => {
                require(TransactionAccess::Write)
            }
            TransactionAction::Add(add) => {
                require(TransactionAccess::Write)?;
                add.participants
                    .iter()
                    .try_for_each(|participant| match &participant.group {
                        // A partition is one of the request's `topic_checks`.
                        None => Ok(()),
                        Some(group) if self.group_participant(group)? == *participant => Ok(()),
                        Some(_) => Err(Rejection::InvalidRequest),
                    })
            }
        }
    }

    /// Permits only an administrator's abort. Coordinators send their markers without a principal.
    pub(super) fn authorize_marker(
        &self,
        partition: PartitionId,
        marker: &Marker,
    ) -> Result<(), Rejection> {
        self.require_abort_permission()?;
        if marker.serial.is_some() || marker.outcome != Outcome::Abort {
            return Err(Rejection::ClusterAuthorizationFailed(None));
        }
        self.authorize_topic(TopicAccess::Describe, partition.topic)?;
        if self.shard.image(|image| {
            image
                .topic(partition.topic)
                .is_some_and(|topic| topic.internal)
        }) {
            Err(Rejection::InvalidTopic)
        } else {
            Ok(())
        }
    }
}
