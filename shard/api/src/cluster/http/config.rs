//! `/v1/cluster/config` and `/v1/cluster/upgrade:finalize`.

use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::ClusterConfigChange;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_net::http::config::{ChangeConfigRequest, FinalizedUpgrade, config_response};
use corelog_net::http::{HttpResponse, Problem};

use crate::http::context::RequestContext;

pub(crate) async fn describe_config(context: &RequestContext) -> Result<HttpResponse, Problem> {
    describe_after(context, &ClusterConfigChange::default())
}

/// Describes the settings as they would be after `change`.
fn describe_after(
    context: &RequestContext,
    change: &ClusterConfigChange,
) -> Result<HttpResponse, Problem> {
    let settings = context.shard.settings();
    let cluster = context.service.cluster();
    cluster.describe(|image| {
        let stored = image
            .changed_config(change)
            .map_err(|error| DetailedRejection::new(Rejection::InvalidConfig, error.to_string()))?;
        Ok(config_response(
            image,
            &stored,
            settings.broker,
            &settings.startup_config,
        ))
    })?
}

pub(crate) async fn change_config(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    context.service.require_operator()?;
    let body = context.read_json().await?;
    let request: ChangeConfigRequest = body.parse()?;
    let change = ClusterConfigChange {
        broker: request.broker.map(BrokerId),
        replaces: false,
        values: Vec::from_iter(request.settings),
    };
    let cluster = context.service.cluster();
    let change = change.normalized()?;
    cluster
        .change_config(change.clone(), request.dry_run)
        .await?;
    if request.dry_run {
        describe_after(context, &change)
    } else {
        describe_config(context).await
    }
}

pub(crate) async fn finalize_upgrade(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let (previous, current) = context.service.cluster().finalize_upgrade().await?;
    let finalized = FinalizedUpgrade {
        previous_feature_level: previous.0,
        feature_level: current.0,
    };
    Ok(HttpResponse::json(200, &finalized))
}
