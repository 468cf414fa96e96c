//! The incremental fetch sessions of one connection (KIP-227).
//!
//! A session is scoped to the connection that opened it, so cores do not need to coordinate session
//! ids. A client that reconnects gets `FETCH_SESSION_ID_NOT_FOUND` and opens a new session. Session
//! state counts against the core's memory budget. If no memory is available, the client gets no
//! session and sends full fetch requests.

use std::cell::RefCell;
use std::rc::Rc;

use corelog_net::kafka::fetch::RequestedPartition;
use corelog_net::kafka::fetch_session::FetchSession;
use corelog_wire::{ErrorCode, FetchRequest};

use crate::randomness::random_id;
use crate::reservation::{Pool, Reservation};
use crate::shard::Shard;

/// Maximum sessions of one connection. A further one replaces the first in the list.
const SESSIONS_MAX: usize = 4;

struct SessionEntry {
    id: i32,
    session: FetchSession,
    reservations: Vec<Reservation>,
    reserved_bytes: usize,
}

/// The sessions of one connection.
pub(crate) struct FetchSessions {
    shard: Rc<Shard>,
    entries: RefCell<Vec<SessionEntry>>,
}

impl FetchSessions {
    /// Creates an empty set of sessions.
    pub fn new(shard: Rc<Shard>) -> Self {
        Self {
            shard,
            entries: RefCell::default(),
        }
    }

    /// Opens a session for the partitions of a full fetch. Returns its id, or 0 if no memory is available.
    pub fn open(&self, request: &FetchRequest, version: i16) -> i32 {
        let session = FetchSession::open(request, version);
        let bytes = session.memory_bytes();
        let Some(reservation) = self.reserve(bytes) else {
            return 0;
        };
        let mut entries = self.entries.borrow_mut();
        if entries.len() == SESSIONS_MAX {
            entries.remove(0);
        }
        let id = loop {
            let id = new_id();
            if entries.iter().all(|entry| entry.id != id) {
                break id;
            }
        };
        entries.push(SessionEntry {
            id,
            session,
            reservations: vec![reservation],
            reserved_bytes: bytes,
        });
        id
    }

    /// Applies an incremental fetch request to a session and returns all of the session's
    /// partitions.
    ///
    /// # Errors
    /// An error code that makes the client open a new session.
    pub fn advance(
        &self,
        id: i32,
        epoch: i32,
        request: &FetchRequest,
        version: i16,
    ) -> Result<Vec<RequestedPartition>, ErrorCode> {
        let missing = {
            let mut entries = self.entries.borrow_mut();
            let entry = entries
                .iter_mut()
                .find(|entry| entry.id == id)
                .ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
            entry.session.advance(epoch, request, version)?;
            entry
                .session
                .memory_bytes()
                .saturating_sub(entry.reserved_bytes)
        };
        let additional = if missing > 0 {
            self.reserve(missing)
        } else {
            None
        };
        if missing > 0 && additional.is_none() {
            self.close(id);
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        let mut entries = self.entries.borrow_mut();
        let entry = entries
            .iter_mut()
            .find(|entry| entry.id == id)
            .ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        entry.reserved_bytes += missing;
        entry.reservations.extend(additional);
        Ok(entry.session.requested())
    }

    /// Closes a session.
    pub fn close(&self, id: i32) {
        self.entries.borrow_mut().retain(|entry| entry.id != id);
    }

    /// Calls `access` with the session. Returns `None` if it does not exist.
    pub fn with_session<T>(
        &self,
        id: i32,
        access: impl FnOnce(&mut FetchSession) -> T,
    ) -> Option<T> {
        let mut entries = self.entries.borrow_mut();
        entries
            .iter_mut()
            .find(|entry| entry.id == id)
            .map(|entry| access(&mut entry.session))
    }

    /// Tries to reserve memory without waiting.
    fn reserve(&self, bytes: usize) -> Option<Reservation> {
        Reservation::try_new(&self.shard.pools, Pool::FetchSessions, bytes)
    }
}

/// Returns a random positive id. Zero means no session.
fn new_id() -> i32 {
    let [a, b, c, d, ..] = random_id();
    (i32::from_be_bytes([a, b, c, d]) & i32::MAX).max(1)
}
