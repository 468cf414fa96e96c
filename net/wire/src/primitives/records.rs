//! Record batches, held by reference.

use bytes::Bytes;

/// The concatenated record batches of one partition. Decoding yields one chunk, while a broker may
/// supply several from its cache. Encoding and decoding never copy them.
#[derive(Debug, Clone, Default)]
pub enum Records {
    /// No batches.
    #[default]
    Empty,
    /// One contiguous chunk.
    Chunk(Bytes),
    /// Multiple consecutive chunks.
    Chunks(Vec<Bytes>),
}

impl Records {
    /// The chunks in order.
    pub fn chunks(&self) -> &[Bytes] {
        match self {
            Self::Empty => &[],
            Self::Chunk(chunk) => core::slice::from_ref(chunk),
            Self::Chunks(chunks) => chunks,
        }
    }

    /// Total size in bytes.
    pub fn bytes_len(&self) -> usize {
        self.chunks().iter().map(Bytes::len).sum()
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.bytes_len() == 0
    }

    /// Returns the batches as one contiguous buffer. Copies only for [`Records::Chunks`], which
    /// decoding never produces.
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::Empty => Bytes::new(),
            Self::Chunk(chunk) => chunk.clone(),
            Self::Chunks(chunks) => chunks.concat().into(),
        }
    }
}

impl From<Bytes> for Records {
    fn from(chunk: Bytes) -> Self {
        if chunk.is_empty() {
            Self::Empty
        } else {
            Self::Chunk(chunk)
        }
    }
}

impl From<Vec<Bytes>> for Records {
    fn from(chunks: Vec<Bytes>) -> Self {
        Self::Chunks(chunks)
    }
}

impl PartialEq for Records {
    /// Compares contents, ignoring chunk boundaries.
    fn eq(&self, other: &Self) -> bool {
        let bytes = |records: &Self| -> usize { records.bytes_len() };
        bytes(self) == bytes(other)
            && self
                .chunks()
                .iter()
                .flatten()
                .eq(other.chunks().iter().flatten())
    }
}

impl Eq for Records {}
