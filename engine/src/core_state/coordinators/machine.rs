//! Presents a group coordinator as a [`StateMachine`], and encodes its records as batches.
//!
//! A coordinator stores a change only once its append is committed, and responds then. The host therefore withholds none
//! of its effects, and a heartbeat never waits for the log.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, Codec, HEADER_BYTES};

use crate::context::Environment;
use crate::core_state::calls::LogKind;
use crate::core_state::context::CoreContext;
use crate::core_state::host::Hosted;
use crate::effect::Report;
use crate::group::request::GroupResponse;
use crate::group::{
    self, Coordinator, GroupEffect, GroupEffects, GroupRecord, Probe, ProbeRequest, ProbeResponse,
    RebalanceEvent,
};
use crate::ids::{Offset, RequestId};
use crate::invariants::Checker;
use crate::limits::{BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX};
use crate::metadata::OFFSETS_TOPIC;
use crate::partition::Replica;
use crate::rejection::Rejection;
use crate::request::Response;
use crate::state_log::{
    self, AppendToken, Batch, Part, Progress, Replayed, StateEffect, StateMachine,
};
use crate::time::{Monotonic, Now};

/// An append whose keys total at least this many bytes is compressed. Every key repeats the group id,
/// which the request has only once.
const COMPRESSED_KEY_BYTES_MIN: usize = 16 << 10;

pub(super) type StateContext<'a> = state_log::StateContext<'a, GroupLog>;

/// The coordinator of one offsets partition.
#[derive(Debug)]
pub(super) struct GroupLog {
    pub coordinator: Coordinator,
    /// The effects of the current call.
    pub effects: GroupEffects,
    /// The offset at which the replay starts.
    replay_start: Offset,
    /// The probes in flight, by token.
    probes: BTreeMap<u64, Probe>,
}

impl GroupLog {
    fn emit(&mut self, effect: GroupEffect, cx: &mut StateContext) {
        match effect {
            GroupEffect::Reply { id, response } => {
                cx.outputs.immediate.push(StateEffect::Reply(id, response))
            }
            GroupEffect::Append { token, records } => match build_batch(token, &records, cx.now) {
                Some(batch) => cx.outputs.batches.push(batch),
                None => self.on_appended(token, Err(Rejection::MessageTooLarge), cx),
            },
            GroupEffect::Rebalance(event) => cx.outputs.immediate.push(StateEffect::Other(event)),
            GroupEffect::MemberEvicted => cx.counters.members_evicted += 1,
            GroupEffect::OffsetsEvicted => cx.counters.offset_evictions += 1,
        }
    }
}

impl StateMachine for GroupLog {
    type Response = GroupResponse;
    type Call = ProbeRequest;
    type CallResponse = ProbeResponse;
    type Effect = RebalanceEvent;

    const APPLIES_AT_COMMIT: bool = true;

    fn replay(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<Replayed, String> {
        let body = corelog_batch::decompress(batch, BATCH_DECOMPRESSED_BYTES_MAX)
            .map_err(|error| error.to_string())?;
        let mut replayed = Replayed {
            bytes: HEADER_BYTES + body.len(),
            ..Replayed::default()
        };
        for record in corelog_batch::records(header, body) {
            let record = record.map_err(|error| error.to_string())?;
            // The log start may lie inside a batch.
            if record.offset(header) < self.replay_start.to_wire() {
                continue;
            }
            let Some(key) = &record.key else { continue };
            let found = self
                .coordinator
                .replay(key, record.value.as_ref())
                .map_err(|error| format!("{error:?}"))?;
            replayed.begins_snapshot |= found.begins_snapshot;
            replayed.ends_snapshot |= found.ends_snapshot;
        }
        Ok(replayed)
    }

    fn start(&mut self, _: Range<Offset>, cx: &mut StateContext) -> Result<(), String> {
        let coordinator = &mut self.coordinator;
        coordinator.finish_loading(cx.now, &mut self.effects);
        // Tenants and topics may have been deleted while no coordinator was loaded.
        coordinator.release_deleted_tenants(|id| cx.image.registry().tenant(id).is_none(), cx.now);
        for topic in coordinator.topics() {
            if cx.image.topic(topic).is_none() {
                coordinator.purge_topic(topic, cx.now, &mut self.effects);
            }
        }
        Ok(())
    }

    fn flush(&mut self, cx: &mut StateContext) {
        // The effects of a rejected append come last, so that appends reach the log in token order.
        while !self.effects.is_empty() {
            for effect in core::mem::take(&mut self.effects) {
                self.emit(effect, cx);
            }
        }
        for probe in self.coordinator.take_probes() {
            let token = cx.outputs.next_token();
            let request = Box::new(probe.request(cx.now.monotonic));
            let call = StateEffect::Call(token, probe.partition(), request);
            cx.outputs.immediate.push(call);
            self.probes.insert(token, probe);
        }
        cx.snapshot_if_due(self.coordinator.state_size());
    }

    fn write_snapshot(&mut self, part: Part, cx: &mut StateContext) -> Progress {
        self.coordinator
            .write_snapshot(part, cx.now, &mut self.effects)
    }

    fn on_appended(
        &mut self,
        token: AppendToken,
        result: Result<(), Rejection>,
        cx: &mut StateContext,
    ) {
        self.coordinator
            .complete_append(token, result, cx.now, &mut self.effects);
    }

    fn on_response(
        &mut self,
        token: u64,
        result: Result<ProbeResponse, Rejection>,
        cx: &mut StateContext,
    ) {
        if let Some(probe) = self.probes.remove(&token) {
            self.coordinator
                .complete_probe(&probe, result, cx.image, cx.now, &mut self.effects);
        }
    }

    fn next_deadline(&self) -> Option<Monotonic> {
        self.coordinator.next_wake()
    }

    fn tick(&mut self, cx: &mut StateContext) {
        self.coordinator.tick(cx.image, cx.now, &mut self.effects);
    }

    fn maintain(&mut self, cx: &mut StateContext) {
        self.coordinator
            .plan_probes(cx.image, cx.now, &mut self.effects);
    }

    fn close(&mut self) -> Vec<RequestId> {
        self.coordinator.resign(&mut self.effects);
        let requests = self.effects.drain(..).filter_map(|effect| match effect {
            GroupEffect::Reply { id, .. } => Some(id),
            _ => None,
        });
        requests.collect()
    }

    fn check_invariants(&self, checker: &mut Checker) {
        self.coordinator.check_invariants(checker);
    }
}

impl Hosted for GroupLog {
    const KIND: LogKind = LogKind::Groups;
    const READS_REPLICA: bool = true;

    type Settings = group::Settings;

    fn create(replica: &Replica, settings: &group::Settings, env: &Environment) -> Option<Self> {
        let topic = env.image.topic(replica.partition().topic)?;
        let is_offsets_topic = topic.internal && topic.name == OFFSETS_TOPIC;
        is_offsets_topic.then(|| Self {
            coordinator: Coordinator::new(settings.clone(), env.settings.config, env.now),
            effects: GroupEffects::new(),
            replay_start: replica.log().start(),
            probes: BTreeMap::new(),
        })
    }

    fn envelope(response: GroupResponse) -> Response {
        Response::Group(response)
    }

    fn unload_error(cause: Rejection) -> Rejection {
        group::append_rejection(cause)
    }

    fn perform(&mut self, event: RebalanceEvent, cx: &mut CoreContext) {
        match event.reason {
            Some(_) => cx.counters.rebalances_started += 1,
            None => cx.counters.rebalances_completed += 1,
        }
        cx.report(Report::Rebalance(event));
    }
}

/// Returns `None` if the records exceed the size of a batch.
fn build_batch(token: AppendToken, records: &[GroupRecord], now: Now) -> Option<Batch> {
    let key_bytes: usize = records.iter().map(|record| record.key.len()).sum();
    let codec = if key_bytes < COMPRESSED_KEY_BYTES_MIN {
        Codec::None
    } else {
        Codec::Lz4
    };
    let options = BatchOptions {
        codec,
        batch_bytes_max: BATCH_BYTES_MAX,
        ..BatchOptions::default()
    };
    let mut builder = BatchBuilder::new(options);
    let timestamp = i64::try_from(now.wall.0).unwrap_or(0);
    for record in records {
        let header = record.is_superseded.then_some(corelog_batch::HeaderRef {
            key: group::SUPERSEDED_HEADER,
            value: None,
        });
        builder
            .append(
                timestamp,
                Some(&record.key),
                record.value.as_deref(),
                header.as_slice(),
            )
            .ok()?;
    }
    Some(Batch {
        uncompressed_bytes: builder.bytes(),
        encoded: builder.build().ok()?.freeze(),
        token: Some(token),
    })
}
