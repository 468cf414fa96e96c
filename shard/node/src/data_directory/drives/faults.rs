//! Confines the fault of a drive that has passed the checks of a start.
//!
//! Each later step of the start runs through [`StartWatch::run`], whose error names a drive that has broken. The start is then repeated,
//! and the checks find that drive broken. For the other drives, this is the same as a crash before that step.
//!
//! Invariants:
//! 1. A step changes only its own drive. A thread that is left behind then cannot change a drive that the broker uses.
//! 2. As in a running broker, only time in which another drive completes writes counts against a drive that hangs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, fs, io, thread};

use corelog_engine::broker::DriveWatch;
use corelog_engine::drive::{DriveIndex, DriveState};
use corelog_runtime::clock::Stopwatch;

use super::{FORMATTED_NAME, START_TIMEOUT, is_broken, metadata_store, read_probe, write_probe};
use crate::data_directory::{IDENTITY_NAME, ignore_not_found};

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

    /// Whether `error` names a drive.
    pub(crate) fn are_named_by(error: &io::Error) -> bool {
        Self::of(error).count() > 0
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

/// Notices that a drive hangs during a start, by comparing it with the other data directories of its broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartWatch {
    paths: Arc<[PathBuf]>,
    timeout: Duration,
}

impl StartWatch {
    /// Watches the directories at the absolute `paths`.
    pub(super) fn new<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        Self {
            paths: paths.into_iter().cloned().collect(),
            timeout: START_TIMEOUT,
        }
    }

    /// Runs `step` on a thread that is left behind if the drive at `path` stops responding.
    ///
    /// # Errors
    /// [`BrokenDrives`] if the drive is at fault, and otherwise the error of `step`.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        path: &Path,
        step: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let thread = spawn(path, step)?;
        while !is_done_within(PROBE_INTERVAL, || thread.is_finished()) {
            self.check_responds(path)?;
        }
        join(thread, path)?.map_err(|error| self.diagnose(path, error))
    }

    /// Runs a short `operation` on a thread that is left behind if it hangs. The error is then `TimedOut`.
    pub(crate) fn with_timeout<T: Send + 'static>(
        &self,
        path: &Path,
        operation: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let thread = spawn(path, operation)?;
        self.wait_for(path, || thread.is_finished())?;
        join(thread, path)?
    }

    /// Waits for an operation on the drive at `path`. While no other drive works, the wait has no limit.
    ///
    /// # Errors
    /// `TimedOut`, if the drive hangs.
    pub(crate) fn wait_for(&self, path: &Path, is_done: impl Fn() -> bool) -> io::Result<()> {
        let others = Vec::from_iter(self.paths.iter().filter(|other| *other != path));
        let mut probes = Vec::from_iter(others.iter().map(|_| None));
        // The awaited drive is the first, and never completes a probe.
        let states = std::iter::repeat_n(DriveState::Online, 1 + others.len());
        let mut watch = DriveWatch::new(states, self.timeout.as_millis() as u64);
        let stopwatch = Stopwatch::start();
        let mut has_warned = false;
        while !is_done_within(Duration::from_millis(DriveWatch::ROUND_MS), &is_done) {
            let indexes = DriveIndex::all(1 + others.len()).skip(1);
            for ((index, other), probe) in indexes.zip(&others).zip(&mut probes) {
                if let Some(ended) = probe.take_if(|probe| JoinHandle::is_finished(probe)) {
                    watch.on_probe(index, matches!(ended.join(), Ok(Ok(()))));
                }
                if probe.is_none() {
                    *probe = spawn(other, probe_if_mounted).ok();
                }
            }
            if watch
                .end_round()
                .contains(&(DriveIndex(0), DriveState::Failed))
            {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if !has_warned && stopwatch.elapsed() > 2 * self.timeout {
                has_warned = true;
                let path = path.display();
                tracing::warn!(%path, "waiting for a drive that hangs, because no other drive completes writes; check the drives and their controller");
            }
        }
        Ok(())
    }

    /// Fails with [`BrokenDrives`] if a write to the drive at `path` hangs or returns a device error.
    pub(crate) fn check_responds(&self, path: &Path) -> io::Result<()> {
        match self.with_timeout(path, write_probe) {
            Err(error) if is_broken(&error) => Err(blame(path, &error)),
            _ => Ok(()),
        }
    }

    /// Turns the error of a step into [`BrokenDrives`] if the drive at `path` is at fault.
    pub(crate) fn diagnose(&self, path: &Path, error: io::Error) -> io::Error {
        let examine = |path: &Path| {
            write_probe(path)?;
            read_probe(path)?;
            ignore_not_found(metadata_store::read_bytes(path).map(drop))
        };
        // An error without a code may be about the contents, such as a store of a newer build.
        let is_at_fault = is_broken(&error)
            && (error.raw_os_error().is_some()
                || self
                    .with_timeout(path, examine)
                    .is_err_and(|error| is_broken(&error)));
        if is_at_fault {
            blame(path, &error)
        } else {
            error
        }
    }
}

/// Like [`write_probe`], but leaves alone a directory that may be the mount point of a missing drive, or has
/// another format version.
fn probe_if_mounted(path: &Path) -> io::Result<()> {
    super::check_version(path)?;
    fs::metadata(path.join(IDENTITY_NAME)).or_else(|_| fs::metadata(path.join(FORMATTED_NAME)))?;
    write_probe(path)
}

fn spawn<T: Send + 'static>(
    path: &Path,
    operation: impl FnOnce(&Path) -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let path = path.to_owned();
    thread::Builder::new().spawn(move || operation(&path))
}

fn join<T>(thread: JoinHandle<T>, path: &Path) -> io::Result<T> {
    thread.join().map_err(|_| {
        let path = path.display();
        io::Error::other(format!("a thread panicked while it used {path}"))
    })
}

fn is_done_within(timeout: Duration, is_done: impl Fn() -> bool) -> bool {
    let stopwatch = Stopwatch::start();
    while !is_done() && stopwatch.elapsed() < timeout {
        // Most operations take much less than a millisecond.
        thread::sleep((stopwatch.elapsed() / 4).min(Duration::from_millis(1)));
    }
    is_done()
}

fn blame(path: &Path, error: &io::Error) -> io::Error {
    let mut broken = BrokenDrives::default();
    broken.insert(path, error);
    io::Error::other(broken)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs::File;

    use corelog_engine::ids::DriveId;
    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::super::PROBE_NAME;
    use super::*;
    use crate::randomness::random_id;

    #[test]
    fn hung_drive_is_blamed_only_while_another_works() {
        let root = std::env::temp_dir().join(format!("corelog-watch-{}", DriveId(random_id())));
        let paths = ["hung", "stalled", "empty"].map(|name| root.join(name));
        for path in &paths {
            fs::create_dir_all(path).unwrap();
        }
        fs::write(paths[1].join(FORMATTED_NAME), "").unwrap();
        // A pipe without a reader blocks its writers.
        let [hung, stalled] = [0, 1].map(|index| paths[index].join(PROBE_NAME));
        for probe in [&hung, &stalled] {
            mkfifoat(CWD, probe, Mode::RWXU).unwrap();
        }
        let watch = StartWatch {
            timeout: Duration::from_secs(2),
            ..StartWatch::new(&paths)
        };
        let check = spawn(&paths[0], move |path| watch.check_responds(path)).unwrap();
        thread::sleep(Duration::from_secs(5));
        assert!(!check.is_finished());

        let _reader = File::open(&stalled).unwrap();
        fs::remove_file(&stalled).unwrap();
        let broken = BrokenDrives::of(&check.join().unwrap().unwrap_err());
        assert_eq!(Vec::from_iter(broken.0.keys()), [&paths[0]]);
        assert!(!paths[2].join(PROBE_NAME).exists());
        // The last probe may still create its file during the first attempt.
        let remove = || fs::remove_dir_all(&root);
        remove().or_else(|_| remove()).unwrap();
    }
}
