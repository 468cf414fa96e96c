//! Tenants and users, with their quotas, ACLs and credentials.

pub mod service;
pub mod http;
pub mod kafka;
