//! Symmetry reduction: identifies states by a 64-bit fingerprint that ignores the order of brokers.
//!
//! No action or invariant depends on a broker's identity, so permuted states have successors that
//! are permuted in the same way. All state of one broker is packed into an integer, and the
//! integers are hashed in sorted order. A collision would hide a state; with 50 million states its
//! probability is about 1 in 10,000.

use std::hash::{Hash, Hasher};

use super::state::{BatchAt, LogId, REPLICAS_MAX, State};

/// Packs bit fields into an integer.
struct Packed(u128);

impl Packed {
    fn add(&mut self, bits: u32, value: u8) {
        self.0 = self.0 << bits | u128::from(value);
    }

    fn add_batch_at(&mut self, batch_at: BatchAt) {
        let (offset, batch) = batch_at.map_or((0, 0), |(offset, batch)| (offset + 1, batch.bits()));
        self.add(3, offset);
        self.add(4, batch);
    }
}

/// Packs all state that belongs to one broker.
fn pack_broker(state: &State, broker: usize) -> u128 {
    let replica = &state.replicas[broker];
    let logs = [LogId::new(broker, false), LogId::new(broker, true)];
    let mut packed = Packed(u128::from(replica.log.bits()));
    packed.add(3, replica.promise);
    packed.add(2, replica.durable_end);
    packed.add(6, replica.history.bits());
    packed.add(2, replica.match_offset);
    packed.add(2, replica.high_watermark);
    packed.add(3, replica.leader_epoch);
    packed.add(6, replica.led_epochs.bits());
    packed.add(1, u8::from(replica.is_replacement));
    packed.add(1, u8::from(replica.is_suspect));
    packed.add(1, u8::from(replica.is_removed));
    packed.add(1, u8::from(replica.mutant_state.is_resumed));
    packed.add_batch_at(replica.mutant_state.pending_publish);
    packed.add_batch_at(replica.mutant_state.stray_write);
    for log in logs {
        packed.add(1, u8::from(state.election_voters.contains(log)));
    }
    for leadership in &state.leaderships {
        packed.add(3, leadership.acknowledged[broker]);
        for log in logs {
            packed.add(1, u8::from(leadership.voters.contains(log)));
        }
    }
    packed.0
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut brokers = [0; REPLICAS_MAX];
        for (broker, bits) in brokers.iter_mut().enumerate() {
            *bits = pack_broker(self, broker);
        }
        brokers.sort_unstable();
        for bits in brokers {
            hasher.write_u128(bits);
        }
        for leadership in &self.leaderships[1..] {
            let mut packed = Packed(u128::from(leadership.log.bits()));
            packed.add(6, leadership.history.bits());
            packed.add(2, leadership.start_offset);
            packed.add(2, leadership.high_watermark);
            packed.add(1, u8::from(leadership.is_committed));
            hasher.write_u64(packed.0 as u64);
        }
        let mut packed = Packed(u128::from(self.committed.bits()));
        packed.add(3, self.epoch);
        packed.add(3, self.established);
        packed.add(2, self.changes);
        packed.add(2, self.losses);
        packed.add(3, self.violation.map_or(0, |violation| violation as u8 + 1));
        hasher.write_u64(packed.0 as u64);
    }
}
