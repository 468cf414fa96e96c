//! Request and byte counters.

use std::sync::atomic::{AtomicU64, Ordering};

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Writes an object or a part of an upload.
    Put,
    /// Reads an object or a range.
    Get,
    /// Reads the size of an object.
    Head,
    /// Lists objects.
    List,
    /// Deletes objects.
    Delete,
    /// Copies an object within the store.
    Copy,
}

impl Operation {
    /// Every operation, with its metric label.
    pub const ALL: [(Self, &'static str); 6] = [
        (Self::Put, "put"),
        (Self::Get, "get"),
        (Self::Head, "head"),
        (Self::List, "list"),
        (Self::Delete, "delete"),
        (Self::Copy, "copy"),
    ];
}

/// Totals since the store was opened. A request and its retries count once.
#[derive(Debug, Default)]
pub struct StoreCounters {
    requests: [AtomicU64; Operation::ALL.len()],
    failures: [AtomicU64; Operation::ALL.len()],
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
}

impl StoreCounters {
    /// The requests that were started.
    pub fn requests(&self, operation: Operation) -> u64 {
        self.requests[operation as usize].load(Ordering::Relaxed)
    }

    /// The requests that ended with [`crate::Error::Unavailable`].
    pub fn failures(&self, operation: Operation) -> u64 {
        self.failures[operation as usize].load(Ordering::Relaxed)
    }

    /// The bytes of objects that were read.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// The bytes of objects that were written.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn record_request(&self, operation: Operation) {
        self.requests[operation as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_failure(&self, operation: Operation) {
        self.failures[operation as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_read(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn record_written(&self, bytes: usize) {
        self.written_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }
}
