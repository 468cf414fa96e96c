//! Produce: each partition's batch is checked on this core, then handed to the core that owns it.

use std::rc::Rc;

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_engine::admission::{Action, Load};
use corelog_engine::identity::PartitionId;
use corelog_engine::metadata::Office;
use corelog_engine::producer::BatchStart;
use corelog_engine::publish::{PublishRefusal, PublishRules};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Request, Response};
use corelog_engine::time::Monotonic;
use corelog_net::kafka::produce::{
    AnsweredPartition, PlannedPartition, ProducePlan, check_records, published, refused, response,
};
use corelog_net::kafka::{Node, TopicKey, partition_of};

use super::call::{Answered, Call, End, Pending, expect};
use super::connection::Connection;
use crate::reservation::Reservation;
use crate::shard::Asked;

/// First version that says who leads where the asker is wrong (KIP-951).
const LEADER_TAGS_FROM: i16 = 10;

/// State shared by the partitions of one request.
struct RequestContext {
    deadline: Monotonic,
    acks: i16,
    /// Memory for batches that grew when they were recompressed.
    reservations: Vec<Reservation>,
}

struct Begun {
    topic: usize,
    index: i32,
    partition: Option<PartitionId>,
    outcome: Result<Asked, PublishRefusal>,
}

/// Publishes to every partition named, each for itself. Whatever `acks` says, an answer means that
/// the topic's durability is reached.
///
/// # Errors
/// A body that is no such request.
pub(super) async fn produce(
    connection: &Connection,
    call: Call,
    body: Bytes,
) -> Result<Pending, End> {
    let plan = ProducePlan::read(body, call.version)?;
    let allowed = admit(&call, &plan);
    let now = call.shard.now().monotonic;
    let mut context = RequestContext {
        deadline: now.plus_ms(plan.wait_ms),
        acks: plan.acks,
        reservations: Vec::new(),
    };
    let ProducePlan {
        topics, partitions, ..
    } = plan;
    let mut begun = Vec::with_capacity(partitions.len());
    for planned in partitions {
        let (topic, index) = (planned.topic, planned.index);
        let Some(key) = topics.get(topic) else {
            continue;
        };
        let order = Order::of(connection, key, &planned, now);
        let (partition, outcome) = match allowed {
            Ok(()) => begin(&call, key, planned, &mut context, order.follows_refused()).await,
            Err(rejection) => (None, Err(rejection.into())),
        };
        order.note(&outcome);
        begun.push(Begun {
            topic,
            index,
            partition,
            outcome,
        });
    }
    Ok(Pending::later(finish(call, context, topics, begun)))
}

/// A batch's place behind those of its producer that this connection has refused before their core heard of them.
struct Order<'a> {
    connection: &'a Connection,
    topic: &'a TopicKey,
    index: i32,
    start: Option<BatchStart>,
    now: Monotonic,
}

impl<'a> Order<'a> {
    fn of(
        connection: &'a Connection,
        topic: &'a TopicKey,
        planned: &PlannedPartition,
        now: Monotonic,
    ) -> Self {
        // Nobody has looked at these bytes yet. What they say here holds back nobody but their sender.
        let header = BatchHeader::parse(&planned.records).ok();
        Self {
            connection,
            topic,
            index: planned.index,
            start: header.as_ref().and_then(BatchStart::of),
            now,
        }
    }

    fn follows_refused(&self) -> bool {
        let refused = self.connection.refused.borrow();
        !refused.is_empty()
            && self
                .start
                .is_some_and(|start| refused.has_earlier(self.partition(), start, self.now))
    }

    fn note(&self, outcome: &Result<Asked, PublishRefusal>) {
        let Some(start) = self.start else {
            return;
        };
        let mut refused = self.connection.refused.borrow_mut();
        let refusal = match outcome {
            Ok(asked) => asked.refusal(),
            Err(refusal) => Some(refusal.rejection),
        };
        if let Some(refusal) = refusal {
            if refusal.may_pass() {
                refused.remember(self.partition(), start, self.now);
            }
        } else if !refused.is_empty() && !refused.has_earlier(self.partition(), start, self.now) {
            refused.forget(self.partition(), start.producer.id);
        }
    }

    fn partition(&self) -> (TopicKey, i32) {
        (self.topic.clone(), self.index)
    }
}

/// What holds for the request as a whole.
fn admit(call: &Call, plan: &ProducePlan) -> Result<(), Rejection> {
    if !(-1..=1).contains(&plan.acks) {
        return Err(Rejection::InvalidRequiredAcks);
    }
    if plan.is_transactional {
        return Err(Rejection::TransactionalIdAuthorizationFailed);
    }
    if call.is_oversized {
        return Err(Rejection::RecordListTooLarge);
    }
    call.admit(Load::Publish)
}

async fn begin(
    call: &Call,
    key: &TopicKey,
    planned: PlannedPartition,
    context: &mut RequestContext,
    follows_refused: bool,
) -> (Option<PartitionId>, Result<Asked, PublishRefusal>) {
    let (partition, rules) = match find(call, key, planned.index) {
        Ok(found) => found,
        Err(rejection) => return (None, Err(rejection.into())),
    };
    let records = planned.records;
    if let Err(rejection) = check_records(&records, call.version) {
        return (Some(partition), Err(rejection.into()));
    }
    let asked = match call
        .shard
        .inspect(records, rules, &mut context.reservations)
        .await
    {
        Ok(batches) => {
            let publish = Publish {
                partition,
                batches,
                leader_epoch: None,
                deadline: context.deadline,
                ignores_min_insync: context.acks != -1,
                follows_refused,
            };
            Ok(call.ask(partition, Request::Publish(publish)))
        }
        Err(refusal) => Err(refusal),
    };
    (Some(partition), asked)
}

fn find(call: &Call, key: &TopicKey, index: i32) -> Result<(PartitionId, PublishRules), Rejection> {
    let wall = call.shard.now().wall;
    call.shard.image(|image| {
        let topic = key.find(image, call.tenant())?;
        call.authorize(Action::WriteTopic(&topic.name))?;
        let partition = partition_of(topic, index)?;
        let rules = PublishRules::for_topic(&topic.settings, wall);
        Ok((partition, rules))
    })
}

async fn finish(
    call: Call,
    context: RequestContext,
    topics: Vec<TopicKey>,
    begun: Vec<Begun>,
) -> Answered {
    let mut answered = Vec::with_capacity(begun.len());
    let mut refusal = None;
    for Begun {
        topic,
        index,
        partition,
        outcome,
    } in begun
    {
        let outcome = match outcome {
            Ok(asked) => expect(asked.await, |response| match response {
                Response::Published(published) => Some(published),
                _ => None,
            })
            .map_err(PublishRefusal::from),
            Err(refusal) => Err(refusal),
        };
        let rejection = outcome.as_ref().err().map(|refused| refused.rejection);
        refusal = refusal.or(rejection);
        let is_misled = rejection == Some(Rejection::NotLeader) && call.version >= LEADER_TAGS_FROM;
        let leader = partition
            .filter(|_| is_misled)
            .and_then(|partition| leader(&call, partition));
        let response = match &outcome {
            Ok(kept) => published(index, kept),
            Err(refusal) => refused(index, refusal),
        };
        answered.push(AnsweredPartition {
            topic,
            response,
            leader,
        });
    }
    match (context.acks, refusal) {
        (0, None) => Answered::Nothing,
        (0, Some(rejection)) => Answered::End(End::RefusedWithoutAnswer(rejection)),
        _ => call.answer(&response(&topics, answered)),
    }
}

/// Who leads a partition, and in which epoch.
pub(super) fn leader(call: &Call, partition: PartitionId) -> Option<(Node, i32)> {
    let shard = Rc::clone(&call.shard);
    shard.image(|image| {
        let known = image.partition(partition)?;
        let keeper = image.replica(partition, known.leader)?;
        let node = call.addressing().node(image, keeper.broker, keeper.core)?;
        // While nobody is in office the newest epoch belongs to whoever comes next: clients would not believe it of him.
        let epoch = match known.office {
            Office::Vacant => known.established_epoch,
            Office::Held { .. } => known.leader_epoch,
        };
        Some((node, epoch.to_wire()))
    })
}
