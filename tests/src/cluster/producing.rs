//! Producers: one with an identity sends each batch until it knows that it is kept, to whoever leads by then;
//! one without sends each once, and may never learn what became of it.

use bytes::BytesMut;
use corelog_engine::identity::PartitionId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Request, RequestId};
use corelog_engine::time::Monotonic;

use super::asking::{About, Asked, Outcome, expected};
use super::clients::{Route, SCRIPT};
use super::world::World;
use crate::sim::batches;
use crate::sim::ledger::SentIndex;
use crate::sim::producer::WINDOW;
use crate::sim::violation::{Checked, hold};

impl World {
    pub(super) fn produce(&mut self, client: usize) {
        let Some(producer) = self.clients.producer(client) else {
            return;
        };
        let (topic, number) = (producer.topic, producer.number);
        let target = self.partition_named(topic, number);
        let Some(producer) = self.clients.producer(client) else {
            return;
        };
        producer.aim(target);
        let is_anonymous = producer.is_anonymous();
        let Some(target) = target else {
            return;
        };
        if is_anonymous {
            return self.produce_anonymously(client, target);
        }
        self.make_batches(client, target);
        for _ in 0..WINDOW {
            let next = self.clients.producer(client).and_then(|one| one.next());
            let Some(next) = next else {
                return;
            };
            if self.chance.one_in(4) {
                return;
            }
            let Some(route) = self.route(target) else {
                return;
            };
            let id = self.publish(client, target, route, &[next]);
            if let Some(producer) = self.clients.producer(client) {
                producer.sent(next, id);
            }
        }
    }

    fn make_batches(&mut self, client: usize, target: PartitionId) {
        if self.is_ending {
            return;
        }
        let bumps = self.chance.one_in(30);
        let wanted = self.chance.between(1, WINDOW as u64) as usize;
        if bumps && let Some(producer) = self.clients.producer(client) {
            producer.raise();
        }
        while let Some(producer) = self.clients.producer(client)
            && producer.open() < wanted
        {
            let signature = producer.signature();
            let batch = self.build(target, signature);
            let records = self.ledger.sent(batch).built.stamps.len();
            if let Some(producer) = self.clients.producer(client) {
                producer.add(batch, records);
            }
        }
    }

    fn produce_anonymously(&mut self, client: usize, target: PartitionId) {
        let route = self.route(target);
        if let Some(route) = route.filter(|_| !self.is_ending) {
            let count = self.chance.pick(&[1, 1, 2]);
            let sent: Vec<SentIndex> = (0..count).map(|_| self.build(target, None)).collect();
            self.publish(client, target, route, &sent);
        }
    }

    /// A batch that nobody has sent yet.
    pub(super) fn build(
        &mut self,
        target: PartitionId,
        signature: Option<batches::Signature>,
    ) -> SentIndex {
        let tag = self.ledger.next_tag();
        let wall_ms = 1_700_000_000_000 + self.now_us / 1_000;
        let sizes = self.plan.sizes;
        let built = batches::build(tag, signature, wall_ms, sizes, &mut self.chance);
        self.ledger.send(target, built)
    }

    /// Sends batches on their way.
    pub(super) fn publish(
        &mut self,
        client: usize,
        partition: PartitionId,
        route: Route,
        sent: &[SentIndex],
    ) -> RequestId {
        let bytes = match sent {
            [only] => self.ledger.sent(*only).built.bytes.clone(),
            several => {
                let mut bytes = BytesMut::new();
                for index in several {
                    bytes.extend_from_slice(&self.ledger.sent(*index).built.bytes);
                }
                bytes.freeze()
            }
        };
        let says_epoch = client != SCRIPT && self.chance.one_in(4);
        let epoch = says_epoch.then_some(route.epoch);
        let asked = Asked {
            client,
            broker: route.broker,
            core: route.core,
            partition,
            epoch,
            patience_ms: self.chance.pick(&self.plan.patience_ms),
            about: About::Publish(sent.to_vec()),
        };
        let request = Request::Publish(Publish {
            partition,
            batches: batches::inspect(bytes),
            leader_epoch: epoch,
            deadline: Monotonic::default(),
            follows_refused: false,
            ignores_min_insync: false,
        });
        self.ask(asked, request)
    }

    /// A producer learns what came of a publish.
    pub(super) fn on_produced(
        &mut self,
        id: RequestId,
        asked: &Asked,
        outcome: Outcome,
    ) -> Checked {
        let Some(producer) = self.clients.producer(asked.client) else {
            return Ok(());
        };
        let rejection = match outcome {
            Outcome::Answered(Ok(_)) => {
                producer.keep(id);
                return Ok(());
            }
            Outcome::Unknown => {
                producer.retry(id);
                return Ok(());
            }
            Outcome::Answered(Err(rejection)) => rejection,
        };
        let place = producer.retry(id);
        let is_about_sequence = matches!(
            rejection,
            Rejection::OutOfOrderSequence
                | Rejection::DuplicateSequence
                | Rejection::InvalidProducerEpoch
        );
        if !is_about_sequence {
            return expected(asked, rejection);
        }
        // Those before it may not have arrived; and nobody waits for what was sent again since.
        let is_in_order =
            place != Some(0) && (place.is_none() || rejection == Rejection::OutOfOrderSequence);
        hold(
            is_in_order,
            "a producer that keeps to the rules is never refused its sequence",
            || format!("{asked:?}: {rejection:?} for place {place:?}"),
        )
    }
}
