//! Completes or retries batches after responses, disconnects and timeouts.

use corelog_wire::{ErrorCode, PartitionProduceResponse, ProduceResponse, WireString};

use super::outcome::{BatchOutcome, Outcome, PublishFailure, Repeated};
use super::partition_queue::{ClosedBatch, PartitionQueue, ProducerIdentity};
use super::reroute::WRONG_PARTITION;
use super::{PartitionKey, ProducerCore, ProducerIdState, SendId};

impl ProducerCore {
    /// Handles a Produce response. Responses to abandoned requests are ignored.
    pub fn on_response(&mut self, id: SendId, response: &ProduceResponse, now_ms: u64) {
        let Some(send) = self.in_flight_requests.remove(&id) else {
            return;
        };
        let responses: Vec<_> = response
            .responses
            .iter()
            .flat_map(|topic| {
                topic
                    .partition_responses
                    .iter()
                    .map(|partition| (&topic.name, partition))
            })
            .collect();
        for (index, key) in send.batches.into_iter().enumerate() {
            let topic = self.topics.get(key.topic);
            let matches_partition = |result: &&(&WireString, &PartitionProduceResponse)| {
                topic.is_some_and(|topic| {
                    *result.0 == topic.name && usize::try_from(result.1.index) == Ok(key.partition)
                })
            };
            // Brokers usually list partitions in request order, but the protocol does not require
            // it.
            let in_order = responses.get(index).filter(matches_partition);
            match in_order.or_else(|| responses.iter().find(matches_partition)) {
                Some((_, result)) => {
                    let leader = result.current_leader.leader_id;
                    if result.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER
                        && leader >= 0
                        && leader != send.broker
                        && let Some((queue, _)) = self.sent_batch(id, key)
                    {
                        queue.hinted_leader = Some(leader);
                        self.metadata_refresh.retry_at_ms = now_ms;
                    }
                    self.on_partition_response(id, key, result, now_ms);
                }
                None => self.on_response_lost(id, key, now_ms),
            }
        }
    }

    /// Handles a request whose connection closed before the response arrived. `written` indicates
    /// that the request may have reached the broker.
    pub fn on_send_failed(&mut self, id: SendId, written: bool, now_ms: u64) {
        self.metadata_refresh.needed = true;
        let Some(send) = self.in_flight_requests.remove(&id) else {
            return;
        };
        for key in send.batches {
            if written {
                self.on_response_lost(id, key, now_ms);
            } else {
                self.retry(id, key, now_ms);
            }
        }
    }

    /// Fails the batches of a request that was not written and must not be retried, for example because
    /// authentication failed.
    pub fn fail_request(&mut self, id: SendId, failure: &PublishFailure) {
        // The partitions may have moved to a broker that accepts the connection.
        self.metadata_refresh.needed = true;
        let send = self.in_flight_requests.remove(&id);
        for key in send.into_iter().flat_map(|send| send.batches) {
            if let Some((queue, index)) = self.sent_batch(id, key) {
                queue.needs_epoch_bump = true;
                let batch = queue.in_flight.get(index);
                let may_be_stored = batch.is_some_and(|batch| batch.may_be_stored);
                self.complete_in_flight(
                    key,
                    index,
                    failure_outcome(may_be_stored, failure.clone()),
                );
            }
        }
    }

    fn on_partition_response(
        &mut self,
        id: SendId,
        key: PartitionKey,
        response: &PartitionProduceResponse,
        now_ms: u64,
    ) {
        let code = response.error_code;
        if !code.is_none() {
            *self.error_counts.entry(code).or_default() += 1;
        }
        let options = self.settings.batch_options();
        // Only the coordinator can bump the epoch of a transaction, which aborts it.
        let can_bump_epoch = self.transactional_id.is_none();
        let durability = self.topics.get(key.topic).map(|topic| topic.durability);
        let is_moved = code == WRONG_PARTITION
            && (self.sent_batch(id, key).map(|sent| sent.1))
                .is_some_and(|batch| self.is_moved(key, batch));
        let Some((queue, index)) = self.sent_batch(id, key) else {
            return;
        };
        let mut may_be_stored = false;
        if let Some(batch) = queue.in_flight.get_mut(index) {
            batch.last_error = (!code.is_none()).then(|| (code, response.error_message.clone()));
            batch.may_be_stored |= is_ambiguous(code);
            batch.may_be_stored &= code != WRONG_PARTITION;
            may_be_stored = batch.may_be_stored;
        }
        match code {
            // A duplicate means that an earlier attempt was stored.
            ErrorCode::NONE | ErrorCode::DUPLICATE_SEQUENCE_NUMBER => {
                queue.on_acknowledged(now_ms);
                let outcome = Outcome::Stored {
                    base_offset: Some(response.base_offset).filter(|offset| *offset >= 0),
                    durability: durability.unwrap_or_default(),
                };
                self.metadata_refresh.attempts = 0;
                let position = self.outcomes.len();
                self.complete_in_flight(key, index, outcome);
                if let Some(completed) = self.outcomes.get_mut(position) {
                    let repeated = response.repeated_records.iter().map(|record| Repeated {
                        index: record.batch_index,
                        partition: record.partition,
                        offset: record.offset,
                    });
                    completed.repeated = repeated.collect();
                }
            }
            ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH if can_bump_epoch => {
                queue.retry(index, now_ms);
                let message = response.error_message.clone();
                self.fail_all(&PublishFailure::Rejected { code, message });
                self.close();
            }
            // The gap comes from a rejected earlier batch. Retry after that batch.
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER if index > 0 => {
                queue.retry(index, now_ms);
            }
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::UNKNOWN_PRODUCER_ID
                if can_bump_epoch =>
            {
                queue.retry(index, now_ms);
                queue.needs_epoch_bump = true;
            }
            WRONG_PARTITION if is_moved && can_bump_epoch => {
                queue.on_moved(index);
                self.metadata_refresh.needed = true;
            }
            code if code.is_retriable() => {
                self.metadata_refresh.needed |= needs_metadata_refresh(code);
                self.retry(id, key, now_ms);
            }
            code if can_bump_epoch
                && is_record_error(code)
                && queue.split_batch(index, options) => {}
            code => {
                // The broker still expects this sequence, so later batches need a new epoch.
                queue.needs_epoch_bump = true;
                let failure = PublishFailure::Rejected {
                    code,
                    message: response.error_message.clone(),
                };
                self.metadata_refresh.needed |= is_moved;
                self.complete_in_flight(key, index, failure_outcome(may_be_stored, failure));
            }
        }
    }

    /// Retries a batch that may have been stored.
    fn on_response_lost(&mut self, id: SendId, key: PartitionKey, now_ms: u64) {
        self.lost_responses += 1;
        if let Some((queue, index)) = self.sent_batch(id, key)
            && let Some(batch) = queue.in_flight.get_mut(index)
        {
            batch.may_be_stored = true;
        }
        self.retry(id, key, now_ms);
    }

    fn retry(&mut self, id: SendId, key: PartitionKey, now_ms: u64) {
        let Some((queue, index)) = self.sent_batch(id, key) else {
            return;
        };
        let attempts = queue.in_flight.get_mut(index).map_or(1, |batch| {
            batch.attempts = batch.attempts.saturating_add(1);
            batch.attempts
        });
        let retry_at_ms = now_ms.saturating_add(self.backoff_ms(attempts));
        if let Some((queue, index)) = self.sent_batch(id, key) {
            queue.retry(index, retry_at_ms);
        }
    }

    fn sent_batch(
        &mut self,
        id: SendId,
        key: PartitionKey,
    ) -> Option<(&mut PartitionQueue, usize)> {
        let topic = self.topics.get_mut(key.topic)?;
        let queue = topic.queues.get_mut(key.partition)?;
        let index = queue.index_of_request(id)?;
        Some((queue, index))
    }

    fn complete_in_flight(&mut self, key: PartitionKey, index: usize, outcome: Outcome) {
        let topic = self.topics.get_mut(key.topic);
        let queue = topic.and_then(|topic| topic.queues.get_mut(key.partition));
        if let Some(batch) = queue.and_then(|queue| queue.in_flight.remove(index)) {
            self.complete(key, batch, outcome);
        }
    }

    fn complete(&mut self, key: PartitionKey, batch: ClosedBatch, outcome: Outcome) {
        assert!(
            batch.buffered_bytes <= self.buffered_bytes,
            "batch size exceeds the producer's buffered bytes"
        );
        self.buffered_bytes -= batch.buffered_bytes;
        if let Outcome::Failed(failure) | Outcome::Unknown(failure) = &outcome
            && self.transactional_id.is_some()
        {
            self.transaction_failure
                .get_or_insert_with(|| failure.clone());
        }
        let topic = self.topics.get(key.topic);
        self.outcomes.push_back(BatchOutcome {
            topic: topic.map(|topic| topic.name.clone()).unwrap_or_default(),
            partition: i32::try_from(key.partition).unwrap_or(i32::MAX),
            outcome,
            entries: batch.entries,
            first_message_id: self.first_message_id,
            repeated: Vec::new(),
        });
    }

    /// Fails the batches that `take` removes from each partition of a topic.
    pub(super) fn fail_batches(
        &mut self,
        topic: usize,
        failure: &PublishFailure,
        mut take: impl FnMut(&mut PartitionQueue) -> Vec<ClosedBatch>,
    ) {
        let partitions = self.topics.get(topic).map_or(0, |topic| topic.queues.len());
        for partition in 0..partitions {
            let topic_queues = self.topics.get_mut(topic);
            let queue = topic_queues.and_then(|topic| topic.queues.get_mut(partition));
            for batch in queue.map(&mut take).unwrap_or_default() {
                let outcome = failure_outcome(batch.may_be_stored, failure.clone());
                self.complete(PartitionKey { topic, partition }, batch, outcome);
            }
        }
    }

    /// Bumps the producer epoch in each partition that has a sequence gap.
    pub(super) fn bump_epochs(&mut self, producer: ProducerIdentity) {
        let mut is_exhausted = false;
        for topic in 0..self.topics.len() {
            self.fail_batches(topic, &PublishFailure::ProducerStateLost, |queue| {
                if !queue.needs_epoch_bump {
                    return Vec::new();
                }
                let lost = queue.bump_epoch(producer);
                is_exhausted |= lost.is_none();
                lost.unwrap_or_default()
            });
        }
        if is_exhausted {
            self.identity = ProducerIdState::Needed;
        }
    }

    /// Fails the batches that are past their delivery deadline.
    pub(super) fn expire(&mut self, now_ms: u64) {
        for topic in 0..self.topics.len() {
            for partition in 0..self.topics[topic].queues.len() {
                for batch in self.topics[topic].queues[partition].take_expired(now_ms) {
                    let (last_error, message) = batch.last_error.clone().unzip();
                    let failure = PublishFailure::TimedOut {
                        topic: self.topics[topic].name.as_str().into(),
                        partition: i32::try_from(partition).ok(),
                        timeout_ms: batch.timeout_ms,
                        last_error,
                        message: message.flatten(),
                    };
                    let outcome = failure_outcome(batch.may_be_stored, failure);
                    self.complete(PartitionKey { topic, partition }, batch, outcome);
                }
            }
        }
    }
}

fn failure_outcome(may_be_stored: bool, failure: PublishFailure) -> Outcome {
    if may_be_stored {
        Outcome::Unknown(failure)
    } else {
        Outcome::Failed(failure)
    }
}

/// Whether the batch may have been stored despite this error.
fn is_ambiguous(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::REQUEST_TIMED_OUT
            | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
            | ErrorCode::NETWORK_EXCEPTION
            | ErrorCode::KAFKA_STORAGE_ERROR
            | ErrorCode::UNKNOWN_SERVER_ERROR
    )
}

/// Whether the error may be caused by a single record in the batch.
fn is_record_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::MESSAGE_TOO_LARGE
            | ErrorCode::INVALID_TIMESTAMP
            | ErrorCode::INVALID_RECORD
            | WRONG_PARTITION
    )
}

/// Whether the error suggests that the cached leader or leader epoch is stale.
fn needs_metadata_refresh(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
            | ErrorCode::KAFKA_STORAGE_ERROR
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::UNKNOWN_LEADER_EPOCH
            | ErrorCode::UNKNOWN_TOPIC_ID
    )
}
