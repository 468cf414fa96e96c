//! Temporary directories for tests.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// Environment variable with the parent of all scratch directories. Defaults to `target/tmp`,
/// because the system's temporary directory may not support direct I/O.
pub const SCRATCH_VARIABLE: &str = "CORELOG_SCRATCH";

/// The root of the repository.
pub fn repository() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).unwrap_or(package)
}

/// A new, empty directory, removed when dropped.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
}

impl Scratch {
    /// Creates a directory whose name starts with `purpose`.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn new(purpose: &str) -> io::Result<Self> {
        let parent = std::env::var_os(SCRATCH_VARIABLE)
            .map_or_else(|| repository().join("target/tmp"), PathBuf::from);
        Self::within(&parent, purpose)
    }

    /// Like [`Scratch::new`], in the directory `parent`.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn within(parent: &Path, purpose: &str) -> io::Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("{purpose}-{}-{number}", std::process::id()));
        fs::create_dir_all(&path)?;
        Ok(Self { path })
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}
