//! Moves the role of the primary between the clusters: promotion, failback, and the switchover that combines them.
//!
//! Invariants:
//! 1. A mirror accepts publishes only after its log end offsets are stored in [`PROMOTIONS_TOPIC`].
//! 2. A former primary becomes a mirror only if it has no offset at or above those.
//! 3. A topic is frozen for a failback only on behalf of a promotion that is not older than its own.
//! 4. Every step can be repeated, so an interrupted command is completed by running it again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_client::transport::{NewTopic, wall_ms};
use corelog_client::wire::{
    ErrorCode, PartitionProduceData, ProduceRequest, TopicProduceData, Uuid,
};
use serde::{Deserialize, Serialize};

use super::cluster::{Cluster, Read, Role, Selection, Topic, check};
use super::conversion::{Converter, Fetched};
use super::records::{Append, append};
use super::{Mirror, Pair, groups, status, topics};
use crate::failure::Failure;

/// A compacted topic in each cluster, with the latest [`Promotion`] of each topic.
pub const PROMOTIONS_TOPIC: &str = "corelog-promotions";
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The promotion of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub topic: String,
    /// The time in Unix milliseconds, but at least one more than for the cluster's previous promotion of the topic.
    generation: u64,
    /// The id of the new primary.
    promoted_id: String,
    /// The id of the former primary.
    replaced_id: String,
    /// For each partition, the first offset that was not copied. Empty while the promotion is only prepared.
    pub offsets: Vec<i64>,
}

impl Promotion {
    fn prepare(name: &str, promoted: Uuid, replaced: Uuid, latest: Option<&Self>) -> Self {
        Self {
            topic: name.into(),
            generation: latest
                .map_or(0, |it| it.generation + 1)
                .max(wall_ms().unsigned_abs()),
            promoted_id: promoted.to_string(),
            replaced_id: replaced.to_string(),
            offsets: Vec::new(),
        }
    }

    /// Whether this is a complete promotion of `promoted` in place of `replaced`.
    fn has_replaced(&self, promoted: &Topic, replaced: &Topic) -> bool {
        !self.offsets.is_empty()
            && self.promoted_id == promoted.id.to_string()
            && self.replaced_id == replaced.id.to_string()
    }
}

/// The offsets of a former primary that its successor does not have.
#[derive(Clone, Debug, Serialize)]
pub struct Divergence {
    pub partition: usize,
    pub from_offset: i64,
    /// Exclusive.
    pub to_offset: i64,
}

/// Repeats `attempt` until it succeeds or `deadline` has passed.
async fn retry<T>(
    deadline: Instant,
    mut attempt: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
}

/// Describes one topic, if it exists.
async fn find(cluster: &Cluster, name: &str) -> Result<Option<Topic>, Failure> {
    let mut topics = cluster.describe_where(|it| it == name).await?;
    topics.remove(name).transpose()
}

/// Waits until a read-only topic has this role on all leaders, and returns it with its log end offsets.
async fn settle(
    cluster: &Cluster,
    name: &str,
    role: Role,
    deadline: Instant,
) -> Result<(Topic, Vec<i64>), Failure> {
    retry(deadline, async || {
        let topic = find(cluster, name).await?.filter(|it| it.role == role);
        let settled = topic.and_then(|it| it.settled_ends().map(|ends| (it, ends)));
        settled.ok_or_else(|| {
            Failure::new(format!(
                "topic {name} still has an open transaction or a partition without a leader; see `corelog transaction list --topic {name}` and `corelog cluster health`"
            ))
        })
    })
    .await
}

async fn set_role(
    cluster: &Cluster,
    name: &str,
    role: Role,
    deadline: Instant,
) -> Result<(), Failure> {
    retry(deadline, async || cluster.set_role(name, role).await).await
}

/// The latest promotion of each topic that a cluster knows.
async fn history(cluster: &Cluster) -> Result<BTreeMap<String, Promotion>, Failure> {
    let mut promotions = BTreeMap::new();
    let Some(topic) = find(cluster, PROMOTIONS_TOPIC).await? else {
        return Ok(promotions);
    };
    let unavailable = || Failure::new(format!("topic {PROMOTIONS_TOPIC} is unavailable"));
    let partition = topic.partition(0).ok_or_else(unavailable)?;
    let mut read = Read {
        key: (PROMOTIONS_TOPIC.into(), 0),
        topic_id: topic.id,
        leader: partition.leader.clone(),
        offset: partition.log.log_start_offset,
        bytes_max: 1 << 20,
    };
    while read.offset < partition.log.high_watermark {
        let data = cluster
            .fetch(std::slice::from_ref(&read))
            .await?
            .remove(&read.key);
        let fetched = Fetched::new(
            &data
                .filter(|it| !it.records.is_empty())
                .ok_or_else(unavailable)?,
        )?;
        let mut decoded = Vec::new();
        fetched.visit(read.offset, |_, record| {
            decoded.extend(record.value.map(serde_json::from_slice::<Promotion>));
            true
        })?;
        for promotion in decoded {
            let promotion = promotion.map_err(|error| {
                Failure::new(format!(
                    "topic {PROMOTIONS_TOPIC} has an invalid record: {error}"
                ))
            })?;
            promotions.insert(promotion.topic.clone(), promotion);
        }
        read.offset = fetched.end;
    }
    Ok(promotions)
}

/// Stores a promotion durably.
async fn store(cluster: &Cluster, promotion: &Promotion, deadline: Instant) -> Result<(), Failure> {
    let invalid = |cause: String| Failure::new(format!("failed to encode the promotion: {cause}"));
    let value = serde_json::to_vec(promotion).map_err(|it| invalid(it.to_string()))?;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let appended = builder.append(
        wall_ms(),
        Some(promotion.topic.as_bytes()),
        Some(&value),
        &[],
    );
    let batch = appended
        .and_then(|_| builder.build())
        .map_err(|it| invalid(it.to_string()))?;
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 15_000,
        topic_data: vec![TopicProduceData {
            name: PROMOTIONS_TOPIC.into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: batch.freeze().into(),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    };
    retry(deadline, async || {
        if find(cluster, PROMOTIONS_TOPIC).await?.is_none() {
            let mut topic = NewTopic::new(PROMOTIONS_TOPIC, 1);
            topic
                .configs
                .push(("cleanup.policy".into(), "compact".into()));
            cluster.client().await.create_topic(&topic).await?;
        }
        let topic = find(cluster, PROMOTIONS_TOPIC).await?;
        let partition = topic.as_ref().and_then(|it| it.partition(0));
        let partition = partition
            .ok_or_else(|| Failure::new(format!("topic {PROMOTIONS_TOPIC} has no leader")))?;
        let response = cluster.call(&partition.leader, &request).await?;
        let result = response
            .responses
            .iter()
            .find_map(|it| it.partition_responses.first());
        let code = result.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |it| it.error_code);
        check(|| format!("publishing to {PROMOTIONS_TOPIC}"), code, &None)
    })
    .await
}

/// Makes the selected mirrors of a cluster writable, without contacting their source, and adds them to `promoted`.
///
/// # Errors
/// If no selected topic is read-only, or a step does not succeed within `timeout`.
pub async fn promote(
    cluster: &Cluster,
    selection: &Selection,
    timeout: Duration,
    promoted: &mut Vec<Promotion>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let mut history = retry(deadline, async || history(cluster).await).await?;
    let mut failures = Vec::new();
    for (name, topic) in retry(deadline, async || cluster.describe(selection).await).await? {
        let result = match topic {
            Ok(topic) if topic.role == Role::Primary => continue,
            Ok(topic) => {
                promote_topic(cluster, &name, &topic, history.remove(&name), timeout).await
            }
            Err(failure) => Err(failure),
        };
        match result {
            Ok(promotion) => promoted.push(promotion),
            Err(failure) => {
                failures.push(format!("topic {name} is not promoted: {}", failure.message))
            }
        }
    }
    match (failures.len(), promoted.len()) {
        (0, 0) => Err(Failure::new(
            "no selected topic is a mirror; check --target and the topic names",
        )),
        (0, _) => Ok(()),
        _ => Err(Failure::new(failures.join("\n"))),
    }
}

async fn promote_topic(
    cluster: &Cluster,
    name: &str,
    topic: &Topic,
    latest: Option<Promotion>,
    timeout: Duration,
) -> Result<Promotion, Failure> {
    let deadline = Instant::now() + timeout;
    let mut promotion = Promotion::prepare(name, topic.id, Uuid::ZERO, latest.as_ref());
    if let Role::Mirror(source) = topic.role {
        // Freezing the topic erases the id of its source.
        promotion.replaced_id = source.to_string();
        store(cluster, &promotion, deadline).await?;
        set_role(cluster, name, Role::Frozen, deadline).await?;
    } else if let Some(latest) = latest {
        // The topic was frozen by its own promotion, by a switchover, or by a failback to `latest.promoted_id`.
        (promotion.replaced_id, promotion.offsets) =
            match latest.promoted_id == promotion.promoted_id {
                true => (latest.replaced_id, latest.offsets),
                false => (latest.promoted_id, latest.offsets),
            };
    }
    let (_, ends) = settle(cluster, name, Role::Frozen, deadline).await?;
    if promotion.offsets.is_empty() {
        promotion.offsets = ends;
    }
    store(cluster, &promotion, deadline).await?;
    retry(deadline, async || {
        reach_cutovers(cluster, name, deadline).await
    })
    .await?;
    set_role(cluster, name, Role::Primary, deadline).await?;
    Ok(promotion)
}

/// Extends each partition to its cutover offset. Groups would otherwise wait for records that never arrive.
async fn reach_cutovers(cluster: &Cluster, name: &str, deadline: Instant) -> Result<(), Failure> {
    let (topic, _) = settle(cluster, name, Role::Frozen, deadline).await?;
    let appends = (0..)
        .zip(topic.partitions.into_iter().flatten())
        .map(|(index, it)| {
            let mut converted = Converter::new([0; 16], index, it.log.log_end_offset);
            converted.skip_to(it.log.cutover_offset);
            Append {
                key: (name.into(), index),
                source_id: Uuid::ZERO,
                leader: it.leader,
                converted,
            }
        });
    let appends = Vec::from_iter(appends.filter(|it| !it.converted.batches.is_empty()));
    append(cluster, &appends).await.into_iter().collect()
}

/// The outcome of a failback for one topic.
#[derive(Debug, Serialize)]
pub struct Failback {
    pub topic: String,
    /// `mirror`, `diverged` or `deleted`.
    pub state: &'static str,
    pub divergence: Vec<Divergence>,
}

/// Makes the former primaries in the target mirrors of their successors in the source. A topic that has diverged stays frozen,
/// or is deleted if `discards` is set.
///
/// # Errors
/// If no selected topic was promoted, or a step does not succeed within `timeout`.
pub async fn failback(
    mirror: &Mirror,
    discards: bool,
    timeout: Duration,
) -> Result<Vec<Failback>, Failure> {
    let outcomes = demote(
        (&mirror.source, &mirror.target),
        &mirror.scope.topics,
        discards,
        timeout,
    )
    .await?;
    if outcomes.is_empty() {
        return Err(Failure::new(
            "no selected topic of --source has replaced a topic of --target; --source must be the promoted cluster",
        ));
    }
    Ok(outcomes)
}

async fn demote(
    (successor, former): (&Cluster, &Cluster),
    selection: &Selection,
    discards: bool,
    timeout: Duration,
) -> Result<Vec<Failback>, Failure> {
    let deadline = Instant::now() + timeout;
    let promotions = retry(deadline, async || history(successor).await).await?;
    let known = retry(deadline, async || history(former).await).await?;
    let (mut formers, mut outcomes) = (former.describe(selection).await?, Vec::new());
    for (name, primary) in successor.describe(selection).await? {
        let (primary, deadline) = (primary?, Instant::now() + timeout);
        let (Some(topic), Some(promotion)) =
            (formers.remove(&name).transpose()?, promotions.get(&name))
        else {
            continue;
        };
        let is_newer = |it: &Promotion| {
            it.has_replaced(&topic, &primary) && it.generation >= promotion.generation
        };
        if primary.role != Role::Primary
            || !promotion.has_replaced(&primary, &topic)
            || known.get(&name).is_some_and(is_newer)
        {
            continue;
        }
        let mut outcome = Failback {
            topic: name.clone(),
            state: "mirror",
            divergence: Vec::new(),
        };
        if topic.role != Role::Mirror(primary.id) {
            store(former, promotion, deadline).await?;
            set_role(former, &name, Role::Frozen, deadline).await?;
            let (_, ends) = settle(former, &name, Role::Frozen, deadline).await?;
            for (partition, to_offset) in ends.into_iter().enumerate() {
                // A partition that the mirror never had cannot be removed, even if it is empty.
                let copied = promotion.offsets.get(partition).copied();
                if copied.is_none_or(|it| it < to_offset) {
                    outcome.divergence.push(Divergence {
                        partition,
                        from_offset: copied.unwrap_or(0),
                        to_offset,
                    });
                }
            }
            if outcome.divergence.is_empty() {
                set_role(former, &name, Role::Mirror(primary.id), deadline).await?;
            } else if discards {
                former.client().await.delete_topic(&name).await?;
                outcome.state = "deleted";
            } else {
                outcome.state = "diverged";
            }
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

/// Freezes the selected topics of the source, waits for the running mirror, promotes the target and reverses the roles.
///
/// # Errors
/// If a topic is not mirrored, or a step does not succeed within `timeout`. Before the first promotion, the source is then
/// writable again.
pub async fn switchover(mirror: &Mirror, timeout: Duration) -> Result<Vec<Promotion>, Failure> {
    let (source, target, deadline) = (&mirror.source, &mirror.target, Instant::now() + timeout);
    let mut promotions = retry(deadline, async || history(target).await).await?;
    let (sources, mut targets) = mirror.describe().await?;
    let (mut mirrored, mut pairs) = (Vec::new(), BTreeMap::new());
    for (name, source) in sources {
        let missing = || {
            Failure::new(format!(
                "topic {name} has no mirror; start `corelog mirror run`, or exclude the topic"
            ))
        };
        let (source, target) = (source?, targets.remove(&name).ok_or_else(missing)??);
        let is_successor = promotions.get(&name).is_some_and(|it| {
            it.has_replaced(&target, &source)
                || (target.role == Role::Frozen && it.replaced_id == source.id.to_string())
        });
        let pair = Pair { source, target };
        match (pair.source.role, pair.target.role) {
            (Role::Primary | Role::Frozen, Role::Mirror(id)) if id == pair.source.id => {
                mirrored.push(name.clone())
            }
            // An interrupted switchover has already drained the topic.
            (Role::Frozen | Role::Mirror(_), Role::Frozen | Role::Primary) if is_successor => {}
            _ => {
                return Err(Failure::new(format!(
                    "topic {name}: {}",
                    status::explain(&pair)
                )));
            }
        }
        pairs.insert(name, pair);
    }
    if pairs.is_empty() {
        return Err(Failure::new(
            "the source has no selected topic; check --source and the topic names",
        ));
    }
    // If the target is lost after its promotion, a promotion of the frozen source must name it.
    let known = retry(deadline, async || history(source).await).await?;
    for name in &mirrored {
        let Pair {
            source: old,
            target: new,
        } = &pairs[name];
        store(
            source,
            &Promotion::prepare(name, old.id, new.id, known.get(name)),
            deadline,
        )
        .await?;
    }
    if let Err(mut failure) = drain(mirror, &mirrored, deadline).await {
        let deadline = Instant::now() + timeout;
        for name in &mirrored {
            // Another command may have promoted the mirror in the meantime.
            let role = Role::Mirror(pairs[name].source.id);
            let restored = match retry(deadline, async || find(target, name).await).await {
                Ok(Some(topic)) if topic.role != role => {
                    Err(Failure::new("its mirror has been promoted"))
                }
                Ok(_) => set_role(source, name, Role::Primary, deadline).await,
                Err(failure) => Err(failure),
            };
            restored.map_err(|it| {
                Failure::new(format!(
                    "{}; topic {name} may still be frozen ({}); repeat the switchover, or run `corelog mirror promote` on the source",
                    failure.message, it.message
                ))
            })?;
        }
        failure.message += "; the switchover is canceled, and the source accepts publishes again";
        return Err(failure);
    }
    let mut promoted = Vec::new();
    for (name, pair) in &pairs {
        let latest = promotions.remove(name);
        promoted.extend(match pair.target.role {
            Role::Primary => latest,
            _ => Some(promote_topic(target, name, &pair.target, latest, timeout).await?),
        });
    }
    let selection = Selection {
        included: pairs.into_keys().collect(),
        excluded: Vec::new(),
    };
    // The brokers of the target may not all have applied the promotions yet.
    retry(Instant::now() + timeout, async || {
        let outcomes = demote((target, source), &selection, false, timeout).await?;
        match outcomes.iter().filter(|it| it.state == "mirror").count() == promoted.len() {
            true => Ok(()),
            false => Err(Failure::new(
                "the target is promoted, but the source is not its mirror yet; run `corelog mirror failback` in the other direction",
            )),
        }
    })
    .await?;
    Ok(promoted)
}

/// Freezes source topics, and waits until their mirrors have all records, settings and group offsets.
async fn drain(mirror: &Mirror, names: &[String], deadline: Instant) -> Result<(), Failure> {
    for name in names {
        set_role(&mirror.source, name, Role::Frozen, deadline).await?;
    }
    for name in names {
        let (source, ends) = settle(&mirror.source, name, Role::Frozen, deadline).await?;
        let role = Role::Mirror(source.id);
        retry(deadline, async || {
            let (target, copied) = settle(&mirror.target, name, role, deadline).await?;
            let source = source.clone();
            match copied == ends && topics::has_same_partitions(&Pair { source, target }) {
                true => Ok(()),
                false => Err(Failure::new(format!(
                    "the mirror of topic {name} has not caught up; check that `corelog mirror run` is running, or raise --timeout"
                ))),
            }
        })
        .await?;
    }
    retry(deadline, async || {
        mirror.refresh().await?;
        let problems = mirror.problems.borrow().clone();
        if let Some(name) = names
            .iter()
            .find(|it| problems.contains_key(&format!("topic {it}")))
        {
            return Err(Failure::new(format!(
                "failed to copy the settings of topic {name}"
            )));
        }
        groups::sync(mirror, &mut groups::Copied::default()).await
    })
    .await
}
