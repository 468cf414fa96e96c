//! Which partitions are read, from where on, and which of them are paused.

use std::collections::VecDeque;

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_wire::{Uuid, WireString};

use super::ConsumerCore;
use super::settings::{FetchError, StartAt};
use crate::core::Metadata;

/// How long the broker's answer may be on its way. A partition that nobody has asked about for longer than that and the broker's own
/// wait may be that of another topic by now.
const ANSWER_MS: u64 = 300;

/// Where one partition stands.
#[derive(Debug, Default)]
pub(super) struct Position {
    /// Where it begins, until that has been found out.
    pub start: Option<StartAt>,
    /// The next offset to hand out.
    pub next_offset: i64,
    /// The next offset to fetch.
    pub fetch_offset: i64,
    pub high_watermark: Option<i64>,
    pub fetched: VecDeque<(BatchHeader, Bytes)>,
    pub in_request: bool,
    pub rests_until_ms: u64,
    /// Requests in a row that came to nothing.
    pub attempts: u32,
    pub stopped: bool,
    pub paused: bool,
    /// The topic that it belongs to, once it was asked about; zero where brokers do not tell.
    pub topic_id: Uuid,
    /// When it was asked about last.
    asked_at_ms: Option<u64>,
    /// The broker has said that there is no such partition: whoever looked before that knows nothing.
    doubted_at_ms: u64,
}

impl Position {
    fn at(start: StartAt) -> Self {
        let offset = match start {
            StartAt::Offset(offset) => Some(offset),
            StartAt::Earliest | StartAt::Latest | StartAt::Time(_) => None,
        };
        Self {
            start: Some(start).filter(|_| offset.is_none()),
            next_offset: offset.unwrap_or(0),
            fetch_offset: offset.unwrap_or(0),
            ..Self::default()
        }
    }

    /// Whether its beginning is to be looked up. That goes on while it is paused.
    pub fn is_to_be_found(&self) -> bool {
        !self.stopped && self.start.is_some()
    }

    /// Whether records of it are wanted.
    pub fn is_to_be_fetched(&self) -> bool {
        !self.stopped && self.start.is_none() && !self.paused
    }

    /// Whether its topic is the one that it was, as far as a look at `looked_at_ms` tells. An offset of a topic that was
    /// deleted means nothing in one of the same name.
    pub fn is_sure(&self, looked_at_ms: u64, now_ms: u64, max_wait_ms: i32) -> bool {
        let Some(asked_at_ms) = self.asked_at_ms.filter(|_| self.topic_id != Uuid::ZERO) else {
            return true;
        };
        let silent_ms = now_ms.saturating_sub(asked_at_ms.max(looked_at_ms));
        let silent_ms_max = u64::try_from(max_wait_ms).unwrap_or(0) + ANSWER_MS;
        looked_at_ms >= self.doubted_at_ms && silent_ms <= silent_ms_max
    }

    /// It is asked about.
    pub fn asked(&mut self, topic_id: Uuid, now_ms: u64) {
        self.in_request = true;
        self.topic_id = topic_id;
        self.asked_at_ms = Some(now_ms);
    }

    /// There is no such partition now.
    pub fn doubt(&mut self, now_ms: u64) {
        self.doubted_at_ms = now_ms;
    }

    /// A request was answered well.
    pub fn goes_on(&mut self) {
        self.attempts = 0;
        self.rests_until_ms = 0;
    }

    /// Drops what was fetched and not handed out; it is fetched again. Returns its size in bytes.
    pub fn drop_fetched(&mut self) -> usize {
        self.fetch_offset = self.next_offset;
        self.fetched.drain(..).map(|(_, batch)| batch.len()).sum()
    }
}

impl ConsumerCore {
    /// Begins to read a partition, or begins it anew elsewhere.
    pub fn assign(&mut self, topic: &str, partition: i32, start: StartAt) {
        self.unassign(topic, partition);
        let key = (WireString::from(topic), partition);
        self.positions.insert(key, Position::at(start));
    }

    /// Goes on elsewhere in a partition that is assigned. One that is paused stays so.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn seek(&mut self, topic: &str, partition: i32, start: StartAt) -> Result<(), FetchError> {
        let paused = self.assigned(topic, partition)?.paused;
        self.assign(topic, partition, start);
        self.assigned(topic, partition)?.paused = paused;
        Ok(())
    }

    /// Hands out nothing more of a partition until [`ConsumerCore::resume`]. What was fetched of it is kept, unless
    /// others need the room.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn pause(&mut self, topic: &str, partition: i32) -> Result<(), FetchError> {
        self.assigned(topic, partition)?.paused = true;
        let is_it = |key: &(WireString, i32)| key.0 == *topic && key.1 == partition;
        self.arrived.retain(|key| !is_it(key));
        Ok(())
    }

    /// Reads a paused partition again, from where it stood.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`].
    pub fn resume(&mut self, topic: &str, partition: i32) -> Result<(), FetchError> {
        let position = self.assigned(topic, partition)?;
        if std::mem::take(&mut position.paused) && !position.fetched.is_empty() {
            self.arrived.push_back((topic.into(), partition));
        }
        Ok(())
    }

    /// Reads a partition no more; what was fetched of it is dropped, and answers that are still to come are
    /// ignored.
    pub fn unassign(&mut self, topic: &str, partition: i32) {
        let key = (WireString::from(topic), partition);
        if let Some(mut position) = self.positions.remove(&key) {
            self.buffered_bytes -= position.drop_fetched();
        }
        self.arrived.retain(|arrived| *arrived != key);
        for (_, partitions) in self.requests.values_mut() {
            partitions.retain(|asked| *asked != key);
        }
    }

    /// Partitions of topics that were deleted and made anew are read from their beginning: nobody here has read any of it.
    pub(super) fn begin_renewed(&mut self, metadata: &Metadata) {
        for ((topic, partition), position) in &mut self.positions {
            if position.in_request || position.topic_id == Uuid::ZERO {
                continue;
            }
            let id = metadata.topic(topic.as_str()).map(|topic| topic.id);
            if id.is_none_or(|id| id == Uuid::ZERO || id == position.topic_id) {
                continue;
            }
            self.buffered_bytes -= position.drop_fetched();
            self.arrived
                .retain(|key| key.0 != *topic || key.1 != *partition);
            let paused = position.paused;
            *position = Position::at(StartAt::Earliest);
            position.paused = paused;
        }
    }

    /// Reads nothing any more.
    pub fn unassign_all(&mut self) {
        self.positions.clear();
        self.arrived.clear();
        self.buffered_bytes = 0;
        for (_, partitions) in self.requests.values_mut() {
            partitions.clear();
        }
    }

    /// Where each partition stands: the next offset to hand out, unless the start is still to be found.
    pub fn positions(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.positions
            .iter()
            .filter(|(_, position)| position.start.is_none())
            .map(|((topic, partition), position)| {
                (topic.as_str(), *partition, position.next_offset)
            })
    }

    /// The partitions that are assigned, wherever they stand.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, i32)> {
        let assigned = self.positions.keys();
        assigned.map(|(topic, partition)| (topic.as_str(), *partition))
    }

    /// The partitions that are paused.
    pub fn paused(&self) -> impl Iterator<Item = (&str, i32)> {
        self.positions
            .iter()
            .filter(|(_, position)| position.paused)
            .map(|((topic, partition), _)| (topic.as_str(), *partition))
    }

    /// The topics of which partitions are assigned.
    pub fn topics(&self) -> Vec<String> {
        let mut topics: Vec<String> = self
            .positions
            .keys()
            .map(|(topic, _)| topic.to_string())
            .collect();
        topics.dedup();
        topics
    }

    /// Whether everything below the high watermark that the broker last told has been handed out, in every
    /// partition. One that an error has stopped is not at its end.
    pub fn is_at_end(&self) -> bool {
        self.positions.values().all(|position| {
            let end = position.high_watermark;
            let is_read = end.is_some_and(|end| position.next_offset >= end);
            !position.stopped && position.start.is_none() && is_read
        })
    }

    /// Whether an error has stopped a partition: it is read again once it was sought in or assigned anew.
    pub fn has_stopped(&self) -> bool {
        self.positions.values().any(|position| position.stopped)
    }

    /// Whether more may be fetched. Paused partitions give up their room first, but not while an answer is on its way
    /// that goes on behind what they hold.
    pub(super) fn has_room(&mut self) -> bool {
        let buffered_bytes_max = self.settings.buffered_bytes_max;
        let can_give = |position: &&mut Position| position.paused && !position.in_request;
        let mut paused = self.positions.values_mut().filter(can_give);
        while self.buffered_bytes >= buffered_bytes_max {
            match paused.next() {
                Some(position) => self.buffered_bytes -= position.drop_fetched(),
                None => return false,
            }
        }
        true
    }

    fn assigned(&mut self, topic: &str, partition: i32) -> Result<&mut Position, FetchError> {
        let key = (WireString::from(topic), partition);
        match self.positions.get_mut(&key) {
            Some(position) => Ok(position),
            None => Err(FetchError::NotAssigned {
                topic: key.0,
                partition,
            }),
        }
    }
}
