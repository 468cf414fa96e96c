//! Admits the requests of one client and charges them to its tenant.
//!
//! A request pays its estimated cost before its body is read, so it holds no memory while it waits, and
//! concurrent requests cannot spend the same tokens. The difference is settled once the cost is known.

use std::any::Any;
use std::cell::{Cell, OnceCell};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::ids::TenantId;
use corelog_engine::quota::{Allowance, Overflow, Rate, RateLimit};
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::Quota;
use corelog_engine::time::Monotonic;
use corelog_runtime::channel::reply;
use corelog_runtime::{blocking, clock, sleep};

use super::CoreQuotas;
use super::account::{Account, Client, Wait};
use crate::counters::AdmissionRejection;
use crate::mesh::QuotaRequest;

/// The result of offloaded work.
type AnyOutput = Box<dyn Any + Send>;

/// The assumed size of a record until the tenant has published a batch, in bytes.
const ASSUMED_RECORD_BYTES: u64 = 16;

/// An estimate reserves at most this many milliseconds of the message rate, or the records of the last
/// batch. A large record that follows small ones would otherwise throttle a tenant below its quota.
const ASSUMED_RECORDS_MS_MAX: u64 = 500;

/// A fetch response holds at most this many milliseconds of the egress rate, or one batch.
const FETCH_MS_MAX: u64 = 250;

/// How long a [`RequestKind::Other`] waits for the in-flight quota, in milliseconds. Waiting fetches
/// can occupy that quota indefinitely.
const OTHER_START_MS_MAX: u64 = 1_000;

/// How long one chunk of a large payload waits for its tokens, in milliseconds.
const CHUNK_DELAY_MS_MAX: u64 = 60_000;

/// How far a batch may take a tenant above its quota of stored bytes, if its sender has sent as much.
const STORED_OVERSHOOT_BYTES_MAX: usize = 1 << 20;

/// Determines the quotas that apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A publish.
    Publish,
    /// A fetch.
    Fetch,
    /// A request for a producer id.
    InitProducer,
    /// A metadata, offset or administrative request.
    Other,
    /// A request that must not fail, such as a heartbeat. Beyond the connection's [`Allowance`], it waits
    /// for the CPU quota.
    Essential,
    /// A request that no quota restricts.
    Exempt,
}

impl RequestKind {
    const fn rates(self) -> &'static [Rate] {
        match self {
            Self::Publish => &[Rate::Cpu, Rate::IngressBytes, Rate::IngressMessages],
            Self::Fetch => &[Rate::Cpu, Rate::EgressBytes],
            Self::InitProducer => &[Rate::Cpu, Rate::ProducerIds],
            Self::Other => &[Rate::Cpu],
            Self::Essential | Self::Exempt => &[],
        }
    }
}

/// The quota state of one connection, which admits one request at a time.
pub struct Meter {
    quotas: Rc<CoreQuotas>,
    account: Rc<Account>,
    /// The account of a Kafka connection's client id, once the cluster has client quotas.
    client: OnceCell<Rc<Account>>,
    /// How, and until when, the latest request waits for tokens.
    wait: Cell<Wait>,
    /// Tokens that were acquired but not yet spent, by rate.
    prepaid: [Cell<u64>; Rate::ALL.len()],
    allowance: Cell<Allowance>,
}

impl Meter {
    /// A meter for a client of `tenant`.
    pub fn new(quotas: &Rc<CoreQuotas>, tenant: TenantId) -> Self {
        Self {
            quotas: Rc::clone(quotas),
            account: quotas.account(tenant, None),
            client: OnceCell::new(),
            wait: Cell::new(Wait {
                overflow: Overflow::Reject,
                deadline: Monotonic(u64::MAX),
            }),
            prepaid: Default::default(),
            allowance: Cell::new(Allowance::new(clock::monotonic())),
        }
    }

    /// Whether [`Self::set_client_id`] should precede the next request.
    #[inline(always)]
    pub fn needs_client_id(&self) -> bool {
        let context = &self.quotas.context;
        self.client.get().is_none() && context.image(|image| image.registry().has_client_quotas())
    }

    /// Subjects all later requests to the quotas of this client id. Only the first call has an effect.
    pub fn set_client_id(&self, id: &[u8]) {
        let tenant = self.account.tenant;
        self.client
            .get_or_init(|| self.quotas.account(tenant, Some(Client::new(id))));
    }

    /// Whether `permit` counts its connection for this tenant. One of another tenant is dropped.
    #[inline]
    pub fn holds(&self, permit: &Cell<Option<ConnectionPermit>>) -> bool {
        let held = permit
            .take()
            .filter(|held| held.account.tenant == self.account.tenant);
        let is_held = held.is_some();
        permit.set(held);
        is_held
    }

    /// Counts the connection that owns `permit` for this tenant, unless it is counted already.
    ///
    /// # Errors
    /// [`Rejection::Throttled`] at the connection quota.
    pub async fn admit_connection(
        &self,
        permit: &Cell<Option<ConnectionPermit>>,
    ) -> Result<(), Rejection> {
        let quotas = &self.quotas;
        let account = &self.account;
        if self.holds(permit) {
            return Ok(());
        }
        let open = account.connections.get() + 1;
        account.connections.set(open);
        let counted = ConnectionPermit {
            quotas: Rc::clone(quotas),
            account: Rc::clone(account),
        };
        if let Some(limit) = account.quota(quotas, Quota::Connections) {
            let (sender, total) = reply();
            quotas.send(QuotaRequest::Connections(
                account.tenant,
                open,
                Some(sender),
            ));
            let remote = quotas.remote_amount(account.tenant, Quota::Connections);
            let total = total.await.unwrap_or(open.saturating_add(remote));
            if total > limit {
                return Err(self.count(account.throttled(
                    quotas,
                    Quota::Connections,
                    total - 1,
                    0,
                )));
            }
        }
        permit.set(Some(counted));
        Ok(())
    }

    /// Waits until the quotas admit a request of `bytes`. The caller holds the permit until it has
    /// responded, and the prepayment until the request has started.
    ///
    /// # Errors
    /// [`Rejection::Throttled`] by `deadline`, or later if the [`Allowance`] is used up, or the reason why
    /// the tenant may not store more data. The error is not [counted](Self::count).
    #[inline(always)]
    pub async fn admit_request(
        &self,
        kind: RequestKind,
        bytes: u64,
        overflow: Overflow,
        deadline: Monotonic,
    ) -> Result<Option<(RequestPermit, Prepayment<'_>)>, Rejection> {
        if kind == RequestKind::Exempt {
            return Ok(None);
        }
        let account = &self.account;
        let wait = Wait { overflow, deadline };
        let is_limited = self.client.get().is_some() || !account.is_unlimited(&self.quotas);
        let mut admitted = Ok(());
        if is_limited {
            admitted = self.admit_cpu(kind, bytes, wait).await;
        }
        if kind == RequestKind::Essential {
            return Ok(None);
        }
        self.wait.set(wait);
        admitted?;
        let prepayment = Prepayment(self, &[Rate::IngressBytes, Rate::IngressMessages]);
        if kind == RequestKind::Publish {
            self.admit_storage()?;
        }
        if is_limited {
            self.start_limited(kind, bytes, wait).await?;
        } else {
            account.count_request();
        }
        Ok(Some((RequestPermit(Rc::clone(account)), prepayment)))
    }

    /// Pays for a request in advance, and waits for the quota of requests in flight.
    async fn start_limited(
        &self,
        kind: RequestKind,
        bytes: u64,
        wait: Wait,
    ) -> Result<(), Rejection> {
        let mut deadline = wait.deadline;
        if kind == RequestKind::Publish {
            // A request must not hold the tokens of its tenant while it waits for those of its client id.
            self.charge_client(Rate::IngressBytes, bytes, deadline)
                .await?;
            self.prepay_publish(bytes, deadline).await?;
        } else if kind == RequestKind::Other {
            deadline = deadline.min(clock::monotonic().plus_ms(OTHER_START_MS_MAX));
        }
        let wait = Wait { deadline, ..wait };
        self.account.start_request(&self.quotas, wait).await
    }

    /// Waits until the client id has paid its debt and `bytes`.
    async fn charge_client(
        &self,
        rate: Rate,
        bytes: u64,
        deadline: Monotonic,
    ) -> Result<(), Rejection> {
        let Some(client) = self.client.get() else {
            return Ok(());
        };
        let wait = Wait {
            overflow: Overflow::Delay,
            deadline,
        };
        let tokens = client.acquire(&self.quotas, rate, |_| bytes, wait).await?;
        client.spend(rate, bytes, tokens);
        Ok(())
    }

    /// Waits until the CPU time of earlier requests is paid for. Even a rejection takes CPU time, so a
    /// request proceeds without quota only once the allowance covers it.
    async fn admit_cpu(
        &self,
        kind: RequestKind,
        bytes: u64,
        Wait { overflow, deadline }: Wait,
    ) -> Result<(), Rejection> {
        let quotas = &self.quotas;
        let account = &self.account;
        account.charge_cpu();
        if account.limit(quotas, Rate::Cpu).is_none() {
            return Ok(());
        }
        let now = clock::monotonic();
        let mut remaining = self.allowance.get();
        // The records of a rejected publish are not processed.
        let covered_at = remaining.take(
            if kind == RequestKind::Publish {
                0
            } else {
                bytes
            },
            now,
        );
        let wait = match kind {
            RequestKind::Essential if covered_at <= now => {
                self.allowance.set(remaining);
                return Ok(());
            }
            RequestKind::Essential => Wait {
                overflow: Overflow::Delay,
                deadline: covered_at,
            },
            _ => Wait {
                overflow,
                deadline: deadline.max(covered_at),
            },
        };
        let acquired = account.acquire(quotas, Rate::Cpu, |_| 1, wait).await;
        if acquired.is_err() && !quotas.context.is_stopping() {
            self.allowance.set(remaining);
            sleep(Duration::from_millis(
                covered_at.ms_since(clock::monotonic()),
            ))
            .await;
        }
        acquired.map(|tokens| account.spend(Rate::Cpu, 0, tokens))
    }

    /// Runs `work` on the blocking pool and charges its CPU time.
    pub async fn offload<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let offloaded = self.offload_erased(Box::new(move || Box::new(work())));
        match offloaded.await.downcast() {
            Ok(output) => *output,
            Err(_) => unreachable!("offloaded work returned another type"),
        }
    }

    /// The part of [`Self::offload`] that is compiled once for all callers.
    fn offload_erased(
        &self,
        work: Box<dyn FnOnce() -> AnyOutput + Send>,
    ) -> Pin<Box<dyn Future<Output = AnyOutput> + '_>> {
        Box::pin(async move {
            let measured = blocking(move || {
                let start_ns = clock::thread_cpu_ns();
                (work(), clock::thread_cpu_ns().saturating_sub(start_ns))
            });
            let (result, cpu_ns) = measured.await;
            self.account.spend(Rate::Cpu, cpu_ns / 1_000, 0);
            result
        })
    }

    /// Pays for a publish of `bytes`. A request whose size was unknown at admission calls this once its
    /// body has arrived. The error is not [counted](Self::count).
    pub async fn prepay_publish(&self, bytes: u64, deadline: Monotonic) -> Result<(), Rejection> {
        let records = |limit: RateLimit| {
            let (records, batch_bytes) = self
                .account
                .last_batch
                .get()
                .unwrap_or((1, ASSUMED_RECORD_BYTES));
            let estimate = bytes.saturating_mul(records) / batch_bytes.max(1);
            estimate.min(records.max(limit.tokens_in(ASSUMED_RECORDS_MS_MAX)))
        };
        self.prepay(Rate::IngressBytes, |_| bytes, deadline).await?;
        self.prepay(Rate::IngressMessages, records, deadline).await
    }

    /// How long the client should pause after a request of this kind, in milliseconds.
    pub fn throttle_time_ms(&self, kind: RequestKind) -> u64 {
        let of_account = |account: &Account| {
            kind.rates().iter().fold(0, |delay_ms, rate| {
                account.throttle_time_ms(*rate).max(delay_ms)
            })
        };
        of_account(&self.account).max(self.client.get().map_or(0, |client| of_account(client)))
    }

    /// Charges a batch that counts as `bytes` of ingress.
    #[inline]
    pub fn charge_batch(&self, records: u64, bytes: usize) {
        self.account.last_batch.set(Some((records, bytes as u64)));
        self.spend(Rate::IngressBytes, bytes as u64);
        self.spend(Rate::IngressMessages, records);
    }

    /// Waits until the tenant can pay for `bytes` by which a batch has grown, and for the CPU time so
    /// far. The bytes are charged even if that fails, because the work is done.
    ///
    /// # Errors
    /// [`Rejection::Throttled`] once the request may wait no longer. The error is not [counted](Self::count).
    pub async fn charge_expansion(&self, bytes: usize, may_wait: bool) -> Result<(), Rejection> {
        let quotas = &self.quotas;
        let account = &self.account;
        let wait = self.wait.get();
        let bytes = bytes as u64;
        let mut acquired = 0;
        let paid = async {
            if may_wait {
                account.charge_cpu();
                let tokens = account.acquire(quotas, Rate::Cpu, |_| 1, wait).await?;
                account.spend(Rate::Cpu, 0, tokens);
                acquired = account
                    .acquire(quotas, Rate::IngressBytes, |_| bytes, wait)
                    .await?;
            }
            Ok(())
        };
        let paid = paid.await;
        account.spend(Rate::IngressBytes, bytes, acquired);
        paid
    }

    /// Whether the request has paid for more than a second of the ingress quota in advance.
    pub fn has_prepaid_burst(&self) -> bool {
        let prepaid = self.prepaid[Rate::IngressBytes as usize].get();
        let limit = self.account.limit(&self.quotas, Rate::IngressBytes);
        limit.is_some_and(|limit| prepaid > limit.tokens_in(1_000))
    }

    /// Checks that the tenant is below [`Quota::StoredBytes`], and that a batch of `bytes` that arrived as
    /// `sent_bytes` takes it little above. The error is [counted](Self::count).
    #[inline]
    pub fn admit_batch(&self, bytes: usize, sent_bytes: usize) -> Result<(), Rejection> {
        self.admit_storage()
            .map_err(|rejection| self.count(rejection))?;
        let overshoot_bytes = sent_bytes.min(STORED_OVERSHOOT_BYTES_MAX);
        if bytes <= overshoot_bytes {
            return Ok(());
        }
        let recent_bytes = self.account.recent_bytes.get();
        self.admit_bytes(
            Quota::StoredBytes,
            recent_bytes,
            (bytes - overshoot_bytes) as u64,
        )
    }

    /// Counts `bytes` as stored until the next view of the cluster's usage arrives.
    #[inline]
    pub fn charge_stored(&self, bytes: usize) {
        self.account
            .recent_bytes
            .update(|recent| recent.saturating_add(bytes as u64));
    }

    /// Admits `bytes` of transaction markers, and waits until the tenant has paid for them. The error is [counted](Self::count).
    pub async fn charge_markers(&self, bytes: usize) -> Result<(), Rejection> {
        self.admit_storage()
            .map_err(|rejection| self.count(rejection))?;
        let paid = self
            .prepay(
                Rate::IngressBytes,
                |_| bytes as u64,
                self.wait.get().deadline,
            )
            .await;
        paid.map_err(|rejection| self.count(rejection))?;
        self.spend(Rate::IngressBytes, bytes as u64);
        self.charge_stored(bytes);
        Ok(())
    }

    /// Waits for the token of a new producer id and spends it.
    pub async fn charge_producer_id(&self) -> Result<(), Rejection> {
        let paid = self
            .prepay(Rate::ProducerIds, |_| 1, self.wait.get().deadline)
            .await;
        paid.map_err(|rejection| self.count(rejection))?;
        self.spend(Rate::ProducerIds, 1);
        Ok(())
    }

    /// Runs a fetch within the egress quota. `read` receives a size limit and whether it may wait for
    /// data, and returns its result with the size. A result for which the tenant has no tokens is
    /// dropped and read again later, so that a throttled fetch holds no memory.
    ///
    /// # Errors
    /// [`Rejection::Throttled`] if the tokens are not available by `deadline`.
    pub async fn fetch<T>(
        &self,
        deadline: Monotonic,
        read: impl AsyncFn(usize, bool) -> (T, usize),
    ) -> Result<T, Rejection> {
        const RATE: Rate = Rate::EgressBytes;
        let account = &self.account;
        let wait = self.wait.get();
        let expected = &account.fetch_bytes;
        // A client id pays for a response afterward, so its next fetch waits.
        self.charge_client(RATE, 0, deadline.min(wait.deadline))
            .await?;
        let mut pays_first = account.throttle_time_ms(RATE) > 0;
        loop {
            let _refund = Prepayment(self, &[RATE]);
            if pays_first {
                let deadline = deadline.min(wait.deadline);
                let paid = self.prepay(RATE, |_| expected.get(), deadline).await;
                paid.map_err(|rejection| match wait.overflow {
                    Overflow::Reject => self.count(rejection),
                    Overflow::Delay => rejection,
                })?;
            }
            let limit = account.limit(&self.quotas, RATE);
            let client = self.client.get();
            let client_limit = client.and_then(|client| client.limit(&self.quotas, RATE));
            let limits = limit.into_iter().chain(client_limit);
            let bytes_max = limits
                .map(|limit| limit.tokens_in(FETCH_MS_MAX) as usize)
                .fold(usize::MAX, usize::min);
            // A fetch must not hold tokens while it waits for data.
            let (result, bytes) = read(bytes_max.max(1), !pays_first).await;
            let bytes = bytes as u64;
            let paid = self.prepaid[RATE as usize].get();
            expected.set(bytes.max(expected.get() / 2));
            if pays_first && bytes == 0 {
                pays_first = false;
                continue;
            }
            // A small underestimate becomes debt, which is cheaper than reading again.
            let is_paid = limit.is_none() || bytes <= 2 * paid;
            if is_paid
                || self
                    .prepay(RATE, |_| bytes - paid, clock::monotonic())
                    .await
                    .is_ok()
            {
                self.spend(RATE, bytes);
                if let Some(client) = client {
                    client.spend(RATE, bytes, 0);
                }
                return Ok(result);
            }
            pays_first = true;
        }
    }

    /// Counts a rejection if a quota or disk pressure caused it, and returns it.
    pub fn count(&self, rejection: Rejection) -> Rejection {
        match rejection {
            Rejection::QuotaExceeded(Some(values)) | Rejection::Throttled(Some(values)) => {
                self.account.count_rejection(values.quota);
            }
            Rejection::DiskPressure => {
                self.account.count_rejection(Quota::StoredBytes);
                self.quotas
                    .context
                    .counters
                    .record_rejection(AdmissionRejection::DiskLevel);
            }
            _ => {}
        }
        rejection
    }

    /// Checks the quota of stored bytes and the disk pressure.
    #[inline]
    pub fn admit_storage(&self) -> Result<(), Rejection> {
        let is_free = || {
            self.account
                .quota(&self.quotas, Quota::StoredBytes)
                .is_none()
                && self.check_storage().is_ok()
        };
        if self
            .account
            .has_free_storage
            .get(self.quotas.context.generation(), is_free)
        {
            return Ok(());
        }
        self.check_storage()
    }

    fn check_storage(&self) -> Result<(), Rejection> {
        let view = self.quotas.view.borrow();
        let recent_bytes = self.account.recent_bytes.get();
        let rejection = self.account.read(&self.quotas, |tenant| {
            view.admit_publish(tenant, recent_bytes).err()
        });
        rejection.map_or(Ok(()), Err)
    }

    /// Whether the tenant has a quota for `rate`.
    pub fn is_limited(&self, rate: Rate) -> bool {
        self.account.quota(&self.quotas, rate.quota()).is_some()
    }

    /// Waits for the tokens of the next chunk of a large payload and spends them. Returns the size of
    /// the chunk, from 1 to `bytes_max`.
    pub async fn pace(&self, rate: Rate, bytes_max: usize) -> Result<usize, Rejection> {
        let cost = |limit: RateLimit| limit.tokens_in(FETCH_MS_MAX).min(bytes_max as u64);
        let wait = Wait {
            overflow: Overflow::Delay,
            deadline: clock::monotonic().plus_ms(CHUNK_DELAY_MS_MAX),
        };
        let acquired = self.account.acquire(&self.quotas, rate, cost, wait).await;
        let tokens = acquired.map_err(|rejection| self.count(rejection))?;
        let bytes = if tokens == 0 {
            bytes_max
        } else {
            tokens as usize
        };
        self.account.spend(rate, bytes as u64, tokens);
        Ok(bytes)
    }

    /// Checks that a payload of `bytes` fits in [`Quota::PayloadBytes`].
    pub fn admit_payload(&self, bytes: u64) -> Result<(), Rejection> {
        self.admit_bytes(
            Quota::PayloadBytes,
            self.account.recent_payload_bytes.get(),
            bytes,
        )
    }

    /// Admits a payload, and counts it until the next view of the cluster's usage arrives.
    pub fn charge_payload(&self, bytes: u64) -> Result<(), Rejection> {
        self.admit_payload(bytes)?;
        self.account
            .recent_payload_bytes
            .update(|recent| recent.saturating_add(bytes));
        Ok(())
    }

    /// Checks that the tenant is below [`Quota::TieredBytes`].
    pub fn admit_tiered(&self) -> Result<(), Rejection> {
        self.admit_bytes(Quota::TieredBytes, 0, 1)
    }

    fn admit_bytes(&self, quota: Quota, recent_bytes: u64, bytes: u64) -> Result<(), Rejection> {
        let view = self.quotas.view.borrow();
        let rejection = self.account.read(&self.quotas, |tenant| {
            view.admit_bytes(tenant, quota, recent_bytes, bytes).err()
        });
        rejection.map_or(Ok(()), |rejection| Err(self.count(rejection)))
    }

    async fn prepay(
        &self,
        rate: Rate,
        cost: impl Fn(RateLimit) -> u64,
        deadline: Monotonic,
    ) -> Result<(), Rejection> {
        let wait = Wait {
            deadline,
            ..self.wait.get()
        };
        let tokens = self.account.acquire(&self.quotas, rate, cost, wait).await?;
        let prepaid = &self.prepaid[rate as usize];
        prepaid.set(prepaid.get() + tokens);
        Ok(())
    }

    #[inline]
    fn spend(&self, rate: Rate, tokens: u64) {
        let prepaid = &self.prepaid[rate as usize];
        let covered = tokens.min(prepaid.get());
        prepaid.set(prepaid.get() - covered);
        self.account.spend(rate, tokens, covered);
    }
}

/// Refunds the unspent tokens of a request on drop.
pub struct Prepayment<'a>(&'a Meter, &'static [Rate]);

impl Drop for Prepayment<'_> {
    fn drop(&mut self) {
        let Self(meter, rates) = self;
        for &rate in *rates {
            let unspent = meter.prepaid[rate as usize].take();
            if unspent > 0 {
                meter.account.spend(rate, 0, unspent);
            }
        }
    }
}

/// Counts a request as in flight for its tenant until it is dropped.
pub struct RequestPermit(Rc<Account>);

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.0.finish_request();
    }
}

/// Counts a connection for its tenant until it is dropped.
pub struct ConnectionPermit {
    quotas: Rc<CoreQuotas>,
    account: Rc<Account>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let Self { quotas, account } = self;
        let open = account.connections.get() - 1;
        account.connections.set(open);
        if account.quota(quotas, Quota::Connections).is_some() {
            // If the queue is full, the next collection corrects the count.
            quotas.send(QuotaRequest::Connections(account.tenant, open, None));
        }
    }
}
