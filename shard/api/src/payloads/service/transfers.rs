//! Streams large payloads between a client and the object store.
//!
//! Invariants:
//! 1. A transfer holds a reservation in [`Pool::Transfers`], which bounds concurrent transfers and
//!    divides them among tenants.
//! 2. An upload that fails, is dropped or outlasts its session stores nothing.
//! 3. A download returns its last bytes only after the size and the digest are verified, unless the
//!    client has announced that it verifies the digest.
//! 4. Every transfer is counted once, with its outcome.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::payload::ObjectId;
use corelog_engine::quota::Rate;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_net::operations::payloads::{Direction, Grant, PayloadHasher, payload_too_large};
use corelog_runtime::timeout;
use corelog_store::Error as StoreError;

use crate::counters::Counter;
use crate::reservation::{Pool, Reservation};
use crate::service::Service;

/// The most memory that an upload uses.
const UPLOAD_MEMORY_BYTES: u64 = 17 << 20;

/// The most memory that a download uses.
const DOWNLOAD_MEMORY_BYTES: u64 = 3 << 20;

/// A reservation is adjusted so that the pool holds at least this many. With fewer, the share that one
/// tenant leaves to the others would not admit a transfer.
const TRANSFERS_MIN: usize = 5;

/// A reservation is adjusted so that the pool holds at most this many, however small the payloads are.
const TRANSFERS_MAX: usize = 64;

/// How long a transfer waits for memory before it is rejected.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of the chunks of a download.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Larger chunks are hashed on the blocking pool.
const INLINE_HASH_BYTES_MAX: usize = 64 << 10;

/// The resources and the outcome of one transfer.
pub(super) struct Transfer {
    service: Service,
    direction: Direction,
    /// The path in the store, once it is known.
    path: String,
    outcome: &'static str,
    reservation: Option<Reservation>,
}

impl Transfer {
    /// Records the error of `result` as the outcome.
    pub fn check<T>(
        &mut self,
        result: Result<T, impl Into<DetailedRejection>>,
    ) -> Result<T, DetailedRejection> {
        result
            .map_err(Into::into)
            .inspect_err(|error| self.outcome = error.rejection.label())
    }

    /// Starts to write an object of at most `size_max` bytes, or of exactly that size if `sha256` is known.
    pub async fn upload(
        mut self,
        id: ObjectId,
        size_max: u64,
        sha256: Option<[u8; 32]>,
        expires_at_ms: u64,
    ) -> Result<Upload, DetailedRejection> {
        self.reserve(size_max.min(UPLOAD_MEMORY_BYTES)).await?;
        self.path = self.service.payload_path(id);
        let expected = sha256.map(|digest| (size_max, digest));
        let object = self
            .service
            .configured_store()
            .map(|store| store.upload(&self.path, size_max, expected));
        let object = self.check(object)?;
        Ok(Upload {
            transfer: self,
            object,
            bytes: 0,
            size_max,
            has_exact_size: sha256.is_some(),
            expires_at_ms,
        })
    }

    async fn reserve(&mut self, bytes: u64) -> Result<(), DetailedRejection> {
        let shard = &self.service.shard;
        let limit = shard.pools.transfer_bytes();
        let bytes = (bytes as usize).clamp(limit / TRANSFERS_MAX, limit / TRANSFERS_MIN);
        let mut reservation = Reservation::new(&shard.pools, Pool::Transfers);
        let reserved = timeout(RESERVE_TIMEOUT, reservation.grow_to(bytes)).await;
        reservation.finish();
        self.reservation = Some(reservation);
        let detail =
            "too many payloads are being transferred; retry later, or raise memory_bytes_per_core";
        self.check(reserved.ok_or_else(|| DetailedRejection::new(Rejection::Overloaded, detail)))
    }

    fn check_store<T>(&mut self, result: Result<T, StoreError>) -> Result<T, DetailedRejection> {
        let result = result.map_err(|error| match error {
            StoreError::NotFound if self.direction == Direction::Download => lost(&self.path, "is missing"),
            StoreError::TooLarge { .. } => payload_too_large(None),
            StoreError::SizeMismatch { expected, actual } => wrong_size(actual, expected),
            StoreError::HashMismatch => DetailedRejection::new(
                Rejection::PayloadMismatch,
                "the SHA-256 digest of the body differs from the one that the upload session announced",
            ),
            // The store logs the cause, which can name buckets and hosts.
            StoreError::NotFound | StoreError::Unavailable(_) | StoreError::Invalid(_) => Rejection::ObjectStoreUnavailable.into(),
        });
        self.check(result)
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.service
            .shard
            .counters
            .increment(Counter::PayloadTransfer(self.direction, self.outcome));
    }
}

/// A payload that is being written to the store.
pub struct Upload {
    transfer: Transfer,
    object: corelog_store::Upload,
    bytes: u64,
    size_max: u64,
    has_exact_size: bool,
    expires_at_ms: u64,
}

impl Upload {
    /// Appends a chunk, at the rate of the tenant's quota.
    pub async fn write(&mut self, mut chunk: Bytes) -> Result<(), DetailedRejection> {
        self.bytes += chunk.len() as u64;
        self.check(self.bytes > self.size_max)?;
        while !chunk.is_empty() {
            let paid = self
                .transfer
                .service
                .meter
                .pace(Rate::UploadBytes, chunk.len())
                .await;
            let part = chunk.split_to(self.transfer.check(paid)?);
            self.transfer.check_store(self.object.write(part).await)?;
        }
        Ok(())
    }

    /// Verifies the payload and stores it durably. Returns its size and digest.
    pub async fn finish(mut self) -> Result<(u64, [u8; 32]), DetailedRejection> {
        self.check(self.has_exact_size && self.bytes != self.size_max)?;
        if !self.has_exact_size {
            let charged = self.transfer.service.meter.charge_payload(self.bytes);
            self.transfer.check(charged)?;
        }
        let stored = self.transfer.check_store(self.object.finish().await)?;
        self.transfer.outcome = "success";
        Ok(stored)
    }

    fn check(&mut self, has_wrong_size: bool) -> Result<(), DetailedRejection> {
        let has_expired = self.transfer.service.shard.now().wall.0 >= self.expires_at_ms;
        let result = if has_wrong_size && self.has_exact_size {
            Err(wrong_size(self.bytes, self.size_max))
        } else if has_wrong_size {
            Err(payload_too_large(None))
        } else if has_expired {
            Err(Rejection::UploadExpired.into())
        } else {
            Ok(())
        };
        self.transfer.check(result)
    }
}

/// A payload that is being read from the store.
pub struct Download {
    transfer: Transfer,
    object: corelog_store::Download,
    /// Bytes that were read from the store but not yet returned.
    buffer: Bytes,
    remaining_bytes: u64,
    hasher: PayloadHasher,
    sha256: [u8; 32],
    /// Whether the last bytes are returned despite a wrong digest, which is still logged and counted.
    pub is_verified_by_client: bool,
}

impl Download {
    /// Returns the next chunk, at the rate of the tenant's quota. The last one carries the reservation.
    pub async fn next(
        &mut self,
    ) -> Result<Option<(Bytes, Option<Reservation>)>, DetailedRejection> {
        if self.remaining_bytes == 0 {
            if self.transfer.outcome != Rejection::ObjectLost.label() {
                self.transfer.outcome = "success";
            }
            return Ok(None);
        }
        while self.buffer.is_empty() {
            let read = self
                .transfer
                .check_store(self.object.next().await.transpose())?;
            let read = read.filter(|chunk| chunk.len() as u64 <= self.remaining_bytes);
            let read = read.ok_or_else(|| lost(&self.transfer.path, "has the wrong size"));
            self.buffer = self.transfer.check(read)?;
        }
        let meter = Rc::clone(&self.transfer.service.meter);
        let paid = meter
            .pace(Rate::DownloadBytes, self.buffer.len().min(CHUNK_BYTES_MAX))
            .await;
        let chunk = self.buffer.split_to(self.transfer.check(paid)?);
        if chunk.len() <= INLINE_HASH_BYTES_MAX {
            self.hasher.update(&chunk);
        } else {
            let mut hasher = std::mem::take(&mut self.hasher);
            let chunk = chunk.clone();
            let hash = move || {
                hasher.update(&chunk);
                hasher
            };
            self.hasher = meter.offload(hash).await;
        }
        self.remaining_bytes -= chunk.len() as u64;
        let is_last = self.remaining_bytes == 0;
        if is_last && !self.hasher.matches(&self.sha256) {
            let error = lost(&self.transfer.path, "has the wrong SHA-256 digest");
            let failed = self.transfer.check(Err(error));
            if !self.is_verified_by_client {
                return failed;
            }
        } else if is_last {
            self.transfer.outcome = "success";
        }
        Ok(Some((
            chunk,
            self.transfer.reservation.take_if(|_| is_last),
        )))
    }
}

/// Transfers of large payloads through the broker.
#[derive(Clone, Copy)]
pub struct Transfers<'a> {
    service: &'a Service,
}

impl Service {
    /// Transfers of large payloads through the broker.
    pub fn transfers(&self) -> Transfers<'_> {
        Transfers { service: self }
    }
}

impl Transfers<'_> {
    /// Starts the upload of a grant. `announced_size` is the length of the body, if it is known.
    pub async fn start_granted_upload(
        self,
        grant: &Grant,
        announced_size: Option<u64>,
    ) -> Result<Upload, DetailedRejection> {
        let mut transfer = self.begin_transfer(Direction::Upload);
        if let Some(size) = announced_size.filter(|size| *size != grant.size) {
            return transfer.check(Err(wrong_size(size, grant.size)));
        }
        transfer
            .upload(
                grant.id,
                grant.size,
                Some(grant.sha256),
                grant.expires_at_ms,
            )
            .await
    }

    /// Starts to read an object of the principal's tenant. The caller has a grant for it, or has read a
    /// message that refers to it.
    pub async fn download(
        self,
        id: ObjectId,
        size: u64,
        sha256: [u8; 32],
    ) -> Result<Download, DetailedRejection> {
        let mut transfer = self.begin_transfer(Direction::Download);
        transfer.path = self.service.payload_path(id);
        let store = transfer.check(self.service.configured_store())?;
        transfer.reserve(size.min(DOWNLOAD_MEMORY_BYTES)).await?;
        let object = store.download(&transfer.path, None).await;
        let object = transfer.check_store(object)?;
        if object.size() != size {
            let error = lost(
                &transfer.path,
                &format!("has {} bytes instead of {size}", object.size()),
            );
            return transfer.check(Err(error));
        }
        Ok(Download {
            transfer,
            object,
            buffer: Bytes::new(),
            remaining_bytes: size,
            hasher: PayloadHasher::default(),
            sha256,
            is_verified_by_client: false,
        })
    }

    pub(super) fn begin_transfer(self, direction: Direction) -> Transfer {
        Transfer {
            service: self.service.clone(),
            direction,
            path: String::new(),
            outcome: "aborted",
            reservation: None,
        }
    }
}

fn wrong_size(actual: u64, expected: u64) -> DetailedRejection {
    let detail = format!(
        "received {actual} bytes, but the upload session is for {expected} bytes; send the whole payload and nothing else"
    );
    DetailedRejection::new(Rejection::PayloadMismatch, detail)
}

fn lost(path: &str, defect: &str) -> DetailedRejection {
    tracing::error!(
        path,
        defect,
        "a payload in the object store is damaged; restore it from a backup"
    );
    DetailedRejection::new(
        Rejection::ObjectLost,
        format!("the stored payload {defect}"),
    )
}
