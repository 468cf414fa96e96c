//! Moves the role of the primary between the clusters: promotion, failback, and the switchover that combines them.
//!
//! Invariants:
//! 1. A mirror accepts publishes only after its log end offsets are stored in [`PROMOTIONS_TOPIC`].
//! 2. A former primary becomes a mirror only if it has no offset at or above those, and its last record matches.
//! 3. A topic is frozen for a failback only on behalf of a promotion that is not older than its own.
//! 4. Every step can be repeated, so an interrupted command is completed by running it again.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use corelog_base::shell::ShellCommand;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_client::transport::{NewTopic, wall_ms};
use corelog_client::wire::{
    ErrorCode, PartitionProduceData, ProduceRequest, TopicProduceData, Uuid,
};
use serde::{Deserialize, Serialize};

use crate::cluster::{
    Cluster, FETCH_WAIT_MS, PROMOTIONS_TOPIC, Read, Role, Selection, Topic, check,
};
use crate::comparison::{Outcome, compare};
use crate::conversion::{Converter, Fetched};
use crate::error::MirrorError;
use crate::records::{Append, append};
use crate::status::{self, Problem, TopicState};
use crate::{Accepted, Mirror, Pair, PartitionKey, groups, stranded, topics};

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The promotion of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The topic name.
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
                .map_or(0, |promotion| promotion.generation + 1)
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

/// The offsets of a former primary whose records its successor may lack.
#[derive(Clone, Debug, Serialize)]
pub struct Divergence {
    /// The partition index.
    pub partition: usize,
    /// The first offset.
    pub from_offset: i64,
    /// Exclusive.
    pub to_offset: i64,
}

/// Repeats `attempt` until it succeeds or `deadline` has passed.
async fn retry<T>(
    deadline: Instant,
    mut attempt: impl AsyncFnMut() -> Result<T, MirrorError>,
) -> Result<T, MirrorError> {
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
}

/// The error for a topic that is missing or no longer has the expected role.
fn changed(name: &str) -> MirrorError {
    MirrorError::new(format!(
        "another command has promoted or deleted topic {name}"
    ))
}

/// Waits until a read-only topic has this role on all leaders, and returns it with its log end offsets.
async fn settle(
    cluster: &Cluster,
    name: &str,
    role: Role,
    deadline: Instant,
) -> Result<(Topic, Vec<i64>), MirrorError> {
    retry(deadline, async || {
        let topic = cluster.find(name).await?.filter(|topic| topic.role == role);
        let topic = topic.ok_or_else(|| changed(name))?;
        let settled = topic.settled_ends().map(|ends| (topic, ends));
        settled.ok_or_else(|| {
            MirrorError::new(format!(
                "topic {name} still has an open transaction or a partition without a leader; see `{}` and `corelog cluster health`", ShellCommand::new("transaction list").option("topic", name)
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
) -> Result<(), MirrorError> {
    retry(deadline, async || cluster.set_role(name, role).await).await
}

/// The latest record of each key in [`PROMOTIONS_TOPIC`]. An invalid record affects only the topic with its key.
#[derive(Default)]
struct History {
    by_key: BTreeMap<Vec<u8>, serde_json::Result<Promotion>>,
}

impl History {
    fn latest(&self, name: &str) -> Result<Option<&Promotion>, MirrorError> {
        let latest = self.by_key.get(name.as_bytes()).map(Result::as_ref);
        latest.transpose().map_err(|error| {
            MirrorError::new(format!(
                "topic {PROMOTIONS_TOPIC} has an invalid record with the key {name}: {error}; delete it with `{}`", ShellCommand::new("publish -K : -Z").operand(PROMOTIONS_TOPIC).operand(format!("{name}:"))
            ))
        })
    }
}

/// Creates [`PROMOTIONS_TOPIC`] unless it exists.
pub(crate) async fn create_history(cluster: &Cluster) -> Result<(), MirrorError> {
    if cluster.find(PROMOTIONS_TOPIC).await?.is_none() {
        let mut topic = NewTopic::new(PROMOTIONS_TOPIC, 1);
        topic.configs = vec![("cleanup.policy".into(), "compact".into())];
        cluster.client().await.create_topic(&topic).await?;
    }
    Ok(())
}

/// Reads [`PROMOTIONS_TOPIC`] to its end. The history is empty if the topic does not exist.
async fn history(cluster: &Cluster) -> Result<History, MirrorError> {
    let mut promotions = History::default();
    let Some(topic) = cluster.find(PROMOTIONS_TOPIC).await? else {
        return Ok(promotions);
    };
    let unavailable = || MirrorError::new(format!("topic {PROMOTIONS_TOPIC} is unavailable"));
    let partition = topic.partition(0).ok_or_else(unavailable)?;
    let mut read = Read {
        key: PartitionKey::new(PROMOTIONS_TOPIC, 0),
        topic_id: topic.id,
        leader: partition.leader.clone(),
        offset: partition.log.log_start_offset,
        bytes_max: 1 << 20,
    };
    while read.offset < partition.log.high_watermark {
        let data = cluster
            .fetch(std::slice::from_ref(&read), FETCH_WAIT_MS)
            .await?
            .remove(&read.key);
        let fetched = Fetched::new(
            &data
                .filter(|data| !data.records.is_empty())
                .ok_or_else(unavailable)?,
        )?;
        fetched.visit(read.offset, |_, record| {
            let key = record.key.unwrap_or_default();
            match record.value {
                Some(value) => promotions
                    .by_key
                    .insert(key.into(), serde_json::from_slice(value)),
                None => promotions.by_key.remove(key),
            };
            true
        })?;
        read.offset = fetched.end;
    }
    Ok(promotions)
}

/// Stores a promotion durably.
async fn store(
    cluster: &Cluster,
    promotion: &Promotion,
    deadline: Instant,
) -> Result<(), MirrorError> {
    let invalid =
        |cause: String| MirrorError::new(format!("failed to encode the promotion: {cause}"));
    let value = serde_json::to_vec(promotion).map_err(|error| invalid(error.to_string()))?;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let appended = builder.append(
        wall_ms(),
        Some(promotion.topic.as_bytes()),
        Some(&value),
        &[],
    );
    let batch = appended
        .and_then(|_| builder.build())
        .map_err(|error| invalid(error.to_string()))?;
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
        create_history(cluster).await?;
        let topic = cluster.find(PROMOTIONS_TOPIC).await?;
        let partition = topic.as_ref().and_then(|topic| topic.partition(0));
        let partition = partition
            .ok_or_else(|| MirrorError::new(format!("topic {PROMOTIONS_TOPIC} has no leader")))?;
        let response = cluster.call(&partition.leader, &request).await?;
        let result = response
            .responses
            .iter()
            .find_map(|topic| topic.partition_responses.first());
        let code = result.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |result| result.error_code);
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
) -> Result<(), MirrorError> {
    let deadline = Instant::now() + timeout;
    let history = retry(deadline, async || history(cluster).await).await?;
    let mut failures = Vec::new();
    for (name, topic) in retry(deadline, async || cluster.describe(selection).await).await? {
        let result = match topic {
            Ok(topic) if topic.role == Role::Primary => continue,
            Ok(topic) => promote_topic(cluster, &name, &topic, &history, timeout).await,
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
        (0, 0) => Err(MirrorError::new(
            "no selected topic is a mirror; check --target and the topic names",
        )),
        (0, _) => Ok(()),
        _ => Err(MirrorError::new(failures.join("\n"))),
    }
}

/// Freezes a mirror, stores its promotion and makes it writable. Resumes if it is already frozen.
async fn promote_topic(
    cluster: &Cluster,
    name: &str,
    topic: &Topic,
    history: &History,
    timeout: Duration,
) -> Result<Promotion, MirrorError> {
    let deadline = Instant::now() + timeout;
    let latest = match history.latest(name) {
        // A mirror names its source itself, so an invalid record must not prevent its promotion.
        Err(_) if topic.role != Role::Frozen => None,
        latest => latest?.cloned(),
    };
    let mut promotion = Promotion::prepare(name, topic.id, Uuid::ZERO, latest.as_ref());
    if let Role::Mirror(source) = topic.role {
        // Freezing the topic erases the id of its source.
        promotion.replaced_id = source.to_string();
        store(cluster, &promotion, deadline).await?;
        set_role(cluster, name, Role::Frozen, deadline).await?;
    } else if let Some(latest) = latest {
        // The topic was frozen by its own promotion, by a switchover, or by a failback to `latest.promoted_id`.
        let is_own = latest.promoted_id == promotion.promoted_id;
        promotion.replaced_id = if is_own {
            latest.replaced_id
        } else {
            latest.promoted_id
        };
        promotion.offsets = latest.offsets;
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
async fn reach_cutovers(
    cluster: &Cluster,
    name: &str,
    deadline: Instant,
) -> Result<(), MirrorError> {
    let (topic, _) = settle(cluster, name, Role::Frozen, deadline).await?;
    let appends = (0..)
        .zip(topic.partitions.into_iter().flatten())
        .map(|(index, partition)| {
            // A frozen topic has no source, so the source id is zero here and in the append.
            let mut converted = Converter::new([0; 16], index, partition.log.log_end_offset);
            converted.skip_to(partition.log.cutover_offset);
            Append {
                key: PartitionKey::new(name, index),
                source_id: Uuid::ZERO,
                leader: partition.leader,
                converted,
            }
        });
    let appends = Vec::from_iter(appends.filter(|append| !append.converted.batches.is_empty()));
    append(cluster, &appends).await.into_iter().collect()
}

/// The outcome of a failback for one topic.
#[derive(Debug, Serialize)]
pub struct Failback {
    /// The topic name.
    pub topic: String,
    /// What has become of the former primary.
    pub state: FailbackState,
    /// The partitions that have diverged.
    pub divergence: Vec<Divergence>,
}

/// The state of a former primary after a failback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailbackState {
    /// It mirrors its successor.
    Mirror,
    /// It has records that its successor lacks, and stays frozen.
    Diverged,
    /// It had diverged, and was deleted on request.
    Deleted,
    /// No topic of the source has replaced it.
    Unpromoted,
}

impl fmt::Display for FailbackState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// Makes the former primaries in the target mirrors of their successors in the source. A topic that has diverged stays frozen,
/// or is deleted if `discards` is set.
///
/// # Errors
/// If the target has no selected topic that is or was a primary, or a step does not succeed within `timeout`.
pub async fn failback(
    mirror: &Mirror,
    discards: bool,
    timeout: Duration,
) -> Result<Vec<Failback>, MirrorError> {
    let outcomes = demote(
        &mirror.source,
        &mirror.target,
        &mirror.scope.topics,
        discards,
        timeout,
    )
    .await?;
    if outcomes.is_empty() {
        return Err(MirrorError::new(
            "no selected topic of --source has replaced a topic of --target; --source must be the promoted cluster",
        ));
    }
    Ok(outcomes)
}

/// Performs a [`failback`]. Omits a mirror that no topic of `successor` has replaced.
async fn demote(
    successor: &Cluster,
    former: &Cluster,
    selection: &Selection,
    discards: bool,
    timeout: Duration,
) -> Result<Vec<Failback>, MirrorError> {
    let deadline = Instant::now() + timeout;
    let promotions = retry(deadline, async || history(successor).await).await?;
    let former_promotions = retry(deadline, async || history(former).await).await?;
    let mut primaries = successor.describe(selection).await?;
    let mut outcomes = Vec::new();
    for (name, topic) in former.describe(selection).await? {
        let topic = topic?;
        let deadline = Instant::now() + timeout;
        let mut outcome = Failback {
            topic: name.clone(),
            state: FailbackState::Mirror,
            divergence: Vec::new(),
        };
        let primary = primaries.remove(&name).transpose()?;
        let own = former_promotions.latest(&name)?;
        let replacement = primary
            .zip(promotions.latest(&name)?)
            .filter(|(primary, promotion)| {
                // Invariant 3: if each topic has replaced the other, the later promotion wins.
                let is_newer = |other: &Promotion| {
                    other.has_replaced(&topic, primary) && other.generation >= promotion.generation
                };
                primary.role == Role::Primary
                    && promotion.has_replaced(primary, &topic)
                    && !own.is_some_and(is_newer)
            });
        let Some((primary, promotion)) = replacement else {
            if !matches!(topic.role, Role::Mirror(_)) {
                outcome.state = FailbackState::Unpromoted;
                outcomes.push(outcome);
            }
            continue;
        };
        if topic.role != Role::Mirror(primary.id) {
            // If the frozen topic is promoted again, `promote_topic` finds its successor in this
            // record.
            store(former, promotion, deadline).await?;
            set_role(former, &name, Role::Frozen, deadline).await?;
            outcome.divergence = retry(deadline, async || {
                find_divergence(successor, former, promotion, deadline).await
            })
            .await?;
            if outcome.divergence.is_empty() {
                set_role(former, &name, Role::Mirror(primary.id), deadline).await?;
            } else if discards {
                former.client().await.delete_topic(&name).await?;
                outcome.state = FailbackState::Deleted;
            } else {
                outcome.state = FailbackState::Diverged;
            }
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

/// Compares a frozen former primary with the records that its successor had at the promotion.
async fn find_divergence(
    successor: &Cluster,
    former: &Cluster,
    promotion: &Promotion,
    deadline: Instant,
) -> Result<Vec<Divergence>, MirrorError> {
    let name = &promotion.topic;
    let (target, ends) = settle(former, name, Role::Frozen, deadline).await?;
    let mut source = successor.find(name).await?.ok_or_else(|| changed(name))?;
    // Partitions and records that the successor has gained since the promotion were not copied from
    // the former primary, so they are left out of the comparison.
    source.partitions.truncate(promotion.offsets.len());
    for (partition, copied) in source.partitions.iter_mut().zip(&promotion.offsets) {
        if let Some(partition) = partition {
            partition.log.high_watermark = partition.log.high_watermark.min(*copied);
        }
    }
    let pairs = BTreeMap::from([(name.clone(), Pair { source, target })]);
    let outcomes = compare(successor, former, &pairs).await?;
    let mut divergence = Vec::new();
    for (partition, (outcome, to_offset)) in outcomes.into_values().zip(ends).enumerate() {
        match outcome {
            Outcome::Prefix { .. } => {}
            Outcome::Diverged { from_offset } => divergence.push(Divergence {
                partition,
                from_offset,
                to_offset,
            }),
            Outcome::Unknown => {
                return Err(MirrorError::new(format!(
                    "failed to compare the records of topic {name}, partition {partition}; check `corelog cluster health` in both clusters, and repeat the command"
                )));
            }
        }
    }
    Ok(divergence)
}

/// Freezes the selected topics of the source, waits for the running mirror, promotes the target and reverses the roles.
///
/// # Errors
/// If a topic is not mirrored, a mirror has diverged or differs in a way that is not `accepted`, or a step does not
/// succeed within `timeout`. A source topic whose mirror is not promoted is then writable again.
pub async fn switchover(
    mirror: &Mirror,
    accepted: Accepted,
    timeout: Duration,
) -> Result<Vec<Promotion>, MirrorError> {
    let source = &mirror.source;
    let target = &mirror.target;
    let deadline = Instant::now() + timeout;
    let promotions = retry(deadline, async || history(target).await).await?;
    let (sources, mut targets) = mirror.describe().await?;
    let mut mirrored = Vec::new();
    let mut pairs = BTreeMap::new();
    for (name, source) in sources {
        let missing = || {
            MirrorError::new(format!(
                "topic {name} has no mirror; start `corelog mirror run`, or exclude the topic"
            ))
        };
        let source = source?;
        let target = targets.remove(&name).ok_or_else(missing)??;
        // The promotion of the target is complete, or was prepared before the target was frozen.
        let is_successor = promotions.latest(&name)?.is_some_and(|promotion| {
            promotion.has_replaced(&target, &source)
                || (target.role == Role::Frozen && promotion.replaced_id == source.id.to_string())
        });
        let pair = Pair { source, target };
        match (pair.source.role, pair.target.role) {
            (Role::Primary | Role::Frozen, Role::Mirror(id)) if id == pair.source.id => {
                mirrored.push(name.clone())
            }
            // An interrupted switchover has already drained the topic.
            (Role::Frozen | Role::Mirror(_), Role::Frozen | Role::Primary) if is_successor => {}
            _ => {
                return Err(MirrorError::new(format!(
                    "topic {name}: {}",
                    status::explain(&pair)
                )));
            }
        }
        pairs.insert(name, pair);
    }
    if pairs.is_empty() {
        return Err(MirrorError::new(
            "the source has no selected topic; check --source and the topic names",
        ));
    }
    let selection = Selection {
        included: pairs.keys().cloned().collect(),
        excluded: Vec::new(),
    };
    let mut promoted = Vec::new();
    let switched = async {
        verify(mirror, &selection, &mirrored, accepted.deleted, deadline).await?;
        groups::check_deliverable(mirror, &mirrored, accepted).await?;
        let source_promotions = retry(deadline, async || history(source).await).await?;
        for name in &mirrored {
            let old = pairs[name].source.id;
            let new = pairs[name].target.id;
            // A target that cannot store a promotion must fail before the source is frozen.
            let prepared = Promotion::prepare(name, new, old, promotions.latest(name)?);
            store(target, &prepared, deadline).await?;
            // If the target is lost after its promotion, a promotion of the frozen source must name it.
            let prepared = Promotion::prepare(name, old, new, source_promotions.latest(name)?);
            store(source, &prepared, deadline).await?;
        }
        drain(mirror, &mirrored, accepted, deadline).await?;
        // The source accepted publishes until it was drained, and may have gained topics.
        verify(mirror, &selection, &mirrored, accepted.deleted, deadline).await?;
        if !accepted.stranded {
            // Workers may have continued since the command looked for their work.
            stranded::require_none(mirror).await?;
        }
        // Until a mirror is frozen, `mirror run` can overwrite its group offsets with ones that it has read earlier.
        for name in &mirrored {
            set_role(target, name, Role::Frozen, Instant::now() + timeout).await?;
        }
        let complete = async || groups::complete(mirror, &selection.included, accepted).await;
        retry(Instant::now() + timeout, complete).await?;
        for (name, pair) in &pairs {
            promoted.extend(match pair.target.role {
                // An interrupted switchover has already promoted the topic.
                Role::Primary => promotions.latest(name)?.cloned(),
                _ => Some(promote_topic(target, name, &pair.target, &promotions, timeout).await?),
            });
        }
        Ok::<_, MirrorError>(())
    };
    if let Err(mut failure) = switched.await {
        let deadline = Instant::now() + timeout;
        let mut exceptions = String::new();
        for (name, pair) in &pairs {
            let restored = if mirrored.contains(name)
                && promoted.iter().all(|promotion| promotion.topic != *name)
            {
                restore(mirror, name, pair, deadline).await
            } else {
                Err("is partly switched over; repeat the switchover".into())
            };
            if let Err(state) = restored {
                exceptions += &format!("\ntopic {name} {state}");
            }
        }
        failure.message += "; the switchover is canceled, and the source accepts publishes";
        if !exceptions.is_empty() {
            failure.message += &format!(", except for these topics:{exceptions}");
        }
        return Err(failure);
    }
    // The brokers of the target may not all have applied the promotions yet.
    retry(Instant::now() + timeout, async || {
        let outcomes = demote(target, source, &selection, false, timeout).await?;
        let mirrors = outcomes.iter().filter(|outcome| outcome.state == FailbackState::Mirror);
        if mirrors.count() == promoted.len() {
            return Ok(());
        }
        Err(MirrorError::new(
                "the target is promoted, but the source is not its mirror yet; run `corelog mirror failback` with the promoted cluster as --source",
        ))
    })
    .await?;
    // With no mirrors to compare, this only detects a topic that was created in the meantime.
    verify(
        mirror,
        &selection,
        &[],
        accepted.deleted,
        Instant::now() + timeout,
    )
    .await?;
    Ok(promoted)
}

/// Makes a source topic writable again, unless its mirror is being promoted. The error is the topic's state and the remedy.
async fn restore(
    mirror: &Mirror,
    name: &str,
    pair: &Pair,
    deadline: Instant,
) -> Result<(), String> {
    let unknown = |failure: MirrorError| {
        format!(
            "may still be frozen ({}); repeat the switchover, or run `corelog mirror promote` on the source if the target is lost",
            failure.message
        )
    };
    let target = retry(deadline, async || mirror.target.find(name).await).await;
    match target.map_err(unknown)?.map(|topic| topic.role) {
        Some(Role::Primary) => Err(
            "stays frozen, because its mirror has been promoted; run `corelog mirror failback` with the promoted cluster as --source".into(),
        ),
        Some(role) if role != Role::Mirror(pair.source.id) => Err(
            "stays frozen, because the promotion of its mirror has begun; repeat the switchover".into(),
        ),
        _ => set_role(&mirror.source, name, Role::Primary, deadline).await.map_err(unknown),
    }
}

/// Checks that the source has no selected topic outside of `switched`, and that the mirrors of `mirrored` match their sources.
async fn verify(
    mirror: &Mirror,
    switched: &Selection,
    mirrored: &[String],
    accepts_deleted: bool,
    deadline: Instant,
) -> Result<(), MirrorError> {
    // Only the outer error is retried.
    retry(deadline, async || {
        let (mut sources, mut targets) = mirror.describe().await?;
        if let Some(name) = sources.keys().find(|name| !switched.contains(name)) {
            return Ok(Err(MirrorError::new(format!(
                "topic {name} was created during the switchover, and is still a primary in the source; repeat the switchover"
            ))));
        }
        let mut pairs = BTreeMap::new();
        for name in mirrored {
            match (sources.remove(name).transpose()?, targets.remove(name).transpose()?) {
                (Some(source), Some(target)) if target.role == Role::Mirror(source.id) => {
                    pairs.insert(name.clone(), Pair { source, target });
                }
                _ => return Ok(Err(changed(name))),
            }
        }
        let outcomes = compare(&mirror.source, &mirror.target, &pairs).await?;
        for name in mirrored {
            if let Some(Problem { state, detail }) = status::assess(name, &outcomes) {
                let failure = MirrorError::new(format!("topic {name}: {detail}"));
                match state {
                    TopicState::Unverified => return Err(failure),
                    TopicState::Incomplete if accepts_deleted => {}
                    _ => return Ok(Err(failure)),
                }
            }
        }
        Ok(Ok(()))
    })
    .await?
}

/// Freezes source topics, and waits until their mirrors have all records, settings and group offsets.
async fn drain(
    mirror: &Mirror,
    names: &[String],
    accepted: Accepted,
    deadline: Instant,
) -> Result<(), MirrorError> {
    for name in names {
        set_role(&mirror.source, name, Role::Frozen, deadline).await?;
    }
    for name in names {
        let (source, ends) = settle(&mirror.source, name, Role::Frozen, deadline).await?;
        let role = Role::Mirror(source.id);
        // Only the outer error is retried.
        retry(deadline, async || {
            let Some(target) = mirror.target.find(name).await?.filter(|topic| topic.role == role) else {
                return Ok(Err(changed(name)));
            };
            let source = source.clone();
            let has_ends = target.settled_ends().as_ref() == Some(&ends);
            if has_ends && topics::has_same_partitions(&Pair { source, target }) {
                return Ok(Ok(()));
            }
            Err(MirrorError::new(format!(
                "the mirror of topic {name} has not caught up; check that `corelog mirror run` is running, or raise --timeout"
            )))
        })
        .await??;
    }
    retry(deadline, async || {
        mirror.refresh().await?;
        let problems = mirror.problems.borrow().clone();
        if let Some(name) = names
            .iter()
            .find(|name| problems.contains_key(&format!("topic {name}")))
        {
            return Err(MirrorError::new(format!(
                "failed to copy the settings of topic {name}"
            )));
        }
        groups::complete(mirror, names, accepted).await
    })
    .await
}
