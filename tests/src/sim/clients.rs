//! Simulated clients: producers, consumers, group members and topic administration.

use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::{DEFAULT_TENANT, MetadataRecord, OFFSETS_TOPIC};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{RequestId, RequestResult, Response};

use super::consumers::Consumer;
use super::groups::Member;
use super::pending::PendingRequest;
use super::producer_state::Producer;
use super::violation::{CheckResult, Violation};
use super::world::{SimEvent, World};

/// One client.
#[derive(Debug)]
pub(super) enum Client {
    Producer(Producer),
    Consumer(Consumer),
    Member(Member),
}

/// All clients.
#[derive(Debug, Default)]
pub(super) struct Clients {
    all: Vec<Client>,
}

impl Clients {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn producer(&mut self, client: usize) -> Option<&mut Producer> {
        match self.all.get_mut(client) {
            Some(Client::Producer(producer)) => Some(producer),
            _ => None,
        }
    }

    pub(super) fn consumer(&mut self, client: usize) -> Option<&mut Consumer> {
        match self.all.get_mut(client) {
            Some(Client::Consumer(consumer)) => Some(consumer),
            _ => None,
        }
    }

    pub(super) fn member(&mut self, client: usize) -> Option<&mut Member> {
        match self.all.get_mut(client) {
            Some(Client::Member(member)) => Some(member),
            _ => None,
        }
    }

    pub(super) fn producers(&self) -> impl Iterator<Item = &Producer> {
        self.all.iter().filter_map(|client| match client {
            Client::Producer(producer) => Some(producer),
            _ => None,
        })
    }
}

impl World {
    /// Creates the topics and clients.
    pub(super) fn populate(&mut self) {
        let settings = self.plan.offsets_topic.clone();
        // Topics need a broker; its process starts later.
        self.control.start_broker(&mut self.rng);
        let partitions = self.plan.offsets_partitions;
        let record =
            self.control
                .create_topic_record(OFFSETS_TOPIC, partitions, settings, &mut self.rng);
        self.commit(record);
        for topic in self.plan.topics.clone() {
            let record = self.control.create_topic_record(
                topic.name,
                topic.partitions,
                topic.settings,
                &mut self.rng,
            );
            self.commit(record);
        }
        let (idempotent, non_idempotent, consumers, members) = self.plan.clients;
        for number in 0..idempotent + non_idempotent {
            let topic = self.rng.below(self.plan.topics.len() as u64) as usize;
            let topic = &self.plan.topics[topic];
            let partition = self.rng.below(u64::from(topic.partitions)) as u32;
            let id = (number < idempotent).then_some(1_000 + number as i64);
            // A new producer may start at any sequence, including just before wraparound.
            let sequence = self.rng.pick(&[0, 0, i32::MAX - 20]);
            let producer = Producer::new(topic.name, partition, id, sequence);
            self.clients.all.push(Client::Producer(producer));
        }
        for _ in 0..consumers {
            self.clients.all.push(Client::Consumer(Consumer::default()));
        }
        for number in 0..members {
            let member = Member::new(number, &mut self.rng);
            self.clients.all.push(Client::Member(member));
        }
        for client in 0..self.clients.len() {
            self.schedule(client as u64, SimEvent::ClientAction(client));
        }
    }

    /// Runs one client action and schedules the next.
    pub(super) fn run_client(&mut self, client: usize) -> CheckResult {
        let pause = 1 + self.rng.skewed(self.plan.client_pause_us);
        self.schedule(pause, SimEvent::ClientAction(client));
        if self.incarnation.is_none() {
            return Ok(());
        }
        match self.clients.all.get(client) {
            Some(Client::Producer(_)) => self.produce(client),
            Some(Client::Consumer(_)) => self.run_consumer(client),
            Some(Client::Member(_)) => self.run_member(client),
            None => Ok(()),
        }
    }

    /// Dispatches a response to its client.
    pub(super) fn on_response(
        &mut self,
        id: RequestId,
        pending: PendingRequest,
        response: RequestResult,
    ) -> CheckResult {
        match pending {
            PendingRequest::Publish {
                client,
                partition,
                batches,
                is_fenced,
            } => self.on_published(client, id, partition, &batches, is_fenced, response),
            PendingRequest::Fetch {
                client,
                partitions,
                deleted,
            } => self.on_fetched(client, &partitions, &deleted, response),
            PendingRequest::TimestampLookup {
                partition,
                expected,
            } => self.on_timestamp_lookup(partition, expected, response),
            PendingRequest::Describe { partition } => self.on_described(partition, response),
            PendingRequest::Membership { client } => self.on_membership(client, response),
            PendingRequest::Abandoned => Ok(()),
            PendingRequest::Commit {
                client,
                partition,
                number,
                reject_reason,
            } => self.on_committed(client, partition, number, reject_reason, response),
            PendingRequest::OffsetFetch { client, floors } => {
                self.on_offsets(client, &floors, response)
            }
        }
    }

    /// Handles a request that was pending when the process exited.
    pub(super) fn on_request_lost(&mut self, id: RequestId, pending: PendingRequest) {
        match pending {
            PendingRequest::Publish { client, .. } => self.on_publish_unknown(client, id),
            PendingRequest::Fetch { client, .. } => {
                if let Some(consumer) = self.clients.consumer(client) {
                    consumer.in_flight = None;
                }
            }
            PendingRequest::Membership { client } => {
                if let Some(member) = self.clients.member(client) {
                    member.rejoin();
                }
            }
            PendingRequest::Abandoned
            | PendingRequest::Commit { .. }
            | PendingRequest::OffsetFetch { .. }
            | PendingRequest::TimestampLookup { .. }
            | PendingRequest::Describe { .. } => {}
        }
    }

    /// Marks a request as in flight on its client.
    pub(super) fn on_request_sent(&mut self, id: RequestId, pending: &PendingRequest) {
        match pending {
            PendingRequest::Publish {
                client,
                batches,
                is_fenced: false,
                ..
            } => {
                if let (Some(producer), Some(batch)) =
                    (self.clients.producer(*client), batches.first())
                {
                    producer.mark_sent(*batch, id);
                }
            }
            PendingRequest::Fetch { client, .. } => {
                if let Some(consumer) = self.clients.consumer(*client) {
                    consumer.in_flight = Some(id);
                }
            }
            _ => {}
        }
    }

    /// Deletes, recreates, expands or reconfigures a random topic.
    pub(super) fn alter_random_topic(&mut self) {
        let index = self.rng.below(self.plan.topics.len() as u64) as usize;
        let topic = self.plan.topics[index].clone();
        let existing = self.control.image.topic_named(DEFAULT_TENANT, topic.name);
        let existing =
            existing.map(|existing| (existing.id, existing.tag(), existing.settings.clone()));
        let partitions = self.control.image.topic_named(DEFAULT_TENANT, topic.name);
        let partitions = partitions.map_or(0, |existing| existing.partition_count());
        let record = match existing {
            None => self.control.create_topic_record(
                topic.name,
                topic.partitions,
                topic.settings,
                &mut self.rng,
            ),
            Some((id, expected, mut settings)) if self.rng.one_in(2) => {
                settings.retention_bytes = self.rng.pick(&[None, Some(16 << 10)]);
                settings.segment_bytes = self.rng.pick(&[8 << 10, 128 << 10]);
                MetadataRecord::TopicChanged {
                    expected,
                    added: Vec::new(),
                    topic: id,
                    settings,
                }
            }
            Some((id, expected, settings)) if partitions < 4 && self.rng.one_in(3) => {
                MetadataRecord::TopicChanged {
                    topic: id,
                    expected,
                    settings,
                    added: vec![super::control_plane::assignment(&mut self.rng)],
                }
            }
            Some((id, ..)) => MetadataRecord::TopicDeleted {
                topic: id,
                expected: None,
            },
        };
        self.commit(record);
    }
}

/// Returns the violation for an error that a valid request must not receive.
pub(super) fn unexpected_rejection(partition: PartitionId, rejection: Rejection) -> Violation {
    Violation::new(
        "a valid request succeeds or fails with a retriable error",
        format!("{partition}: {rejection:?}"),
    )
}

/// Returns the violation for a response of the wrong type.
pub(super) fn mismatched_response(response: &Response) -> Violation {
    Violation::new(
        "the response type matches the request type",
        format!("{response:?}"),
    )
}
