//! Checks Cargo manifests for crate layering, pinned versions and inherited lints.

use toml::{Table, Value};

use super::Violation;
use super::source::SourceFile;

/// The workspace crates that each crate may depend on.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("corelog-batch", &[]),
    ("corelog-wire", &[]),
    ("corelog-api", &[]),
    ("corelog-text", &[]),
    ("corelog-base", &["corelog-batch"]),
    ("corelog-log", &["corelog-batch", "corelog-base"]),
    ("corelog-metadata", &["corelog-batch", "corelog-base"]),
    (
        "corelog-engine",
        &[
            "corelog-batch",
            "corelog-base",
            "corelog-log",
            "corelog-metadata",
        ],
    ),
    (
        "corelog-net",
        &[
            "corelog-batch",
            "corelog-wire",
            "corelog-api",
            "corelog-engine",
        ],
    ),
    // Only its tests use the engine.
    (
        "corelog-control",
        &["corelog-base", "corelog-metadata", "corelog-engine"],
    ),
    ("corelog-tuning", &["corelog-base", "corelog-text"]),
    ("corelog-analysis", &["corelog-tuning"]),
    ("corelog-runtime", &["corelog-base"]),
    ("corelog-store", &["corelog-text"]),
    (
        "corelog-client",
        &[
            "corelog-batch",
            "corelog-wire",
            "corelog-api",
            "corelog-text",
        ],
    ),
    (
        "corelog-mirror",
        &[
            "corelog-batch",
            "corelog-base",
            "corelog-metadata",
            "corelog-client",
        ],
    ),
    (
        "corelog-shard",
        &[
            "corelog-engine",
            "corelog-net",
            "corelog-control",
            "corelog-tuning",
            "corelog-runtime",
            "corelog-store",
            "corelog-text",
        ],
    ),
    // The next two do not depend on each other, so they compile in parallel.
    (
        "corelog-service",
        &[
            "corelog-batch",
            "corelog-wire",
            "corelog-api",
            "corelog-engine",
            "corelog-net",
            "corelog-control",
            "corelog-tuning",
            "corelog-runtime",
            "corelog-store",
            "corelog-shard",
        ],
    ),
    (
        "corelog-node",
        &[
            "corelog-batch",
            "corelog-engine",
            "corelog-net",
            "corelog-control",
            "corelog-tuning",
            "corelog-runtime",
            "corelog-store",
            "corelog-shard",
            "corelog-text",
        ],
    ),
    ("corelog-allocator", &["corelog-runtime"]),
    (
        "corelog-hardware",
        &[
            "corelog-batch",
            "corelog-engine",
            "corelog-tuning",
            "corelog-analysis",
            "corelog-runtime",
            "corelog-shard",
            "corelog-node",
        ],
    ),
    // The tools and the load generators do not link the broker, so a change to it does not rebuild them.
    ("corelog-tools", &["corelog-client"]),
    (
        "corelog-cluster",
        &[
            "corelog-base",
            "corelog-client",
            "corelog-tools",
            "corelog-text",
        ],
    ),
    (
        "corelog-canary",
        &["corelog-tuning", "corelog-client", "corelog-tools"],
    ),
    (
        "corelog-load",
        &[
            "corelog-tuning",
            "corelog-analysis",
            "corelog-client",
            "corelog-tools",
            "corelog-cluster",
        ],
    ),
    (
        "corelog-faults",
        &[
            "corelog-tuning",
            "corelog-analysis",
            "corelog-client",
            "corelog-tools",
            "corelog-cluster",
            "corelog-load",
            "corelog-canary",
        ],
    ),
    (
        "corelog-cli",
        &[
            "corelog-api",
            "corelog-base",
            "corelog-net",
            "corelog-tuning",
            "corelog-client",
            "corelog-tools",
            "corelog-cluster",
            "corelog-text",
        ],
    ),
    ("corelog-bench", ALL),
    ("corelog", ALL),
    ("corelog-architecture", &[]),
    ("corelog-model", &[]),
    ("corelog-delivery-checker", &[]),
    // `./test quick` builds this crate after each edit of the engine.
    (
        "corelog-simulator",
        &[
            "corelog-batch",
            "corelog-wire",
            "corelog-base",
            "corelog-log",
            "corelog-engine",
            "corelog-delivery-checker",
        ],
    ),
    ("corelog-harness", ALL),
    ("corelog-fuzzer", ALL),
    (
        "corelog-steps",
        &[
            "corelog-batch",
            "corelog-engine",
            "corelog-wire",
            "corelog-client",
            "corelog-harness",
        ],
    ),
    ("corelog-fixture", ALL),
    ("corelog-cost", ALL),
    ("corelog-fuzz", &["corelog-fuzzer"]),
    ("corelog-client-api", &[]),
];

const ALL: &[&str] = &[
    "corelog-base",
    "corelog-log",
    "corelog-metadata",
    "corelog-batch",
    "corelog-wire",
    "corelog-engine",
    "corelog-net",
    "corelog-control",
    "corelog-tuning",
    "corelog-api",
    "corelog-client",
    "corelog-mirror",
    "corelog-runtime",
    "corelog-store",
    "corelog-shard",
    "corelog-service",
    "corelog-node",
    "corelog-allocator",
    "corelog-analysis",
    "corelog-hardware",
    "corelog-cli",
    "corelog-tools",
    "corelog-cluster",
    "corelog-canary",
    "corelog-load",
    "corelog-faults",
    "corelog-delivery-checker",
    "corelog-harness",
    "corelog-fuzzer",
    "corelog-steps",
    "corelog-text",
];

/// The crates that only `corelog-bench` links, which keeps them out of the broker and its build.
const BENCH_ONLY: [&str; 4] = [
    "corelog-analysis",
    "corelog-hardware",
    "corelog-load",
    "corelog-faults",
];

const SECTIONS: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];

fn manifests(files: &[SourceFile]) -> impl Iterator<Item = (&SourceFile, Table)> {
    files
        .iter()
        .filter(|file| file.path == "Cargo.toml" || file.path.ends_with("/Cargo.toml"))
        .map(|file| (file, file.text.parse().unwrap_or_default()))
}

/// Returns the line that sets `key`, or 1 if there is none.
fn line_of(text: &str, key: &str) -> usize {
    text.lines()
        .position(|line| {
            line.strip_prefix(key)
                .is_some_and(|rest| rest.starts_with([' ', '.', '=']))
        })
        .map_or(1, |index| index + 1)
}

/// Reports disallowed dependencies between workspace crates, and crates missing from the table.
pub fn check_crate_layering(files: &[SourceFile]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (file, manifest) in manifests(files) {
        let Some(name) = manifest
            .get("package")
            .and_then(|package| package.get("name"))
            .and_then(Value::as_str)
        else {
            continue;
        };
        let Some((_, allowed)) = ALLOWED_DEPENDENCIES
            .iter()
            .find(|(crate_name, _)| *crate_name == name)
        else {
            let reason = format!("crate `{name}` is missing from ALLOWED_DEPENDENCIES");
            violations.push(Violation::new(&file.path, 1, reason));
            continue;
        };
        for section in SECTIONS {
            let table = manifest.get(section).and_then(Value::as_table);
            for dependency in table.into_iter().flat_map(Table::keys) {
                let is_allowed = match (name, section) {
                    ("corelog", "dependencies") if BENCH_ONLY.contains(&dependency.as_str()) => {
                        false
                    }
                    _ => allowed.contains(&dependency.as_str()),
                };
                if dependency.starts_with("corelog") && !is_allowed {
                    let line = line_of(&file.text, dependency);
                    let reason = format!("`{name}` must not depend on `{dependency}`");
                    violations.push(Violation::new(&file.path, line, reason));
                }
            }
        }
    }
    violations
}

/// Reports crates in `tuning/` that depend on a crate in `tools/`. The tools build on the measurements, never the reverse.
pub fn check_tuning_below_tools(files: &[SourceFile]) -> Vec<Violation> {
    let below =
        |directory| manifests(files).filter(move |(file, _)| file.path.starts_with(directory));
    let tools: Vec<String> = below("tools/")
        .filter_map(|(_, manifest)| {
            Some(manifest.get("package")?.get("name")?.as_str()?.to_owned())
        })
        .collect();
    let mut violations = Vec::new();
    for (file, manifest) in below("tuning/") {
        let tables = SECTIONS
            .iter()
            .filter_map(|section| manifest.get(*section)?.as_table());
        for tool in tables
            .flat_map(Table::keys)
            .filter(|name| tools.contains(name))
        {
            let reason = format!(
                "`tuning/` must not depend on `{tool}`; move the code that needs it to `tools/`"
            );
            violations.push(Violation::new(
                &file.path,
                line_of(&file.text, tool),
                reason,
            ));
        }
    }
    violations
}

/// Returns the name, manifest value and line of each third-party workspace dependency.
pub(super) fn external_dependencies(files: &[SourceFile]) -> Vec<(String, Value, usize)> {
    manifests(files)
        .filter(|(file, _)| file.path == "Cargo.toml")
        .flat_map(|(file, manifest)| {
            let table = manifest
                .get("workspace")
                .and_then(|workspace| workspace.get("dependencies"))
                .and_then(Value::as_table)
                .cloned()
                .unwrap_or_default();
            let text = file.text.clone();
            table
                .into_iter()
                .filter(|(_, value)| value.get("path").is_none())
                .map(move |(name, value)| {
                    let line = line_of(&text, &name);
                    (name, value, line)
                })
        })
        .collect()
}

/// Returns the dependencies of the crates that can be published, which are those without a `publish` key.
fn published_dependencies(files: &[SourceFile]) -> Vec<String> {
    let mut names = Vec::new();
    for (_, manifest) in manifests(files) {
        let package = manifest.get("package");
        if package.is_some_and(|package| package.get("publish").is_none()) {
            let table = manifest.get("dependencies").and_then(Value::as_table);
            names.extend(table.into_iter().flat_map(Table::keys).cloned());
        }
    }
    names
}

/// Reports dependencies whose version is not pinned as `=x.y.z`.
///
/// Those of a published crate must not be pinned, because Cargo would hold the whole application at that version.
pub fn check_versions_pinned(files: &[SourceFile]) -> Vec<Violation> {
    let published = published_dependencies(files);
    external_dependencies(files)
        .into_iter()
        .filter_map(|(name, value, line)| {
            let version = value
                .as_str()
                .or_else(|| value.get("version").and_then(Value::as_str))
                .unwrap_or_default();
            let pinned = version
                .strip_prefix('=')
                .is_some_and(|rest| rest.split('.').count() == 3);
            let rule = match (published.contains(&name), pinned) {
                (true, true) => "must not be pinned, because a published crate uses it",
                (false, false) => "must be pinned as `=x.y.z`",
                _ => return None,
            };
            let reason = format!("`{name}` {rule}; found \"{version}\"");
            Some(Violation::new("Cargo.toml", line, reason))
        })
        .collect()
}

/// Reports crates that do not inherit the workspace lints.
pub fn check_lints_inherited(files: &[SourceFile]) -> Vec<Violation> {
    manifests(files)
        .filter(|(_, manifest)| manifest.contains_key("package"))
        // A crate that is its own workspace cannot inherit them.
        .filter(|(file, manifest)| file.path == "Cargo.toml" || !manifest.contains_key("workspace"))
        .filter(|(_, manifest)| {
            let inherited = manifest
                .get("lints")
                .and_then(|lints| lints.get("workspace"))
                .and_then(Value::as_bool);
            inherited != Some(true)
        })
        .map(|(file, _)| Violation::new(&file.path, 1, "`[lints] workspace = true` is missing"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, rest: &str) -> [SourceFile; 1] {
        let text = format!("[package]\nname = \"{name}\"\n{rest}");
        [SourceFile::new("one/Cargo.toml", &text)]
    }

    #[test]
    fn detects_upward_dependency_in_every_section() {
        for section in SECTIONS {
            let rest = format!("[{section}]\ncorelog-shard.workspace = true\n");
            let violations = check_crate_layering(&package("corelog-engine", &rest));
            assert_eq!(violations.len(), 1);
            assert_eq!(violations[0].line, 4);
        }
        let downward = "[dependencies]\ncorelog-batch.workspace = true\nbytes = \"1\"\n";
        assert!(check_crate_layering(&package("corelog-engine", downward)).is_empty());
        assert_eq!(check_crate_layering(&package("corelog-new", "")).len(), 1);
    }

    #[test]
    fn detects_benchmark_crate_in_the_broker() {
        let violations = |section| {
            let rest = format!("[{section}]\ncorelog-faults.workspace = true\n");
            check_crate_layering(&package("corelog", &rest)).len()
        };
        assert_eq!(violations("dependencies"), 1);
        assert_eq!(violations("dev-dependencies"), 0);
    }

    #[test]
    fn detects_tuning_crate_that_uses_a_tool() {
        let violations = |user: &str, used: &str| {
            let files = [
                SourceFile::new(
                    user,
                    "[package]\nname = \"user\"\n[dependencies]\nused = \"1\"\n",
                ),
                SourceFile::new(used, "[package]\nname = \"used\"\n"),
            ];
            check_tuning_below_tools(&files).len()
        };
        assert_eq!(violations("tuning/one/Cargo.toml", "tools/Cargo.toml"), 1);
        assert_eq!(violations("tools/one/Cargo.toml", "tuning/Cargo.toml"), 0);
    }

    #[test]
    fn detects_unpinned_version() {
        let text = "[workspace.dependencies]\nloose = \"1\"\ntight = { version = \"=1.2.3\" }\nown = { path = \"x\" }\n";
        let violations = check_versions_pinned(&[SourceFile::new("Cargo.toml", text)]);
        assert_eq!(violations.len(), 1);
        assert_eq!(violations[0].line, 2);
    }

    #[test]
    fn detects_pinned_dependency_of_a_published_crate() {
        let text = "[workspace.dependencies]\nloose = \"1.2.3\"\ntight = \"=1.2.3\"\n";
        let uses = "[dependencies]\nloose.workspace = true\ntight.workspace = true\n";
        let [client] = package("corelog-client", uses);
        let violations = check_versions_pinned(&[SourceFile::new("Cargo.toml", text), client]);
        assert_eq!(violations.len(), 1);
        assert_eq!(violations[0].line, 3);
    }

    #[test]
    fn detects_missing_workspace_lints() {
        assert_eq!(check_lints_inherited(&package("corelog", "")).len(), 1);
        let good = package("corelog", "[lints]\nworkspace = true\n");
        assert!(check_lints_inherited(&good).is_empty());
    }
}
