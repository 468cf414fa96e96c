//! Finds the first open dead letter among the expired records of a partition.
//!
//! A retry log knows the state of its dead letters, but not where they are stored. The partition therefore reads them, and
//! asks the retry logs that they name. That covers every topic that has ever received dead letters, and needs no stored state.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::batches;

use super::Survey;
use crate::ids::{Offset, PartitionId, PartitionIndex};
use crate::metadata::Image;
use crate::partition::hold::Obstacle;
use crate::request::{Request, Response};
use crate::share::{DeadLetter, DeadLetterRef, ShareAction, ShareResponse};

/// How far a partition's dead letters are read.
#[derive(Debug)]
pub(super) struct Scan {
    read_end: Offset,
    /// The first dead letter that is open, or whose state is unavailable.
    first_kept: Option<Offset>,
}

impl Scan {
    pub fn new(from: Offset) -> Self {
        Self {
            read_end: from,
            first_kept: None,
        }
    }

    /// No dead letter below this offset is open, once all questions are answered.
    pub fn checked_end(&self) -> Offset {
        self.first_kept.unwrap_or(self.read_end)
    }
}

/// The dead letters of one retry log that a read has found, in offset order.
#[derive(Debug)]
pub(in crate::core_state) struct Unchecked {
    log: PartitionId,
    group: String,
    topic: String,
    positions: Vec<Offset>,
    dead_letters: Vec<DeadLetterRef>,
}

impl Unchecked {
    pub(super) fn take_request(&mut self) -> (PartitionId, Request) {
        let action = ShareAction::DescribeDeadLetters(core::mem::take(&mut self.dead_letters));
        (self.log, Request::Share(self.log, action))
    }
}

/// Advances the scan of the partition `id` past a read, and returns the dead letters whose state must be checked.
pub(super) fn on_read(
    survey: &mut Survey,
    id: PartitionId,
    response: Option<Response>,
    image: &Image,
) -> impl Iterator<Item = Unchecked> + use<> {
    let mut by_log = BTreeMap::<PartitionId, Unchecked>::new();
    let fetched = match response {
        Some(Response::Fetched(mut parts)) => parts.pop().and_then(|part| part.result.ok()),
        _ => None,
    };
    let Some(scan) = &mut survey.scan else {
        return by_log.into_values();
    };
    let unread = scan.read_end..survey.end;
    let Some(fetched) = fetched else {
        survey.keep_from(unread.start, Obstacle::Unreadable);
        return by_log.into_values();
    };
    for (header, batch) in fetched
        .batches
        .into_iter()
        .flat_map(batches)
        .map_while(Result::ok)
    {
        let end = Offset::from_wire(header.next_offset()).unwrap_or_default();
        scan.read_end = scan.read_end.max(end.min(unread.end));
        add_batch(&batch, &unread, id, image, &mut by_log);
    }
    by_log.into_values()
}

/// Adds the `unread` dead letters of a batch. Those of a deleted group, and of one that has opted out, hold nothing.
fn add_batch(
    batch: &Bytes,
    unread: &core::ops::Range<Offset>,
    id: PartitionId,
    image: &Image,
    by_log: &mut BTreeMap<PartitionId, Unchecked>,
) -> Option<()> {
    let (group, topic) = DeadLetter::origin_of(batch)?;
    let tenant = &image.topic(id.topic)?.tenant;
    let retry_topic = image.retry_topic(&group, image.topic_named(tenant, &topic)?.id)?;
    let subscription = retry_topic.subscription.as_ref();
    let secret = subscription
        .filter(|_| image.group_may_hold(tenant, &group))?
        .secret;
    for dead_letter in DeadLetter::read_batch(batch, secret) {
        if !unread.contains(&dead_letter.position) {
            continue;
        }
        let log = PartitionId {
            topic: retry_topic.id,
            partition: PartitionIndex(dead_letter.partition),
        };
        let unchecked = by_log.entry(log).or_insert_with(|| Unchecked {
            log,
            group: group.clone(),
            topic: topic.clone(),
            positions: Vec::new(),
            dead_letters: Vec::new(),
        });
        unchecked.positions.push(dead_letter.position);
        unchecked.dead_letters.push(dead_letter.to_ref());
    }
    Some(())
}

/// Keeps the first of the dead letters that is open. Without a response, that may be any of them.
pub(super) fn on_states(
    survey: &mut Survey,
    unchecked: Unchecked,
    response: Option<&ShareResponse>,
) {
    let Unchecked {
        group,
        topic,
        positions,
        ..
    } = unchecked;
    let (index, obstacle) = match response {
        Some(ShareResponse::DescribeDeadLetters(states)) if states.len() == positions.len() => {
            let open = states.iter().position(|state| state.is_open());
            (open, Obstacle::DeadLetter { group, topic })
        }
        _ => (Some(0), Obstacle::Unreadable),
    };
    if let Some(&position) = index.and_then(|index| positions.get(index))
        && let Some(scan) = &mut survey.scan
    {
        scan.first_kept = Some(position.min(scan.checked_end()));
        survey.keep_from(position, obstacle);
    }
}
