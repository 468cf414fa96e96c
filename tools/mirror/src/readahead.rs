//! Chooses the offsets of the concurrent fetches of a partition that lags.
//!
//! A broker reads at most 2 MiB of a partition for one fetch, so a single fetch per round trip cannot fill a long link. The end
//! of a response is unknown until it arrives. Later fetches therefore start at estimated offsets, which are slightly too low.
//! The caller handles the responses in order, trims their overlaps, and discards those that follow a gap.

use std::ops::Range;

/// The most fetches of lagging partitions that are in flight to one broker.
pub const FETCHES_MAX: usize = 32;
/// A useful response earns one credit, and a discarded one costs this many. This bounds the share of discarded responses.
const GAP_COST: usize = 4;
/// Enough to discard all fetches in flight once, as at the end of a segment, without slowing down.
const CREDIT_MAX: usize = 2 * GAP_COST * FETCHES_MAX;

/// The fetches of one partition.
#[derive(Debug)]
pub struct Readahead {
    in_flight: usize,
    /// Every fetch in flight but the first needs [`GAP_COST`] credits.
    credit: usize,
    /// The estimated end of the last fetch in flight.
    next: i64,
    /// The distance between fetches, in offsets.
    stride: i64,
    /// The last stable offset of the source, or `None` while no fetch may read ahead.
    end: Option<i64>,
}

impl Readahead {
    pub fn new() -> Self {
        Self {
            in_flight: 0,
            credit: CREDIT_MAX,
            next: 0,
            stride: 0,
            end: None,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// The offset of another fetch, if the source has records there. `position` is the first offset that is needed.
    pub fn next_offset(&self, position: i64) -> Option<i64> {
        let offset = match self.in_flight {
            0 => position,
            _ => self.next.max(position),
        };
        let has_room = self.in_flight < FETCHES_MAX && self.in_flight * GAP_COST <= self.credit;
        (has_room && offset < self.end?).then_some(offset)
    }

    pub fn on_sent(&mut self, offset: i64) {
        self.in_flight += 1;
        self.next = offset.saturating_add(self.stride);
    }

    /// Must be called for every response. Stops reading ahead, unless [`Self::on_converted`] follows.
    pub fn on_received(&mut self) {
        self.in_flight -= 1;
        self.end = None;
    }

    /// The response starts after the first offset that is needed.
    pub fn on_gap(&mut self) {
        self.credit = self.credit.saturating_sub(GAP_COST);
    }

    /// The whole response, whose batches cover `offsets`, has been converted.
    pub fn on_converted(&mut self, offsets: Range<i64>, last_stable_offset: i64) {
        let span = offsets.end - offsets.start;
        // One short response, as at the end of a segment, says little about the next ones.
        self.stride = (span - span / 8).max(self.stride / 2);
        self.credit = (self.credit + 1).min(CREDIT_MAX);
        self.end = Some(last_stable_offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Copies 1,000 responses' worth of batches, and returns the numbers of round trips and fetches.
    fn copy(batches_per_fetch: usize, batch_records: impl Fn(usize) -> i64) -> (usize, usize) {
        let mut bases = vec![0];
        for index in 0..1_000 * batches_per_fetch {
            bases.push(bases[index] + batch_records(index));
        }
        let mut readahead = Readahead::new();
        let end = bases[bases.len() - 1];
        let mut position = 0;
        let mut round_trips = 0;
        let mut fetches = 0;
        let mut sent = Vec::new();
        while position < end {
            if readahead.is_idle() {
                readahead.on_sent(position);
                sent.push(position);
            }
            round_trips += 1;
            for offset in std::mem::take(&mut sent) {
                fetches += 1;
                readahead.on_received();
                let first = bases.partition_point(|base| *base <= offset) - 1;
                let offsets = bases[first]..*bases.get(first + batches_per_fetch).unwrap_or(&end);
                if offsets.start > position {
                    readahead.on_gap();
                } else {
                    position = position.max(offsets.end);
                    readahead.on_converted(offsets, end);
                }
                while let Some(offset) = readahead.next_offset(position) {
                    readahead.on_sent(offset);
                    sent.push(offset);
                }
                assert!(readahead.in_flight <= FETCHES_MAX);
            }
        }
        (round_trips, fetches)
    }

    #[test]
    fn similar_batches_fill_the_window_with_little_overlap() {
        for (round_trips, fetches) in [
            copy(1, |_| 1_000),
            copy(2, |_| 1),
            copy(20, |index| 80 + (index * index % 41) as i64),
        ] {
            assert!(
                round_trips < 40 && fetches < 1_200,
                "{round_trips} {fetches}"
            );
        }
    }

    #[test]
    fn wrong_estimates_cost_a_bounded_number_of_fetches() {
        let (round_trips, fetches) = copy(2, |index| 1 + (index * index % 997) as i64);
        assert!(
            round_trips <= 1_000 && fetches < 2_000,
            "{round_trips} {fetches}"
        );
    }
}
