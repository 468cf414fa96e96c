//! What a broker and whoever leads the control plane say to each other. The consensus group carries it.

use corelog_engine::controller::Wish;
use corelog_engine::disk::DiskLevel;
use corelog_engine::health::{BrokerHealth, DegradedPartition};
use corelog_engine::identity::{BrokerId, CoreIndex, LogId, PartitionId, ProcessId};
use corelog_engine::replication::{ControlRequest, Promised, ReplicaReport};
use corelog_engine::time::Wall;
use rkyv::rancor::Error;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Malformed, PartitionParts, epoch, log, offset, partition, partition_parts};

/// A letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Letter {
    /// To the controller: the sender's process lives.
    Alive,
    /// To the controller, of a replica at the sender.
    Report(PartitionId, LogId, ReplicaReport),
    /// To the controller, from an operator at the sender.
    Wish(Wish),
    /// To the broker that owns a replica, from the controller.
    Request(CoreIndex, PartitionId, ControlRequest),
    /// To any broker: a request for its health.
    Health,
}

/// What comes back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It was heard, at this time by the clock of whoever answers.
    Heard(Wall),
    /// Whoever was asked is not the controller.
    NotController,
    /// The wish is recorded, or why not.
    Wished(Result<(), String>),
    /// The health of the responding broker.
    Health(BrokerHealth),
}

#[derive(Archive, Serialize, Deserialize)]
enum LetterParts {
    Alive,
    Report(PartitionParts, [u8; 16], ReportParts),
    Wish(WishParts),
    HandOver(u16, PartitionParts, u32, [u8; 16]),
    Health,
}

#[derive(Archive, Serialize, Deserialize)]
enum ReportParts {
    Promised {
        epoch: u32,
        process: [u8; 16],
        history_epoch: Option<u32>,
        durable_end: u64,
    },
    Established(u32),
    Stuck(u32),
    LeftOffice(u32),
    CaughtUp(u32, [u8; 16]),
    Forgot([u8; 16]),
    HandoverReady(u32, [u8; 16]),
}

#[derive(Archive, Serialize, Deserialize)]
enum WishParts {
    MoveLeader(PartitionParts, u32),
    MoveReplica(PartitionParts, u32, u32),
    AddReplica(PartitionParts, u32),
    Cordon(u32, bool),
    Decommission(u32),
    UnsafeRecover(PartitionParts, Vec<u32>, u64),
    CancelMoves(PartitionParts),
    Reassign(PartitionParts, Vec<u32>),
}

#[derive(Archive, Serialize, Deserialize)]
enum AnswerParts {
    Heard(u64),
    NotController,
    Wished(Option<String>),
    /// Boxed, because a larger variant would change the encoding of the others.
    Health(Box<HealthParts>),
}

#[derive(Archive, Serialize, Deserialize)]
struct HealthParts {
    disk_level: u8,
    has_stalled_core: bool,
    degraded: Vec<DegradedParts>,
}

#[derive(Archive, Serialize, Deserialize)]
struct DegradedParts {
    partition: PartitionParts,
    epoch: u32,
    is_available: bool,
    lagging: Vec<[u8; 16]>,
}

/// The letter's bytes.
///
/// # Errors
/// If there is no memory for them.
pub fn encode(letter: &Letter) -> Result<Vec<u8>, Malformed> {
    let parts = match letter {
        Letter::Alive => LetterParts::Alive,
        Letter::Health => LetterParts::Health,
        Letter::Report(id, log_id, report) => {
            LetterParts::Report(partition_parts(*id), log_id.0, report_parts(report))
        }
        Letter::Wish(wish) => LetterParts::Wish(wish_parts(wish)),
        Letter::Request(core, id, ControlRequest::HandOver { epoch, to }) => {
            LetterParts::HandOver(core.0, partition_parts(*id), epoch.0, to.0)
        }
    };
    let bytes = rkyv::to_bytes::<Error>(&parts).map_err(Malformed::new)?;
    Ok(bytes.to_vec())
}

/// The letter of these bytes.
///
/// # Errors
/// [`Malformed`].
pub fn decode(bytes: &[u8]) -> Result<Letter, Malformed> {
    let parts = rkyv::from_bytes::<LetterParts, Error>(bytes).map_err(Malformed::new)?;
    Ok(match parts {
        LetterParts::Alive => Letter::Alive,
        LetterParts::Health => Letter::Health,
        LetterParts::Report(id, log_id, parts) => {
            Letter::Report(partition(id), log(log_id), report(&parts))
        }
        LetterParts::Wish(parts) => Letter::Wish(wish(parts)),
        LetterParts::HandOver(core, id, number, to) => {
            let request = ControlRequest::HandOver {
                epoch: epoch(number),
                to: log(to),
            };
            Letter::Request(CoreIndex(core), partition(id), request)
        }
    })
}

/// The answer's bytes.
///
/// # Errors
/// If there is no memory for them.
pub fn encode_answer(answer: &Answer) -> Result<Vec<u8>, Malformed> {
    let parts = match answer {
        Answer::Heard(at) => AnswerParts::Heard(at.0),
        Answer::NotController => AnswerParts::NotController,
        Answer::Health(health) => AnswerParts::Health(Box::new(health_parts(health))),
        Answer::Wished(result) => AnswerParts::Wished(result.clone().err()),
    };
    let bytes = rkyv::to_bytes::<Error>(&parts).map_err(Malformed::new)?;
    Ok(bytes.to_vec())
}

/// The answer of these bytes.
///
/// # Errors
/// [`Malformed`].
pub fn decode_answer(bytes: &[u8]) -> Result<Answer, Malformed> {
    let parts = rkyv::from_bytes::<AnswerParts, Error>(bytes).map_err(Malformed::new)?;
    Ok(match parts {
        AnswerParts::Heard(at) => Answer::Heard(Wall(at)),
        AnswerParts::NotController => Answer::NotController,
        AnswerParts::Health(parts) => Answer::Health(health(*parts)),
        AnswerParts::Wished(refusal) => Answer::Wished(refusal.map_or(Ok(()), Err)),
    })
}

fn health_parts(health: &BrokerHealth) -> HealthParts {
    let degraded = health.degraded.iter().map(|report| DegradedParts {
        partition: partition_parts(report.partition),
        epoch: report.epoch.0,
        is_available: report.is_available,
        lagging: report.lagging.iter().map(|log_id| log_id.0).collect(),
    });
    HealthParts {
        disk_level: match health.disk_level {
            DiskLevel::Normal => 0,
            DiskLevel::Low => 1,
            DiskLevel::Full => 2,
        },
        has_stalled_core: health.has_stalled_core,
        degraded: degraded.collect(),
    }
}

fn health(parts: HealthParts) -> BrokerHealth {
    let degraded = parts.degraded.into_iter().map(|report| DegradedPartition {
        partition: partition(report.partition),
        epoch: epoch(report.epoch),
        is_available: report.is_available,
        lagging: report.lagging.into_iter().map(log).collect(),
    });
    BrokerHealth {
        disk_level: match parts.disk_level {
            0 => DiskLevel::Normal,
            1 => DiskLevel::Low,
            _ => DiskLevel::Full,
        },
        has_stalled_core: parts.has_stalled_core,
        degraded: degraded.collect(),
    }
}

fn report_parts(report: &ReplicaReport) -> ReportParts {
    match report {
        ReplicaReport::Promised(promised) => ReportParts::Promised {
            epoch: promised.epoch.0,
            process: promised.process.0,
            history_epoch: promised.history_epoch.map(|epoch| epoch.0),
            durable_end: promised.durable_end.0,
        },
        ReplicaReport::Established { epoch } => ReportParts::Established(epoch.0),
        ReplicaReport::Stuck { epoch } => ReportParts::Stuck(epoch.0),
        ReplicaReport::LeftOffice { epoch } => ReportParts::LeftOffice(epoch.0),
        ReplicaReport::CaughtUp { epoch, learner } => ReportParts::CaughtUp(epoch.0, learner.0),
        ReplicaReport::Forgot { log_id } => ReportParts::Forgot(log_id.0),
        ReplicaReport::HandoverReady { epoch, to } => ReportParts::HandoverReady(epoch.0, to.0),
    }
}

fn report(parts: &ReportParts) -> ReplicaReport {
    match parts {
        ReportParts::Promised {
            epoch: number,
            process,
            history_epoch,
            durable_end,
        } => ReplicaReport::Promised(Promised {
            epoch: epoch(*number),
            process: ProcessId(*process),
            history_epoch: history_epoch.map(epoch),
            durable_end: offset(*durable_end),
        }),
        ReportParts::Established(number) => ReplicaReport::Established {
            epoch: epoch(*number),
        },
        ReportParts::Stuck(number) => ReplicaReport::Stuck {
            epoch: epoch(*number),
        },
        ReportParts::LeftOffice(number) => ReplicaReport::LeftOffice {
            epoch: epoch(*number),
        },
        ReportParts::CaughtUp(number, learner) => ReplicaReport::CaughtUp {
            epoch: epoch(*number),
            learner: log(*learner),
        },
        ReportParts::Forgot(log_id) => ReplicaReport::Forgot {
            log_id: log(*log_id),
        },
        ReportParts::HandoverReady(number, to) => ReplicaReport::HandoverReady {
            epoch: epoch(*number),
            to: log(*to),
        },
    }
}

fn wish_parts(wish: &Wish) -> WishParts {
    match wish {
        Wish::MoveLeader { partition, to } => {
            WishParts::MoveLeader(partition_parts(*partition), to.0)
        }
        Wish::MoveReplica {
            partition,
            from,
            to,
        } => WishParts::MoveReplica(partition_parts(*partition), from.0, to.0),
        Wish::AddReplica { partition, to } => {
            WishParts::AddReplica(partition_parts(*partition), to.0)
        }
        Wish::Reassign {
            partition,
            replicas,
        } => WishParts::Reassign(
            partition_parts(*partition),
            replicas.iter().map(|broker| broker.0).collect(),
        ),
        Wish::CancelMoves { partition } => WishParts::CancelMoves(partition_parts(*partition)),
        Wish::Cordon { broker, cordoned } => WishParts::Cordon(broker.0, *cordoned),
        Wish::Decommission(broker) => WishParts::Decommission(broker.0),
        Wish::UnsafeRecover {
            partition,
            survivors,
            lost_from,
        } => WishParts::UnsafeRecover(
            partition_parts(*partition),
            survivors.iter().map(|broker| broker.0).collect(),
            lost_from.0,
        ),
    }
}

fn wish(parts: WishParts) -> Wish {
    match parts {
        WishParts::MoveLeader(id, to) => Wish::MoveLeader {
            partition: partition(id),
            to: BrokerId(to),
        },
        WishParts::MoveReplica(id, from, to) => Wish::MoveReplica {
            partition: partition(id),
            from: BrokerId(from),
            to: BrokerId(to),
        },
        WishParts::AddReplica(id, to) => Wish::AddReplica {
            partition: partition(id),
            to: BrokerId(to),
        },
        WishParts::Reassign(id, replicas) => Wish::Reassign {
            partition: partition(id),
            replicas: replicas.into_iter().map(BrokerId).collect(),
        },
        WishParts::CancelMoves(id) => Wish::CancelMoves {
            partition: partition(id),
        },
        WishParts::Cordon(broker, cordoned) => Wish::Cordon {
            broker: BrokerId(broker),
            cordoned,
        },
        WishParts::Decommission(broker) => Wish::Decommission(BrokerId(broker)),
        WishParts::UnsafeRecover(id, survivors, lost_from) => Wish::UnsafeRecover {
            partition: partition(id),
            survivors: survivors.into_iter().map(BrokerId).collect(),
            lost_from: offset(lost_from),
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
pub(super) mod tests {
    use corelog_engine::identity::{LeaderEpoch, Offset, PartitionIndex, TopicId};

    use super::*;

    const PARTITION: PartitionId = PartitionId {
        topic: TopicId([1; 16]),
        partition: PartitionIndex(2),
    };
    const LOG: LogId = LogId([3; 16]);

    pub fn letters() -> Vec<Letter> {
        let epoch = LeaderEpoch(4);
        let reports = [
            ReplicaReport::Promised(Promised {
                epoch,
                process: ProcessId([5; 16]),
                history_epoch: Some(LeaderEpoch(3)),
                durable_end: Offset(6),
            }),
            ReplicaReport::Established { epoch },
            ReplicaReport::Stuck { epoch },
            ReplicaReport::LeftOffice { epoch },
            ReplicaReport::CaughtUp {
                epoch,
                learner: LogId([6; 16]),
            },
            ReplicaReport::Forgot { log_id: LOG },
            ReplicaReport::HandoverReady { epoch, to: LOG },
        ];
        let (partition, from, to) = (PARTITION, BrokerId(1), BrokerId(2));
        let wishes = [
            Wish::MoveLeader { partition, to },
            Wish::MoveReplica {
                partition,
                from,
                to,
            },
            Wish::AddReplica { partition, to },
            Wish::CancelMoves { partition },
            Wish::Cordon {
                broker: to,
                cordoned: true,
            },
            Wish::Decommission(from),
            Wish::UnsafeRecover {
                partition,
                survivors: vec![from, to],
                lost_from: Offset(9),
            },
            Wish::Reassign {
                partition,
                replicas: vec![to, from],
            },
        ];
        let request = ControlRequest::HandOver { epoch, to: LOG };
        let mut letters = vec![
            Letter::Alive,
            Letter::Health,
            Letter::Request(CoreIndex(7), PARTITION, request),
        ];
        letters.extend(reports.map(|report| Letter::Report(PARTITION, LOG, report)));
        letters.extend(wishes.map(Letter::Wish));
        letters
    }

    #[test]
    fn every_letter_and_answer_comes_back_as_it_was() {
        for letter in letters() {
            assert_eq!(decode(&encode(&letter).unwrap()).unwrap(), letter);
        }
        for answer in [
            Answer::Heard(Wall(5)),
            Answer::NotController,
            Answer::Health(BrokerHealth {
                disk_level: DiskLevel::Low,
                has_stalled_core: true,
                degraded: vec![DegradedPartition {
                    partition: PARTITION,
                    epoch: LeaderEpoch(4),
                    is_available: true,
                    lagging: vec![LOG],
                }],
            }),
            Answer::Wished(Ok(())),
            Answer::Wished(Err("no".into())),
        ] {
            let bytes = encode_answer(&answer).unwrap();
            assert_eq!(decode_answer(&bytes).unwrap(), answer);
        }
    }

    #[test]
    fn heartbeat_response_keeps_the_encoding_of_earlier_builds() {
        let bytes = encode_answer(&Answer::Heard(Wall(5))).unwrap();
        assert_eq!(bytes, [0, 5, 0, 0, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn nothing_that_comes_makes_a_reader_fall() {
        for letter in letters() {
            let bytes = encode(&letter).unwrap();
            for cut in 0..bytes.len() {
                let _ = decode(&bytes[..cut]);
                let _ = decode_answer(&bytes[..cut]);
            }
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                let _ = decode(&damaged);
            }
        }
    }
}
