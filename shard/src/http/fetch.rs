//! `POST /v1/groups/{group}/messages:fetch`.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::admission::{Action, Load};
use corelog_engine::identity::{Offset, PartitionId, PartitionIndex};
use corelog_engine::limits::SESSION_TIMEOUT_MS;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    self as engine, FetchPartition, FetchRefusal, Fetched, FindOffset, GroupAction, GroupResponse,
    MemberFence, OffsetQuery, OffsetsWanted, Request, Response, ResponseLimit, Sync,
};
use corelog_engine::time::Monotonic;
use corelog_net::http::consumer_protocol::{counts_when_assigned, decode_assignment};
use corelog_net::http::fetch::{
    FetchBody, FetchRequest, FetchStart, FetchedPartition, PlannedFetch, fetch_answer, plan_fetch,
};
use corelog_net::http::limits::{FETCH_BYTES_MAX, PARTITIONS_MAX};
use corelog_net::http::{Answer, Message, Problem, parse_body};
use futures_lite::future::or;

use super::body::reserve;
use super::exchange::{Exchange, compute, next_number};
use super::reading::Reading;
use crate::forwarding::Owner;
use crate::reservation::Reservation;
use crate::shard::Asked;
use crate::shard::retrying::{AGAIN_PAUSE, PATIENCE_MS, passes};
use crate::uring::sleep;

/// A member that has no partitions waits at most this long: its assignment may come meanwhile.
const UNASSIGNED_WAIT: Duration = Duration::from_secs(1);

/// How often a waiting fetch renews its lease and checks for new partitions: three times in the shortest lease.
const WATCH_INTERVAL: Duration = Duration::from_millis(*SESSION_TIMEOUT_MS.start() as u64 / 3);

/// What was fetched takes this many times its size: as it is, and as JSON. What compressed batches open to
/// comes on top.
const COPIES: usize = 2;

type Place = (String, PartitionIndex);

/// The number of partitions of each topic when a fetch was planned, or a group's partitions were assigned.
type PartitionCounts = BTreeMap<String, u32>;

/// Reads from the group's partitions, waiting for something to read if asked.
pub(super) async fn fetch(exchange: &mut Exchange, group: &str) -> Result<Answer, Problem> {
    exchange.authorize(Action::UseGroup(group))?;
    exchange.admit(Load::Other)?;
    let body = exchange.read_body(1).await?;
    let request = parse_body::<FetchBody>(&body)?.check()?;
    let wait_until = exchange.shard.now().monotonic.plus_ms(request.wait_ms);
    let (mut readable, mut counts) = match &request.fence {
        Some(fence) => assigned(exchange, group, fence).await?,
        None => all_partitions(exchange, &request.topics)?,
    };
    let topics: BTreeSet<&String> = readable.iter().map(|(topic, _)| topic).collect();
    for topic in topics {
        exchange.authorize(Action::ReadTopic(topic))?;
    }
    let committed = committed(exchange, group, &request, &readable).await?;
    let rotation = next_number() as usize;
    let mut planned = plan_fetch(&request, &readable, &committed, rotation)?;
    let mut starts = Vec::new();
    let read = loop {
        starts.extend(resolve_starts(exchange, &planned[starts.len()..]).await);
        let reading = async {
            if planned.is_empty() {
                sleep(Duration::from_millis(request.wait_ms).min(UNASSIGNED_WAIT)).await;
            }
            read_from(exchange, &request, &planned, &starts, wait_until)
                .await
                .map(Some)
        };
        let watching = async {
            while !has_new_partitions(exchange, &counts) {
                sleep(WATCH_INTERVAL).await;
                renew_lease(exchange, group, &request).await?;
            }
            Ok(None)
        };
        if let Some(read) = or(reading, watching).await? {
            break read;
        }
        if request.fence.is_some() {
            return Err(Rejection::RebalanceInProgress.into());
        }
        // All records of an added partition are newer than this request, so `from` does not apply.
        let known = readable;
        (readable, counts) = all_partitions(exchange, &request.topics)?;
        planned.extend(
            readable
                .difference(&known)
                .map(|(topic, partition)| PlannedFetch {
                    topic: topic.clone(),
                    partition: *partition,
                    start: FetchStart::Earliest,
                }),
        );
    };
    // The partitions may have moved to another member since the last renewal.
    renew_lease(exchange, group, &request).await?;
    exchange.answer_held = Some(read.held);
    let answer = move || fetch_answer(&read.messages, &read.partitions);
    Ok(compute(read.fetched_bytes, answer).await)
}

/// Sends a heartbeat if the request is from a group member. Fails if the member must join again.
async fn renew_lease(
    exchange: &Exchange,
    group: &str,
    request: &FetchRequest,
) -> Result<(), Rejection> {
    if let Some(fence) = &request.fence {
        let heartbeat = GroupAction::Heartbeat(fence.clone());
        exchange.ask_group(group, heartbeat).await?;
    }
    Ok(())
}

fn has_new_partitions(exchange: &Exchange, counts: &PartitionCounts) -> bool {
    counts.iter().any(|(topic, count)| {
        let facts = exchange.topic(topic);
        facts.is_ok_and(|facts| facts.partitions > *count)
    })
}

/// What came of the planned parts.
pub(super) struct Read {
    pub(super) messages: Vec<Message>,
    pub(super) partitions: Vec<FetchedPartition>,
    /// How much was read to that end.
    fetched_bytes: usize,
    /// The messages' share of the budget.
    pub(super) held: Reservation,
}

/// Reads the planned parts from whoever leads them, and waits for something to read if there is nothing.
pub(super) async fn read_planned(
    exchange: &Exchange,
    request: &FetchRequest,
    planned: &[PlannedFetch],
    wait_until: Monotonic,
) -> Result<Read, Problem> {
    let starts = resolve_starts(exchange, planned).await;
    read_from(exchange, request, planned, &starts, wait_until).await
}

/// As [`read_planned`], with the start offsets already resolved.
async fn read_from(
    exchange: &Exchange,
    request: &FetchRequest,
    planned: &[PlannedFetch],
    starts: &[Result<(PartitionId, Offset), Rejection>],
    wait_until: Monotonic,
) -> Result<Read, Problem> {
    let patient_until = exchange.shard.now().monotonic.plus_ms(PATIENCE_MS);
    let mut parts = loop {
        let parts = read_owners(exchange, request, planned, starts, wait_until).await;
        let is_early = |part: &Result<Fetched, FetchRefusal>| {
            part.as_ref()
                .is_err_and(|refusal| passes(refusal.rejection))
        };
        let is_alone = exchange.shard.settings().peers.is_none();
        let is_over = exchange.shard.now().monotonic >= patient_until;
        if is_alone || is_over || parts.is_empty() || !parts.iter().all(is_early) {
            break parts;
        }
        sleep(AGAIN_PAUSE).await;
    };
    // Every core may return an oversized batch, and together they could exceed the memory budget.
    let mut limit = ResponseLimit::new(FETCH_BYTES_MAX);
    parts
        .iter_mut()
        .flatten()
        .for_each(|part| limit.apply(part));
    let fetched_bytes = parts
        .iter()
        .flatten()
        .flat_map(|fetched| &fetched.batches)
        .map(Bytes::len)
        .sum::<usize>();
    let held = reserve(&exchange.shard, fetched_bytes.saturating_mul(COPIES)).await?;
    let mut reading = Reading::new(request.reader(), held);
    let partitions = read_parts(&mut reading, planned, starts, parts).await;
    let (messages, held) = reading.finish();
    Ok(Read {
        messages,
        partitions,
        fetched_bytes,
        held,
    })
}

/// The partitions that the group gave to the member. The empty sync checks its fence and renews its
/// lease.
async fn assigned(
    exchange: &Exchange,
    group: &str,
    fence: &MemberFence,
) -> Result<(BTreeSet<Place>, PartitionCounts), Problem> {
    let sync = Sync {
        fence: fence.clone(),
        protocol_type: None,
        protocol: None,
        assignments: Vec::new(),
    };
    let synced = exchange.ask_group(group, GroupAction::Sync(sync)).await?;
    let GroupResponse::Synced { assignment, .. } = synced else {
        return Err(Rejection::CoordinatorUnavailable.into());
    };
    // Topics that have got more partitions since are shared out anew: the leader joins again for that.
    let counts = counts_when_assigned(&assignment);
    if has_new_partitions(exchange, &counts) {
        return Err(Rejection::RebalanceInProgress.into());
    }
    let topics =
        decode_assignment(&assignment).map_err(|_| Rejection::InconsistentGroupProtocol)?;
    let places = topics.into_iter().flat_map(|(topic, partitions)| {
        let place = move |partition| (topic.clone(), PartitionIndex(partition));
        partitions.into_iter().map(place)
    });
    Ok((places.collect(), counts))
}

/// All partitions of the topics.
fn all_partitions(
    exchange: &Exchange,
    topics: &BTreeSet<String>,
) -> Result<(BTreeSet<Place>, PartitionCounts), Problem> {
    let mut places = BTreeSet::new();
    let mut counts = PartitionCounts::new();
    for name in topics {
        let partitions = exchange.topic(name).map_err(|rejection| {
            Problem::rejected(rejection).with_detail(format!("there is no topic {name}"))
        })?;
        if places.len() + partitions.partitions as usize > PARTITIONS_MAX {
            return Err(
                Problem::rejected(Rejection::RecordListTooLarge).with_detail(format!(
                    "a fetch reads at most {PARTITIONS_MAX} partitions; name fewer topics"
                )),
            );
        }
        let place = |partition| (name.clone(), PartitionIndex(partition));
        places.extend((0..partitions.partitions).map(place));
        counts.insert(name.clone(), partitions.partitions);
    }
    Ok((places, counts))
}

/// What the group has committed for those partitions to read that have no position.
async fn committed(
    exchange: &Exchange,
    group: &str,
    request: &FetchRequest,
    readable: &BTreeSet<Place>,
) -> Result<BTreeMap<Place, Offset>, Problem> {
    let wanted: BTreeMap<PartitionId, &Place> = readable
        .iter()
        .filter(|place| !request.positions.contains_key(*place))
        .filter_map(|place| Some((exchange.partition(&place.0, place.1).ok()?, place)))
        .collect();
    if wanted.is_empty() {
        return Ok(BTreeMap::new());
    }
    let offsets = GroupAction::Committed(OffsetsWanted {
        fence: request.fence.clone(),
        partitions: Some(wanted.keys().copied().collect()),
    });
    let GroupResponse::Offsets(offsets) = exchange.ask_group(group, offsets).await? else {
        return Err(Rejection::CoordinatorUnavailable.into());
    };
    let named = offsets.into_iter().filter_map(|stored| {
        let place = wanted.get(&stored.partition)?;
        Some(((*place).clone(), stored.offset))
    });
    Ok(named.collect())
}

/// The partition and offset to read each planned part from, or why there is none.
async fn resolve_starts(
    exchange: &Exchange,
    planned: &[PlannedFetch],
) -> Vec<Result<(PartitionId, Offset), Rejection>> {
    let partitions: Vec<Result<PartitionId, Rejection>> = planned
        .iter()
        .map(|part| exchange.partition(&part.topic, part.partition))
        .collect();
    let mut queries = BTreeMap::new();
    for (part, partition) in planned.iter().zip(&partitions) {
        let query = match part.start {
            FetchStart::At(_) => continue,
            FetchStart::Earliest => OffsetQuery::Earliest,
            FetchStart::Latest => OffsetQuery::Latest,
        };
        if let Ok(partition) = partition {
            queries.insert(*partition, query);
        }
    }
    let asked: Vec<PartitionId> = queries.keys().copied().collect();
    let answers = exchange.ask_each(&asked, |partition| {
        Request::FindOffset(FindOffset {
            partition,
            by: queries
                .get(&partition)
                .copied()
                .unwrap_or(OffsetQuery::Earliest),
            leader_epoch: None,
        })
    });
    let found: BTreeMap<PartitionId, Result<Offset, Rejection>> = asked
        .iter()
        .copied()
        .zip(answers.await.into_iter().map(found_offset))
        .collect();
    let start = |(part, partition): (&PlannedFetch, Result<PartitionId, Rejection>)| {
        let partition = partition?;
        let offset = match part.start {
            FetchStart::At(offset) => offset,
            FetchStart::Earliest | FetchStart::Latest => found
                .get(&partition)
                .copied()
                .unwrap_or(Err(Rejection::NotLeader))?,
        };
        Ok((partition, offset))
    };
    planned.iter().zip(partitions).map(start).collect()
}

/// The offset of an answer to a look-up that always has one.
fn found_offset(answer: engine::Answer) -> Result<Offset, Rejection> {
    match answer? {
        Response::OffsetFound(found) => found.offset.ok_or(Rejection::OffsetNotAvailable),
        _ => Err(Rejection::NotLeader),
    }
}

/// Reads from every core that leads some of the parts, all at once; what each part came to.
async fn read_owners(
    exchange: &Exchange,
    request: &FetchRequest,
    planned: &[PlannedFetch],
    starts: &[Result<(PartitionId, Offset), Rejection>],
    wait_until: Monotonic,
) -> Vec<Result<Fetched, FetchRefusal>> {
    let shard = &exchange.shard;
    let mut parts: Vec<Result<Fetched, FetchRefusal>> = Vec::with_capacity(planned.len());
    let mut owners: BTreeMap<Owner, Vec<(usize, FetchPartition)>> = BTreeMap::new();
    for (index, start) in starts.iter().enumerate() {
        let owned = start.and_then(|(partition, offset)| {
            let owner = shard.leader_of(partition).ok_or(Rejection::NotLeader)?;
            Ok((owner, partition, offset))
        });
        if let Ok((owner, partition, offset)) = owned {
            let part = FetchPartition {
                partition,
                offset,
                bytes_max: request.bytes_max,
                leader_epoch: None,
                last_fetched_epoch: None,
            };
            owners.entry(owner).or_default().push((index, part));
        }
        parts.push(Err(refusal(owned.err().unwrap_or(Rejection::NotLeader))));
    }
    // A part that cannot be read at all is told now, not after a wait for the others.
    let wait_until = if owners.values().map(Vec::len).sum::<usize>() < planned.len() {
        shard.now().monotonic
    } else {
        wait_until
    };
    let ask = |(&owner, parts): (&Owner, &Vec<(usize, FetchPartition)>)| {
        let fetch = engine::Fetch {
            partitions: parts.iter().map(|(_, part)| *part).collect(),
            bytes_min: 1,
            bytes_max: request.bytes_max,
            wait_until,
            reader_zone: None,
        };
        shard.ask_owner(owner, Request::Fetch(fetch))
    };
    let asked: Vec<Asked> = owners.iter().map(ask).collect();
    for (answer, asked) in first_hurries_others(asked)
        .await
        .into_iter()
        .zip(owners.values())
    {
        match answer {
            Ok(Response::Fetched(fetched)) => {
                for ((index, _), part) in asked.iter().zip(fetched) {
                    parts[*index] = part.result;
                }
            }
            Ok(_) => {}
            Err(rejection) => {
                for (index, _) in asked {
                    parts[*index] = Err(refusal(rejection));
                }
            }
        }
    }
    parts
}

const fn refusal(rejection: Rejection) -> FetchRefusal {
    FetchRefusal {
        rejection,
        log_start: None,
        watermark: None,
    }
}

/// Waits for all answers. The first one ends the waits of the others.
async fn first_hurries_others(mut asked: Vec<Asked>) -> Vec<engine::Answer> {
    let mut answers: Vec<Option<engine::Answer>> = asked.iter().map(|_| None).collect();
    let mut hurried = false;
    poll_fn(|context| {
        for (asked, answer) in asked.iter_mut().zip(&mut answers) {
            if answer.is_none()
                && let Poll::Ready(given) = Pin::new(asked).poll(context)
            {
                *answer = Some(given);
            }
        }
        if !hurried && answers.iter().any(Option::is_some) {
            hurried = true;
            let waiting = asked.iter().zip(&answers);
            for (asked, _) in waiting.filter(|(_, answer)| answer.is_none()) {
                asked.hurry();
            }
        }
        if answers.iter().all(Option::is_some) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    answers.into_iter().flatten().collect()
}

/// What each part comes to in the answer.
async fn read_parts(
    reading: &mut Reading,
    planned: &[PlannedFetch],
    starts: &[Result<(PartitionId, Offset), Rejection>],
    parts: Vec<Result<Fetched, FetchRefusal>>,
) -> Vec<FetchedPartition> {
    let mut partitions = Vec::with_capacity(planned.len());
    for ((part, start), read) in planned.iter().zip(starts).zip(parts) {
        let start = start.ok().map(|(_, offset)| offset);
        let mut fetched = FetchedPartition {
            topic: part.topic.clone(),
            partition: part.partition,
            next_offset: start,
            log_start: None,
            watermark: None,
            refusal: None,
        };
        match read {
            Ok(read) => {
                fetched.log_start = Some(read.log_start);
                fetched.watermark = Some(read.watermark);
                let mut next = start.unwrap_or(read.log_start);
                let taken = reading.read(&part.topic, part.partition, &mut next, read.batches);
                fetched.refusal = taken.await.err();
                fetched.next_offset = Some(next);
            }
            Err(refusal) => {
                fetched.log_start = refusal.log_start;
                fetched.watermark = refusal.watermark;
                fetched.refusal = Some((refusal.rejection, None));
            }
        }
        partitions.push(fetched);
    }
    partitions
}
