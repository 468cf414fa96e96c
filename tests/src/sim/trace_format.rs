//! Formats requests and responses for the trace, omitting payloads.

use bytes::Bytes;
use corelog_engine::disk::{DiskReply, DiskRequest, DiskResult, OperationId};
use corelog_engine::metadata::MetadataRecord;
use corelog_engine::request::{Request, RequestResult, Response};

pub(crate) fn request(operation: OperationId, request: &DiskRequest) -> String {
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

pub(crate) fn result(operation: OperationId, result: &DiskResult) -> String {
    let description = match result {
        Ok(DiskReply::Bytes(bytes)) => format!("{} bytes", bytes.len()),
        other => format!("{other:?}"),
    };
    format!("disk {} done: {description}", operation.0)
}

pub(crate) fn record(record: &MetadataRecord) -> String {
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

pub(crate) fn client_request(request: &Request) -> String {
    match request {
        Request::Publish(publish) => {
            let batches = publish.batches.batches().iter().map(|batch| {
                let header = &batch.header;
                let bytes = batch.end - batch.start;
                let records = header.last_offset_delta + 1;
                let (id, epoch) = (header.producer_id, header.producer_epoch);
                let sequence = header.base_sequence;
                format!("({records} records, {bytes} bytes, producer {id}/{epoch}/{sequence})")
            });
            let batches: Vec<String> = batches.collect();
            format!("publish to {}: {}", publish.partition, batches.join(" "))
        }
        other => format!("{other:?}"),
    }
}

pub(crate) fn response(response: &RequestResult) -> String {
    match response {
        Ok(Response::Fetched(parts)) => {
            let parts = parts.iter().map(|part| match &part.result {
                Ok(fetched) => format!(
                    "({}: {} bytes, {}..{})",
                    part.partition,
                    fetched.batches.iter().map(Bytes::len).sum::<usize>(),
                    fetched.log_start_offset,
                    fetched.high_watermark
                ),
                Err(rejection) => format!("({}: {rejection:?})", part.partition),
            });
            let parts: Vec<String> = parts.collect();
            format!("fetched {}", parts.join(" "))
        }
        other => format!("{other:?}"),
    }
}
