//! Dead letters and their redrives.

pub mod service;
pub mod http;
