//! Admin operations on transactions (KIP-664).

use std::collections::BTreeMap;

use corelog_wire::{
    DescribeProducersRequest, DescribeProducersRequestTopic, DescribeTransactionsRequest,
    ErrorCode, InitProducerIdRequest, ListTransactionsRequest, Request, WritableTxnMarker,
    WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};

use super::groups::CoordinatorKey;
use super::{Client, ClientError, Runtime};

/// A transactional id in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionListing {
    /// The transactional id.
    pub id: String,
    /// `Empty`, `Ongoing`, `PrepareCommit`, `PrepareAbort`, `CompleteCommit` or `CompleteAbort`.
    pub state: String,
    /// The current producer id.
    pub producer_id: i64,
}

/// A transactional id and its last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    /// The transactional id.
    pub id: String,
    /// See [`TransactionListing::state`].
    pub state: String,
    /// The current producer id.
    pub producer_id: i64,
    /// The current producer epoch.
    pub producer_epoch: i16,
    /// The transaction timeout, in milliseconds.
    pub timeout_ms: i32,
    /// The start of the transaction, in milliseconds since the Unix epoch.
    pub started_ms: Option<i64>,
    /// The topics and partitions that have no marker yet.
    pub partitions: Vec<(String, i32)>,
}

/// A transaction that has records in a partition and no marker yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The offset of its first record. `ReadCommitted` consumers stop there.
    pub first_offset: i64,
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// The epoch of the coordinator that wrote the producer's last marker.
    pub coordinator_epoch: i32,
    /// The transactional id whose coordinator will end the transaction. `None` if the transaction is
    /// hanging, or if the principal may not describe its id. The HTTP API tells these cases apart.
    pub id: Option<String>,
}

impl<R: Runtime> Client<R> {
    /// Lists the transactional ids on all brokers, sorted by id.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], for example while a coordinator is unavailable, or a connection error.
    pub async fn transactions(&mut self) -> Result<Vec<TransactionListing>, ClientError> {
        let mut retry = self.new_retry_state();
        loop {
            match self.list_transactions_once().await {
                Err(error) if self.back_off_if_retriable(&mut retry, &error).await => {}
                listed => return listed,
            }
        }
    }

    async fn list_transactions_once(&mut self) -> Result<Vec<TransactionListing>, ClientError> {
        self.refresh_metadata(Some(&[])).await?;
        let brokers: Vec<i32> = self.metadata().brokers().keys().copied().collect();
        // The listings of the brokers omit a coordinator without a leader. The filter matches nothing.
        let probe = ListTransactionsRequest {
            is_cluster_wide: true,
            producer_id_filters: vec![-1],
            ..ListTransactionsRequest::default()
        };
        ClientError::check(
            || "listing transactions".to_owned(),
            self.call(&probe).await?.error_code,
        )?;
        let request = ListTransactionsRequest::default();
        let mut listed = Vec::new();
        for broker in brokers {
            let response = self.call_broker(broker, &request).await?;
            ClientError::check(|| "listing transactions".to_owned(), response.error_code)?;
            let states = response.transaction_states.iter();
            listed.extend(states.map(|transaction| TransactionListing {
                id: transaction.transactional_id.to_string(),
                state: transaction.transaction_state.to_string(),
                producer_id: transaction.producer_id,
            }));
        }
        listed.sort_by(|left, right| left.id.cmp(&right.id));
        Ok(listed)
    }

    /// Describes a transactional id.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], for example if the id is unknown, or a connection error.
    pub async fn describe_transaction(
        &mut self,
        id: &str,
    ) -> Result<TransactionDescription, ClientError> {
        let request = DescribeTransactionsRequest {
            transactional_ids: vec![id.into()],
        };
        self.call_coordinator(CoordinatorKey::Transaction(id), &request, |mut response| {
            let described = response.transaction_states.pop();
            ClientError::check_outcome(
                || format!("describing transactional id {id}"),
                described
                    .as_ref()
                    .map(|transaction| (transaction.error_code, &None)),
            )?;
            let described = described.unwrap_or_default();
            let partitions = described.topics.iter().flat_map(|topic| {
                (topic.partitions.iter()).map(|partition| (topic.topic.to_string(), *partition))
            });
            Ok(TransactionDescription {
                id: id.to_owned(),
                state: described.transaction_state.to_string(),
                producer_id: described.producer_id,
                producer_epoch: described.producer_epoch,
                timeout_ms: described.transaction_timeout_ms,
                started_ms: Some(described.transaction_start_time_ms)
                    .filter(|started_ms| *started_ms >= 0),
                partitions: partitions.collect(),
            })
        })
        .await
    }

    /// Fences the producer of a transactional id and aborts its transaction, unless the commit has begun.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], for example if the id is unknown, or a connection error.
    pub async fn abort_transaction(&mut self, id: &str) -> Result<(), ClientError> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: self.describe_transaction(id).await?.timeout_ms,
            ..InitProducerIdRequest::default()
        };
        self.call_coordinator(CoordinatorKey::Transaction(id), &request, |response| {
            ClientError::check(
                || format!("fencing transactional id {id}"),
                response.error_code,
            )
        })
        .await
    }

    /// Returns the open transactions in the partitions of a topic.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if a broker returns an error code, or a connection error.
    pub async fn open_transactions(
        &mut self,
        topic: &str,
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        let mut open = self.describe_producers(topic).await?;
        if open.is_empty() {
            return Ok(open);
        }
        let mut owners = Vec::new();
        for listed in self.transactions().await? {
            if open
                .iter()
                .any(|transaction| transaction.producer_id == listed.producer_id)
            {
                owners.push(self.describe_transaction(&listed.id).await?);
            }
        }
        // A transaction that has ended meanwhile must not be reported as hanging.
        let remaining = self.describe_producers(topic).await?;
        open.retain(|transaction| remaining.contains(transaction));
        for transaction in &mut open {
            let partition = (topic.to_owned(), transaction.partition);
            let owner = owners.iter().find(|owner| {
                owner.producer_id == transaction.producer_id
                    && owner.partitions.contains(&partition)
            });
            transaction.id = owner.map(|owner| owner.id.clone());
        }
        Ok(open)
    }

    async fn describe_producers(
        &mut self,
        topic: &str,
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        let partitions = Vec::from_iter(self.topic(topic).await?.partitions.keys().copied());
        let mut by_leader = BTreeMap::<_, Vec<i32>>::new();
        for partition in partitions {
            let leader = self.metadata().leader(topic, partition);
            by_leader.entry(leader).or_default().push(partition);
        }
        let mut open = Vec::new();
        for (leader, partition_indexes) in by_leader {
            let topics = vec![DescribeProducersRequestTopic {
                name: topic.into(),
                partition_indexes,
            }];
            let request = DescribeProducersRequest { topics };
            let response = self.call_leader(topic, leader, &request).await?;
            for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
                let partition = result.partition_index;
                ClientError::check_outcome(
                    || format!("describing the producers of {topic}/{partition}"),
                    Some((result.error_code, &result.error_message)),
                )?;
                let producers = result.active_producers.iter();
                let producers = producers.filter(|producer| producer.current_txn_start_offset >= 0);
                open.extend(producers.map(|producer| OpenTransaction {
                    topic: topic.to_owned(),
                    partition,
                    first_offset: producer.current_txn_start_offset,
                    producer_id: producer.producer_id,
                    producer_epoch: producer.producer_epoch.try_into().unwrap_or(-1),
                    coordinator_epoch: producer.coordinator_epoch,
                    id: None,
                }));
            }
        }
        open.sort_by_key(|transaction| (transaction.partition, transaction.first_offset));
        Ok(open)
    }

    /// Aborts a hanging transaction in one partition, without its coordinator. For any other transaction,
    /// use [`Client::abort_transaction`], because its other partitions could still commit.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn abort_hanging_transaction(
        &mut self,
        transaction: &OpenTransaction,
    ) -> Result<(), ClientError> {
        let topic = transaction.topic.as_str();
        let partition = transaction.partition;
        let markers = vec![WritableTxnMarker {
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            coordinator_epoch: transaction.coordinator_epoch,
            topics: vec![WritableTxnMarkerTopic {
                name: topic.into(),
                partition_indexes: vec![partition],
            }],
            ..WritableTxnMarker::default()
        }];
        self.topic(topic).await?;
        let leader = self.metadata().leader(topic, partition);
        let request = WriteTxnMarkersRequest { markers };
        let response = self.call_leader(topic, leader, &request).await?;
        let topics = response.markers.iter().flat_map(|marker| &marker.topics);
        let result = topics.flat_map(|topic| &topic.partitions).next();
        ClientError::check(
            || format!("aborting a transaction in {topic}/{partition}"),
            result.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |result| result.error_code),
        )
    }

    async fn call_leader<Q: Request>(
        &mut self,
        topic: &str,
        leader: Option<i32>,
        request: &Q,
    ) -> Result<Q::Response, ClientError> {
        let leader = leader.ok_or_else(|| ClientError::NoLeader {
            topic: topic.to_owned(),
        })?;
        self.call_broker(leader, request).await
    }
}
