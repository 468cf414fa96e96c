//! Validates the batches of one partition in steps, so that they delay other requests by at most one time slice.
//!
//! Invariant: a batch is decompressed beyond its first slice only with one of the core's validation permits. No request waits
//! for a quota while it holds one.

use bytes::Bytes;
use corelog_batch::Compression;
use corelog_engine::batch_validation::{
    BatchValidator, Progress, PublishRejection, PublishRules, VerifiedBatches,
};
use corelog_runtime::{tenants, yield_now};

use crate::semaphore::Permit;
use crate::service::Service;

/// Bytes that batch validation decompresses before it yields.
const SLICE_BYTES: usize = 256 << 10;

/// The cost of creating a decoder and its first buffer, in decompressed bytes.
const DECODER_COST_BYTES: usize = 8 << 10;

/// Batches above this size, before or after decompression, are validated on another thread. Their records
/// are checked in one step, which takes milliseconds per mebibyte if they consist of empty headers.
const INLINE_BYTES_MAX: usize = 2 << 20;

/// Bytes that one step decompresses on another thread. A permit is passed on between steps.
const OFFLOADED_SLICE_BYTES: usize = 16 << 20;

/// A validation in progress.
pub(super) struct Validation {
    pub(super) validator: BatchValidator,
    /// The size of the batches as received, in bytes.
    pub(super) received: usize,
    /// The bytes that were decompressed before the current batch.
    batch_start: usize,
    /// The bytes that were decompressed before the latest step.
    step_start: usize,
    permit: Option<Permit>,
}

impl Validation {
    #[inline(always)]
    pub(super) fn new(records: Bytes, rules: PublishRules) -> Self {
        Self {
            received: records.len(),
            validator: BatchValidator::new(records, rules),
            batch_start: 0,
            step_start: 0,
            permit: None,
        }
    }

    /// Whether the next step must be [`Self::step_on_thread`].
    #[inline]
    pub(super) fn needs_thread(&self) -> bool {
        let decompressed = self.validator.decompressed_bytes() - self.batch_start;
        self.received.max(decompressed) > INLINE_BYTES_MAX
    }

    #[inline]
    pub(super) fn step(&mut self) -> Result<Progress, PublishRejection> {
        self.step_start = self.validator.decompressed_bytes();
        self.validator.step(SLICE_BYTES)
    }

    /// Whether the validated `batches` can be stored at no cost beyond their size as received.
    #[inline]
    pub(super) fn is_as_received(&self, batches: &VerifiedBatches) -> bool {
        self.validator.decompressed_bytes() == 0
            && batches.bytes().len() <= self.received
            && self.missing_compression(batches).is_none()
    }

    /// The compression that the validated `batches` must be given, if any.
    #[inline]
    pub(super) fn missing_compression(&self, batches: &VerifiedBatches) -> Option<Compression> {
        let compression = self.validator.compression();
        compression.filter(|compression| !batches.uses_codec(compression.codec))
    }

    pub(super) async fn step_on_thread(
        &mut self,
        service: &Service,
    ) -> Result<Progress, PublishRejection> {
        self.step_start = self.validator.decompressed_bytes();
        if self.permit.is_none() {
            self.permit = Some(service.shard.validation_permits.acquire().await);
        }
        let empty = BatchValidator::new(Bytes::new(), PublishRules::PERMISSIVE);
        let mut moved = std::mem::replace(&mut self.validator, empty);
        let step = move || {
            let progress = moved.step(OFFLOADED_SLICE_BYTES);
            (moved, progress)
        };
        let progress;
        (self.validator, progress) = service.meter.offload(step).await;
        progress
    }

    /// Follows a step that has ended within a batch.
    pub(super) async fn pause(&mut self, service: &Service) {
        let permits = &service.shard.validation_permits;
        if self.permit.is_none() {
            self.permit = permits.try_acquire();
        }
        if self.permit.is_none() {
            // Any number of connections can wait here.
            self.validator.release_memory();
            self.permit = Some(permits.acquire().await);
        }
        yield_now().await;
    }

    /// Follows a step that has ended with a batch. Returns the permit, and yields in proportion to the step's work.
    pub(super) fn end_batch(&mut self) -> corelog_runtime::Yield {
        self.permit = None;
        self.batch_start = self.validator.decompressed_bytes();
        match self.batch_start - self.step_start {
            0 => tenants::consume_entries(0),
            bytes => tenants::consume_bytes(bytes + DECODER_COST_BYTES),
        }
    }
}
