//! Checks that paths in the documentation exist and that every dependency is justified.

use std::collections::BTreeSet;

use super::Violation;
use super::manifests::external_dependencies;
use super::source::{SourceFile, has_word};

/// The document that justifies each dependency.
const DEPENDENCIES: &str = "docs/dependencies.md";

fn is_document(path: &str) -> bool {
    path.ends_with(".md") && (path.starts_with("docs/") || !path.contains('/'))
}

/// Reports paths in backticks that start with a top-level directory but do not exist.
pub fn check_documented_paths(files: &[SourceFile]) -> Vec<Violation> {
    let mut known = BTreeSet::new();
    let mut top_level = BTreeSet::new();
    for file in files {
        known.insert(file.path.as_str());
        for (position, _) in file.path.match_indices('/') {
            known.insert(&file.path[..position]);
        }
        if let Some((directory, _)) = file.path.split_once('/') {
            top_level.insert(directory);
        }
    }
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| is_document(&file.path)) {
        for (index, line) in file.text.lines().enumerate() {
            for span in line.split('`').skip(1).step_by(2) {
                let path = extract_path(span);
                let directory = path.split('/').next().unwrap_or_default();
                let is_path = span.contains('/') && top_level.contains(directory);
                if is_path && !known.contains(path) {
                    let reason = format!("`{span}` does not exist");
                    violations.push(Violation::new(&file.path, index + 1, reason));
                }
            }
        }
    }
    violations
}

/// Strips a leading `./`, a line number and a trailing slash. Returns an empty string for patterns
/// and commands.
fn extract_path(span: &str) -> &str {
    if span.contains([' ', '*', '{', '<']) {
        return "";
    }
    let span = span.strip_prefix("./").unwrap_or(span);
    let span = span.split(':').next().unwrap_or(span);
    span.trim_end_matches('/')
}

/// Reports workspace dependencies that are missing from `docs/dependencies.md`.
pub fn check_dependencies_documented(files: &[SourceFile]) -> Vec<Violation> {
    let document = files.iter().find(|file| file.path == DEPENDENCIES);
    let text = document.map_or("", |file| &file.text);
    external_dependencies(files)
        .into_iter()
        .filter(|(name, _, _)| !text.lines().any(|line| has_word(line, name)))
        .map(|(name, _, line)| {
            let reason = format!("{DEPENDENCIES} does not explain why `{name}` is needed");
            Violation::new("Cargo.toml", line, reason)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_missing_path_in_document() {
        let files = [
            SourceFile::new("engine/src/lib.rs", ""),
            SourceFile::new(
                "docs/a.md",
                "`engine/src/` and `engine/src/lib.rs:3` are,\n`engine/gone.rs` is not; `/v1/topics` and `a/b` are none\n",
            ),
        ];
        let violations = check_documented_paths(&files);
        assert_eq!(violations.len(), 1, "{violations:?}");
        assert_eq!(
            (violations[0].path.as_str(), violations[0].line),
            ("docs/a.md", 2)
        );
    }

    #[test]
    fn detects_undocumented_dependency() {
        let manifest = SourceFile::new(
            "Cargo.toml",
            "[workspace.dependencies]\nlisted = \"=1.0.0\"\nunlisted = \"=1.0.0\"\n",
        );
        let document = SourceFile::new(DEPENDENCIES, "- listed: a reason\n");
        let violations = check_dependencies_documented(&[manifest, document]);
        assert_eq!(violations.len(), 1);
        assert_eq!(violations[0].line, 3);
    }
}
