//! Sets `corelog.inline.max.bytes` on the topics that hold references from version 0.1.0 or from a restore.
//!
//! That version stored large payloads by reference on every topic, so their producers rely on it. The object of an upload session
//! of a later version changes no setting. Each object takes effect once, so an operator can turn the setting off again.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::table::Table;
use super::{ObjectId, ObjectState, StateContext};
use crate::ids::TopicId;
use crate::metadata::MetadataRecord;
use crate::state_log::StateEffect;

/// The topics for which the current pass of the collector has proposed the setting.
#[derive(Debug, Default)]
pub(super) struct OptIn {
    proposed: BTreeSet<TopicId>,
}

impl OptIn {
    /// Lets the pass repeat proposals, which may have been lost.
    pub fn start_pass(&mut self) {
        self.proposed.clear();
    }

    pub fn visit(&mut self, id: ObjectId, table: &mut Table, cx: &mut StateContext) {
        let Some(object) = table.get(id) else {
            return;
        };
        if object.leaves_settings == Some(true)
            || object.state != ObjectState::Pinned
            || object.pins.iter().any(|pin| pin.awaits_topic)
        {
            return;
        }
        let image = cx.image;
        let topics = (object.pins.iter()).filter_map(|pin| image.topic(pin.partition.topic));
        let lacking =
            Vec::from_iter(topics.filter(|topic| topic.settings.inline_bytes_max().is_none()));
        if lacking.is_empty() {
            table.update(id, |object| object.leaves_settings = Some(true));
        }
        for topic in lacking {
            if self.proposed.insert(topic.id) {
                let change = Box::new(MetadataRecord::TopicChanged {
                    topic: topic.id,
                    expected: topic.tag(),
                    settings: topic.settings.with_references(),
                    added: Vec::new(),
                });
                cx.outputs.immediate.push(StateEffect::Other(change));
            }
        }
    }
}
