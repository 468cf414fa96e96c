//! Arguments and results of the broker's operations that neither the engine nor a protocol defines.
//!
//! The service layer uses them, and the Kafka and HTTP codecs convert to and from them.

pub mod dead_letters;
pub mod groups;
mod page;
pub mod payloads;
pub mod trace;
pub mod transactions;
pub mod schemas;

// Only the HTTP API has these operations, so the service uses its types.
pub use corelog_api::{performance, store};

pub use page::{PagePosition, PositionPage};
