//! Produce requests that are larger than the core's memory budget.
//!
//! Clients retry after a closed connection, and only a per-partition error code makes them stop. The request
//! is therefore streamed through, keeping its topics and partitions and discarding its records.

use bytes::Bytes;
use corelog_wire::DecodeError;

use super::frame_reader::FrameReader;
use crate::kafka::call::Disconnect;
use crate::reservation::ADMIN_REQUEST_BYTES;

/// First Produce version with compact lengths and tagged fields (KIP-482).
const FLEXIBLE_FROM: i64 = 9;

/// First Produce version that identifies topics by id (KIP-516).
const TOPIC_IDS_FROM: i64 = 13;

/// Reads a Produce frame of `length` bytes and returns the same request with empty records.
///
/// # Errors
/// If the connection fails, the frame is malformed, or the remaining fields are themselves too large.
pub(super) async fn read_without_records(
    reader: &mut FrameReader,
    length: usize,
) -> Result<Bytes, Disconnect> {
    let mut filter = Filter {
        reader,
        length,
        consumed: 0,
        is_flexible: false,
        output: Vec::new(),
    };
    filter.copy(2).await?; // API key
    let version = filter.integer(2).await?;
    filter.copy(4).await?; // correlation id
    filter.string().await?; // client id, never compact
    filter.is_flexible = version >= FLEXIBLE_FROM;
    filter.tagged_fields().await?;
    filter.string().await?; // transactional id
    filter.copy(6).await?; // acks, timeout
    for _ in 0..filter.length(4).await? {
        if version >= TOPIC_IDS_FROM {
            filter.copy(16).await?;
        } else {
            filter.string().await?;
        }
        for _ in 0..filter.length(4).await? {
            filter.copy(4).await?; // partition index
            filter.discard_records().await?;
            filter.tagged_fields().await?;
        }
        filter.tagged_fields().await?;
    }
    filter.copy(length - filter.consumed).await?;
    Ok(filter.output.into())
}

/// Copies fields from the stream to `output`.
struct Filter<'a> {
    reader: &'a mut FrameReader,
    length: usize,
    consumed: usize,
    is_flexible: bool,
    output: Vec<u8>,
}

impl Filter<'_> {
    async fn consume(&mut self, count: usize, keep: bool) -> Result<(), Disconnect> {
        let end = self.consumed.saturating_add(count);
        if end > self.length {
            return Err(Disconnect::from(DecodeError::Truncated {
                needed: count,
                remaining: self.length - self.consumed,
            }));
        }
        if keep && self.output.len() + count > ADMIN_REQUEST_BYTES {
            return Err(Disconnect::TooLarge(self.length));
        }
        while self.consumed < end {
            let chunk = self.reader.chunk(end - self.consumed).await?;
            self.consumed += chunk.len();
            if keep {
                self.output.extend_from_slice(chunk);
            }
        }
        Ok(())
    }

    async fn copy(&mut self, count: usize) -> Result<(), Disconnect> {
        self.consume(count, true).await
    }

    /// A signed big-endian integer of `width` bytes.
    async fn integer(&mut self, width: usize) -> Result<i64, Disconnect> {
        self.copy(width).await?;
        let bytes = &self.output[self.output.len() - width..];
        let sign = -i64::from(bytes[0] >> 7);
        Ok(bytes
            .iter()
            .fold(sign, |value, byte| value << 8 | i64::from(*byte)))
    }

    async fn varint(&mut self) -> Result<usize, Disconnect> {
        let mut value = 0;
        for shift in (0..32).step_by(7) {
            let byte = self.integer(1).await?;
            value |= ((byte & 0x7f) as usize) << shift;
            if byte >= 0 {
                return Ok(value);
            }
        }
        Err(Disconnect::from(DecodeError::VarintOverflow))
    }

    /// A length prefix, `width` bytes wide unless compact. Null counts as zero.
    async fn length(&mut self, width: usize) -> Result<usize, Disconnect> {
        Ok(if self.is_flexible {
            self.varint().await?.saturating_sub(1)
        } else {
            usize::try_from(self.integer(width).await?).unwrap_or(0)
        })
    }

    async fn string(&mut self) -> Result<(), Disconnect> {
        let length = self.length(2).await?;
        self.copy(length).await
    }

    async fn tagged_fields(&mut self) -> Result<(), Disconnect> {
        if self.is_flexible {
            for _ in 0..self.varint().await? {
                self.varint().await?;
                let length = self.varint().await?;
                self.copy(length).await?;
            }
        }
        Ok(())
    }

    async fn discard_records(&mut self) -> Result<(), Disconnect> {
        let start = self.output.len();
        let length = self.length(4).await?;
        self.output.truncate(start);
        let empty: &[u8] = if self.is_flexible { &[1] } else { &[0; 4] };
        self.output.extend_from_slice(empty);
        self.consume(length, false).await
    }
}
