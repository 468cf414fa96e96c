//! Read-only accessors of the producer table.

use super::ProducerTable;
use crate::ids::{Producer, ProducerId};
use crate::request::ActiveProducer;

impl ProducerTable {
    /// All tracked producers, ordered by id.
    pub fn active(&self) -> impl Iterator<Item = ActiveProducer> {
        self.producers.iter().map(|(&id, state)| ActiveProducer {
            producer: Producer {
                id,
                epoch: state.epoch,
            },
            last_sequence: state.batches.back().map(|batch| batch.last_sequence),
            appended_ms: state.appended_ms,
        })
    }

    /// Whether the table contains `producer`.
    pub fn contains(&self, producer: ProducerId) -> bool {
        self.producers.contains_key(&producer)
    }

    /// The number of tracked producers.
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Whether the table has no producers.
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }
}
