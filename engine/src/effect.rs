//! The inputs (events) and outputs (effects) of a core's state machine.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::{Drain, Vec};

use crate::context::{Acknowledgment, PartitionEffect};
use crate::disk::{DiskLevel, DiskResult, OperationId};
use crate::drive::{DriveIndex, DriveStatus, Transfer, TransferOutcome};
use crate::ids::{BrokerId, CoreIndex, LogId, PartitionId, TenantId, TopicId};
use crate::log::IssuedRequest;
use crate::metadata::MetadataRecord;
use crate::partition::protocol::{ControlRequest, PeerBody, PeerMessage, ReplicaReport};
use crate::request::{Change, Published, Request, RequestId, RequestResult, Response, WatcherId};
use crate::share::ShareAction;
use crate::store::{StoreId, StoreRequest, StoreResult};
use crate::tenant::Quota;

pub use crate::report::Report;

/// Correlates an [`Effect::Call`] with its response. Unique on its core until the broker restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// An input to a core's state machine.
#[derive(Debug)]
pub enum Event {
    /// A client request, or the part of one that this core owns.
    Request {
        /// The request id, chosen by the caller.
        id: RequestId,
        /// The request.
        request: Request,
    },
    /// The caller needs a response now, or has disconnected. Completes a waiting fetch or cancels a
    /// pending group request. Ignored for other requests.
    CompleteEarly(RequestId),
    /// The response to an [`Effect::Call`]. Ignored if the call has timed out.
    Response {
        /// The id of the call.
        id: CallId,
        /// The response or error.
        result: RequestResult,
    },
    /// A disk request completed.
    Disk {
        /// The id of the disk request.
        operation: OperationId,
        /// The result.
        result: DiskResult,
    },
    /// A request to the object store completed.
    Store {
        /// The id of the request.
        id: StoreId,
        /// The result.
        result: StoreResult,
    },
    /// The next record of the metadata log. Records arrive in order and without gaps.
    Metadata(MetadataRecord),
    /// Every metadata record that was committed before this time has been delivered.
    MetadataCurrent(crate::time::Monotonic),
    /// A message from another replica.
    Peer(PeerMessage),
    /// A request from the controller to a local replica.
    Control(PartitionId, ControlRequest),
    /// The controller responded to this broker.
    ControllerResponded,
    /// The status of a drive changed. Once it has failed, its pending requests need not complete.
    Drive(DriveIndex, DriveStatus),
    /// An [`Effect::Transfer`] completed.
    Transferred(TransferOutcome),
    /// How many more bytes each tenant with a quota of stored bytes may store, as of the latest usage report.
    StorageHeadroom(BTreeMap<TenantId, u64>),
    /// The quotas of bytes that their tenants have nearly used up, as of the latest usage report.
    NearlyFullQuotas(BTreeSet<(TenantId, Quota)>),
    /// The number of groups that each tenant has on the other cores of the cluster.
    RemoteGroups(BTreeMap<TenantId, u64>),
    /// Time has passed; see `CoreState::next_wake`.
    Tick,
    /// Starts a graceful shutdown: the core rejects new publishes, writes checkpoints and marks its
    /// logs clean. `CoreState::is_stopped` reports completion.
    Stop,
}

impl Event {
    /// The event for a new level of free space on a broker's only drive.
    pub fn disk_level(level: DiskLevel) -> Self {
        Self::Drive(
            DriveIndex(0),
            DriveStatus {
                level,
                ..DriveStatus::default()
            },
        )
    }

    /// Whether the event can share a step with others: it is a publish, a settlement, a lease request or a message from another replica.
    pub fn is_groupable(&self) -> bool {
        match self {
            Self::Peer(message) => !matches!(message.body, PeerBody::Link(_)),
            Self::Request { request, .. } => match request {
                Request::Publish(_) | Request::Share(_, ShareAction::Settle(_)) => true,
                Request::ShareFetch(fetch) => fetch.lease.is_some(),
                _ => false,
            },
            _ => false,
        }
    }

    /// Whether the publishes that arrived before this event must be handled before it.
    pub fn follows_publishes(&self) -> bool {
        match self {
            Self::Request { request, .. } => {
                !matches!(request, Request::Fetch(_) | Request::ShareFetch(_))
            }
            _ => matches!(self, Self::Metadata(_) | Self::Stop),
        }
    }
}

/// An action that the runtime must perform for a core.
#[derive(Debug)]
pub enum Effect {
    /// Perform a disk request and report [`Event::Disk`].
    Disk(IssuedRequest),
    /// Perform a step of a move between drives and report [`Event::Transferred`], exactly once.
    Transfer(Transfer),
    /// Perform a request to the object store and report [`Event::Store`], exactly once and within a bounded time.
    Store {
        /// The id to return with the result.
        id: StoreId,
        /// The operation.
        request: StoreRequest,
    },
    /// Respond to a request. Emitted exactly once per request.
    Reply {
        /// The request id.
        id: RequestId,
        /// The response or error.
        response: RequestResult,
    },
    /// Send a request to the leader of a partition, on any core or broker, and report [`Event::Response`].
    Call {
        /// The id to return with the response.
        id: CallId,
        /// The target partition.
        partition: PartitionId,
        /// The request.
        request: alloc::boxed::Box<Request>,
    },
    /// Tell a connection which of its watched partitions have changed. The message may be lost.
    Notify(WatcherId, Vec<Change>),
    /// Create the default dead-letter topic for this retry topic. Repeated until the topic exists.
    CreateDeadLetterTopic(TopicId),
    /// Propose a metadata record to the control plane. Once committed, it arrives as
    /// [`Event::Metadata`].
    Propose(MetadataRecord),
    /// Send a message to a replica on another broker.
    Send {
        /// The destination broker.
        broker: BrokerId,
        /// The core that owns the replica on that broker.
        core: CoreIndex,
        /// The message.
        message: PeerMessage,
    },
    /// Report the state of a local replica to the controller.
    ReportToController(PartitionId, LogId, ReplicaReport),
    /// Log an event for the operator.
    Report(Report),
}

/// The effects of one step, in the order in which they were emitted.
///
/// Each effect stays where its layer wrote it until [`Effects::drain`], so those of the write path are not moved
/// between buffers. The buffers keep their capacity.
#[derive(Debug, Default)]
pub struct Effects {
    /// The effects of the partition layer, and a placeholder for each entry of `others`.
    pub(crate) ordered: Vec<PartitionEffect>,
    /// The effects of the higher layers.
    pub(crate) others: Vec<Effect>,
}

impl Effects {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of effects.
    pub fn len(&self) -> usize {
        self.ordered.len()
    }

    /// Whether there is no effect.
    pub fn is_empty(&self) -> bool {
        self.ordered.is_empty()
    }

    /// Keeps only the first `len` effects.
    pub fn truncate(&mut self, len: usize) {
        self.ordered.truncate(len);
        let is_placeholder =
            |effect: &&PartitionEffect| matches!(effect, PartitionEffect::Placeholder);
        let placeholders = self.ordered.iter().filter(is_placeholder).count();
        self.others.truncate(placeholders);
    }

    /// Offers each acknowledgment of a publish to `take`, and removes it if that returns `true`. They are the most frequent
    /// effects, and this spares them the moves of [`Self::drain`].
    #[inline]
    pub fn take_acknowledgments(
        &mut self,
        mut take: impl FnMut(RequestId, &mut Published) -> bool,
    ) {
        self.ordered.retain_mut(|effect| match effect {
            PartitionEffect::Reply {
                id,
                response: Ok(Acknowledgment::Published(published)),
            } => !take(*id, published),
            _ => true,
        });
    }

    /// Removes all effects, and returns them in order.
    #[inline]
    pub fn drain(&mut self) -> impl Iterator<Item = Effect> {
        let mut others = self.others.drain(..);
        self.ordered
            .drain(..)
            .map(move |effect| lift(effect, &mut others))
    }
}

/// Converts an effect of the partition layer. Inlined, it would take each effect apart into the fields of all variants.
#[inline(never)]
fn lift(effect: PartitionEffect, others: &mut Drain<'_, Effect>) -> Effect {
    match effect {
        PartitionEffect::Disk(issued) => Effect::Disk(issued),
        PartitionEffect::Transfer(transfer) => Effect::Transfer(transfer),
        PartitionEffect::Store { id, request } => Effect::Store { id, request },
        PartitionEffect::Reply { id, response } => Effect::Reply {
            id,
            response: response.map(|acknowledgment| match acknowledgment {
                Acknowledgment::Published(published) => Response::Published(published),
                Acknowledgment::RecordsDeleted(start) => Response::RecordsDeleted(start),
            }),
        },
        PartitionEffect::Propose(record) => Effect::Propose(record),
        PartitionEffect::Send {
            broker,
            core,
            message,
        } => Effect::Send {
            broker,
            core,
            message,
        },
        PartitionEffect::ReportToController(partition, log_id, report) => {
            Effect::ReportToController(partition, log_id, report)
        }
        PartitionEffect::Report(report) => Effect::Report(report),
        PartitionEffect::Placeholder => others.next().expect("a placeholder has no effect"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rejection::Rejection;

    #[test]
    fn effects_of_all_layers_keep_their_order() {
        let mut effects = Effects::new();
        for number in 0..6 {
            let id = RequestId(number);
            let rejection = Rejection::NotLeader;
            if number % 2 == 0 {
                effects.ordered.push(PartitionEffect::Reply {
                    id,
                    response: Err(rejection),
                });
            } else {
                effects.ordered.push(PartitionEffect::Placeholder);
                effects.others.push(Effect::Reply {
                    id,
                    response: Err(rejection),
                });
            }
        }
        effects.truncate(5);
        assert_eq!(effects.others.len(), 2);
        let numbers = effects.drain().map(|effect| match effect {
            Effect::Reply {
                id: RequestId(number),
                ..
            } => number,
            _ => unreachable!(),
        });
        assert_eq!(Vec::from_iter(numbers), [0, 1, 2, 3, 4]);
        assert!(effects.is_empty() && effects.others.is_empty());
    }
}
