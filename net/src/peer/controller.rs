//! Messages between brokers and the controller, carried by the consensus group's transport.

use corelog_engine::controller::AdminCommand;
use corelog_engine::disk::DiskLevel;
use corelog_engine::health::{BrokerHealth, DegradedPartition};
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId, LogId, PartitionId};
use corelog_engine::partition::protocol::{ControlRequest, Promised, ReplicaReport};
use corelog_engine::time::Wall;
use rkyv::rancor::Error;
use rkyv::{Archive, Deserialize, Serialize};

use super::{
    CodecError, WirePartitionId, epoch, log_id_from_wire, offset, partition_from_wire,
    partition_to_wire,
};

/// A control plane message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerMessage {
    /// Broker to controller: a liveness heartbeat.
    Heartbeat,
    /// Broker to controller: a report about one of the sender's replicas.
    Report(PartitionId, LogId, ReplicaReport),
    /// Broker to controller: an operator's command.
    AdminCommand(AdminCommand),
    /// Controller to broker: a request for one of the broker's replicas.
    Request(CoreIndex, PartitionId, ControlRequest),
    /// To any broker: a request for its health.
    Health,
}

/// The response to a [`ControllerMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerResponse {
    /// The message was received. Contains the responder's wall-clock time.
    Ack(Wall),
    /// The recipient is not the controller.
    NotController,
    /// The admin command was recorded, or was rejected with the given error message.
    CommandResult(Result<(), String>),
    /// The health of the responding broker.
    Health(BrokerHealth),
}

#[derive(Archive, Serialize, Deserialize)]
enum WireMessage {
    Heartbeat,
    Report(WirePartitionId, [u8; 16], WireReport),
    AdminCommand(WireCommand),
    HandOver(u16, WirePartitionId, u32, [u8; 16]),
    Health,
}

#[derive(Archive, Serialize, Deserialize)]
enum WireReport {
    Promised {
        epoch: u32,
        incarnation: [u8; 16],
        history_epoch: Option<u32>,
        durable_end: u64,
    },
    Established(u32),
    Stuck(u32),
    Resigned(u32),
    CaughtUp(u32, [u8; 16]),
    LogLost([u8; 16]),
    HandoverReady(u32, [u8; 16]),
}

#[derive(Archive, Serialize, Deserialize)]
enum WireCommand {
    MoveLeader(WirePartitionId, u32),
    MoveReplica(WirePartitionId, u32, u32),
    AddReplica(WirePartitionId, u32),
    Cordon(u32, bool),
    Decommission(u32),
    UnsafeRecover(WirePartitionId, Vec<u32>, u64),
    CancelMoves(WirePartitionId),
    Reassign(WirePartitionId, Vec<u32>),
}

#[derive(Archive, Serialize, Deserialize)]
enum WireResponse {
    Ack(u64),
    NotController,
    CommandResult(Option<String>),
    /// Boxed, because a larger variant would change the encoding of the others.
    Health(Box<WireHealth>),
}

#[derive(Archive, Serialize, Deserialize)]
struct WireHealth {
    disk_level: u8,
    has_stalled_core: bool,
    degraded: Vec<WireDegradedPartition>,
}

#[derive(Archive, Serialize, Deserialize)]
struct WireDegradedPartition {
    partition: WirePartitionId,
    epoch: u32,
    is_available: bool,
    lagging: Vec<[u8; 16]>,
}

/// Encodes a message.
///
/// # Errors
/// [`CodecError`] if allocation fails.
pub fn encode(message: &ControllerMessage) -> Result<Vec<u8>, CodecError> {
    let wire = match message {
        ControllerMessage::Heartbeat => WireMessage::Heartbeat,
        ControllerMessage::Health => WireMessage::Health,
        ControllerMessage::Report(id, log_id, report) => {
            WireMessage::Report(partition_to_wire(*id), log_id.0, report_to_wire(report))
        }
        ControllerMessage::AdminCommand(command) => {
            WireMessage::AdminCommand(command_to_wire(command))
        }
        ControllerMessage::Request(core, id, ControlRequest::Handover { epoch, to }) => {
            WireMessage::HandOver(core.0, partition_to_wire(*id), epoch.0, to.0)
        }
    };
    let bytes = rkyv::to_bytes::<Error>(&wire).map_err(CodecError::new)?;
    Ok(bytes.to_vec())
}

/// Decodes a message.
///
/// # Errors
/// [`CodecError`] if the input is malformed.
pub fn decode(bytes: &[u8]) -> Result<ControllerMessage, CodecError> {
    let wire = rkyv::from_bytes::<WireMessage, Error>(bytes).map_err(CodecError::new)?;
    Ok(match wire {
        WireMessage::Heartbeat => ControllerMessage::Heartbeat,
        WireMessage::Health => ControllerMessage::Health,
        WireMessage::Report(id, log_id, wire) => ControllerMessage::Report(
            partition_from_wire(id),
            log_id_from_wire(log_id),
            report_from_wire(&wire),
        ),
        WireMessage::AdminCommand(wire) => ControllerMessage::AdminCommand(command_from_wire(wire)),
        WireMessage::HandOver(core, id, raw_epoch, to) => {
            let request = ControlRequest::Handover {
                epoch: epoch(raw_epoch),
                to: log_id_from_wire(to),
            };
            ControllerMessage::Request(CoreIndex(core), partition_from_wire(id), request)
        }
    })
}

/// Encodes a response.
///
/// # Errors
/// [`CodecError`] if allocation fails.
pub fn encode_response(response: &ControllerResponse) -> Result<Vec<u8>, CodecError> {
    let wire = match response {
        ControllerResponse::Ack(time) => WireResponse::Ack(time.0),
        ControllerResponse::NotController => WireResponse::NotController,
        ControllerResponse::Health(health) => {
            WireResponse::Health(Box::new(health_to_wire(health)))
        }
        ControllerResponse::CommandResult(result) => {
            WireResponse::CommandResult(result.clone().err())
        }
    };
    let bytes = rkyv::to_bytes::<Error>(&wire).map_err(CodecError::new)?;
    Ok(bytes.to_vec())
}

/// Decodes a response.
///
/// # Errors
/// [`CodecError`] if the input is malformed.
pub fn decode_response(bytes: &[u8]) -> Result<ControllerResponse, CodecError> {
    let wire = rkyv::from_bytes::<WireResponse, Error>(bytes).map_err(CodecError::new)?;
    Ok(match wire {
        WireResponse::Ack(time) => ControllerResponse::Ack(Wall(time)),
        WireResponse::NotController => ControllerResponse::NotController,
        WireResponse::Health(wire) => ControllerResponse::Health(health_from_wire(*wire)),
        WireResponse::CommandResult(error) => {
            ControllerResponse::CommandResult(error.map_or(Ok(()), Err))
        }
    })
}

fn health_to_wire(health: &BrokerHealth) -> WireHealth {
    let degraded = health.degraded.iter().map(|report| WireDegradedPartition {
        partition: partition_to_wire(report.partition),
        epoch: report.epoch.0,
        is_available: report.is_available,
        lagging: report.lagging.iter().map(|log_id| log_id.0).collect(),
    });
    WireHealth {
        disk_level: match health.disk_level {
            DiskLevel::Normal => 0,
            DiskLevel::Low => 1,
            DiskLevel::Full => 2,
        },
        has_stalled_core: health.has_stalled_core,
        degraded: degraded.collect(),
    }
}

fn health_from_wire(wire: WireHealth) -> BrokerHealth {
    let degraded = wire.degraded.into_iter().map(|report| DegradedPartition {
        partition: partition_from_wire(report.partition),
        epoch: epoch(report.epoch),
        is_available: report.is_available,
        lagging: report.lagging.into_iter().map(log_id_from_wire).collect(),
    });
    BrokerHealth {
        disk_level: match wire.disk_level {
            0 => DiskLevel::Normal,
            1 => DiskLevel::Low,
            _ => DiskLevel::Full,
        },
        has_stalled_core: wire.has_stalled_core,
        degraded: degraded.collect(),
    }
}

fn report_to_wire(report: &ReplicaReport) -> WireReport {
    match report {
        ReplicaReport::Promised(promised) => WireReport::Promised {
            epoch: promised.epoch.0,
            incarnation: promised.incarnation.0,
            history_epoch: promised.history_epoch.map(|epoch| epoch.0),
            durable_end: promised.durable_end.0,
        },
        ReplicaReport::Established { epoch } => WireReport::Established(epoch.0),
        ReplicaReport::Stuck { epoch } => WireReport::Stuck(epoch.0),
        ReplicaReport::Resigned { epoch } => WireReport::Resigned(epoch.0),
        ReplicaReport::CaughtUp { epoch, learner } => WireReport::CaughtUp(epoch.0, learner.0),
        ReplicaReport::LogLost { log_id } => WireReport::LogLost(log_id.0),
        ReplicaReport::HandoverReady { epoch, to } => WireReport::HandoverReady(epoch.0, to.0),
    }
}

fn report_from_wire(wire: &WireReport) -> ReplicaReport {
    match wire {
        WireReport::Promised {
            epoch: raw_epoch,
            incarnation,
            history_epoch,
            durable_end,
        } => ReplicaReport::Promised(Promised {
            epoch: epoch(*raw_epoch),
            incarnation: IncarnationId(*incarnation),
            history_epoch: history_epoch.map(epoch),
            durable_end: offset(*durable_end),
        }),
        WireReport::Established(raw_epoch) => ReplicaReport::Established {
            epoch: epoch(*raw_epoch),
        },
        WireReport::Stuck(raw_epoch) => ReplicaReport::Stuck {
            epoch: epoch(*raw_epoch),
        },
        WireReport::Resigned(raw_epoch) => ReplicaReport::Resigned {
            epoch: epoch(*raw_epoch),
        },
        WireReport::CaughtUp(raw_epoch, learner) => ReplicaReport::CaughtUp {
            epoch: epoch(*raw_epoch),
            learner: log_id_from_wire(*learner),
        },
        WireReport::LogLost(log_id) => ReplicaReport::LogLost {
            log_id: log_id_from_wire(*log_id),
        },
        WireReport::HandoverReady(raw_epoch, to) => ReplicaReport::HandoverReady {
            epoch: epoch(*raw_epoch),
            to: log_id_from_wire(*to),
        },
    }
}

fn command_to_wire(command: &AdminCommand) -> WireCommand {
    match command {
        AdminCommand::MoveLeader { partition, to } => {
            WireCommand::MoveLeader(partition_to_wire(*partition), to.0)
        }
        AdminCommand::MoveReplica {
            partition,
            from,
            to,
        } => WireCommand::MoveReplica(partition_to_wire(*partition), from.0, to.0),
        AdminCommand::AddReplica { partition, to } => {
            WireCommand::AddReplica(partition_to_wire(*partition), to.0)
        }
        AdminCommand::Reassign {
            partition,
            replicas,
        } => WireCommand::Reassign(
            partition_to_wire(*partition),
            replicas.iter().map(|broker| broker.0).collect(),
        ),
        AdminCommand::CancelMoves { partition } => {
            WireCommand::CancelMoves(partition_to_wire(*partition))
        }
        AdminCommand::Cordon { broker, cordoned } => WireCommand::Cordon(broker.0, *cordoned),
        AdminCommand::Decommission(broker) => WireCommand::Decommission(broker.0),
        AdminCommand::UnsafeRecover {
            partition,
            survivors,
            accept_loss_from,
        } => WireCommand::UnsafeRecover(
            partition_to_wire(*partition),
            survivors.iter().map(|broker| broker.0).collect(),
            accept_loss_from.0,
        ),
    }
}

fn command_from_wire(wire: WireCommand) -> AdminCommand {
    match wire {
        WireCommand::MoveLeader(id, to) => AdminCommand::MoveLeader {
            partition: partition_from_wire(id),
            to: BrokerId(to),
        },
        WireCommand::MoveReplica(id, from, to) => AdminCommand::MoveReplica {
            partition: partition_from_wire(id),
            from: BrokerId(from),
            to: BrokerId(to),
        },
        WireCommand::AddReplica(id, to) => AdminCommand::AddReplica {
            partition: partition_from_wire(id),
            to: BrokerId(to),
        },
        WireCommand::Reassign(id, replicas) => AdminCommand::Reassign {
            partition: partition_from_wire(id),
            replicas: replicas.into_iter().map(BrokerId).collect(),
        },
        WireCommand::CancelMoves(id) => AdminCommand::CancelMoves {
            partition: partition_from_wire(id),
        },
        WireCommand::Cordon(broker, cordoned) => AdminCommand::Cordon {
            broker: BrokerId(broker),
            cordoned,
        },
        WireCommand::Decommission(broker) => AdminCommand::Decommission(BrokerId(broker)),
        WireCommand::UnsafeRecover(id, survivors, accept_loss_from) => {
            AdminCommand::UnsafeRecover {
                partition: partition_from_wire(id),
                survivors: survivors.into_iter().map(BrokerId).collect(),
                accept_loss_from: offset(accept_loss_from),
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
pub(super) mod tests {
    use corelog_engine::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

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
        let (partition, from, to) = (PARTITION, BrokerId(1), BrokerId(2));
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

    #[test]
    fn all_messages_and_responses_round_trip() {
        for message in messages() {
            assert_eq!(decode(&encode(&message).unwrap()).unwrap(), message);
        }
        for response in [
            ControllerResponse::Ack(Wall(5)),
            ControllerResponse::NotController,
            ControllerResponse::Health(BrokerHealth {
                disk_level: DiskLevel::Low,
                has_stalled_core: true,
                degraded: vec![DegradedPartition {
                    partition: PARTITION,
                    epoch: LeaderEpoch(4),
                    is_available: true,
                    lagging: vec![LOG],
                }],
            }),
            ControllerResponse::CommandResult(Ok(())),
            ControllerResponse::CommandResult(Err("no".into())),
        ] {
            let bytes = encode_response(&response).unwrap();
            assert_eq!(decode_response(&bytes).unwrap(), response);
        }
    }

    #[test]
    fn heartbeat_response_keeps_the_encoding_of_earlier_builds() {
        let bytes = encode_response(&ControllerResponse::Ack(Wall(5))).unwrap();
        assert_eq!(bytes, [0, 5, 0, 0, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn decoding_corrupt_input_does_not_panic() {
        for message in messages() {
            let bytes = encode(&message).unwrap();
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
