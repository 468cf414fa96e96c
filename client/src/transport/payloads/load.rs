//! A download into memory that a consumer drives while it waits for other events.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use corelog_batch::{RecordHeaders, headers};

use super::{PayloadReader, Payloads};
use crate::core::{PayloadError, StoredPayload};
use crate::transport::runtime::{Exclusive, Loading, Runtime};

/// A download that has made no progress for this long is reported as stalled, and starts again.
const STALL_MS: u64 = 2_000;

/// Retries a download until it succeeds or fails permanently. It owns its future, so that it survives
/// the cancellation of a consumer's call.
pub(in crate::transport) struct PayloadLoad<R: Runtime> {
    payloads: Payloads<R>,
    pub payload: StoredPayload,
    /// `None` before the first poll.
    download: R::Exclusive<Option<Loading<R>>>,
    /// The last retriable error.
    pub stall_reason: Option<String>,
}

impl<R: Runtime> PayloadLoad<R> {
    pub fn new(payloads: &Payloads<R>, payload: StoredPayload) -> Self {
        Self {
            payloads: payloads.clone(),
            payload,
            download: Exclusive::new(None),
            stall_reason: None,
        }
    }

    /// Returns the payload, or an error that is not retriable.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, PayloadError>> {
        self.download.with(|download| {
            loop {
                let future = download.get_or_insert_with(|| {
                    let payloads = self.payloads.clone();
                    let payload = self.payload.clone();
                    R::load(PayloadReader::new(payloads, payload, STALL_MS))
                });
                let result = ready!(Pin::new(future).poll(context));
                *download = None;
                match result {
                    Err(error) if error.is_retriable() => {
                        self.stall_reason = Some(error.to_string());
                    }
                    result => {
                        self.stall_reason = None;
                        return Poll::Ready(result);
                    }
                }
            }
        })
    }
}

impl<R: Runtime> fmt::Debug for PayloadLoad<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PayloadLoad").field(&self.payload).finish()
    }
}

/// Removes the `corelog.object` header of a record whose payload was loaded, so that it is not loaded again.
pub(in crate::transport) fn remove_reference(record_headers: &mut RecordHeaders) {
    *record_headers = record_headers.without(headers::OBJECT);
}
