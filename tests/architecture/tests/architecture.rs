//! Checks the repository against its architecture rules.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::path::Path;

use corelog_architecture::rules::{
    API_RESTRICTIONS, check_engine_no_std, check_names, check_restricted_apis,
    check_safety_comments, check_variable_names,
};
use corelog_architecture::source::SourceFile;
use corelog_architecture::{
    Violation, check_alerts_documented, check_alerts_tested, check_crate_layering,
    check_dependencies_documented, check_features_monitored, check_lints_inherited,
    check_module_cycles, check_module_layers, check_monitored_metrics, check_service_internals,
    check_tuning_below_tools, check_versions_pinned, read_repository,
};

/// A rule's name and the function that finds its violations.
type Rule = (&'static str, fn(&[SourceFile]) -> Vec<Violation>);

const RULES: &[Rule] = &[
    ("crates depend only on lower layers", check_crate_layering),
    ("tuning does not depend on tools", check_tuning_below_tools),
    ("modules form no new cycles", check_module_cycles),
    ("the controller is in layers", check_module_layers),
    ("variables are descriptive", check_variable_names),
    ("versions are pinned", check_versions_pinned),
    ("lints are inherited", check_lints_inherited),
    ("the engine is no_std", check_engine_no_std),
    (
        "restricted identifiers appear only where allowed",
        |files| check_restricted_apis(files, API_RESTRICTIONS),
    ),
    (
        "adapters cannot skip authorization",
        check_service_internals,
    ),
    ("names are descriptive", check_names),
    ("unsafe code has a safety comment", check_safety_comments),
    ("dependencies are documented", check_dependencies_documented),
    ("monitored metrics exist", check_monitored_metrics),
    ("alerts are documented", check_alerts_documented),
    ("alerts are tested", check_alerts_tested),
    ("features are monitored", check_features_monitored),
];

#[test]
fn repository_follows_architecture_rules() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = package.ancestors().nth(2).unwrap();
    let files = read_repository(root).unwrap();
    assert!(files.len() > 10, "the repository was not found at {root:?}");
    let mut violation_count = 0;
    for (name, rule) in RULES {
        for violation in rule(&files) {
            eprintln!("{violation} [{name}]");
            violation_count += 1;
        }
    }
    assert_eq!(
        violation_count, 0,
        "{violation_count} architecture rule violations"
    );
}
