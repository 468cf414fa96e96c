//! Cancels measurements gracefully on a signal.

use std::io;
use std::path::{Path, PathBuf};

use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::{StopRequest, runtime};

/// Runs `measure` on a blocking thread. The callback passed to it returns `false` once a signal has
/// requested shutdown.
pub fn run_cancelable<T: Send + 'static>(
    measure: impl FnOnce(Box<dyn Fn() -> bool + Send>) -> T + Send + 'static,
) -> Result<T, Failure> {
    runtime()?.block_on(async {
        let stop = StopRequest::listen()?;
        let should_continue = Box::new(move || !stop.is_requested());
        let result = tokio::task::spawn_blocking(move || measure(should_continue)).await;
        result.map_err(|error| Failure::new(format!("the measurement thread failed: {error}")))
    })
}

/// A callback that receives the completed and total step counts and returns whether to continue.
pub type Progress = Box<dyn Fn(usize, usize) -> bool + Send>;

/// Like [`run_cancelable`], with a progress bar and a directory on the measured disk. The directory
/// is removed afterward if the measurement created it.
pub fn run_cancelable_in<T: Send + 'static>(
    data_dir: &Path,
    output: &Output,
    measure: impl FnOnce(PathBuf, Progress) -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let is_new = !data_dir.exists();
    let bar = output.progress(Some(0), Unit::Steps);
    let (progress_bar, directory) = (bar.clone(), data_dir.to_owned());
    let result = run_cancelable(move |should_continue| {
        let progress = move |done: usize, steps: usize| {
            progress_bar.set_length(steps as u64);
            progress_bar.set_position(done as u64);
            should_continue()
        };
        measure(directory, Box::new(progress))
    })?;
    bar.finish_and_clear();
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
