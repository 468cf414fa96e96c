//! Follower fetching (KIP-392). The leader redirects a consumer to a replica in the consumer's
//! zone.
//!
//! Invariants:
//! 1. A follower serves only committed records, and only while it is in contact with its leader. A
//!    consumer waits on an isolated follower for at most one fetch.
//! 2. A consumer is only redirected to a replica that has the requested offset and keeps up with
//!    the leader.

use super::CoreState;
use crate::ids::{BrokerId, PartitionId};
use crate::rejection::Rejection;
use crate::request::FetchPartition;

impl CoreState {
    /// Checks that the local replica may serve a fetch, as the leader or as a follower in the
    /// client's zone.
    pub(super) fn check_can_serve_fetch(
        &self,
        id: PartitionId,
        client_zone: Option<&str>,
    ) -> Result<(), Rejection> {
        let replica = self.replicas.get(&id).ok_or(Rejection::NotLeader)?;
        let Some(follower) = replica.follower_state() else {
            replica.check_leader()?;
            return self.check_lease(id);
        };
        let is_same_zone =
            client_zone.is_some() && client_zone == self.zone_of(self.settings.broker);
        let has_leader_contact = follower.last_message.is_some()
            && follower.last_message_at >= self.lease_window_start();
        match is_same_zone && has_leader_contact && replica.election_epoch().is_none() {
            true => Ok(()),
            false => Err(Rejection::NotLeader),
        }
    }

    /// Returns a broker with a caught-up follower in the client's zone, if this leader is in a
    /// different zone.
    pub(super) fn preferred_read_replica(
        &self,
        requested: &FetchPartition,
        client_zone: Option<&str>,
    ) -> Option<BrokerId> {
        let zone = client_zone.filter(|zone| self.zone_of(self.settings.broker) != Some(zone))?;
        let replica = self.replicas.get(&requested.partition)?;
        let partition = self.image.partition(requested.partition)?;
        let log = replica.leader_offsets();
        let earliest = self.lease_window_start();
        let mut followers = replica.leader_state()?.followers.iter().filter(|follower| {
            follower.match_offset() >= Some(requested.offset)
                && follower.has_responded_since(earliest)
                && follower.is_nearly_caught_up(&log, &self.settings.replication)
        });
        followers.find_map(|follower| {
            let broker = partition.replica_of(follower.log_id)?.broker;
            let is_live = self.image.broker(broker).is_some_and(|it| !it.fenced);
            (is_live && self.zone_of(broker) == Some(zone)).then_some(broker)
        })
    }

    fn zone_of(&self, broker: BrokerId) -> Option<&str> {
        self.image
            .broker(broker)
            .map(|metadata| metadata.zone.as_str())
    }
}
