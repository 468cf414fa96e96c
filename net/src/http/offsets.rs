//! `POST /v1/groups/{group}/offsets:commit`.

use std::collections::BTreeSet;
use std::sync::Arc;

use corelog_api::groups as api;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::limits::OFFSET_METADATA_BYTES_MAX;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::MemberFence;

use super::fetch::{member_fence, resolve_topic, shared_name, validate_offset};
use super::problem::{Problem, all_rejected, item_problem};
use super::response::HttpResponse;

/// A validated commit request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitRequest {
    /// The caller's identity, if it is a group member. A non-member can commit only while the group
    /// is empty.
    pub fence: Option<MemberFence>,
    /// The offsets to commit, at most one per partition.
    pub offsets: Vec<TopicPartitionOffset>,
}

/// The offset to commit for one partition, identified by topic name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPartitionOffset {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// The next offset to process.
    pub offset: Offset,
    /// Opaque client metadata.
    pub metadata: String,
}

/// Performs the validation that does not depend on broker state.
///
/// # Errors
///
/// 400 for an empty commit, an entry without a topic, a duplicate partition or an incomplete
/// member identity; 413 for metadata longer than `OFFSET_METADATA_BYTES_MAX`.
pub fn validate_commit(body: api::CommitRequest) -> Result<CommitRequest, Problem> {
    let fence = member_fence(body.member_id, body.generation, body.instance_id)?;
    let default_topic = body.topic.as_deref().map(shared_name).transpose()?;
    if body.offsets.is_empty() {
        return Err(Problem::invalid("offsets must not be empty"));
    }
    let mut seen = BTreeSet::new();
    let mut offsets = Vec::with_capacity(body.offsets.len());
    for entry in body.offsets {
        let topic = resolve_topic(entry.topic, default_topic.as_ref())?;
        let metadata = entry.metadata.unwrap_or_default();
        if metadata.len() > OFFSET_METADATA_BYTES_MAX {
            let detail = format!("metadata exceeds the limit of {OFFSET_METADATA_BYTES_MAX} bytes");
            return Err(Problem::rejected(Rejection::OffsetMetadataTooLarge).with_detail(detail));
        }
        if !seen.insert((topic.clone(), entry.partition)) {
            return Err(Problem::invalid(format!(
                "duplicate partition {} of topic {topic} in offsets",
                entry.partition
            )));
        }
        offsets.push(TopicPartitionOffset {
            topic,
            partition: PartitionIndex(entry.partition),
            offset: validate_offset(entry.offset)?,
            metadata,
        });
    }
    Ok(CommitRequest { fence, offsets })
}

/// Returns 200 with a `stored` or `rejected` entry per offset and the `failed` count. If all
/// offsets failed, returns a problem for the first error, with the entries in `offsets`.
///
/// # Panics
///
/// If `outcomes` and the request's offsets differ in length.
pub fn commit_response(
    request: &CommitRequest,
    outcomes: &[Result<(), Rejection>],
) -> HttpResponse {
    assert_eq!(
        request.offsets.len(),
        outcomes.len(),
        "expected one outcome per offset"
    );
    let offsets: Vec<api::CommitResult<'_>> = request
        .offsets
        .iter()
        .zip(outcomes)
        .map(|(entry, outcome)| api::CommitResult {
            topic: (*entry.topic).into(),
            partition: entry.partition.get(),
            offset: entry.offset.get(),
            status: if outcome.is_ok() {
                api::CommitStatus::Stored.into()
            } else {
                api::CommitStatus::Rejected.into()
            },
            error: outcome.err().map(|rejection| item_problem(rejection, None)),
        })
        .collect();
    if let Some(rejected) = all_rejected(outcomes.iter().map(|outcome| outcome.err())) {
        return rejected.into_response("offsets", &offsets);
    }
    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    HttpResponse::json(200, &api::CommitResponse { offsets, failed })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::super::parse_body;
    use super::*;

    fn validate(body: &str) -> Result<CommitRequest, Problem> {
        validate_commit(parse_body(body.as_bytes())?)
    }

    #[test]
    fn topic_may_be_set_per_request_or_per_entry() {
        let top_level =
            validate(r#"{"topic":"orders","offsets":[{"partition":0,"offset":7}]}"#).unwrap();
        let per_entry =
            validate(r#"{"offsets":[{"topic":"orders","partition":0,"offset":7}]}"#).unwrap();
        assert_eq!(top_level, per_entry);
        assert_eq!(top_level.fence, None);
        assert_eq!(top_level.offsets[0].offset, Offset(7));
        let member = validate(
            r#"{"topic":"orders","offsets":[{"partition":0,"offset":7,"metadata":"x"}],"member_id":"m","generation":3}"#,
        )
        .unwrap();
        assert_eq!(member.fence.unwrap().generation.get(), 3);
        assert_eq!(member.offsets[0].metadata, "x");
    }

    #[test]
    fn invalid_commit_bodies_are_rejected() {
        for rejected in [
            "{}",
            r#"{"topic":"orders","offsets":[]}"#,
            r#"{"offsets":[{"partition":0,"offset":7}]}"#,
            r#"{"topic":"o","offsets":[{"partition":0,"offset":7},{"topic":"o","partition":0,"offset":8}]}"#,
            r#"{"topic":"o","offsets":[{"partition":0,"offset":-1}]}"#,
            r#"{"topic":"o","offsets":[{"partition":0,"offset":9223372036854775808}]}"#,
            r#"{"topic":"o","offsets":[{"partition":0}]}"#,
            r#"{"topic":"o","offsets":[{"partition":0,"offset":7}],"member_id":"m"}"#,
            r#"{"topic":"o","offsets":[{"partition":0,"offset":7}],"generation":1}"#,
            r#"{"topic":"o","offsets":[{"partition":0,"offset":7}],"instance_id":"i"}"#,
            r#"{"topic":"o","offsets":[{"partition":0,"offset":7,"epoch":1}]}"#,
        ] {
            assert_eq!(validate(rejected).unwrap_err().status(), 400, "{rejected}");
        }
        let metadata = "n".repeat(OFFSET_METADATA_BYTES_MAX + 1);
        let body = format!(
            "{{\"topic\":\"o\",\"offsets\":[{{\"partition\":0,\"offset\":7,\"metadata\":\"{metadata}\"}}]}}"
        );
        assert_eq!(
            validate(&body).unwrap_err().kind(),
            "offset_metadata_too_large"
        );
    }

    #[test]
    fn response_is_an_error_only_if_all_partitions_fail() {
        let request = validate(
            r#"{"topic":"o","offsets":[{"partition":0,"offset":7},{"partition":1,"offset":9}]}"#,
        )
        .unwrap();
        let past_end = Err(Rejection::CommitPastEnd(None));
        let response = commit_response(&request, &[Ok(()), past_end]);
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(response.status, 200);
        assert_eq!(body["failed"], 1);
        assert_eq!(body["offsets"][0]["status"], "stored");
        assert_eq!(body["offsets"][1]["status"], "rejected");
        assert_eq!(body["offsets"][1]["error"]["type"], "commit_past_end");
        let response = commit_response(&request, &[past_end, past_end]);
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(response.status, 409);
        assert_eq!(body["type"], "commit_past_end");
        assert_eq!(body["offsets"][1]["offset"], 9);
    }
}
