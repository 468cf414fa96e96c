//! The offsets of the latest lost messages. They are not logged.

use alloc::collections::VecDeque;
use core::ops::Range;

/// The number of ranges in [`Losses`].
const LOSSES_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct Losses(VecDeque<Range<u64>>);

impl Losses {
    pub fn overlaps(&self, offsets: &Range<u64>) -> bool {
        let mut ranges = self.0.iter();
        ranges.any(|lost| lost.start.max(offsets.start) < lost.end.min(offsets.end))
    }

    pub fn add(&mut self, offsets: Range<u64>) {
        if let Some(last) = self.0.back_mut().filter(|last| last.end == offsets.start) {
            last.end = offsets.end;
            return;
        }
        if self.0.len() == LOSSES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(offsets);
    }
}
