//! Formats requests, responses and messages for the trace, omitting payloads.

use bytes::Bytes;
use corelog_engine::disk::{DiskReply, DiskRequest, DiskResult, OperationId};
use corelog_engine::ids::BrokerId;
use corelog_engine::log::Preceding;
use corelog_engine::metadata::MetadataRecord;
use corelog_engine::partition::protocol::PeerBody;
use corelog_engine::request::{Request, RequestResult, Response};

use super::broker::Component;
use super::network::Payload;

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
            let from = message.from.to_string();
            let to = message.to.to_string();
            let route = format!(".{core} {} to {}", abbreviate(&from), abbreviate(&to));
            (format!("{partition}{route}"), &message.body)
        }
        Payload::Report(partition, log, report) => {
            let partition = partition.to_string();
            let log = log.to_string();
            return format!(
                "{} log {}: {report:?}",
                abbreviate(&partition),
                abbreviate(&log)
            );
        }
        Payload::Call(call) => {
            return format!("{:?}: {}", call.caller.id, client_request(&call.request));
        }
        Payload::CallResponse(caller, result) => {
            return format!("{:?}: {}", caller.id, response(result));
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
        PeerBody::CopyResponse {
            clean_offset,
            batches,
        } => format!("copy, {} bytes, clean up to {clean_offset}", batches.len()),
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

pub(super) fn request(operation: OperationId, request: &DiskRequest) -> String {
    let description = match request {
        DiskRequest::Write { file, position, .. } => {
            format!(
                "write {file} at {position}, {} bytes",
                request.write_bytes()
            )
        }
        DiskRequest::Replace { file, content } => {
            format!("replace {file} with {} bytes", content.len())
        }
        other => format!("{other:?}"),
    };
    format!("disk {}: {description}", operation.0)
}

pub(super) fn result(operation: OperationId, result: &DiskResult) -> String {
    let description = match result {
        Ok(DiskReply::Bytes(bytes)) => format!("{} bytes", bytes.len()),
        other => format!("{other:?}"),
    };
    format!("disk {} done: {description}", operation.0)
}

pub(super) fn record(record: &MetadataRecord) -> String {
    match record {
        MetadataRecord::TopicCreated(created) => format!(
            "topic {} created as {}, {} partitions",
            created.name,
            created.topic,
            created.partitions.len()
        ),
        other => format!("{other:?}"),
    }
}

pub(super) fn client_request(request: &Request) -> String {
    match request {
        Request::Publish(publish) => {
            let batches = publish.batches.batches().iter().map(|batch| {
                let header = &batch.header;
                let bytes = batch.end - batch.start;
                let records = header.last_offset_delta + 1;
                let id = header.producer_id;
                let epoch = header.producer_epoch;
                let sequence = header.base_sequence;
                format!("({records} records, {bytes} bytes, producer {id}/{epoch}/{sequence})")
            });
            let batches: Vec<String> = batches.collect();
            format!("publish to {}: {}", publish.partition, batches.join(" "))
        }
        other => format!("{other:?}"),
    }
}

pub(super) fn response(response: &RequestResult) -> String {
    match response {
        Ok(Response::ShareFetched(parts)) => {
            let parts = parts.iter().map(|part| match &part.result {
                Ok(leased) => format!("({}: {:?}, {:?})", part.log, leased.lease, leased.ranges),
                Err(rejection) => format!("({}: {rejection:?})", part.log),
            });
            format!("leased {}", parts.collect::<Vec<_>>().join(" "))
        }
        Ok(Response::Fetched(parts)) => {
            let parts = parts.iter().map(|part| match &part.result {
                Ok(fetched) => format!(
                    "({}: {} bytes, {}..{}, stable up to {})",
                    part.partition,
                    fetched.batches.iter().map(Bytes::len).sum::<usize>(),
                    fetched.log_start_offset,
                    fetched.high_watermark,
                    fetched.stable_end()
                ),
                Err(rejection) => format!("({}: {rejection:?})", part.partition),
            });
            let parts: Vec<String> = parts.collect();
            format!("fetched {}", parts.join(" "))
        }
        other => format!("{other:?}"),
    }
}
