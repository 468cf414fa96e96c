//! The last lines of the process's log, which a debug bundle collects.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

const BYTES_MAX: usize = 256 << 10;

/// The log limiter bounds the rate at which the cores take this lock.
static RECENT: Mutex<Lines> = Mutex::new(Lines {
    lines: VecDeque::new(),
    bytes: 0,
});

struct Lines {
    lines: VecDeque<Arc<str>>,
    bytes: usize,
}

/// Adds a line that is free of credentials, and forgets the oldest ones beyond 256 KiB.
pub fn push(line: &str) {
    let line = Arc::<str>::from(line);
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    recent.bytes += line.len();
    recent.lines.push_back(line);
    while recent.bytes > BYTES_MAX
        && let Some(oldest) = recent.lines.pop_front()
    {
        recent.bytes -= oldest.len();
    }
}

/// The lines, the oldest first.
pub fn lines() -> Vec<Arc<str>> {
    let recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    recent.lines.iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_lines_are_forgotten() {
        for number in 0..300 {
            push(&format!("{number:<1024}"));
        }
        let kept = lines();
        assert_eq!(kept.len(), 256);
        assert_eq!([kept[0].trim(), kept[255].trim()], ["44", "299"]);
    }
}
