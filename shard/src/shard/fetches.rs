//! Reads the partitions of one fetch from the cores that own them.
//!
//! With a [`FetchWatcher`], only the partitions that have changed are read, and the fetch waits on this core. Otherwise it is
//! *parked*: each owner waits for data independently, and the first response makes the others complete early.
//!
//! A Kafka connection has its own watcher. An HTTP consumer reads from all brokers, so each keeps a watcher for it in a *session*.
//!
//! Invariant: a watcher is used by one fetch at a time, and is dropped once its watches have expired.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use corelog_engine::fairness::Share;
use corelog_engine::fetch_interest::{FetchInterest, Next, PartitionResult, WATCH_MS};
use corelog_engine::ids::TenantId;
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
        let (mut sessions, now) = (idle.borrow_mut(), clock::monotonic());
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
    pub(crate) fn response_bytes_max(&self) -> usize {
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
        let (broker, mut interrupted) = (self.settings().broker, pin!(interrupted));
        let partitions = || fetch.partitions.iter().map(|entry| entry.partition);
        let (share, owners) = self.image(|image| {
            let share = partitions()
                .next()
                .map(|first| image.share_of_topic(first.topic));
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
        let is_watched = watched.is_some();
        let results = match watched {
            Some(results) => results,
            None => {
                let send = |owner: Owner, part| self.send_to_core(owner.core, Request::Fetch(part));
                read_parked(fetch, &owners, read_bytes_max, send, interrupted).await
            }
        };
        // Every core may return one oversized batch.
        let mut limit = ResponseLimit::new(fetch.bytes_max);
        let parts = partitions().zip(results).map(|(partition, mut result)| {
            result.iter_mut().for_each(|fetched| limit.apply(fetched));
            FetchedPartition {
                partition,
                result,
                watched_from: None,
            }
        });
        let parts = parts.collect();
        if is_watched {
            self.count_bytes_out(limit.bytes());
        }
        parts
    }

    /// Reads the partitions that have changed, and waits for changes until `interrupted` completes. All `owners` must be cores of
    /// this broker. Returns one result per partition, or `None` if the fetch must be parked.
    pub(crate) async fn read_watched(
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
                    for (core, pending) in Vec::from_iter(reads.into_iter().map(send)) {
                        let response = pending.await;
                        watcher.interest().on_response(core, response);
                    }
                }
                Next::Wait(until) => {
                    let wait = Duration::from_micros(until.0 - now.0);
                    let changed = watcher.changed();
                    let is_interrupted = async {
                        interrupted.as_mut().await;
                        true
                    };
                    let may_continue = async {
                        timeout(wait, changed).await;
                        false
                    };
                    if or(is_interrupted, may_continue).await {
                        break;
                    }
                }
                Next::Respond => break,
                Next::Park => return None,
            }
        }
        Some(watcher.interest().finish().collect())
    }
}

/// Lets each owner wait for data, until one responds or `interrupted` completes. Together they read at most about `read_bytes_max`.
/// Returns one result per partition.
pub(crate) async fn read_parked(
    fetch: &Fetch,
    owners: &[Owner],
    read_bytes_max: usize,
    send: impl Fn(Owner, Fetch) -> PendingResponse,
    interrupted: impl Future<Output = ()>,
) -> Vec<PartitionResult> {
    // Each owner, with the positions of its partitions.
    let mut groups: Vec<(Owner, Vec<usize>)> = Vec::new();
    for (index, owner) in owners.iter().enumerate() {
        match groups.iter_mut().find(|(known, _)| known == owner) {
            Some((_, indexes)) => indexes.push(index),
            None => groups.push((*owner, vec![index])),
        }
    }
    let pending = groups.iter().map(|(owner, indexes)| {
        // Owners apply byte limits independently, so each gets an equal share.
        let part = Fetch {
            partitions: indexes
                .iter()
                .map(|index| fetch.partitions[*index])
                .collect(),
            bytes_min: fetch.bytes_min.div_ceil(groups.len()),
            bytes_max: fetch.bytes_max.min(read_bytes_max.div_ceil(groups.len())),
            client_zone: fetch.client_zone.clone(),
            ..*fetch
        };
        send(*owner, part)
    });
    let responses = collect_responses(pending.collect(), interrupted).await;
    let mut results = vec![Err(Rejection::NotLeader.into()); owners.len()];
    for (response, (_, indexes)) in responses.into_iter().zip(groups) {
        match response {
            Ok(Response::Fetched(fetched)) if fetched.len() == indexes.len() => {
                for (part, index) in fetched.into_iter().zip(indexes) {
                    results[index] = part.result;
                }
            }
            other => {
                let error = other.err().unwrap_or(Rejection::NotLeader).into();
                for index in indexes {
                    results[index] = Err(error);
                }
            }
        }
    }
    results
}

/// Waits for all responses. The first response or `interrupt` makes the remaining fetches complete
/// early.
async fn collect_responses(
    mut pending: Vec<PendingResponse>,
    interrupt: impl Future<Output = ()>,
) -> Vec<RequestResult> {
    let mut interrupt = pin!(interrupt);
    let mut responses: Vec<Option<RequestResult>> = pending.iter().map(|_| None).collect();
    let mut waits_canceled = false;
    poll_fn(|context| {
        for (pending, response) in pending.iter_mut().zip(&mut responses) {
            if response.is_none()
                && let Poll::Ready(result) = Pin::new(pending).poll(context)
            {
                *response = Some(result);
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
