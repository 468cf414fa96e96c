//! Reads and buffers the content of messages, from the source partition and from their copies in the retry log.

pub mod reads;
pub mod batch;
pub mod cache;
mod loader;
pub mod copies;
pub mod buffers;
pub mod watch;
