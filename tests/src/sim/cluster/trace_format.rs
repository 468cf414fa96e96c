//! Formats messages between brokers for the trace.

use bytes::Bytes;
use corelog_engine::ids::BrokerId;
use corelog_engine::partition::protocol::{PeerBody, Preceding};

use super::broker::Component;
use super::network::Payload;

pub(super) use crate::sim::trace_format::{client_request, record, request, response, result};

pub(super) fn component(id: BrokerId, component: Component) -> String {
    match component {
        Component::Core(core) => format!("broker {id}.{core}"),
        Component::Controller => format!("controller {id}"),
    }
}

fn log_position(preceding: &Preceding) -> String {
    match preceding.epoch {
        Some(epoch) => format!("{}/e{epoch}", preceding.offset),
        None => format!("{}/-", preceding.offset),
    }
}

pub(super) fn payload(payload: &Payload) -> String {
    let (partition, body) = match payload {
        Payload::Peer(core, message) => {
            let partition = abbreviate(&message.partition.to_string());
            let (from, to) = (message.from.to_string(), message.to.to_string());
            let route = format!(".{core} {} to {}", abbreviate(&from), abbreviate(&to));
            (format!("{partition}{route}"), &message.body)
        }
        Payload::Report(partition, log, report) => {
            let (partition, log) = (partition.to_string(), log.to_string());
            return format!(
                "{} log {}: {report:?}",
                abbreviate(&partition),
                abbreviate(&log)
            );
        }
        other => return format!("{other:?}"),
    };
    let description = match body {
        PeerBody::Append(append) => {
            let history: Vec<String> = append
                .history
                .iter()
                .map(|entry| format!("e{} at {}", entry.epoch, entry.first_offset))
                .collect();
            let bytes: usize = append.batches.iter().map(Bytes::len).sum();
            format!(
                "append e{} after {}, {} batches, {bytes} bytes, history [{}], log start {}, high watermark {}",
                append.epoch,
                log_position(&append.preceding),
                append.batches.len(),
                history.join(", "),
                log_position(&append.log_start_offset),
                append.high_watermark
            )
        }
        PeerBody::Acknowledge(acknowledge) => format!(
            "acknowledges e{} up to {}, newest entry {:?}",
            acknowledge.epoch, acknowledge.end, acknowledge.history_epoch
        ),
        PeerBody::RepairResponse { batch } => format!("repair batch, {} bytes", batch.len()),
        other => format!("{other:?}"),
    };
    format!("{partition}: {description}")
}

/// Shortens an ID to four characters, keeping any partition suffix.
fn abbreviate(id: &str) -> String {
    let (head, rest) = id.split_at(id.len().min(4));
    match rest.rsplit_once('/') {
        Some((_, partition)) => format!("{head}/{partition}"),
        None => head.to_string(),
    }
}
