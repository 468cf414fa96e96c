//! Chooses the drive that receives the audit log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::file::RotatingFile;

/// How often a pending write checks that its drive still works.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Lists the log's directory on each drive that currently works.
#[derive(Clone)]
pub(super) struct Locations(pub Arc<dyn Fn() -> Vec<PathBuf> + Send + Sync>);

impl Locations {
    /// Appends to the log `name` on the first drive that accepts the lines. A drive that hangs and recovers may then have
    /// a second copy of them. Returns whether they started a new file.
    pub fn append(&self, name: &'static str, bytes_max: u64, lines: &str) -> io::Result<bool> {
        let mut directories = self.0();
        let last = directories.pop().ok_or(io::ErrorKind::NotFound)?;
        for directory in directories {
            let file = RotatingFile::new(&directory, name, bytes_max);
            let lines = lines.to_owned();
            let write = thread::Builder::new().spawn(move || file.append(&lines))?;
            while !write.is_finished() && self.0().contains(&directory) {
                thread::sleep(POLL_INTERVAL);
            }
            if write.is_finished()
                && let Ok(Ok(is_new)) = write.join()
            {
                return Ok(is_new);
            }
        }
        RotatingFile::new(&last, name, bytes_max).append(lines)
    }
}
