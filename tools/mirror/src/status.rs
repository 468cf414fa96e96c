//! The records that the source has and its mirror lacks.

use std::collections::BTreeMap;
use std::fmt;

use corelog_client::transport::wall_ms;
use serde::Serialize;

use crate::cluster::{Isolation, Read, Role, SAMPLE_BYTES, Topic};
use crate::comparison::{self, Outcome, Outcomes};
use crate::conversion::Fetched;
use crate::error::MirrorError;
use crate::{Mirror, Pair, PartitionKey};

/// How a topic of the target relates to the topic of the source with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopicState {
    /// The target has a prefix of the source's records.
    Mirroring,
    /// The records of the mirror could not be compared.
    Unverified,
    /// The mirror has deleted records that the source retains.
    Incomplete,
    /// The mirror has records that the source has lost.
    Diverged,
    /// Only the source has the topic.
    Missing,
    /// Only the target has the topic.
    TargetOnly,
    /// The source mirrors the target.
    Reversed,
    /// The topic of the target accepts no records.
    Frozen,
    /// The topic of the target is a primary, or mirrors another topic.
    Unrelated,
}

impl fmt::Display for TopicState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// A state other than [`TopicState::Mirroring`].
pub(crate) struct Problem {
    pub state: TopicState,
    /// The cause and the remedy.
    pub detail: String,
}

/// The tail at risk in one partition. The amounts are `None` if they are unknown.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct PartitionStatus {
    /// The partition index.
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
    /// The topic name.
    pub topic: String,
    /// The state of its mirror.
    pub state: TopicState,
    /// The cause of another state than `mirroring`, and its remedy.
    pub detail: Option<String>,
    /// The sum of [`PartitionStatus::records`].
    pub records: Option<i64>,
    /// The sum of [`PartitionStatus::bytes`].
    pub bytes: Option<i64>,
    /// The maximum of [`PartitionStatus::seconds`].
    pub seconds: Option<f64>,
    /// Empty unless the target lacks the topic or mirrors it.
    pub partitions: Vec<PartitionStatus>,
}

impl TopicStatus {
    fn new(topic: String, state: TopicState, detail: Option<&str>) -> Self {
        Self {
            topic,
            state,
            detail: detail.map(str::to_owned),
            records: None,
            bytes: None,
            seconds: None,
            partitions: Vec::new(),
        }
    }

    /// Whether the target has a mirror to which new records can be copied.
    pub fn is_mirrored(&self) -> bool {
        matches!(
            self.state,
            TopicState::Mirroring | TopicState::Unverified | TopicState::Incomplete
        )
    }
}

/// Compares a partition with its mirror. The age is known only if nothing is at risk.
pub(crate) fn compare(source: &Topic, target: Option<&Topic>, partition: i32) -> PartitionStatus {
    let log = source.partition(partition).map(|partition| &partition.log);
    let target_offset = match target.filter(|topic| (partition as usize) < topic.partitions.len()) {
        Some(target) => target
            .partition(partition)
            .map(|partition| partition.log.high_watermark),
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
        source_offset: log.map(|log| log.high_watermark),
        target_offset,
        records,
        bytes,
        seconds: records.filter(|count| *count == 0).map(|_| 0.0),
    }
}

/// Why a topic of the target is not the mirror of the topic with its name.
pub(crate) fn explain(pair: &Pair) -> &'static str {
    match pair.target.role {
        Role::Primary => {
            "the topic in the target is not a mirror; after a promotion, run `corelog mirror failback` with the promoted cluster as --source, or else exclude the topic"
        }
        Role::Frozen => {
            "the topic in the target is frozen; if it has diverged, save its records and run `corelog mirror failback --delete-diverged`, or else repeat the interrupted switchover, promotion or failback"
        }
        Role::Mirror(_) => {
            "the topic in the target mirrors another topic, such as a deleted one with this name; promote it, or delete it to copy the new topic"
        }
    }
}

/// The problem of a mirror's worst partition, if it has one.
pub(crate) fn assess(name: &str, outcomes: &Outcomes) -> Option<Problem> {
    let partitions = outcomes.range(PartitionKey::new(name, 0)..=PartitionKey::new(name, i32::MAX));
    let problems =
        partitions.filter_map(|(key, outcome)| partition_problem(key.partition, *outcome));
    problems.min_by_key(|problem| match problem.state {
        TopicState::Diverged => 0,
        TopicState::Unverified => 1,
        _ => 2,
    })
}

fn partition_problem(index: i32, outcome: Outcome) -> Option<Problem> {
    Some(match outcome {
        Outcome::Prefix { deleted: 0 } => return None,
        Outcome::Prefix { deleted } => Problem {
            state: TopicState::Incomplete,
            detail: format!(
                "the mirror of partition {index} has deleted {deleted} offsets that the source retains; give the mirror a longer retention than its source and wait until the source deletes them, or give them up with `corelog mirror switchover --accept-deleted`"
            ),
        },
        Outcome::Diverged { .. } => Problem {
            state: TopicState::Diverged,
            detail: format!(
                "the mirror of partition {index} has records that the source has lost; promote the mirror, or delete it to copy the topic again"
            ),
        },
        Outcome::Unknown => Problem {
            state: TopicState::Unverified,
            detail: format!(
                "failed to compare the records of partition {index}; check `corelog cluster health` and the egress quotas in both clusters"
            ),
        },
    })
}

/// Describes every selected topic of both clusters.
pub async fn describe(mirror: &Mirror) -> Result<Vec<TopicStatus>, MirrorError> {
    let (sources, mut targets) = mirror.describe().await?;
    let mut topics = Vec::new();
    let mut reads = Vec::new();
    let mut pairs = BTreeMap::new();
    for (topic, source) in sources {
        let source = source?;
        let target = targets.remove(&topic).transpose()?;
        let pair = target.clone().map(|target| Pair {
            source: source.clone(),
            target,
        });
        let (state, detail) = match pair {
            None => (
                TopicState::Missing,
                Some("the target has no such topic; start `corelog mirror run`"),
            ),
            Some(pair) if pair.target.role == Role::Mirror(source.id) => {
                pairs.insert(topic.clone(), pair);
                (TopicState::Mirroring, None)
            }
            Some(pair) if source.role == Role::Mirror(pair.target.id) => (
                TopicState::Reversed,
                Some("the source mirrors the target; swap --source and --target"),
            ),
            Some(pair) if pair.target.role == Role::Frozen => {
                (TopicState::Frozen, Some(explain(&pair)))
            }
            Some(pair) => (TopicState::Unrelated, Some(explain(&pair))),
        };
        let count = match state {
            TopicState::Missing | TopicState::Mirroring => source.partitions.len() as i32,
            _ => 0,
        };
        let partitions = Vec::from_iter(
            (0..count).map(|partition| compare(&source, target.as_ref(), partition)),
        );
        for lag in &partitions {
            if let (Some(1..), Some(source_partition)) =
                (lag.records, source.partition(lag.partition))
            {
                reads.push(Read {
                    key: PartitionKey::new(&topic, lag.partition),
                    topic_id: source.id,
                    leader: source_partition.leader.clone(),
                    offset: source_partition.log.high_watermark - lag.records.unwrap_or(0),
                    bytes_max: SAMPLE_BYTES,
                });
            }
        }
        topics.push(TopicStatus {
            partitions,
            ..TopicStatus::new(topic, state, detail)
        });
    }
    for topic in targets.into_keys() {
        let detail = "the source has no such topic; mirror it in the other direction, delete it, or exclude it";
        topics.push(TopicStatus::new(
            topic,
            TopicState::TargetOnly,
            Some(detail),
        ));
    }
    let outcomes = comparison::compare(&mirror.source, &mirror.target, &pairs).await?;
    for topic in topics
        .iter_mut()
        .filter(|topic| topic.state == TopicState::Mirroring)
    {
        if let Some(problem) = assess(&topic.topic, &outcomes) {
            topic.state = problem.state;
            topic.detail = Some(problem.detail);
        }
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
    let source = &mirror.source;
    let timestamps = source
        .sample(reads, Isolation::Uncommitted, first_timestamp)
        .await?;
    let now_ms = wall_ms();
    for topic in topics
        .iter_mut()
        .filter(|topic| !topic.partitions.is_empty())
    {
        for lag in &mut topic.partitions {
            if let Some(&Some(timestamp_ms @ 0..)) =
                timestamps.get(&PartitionKey::new(&topic.topic, lag.partition))
            {
                lag.seconds = Some((now_ms - timestamp_ms).max(0) as f64 / 1e3);
            }
        }
        let partitions = topic.partitions.iter();
        topic.records = partitions.clone().map(|partition| partition.records).sum();
        topic.bytes = partitions.clone().map(|partition| partition.bytes).sum();
        // A tail of markers has no timestamp.
        topic.seconds = partitions
            .map(|partition| partition.seconds)
            .try_fold(0.0, |age: f64, seconds| Some(age.max(seconds?)));
    }
    Ok(topics)
}
