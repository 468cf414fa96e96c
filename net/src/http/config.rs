//! The bodies of `/v1/cluster/config` and `/v1/cluster/upgrade:finalize`.

use corelog_api::config as api;
use corelog_engine::controller::{ConfigDescription, StartupConfig};
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::settings::StoredConfig;
use corelog_engine::metadata::{ConfigSource, Image};

use super::response::HttpResponse;

pub use corelog_api::config::{ChangeConfigRequest, FinalizedUpgrade};

/// The response of `broker`, which was started with `startup`.
pub fn config_response(
    image: &Image,
    stored: &StoredConfig,
    broker: BrokerId,
    startup: &StartupConfig,
) -> HttpResponse {
    let described = startup.describe_with(stored.view(None)).into_iter();
    let mut settings = Vec::from_iter(described.map(|described| entry(image, stored, described)));
    settings.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    let broker = broker.get();
    HttpResponse::json(200, &api::ClusterConfig { broker, settings })
}

fn entry(image: &Image, stored: &StoredConfig, described: ConfigDescription) -> api::ConfigEntry {
    let setting = described.setting;
    let members = (image.brokers()).filter(|(_, broker)| !broker.is_decommissioned());
    let overrides = members.filter_map(|(id, _)| {
        let (source, value) = stored.view(Some(id)).values(setting).next()?;
        (source == ConfigSource::Broker).then(|| api::ConfigOverride {
            broker: id.get(),
            value: value.into(),
        })
    });
    let source = match described.source {
        ConfigSource::Broker | ConfigSource::Cluster => api::ConfigSource::Cluster,
        ConfigSource::Startup => api::ConfigSource::Startup,
        ConfigSource::Default => api::ConfigSource::Default,
    };
    api::ConfigEntry {
        name: setting.name().into(),
        value: described.value,
        source: source.into(),
        per_broker: setting.is_per_broker(),
        overrides: overrides.collect(),
        description: setting.documentation().into(),
    }
}
