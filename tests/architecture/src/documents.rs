//! Checks that every dependency is justified.

use super::Violation;
use super::manifests::external_dependencies;
use super::source::{SourceFile, has_word};

/// The document that justifies each dependency.
const DEPENDENCIES: &str = "docs/dependencies.md";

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
