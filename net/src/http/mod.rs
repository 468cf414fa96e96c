//! The `/v1` HTTP API: routing, request parsing and response encoding. See `docs/http.md` for the
//! API reference. The types of the bodies are in `corelog_api`, and this module converts them to and
//! from those of the engine.
//!
//! A request is processed in these steps:
//!
//! 1. [`route()`] maps the method and path to a [`Route`], or returns 404 or 405.
//! 2. [`check_head`] rejects an oversized or compressed body, or an unsupported media type, before
//!    the body is read.
//! 3. [`JsonBody`] checks the lengths of all strings and lists, and deserializes the JSON into a
//!    body type of [`topics`], [`publish`], [`deletion`], [`fetch`], [`offsets`], [`group`] or
//!    [`producers`]. Unknown fields are rejected.
//! 4. That module converts the body to engine requests. For example, [`plan_publish`] builds record
//!    batches and [`fetch::plan_fetch`] selects partitions and offsets.
//! 5. The engine's results are encoded as an [`HttpResponse`] that contains JSON or a [`Problem`].
//!
//! Invariants:
//!
//! 1. Every error is a [`Problem`] (RFC 9457) with one Kafka error code, one HTTP status and one
//!    retry class.
//! 2. A path, query, body or list that exceeds its limit in [`limits`] or `corelog_engine::limits`
//!    is never retained.
//! 3. Valid UTF-8 is returned as a JSON string, and other bytes as base64 in a separate field, so
//!    published data is returned byte for byte.
//! 4. Record header names that start with [`RESERVED_HEADER_PREFIX`] are reserved for the broker. A
//!    publish request may contain only those that a response lists, and those of deliveries and dead letters are not stored.

mod response;
pub mod attention;
pub mod authentication;
pub mod backlog;
mod body;
pub mod changes;
pub mod cluster;
pub mod cluster_health;
pub mod config;
pub mod dead_letters;
pub mod definitions;
pub mod redrives;
pub mod deletion;
pub mod drives;
mod enums;
pub mod fetch;
mod filter;
pub mod group;
pub mod group_settings;
mod head;
mod json_body;
pub mod limits;
mod messages;
pub mod offsets;
pub mod partitioner;
pub mod paused;
pub mod payloads;
pub mod placement;
pub mod rebalance;
pub mod redundancy;
pub mod search;
pub mod trace;
pub mod share;
pub mod single_message;
mod openapi;
mod problem;
pub mod producers;
pub mod publish;
mod page;
mod publish_response;
mod publish_plan;
pub mod reset;
mod router;
pub mod schemas;
pub mod topics;
pub mod transactions;
pub mod tenants;
pub mod users;
pub mod acls;
pub mod slots;

#[cfg(test)]
mod tests;

pub use corelog_api::publish::MessageParameters;
pub use corelog_api::{Field, Page, ROUTES, Route, RouteSpec, Text};
pub use enums::ToEngine;
pub use filter::Filter;
pub use head::{
    RequestHead, body_timeout, body_too_large, check_head, check_headers, is_raw_payload,
    malformed_request,
};
pub use json_body::{JsonBody, parse_body};
pub use messages::{BatchReadError, Message, MessageReader, NextBatch, PendingBatch, Scanned};
pub use openapi::openapi_response;
pub use page::{Listed, PageBuilder};
pub use problem::{PROBLEM_CONTENT_TYPE, Problem, RetainedRange};
pub use publish_plan::{PlannedBatch, PlannedMessage, PublishContext, PublishPlan, plan_publish};
pub use publish_response::publish_response;
pub use response::{HttpResponse, health_response, metrics_response, options_response};
pub use router::route;

/// Prefix of the record header names that are reserved for the broker.
pub const RESERVED_HEADER_PREFIX: &str = "corelog.";

/// The record header that carries a message's id.
pub const MESSAGE_ID_HEADER: &str = corelog_batch::headers::MESSAGE_ID;
