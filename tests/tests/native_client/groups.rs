//! Members of a group: what they are given, and what they read again; readers whose topic goes.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use corelog_client::core::{
    ConsumerSettings, FetchError, GroupError, GroupSettings, ProducerSettings, StartAt,
};
use corelog_client::transport::{Client, ClientError, Consumer, NewTopic, Producer, Runtime};
use corelog_tests::broker::Broker;
use corelog_wire::{CreatePartitionsRequest, CreatePartitionsTopic};

use super::runtimes::on_both_runtimes;
use super::{PARTITIONS, TOPIC, all, connect, create_topic, number, publish, publish_to, read};

/// A moment in which no group forms: the coordinator waits longer for further members.
const MOMENT: Duration = Duration::from_millis(30);
const PATIENCE: Duration = Duration::from_secs(30);

async fn member<R: Runtime>(broker: &Broker, settings: GroupSettings) -> Consumer<R> {
    let mut consumer = Consumer::new(connect(broker).await, ConsumerSettings::default());
    consumer.join(settings, StartAt::Earliest);
    consumer
}

/// A member that has read all of 700 records and committed nothing, and one that is about to join.
async fn reader_and_newcomer<R: Runtime>(broker: &Broker) -> (Consumer<R>, Consumer<R>) {
    create_topic::<R>(broker).await;
    let producer = Producer::<R>::start(connect(broker).await, ProducerSettings::default());
    publish(&producer, 0..700).await;
    let settings = GroupSettings {
        heartbeat_interval_ms: 100,
        ..GroupSettings::new("billing", &[TOPIC])
    };
    let mut first = member::<R>(broker, settings.clone()).await;
    assert_eq!(all(read(&mut first, 700).await), Vec::from_iter(0..700));
    (first, member(broker, settings).await)
}

async fn add_partitions<R: Runtime>(client: &mut Client<R>) {
    let wider = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: TOPIC.into(),
            count: 4 * PARTITIONS,
            ..CreatePartitionsTopic::default()
        }],
        timeout_ms: 10_000,
        ..CreatePartitionsRequest::default()
    };
    client.call(&wider).await.unwrap();
}

/// What a future gives within a moment. Then it is dropped.
async fn in_a_moment<R: Runtime, F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut moment = pin!(R::sleep_until(Instant::now() + MOMENT));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => moment.as_mut().poll(context).map(|()| None),
    })
    .await
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    whoever_drops_its_waits_joins_all_the_same(crate::start())
);
async fn whoever_drops_its_waits_joins_all_the_same<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::<R>::start(connect(&broker).await, ProducerSettings::default());
    publish(&producer, 0..100).await;
    let mut consumer = member::<R>(&broker, GroupSettings::new("billing", &[TOPIC])).await;
    let (began, mut count) = (Instant::now(), 0);
    while count < 100 {
        assert!(began.elapsed() < PATIENCE, "{count} records");
        if let Some(batch) = in_a_moment::<R, _>(consumer.next(10_000)).await {
            count += batch.unwrap().map_or(0, |batch| batch.records.len());
        }
    }
    // Those who do not wait at all get what is there, too.
    publish(&producer, 0..10).await;
    let mut count = 0;
    while count < 10 {
        assert!(began.elapsed() < PATIENCE, "{count} records");
        let batch = consumer.next(0).await.unwrap();
        count += batch.map_or(0, |batch| batch.records.len());
    }
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    what_was_not_committed_is_read_again_after_a_rebalance(crate::start())
);
async fn what_was_not_committed_is_read_again_after_a_rebalance<R: Runtime>(broker: Broker) {
    let (mut first, mut second) = reader_and_newcomer::<R>(&broker).await;
    let (began, mut numbers) = (Instant::now(), Vec::new());
    while numbers.len() < 700 {
        assert!(began.elapsed() < PATIENCE, "{} records", numbers.len());
        for member in [&mut first, &mut second] {
            if let Some(batch) = member.next(50).await.unwrap() {
                numbers.extend(batch.records.iter().map(number));
            }
        }
    }
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..700));
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    whoever_commits_all_the_time_lets_others_join(crate::start())
);
async fn whoever_commits_all_the_time_lets_others_join<R: Runtime>(broker: Broker) {
    let (mut first, mut second) = reader_and_newcomer::<R>(&broker).await;
    let began = Instant::now();
    while second.positions().next().is_none() {
        assert!(began.elapsed() < PATIENCE, "the group does not form");
        for _ in 0..10 {
            first.next(0).await.unwrap();
            match first.commit().await {
                Ok(()) | Err(ClientError::Group(GroupError::LeftBehind { .. })) => {}
                Err(error) => panic!("{error}"),
            }
        }
        second.next(1).await.unwrap();
    }
    // Each has its share, and none of the other's to commit for.
    while !(1..PARTITIONS as usize).contains(&first.positions().count()) {
        assert!(began.elapsed() < PATIENCE, "the first member has no share");
        first.next(1).await.unwrap();
    }
    let (topic, partition, _) = second.positions().next().unwrap();
    let refused = first.commit_at(topic, partition, 0).await;
    let not_assigned = matches!(
        &refused,
        Err(ClientError::Fetch(FetchError::NotAssigned { .. }))
    );
    assert!(not_assigned, "{refused:?}");
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    a_group_reads_what_is_added_to_its_topics(crate::start())
);
async fn a_group_reads_what_is_added_to_its_topics<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let mut client: Client<R> = connect(&broker).await;
    let settings = GroupSettings {
        heartbeat_interval_ms: 100,
        metadata_max_age_ms: 200,
        // The group forms anew while records are read, and no one of them comes twice.
        commits_before_rebalance: true,
        ..GroupSettings::new("billing", &[TOPIC, "late"])
    };
    let mut consumer = member::<R>(&broker, settings).await;
    let producer = Producer::<R>::start(connect(&broker).await, ProducerSettings::default());
    publish(&producer, 0..70).await;
    assert_eq!(all(read(&mut consumer, 70).await), Vec::from_iter(0..70));
    consumer.commit().await.unwrap();

    add_partitions(&mut client).await;
    client
        .create_topic(&NewTopic::new("late", 1))
        .await
        .unwrap();
    let producer = Producer::<R>::start(client, ProducerSettings::default());
    publish(&producer, 70..170).await;
    publish_to("late", &producer, 170..180).await;
    let numbers = read(&mut consumer, 110).await;
    assert!(numbers.len() > PARTITIONS as usize, "{numbers:?}");
    assert_eq!(all(numbers), Vec::from_iter(70..180));
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    a_reader_hears_that_its_topic_is_gone(crate::start())
);
async fn a_reader_hears_that_its_topic_is_gone<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let mut consumer = Consumer::<R>::new(connect(&broker).await, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    assert!(consumer.next(100).await.unwrap().is_none());
    let mut client: Client<R> = connect(&broker).await;
    client.delete_topic(TOPIC).await.unwrap();
    let began = Instant::now();
    while consumer.trouble() != Some("there is no topic orders") {
        assert!(began.elapsed() < PATIENCE, "{:?}", consumer.trouble());
        consumer.next(100).await.unwrap();
    }
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    added_partitions_are_read_from_their_beginning(crate::start())
);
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
        commits_before_rebalance: true,
        ..GroupSettings::new("billing", &[TOPIC])
    };
    in_group.join(group, StartAt::Latest);
    let mut consumers = [standalone, in_group];
    let began = Instant::now();
    for consumer in &mut consumers {
        while !consumer.is_at_end() {
            assert!(consumer.next(100).await.unwrap().is_none());
            assert!(began.elapsed() < PATIENCE);
        }
    }
    add_partitions::<R>(&mut connect(&broker).await).await;
    publish(&start_producer().await, 70..170).await;
    for consumer in &mut consumers {
        let numbers = read(consumer, 100).await;
        assert!(numbers.keys().any(|partition| *partition >= PARTITIONS));
        assert_eq!(all(numbers), Vec::from_iter(70..170));
    }
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    topic_recreated_between_two_fetches_is_read_from_its_beginning(crate::start())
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
            all(read(&mut consumer, numbers.len()).await),
            Vec::from_iter(numbers)
        );
        admin.delete_topic(TOPIC).await.unwrap();
    }
}
