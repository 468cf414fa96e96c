//! Reads the committed offsets, the results and the log, and passes them to the ledger.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use corelog_client::batch::{BatchError, batches, decompress, records, verify_stored_batch};
use corelog_client::tokio::{BrokerConnection, Client};
use corelog_client::transport::{ClientError, wall_ms};
use corelog_client::wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic,
};
use corelog_tools::{Error, StopRequest};

use super::finding::Finding;
use super::ledger::{Key, Scan, Times};
use super::{Canary, REQUEST_TIMEOUT_MS, message};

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
        if is_final && is_complete && pending.count == 0 {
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
    let topic = &canary.options.topic;
    let mut client = match connect(canary).await {
        Ok(client) => client,
        Err(error) => {
            fail(error);
            return Ok(false);
        }
    };
    let count = client.metadata().partition_count(topic);
    let count = count.map_or(1, |count| count.get().cast_signed());
    let mut by_leader: BTreeMap<i32, Vec<Scan>> = BTreeMap::new();
    for partition in 0..count.max(canary.ledger.borrow().partition_count()) {
        let scan = canary.ledger.borrow().start_scan(partition);
        match client.metadata().leader(topic, partition) {
            Some(leader) => by_leader.entry(leader).or_default().push(scan),
            None => fail(ClientError::NoLeader {
                topic: topic.clone(),
            }),
        }
    }
    let offsets = committed_offsets(canary, &mut client).await;
    let offsets = offsets.map_err(&mut fail).unwrap_or_default();
    for (leader, scans) in by_leader {
        let Ok(mut connection) = client.connect_to(leader).await.map_err(&mut fail) else {
            continue;
        };
        for mut scan in scans {
            let partition = scan.partition;
            scan.committed = offsets.get(&partition).copied();
            scan.results = canary.state.results(partition).await?;
            let described = client.metadata().topic(topic);
            let described = described.and_then(|topic| topic.partitions.get(&partition));
            let mut log = LogReader {
                connection: &mut connection,
                topic,
                partition,
                is_replicated: described.is_none_or(|partition| partition.replicas.len() > 1),
            };
            match log.read(canary.id, &mut scan).await {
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

/// Returns the group's offsets by partition. An offset below an acknowledged commit is not a finding yet,
/// because this connection may have reached a former coordinator. The member checks it with its own.
async fn committed_offsets(
    canary: &Canary<'_>,
    client: &mut Client,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    let acknowledged = if canary.has_committed.get() {
        canary.ledger.borrow().commits()
    } else {
        BTreeMap::new()
    };
    let offsets = client.stable_offsets(&canary.options.group).await?;
    let offsets = offsets
        .into_iter()
        .filter(|(topic, ..)| *topic == canary.options.topic);
    let offsets: BTreeMap<i32, i64> = offsets
        .map(|(_, partition, offset)| (partition, offset))
        .collect();
    let mut acknowledged = acknowledged.into_iter();
    if acknowledged.any(|(partition, offset)| *offsets.get(&partition).unwrap_or(&0) < offset) {
        canary.needs_rewind.set(true);
    }
    Ok(offsets)
}

fn judge(canary: &Canary<'_>, scan: &Scan) {
    let times = Times {
        now_ms: wall_ms(),
        window_ms: i64::try_from(canary.options.window.as_millis()).unwrap_or(i64::MAX),
        retention_ms: canary.view.borrow().retention_ms,
    };
    let findings = canary.ledger.borrow_mut().reconcile(scan, times);
    let mut messages: BTreeMap<Finding, Vec<Key>> = BTreeMap::new();
    for (finding, key) in findings {
        messages.entry(finding).or_default().push(key);
    }
    for (finding, keys) in messages {
        let count = keys.len() as u64;
        let partition = scan.partition;
        let id = message::id(canary.id, keys[0]);
        let detail = format!("{count} in partition {partition}, starting with message {id}");
        canary.report(finding, count, &detail);
    }
}

/// Reads one partition from its leader.
struct LogReader<'a> {
    connection: &'a mut BrokerConnection,
    topic: &'a str,
    partition: i32,
    is_replicated: bool,
}

impl LogReader<'_> {
    /// Reads the whole range of the scan. A partial read is an error, because it would look like a loss.
    async fn read(&mut self, canary_id: u64, scan: &mut Scan) -> Result<(), ClientError> {
        scan.log_start_offset = self.list_offset(EARLIEST).await?;
        scan.high_watermark = self.list_offset(LATEST).await?;
        let mut offset = scan.start_offset.max(scan.log_start_offset);
        while offset < scan.high_watermark {
            let next_offset = match self.fetch(offset).await {
                Ok(bytes) => observe(canary_id, bytes, offset, scan),
                // A broker withholds a corrupt batch until another replica has repaired it.
                Err(error) if is_storage_error(&error) && !self.is_replicated => {
                    let end = self.end_of_corruption(offset, scan.high_watermark).await?;
                    let end = end.ok_or(error)?;
                    scan.corrupt.push(offset..end);
                    end
                }
                Err(error) => return Err(error),
            };
            if next_offset == offset {
                return Err(ClientError::Rejected {
                    operation: self.operation(offset),
                    code: ErrorCode::OFFSET_NOT_AVAILABLE,
                    message: Some("the response has no records".to_owned()),
                });
            }
            offset = next_offset;
        }
        Ok(())
    }

    /// Returns the first readable offset after `start`, if `start` is still unreadable then. Otherwise the
    /// whole log may be unavailable, which is not a loss.
    async fn end_of_corruption(
        &mut self,
        start: i64,
        end: i64,
    ) -> Result<Option<i64>, ClientError> {
        for offset in start + 1..end {
            if self.is_readable(offset).await? {
                return Ok((!self.is_readable(start).await?).then_some(offset));
            }
        }
        Ok(None)
    }

    async fn is_readable(&mut self, offset: i64) -> Result<bool, ClientError> {
        match self.fetch(offset).await {
            Err(error) if is_storage_error(&error) => Ok(false),
            fetched => fetched.map(|_| true),
        }
    }

    fn operation(&self, offset: i64) -> String {
        format!(
            "reading {}/{} at offset {offset}",
            self.topic, self.partition
        )
    }

    async fn fetch(&mut self, offset: i64) -> Result<Bytes, ClientError> {
        let request = FetchRequest {
            max_bytes: FETCH_BYTES_MAX,
            topics: vec![FetchTopic {
                topic: self.topic.into(),
                partitions: vec![FetchPartition {
                    partition: self.partition,
                    fetch_offset: offset,
                    partition_max_bytes: FETCH_BYTES_MAX,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let response = self.connection.call(&request, REQUEST_TIMEOUT_MS).await?;
        let Some(data) = response
            .responses
            .iter()
            .find_map(|topic| topic.partitions.first())
        else {
            return Ok(Bytes::new());
        };
        ClientError::check(|| self.operation(offset), data.error_code)?;
        Ok(data.records.to_bytes())
    }

    async fn list_offset(&mut self, timestamp: i64) -> Result<i64, ClientError> {
        let topic = self.topic;
        let partition = self.partition;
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
        let response = self.connection.call(&request, REQUEST_TIMEOUT_MS).await?;
        let result = response
            .topics
            .iter()
            .find_map(|topic| topic.partitions.first());
        ClientError::check_outcome(
            || format!("listing offsets of {topic}/{partition}"),
            result.map(|result| (result.error_code, &None)),
        )?;
        Ok(result.map_or(0, |result| result.offset))
    }
}

fn is_storage_error(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::KAFKA_STORAGE_ERROR)
}

/// Adds the records from `offset` on to the scan, and returns the offset after them.
pub fn observe(canary_id: u64, bytes: Bytes, mut offset: i64, scan: &mut Scan) -> i64 {
    for batch in batches(bytes) {
        // The size limit of the response may truncate its last batch.
        if batch.as_ref().is_err_and(BatchError::is_incomplete) {
            break;
        }
        let decoded = batch.and_then(|(header, batch)| {
            verify_stored_batch(&batch)?;
            let body = decompress(&batch, DECOMPRESSED_BYTES_MAX)?;
            let decoded = records(&header, body).collect::<Result<Vec<_>, _>>()?;
            Ok((header, decoded))
        });
        let Ok((header, decoded)) = decoded else {
            // The header may be wrong too, so only one offset is skipped.
            scan.corrupt.push(offset..offset + 1);
            return offset + 1;
        };
        for record in decoded {
            if record.offset(&header) >= offset
                && let Some(message) = message::parse(canary_id, &record)
            {
                scan.observe(message.key, record.offset(&header));
            }
        }
        offset = offset.max(header.next_offset());
    }
    offset
}
