//! Architecture checks. Each check maps the repository's files to a list of violations.
//!
//! `ARCHITECTURE.md` gives the reason for each rule. Update that document when you change a rule
//! here.

mod documents;
mod manifests;
mod modules;
mod monitoring;
pub mod rules;
mod service_layer;
pub mod source;

use std::fmt;
use std::fs;
use std::io;
use std::path::Path;

use source::SourceFile;

pub use documents::check_dependencies_documented;
pub use manifests::{
    check_crate_layering, check_lints_inherited, check_tuning_below_tools, check_versions_pinned,
};
pub use modules::{check_module_cycles, check_module_layers};
pub use monitoring::{
    check_alerts_documented, check_alerts_tested, check_features_monitored, check_monitored_metrics,
};
pub use service_layer::check_service_internals;

/// A rule violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Path relative to the repository root.
    pub path: String,
    /// Line number, starting at 1.
    pub line: usize,
    /// Description of the problem and its remedy.
    pub reason: String,
}

impl Violation {
    fn new(path: &str, line: usize, reason: impl Into<String>) -> Self {
        Self {
            path: path.to_owned(),
            line,
            reason: reason.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}: {}", self.path, self.line, self.reason)
    }
}

/// Reads every text file under `root`, sorted by path. Skips files that are not UTF-8.
///
/// # Errors
/// Fails if a directory cannot be read.
pub fn read_repository(root: &Path) -> io::Result<Vec<SourceFile>> {
    let mut files = Vec::new();
    read_directory(root, "", &mut files)?;
    files.sort_by(|left, right| left.path.cmp(&right.path));
    Ok(files)
}

fn read_directory(root: &Path, relative_path: &str, files: &mut Vec<SourceFile>) -> io::Result<()> {
    for entry in fs::read_dir(root.join(relative_path))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if relative_path.is_empty() {
            name.clone()
        } else {
            format!("{relative_path}/{name}")
        };
        if entry.file_type()?.is_dir() {
            if !matches!(
                name.as_str(),
                ".git" | ".venv" | "target" | "__pycache__" | "node_modules"
            ) {
                read_directory(root, &path, files)?;
            }
        } else if let Ok(text) = fs::read_to_string(entry.path()) {
            files.push(SourceFile { path, text });
        }
    }
    Ok(())
}
