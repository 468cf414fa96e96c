//! The Kafka protocol (`docs/kafka.md`) across restarts, and in comparison with Apache Kafka.

mod administration;
mod coverage;
mod edge_values;
mod groups;
mod java_parity;
mod offsets_topic;
mod timestamps;
mod transactions;

use corelog_harness::broker::Broker;
use corelog_wire::{ApiVersionsRequest, ErrorCode, LeaderEpochEndOffset};

type Fixture = corelog_steps::kafka::Fixture<Broker>;

#[test]
fn epoch_end_offsets_and_divergence_are_reported_after_restart() {
    let mut fixture = Fixture::start();
    let versions = fixture
        .kafka
        .request(&ApiVersionsRequest::default(), 3)
        .unwrap();
    let advertised = versions.api_keys.iter().find(|api| api.api_key == 23);
    let range = advertised.map(|api| (api.min_version, api.max_version));
    assert_eq!(range, Some((2, 4)));

    fixture.publish(3);
    let (code, first) = fixture.latest_epoch(-1);
    assert_eq!(code, ErrorCode::NONE);
    fixture.kill_and_restart();
    fixture.publish(2);
    let (_, second) = fixture.latest_epoch(-1);
    assert!(second > first, "a restart must bump the leader epoch");

    let fields = |end: LeaderEpochEndOffset| (end.error_code, end.leader_epoch, end.end_offset);
    assert_eq!(
        fields(fixture.epoch_end_offset(first, second)),
        (ErrorCode::NONE, first, 3)
    );
    assert_eq!(
        fields(fixture.epoch_end_offset(second, -1)),
        (ErrorCode::NONE, second, 5)
    );
    assert_eq!(
        fields(fixture.epoch_end_offset(second + 1, -1)),
        (ErrorCode::NONE, -1, -1)
    );

    // The first epoch ends at offset 3, so a fetch at 5 diverges and a fetch at 3 does not. The
    // fetch's maximum wait exceeds the connection timeout, so the test fails unless divergence is
    // reported immediately.
    let diverging = fixture.fetch(5, first, second);
    assert!(diverging.records.is_empty());
    let end = &diverging.diverging_epoch;
    assert_eq!((end.epoch, end.end_offset), (first, 3));
    let consistent = fixture.fetch(3, first, second);
    assert_eq!(
        (consistent.error_code, consistent.diverging_epoch.epoch),
        (ErrorCode::NONE, -1)
    );
    assert!(!consistent.records.is_empty());

    for (current, code) in [
        (first, ErrorCode::FENCED_LEADER_EPOCH),
        (second + 1, ErrorCode::UNKNOWN_LEADER_EPOCH),
    ] {
        assert_eq!(fixture.fetch(0, -1, current).error_code, code);
        assert_eq!(fixture.latest_epoch(current).0, code);
        assert_eq!(fixture.epoch_end_offset(first, current).error_code, code);
    }
}
