//! Checks that log matching terminates at the end of the common prefix of a leader and a follower.
//!
//! The main model lets a leader send any part of its log, so it does not cover how the match offset
//! is found. This module runs that search for every pair of small logs.

/// A log, described by its epoch history and end offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// `(epoch, start offset)` pairs in order. An epoch may have no batches.
    entries: Vec<(u8, u8)>,
    end: u8,
}

/// The result of checking all pairs.
#[derive(Clone, Debug, Default)]
pub struct MatchReport {
    /// Number of pairs checked.
    pub pairs: usize,
    /// The largest number of probes that any leader needed.
    pub rounds: usize,
    /// The first `(leader, follower)` pair that did not find the correct match offset.
    pub failed: Option<(History, History)>,
}

impl History {
    /// The epoch of the batch that ends at `end`; 0 for the beginning of the log.
    fn epoch_before(&self, end: u8) -> u8 {
        let mut entries = self.entries.iter().rev();
        let entry = entries.find(|(_, base)| *base < end);
        entry.map_or(0, |(epoch, _)| *epoch)
    }

    /// Returns the latest epoch up to `epoch` and its end offset, or `(0, 0)` if there is none.
    fn end_offset_for_epoch(&self, epoch: u8) -> (u8, u8) {
        let after = self.entries.partition_point(|(other, _)| *other <= epoch);
        let end = self.entries.get(after).map_or(self.end, |(_, base)| *base);
        let newest = after.checked_sub(1).map(|last| self.entries[last].0);
        newest.map_or((0, 0), |newest| (newest, end))
    }

    /// The end offset of the common prefix.
    fn common_end(&self, other: &Self) -> u8 {
        let is_same = |end: &u8| self.epoch_before(*end) == other.epoch_before(*end);
        let common = (1..=self.end.min(other.end)).take_while(is_same);
        common.last().unwrap_or(0)
    }

    /// Whether both logs can belong to one partition: each epoch has one start offset, and equal
    /// epochs at an offset imply equal logs up to that offset.
    fn is_compatible_with(&self, other: &Self) -> bool {
        let is_consistent = |(epoch, base): &(u8, u8)| {
            let mut others = other.entries.iter();
            others.all(|(other, first)| other != epoch || first == base)
        };
        self.entries.iter().all(is_consistent)
            && (self.common_end(other) + 1..=self.end.min(other.end))
                .all(|end| self.epoch_before(end) != other.epoch_before(end))
    }
}

/// Probes until the follower has the preceding batch. Returns the number of probes and the match
/// offset, or `None` if a round makes no progress.
fn find_match_offset(leader: &History, follower: &History) -> Option<(usize, u8)> {
    let mut preceding = leader.end;
    for round in 1.. {
        let epoch = leader.epoch_before(preceding);
        if follower.end >= preceding && follower.epoch_before(preceding) == epoch {
            return Some((round, preceding));
        }
        let (follower_epoch, follower_end) = follower.end_offset_for_epoch(epoch);
        let (_, leader_end) = leader.end_offset_for_epoch(follower_epoch);
        let next = follower_end.min(leader_end);
        if next >= preceding {
            return None;
        }
        preceding = next;
    }
    None
}

/// Every history with epochs up to `epochs` and at most `batches` batches.
fn histories(epochs: u8, batches: u8) -> Vec<History> {
    let mut all: Vec<Vec<(u8, u8)>> = vec![Vec::new()];
    for epoch in 1..=epochs {
        for entries in all.clone() {
            // The first epoch of a log starts at offset 0.
            let bases = entries.last().map_or(0..=0, |(_, base)| *base..=batches);
            all.extend(bases.map(|base| {
                let mut longer = entries.clone();
                longer.push((epoch, base));
                longer
            }));
        }
    }
    let with_ends = |entries: Vec<(u8, u8)>| {
        let ends = entries.last().map_or(0..=0, |(_, base)| *base..=batches);
        ends.map(move |end| History {
            entries: entries.clone(),
            end,
        })
    };
    all.into_iter().flat_map(with_ends).collect()
}

/// Runs log matching for every compatible pair with epochs up to `epochs` and at most `batches`
/// batches.
pub fn check_all_pairs(epochs: u8, batches: u8) -> MatchReport {
    let all = histories(epochs, batches);
    let mut report = MatchReport::default();
    for leader in &all {
        for follower in all.iter().filter(|other| leader.is_compatible_with(other)) {
            report.pairs += 1;
            match find_match_offset(leader, follower) {
                Some((rounds, end)) if end == leader.common_end(follower) => {
                    report.rounds = report.rounds.max(rounds);
                }
                _ => {
                    report.failed = Some((leader.clone(), follower.clone()));
                    return report;
                }
            }
        }
    }
    report
}
