//! The deduplication window on followers.

use corelog_batch::{BatchBuilder, BatchOptions, HeaderRef, headers};

use super::cluster::{Cluster, log_of, orders};
use super::harness::{ORDERS, publish_request};
use crate::batch_validation::VerifiedBatches;
use crate::request::{Request, Response};

fn set_window(cluster: &mut Cluster, window_ms: &str) {
    cluster.configure(&[
        ("corelog.order", "key"),
        ("corelog.deduplication.window.ms", window_ms),
    ]);
}

/// Publishes a message with this id, and returns whether it is stored.
fn is_stored(cluster: &mut Cluster, broker: u32, id: &str) -> bool {
    let header = HeaderRef {
        key: headers::MESSAGE_ID.as_bytes(),
        value: Some(id.as_bytes()),
    };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(1_000, Some(b"k"), None, &[header]).unwrap();
    let batches = VerifiedBatches::from_internal(builder.build().unwrap().freeze());
    match cluster.call(broker, Request::Publish(publish_request(orders(), batches))) {
        Ok(Response::Published(published)) => published.repeated.is_empty(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn follower_remembers_messages_before_it_learns_of_the_window() {
    // The longer delay includes a maintenance pass.
    for delay_ms in [0, 3_000] {
        let mut cluster = Cluster::new();
        assert!(is_stored(&mut cluster, 1, "before"));
        cluster.pause_metadata(2, true);
        set_window(&mut cluster, "3600000");
        assert!(is_stored(&mut cluster, 1, "within"));
        cluster.advance_ms(delay_ms);
        cluster.pause_metadata(2, false);

        cluster.auto_assign_leaders = false;
        cluster.kill(1);
        cluster.elect(orders());
        cluster.advance_ms(5_000);
        cluster.assign_leader(orders(), log_of(ORDERS, 2));
        cluster.advance_ms(1_000);
        assert!(!is_stored(&mut cluster, 2, "within"), "{delay_ms} ms");
        assert!(is_stored(&mut cluster, 2, "before"), "{delay_ms} ms");
    }
}

#[test]
fn all_replicas_forget_their_messages_after_the_window_is_removed() {
    let mut cluster = Cluster::new();
    set_window(&mut cluster, "3600000");
    assert!(is_stored(&mut cluster, 1, "a"));
    set_window(&mut cluster, "0");
    assert!(is_stored(&mut cluster, 1, "a"));
    cluster.advance_ms(3_000);
    assert!(is_stored(&mut cluster, 1, "b"));
    for broker in 1..=3 {
        let producers = cluster.replica(broker, orders()).producers();
        assert!(producers.recent().is_empty(), "broker {broker}");
    }
}
