//! Topics and their partitions.

pub mod service;
pub mod http;
pub mod kafka;
