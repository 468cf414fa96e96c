//! The lifecycle phase of a log, and the events that its owner has not collected yet.
//!
//! Invariants:
//! 1. A log leaves a terminal phase only to be discarded or removed, so it never writes again.
//! 2. `Failed` is reported at most once.

use alloc::vec::Vec;

use corelog_base::ids::Offset;

use super::{LogError, LogPhase, LogProgress, ReadId};

#[derive(Debug)]
pub(super) struct Status {
    phase: LogPhase,
    is_initialized: bool,
    events: Vec<LogProgress>,
    last_read_id: u64,
}

impl Status {
    pub fn new() -> Self {
        Self {
            phase: LogPhase::Recovering,
            is_initialized: false,
            events: Vec::new(),
            last_read_id: 0,
        }
    }

    pub fn phase(&self) -> LogPhase {
        self.phase
    }

    pub fn is_ready(&self) -> bool {
        self.phase == LogPhase::Ready
    }

    /// Whether the log has permanently stopped writing.
    pub fn is_terminal(&self) -> bool {
        matches!(
            self.phase,
            LogPhase::Failed | LogPhase::Corrupt | LogPhase::Stopped | LogPhase::Removed
        )
    }

    pub fn is_initialized(&self) -> bool {
        self.is_initialized
    }

    /// Records that the state file and a segment durably exist. Returns true the first time.
    pub fn mark_initialized(&mut self) -> bool {
        !core::mem::replace(&mut self.is_initialized, true)
    }

    #[track_caller]
    pub fn assert_ready(&self, operation: &str) {
        let phase = self.phase;
        assert!(self.is_ready(), "cannot {operation}: log is {phase:?}");
    }

    #[track_caller]
    pub fn assert_recovered(&self, operation: &str) {
        assert!(
            self.phase != LogPhase::Recovering,
            "cannot {operation} during recovery"
        );
    }

    /// Moves to phase `to`.
    pub fn enter(&mut self, to: LogPhase) {
        use LogPhase::*;
        let from = self.phase;
        let is_valid = match to {
            Recovering => false,
            Ready => matches!(from, Recovering | Truncating),
            Truncating => from == Ready,
            Stopping => matches!(from, Ready | Truncating),
            Stopped => matches!(from, Recovering | Stopping),
            Failed => !self.is_terminal(),
            Corrupt | Removed => from != Removed,
        };
        assert!(is_valid, "invalid log phase change from {from:?} to {to:?}");
        self.phase = to;
    }

    /// Permanently stops all writes, unless they have already stopped.
    pub fn fail(&mut self, error: LogError) {
        if self.is_terminal() {
            return;
        }
        self.enter(match error {
            LogError::Corruption(_) | LogError::Unsupported(_) => LogPhase::Corrupt,
            _ if self.phase == LogPhase::Recovering => LogPhase::Corrupt,
            _ => LogPhase::Failed,
        });
        self.report(LogProgress::Failed(error));
    }

    /// Allocates the id under which the result of a read or lookup is reported.
    pub fn next_read_id(&mut self) -> ReadId {
        self.last_read_id += 1;
        ReadId(self.last_read_id)
    }

    pub fn report(&mut self, event: LogProgress) {
        self.events.push(event);
    }

    /// Reports a corrupt segment, so that the owner can repair it from another replica.
    pub fn report_corruption(&mut self, base: Offset) {
        let event = LogProgress::CorruptSegment(base);
        if self.is_ready() && !self.events.contains(&event) {
            self.report(event);
        }
    }

    pub fn drain_into(&mut self, progress: &mut Vec<LogProgress>) {
        progress.append(&mut self.events);
    }
}
