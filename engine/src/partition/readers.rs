//! Where the clients of a partition have recently started to read.
//!
//! A consumer applies `auto.offset.reset` by itself, and may never commit the result. Its coordinator therefore asks the
//! partition's leader whether it has started at the end ([`crate::group`]).
//!
//! Invariants:
//! 1. At most [`LOOKUPS_MAX`] lookups are kept. Those of the log end are dropped first, because a coordinator that
//!    misses one only waits for a commit.
//! 2. A lookup of the log end counts as a start only if its client then fetches there, and nothing earlier.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use minicbor::{Decode, Encode};
use siphasher::sip::SipHasher13;

use crate::ids::Offset;
use crate::time::Monotonic;

const LOOKUPS_MAX: usize = 64;

/// How long a lookup is kept, in milliseconds. It exceeds the time for which coordinators ask.
const LOOKUP_RETENTION_MS: u64 = 30_000;

/// Identifies a client across its connections to different brokers. Several clients may share an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct ReaderId(u64);

impl ReaderId {
    /// A Kafka client. `client_host` is as in the description of a group member.
    pub fn of_client(client_id: &str, client_host: &str) -> Self {
        let mut hasher = SipHasher13::new();
        for part in [client_id, client_host] {
            hasher.write(part.as_bytes());
            u8::MAX.hash(&mut hasher);
        }
        Self(hasher.finish())
    }

    /// A client that names its member id in each request, as over HTTP.
    pub fn of_member(member_id: &str) -> Self {
        Self::of_client(member_id, "")
    }
}

/// The position that a client has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReaderStart {
    /// The client.
    #[n(0)]
    pub reader: ReaderId,
    /// The time since its lookup, in milliseconds.
    #[n(1)]
    pub age_ms: u64,
    /// The end of the log at that time, or `None` if the client has looked up another position.
    #[n(2)]
    pub end: Option<Offset>,
}

/// The positions that clients have recently chosen in a partition.
#[derive(Clone, Debug, Encode, Decode)]
pub struct RecentStarts {
    /// The leader's clock. It is comparable only with that in another response of the same leader epoch.
    #[n(0)]
    pub now: Monotonic,
    /// The positions, oldest first.
    #[n(1)]
    pub starts: Vec<ReaderStart>,
    /// The oldest retained offset.
    #[n(2)]
    pub log_start_offset: Offset,
}

#[derive(Debug)]
struct Lookup {
    reader: ReaderId,
    at: Monotonic,
    end: Option<Offset>,
    is_fetched: bool,
}

/// The recent offset lookups of one replica, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    lookups: Vec<Lookup>,
}

impl Readers {
    /// Records a lookup. `end` is its result if it asked for the end of the log.
    pub fn on_lookup(&mut self, reader: ReaderId, end: Option<Offset>, now: Monotonic) {
        let lookups = &mut self.lookups;
        lookups.retain(|lookup| (lookup.reader, lookup.end) != (reader, end));
        if lookups.len() == LOOKUPS_MAX {
            let oldest_end = lookups.iter().position(|lookup| lookup.end.is_some());
            lookups.remove(oldest_end.unwrap_or(0));
        }
        lookups.push(Lookup {
            reader,
            at: now,
            end,
            is_fetched: false,
        });
    }

    pub fn on_fetch(&mut self, reader: ReaderId, offset: Offset) {
        self.lookups.retain_mut(|lookup| {
            lookup.is_fetched |= lookup.reader == reader;
            lookup.reader != reader || lookup.end.is_none_or(|end| end <= offset)
        });
    }

    pub fn expire(&mut self, now: Monotonic) {
        self.lookups
            .retain(|lookup| now.ms_since(lookup.at) < LOOKUP_RETENTION_MS);
        self.lookups.shrink_to_fit();
    }

    pub fn starts(&self, log_start_offset: Offset, now: Monotonic) -> RecentStarts {
        let lookups = self.lookups.iter();
        let starts = lookups.filter(|lookup| lookup.end.is_none() || lookup.is_fetched);
        let describe = |lookup: &Lookup| ReaderStart {
            reader: lookup.reader,
            age_ms: now.ms_since(lookup.at),
            end: lookup.end,
        };
        RecentStarts {
            now,
            starts: starts.map(describe).collect(),
            log_start_offset,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(readers: &Readers) -> Vec<Option<Offset>> {
        let starts = readers.starts(Offset::ZERO, Monotonic(0)).starts;
        starts.iter().map(|start| start.end).collect()
    }

    #[test]
    fn lookup_of_the_end_is_a_start_only_if_the_client_reads_from_there() {
        let reader = ReaderId::of_member("a");
        let other = ReaderId::of_member("b");
        let mut readers = Readers::default();
        readers.on_lookup(reader, Some(Offset(5)), Monotonic(0));
        readers.on_fetch(other, Offset(0));
        assert_eq!(ends(&readers), []);
        readers.on_fetch(reader, Offset(5));
        assert_eq!(ends(&readers), [Some(Offset(5))]);
        readers.on_fetch(reader, Offset(4));
        assert_eq!(ends(&readers), []);
    }

    #[test]
    fn lookups_of_the_end_do_not_displace_others() {
        let reader = ReaderId::of_member("a");
        let mut readers = Readers::default();
        readers.on_lookup(reader, None, Monotonic(0));
        for end in 0..1_000 {
            readers.on_lookup(reader, Some(Offset(end)), Monotonic(0));
        }
        assert_eq!(readers.lookups.len(), LOOKUPS_MAX);
        assert_eq!(ends(&readers), [None]);
    }
}
