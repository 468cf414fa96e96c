//! Races and crashes in producer id allocation, producer order, topic deletion and the growth of
//! internal topics.

use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::OFFSETS_TOPIC;
use corelog_engine::rejection::Rejection;

use super::Scenario;
use crate::batches::ProducerSequence;
use crate::cluster::plan::{Plan, TopicPlan};
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "producer-ids-are-unique",
        description: "brokers with stale metadata issue producer ids and epochs",
        variants: 1,
        plan: Plan::fault_free,
        run: producer_ids_are_unique,
    },
    Scenario {
        name: "rejected-batch-is-not-overtaken",
        description: "a connection rejects a producer's first batch",
        variants: 1,
        plan: Plan::fault_free,
        run: rejected_batch_is_not_overtaken,
    },
    Scenario {
        name: "interrupted-deletion-completes",
        description: "all brokers lose power during a topic deletion",
        variants: 20,
        plan: Plan::fault_free,
        run: interrupted_deletion_completes,
    },
    Scenario {
        name: "internal-topic-grows",
        description: "the controller fails while it adds replicas to the offsets topic",
        variants: 4,
        plan: Plan::fault_free,
        run: internal_topic_grows,
    },
];

fn producer_ids_are_unique(world: &mut World, _: u64) -> CheckResult {
    for id in world.broker_ids() {
        world.publish_batches(1)?;
        let first = world.init_producer(None)?;
        world.run_for_ms(100)?;
        // No broker applies a record between these requests.
        for previous in [first, None].repeat(6) {
            world.init_producer(previous)?;
        }
        world.kill(id);
        world.run_for_ms(2_000)?;
    }
    world.expect(
        world.clients.issued_producers.len() == 39,
        "all requests succeed",
    )
}

fn rejected_batch_is_not_overtaken(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(1)?;
    let leader = world.voters()?[0];
    let mut next = ProducerSequence {
        id: 7,
        epoch: 0,
        sequence: 0,
    };
    let batches = [(); 2].map(|()| {
        let batch = world.build_batch(world.first_partition(), Some(next));
        next.sequence += world.ledger.sent(batch).batch.timestamps.len() as i32;
        batch
    });
    world.process(leader).support.rejects_next_publish = true;
    let [_, second] = batches.map(|batch| world.send_batch(leader, batch));
    world.run_until("the second batch is rejected", |world| {
        matches!(
            world.rejection(second),
            Some(Rejection::OutOfOrderSequence(_))
        )
    })?;
    for batch in batches {
        world.send_until_acknowledged(leader, batch)?;
    }
    Ok(())
}

/// The liveness phase checks that the topic is either intact or removed from every disk.
fn interrupted_deletion_completes(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(3)?;
    let topic = world.first_partition().topic;
    (0..3).for_each(|_| world.request_deletion(topic));
    for _ in 0..2 * variant {
        world.run_next_event()?;
    }
    world
        .broker_ids()
        .into_iter()
        .for_each(|id| world.power_off(id));
    world.run_until("all brokers restart", |world| {
        world
            .brokers
            .iter()
            .all(|broker| !broker.running_cores().is_empty())
    })
}

/// The liveness phase checks that the topic reaches every zone.
fn internal_topic_grows(world: &mut World, variant: u64) -> CheckResult {
    world.create_topic(&TopicPlan {
        name: OFFSETS_TOPIC,
        replicas: 1,
        ..world.plan.topics[0].clone()
    });
    world.run_for_ms(800 + variant * 250)?;
    world.kill(BrokerId(1));
    world.run_for_ms(5_000)
}
