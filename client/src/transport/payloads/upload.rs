//! Uploads: one pass over the source computes the digest, and a second pass sends the bytes.

use std::io::{self, Read, Seek};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use corelog_wire::{ErrorCode, OpenUploadRequest, OpenUploadResponse, WireString};
use sha2::{Digest, Sha256};

use super::{CHUNK_BYTES, Payloads, header, parse_url, yield_now};
use crate::core::{ConnectionError, PayloadError, PayloadErrorKind};
use crate::transport::clock::wall_ms;
use crate::transport::error::ClientError;
use crate::transport::runtime::Runtime;

/// How long a cluster that accepts no uploads is not asked again.
const UNSUPPORTED_RECHECK_MS: u64 = 60_000;
/// A 4xx status may only mean that the URL has expired, so it is final after this many attempts.
const REJECTIONS_MAX: u32 = 3;

/// A payload to upload.
pub(in crate::transport) struct Upload<'a, S, P> {
    pub topic: &'a str,
    pub source: S,
    pub size: u64,
    /// Receives the number of bytes sent in the current attempt, and the size.
    pub on_progress: P,
    /// No attempt starts after this much time.
    pub timeout_ms: u64,
}

impl<S: Read + Seek, P: FnMut(u64, u64)> Upload<'_, S, P> {
    /// Reads the chunk at `position`. Chunks must be read in order, starting at zero.
    fn read(&mut self, position: u64, chunk: &mut Vec<u8>) -> Result<(), PayloadError> {
        if position == 0 {
            self.source.rewind().map_err(|error| source_error(&error))?;
        }
        let length = (self.size - position).min(CHUNK_BYTES as u64) as usize;
        if chunk.len() != length {
            *chunk = vec![0; length];
        }
        let read = self.source.read_exact(chunk);
        read.map_err(|error| source_error(&error))
    }

    async fn sha256(&mut self) -> Result<Bytes, PayloadError> {
        let mut hasher = Sha256::new();
        let mut chunk = Vec::new();
        for position in (0..self.size).step_by(CHUNK_BYTES) {
            self.read(position, &mut chunk)?;
            hasher.update(&chunk);
            yield_now().await;
        }
        Ok(Bytes::copy_from_slice(&hasher.finalize()))
    }
}

impl<R: Runtime> Payloads<R> {
    /// Uploads a payload for `topic` without publishing it. Returns the value for the header `corelog.upload-id`.
    ///
    /// # Errors
    /// If the cluster has no object store, rejects the upload, or is unavailable for [`crate::transport::ClientSettings::leader_timeout_ms`].
    pub async fn write(&self, topic: &str, payload: &[u8]) -> Result<String, PayloadError> {
        let mut upload = Upload {
            topic,
            source: io::Cursor::new(payload),
            size: payload.len() as u64,
            on_progress: |_, _| {},
            timeout_ms: self.0.settings.leader_timeout_ms,
        };
        let upload_id = self.upload(&mut upload).await?.ok_or_else(|| {
            let kind = PayloadErrorKind::Rejected(ErrorCode::UNSUPPORTED_VERSION);
            PayloadError::new(kind, "the cluster accepts no uploads; set object_store_url")
        })?;
        Ok(upload_id.to_string())
    }

    /// Stores a payload and returns its upload id, or `None` if the cluster accepts no uploads.
    pub(in crate::transport) async fn upload<S: Read + Seek, P: FnMut(u64, u64)>(
        &self,
        upload: &mut Upload<'_, S, P>,
    ) -> Result<Option<WireString>, PayloadError> {
        if self.now_ms() < self.0.unsupported_until_ms.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let deadline_ms = self.now_ms().saturating_add(upload.timeout_ms);
        let timeout_ms = self.0.settings.request_timeout_ms.min(upload.timeout_ms);
        let request = OpenUploadRequest {
            topic: upload.topic.into(),
            size: upload.size.cast_signed(),
            sha256: upload.sha256().await?,
        };
        let mut session = None;
        let mut failures = 0_u32;
        let mut rejections = 0;
        loop {
            let opened = match session.take() {
                Some(session) => Ok(Some(session)),
                None => self.open_session(&request, failures > 0, timeout_ms).await,
            };
            let started_ms = wall_ms();
            let error = match opened {
                Ok(None) => return Ok(None),
                Ok(Some(opened)) => match self.put(&opened, upload, timeout_ms).await {
                    // S3 completes an upload whose URL expires meanwhile, but it cannot be published. The clock of the client
                    // may be wrong, so the broker decides about the last attempt.
                    Ok(())
                        if (started_ms..=wall_ms()).contains(&opened.expires_at_ms)
                            && rejections + 1 < REJECTIONS_MAX
                            && self.now_ms() < deadline_ms =>
                    {
                        rejections += 1;
                        continue;
                    }
                    Ok(()) => return Ok(Some(opened.upload_id)),
                    Err(error) => {
                        // The URL may belong to a failed broker. But every session counts toward the
                        // tenant's quota until it expires, so they are replaced ever less often.
                        let is_kept = error.is_retriable()
                            && !(failures + 1).is_power_of_two()
                            && wall_ms() < opened.expires_at_ms;
                        session = is_kept.then_some(opened);
                        rejections += u32::from(!error.is_retriable());
                        if error.kind() == PayloadErrorKind::Local || rejections == REJECTIONS_MAX {
                            return Err(error);
                        }
                        error
                    }
                },
                Err(error) if error.is_retriable() => error,
                Err(error) => return Err(error),
            };
            if self.now_ms() >= deadline_ms {
                return Err(error);
            }
            failures += 1;
            self.back_off(failures).await;
        }
    }

    async fn open_session(
        &self,
        request: &OpenUploadRequest,
        is_retry: bool,
        timeout_ms: u64,
    ) -> Result<Option<OpenUploadResponse>, PayloadError> {
        let response = self.call(request, is_retry, timeout_ms).await;
        let session = response.and_then(|response| {
            let operation = || format!("opening an upload for topic {}", request.topic);
            let outcome = (response.error_code, &response.error_message);
            ClientError::check_outcome(operation, Some(outcome))?;
            Ok(response)
        });
        match session {
            Ok(session) => Ok(Some(session)),
            Err(
                ClientError::Protocol {
                    error: ConnectionError::UnsupportedApi { .. },
                    ..
                }
                | ClientError::Rejected {
                    code: ErrorCode::UNSUPPORTED_VERSION,
                    ..
                },
            ) => {
                let until_ms = self.now_ms().saturating_add(UNSUPPORTED_RECHECK_MS);
                (self.0.unsupported_until_ms).store(until_ms, Ordering::Relaxed);
                Ok(None)
            }
            Err(error) if error.is_retriable() => {
                Err(PayloadError::new(PayloadErrorKind::Unavailable, error))
            }
            Err(error) => {
                let code = error.code().unwrap_or(if error.is_access_denied() {
                    ErrorCode::SASL_AUTHENTICATION_FAILED
                } else {
                    ErrorCode::UNKNOWN_SERVER_ERROR
                });
                Err(PayloadError::new(PayloadErrorKind::Rejected(code), error))
            }
        }
    }

    async fn put<S: Read + Seek, P: FnMut(u64, u64)>(
        &self,
        session: &OpenUploadResponse,
        upload: &mut Upload<'_, S, P>,
        timeout_ms: u64,
    ) -> Result<(), PayloadError> {
        let url = parse_url(&session.url)?;
        let size = upload.size;
        let error = |kind, reason: String| {
            let host = url.authority;
            let message = format!("failed to upload {size} bytes to {host}: {reason}");
            PayloadError::new(kind, message)
        };
        let unavailable =
            |cause: io::Error| error(PayloadErrorKind::Unavailable, cause.to_string());
        let mut headers = session.headers.clone();
        headers.push(header("content-length", size.to_string()));
        let request = self.request("PUT", &url, &headers, timeout_ms).await;
        let mut exchange = request.map_err(unavailable)?;
        let mut chunk = Vec::new();
        for position in (0..size).step_by(CHUNK_BYTES) {
            upload.read(position, &mut chunk)?;
            match exchange.write(&chunk).await {
                Ok(()) => (upload.on_progress)(position + chunk.len() as u64, size),
                Err(cause) if cause.kind() == io::ErrorKind::TimedOut => {
                    return Err(unavailable(cause));
                }
                // A server that rejects the request responds and closes without reading the body.
                Err(_) => break,
            }
            yield_now().await;
        }
        let status = exchange.response().await.map_err(unavailable)?.status;
        let kind = match status {
            // With 412, an earlier attempt stored the object. The broker checks it before the append.
            200..300 | 412 => return Ok(()),
            408 | 409 | 429 | 500.. => PayloadErrorKind::Unavailable,
            _ => PayloadErrorKind::Rejected(ErrorCode::INVALID_REQUEST),
        };
        Err(error(kind, exchange.describe(status).await))
    }
}

pub(in crate::transport) fn source_error(error: &io::Error) -> PayloadError {
    let message = format!("failed to read the payload's source: {error}");
    PayloadError::new(PayloadErrorKind::Local, message)
}
