//! Passwords and tokens, and the files that hold them.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_text::Lines;
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::failure::Failure;

/// Limit on a password from standard input. It exceeds the broker's limit.
const LINE_BYTES_MAX: usize = 64 << 10;

/// A string that is omitted from debug output and from parse errors.
#[derive(Clone, Serialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("redacted")
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)
            .map(Self)
            .map_err(|_| de::Error::custom("expected a quoted string"))
    }
}

impl Secret {
    /// Generates a password of 128 random bits.
    pub fn generate() -> Result<Self, Failure> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)
            .map_err(|error| Failure::new(format!("failed to generate a password: {error}")))?;
        Ok(Self(format!("{:032x}", u128::from_be_bytes(bytes))))
    }

    /// Reads a file, ignoring a trailing line break.
    pub fn from_file(path: &Path) -> Result<Self, Failure> {
        Self::from_line(path.display(), corelog_text::read_file(path))
    }

    /// Reads one line of standard input. On a terminal, prompts for it and disables the echo.
    pub fn from_stdin() -> Result<Self, Failure> {
        let configure_terminal = |mode: &str, prompt: &str| {
            if io::stdin().is_terminal() {
                let _ = Command::new("stty").arg(mode).status();
                let _ = write!(io::stderr(), "{prompt}");
            }
        };
        configure_terminal("-echo", "Password: ");
        let mut lines = Lines::new(io::stdin().lock(), LINE_BYTES_MAX);
        let line = (lines.read()).map(|line| line.map_or("", |line| line.text).to_owned());
        configure_terminal("echo", "\n");
        Self::from_line("standard input", line)
    }

    fn from_line(source: impl fmt::Display, line: io::Result<String>) -> Result<Self, Failure> {
        let line =
            line.map_err(|error| Failure::usage(format!("failed to read {source}: {error}")))?;
        match line.trim_end_matches(['\r', '\n']) {
            "" => Err(Failure::usage(format!(
                "expected a password or token, but {source} is empty"
            ))),
            text => Ok(Self(text.to_owned())),
        }
    }
}

/// A file with mode 0600 that is written under a temporary name, and removed unless committed.
pub struct PrivateFile {
    temporary: PathBuf,
    path: PathBuf,
}

impl PrivateFile {
    /// Writes `text` durably, without changing `path` yet.
    pub fn stage(path: &Path, text: &str) -> Result<Self, Failure> {
        let staged = Self {
            temporary: path.with_added_extension(format!("{}.tmp", std::process::id())),
            path: path.to_owned(),
        };
        let write = || {
            if path.is_dir() {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&staged.temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(|error| staged.failure(&error))?;
        Ok(staged)
    }

    /// Creates or replaces the file atomically.
    pub fn commit(self) -> Result<(), Failure> {
        fs::rename(&self.temporary, &self.path).map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::io(format!("failed to write {}", self.path.display()), error)
    }
}

impl Drop for PrivateFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}
