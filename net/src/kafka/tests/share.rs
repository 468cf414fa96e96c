//! Tests for share sessions and acknowledgments.

use std::collections::BTreeMap;

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{Holder, LeaseId, Leased, LeasedRange, Outcome, Settled};
use corelog_engine::time::Monotonic;
use corelog_wire::AcknowledgementBatch;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::kafka::share_fetch::{PartitionKey, acknowledged_ranges, receipt_settlement};
use crate::kafka::share_pace::{EarlyResponses, FetchSize};
use crate::kafka::share_session::ShareSession;

const KEY: PartitionKey = (TopicId([1; 16]), 0);

fn at(ms: u64) -> Monotonic {
    Monotonic(0).plus_ms(ms)
}

/// Delivers messages at time zero, with a lease of one second.
fn deliver(session: &mut ShareSession, lease: u64, first: u64, count: u32) -> bool {
    let log = PartitionId {
        topic: TopicId([2; 16]),
        partition: PartitionIndex(0),
    };
    let range = LeasedRange {
        first: Offset(first),
        count,
        attempt: 1,
        first_seen_ms: 0,
    };
    let leased = Leased {
        lease: LeaseId(lease),
        ranges: vec![range],
        ..Leased::default()
    };
    session.deliver(&[(KEY, log, &leased)], 1_000, at(0))
}

#[test]
fn session_with_an_expired_delivery_drains_before_it_closes() {
    let mut session = ShareSession::default();
    assert!(deliver(&mut session, 1, 0, 2));
    let renewed = session.take(KEY, 1..2).remove(0);
    session.on_settled(KEY, renewed, Some(1_000), Ok(Settled::Applied), at(500));
    let state = |ms| (session.capacity(1_000, at(ms)), session.is_expired(at(ms)));
    assert_eq!(
        [999, 1_000, 1_500].map(state),
        [(1, false), (0, false), (0, true)]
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
        deliver(&mut session, 1, 0, 1);
        let delivery = session.take(KEY, 0..1).remove(0);
        session.on_settled(KEY, delivery, None, result, at(1));
        assert_eq!(session.take(KEY, 0..u64::MAX).len(), remaining);
    }
}

#[test]
fn fetch_waits_briefly_while_messages_are_unacknowledged() {
    let mut session = ShareSession::default();
    assert_eq!(session.limit_wait(at(5_000), at(0)), at(5_000));
    deliver(&mut session, 1, 0, 1);
    assert_eq!(
        [0, 10, 800].map(|ms| session.limit_wait(at(5_000), at(ms))),
        [1, 20, 900].map(at)
    );
}

/// The sizes of successive fetches with a lease of 30 s, for a consumer that needs `time_ms` for a number of records.
fn fetch_sizes(time_ms: impl Fn(u64) -> u64) -> Vec<u32> {
    let mut size = FetchSize::default();
    let fetch = |_| {
        let count = size.limit(30_000).min(500);
        size.on_delivered(count, 30_000, at(0));
        size.on_acknowledged(count, at(time_ms(count.into())));
        count
    };
    (0..40).map(fetch).collect()
}

#[test]
fn fetch_size_follows_the_speed_of_the_consumer() {
    assert_eq!(fetch_sizes(|count| count)[..3], [30, 240, 500]);
    let slow = fetch_sizes(|count| 100 * count);
    assert!(slow[1..].iter().all(|count| (75..170).contains(count)));
    let slowest = fetch_sizes(|count| 5_000 * count);
    assert!(slowest[1..].iter().all(|count| *count <= 3));
    let parallel = fetch_sizes(|_| 10_000);
    assert_eq!(parallel.last(), Some(&500));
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

proptest! {
    #[test]
    fn acknowledgments_settle_the_lease_that_the_client_received(
        steps in vec((any::<bool>(), 0..30_u64, 1..8_u32), 0..60),
    ) {
        let mut session = ShareSession::default();
        let mut model = BTreeMap::new();
        for (lease, (is_delivery, first, count)) in (0..).zip(steps) {
            let offsets = first..first + u64::from(count);
            if is_delivery {
                let is_new = model.range(offsets.clone()).next().is_none();
                assert_eq!(deliver(&mut session, lease, first, count), is_new);
                let holder = Holder::Receipt(LeaseId(lease));
                if is_new { model.extend(offsets.map(|offset| (offset, holder))); }
                continue;
            }
            let settled = session.take(KEY, offsets.clone()).into_iter().flat_map(|delivery| {
                let settlement = delivery.settlement(Outcome::Ack);
                (settlement.first.get()..).zip(vec![settlement.holder; settlement.count as usize])
            });
            assert!(settled.eq(offsets.filter_map(|offset| model.remove_entry(&offset))));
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
