//! The quota state that the cores of one broker share. The support thread drives it.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::broker_bucket::{BrokerBucket, Demand};
use super::clients::{ClientBuckets, ClientKey};
use super::{DiskPressure, QuotaView, Rate, TokenGrant, TokenRequest, Usage, UsageTable};
use crate::encoding::bounded_map;
use crate::ids::{BrokerId, CoreIndex, TenantId};
use crate::invariants::CheckSchedule;
use crate::metadata::{Image, Topic};
use crate::tenant::Quota;
use crate::tenant::limits::TENANTS_MAX;
use crate::time::Monotonic;

/// A peer whose last report is this old is silent, in milliseconds.
const SILENCE_MS: u64 = 2_000;

/// The number of ticks over which rates are averaged for reporting.
const RATE_TICKS: usize = 4;

/// A tenant counts as over its quota for this long after it was throttled, in milliseconds.
const OVER_QUOTA_MS: u64 = 5_000;

/// The most CPU time that a tenant can owe, in milliseconds at its limit. Requests that are exempt from
/// throttling are still charged, so the debt could otherwise grow indefinitely.
const CPU_DEBT_MS_MAX: u64 = 10_000;

/// Maximum entries in each table of a report. It allows for quotas that newer builds add.
const ENTRIES_MAX: usize = 32 * TENANTS_MAX;

/// The state that a broker reports to its peers. Quotas are numbers, so that unknown ones are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct QuotaReport {
    #[cbor(n(0), decode_with = "bounded_map::<ENTRIES_MAX, _, _, _>")]
    usage: BTreeMap<(TenantId, u8), Usage>,
    #[cbor(n(1), decode_with = "bounded_map::<ENTRIES_MAX, _, _, _>")]
    demand: BTreeMap<(TenantId, u8), Demand>,
    #[n(2)]
    disk_pressure: DiskPressure,
    #[cbor(
        n(3),
        skip_if = "BTreeMap::is_empty",
        decode_with = "bounded_map::<TENANTS_MAX, _, _, _>"
    )]
    drive_pressure: BTreeMap<TenantId, DiskPressure>,
}

/// The last report of each other broker, and its arrival time.
#[derive(Debug, Default)]
struct Peers(BTreeMap<BrokerId, Option<(QuotaReport, Monotonic)>>);

impl Peers {
    /// The demand of every peer, or `None` if one is silent.
    fn demand(&self, tenant: TenantId, rate: Rate, now: Monotonic) -> Option<Vec<Demand>> {
        let key = (tenant, rate.quota() as u8);
        let demands = self.0.values().map(|peer| {
            let (report, received) = peer.as_ref()?;
            let demand = report.demand.get(&key).copied().unwrap_or_default();
            (now.ms_since(*received) < SILENCE_MS).then_some(demand)
        });
        demands.collect()
    }

    fn reports(&self) -> impl Iterator<Item = &QuotaReport> {
        self.0.values().flatten().map(|(report, _)| report)
    }
}

fn raise(
    pressures: &mut BTreeMap<TenantId, DiskPressure>,
    tenant: TenantId,
    pressure: DiskPressure,
) {
    if pressure > pressures.get(&tenant).copied().unwrap_or_default() {
        pressures.insert(tenant, pressure);
    }
}

/// Distributes tokens to the cores of a broker and adds up the usage of the cluster.
#[derive(Debug)]
pub struct BrokerQuotas {
    buckets: BTreeMap<(TenantId, Rate), BrokerBucket>,
    clients: ClientBuckets,
    peers: Peers,
    /// The amounts in use on each core.
    cores: Vec<UsageTable>,
    /// The tokens charged since the last tick.
    charged: UsageTable,
    /// The start of each recent interval between ticks, and the tokens charged in it.
    history: VecDeque<(Monotonic, UsageTable)>,
    totals: UsageTable,
    /// The usage on this broker at the last tick.
    usage: UsageTable,
    /// The stored bytes in the last view, for tenants that have a limit.
    stored: BTreeMap<TenantId, u64>,
    disk_pressure: DiskPressure,
    /// The highest pressure on the drives that have leaders of each tenant.
    drive_pressure: BTreeMap<TenantId, DiskPressure>,
    ticked: Monotonic,
    checks: CheckSchedule,
}

impl BrokerQuotas {
    /// The state of a broker with `cores` cores and no peers.
    pub fn new(cores: usize, now: Monotonic) -> Self {
        Self {
            buckets: BTreeMap::new(),
            clients: ClientBuckets::default(),
            peers: Peers::default(),
            cores: vec![UsageTable::default(); cores],
            charged: UsageTable::default(),
            history: VecDeque::new(),
            totals: UsageTable::default(),
            usage: UsageTable::default(),
            stored: BTreeMap::new(),
            disk_pressure: DiskPressure::None,
            drive_pressure: BTreeMap::new(),
            ticked: now,
            checks: CheckSchedule::default(),
        }
    }

    /// Sets the other brokers that are not fenced. The shares of all others are reclaimed.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = BrokerId>) {
        let with_report = |id| (id, self.peers.0.remove(&id).flatten());
        self.peers = Peers(peers.into_iter().map(with_report).collect());
    }

    /// Sets the pressure on this broker's disk.
    pub fn set_disk_pressure(&mut self, pressure: DiskPressure) {
        self.disk_pressure = pressure;
    }

    /// Sets the pressure of single drives on their tenants. Each tenant gets its highest entry.
    pub fn set_drive_pressure(
        &mut self,
        entries: impl IntoIterator<Item = (TenantId, DiskPressure)>,
    ) {
        self.drive_pressure.clear();
        for (tenant, pressure) in entries {
            raise(&mut self.drive_pressure, tenant, pressure);
        }
    }

    /// Serves a core's request for tokens.
    pub fn grant(
        &mut self,
        core: CoreIndex,
        (tenant, rate): (TenantId, Rate),
        request: TokenRequest,
        now: Monotonic,
    ) -> TokenGrant {
        let create = || BrokerBucket::new(request.limit, self.peers.0.len() + 1, now);
        let bucket = self.buckets.entry((tenant, rate)).or_insert_with(create);
        if let Some(mut peers) = self.peers.demand(tenant, rate, now) {
            bucket.rebalance(&mut peers, now);
        }
        let grant = bucket.grant(core, self.cores.len(), request, now);
        self.checks = self
            .checks
            .after_step(|checker| bucket.check_invariants(checker));
        grant
    }

    /// Serves a core's request for the tokens of a client id.
    pub fn grant_to_client(
        &mut self,
        core: CoreIndex,
        key: (TenantId, ClientKey, Rate),
        request: TokenRequest,
        now: Monotonic,
    ) -> TokenGrant {
        self.clients
            .grant(core, self.cores.len(), key, request, now)
    }

    /// Records a tenant's `open` connections on a core, and returns their number in the cluster.
    pub fn count_connections(&mut self, core: CoreIndex, tenant: TenantId, open: u64) -> u64 {
        let quota = Quota::Connections;
        let amounts = &mut self.cores[usize::from(core.get())];
        amounts.0.entry((tenant, quota)).or_default().used = open;
        let local = self.cores.iter().map(|amounts| amounts.get(tenant, quota));
        let reports = self.peers.reports();
        let remote = reports.filter_map(|report| report.usage.get(&(tenant, quota as u8)).copied());
        let all = local.chain(remote);
        all.fold(0, |sum, usage| usage.used.saturating_add(sum))
    }

    /// Records a core's current amounts, and its tokens and counters since its previous report.
    pub fn on_core_usage(&mut self, core: CoreIndex, report: &UsageTable) {
        let mut amounts = UsageTable::default();
        for (tenant, quota, mut usage) in report.iter() {
            match Rate::of(quota) {
                Some(_) => self.charged.add_used(tenant, quota, usage.used),
                None => amounts.add_used(tenant, quota, core::mem::take(&mut usage.used)),
            }
            self.totals.add(tenant, quota, usage);
        }
        self.cores[usize::from(core.get())] = amounts;
    }

    /// The amounts that a core has reported.
    pub fn core_amounts(&self, core: CoreIndex) -> &UsageTable {
        &self.cores[usize::from(core.get())]
    }

    /// Records a peer's report.
    pub fn on_report(&mut self, from: BrokerId, report: QuotaReport, now: Monotonic) {
        if let Some(peer) = self.peers.0.get_mut(&from) {
            *peer = Some((report, now));
        }
    }

    /// The report for a peer.
    pub fn report(&self, now: Monotonic) -> QuotaReport {
        let usage = self.usage.iter();
        let demand = self
            .buckets
            .iter()
            .map(|((tenant, rate), bucket)| ((*tenant, rate.quota() as u8), bucket.demand(now)));
        QuotaReport {
            usage: usage
                .map(|(id, quota, usage)| ((id, quota as u8), usage))
                .collect(),
            demand: demand.collect(),
            disk_pressure: self.disk_pressure,
            drive_pressure: self.drive_pressure.clone(),
        }
    }

    /// Updates the shares and the usage. Called twice a second, after the cores have reported.
    pub fn tick(&mut self, now: Monotonic) {
        let previous = core::mem::replace(&mut self.ticked, now);
        let elapsed_s = now.ms_since(previous).max(1) as f64 / 1e3;
        self.buckets.retain(|&(tenant, rate), bucket| {
            let peers = self.peers.demand(tenant, rate, now);
            bucket.tick(peers.as_deref().unwrap_or_default(), elapsed_s, now);
            if let Some(mut peers) = peers {
                bucket.rebalance(&mut peers, now);
            }
            if rate == Rate::Cpu {
                bucket.limit_debt(CPU_DEBT_MS_MAX);
            }
            self.checks = self
                .checks
                .after_step(|checker| bucket.check_invariants(checker));
            !bucket.is_idle(now)
        });
        self.clients.tick(elapsed_s, now);
        self.history.truncate(RATE_TICKS - 1);
        let charged = core::mem::take(&mut self.charged);
        self.history.push_front((previous, charged));
        self.usage = self.measure_usage(now);
    }

    fn measure_usage(&self, now: Monotonic) -> UsageTable {
        let start = self.history.back().map_or(now, |(start, _)| *start);
        let mut table = UsageTable::default();
        for (tenant, quota, total) in self.totals.iter() {
            let used = Rate::of(quota).map_or(0, |rate| {
                let intervals = self.history.iter();
                let tokens: u64 = intervals
                    .map(|interval| interval.1.get(tenant, quota).used)
                    .sum();
                let divisor = now.ms_since(start).max(1) * rate.tokens_per_unit();
                (tokens * 1_000 + divisor / 2) / divisor
            });
            table.add(tenant, quota, Usage { used, ..total });
        }
        for (tenant, quota, usage) in self.cores.iter().flat_map(UsageTable::iter) {
            table.add(tenant, quota, usage);
        }
        table
    }

    /// Returns the view for the cores, and drops the state of tenants and limits that `image` lacks.
    pub fn view(&mut self, image: &Image, now: Monotonic) -> QuotaView {
        let tenant = |id: &TenantId| image.registry().tenant(*id);
        self.totals.0.retain(|(id, _), _| tenant(id).is_some());
        self.buckets.retain(|(id, rate), _| {
            tenant(id).is_some_and(|tenant| tenant.quotas.contains_key(&rate.quota()))
        });
        let throttled = self.buckets.iter().filter(|((_, rate), bucket)| {
            matches!(rate, Rate::IngressBytes | Rate::IngressMessages)
                && bucket.was_backlogged_within(OVER_QUOTA_MS, now)
        });
        let mut view = QuotaView {
            cluster: self.usage.clone(),
            broker: self.usage.clone(),
            totals: self.totals.clone(),
            disk_pressure: self.disk_pressure,
            tenant_pressure: self.drive_pressure.clone(),
            throttled: throttled.map(|((id, _), _)| *id).collect(),
        };
        for report in self.peers.reports() {
            for (&(id, code), usage) in &report.usage {
                let Some(quota) = Quota::ALL.into_iter().find(|quota| *quota as u8 == code) else {
                    continue;
                };
                view.cluster.add(id, quota, *usage);
                if quota == Quota::StoredBytes {
                    raise(&mut view.tenant_pressure, id, report.disk_pressure);
                }
            }
            for (id, pressure) in &report.drive_pressure {
                raise(&mut view.tenant_pressure, *id, *pressure);
            }
        }
        self.discount_leader_changes(image, &mut view.cluster);
        // The metadata has the exact size, whereas two leaders may report the same partition.
        for tenant in image
            .registry()
            .tenants()
            .filter(|tenant| tenant.quotas.contains_key(&Quota::TieredBytes))
        {
            let partitions = image.topics_of(&tenant.name).flat_map(Topic::iter);
            let bytes = partitions
                .filter_map(|(_, partition)| partition.remote.as_ref())
                .map(|remote| remote.bytes())
                .sum();
            view.cluster
                .0
                .entry((tenant.id, Quota::TieredBytes))
                .or_default()
                .used = bytes;
        }
        view
    }

    /// After a leader change, the reports of the old and the new leader may both include a partition.
    /// Stored bytes then grow only by the ingress of one tick, because publishes would be rejected below
    /// the quota. They must still grow, because a tenant can cause the same mismatch by deleting topics.
    fn discount_leader_changes(&mut self, image: &Image, cluster: &mut UsageTable) {
        let previous = core::mem::take(&mut self.stored);
        for (id, quota, usage) in cluster.iter() {
            if quota == Quota::StoredBytes
                && let Some(tenant) = image.registry().tenant(id)
                && tenant.quotas.contains_key(&quota)
            {
                let reported = cluster.get(id, Quota::Partitions).used;
                let has_duplicates = reported > image.tenant_partition_count(&tenant.name);

                let growth = cluster.get(id, Quota::IngressBytesPerS).used / 2;
                let stored = match previous.get(&id) {
                    Some(ceiling) if has_duplicates => {
                        usage.used.min(ceiling.saturating_add(growth))
                    }
                    _ => usage.used,
                };
                self.stored.insert(id, stored);
            }
        }
        for (id, stored) in &self.stored {
            cluster.0.entry((*id, Quota::StoredBytes)).or_default().used = *stored;
        }
    }
}
