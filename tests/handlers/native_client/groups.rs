//! Consumer groups: assignment, redelivery, and topics that are expanded or deleted.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use corelog_client::core::{
    ConsumerSettings, FetchError, GroupError, GroupProtocol, GroupSettings, ProducerSettings,
    StartAt,
};
use corelog_client::transport::{Client, ClientError, Consumer, NewTopic, Producer, Runtime};
use corelog_fixture::Broker;
use corelog_steps::native_client::{
    PARTITIONS, TOPIC, connect, create_topic, number, publish, publish_to, results, sorted,
};
use corelog_wire::{CreatePartitionsRequest, CreatePartitionsTopic};

use crate::runtimes::on_both_runtimes;

/// Too short for a group to form, because the coordinator's initial rebalance delay is longer.
const SHORT_TIMEOUT: Duration = Duration::from_millis(30);
const TIMEOUT: Duration = Duration::from_secs(120);

async fn join_group<R: Runtime>(broker: &Broker, settings: GroupSettings) -> Consumer<R> {
    let mut consumer = Consumer::new(connect(broker).await, ConsumerSettings::default());
    consumer.join(settings, StartAt::Earliest);
    consumer
}

/// Returns a member that has read all 700 records without committing, and one that is about to
/// join.
async fn active_and_joining_members<R: Runtime>(broker: &Broker) -> (Consumer<R>, Consumer<R>) {
    create_topic::<R>(broker).await;
    let producer = Producer::<R>::start(connect(broker).await, ProducerSettings::default());
    publish(&producer, 0..700).await;
    let settings = GroupSettings {
        heartbeat_interval_ms: 100,
        ..GroupSettings::new("billing", &[TOPIC])
    };
    let mut first = join_group::<R>(broker, settings.clone()).await;
    assert_eq!(
        sorted(results(&mut first, 700).await),
        Vec::from_iter(0..700)
    );
    (first, join_group(broker, settings).await)
}

async fn add_partitions<R: Runtime>(client: &mut Client<R>) {
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: TOPIC.into(),
            count: 4 * PARTITIONS,
            ..CreatePartitionsTopic::default()
        }],
        timeout_ms: 10_000,
        ..CreatePartitionsRequest::default()
    };
    client.call(&request).await.unwrap();
}

/// Returns the future's output, or drops the future after [`SHORT_TIMEOUT`].
async fn with_short_timeout<R: Runtime, F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut timer = pin!(R::sleep_until(Instant::now() + SHORT_TIMEOUT));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => timer.as_mut().poll(context).map(|()| None),
    })
    .await
}

on_both_runtimes!(consumer_joins_despite_canceled_polls(
    corelog_fixture::Broker::start()
));
async fn consumer_joins_despite_canceled_polls<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::<R>::start(connect(&broker).await, ProducerSettings::default());
    publish(&producer, 0..100).await;
    let mut consumer = join_group::<R>(&broker, GroupSettings::new("billing", &[TOPIC])).await;
    let started_at = Instant::now();
    let mut count = 0;
    while count < 100 {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out after {count} records"
        );
        if let Some(batch) = with_short_timeout::<R, _>(consumer.next(10_000)).await {
            count += batch.unwrap().map_or(0, |batch| batch.records.len());
        }
    }
    // Polling with a zero timeout must also make progress.
    publish(&producer, 0..10).await;
    let mut count = 0;
    while count < 10 {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out after {count} records"
        );
        let batch = consumer.next(0).await.unwrap();
        count += batch.map_or(0, |batch| batch.records.len());
    }
}

on_both_runtimes!(uncommitted_records_are_redelivered_after_rebalance(
    corelog_fixture::Broker::start()
));
async fn uncommitted_records_are_redelivered_after_rebalance<R: Runtime>(broker: Broker) {
    let (mut first, mut second) = active_and_joining_members::<R>(&broker).await;
    let started_at = Instant::now();
    let mut numbers = Vec::new();
    while numbers.len() < 700 {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out after {} records",
            numbers.len()
        );
        for member in [&mut first, &mut second] {
            if let Some(batch) = member.next(50).await.unwrap() {
                numbers.extend(batch.records.iter().map(number));
            }
        }
    }
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..700));
}

on_both_runtimes!(frequent_commits_do_not_block_rebalance(
    corelog_fixture::Broker::start()
));
async fn frequent_commits_do_not_block_rebalance<R: Runtime>(broker: Broker) {
    let (mut first, mut second) = active_and_joining_members::<R>(&broker).await;
    let started_at = Instant::now();
    while second.positions().next().is_none() {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out waiting for the rebalance"
        );
        for _ in 0..10 {
            first.next(0).await.unwrap();
            match first.commit().await {
                Ok(()) | Err(ClientError::Group(GroupError::StaleGeneration { .. })) => {}
                Err(error) => panic!("{error}"),
            }
        }
        second.next(1).await.unwrap();
    }
    // Each member has an assignment and cannot commit for the other's partitions.
    while !(1..PARTITIONS as usize).contains(&first.positions().count()) {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out waiting for the first member's assignment"
        );
        first.next(1).await.unwrap();
    }
    let (topic, partition, _) = second.positions().next().unwrap();
    let rejected = first.commit_at(topic, partition, 0).await;
    let not_assigned = matches!(
        &rejected,
        Err(ClientError::Fetch(FetchError::NotAssigned { .. }))
    );
    assert!(not_assigned, "{rejected:?}");
}

on_both_runtimes!(group_consumes_new_partitions_and_topics(
    corelog_fixture::Broker::start()
));
async fn group_consumes_new_partitions_and_topics<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let mut client: Client<R> = connect(&broker).await;
    let settings = GroupSettings {
        heartbeat_interval_ms: 100,
        metadata_max_age_ms: 200,
        // The group rebalances during consumption, and no record may be delivered twice.
        commit_before_rebalance: true,
        ..GroupSettings::new("billing", &[TOPIC, "late"])
    };
    let mut consumer = join_group::<R>(&broker, settings).await;
    let producer = Producer::<R>::start(connect(&broker).await, ProducerSettings::default());
    publish(&producer, 0..70).await;
    assert_eq!(
        sorted(results(&mut consumer, 70).await),
        Vec::from_iter(0..70)
    );
    consumer.commit().await.unwrap();

    add_partitions(&mut client).await;
    client
        .create_topic(&NewTopic::new("late", 1))
        .await
        .unwrap();
    let producer = Producer::<R>::start(client, ProducerSettings::default());
    publish(&producer, 70..170).await;
    publish_to("late", &producer, 170..180).await;
    let numbers = results(&mut consumer, 110).await;
    assert!(numbers.len() > PARTITIONS as usize, "{numbers:?}");
    assert_eq!(sorted(numbers), Vec::from_iter(70..180));
}

on_both_runtimes!(consumer_reports_deleted_topic(
    corelog_fixture::Broker::start()
));
async fn consumer_reports_deleted_topic<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let mut consumer = Consumer::<R>::new(connect(&broker).await, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    assert!(consumer.next(100).await.unwrap().is_none());
    let mut client: Client<R> = connect(&broker).await;
    client.delete_topic(TOPIC).await.unwrap();
    let started_at = Instant::now();
    while consumer.stall_reason() != Some("topic orders does not exist") {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "{:?}",
            consumer.stall_reason()
        );
        consumer.next(100).await.unwrap();
    }
}

on_both_runtimes!(added_partitions_are_read_from_their_beginning(
    corelog_fixture::Broker::start()
));
async fn added_partitions_are_read_from_their_beginning<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let start_producer =
        async || Producer::<R>::start(connect(&broker).await, ProducerSettings::default());
    publish(&start_producer().await, 0..70).await;
    let settings = ConsumerSettings {
        metadata_max_age_ms: 200,
        ..ConsumerSettings::default()
    };
    let mut standalone = Consumer::<R>::new(connect(&broker).await, settings);
    standalone
        .assign_topic(TOPIC, StartAt::Latest)
        .await
        .unwrap();
    let mut in_group = Consumer::<R>::new(connect(&broker).await, settings);
    let group = GroupSettings {
        metadata_max_age_ms: 200,
        commit_before_rebalance: true,
        ..GroupSettings::new("billing", &[TOPIC])
    };
    in_group.join(group, StartAt::Latest);
    let mut consumers = [standalone, in_group];
    let started_at = Instant::now();
    for consumer in &mut consumers {
        while !consumer.is_at_end() {
            assert!(consumer.next(100).await.unwrap().is_none());
            assert!(started_at.elapsed() < TIMEOUT);
        }
    }
    add_partitions::<R>(&mut connect(&broker).await).await;
    publish(&start_producer().await, 70..170).await;
    for consumer in &mut consumers {
        let numbers = results(consumer, 100).await;
        assert!(numbers.keys().any(|partition| *partition >= PARTITIONS));
        assert_eq!(sorted(numbers), Vec::from_iter(70..170));
    }
}

on_both_runtimes!(
    topic_recreated_between_two_fetches_is_read_from_its_beginning(corelog_fixture::Broker::start())
);
async fn topic_recreated_between_two_fetches_is_read_from_its_beginning<R: Runtime>(
    broker: Broker,
) {
    // With these settings no fetch is in flight between reads, and no timer refreshes the metadata.
    let settings = ConsumerSettings {
        max_wait_ms: 60_000,
        buffered_bytes_max: 0,
        ..ConsumerSettings::default()
    };
    let mut consumer = Consumer::<R>::new(connect(&broker).await, settings);
    let mut admin: Client<R> = connect(&broker).await;
    for numbers in [0..10, 10..50] {
        admin.create_topic(&NewTopic::new(TOPIC, 1)).await.unwrap();
        let producer = Producer::<R>::start(connect(&broker).await, ProducerSettings::default());
        publish(&producer, numbers.clone()).await;
        if numbers.start == 0 {
            consumer.assign(TOPIC, 0, StartAt::Earliest).await.unwrap();
        }
        assert_eq!(
            sorted(results(&mut consumer, numbers.len()).await),
            Vec::from_iter(numbers)
        );
        admin.delete_topic(TOPIC).await.unwrap();
    }
}

on_both_runtimes!(member_reads_a_recreated_topic_from_its_beginning(
    corelog_fixture::Broker::start()
));
async fn member_reads_a_recreated_topic_from_its_beginning<R: Runtime>(broker: Broker) {
    let mut admin: Client<R> = connect(&broker).await;
    let start_producer =
        async || Producer::<R>::start(connect(&broker).await, ProducerSettings::default());
    admin.create_topic(&NewTopic::new(TOPIC, 1)).await.unwrap();
    for (group, protocol) in [
        ("a", GroupProtocol::Classic),
        ("b", GroupProtocol::Consumer),
    ] {
        let mut member = Consumer::<R>::new(connect(&broker).await, ConsumerSettings::default());
        let settings = GroupSettings {
            protocol,
            ..GroupSettings::new(group, &[TOPIC])
        };
        member.join(settings, StartAt::Latest);
        while !member.is_at_end() {
            member.next(20).await.unwrap();
        }
        publish(&start_producer().await, 0..10).await;
        results(&mut member, 10).await;

        admin.delete_topic(TOPIC).await.unwrap();
        admin.create_topic(&NewTopic::new(TOPIC, 1)).await.unwrap();
        publish(&start_producer().await, 10..50).await;
        member.commit().await.unwrap_err();
        member.rewind();
        assert_eq!(
            sorted(results(&mut member, 40).await),
            Vec::from_iter(10..50)
        );
    }
}

on_both_runtimes!(
    classic_member_consumes_while_its_group_is_converted_and_back(corelog_fixture::Broker::start())
);
async fn classic_member_consumes_while_its_group_is_converted_and_back<R: Runtime>(broker: Broker) {
    let (mut native, _) = active_and_joining_members::<R>(&broker).await;
    let open = || corelog_harness::http::Connection::open(&broker.http_address()).unwrap();
    let mut http = open();
    let mut joiner = open();
    let join = serde_json::json!({ "topics": [TOPIC], "session_timeout_ms": 600_000, "instance_id": "http" });
    let joining = std::thread::spawn(move || {
        joiner
            .post("/v1/groups/billing/members:join", &join)
            .unwrap()
    });
    let all = PARTITIONS as usize;
    let started_at = Instant::now();
    for (group_type, partitions) in [("consumer", all.div_ceil(2)), ("classic", all)] {
        loop {
            native.next(50).await.unwrap();
            let group = http
                .request("GET", "/v1/groups/billing", b"")
                .unwrap()
                .json()
                .unwrap();
            assert!(started_at.elapsed() < TIMEOUT, "{group}");
            if group["type"] == group_type
                && group["state"] == "Stable"
                && native.positions().count() == partitions
                && joining.is_finished()
            {
                break;
            }
        }
        let producer = Producer::<R>::start(connect(&broker).await, ProducerSettings::default());
        publish(&producer, 0..100).await;
        results(&mut native, 1).await;
        native.commit().await.unwrap();
        http.request(
            "POST",
            "/v1/groups/billing/members:leave",
            br#"{"instance_id": "http"}"#,
        )
        .unwrap();
    }
    let assigned = &joining.join().unwrap()["assignment"][0]["partitions"];
    assert_eq!(assigned.as_array().unwrap().len(), all / 2);
}
