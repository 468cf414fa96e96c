//! Listings, checks and restores of the object store.

pub mod service;
pub mod http;
