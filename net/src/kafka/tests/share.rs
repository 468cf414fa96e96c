//! Tests for share sessions and acknowledgments.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{Holder, LeaseId, Leased, LeasedRange, Outcome, SessionId, Settled};
use corelog_engine::time::Monotonic;
use corelog_wire::AcknowledgementBatch;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::kafka::share_fetch::{PartitionKey, acknowledged_ranges, receipt_settlement};
use crate::kafka::share_pace::{EarlyResponses, SavedPaces};
use crate::kafka::share_session::{Delivery, ShareSession, UNACKNOWLEDGED_MAX};

const KEY: PartitionKey = (TopicId([1; 16]), 0);

const LOG: PartitionId = PartitionId {
    topic: TopicId([2; 16]),
    partition: PartitionIndex(0),
};

fn at(ms: u64) -> Monotonic {
    Monotonic(0).plus_ms(ms)
}

fn leased(lease: u64, ranges: &[Range<u64>]) -> Leased {
    let ranges = ranges.iter().map(|offsets| LeasedRange {
        first: Offset(offsets.start),
        count: (offsets.end - offsets.start) as u32,
        attempt: 1,
        first_seen_ms: 0,
    });
    Leased {
        lease: LeaseId(lease),
        ranges: ranges.collect(),
        ..Leased::default()
    }
}

/// Delivers messages at time zero, with a lease of one second.
fn deliver(session: &mut ShareSession, lease: u64, offsets: Range<u64>) -> bool {
    session.deliver(&[(KEY, LOG, &leased(lease, &[offsets]))], 1_000, at(0))
}

/// Acknowledges `offsets` with the given result, and returns the number of messages that the session had.
fn settle(
    session: &mut ShareSession,
    acknowledgment: (Range<u64>, Outcome),
    result: Result<Settled, Rejection>,
    now: Monotonic,
) -> u32 {
    let ranges = [acknowledgment];
    let taken = session.take(KEY, &ranges, now).into_iter();
    let taken = Vec::from_iter(taken.map(|(delivery, _)| delivery));
    let count = taken.iter().map(Delivery::count).sum();
    let remaining = taken.into_iter().filter_map(|one| one.after(result, now));
    session.restore(remaining.collect());
    count
}

fn accept(session: &mut ShareSession, offsets: Range<u64>, now: Monotonic) -> u32 {
    settle(session, (offsets, Outcome::Ack), Ok(Settled::Applied), now)
}

#[test]
fn session_with_an_expired_delivery_drains_before_it_closes() {
    let mut session = ShareSession::default();
    assert!(deliver(&mut session, 1, 0..2));
    let renewal = (1..2, Outcome::Extend(1_000));
    settle(&mut session, renewal, Ok(Settled::Applied), at(500));
    let state = |ms| (session.capacity(at(ms)), session.is_expired(at(ms)));
    assert_eq!(
        [999, 1_000, 1_500].map(state),
        [(UNACKNOWLEDGED_MAX - 2, false), (0, false), (0, true)]
    );
}

#[test]
fn acknowledgment_can_be_repeated_only_after_a_transient_error() {
    for (result, remaining) in [
        (Err(Rejection::NotLeader), 1),
        (Err(Rejection::StaleReceipt), 0),
        (Ok(Settled::Applied), 0),
    ] {
        let mut session = ShareSession::default();
        deliver(&mut session, 1, 0..1);
        settle(&mut session, (0..1, Outcome::Ack), result, at(1));
        assert_eq!(accept(&mut session, 0..u64::MAX, at(1)), remaining);
    }
}

#[test]
fn fetch_waits_briefly_while_messages_are_unacknowledged() {
    let mut session = ShareSession::default();
    assert_eq!(session.limit_wait(at(5_000), at(0)), at(5_000));
    deliver(&mut session, 1, 0..1);
    assert_eq!(
        [0, 10, 800].map(|ms| session.limit_wait(at(5_000), at(ms))),
        [1, 20, 900].map(at)
    );
}

const LEASE_MS: u32 = 30_000;

/// How the broker learns that a lease has expired.
#[derive(Clone, Copy, PartialEq)]
enum Expiry {
    LateAcknowledgment,
    NewSession,
}

const EXPIRIES: [Expiry; 2] = [Expiry::LateAcknowledgment, Expiry::NewSession];

/// The sizes of successive fetches of up to 500 records. `time_ms` has the number of the fetch and of its records.
fn fetch_sizes(expiry: Expiry, time_ms: impl Fn(u64, u64) -> u64) -> Vec<u64> {
    let saved = SavedPaces::default();
    let mut session = ShareSession::default();
    let mut now = at(0);
    let fetch = |number| {
        let count = u64::from(session.capacity(now).min(500));
        let leased = leased(number, std::slice::from_ref(&(0..count)));
        assert!(session.deliver(&[(KEY, LOG, &leased)], LEASE_MS, now));
        now = now.plus_ms(time_ms(number, count));
        if expiry == Expiry::NewSession && session.is_expired(now) {
            saved.save(SessionId(1), session.pace());
            session = ShareSession::open(saved.take(SessionId(1)), now);
        } else {
            accept(&mut session, 0..count, now);
        }
        count
    };
    (0..40).map(fetch).collect()
}

#[test]
fn consumer_gets_what_it_asks_for_while_no_lease_expires() {
    for time_ms in [1, 10_000, 29_999] {
        let sizes = fetch_sizes(Expiry::LateAcknowledgment, |_, _| time_ms);
        assert_eq!(sizes, [500; 40]);
    }
}

#[test]
fn slow_sequential_consumer_exceeds_only_its_first_lease() {
    for expiry in EXPIRIES {
        for record_ms in [61, 100, 5_000, 14_999, 29_000] {
            let sizes = fetch_sizes(expiry, |_, count| record_ms * count);
            let longest_ms = sizes[1..].iter().max().unwrap() * record_ms;
            assert!((15_000..30_000).contains(&longest_ms), "{sizes:?}");
        }
    }
}

#[test]
fn consumer_that_slows_down_exceeds_one_lease_each_time() {
    for expiry in EXPIRIES {
        let record_ms = |number: u64| [50, 200, 1_000, 5_000][number as usize / 10];
        let sizes = fetch_sizes(expiry, |number, count| record_ms(number) * count);
        let late = (0..40).filter(|n| sizes[*n as usize] * record_ms(*n) >= LEASE_MS.into());
        assert_eq!(Vec::from_iter(late), [10, 20, 30], "{sizes:?}");
    }
}

#[test]
fn fetches_grow_again_after_an_expiry() {
    for expiry in EXPIRIES {
        let with_one_expiry = |time_ms| {
            fetch_sizes(
                expiry,
                |number, _| if number == 1 { 90_000 } else { time_ms },
            )
        };
        let fast = with_one_expiry(10);
        assert!(fast[2] < 50 && fast[7..] == [500; 33], "{fast:?}");
        let parallel = with_one_expiry(24_000);
        assert!(
            parallel[2] < 50 && parallel[3..] == [500; 37],
            "{parallel:?}"
        );
    }
}

#[test]
fn reconnect_within_the_lease_does_not_limit_a_consumer() {
    let mut session = ShareSession::default();
    deliver(&mut session, 1, 0..100);
    let capacity = |ms| ShareSession::open(session.pace(), at(ms)).capacity(at(ms));
    assert_eq!([999, 1_000].map(capacity), [UNACKNOWLEDGED_MAX, 1]);
}

#[test]
fn early_responses_continue_only_while_the_member_gets_leases() {
    let mut early = EarlyResponses::default();
    assert!((1..100).all(|leased_at_ms| early.try_take(leased_at_ms, 1)));
    assert_eq!(
        [(); 5].map(|()| early.try_take(100, 1)),
        [true, true, true, false, true]
    );
}

fn extreme() -> impl Strategy<Value = i64> {
    prop_oneof![4 => -1..6_i64, 1 => Just(i64::MAX), 1 => Just(i64::MIN)]
}

/// Ascending ranges, which may be adjacent.
fn ranges() -> impl Strategy<Value = Vec<Range<u64>>> {
    vec((0..9_u64, 1..4_u64), 0..9).prop_map(|gaps_and_lengths| {
        let mut end = 0;
        let ranges = gaps_and_lengths.into_iter().map(|(gap, length)| {
            end += gap + length;
            end - length..end
        });
        ranges.collect()
    })
}

proptest! {
    #[test]
    fn acknowledgments_settle_the_lease_that_the_client_received(
        steps in vec((0..3_u8, ranges()), 0..60),
    ) {
        let mut session = ShareSession::default();
        let mut model = BTreeMap::new();
        for (lease, (step, ranges)) in (0..).zip(steps) {
            let offsets = BTreeSet::from_iter(ranges.iter().cloned().flatten());
            if step == 0 {
                let is_new = !offsets.iter().any(|offset| model.contains_key(offset));
                let leased = leased(lease, &ranges);
                assert_eq!(session.deliver(&[(KEY, LOG, &leased)], 1_000, at(0)), is_new);
                let holder = Holder::Receipt(LeaseId(lease));
                if is_new { model.extend(offsets.into_iter().map(|offset| (offset, holder))); }
                continue;
            }
            let outcome = if step == 1 { Outcome::Ack } else { Outcome::Extend(1_000) };
            let ranges = Vec::from_iter(ranges.into_iter().map(|range| (range, outcome.clone())));
            let taken = session.take(KEY, &ranges, at(lease));
            let settled = taken.iter().flat_map(|(delivery, _)| {
                let settlement = delivery.settlement(Outcome::Ack);
                (settlement.first.get()..).zip(vec![settlement.holder; settlement.count as usize])
            });
            assert!(settled.eq(offsets.iter().filter_map(|offset| Some((*offset, *model.get(offset)?)))));
            if outcome == Outcome::Ack { model.retain(|offset, _| !offsets.contains(offset)); }
            let renewed = taken.into_iter().filter_map(|(delivery, _)| delivery.after(Ok(Settled::Applied), at(lease)));
            session.restore(renewed.collect());
        }
    }

    #[test]
    fn arbitrary_batch_is_rejected_or_covered_exactly(
        first_offset in extreme(), last_offset in extreme(), delay_ms in extreme(),
        acknowledge_types in vec(0..6_i8, 0..4),
    ) {
        let error = "水".repeat(400).into();
        let batch = AcknowledgementBatch {
            first_offset, last_offset, acknowledge_types, delay_ms, error, ..Default::default()
        };
        let is_valid = receipt_settlement(&batch, LeaseId(1), 100).is_ok();
        assert!(acknowledged_ranges(&[batch.clone(), batch.clone()], Some(100)).is_err());
        let Ok(ranges) = acknowledged_ranges(&[batch], Some(100)) else {
            assert!(!is_valid);
            return Ok(());
        };
        let mut next = first_offset as u64;
        for (offsets, _) in ranges {
            assert_eq!(std::mem::replace(&mut next, offsets.end), offsets.start);
        }
        assert_eq!(next, last_offset as u64 + 1);
    }
}
