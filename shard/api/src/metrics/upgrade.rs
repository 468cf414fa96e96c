//! `GET /v1/cluster/upgrade`: the groups for which retention begins to wait once an upgrade is finalized.

use std::cmp::Reverse;

use corelog_api::config::{HoldingGroup, UpgradePreview};
use corelog_engine::metadata::{FeatureLevel, Image};
use corelog_net::http::attention::GroupFigures;
use corelog_net::http::{HttpResponse, Problem};

use super::attention::examine_groups;
use crate::http::context::RequestContext;
use crate::service::Routing;

pub(crate) async fn preview_upgrade(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let service = &context.service.with_routing(Routing::ClusterWithoutRetries);
    let cluster = service.cluster();
    let (level, next) =
        cluster.describe(|image| (image.feature_level(), image.next_feature_level()))?;
    let mut preview = UpgradePreview {
        feature_level: level.0,
        next_feature_level: next.map(|level| level.0),
        ..UpgradePreview::default()
    };
    if level < FeatureLevel::V0_2 {
        let groups = examine_groups(service).await;
        preview.has_unknown_groups = groups.has_unavailable || groups.has_excess;
        preview.holding_groups = cluster.describe(|image| {
            let figures = groups.figures(service);
            figures
                .filter_map(|figures| holding_group(&figures, image))
                .collect()
        })?;
        (preview.holding_groups).sort_by_key(|group| Reverse((group.messages, group.dead_letters)));
    }
    Ok(HttpResponse::json(200, &preview))
}

/// `None` if retention would wait for neither the messages nor the dead letters of the group.
fn holding_group(figures: &GroupFigures<'_>, image: &Image) -> Option<HoldingGroup> {
    let (holds_messages, holds_dead_letters) =
        image.waits_after_upgrade(figures.tenant, figures.group, figures.topic);
    let open = figures.dead_letters.saturating_add(figures.paused_keys);
    let dead_letters = if holds_dead_letters { open } else { 0 };
    (holds_messages || dead_letters > 0).then(|| HoldingGroup {
        tenant: figures.tenant.into(),
        group: figures.group.into(),
        topic: figures.topic.into(),
        messages: if holds_messages { figures.records } else { 0 },
        dead_letters,
    })
}
