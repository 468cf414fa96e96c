//! `tune report`: renders a calibration as HTML.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use corelog_analysis::report::{Source, page};
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_tuning::calibration_file::{self, CalibrationFile};
use serde_json::json;

/// Arguments of `tune report`.
#[derive(Args, Debug)]
pub struct ReportArguments {
    /// File written by `corelog tune calibrate`.
    #[arg(value_name = "CALIBRATION")]
    calibration: PathBuf,
    /// A calibration to compare with, such as one from another machine or from before a change.
    #[arg(long, value_name = "CALIBRATION")]
    compare: Option<PathBuf>,
    /// Output file.
    #[arg(long, value_name = "FILE", default_value = "report.html")]
    html: PathBuf,
}

/// Writes the report and prints its path.
pub fn run(arguments: &ReportArguments, output: &Output) -> Result<(), Failure> {
    let read = |file: &Path| calibration_file::read(file).map_err(Failure::usage);
    let CalibrationFile { calibration, text } = read(&arguments.calibration)?;
    let compared = arguments.compare.as_deref();
    let other = compared.map(read).transpose()?;
    let files = [Some(arguments.calibration.as_path()), compared];
    if files
        .into_iter()
        .flatten()
        .any(|file| is_same_file(file, &arguments.html))
    {
        return Err(Failure::usage(format!(
            "{}: the report would replace a calibration file; choose a different path for --html",
            arguments.html.display()
        )));
    }
    let [name, other_name] = display_names(&arguments.calibration, compared);
    let primary = Source {
        name: &name,
        text: &text,
        calibration: &calibration,
    };
    let other = other
        .as_ref()
        .map(|CalibrationFile { calibration, text }| Source {
            name: &other_name,
            text,
            calibration,
        });
    fs::write(&arguments.html, page(primary, other))
        .map_err(|error| Failure::io(arguments.html.display(), &error))?;
    let file = arguments.html.display().to_string();
    output.result(
        &json!({ "file": file, "workloads": calibration.cells.len() }),
        |_| format!("wrote {file}; open it in a browser"),
    )
}

fn is_same_file(path: &Path, other: &Path) -> bool {
    match (fs::canonicalize(path), fs::canonicalize(other)) {
        (Ok(path), Ok(other)) => path == other,
        // A file that does not exist cannot be overwritten.
        _ => false,
    }
}

/// Labels for the two calibrations: their file names, or their paths if the file names are equal.
fn display_names(primary: &Path, other: Option<&Path>) -> [String; 2] {
    let short = |path: &Path| {
        path.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    let long = |path: &Path| path.display().to_string();
    match other {
        Some(other) if short(primary) == short(other) => [long(primary), long(other)],
        Some(other) => [short(primary), short(other)],
        None => [short(primary), String::new()],
    }
}
