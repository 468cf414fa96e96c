//! Keeps the periodic reports of a core in proportion to its active replicas.
//!
//! Health, load, quotas and floors are reported several times a second. A replica without writes and heartbeats becomes *idle*:
//! its amounts join the totals of its tenant, and the reports no longer visit it.
//!
//! Invariants:
//! 1. Every open replica is either active or idle.
//! 2. Between steps, an idle replica is quiet and has the summary with which it became idle.
//! 3. The totals are the sums over the idle replicas.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use super::Replica;
use crate::context::Environment;
use crate::ids::PartitionId;
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::log::{LogFloor, LogPhase};
use crate::partition_map::PartitionMap;
use crate::quota::UsageTable;
use crate::tenant::Quota;

/// The quotas that a leader counts toward.
const QUOTAS: [Quota; 3] = [Quota::Partitions, Quota::StoredBytes, Quota::TieredBytes];

/// The use of each of [`QUOTAS`].
type Amounts = [u64; QUOTAS.len()];

/// What the reports contain about a replica.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// With the name of the tenant, whose id can change without an event of the replica.
    usage: Option<(String, Amounts)>,
    floor: Option<LogFloor>,
}

/// Which replicas of a core are active, and the totals of the others.
#[derive(Debug, Default)]
pub(super) struct Activity {
    active: BTreeSet<PartitionId>,
    totals: BTreeMap<String, Amounts>,
    /// The floors of the replicas that have become idle since the last report.
    unreported_floors: BTreeMap<PartitionId, LogFloor>,
}

impl Activity {
    pub fn active(&self) -> impl Iterator<Item = PartitionId> {
        self.active.iter().copied()
    }

    pub fn active_count(&self) -> usize {
        self.active.len()
    }

    pub fn on_opened(&mut self, id: PartitionId) {
        self.active.insert(id);
    }

    pub fn on_closed(&mut self, replica: &mut Replica) {
        self.activate(replica);
        self.active.remove(&replica.partition());
    }

    /// Establishes invariant 2 after a replica may have changed.
    #[inline]
    pub fn review(&mut self, replica: &mut Replica, env: &Environment) {
        if let Some(summary) = &replica.idle_summary
            && !(replica.is_quiet() && **summary == replica.summary(env))
        {
            self.activate(replica);
        }
    }

    fn activate(&mut self, replica: &mut Replica) {
        let Some(summary) = replica.idle_summary.take() else {
            return;
        };
        self.active.insert(replica.partition());
        self.unreported_floors.remove(&replica.partition());
        if let Some((tenant, amounts)) = summary.usage {
            let totals = self.totals.entry(tenant.clone()).or_default();
            for (total, amount) in totals.iter_mut().zip(amounts) {
                *total -= amount;
            }
            if *totals == Amounts::default() {
                self.totals.remove(&tenant);
            }
        }
    }

    /// Makes the quiet replicas idle, unless they are degraded.
    pub fn maintain(&mut self, replicas: &mut PartitionMap<Box<Replica>>, env: &Environment) {
        self.active.retain(|id| {
            let replica = replicas
                .get_mut(id)
                .expect("invariant 1: an active replica is not open");
            if !replica.is_quiet() || replica.degradation(env).is_some() {
                return true;
            }
            let summary = replica.summary(env);
            add(&mut self.totals, &summary);
            self.unreported_floors
                .extend(summary.floor.map(|floor| (*id, floor)));
            replica.idle_summary = Some(Box::new(summary));
            false
        });
    }

    /// Adds the amounts of all replicas to `table`.
    pub fn add_amounts(
        &self,
        replicas: &PartitionMap<Box<Replica>>,
        env: &Environment,
        table: &mut UsageTable,
    ) {
        let active = self.active().filter_map(|id| replicas[&id].usage(env));
        let idle = self
            .totals
            .iter()
            .map(|(tenant, amounts)| (tenant.as_str(), *amounts));
        for (tenant, amounts) in active.chain(idle) {
            let Some(tenant) = env.image.registry().tenant_named(tenant) else {
                continue;
            };
            for (quota, amount) in QUOTAS.into_iter().zip(amounts) {
                table.add_used(tenant.id, quota, amount);
            }
        }
    }

    /// The floors that may have changed since the last call.
    pub fn take_floors(
        &mut self,
        replicas: &PartitionMap<Box<Replica>>,
    ) -> impl Iterator<Item = (PartitionId, LogFloor)> {
        let idle = core::mem::take(&mut self.unreported_floors);
        let active = self
            .active()
            .filter_map(|id| Some((id, replicas[&id].store.floor()?)));
        active.chain(idle)
    }

    pub fn check_invariants(
        &self,
        replicas: &PartitionMap<Box<Replica>>,
        env: &Environment,
        checker: &mut Checker,
    ) {
        let mut totals = BTreeMap::new();
        let mut idle = 0;
        for (id, replica) in checker.walk(replicas.iter()) {
            invariant_eq!(1, self.active.contains(&id), replica.idle_summary.is_none());
            if let Some(summary) = &replica.idle_summary {
                invariant!(
                    2,
                    replica.is_quiet(),
                    "partition {id} is idle but not quiet"
                );
                invariant_eq!(2, &**summary, &replica.summary(env));
                add(&mut totals, summary);
                idle += 1;
            }
        }
        invariant_eq!(1, self.active.len() + idle, replicas.len());
        invariant_eq!(3, &self.totals, &totals);
    }
}

fn add(totals: &mut BTreeMap<String, Amounts>, summary: &Summary) {
    if let Some((tenant, amounts)) = &summary.usage
        && *amounts != Amounts::default()
    {
        for (total, amount) in totals
            .entry(tenant.clone())
            .or_default()
            .iter_mut()
            .zip(amounts)
        {
            *total += amount;
        }
    }
}

impl Replica {
    /// Whether only an event of this replica, or the end of the core's control lease, can degrade it. A link that falls silent
    /// ends its agreements after half a lease.
    fn is_quiet(&self) -> bool {
        self.write_load() == 0 && self.store.log.phase() == LogPhase::Ready && self.is_quiesced()
    }

    fn summary(&self, env: &Environment) -> Summary {
        Summary {
            usage: self
                .usage(env)
                .map(|(tenant, amounts)| (tenant.into(), amounts)),
            floor: self.store.floor(),
        }
    }

    /// The tenant of a leader, and its amounts.
    fn usage<'a>(&self, env: &'a Environment) -> Option<(&'a str, Amounts)> {
        self.check_leader().ok()?;
        let image = &env.image;
        let id = self.partition();
        let topic = image
            .topic(id.topic)
            .filter(|topic| !topic.is_cluster_wide())?;
        let tiered_bytes = image.remote_log(id).map_or(0, |remote| remote.bytes());
        Some((
            &topic.tenant,
            [
                u64::from(!topic.internal),
                self.log().retained_bytes(),
                tiered_bytes,
            ],
        ))
    }
}
