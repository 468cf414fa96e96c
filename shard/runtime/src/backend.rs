//! Selection of the kernel interface that a core uses for I/O.

use std::io;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The kernel interface for socket and disk I/O. Durability and the on-disk format do not depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum IoBackend {
    /// io_uring if it is available, otherwise epoll with a warning.
    #[default]
    Auto,
    /// io_uring only: a core fails to start without it.
    IoUring,
    /// epoll for sockets and a thread pool for files. Makes no io_uring system call.
    Epoll,
}

impl IoBackend {
    /// The name in settings and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        }
    }

    /// Runs an io_uring setup step if this backend calls for it. `None` means that epoll is to be used.
    ///
    /// # Errors
    /// The error of `setup`, if io_uring is required.
    pub fn try_ring<T>(self, setup: impl FnOnce() -> io::Result<T>) -> io::Result<Option<T>> {
        let warn = |error: &io::Error| tracing::warn!("{}", Self::fallback_warning(error));
        match self {
            Self::Auto => Ok(setup().inspect_err(warn).ok()),
            Self::IoUring => setup().map(Some),
            Self::Epoll => Ok(None),
        }
    }

    /// The warning for operators when [`Self::Auto`] selects epoll because of `error`.
    pub fn fallback_warning(error: &io::Error) -> String {
        format!(
            "falling back to epoll and a thread pool (same durability, more CPU per request): {error}"
        )
    }
}

impl FromStr for IoBackend {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        [Self::Auto, Self::IoUring, Self::Epoll]
            .into_iter()
            .find(|backend| backend.name() == name)
            .ok_or("expected auto, io_uring or epoll")
    }
}
