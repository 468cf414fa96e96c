//! One task that turns waiting wishes into log entries: it runs their decisions one after another,
//! each on an image that has all records before it, and stores what came together as one entry,
//! with one sync.
//!
//! A refusal waits for the entry too: it may rest on a record that is not stored yet.

use std::time::Duration;

use corelog_engine::metadata::{Image, MetadataRecord, Refusal};
use openraft::Raft;
use openraft::error::{ClientWriteError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::error::ControlError;
use crate::exchange::{Question, Reply};
use crate::hello::Lane;
use crate::network::Network;
use crate::state_machine::{AppliedIndex, Shared};
use crate::types::{Group, Proposal};

/// Largest body of one log entry, in bytes; a single decision may fill it alone.
pub(crate) const ENTRY_BYTES_MAX: usize = 16 << 20;

/// An entry takes no further decision above this size, in bytes.
const ENTRY_BYTES_ENOUGH: usize = 1 << 20;

/// Whoever leads the group is waited for this long.
pub(crate) const LEADER_PATIENCE: Duration = Duration::from_secs(10);

/// So many brokers are asked, one after another, who leads the group.
const LEADERS_ASKED_MAX: usize = 3;

/// Most decisions in one entry.
const DECISIONS_PER_ENTRY_MAX: usize = 4_096;

/// A decision, run where its place among the others is settled.
pub(crate) type Decision = Box<dyn FnOnce(&Image) -> Result<Vec<MetadataRecord>, Refusal> + Send>;

/// A decision and the one who waits for it.
pub(crate) struct Wish {
    pub(crate) decision: Decision,
    pub(crate) answer: oneshot::Sender<Result<AppliedIndex, ControlError>>,
}

/// The task's state.
pub(crate) struct Proposer {
    raft: Raft<Group>,
    network: Network,
    shared: Shared,
    wishes: mpsc::Receiver<Wish>,
    /// The applied image, plus what the entry in the making will change.
    ahead: Image,
    /// How far the log was applied in it.
    ahead_at: AppliedIndex,
}

/// An entry that is applied here: which, and the records that were refused.
type Written = (AppliedIndex, Vec<(u32, String)>);

/// An entry in the making.
#[derive(Default)]
struct Batch {
    records: Vec<u8>,
    record_count: u32,
    waiting: Vec<Waiting>,
}

struct Waiting {
    answer: oneshot::Sender<Result<AppliedIndex, ControlError>>,
    /// What is known already; `Ok` if it depends on the entry.
    verdict: Result<(), ControlError>,
    /// Its records by their numbers within the entry.
    records: std::ops::Range<u32>,
}

impl Proposer {
    pub(crate) fn new(
        raft: Raft<Group>,
        network: Network,
        shared: Shared,
        wishes: mpsc::Receiver<Wish>,
    ) -> Self {
        let (ahead, ahead_at) = shared.copy();
        Self {
            raft,
            network,
            shared,
            wishes,
            ahead,
            ahead_at,
        }
    }

    /// Until nobody can wish any more.
    pub(crate) async fn run(mut self) {
        while let Some(first) = self.wishes.recv().await {
            // Other brokers write, too.
            if *self.shared.applied().borrow() != self.ahead_at {
                (self.ahead, self.ahead_at) = self.shared.copy();
            }
            let mut batch = Batch::default();
            batch.take(first, &mut self.ahead);
            while batch.has_room() {
                match self.wishes.try_recv() {
                    Ok(wish) => batch.take(wish, &mut self.ahead),
                    Err(_) => break,
                }
            }
            self.store(batch).await;
        }
    }

    async fn store(&mut self, batch: Batch) {
        if batch.record_count == 0 {
            let index = *self.shared.applied().borrow();
            batch.answer(index, &[]);
            return;
        }
        let records = batch.records;
        let waiting = Batch {
            records: Vec::new(),
            ..batch
        };
        match self.write(records).await {
            Ok((index, refused)) => {
                // Unless something came in between, or was refused, the image ahead is the applied one now.
                if refused.is_empty() && index.0 == self.ahead_at.0 + 1 {
                    self.ahead_at = index;
                } else {
                    (self.ahead, self.ahead_at) = self.shared.copy();
                }
                waiting.answer(index, &refused);
            }
            Err(error) => {
                tracing::warn!(%error, "metadata records were not stored");
                (self.ahead, self.ahead_at) = self.shared.copy();
                waiting.fail(&error);
            }
        }
    }

    /// Stores one entry, through whoever leads the group, and waits until it is applied here.
    async fn write(&self, records: Vec<u8>) -> Result<Written, ControlError> {
        let proposal = Proposal {
            records: records.clone(),
        };
        // Without a majority whoever leads waits for one, perhaps for ever.
        let written = timeout(LEADER_PATIENCE, self.raft.client_write(proposal)).await;
        let Ok(written) = written else {
            return Err(ControlError::Unanswered(NO_MAJORITY.into()));
        };
        let mut next = match written {
            Ok(written) => {
                return Ok((AppliedIndex(written.log_id.index), written.data.refused));
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                to.leader_node.map(|node| node.addr)
            }
            Err(error) => return Err(ControlError::Stopped(error.to_string())),
        };
        let question = Question::Propose(records);
        for _ in 0..LEADERS_ASKED_MAX {
            let line = next.and_then(|address| self.network.line(&address, Lane::Consensus));
            let Some(line) = line else { break };
            match line.ask(&question, LEADER_PATIENCE).await {
                Ok(Reply::Proposed { index, refused }) => {
                    let index = AppliedIndex(index);
                    let mut applied = self.shared.applied();
                    let reached = timeout(
                        LEADER_PATIENCE,
                        applied.wait_for(|reached| *reached >= index),
                    )
                    .await;
                    let reached = reached.map_err(|_| {
                        ControlError::Unanswered(format!(
                            "entry {} was not applied here in time",
                            index.0
                        ))
                    })?;
                    reached.map_err(|error| ControlError::Stopped(error.to_string()))?;
                    return Ok((index, refused));
                }
                Ok(Reply::ElsewhereLed(leader)) => next = leader,
                Ok(Reply::Failed(why)) => return Err(ControlError::Unanswered(why)),
                Ok(_) => return Err(ControlError::Unanswered("another answer".into())),
                Err(error) => return Err(ControlError::Unanswered(error.to_string())),
            }
        }
        Err(ControlError::Unreachable("nobody leads it now".into()))
    }
}

/// Why a leader does not answer in time.
pub(crate) const NO_MAJORITY: &str = "too few members of the control plane answer its leader";

impl Batch {
    fn has_room(&self) -> bool {
        self.records.len() < ENTRY_BYTES_ENOUGH && self.waiting.len() < DECISIONS_PER_ENTRY_MAX
    }

    /// Runs a decision and takes its records. The first that does not fit the image ends it; those
    /// before it stand.
    fn take(&mut self, wish: Wish, ahead: &mut Image) {
        let first = self.record_count;
        let verdict = match (wish.decision)(ahead) {
            Err(refusal) => Err(ControlError::Refused(refusal)),
            Ok(records) => self.take_records(&records, ahead),
        };
        self.waiting.push(Waiting {
            answer: wish.answer,
            verdict,
            records: first..self.record_count,
        });
    }

    fn take_records(
        &mut self,
        records: &[MetadataRecord],
        ahead: &mut Image,
    ) -> Result<(), ControlError> {
        let encoded: Vec<Vec<u8>> = records.iter().map(MetadataRecord::encode).collect();
        let bytes = encoded.iter().map(Vec::len).sum();
        if bytes > ENTRY_BYTES_MAX {
            return Err(ControlError::TooLarge(bytes));
        }
        for (record, encoded) in records.iter().zip(encoded) {
            ahead.apply(record).map_err(ControlError::NotApplied)?;
            self.records.extend_from_slice(&encoded);
            self.record_count += 1;
        }
        Ok(())
    }

    fn answer(self, index: AppliedIndex, refused: &[(u32, String)]) {
        for waiting in self.waiting {
            let own = refused
                .iter()
                .find(|(number, _)| waiting.records.contains(number));
            let answer = match (waiting.verdict, own) {
                (Err(error), _) => Err(error),
                (Ok(()), Some((_, why))) => Err(ControlError::Overtaken(why.clone())),
                (Ok(()), None) => Ok(index),
            };
            // Whoever asked may have gone; the record stands all the same.
            let _ = waiting.answer.send(answer);
        }
    }

    fn fail(self, error: &ControlError) {
        for waiting in self.waiting {
            let again = match error {
                ControlError::Unreachable(why) => ControlError::Unreachable(why.clone()),
                ControlError::Unanswered(why) => ControlError::Unanswered(why.clone()),
                other => ControlError::Stopped(other.to_string()),
            };
            let _ = waiting.answer.send(Err(again));
        }
    }
}
