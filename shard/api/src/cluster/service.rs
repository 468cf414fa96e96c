//! Cluster status and administration.

mod config;
pub mod drives;
pub mod performance;

use std::time::Duration;

use corelog_control::QuorumDescription;
use corelog_engine::catalog::Catalog;
use corelog_engine::controller::{AdminCommand, RebalancePlan, RebalanceProgress};
use corelog_engine::failover::WINDOW_MS;
use corelog_engine::ids::{BrokerId, CoreIndex, LeaderEpoch, PartitionId};
use corelog_engine::metadata::Image;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::Action;
use corelog_engine::time::Monotonic;
use corelog_runtime::channel::{Reply, reply};
use corelog_runtime::{sleep, timeout};

use crate::counters::Counter;
use crate::mesh::{CoreReport, ToCore, ToSupport};
use crate::service::Service;
use crate::service::routing::{RETRY_TIMEOUT_MS, fan_out};

/// Maximum in-flight admin commands per operation.
const IN_FLIGHT_COMMANDS_MAX: usize = 64;

/// How often a request that waits for a failover checks the metadata image.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A core that does not report its status within this time counts as not ready.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The status and the administration of the cluster.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    service: &'a Service,
}

impl Service {
    /// The status and the administration of the cluster.
    pub fn cluster(&self) -> Cluster<'_> {
        Cluster { service: self }
    }
}

/// The leader epochs of some partitions, from before batches were sent to them.
pub struct LeaderWatch<'a> {
    cluster: Cluster<'a>,
    epochs: Vec<Option<(PartitionId, LeaderEpoch)>>,
    deadline: Monotonic,
}

impl LeaderWatch<'_> {
    /// Whether an election has started for the partition at `index`.
    pub fn is_outdated(&self, index: usize) -> bool {
        let Some(&Some((id, epoch))) = self.epochs.get(index) else {
            return false;
        };
        let shard = &self.cluster.service.shard;
        shard.image(|image| Some(image.partition(id)?.leader_epoch)) > Some(epoch)
    }

    /// Whether the partition at `index` gets a new leader from an election that starts within the failover window.
    pub async fn has_changed(&self, index: usize) -> bool {
        let Some(&Some((id, epoch))) = self.epochs.get(index) else {
            return false;
        };
        let cluster = self.cluster;
        cluster.wait_for_successor(id, epoch, self.deadline).await;
        let deadline = self.deadline.plus_ms(RETRY_TIMEOUT_MS);
        self.is_outdated(index) && cluster.wait_for_successor(id, epoch, deadline).await
    }
}

impl<'a> Cluster<'a> {
    /// Waits for the current elections of the partitions, and starts to watch for later ones.
    pub async fn watch_leaders(self, ids: impl Iterator<Item = PartitionId>) -> LeaderWatch<'a> {
        let shard = &self.service.shard;
        let ids = if self.service.is_standalone() {
            Vec::new()
        } else {
            Vec::from_iter(ids)
        };
        if let Some(deadline) = self.failover_deadline() {
            self.wait_for_failover(ids.clone(), deadline).await;
        }
        let epoch = |id| shard.image(|image| Some((id, image.partition(id)?.leader_epoch)));
        LeaderWatch {
            cluster: self,
            epochs: ids.into_iter().map(epoch).collect(),
            deadline: shard.now().monotonic.plus_ms(WINDOW_MS),
        }
    }
}

impl Cluster<'_> {
    /// Reads the metadata of all tenants, which only operators and monitors may do.
    pub fn describe<T>(self, read: impl FnOnce(&Image) -> T) -> Result<T, Rejection> {
        self.service.authorize(Action::DescribeCluster)?;
        Ok(self.service.shard.image(read))
    }

    /// Reads the metadata to prepare the commands for [`Self::run_command`].
    pub fn plan_commands<T>(
        self,
        plan: impl FnOnce(Catalog<'_>, &Image) -> T,
    ) -> Result<T, Rejection> {
        self.service.catalog_for(Action::AlterCluster, |catalog| {
            self.service.shard.image(|image| plan(catalog, image))
        })
    }

    /// The replication progress of the metadata log. Times out if no controller has a quorum.
    pub async fn describe_quorum(self) -> Result<QuorumDescription, DetailedRejection> {
        self.service.authorize(Action::DescribeCluster)?;
        self.service
            .shard
            .call_support(ToSupport::DescribeQuorum)
            .await
    }

    /// The progress of the rebalance, according to the controller.
    pub async fn describe_rebalance(self) -> Result<RebalanceProgress, DetailedRejection> {
        self.query_rebalancer(ToSupport::DescribeRebalance).await
    }

    /// What a rebalance would do.
    pub async fn plan_rebalance(self) -> Result<RebalancePlan, DetailedRejection> {
        self.query_rebalancer(ToSupport::PlanRebalance).await
    }

    async fn query_rebalancer<T: Default>(
        self,
        message: fn(Reply<Result<T, DetailedRejection>>) -> ToSupport,
    ) -> Result<T, DetailedRejection> {
        self.service.authorize(Action::DescribeCluster)?;
        if self.service.is_standalone() {
            return Ok(T::default());
        }
        self.service.shard.call_support(message).await
    }

    /// Collects the status of every core that responds within [`REPORT_TIMEOUT`].
    /// Readiness probes are not authenticated, so this needs no permission. Callers must not expose a
    /// partition without looking it up in the catalog.
    pub async fn core_reports(self) -> Vec<(CoreIndex, CoreReport)> {
        let shard = &self.service.shard;
        let mut pending = Vec::new();
        for (index, inbox) in (0_u16..).zip(shard.core_senders()) {
            let (sender, receiver) = reply();
            if index != shard.core().get() && inbox.try_send(ToCore::Report(sender)).is_ok() {
                pending.push((CoreIndex(index), receiver));
            }
        }
        let mut reports = vec![(shard.core(), shard.report())];
        let receive_all = async {
            for (index, receiver) in pending {
                if let Ok(report) = receiver.await {
                    reports.push((index, report));
                }
            }
        };
        // On timeout, return the reports received so far.
        let _ = timeout(REPORT_TIMEOUT, receive_all).await;
        reports.sort_by_key(|(index, _)| *index);
        reports
    }

    /// Sends a command to the controller. Completes once the change is committed to the metadata.
    pub fn run_command(
        self,
        command: AdminCommand,
    ) -> impl Future<Output = Result<(), DetailedRejection>> {
        let is_rebalance = matches!(
            command,
            AdminCommand::Rebalance | AdminCommand::CancelRebalance | AdminCommand::Unpin(_)
        );
        let started = self.service.authorize(Action::AlterCluster).map(|()| {
            let (operation, resource) = self.describe_command(&command);
            let message = |reply| ToSupport::AdminCommand(command, reply);
            let sent =
                (!self.service.is_standalone()).then(|| self.service.shard.call_support(message));
            (self.service.begin_audit(operation, resource), sent)
        });
        async move {
            let (entry, sent) = started?;
            let result = match sent {
                Some(sent) => sent.await,
                // One broker is always even, and has no pins.
                None if is_rebalance => Ok(()),
                None => Err(DetailedRejection::new(
                    Rejection::InvalidRequest,
                    "cluster changes are not supported on a standalone broker",
                )),
            };
            entry.finish(result.as_ref().err().map(|error| error.rejection));
            result
        }
    }

    /// The operation and the resource of a command, for the audit log.
    fn describe_command(self, command: &AdminCommand) -> (&'static str, String) {
        let name = |id: &PartitionId| {
            format!(
                "partition {}-{}",
                self.service.audit_name(id.topic),
                id.partition
            )
        };
        let ids = |brokers: &[BrokerId]| Vec::from_iter(brokers.iter().map(|id| id.get()));
        match command {
            AdminCommand::MoveLeader { partition, to } => {
                ("move_leader", format!("{} to broker {to}", name(partition)))
            }
            AdminCommand::MoveReplica {
                partition,
                from,
                to,
            } => (
                "move_replica",
                format!("{} from broker {from} to {to}", name(partition)),
            ),
            AdminCommand::AddReplica { partition, to } => {
                ("add_replica", format!("{} on broker {to}", name(partition)))
            }
            AdminCommand::Reassign {
                partition,
                replicas,
                lowers_durability,
            } => {
                let mut resource = format!("{} to brokers {:?}", name(partition), ids(replicas));
                if *lowers_durability {
                    resource += ", corelog.durability=one-disk";
                }
                ("reassign", resource)
            }
            AdminCommand::Unpin(partition) => ("unpin", name(partition)),
            AdminCommand::CancelMoves { partition } => ("cancel_moves", name(partition)),
            AdminCommand::Cordon { broker, cordoned } => (
                if *cordoned { "cordon" } else { "cancel_cordon" },
                format!("broker {broker}"),
            ),
            AdminCommand::Drain { broker, drained } => (
                if *drained { "drain" } else { "cancel_drain" },
                format!("broker {broker}"),
            ),
            AdminCommand::SetPool { broker, pool } => (
                "set_pool",
                format!(
                    "broker {broker} to pool {}",
                    pool.as_deref().unwrap_or("(none)")
                ),
            ),
            AdminCommand::Rebalance => ("rebalance", String::from("cluster")),
            AdminCommand::CancelRebalance => ("cancel_rebalance", String::from("cluster")),
            AdminCommand::RaiseReplication { topic, factor } => (
                "raise_replication",
                format!(
                    "topic {} to {factor} replicas",
                    self.service.audit_name(*topic)
                ),
            ),
            AdminCommand::Decommission(broker) => ("decommission", format!("broker {broker}")),
            AdminCommand::CancelDecommission(broker) => {
                ("cancel_decommission", format!("broker {broker}"))
            }
            AdminCommand::UnsafeRecover {
                partition,
                survivors,
                accept_loss_from,
            } => (
                "unsafe_recover",
                format!(
                    "{} from brokers {:?}, accepting loss from offset {accept_loss_from}",
                    name(partition),
                    ids(survivors)
                ),
            ),
        }
    }

    /// Runs commands concurrently and returns their results in order. An item that is already an error
    /// keeps its position, and `to_error` converts the other errors to its type.
    pub async fn run_commands<E>(
        self,
        commands: Vec<Result<AdminCommand, E>>,
        to_error: fn(DetailedRejection) -> E,
    ) -> Vec<Result<(), E>> {
        fan_out(IN_FLIGHT_COMMANDS_MAX, commands, |command| {
            let sent = command.map(|command| self.run_command(command));
            async move { sent?.await.map_err(to_error) }
        })
        .await
    }

    /// The end of the current failover window, if a broker has just disconnected or an election has started
    /// ([`corelog_engine::failover`]).
    pub fn failover_deadline(self) -> Option<Monotonic> {
        let now = self.service.shard.now().monotonic;
        self.service.shard.failovers.borrow().deadline(now)
    }

    /// Waits until a leader of an epoch after `epoch` serves the partition. Returns `false` if none does by `deadline`.
    async fn wait_for_successor(
        self,
        id: PartitionId,
        epoch: LeaderEpoch,
        deadline: Monotonic,
    ) -> bool {
        let shard = &self.service.shard;
        let established = || shard.image(|image| Some(image.partition(id)?.established_epoch));
        while established().is_some_and(|established| established <= epoch)
            && shard.now().monotonic < deadline
            && !shard.is_stopping()
        {
            sleep(FAILOVER_POLL_INTERVAL).await;
        }
        established() > Some(epoch)
    }

    /// After the local replica has rejected a request, waits for the end of a handover or an election, if there is one.
    pub async fn wait_for_leader_change(self, id: PartitionId, deadline: Monotonic) {
        let shard = &self.service.shard;
        shard.last_needed_at.set(shard.now().monotonic);
        let local_leader = shard.image(|image| {
            let partition = image.partition(id)?;
            let leader = image.active_leader(partition)?;
            let inbox = shard.core_senders().get(usize::from(leader.core.get()))?;
            (leader.broker == shard.settings().broker).then_some((inbox, partition.leader_epoch))
        });
        // Until its election starts, a handover is known only to the leader's core.
        if let Some((inbox, epoch)) = local_leader {
            let (sender, receiver) = reply();
            let remaining = Duration::from_millis(deadline.ms_since(shard.now().monotonic));
            if !remaining.is_zero()
                && inbox
                    .try_send(ToCore::IsHandingOver(id, epoch, sender))
                    .is_ok()
                && matches!(timeout(remaining, receiver).await, Some(Ok(true)))
            {
                shard.counters.increment(Counter::FailoverWait);
                self.wait_for_successor(id, epoch, deadline).await;
            }
        }
        self.wait_for_failover(vec![id], deadline).await;
    }

    /// Waits until none of the partitions is failing over, or until `deadline`.
    pub async fn wait_for_failover(self, mut partitions: Vec<PartitionId>, deadline: Monotonic) {
        let shard = &self.service.shard;
        let is_pending = |id: &PartitionId| {
            let now = shard.now().monotonic;
            now < deadline
                && shard.image(|image| shard.failovers.borrow().is_pending(image, *id, now))
        };
        partitions.retain(is_pending);
        if !partitions.is_empty() {
            shard.counters.increment(Counter::FailoverWait);
        }
        for id in &partitions {
            while is_pending(id) && !shard.is_stopping() {
                sleep(FAILOVER_POLL_INTERVAL).await;
            }
        }
    }
}
