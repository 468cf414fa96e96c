//! The share consumer and the worker of the native client.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use corelog_client::core::{Message, Nack, ShareCounts};
use corelog_client::tokio::Tokio;
use corelog_client::transport::Worker;
use corelog_steps::delivery::LONG_LEASE_MS;
use corelog_steps::delivery::native_client::{consumer, fill, until};

use super::Fixture;
use crate::runtimes::on_tokio;

fn number(message: &Message) -> usize {
    str::from_utf8(message.value.as_ref().unwrap())
        .unwrap()
        .parse()
        .unwrap()
}

/// The leases never expire, so the worker finishes only if it settles them with the new leader.
#[test]
fn leases_and_key_order_survive_a_leader_failure() {
    let fixture = Fixture::zones();
    for (topic, signal) in [("frozen", libc::SIGSTOP), ("killed", libc::SIGKILL)] {
        fill(&fixture, topic, 3, 16, 160);
        let leader = crate::wait_for_leader(&fixture.cluster.addresses(), topic, 0);
        let leader = fixture
            .cluster
            .brokers
            .iter()
            .find(|broker| broker.kafka_address() == leader)
            .unwrap();
        let started = &Cell::new(0);
        let processed = &RefCell::new(BTreeMap::<usize, Vec<usize>>::new());
        let is_down = &Cell::new(false);
        let handler = |message: Message| async move {
            started.set(started.get() + 1);
            if started.get() == 16 {
                leader.signal(signal).unwrap();
                is_down.set(true);
            }
            until::<Tokio>(|| is_down.get()).await;
            let number = number(&message);
            if number.is_multiple_of(7) && message.attempt == 1 {
                return Err(Nack::transient("again"));
            }
            processed
                .borrow_mut()
                .entry(number % 16)
                .or_default()
                .push(number);
            Ok(())
        };
        let counts = on_tokio(async {
            let worker = Worker::new(consumer::<Tokio>(&fixture, topic, LONG_LEASE_MS).await, 16);
            worker
                .messages_max(160 + 23)
                .run(handler, until::<Tokio>(|| false))
                .await
                .unwrap()
        });
        assert_eq!(
            counts,
            ShareCounts {
                acked: 160,
                nacked: 23,
                lost: 0
            }
        );
        for (key, numbers) in processed.take() {
            assert_eq!(numbers, Vec::from_iter((key..160).step_by(16)));
        }
        if signal == libc::SIGSTOP {
            leader.signal(libc::SIGCONT).unwrap();
            fixture.cluster.wait_converged(topic).unwrap();
        }
    }
}
