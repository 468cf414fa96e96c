//! One activity of a partition's leader in the store, as a sequence of requests.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::cache::{Cache, Miss};
use super::format::{Extent, Kind, METADATA_BYTES_MAX, ObjectName, decode, encode};
use super::manifest::{Retention, find_expired, plan};
use super::reads::Reader;
use super::state::{TopicState, state_name};
use super::sweep::Sweeps;
use super::upload::{Upload, Write};
use crate::context::Context;
use crate::ids::{LeaderEpoch, PartitionId};
use crate::log::{BatchChunks, ReadId, ReadStatus};
use crate::metadata::RemoteLog;
use crate::mutations::{Rule, holds};
use crate::pacer::Pacer;
use crate::partition::Replica;
use crate::store::{PATHS_MAX, StoreError, StoreId, StoreRequest, StoreResponse, StoreResult};

/// A job is abandoned after this many consecutive failures of a write.
const WRITE_ATTEMPTS_MAX: u32 = 3;

/// An upload that is behind reaches its rate limit with this many reads per second.
const CATCH_UP_READS_PER_S: u64 = 100;

/// What a job does once its writes are verified.
#[derive(Debug)]
pub(super) enum Stage {
    Upload(Box<Upload>),
    /// Write a manifest, with this segment and the epoch of its last record.
    Commit(Option<(Extent, Option<LeaderEpoch>)>),
    /// Write the state of the topic.
    State,
    /// Read this state of the topic again.
    CheckState(ObjectName),
    Sweep(Sweeps, Option<Vec<String>>),
    /// Find the newest manifest after a recovery of the cluster. Has the last listed path, and whether that is final.
    Resync(Option<String>, bool),
    Done(Outcome),
}

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// Propose this successor of the remote log.
    Propose(RemoteLog),
    /// Retention waits for a group, so there is nothing to propose.
    Unchanged,
    /// The sweep is finished, except for these listings.
    Swept(Sweeps),
    /// The store has the state of the topic, and nothing remains to be done.
    StateStored,
    /// The current state of the topic is missing or corrupt.
    StateLost,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Read(ReadId),
    Store(StoreId),
}

#[derive(Debug)]
pub(super) struct Job {
    id: PartitionId,
    pub epoch: LeaderEpoch,
    /// The version of the remote log on which the job is based.
    pub version: u64,
    attempt: u64,
    stage: Stage,
    /// The listing to repeat if the job does not finish.
    pub sweeps: Sweeps,
    writes: VecDeque<Write>,
    /// Whether the first write is stored and must be read back.
    is_written: bool,
    write_failures: u32,
    /// A state of the topic that is verified, until the scheduler takes it.
    pub stored_state: Option<ObjectName>,
    wait: Option<Wait>,
}

impl Job {
    pub fn new(replica: &Replica, version: u64, attempt: u64, stage: Stage) -> Self {
        Self {
            id: replica.partition(),
            epoch: replica.epoch(),
            version,
            attempt,
            sweeps: match &stage {
                Stage::Sweep(sweeps, _) => sweeps.clone(),
                _ => Sweeps::default(),
            },
            stage,
            writes: VecDeque::new(),
            is_written: false,
            write_failures: 0,
            stored_state: None,
            wait: None,
        }
    }

    pub fn awaits_read(&self, read: ReadId) -> bool {
        self.wait == Some(Wait::Read(read))
    }

    pub fn awaits_store(&self, id: StoreId) -> bool {
        self.wait == Some(Wait::Store(id))
    }

    pub fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// Forgets a read of a log that was closed, which never completes.
    pub fn on_closed(&mut self) {
        if let Some(Wait::Read(_)) = self.wait {
            self.wait = None;
            self.stage = Stage::Done(Outcome::Failed);
        }
    }

    /// Whether the job can continue once the rate limit permits.
    pub fn is_paced(&self) -> bool {
        self.wait.is_none() && self.is_upload()
    }

    pub fn is_upload(&self) -> bool {
        matches!(self.stage, Stage::Upload(_))
    }

    /// Writes the state of the topic after the pending writes. The job must not be waiting for any other store request.
    pub fn write_state(&mut self, cx: &Context) {
        let image = &cx.env.image;
        // A second one could have the same name and another content.
        let is_writing = self.writes.iter().any(|(name, _)| name.kind == Kind::State);
        if !is_writing && let Some(topic) = image.topic(self.id.topic) {
            let name = state_name(topic, self.epoch, self.attempt);
            let state = encode(&TopicState::new(image, topic));
            self.writes.push_back((name, vec![state]));
        }
    }

    /// Continues until the job must wait. Returns its outcome once it has ended.
    pub fn advance(
        &mut self,
        replica: &mut Replica,
        cache: &mut Cache,
        pacer: &mut Pacer,
        cx: &mut Context,
    ) -> Option<Outcome> {
        while self.wait.is_none() {
            if let Some((name, parts)) = self.writes.front() {
                let path = name.path(self.id);
                let bytes = total_bytes(parts);
                let is_decoded = !matches!(name.kind, Kind::Part | Kind::Producers);
                if is_decoded && bytes as u64 > METADATA_BYTES_MAX {
                    return Some(Outcome::Failed);
                }
                self.request(
                    if self.is_written {
                        StoreRequest::Compare {
                            path,
                            parts: parts.clone(),
                        }
                    } else {
                        StoreRequest::Put {
                            path,
                            parts: parts.clone(),
                        }
                    },
                    cx,
                );
            } else if let Stage::Done(outcome) = &self.stage {
                return Some(outcome.clone());
            } else {
                match self.step(replica, cache, pacer, cx) {
                    Ok(()) => {}
                    Err(Miss::Loading) => break,
                    Err(Miss::Failed(_)) => return Some(Outcome::Failed),
                }
            }
        }
        None
    }

    fn step(
        &mut self,
        replica: &mut Replica,
        cache: &mut Cache,
        pacer: &mut Pacer,
        cx: &mut Context,
    ) -> Result<(), Miss> {
        let id = self.id;
        match &mut self.stage {
            Stage::Upload(upload) => {
                let settings = &cx.env.settings;
                let unread = upload.unread();
                let part_bytes = settings.store.part_bytes.min(settings.memory_bytes / 16);
                if let Some(part) = upload.take_part(part_bytes) {
                    self.writes.push_back(part);
                } else if unread.is_empty() {
                    let (segment, writes) = upload.finish(replica.store.producers_at(unread.end));
                    self.writes.extend(writes);
                    self.stage = Stage::Commit(Some((segment, upload.end_epoch())));
                } else if !replica.store.can_read_committed(unread.start) {
                    self.stage = Stage::Done(Outcome::Failed);
                } else if !pacer.is_ready(cx.now) {
                    return Err(Miss::Loading);
                } else {
                    let cache_bytes = settings.store.cache_bytes.min(settings.memory_bytes / 4);
                    let block_bytes = settings.store.block_bytes.min(cache_bytes / 16).max(1);
                    // On a saturated disk, small reads would not keep up with the producers.
                    let is_behind = replica.log().closed_from(unread.end).bytes > 0;
                    let bytes_min = match settings.config.remote_upload_bytes_per_s_per_core {
                        _ if !is_behind => 0,
                        0 => usize::MAX,
                        rate => (rate / CATCH_UP_READS_PER_S) as usize,
                    };
                    let bytes = upload.plan_read(block_bytes, bytes_min);
                    match replica.store.read(unread, bytes, cx) {
                        ReadStatus::Ready(chunks) => {
                            self.on_read(Some((chunks, &*replica)), pacer, cx)
                        }
                        ReadStatus::Pending(read) => self.wait = Some(Wait::Read(read)),
                    }
                }
            }
            Stage::Commit(added) => {
                let mut reader = Reader::new(cache, id, cx);
                let end = added.map_or(reader.log.end, |(segment, _)| segment.end);
                let retention = retention(replica, end, reader.cx);
                let name = (self.epoch, self.attempt);
                let (manifest, page) = plan(&mut reader, *added, &retention, name)?;
                let start_of = |log: &RemoteLog| log.manifest.map(|manifest| manifest.start);
                if added.is_none() && start_of(&manifest.log) == start_of(&reader.log) {
                    let expired = find_expired(&mut reader, &retention)?;
                    replica.store.on_remote_kept(expired, reader.cx.env);
                    self.stage = Stage::Done(Outcome::Unchanged);
                    return Ok(());
                }
                let page = page.map(|(page, segments)| (page.name(Kind::Page), encode(&segments)));
                let root =
                    ObjectName::manifest_of(&manifest.log).map(|name| (name, encode(&manifest)));
                let objects = page.into_iter().chain(root);
                self.writes
                    .extend(objects.map(|(name, content)| (name, vec![content])));
                self.stage = Stage::Done(Outcome::Propose(manifest.log));
                cache.insert_manifest(id, manifest, cx.now);
            }
            Stage::State => {
                self.write_state(cx);
                self.stage = Stage::Done(Outcome::StateStored);
            }
            Stage::CheckState(name) => {
                let path = name.path(id);
                let range = 0..METADATA_BYTES_MAX;
                self.request(StoreRequest::Get { path, range }, cx);
            }
            Stage::Sweep(sweeps, None) => {
                let request = sweeps.request(id);
                self.request(request, cx);
            }
            Stage::Sweep(sweeps, Some(listed)) => {
                let reader = &mut Reader::new(cache, id, cx);
                let (paths, orphans) = sweeps.garbage(reader, listed, self.epoch)?;
                cx.counters.store.orphans_deleted += orphans;
                let remainder = sweeps.remainder(listed, !paths.is_empty());
                self.stage = Stage::Done(Outcome::Swept(remainder));
                if !paths.is_empty() {
                    self.request(StoreRequest::Delete { paths }, cx);
                }
            }
            Stage::Resync(after, false) => {
                let request = StoreRequest::List {
                    prefix: Kind::Manifest.prefix(id),
                    after: after.clone(),
                    limit: PATHS_MAX,
                };
                self.request(request, cx);
            }
            Stage::Resync(newest, true) => {
                let newest = newest.as_deref().and_then(ObjectName::parse);
                let current = cx.env.image.remote_log(id).unwrap_or_default();
                let log = match newest.filter(|name| name.base > self.version) {
                    Some(name) => cache.manifest(id, name, cx)?.log,
                    None => current,
                };
                self.stage = Stage::Done(Outcome::Propose(RemoteLog {
                    is_stale: false,
                    ..log
                }));
            }
            Stage::Done(_) => {}
        }
        Ok(())
    }

    fn request(&mut self, request: StoreRequest, cx: &mut Context) {
        self.wait = Some(Wait::Store(cx.store(request)));
    }

    /// Completes a read of the local log. A corrupt batch fails the job, and the log repairs it meanwhile.
    pub fn on_read(
        &mut self,
        read: Option<(BatchChunks, &Replica)>,
        pacer: &mut Pacer,
        cx: &mut Context,
    ) {
        self.wait = None;
        let bytes = match &mut self.stage {
            Stage::Upload(upload) => read.and_then(|(chunks, replica)| {
                let transactions = replica.store.producers().transactions();
                upload.add(chunks, |id, offset| transactions.is_aborted(id, offset))
            }),
            _ => None,
        };
        match bytes {
            Some(bytes) => pacer.charge(
                bytes,
                cx.env.settings.config.remote_upload_bytes_per_s_per_core,
                cx.now,
            ),
            None => self.stage = Stage::Done(Outcome::Failed),
        }
    }

    pub fn on_store(&mut self, result: StoreResult, cx: &mut Context) {
        self.wait = None;
        if let Some((name, parts)) = self.writes.front() {
            let is_verified = match &result {
                Ok(StoreResponse::Compared { is_equal }) => *is_equal,
                _ => !holds(Rule::UploadVerified),
            };
            if is_verified {
                let bytes = u64::from(name.kind == Kind::Part) * total_bytes(parts) as u64;
                cx.counters.store.bytes_uploaded += bytes;
                cx.counters.store.segments_uploaded += u64::from(name.kind == Kind::Index);
                if name.kind == Kind::State {
                    self.stored_state = Some(*name);
                }
                self.writes.pop_front();
                self.is_written = false;
                self.write_failures = 0;
            } else if !self.is_written && result.is_ok() {
                self.is_written = true;
            } else if result.is_err() && self.write_failures + 1 < WRITE_ATTEMPTS_MAX {
                self.write_failures += 1;
            } else {
                self.writes.clear();
                self.stage = Stage::Done(Outcome::Failed);
            }
            return;
        }
        match (&mut self.stage, result) {
            (Stage::Sweep(_, listed), Ok(StoreResponse::Listed(paths))) => *listed = Some(paths),
            (Stage::Resync(newest, is_final), Ok(StoreResponse::Listed(mut paths))) => {
                *is_final = paths.len() < PATHS_MAX;
                *newest = paths.pop().or(newest.take());
            }
            (Stage::CheckState(name), Ok(StoreResponse::Data(bytes)))
                if decode::<TopicState>(&bytes).is_ok() =>
            {
                self.stored_state = Some(*name);
                self.stage = Stage::Done(Outcome::StateStored);
            }
            (Stage::CheckState(_), Ok(_) | Err(StoreError::NotFound)) => {
                self.stage = Stage::Done(Outcome::StateLost);
            }
            (Stage::Done(_), Ok(_)) => {}
            _ => self.stage = Stage::Done(Outcome::Failed),
        }
    }
}

/// The retention of a partition whose remote log ends at `remote_end`.
pub(super) fn retention(
    replica: &Replica,
    remote_end: crate::ids::Offset,
    cx: &Context,
) -> Retention {
    Retention {
        limits: replica.store.tiering().retention,
        now_ms: cx.env.now.for_expiry().wall.0,
        local_bytes: replica.log().bytes_from(remote_end),
        expirable_end: replica.store.expirable_end(cx.env),
        may_expire: replica.store.may_trim_remote(cx.env),
    }
}

fn total_bytes(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}
