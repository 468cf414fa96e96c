//! Cluster settings and the feature level.

use corelog_engine::controller::{self, ConfigDescription};
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::{ClusterConfigChange, ClusterSetting, FeatureLevel, Image};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::Action;

use super::cluster::Cluster;

impl Cluster<'_> {
    /// The settings of `broker`, which must be this one, or those of the cluster.
    pub fn describe_config(
        self,
        broker: Option<BrokerId>,
    ) -> Result<Vec<ConfigDescription>, Rejection> {
        self.service.authorize(Action::DescribeBrokerConfigs)?;
        let shard = &self.service.shard;
        Ok(shard.image(|image| shard.settings().startup_config.describe(image, broker)))
    }

    /// Whether an unknown topic is created when a client first uses it.
    pub fn auto_creates_topics(self) -> bool {
        let shard = &self.service.shard;
        let stored = shard.image(|image| image.config().get(ClusterSetting::AutoCreateTopics));
        stored.unwrap_or(shard.settings().auto_create_topics)
    }

    /// Changes settings. Completes once every core of this broker uses the new values.
    ///
    /// # Errors
    /// See [`controller::change_config`].
    pub async fn change_config(
        self,
        change: ClusterConfigChange,
        validate_only: bool,
    ) -> Result<(), DetailedRejection> {
        let service = self.service;
        service.authorize(Action::AlterCluster)?;
        let change = change.normalized()?;
        if validate_only {
            service.refresh_metadata().await?;
            return service
                .shard
                .image(|image| controller::change_config(image, &change).map(drop));
        }
        let resource = change.to_string();
        let proposal =
            service.propose(move |image, _, _| controller::change_config(image, &change));
        service.audited("alter_config", resource, proposal).await
    }

    /// Finalizes an upgrade, and returns the feature levels before and after.
    ///
    /// # Errors
    /// See [`controller::finalize_upgrade`].
    pub async fn finalize_upgrade(self) -> Result<(FeatureLevel, FeatureLevel), DetailedRejection> {
        let service = self.service;
        service.authorize(Action::AlterCluster)?;
        let previous = service.shard.image(Image::feature_level);
        let resource = format!("cluster at feature level {previous}");
        let proposal = service.propose(|image, _, _| controller::finalize_upgrade(image));
        service
            .audited("finalize_upgrade", resource, proposal)
            .await?;
        Ok((previous, service.shard.image(Image::feature_level)))
    }
}
