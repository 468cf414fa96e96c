//! Produce requests, as in `shard/api/src/produce/kafka.rs`. Each has one topic.

use bytes::Bytes;
use corelog_engine::batch_validation::{BatchValidator, Progress, PublishRules};
use corelog_engine::catalog::resolve_partition;
use corelog_engine::ids::CoreIndex;
use corelog_engine::request::Publish;
use corelog_engine::request::PublishResults;
use corelog_engine::tenant::TopicAccess;
use corelog_net::kafka::TopicKey;
use corelog_net::kafka::produce::{ResponseBuilder, effective_timeout_ms, partition_success};
use corelog_wire::ProduceView;
use corelog_wire::frame::RequestHeader;

use super::{Core, Message, Output, Recipient};
use crate::clients::Connection;

/// A request that awaits the results of its groups.
pub struct PendingProduce {
    connection: Connection,
    version: i16,
    topic: TopicKey,
    partitions: Vec<SubmittedPartition>,
    groups: Vec<Group>,
    missing_groups: usize,
}

struct SubmittedPartition {
    index: i32,
    group: usize,
    position: usize,
}

struct Group {
    core: CoreIndex,
    publishes: Vec<Publish>,
    results: PublishResults,
}

impl Core {
    pub(super) fn on_produce(
        &mut self,
        connection: Connection,
        header: &RequestHeader,
        body: Bytes,
        out: &mut Vec<Output>,
    ) {
        let mut request = ProduceView::new(body, header.version, usize::MAX).unwrap();
        let key = TopicKey::from(request.next_topic().unwrap());
        let topic = self.topic(TopicAccess::Write, &key);
        let rules = PublishRules::for_topic(&topic.settings).at(self.now.wall);
        let timeout_ms = effective_timeout_ms(request.acks, request.timeout_ms);
        let mut partitions = Vec::with_capacity(request.partitions);
        let mut groups = Vec::<Group>::new();
        while let Some((index, records)) = request.next_partition() {
            let partition = resolve_partition(topic, index).unwrap();
            let Ok(Progress::Done(batches)) = BatchValidator::new(records, rules).step(usize::MAX)
            else {
                panic!("a batch is invalid");
            };
            let core = self.owner(partition);
            let group = groups
                .iter()
                .position(|group| group.core == core)
                .unwrap_or_else(|| {
                    groups.push(Group {
                        core,
                        publishes: Vec::with_capacity(1),
                        results: Vec::new(),
                    });
                    groups.len() - 1
                });
            let publishes = &mut groups[group].publishes;
            partitions.push(SubmittedPartition {
                index,
                group,
                position: publishes.len(),
            });
            publishes.push(Publish {
                partition,
                batches,
                leader_epoch: None,
                deadline: self.now.monotonic.plus_ms(timeout_ms),
                follows_rejected: false,
                ignores_min_insync: false,
                transaction: None,
                serial: None,
                key_check: None,
            });
        }
        let correlation_id = header.correlation_id;
        for group in &mut groups {
            let recipient = Recipient {
                core: self.index,
                correlation_id,
                owner: group.core,
            };
            self.send(
                group.core,
                Message::Publishes(std::mem::take(&mut group.publishes), recipient),
                out,
            );
        }
        let pending = PendingProduce {
            connection,
            version: header.version,
            topic: key,
            partitions,
            missing_groups: groups.len(),
            groups,
        };
        self.produces.insert(correlation_id, pending);
    }

    pub(super) fn on_published(
        &mut self,
        recipient: Recipient,
        results: PublishResults,
        out: &mut Vec<Output>,
    ) {
        let pending = self.produces.get_mut(&recipient.correlation_id).unwrap();
        pending
            .groups
            .iter_mut()
            .find(|group| group.core == recipient.owner)
            .unwrap()
            .results = results;
        pending.missing_groups -= 1;
        if pending.missing_groups > 0 {
            return;
        }
        let pending = self.produces.remove(&recipient.correlation_id).unwrap();
        let mut builder = ResponseBuilder::new(recipient.correlation_id, pending.version, 1);
        builder.start_topic(&pending.topic, pending.partitions.len());
        for submitted in &pending.partitions {
            let published = &pending.groups[submitted.group].results[submitted.position];
            builder.add(&partition_success(
                submitted.index,
                published.as_ref().unwrap(),
            ));
        }
        let encoded = builder.finish(0);
        out.push(Output::Response(pending.connection, encoded.unwrap()));
    }
}
