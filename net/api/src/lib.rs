//! The requests and responses of the HTTP API (`docs/http.md`), shared by the broker and its clients.
//!
//! [`operations`] declares each operation, and has a function for it that returns an [`Operation`]. Each subject has a
//! module with its types. This crate performs no I/O. The admin client of `corelog-client` sends operations.
//!
//! Clients and brokers of different versions work together, because every type follows these rules:
//!
//! 1. A request rejects unknown fields and enum values, so that a broker never ignores a part of it.
//! 2. A request omits the optional fields that are not set, which an older broker may not know.
//! 3. A response ignores unknown fields, and its enums are [`Open`]. [`Verbatim`] keeps the unknown fields.
//! 4. A field that is added to a response is an `Option` or has a default, because older brokers omit it.
//!
//! Large responses borrow their strings while a broker encodes them. A client decodes them with the lifetime `'static`.
#![allow(
    missing_docs,
    reason = "the comments of types and fields are published in the OpenAPI document, and docs/http.md is the reference"
)]

pub mod acls;
pub mod attention;
pub mod changes;
pub mod cluster;
pub mod config;
pub mod dead_letters;
pub mod definitions;
pub mod drives;
mod field;
pub mod groups;
mod listing;
pub mod messages;
mod open;
mod operation;
pub mod operations;
mod parameter;
pub mod payloads;
pub mod performance;
pub mod problem;
pub mod publish;
#[cfg(feature = "openapi")]
pub mod schema;
pub mod schemas;
pub mod search;
pub mod share;
pub mod rebalance;
pub mod store;
pub mod tenants;
pub mod topics;
pub mod trace;
pub mod transactions;
pub mod users;
mod verbatim;

#[cfg(test)]
mod tests;

pub use field::{Field, Text};
pub use listing::{Listing, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX, Page, TenantPage};
pub use open::Open;
pub use operation::{Body, JSON, OCTET_STREAM, Operation, Raw, SIGNED_PATH_PREFIX, TEXT_PLAIN};
pub use operations::declaration::{BodyKind, Memory, Priority, Quota, RouteSpec};
pub use operations::{ROUTES, Route};
pub use parameter::{InvalidTarget, NAME_BYTES_MAX, Target, percent_decode_strict};
pub use verbatim::Verbatim;
