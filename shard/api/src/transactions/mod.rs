//! Transactions.

pub mod service;
pub mod http;
pub mod kafka;
