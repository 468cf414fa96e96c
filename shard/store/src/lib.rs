//! Access to an object store: Amazon S3 and compatible servers, Google Cloud Storage, Azure Blob
//! Storage or a directory.
//!
//! A [`Store`] runs its requests on threads of its own, so its futures can be awaited on any
//! executor. Paths are relative to the URL and prefix of the store, with `/` as the separator.
//!
//! Invariants:
//! 1. A write succeeds only once the object is durable, and a reader never sees a partial object.
//! 2. Every request ends within [`StoreOptions::timeout`], including its retries.
//! 3. Reads, writes, uploads and downloads have separate concurrency limits, so none can starve another.
//! 4. [`Error::NotFound`] means that the store was reachable and lacks the object.
//! 5. Errors and log messages contain no secrets.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod error;
mod options;
mod environment;
mod connector;
mod counters;
mod listing;
mod directory;
mod signing_credentials;
mod presigning;
mod redaction;
mod client;
mod marker;
mod probe;
mod store;
mod transfer;
#[cfg(test)]
mod tests;

pub use counters::{Operation, StoreCounters};
pub use error::Error;
pub use listing::ObjectInfo;
pub use options::{StoreOptions, directory_url};
pub use redaction::redact_urls;
pub use store::Store;
pub use transfer::{Download, Upload};
