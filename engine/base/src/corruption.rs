//! The error type for corrupt data on disk.

use alloc::string::String;
use core::fmt;

use crate::disk::FileId;
use crate::ids::Position;

/// Corrupt data in a log file. It affects only the replica that owns the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The corrupt file.
    pub file: FileId,
    /// The byte position in the file.
    pub position: Position,
    /// A description of the problem for the operator.
    pub reason: String,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} at byte {}: {}",
            self.file, self.position, self.reason
        )
    }
}
