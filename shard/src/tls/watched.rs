//! A configuration that follows its files.
//!
//! Invariants:
//! 1. A configuration is replaced only by a valid one.
//! 2. A change is applied once two consecutive polls read the same contents, so files need not be replaced atomically.

/// The metrics of one configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileStatus {
    /// The earliest expiry in each certificate file in use, by setting, in seconds since the Unix epoch.
    pub expiries: Vec<(&'static str, u64)>,
    /// How often changed files were applied.
    pub reloads: u64,
    /// How often changed files were rejected.
    pub reload_failures: u64,
    /// Whether the files on disk were rejected.
    pub is_stale: bool,
}

/// Files with the contents that they had when they were read.
pub(super) trait Files: PartialEq {
    /// Their name in the log.
    const NAME: &'static str;

    fn read_again(&self) -> Self;

    /// See [`FileStatus::expiries`].
    fn expiries(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

/// Builds a configuration from its files and, at a reload, from the one in use.
type Build<F, T> = Box<dyn Fn(&F, Option<&T>) -> Result<T, String> + Send>;

/// The configuration `T` from the last valid contents of `F`.
pub(super) struct Watched<F, T> {
    pub config: T,
    pub status: FileStatus,
    build: Build<F, T>,
    last_read: F,
    /// Whether `last_read` has been neither applied nor rejected.
    is_new: bool,
}

impl<F: Files, T> Watched<F, T> {
    pub fn load(
        files: F,
        build: impl Fn(&F, Option<&T>) -> Result<T, String> + Send + 'static,
    ) -> Result<Self, String> {
        Ok(Self {
            config: build(&files, None)?,
            status: FileStatus {
                expiries: files.expiries(),
                ..FileStatus::default()
            },
            build: Box::new(build),
            last_read: files,
            is_new: false,
        })
    }

    /// Reads the files again, and returns whether the configuration or the status changed.
    pub fn poll(&mut self, listener: &str) -> bool {
        let files = self.last_read.read_again();
        if files != self.last_read {
            self.last_read = files;
            self.is_new = true;
            return false;
        }
        let is_new = std::mem::take(&mut self.is_new);
        // Rejected files are retried, because a certificate may not have been valid yet.
        if !is_new && !self.status.is_stale {
            return false;
        }
        match (self.build)(&files, Some(&self.config)) {
            Ok(config) => {
                tracing::info!(listener, "reloaded the {}", F::NAME);
                self.config = config;
                self.status.expiries = files.expiries();
                self.status.reloads += 1;
                self.status.is_stale = false;
            }
            Err(error) if is_new => {
                tracing::error!(listener, %error, "failed to reload the {}; keeping the previous ones", F::NAME);
                self.status.reload_failures += 1;
                self.status.is_stale = true;
            }
            Err(_) => return false,
        }
        true
    }
}
