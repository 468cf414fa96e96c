//! `/v1/cluster`: cluster status and admin operations.

pub mod config;
pub mod drives;
pub mod health;
pub mod performance;

use corelog_engine::rejection::DetailedRejection;
use corelog_net::http::cluster::{ClusterChange, admin_command, cluster_response};
use corelog_net::http::cluster_health::ClusterHealth;
use corelog_net::http::placement::placement_response;
use corelog_net::http::rebalance::{plan_response, progress_response};
use corelog_net::http::{HttpResponse, Page, Problem};

use crate::http::context::RequestContext;

pub(crate) async fn describe_cluster(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let settings = context.shard.settings();
    let view = context.shard.cluster_view();
    Ok(context
        .service
        .cluster()
        .describe(|image| cluster_response(image, &settings.cluster, &view))?)
}

pub(crate) async fn list_partitions(
    context: &RequestContext,
    page: &Page,
) -> Result<HttpResponse, Problem> {
    let view = context.shard.cluster_view();
    Ok(context
        .service
        .cluster()
        .describe(|image| placement_response(image, &view, page))?)
}

pub(crate) async fn describe_rebalance(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let progress = context.service.cluster().describe_rebalance().await?;
    Ok(progress_response(&progress))
}

pub(crate) async fn plan_rebalance(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let cluster = context.service.cluster();
    let plan = cluster.plan_rebalance().await?;
    Ok(cluster.describe(|image| plan_response(&plan, image))?)
}

pub(crate) async fn cluster_health(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let broker = context.shard.settings().broker;
    let view = context.shard.cluster_view();
    Ok(context
        .service
        .cluster()
        .describe(|image| ClusterHealth::evaluate(broker, image, &view).response())?)
}

/// Responds once the change is committed to the metadata. The resulting
/// work continues in the background.
pub(crate) async fn change_cluster(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    // Only an operator gets as far as parsing: serde buffers an internally tagged enum such as
    // `ClusterChange`, which takes several times the size of the body.
    context.service.require_operator()?;
    let body = context.read_json().await?;
    let change: ClusterChange = body.parse()?;
    let service = &context.service;
    let command = service
        .cluster()
        .plan_commands(|_, _| match change.partition() {
            Some((name, index)) => {
                let is_retry_topic = service
                    .topics()
                    .read_administered(name, |topic| topic.is_retry_topic())?;
                // `require` reports an unknown partition in more detail than `admin_command`, but
                // does not find retry topics.
                if !is_retry_topic {
                    service.partitions().require(name, index)?;
                }
                service
                    .topics()
                    .read_administered(name, |topic| admin_command(&change, Some(topic)))
            }
            None => Ok(admin_command(&change, None)),
        })??;
    let result = service.cluster().run_command(command?).await;
    result.map_err(|rejection| with_topic_name(context, rejection))?;
    Ok(HttpResponse::no_content())
}

/// Replaces the topic id in a controller error with the topic name, which users recognize.
fn with_topic_name(context: &RequestContext, rejection: DetailedRejection) -> DetailedRejection {
    let rewritten = context.service.cluster().plan_commands(|catalog, image| {
        let found = image
            .topics()
            .map(|topic| (topic.id.to_string(), catalog.name(topic)))
            .find(|(id, _)| rejection.detail.contains(id));
        found.map(|(id, name)| rejection.detail.replace(&id, &name))
    });
    match rewritten.ok().flatten() {
        Some(detail) => DetailedRejection::new(rejection.rejection, detail),
        None => rejection,
    }
}
