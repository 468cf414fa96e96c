//! The topics that a connection has recently published to. Each is looked up and authorized once, until the metadata changes.

use std::rc::Rc;

use corelog_engine::rejection::Rejection;
use corelog_net::kafka::TopicKey;
use corelog_wire::ProduceTopic;

use crate::kafka::call::Call;
use crate::memo::Generation;
use crate::produce::service::ProduceTarget;

/// The most topics that a connection remembers. Further ones are looked up for each request.
const TOPICS_MAX: usize = 16;

/// A topic as a request names it, and the result of its lookup.
pub(super) struct KnownTopic {
    pub key: TopicKey,
    pub target: Result<ProduceTarget, Rejection>,
}

/// The topics that a connection may write to. A failed lookup is not remembered, so that each denial is audited.
#[derive(Default)]
pub(super) struct KnownTopics {
    generation: Generation,
    topics: Vec<Rc<KnownTopic>>,
}

impl KnownTopics {
    #[inline]
    pub fn find(&mut self, call: &Call, topic: ProduceTopic<'_>) -> Rc<KnownTopic> {
        let generation = call.shard.metadata_generation();
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.topics.clear();
        }
        match self
            .topics
            .iter()
            .find(|known| ProduceTopic::from(&known.key) == topic)
        {
            Some(known) => Rc::clone(known),
            None => self.look_up(call, topic.into()),
        }
    }

    fn look_up(&mut self, call: &Call, key: TopicKey) -> Rc<KnownTopic> {
        let target = ProduceTarget::find(&call.service, &key);
        let known = Rc::new(KnownTopic { key, target });
        if known.target.is_ok() && self.topics.len() < TOPICS_MAX {
            self.topics.push(Rc::clone(&known));
        }
        known
    }
}
