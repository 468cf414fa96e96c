//! The records that the source has and its mirror lacks.

use std::collections::BTreeMap;

use corelog_client::transport::wall_ms;
use serde::Serialize;

use super::cluster::{Read, Role, SAMPLE_BYTES, Topic};
use super::conversion::Fetched;
use super::{Mirror, Pair};
use crate::failure::Failure;

/// The tail at risk in one partition. The amounts are `None` if they are unknown.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct PartitionStatus {
    pub partition: i32,
    /// The high watermark of the source.
    pub source_offset: Option<i64>,
    /// The high watermark of the mirror, from which records are at risk.
    pub target_offset: Option<i64>,
    /// The number of offsets, which includes markers and records that compaction has removed.
    pub records: Option<i64>,
    /// Estimated from the average record size.
    pub bytes: Option<i64>,
    /// The age of the oldest record at risk, by its timestamp.
    pub seconds: Option<f64>,
}

/// The tail at risk in one topic. The amounts are `None` if they are unknown for a partition.
#[derive(Debug, Serialize)]
pub struct TopicStatus {
    pub topic: String,
    /// `mirroring`, `missing`, `diverged`, `reversed` or `unrelated`.
    pub state: &'static str,
    /// The cause of another state than `mirroring`, and its remedy.
    pub detail: Option<String>,
    pub records: Option<i64>,
    pub bytes: Option<i64>,
    pub seconds: Option<f64>,
    pub partitions: Vec<PartitionStatus>,
}

/// Compares a partition with its mirror. The age is known only if nothing is at risk.
pub(super) fn compare(source: &Topic, target: Option<&Topic>, partition: i32) -> PartitionStatus {
    let log = source.partition(partition).map(|it| &it.log);
    let target_offset = match target.filter(|it| (partition as usize) < it.partitions.len()) {
        Some(target) => target.partition(partition).map(|it| it.log.high_watermark),
        None => Some(0),
    };
    let records = log
        .zip(target_offset)
        .map(|(log, offset)| (log.high_watermark - offset.max(log.log_start_offset)).max(0));
    let bytes = log.zip(records).map(|(log, records)| {
        let retained = (log.log_end_offset - log.log_start_offset).max(1);
        (log.size as f64 * records as f64 / retained as f64) as i64
    });
    PartitionStatus {
        partition,
        source_offset: log.map(|it| it.high_watermark),
        target_offset,
        records,
        bytes,
        seconds: records.filter(|it| *it == 0).map(|_| 0.0),
    }
}

/// Why a topic of the target is not the mirror of the topic with its name.
pub(super) fn explain(pair: &Pair) -> &'static str {
    match pair.target.role {
        Role::Primary => {
            "the topic in the target is not a mirror; after a promotion, run `corelog mirror failback` in the other direction, or else exclude the topic"
        }
        Role::Frozen => {
            "the topic in the target is frozen; repeat the interrupted switchover, promotion or failback"
        }
        Role::Mirror(_) => {
            "the topic in the target mirrors another topic, such as a deleted one with this name; promote it, or delete it to copy the new topic"
        }
    }
}

/// Describes every selected topic of the source.
pub async fn describe(mirror: &Mirror) -> Result<Vec<TopicStatus>, Failure> {
    let (sources, mut targets) = mirror.describe().await?;
    let (mut topics, mut reads) = (Vec::new(), Vec::new());
    for (topic, source) in sources {
        let (source, target) = (source?, targets.remove(&topic).transpose()?);
        let (mut state, mut detail) = match target.clone() {
            None => (
                "missing",
                Some("the target has no such topic; start `corelog mirror run`"),
            ),
            Some(target) if target.role == Role::Mirror(source.id) => ("mirroring", None),
            Some(target) if source.role == Role::Mirror(target.id) => (
                "reversed",
                Some("the source mirrors the target; swap --source and --target"),
            ),
            Some(target) => {
                let source = source.clone();
                ("unrelated", Some(explain(&Pair { source, target })))
            }
        };
        let count = match state {
            "missing" | "mirroring" => source.partitions.len() as i32,
            _ => 0,
        };
        let partitions = Vec::from_iter((0..count).map(|it| compare(&source, target.as_ref(), it)));
        for it in &partitions {
            if it.source_offset.is_some() && it.target_offset > it.source_offset {
                state = "diverged";
                detail = Some(
                    "the mirror has records that the source has lost; promote it, or delete it to copy the topic again",
                );
            }
            if let (Some(1..), Some(source_partition)) =
                (it.records, source.partition(it.partition))
            {
                reads.push(Read {
                    key: (topic.clone(), it.partition),
                    topic_id: source.id,
                    leader: source_partition.leader.clone(),
                    offset: source_partition.log.high_watermark - it.records.unwrap_or(0),
                    bytes_max: SAMPLE_BYTES,
                });
            }
        }
        topics.push(TopicStatus {
            topic,
            state,
            detail: detail.map(Into::into),
            records: None,
            bytes: None,
            seconds: None,
            partitions,
        });
    }
    let first_timestamp = |read: &Read, data: &_| {
        let mut found = None;
        let visited = Fetched::new(data)
            .ok()?
            .visit(read.offset, |header, record| {
                found = Some(record.timestamp_ms(header));
                false
            });
        visited.ok().and(found)
    };
    let timestamps: BTreeMap<_, _> = mirror.source.sample(reads, first_timestamp).await?;
    let now_ms = wall_ms();
    for topic in topics.iter_mut().filter(|it| !it.partitions.is_empty()) {
        for it in &mut topic.partitions {
            if let Some(&Some(timestamp_ms @ 0..)) =
                timestamps.get(&(topic.topic.clone(), it.partition))
            {
                it.seconds = Some((now_ms - timestamp_ms).max(0) as f64 / 1e3);
            }
        }
        let partitions = topic.partitions.iter();
        topic.records = partitions.clone().map(|it| it.records).sum();
        topic.bytes = partitions.clone().map(|it| it.bytes).sum();
        // A tail of markers or of an open transaction has no readable timestamp.
        topic.seconds = topic
            .records
            .and(partitions.filter_map(|it| it.seconds).reduce(f64::max));
    }
    Ok(topics)
}
