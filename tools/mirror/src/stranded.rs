//! Finds the work that a switchover would leave in the source. The mirror copies only the offsets of a group, and the target
//! cannot verify the signature of the source's dead letters.

use corelog_client::wire::{
    DescribeShareGroupOffsetsRequest, DescribeShareOffsetsGroup, GroupWork, ListGroupsRequest,
};

use crate::Mirror;
use crate::cluster::{Role, check};
use crate::error::MirrorError;

/// Maximum number of groups and topics that a description names.
const NAMED_MAX: usize = 5;

/// Describes the dead letters, leases and gaps that the selected groups have in the topics that are still to be switched over.
///
/// # Errors
/// If a group cannot be read.
pub async fn describe(mirror: &Mirror) -> Result<Option<String>, MirrorError> {
    let source = &mirror.source;
    let targets = mirror.target.describe(&mirror.scope.topics).await?;
    // An interrupted switchover may already have promoted a topic.
    let is_switched = |work: &GroupWork| match targets.get(work.topic_name.as_str()) {
        Some(Ok(target)) => target.role != Role::Primary,
        Some(Err(_)) => true,
        None => false,
    };
    let listing = ListGroupsRequest {
        is_cluster_wide: true,
        ..ListGroupsRequest::default()
    };
    let listed = source.client().await.call(&listing).await?;
    check(|| "listing groups".into(), listed.error_code, &None)?;
    let mut findings = Vec::new();
    for group in listed.groups {
        let name = group.group_id.as_str();
        if !mirror.scope.groups.contains(name) {
            continue;
        }
        let request = DescribeShareGroupOffsetsRequest {
            groups: vec![DescribeShareOffsetsGroup {
                group_id: group.group_id.clone(),
                topics: Some(Vec::new()),
            }],
        };
        let response = source.client().await.call(&request).await?;
        for described in response.groups {
            let reading = || format!("reading group {name}");
            check(reading, described.error_code, &described.error_message)?;
            for work in described.work.iter().filter(|work| is_switched(work)) {
                findings.extend(describe_work(work).map(|text| {
                    format!(
                        "group {name} has {text} in topic {}",
                        work.topic_name.as_str()
                    )
                }));
            }
        }
    }
    if findings.is_empty() {
        return Ok(None);
    }
    if findings.len() > NAMED_MAX {
        let unnamed = findings.split_off(NAMED_MAX).len();
        findings.push(format!("the same holds in {unnamed} more case(s)"));
    }
    Ok(Some(format!(
        "{}; after the switchover, a dead letter can be neither listed nor redriven, one that pauses a key and a leased message are delivered again, and a gap stops nothing; to keep this work, stop the workers and resolve what `corelog dlq list` and `corelog group paused` show",
        findings.join("; ")
    )))
}

/// Fails if [`describe`] finds anything, as when workers have continued since the switchover began.
///
/// # Errors
/// Also if a group cannot be read.
pub async fn require_none(mirror: &Mirror) -> Result<(), MirrorError> {
    describe(mirror)
        .await?
        .map_or(Ok(()), |text| Err(MirrorError::new(text)))
}

fn describe_work(work: &GroupWork) -> Option<String> {
    let counts = [
        (work.dead_letters, "dead letter(s)"),
        (work.leased, "leased message(s)"),
        (work.gaps, "gap(s)"),
    ];
    let present = counts.into_iter().filter(|(count, _)| *count > 0);
    let mut parts = Vec::from_iter(present.map(|(count, noun)| format!("{count} {noun}")));
    if work.is_incomplete {
        parts.push("an unavailable partition, which may have dead letters,".into());
    }
    (!parts.is_empty()).then(|| parts.join(" and "))
}
