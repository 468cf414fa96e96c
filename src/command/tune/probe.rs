//! `tune probe`: inspects the machine and reports problems.

mod facts;

use std::path::PathBuf;

use anstyle::{AnsiColor, Style};
use clap::Args;
use corelog_shard::BrokerOptions;
use corelog_tuning::probe::{Finding, Report, Severity};

use crate::command::broker::cores;
use crate::failure::Failure;
use crate::output::Output;

/// Line width. Remedies are never wrapped, so that they can be pasted into a shell.
const COLUMNS: usize = 100;

/// Indentation of continuation lines.
const INDENT: usize = 12;

/// Arguments of `tune probe`.
#[derive(Args, Debug)]
pub struct ProbeArguments {
    /// The broker's intended data directory. It does not have to exist.
    #[arg(long, default_value = "corelog-data")]
    data_dir: PathBuf,
    /// The broker's intended number of cores; 0 uses all available CPUs.
    #[arg(long, default_value_t = 0)]
    cores: usize,
}

/// Probes the machine and prints its properties and the findings.
pub fn run(arguments: &ProbeArguments, output: &Output) -> Result<(), Failure> {
    let options = BrokerOptions {
        cores: cores(arguments.cores),
        ..BrokerOptions::new(&arguments.data_dir)
    };
    if !arguments.data_dir.exists() {
        output.note(&format!(
            "{} does not exist; probing the disk on which it would be created",
            arguments.data_dir.display()
        ));
    }
    let report = corelog_hardware::tune_probe(&options)
        .map_err(|error| Failure::io(arguments.data_dir.display(), &error))?;
    output.result(&report, format_report)
}

fn format_report(report: &Report) -> String {
    let bold = Style::new().bold();
    let facts = facts::lines(report).into_iter().map(|(name, fact)| {
        let fact = wrap(&fact);
        format!("{bold}{name:<INDENT$}{bold:#}{fact}")
    });
    let summary = match report.findings.len() {
        0 => String::from("No problems found."),
        1 => String::from("1 finding:"),
        count => format!("{count} findings, most severe first:"),
    };
    let findings = report.findings.iter().map(format_finding);
    let facts: Vec<String> = facts.collect();
    let parts = [facts.join("\n"), summary].into_iter().chain(findings);
    parts.collect::<Vec<_>>().join("\n\n")
}

fn format_finding(finding: &Finding) -> String {
    let color = match finding.severity {
        Severity::Critical => AnsiColor::Red,
        Severity::Warning => AnsiColor::Yellow,
        Severity::Hint => AnsiColor::Cyan,
    };
    let style = color.on_default().bold();
    let Finding {
        id,
        condition,
        impact,
        remedy,
        ..
    } = finding;
    let severity = finding.severity.name();
    let condition = wrap(&format!("{condition} ({id})"));
    let impact = wrap(impact);
    format!(
        "{style}{severity:<INDENT$}{style:#}{condition}\n{:<INDENT$}{impact}\n{:<INDENT$}{remedy}",
        "  impact", "  remedy"
    )
}

/// Wraps text at word boundaries and indents all lines but the first.
fn wrap(text: &str) -> String {
    let mut wrapped = String::new();
    let mut column = INDENT;
    for word in text.split(' ') {
        let width = word.chars().count();
        if column > INDENT && column + 1 + width > COLUMNS {
            wrapped.push('\n');
            wrapped.push_str(&" ".repeat(INDENT));
            column = INDENT;
        } else if column > INDENT {
            wrapped.push(' ');
            column += 1;
        }
        wrapped.push_str(word);
        column += width;
    }
    wrapped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraps_at_word_boundaries_with_hanging_indent() {
        let text = "word ".repeat(60);
        let lines = wrap(text.trim_end());
        assert!(lines.lines().count() > 1);
        for (index, line) in lines.lines().enumerate() {
            let before = if index == 0 { INDENT } else { 0 };
            assert!(before + line.len() <= COLUMNS, "{line}");
            assert_eq!(index > 0, line.starts_with(&" ".repeat(INDENT)));
        }
        let joined: Vec<&str> = lines.split_whitespace().collect();
        assert_eq!(joined.join(" "), text.trim_end());
    }
}
