//! Decodes fetched batches into messages, incrementally and within the memory budget.

use bytes::Bytes;
use corelog_batch::batches;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::rejection::Rejection;
use corelog_net::http::{BatchReadError, Message, MessageReader, NextBatch, PendingBatch};
use corelog_runtime::yield_now;

use super::context::INLINE_WORK_BYTES_MAX;
use crate::reservation::Reservation;

/// Bytes decompressed per step.
const DECOMPRESS_STEP_BYTES: usize = 256 << 10;

/// Decodes the batches of several partitions until the reader is full. Yields to other tasks every
/// [`INLINE_WORK_BYTES_MAX`] bytes and reserves memory as the decompressed data grows.
pub(super) struct BatchDecoder {
    reader: MessageReader,
    reservation: Reservation,
    bytes_since_yield: usize,
}

impl BatchDecoder {
    /// Creates a decoder that grows `reservation` as it decompresses. The initial size is
    /// arbitrary.
    pub(super) fn new(reader: MessageReader, reservation: Reservation) -> Self {
        Self {
            reader,
            reservation,
            bytes_since_yield: 0,
        }
    }

    /// The reader that collects the messages.
    pub(super) fn reader(&mut self) -> &mut MessageReader {
        &mut self.reader
    }

    /// Returns the decoded messages and their memory reservation.
    pub(super) fn finish(self) -> (Vec<Message>, Reservation) {
        (self.reader.into_messages(), self.reservation)
    }

    /// Decodes one partition's batches starting at offset `next`, and advances `next`.
    ///
    /// # Errors
    /// A rejection with details if a batch cannot be decoded, or if memory runs out before the
    /// first message.
    pub(super) async fn read(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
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
                let Some(body) = self.decompress(&mut batch).await.map_err(to_error)? else {
                    return self.stop_for_memory();
                };
                let decoded = self.reader.read_records(topic, partition, &batch, body);
                *next = decoded.map_err(to_error)?;
            }
        }
        Ok(())
    }

    /// Returns the decompressed body of a batch, or `None` if the memory budget is exhausted.
    async fn decompress(
        &mut self,
        batch: &mut PendingBatch,
    ) -> Result<Option<Bytes>, BatchReadError> {
        let mut reserved_bytes = 0;
        loop {
            let body = batch.decompress_step(DECOMPRESS_STEP_BYTES)?;
            let (memory_bytes, processed_bytes) = match &body {
                Some(body) => (batch.body_memory_bytes(body), body.len()),
                None => (batch.memory_bytes(), DECOMPRESS_STEP_BYTES),
            };
            if memory_bytes > reserved_bytes {
                let additional_bytes = memory_bytes - reserved_bytes;
                if !self.reservation.try_grow(additional_bytes) {
                    return Ok(None);
                }
                reserved_bytes = memory_bytes;
            }
            self.bytes_since_yield += processed_bytes;
            if self.bytes_since_yield >= INLINE_WORK_BYTES_MAX {
                self.bytes_since_yield = 0;
                yield_now().await;
            }
            if body.is_some() {
                return Ok(body);
            }
        }
    }

    /// Ends the response with the messages decoded so far. Fails if there are none.
    fn stop_for_memory(&mut self) -> Result<(), (Rejection, Option<String>)> {
        if self.reader.close() {
            return Ok(());
        }
        let detail = "not enough memory to decompress the next batch; retry later";
        Err((Rejection::Overloaded, Some(detail.to_owned())))
    }
}
