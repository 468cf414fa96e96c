//! Reads the partitions of one fetch from the cores that own them.
//!
//! With a [`FetchWatcher`], only the partitions that have changed are read, and the fetch waits on this core. Otherwise it is
//! *parked*: each owner waits for its share of the data, and the first response makes the others complete early.
//!
//! A Kafka connection has its own watcher. An HTTP consumer reads from all brokers, so each keeps a watcher for it in a *session*.
//!
//! Invariant: a watcher is used by one fetch at a time, and is dropped once its watches have expired.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use corelog_engine::fairness::Share;
use corelog_engine::fetch_interest::{FetchInterest, Next, PartitionResult, WATCH_MS, total_bytes};
use corelog_engine::ids::TenantId;
use corelog_engine::metadata::Isolation;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Fetch, FetchedPartition, Request, RequestId, RequestResult, Response, ResponseLimit,
};
use corelog_engine::time::Monotonic;
use corelog_runtime::channel::{LocalReply, local_reply};
use corelog_runtime::{clock, sleep, spawn_local, tenants, timeout};
use futures_lite::future::or;

use super::{FetchWatcher, PendingResponse, Responder, Shard};
use crate::mesh::Owner;

/// How often a parked fetch checks that the other brokers may still respond.
const LOSS_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long another broker may take to respond after the end of the wait, in milliseconds. This includes loads from the remote tier.
const RESPONSE_GRACE_MS: u64 = 15_000;

/// The watchers that no fetch is using, each with the end of its last fetch. Consumers that are not members of their group share a key.
type IdleSessions = RefCell<HashMap<(TenantId, u64), Vec<(FetchWatcher, Monotonic)>>>;

/// The sessions of one core.
#[derive(Default)]
pub(super) struct Sessions {
    /// Owned by the task that expires them, because each watcher refers to the shard.
    idle: RefCell<Weak<IdleSessions>>,
    /// Dropping an entry completes its fetch early.
    in_progress: RefCell<HashMap<RequestId, LocalReply<()>>>,
}

impl Sessions {
    /// Ends the wait of a fetch. Returns false if it has no session on this core.
    pub fn complete_early(&self, id: RequestId) -> bool {
        self.in_progress.borrow_mut().remove(&id).is_some()
    }

    fn take(&self, key: (TenantId, u64)) -> Option<FetchWatcher> {
        let (watcher, _) = self
            .idle
            .borrow()
            .upgrade()?
            .borrow_mut()
            .get_mut(&key)?
            .pop()?;
        Some(watcher)
    }

    fn keep(&self, key: (TenantId, u64), watcher: FetchWatcher) {
        // The reservations bound the number of sessions.
        if !watcher.is_reserved() {
            return;
        }
        let existing = self.idle.borrow().upgrade();
        let idle = existing.unwrap_or_else(|| {
            let idle = Rc::default();
            self.idle.replace(Rc::downgrade(&idle));
            spawn_local(expire_sessions(Rc::clone(&idle))).detach();
            idle
        });
        idle.borrow_mut()
            .entry(key)
            .or_default()
            .push((watcher, clock::monotonic()));
    }
}

async fn expire_sessions(idle: Rc<IdleSessions>) {
    loop {
        sleep(Duration::from_millis(WATCH_MS)).await;
        let mut sessions = idle.borrow_mut();
        let now = clock::monotonic();
        sessions.retain(|_, watchers| {
            watchers.retain(|(_, used_at)| now.ms_since(*used_at) < WATCH_MS);
            !watchers.is_empty()
        });
        if sessions.is_empty() {
            return;
        }
    }
}

impl Shard {
    /// The most that one fetch may read, in bytes. One slow consumer must not fill the response pool.
    pub fn response_bytes_max(&self) -> usize {
        self.settings().resources.memory_bytes / 16
    }

    /// Serves a fetch with this session, whose partitions may belong to any cores of the broker.
    pub(super) fn start_session_fetch(
        self: &Rc<Self>,
        id: RequestId,
        session: u64,
        mut fetch: Fetch,
        responder: Responder<RequestResult>,
    ) {
        // The requests to the owners must not start sessions of their own.
        fetch.session = None;
        let (interrupt, interrupted) = local_reply();
        self.sessions.in_progress.borrow_mut().insert(id, interrupt);
        let shard = Rc::clone(self);
        spawn_local(async move {
            let interrupted = async {
                let _ = interrupted.await;
            };
            let parts = shard.read_in_session(session, &fetch, interrupted).await;
            shard.sessions.complete_early(id);
            responder.send(Ok(Response::Fetched(parts)));
        })
        .detach();
    }

    async fn read_in_session(
        self: &Rc<Self>,
        session: u64,
        fetch: &Fetch,
        interrupted: impl Future<Output = ()>,
    ) -> Vec<FetchedPartition> {
        let broker = self.settings().broker;
        let mut interrupted = pin!(interrupted);
        let partitions = || fetch.partitions.iter().map(|entry| entry.partition);
        let (share, owners) = self.image(|image| {
            let share = partitions()
                .next()
                .map(|first| image.share_of_topic(first.topic));
            // This core rejects the partitions that have no replica here.
            let core_of = |id| {
                image
                    .replica(id, broker)
                    .map_or(self.core(), |replica| replica.core)
            };
            let owners = partitions().map(|id| Owner {
                broker,
                core: core_of(id),
            });
            (share.unwrap_or(Share::SYSTEM), Vec::from_iter(owners))
        });
        tenants::assign(share);
        let key = (share.tenant, session);
        let watcher = self
            .sessions
            .take(key)
            .unwrap_or_else(|| FetchWatcher::new(self));
        let read_bytes_max = self.response_bytes_max();
        watcher.interest().allow_reads_of(read_bytes_max);
        let watched = self
            .read_watched(&watcher, fetch, &owners, interrupted.as_mut())
            .await;
        self.sessions.keep(key, watcher);
        let results = match watched {
            Some(results) => results,
            None => {
                let send = |owner: Owner, part| self.send_to_core(owner.core, Request::Fetch(part));
                read_parked(self, fetch, &owners, read_bytes_max, send, interrupted).await
            }
        };
        let parts = partitions()
            .zip(results)
            .map(|(partition, result)| FetchedPartition {
                partition,
                result,
                watched_from: None,
            });
        parts.collect()
    }

    /// Reads the partitions that have changed, and waits for changes until `interrupted` completes. All `owners` must be cores of
    /// this broker. Returns one result per partition, or `None` if the fetch must be parked.
    pub async fn read_watched(
        self: &Rc<Self>,
        watcher: &FetchWatcher,
        fetch: &Fetch,
        owners: &[Owner],
        interrupted: impl Future<Output = ()>,
    ) -> Option<Vec<PartitionResult>> {
        let cores = Vec::from_iter(owners.iter().map(|owner| owner.core));
        // A fetch that does not wait must see every record that was acknowledged before it.
        let may_wait = self.now().monotonic < fetch.wait_until && !self.is_stopping();
        if !may_wait
            || !FetchInterest::is_useful(&cores)
            || !watcher.reserve(cores.len())
            || !watcher.interest().begin(fetch.clone(), &cores)
        {
            return None;
        }
        let mut interrupted = pin!(or(interrupted, self.until_stopping()));
        loop {
            let now = self.now().monotonic;
            let next = watcher.interest().next(now);
            match next {
                Next::Read(reads) => {
                    let send = |(core, read)| (core, self.send_to_core(core, Request::Fetch(read)));
                    // All requests are sent before the first is awaited, so that the cores read in parallel.
                    for (core, pending) in Vec::from_iter(reads.into_iter().map(send)) {
                        let response = pending.await;
                        watcher.interest().on_response(core, response);
                    }
                }
                Next::Wait(until) => {
                    let wait = Duration::from_micros(until.0 - now.0);
                    let changed = watcher.changed();
                    let on_interrupt = async {
                        interrupted.as_mut().await;
                        ControlFlow::Break(())
                    };
                    let on_change = async {
                        timeout(wait, changed).await;
                        ControlFlow::Continue(())
                    };
                    if or(on_interrupt, on_change).await.is_break() {
                        break;
                    }
                }
                Next::Respond => break,
                Next::Park => return None,
            }
        }
        let mut results = Vec::from_iter(watcher.interest().finish());
        // The owners do not count what they read for a watcher, because it may drop the batches.
        let bytes = apply_limit(&mut results, fetch.bytes_max);
        self.context.state.borrow_mut().count_bytes_out(bytes);
        Some(results)
    }
}

/// Limits the total size of a response, to which every core may have added one oversized batch. Returns the size.
fn apply_limit(results: &mut [PartitionResult], bytes_max: usize) -> usize {
    let mut limit = ResponseLimit::new(bytes_max);
    results
        .iter_mut()
        .flatten()
        .for_each(|fetched| limit.apply(fetched));
    limit.bytes()
}

/// The partitions of a parked fetch that one core owns.
struct ParkedPart {
    owner: Owner,
    /// Their positions in the fetch.
    indexes: Vec<usize>,
    /// The size of the batches in the owner's last response.
    bytes: usize,
    /// The size that the owner was asked to wait for.
    bytes_min: usize,
}

/// Lets each owner wait for data, until they have the minimum size together or `interrupted` completes. In each round, they read
/// at most about `read_bytes_max`. Returns one result per partition.
///
/// The missing bytes are divided among the owners, so the total cannot reach the minimum before one of them has gained its share.
/// That owner ends the round, and the next round divides what is still missing.
pub async fn read_parked(
    shard: &Shard,
    fetch: &Fetch,
    owners: &[Owner],
    read_bytes_max: usize,
    send: impl Fn(Owner, Fetch) -> PendingResponse,
    interrupted: impl Future<Output = ()>,
) -> Vec<PartitionResult> {
    let mut parts = group_by_owner(owners);
    let has_ended = Cell::new(false);
    let mut interrupted = pin!(async {
        interrupted.await;
        has_ended.set(true);
    });
    // Owners apply byte limits independently, so each gets an equal share.
    let bytes_max = fetch
        .bytes_max
        .min(read_bytes_max.div_ceil(parts.len().max(1)));
    let mut missing_bytes = fetch.bytes_min;
    let deadline = fetch
        .wait_until
        .max(clock::monotonic())
        .plus_ms(RESPONSE_GRACE_MS);
    loop {
        divide_missing(&mut parts, missing_bytes);
        let pending = parts.iter().map(|part| {
            let request = Fetch {
                partitions: part
                    .indexes
                    .iter()
                    .map(|index| fetch.partitions[*index])
                    .collect(),
                bytes_min: part.bytes_min,
                bytes_max,
                client_zone: fetch.client_zone.clone(),
                ..*fetch
            };
            send(part.owner, request)
        });
        let is_lost = |position: usize| parts[position].is_lost(shard, fetch, deadline);
        let responses = collect_responses(pending.collect(), is_lost, interrupted.as_mut()).await;
        let mut results = vec![Err(Rejection::NotLeader.into()); owners.len()];
        for (part, response) in parts.iter_mut().zip(responses) {
            part.on_response(response, &mut results);
        }
        missing_bytes = fetch
            .bytes_min
            .saturating_sub(parts.iter().map(|part| part.bytes).sum());
        // An owner responds without its share only for a reason that ends the fetch.
        let may_wait = parts.iter().any(ParkedPart::has_share)
            && !has_ended.get()
            && clock::monotonic() < fetch.wait_until;
        // An owner that is near its byte limit could not add much in another round.
        let is_limited = parts.iter().any(|part| part.bytes > bytes_max / 2);
        if missing_bytes == 0
            || !may_wait
            || is_limited
            || results
                .iter()
                .any(|result| is_final(result, fetch.isolation))
        {
            apply_limit(&mut results, fetch.bytes_max);
            return results;
        }
    }
}

/// One part for each owner, in the order of their first partitions.
fn group_by_owner(owners: &[Owner]) -> Vec<ParkedPart> {
    let mut parts = Vec::new();
    let mut positions = BTreeMap::new();
    for (index, &owner) in owners.iter().enumerate() {
        let position = *positions.entry(owner).or_insert_with(|| {
            parts.push(ParkedPart {
                owner,
                indexes: Vec::new(),
                bytes: 0,
                bytes_min: 0,
            });
            parts.len() - 1
        });
        parts[position].indexes.push(index);
    }
    parts
}

/// Sets the size that each owner waits for. Those that have just reached theirs get half of the bytes, so that a single busy
/// partition needs few rounds.
fn divide_missing(parts: &mut [ParkedPart], missing_bytes: usize) {
    let busy = parts.iter().filter(|part| part.has_share()).count();
    let for_busy = if busy > 0 { missing_bytes / 2 } else { 0 };
    let equal_share = (missing_bytes - for_busy).div_ceil(parts.len().max(1));
    for part in parts {
        let extra = if part.has_share() { for_busy / busy } else { 0 };
        part.bytes_min = part.bytes + equal_share + extra;
    }
}

impl ParkedPart {
    fn has_share(&self) -> bool {
        self.bytes >= self.bytes_min.max(1)
    }

    /// Whether the owner is another broker that has missed the deadline or leads none of the partitions. A stalled broker
    /// keeps its connections open, and never reports that it has lost leadership.
    fn is_lost(&self, shard: &Shard, fetch: &Fetch, deadline: Monotonic) -> bool {
        let broker = self.owner.broker;
        let is_leader = |index: &usize| {
            shard.image(|image| {
                let partition = image.partition(fetch.partitions[*index].partition);
                let leader = partition.and_then(|partition| image.active_leader(partition));
                leader.is_some_and(|leader| leader.broker == broker)
            })
        };
        broker != shard.settings().broker
            && (clock::monotonic() >= deadline || !self.indexes.iter().any(is_leader))
    }

    fn on_response(&mut self, response: RequestResult, results: &mut [PartitionResult]) {
        self.bytes = 0;
        match response {
            Ok(Response::Fetched(fetched)) if fetched.len() == self.indexes.len() => {
                for (partition, index) in fetched.into_iter().zip(&self.indexes) {
                    self.bytes += partition
                        .result
                        .as_ref()
                        .map_or(0, |fetched| total_bytes(&fetched.batches));
                    results[*index] = partition.result;
                }
            }
            other => {
                // A peer that sends the wrong number of results is treated like one that is gone.
                let error = other.err().unwrap_or(Rejection::NotLeader).into();
                for index in &self.indexes {
                    results[*index] = Err(error);
                }
            }
        }
    }
}

/// Whether waiting cannot improve a result, because the client must act or a limit has cut off its records.
fn is_final(result: &PartitionResult, isolation: Isolation) -> bool {
    match result {
        Ok(fetched) => fetched.is_cut_off(isolation) || fetched.needs_client_action(),
        Err(error) => error.ends_wait(),
    }
}

/// Waits for all responses. The first response or `interrupt` makes the remaining fetches complete
/// early. A fetch whose position `is_lost` fails with [`Rejection::NotLeader`].
async fn collect_responses(
    mut pending: Vec<PendingResponse>,
    is_lost: impl Fn(usize) -> bool,
    interrupt: impl Future<Output = ()>,
) -> Vec<RequestResult> {
    let mut interrupt = pin!(interrupt);
    let mut responses: Vec<Option<RequestResult>> = pending.iter().map(|_| None).collect();
    let mut waits_canceled = false;
    let mut next_check = pin!(sleep(LOSS_CHECK_INTERVAL));
    poll_fn(|context| {
        for (pending, response) in pending.iter_mut().zip(&mut responses) {
            if response.is_none()
                && let Poll::Ready(result) = Pin::new(pending).poll(context)
            {
                *response = Some(result);
            }
        }
        // The loop polls the new timer, which would otherwise not wake this task.
        while responses.iter().any(Option::is_none) && next_check.as_mut().poll(context).is_ready()
        {
            next_check.set(sleep(LOSS_CHECK_INTERVAL));
            for (position, response) in responses.iter_mut().enumerate() {
                if response.is_none() && is_lost(position) {
                    *response = Some(Err(Rejection::NotLeader));
                }
            }
        }
        if !waits_canceled
            && (responses.iter().any(Option::is_some)
                || interrupt.as_mut().poll(context).is_ready())
        {
            waits_canceled = true;
            let waiting = pending.iter().zip(&responses);
            for (pending, _) in waiting.filter(|(_, response)| response.is_none()) {
                pending.complete_early();
            }
        }
        if responses.iter().all(Option::is_some) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    responses.into_iter().flatten().collect()
}
