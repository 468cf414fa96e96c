//! Places the partitions of one request: a new topic, more partitions, or the retry logs of a subscription.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::affinity::Affinity;
use super::leaders::Turn;
use super::occupancy::{Occupancy, ReplicaCounts, Scope};
use crate::disk::DiskLevel;
use crate::ids::{BrokerId, CoreIndex, LogId, RandomId};
use crate::metadata::record::{PartitionAssignment, ReplicaAssignment};
use crate::metadata::{Partition, commit_quorum};
use crate::rejection::{DetailedRejection, Rejection};

/// The placement of one request. The caller checks the limits and the disk space at the end.
#[derive(Debug)]
pub struct NewPartitions<'a> {
    occupancy: Occupancy<'a>,
    affinity: Affinity<'a>,
    /// The replicas of this request.
    replicas: BTreeMap<BrokerId, ReplicaCounts>,
    /// The leaders among them.
    leaders: BTreeMap<BrokerId, ReplicaCounts>,
}

impl<'a> NewPartitions<'a> {
    pub fn new(
        mut occupancy: Occupancy<'a>,
        tenant: &'a str,
        leader_zone: Option<&'a str>,
    ) -> Self {
        occupancy.count_tenant(tenant);
        Self {
            affinity: Affinity::new(occupancy.image, tenant, leader_zone),
            occupancy,
            replicas: BTreeMap::new(),
            leaders: BTreeMap::new(),
        }
    }

    /// Chooses the brokers of a partition, the leader first. There are fewer if the cluster has too few.
    pub fn choose_brokers(&mut self, replication_factor: usize) -> Vec<BrokerId> {
        let mut brokers = Vec::new();
        while brokers.len() < replication_factor
            && let Some(next) =
                self.occupancy
                    .choose_broker_beside(self.affinity, &brokers, |_, _| true)
        {
            brokers.push(next);
        }
        brokers.sort_by_cached_key(|&broker| {
            let mut cost = self.occupancy.leader_cost(self.affinity, broker);
            cost.turn = self.turn(broker);
            // Unlike in an election, a candidate may be down or short of space.
            let host = &self.occupancy.hosts[&broker];
            (!host.is_up, host.disk_level(), cost)
        });
        brokers
    }

    fn turn(&mut self, broker: BrokerId) -> Turn {
        let tenant = self.affinity.tenant;
        let mut turn = Turn::default();
        if let Some(leaders) = self.leaders.get(&broker)
            && let Some(core) = self.occupancy.emptiest_core(tenant, broker)
        {
            turn.of_request = leaders.total;
            turn.on_core = leaders.on_core(core);
        }
        if self.occupancy.count_tenant(tenant) {
            turn.of_tenant = self.occupancy.leaders(Scope::Tenant(tenant), broker);
        }
        turn
    }

    /// Places a partition on these brokers, led by the first.
    pub fn place(
        &mut self,
        brokers: &[BrokerId],
        random_id: RandomId<'_>,
    ) -> Result<PartitionAssignment, DetailedRejection> {
        let Some((&leader, followers)) = brokers.split_first() else {
            return Err(invalid("a partition requires at least one replica".into()));
        };
        let tenant = self.affinity.tenant;
        let idlest = self.occupancy.idlest_core(brokers, &self.replicas);
        let first = self.assign(leader, idlest, random_id)?;
        let mut replicas = Vec::with_capacity(brokers.len());
        replicas.push(first);
        for &broker in followers {
            let like_leader = || {
                self.occupancy
                    .core_like(tenant, broker, leader, first.core, 0)
            };
            let core = idlest.or_else(like_leader);
            replicas.push(self.assign(broker, core, random_id)?);
        }
        self.leaders
            .entry(leader)
            .or_default()
            .add(Some(first.core));
        self.occupancy.add_leader(tenant, leader);
        Ok(PartitionAssignment { leader, replicas })
    }

    /// Places a retry log on the brokers of `source`, or on others of their zones if they are short of disk space.
    /// Without colocation, it gets the next leader and the next core.
    pub fn place_retry_log(
        &mut self,
        source: &Partition,
        random_id: RandomId<'_>,
    ) -> Result<PartitionAssignment, DetailedRejection> {
        let image = self.occupancy.image;
        // While the source's replicas change, a zone may have two of them.
        let mut brokers = source.target_brokers();
        brokers.extend(source.replicas.iter().map(|replica| replica.broker));
        image.retain_distinct(source, &mut brokers, |broker| *broker);
        brokers.truncate(source.replication_factor().max(1));
        for index in 0..brokers.len() {
            if !self.has_disk_space(brokers[index])
                && let Some(substitute) = self.substitute(brokers[index], &brokers)
            {
                brokers[index] = substitute;
            }
        }
        let shift = u16::from(!self.occupancy.colocates_retry_logs);
        let mut replicas = Vec::new();
        for &broker in &brokers {
            let cores = image
                .broker(broker)
                .map_or(1, |broker| broker.cores().max(1));
            let core = source
                .replica_on(broker)
                .map(|replica| CoreIndex((replica.core.0 + shift) % cores));
            replicas.push(self.assign(broker, core, random_id)?);
        }
        let position = brokers
            .iter()
            .position(|broker| *broker == source.leader)
            .unwrap_or(0);
        let mut leaders = brokers.iter().cycle().skip(position + usize::from(shift));
        let leader = (leaders.clone().take(brokers.len()))
            .find(|broker| self.has_disk_space(**broker))
            .or(leaders.next());
        Ok(PartitionAssignment {
            leader: leader.copied().unwrap_or(source.leader),
            replicas,
        })
    }

    /// A broker with disk space that can take the place of `short` among the `brokers`, and is no worse in other respects.
    fn substitute(&mut self, short: BrokerId, brokers: &[BrokerId]) -> Option<BrokerId> {
        let affinity = self.affinity;
        self.occupancy
            .choose_broker_beside(affinity, brokers, |occupancy, broker| {
                let host = &occupancy.hosts[&broker];
                occupancy.image.zone_of(broker) == occupancy.image.zone_of(short)
                    && affinity.fit(broker) <= affinity.fit(short)
                    && host.disk_level() == DiskLevel::Normal
                    && !host.is_avoided()
                    && !occupancy.is_full(host)
            })
    }

    /// Places a replica on `core`, or else on the emptiest core.
    fn assign(
        &mut self,
        broker: BrokerId,
        core: Option<CoreIndex>,
        random_id: RandomId<'_>,
    ) -> Result<ReplicaAssignment, DetailedRejection> {
        let tenant = self.affinity.tenant;
        let Some(host) = self.occupancy.hosts.get(&broker) else {
            return Err(invalid(format!("broker {broker} is unknown")));
        };
        let core = core.or_else(|| self.occupancy.emptiest_core(tenant, broker));
        let Some(core) = core.filter(|core| core.0 < host.info.cores()) else {
            return Err(invalid(format!("broker {broker} has no such core")));
        };
        self.occupancy.add_replica(tenant, broker, Some(core));
        self.replicas.entry(broker).or_default().add(Some(core));
        Ok(ReplicaAssignment {
            broker,
            log_id: LogId(random_id()),
            core,
        })
    }

    fn has_disk_space(&self, broker: BrokerId) -> bool {
        let host = self.occupancy.hosts.get(&broker);
        host.is_some_and(|host| host.disk_level() == DiskLevel::Normal)
    }

    /// Checks that a commit quorum of each partition that has been `placed` has disk space. A minority without it is no worse
    /// than one that is down.
    pub fn check_disk_space(
        &self,
        placed: &[PartitionAssignment],
    ) -> Result<(), DetailedRejection> {
        for PartitionAssignment { replicas, .. } in placed {
            let brokers = replicas.iter().map(|replica| replica.broker);
            let short = BTreeSet::from_iter(
                brokers
                    .filter(|id| !self.has_disk_space(*id))
                    .map(BrokerId::get),
            );
            if replicas.len() - short.len() < commit_quorum(replicas.len()) {
                let short = Vec::from_iter(short);
                let detail = format!(
                    "cannot create topics or partitions while disk space is low on brokers {short:?}; \
                     free space, delete topics or lower their retention"
                );
                return Err(DetailedRejection::new(Rejection::PolicyViolation, detail));
            }
        }
        Ok(())
    }

    /// Checks the brokers of the partitions that have been `placed`, each of which will get a retry log for each of the
    /// `subscriptions`. The limit per core applies only to replicated partitions.
    pub fn check_limits(
        &self,
        placed: &[PartitionAssignment],
        subscriptions: u32,
    ) -> Result<(), DetailedRejection> {
        for partition in placed {
            for replica in &partition.replicas {
                self.check_limit(replica.broker, partition.replicas.len() > 1, subscriptions)?;
            }
        }
        Ok(())
    }

    fn check_limit(
        &self,
        broker: BrokerId,
        is_replicated: bool,
        subscriptions: u32,
    ) -> Result<(), DetailedRejection> {
        let host = &self.occupancy.hosts[&broker];
        let retry_logs = self.replicas[&broker].total.saturating_mul(subscriptions);
        let replicas = host.replicas.total.saturating_add(retry_logs);
        let limit = self
            .occupancy
            .limits
            .lowest(host.info.cores(), is_replicated);
        if replicas <= limit.replicas() {
            return Ok(());
        }
        let remedy = limit.remedy();
        let current = host.info.replica_count();
        let detail = format!(
            "broker {broker} would hold {replicas} replicas, but its limit is {limit}; it has {current}, and each \
             subscription adds one per partition; use fewer partitions, delete topics or groups, or {remedy}"
        );
        Err(DetailedRejection::new(
            Rejection::MetadataLimitReached,
            detail,
        ))
    }
}

fn invalid(detail: String) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidReplicaAssignment, detail)
}
