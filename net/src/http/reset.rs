//! `POST /v1/groups/{group}/offsets:reset`: resets either all requested partitions or none.

use std::collections::{BTreeMap, BTreeSet};

use corelog_api::groups as api;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::metadata::{Isolation, OffsetQuery, STRING_BYTES_MAX};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{FoundOffset, GroupDescription, GroupState, PartitionDescription};

use super::enums::ToEngine;
use super::fetch::validate_offset;
use super::problem::{Problem, RetainedRange};
use super::response::HttpResponse;

pub use corelog_api::groups::{ResetOffset, ResetTarget};

/// A consumer counts as running for this many milliseconds after it has used the offsets. It is the longest wait of a fetch.
const RUNNING_CONSUMER_MS: u64 = 300_000;

/// A validated reset request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResetRequest {
    /// The topic.
    pub topic: String,
    /// The position to reset to.
    pub target: ResetTarget,
    /// With `ReadCommitted`, the last stable offset takes the place of the high watermark.
    pub isolation: Isolation,
    /// The partitions to reset, or `None` for all.
    pub partitions: Option<BTreeSet<PartitionIndex>>,
    /// Whether the group must be a share group, or is created as one.
    pub share: bool,
    /// Whether to report the new offsets without committing them.
    pub dry_run: bool,
}

/// Performs the validation that does not depend on broker state.
///
/// # Errors
///
/// 400 for an empty partition list or one with a target group or offsets, an out-of-range offset or an invalid group id.
pub fn validate_reset(body: api::ResetRequest) -> Result<ResetRequest, Problem> {
    if let ResetTarget::Offset(offset) = body.to {
        validate_offset(offset)?;
    }
    if let ResetTarget::Group(source) = &body.to
        && !(1..=STRING_BYTES_MAX).contains(&source.len())
    {
        return Err(Rejection::InvalidGroupId.into());
    }
    // A new group would start at the end of the other partitions, and skip what the target group has not processed there.
    if matches!(body.to, ResetTarget::Group(_)) && body.partitions.is_some() {
        return Err(Problem::invalid(
            "the position of another group is taken over in all partitions of the topic; omit the list of partitions",
        ));
    }
    if body.partitions.as_ref().is_some_and(Vec::is_empty) {
        return Err(Problem::invalid(
            "partitions must not be empty; omit it to reset all partitions",
        ));
    }
    let (mut target, mut partitions) = (body.to, body.partitions);
    if let ResetTarget::Offsets(offsets) = &mut target {
        offsets.sort_unstable_by_key(|entry| entry.partition);
        let is_unique = offsets.is_sorted_by(|left, right| left.partition < right.partition);
        if offsets.is_empty() || !is_unique || partitions.is_some() {
            return Err(Problem::invalid(
                "offsets must name each partition to reset once; omit the list of partitions",
            ));
        }
        for entry in offsets.iter() {
            validate_offset(entry.offset)?;
        }
        partitions = Some(offsets.iter().map(|entry| entry.partition).collect());
    }
    Ok(ResetRequest {
        topic: body.topic,
        target,
        isolation: body.isolation.unwrap_or_default().to_engine(),
        partitions: partitions.map(|all| all.into_iter().map(PartitionIndex).collect()),
        share: body.share,
        dry_run: body.dry_run,
    })
}

/// Returns the offset lookup to run on each partition, if the target needs one.
pub const fn offset_query(target: &ResetTarget) -> Option<OffsetQuery> {
    match target {
        ResetTarget::TimeMs(time_ms) => Some(OffsetQuery::AtOrAfterMs(*time_ms)),
        ResetTarget::Earliest
        | ResetTarget::Latest
        | ResetTarget::Offset(_)
        | ResetTarget::Offsets(_)
        | ResetTarget::Group(_) => None,
    }
}

/// Resolves the target for one partition from its description and the result of
/// [`offset_query`], its entry in the target's offsets, or the position of the target group. A partition in which that group has no retained position starts at its
/// oldest record.
///
/// If records have been deleted from the log, a time before the oldest retained record is out
/// of range. Matching records may be among those deleted, and starting later would skip them
/// silently.
///
/// # Errors
///
/// [`Rejection::OffsetOutOfRange`]. Use [`reset_out_of_range`] to report the valid ranges.
pub fn resolve_target(
    target: &ResetTarget,
    description: &PartitionDescription,
    found: Option<&FoundOffset>,
) -> Result<Offset, Rejection> {
    match *target {
        ResetTarget::Group(_) => {
            let position = found.and_then(|found| found.offset).unwrap_or(Offset::ZERO);
            let offset = position.max(description.log_start_offset);
            resolve_target(&ResetTarget::Offset(offset.get()), description, None)
        }
        ResetTarget::Offsets(_) => {
            let offset = found.and_then(|found| found.offset);
            let offset = offset.ok_or(Rejection::OffsetOutOfRange(None))?;
            resolve_target(&ResetTarget::Offset(offset.get()), description, None)
        }
        ResetTarget::Earliest => Ok(description.log_start_offset),
        ResetTarget::Latest => Ok(description.high_watermark),
        ResetTarget::Offset(offset) => {
            let offset = Offset(offset);
            if offset < description.log_start_offset || offset > description.high_watermark {
                return Err(Rejection::OffsetOutOfRange(None));
            }
            Ok(offset)
        }
        ResetTarget::TimeMs(time_ms) => {
            let Some(offset) = found.and_then(|found| found.offset) else {
                return Ok(description.high_watermark);
            };
            let found_ms = found.and_then(|found| found.timestamp_ms);
            let is_oldest = offset <= description.log_start_offset;
            let has_deleted_records = description.log_start_offset > Offset::ZERO;
            if is_oldest
                && has_deleted_records
                && found_ms.is_none_or(|found_ms| found_ms > time_ms)
            {
                return Err(Rejection::OffsetOutOfRange(None));
            }
            Ok(offset)
        }
    }
}

/// The 416 error for a target outside the retained range. No offsets were reset.
pub fn out_of_range(target: &ResetTarget) -> Problem {
    let detail = match target {
        ResetTarget::TimeMs(time_ms) => format!(
            "no offsets were reset: records at time {time_ms} may already have been deleted"
        ),
        _ => "no offsets were reset: the offset is out of range".to_owned(),
    };
    Problem::rejected(Rejection::OffsetOutOfRange(None)).with_detail(detail)
}

/// Returns [`out_of_range`] with the ranges that the partitions retain.
pub fn reset_out_of_range(request: &ResetRequest, retained: &[RetainedRange]) -> HttpResponse {
    out_of_range(&request.target).into_response_with(&BTreeMap::from([("retained", retained)]))
}

/// Looks for running consumers of a group. Returns a warning if one without membership seems to run. That is not an error,
/// because such a consumer does not announce that it has stopped.
///
/// # Errors
///
/// 409 if the group has members.
pub fn check_consumers(group: &GroupDescription) -> Result<Option<String>, Problem> {
    if let Some(member) = group.blocking_members().next() {
        let detail = format!(
            "no offsets were reset: the group has running members ({} in all, such as {} on {}); stop them first",
            group.blocking_members().count(),
            member.member_id,
            member.client_host.trim_start_matches('/'),
        );
        return Err(Problem::rejected(Rejection::NonEmptyGroup).with_detail(detail));
    }
    let idle_ms = group
        .standalone_idle_ms
        .filter(|idle_ms| *idle_ms <= RUNNING_CONSUMER_MS);
    Ok(idle_ms.map(|idle_ms| {
        format!(
            "A client that is not a member fetched, committed or reset this group's offsets {} s ago. If it is a consumer that \
             still runs, its next commit overwrites the reset. Stop it, and then reset the offsets.",
            idle_ms / 1_000
        )
    }))
}

/// Checks that the group `source` has stopped, so that another can continue from its position. `leased` is the number of its
/// leased messages. Returns a warning if a consumer without membership seems to run.
///
/// # Errors
///
/// 409 if the group has members.
pub fn check_source(
    source: &str,
    group: &GroupDescription,
    leased: u64,
) -> Result<Option<String>, Problem> {
    let Ok(warning) = check_consumers(group) else {
        let detail = format!(
            "no offsets were reset: group {source} has {} running member(s), so its position still changes; stop them first",
            group.blocking_members().count()
        );
        return Err(Problem::rejected(Rejection::NonEmptyGroup).with_detail(detail));
    };
    let evidence = match warning {
        _ if leased > 0 => "holds leases",
        // The coordinator cannot tell a consumer without membership from a tool that reads offsets in the same way.
        Some(_) => "has recently read or committed offsets, which may only be a lag monitor",
        None => return Ok(None),
    };
    Ok(Some(format!(
        "A client of group {source} {evidence}. If it still consumes, both groups receive the messages that it processes from now on."
    )))
}

/// The warning for `count` partitions in which the group `source` has no retained position.
pub fn position_warning(source: &str, count: usize) -> Option<String> {
    (count > 0).then(|| {
        format!(
            "In {count} partition(s), group {source} has no position, or retention has passed it. They start at their oldest record."
        )
    })
}

/// The warning for the reset of a consumer group that does not exist.
pub fn creation_warning(group: &GroupDescription, dry_run: bool) -> Option<String> {
    let outcome = if dry_run {
        "does not exist, and the reset would create it"
    } else {
        "did not exist, and the reset has created it"
    };
    (group.state == GroupState::Dead).then(|| format!("This group {outcome} as a consumer group."))
}

/// The warning for the reset of a share group with `leased` messages.
pub fn lease_warning(leased: u64) -> Option<String> {
    (leased > 0).then(|| {
        format!(
            "Workers hold leases of this group ({leased} in all). A reset invalidates their receipts, and other workers may receive \
             the same messages at once. Stop the workers before a reset."
        )
    })
}

/// Returns 200 with the old and new offset of each partition.
pub fn reset_response(
    request: &ResetRequest,
    offsets: &[ResetOffset],
    skipped_messages: Option<u64>,
    consequences: Option<String>,
    warnings: Vec<String>,
) -> HttpResponse {
    HttpResponse::json(
        200,
        &api::ResetResponse {
            topic: request.topic.as_str().into(),
            dry_run: request.dry_run,
            offsets: offsets.into(),
            skipped_messages,
            consequences,
            warnings,
        },
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_engine::ids::LeaderEpoch;

    use super::super::parse_body;
    use super::*;

    fn validate(body: &str) -> Result<ResetRequest, Problem> {
        validate_reset(parse_body(body.as_bytes())?)
    }

    fn description(log_start_offset: u64, high_watermark: u64) -> PartitionDescription {
        PartitionDescription {
            leader_epoch: LeaderEpoch(1),
            log_start_offset: Offset(log_start_offset),
            high_watermark: Offset(high_watermark),
            log_end_offset: Offset(high_watermark),
            log_bytes: 0,
            remote: None,
            compaction: None,
            last_stable_offset: None,
            deleted_voids: 0,
            held: None,
        }
    }

    fn found(offset: u64, timestamp_ms: u64) -> FoundOffset {
        FoundOffset {
            offset: Some(Offset(offset)),
            timestamp_ms: Some(timestamp_ms),
            leader_epoch: None,
        }
    }

    #[test]
    fn all_reset_targets_are_parsed() {
        for (to, target) in [
            (r#""earliest""#, ResetTarget::Earliest),
            (r#""latest""#, ResetTarget::Latest),
            (r#"{"offset":7}"#, ResetTarget::Offset(7)),
            (r#"{"group":"old"}"#, ResetTarget::Group("old".into())),
            (
                r#"{"time_ms":1700000000000}"#,
                ResetTarget::TimeMs(1_700_000_000_000),
            ),
        ] {
            let request = validate(&format!("{{\"topic\":\"orders\",\"to\":{to}}}")).unwrap();
            assert_eq!(request.target, target);
            assert_eq!((request.partitions, request.dry_run), (None, false));
        }
        let request = validate(r#"{"topic":"o","to":"latest","partitions":[2,0],"dry_run":true}"#);
        let request = request.unwrap();
        assert!(request.dry_run);
        let partitions = BTreeSet::from([PartitionIndex(0), PartitionIndex(2)]);
        assert_eq!(request.partitions, Some(partitions));
    }

    #[test]
    fn invalid_reset_targets_are_rejected() {
        for to in [
            r#""beginning""#,
            "7",
            "{}",
            "null",
            r#"{"offset":1,"time_ms":2}"#,
            r#"{"offset":-1}"#,
            r#"{"offset":9223372036854775808}"#,
            r#"{"offset":"7"}"#,
            r#"{"earliest":1}"#,
            r#"{"offsets":[]}"#,
            r#"{"offsets":[{"partition":0,"offset":1},{"partition":0,"offset":2}]}"#,
            r#"{"offsets":[{"partition":0,"offset":9223372036854775808}]}"#,
            r#"{"offsets":[{"partition":0,"offset":1}]},"partitions":[0]"#,
            r#"{"group":""}"#,
            r#"{"group":"old"},"partitions":[0]"#,
        ] {
            let problem = validate(&format!("{{\"topic\":\"orders\",\"to\":{to}}}")).unwrap_err();
            assert_eq!(problem.status(), 400, "{to}");
        }
        let empty = validate(r#"{"topic":"o","to":"latest","partitions":[]}"#);
        assert_eq!(empty.unwrap_err().status(), 400);
    }

    #[test]
    fn offset_must_be_between_log_start_and_high_watermark() {
        let resolve =
            |offset| resolve_target(&ResetTarget::Offset(offset), &description(10, 20), None);
        assert_eq!(resolve(10), Ok(Offset(10)));
        assert_eq!(resolve(20), Ok(Offset(20)));
        assert_eq!(resolve(9), Err(Rejection::OffsetOutOfRange(None)));
        assert_eq!(resolve(21), Err(Rejection::OffsetOutOfRange(None)));
        assert_eq!(
            resolve_target(&ResetTarget::Earliest, &description(10, 20), None),
            Ok(Offset(10))
        );
        assert_eq!(
            resolve_target(&ResetTarget::Latest, &description(10, 20), None),
            Ok(Offset(20))
        );
    }

    #[test]
    fn time_before_log_start_is_rejected_only_if_records_were_deleted() {
        let resolve_time = |time_ms, description, found: FoundOffset| {
            resolve_target(&ResetTarget::TimeMs(time_ms), &description, Some(&found))
        };
        assert_eq!(
            resolve_time(500, description(10, 20), found(10, 600)),
            Err(Rejection::OffsetOutOfRange(None))
        );
        assert_eq!(
            resolve_time(600, description(10, 20), found(10, 600)),
            Ok(Offset(10))
        );
        assert_eq!(
            resolve_time(500, description(0, 20), found(0, 600)),
            Ok(Offset(0))
        );
        assert_eq!(
            resolve_time(650, description(10, 20), found(12, 700)),
            Ok(Offset(12))
        );
        let none = FoundOffset {
            offset: None,
            timestamp_ms: None,
            leader_epoch: None,
        };
        assert_eq!(resolve_time(900, description(10, 20), none), Ok(Offset(20)));
    }

    #[test]
    fn out_of_range_error_includes_retained_ranges() {
        let request = validate(r#"{"topic":"orders","to":{"offset":7}}"#).unwrap();
        let retained = RetainedRange {
            topic: "orders".into(),
            partition: 0,
            log_start_offset: 10,
            high_watermark: 20,
        };
        let response = reset_out_of_range(&request, &[retained]);
        assert_eq!(response.status, 416);
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(body["retained"][0]["log_start_offset"], 10);
    }
}
