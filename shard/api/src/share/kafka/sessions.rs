//! The share sessions of one connection (KIP-932).
//!
//! Invariants:
//! 1. A session belongs to one connection, and therefore to one principal. Knowing a member id gives no
//!    access to that member's deliveries.
//! 2. A request removes its session from the table and puts it back when it completes. Requests with a
//!    session run one at a time, at the head of the response queue.
//! 3. A session that is dropped reports a disconnect to the retry logs of its deliveries.

use std::cell::{Cell, RefCell};
use std::mem::take;

use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{EndSession, SessionEnd, SessionId};
use corelog_net::kafka::group_heartbeats::SHARE_MEMBER_ID_BYTES_MAX;
use corelog_net::kafka::share_session::ShareSession;
use corelog_runtime::spawn_local;
use corelog_wire::{SHARE_SESSION_CLOSE, SHARE_SESSION_OPEN};

use super::led_partition;
use crate::counters::AdmissionRejection;
use crate::kafka::call::Call;
use crate::randomness::random_id;
use crate::reservation::{Pool, Reservation};

/// Maximum number of sessions on a connection. Clients use one.
const SESSIONS_MAX: usize = 8;

/// An open session.
pub(crate) struct OpenSession {
    /// Identifies the session's leases in the retry logs.
    pub id: SessionId,
    /// The partitions and deliveries.
    pub state: ShareSession,
    group: String,
    member: String,
    /// The request that opened the session.
    call: Call,
    reservation: Option<Reservation>,
}

impl OpenSession {
    /// Charges the session's current size to the memory budget. Returns whether it fits.
    pub fn reserve(&mut self) -> bool {
        let shard = &self.call.shard;
        let pool = Pool::FetchSessions;
        let bytes = self.state.memory_bytes() + self.group.len() + self.member.len();
        self.reservation = None;
        let reserved = Reservation::try_new(&shard.pools, pool, bytes);
        let fits = reserved.is_some();
        self.reservation =
            Some(reserved.unwrap_or_else(|| Reservation::charged(&shard.pools, pool, bytes)));
        fits
    }

    /// Ends the leases. Those that cannot be reached expire instead.
    fn end(&mut self, is_closed: bool) -> Option<impl Future<Output = ()> + use<>> {
        let state = take(&mut self.state);
        let operations = Vec::from_iter(state.logs().into_iter().map(|(key, log)| {
            // The Java client also closes a session whose partitions have moved, while the application
            // is still processing their records.
            let is_finished = is_closed
                && state.partitions().contains(&key)
                && led_partition(&self.call, key).is_ok();
            let end = if is_finished {
                SessionEnd::Closed
            } else {
                SessionEnd::Disconnected
            };
            (log, EndSession(self.id, end))
        }));
        let service = self.call.service.clone();
        (!operations.is_empty()).then_some(async move {
            service.share_groups().call_each(operations).await;
        })
    }
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        if !self.call.shard.is_stopping()
            && let Some(ending) = self.end(false)
        {
            spawn_local(ending).detach();
        }
    }
}

/// The sessions of one connection.
#[derive(Default)]
pub(crate) struct ShareSessions {
    open: RefCell<Vec<OpenSession>>,
    /// The client has stopped sending, so it could not acknowledge further messages.
    pub is_disconnected: Cell<bool>,
}

impl ShareSessions {
    /// Opens or continues a session for one request. Opening replaces the member's previous session.
    pub fn begin(
        &self,
        call: &Call,
        group: &str,
        member: &str,
        epoch: i32,
    ) -> Result<OpenSession, DetailedRejection> {
        if group.is_empty() || !(1..=SHARE_MEMBER_ID_BYTES_MAX).contains(&member.len()) {
            return Err(DetailedRejection::new(
                Rejection::InvalidRequest,
                format!(
                    "a share session needs a group id, and a member id of at most {SHARE_MEMBER_ID_BYTES_MAX} bytes"
                ),
            ));
        }
        let mut open = self.open.borrow_mut();
        let is_requested =
            |session: &OpenSession| session.group == group && session.member == member;
        if epoch == SHARE_SESSION_OPEN {
            open.retain(|session| !is_requested(session));
            let mut session = OpenSession {
                id: SessionId(u128::from_be_bytes(random_id()) as u64),
                state: ShareSession::default(),
                group: group.to_owned(),
                member: member.to_owned(),
                call: call.clone(),
                reservation: None,
            };
            if open.len() == SESSIONS_MAX || !session.reserve() {
                return Err(session_error(call, Rejection::ShareSessionLimitReached));
            }
            open.push(session);
        }
        let index = open
            .iter()
            .position(is_requested)
            .ok_or_else(|| session_error(call, Rejection::ShareSessionNotFound))?;
        if epoch != SHARE_SESSION_CLOSE && !open[index].state.advance(epoch) {
            return Err(session_error(call, Rejection::InvalidShareSessionEpoch));
        }
        Ok(open.swap_remove(index))
    }

    /// Completes the request with `epoch`, and keeps or closes its session.
    pub async fn finish(&self, mut session: OpenSession, epoch: i32) {
        if epoch != SHARE_SESSION_CLOSE {
            session.reserve();
            self.open.borrow_mut().push(session);
        } else if let Some(ending) = session.end(true) {
            ending.await;
        }
    }
}

/// Counts an error after which the client opens a new session.
pub(crate) fn session_error(call: &Call, rejection: Rejection) -> DetailedRejection {
    call.shard
        .counters
        .record_rejection(AdmissionRejection::ShareSession);
    rejection.into()
}
