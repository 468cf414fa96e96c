//! Gives a partition that a cutover has added the recent messages of the keys that have moved to it, so that a deduplication
//! window covers them ([`crate::producer::RecentMessages`]).
//!
//! The messages are not replicated. Each leader asks for them at its first publish, which waits in [`super::placements`],
//! unless a whole window has passed since the partition stored a message.
//!
//! Invariants:
//! 1. A partition accepts no publish while it [lacks](is_lacking) the messages.
//! 2. Only messages below the cutover offsets are copied. They are committed, and no later one has a moved key.
//! 3. A partition has at most one round in progress, and a core at most [`ROUNDS_MAX`].

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::calls::Caller;
use super::context::CoreContext;
use crate::ids::{Offset, PartitionId, PartitionIndex};
use crate::limits::RECENT_MESSAGES_PER_PARTITION_MAX;
use crate::metadata::Image;
use crate::mutations::{Rule, holds};
use crate::partition::query::{Query, QueryResponse};
use crate::partition::{Partitions, Replica};
use crate::producer::RecentMessage;
use crate::request::{Request, RequestResult, Response};

/// Bounds the memory of the responses.
const ROUNDS_MAX: usize = 4;

/// The rounds of the partitions that one core leads.
#[derive(Debug, Default)]
pub(super) struct Inheritance {
    rounds: BTreeMap<PartitionId, Round>,
}

/// Asks the sources of one partition in turn.
#[derive(Debug)]
struct Round {
    /// The sources that have not responded, with their cutover offsets. The last one has been asked.
    remaining: BTreeMap<u32, Offset>,
    messages: Vec<RecentMessage>,
}

/// Whether the replica needs the recent messages of its sources.
pub(super) fn is_lacking(replica: &Replica, image: &Image) -> bool {
    let id = replica.partition();
    replica.store.deduplication_window_ms > 0
        && !replica.producers().recent().has_inherited()
        && (image.slot_map(id.topic)).is_some_and(|map| map.epoch_of(id.partition.get()) > 0)
        && holds(Rule::RecentMessagesInherited)
}

impl Inheritance {
    /// Starts a round for a partition with waiting publishes, if it needs one and its cutover is complete.
    pub fn start(&mut self, id: PartitionId, partitions: &Partitions, cx: &mut CoreContext) {
        let image = &cx.env.image;
        if self.rounds.len() < ROUNDS_MAX
            && !self.rounds.contains_key(&id)
            && partitions
                .get(id)
                .is_some_and(|replica| is_lacking(replica, image))
            && let Some(map) = image.slot_map(id.topic)
            && let Some(remaining) = map.earlier_owners(id.partition.get())
        {
            let messages = Vec::new();
            self.ask(
                id,
                Round {
                    remaining,
                    messages,
                },
                cx,
            );
        }
    }

    fn ask(&mut self, id: PartitionId, round: Round, cx: &mut CoreContext) {
        if let Some((&source, &end)) = round.remaining.last_key_value() {
            let source = sibling(id, source);
            let request = Request::Query(source, Query::ListRecentMessages(end));
            cx.call(Caller::Inheritance(id), source, request);
            self.rounds.insert(id, round);
        }
    }

    /// Continues the round of a partition, or ends it after an error. Returns the messages once there are no more, or more
    /// than a partition can remember.
    pub fn on_response(
        &mut self,
        id: PartitionId,
        result: RequestResult,
        cx: &mut CoreContext,
    ) -> Option<Vec<RecentMessage>> {
        let mut round = self.rounds.remove(&id)?;
        let (source, end) = round.remaining.pop_last()?;
        let Ok(Response::Query(QueryResponse::ListRecentMessages(list))) = result else {
            return None;
        };
        // A former leader may lack messages. After `unsafe-recover`, they may be lost for good.
        let has_loss = cx
            .env
            .image
            .partition(sibling(id, source))?
            .loss_epoch
            .is_some();
        if list.high_watermark < end && !has_loss {
            return None;
        }
        let routing = cx.env.image.topic(id.topic)?.key_routing()?;
        let has_moved =
            |message: &RecentMessage| message.may_belong_to(id.partition.get(), &routing);
        round
            .messages
            .extend(list.messages.into_iter().filter(has_moved));
        if round.remaining.is_empty() || round.messages.len() > RECENT_MESSAGES_PER_PARTITION_MAX {
            return Some(round.messages);
        }
        self.ask(id, round, cx);
        None
    }
}

fn sibling(id: PartitionId, index: u32) -> PartitionId {
    let partition = PartitionIndex(index);
    PartitionId { partition, ..id }
}
