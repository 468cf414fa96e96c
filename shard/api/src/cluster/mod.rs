//! The cluster and its brokers: discovery, status, settings, drives and the placement of replicas.

pub mod service;
pub mod http;
pub mod kafka;
