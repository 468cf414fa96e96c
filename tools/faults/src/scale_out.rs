//! The row that grows the cluster from three brokers to six, and shrinks it again.

use std::time::{Duration, Instant};

use corelog_client::api::cluster::{BrokerState, ClusterChange};
use corelog_client::api::operations;
use corelog_client::api::rebalance::RebalanceState;
use corelog_tools::Error;

use super::api::{wait_for, wait_within};
use super::round::Round;

const MOVE_TIMEOUT: Duration = Duration::from_secs(240);

impl Round<'_> {
    pub async fn scale_out(&self) -> Result<String, Error> {
        let added = self.cluster.add_brokers()?;
        let filled = self.fill(&added).await;
        // The next row needs three brokers, even if this one has failed.
        let removed = self.decommission(&added).await;
        let evidence = filled?;
        removed?;
        Ok(format!(
            "{evidence}, and their decommission moved them back"
        ))
    }

    async fn fill(&self, added: &[u32]) -> Result<String, Error> {
        let operator = self.cluster.operator(self.observer);
        wait_for("the new brokers to join", async || {
            let plan = operator.send(&operations::plan_rebalance()).await.content;
            Ok(plan.filter(|plan| plan.brokers.len() == 2 * added.len()))
        })
        .await?;
        let started_at = Instant::now();
        operator
            .call(&operations::change_cluster(&ClusterChange::Rebalance {}))
            .await?;
        wait_within(MOVE_TIMEOUT, "the rebalance to end", async || {
            let progress = operator
                .send(&operations::describe_rebalance())
                .await
                .content;
            Ok(progress.filter(|progress| progress.state == RebalanceState::Idle))
        })
        .await?;
        let seconds = started_at.elapsed().as_secs_f64();
        let counts = wait_for("the brokers to be within 10% of even", async || {
            let brokers = operator
                .call(&operations::describe_cluster())
                .await?
                .brokers
                .into_iter();
            let running = brokers.filter(|broker| broker.state != BrokerState::Removed);
            let counts = Vec::from_iter(running.map(|broker| broker.replicas));
            let mean = f64::from(counts.iter().sum::<u32>()) / counts.len() as f64;
            let is_even = counts
                .iter()
                .all(|count| (f64::from(*count) - mean).abs() <= (mean / 10.0).ceil());
            Ok(is_even.then_some(counts))
        })
        .await?;
        self.wait_for_progress().await?;
        Ok(format!(
            "with the new brokers {added:?}, a rebalance of {seconds:.1} s spread the replicas as {counts:?}"
        ))
    }

    async fn decommission(&self, added: &[u32]) -> Result<(), Error> {
        let operator = self.cluster.operator(self.observer);
        for &broker in added {
            operator
                .call(&operations::change_cluster(&ClusterChange::Decommission {
                    broker,
                }))
                .await?;
        }
        wait_within(MOVE_TIMEOUT, "the decommissions to end", async || {
            let brokers = operator
                .call(&operations::describe_cluster())
                .await?
                .brokers;
            let mut leaving = brokers.iter().filter(|broker| added.contains(&broker.id));
            Ok(leaving
                .all(|broker| {
                    broker
                        .decommission_waits_for
                        .as_ref()
                        .is_some_and(Vec::is_empty)
                })
                .then_some(()))
        })
        .await?;
        self.wait_for_progress().await?;
        self.cluster.scrape(added).await?;
        self.cluster.switch_off(added)
    }
}
