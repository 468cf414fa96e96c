//! Progress bars and cancellation of hardware measurements.

use std::io;
use std::path::Path;

use corelog_cli::failure::Failure;
use corelog_cli::output::{Output, Unit};
use corelog_cli::signals::stop_on_signal;
use corelog_hardware::Progress;

/// Runs `measure` with a progress bar, and cancels it on a signal.
pub fn with_progress<T>(
    output: &Output,
    measure: impl FnOnce(Progress) -> T,
) -> Result<T, Failure> {
    let bar = output.progress(Some(0), Unit::Steps);
    let stop = stop_on_signal()?;
    // The bar clears itself when it is dropped.
    Ok(measure(Box::new(move |done, steps| {
        bar.set_length(steps as u64);
        bar.set_position(done as u64);
        !stop.is_requested()
    })))
}

/// Like [`with_progress`], and removes `data_dir` afterward if the measurement created it.
pub fn measure_in<T>(
    data_dir: &Path,
    output: &Output,
    measure: impl FnOnce(Progress) -> io::Result<T>,
) -> Result<T, Failure> {
    let is_new = !data_dir.exists();
    let result = with_progress(output, measure)?;
    if is_new {
        // This removes the directory only if it is empty.
        let _ = std::fs::remove_dir(data_dir);
    }
    result.map_err(|error| {
        Failure::new(format!(
            "measurement in {} failed: {error}; the directory must be writable, support direct \
             I/O and have 512 MiB free",
            data_dir.display()
        ))
    })
}

/// The error for a measurement that was interrupted before its first result.
pub fn no_results_error() -> Failure {
    Failure::new("interrupted before anything was measured")
}
