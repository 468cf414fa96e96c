//! The memory of a response that describes stored state, and can be far larger than its request.
//!
//! Invariants:
//! 1. Only the handler at the head of a connection's queue reserves, so a connection has at most one
//!    reservation in [`Pool::Descriptions`], and nothing that holds one waits for a later request.
//! 2. A response of up to [`UNRESERVED_BYTES_MAX`] never waits, so that clients can find their
//!    leaders and keep their sessions while the pool is full.

use std::cell::Cell;
use std::rc::Rc;

use crate::reservation::{Pool, Reservation};
use crate::shard::Shard;

/// See invariant 2.
const UNRESERVED_BYTES_MAX: usize = 128 << 10;

/// The memory of the response that a connection is building.
#[derive(Default)]
pub(crate) struct ResponseMemory {
    /// The estimated size of the response so far.
    bytes: Cell<usize>,
    reservation: Cell<Option<Reservation>>,
}

impl ResponseMemory {
    /// Adds a part of `bytes` to the size of the response.
    pub fn add(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes);
    }

    /// The estimated size of the response so far, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Waits until the response may have `bytes`, of which its request has reserved `covered_bytes`.
    pub async fn grow_to(&self, shard: &Rc<Shard>, bytes: usize, covered_bytes: usize) {
        let uncovered = bytes.saturating_sub(covered_bytes);
        if uncovered > UNRESERVED_BYTES_MAX {
            let held = self.reservation.take();
            let mut reservation =
                held.unwrap_or_else(|| Reservation::new(&shard.pools, Pool::Descriptions));
            reservation.grow_to(uncovered).await;
            self.reservation.set(Some(reservation));
        }
    }

    /// Like [`Self::grow_to`], but returns `false` unless half of the pool remains free.
    pub fn try_grow_to(&self, shard: &Shard, bytes: usize, covered_bytes: usize) -> bool {
        let uncovered = bytes.saturating_sub(covered_bytes);
        if uncovered <= UNRESERVED_BYTES_MAX {
            return true;
        }
        let held = self.reservation.take();
        let mut reservation =
            held.unwrap_or_else(|| Reservation::new(&shard.pools, Pool::Descriptions));
        let has_grown = reservation.try_grow_if_idle(uncovered);
        self.reservation.set(Some(reservation));
        has_grown
    }

    /// Replaces the estimate with the size of the encoded response. The result must be held until the
    /// response is sent, however slowly the client reads.
    pub fn finish(&self, shard: &Rc<Shard>, encoded_bytes: usize) -> Option<Reservation> {
        self.bytes.set(0);
        let _estimate = self.reservation.take()?;
        (encoded_bytes > UNRESERVED_BYTES_MAX)
            .then(|| Reservation::charged(&shard.pools, Pool::Descriptions, encoded_bytes))
    }
}
