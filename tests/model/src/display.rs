//! Formats states and actions for counterexample traces.

use std::fmt::{self, Display, Formatter};

use super::protocol::{Action, Bounds, Message};
use super::state::{Batch, EpochSet, Log, LogId, Replica, State, Violation, VoterSet};

/// The name of a broker: A, B and so on.
fn broker_name(broker: usize) -> char {
    char::from(b'A' + broker as u8)
}

impl Display for LogId {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_replacement() { "'" } else { "" };
        write!(formatter, "{}{suffix}", broker_name(self.broker()))
    }
}

impl Display for VoterSet {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        self.logs().try_for_each(|log| write!(formatter, "{log}"))
    }
}

/// Displays a batch as its epoch. An asterisk marks a batch from a second leadership in the same
/// epoch.
impl Display for Batch {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_resumed() { "*" } else { "" };
        write!(formatter, "{}{suffix}", self.epoch())
    }
}

fn pluralize(number: usize, noun: &str) -> String {
    let suffix = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{suffix}")
}

fn write_list<T: Display>(
    formatter: &mut Formatter<'_>,
    items: impl Iterator<Item = T>,
) -> fmt::Result {
    let words: Vec<String> = items.map(|item| item.to_string()).collect();
    write!(formatter, "[{}]", words.join(" "))
}

impl Display for Log {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write_list(
            formatter,
            (0..self.end()).filter_map(|offset| self.get(offset)),
        )
    }
}

impl Display for EpochSet {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write_list(formatter, *self)
    }
}

impl Display for Replica {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "promised {}, log {}, durable to {}, matched to {}, committed to {}, history {}",
            self.promise,
            self.log,
            self.durable_end,
            self.match_offset,
            self.high_watermark,
            self.history
        )?;
        if self.leader_epoch > 0 {
            write!(formatter, ", leader of epoch {}", self.leader_epoch)?;
        }
        Ok(())
    }
}

impl Display for Action {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Append(leader) => write!(formatter, "{} appends a batch", broker_name(leader)),
            Self::CompleteWrite(broker) => write!(
                formatter,
                "a write on {} becomes durable",
                broker_name(broker)
            ),
            Self::Receive(follower, message) => {
                let Message {
                    epoch,
                    from,
                    has_batch,
                } = message;
                let payload = if has_batch { "the batch" } else { "no batch" };
                let follower = broker_name(follower);
                write!(
                    formatter,
                    "{follower} receives {payload} at offset {from} from the leader of epoch {epoch}"
                )
            }
            Self::Elect(voters) => write!(formatter, "the next epoch starts with voters {voters}"),
            Self::Promise(broker, epoch) => {
                write!(formatter, "{} promises epoch {epoch}", broker_name(broker))
            }
            Self::AssignLeader(broker) => {
                write!(formatter, "{} becomes leader", broker_name(broker))
            }
            Self::Establish(epoch) => {
                write!(formatter, "the voters of epoch {epoch} are established")
            }
            Self::Crash(broker) => write!(formatter, "{} restarts", broker_name(broker)),
            Self::LoseDisk(broker) => write!(formatter, "{} loses its disk", broker_name(broker)),
            Self::LoseBatch(broker) => {
                write!(formatter, "{} loses a durable batch", broker_name(broker))
            }
            Self::ResumeLeadership(broker) => {
                write!(formatter, "{} resumes leadership", broker_name(broker))
            }
            Self::CompleteStrayWrite(broker) => write!(
                formatter,
                "a stale write on {} completes",
                broker_name(broker)
            ),
        }
    }
}

impl Display for Violation {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::TwoLeaders => "two leaders in one epoch",
            Self::ConflictingCommits => "two batches committed at one offset",
            Self::CommittedBatchLost => "a committed batch is lost",
            Self::UncommittedRead => "consumers can read an uncommitted batch",
            Self::CommittedBatchTruncated => "a committed batch is truncated",
            Self::WrongBatchAcknowledged => {
                "a producer is acknowledged for another producer's batch"
            }
        })
    }
}

impl Display for Bounds {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", pluralize(self.voters, "voter"))?;
        if self.brokers > self.voters {
            write!(formatter, " and {} more", self.brokers - self.voters)?;
        }
        write!(
            formatter,
            ", {} epochs, log length {}",
            self.epochs, self.batches
        )?;
        if self.disk_losses > 0 {
            write!(
                formatter,
                ", {}",
                pluralize(self.disk_losses.into(), "lost disk")
            )?;
        }
        if self.changes > 0 {
            let kind = if self.resizes {
                "change"
            } else {
                "replacement"
            };
            write!(formatter, ", {}", pluralize(self.changes.into(), kind))?;
        }
        if self.silent_write_loss {
            write!(formatter, ", silent write loss, extra election response")?;
        }
        if !self.crashes {
            write!(formatter, ", no crashes")?;
        }
        Ok(())
    }
}

/// Formats the steps that lead to `last`, each followed by the replicas that it changed.
pub fn trace_lines(steps: &[(State, Action)], last: &State) -> Vec<String> {
    let mut lines = Vec::new();
    let after = steps.iter().skip(1).map(|(state, _)| state).chain([last]);
    for (number, ((before, action), after)) in (1..).zip(steps.iter().zip(after)) {
        lines.push(format!("{number:>3}. {action}"));
        for (broker, replica) in after.replicas.iter().enumerate() {
            if *replica != before.replicas[broker] && !replica.is_removed {
                lines.push(format!("       {}: {replica}", after.log_id(broker)));
            }
        }
        if after.committed != before.committed {
            lines.push(format!("       committed: {}", after.committed));
        }
    }
    lines
}
