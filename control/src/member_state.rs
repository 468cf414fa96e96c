//! What a member stores about itself and reports to its peers. The numbered invariants are those of
//! [`crate::admission`], which compares the two.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::{Membership, Position};

/// The durable state of admission.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberState {
    pub(crate) generation: u64,
    /// The highest generation seen of each other member.
    pub(crate) peer_generations: BTreeMap<u64, u64>,
    /// Invariant 3.
    pub(crate) is_rolled_back: bool,
    /// Invariant 5.
    pub(crate) is_joining: bool,
    /// Addresses to join through, in addition to the configured ones.
    pub(crate) seeds: Vec<String>,
    /// The partition replicas were rolled back with the previous store, and are not yet marked as lost.
    pub(crate) has_stale_replicas: bool,
}

/// The state of a member and its view of the recipient. Both the request and the response of an exchange.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) broker: u64,
    pub(crate) address: String,
    pub(crate) generation: u64,
    pub(crate) position: Position,
    pub(crate) membership: Membership,
    pub(crate) is_leader: bool,
    /// Whether it has a log and, as far as it knows, has lost nothing.
    pub(crate) is_intact: bool,
    /// Whether it is an intact voter that may campaign.
    pub(crate) is_voter: bool,
    /// Only in a response.
    pub(crate) recipient: Option<Recipient>,
    /// Only in a response: the address in the previous status of the recipient's broker, if it differs (invariant 6).
    pub(crate) rival: Option<String>,
}

impl Status {
    /// Describes the proof, if there is any, that the recipient `node` has lost state.
    pub(crate) fn rollback_proof(
        &self,
        node: u64,
        generation: u64,
        position: Position,
    ) -> Option<String> {
        let peer = self.broker;
        let seen = self.recipient?;
        if seen.generation > generation {
            let seen = seen.generation;
            return Some(format!(
                "it has generation {generation}, but broker {peer} has seen generation {seen}"
            ));
        }
        let written = self.position.log.filter(|id| id.leader_id.node_id == node);
        let written = written.map(|id| Position {
            vote: id.leader_id,
            log: Some(id),
        });
        let reached = seen.acknowledged.max(written.unwrap_or_default());
        if reached <= position {
            return None;
        }
        let entry = reached.log?;
        Some(format!(
            "broker {peer} has seen it store metadata entry {entry}, which is missing"
        ))
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Recipient {
    pub(crate) generation: u64,
    pub(crate) acknowledged: Position,
    /// Another live process has the recipient's broker id.
    pub(crate) is_duplicate: bool,
}
