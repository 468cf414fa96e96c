//! `POST /v1/producers`: allocates the id and epoch of one idempotent producer.

use corelog_api::publish as api;
use corelog_engine::ids::{Producer, ProducerEpoch, ProducerId};

use super::problem::Problem;
use super::response::HttpResponse;

/// Returns the producer whose epoch is to be bumped, if any.
///
/// # Errors
///
/// 400 if only one of the two fields is present, or a value is out of range.
pub fn validate_producer(body: &api::ProducerRequest) -> Result<Option<Producer>, Problem> {
    producer(body.producer_id, body.producer_epoch)
}

/// Validates that the id and epoch are either both absent or both in range.
pub(super) fn producer(id: Option<u64>, epoch: Option<u16>) -> Result<Option<Producer>, Problem> {
    match (id, epoch) {
        (None, None) => Ok(None),
        (Some(id), Some(epoch))
            if i64::try_from(id).is_ok() && epoch <= ProducerEpoch::MAX.get() =>
        {
            Ok(Some(Producer {
                id: ProducerId(id),
                epoch: ProducerEpoch(epoch),
            }))
        }
        (Some(_), Some(_)) => Err(Problem::invalid(
            "producer_id must be at most 2^63 - 1 and producer_epoch at most 2^15 - 1",
        )),
        _ => Err(Problem::invalid(
            "producer_id and producer_epoch must be specified together; obtain both from POST \
             /v1/producers",
        )),
    }
}

/// Returns 200 with `producer_id` and `producer_epoch`.
pub fn producer_response(producer: Producer) -> HttpResponse {
    HttpResponse::json(
        200,
        &api::ProducerResponse {
            producer_id: producer.id.get(),
            producer_epoch: producer.epoch.get(),
        },
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::super::parse_body;
    use super::*;

    #[test]
    fn producer_id_and_epoch_must_be_given_together() {
        let parse = |body: &str| validate_producer(&parse_body(body.as_bytes())?);
        assert_eq!(parse("{}").unwrap(), None);
        assert_eq!(
            parse(r#"{"producer_id":7,"producer_epoch":2}"#).unwrap(),
            Some(Producer {
                id: ProducerId(7),
                epoch: ProducerEpoch(2)
            })
        );
        for rejected in [
            r#"{"producer_id":7}"#,
            r#"{"producer_epoch":7}"#,
            r#"{"producer_id":7,"producer_epoch":32768}"#,
            r#"{"producer_id":9223372036854775808,"producer_epoch":0}"#,
            r#"{"producer_id":-1,"producer_epoch":0}"#,
            r#"{"epoch":1}"#,
        ] {
            assert_eq!(parse(rejected).unwrap_err().status(), 400, "{rejected}");
        }
    }

    #[test]
    fn response_contains_producer_id_and_epoch() {
        let response = producer_response(Producer {
            id: ProducerId(7),
            epoch: ProducerEpoch(0),
        });
        assert_eq!(
            &response.body[..],
            br#"{"producer_id":7,"producer_epoch":0}"#
        );
    }
}
