//! `/v1/cluster`: how the brokers stand, and what operators change.

use corelog_engine::admission::{Action, Load};
use corelog_engine::metadata::Refusal;
use corelog_engine::rejection::Rejection;
use corelog_net::http::cluster::{ClusterChange, cluster_answer};
use corelog_net::http::cluster_health::ClusterHealth;
use corelog_net::http::{Answer, Problem, parse_body};

use super::exchange::Exchange;
use super::topics::refused;

/// `GET /v1/cluster`.
pub(super) fn describe(exchange: &Exchange) -> Result<Answer, Problem> {
    exchange.authorize(Action::UseCluster)?;
    exchange.admit(Load::Other)?;
    let settings = exchange.shard.settings();
    let view = exchange.shard.cluster_view();
    Ok(exchange.image(|image, _| cluster_answer(image, &settings.cluster, &view)))
}

/// `GET /v1/cluster/health`.
pub(super) fn health(exchange: &Exchange) -> Result<Answer, Problem> {
    exchange.authorize(Action::UseCluster)?;
    exchange.admit(Load::Other)?;
    let (broker, view) = (
        exchange.shard.settings().broker,
        exchange.shard.cluster_view(),
    );
    Ok(exchange.image(|image, _| ClusterHealth::of(broker, image, &view).response()))
}

/// `POST /v1/cluster/changes`. Answered once the change is recorded; what it takes to bring it about goes on by itself.
pub(super) async fn change(exchange: &mut Exchange) -> Result<Answer, Problem> {
    exchange.authorize(Action::UseCluster)?;
    exchange.admit(Load::Other)?;
    let body = exchange.read_body(1).await?;
    let change: ClusterChange = parse_body(&body)?;
    if exchange.shard.settings().peers.is_none() {
        return Err(Problem::rejected(Rejection::InvalidRequest)
            .with_detail("this broker is alone: there is nobody to share work with"));
    }
    let wish = exchange.image(|image, tenant| {
        let topic = change
            .topic()
            .and_then(|name| image.topic_named(tenant, name));
        change.wish(topic)
    })?;
    let changed = exchange.shard.change_cluster(wish).await;
    changed.map_err(|refusal| refused(with_names(exchange, refusal)))?;
    Ok(Answer::done())
}

/// The control plane names topics by their ids; people know their names.
fn with_names(exchange: &Exchange, refusal: Refusal) -> Refusal {
    let named = exchange.image(|image, _| {
        let topics = image.topics();
        let found = topics
            .map(|topic| (topic.id.to_string(), &topic.name))
            .find(|(id, _)| refusal.detail.contains(id));
        found.map(|(id, name)| refusal.detail.replace(&id, name))
    });
    match named {
        Some(detail) => Refusal::new(refusal.rejection, detail),
        None => refusal,
    }
}
