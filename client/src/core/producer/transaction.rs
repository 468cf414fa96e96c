//! The producer's part in a transaction (KIP-890).
//!
//! The coordinator issues an epoch for each transaction, and the first batch for a partition adds that
//! partition. The producer therefore only has to restart its sequences and remember failures.

use super::partition_queue::{PartitionQueue, ProducerIdentity};
use super::{ProducerCore, ProducerIdState, PublishFailure};

impl ProducerCore {
    /// Makes a new producer transactional. It sends nothing before [`Self::begin_transaction`].
    pub(crate) fn set_transactional_id(&mut self, id: &str) {
        self.transactional_id = Some(id.into());
        self.identity = ProducerIdState::Requested;
    }

    /// Starts a transaction with a producer id and an epoch that no batch has used.
    pub(crate) fn begin_transaction(&mut self, (id, epoch): (i64, i16)) {
        assert!(
            self.is_drained(),
            "the previous transaction has pending records"
        );
        if self.identity != ProducerIdState::Closed {
            self.identity = ProducerIdState::Assigned(ProducerIdentity { id, epoch });
        }
        self.transaction_failure = None;
        let queues = self.topics.iter_mut().flat_map(|topic| &mut topic.queues);
        queues.for_each(PartitionQueue::forget_producer);
    }

    /// The first failure of a record in the current transaction, which then must not commit.
    pub(crate) fn transaction_failure(&self) -> Option<&PublishFailure> {
        self.transaction_failure.as_ref()
    }
}
