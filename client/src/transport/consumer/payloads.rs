//! Delivery of records whose payloads are in the object store.
//!
//! Invariants:
//! 1. A reference is never delivered as a record's value.
//! 2. If payloads are loaded, a partition's position passes a reference only when its verified payload
//!    is delivered. If they are streamed, a read that does not complete moves the position back. No commit
//!    therefore includes a record whose read has failed.
//! 3. At most one payload is loaded at a time. Other partitions deliver inline records meanwhile.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use corelog_batch::Record;

use super::Consumer;
use crate::core::{
    ConsumedBatch, ConsumedRecords, ConsumerCore, FetchError, PayloadError, PayloadErrorKind,
    StartAt, StoredPayload,
};
use crate::transport::error::ClientError;
use crate::transport::payloads::{PayloadLoad, Payloads, remove_reference};
use crate::transport::runtime::Runtime;

/// Replaces the references in fetched records.
#[derive(Debug)]
pub(super) struct PayloadLoader<R: Runtime> {
    payloads: Payloads<R>,
    /// [`crate::core::ConsumerSettings::load_payloads`].
    is_enabled: bool,
    current: Option<CurrentLoad<R>>,
}

#[derive(Debug)]
struct CurrentLoad<R: Runtime> {
    partition: i32,
    offset: i64,
    load: PayloadLoad<R>,
    result: Option<Result<Bytes, PayloadError>>,
}

impl<R: Runtime> CurrentLoad<R> {
    /// Whether the partition is still waiting for this payload, after any seek, pause or rebalance.
    fn is_awaited(&self, core: &ConsumerCore) -> bool {
        let topic = self.load.payload.topic.as_str();
        let partition = self.partition;
        core.positions()
            .any(|position| position == (topic, partition, self.offset))
            && !core.paused().any(|paused| paused == (topic, partition))
    }
}

impl<R: Runtime> PayloadLoader<R> {
    pub fn new(payloads: Payloads<R>, is_enabled: bool) -> Self {
        Self {
            payloads,
            is_enabled,
            current: None,
        }
    }

    pub fn stall_reason(&self) -> Option<&str> {
        self.current.as_ref()?.load.stall_reason.as_deref()
    }

    /// Drives the current download, and is ready once when it ends.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.current {
            Some(current) if current.result.is_none() => {
                let polled = current.load.poll(context);
                polled.map(|result| current.result = Some(result))
            }
            _ => Poll::Pending,
        }
    }

    /// Like [`ConsumerCore::next_records`], under the invariants of this module.
    pub fn next_records(
        &mut self,
        core: &mut ConsumerCore,
    ) -> Result<Option<ConsumedRecords>, FetchError> {
        self.current.take_if(|current| !current.is_awaited(core));
        let has_failed = |current: &mut CurrentLoad<R>| matches!(current.result, Some(Err(_)));
        if let Some(failed) = self.current.take_if(has_failed)
            && let Some(Err(error)) = failed.result
        {
            let topic = failed.load.payload.topic;
            core.stop(&topic, failed.partition);
            return Err(FetchError::Payload {
                topic,
                partition: failed.partition,
                offset: failed.offset,
                error,
            });
        }
        core.next_records_with(|batch, records| self.prepare(batch, records))
    }

    /// Returns how many records can be delivered now, or `None` if there is no payload to load.
    fn prepare(&mut self, batch: &ConsumedBatch, records: &mut [Record]) -> Option<usize> {
        let mut references = records
            .iter_mut()
            .enumerate()
            .filter_map(|(index, record)| {
                let payload = StoredPayload::of(&batch.topic, &record.headers)?;
                Some((index, record, payload))
            });
        if !self.is_enabled {
            references.for_each(|(_, record, _)| record.value = None);
            return None;
        }
        let (index, record, payload) = references.next()?;
        if index > 0 {
            return Some(index);
        }
        let partition = batch.partition;
        let offset = record.offset(&batch.header);
        let current = self.current.get_or_insert_with(|| CurrentLoad {
            partition,
            offset,
            load: PayloadLoad::new(&self.payloads, payload.clone()),
            result: None,
        });
        let is_same_partition =
            current.partition == partition && current.load.payload.topic == batch.topic;
        if is_same_partition && current.load.payload != payload {
            // The topic was recreated.
            self.current = None;
        } else if is_same_partition && let Some(Ok(value)) = &current.result {
            record.value = Some(value.clone());
            remove_reference(&mut record.headers);
            self.current = None;
            return Some(1);
        }
        Some(0)
    }
}

/// Moves a partition back to a record when dropped, unless the record's payload was read.
struct Rewind<'a, R: Runtime> {
    consumer: &'a mut Consumer<R>,
    batch: &'a ConsumedRecords,
    offset: Option<i64>,
}

impl<R: Runtime> Drop for Rewind<'_, R> {
    fn drop(&mut self) {
        let core = &mut self.consumer.core;
        let batch = self.batch;
        let Some(offset) = self.offset else { return };
        if core.positions().any(|(topic, partition, position)| {
            batch.topic == topic && batch.partition == partition && position > offset
        }) {
            let _ = core.seek(&batch.topic, batch.partition, StartAt::Offset(offset));
        }
    }
}

impl<R: Runtime> Consumer<R> {
    /// Passes the value of a record of `batch` to `write`: an inline value at once, and a stored
    /// payload in chunks. Group heartbeats continue meanwhile. Use this with
    /// [`ConsumerSettings::load_payloads`](crate::core::ConsumerSettings::load_payloads) set to `false`.
    ///
    /// If the read fails or is canceled, the partition moves back to this record. No commit then
    /// includes it, and [`Consumer::next`] returns it again, so skip the rest of the batch.
    ///
    /// # Errors
    /// [`FetchError::Payload`] with an error of [`PayloadReader::next`](crate::transport::PayloadReader::next)
    /// or of `write`, or a group error.
    pub async fn read_payload(
        &mut self,
        batch: &ConsumedRecords,
        record: &Record,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), ClientError> {
        let offset = record.offset(&batch.header);
        let payloads = self.loader.payloads.clone();
        let mut rewind = Rewind {
            consumer: self,
            batch,
            offset: Some(offset),
        };
        let local = |error| {
            let message = format!("failed to write the payload: {error}");
            PayloadError::new(PayloadErrorKind::Local, message)
        };
        let copy = async {
            let Some(payload) = StoredPayload::of(&batch.topic, &record.headers) else {
                return write(record.value.as_deref().unwrap_or_default()).map_err(local);
            };
            let mut reader = payloads.open(&payload);
            while let Some(chunk) = reader.next().await? {
                write(&chunk).map_err(local)?;
            }
            Ok(())
        };
        let copied = {
            let mut copy = pin!(copy);
            let mut heartbeats = pin!(rewind.consumer.send_heartbeats());
            poll_fn(|context| match copy.as_mut().poll(context) {
                Poll::Ready(copied) => Poll::Ready(Ok(copied)),
                Poll::Pending => heartbeats.as_mut().poll(context).map(Err),
            })
            .await?
        };
        copied.map_err(|error| FetchError::Payload {
            topic: batch.topic.clone(),
            partition: batch.partition,
            offset,
            error,
        })?;
        rewind.offset = None;
        Ok(())
    }
}
