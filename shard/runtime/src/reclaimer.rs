//! Frees the blocks of large removed files gradually.
//!
//! Freeing a whole segment at once can stall the device for hundreds of milliseconds, above all with the mount option
//! `discard`. The replicas of a partition delete at the same time, so a quorum does not hide that. The file is therefore kept
//! open while it is removed, and then truncated in steps. If the process ends first, the kernel frees the rest.
//!
//! Invariants:
//! 1. A file is truncated only after its removal is durable.
//! 2. A file that has another link or another open descriptor, as during a backup, is not truncated.
//! 3. At most [`FILES_MAX`] files are kept open. Further ones are freed at once.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use crate::{BLOCK_BYTES, DrivePools, blocking, directory, sleep, spawn_local};

const FILES_MAX: usize = 16;
/// Smaller files are freed at once.
const FILE_BYTES_MIN: u64 = 32 << 20;

const STEP_INTERVAL: Duration = Duration::from_millis(25);
const STEP_BYTES_MIN: u64 = 1 << 20;
/// A step frees this fraction of the backlog, which therefore holds at most half a minute of any steady rate of removals.
const BACKLOG_STEPS: u64 = 1_200;

/// With less than this fraction of the volume available, each step frees a whole file. It is above the default low threshold.
const SCARCE_SPACE_DIVISOR: u64 = 16;

/// The `fcntl` command that selects the signal for a broken lease.
const F_SETSIG: libc::c_int = 10;

/// Frees the removed files of one core on one drive.
#[derive(Debug)]
pub struct Reclaimer {
    root: PathBuf,
    backlog: Rc<RefCell<Backlog>>,
}

#[derive(Debug, Default)]
struct Backlog {
    waiting: VecDeque<OpenFile>,
    /// The files that are open or being opened.
    files: usize,
    /// The bytes that remain to be freed. A task runs while there are any.
    bytes: u64,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    bytes: u64,
}

impl Reclaimer {
    /// Creates the reclaimer of the volume that has the directory `root`.
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.to_path_buf(),
            backlog: Rc::default(),
        }
    }

    /// Runs `removal`, which must durably remove or replace the files at `paths`, and frees the large ones in the background.
    ///
    /// # Errors
    /// That of `removal`.
    pub async fn free_after(
        &self,
        mut paths: Vec<PathBuf>,
        removal: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        paths.truncate(FILES_MAX - self.backlog.borrow().files);
        let reserved = paths.len();
        if reserved == 0 {
            return removal.await;
        }
        self.backlog.borrow_mut().files += reserved;
        let open = move || Vec::from_iter(paths.iter().filter_map(|path| open_large(path)));
        let mut files = blocking(open).await;
        let result = removal.await;
        if result.is_err() {
            // The files may return after a crash (invariant 1). Closing them can block.
            let kept = std::mem::take(&mut files);
            blocking(move || drop(kept)).await;
        }
        let mut backlog = self.backlog.borrow_mut();
        backlog.files -= reserved - files.len();
        if backlog.bytes == 0 && !files.is_empty() {
            let task = Box::pin(free_all(self.root.clone(), Rc::clone(&self.backlog)));
            spawn_local(DrivePools::current().scope(task)).detach();
        }
        backlog.bytes += files.iter().map(|open| open.bytes).sum::<u64>();
        backlog.waiting.extend(files);
        result
    }
}

/// A file that cannot be opened is freed by its removal.
fn open_large(path: &Path) -> Option<OpenFile> {
    let file = OpenOptions::new().write(true).open(path).ok()?;
    let bytes = file.metadata().ok()?.len();
    (bytes >= FILE_BYTES_MIN).then_some(OpenFile { file, bytes })
}

async fn free_all(root: PathBuf, backlog: Rc<RefCell<Backlog>>) {
    while backlog.borrow().bytes > 0 {
        sleep(STEP_INTERVAL).await;
        let step_bytes = match directory::space(&root).await {
            Ok(space) if space.available_bytes > space.total_bytes / SCARCE_SPACE_DIVISOR => {
                (backlog.borrow().bytes / BACKLOG_STEPS).max(STEP_BYTES_MIN)
            }
            _ => u64::MAX,
        };
        let open = backlog.borrow_mut().waiting.pop_front();
        let open = open.expect("the backlog has bytes but no file");
        let bytes = open.bytes;
        let rest = blocking(move || open.shrink(step_bytes)).await;
        let mut backlog = backlog.borrow_mut();
        backlog.bytes -= bytes;
        if let Some(rest) = rest {
            backlog.bytes += rest.bytes;
            backlog.waiting.push_front(rest);
        } else {
            backlog.files -= 1;
        }
    }
}

impl OpenFile {
    /// Frees at least `step_bytes`. Closes the file if that is all of it, or if it cannot be truncated.
    fn shrink(self, step_bytes: u64) -> Option<Self> {
        let Self { file, bytes } = self;
        let rest = bytes.saturating_sub(step_bytes);
        let bytes = rest - rest % BLOCK_BYTES as u64;
        (bytes > 0 && is_last_reference(&file) && file.set_len(bytes).is_ok())
            .then_some(Self { file, bytes })
    }
}

/// Checks invariant 2. The kernel grants a write lease only if no other descriptor of the file is open (`fcntl(2)`).
#[allow(unsafe_code)]
fn is_last_reference(file: &File) -> bool {
    // SAFETY: the descriptor is open, and these commands take an integer.
    let control =
        |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 };
    file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
        // The default signal would end the process if someone opened the file through `/proc` during the lease.
        && control(F_SETSIG, libc::SIGURG)
        && control(libc::F_SETLEASE, libc::F_WRLCK)
        && control(libc::F_SETLEASE, libc::F_UNLCK)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{CoreOptions, run_core};

    fn large_file(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("corelog-{name}-{}", std::process::id()));
        let file = File::create(&path).unwrap();
        file.set_len(FILE_BYTES_MIN).unwrap();
        path
    }

    #[test]
    fn only_the_last_reference_is_truncated() {
        let path = large_file("shrink");
        let link = path.with_extension("link");
        fs::hard_link(&path, &link).unwrap();
        let [linked, shared, last] = [(); 3].map(|()| open_large(&path).unwrap());
        fs::remove_file(&path).unwrap();
        assert!(linked.shrink(STEP_BYTES_MIN).is_none());
        fs::remove_file(&link).unwrap();
        assert!(shared.shrink(STEP_BYTES_MIN).is_none());
        assert_eq!(last.file.metadata().unwrap().len(), FILE_BYTES_MIN);

        let rest = last.shrink(STEP_BYTES_MIN).unwrap();
        let bytes = rest.file.metadata().unwrap().len();
        assert_eq!(bytes, FILE_BYTES_MIN - STEP_BYTES_MIN);
    }

    #[test]
    fn file_is_freed_after_a_removal_that_succeeded() {
        let test = || async {
            let reclaimer = Reclaimer::new(&std::env::temp_dir());
            let path = large_file("reclaim");
            let paths = vec![path.clone(), path.with_extension("missing")];
            let failure = async { Err(io::ErrorKind::Other.into()) };
            assert!(reclaimer.free_after(paths.clone(), failure).await.is_err());
            assert_eq!(reclaimer.backlog.borrow().files, 0);

            let removal = directory::remove(&path);
            reclaimer.free_after(paths, removal).await.unwrap();
            assert!(!path.exists());
            assert_eq!(reclaimer.backlog.borrow().bytes, FILE_BYTES_MIN);
            while reclaimer.backlog.borrow().files > 0 {
                sleep(STEP_INTERVAL).await;
            }
            assert_eq!(reclaimer.backlog.borrow().bytes, 0);
        };
        let core = run_core(CoreOptions::default(), test).unwrap();
        core.join().unwrap();
    }
}
