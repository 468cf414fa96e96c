//! Loads built-in scenarios and scenario files.

use std::path::Path;

use corelog_analysis::scenario::Scenario;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_cli::table::{Table, cell};
use corelog_cli::units::normalize_setting;
use serde::Serialize;

macro_rules! built_in {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../../benches/scenarios/", $name, ".toml")))),*]
    };
}

/// The name and TOML text of each built-in scenario.
const BUILT_IN: &[(&str, &str)] = built_in![
    "steady",
    "triple-peak",
    "hot-key",
    "many-partitions",
    "many-producers",
    "slow-consumer",
    "tiered-catch-up",
    "slow-disk",
    "dead-broker",
    "past-retention",
];

#[derive(Debug, Serialize)]
struct Row {
    name: &'static str,
    description: String,
}

/// Lists the built-in scenarios.
pub fn list(output: &Output) -> Result<(), Failure> {
    let rows = BUILT_IN.iter().map(|(name, file)| {
        let scenario = parse(file).map_err(Failure::new)?;
        let description = scenario.description;
        Ok::<_, Failure>(Row { name, description })
    });
    let rows: Vec<Row> = rows.collect::<Result<_, _>>()?;
    output.list(&rows, |rows| {
        let rows = rows
            .iter()
            .map(|row| [cell(row.name), cell(&row.description)]);
        Table::new(["NAME", "DESCRIPTION"], rows)
    })
}

/// Returns the name and text of a built-in scenario or a scenario file.
pub fn find(name_or_path: &str) -> Result<(String, String), Failure> {
    if let Some((name, file)) = BUILT_IN.iter().find(|(name, _)| *name == name_or_path) {
        return Ok(((*name).to_owned(), (*file).to_owned()));
    }
    let path = Path::new(name_or_path);
    let file = corelog_text::read_file(path).map_err(|error| {
        Failure::usage(format!(
            "{name_or_path}: {error}; `corelog bench run --list` lists the built-in scenarios"
        ))
    })?;
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    Ok((name.into_owned(), file))
}

/// Parses and validates a scenario.
pub fn parse(file: &str) -> Result<Scenario, String> {
    let mut scenario: Scenario = toml::from_str(file).map_err(|error| error.to_string())?;
    for (name, value) in &mut scenario.topic.settings {
        *value = normalize_setting(name, value)?;
    }
    scenario.validate()?;
    Ok(scenario)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    #[test]
    fn built_in_scenarios_are_valid_and_round_trip() {
        for (name, file) in BUILT_IN {
            let scenario = parse(file).unwrap_or_else(|error| panic!("{name}: {error}"));
            let written = toml::to_string(&scenario).unwrap();
            assert_eq!(parse(&written).unwrap(), scenario, "{name}");
        }
    }
}
