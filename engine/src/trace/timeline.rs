//! Merges the histories of a message's dead letters and of its copy, which overlap.

use alloc::vec::Vec;

use super::{Event, Evidence};
use crate::share::{DeadLetterState, History, Stage};

pub(super) fn events(evidence: &Evidence) -> Vec<Event> {
    let inspection = &evidence.inspection;
    let copy = evidence.history.as_ref();
    let mut events = Vec::new();
    for dead_letter in &evidence.dead_letters {
        let history = &dead_letter.history;
        add_history(history, &mut events);
        add_dead_letter(&mut events);
        if dead_letter.state == Some(DeadLetterState::Redriven) {
            // Only the copy has the time of a redrive, and only that of the last one.
            let redriven = copy.filter(|copy| copy.attempts_before_redrive == history.attempts);
            events.push(Event::Redriven(redriven.map(|copy| copy.budget_start_ms)));
        }
    }
    if let Some(history) = copy {
        add_history(history, &mut events);
    }
    if let Some(failure) = &inspection.failure
        && (inspection.stage == Stage::Failed || last_attempt(&events) != Some(failure.attempt))
    {
        events.push(Event::Failed(failure.clone()));
    }
    match inspection.stage {
        Stage::Leased {
            attempt, since_ms, ..
        } => events.push(Event::Delivered {
            attempt,
            at_ms: since_ms,
        }),
        Stage::Paused | Stage::InOutbox => add_dead_letter(&mut events),
        _ => {}
    }
    events
}

pub(super) fn last_attempt(events: &[Event]) -> Option<u32> {
    events.iter().rev().find_map(|event| match event {
        Event::Delivered { attempt, .. } => Some(*attempt),
        Event::Failed(failure) => Some(failure.attempt),
        Event::DeadLettered(_) | Event::Redriven(_) => None,
    })
}

fn add_history(history: &History, events: &mut Vec<Event>) {
    let first = Event::Delivered {
        attempt: 1,
        at_ms: history.first_seen_ms,
    };
    if history.first_seen_ms > 0 && !events.contains(&first) {
        events.push(first);
    }
    for failure in &history.failures {
        // A later history has shortened the error text.
        let is_same = |event: &Event| match event {
            Event::Failed(known) => {
                known.attempt == failure.attempt && known.at_ms == failure.at_ms
            }
            _ => false,
        };
        if !events.iter().any(is_same) {
            events.push(Event::Failed(failure.clone()));
        }
    }
}

/// Marks the last failure as final, unless it already is.
fn add_dead_letter(events: &mut Vec<Event>) {
    if let Some(Event::Failed(failure)) = events.last() {
        let at_ms = Some(failure.at_ms).filter(|at_ms| *at_ms > 0);
        events.push(Event::DeadLettered(at_ms));
    }
}
