//! Share groups: subscriptions, leases and settlements.

pub mod service;
pub mod http;
pub mod kafka;
