//! Describes the settings of a broker, for its flags and for `--print-settings`. The tests generate the references of
//! all settings.

use std::sync::LazyLock;

use corelog_node::Setting;
use serde::Serialize;

/// One row of the reference.
#[derive(Clone, Debug, Serialize)]
pub struct SettingRow {
    /// The setting.
    #[serde(skip)]
    pub setting: Setting,
    /// The key in the file.
    pub key: &'static str,
    /// The environment variable.
    pub variable: String,
    /// The flag.
    pub flag: String,
    /// The default value.
    pub default: String,
    /// `start` if the setting is read at startup, or `live` if it can be changed at runtime.
    pub applies: &'static str,
    /// The description.
    pub description: &'static str,
}

/// Returns all settings in declaration order.
pub fn reference() -> &'static [SettingRow] {
    static ROWS: LazyLock<Vec<SettingRow>> =
        LazyLock::new(|| Setting::all().map(SettingRow::new).collect());
    &ROWS
}

impl SettingRow {
    fn new(setting: Setting) -> Self {
        let key = setting.key();
        Self {
            setting,
            key,
            variable: format!("CORELOG_{}", key.to_uppercase()),
            flag: format!("--{}", key.replace('_', "-")),
            default: setting.default_value(),
            applies: match setting {
                Setting::Start(_) => "start",
                Setting::Live(_) => "live",
            },
            description: setting.description(),
        }
    }
}

/// Formats a configuration file with every setting at its default.
pub fn as_toml(rows: &[SettingRow]) -> String {
    let entries = rows.iter().map(|row| {
        format!(
            "# {} ({}; {}; {})\n{} = {}\n",
            row.description, row.flag, row.variable, row.applies, row.key, row.default
        )
    });
    Vec::from_iter(entries).join("\n")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use std::collections::BTreeMap;

    use corelog_engine::controller::TopicDefaults;
    use corelog_engine::metadata::{FeatureRange, GroupConfig, Image, Partitioner};
    use corelog_harness::reference::{assert_generated, code, table};
    use corelog_node::{ClusterSetting, Settings};

    use super::super::tests::parse;
    use super::*;

    const HEADER: [&str; 3] = ["Setting", "Default", "Description"];

    fn cluster_row(setting: ClusterSetting) -> [String; 4] {
        let mut description = setting.documentation().to_owned();
        if setting.kafka_name() != setting.name() {
            description += &format!(" Kafka tools call it `{}`.", setting.kafka_name());
        }
        let scope = if setting.is_per_broker() {
            "broker"
        } else {
            "cluster"
        };
        [
            code(setting.name()),
            code(&setting.default_value()),
            scope.into(),
            description,
        ]
    }

    #[test]
    fn reference_lists_the_broker_and_cluster_settings() {
        const PAGE: &str = "docs/configuration.md";
        let startup = reference()
            .iter()
            .filter(|row| matches!(row.setting, Setting::Start(_)));
        let rows = startup.map(|row| [code(row.key), code(&row.default), row.description.into()]);
        assert_generated(PAGE, "broker settings", &table(HEADER, rows));

        let header = ["Setting", "Default", "Scope", "Description"];
        let settings = ClusterSetting::ALL.iter().copied();
        let (startup, stored): (Vec<_>, Vec<_>) =
            settings.partition(|setting| reference().iter().any(|row| row.key == setting.name()));
        for (region, settings) in [("cluster settings", startup), ("stored settings", stored)] {
            let rows = settings.into_iter().map(cluster_row);
            assert_generated(PAGE, region, &table(header, rows));
        }
    }

    #[test]
    fn reference_lists_the_topic_and_group_settings() {
        const PAGE: &str = "docs/topics.md";
        let defaults = TopicDefaults::default().with_config(&Image::new());
        for (kind, settings) in [
            ("topic", defaults.topic.describe(Partitioner::Murmur2)),
            (
                "group",
                GroupConfig::default().describe(FeatureRange::SUPPORTED.max),
            ),
        ] {
            let (ignored, effective): (Vec<_>, Vec<_>) = settings
                .into_iter()
                .partition(|setting| setting.documentation.starts_with("No effect"));
            let rows = effective.iter().map(|setting| {
                [
                    code(setting.name),
                    code(&setting.value),
                    setting.documentation.into(),
                ]
            });
            assert_generated(PAGE, &format!("{kind} settings"), &table(HEADER, rows));

            let mut names = BTreeMap::<&str, Vec<String>>::new();
            for setting in &ignored {
                let reason = setting.documentation.trim_start_matches("No effect: ");
                names.entry(reason).or_default().push(code(setting.name));
            }
            let rows = names
                .into_iter()
                .map(|(reason, names)| [names.join(", "), reason.into()]);
            let region = format!("{kind} settings without effect");
            let header = ["Setting", "Ignored because"];
            assert_generated(PAGE, &region, &table(header, rows));
        }
    }

    #[test]
    fn toml_reference_parses_to_defaults() {
        let loader = parse(&as_toml(reference())).unwrap();
        assert_eq!(loader.settings, Settings::default());
    }
}
