//! Asks the coordinator of a transaction to confirm that a log is a participant ([`crate::transaction`]). The first write
//! of a transaction to a partition, and each of its offset commits, is [held](super::held) until then.
//!
//! Invariant: a write is confirmed only in the leader epoch in which its verification started, and an offset commit only
//! if the marker of its transaction has not arrived since. A partition checks the latter against its log.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::calls::Caller;
use super::context::CoreContext;
use super::held::Write;
use crate::context::Environment;
use crate::ids::{LeaderEpoch, PartitionId, TenantId, TransactionSerial};
use crate::mutations::{Rule, holds};
use crate::partition::{Partitions, Replica};
use crate::rejection::Rejection;
use crate::request::{Publish, Request, RequestResult, Response};
use crate::transaction::{
    AddParticipants, Marker, Participant, Protocol, TransactionAction, TransactionRequest,
    TransactionResponse, coordinator_of, is_valid_id,
};

/// A request to a transaction coordinator that is in flight.
#[derive(Debug)]
pub(super) struct Verification {
    epoch: LeaderEpoch,
    /// The latest transaction whose marker has reached a group of the partition during the verification.
    ended: Option<TransactionSerial>,
}

/// Whether the publish opens a transaction in its partition. If it cannot be appended, its admission reports why.
pub(super) fn is_required(publish: &Publish, partitions: &Partitions, env: &Environment) -> bool {
    publish.transaction.is_some()
        && leader_of(publish.partition, partitions, env)
            .is_some_and(|leader| leader.opens_transaction(publish).is_some())
        && holds(Rule::WriteVerified)
}

/// The retriable error for a write that could not be verified.
pub(super) fn unavailable(write: &Write) -> Rejection {
    match write {
        Write::Publish(_) => Rejection::TransactionUnverified,
        Write::Commit(_) => Rejection::CoordinatorLoading,
    }
}

impl Verification {
    /// Sends the request for a transactional write.
    pub fn start(
        write: &Write,
        tenant: TenantId,
        partitions: &Partitions,
        cx: &mut CoreContext,
    ) -> Result<Self, Rejection> {
        let transaction = write
            .transaction()
            .filter(|transaction| is_valid_id(&transaction.id));
        let (Some(transaction), Some(producer)) = (transaction, write.producer()) else {
            return Err(Rejection::InvalidRequest);
        };
        let queue = write.queue();
        let leader =
            leader_of(queue.partition, partitions, cx.env).ok_or(Rejection::NotCoordinator)?;
        let coordinator =
            coordinator_of(&cx.env.image, tenant, &transaction.id).ok_or(unavailable(write))?;
        let participant = Participant {
            partition: queue.partition,
            group: match write {
                Write::Publish(_) => None,
                Write::Commit(offsets) => Some(offsets.group.clone()),
            },
        };
        let action = match transaction.protocol {
            Protocol::V1 => TransactionAction::Verify(producer, participant),
            Protocol::V2 => TransactionAction::Add(AddParticipants {
                producer,
                participants: Vec::from([participant]),
            }),
        };
        let request = Box::new(TransactionRequest {
            tenant,
            id: transaction.id.clone(),
            action,
        });
        cx.call(
            Caller::Verification(queue),
            coordinator,
            Request::Transaction(coordinator, request),
        );
        Ok(Self {
            epoch: leader.epoch(),
            ended: None,
        })
    }

    pub fn on_marker(&mut self, marker: &Marker) {
        self.ended = self.ended.max(marker.serial);
    }

    /// Stores the confirmed transaction in the write, or returns the error for its client.
    pub fn conclude(
        &self,
        write: &mut Write,
        result: RequestResult,
        partitions: &Partitions,
    ) -> Result<(), Rejection> {
        let replica = partitions.get(write.queue().partition);
        let is_same_epoch = replica.is_some_and(|replica| replica.epoch() == self.epoch);
        let is_current = |serial| {
            let has_ended = self.ended.is_some_and(|ended| ended >= serial);
            (is_same_epoch && !has_ended) || !holds(Rule::LateWriteRejected)
        };
        match result {
            Ok(Response::Transaction(
                TransactionResponse::Add(serial) | TransactionResponse::Verify(serial),
            )) if is_current(serial) => {
                match write {
                    Write::Publish(publish) => publish.serial = Some(serial),
                    Write::Commit(offsets) => offsets.commit.serial = Some(serial),
                }
                Ok(())
            }
            Err(rejection) if !rejection.is_retriable() => Err(rejection),
            // The client would take any other retriable error to be about its own partition or group.
            _ => Err(unavailable(write)),
        }
    }
}

fn leader_of<'a>(
    partition: PartitionId,
    partitions: &'a Partitions,
    env: &Environment,
) -> Option<&'a Replica> {
    let replica = partitions.get(partition);
    replica.filter(|replica| replica.check_leader().is_ok() && !env.is_stopping)
}
