//! Checks that alerts and the dashboard use existing metrics, and that every alert is documented.

use std::collections::BTreeSet;

use super::Violation;
use super::source::SourceFile;

/// Alert rules, their tests and the dashboard.
const MONITORING_DIRECTORY: &str = "docs/monitoring/";
/// The metrics reference. A test in `corelog-shard` compares it with the metrics that a broker
/// exports.
const REFERENCE: &str = "docs/metrics.md";
/// The operations guide, which has a row for every alert.
const GUIDE: &str = "docs/operations.md";

/// Reports metrics that alert rules or the dashboard use but the reference does not list.
pub fn check_monitored_metrics(files: &[SourceFile]) -> Vec<Violation> {
    let reference = file_text(files, REFERENCE).lines();
    let rows = reference.filter(|line| line.starts_with("| `corelog_"));
    let known: BTreeSet<&str> = rows
        .filter_map(|line| line.split('|').nth(1))
        .flat_map(|cell| cell.split('`'))
        .collect();
    let mut violations = Vec::new();
    for (file, line_number, line) in monitoring_lines(files) {
        for word in
            line.split(|character: char| !character.is_ascii_alphanumeric() && character != '_')
        {
            let metric = word.strip_suffix("_bucket").unwrap_or(word);
            if word.starts_with("corelog_") && !known.contains(metric) {
                let reason = format!("{REFERENCE} has no metric `{metric}`");
                violations.push(Violation::new(&file.path, line_number, reason));
            }
        }
    }
    violations
}

/// Reports alerts that are missing from the operations guide.
pub fn check_alerts_documented(files: &[SourceFile]) -> Vec<Violation> {
    let guide = file_text(files, GUIDE);
    let alerts = monitoring_lines(files).filter_map(|(file, line_number, line)| {
        let name = line.trim().strip_prefix("- alert: ")?;
        Some((file, line_number, name))
    });
    alerts
        .filter(|(_, _, name)| !guide.contains(&format!("| `{name}` |")))
        .map(|(file, line_number, name)| {
            let reason = format!("{GUIDE} has no row with instructions for alert `{name}`");
            Violation::new(&file.path, line_number, reason)
        })
        .collect()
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
    fn detects_unknown_metric_and_undocumented_alert() {
        let files = [
            SourceFile::new(REFERENCE, "| `corelog_a_total`, `corelog_b_seconds` | |\n"),
            SourceFile::new(GUIDE, "| `Known` | do it |\n"),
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
        assert_eq!(lines(check_alerts_documented(&files)), [3]);
    }
}
