//! Decodes fetched batches into messages, incrementally and within the memory budget.

use bytes::Bytes;
use corelog_batch::batches;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_net::http::{BatchReadError, Message, MessageReader, NextBatch, PendingBatch};
use corelog_runtime::tenants::consume_bytes;

use crate::reservation::Reservation;
use crate::service::Service;

/// Bytes decompressed per step.
const DECOMPRESS_STEP_BYTES: usize = 256 << 10;

/// The records of a larger body are read on another thread, because that takes one step.
const INLINE_BODY_BYTES_MAX: usize = 2 << 20;

/// The memory for JSON is reserved in steps of at least this many bytes.
const JSON_STEP_BYTES: usize = 64 << 10;

/// Decodes the batches of several partitions until the reader is full. Yields to other tasks, and
/// reserves memory for the decompressed data and for the JSON of the messages.
pub(crate) struct BatchDecoder<'a> {
    service: &'a Service,
    reader: MessageReader,
    reservation: Reservation,
    /// The part of the reservation with which the fetch was admitted.
    fetched_bytes: usize,
    /// The part of the reservation that is for JSON.
    json_bytes: usize,
}

/// The result of a [`BatchDecoder`].
pub(crate) struct Decoded {
    pub messages: Vec<Message>,
    /// The approximate size of the messages in JSON.
    pub json_bytes: usize,
    /// The memory of the messages and their JSON.
    pub reservation: Reservation,
}

impl<'a> BatchDecoder<'a> {
    /// Creates a decoder that grows `reservation` as it decompresses. The initial size is
    /// arbitrary.
    pub(crate) fn new(
        service: &'a Service,
        reader: MessageReader,
        reservation: Reservation,
    ) -> Self {
        Self {
            service,
            reader,
            fetched_bytes: reservation.bytes(),
            reservation,
            json_bytes: 0,
        }
    }

    /// The reader that collects the messages.
    pub(crate) fn reader(&mut self) -> &mut MessageReader {
        &mut self.reader
    }

    /// Returns the decoded messages.
    pub(crate) fn finish(self) -> Decoded {
        let (reader, reservation) = self.into_parts();
        Decoded {
            json_bytes: reader.json_bytes(),
            messages: reader.into_messages(),
            reservation,
        }
    }

    /// Returns the reader, and the memory of its messages and their JSON.
    pub(crate) fn into_parts(mut self) -> (MessageReader, Reservation) {
        self.reservation
            .charge(self.reader.json_bytes() - self.json_bytes);
        (self.reader, self.reservation)
    }

    /// Decodes one partition's batches starting at offset `next`, and advances `next`.
    ///
    /// # Errors
    /// A rejection with details if a batch cannot be decoded, or if memory runs out before the
    /// first message.
    pub(crate) async fn read(
        &mut self,
        topic: &str,
        partition: PartitionId,
        next: &mut Offset,
        regions: Vec<Bytes>,
    ) -> Result<(), (Rejection, Option<String>)> {
        let to_error = |error: BatchReadError| (error.rejection(), Some(error.to_string()));
        for region in regions {
            let mut batches = batches(region);
            loop {
                let mut batch = match self
                    .reader
                    .next_batch(*next, &mut batches)
                    .map_err(to_error)?
                {
                    NextBatch::Pending(batch) => batch,
                    NextBatch::End(end) => {
                        *next = end;
                        break;
                    }
                };
                *next = batch.start_offset();
                let reserved_bytes = self.reservation.bytes();
                let Some(body) = self.decompress(&mut batch).await.map_err(to_error)? else {
                    return self.stop_for_memory();
                };
                let earlier_messages = self.reader.messages_mut().len();
                let decoded = self.read_records(topic, partition, batch, body).await;
                *next = decoded.map_err(to_error)?;
                if self.reader.messages_mut().len() == earlier_messages {
                    // No message keeps the decompressed body.
                    self.reservation.shrink_to(reserved_bytes);
                }
                if !self.reserve_json() {
                    let dropped = self.reader.close_at(earlier_messages.max(1));
                    *next = dropped.unwrap_or(*next);
                    if earlier_messages == 0 && !self.reserve_json() && !self.overdraw() {
                        *next = self.reader.close_at(0).unwrap_or(*next);
                    }
                    return self.stop_for_memory();
                }
            }
        }
        Ok(())
    }

    async fn read_records(
        &mut self,
        topic: &str,
        partition: PartitionId,
        batch: Box<PendingBatch>,
        body: Bytes,
    ) -> Result<Offset, BatchReadError> {
        let body_bytes = body.len();
        if body_bytes <= INLINE_BODY_BYTES_MAX {
            let next = self.reader.read_records(topic, partition, &batch, body);
            consume_bytes(body_bytes).await;
            return next;
        }
        let mut reader = std::mem::take(&mut self.reader);
        let topic = topic.to_owned();
        let read = move || {
            let next = reader.read_records(&topic, partition, &batch, body);
            (reader, next)
        };
        let (reader, next) = self.service.meter().offload(read).await;
        self.reader = reader;
        next
    }

    /// Returns whether the budget has room for the JSON of the messages so far.
    fn reserve_json(&mut self) -> bool {
        let additional_bytes = self.reader.json_bytes() - self.json_bytes;
        if additional_bytes < JSON_STEP_BYTES {
            return true;
        }
        let has_grown = self.reservation.try_grow(additional_bytes);
        if has_grown {
            self.json_bytes += additional_bytes;
        }
        has_grown
    }

    /// Charges the JSON so far beyond the budget, so that every message that can be decompressed can be
    /// read. JSON that is far larger than the fetched batches fails while the budget is already overdrawn.
    fn overdraw(&mut self) -> bool {
        let json_bytes = self.reader.json_bytes();
        let has_room = json_bytes <= 3 * self.fetched_bytes || self.reservation.try_grow(1);
        if has_room {
            self.reservation.charge(json_bytes - self.json_bytes);
            self.json_bytes = json_bytes;
        }
        has_room
    }

    /// Returns the decompressed body of a batch, or `None` if the memory budget is exhausted.
    async fn decompress(
        &mut self,
        batch: &mut PendingBatch,
    ) -> Result<Option<Bytes>, BatchReadError> {
        let mut reserved_bytes = 0;
        loop {
            let body = batch.decompress_step(DECOMPRESS_STEP_BYTES)?;
            let memory_bytes = match &body {
                Some(body) => batch.body_memory_bytes(body),
                None => batch.memory_bytes(),
            };
            if memory_bytes > reserved_bytes {
                let additional_bytes = memory_bytes - reserved_bytes;
                if !self.reservation.try_grow(additional_bytes) {
                    return Ok(None);
                }
                reserved_bytes = memory_bytes;
            }
            if body.is_some() {
                return Ok(body);
            }
            consume_bytes(DECOMPRESS_STEP_BYTES).await;
        }
    }

    /// Ends the response with the messages decoded so far. Fails if there are none.
    fn stop_for_memory(&mut self) -> Result<(), (Rejection, Option<String>)> {
        let count = self.reader.messages_mut().len();
        self.reader.close_at(count);
        if count > 0 {
            return Ok(());
        }
        let detail = "not enough memory to decompress the next batch; retry later";
        Err((Rejection::Overloaded, Some(detail.to_owned())))
    }
}
