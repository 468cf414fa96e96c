//! Detects host problems that impair a broker, and reports the impact and remedy of each.
//!
//! Unreadable values produce no findings.

mod disks;
mod directory;
mod machine;
mod network;

use serde::Serialize;

use super::Report;

/// The severity of a finding, ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The broker cannot start or can lose acknowledged records.
    Critical,
    /// The broker works, but with reduced or less consistent performance.
    Warning,
    /// Informational. The configuration may be intentional.
    Hint,
}

impl Severity {
    /// The display name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Hint => "hint",
        }
    }
}

/// A problem detected on the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The severity.
    pub severity: Severity,
    /// A stable identifier, such as `disk.scheduler`.
    pub id: &'static str,
    /// The detected condition.
    pub condition: String,
    /// The impact on a broker.
    pub impact: String,
    /// The recommended fix, as a command where possible.
    pub remedy: String,
}

fn finding(
    severity: Severity,
    id: &'static str,
    condition: impl Into<String>,
    impact: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    Finding {
        severity,
        id,
        condition: condition.into(),
        impact: impact.into(),
        remedy: remedy.into(),
    }
}

/// Runs all checks and returns the findings, most severe first.
pub(super) fn check(report: &Report) -> Vec<Finding> {
    let mut findings = Vec::new();
    machine::check(report, &mut findings);
    directory::check(report, &mut findings);
    disks::check(report, &mut findings);
    network::check(report, &mut findings);
    findings.sort_by_key(|finding| finding.severity);
    findings
}
