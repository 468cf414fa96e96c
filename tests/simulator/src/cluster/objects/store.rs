//! The simulated object store. It is slow, fails and has outages. A request can take effect after it
//! has failed or its sender has exited, and a successful write can be damaged.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use corelog_engine::ids::BrokerId;
use corelog_engine::store::{StoreError, StoreId, StoreRequest, StoreResponse, StoreResult};

use crate::cluster::world::{ProcessEvent, SimEvent, World};
use crate::violation::{CheckResult, ensure};

/// Maximum time until a request fails, and until a failed one takes effect, in microseconds.
pub(super) const TIMEOUT_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub(super) struct Store {
    pub objects: BTreeMap<String, Bytes>,
    /// The checksum of the first write that brokers have sent for each path.
    checksums: BTreeMap<String, u32>,
    pub unavailable_until_us: u64,
    /// The number of writes that have not arrived yet.
    pub pending_writes: usize,
    /// Whether a read has returned corrupt data.
    pub has_damaged_reads: bool,
}

/// A request on its way to the store.
#[derive(Debug)]
pub struct StoreOperation {
    request: StoreRequest,
    /// The broker, incarnation, core and id to respond to, unless no core waits for the response.
    sender: Option<(BrokerId, u64, usize, StoreId)>,
}

impl World {
    /// Fails all requests for this long.
    pub(in crate::cluster) fn start_store_outage(&mut self, duration_us: u64) {
        self.objects.store.unavailable_until_us = self.now_us + duration_us;
    }

    /// Accepts a request from a core.
    pub(in crate::cluster) fn submit_to_store(
        &mut self,
        (broker, core): (BrokerId, usize),
        id: StoreId,
        request: StoreRequest,
    ) -> CheckResult {
        self.record_trace(&[60, id.0, broker.0.into()], || {
            format!(
                "broker {broker}.{core}: store {}: {}",
                id.0,
                describe(&request)
            )
        });
        if let StoreRequest::Put { path, parts } = &request {
            let checksum = (parts.iter()).fold(0, |crc, part| crc32c::crc32c_append(crc, part));
            let first = self.objects.store.checksums.entry(path.clone());
            ensure(
                *first.or_insert(checksum) == checksum,
                "an object never changes",
                || path.clone(),
            )?;
            self.check_upload(broker, path)?;
        }
        let is_down = self.now_us < self.objects.store.unavailable_until_us;
        let delay_us = self.rng.skewed(self.plan.objects.latency_us);
        if !is_down && !self.rng.one_in(self.plan.objects.failed_one_in) {
            let sender = Some((broker, self.broker(broker).start_count, core, id));
            self.send_to_store(delay_us, request, sender);
            return Ok(());
        }
        self.trace.cover_if(is_down, "store outage");
        let timeout_us = if self.rng.one_in(4) {
            self.rng.below(TIMEOUT_US)
        } else {
            delay_us
        };
        let failure = ProcessEvent::Store(core, id, Err(StoreError::Unavailable));
        self.schedule_in_process(broker, timeout_us, failure);
        if self.rng.one_in(2) {
            let delay_us = self.rng.skewed(TIMEOUT_US);
            self.trace
                .cover_if(delay_us > timeout_us, "effect after a failure");
            self.send_to_store(delay_us, request, None);
        }
        Ok(())
    }

    pub(super) fn send_to_store(
        &mut self,
        delay_us: u64,
        request: StoreRequest,
        sender: Option<(BrokerId, u64, usize, StoreId)>,
    ) {
        self.objects.store.pending_writes +=
            usize::from(matches!(request, StoreRequest::Put { .. }));
        self.schedule(
            delay_us,
            SimEvent::Store(StoreOperation { request, sender }),
        );
    }

    /// Executes a request that has arrived.
    pub(in crate::cluster) fn on_store_request(
        &mut self,
        operation: StoreOperation,
    ) -> CheckResult {
        let StoreOperation { request, sender } = operation;
        let result = self.execute_in_store(&request, sender.is_some());
        self.record_trace(&[61], || {
            let result = match &result {
                Ok(StoreResponse::Data(bytes)) => format!("{} bytes", bytes.len()),
                other => format!("{other:?}"),
            };
            format!(
                "store executes {} for {sender:?}: {result}",
                describe(&request)
            )
        });
        if let StoreRequest::Delete { paths } = &request {
            self.check_deleted_segments(paths)?;
            self.check_deleted_payloads(paths)?;
        }
        if let Some((broker, incarnation, core, id)) = sender {
            let event =
                SimEvent::Process(broker, incarnation, ProcessEvent::Store(core, id, result));
            let delay_us = self.rng.skewed(self.plan.objects.latency_us);
            self.schedule(delay_us, event);
        }
        Ok(())
    }

    fn execute_in_store(&mut self, request: &StoreRequest, may_damage: bool) -> StoreResult {
        let objects = &mut self.objects.store.objects;
        match request {
            StoreRequest::Put { path, parts } => {
                self.put_object(path, parts.concat(), may_damage);
                Ok(StoreResponse::Done)
            }
            StoreRequest::Get { path, range } => {
                let object = objects.get(path).ok_or(StoreError::NotFound)?;
                let position = |offset: u64| offset.min(object.len() as u64) as usize;
                let mut data = object[position(range.start)..position(range.end)].to_vec();
                if !data.is_empty() && self.rng.one_in(self.plan.objects.damaged_read_one_in) {
                    let index = self.rng.below(data.len() as u64) as usize;
                    data[index] ^= 2;
                    self.objects.store.has_damaged_reads = true;
                }
                Ok(StoreResponse::Data(data.into()))
            }
            StoreRequest::Compare { path, parts } => {
                let get = StoreRequest::Get {
                    path: path.clone(),
                    range: 0..u64::MAX,
                };
                let read = self.execute_in_store(&get, may_damage)?;
                let is_equal = read == StoreResponse::Data(parts.concat().into());
                Ok(StoreResponse::Compared { is_equal })
            }
            StoreRequest::Head { path } => {
                let object = objects.get(path).ok_or(StoreError::NotFound)?;
                Ok(StoreResponse::Size(object.len() as u64))
            }
            StoreRequest::List {
                prefix,
                after,
                limit,
            } => {
                let from =
                    Bound::Excluded(after.as_ref().map_or(prefix, |after| after.max(prefix)));
                let paths = objects
                    .range::<String, _>((from, Bound::Unbounded))
                    .map(|object| object.0);
                let paths = paths
                    .take_while(|path| path.starts_with(prefix))
                    .take(*limit);
                Ok(StoreResponse::Listed(paths.cloned().collect()))
            }
            StoreRequest::Delete { paths } => {
                paths.iter().for_each(|path| drop(objects.remove(path)));
                Ok(StoreResponse::Done)
            }
        }
    }

    fn put_object(&mut self, path: &str, mut content: Vec<u8>, may_damage: bool) {
        self.objects.store.pending_writes -= 1;
        if self.is_after_purge(path) {
            return;
        }
        if may_damage && self.rng.one_in(self.plan.objects.damaged_write_one_in) {
            self.trace.cover("damaged write");
            let index = self.rng.below(content.len() as u64) as usize;
            match self.rng.below(3) {
                0 => return,
                1 => content.truncate(index),
                _ => content[index] ^= 1,
            }
        }
        let object = self.objects.store.objects.entry(path.into());
        object.or_insert(content.into());
    }
}

fn describe(request: &StoreRequest) -> String {
    match request {
        StoreRequest::Put { path, .. } => format!("Put {path}"),
        StoreRequest::Compare { path, .. } => format!("Compare {path}"),
        other => format!("{other:?}"),
    }
}
