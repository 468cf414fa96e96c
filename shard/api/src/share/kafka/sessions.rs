//! The share sessions of one connection (KIP-932).
//!
//! Invariants:
//! 1. A session belongs to one connection, and therefore to one principal. Knowing a member id gives another
//!    principal no access to that member's deliveries.
//! 2. A request removes its session from the table and puts it back when it completes. Requests with a
//!    session run one at a time, at the head of the response queue.
//! 3. A session that is dropped reports a disconnect to the retry logs of its deliveries.
//! 4. The core knows the running leases that each session held after its last request. A controlled shutdown waits for them.
//! 5. A session that ends leaves its pace to the next session of its member on this broker.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;

use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{EndSession, SessionEnd, SessionId, SessionLeases};
use corelog_net::kafka::group_heartbeats::SHARE_MEMBER_ID_BYTES_MAX;
use corelog_net::kafka::share_fetch::PartitionKey;
use corelog_net::kafka::share_pace::EarlyResponses;
use corelog_net::kafka::share_session::ShareSession;
use corelog_runtime::spawn_local;
use corelog_wire::{SHARE_SESSION_CLOSE, SHARE_SESSION_OPEN};

use super::led_partition;
use crate::counters::AdmissionRejection;
use crate::kafka::call::Call;
use crate::kafka::client_library::ClientLibrary;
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
    /// Limits the fetches that end early for messages on other brokers.
    pub early_responses: EarlyResponses,
    /// The partitions whose earlier leases need no takeover, or `None` if the client may still be processing those.
    taken_over: Option<BTreeSet<PartitionKey>>,
    /// The key in `Shard::share_holds`. Unlike `id`, it is never repeated.
    serial: u64,
    /// The key in `Shard::share_paces`.
    pace_key: SessionId,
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
        let taken_over = self.taken_over.as_ref().map_or(0, BTreeSet::len);
        let bytes = self.state.memory_bytes()
            + 2 * taken_over * size_of::<PartitionKey>()
            + self.group.len()
            + self.member.len();
        self.reservation = None;
        let reserved = Reservation::try_new(&shard.pools, pool, bytes);
        let fits = reserved.is_some();
        self.reservation =
            Some(reserved.unwrap_or_else(|| Reservation::charged(&shard.pools, pool, bytes)));
        fits
    }

    /// Ends the leases that the member obtained in other sessions, in those of `logs` that are new to this one. Removes the logs
    /// in which that fails, because a late request would end the leases of this session.
    ///
    /// librdkafka discards the acknowledgments for a former leader or a lost connection. It fetches only when it has no
    /// records left to process, so their keys need not wait for the leases to expire.
    pub async fn take_over(&mut self, logs: &mut BTreeMap<PartitionId, PartitionKey>) {
        let Some(taken_over) = &mut self.taken_over else {
            return;
        };
        // The request may acknowledge the session's own deliveries.
        taken_over.extend(self.state.leased_partitions());
        taken_over.retain(|key| self.state.partitions().contains(key));
        let added = logs.iter().filter(|(_, key)| !taken_over.contains(*key));
        let added = Vec::from_iter(added.map(|(log, key)| (*log, *key)));
        let all = SessionLeases::All(self.id);
        let operations = added
            .iter()
            .map(|(log, _)| (*log, EndSession(all.clone(), SessionEnd::Closed)));
        let results = self.call.service.share_groups().call_each(operations).await;
        for ((log, key), result) in added.into_iter().zip(results) {
            if result.is_ok() {
                taken_over.insert(key);
            } else {
                logs.remove(&log);
            }
        }
    }

    /// Whether the client holds records whose partition has moved or is about to. It would discard their acknowledgments
    /// and renewals once it learned of the new leader.
    pub fn is_handing_over(&self) -> bool {
        let shard = &self.call.shard;
        let mut held = self.state.held_partitions(shard.now().monotonic);
        held.any(|(key, _)| {
            shard.is_leaving() || led_partition(&self.call, key) == Err(Rejection::NotLeader)
        })
    }

    /// Maintains invariant 4.
    fn record_holds(&self) {
        let shard = &self.call.shard;
        let held = self.state.held_partitions(shard.now().monotonic);
        let held = held.map(|((topic, index), until)| {
            let partition = PartitionIndex(index.unsigned_abs());
            (PartitionId { topic, partition }, until)
        });
        let mut holds = shard.share_holds.borrow_mut();
        holds.insert(self.serial, held.collect());
    }

    /// Ends the leases. Those that cannot be reached expire instead.
    fn end(&mut self, is_closed: bool) -> Option<impl Future<Output = ()> + use<>> {
        let state = take(&mut self.state);
        let paces = &self.call.shard.share_paces;
        paces.save(self.pace_key, state.pace());
        // Only these end, because a half-open connection can outlast the start of a successor with the same session id.
        let leases = state.lease_ids();
        let operations = Vec::from_iter(leases.into_iter().map(|((key, log), ids)| {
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
            (log, EndSession(SessionLeases::Listed(ids), end))
        }));
        let service = self.call.service.clone();
        (!operations.is_empty()).then_some(async move {
            service.share_groups().call_each(operations).await;
        })
    }
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        let shard = &self.call.shard;
        shard.share_holds.borrow_mut().remove(&self.serial);
        if !shard.is_stopping()
            && let Some(ending) = self.end(false)
        {
            spawn_local(ending).detach();
        }
    }
}

/// The sessions of one connection.
pub(crate) struct ShareSessions {
    pub library: Rc<ClientLibrary>,
    open: RefCell<Vec<OpenSession>>,
    /// The client has stopped sending, so it could not acknowledge further messages.
    pub is_disconnected: Cell<bool>,
}

impl ShareSessions {
    pub fn new(library: Rc<ClientLibrary>) -> Self {
        Self {
            library,
            open: RefCell::default(),
            is_disconnected: Cell::new(false),
        }
    }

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
            let takes_over = self.library.is_librdkafka();
            let serial = u128::from_be_bytes(random_id()) as u64;
            let user = &call.service.principal().name;
            let id = if takes_over {
                SessionId::of_member(user, member)
            } else {
                SessionId(serial)
            };
            let pace_key = SessionId::of_member(user, &format!("{group}/{member}"));
            let pace = call.shard.share_paces.take(pace_key);
            let mut session = OpenSession {
                id,
                state: ShareSession::open(pace, call.shard.now().monotonic),
                early_responses: EarlyResponses::default(),
                taken_over: takes_over.then(BTreeSet::new),
                serial,
                pace_key,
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
            session.record_holds();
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
