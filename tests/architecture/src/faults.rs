//! Checks that every single-broker fault in `docs/faults.md` references an existing test.

use super::Violation;
use super::source::{SourceFile, code_only};

const FAULTS: &str = "docs/faults.md";

/// The sections whose rows must reference tests.
const SECTIONS: [&str; 8] = [
    "Log and disk",
    "Offsets, time, retention",
    "Producers, groups, input",
    "Share groups",
    "Dead letters",
    "Tiered storage",
    "Quotas",
    "Authentication and authorization",
];

/// Reports rows that reference no test or a nonexistent test.
///
/// The last cell of a row must list `path` `name` pairs in backticks.
pub fn check_fault_coverage(files: &[SourceFile]) -> Vec<Violation> {
    let Some(document) = files.iter().find(|file| file.path == FAULTS) else {
        return vec![Violation::new(FAULTS, 1, "the list of faults is missing")];
    };
    let mut violations = Vec::new();
    let mut sections_found = 0;
    let mut in_section = false;
    for (index, line) in document.text.lines().enumerate() {
        if let Some(title) = line.strip_prefix("## ") {
            in_section = SECTIONS.contains(&title.trim());
            sections_found += usize::from(in_section);
        }
        if !in_section || !line.starts_with('|') {
            continue;
        }
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let is_header = cells[0] == "kind" || cells[0].starts_with("---");
        if is_header {
            continue;
        }
        let error = match cells[..] {
            [_, _, _, tests] => check_tests_cell(tests, files),
            _ => Some(format!("row has {} cells, expected 4", cells.len())),
        };
        if let Some(reason) = error {
            let reason = format!("\"{}\": {reason}", cells[0]);
            violations.push(Violation::new(FAULTS, index + 1, reason));
        }
    }
    if sections_found < SECTIONS.len() {
        let reason = format!("found only {sections_found} of the sections {SECTIONS:?}");
        violations.push(Violation::new(FAULTS, 1, reason));
    }
    violations
}

/// Returns an error message if the cell is invalid.
fn check_tests_cell(tests: &str, files: &[SourceFile]) -> Option<String> {
    let spans: Vec<&str> = tests.split('`').skip(1).step_by(2).collect();
    if spans.is_empty() || !spans.len().is_multiple_of(2) {
        return Some("expected tests as `path` `name` pairs".to_owned());
    }
    spans.chunks(2).find_map(|pair| {
        let path = pair[0];
        let name = pair[1];
        let Some(file) = files.iter().find(|file| file.path == path) else {
            return Some(format!("`{path}` does not exist"));
        };
        (!has_test(&file.text, name)).then(|| format!("`{path}` has no test `{name}`"))
    })
}

/// Whether `text` defines a `#[test]` function called `name`.
fn has_test(text: &str, name: &str) -> bool {
    let code = code_only(text);
    let lines: Vec<&str> = code.lines().map(str::trim).collect();
    let signature = format!("fn {name}(");
    lines.iter().enumerate().any(|(index, line)| {
        let above = lines[..index].iter().rev();
        line.starts_with(&signature)
            && above
                .take_while(|line| line.starts_with("#[") || line.is_empty())
                .any(|line| *line == "#[test]")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(rows: &str) -> [SourceFile; 2] {
        let header = "| kind | smallest case | right outcome | tests |\n|---|---|---|---|\n";
        let sections = SECTIONS.map(|title| format!("## {title}\n\n{header}"));
        let text = format!(
            "{}## Replication\n\n| a | b | c |\n",
            sections.concat() + rows
        );
        let source = "#[test]\n#[ignore = \"slow\"]\nfn it_holds() {}\nfn no_test() {}\n";
        [
            SourceFile::new(FAULTS, &text),
            SourceFile::new("tests/tests/it.rs", source),
        ]
    }

    #[test]
    fn referenced_function_must_exist_and_be_a_test() {
        let rows = "| a | b | c | `tests/tests/it.rs` `it_holds` |\n";
        assert_eq!(check_fault_coverage(&files(rows)), []);
        for cell in [
            "",
            "none yet",
            "later",
            "`tests/tests/it.rs`",
            "`tests/tests/it.rs` `no_test`",
            "`tests/tests/it.rs` `it_hold`",
            "`tests/tests/gone.rs` `it_holds`",
            "`tests/tests/it.rs` `it_holds`, `tests/tests/it.rs` `gone`",
        ] {
            let violations = check_fault_coverage(&files(&format!("| a | b | c | {cell} |\n")));
            assert_eq!(violations.len(), 1, "{cell}: {violations:?}");
        }
        assert_eq!(
            check_fault_coverage(&files("| a | b | c |\n")).len(),
            1,
            "row without a tests cell"
        );
    }

    #[test]
    fn detects_missing_section() {
        assert!(!check_fault_coverage(&[]).is_empty());
        assert!(!check_fault_coverage(&[SourceFile::new(FAULTS, "## Log and disk\n")]).is_empty());
    }
}
