//! Reads and buffers the content of messages, from the source partition and from their copies in the retry log.

mod reads;
mod batch;
mod cache;
mod loader;
mod copies;
mod buffers;
mod watch;

pub use batch::SourceBatch;
pub use buffers::{Buffers, Needs, capacity_bytes};
pub use cache::{Lookup, SourceCache};
pub use copies::{Copies, chunk_memory_bytes, within};
pub use watch::SourceWatch;
