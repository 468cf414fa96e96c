//! Messages between brokers and the controller, carried by the consensus group's transport.

use corelog_engine::cluster_clock::ClockReport;
use corelog_engine::controller::{AdminCommand, RebalancePlan, RebalanceProgress};
use corelog_engine::encoding;
use corelog_engine::health::BrokerHealth;
use corelog_engine::ids::{CoreIndex, LogId, PartitionId};
use corelog_engine::load::{BrokerLoad, LogSizes};
use corelog_engine::partition::protocol::{ControlRequest, ReplicaReport};
use corelog_engine::quota::QuotaReport;
use corelog_engine::rejection::DetailedRejection;
use minicbor::{Decode, Encode};

use super::CodecError;
use super::drives::{DriveRequest, DriveResult};

/// A control plane message.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ControllerMessage {
    /// Broker to controller: a liveness heartbeat.
    #[n(0)]
    Heartbeat,
    /// Broker to controller: a report about one of the sender's replicas.
    #[n(1)]
    Report(#[n(0)] PartitionId, #[n(1)] LogId, #[n(2)] ReplicaReport),
    /// Broker to controller: an operator's command.
    #[n(2)]
    AdminCommand(#[n(0)] AdminCommand),
    /// Controller to broker: a request for one of the broker's replicas.
    #[n(3)]
    Request(
        #[n(0)] CoreIndex,
        #[n(1)] PartitionId,
        #[n(2)] ControlRequest,
    ),
    /// To any broker: a request for its health.
    #[n(4)]
    Health,
    /// Like [`Self::Health`], with the argument of [`BrokerHealth::since`]. Sent only to a broker that has reported a version.
    #[n(30)]
    HealthSince(#[n(0)] u64),
    /// Controller to broker: a request for the sizes of its logs.
    #[n(35)]
    LogSizes,
    /// Broker to controller: a request for the progress of the rebalance.
    #[n(36)]
    DescribeRebalance,
    /// Broker to controller: a request for a dry run of a rebalance.
    #[n(37)]
    PlanRebalance,
    /// To any broker: an operator's request for its drives. Sent only to a broker whose health lists drives.
    #[n(45)]
    Drives(#[n(0)] DriveRequest),
    /// From a stopping broker to any broker: a request for the number of its share sessions that are being handed over.
    #[n(46)]
    BusyShareSessions,
    /// To any broker: a request for an acknowledgment once its cores have applied the metadata entry with this index. Sent only to a
    /// broker that supports the feature level of 0.2.0.
    #[n(47)]
    AwaitApplied(#[n(0)] u64),
}

/// The response to a [`ControllerMessage`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(
    clippy::large_enum_variant,
    reason = "responses are queued only in encoded form"
)]
pub enum ControllerResponse {
    /// The message was received.
    #[n(0)]
    Ack,
    /// The recipient is not the controller.
    #[n(1)]
    NotController,
    /// The admin command was recorded, or was rejected with the given error.
    #[n(2)]
    CommandResult(#[n(0)] Result<(), DetailedRejection>),
    /// The health of the responding broker, its quota usage, its load unless a core is stalled, and its clocks.
    #[n(3)]
    Health(
        #[n(0)] BrokerHealth,
        #[n(1)] QuotaReport,
        #[n(2)] Option<BrokerLoad>,
        #[n(3)] ClockReport,
    ),
    /// The sizes of the responding broker's logs, or `None` if a core did not report.
    #[n(35)]
    LogSizes(#[n(0)] Option<LogSizes>),
    /// The progress of the rebalance.
    #[n(36)]
    RebalanceProgress(#[n(0)] RebalanceProgress),
    /// The result of a dry run.
    #[n(37)]
    RebalancePlan(#[n(0)] Result<RebalancePlan, DetailedRejection>),
    /// The result of a request for drives.
    #[n(45)]
    Drives(#[n(0)] DriveResult),
    /// The number of share sessions that are processing records of a partition whose leader has moved or is about to.
    #[n(46)]
    BusyShareSessions(#[n(0)] u64),
}

/// Encodes a message.
pub fn encode(message: &ControllerMessage) -> Vec<u8> {
    encoding::encode(message, 0)
}

/// Decodes a message.
///
/// # Errors
/// [`CodecError`] if the input is malformed.
pub fn decode(bytes: &[u8]) -> Result<ControllerMessage, CodecError> {
    encoding::decode(bytes).map_err(CodecError::new)
}

/// Encodes a response.
pub fn encode_response(response: &ControllerResponse) -> Vec<u8> {
    encoding::encode(response, 0)
}

/// Decodes a response.
///
/// # Errors
/// [`CodecError`] if the input is malformed.
pub fn decode_response(bytes: &[u8]) -> Result<ControllerResponse, CodecError> {
    encoding::decode(bytes).map_err(CodecError::new)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
pub(super) mod tests {
    use corelog_engine::disk::DiskLevel;
    use corelog_engine::health::DegradedPartition;
    use corelog_engine::ids::{
        BrokerId, IncarnationId, LeaderEpoch, Offset, PartitionIndex, TopicId,
    };
    use corelog_engine::partition::protocol::Promised;

    use super::*;

    const PARTITION: PartitionId = PartitionId {
        topic: TopicId([1; 16]),
        partition: PartitionIndex(2),
    };
    const LOG: LogId = LogId([3; 16]);

    pub fn messages() -> Vec<ControllerMessage> {
        let epoch = LeaderEpoch(4);
        let reports = [
            ReplicaReport::Promised(Promised {
                epoch,
                incarnation: IncarnationId([5; 16]),
                history_epoch: Some(LeaderEpoch(3)),
                durable_end: Offset(6),
                log_start: Offset(1),
            }),
            ReplicaReport::Established { epoch },
            ReplicaReport::Stuck { epoch },
            ReplicaReport::Resigned { epoch },
            ReplicaReport::CaughtUp {
                epoch,
                learner: LogId([6; 16]),
            },
            ReplicaReport::LogLost { log_id: LOG },
            ReplicaReport::HandoverReady { epoch, to: LOG },
        ];
        let partition = PARTITION;
        let from = BrokerId(1);
        let to = BrokerId(2);
        let commands = [
            AdminCommand::MoveLeader { partition, to },
            AdminCommand::MoveReplica {
                partition,
                from,
                to,
            },
            AdminCommand::AddReplica { partition, to },
            AdminCommand::CancelMoves { partition },
            AdminCommand::Cordon {
                broker: to,
                cordoned: true,
            },
            AdminCommand::Decommission(from),
            AdminCommand::UnsafeRecover {
                partition,
                survivors: vec![from, to],
                accept_loss_from: Offset(9),
            },
            AdminCommand::Reassign {
                partition,
                replicas: vec![to, from],
                lowers_durability: false,
            },
        ];
        let request = ControlRequest::Handover { epoch, to: LOG };
        let mut messages = vec![
            ControllerMessage::Heartbeat,
            ControllerMessage::Health,
            ControllerMessage::Request(CoreIndex(7), PARTITION, request),
        ];
        messages.extend(reports.map(|report| ControllerMessage::Report(PARTITION, LOG, report)));
        messages.extend(commands.map(ControllerMessage::AdminCommand));
        messages
    }

    pub fn responses() -> Vec<ControllerResponse> {
        vec![
            ControllerResponse::Ack,
            ControllerResponse::NotController,
            ControllerResponse::Health(
                BrokerHealth {
                    disk_level: DiskLevel::Low,
                    has_stalled_core: true,
                    degraded: vec![DegradedPartition {
                        partition: PARTITION,
                        epoch: LeaderEpoch(4),
                        is_available: true,
                        lagging: vec![LOG],
                    }],
                    ..BrokerHealth::default()
                },
                QuotaReport::default(),
                None,
                ClockReport::default(),
            ),
            ControllerResponse::CommandResult(Ok(())),
            ControllerResponse::CommandResult(Err(DetailedRejection::new(
                corelog_engine::rejection::Rejection::RequestTimedOut,
                "no",
            ))),
        ]
    }

    #[test]
    fn all_messages_and_responses_round_trip() {
        for message in messages() {
            assert_eq!(decode(&encode(&message)).unwrap(), message);
        }
        for response in responses() {
            let bytes = encode_response(&response);
            assert_eq!(decode_response(&bytes).unwrap(), response);
        }
    }

    #[test]
    fn fields_added_by_a_newer_build_are_ignored() {
        assert_eq!(
            decode(&encoding::encode(&(0, ["added"]), 0)),
            Ok(ControllerMessage::Heartbeat)
        );
        let ack = decode_response(&encoding::encode(&(0, (5, "added")), 0));
        assert_eq!(ack, Ok(ControllerResponse::Ack));
    }

    #[test]
    fn decoding_corrupt_input_does_not_panic() {
        for message in messages() {
            let bytes = encode(&message);
            for length in 0..bytes.len() {
                let _ = decode(&bytes[..length]);
                let _ = decode_response(&bytes[..length]);
            }
            for bit in 0..bytes.len() * 8 {
                let mut corrupted = bytes.clone();
                corrupted[bit / 8] ^= 1 << (bit % 8);
                let _ = decode(&corrupted);
            }
        }
    }
}
