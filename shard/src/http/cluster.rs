//! `/v1/cluster`: cluster status and admin operations.

use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::metadata::DetailedRejection;
use corelog_engine::rejection::Rejection;
use corelog_net::http::cluster::{ClusterChange, cluster_response};
use corelog_net::http::cluster_health::ClusterHealth;
use corelog_net::http::{HttpResponse, Problem, parse_body};

use super::context::RequestContext;
use super::topics::rejection_problem;

/// `GET /v1/cluster`.
pub(super) fn describe(context: &RequestContext) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseCluster)?;
    context.admit(RequestClass::Other)?;
    let settings = context.shard.settings();
    let view = context.shard.cluster_view();
    Ok(context.image(|image, _| cluster_response(image, &settings.cluster, &view)))
}

/// `GET /v1/cluster/health`.
pub(super) fn health(context: &RequestContext) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseCluster)?;
    context.admit(RequestClass::Other)?;
    let (broker, view) = (
        context.shard.settings().broker,
        context.shard.cluster_view(),
    );
    Ok(context.image(|image, _| ClusterHealth::evaluate(broker, image, &view).response()))
}

/// `POST /v1/cluster/changes`. Responds once the change is committed to the metadata. The resulting
/// work continues in the background.
pub(super) async fn change(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseCluster)?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let change: ClusterChange = parse_body(&body)?;
    if context.shard.settings().peers.is_none() {
        return Err(Problem::rejected(Rejection::InvalidRequest)
            .with_detail("cluster changes are not supported on a standalone broker"));
    }
    let command = context.image(|image, tenant| {
        let topic = change
            .topic()
            .and_then(|name| image.topic_named(tenant, name));
        change.to_admin_command(topic)
    })?;
    let result = context.shard.run_admin_command(command).await;
    result.map_err(|rejection| rejection_problem(with_topic_name(context, rejection)))?;
    Ok(HttpResponse::no_content())
}

/// Replaces the topic id in a controller error with the topic name, which users recognize.
fn with_topic_name(context: &RequestContext, rejection: DetailedRejection) -> DetailedRejection {
    let rewritten = context.image(|image, _| {
        let topics = image.topics();
        let found = topics
            .map(|topic| (topic.id.to_string(), &topic.name))
            .find(|(id, _)| rejection.detail.contains(id));
        found.map(|(id, name)| rejection.detail.replace(&id, name))
    });
    match rewritten {
        Some(detail) => DetailedRejection::new(rejection.rejection, detail),
        None => rejection,
    }
}
