//! `tune probe`: inspects the machine and reports problems.

mod facts;
mod machine;

use std::path::PathBuf;

use anstyle::{AnsiColor, Style};
use clap::Args;
use corelog_node::Settings;
use corelog_tuning::probe::{Finding, Report, Severity};

use crate::escape::Paint;
use crate::failure::Failure;
use crate::output::Output;
use crate::settings::{self, SettingFlags, to_failure};

/// Line width. Remedies are never wrapped, so that they can be pasted into a shell.
const COLUMNS: usize = 100;

/// Indentation of continuation lines.
const INDENT: usize = 12;

/// Arguments of `tune probe`.
#[derive(Args, Debug)]
pub struct ProbeArguments {
    /// The broker's configuration file, for its directories, CPUs and limits.
    #[arg(long)]
    config: Option<PathBuf>,
    /// The broker's intended data directory, by default corelog-data. It does not have to exist. Repeat the flag or
    /// use commas for several drives.
    #[arg(long, visible_alias = "data-dirs", value_delimiter = ',')]
    data_dir: Vec<PathBuf>,
    /// The broker's intended number of cores; 0 chooses it from the CPU topology.
    #[arg(long)]
    cores: Option<usize>,
    /// The CPUs of the broker's cores, such as 2-15,18-31.
    #[arg(long)]
    cpus: Option<String>,
    /// The directory that contains proc, sys, etc and var. For tests.
    #[arg(long, hide = true, default_value = "/")]
    root: PathBuf,
}

impl ProbeArguments {
    pub(super) fn root(&self) -> Result<PathBuf, Failure> {
        self.root
            .canonicalize()
            .map_err(|error| Failure::io(self.root.display(), &error))
    }

    /// Probes the machine for the broker that the arguments describe.
    pub(super) fn probe(&self, output: &Output) -> Result<Report, Failure> {
        let mut defaults = Settings::default();
        if self.config.is_none() {
            defaults.data_dir = PathBuf::from("corelog-data");
        }
        let mut flags = SettingFlags::default();
        let drives = Vec::from_iter(self.data_dir.iter().map(|path| path.to_string_lossy()));
        for (key, text) in [
            ("data_dirs", (!drives.is_empty()).then(|| drives.join(","))),
            ("cores", self.cores.map(|cores| cores.to_string())),
            ("cpus", self.cpus.clone()),
        ] {
            text.map_or(Ok(()), |text| flags.add(key, text))?;
        }
        let settings = settings::load(defaults, &flags, self.config.as_deref())?;
        let cores = settings.core_count().map_err(to_failure)?;
        let cpus = settings.cpu_list().map_err(to_failure)?;
        for path in settings.drive_paths().iter().filter(|path| !path.exists()) {
            output.note(&format!(
                "{} does not exist; probing the disk on which it would be created",
                path.display()
            ));
        }
        machine::probe(&settings, cores, &cpus, &self.root()?)
            .map_err(|error| Failure::new(error.to_string()))
    }
}

/// Probes the machine and prints its properties and the findings.
pub fn run(arguments: &ProbeArguments, output: &Output) -> Result<(), Failure> {
    output.result(&arguments.probe(output)?, format_report)
}

fn format_report(report: &Report) -> String {
    let bold = Paint(Style::new().bold());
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
    let style = Paint(color.on_default().bold());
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
