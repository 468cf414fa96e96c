//! `tune probe`.

mod facts;

use std::path::PathBuf;

use anstyle::{AnsiColor, Style};
use clap::Args;
use corelog_shard::BrokerOptions;
use corelog_tuning::probe::{Finding, Grade, Report};

use crate::command::broker::cores;
use crate::failure::Failure;
use crate::output::Output;

/// Columns after which lines are broken. What may be pasted is never broken.
const COLUMNS: usize = 100;

/// Columns before what belongs to the line above.
const INDENT: usize = 12;

/// Arguments of `tune probe`.
#[derive(Args, Debug)]
pub struct ProbeArguments {
    /// The folder that a broker would keep its records in; it need not be there yet.
    #[arg(long, default_value = "corelog-data")]
    data_dir: PathBuf,
    /// Cores that it would run on; 0 takes every CPU that the process may use.
    #[arg(long, default_value_t = 0)]
    cores: usize,
}

/// Looks at the machine, and prints what it is and what will hurt.
pub fn run(arguments: &ProbeArguments, output: &Output) -> Result<(), Failure> {
    let options = BrokerOptions {
        cores: cores(arguments.cores),
        ..BrokerOptions::new(&arguments.data_dir)
    };
    if !arguments.data_dir.exists() {
        output.note(&format!(
            "{} is not there yet: what follows is of the disk that it would be made on",
            arguments.data_dir.display()
        ));
    }
    let report = corelog_shard::tune_probe(&options)
        .map_err(|error| Failure::io(arguments.data_dir.display(), &error))?;
    output.result(&report, text)
}

fn text(report: &Report) -> String {
    let bold = Style::new().bold();
    let facts = facts::lines(report).into_iter().map(|(name, fact)| {
        let fact = wrapped(&fact);
        format!("{bold}{name:<INDENT$}{bold:#}{fact}")
    });
    let found = match report.findings.len() {
        0 => String::from("Nothing was found that would hurt a broker."),
        1 => String::from("1 finding:"),
        count => format!("{count} findings, the worst first:"),
    };
    let findings = report.findings.iter().map(told);
    let facts: Vec<String> = facts.collect();
    let parts = [facts.join("\n"), found].into_iter().chain(findings);
    parts.collect::<Vec<_>>().join("\n\n")
}

fn told(finding: &Finding) -> String {
    let colour = match finding.grade {
        Grade::Stops => AnsiColor::Red,
        Grade::Slows => AnsiColor::Yellow,
        Grade::Hint => AnsiColor::Cyan,
    };
    let style = colour.on_default().bold();
    let Finding {
        about,
        found,
        costs,
        remedy,
        ..
    } = finding;
    let grade = finding.grade.name();
    let found = wrapped(&format!("{found} ({about})"));
    let costs = wrapped(costs);
    format!(
        "{style}{grade:<INDENT$}{style:#}{found}\n{:<INDENT$}{costs}\n{:<INDENT$}{remedy}",
        "  costs", "  remedy"
    )
}

/// The text in lines, all but the first with the indent before them.
fn wrapped(text: &str) -> String {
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
    fn long_lines_are_broken_between_words_and_stay_behind_the_indent() {
        let text = "word ".repeat(60);
        let lines = wrapped(text.trim_end());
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
