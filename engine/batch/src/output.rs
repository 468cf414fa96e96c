//! The bounded buffer into which a codec decompresses, and the result of one of its steps.

use bytes::Bytes;

use crate::error::BodyError;

/// The window size that RFC 8878, section 3.1.1.1.2, recommends for all decoders. Sufficient for
/// levels up to 19.
const ZSTD_WINDOW_LOG_MIN: u32 = 23;

/// The zstd library's default limit.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// The base-2 logarithm of the largest Zstandard window that is accepted with this output limit. A
/// [`Decompressor`] may allocate the window in addition to its output.
pub(crate) fn zstd_window_log(output_bytes_max: usize) -> u32 {
    let log = usize::BITS - output_bytes_max.saturating_sub(1).leading_zeros();
    log.clamp(ZSTD_WINDOW_LOG_MIN, ZSTD_WINDOW_LOG_MAX)
}

pub(crate) enum Step {
    /// Bytes consumed plus bytes produced.
    Progress(usize),
    Ended,
    Uncompressed(Bytes),
}

pub(crate) enum StepError {
    OutputLimit,
    Body(BodyError),
}

impl From<BodyError> for StepError {
    fn from(cause: BodyError) -> Self {
        StepError::Body(cause)
    }
}

/// The output buffer. All codecs allocate output through it, so it enforces the size limit.
pub(crate) struct Output {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Output {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Output {
            bytes: Vec::new(),
            bytes_max,
        }
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns up to `window_bytes` of the most recent output and a writable buffer of
    /// `requested_bytes` after it. The buffer is shortened to end at most one byte past the limit.
    /// The caller must then call [`Self::commit`].
    pub(crate) fn window_and_buffer(
        &mut self,
        window_bytes: usize,
        requested_bytes: usize,
    ) -> (&[u8], &mut [u8]) {
        let used = self.bytes.len();
        let ceiling = self.bytes_max.saturating_add(1);
        let buffer_bytes = requested_bytes.min(ceiling.saturating_sub(used));
        let needed = used + buffer_bytes;
        if needed > self.bytes.capacity() {
            let target = self.bytes.capacity().saturating_mul(2).min(ceiling);
            self.bytes.reserve_exact(target.max(needed) - used);
        }
        self.bytes.resize(needed, 0);
        let (before, buffer) = self.bytes.split_at_mut(used);
        (&before[used.saturating_sub(window_bytes)..], buffer)
    }

    /// Keeps the first `written` bytes of the buffer returned by [`Self::window_and_buffer`], whose
    /// length was `buffer_bytes`.
    pub(crate) fn commit(&mut self, buffer_bytes: usize, written: usize) -> Result<(), StepError> {
        assert!(
            written <= buffer_bytes,
            "decoder wrote past the end of its buffer"
        );
        self.bytes
            .truncate(self.bytes.len() - buffer_bytes + written);
        if self.bytes.len() > self.bytes_max {
            return Err(StepError::OutputLimit);
        }
        Ok(())
    }

    /// Appends uncompressed bytes.
    pub(crate) fn extend(&mut self, chunk: &[u8]) -> Result<(), StepError> {
        let (_, buffer) = self.window_and_buffer(0, chunk.len());
        let buffer_bytes = buffer.len();
        if buffer_bytes < chunk.len() {
            return Err(StepError::OutputLimit);
        }
        buffer.copy_from_slice(chunk);
        self.commit(buffer_bytes, buffer_bytes)
    }

    pub(crate) fn take(&mut self) -> Bytes {
        // A decoder needs room for a whole block, however little the block then contains.
        if self.bytes.capacity() > 2 * self.bytes.len() {
            self.bytes.shrink_to_fit();
        }
        Bytes::from(std::mem::take(&mut self.bytes))
    }

    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }
}
