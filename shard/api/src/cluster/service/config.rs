//! Cluster settings and the feature level.

use corelog_engine::controller::{self, ConfigDescription};
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::{ClusterConfigChange, ClusterSetting, FeatureLevel, Image};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::Action;

use super::Cluster;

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
        self.service.shard.config().auto_create_topics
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
        self.apply_config(move |_| change.normalized(), validate_only)
            .await
    }

    /// Like [`Self::change_config`], but `edit` derives this broker's value of `setting` from the latest one, so that simultaneous
    /// edits all take effect. `None` resets the setting.
    pub async fn edit_local_setting(
        self,
        setting: ClusterSetting,
        edit: impl Fn(&ConfigDescription) -> Result<Option<String>, DetailedRejection>
        + Send
        + Sync
        + 'static,
        validate_only: bool,
    ) -> Result<(), DetailedRejection> {
        let settings = self.service.shard.settings();
        let broker = Some(settings.broker);
        let startup = settings.startup_config.clone();
        let change = move |image: &Image| {
            let value = edit(&startup.describe(image, broker)[setting as usize])?;
            Ok(ClusterConfigChange {
                broker,
                replaces: false,
                values: vec![(setting.name().into(), value)],
            })
        };
        self.apply_config(change, validate_only).await
    }

    async fn apply_config(
        self,
        change: impl Fn(&Image) -> Result<ClusterConfigChange, DetailedRejection>
        + Send
        + Sync
        + 'static,
        validate_only: bool,
    ) -> Result<(), DetailedRejection> {
        let service = self.service;
        service.authorize(Action::AlterCluster)?;
        let resource = service.shard.image(&change)?.to_string();
        let plan = move |image: &Image| controller::change_config(image, &change(image)?);
        if validate_only {
            service.refresh_metadata().await?;
            return service.shard.image(plan).map(drop);
        }
        let proposal = service.propose(move |image, _| plan(image));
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
        let proposal = service.propose(|image, _| controller::finalize_upgrade(image));
        service
            .audited("finalize_upgrade", resource, proposal)
            .await?;
        Ok((previous, service.shard.image(Image::feature_level)))
    }
}
