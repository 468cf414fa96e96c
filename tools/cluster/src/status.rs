//! A broker's view of its cluster.

use corelog_tools::http::HttpAccess;
use serde_json::Value;

/// The body of `GET /v1/cluster`.
pub struct ClusterStatus(Value);

impl ClusterStatus {
    /// Returns `None` unless the broker at `address` responds with its status.
    pub fn fetch(access: &HttpAccess, address: &str) -> Option<Self> {
        access.probe(address, "/v1/cluster")?.parse().ok().map(Self)
    }

    pub fn controller_id(&self) -> Option<u32> {
        self.0["controller_id"].as_u64()?.try_into().ok()
    }

    /// Whether the broker sees `broker_count` live brokers and no under-replicated partitions.
    pub fn is_fully_replicated(&self, broker_count: usize) -> bool {
        let Self(status) = self;
        let members = status["brokers"].as_array().map_or(&[][..], Vec::as_slice);
        members.len() >= broker_count
            && members.iter().all(|member| member["state"] != "down")
            && self.controller_id().is_some()
            && status["leaderless"] == 0
            && status["under_replicated"] == 0
    }
}
