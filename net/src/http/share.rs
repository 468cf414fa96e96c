//! Share groups: the delivery fields of a leased message, settlements, renewals and retries on request.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corelog_api::messages::{Delivery, LastError, PartitionError, Version};
use corelog_api::share as api;
use corelog_batch::headers;
use corelog_engine::ids::PartitionIndex;
use corelog_engine::limits::{DELAY_MS_MAX, LEASE_MS};
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{
    Contract, ERROR_BYTES_MAX, ErrorClass, Failure, LeasedRange, Outcome, RECEIPT_BYTES, Renewed,
    Settled,
};

use super::problem::{AllRejected, Problem, all_rejected, item_problem};
use super::publish_plan::decode_field;
use super::{HttpResponse, Message};

/// The default `max_age_ms` of a renewal.
const RENEWED_AGE_MS_DEFAULT: u64 = 600_000;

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

/// An unverified receipt, and the outcome of its delivery. A malformed receipt is `None`, so that it fails without affecting the others.
pub type ReceiptOutcome = (Option<[u8; RECEIPT_BYTES]>, Arc<Outcome>);

fn decode_receipt(receipt: &str) -> Option<[u8; RECEIPT_BYTES]> {
    let mut bytes = [0; RECEIPT_BYTES];
    let length = URL_SAFE_NO_PAD.decode_slice(receipt, &mut bytes);
    (length == Ok(RECEIPT_BYTES)).then_some(bytes)
}

fn with_outcome(receipts: &[String], outcome: Outcome) -> Result<Vec<ReceiptOutcome>, Problem> {
    if receipts.is_empty() {
        return Err(Problem::invalid("receipts must not be empty"));
    }
    let outcome = Arc::new(outcome);
    let pair = |receipt: &String| (decode_receipt(receipt), Arc::clone(&outcome));
    Ok(receipts.iter().map(pair).collect())
}

fn validate_delay(delay_ms: Option<u64>) -> Result<Option<u64>, Problem> {
    if let Some(delay_ms) = delay_ms.filter(|delay_ms| *delay_ms > DELAY_MS_MAX) {
        let detail = format!("delay_ms must be at most {DELAY_MS_MAX}, got {delay_ms}");
        return Err(Problem::rejected(Rejection::InvalidDelay).with_detail(detail));
    }
    Ok(delay_ms)
}

fn return_outcome(delay_ms: Option<u64>) -> Result<Outcome, Problem> {
    let delay_ms = validate_delay(delay_ms)?.filter(|delay_ms| *delay_ms > 0);
    Ok(delay_ms.map_or(Outcome::Return, Outcome::Defer))
}

/// A long error text, such as a stack trace, is truncated.
fn nack_outcome(
    class: Option<api::NackClass>,
    error: Option<&str>,
    delay_ms: Option<u64>,
) -> Result<Outcome, Problem> {
    let error = error.unwrap_or_default();
    Ok(Outcome::Nack(Failure {
        class: match class {
            Some(api::NackClass::Permanent) => ErrorClass::Permanent,
            Some(api::NackClass::Transient) | None => ErrorClass::Transient,
        },
        error: error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned(),
        delay_ms: validate_delay(delay_ms)?,
    }))
}

/// Decodes the receipts.
///
/// # Errors
/// 400 without receipts.
pub fn validate_ack(body: api::AckRequest) -> Result<Vec<ReceiptOutcome>, Problem> {
    with_outcome(&body.receipts, Outcome::Ack)
}

/// Decodes the receipts of messages that a worker hands back.
///
/// # Errors
/// 400 without receipts, or if the delay is too long.
pub fn validate_return(body: api::ReturnRequest) -> Result<Vec<ReceiptOutcome>, Problem> {
    with_outcome(&body.receipts, return_outcome(body.delay_ms)?)
}

/// Decodes the receipts.
///
/// # Errors
/// 400 without receipts, or if the delay is too long.
pub fn validate_nack(body: api::NackRequest) -> Result<Vec<ReceiptOutcome>, Problem> {
    let outcome = nack_outcome(body.error_class, body.error.as_deref(), body.delay_ms)?;
    with_outcome(&body.receipts, outcome)
}

/// Decodes the receipts.
///
/// # Errors
/// 400 without receipts, or if the duration is out of range.
pub fn validate_extend(body: api::ExtendRequest) -> Result<Vec<ReceiptOutcome>, Problem> {
    let outcome = Outcome::Extend(validate_lease(body.lease_ms)?);
    with_outcome(&body.receipts, outcome)
}

/// Decodes an entry of a fetch's `settlements`.
pub(super) fn validate_settlement(entry: &api::Settlement) -> Result<ReceiptOutcome, Problem> {
    let has_error = entry.error.is_some() || entry.error_class.is_some();
    let outcome = match entry.outcome {
        api::SettlementOutcome::Nack => {
            nack_outcome(entry.error_class, entry.error.as_deref(), entry.delay_ms)?
        }
        api::SettlementOutcome::Return if !has_error => return_outcome(entry.delay_ms)?,
        api::SettlementOutcome::Ack if !has_error && entry.delay_ms.is_none() => Outcome::Ack,
        api::SettlementOutcome::Return | api::SettlementOutcome::Ack => {
            return Err(Problem::invalid(
                "in settlements, error and error_class need the outcome nack, and delay_ms needs nack or return",
            ));
        }
    };
    Ok((decode_receipt(&entry.receipt), Arc::new(outcome)))
}

/// A validated renewal.
#[derive(Debug)]
pub struct RenewRequest {
    /// The worker whose leases are renewed.
    pub worker_id: String,
    /// Their new duration.
    pub lease_ms: u32,
    /// The age up to which they are renewed.
    pub age_ms_max: u64,
}

/// Applies the default age.
///
/// # Errors
/// 400 for an empty id, or if the duration is out of range.
pub fn validate_renew(body: api::RenewRequest) -> Result<RenewRequest, Problem> {
    if body.worker_id.is_empty() {
        return Err(Problem::invalid("worker_id must not be empty"));
    }
    Ok(RenewRequest {
        worker_id: body.worker_id,
        lease_ms: validate_lease(body.lease_ms)?,
        age_ms_max: body.max_age_ms.unwrap_or(RENEWED_AGE_MS_DEFAULT),
    })
}

/// Returns 200 with the sums over the partitions, which are given with the names of their topics. If all failed, returns a problem
/// for the first error.
pub fn renew_response(
    partitions: &[(Arc<str>, PartitionIndex, Result<Renewed, Rejection>)],
) -> HttpResponse {
    let mut body = api::RenewResponse {
        renewed: 0,
        not_renewed: 0,
        errors: Vec::new(),
    };
    for (topic, partition, result) in partitions {
        match result {
            Ok(renewed) => {
                body.renewed = body.renewed.saturating_add(renewed.extended);
                body.not_renewed = body.not_renewed.saturating_add(renewed.expiring);
            }
            Err(rejection) => body.errors.push(PartitionError {
                topic: (**topic).into(),
                partition: partition.get(),
                log_start_offset: None,
                high_watermark: None,
                error: item_problem(*rejection, None),
            }),
        }
    }
    match all_rejected(partitions.iter().map(|(.., result)| result.err())) {
        Some(rejected) => rejected.into_response("errors", &body.errors),
        None => HttpResponse::json(200, &body),
    }
}

/// Decodes the key whose retries are made due.
///
/// # Errors
/// 400 if it is malformed.
pub fn retried_key(body: &api::RetryRequest<'_>) -> Result<Option<Vec<u8>>, Problem> {
    let key = decode_field(&body.message_key, &body.message_key_base64, "message_key")
        .map_err(Problem::invalid)?;
    Ok(key.as_deref().map(<[u8]>::to_vec))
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

/// The result of each settlement.
pub fn settle_results(outcomes: &[Result<Settled, Rejection>]) -> Vec<api::SettleResult> {
    Vec::from_iter(outcomes.iter().map(|outcome| {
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
    }))
}

/// The response to a fetch that leases nothing, because a settlement has failed with `first` and must be repeated.
pub fn unsettled_response(
    first: Rejection,
    outcomes: &[Result<Settled, Rejection>],
) -> HttpResponse {
    let is_mixed = false;
    AllRejected { first, is_mixed }.into_response("results", &settle_results(outcomes))
}

/// Returns 200 with one result per receipt. If all failed, returns a problem for the first error.
pub fn settle_response(outcomes: &[Result<Settled, Rejection>]) -> HttpResponse {
    let results = settle_results(outcomes);
    if let Some(rejected) = all_rejected(outcomes.iter().map(|outcome| outcome.err())) {
        return rejected.into_response("results", &results);
    }
    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    HttpResponse::json(200, &api::SettleResponse { results, failed })
}
