//! Splits the concatenated batches of a produce request, fetch response or log segment.

use std::iter::FusedIterator;

use bytes::Bytes;

use crate::error::BatchError;
use crate::header::BatchHeader;

/// Splits `bytes` into batches without copying. Parses the headers, but does not validate bodies or
/// CRCs.
///
/// Iteration stops after the first error. [`BatchError::Incomplete`] means that the last batch is
/// truncated. This is normal in a fetch response, and the client should fetch that batch again. Any
/// other error indicates corruption.
pub fn batches(bytes: Bytes) -> Batches {
    Batches {
        rest: bytes,
        position: 0,
        failed: false,
    }
}

/// Iterator over the batches of a concatenation; see [`batches`].
#[derive(Clone, Debug)]
pub struct Batches {
    rest: Bytes,
    position: usize,
    failed: bool,
}

impl Batches {
    /// Byte position of the next batch, which is the total size of the batches returned so far.
    pub fn position(&self) -> usize {
        self.position
    }

    /// The unconsumed input.
    pub fn rest(&self) -> &Bytes {
        &self.rest
    }
}

impl Iterator for Batches {
    type Item = Result<(BatchHeader, Bytes), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed || self.rest.is_empty() {
            return None;
        }
        let header = match BatchHeader::parse(&self.rest) {
            Ok(header) => header,
            Err(error) => {
                self.failed = true;
                return Some(Err(error));
            }
        };
        let batch_bytes = header.batch_bytes();
        if self.rest.len() < batch_bytes {
            self.failed = true;
            return Some(Err(BatchError::Incomplete {
                needed_bytes: batch_bytes,
                available_bytes: self.rest.len(),
            }));
        }
        let batch = self.rest.split_to(batch_bytes);
        self.position += batch_bytes;
        Some(Ok((header, batch)))
    }
}

impl FusedIterator for Batches {}
