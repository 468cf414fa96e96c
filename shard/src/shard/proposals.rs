//! Forwards the engine's metadata records to the control plane.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use corelog_engine::controller::TopicDefaults;
use corelog_engine::metadata::{Image, MetadataRecord};
use corelog_engine::rejection::DetailedRejection;
use corelog_runtime::channel::reply;
use corelog_runtime::spawn_local;

use super::Shard;
use crate::mesh::{PlanResult, Proposal, ToSupport};

/// Maximum queued records. Later ones are dropped, and the engine proposes them again.
const QUEUED_MAX: usize = 4_096;

/// Maximum records in flight, which leaves room in the control plane's queue for elections and clients.
const IN_FLIGHT_MAX: usize = 128;

/// The unfinished proposals of one core.
#[derive(Default)]
pub(super) struct ProposalQueue {
    /// The records about the remote tier that it has yet to send.
    records: RefCell<VecDeque<MetadataRecord>>,
    is_sending: Cell<bool>,
}

impl Shard {
    pub(super) fn propose(self: &Rc<Self>, record: MetadataRecord) {
        let MetadataRecord::LogInitialized {
            partition,
            log_id,
            creator,
            proposer,
        } = record
        else {
            return self.queue_proposal(record);
        };
        let message = ToSupport::InitializeLog {
            partition,
            log_id,
            creator,
            proposer,
        };
        // The replica repeats the proposal until it is applied.
        let _ = self.context.support.try_send(message);
    }

    fn queue_proposal(self: &Rc<Self>, record: MetadataRecord) {
        let mut records = self.proposals.records.borrow_mut();
        if records.len() < QUEUED_MAX {
            records.push_back(record);
        }
        if !self.proposals.is_sending.replace(true) {
            spawn_local(Rc::clone(self).send_proposals()).detach();
        }
    }

    async fn send_proposals(self: Rc<Self>) {
        loop {
            let batch: Vec<MetadataRecord> = {
                let mut records = self.proposals.records.borrow_mut();
                let count = records.len().min(IN_FLIGHT_MAX);
                records.drain(..count).collect()
            };
            if batch.is_empty() {
                return self.proposals.is_sending.set(false);
            }
            let (done, receiver) = reply();
            if self
                .context
                .support
                .send(ToSupport::ProposeEach(batch, done))
                .await
                .is_ok()
            {
                let _ = receiver.await;
            }
        }
    }

    /// Commits the records that `plan` derives from the latest image, and waits until all cores have applied them.
    pub async fn commit_metadata(
        &self,
        plan: impl Fn(&Image, &TopicDefaults) -> PlanResult + Send + Sync + 'static,
    ) -> Result<(), DetailedRejection> {
        self.call_support(|reply| ToSupport::Propose(Proposal(Arc::new(plan)), reply))
            .await
    }
}
