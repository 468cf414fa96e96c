//! The series of groups.

use corelog_client::core::{ConsumerSettings, GroupProtocol, GroupSettings, StartAt};
use corelog_client::tokio::{Consumer, Tokio};
use corelog_fixture::Broker;
use corelog_harness::{message_api, wait};
use corelog_steps::native_client::{TOPIC, WAIT_MS, block_on, connect};
use corelog_wire::{ConsumerGroupHeartbeatRequest, ShareGroupHeartbeatRequest};

#[test]
fn groups_of_every_protocol_report_rebalances_and_offsets() {
    let broker = Broker::start();
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 1).unwrap();
    message_api::publish(&mut broker.http().unwrap(), TOPIC, &[("key", "text")]).unwrap();
    let assert_rebalance = |join: &dyn Fn()| {
        let count = |phase: &str| {
            let name = format!("corelog_group_rebalances_{phase}_total");
            broker.counter(&name).unwrap()
        };
        let before = count("started");
        join();
        wait::for_state(
            || (count("started"), count("completed")),
            |(started, completed)| *started > before && started == completed,
        );
    };
    assert_rebalance(&|| {
        block_on(async {
            let client = connect::<Tokio>(&broker).await;
            let mut consumer = Consumer::new(client, ConsumerSettings::default());
            let settings = GroupSettings {
                protocol: GroupProtocol::Classic,
                ..GroupSettings::new("classic", &[TOPIC])
            };
            consumer.join(settings, StartAt::Earliest);
            consumer.next(WAIT_MS).await.unwrap().unwrap();
            consumer.commit().await.unwrap();
            consumer.leave().await.unwrap();
        });
    });
    assert_rebalance(&|| {
        let join = ConsumerGroupHeartbeatRequest {
            group_id: "consumer".into(),
            member_id: "member".into(),
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec![TOPIC.into()]),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        broker.kafka().unwrap().request(&join, 1).unwrap();
    });
    assert_rebalance(&|| {
        let join = ShareGroupHeartbeatRequest {
            group_id: "share".into(),
            member_id: "member".into(),
            subscribed_topic_names: Some(vec![TOPIC.into()]),
            ..Default::default()
        };
        broker.kafka().unwrap().request(&join, 1).unwrap();
    });
    let labels = "tenant=\"default\",group=\"classic\",topic=\"orders\",partition=\"0\"";
    let offset = format!("corelog_group_committed_offset{{{labels}}}");
    wait::for_state(|| broker.counter(&offset).unwrap(), |value| *value == 1);
}
