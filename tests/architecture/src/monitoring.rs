//! Checks that alerts and the dashboard use existing metrics and cover every feature, and that every alert is
//! documented and tested.

use std::collections::BTreeSet;

use super::Violation;
use super::source::{SourceFile, has_word};

/// Alert and recording rules, their tests and the dashboard.
const MONITORING_DIRECTORY: &str = "docs/monitoring/";
/// The metrics reference. A test in `corelog-service` generates it.
const REFERENCE: &str = "docs/metrics.md";
/// Also the references of the canary and the mirror, which have tests of their own.
const REFERENCES: [&str; 3] = [REFERENCE, "docs/canary.md", "docs/mirror.md"];
const ALERTS: &str = "docs/monitoring/alerts.yaml";
const ALERT_TESTS: &str = "docs/monitoring/alerts-test.yaml";
const DASHBOARD: &str = "docs/monitoring/dashboard.json";
/// Has a section for every alert: first the pages, then the tickets.
const RUNBOOKS: &str = "docs/runbooks.md";
/// Where the Debian package installs it.
const RUNBOOK_URL: &str = "file:///usr/share/doc/corelog/docs/runbooks.md";

/// Reports metrics that alert rules or the dashboard use but the reference does not list.
pub fn check_monitored_metrics(files: &[SourceFile]) -> Vec<Violation> {
    let reference = REFERENCES
        .iter()
        .flat_map(|path| file_text(files, path).lines());
    let rows = reference.filter(|line| line.starts_with("| `corelog_"));
    let known: BTreeSet<&str> = rows
        .filter_map(|line| line.split('|').nth(1))
        .flat_map(|cell| cell.split('`'))
        .collect();
    let mut violations = Vec::new();
    for (file, line_number, line) in monitoring_lines(files) {
        // The name of a recorded series has colons, and so does not start like a metric.
        for word in line.split(|character: char| {
            !character.is_ascii_alphanumeric() && !matches!(character, '_' | ':')
        }) {
            let metric = word.strip_suffix("_bucket").unwrap_or(word);
            if word.starts_with("corelog_") && !known.contains(metric) {
                let reason = format!("{REFERENCE} has no metric `{metric}`");
                violations.push(Violation::new(&file.path, line_number, reason));
            }
        }
    }
    violations
}

/// Reports alerts that do not link to their runbook, or whose runbook is not listed under their severity.
pub fn check_alerts_documented(files: &[SourceFile]) -> Vec<Violation> {
    let runbooks = file_text(files, RUNBOOKS);
    let (pages, tickets) = runbooks.split_once("\n## Tickets\n").unwrap_or_default();
    let lines = Vec::from_iter(file_text(files, ALERTS).lines().map(str::trim).zip(1..));
    let mut violations = Vec::new();
    for rule in lines.chunk_by(|_, (next, _)| !next.starts_with("- alert: ")) {
        let (first, number) = rule[0];
        let Some(name) = first.strip_prefix("- alert: ") else {
            continue;
        };
        let has_line = |expected: &str| rule.iter().any(|(line, _)| *line == expected);
        let link = format!("runbook_url: {RUNBOOK_URL}#{}", name.to_lowercase());
        if !has_line(&link) {
            let reason = format!("alert `{name}` lacks the annotation `{link}`");
            violations.push(Violation::new(ALERTS, number, reason));
        }
        let is_documented = |severity: &str, part: &str| {
            has_line(&format!("labels: {{severity: {severity}}}"))
                && part.contains(&format!("\n### {name}\n"))
        };
        if !is_documented("page", pages) && !is_documented("ticket", tickets) {
            let reason = format!("{RUNBOOKS} has no section `{name}` under the alert's severity");
            violations.push(Violation::new(ALERTS, number, reason));
        }
    }
    violations
}

/// Reports alerts that no test of the rules expects to fire.
pub fn check_alerts_tested(files: &[SourceFile]) -> Vec<Violation> {
    let tests = file_text(files, ALERT_TESTS);
    let lines = file_text(files, ALERTS).lines().zip(1..);
    lines
        .filter_map(|(line, number)| Some((line.trim().strip_prefix("- alert: ")?, number)))
        .filter(|(name, _)| !has_word(tests, name))
        .map(|(name, number)| {
            let reason = format!("{ALERT_TESTS} has no test of alert `{name}`");
            Violation::new(ALERTS, number, reason)
        })
        .collect()
}

/// Reports sections of the metrics references whose metrics appear in no panel, or in no alert.
pub fn check_features_monitored(files: &[SourceFile]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for reference in REFERENCES {
        let lines = Vec::from_iter(file_text(files, reference).lines().zip(1..));
        for section in lines.chunk_by(|_, (next, _)| !next.starts_with("## ")) {
            let rows = section
                .iter()
                .filter(|line| line.0.starts_with("| `corelog_"));
            let cells = rows.filter_map(|(row, _)| row.split('|').nth(1));
            let metrics = Vec::from_iter(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
            for path in [DASHBOARD, ALERTS] {
                let text = file_text(files, path).replace("_bucket", "");
                if !metrics.is_empty() && !metrics.iter().any(|metric| has_word(&text, metric)) {
                    let reason = format!("{path} uses no metric of this section");
                    violations.push(Violation::new(reference, section[0].1, reason));
                }
            }
        }
    }
    violations
}

fn file_text<'files>(files: &'files [SourceFile], path: &str) -> &'files str {
    let file = files.iter().find(|file| file.path == path);
    file.map_or("", |file| &file.text)
}

/// Iterates over the lines of the monitoring files, with their line numbers.
fn monitoring_lines(files: &[SourceFile]) -> impl Iterator<Item = (&SourceFile, usize, &str)> {
    let monitoring_files = files
        .iter()
        .filter(|file| file.path.starts_with(MONITORING_DIRECTORY));
    monitoring_files.flat_map(|file| {
        let lines = file.text.lines().enumerate();
        lines.map(move |(index, line)| (file, index + 1, line))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_unknown_metric() {
        let files = [
            SourceFile::new(REFERENCE, "| `corelog_a_total`, `corelog_b_seconds` | |\n"),
            SourceFile::new(
                "docs/monitoring/alerts.yaml",
                "  - alert: Known\n    expr: rate(corelog_a_total[5m]) + corelog_b_seconds_bucket\n  \
                 - alert: New\n    expr: corelog_c{x=\"corelog\"} > 0\n",
            ),
        ];
        let lines = |violations: Vec<Violation>| {
            violations
                .iter()
                .map(|violation| violation.line)
                .collect::<Vec<_>>()
        };
        assert_eq!(lines(check_monitored_metrics(&files)), [4]);
    }

    #[test]
    fn detects_wrong_link_and_missing_runbook() {
        for (name, severity, anchor, expected) in [
            ("Urgent", "page", "urgent", 0),
            ("Later", "ticket", "later", 0),
            ("Later", "ticket", "urgent", 1),
            ("Later", "page", "later", 1),
            ("New", "ticket", "new", 1),
        ] {
            let rule = format!(
                "- alert: {name}\nlabels: {{severity: {severity}}}\nrunbook_url: {RUNBOOK_URL}#{anchor}\n"
            );
            let files = [
                SourceFile::new(RUNBOOKS, "\n### Urgent\n\n## Tickets\n\n### Later\n"),
                SourceFile::new(ALERTS, &rule),
            ];
            assert_eq!(check_alerts_documented(&files).len(), expected, "{rule}");
        }
    }

    #[test]
    fn detects_unmonitored_section_and_untested_alert() {
        let reference = "## A\n| `corelog_a` |\n## B\n| `corelog_b`, `corelog_c` |\n## Text\n";
        let files = [
            SourceFile::new(REFERENCE, reference),
            SourceFile::new(DASHBOARD, "corelog_a + corelog_c_bucket"),
            SourceFile::new(ALERTS, "- alert: A\n  expr: corelog_a\n- alert: B\n"),
            SourceFile::new(ALERT_TESTS, "alertname=\"A\""),
        ];
        let unmonitored = check_features_monitored(&files);
        let untested = check_alerts_tested(&files);
        assert_eq!((unmonitored.len(), untested.len()), (1, 1));
        assert_eq!((unmonitored[0].line, untested[0].line), (3, 3));
    }
}
