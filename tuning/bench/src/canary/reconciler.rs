//! Reads the committed offsets, the results and the log, and passes them to the ledger.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_client::batch::{BatchError, batches, decompress, records, verify_stored_batch};
use corelog_client::tokio::{BrokerConnection, Client};
use corelog_client::transport::{ClientError, wall_ms};
use corelog_client::wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic,
};

use super::finding::Finding;
use super::ledger::{Key, Scan, Times};
use super::{Canary, REQUEST_TIMEOUT_MS, message};
use crate::{Error, StopRequest};

/// The time between reconciliations once publishing has ended.
const FINAL_INTERVAL: Duration = Duration::from_millis(200);
const FETCH_BYTES_MAX: i32 = 1 << 20;
const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Reconciles until publishing has ended and a complete reconciliation leaves no message pending.
pub async fn run(canary: &Canary<'_>, publishing_ended: &StopRequest) -> Result<(), Error> {
    loop {
        let is_final = publishing_ended.is_requested();
        let is_complete = reconcile(canary).await?;
        if is_complete {
            canary.metrics.set_reconciled();
        }
        let pending = canary.ledger.borrow().pending();
        canary.metrics.set_pending(pending);
        if is_final && is_complete && pending.0 == 0 {
            return Ok(());
        }
        tokio::select! {
            () = tokio::time::sleep(canary.options.reconcile_interval) => {}
            () = publishing_ended.until_requested() => tokio::time::sleep(FINAL_INTERVAL).await,
        }
    }
}

/// Checks the partitions that are available. Returns whether all were.
async fn reconcile(canary: &Canary<'_>) -> Result<bool, Error> {
    let mut is_complete = true;
    let mut fail = |error: ClientError| {
        canary.on_error("reconcile", &error);
        is_complete = false;
    };
    let (topic, group) = (&canary.options.topic, &canary.options.group);
    let mut client = match connect(canary).await {
        Ok(client) => client,
        Err(error) => {
            fail(error);
            return Ok(false);
        }
    };
    let count = client.metadata().partition_count(topic);
    let count = count.map_or(1, |it| it.get().cast_signed());
    let mut by_leader: BTreeMap<i32, Vec<(i32, Scan)>> = BTreeMap::new();
    for partition in 0..count.max(canary.ledger.borrow().partition_count()) {
        let scan = canary.ledger.borrow().start_scan(partition);
        match client.metadata().leader(topic, partition) {
            Some(leader) => by_leader.entry(leader).or_default().push((partition, scan)),
            None => fail(ClientError::NoLeader {
                topic: topic.clone(),
            }),
        }
    }
    let offsets = client.stable_offsets(group).await;
    let offsets = offsets.map_err(&mut fail).unwrap_or_default();
    for (leader, scans) in by_leader {
        let Ok(mut connection) = client.connect_to(leader).await.map_err(&mut fail) else {
            continue;
        };
        for (partition, mut scan) in scans {
            let committed = offsets
                .iter()
                .find(|it| it.0 == *topic && it.1 == partition);
            scan.committed = committed.map(|it| it.2);
            scan.results = canary.state.results(partition).await?;
            match read_log(canary, &mut connection, partition, &mut scan).await {
                Ok(()) => judge(canary, &scan),
                Err(error @ ClientError::Rejected { .. }) => fail(error),
                Err(error) => {
                    fail(error);
                    break;
                }
            }
        }
    }
    Ok(is_complete)
}

async fn connect(canary: &Canary<'_>) -> Result<Client, ClientError> {
    let mut client = canary.connect().await?;
    let topic = canary.options.topic.as_str();
    client.refresh_metadata(Some(&[topic])).await?;
    Ok(client)
}

fn judge(canary: &Canary<'_>, scan: &Scan) {
    let times = Times {
        now_ms: wall_ms(),
        window_ms: i64::try_from(canary.options.window.as_millis()).unwrap_or(i64::MAX),
        retention_ms: canary.view.borrow().retention_ms,
    };
    let findings = canary.ledger.borrow_mut().reconcile(scan, times);
    let mut counts: BTreeMap<Finding, (Key, u64)> = BTreeMap::new();
    for (finding, key) in findings {
        counts.entry(finding).or_insert((key, 0)).1 += 1;
    }
    for (finding, (first, count)) in counts {
        let (partition, id) = (first.0, message::id(canary.id, first));
        let detail = format!("{count} in partition {partition}, starting with message {id}");
        canary.report(finding, count, &detail);
    }
}

/// Reads the whole range of the scan. A partial read is an error, because it would look like a loss.
async fn read_log(
    canary: &Canary<'_>,
    connection: &mut BrokerConnection,
    partition: i32,
    scan: &mut Scan,
) -> Result<(), ClientError> {
    let topic = canary.options.topic.as_str();
    scan.log_start_offset = list_offset(connection, topic, partition, EARLIEST).await?;
    scan.high_watermark = list_offset(connection, topic, partition, LATEST).await?;
    let mut offset = scan.start_offset.max(scan.log_start_offset);
    while offset < scan.high_watermark {
        let request = FetchRequest {
            max_bytes: FETCH_BYTES_MAX,
            topics: vec![FetchTopic {
                topic: topic.into(),
                partitions: vec![FetchPartition {
                    partition,
                    fetch_offset: offset,
                    partition_max_bytes: FETCH_BYTES_MAX,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let response = connection.call(&request, REQUEST_TIMEOUT_MS).await?;
        let operation = format!("reading {topic}/{partition} at offset {offset}");
        let mut next_offset = offset;
        for data in response.responses.iter().flat_map(|it| &it.partitions) {
            ClientError::check(|| operation.clone(), data.error_code)?;
            let observed = observe(canary.id, data.records.to_bytes(), offset, scan);
            next_offset = observed.map_err(|error| ClientError::Rejected {
                operation: operation.clone(),
                code: ErrorCode::CORRUPT_MESSAGE,
                message: Some(error.to_string()),
            })?;
        }
        if next_offset == offset {
            return Err(ClientError::Rejected {
                operation,
                code: ErrorCode::OFFSET_NOT_AVAILABLE,
                message: Some("the response has no records".to_owned()),
            });
        }
        offset = next_offset;
    }
    Ok(())
}

/// Adds the records from `offset` on to the scan, and returns the offset after them.
fn observe(
    canary_id: u64,
    bytes: bytes::Bytes,
    mut offset: i64,
    scan: &mut Scan,
) -> Result<i64, BatchError> {
    for batch in batches(bytes) {
        let (header, batch) = match batch {
            // The size limit of the response may truncate its last batch.
            Err(error) if error.is_incomplete() => break,
            batch => batch?,
        };
        verify_stored_batch(&batch)?;
        for record in records(&header, decompress(&batch, DECOMPRESSED_BYTES_MAX)?) {
            let record = record?;
            if record.offset(&header) >= offset
                && let Some((key, _)) = message::parse(canary_id, &record)
            {
                scan.observe(key, record.offset(&header));
            }
        }
        offset = offset.max(header.next_offset());
    }
    Ok(offset)
}

async fn list_offset(
    connection: &mut BrokerConnection,
    topic: &str,
    partition: i32,
    timestamp: i64,
) -> Result<i64, ClientError> {
    let request = ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: topic.into(),
            partitions: vec![ListOffsetsPartition {
                partition_index: partition,
                timestamp,
                ..ListOffsetsPartition::default()
            }],
        }],
        ..ListOffsetsRequest::default()
    };
    let response = connection.call(&request, REQUEST_TIMEOUT_MS).await?;
    let result = response.topics.iter().find_map(|it| it.partitions.first());
    ClientError::check_outcome(
        || format!("listing offsets of {topic}/{partition}"),
        result.map(|it| (it.error_code, &None)),
    )?;
    Ok(result.map_or(0, |it| it.offset))
}
