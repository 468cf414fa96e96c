//! Confines the fault of a drive that has passed the checks of a start.
//!
//! Each later step of the start runs through [`on_drive`], whose error names a drive that has broken. The start is then repeated, and
//! the checks find that drive broken. For the other drives, this is the same as a crash before that step.
//!
//! Invariant: a step changes only its own drive. A thread that is left behind then cannot change a drive that the broker uses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io, thread};

use super::{finishes_within, is_broken, metadata_store, read_probe, with_timeout, write_probe};
use crate::data_directory::ignore_not_found;

/// The time between two probes of a drive while a step runs on it. The step itself may take any time.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The drives that broke during a start: their absolute paths and the causes.
#[derive(Clone, Debug, Default)]
pub struct BrokenDrives(BTreeMap<PathBuf, String>);

impl BrokenDrives {
    /// The drives that `error` names. Most errors name none.
    pub(crate) fn of(error: &io::Error) -> Self {
        let named = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<Self>());
        named.cloned().unwrap_or_default()
    }

    pub(crate) fn insert(&mut self, path: &Path, cause: &dyn fmt::Display) {
        self.0.insert(path.to_owned(), cause.to_string());
    }

    /// Adds `others`, and returns whether any of them is new.
    pub(crate) fn merge(&mut self, others: &Self) -> bool {
        let before = self.count();
        self.0.extend(others.0.clone());
        self.count() > before
    }

    pub(crate) fn cause(&self, path: &Path) -> Option<&str> {
        self.0.get(path).map(String::as_str)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Display for BrokenDrives {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let drives = self.0.iter();
        let drives = drives.map(|(path, cause)| format!("{}: {cause}", path.display()));
        f.write_str(&Vec::from_iter(drives).join("; "))
    }
}

impl std::error::Error for BrokenDrives {}

/// Runs `step` on a thread that is left behind if the drive at `path` stops responding.
///
/// # Errors
/// [`BrokenDrives`] if the drive is at fault, and otherwise the error of `step`.
pub(crate) fn on_drive<T: Send + 'static>(
    path: &Path,
    step: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let owned = path.to_owned();
    let thread = thread::Builder::new().spawn(move || step(&owned))?;
    while !finishes_within(&thread, PROBE_INTERVAL) {
        check_responds(path)?;
    }
    match thread.join() {
        Ok(result) => result.map_err(|error| diagnose(path, error)),
        Err(_) => Err(io::Error::other(format!(
            "a thread panicked while it used {}",
            path.display()
        ))),
    }
}

/// Fails with [`BrokenDrives`] if a write to the drive at `path` hangs or returns a device error.
pub(crate) fn check_responds(path: &Path) -> io::Result<()> {
    match with_timeout(path, write_probe) {
        Err(error) if is_broken(&error) => Err(blame(path, &error)),
        _ => Ok(()),
    }
}

/// Turns the error of a step into [`BrokenDrives`] if the drive at `path` is at fault.
pub(crate) fn diagnose(path: &Path, error: io::Error) -> io::Error {
    let examine = |path: &Path| {
        write_probe(path)?;
        read_probe(path)?;
        ignore_not_found(metadata_store::read_bytes(path).map(drop))
    };
    // An error without a code may be about the contents, such as a store of a newer build.
    let is_at_fault = is_broken(&error)
        && (error.raw_os_error().is_some()
            || with_timeout(path, examine).is_err_and(|error| is_broken(&error)));
    if is_at_fault {
        blame(path, &error)
    } else {
        error
    }
}

fn blame(path: &Path, error: &io::Error) -> io::Error {
    let mut broken = BrokenDrives::default();
    broken.insert(path, error);
    io::Error::other(broken)
}
