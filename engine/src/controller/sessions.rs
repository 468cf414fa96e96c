//! Tracks broker liveness through heartbeats.
//!
//! Only a broker's registered incarnation has a session. Safety does not depend on sessions: a
//! broker that is wrongly considered down is fenced by leader epochs.
//!
//! Invariants:
//! 1. A session belongs to its broker's registered incarnation.
//! 2. An expiry is scheduled while a session is live.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::ids::{BrokerId, IncarnationId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::metadata::Image;
use crate::time::Monotonic;

/// A broker is unfit to lead once it has missed all elections that it was meant to win for this long. A shorter stall is harmless.
const MISSED_ELECTIONS_MS: u64 = 1_500;

/// Missed elections that are further apart are unrelated.
const MISSED_ELECTIONS_GAP_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
struct Session {
    incarnation: IncarnationId,
    state: State,
    /// The times of the first and the last of the consecutive elections that the broker has missed.
    missed: Option<(Monotonic, Monotonic)>,
    /// When the broker was last seen to be unable to lead.
    unfit_at: Option<Monotonic>,
}

impl Session {
    fn new(incarnation: IncarnationId, state: State) -> Self {
        Self {
            incarnation,
            state,
            missed: None,
            unfit_at: None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    Live {
        since: Monotonic,
        expires_at: Monotonic,
    },
    Expired {
        since: Monotonic,
        /// Heartbeats before this time are ignored, because they may have been in flight when the
        /// process exited.
        ignore_until: Monotonic,
    },
}

/// The sessions of all registered brokers that have started.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    sessions: BTreeMap<BrokerId, Session>,
    /// A lower bound on the next expiry.
    next_expiry: Option<Monotonic>,
}

impl Sessions {
    /// Starts a live session, replacing the broker's previous one.
    pub(super) fn start(
        &mut self,
        broker: BrokerId,
        incarnation: IncarnationId,
        now: Monotonic,
        duration_ms: u64,
    ) {
        let expires_at = now.plus_ms(duration_ms);
        let state = State::Live {
            since: now,
            expires_at,
        };
        self.sessions
            .insert(broker, Session::new(incarnation, state));
        self.next_expiry = Some(
            self.next_expiry
                .map_or(expires_at, |expiry| expiry.min(expires_at)),
        );
    }

    /// Records an incarnation as down from the time `since`.
    pub(super) fn insert_expired(
        &mut self,
        broker: BrokerId,
        incarnation: IncarnationId,
        since: Monotonic,
    ) {
        let state = State::Expired {
            since,
            ignore_until: since,
        };
        self.sessions
            .insert(broker, Session::new(incarnation, state));
    }

    /// Renews a session. Returns whether this revived an expired session.
    pub(super) fn heartbeat(
        &mut self,
        broker: BrokerId,
        incarnation: IncarnationId,
        now: Monotonic,
        duration_ms: u64,
    ) -> bool {
        let existing = self.sessions.get_mut(&broker);
        let Some(session) = existing.filter(|session| session.incarnation == incarnation) else {
            return false;
        };
        match &mut session.state {
            State::Live { expires_at, .. } => {
                *expires_at = now.plus_ms(duration_ms);
                false
            }
            State::Expired { ignore_until, .. } if now < *ignore_until => false,
            State::Expired { .. } => {
                self.start(broker, incarnation, now, duration_ms);
                true
            }
        }
    }

    /// Ends the session of a process that exited. Returns whether the session was live.
    pub(super) fn end(
        &mut self,
        broker: BrokerId,
        incarnation: IncarnationId,
        now: Monotonic,
        duration_ms: u64,
    ) -> bool {
        let existing = self.sessions.get_mut(&broker);
        let is_live =
            |session: &&mut Session| session.incarnation == incarnation && session.state.is_live();
        let Some(session) = existing.filter(is_live) else {
            return false;
        };
        session.state = State::Expired {
            since: now,
            ignore_until: now.plus_ms(duration_ms),
        };
        true
    }

    /// Expires the sessions that timed out. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Monotonic) -> bool {
        if self.next_expiry.is_none_or(|expiry| now < expiry) {
            return false;
        }
        let mut expiries = Vec::new();
        let mut any_expired = false;
        for session in self.sessions.values_mut() {
            match session.state {
                State::Live { expires_at, .. } if expires_at <= now => {
                    session.state = State::Expired {
                        since: now,
                        ignore_until: now,
                    };
                    any_expired = true;
                }
                State::Live { expires_at, .. } => expiries.push(expires_at),
                State::Expired { .. } => {}
            }
        }
        self.next_expiry = expiries.into_iter().min();
        any_expired
    }

    /// Extends all live sessions by a period in which heartbeats could not be received.
    pub(super) fn extend_all(&mut self, duration_ms: u64) {
        for session in self.sessions.values_mut() {
            if let State::Live { expires_at, .. } = &mut session.state {
                *expires_at = expires_at.plus_ms(duration_ms);
            }
        }
    }

    /// When to call [`Self::expire`] next.
    pub(super) fn next_expiry(&self) -> Option<Monotonic> {
        self.next_expiry
    }

    /// The broker's incarnation, if its session is live.
    pub(super) fn incarnation(&self, broker: BrokerId) -> Option<IncarnationId> {
        let session = self.sessions.get(&broker)?;
        session.state.is_live().then_some(session.incarnation)
    }

    /// When the broker's session started, if it is live.
    pub(super) fn live_since(&self, broker: BrokerId) -> Option<Monotonic> {
        match self.sessions.get(&broker)?.state {
            State::Live { since, .. } => Some(since),
            State::Expired { .. } => None,
        }
    }

    /// When the broker was last seen to be unable to lead in its current session.
    pub(super) fn unfit_at(&self, broker: BrokerId) -> Option<Monotonic> {
        self.sessions.get(&broker)?.unfit_at
    }

    /// Records that the broker could not lead now, although it is live.
    pub(super) fn mark_unfit(&mut self, broker: BrokerId, now: Monotonic) {
        if let Some(session) = self.sessions.get_mut(&broker) {
            session.unfit_at = Some(now);
        }
    }

    /// Records whether the broker has promised the epoch of an election that it was meant to win. It cannot while its metadata
    /// store is blocked.
    pub(super) fn record_election(&mut self, broker: BrokerId, has_promised: bool, now: Monotonic) {
        let Some(session) = self.sessions.get_mut(&broker) else {
            return;
        };
        if has_promised {
            session.missed = None;
            return;
        }
        let first = match session.missed {
            Some((first, last)) if now.ms_since(last) < MISSED_ELECTIONS_GAP_MS => first,
            _ => now,
        };
        session.missed = Some((first, now));
        if now.ms_since(first) >= MISSED_ELECTIONS_MS {
            session.unfit_at = Some(now);
        }
    }

    /// When the broker's session ended, if it has.
    pub(super) fn down_since(&self, broker: BrokerId) -> Option<Monotonic> {
        match self.sessions.get(&broker)?.state {
            State::Live { .. } => None,
            State::Expired { since, .. } => Some(since),
        }
    }

    pub(super) fn check_invariants(&self, image: &Image, checker: &mut Checker) {
        for (id, session) in checker.walk(&self.sessions) {
            let registered = image.broker(*id).and_then(|broker| broker.incarnation);
            invariant_eq!(1, Some(session.incarnation), registered);
            invariant!(
                2,
                !session.state.is_live() || self.next_expiry.is_some(),
                "the session of broker {id} never expires"
            );
        }
    }
}

impl State {
    fn is_live(&self) -> bool {
        matches!(self, Self::Live { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKER: BrokerId = BrokerId(1);
    const FIRST: IncarnationId = IncarnationId([1; 16]);
    const SECOND: IncarnationId = IncarnationId([2; 16]);

    fn at(duration_ms: u64) -> Monotonic {
        Monotonic::default().plus_ms(duration_ms)
    }

    #[test]
    fn session_expires_without_heartbeats_and_resumes_on_heartbeat() {
        let mut sessions = Sessions::default();
        sessions.start(BROKER, FIRST, at(0), 3_000);
        assert!(!sessions.heartbeat(BROKER, FIRST, at(2_000), 3_000));
        assert!(!sessions.expire(at(4_999)));
        assert_eq!(sessions.incarnation(BROKER), Some(FIRST));
        assert!(sessions.expire(at(5_000)) && !sessions.expire(at(5_001)));
        assert_eq!(sessions.incarnation(BROKER), None);
        assert_eq!(sessions.down_since(BROKER), Some(at(5_000)));
        assert!(sessions.heartbeat(BROKER, FIRST, at(6_000), 3_000));
        assert_eq!(sessions.live_since(BROKER), Some(at(6_000)));
    }

    #[test]
    fn exit_ends_session_and_late_heartbeats_are_ignored() {
        let mut sessions = Sessions::default();
        sessions.start(BROKER, FIRST, at(0), 3_000);
        assert!(sessions.end(BROKER, FIRST, at(10), 3_000));
        assert!(!sessions.end(BROKER, FIRST, at(11), 3_000));
        assert!(!sessions.heartbeat(BROKER, FIRST, at(20), 3_000));
        assert_eq!(sessions.incarnation(BROKER), None);
        // Heartbeats continue beyond the session timeout, so the exit report was wrong.
        assert!(sessions.heartbeat(BROKER, FIRST, at(3_010), 3_000));
    }

    #[test]
    fn only_registered_incarnation_has_session() {
        let mut sessions = Sessions::default();
        sessions.start(BROKER, FIRST, at(0), 3_000);
        sessions.start(BROKER, SECOND, at(100), 3_000);
        assert!(!sessions.end(BROKER, FIRST, at(200), 3_000));
        sessions.heartbeat(BROKER, FIRST, at(3_000), 3_000);
        assert!(sessions.expire(at(3_100)));
        assert!(!sessions.heartbeat(BROKER, FIRST, at(3_200), 3_000));
    }
}
