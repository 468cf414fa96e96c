//! Client authentication.

pub mod password;
