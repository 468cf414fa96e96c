//! Client-side producer state. Like Kafka's clients, an idempotent producer retries each batch
//! until it is acknowledged, with at most five in flight.

use std::collections::VecDeque;

use corelog_engine::ids::{self, PartitionId};
use corelog_engine::request::RequestId;

use super::batches::{ProducerSequence, sequence_after};
use super::ledger::BatchIndex;

/// Maximum number of unacknowledged batches per producer.
pub(crate) const WINDOW: usize = 5;

/// The delivery state of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchState {
    Unsent,
    /// Waiting to be retried.
    Queued,
    InFlight(RequestId),
    Acknowledged,
}

/// A producer of one partition.
#[derive(Debug)]
pub(crate) struct Producer {
    pub topic: &'static str,
    pub partition_index: u32,
    is_idempotent: bool,
    /// The id and epoch, once a broker has issued them.
    identity: Option<ids::Producer>,
    sequence: i32,
    /// The sequence that would have come next in the previous epoch.
    fenced_sequence: i32,
    /// The target partition. Changes when the topic is recreated.
    target: Option<PartitionId>,
    window: VecDeque<(BatchIndex, BatchState)>,
    /// Whether a batch was acknowledged for the current target and epoch.
    has_acknowledgement: bool,
    /// Whether several batches may be in flight before that, as in the Java client.
    pub pipelines_first_batches: bool,
}

impl Producer {
    pub fn new(
        topic: &'static str,
        partition_index: u32,
        is_idempotent: bool,
        sequence: i32,
    ) -> Self {
        Self {
            topic,
            partition_index,
            is_idempotent,
            identity: None,
            sequence,
            fenced_sequence: 0,
            target: None,
            window: VecDeque::new(),
            has_acknowledgement: false,
            pipelines_first_batches: false,
        }
    }

    /// Sets the target partition. A change discards all outstanding batches.
    pub fn set_target(&mut self, target: Option<PartitionId>) {
        if target != self.target {
            self.target = target;
            self.window.clear();
            self.has_acknowledgement = false;
        }
    }

    pub fn target(&self) -> Option<PartitionId> {
        self.target
    }

    pub fn is_non_idempotent(&self) -> bool {
        !self.is_idempotent
    }

    /// Whether the broker has fenced the previous producer epoch.
    pub fn has_fenced_epoch(&self) -> bool {
        self.identity.is_some_and(|identity| identity.epoch.0 > 0) && self.has_acknowledgement
    }

    /// Whether the current epoch has been used and all its batches are acknowledged.
    pub fn can_bump_epoch(&self) -> bool {
        self.window.is_empty() && self.has_acknowledgement
    }

    pub fn identity(&self) -> Option<ids::Producer> {
        self.identity
    }

    /// Continues with the result of InitProducerId.
    pub fn set_identity(&mut self, identity: ids::Producer) {
        if self.identity.replace(identity).is_some() {
            self.fenced_sequence = std::mem::take(&mut self.sequence);
            self.has_acknowledgement = false;
        }
    }

    /// Returns the idempotence fields for the next batch.
    pub fn producer_sequence(&self) -> Option<ProducerSequence> {
        self.identity.map(|identity| ProducerSequence {
            id: identity.id.0 as i64,
            epoch: identity.epoch.0 as i16,
            sequence: self.sequence,
        })
    }

    /// Returns the idempotence fields of a zombie producer from the previous epoch.
    pub fn fenced_sequence(&self) -> Option<ProducerSequence> {
        self.identity.map(|identity| ProducerSequence {
            id: identity.id.0 as i64,
            epoch: identity.epoch.0 as i16 - 1,
            sequence: self.fenced_sequence,
        })
    }

    /// Queues a batch and advances the sequence number.
    pub fn enqueue(&mut self, batch: BatchIndex, records: usize) {
        self.sequence = sequence_after(self.sequence, records);
        self.window.push_back((batch, BatchState::Unsent));
    }

    /// Returns the number of batches in the send window.
    pub fn window_len(&self) -> usize {
        self.window.len()
    }

    pub fn mark_sent(&mut self, batch: BatchIndex, id: RequestId) {
        if let Some((_, state)) = self.window.iter_mut().find(|(index, _)| *index == batch) {
            *state = BatchState::InFlight(id);
        }
    }

    /// Whether all batches are acknowledged.
    pub fn is_done(&self) -> bool {
        self.window.is_empty()
    }

    /// Marks the request's batch as acknowledged.
    pub fn acknowledge(&mut self, id: RequestId) {
        self.has_acknowledgement |= self.set_state(id, BatchState::Acknowledged).is_some();
    }

    /// Requeues the request's batch. Returns its index relative to the first unacknowledged batch.
    pub fn retry(&mut self, id: RequestId) -> Option<usize> {
        self.set_state(id, BatchState::Queued)
    }

    fn set_state(&mut self, id: RequestId, state: BatchState) -> Option<usize> {
        let index = self
            .window
            .iter()
            .position(|(_, current)| *current == BatchState::InFlight(id))?;
        self.window[index].1 = state;
        let first_unacknowledged = self
            .window
            .iter()
            .position(|(_, state)| *state != BatchState::Acknowledged)
            .unwrap_or(self.window.len());
        while self.window.front().map(|(_, state)| *state) == Some(BatchState::Acknowledged) {
            self.window.pop_front();
        }
        Some(index.saturating_sub(first_unacknowledged))
    }

    /// Switches to a new producer ID, abandoning batches whose outcome is unknown.
    pub fn reset(&mut self) {
        self.identity = None;
        self.sequence = 0;
        self.window.clear();
        self.has_acknowledgement = false;
    }

    /// Returns the oldest waiting batch. Until the first acknowledgement, only the first batch of
    /// the window is retried.
    pub fn next_batch(&self) -> Option<BatchIndex> {
        let mut states = self.window.iter().map(|(_, state)| state);
        let position =
            states.position(|state| matches!(state, BatchState::Unsent | BatchState::Queued))?;
        let (batch, state) = self.window[position];
        let is_pipelined = self.pipelines_first_batches && state == BatchState::Unsent;
        (position == 0 || self.has_acknowledgement || is_pipelined).then_some(batch)
    }
}
