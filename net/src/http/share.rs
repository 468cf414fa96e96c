//! Share groups: the delivery fields of a leased message, and `messages:ack`, `:nack`, `:return` and `:extend`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corelog_api::messages::{Delivery, LastError, Version};
use corelog_api::share as api;
use corelog_batch::headers;
use corelog_engine::limits::{DELAY_MS_MAX, LEASE_MS};
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{
    Contract, ERROR_BYTES_MAX, ErrorClass, Failure, LeasedRange, Outcome, RECEIPT_BYTES, Settled,
};

use super::problem::{Problem, all_rejected, item_problem};
use super::{HttpResponse, Message};

impl Message {
    /// Marks the message as leased in `range`, and moves its history from the headers to fields.
    pub fn set_delivery(&mut self, contract: Contract, range: &LeasedRange, receipt: &[u8]) {
        let header = |name| headers::last(self.headers.refs(), name);
        let text = |name| header(name).map(|value| String::from_utf8_lossy(value).into_owned());
        // A first delivery may be the producer's own record, whose headers prove nothing.
        let last_error = (range.attempt > 1)
            .then(|| text(headers::LAST_ERROR_CLASS))
            .flatten()
            .map(|error_class| LastError {
                error_class,
                error: text(headers::LAST_ERROR).unwrap_or_default(),
            });
        let version = (contract == Contract::ConvergeByVersion)
            .then(|| header(headers::VERSION))
            .flatten()
            .and_then(headers::parse_version);
        self.delivery = Some(Box::new(Delivery {
            receipt: URL_SAFE_NO_PAD.encode(receipt),
            attempt: range.attempt,
            first_seen_ms: range.first_seen_ms,
            last_error,
            version: version.map(|(epoch, offset)| Version {
                epoch: epoch.into(),
                offset,
            }),
        }));
    }
}

/// A validated acknowledgment, negative acknowledgment or extension.
#[derive(Debug)]
pub struct SettleRequest {
    /// The unverified receipts. A malformed one is `None`, so that it fails without affecting the others.
    pub receipts: Vec<Option<[u8; RECEIPT_BYTES]>>,
    /// The outcome of all deliveries.
    pub outcome: Outcome,
}

impl SettleRequest {
    fn new(receipts: &[String], outcome: Outcome) -> Result<Self, Problem> {
        if receipts.is_empty() {
            return Err(Problem::invalid("receipts must not be empty"));
        }
        let receipts = receipts.iter().map(|receipt| {
            let mut bytes = [0; RECEIPT_BYTES];
            let length = URL_SAFE_NO_PAD.decode_slice(receipt, &mut bytes);
            (length == Ok(RECEIPT_BYTES)).then_some(bytes)
        });
        Ok(Self {
            receipts: receipts.collect(),
            outcome,
        })
    }
}

/// Decodes the receipts.
///
/// # Errors
/// 400 without receipts.
pub fn validate_ack(body: api::AckRequest) -> Result<SettleRequest, Problem> {
    SettleRequest::new(&body.receipts, Outcome::Ack)
}

/// Decodes the receipts of messages that a worker hands back.
///
/// # Errors
/// 400 without receipts.
pub fn validate_return(body: api::AckRequest) -> Result<SettleRequest, Problem> {
    SettleRequest::new(&body.receipts, Outcome::Return)
}

/// Decodes the receipts. A long error text, such as a stack trace, is truncated.
///
/// # Errors
/// 400 without receipts, or if the delay is too long.
pub fn validate_nack(body: api::NackRequest) -> Result<SettleRequest, Problem> {
    let mut error = body.error.unwrap_or_default();
    error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
    let class = match body.error_class {
        Some(api::NackClass::Permanent) => ErrorClass::Permanent,
        Some(api::NackClass::Transient) | None => ErrorClass::Transient,
    };
    let delay_ms = body.delay_ms;
    if let Some(delay_ms) = delay_ms.filter(|delay_ms| *delay_ms > DELAY_MS_MAX) {
        let detail = format!("delay_ms must be at most {DELAY_MS_MAX}, got {delay_ms}");
        return Err(Problem::rejected(Rejection::InvalidDelay).with_detail(detail));
    }
    SettleRequest::new(
        &body.receipts,
        Outcome::Nack(Failure {
            class,
            error,
            delay_ms,
        }),
    )
}

/// Decodes the receipts.
///
/// # Errors
/// 400 without receipts, or if the duration is out of range.
pub fn validate_extend(body: api::ExtendRequest) -> Result<SettleRequest, Problem> {
    SettleRequest::new(
        &body.receipts,
        Outcome::Extend(validate_lease(body.lease_ms)?),
    )
}

pub(super) fn validate_lease(lease_ms: u64) -> Result<u32, Problem> {
    u32::try_from(lease_ms)
        .ok()
        .filter(|lease_ms| LEASE_MS.contains(lease_ms))
        .ok_or_else(|| {
            let (min, max) = LEASE_MS.into_inner();
            let detail = format!("lease_ms must be between {min} and {max}, got {lease_ms}");
            Problem::rejected(Rejection::InvalidLease).with_detail(detail)
        })
}

/// Returns 200 with one result per receipt. If all failed, returns a problem for the first error.
pub fn settle_response(outcomes: &[Result<Settled, Rejection>]) -> HttpResponse {
    let results = Vec::from_iter(outcomes.iter().map(|outcome| {
        api::SettleResult {
            status: match outcome {
                Ok(Settled::Applied) => api::SettleStatus::Applied,
                Ok(Settled::Duplicate) => api::SettleStatus::Duplicate,
                Ok(Settled::Pending) => api::SettleStatus::Pending,
                Err(_) => api::SettleStatus::Rejected,
            }
            .into(),
            error: outcome.err().map(|rejection| item_problem(rejection, None)),
        }
    }));
    if let Some(rejected) = all_rejected(outcomes.iter().map(|outcome| outcome.err())) {
        return rejected.into_response("results", &results);
    }
    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    HttpResponse::json(200, &api::SettleResponse { results, failed })
}
