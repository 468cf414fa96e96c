//! Checks whether the partitions of a topic are prefixes of those of its source.
//!
//! Equal offsets do not prove that, because a source that has lost records assigns their offsets again. The last record of the
//! common offsets is therefore compared too.

use std::collections::BTreeMap;
use std::ops::Range;

use corelog_client::transport::wall_ms;
use corelog_client::wire::{
    FetchPartitionData, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};

use crate::cluster::{Cluster, Isolation, Read, SAMPLE_BYTES, Topic};
use crate::conversion::{Fetched, Fingerprint};
use crate::error::MirrorError;
use crate::records::SAMPLE_STEPS;
use crate::{Pair, PartitionKey};

/// The result for one partition of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The records match. The target has deleted this many offsets that have not expired in the source.
    Prefix { deleted: i64 },
    /// The source may lack the target's records from this offset.
    Diverged { from_offset: i64 },
    /// A partition has no leader, or its records could not be read.
    Unknown,
}

pub type Outcomes = BTreeMap<PartitionKey, Outcome>;

/// The search for the last record that both clusters have of a partition.
struct Search {
    key: PartitionKey,
    /// The offsets that both clusters retain.
    common: Range<i64>,
    /// The start of the latest sample.
    offset: i64,
}

/// Compares each partition of the targets with its source.
pub async fn compare(
    source: &Cluster,
    target: &Cluster,
    pairs: &BTreeMap<String, Pair>,
) -> Result<Outcomes, MirrorError> {
    let mut outcomes = Outcomes::new();
    let mut searches = Vec::new();
    for (name, pair) in pairs {
        for index in 0..pair.target.partitions.len() as i32 {
            let key = PartitionKey::new(name, index);
            let outcome = match (pair.source.partition(index), pair.target.partition(index)) {
                (Some(original), Some(copy)) => {
                    let original = &original.log;
                    let copy = &copy.log;
                    let start = original.log_start_offset.max(copy.log_start_offset);
                    let end = original.high_watermark.min(copy.high_watermark);
                    searches.push(Search {
                        key: key.clone(),
                        common: start..end,
                        offset: end,
                    });
                    if copy.high_watermark > end {
                        Outcome::Diverged { from_offset: end }
                    } else {
                        Outcome::Prefix {
                            deleted: start - original.log_start_offset,
                        }
                    }
                }
                // A partition that the source lacks cannot be removed, even if it is empty.
                _ if index as usize >= pair.source.partitions.len() => {
                    Outcome::Diverged { from_offset: 0 }
                }
                _ => Outcome::Unknown,
            };
            outcomes.insert(key, outcome);
        }
    }
    for step in SAMPLE_STEPS {
        searches.retain_mut(|Search { common, offset, .. }| {
            let earlier = (*offset - step).max(common.start);
            std::mem::replace(offset, earlier) > earlier
        });
        let reads = |side: fn(&Pair) -> &Topic| {
            Vec::from_iter(searches.iter().filter_map(|Search { key, offset, .. }| {
                let topic = side(&pairs[&key.topic]);
                Some(Read {
                    key: key.clone(),
                    topic_id: topic.id,
                    leader: topic.partition(key.partition)?.leader.clone(),
                    offset: *offset,
                    bytes_max: SAMPLE_BYTES,
                })
            }))
        };
        let (originals, copies) = tokio::try_join!(
            source.sample(
                reads(|pair| &pair.source),
                Isolation::Committed,
                fingerprints
            ),
            target.sample(
                reads(|pair| &pair.target),
                Isolation::Committed,
                fingerprints
            ),
        )?;
        searches.retain(|Search { key, common, .. }| {
            let (Some(Some((original, original_end))), Some(Some((copy, copy_end)))) =
                (originals.get(key), copies.get(key))
            else {
                if !matches!(outcomes.get(key), Some(Outcome::Diverged { .. })) {
                    outcomes.insert(key.clone(), Outcome::Unknown);
                }
                return false;
            };
            let pair = &pairs[&key.topic];
            let end = common.end.min(*original_end).min(*copy_end);
            let is_compacted =
                has_policy(&pair.source, "compact") || has_policy(&pair.target, "compact");
            let offsets = original
                .keys()
                .chain(copy.keys())
                .filter(|offset| **offset < end);
            let last = offsets
                .filter(|offset| {
                    !is_compacted || (original.contains_key(offset) && copy.contains_key(offset))
                })
                .max();
            if last.is_some_and(|offset| original.get(offset) != copy.get(offset)) {
                // The first offset that differs is unknown.
                let log = pair
                    .target
                    .partition(key.partition)
                    .map(|partition| &partition.log);
                let from_offset = log.map_or(0, |log| log.log_start_offset);
                outcomes.insert(key.clone(), Outcome::Diverged { from_offset });
            }
            last.is_none()
        });
    }
    subtract_expired(source, pairs, &mut outcomes).await?;
    Ok(outcomes)
}

/// The committed records of a response by offset, and the offset after the response. `None` if a batch is invalid.
fn fingerprints(
    read: &Read,
    data: &FetchPartitionData,
) -> Option<(BTreeMap<i64, Fingerprint>, i64)> {
    let fetched = Fetched::new(data).ok()?;
    let mut records = BTreeMap::new();
    let visited = fetched.visit(read.offset, |header, record| {
        records.insert(record.offset(header), Fingerprint::new(header, record));
        true
    });
    visited.ok().map(|()| (records, fetched.end))
}

fn has_policy(topic: &Topic, policy: &str) -> bool {
    topic
        .setting("cleanup.policy")
        .is_some_and(|policies| policies.contains(policy))
}

/// The value of a retention setting, or `None` if it is unlimited.
fn retention(topic: &Topic, setting: &str) -> Option<i64> {
    let value = topic.setting(setting)?.parse().ok();
    value.filter(|limit| *limit >= 0)
}

/// Retention can run earlier in the target, so records that are older than the source's `retention.ms` do not count as deleted.
/// Retention uses append times, but a search uses the producer's timestamps, which may be much older. The search is therefore
/// trusted only if the target's retention cannot delete a record that the source must keep.
async fn subtract_expired(
    source: &Cluster,
    pairs: &BTreeMap<String, Pair>,
    outcomes: &mut Outcomes,
) -> Result<(), MirrorError> {
    let mut leaders = BTreeMap::<&str, (Vec<_>, Vec<_>)>::new();
    for (
        PartitionKey {
            topic: name,
            partition: index,
        },
        outcome,
    ) in outcomes
    {
        let topic = &pairs[name].source;
        let copy = &pairs[name].target;
        if let Outcome::Prefix { deleted } = outcome
            && *deleted > 0
            && has_policy(topic, "delete")
            && let Some(retention_ms) = retention(topic, "retention.ms")
            && retention(copy, "retention.ms")
                .is_none_or(|copy_retention_ms| copy_retention_ms >= retention_ms)
            && retention(copy, "retention.bytes").is_none()
            && let Some(partition) = topic.partition(*index)
        {
            let (counts, requests) = leaders.entry(&partition.leader).or_default();
            counts.push((deleted, partition.log.log_start_offset));
            requests.push(ListOffsetsRequest {
                topics: vec![ListOffsetsTopic {
                    name: name.as_str().into(),
                    partitions: vec![ListOffsetsPartition {
                        partition_index: *index,
                        timestamp: (wall_ms() - retention_ms).max(0),
                        ..ListOffsetsPartition::default()
                    }],
                }],
                ..ListOffsetsRequest::default()
            });
        }
    }
    for (leader, (counts, requests)) in leaders {
        let responses = source.call_all(leader, &requests).await?;
        for ((deleted, start), response) in counts.into_iter().zip(responses) {
            let found = response
                .topics
                .iter()
                .find_map(|topic| topic.partitions.first());
            match found
                .filter(|partition| partition.error_code.is_none())
                .map(|partition| partition.offset)
            {
                Some(offset @ 0..) => *deleted = (*deleted - (offset - start)).max(0),
                // All records have expired.
                Some(_) => *deleted = 0,
                None => {}
            }
        }
    }
    Ok(())
}
