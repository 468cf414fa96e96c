//! `POST /v1/topics/{topic}/messages:delete`: deletes the oldest messages of partitions ahead of
//! retention. `messages:preview-deletion` estimates the effect of that, and of other changes that delete messages.

use std::collections::BTreeMap;

use corelog_api::topics as api;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::rejection::Rejection;

use super::fetch::validate_offset;
use super::problem::{Problem, all_rejected, item_problem};
use super::response::HttpResponse;

/// Returns the first offset to retain in each partition.
///
/// # Errors
/// 400 if the list is empty, a partition is duplicated, or an offset exceeds `i64::MAX`.
pub fn validate_deletion(
    body: api::DeleteMessagesRequest,
) -> Result<BTreeMap<PartitionIndex, Offset>, Problem> {
    let mut offsets = BTreeMap::new();
    for entry in body.offsets {
        let partition = PartitionIndex(entry.partition);
        if offsets
            .insert(partition, validate_offset(entry.offset)?)
            .is_some()
        {
            return Err(Problem::invalid(format!(
                "duplicate partition {partition} in offsets"
            )));
        }
    }
    if offsets.is_empty() {
        return Err(Problem::invalid("offsets must not be empty"));
    }
    Ok(offsets)
}

/// The change whose effect `messages:preview-deletion` estimates. Without settings and offsets, it is the deletion of the topic.
#[derive(Debug)]
pub struct PreviewedDeletion {
    /// New values of settings, or `None` for the default.
    pub settings: BTreeMap<String, Option<String>>,
    /// The first offsets that a purge retains.
    pub offsets: Option<BTreeMap<PartitionIndex, Offset>>,
}

/// Returns the change to preview.
///
/// # Errors
/// 400 if the body has both settings and offsets, or as for [`validate_deletion`].
pub fn validate_deletion_preview(
    body: api::PreviewDeletionRequest,
) -> Result<PreviewedDeletion, Problem> {
    let api::PreviewDeletionRequest { settings, offsets } = body;
    let offsets = match (settings.is_empty(), offsets.is_empty()) {
        (_, true) => None,
        (true, false) => Some(validate_deletion(api::DeleteMessagesRequest { offsets })?),
        (false, false) => return Err(Problem::invalid("specify settings or offsets, not both")),
    };
    Ok(PreviewedDeletion { settings, offsets })
}

/// Returns 200 with the new log start offset of each partition and the `failed` count. If all
/// partitions failed, returns a problem for the first error, with the per-partition results in
/// `offsets`.
pub fn delete_messages_response(
    outcomes: &[(PartitionIndex, Result<Offset, Rejection>)],
) -> HttpResponse {
    let view =
        |(partition, outcome): &(PartitionIndex, Result<Offset, Rejection>)| api::DeleteResult {
            partition: partition.get(),
            status: if outcome.is_ok() {
                api::DeleteStatus::Deleted.into()
            } else {
                api::DeleteStatus::Rejected.into()
            },
            log_start_offset: outcome.ok().map(Offset::get),
            error: outcome.err().map(|rejection| item_problem(rejection, None)),
        };
    let offsets: Vec<api::DeleteResult> = outcomes.iter().map(view).collect();
    if let Some(rejected) = all_rejected(outcomes.iter().map(|(_, outcome)| outcome.err())) {
        return rejected.into_response("offsets", &offsets);
    }
    let failed = outcomes.iter().filter(|(_, outcome)| outcome.is_err());
    let failed = failed.count();
    HttpResponse::json(200, &api::DeleteMessagesResponse { offsets, failed })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::super::parse_body;
    use super::*;

    #[test]
    fn body_requires_one_valid_offset_per_partition() {
        let parse = |body: &str| validate_deletion(parse_body(body.as_bytes())?);
        let offsets = parse(r#"{"offsets":[{"partition":1,"offset":7}]}"#).unwrap();
        assert_eq!(offsets[&PartitionIndex(1)], Offset(7));
        for rejected in [
            "{}",
            r#"{"offsets":[]}"#,
            r#"{"offsets":[{"partition":1}]}"#,
            r#"{"offsets":[{"partition":1,"offset":9223372036854775808}]}"#,
            r#"{"offsets":[{"partition":1,"offset":7},{"partition":1,"offset":8}]}"#,
        ] {
            assert_eq!(parse(rejected).unwrap_err().status(), 400, "{rejected}");
        }
    }

    #[test]
    fn response_is_an_error_only_if_all_partitions_fail() {
        let out_of_range = (PartitionIndex(1), Err(Rejection::OffsetOutOfRange(None)));
        let response =
            delete_messages_response(&[(PartitionIndex(0), Ok(Offset(7))), out_of_range]);
        assert_eq!(response.status, 200);
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(body["offsets"][0]["log_start_offset"], 7);
        assert_eq!(body["offsets"][1]["error"]["type"], "offset_out_of_range");
        assert_eq!(body["failed"], 1);
        assert_eq!(delete_messages_response(&[out_of_range]).status, 416);
    }
}
