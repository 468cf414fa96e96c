//! Single requests that ask a broker for its state, without retries.

use std::time::Duration;

use corelog_client::admin::{AdminClient, AdminSettings, Login};
use corelog_client::api::cluster::{BrokerState, Cluster};
use corelog_client::api::{Operation, operations};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `None` unless the broker at `address` responds successfully.
fn probe<T>(settings: &AdminSettings, address: &str, operation: &Operation<T>) -> Option<T> {
    let client = AdminClient::new(Vec::new(), settings.clone());
    let reply = client.send(address, operation, TIMEOUT).ok()?;
    let body = reply.status.is_success().then_some(reply.body)?;
    operation.decode(&body).ok()
}

/// Whether the broker passes its readiness check, which needs no credentials.
pub(crate) fn is_ready(settings: &AdminSettings, address: &str) -> bool {
    let anonymous = AdminSettings {
        login: Login::Anonymous,
        ..settings.clone()
    };
    probe(&anonymous, address, &operations::ready()).is_some()
}

/// Whether the broker with the HTTP listener `address` is ready and accepts the login of `settings`.
pub fn accepts_login(settings: &AdminSettings, address: &str) -> bool {
    is_ready(settings, address) && probe(settings, address, &operations::whoami()).is_some()
}

/// The broker's view of its cluster.
pub(crate) fn describe(settings: &AdminSettings, address: &str) -> Option<Cluster> {
    probe(settings, address, &operations::describe_cluster())
}

/// Whether the cluster has `broker_count` live brokers and no under-replicated partitions.
pub(crate) fn is_fully_replicated(cluster: &Cluster, broker_count: usize) -> bool {
    let mut states = cluster.brokers.iter().map(|broker| &broker.state);
    cluster.brokers.len() >= broker_count
        && states.all(|state| *state != BrokerState::Down)
        && cluster.controller_id.is_some()
        && cluster.partitions.leaderless == 0
        && cluster.partitions.changing_leader == 0
        && cluster.partitions.under_replicated == 0
}
