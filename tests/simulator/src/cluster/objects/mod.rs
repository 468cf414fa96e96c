//! The workload of object storage: an unreliable [`store`], tiered topics ([`tier`]) and large
//! [`payloads`]. In the liveness phase, the store must come to hold only what is still needed.

mod liveness;
mod payloads;
mod plan;
mod store;
mod tier;

use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::objects::{ObjectResponse, PayloadRef};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, RequestId, RequestResult, Response};

pub use plan::ObjectPlan;
pub(super) use plan::configured;
pub use store::StoreOperation;

use super::requests::{PendingRequest, RequestKind};
use super::world::World;
use crate::violation::{CheckResult, ensure};

/// Only committed batches leave the local log.
pub const COMMITTED_UPLOADS: &str = "only committed batches are uploaded";
/// The current manifest leads to intact copies of all its batches.
pub const COMPLETE_MANIFESTS: &str = "the objects of the current manifest are intact";
/// No object is deleted while the current manifest needs it.
pub const KEPT_OBJECTS: &str = "the objects of the current manifest are not deleted";
/// The local log starts at or below the end of the remote log.
pub const BOTH_TIERS: &str = "every retained offset is in one of the tiers";
/// A proposal of a deposed leader has no effect.
pub const FENCED_MANIFESTS: &str = "only the current leader changes the remote log";
/// Every reference in a replica's readable range has its object.
pub const LOG_REFERENCES: &str = "a readable reference has its object";
/// Every reference that a worker receives has its object.
pub const DELIVERED_REFERENCES: &str = "a delivered reference has its object";
/// Everything else is deleted eventually.
pub const NO_GARBAGE: &str = "the store keeps no garbage";

/// The store, and the observations of both features.
#[derive(Debug, Default)]
pub(super) struct Objects {
    store: store::Store,
    tiers: tier::Tiers,
    payloads: payloads::Payloads,
}

/// The data needed to check the response to a request of this workload.
#[derive(Clone, Debug)]
pub enum ObjectRequest {
    /// Deletes the records below this offset.
    DeleteRecords(u64),
    /// Opens a session for the topic of this partition, with or without a digest.
    Open(PartitionId, bool),
    /// Records the digest of the upload with this index.
    Finish(usize),
    /// Looks up the reference at this offset.
    Find(PartitionId, u64, PayloadRef),
}

impl World {
    /// Sends a request to the leader of a partition.
    fn send_object_request(
        &mut self,
        client: usize,
        (partition, request): (PartitionId, Request),
        purpose: ObjectRequest,
    ) -> Option<RequestId> {
        let route = self.route(partition)?;
        let kind = RequestKind::Object(purpose);
        let pending = PendingRequest::new(client, route, partition, 1_500, kind);
        Some(self.send_request(pending, request))
    }

    /// Checks a response when it leaves the broker.
    pub(super) fn on_object_response(
        &mut self,
        pending: &PendingRequest,
        purpose: &ObjectRequest,
        result: &RequestResult,
    ) -> CheckResult {
        match (purpose, result) {
            (ObjectRequest::DeleteRecords(offset), Ok(Response::RecordsDeleted(start))) => {
                if let Some((_, leader, _)) = self.broker(pending.broker).replica(pending.partition)
                {
                    let epoch = leader.epoch();
                    self.invariants
                        .record_deletion(pending.partition, epoch, *offset);
                }
                self.check_deleted_records(pending.partition, *offset, start.get())
            }
            (
                ObjectRequest::Open(target, has_digest),
                Ok(Response::Object(ObjectResponse::Open(session))),
            ) => {
                self.on_session(pending.client, target.topic, session, *has_digest);
                Ok(())
            }
            (ObjectRequest::Finish(upload), Ok(_)) => {
                self.on_upload_finished(*upload);
                Ok(())
            }
            (ObjectRequest::Find(..), Ok(_)) => {
                self.trace.cover("payload lookup");
                Ok(())
            }
            (ObjectRequest::Find(partition, offset, _), Err(Rejection::UnknownUpload)) => {
                self.on_dangling_reference(*partition, *offset)
            }
            // The session may have expired, and the addressed leader may lack the newest records.
            (
                ObjectRequest::Finish(_),
                Err(Rejection::UnknownUpload | Rejection::UploadExpired),
            )
            | (ObjectRequest::DeleteRecords(_), Err(Rejection::OffsetOutOfRange(_))) => Ok(()),
            (_, result) => ensure(
                result
                    .as_ref()
                    .is_err_and(|rejection| rejection.is_retriable()),
                "a valid request succeeds or fails with a retriable error",
                || format!("{result:?} for {pending:?}"),
            ),
        }
    }

    /// Whether an error of object storage is justified.
    pub(super) fn is_expected_object_error(
        &self,
        pending: &PendingRequest,
        partition: PartitionId,
        rejection: Rejection,
    ) -> bool {
        let is_expected = match (rejection, &pending.kind) {
            (Rejection::ObjectStoreUnavailable, _)
            | (Rejection::CatalogUnavailable | Rejection::UploadBacklog, RequestKind::Publish(_)) => {
                true
            }
            (Rejection::ObjectLost, _) => {
                self.may_miss_objects(pending.broker, pending.core, partition)
            }
            // A lookup must not find local records that the metadata has already deleted.
            (Rejection::OffsetNotAvailable, RequestKind::TimestampLookup(_)) => {
                let replica = self.broker(pending.broker).replica(partition);
                replica.is_some_and(|(_, replica, _)| {
                    replica.log().start() < replica.describe().log_start_offset
                })
            }
            (_, RequestKind::Publish(sent)) if is_upload_error(rejection) => sent
                .iter()
                .any(|batch| self.may_have_invalid_upload(*batch)),
            _ => false,
        };
        is_expected && self.plan.objects.is_enabled
    }

    /// Checks the replicas of a core after a step.
    pub(super) fn check_objects(&mut self, id: BrokerId, core: usize) -> CheckResult {
        let committed = self.invariants.take_newly_committed();
        if !self.plan.objects.is_enabled {
            return Ok(());
        }
        for (partition, batch) in committed {
            self.record_references(partition, &batch)?;
        }
        let counters = self.broker(id).running_cores()[core].state.counters().store;
        for (count, situation) in [
            (counters.remote_bytes_out, "remote read"),
            (counters.tier_failures, "failed upload or sweep"),
            (counters.orphans_deleted, "deleted orphan"),
            (counters.sessions_expired, "expired session"),
            (counters.payloads_deleted, "deleted payload"),
            (counters.bytes_scrubbed, "scrubbed segment"),
        ] {
            self.trace.cover_if(count > 0, situation);
        }
        self.check_local_starts(id, core)?;
        self.check_readable_references(id)
    }
}

/// Whether a publish was rejected for good because of one of its uploads.
pub(super) fn is_upload_error(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::UnknownUpload | Rejection::UploadExpired | Rejection::UploadIncomplete
    )
}
