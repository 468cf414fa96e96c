//! The streaming, verifying reader of a stored payload.

use std::fmt;

use bytes::{Buf, Bytes};
use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_wire::{ErrorCode, LocateObjectRequest};
use sha2::{Digest, Sha256};

use super::http::Exchange;
use super::{Payloads, header, parse_url};
use crate::core::{PayloadError, PayloadErrorKind, StoredPayload};
use crate::transport::error::ClientError;
use crate::transport::runtime::Runtime;

/// Streams one payload, and verifies its size and SHA-256 digest.
///
/// After a lost connection or an expired URL, the reader obtains a new URL and resumes at its position.
pub struct PayloadReader<R: Runtime> {
    payloads: Payloads<R>,
    payload: StoredPayload,
    response: Option<Exchange<R>>,
    /// The host of the current URL, for error messages.
    host: String,
    /// The number of bytes that were received and hashed.
    position: u64,
    /// Bytes of the response that precede `position`, if the server ignored the range.
    repeated: u64,
    hasher: Sha256,
    /// The result of the verification, once all bytes are received.
    verdict: Option<Result<(), PayloadError>>,
    retry_timeout_ms: u64,
}

impl<R: Runtime> PayloadReader<R> {
    pub(super) fn new(
        payloads: Payloads<R>,
        payload: StoredPayload,
        retry_timeout_ms: u64,
    ) -> Self {
        Self {
            payloads,
            payload,
            response: None,
            host: String::new(),
            position: 0,
            repeated: 0,
            hasher: Sha256::new(),
            verdict: None,
            retry_timeout_ms,
        }
    }

    /// Returns the next chunk, or `None` after the last one. It is cancel safe.
    ///
    /// Only the last chunk is verified before it is returned, so discard the earlier ones if the
    /// payload turns out to be corrupt.
    ///
    /// # Errors
    /// [`PayloadErrorKind::Unavailable`] once the retries have timed out; another call continues them.
    /// [`PayloadErrorKind::Missing`], [`PayloadErrorKind::Corrupt`], or [`PayloadErrorKind::Rejected`]
    /// if access is denied.
    pub async fn next(&mut self) -> Result<Option<Bytes>, PayloadError> {
        if let Some(verdict) = &self.verdict {
            return verdict.clone().map(|()| None);
        }
        let deadline_ms = self.payloads.now_ms().saturating_add(self.retry_timeout_ms);
        let mut failures = 0;
        let chunk = loop {
            match self.receive(failures > 0).await {
                Ok(chunk) => break chunk,
                Err(error) => {
                    self.response = None;
                    // The first failure may only be a connection that the caller left idle.
                    let is_expired = failures > 0 && self.payloads.now_ms() >= deadline_ms;
                    if !error.is_retriable() || is_expired {
                        return Err(error);
                    }
                }
            }
            failures += 1;
            self.payloads.back_off(failures).await;
        };
        self.hasher.update(&chunk);
        self.position += chunk.len() as u64;
        if self.position >= self.payload.size {
            self.response = None;
            let verdict = if self.hasher.finalize_reset()[..] == self.payload.sha256 {
                Ok(())
            } else {
                Err(self.corrupt("has a different SHA-256 digest"))
            };
            self.verdict.insert(verdict).clone()?;
        }
        Ok(Some(chunk))
    }

    /// Reads the remaining chunks into one buffer.
    pub(crate) async fn read_to_end(mut self) -> Result<Bytes, PayloadError> {
        let mut bytes = Vec::with_capacity(self.payload.size.min(PAYLOAD_BYTES_MAX) as usize);
        while let Some(chunk) = self.next().await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }

    /// Receives the bytes at `position`. The result is empty only for an empty payload.
    async fn receive(&mut self, is_retry: bool) -> Result<Bytes, PayloadError> {
        if self.payload.size > PAYLOAD_BYTES_MAX {
            return Err(self.corrupt("exceeds the maximum size"));
        }
        while self.position < self.payload.size {
            let Some(response) = &mut self.response else {
                self.response = Some(self.request(is_retry).await?);
                continue;
            };
            let mut chunk = match response.next().await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return Err(self.corrupt("is truncated")),
                Err(error) => return Err(self.error(PayloadErrorKind::Unavailable, error)),
            };
            let skipped = self.repeated.min(chunk.len() as u64);
            self.repeated -= skipped;
            chunk.advance(skipped as usize);
            if !chunk.is_empty() {
                return Ok(chunk);
            }
        }
        Ok(Bytes::new())
    }

    /// Obtains a URL and requests the bytes from `position` on.
    async fn request(&mut self, is_retry: bool) -> Result<Exchange<R>, PayloadError> {
        let settings = &self.payloads.0.settings;
        let timeout_ms = settings.request_timeout_ms.min(settings.leader_timeout_ms);
        let url = self.locate(is_retry, timeout_ms).await?;
        let url = parse_url(&url)?;
        url.authority.clone_into(&mut self.host);
        // Otherwise a broker ends the response of a corrupt object early, which looks like an outage.
        let mut headers = vec![header("corelog-verifies-digest", "true".into())];
        if self.position > 0 {
            headers.push(header("range", format!("bytes={}-", self.position)));
        }
        let sent = async {
            let request = self.payloads.request("GET", &url, &headers, timeout_ms);
            let mut exchange = request.await?;
            Ok::<_, std::io::Error>((exchange.response().await?, exchange))
        };
        let sent = sent.await;
        let (head, mut exchange) =
            sent.map_err(|error| self.error(PayloadErrorKind::Unavailable, error))?;
        let start = match head.status {
            200 => 0,
            206 => self.position,
            416 => return Err(self.corrupt("is truncated")),
            status => {
                let reason = exchange.describe(status).await;
                // The status alone is ambiguous: it may be that of a proxy, or of a missing bucket.
                let is_lost = reason.contains("NoSuchKey") || reason.contains(" object_lost: ");
                let kind = if is_lost {
                    PayloadErrorKind::Missing
                } else {
                    PayloadErrorKind::Unavailable
                };
                return Err(self.error(kind, reason));
            }
        };
        self.repeated = self.position - start;
        match head.content_length.map(|bytes| bytes.saturating_add(start)) {
            Some(size) if size != self.payload.size => {
                Err(self.corrupt(&format!("has {size} bytes")))
            }
            _ => Ok(exchange),
        }
    }

    async fn locate(&mut self, is_retry: bool, timeout_ms: u64) -> Result<String, PayloadError> {
        let request = LocateObjectRequest {
            topic: self.payload.topic.clone(),
            object: self.payload.object.clone(),
        };
        let response = self.payloads.call(&request, is_retry, timeout_ms).await;
        let url = response.and_then(|response| {
            let operation = || format!("locating a payload of topic {}", request.topic);
            let outcome = (response.error_code, &response.error_message);
            ClientError::check_outcome(operation, Some(outcome))?;
            Ok(response.url.to_string())
        });
        url.map_err(|error| {
            let kind = match error.code() {
                Some(ErrorCode::RESOURCE_NOT_FOUND) => PayloadErrorKind::Missing,
                Some(code) if error.is_access_denied() => PayloadErrorKind::Rejected(code),
                // No other error is a fault of the message, which must therefore keep its attempts.
                _ => PayloadErrorKind::Unavailable,
            };
            PayloadError::new(kind, error)
        })
    }

    fn corrupt(&self, finding: &str) -> PayloadError {
        let reason = format!("the object {finding}; restore it from a backup, or skip the message");
        self.error(PayloadErrorKind::Corrupt, reason)
    }

    fn error(&self, kind: PayloadErrorKind, reason: impl fmt::Display) -> PayloadError {
        let size = self.payload.size;
        let host = &self.host;
        let message = format!("failed to read a payload of {size} bytes from {host}: {reason}");
        PayloadError::new(kind, message)
    }
}

impl<R: Runtime> fmt::Debug for PayloadReader<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PayloadReader")
            .field("size", &self.payload.size)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}
