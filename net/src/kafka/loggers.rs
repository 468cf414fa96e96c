//! Broker loggers (KIP-412) as a view of the setting `log_level`. A logger is a prefix of module paths.

use std::collections::BTreeMap;

use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_wire::{DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResult};

use super::configs::{empty_result, is_requested, setting_error};

/// Config source of a log level.
const SOURCE_LOGGER: i8 = 6;

/// The levels that apply unless a filter names these libraries. openraft logs every failed RPC as an error, and object_store logs every retry.
pub const LIBRARY_DIRECTIVES: &str = "openraft=off,object_store=warn";

const ROOT: &str = "root";

/// The loggers that exist without a level of their own. `kafka-configs` changes only those that the broker lists.
const BUILT_IN: [&str; 8] = [
    ROOT,
    "corelog",
    "corelog_control",
    "corelog_node",
    "corelog_service",
    "corelog_shard",
    "object_store",
    "openraft",
];

const OFF: &str = "off";
const LEVELS: [&str; 6] = [OFF, "error", "warn", "info", "debug", "trace"];

fn parse_level(text: &str) -> Option<&'static str> {
    if text == "FATAL" {
        return Some("error");
    }
    LEVELS
        .into_iter()
        .find(|level| level.eq_ignore_ascii_case(text))
}

/// The loggers that have a level of their own.
#[derive(Debug, PartialEq, Eq)]
pub struct Loggers(BTreeMap<String, &'static str>);

impl Loggers {
    /// Parses a filter such as `info,openraft=warn`. Directives without a level are ignored.
    pub fn parse(filter: &str) -> Self {
        let levels = filter.split(',').map(str::trim).filter_map(|directive| {
            let (name, level) = directive.split_once('=').unwrap_or((ROOT, directive));
            Some((name.to_owned(), parse_level(level)?))
        });
        let mut levels = BTreeMap::from_iter(levels);
        levels.entry(ROOT.into()).or_insert(OFF);
        Self(levels)
    }

    /// The value of `log_level` for these levels.
    pub fn to_filter(&self) -> String {
        let modules = self.0.iter().filter(|(name, _)| *name != ROOT);
        let mut directives = vec![self.0[ROOT].to_owned()];
        directives.extend(modules.map(|(name, level)| format!("{name}={level}")));
        directives.join(",")
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        let others = self.0.keys().map(String::as_str);
        BUILT_IN
            .into_iter()
            .chain(others.filter(|name| !BUILT_IN.contains(name)))
    }

    /// The level of the longest prefix of `name`.
    fn level(&self, name: &str) -> &'static str {
        let longest = self.0.iter().rfind(|(prefix, _)| name.starts_with(*prefix));
        longest.map_or(self.0[ROOT], |(_, level)| level)
    }

    /// Builds the DescribeConfigs result.
    pub fn describe(&self, resource: &DescribeConfigsResource) -> DescribeConfigsResult {
        let effective = Self::parse(&format!("{LIBRARY_DIRECTIVES},{}", self.to_filter()));
        let requested = self.names().filter(|name| is_requested(resource, name));
        let configs = requested.map(|name| DescribeConfigsResourceResult {
            name: name.into(),
            value: Some(effective.level(name).to_ascii_uppercase().into()),
            config_source: SOURCE_LOGGER,
            ..DescribeConfigsResourceResult::default()
        });
        DescribeConfigsResult {
            configs: configs.collect(),
            ..empty_result(resource)
        }
    }

    /// Sets the level of a logger. With `None`, it inherits its level again.
    ///
    /// # Errors
    /// [`Rejection::InvalidConfig`] for an unknown logger or level, or [`Rejection::InvalidRequest`] for a reset of `root`.
    pub fn set(&mut self, name: &str, level: Option<&str>) -> Result<(), DetailedRejection> {
        if !self.names().any(|known| known == name) {
            let reason = "is not a logger; name other modules in the broker setting log_level";
            return setting_error(Rejection::InvalidConfig, name, reason);
        }
        match level.map(parse_level) {
            Some(Some(level)) => self.0.insert(name.into(), level),
            Some(None) => {
                let reason = "must be OFF, FATAL, ERROR, WARN, INFO, DEBUG or TRACE";
                return setting_error(Rejection::InvalidConfig, name, reason);
            }
            None if name == ROOT => {
                return setting_error(
                    Rejection::InvalidRequest,
                    name,
                    "always has a level; set another one instead",
                );
            }
            None => self.0.remove(name),
        };
        Ok(())
    }
}
