#![allow(clippy::unwrap_used)]

mod cluster;
mod rates;
mod amounts;
