//! Ends the long poll of a consumer that asks one broker at a time, while other brokers have messages for it.
//!
//! Such a consumer would otherwise wait for each idle broker between two messages of a key.

use std::future::pending;

use corelog_engine::ids::PartitionId;
use corelog_engine::rejection::Rejection;
use corelog_engine::time::Monotonic;
use corelog_net::kafka::share_pace::EarlyResponses;
use futures_lite::future::or;

use super::{Fetch, leads};
use crate::reservation::Reservation;
use crate::share::service::fetch::{Leases, ShareFetchParameters};

impl Fetch<'_> {
    /// Leases from `logs`. Returns `None` if they have no messages and the consumer should ask another broker now.
    pub(super) async fn lease_or_yield(
        &self,
        logs: &[PartitionId],
        early: &mut EarlyResponses,
    ) -> Option<Result<(Leases, Reservation), Rejection>> {
        let fetcher = self.call.service.share_fetcher();
        let others = self.other_logs();
        if others.is_empty() {
            return Some(fetcher.fetch(logs, &self.parameters).await);
        }
        // A probe needs no commit, so it would always overtake the lease of messages that are available here.
        let immediate = ShareFetchParameters {
            wait_until: Monotonic::default(),
            ..self.parameters
        };
        match fetcher.fetch(logs, &immediate).await {
            Ok((leases, _)) if leases.logs().is_empty() => {}
            fetched => return Some(fetched),
        }
        let here = async { Some(fetcher.fetch(logs, &self.parameters).await) };
        let elsewhere = async {
            let probed = fetcher.probe(&others, &self.parameters).await;
            let available = probed.iter().flat_map(|fetched| &fetched.result);
            let leased_at_ms = available.map(|leased| leased.worker_leased_at_ms).max();
            if !leased_at_ms.is_some_and(|at_ms| early.try_take(at_ms, logs.len())) {
                pending::<()>().await;
            }
            None
        };
        or(here, elsewhere).await
    }

    /// The group's readable retry logs whose source partitions are led by other nodes.
    fn other_logs(&self) -> Vec<PartitionId> {
        let subscriptions = self.call.service.subscriptions();
        let readable = subscriptions.readable_retry_logs(&self.request.group_id);
        let others = readable
            .into_iter()
            .flatten()
            .filter(|log| !leads(self.call, log.source));
        others.map(|log| log.log).collect()
    }
}
