//! Leases messages from the retry logs of any cores and brokers.
//!
//! If one core leads all logs, a single request waits and leases. Otherwise the fetch first waits on all
//! cores without leasing, and then divides its limits among those that have messages. It leaves a watch on the
//! others, and the next fetches probe those only once the watch or their own wait has ended. A core that was
//! too slow for one fetch, and has messages, gets a later fetch to itself.
//!
//! Invariants:
//! 1. Every leased message belongs to a [`Leases`] or a [`PendingFetch`], which return it when they are
//!    dropped. A message that is not sent therefore loses no attempt, unless its leader is unreachable.
//! 2. A result has at most `messages_max` plus `messages_extra` messages, and an isolated message is its
//!    only one. Only the batches of the first core may exceed `bytes_max`.
//! 3. An unavailable log delays the messages of the others by a bounded time.
//! 4. Access is checked again after the wait.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::mem::take;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::fetch_interest::WATCH_MS;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, Response};
use corelog_engine::share::{
    Holder, LeaseRequest, Leased, Outcome, Settlement, ShareAction, ShareFetch, ShareFetched,
    WorkerId,
};
use corelog_engine::time::Monotonic;
use corelog_runtime::channel::LocalReplyReceiver;
use corelog_runtime::{sleep, spawn_local, timeout, yield_now};
use futures_lite::future::or;

use crate::counters::Counter;
use crate::fetch::service::{Delivery, RESERVE_TIMEOUT, THROTTLE_WAIT_MS_MIN};
use crate::mesh::Owner;
use crate::reservation::{Pool, Reservation};
use crate::service::Service;
use crate::service::routing::{RETRY_DELAY, RETRY_TIMEOUT_MS};
use crate::shard::PendingResponse;

/// How long the other cores may take to report their messages after the first. A slower core is served
/// only once its logs are overdue.
const PROBE_GRACE: Duration = Duration::from_millis(100);

/// How long the other cores may take to commit their leases after the first.
const LEASE_GRACE: Duration = Duration::from_secs(1);

/// How long a fetch waits for the core of an overdue log, which may have stalled since it reported its messages.
const OVERDUE_TIMEOUT: Duration = Duration::from_millis(RETRY_TIMEOUT_MS);

/// How long a fetch waits on the other logs before it retries an unavailable one, in milliseconds.
const UNAVAILABLE_INTERVAL_MS: u64 = 100;

/// A fetch without messages retries an unavailable log for at least this long, in milliseconds. This
/// covers the logs of a new subscription.
const UNAVAILABLE_WAIT_MS_MIN: u64 = 1_000;

/// With fewer cores, watches take as many messages as the probes that they replace.
const WATCHED_CORES_MIN: usize = 4;

/// How often a waiting fetch checks for new leaders and revoked access.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A fetch that has waited for longer does not get an isolated message, in milliseconds. Its client may be closing, which
/// would count as a failure of the message. The fetch ends empty instead, and the client's next one gets the message.
const ISOLATED_WAIT_MS_MAX: u64 = 1_000;

/// The request-level parameters of a share fetch.
#[derive(Debug)]
pub struct ShareFetchParameters {
    /// The limits over all logs, and the holder.
    pub lease: LeaseRequest,
    /// The client, if it may also hold the messages of other fetches.
    pub worker: Option<WorkerId>,
    /// Whether the client never joins the group, so that only its fetches show that it is running.
    pub is_memberless: bool,
    /// When the fetch completes without messages.
    pub wait_until: Monotonic,
    /// The position of the log that is served first, modulo their number. Callers vary it.
    pub rotation: usize,
    /// How the records are sent.
    pub delivery: Delivery,
}

/// Messages that are leased but not yet sent. Dropping them makes them available again.
pub struct Leases {
    service: Service,
    logs: Vec<ShareFetched>,
}

impl Leases {
    pub(crate) fn hold(service: &Service, logs: Vec<ShareFetched>) -> Self {
        Self {
            service: service.across_cluster(),
            logs,
        }
    }

    /// The logs that have messages or an error.
    pub fn logs(&self) -> &[ShareFetched] {
        &self.logs
    }

    /// Transfers all leases to the client.
    pub fn deliver(mut self) -> Vec<ShareFetched> {
        take(&mut self.logs)
    }

    /// Transfers the leases below the given offset of each log to the client, and returns the others.
    pub fn deliver_below(mut self, ends: &[Offset]) {
        for (fetched, end) in self.logs.iter_mut().zip(ends) {
            let Ok(leased) = &mut fetched.result else {
                continue;
            };
            leased.ranges.retain_mut(|range| {
                let sent = end.get().saturating_sub(range.first.get());
                range.count -= sent.min(range.count.into()) as u32;
                range.first = range.first.max(*end);
                range.count > 0
            });
        }
    }

    /// The total size of the batches.
    pub fn bytes(&self) -> usize {
        self.results()
            .flat_map(|leased| &leased.batches)
            .map(Bytes::len)
            .sum()
    }

    fn results(&self) -> impl Iterator<Item = &Leased> {
        self.logs.iter().flat_map(|fetched| &fetched.result)
    }

    fn has_messages(&self) -> bool {
        self.results().next().is_some()
    }

    fn take_errors(&mut self) -> impl Iterator<Item = ShareFetched> {
        self.logs.extract_if(.., |fetched| fetched.result.is_err())
    }

    /// Replaces the messages that the principal may no longer read with an error.
    fn authorize(&mut self) {
        let mut check = self.service.lease_checker();
        for fetched in self
            .logs
            .iter_mut()
            .filter(|fetched| fetched.result.is_ok())
        {
            if let Err(rejection) = check(fetched.log) {
                self.service.share_fetcher().return_messages(fetched);
                fetched.result = Err(rejection);
            }
        }
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        for fetched in &self.logs {
            self.service.share_fetcher().return_messages(fetched);
        }
    }
}

/// A request to one core.
struct PendingFetch {
    owner: Owner,
    request: ShareFetch,
    /// The watch that stands in for a probe that has not been sent.
    watch: Option<LocalReplyReceiver<()>>,
    /// Whether the fetch ended before the probe was sent.
    is_skipped: bool,
    /// `Some` while the request is pending.
    response: Option<PendingResponse>,
    result: Leases,
}

impl PendingFetch {
    fn is_probe(&self) -> bool {
        self.request.lease.is_none()
    }

    fn send(&mut self) {
        let fetcher = self.result.service.share_fetcher();
        self.response = Some(fetcher.send(self.owner, self.request.clone()));
        self.watch = None;
    }

    /// Sends a probe that has relied on a watch, if the watch has ended or the fetch `is_due`.
    fn poll_watch(&mut self, is_due: bool, context: &mut Context<'_>) {
        if let Some(watch) = &mut self.watch
            && (is_due || Pin::new(watch).poll(context).is_ready())
        {
            self.send();
        }
    }

    /// Returns whether the response has arrived.
    fn poll(&mut self, context: &mut Context<'_>) -> bool {
        if let Some(pending) = &mut self.response
            && let Poll::Ready(response) = Pin::new(pending).poll(context)
        {
            self.response = None;
            match response {
                Ok(Response::ShareFetched(logs)) => self.result.logs = logs,
                other => self.fail(other.err().unwrap_or(Rejection::NotLeader)),
            }
        }
        self.response.is_none() && self.watch.is_none()
    }

    fn fail(&mut self, rejection: Rejection) {
        self.result
            .logs
            .extend(self.request.logs.iter().map(|log| failure(*log, rejection)));
    }
}

impl Drop for PendingFetch {
    fn drop(&mut self) {
        if self.is_probe() {
            return;
        }
        let Some(pending) = self.response.take() else {
            return;
        };
        pending.complete_early();
        let service = self.result.service.clone();
        // The core may already have leased messages. Unless they are returned, each loses an attempt when it expires.
        spawn_local(async move {
            if let Ok(Response::ShareFetched(logs)) = pending.await {
                drop(Leases::hold(&service, logs));
            }
        })
        .detach();
    }
}

/// What the retry logs learn about the sender of a fetch, also from a probe.
#[derive(Clone, Copy)]
struct Client {
    worker: Option<WorkerId>,
    is_memberless: bool,
}

impl ShareFetchParameters {
    fn client(&self) -> Client {
        Client {
            worker: self.worker,
            is_memberless: self.is_memberless,
        }
    }
}

/// The logs that one core leads, in the order in which they are served.
struct CoreLogs {
    owner: Owner,
    logs: Vec<PartitionId>,
}

/// Leases of messages.
#[derive(Clone, Copy)]
pub struct ShareFetcher<'a> {
    service: &'a Service,
}

impl Service {
    /// Leases of messages.
    pub fn share_fetcher(&self) -> ShareFetcher<'_> {
        ShareFetcher { service: self }
    }
}

impl ShareFetcher<'_> {
    /// Leases messages, waiting if there are none. The reservation must be held until they are sent.
    ///
    /// # Errors
    /// [`Rejection::Throttled`] for the egress quota, or [`Rejection::Overloaded`] if memory is exhausted.
    pub async fn fetch(
        self,
        logs: &[PartitionId],
        parameters: &ShareFetchParameters,
    ) -> Result<(Leases, Reservation), Rejection> {
        let service = self.service.across_cluster();
        let shard = &self.service.shard;
        let now = shard.now().monotonic;
        let (back, front) = logs.split_at(parameters.rotation % logs.len().max(1));
        let logs = [front, back].concat();
        let read = async |bytes_max: usize, may_wait| {
            // Wait for memory first, because a lease runs during any later wait.
            if timeout(RESERVE_TIMEOUT, shard.pools.reserve(Pool::Responses, 1))
                .await
                .is_none()
            {
                return (Err(Rejection::Overloaded), 0);
            }
            let mut lease = parameters.lease;
            lease.bytes_max = lease
                .bytes_max
                .min(bytes_max)
                .min(shard.settings().resources.memory_bytes / 16);
            let wait_until = if may_wait { parameters.wait_until } else { now };
            let leases = service
                .share_fetcher()
                .wait_for_messages(&logs, Some(lease), parameters.client(), wait_until)
                .await;
            let bytes = leases.bytes();
            let reservation = match parameters.delivery {
                Delivery::ZeroCopy => {
                    Some(Reservation::charged(&shard.pools, Pool::Responses, bytes))
                }
                Delivery::Decoded => {
                    // The leases are already running, so this wait may use at most half of their duration.
                    let limit =
                        RESERVE_TIMEOUT.min(Duration::from_millis(u64::from(lease.lease_ms) / 2));
                    timeout(limit, shard.pools.reserve(Pool::Responses, 2 * bytes)).await
                }
            };
            match reservation {
                Some(reservation) => (Ok((leases, reservation)), bytes),
                None => (Err(Rejection::Overloaded), 0),
            }
        };
        let deadline = parameters.wait_until.max(now.plus_ms(THROTTLE_WAIT_MS_MIN));
        self.service.meter.fetch(deadline, read).await?
    }

    /// Waits until messages are available, and reports their number without leasing them.
    pub async fn probe(
        self,
        logs: &[PartitionId],
        parameters: &ShareFetchParameters,
    ) -> Vec<ShareFetched> {
        self.service
            .across_cluster()
            .share_fetcher()
            .wait_for_messages(logs, None, parameters.client(), parameters.wait_until)
            .await
            .deliver()
    }

    async fn wait_for_messages(
        self,
        logs: &[PartitionId],
        lease: Option<LeaseRequest>,
        client: Client,
        wait_until: Monotonic,
    ) -> Leases {
        let now = || self.service.shard.now().monotonic;
        let started = now();
        // The logs that failed, which are left out until `retry_at`.
        let mut errors = BTreeMap::new();
        let mut retry_at = started;
        loop {
            if now() >= retry_at || errors.len() == logs.len() {
                errors.clear();
            }
            if errors.is_empty() {
                retry_at = now().plus_ms(UNAVAILABLE_INTERVAL_MS);
            }
            let (owners, is_denied) = self.find_owners(logs, &mut errors);
            let until = if is_denied {
                started
            } else if errors.is_empty() {
                wait_until
            } else {
                retry_at
            };
            let (mut leases, was_available) = self.fetch_from(&owners, lease, client, until).await;
            leases.authorize();
            errors.extend(
                leases
                    .take_errors()
                    .filter_map(|fetched| Some((fetched.log, fetched.result.err()?))),
            );
            let waited_ms = now().min(wait_until).ms_since(started);
            // After a long wait, the client may be closing, which would count as a failure of the suspect. Dropping
            // `leases` returns the suspect for the next fetch.
            if lease.is_some()
                && client.worker.is_some()
                && waited_ms > ISOLATED_WAIT_MS_MAX
                && leases.results().any(|leased| leased.is_isolated)
            {
                return Leases::hold(self.service, Vec::new());
            }
            let deadline = match errors.len() {
                // Another worker leased the messages first.
                0 if was_available => wait_until,
                0 => started,
                // All logs are unavailable, as during a failover. They are retried even if the client does not wait.
                count if count == logs.len() => wait_until.max(started.plus_ms(RETRY_TIMEOUT_MS)),
                _ => wait_until.max(started.plus_ms(UNAVAILABLE_WAIT_MS_MIN)),
            };
            let is_transient = |rejection: &Rejection| {
                rejection.is_retriable() && *rejection != Rejection::Overloaded
            };
            if leases.has_messages()
                || is_denied
                || now() >= deadline
                || !errors.values().all(is_transient)
                || self.service.shard.is_stopping()
            {
                leases.logs.extend(
                    errors
                        .into_iter()
                        .map(|(log, rejection)| failure(log, rejection)),
                );
                return leases;
            }
            if errors.is_empty() {
                yield_now().await
            } else {
                sleep(RETRY_DELAY).await
            }
        }
    }

    /// Routes the logs that have no error. Also returns whether one is unauthorized or deleted.
    fn find_owners(
        self,
        logs: &[PartitionId],
        errors: &mut BTreeMap<PartitionId, Rejection>,
    ) -> (Vec<CoreLogs>, bool) {
        let mut owners = Vec::<CoreLogs>::new();
        let mut is_denied = false;
        let mut positions = BTreeMap::new();
        let mut check = self.service.lease_checker();
        for &log in logs {
            let allowed = check(log);
            is_denied |= allowed.is_err();
            match allowed.and_then(|()| self.service.find_owner(log)) {
                Ok(_) if errors.contains_key(&log) => {}
                Ok(owner) => {
                    let position = *positions.entry(owner).or_insert_with(|| {
                        owners.push(CoreLogs {
                            owner,
                            logs: Vec::new(),
                        });
                        owners.len() - 1
                    });
                    owners[position].logs.push(log);
                }
                Err(rejection) => {
                    errors.insert(log, rejection);
                }
            }
        }
        (owners, is_denied)
    }

    /// Makes one attempt to lease. Also returns whether a probe found messages.
    async fn fetch_from(
        self,
        owners: &[CoreLogs],
        lease: Option<LeaseRequest>,
        client: Client,
        wait_until: Monotonic,
    ) -> (Leases, bool) {
        if let Some(lease) = lease
            && let Some(leases) = self.lease_overdue(owners, lease, client).await
        {
            return (leases, true);
        }
        let direct = if owners.len() == 1 { lease } else { None };
        let requests = owners.iter().map(|core| CoreFetch {
            owner: core.owner,
            logs: core.logs.clone(),
            lease: direct,
        });
        let mut responses = self.exchange(requests.collect(), client, wait_until).await;
        let mut merged = Leases::hold(self.service, Vec::new());
        let (Some(lease), None) = (lease, direct) else {
            merged
                .logs
                .extend(responses.into_iter().flat_map(Leases::deliver));
            return (merged, false);
        };
        let mut errors = Vec::from_iter(responses.iter_mut().flat_map(Leases::take_errors));
        let requests = divide_lease(
            lease,
            owners
                .iter()
                .map(|core| core.owner)
                .zip(responses.iter().map(Leases::logs)),
        );
        let was_available = !requests.is_empty();
        let is_isolated = |leases: &Leases| leases.results().any(|leased| leased.is_isolated);
        for mut leases in self
            .exchange(requests, client, self.service.shard.now().monotonic)
            .await
        {
            errors.extend(leases.take_errors());
            // A core may lease an isolated suspect that its probe did not report, or exceed its part of the size limit.
            // The leases that are dropped here return their messages.
            if !merged.has_messages() || is_isolated(&leases) {
                merged = leases;
            } else if !is_isolated(&merged) && merged.bytes() + leases.bytes() <= lease.bytes_max {
                merged.logs.extend(leases.deliver());
            }
        }
        merged.logs.extend(errors);
        (merged, was_available)
    }

    /// Leases only from the first core with an overdue log, so that no faster core can end the wait for it. Returns `None`
    /// if that yields no messages.
    async fn lease_overdue(
        self,
        owners: &[CoreLogs],
        lease: LeaseRequest,
        client: Client,
    ) -> Option<Leases> {
        let shard = &self.service.shard;
        let core = owners
            .iter()
            .find(|core| shard.share_watches.take_overdue(&core.logs))?;
        let request = CoreFetch {
            owner: core.owner,
            logs: core.logs.clone(),
            lease: Some(lease),
        };
        let exchange = self.exchange(vec![request], client, shard.now().monotonic);
        let leases = timeout(OVERDUE_TIMEOUT, exchange).await?.pop();
        leases.filter(Leases::has_messages)
    }

    /// Sends the requests concurrently and returns their results in order. A core that does not respond
    /// soon after another has an empty result, and is watched.
    async fn exchange(
        self,
        requests: Vec<CoreFetch>,
        client: Client,
        wait_until: Monotonic,
    ) -> Vec<Leases> {
        let routes = Vec::from_iter(
            requests
                .iter()
                .filter_map(|fetch| Some((fetch.owner, *fetch.logs.first()?))),
        );
        let shard = &self.service.shard;
        let wait = Duration::from_millis(wait_until.ms_since(shard.now().monotonic));
        // A fetch that does not wait must see every message that was acknowledged before it.
        let uses_watches = requests.len() >= WATCHED_CORES_MIN && !wait.is_zero();
        let mut fetches = Vec::with_capacity(requests.len());
        for CoreFetch { owner, logs, lease } in requests {
            let watch = uses_watches.then(|| shard.share_watches.changed(owner, &logs));
            let mut fetch = PendingFetch {
                owner,
                request: ShareFetch {
                    logs,
                    lease,
                    wait_until,
                    worker: client.worker,
                    is_watch: false,
                    is_memberless: client.is_memberless,
                },
                watch: watch.flatten(),
                is_skipped: false,
                response: None,
                result: Leases::hold(self.service, Vec::new()),
            };
            if fetch.watch.is_none() {
                fetch.send();
            }
            fetches.push(fetch);
        }
        let mut due = pin!(sleep(wait));
        let first = poll_fn(|context| {
            if fetches.iter().any(|fetch| fetch.watch.is_some()) {
                let is_due = due.as_mut().poll(context).is_ready();
                for fetch in &mut fetches {
                    fetch.poll_watch(is_due, context);
                }
            }
            let is_ready = poll_all(&mut fetches, context).is_ready()
                || fetches.iter().any(|fetch| !fetch.result.logs.is_empty());
            if is_ready {
                Poll::Ready(false)
            } else {
                Poll::Pending
            }
        });
        let interrupt = async {
            self.until_outdated(&routes, wait_until).await;
            true
        };
        let is_interrupted = or(first, interrupt).await;
        for fetch in &mut fetches {
            fetch.is_skipped = fetch.watch.take().is_some();
            // A core without messages would otherwise hold its request until `wait_until`.
            if let Some(response) = &fetch.response {
                response.complete_early();
            }
        }
        let grace = if fetches.iter().all(|fetch| fetch.is_probe()) {
            PROBE_GRACE
        } else {
            LEASE_GRACE
        };
        timeout(grace, poll_fn(|context| poll_all(&mut fetches, context))).await;
        let watches_idle = uses_watches && fetches.iter().any(|fetch| fetch.result.has_messages());
        for fetch in &fetches {
            // A core that is late only with its leases may be unable to commit, and would stall the fetches that wait for it.
            let is_late = fetch.is_probe() && fetch.response.is_some() && !is_interrupted;
            // Renewing a watch without a probe would let a backlog on another core starve its logs.
            let is_idle = !fetch.is_skipped && fetch.result.logs.is_empty();
            if is_late || (watches_idle && is_idle) {
                self.start_watch(fetch.owner, &fetch.request.logs, is_late);
            }
        }
        let results = fetches.into_iter().map(|mut fetch| {
            // The caller routes and authorizes these logs again.
            if is_interrupted && fetch.result.logs.is_empty() {
                fetch.fail(Rejection::NotLeader);
            }
            Leases::hold(self.service, take(&mut fetch.result.logs))
        });
        results.collect()
    }

    fn send(self, owner: Owner, fetch: ShareFetch) -> PendingResponse {
        let shard = &self.service.shard;
        shard.counters.increment(Counter::ShareCoreRequest);
        shard.send_to_owner(owner, Request::ShareFetch(fetch), self.service.principal())
    }

    fn start_watch(self, owner: Owner, logs: &[PartitionId], was_late: bool) {
        let shard = &self.service.shard;
        shard.share_watches.start(owner, logs, was_late, || {
            let watch = ShareFetch {
                logs: logs.to_vec(),
                lease: None,
                wait_until: shard.now().monotonic.plus_ms(WATCH_MS),
                // Without a worker, it reports the messages that any worker could lease.
                worker: None,
                is_watch: true,
                is_memberless: false,
            };
            self.send(owner, watch)
        });
    }

    /// Completes when a log has another leader, access is revoked, or the responses are overdue. A
    /// stalled broker reports none of these itself.
    async fn until_outdated(self, logs: &[(Owner, PartitionId)], wait_until: Monotonic) {
        if self.service.is_standalone() && !self.service.is_revocable() {
            return pending().await;
        }
        let deadline = wait_until
            .max(self.service.shard.now().monotonic)
            .plus_ms(RETRY_TIMEOUT_MS);
        loop {
            sleep(ROUTE_CHECK_INTERVAL).await;
            let mut check = self.service.lease_checker();
            let has_changed = |(owner, log): &(Owner, PartitionId)| {
                check(*log).and(self.service.find_owner(*log)) != Ok(*owner)
            };
            if self.service.shard.now().monotonic >= deadline || logs.iter().any(has_changed) {
                return;
            }
        }
    }

    /// Makes leased messages available again. This only undoes a fetch, so it needs no authorization.
    fn return_messages(self, fetched: &ShareFetched) {
        let Some(leased) = fetched
            .result
            .as_ref()
            .ok()
            .filter(|leased| !leased.ranges.is_empty())
        else {
            return;
        };
        let settlements = leased.ranges.iter().map(|range| Settlement {
            holder: Holder::Receipt(leased.lease),
            first: range.first,
            count: range.count,
            outcome: Outcome::Return,
        });
        self.service
            .shard
            .counters
            .increment(Counter::LeaseReturned);
        let request = Request::Share(fetched.log, ShareAction::Settle(settlements.collect()));
        spawn_local(self.service.send_as_broker(fetched.log, request)).detach();
    }
}

/// The request to one core.
struct CoreFetch {
    owner: Owner,
    logs: Vec<PartitionId>,
    /// The limits, unless the request is a probe.
    lease: Option<LeaseRequest>,
}

/// Divides the limits among the cores in order, according to their probe responses.
fn divide_lease<'a>(
    lease: LeaseRequest,
    probes: impl Iterator<Item = (Owner, &'a [ShareFetched])>,
) -> Vec<CoreFetch> {
    let mut parts = Vec::new();
    let mut total = 0;
    for (owner, probed) in probes {
        let mut logs = Vec::new();
        let before = total;
        for ShareFetched { log, result } in probed {
            match result {
                Ok(availability) if availability.is_isolated && total == 0 => {
                    return vec![CoreFetch {
                        owner,
                        logs: vec![*log],
                        lease: Some(lease),
                    }];
                }
                Ok(availability) if !availability.is_isolated => {
                    logs.push(*log);
                    total += availability
                        .available
                        .max(1)
                        .min(lease.messages_max - total);
                }
                _ => {}
            }
        }
        if total > before {
            parts.push((owner, logs, total - before));
        }
    }
    // The counts are estimates, so unused capacity is divided in the same proportion.
    let share = |limit: u64, count: u32| limit.saturating_mul(count.into()) / u64::from(total);
    let is_combined = parts.len() > 1;
    let requests = parts.into_iter().map(|(owner, logs, count)| {
        let messages_max = share(lease.messages_max.into(), count) as u32;
        let bytes_max = share(lease.bytes_max as u64, count).max(1) as usize;
        CoreFetch {
            owner,
            logs,
            lease: Some(LeaseRequest {
                messages_max,
                bytes_max,
                is_combined,
                messages_extra: share(lease.messages_extra.into(), count) as u32,
                ..lease
            }),
        }
    });
    requests.collect()
}

fn poll_all(fetches: &mut [PendingFetch], context: &mut Context<'_>) -> Poll<()> {
    let mut all = Poll::Ready(());
    for fetch in fetches {
        if !fetch.poll(context) {
            all = Poll::Pending;
        }
    }
    all
}

const fn failure(log: PartitionId, rejection: Rejection) -> ShareFetched {
    ShareFetched {
        log,
        result: Err(rejection),
    }
}
