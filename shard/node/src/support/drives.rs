//! Watches the drives of the broker, tells the cores about them, and runs the support thread's file operations on them.
//!
//! Invariant: once the cores run, no caller waits for a drive that has failed.

mod moves;
mod start;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corelog_control::{ControlError, StoreMirrors};
use corelog_engine::broker::{DriveWatch, is_reassigned};
use corelog_engine::disk::CONTROL_NAME;
use corelog_engine::drive::{DriveIndex, DriveSettings, DriveState, DriveStatus};
use corelog_engine::ids::{BrokerId, CoreIndex, PartitionId};
use corelog_engine::metadata::Image;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::time::Wall;
use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use crate::data_directory::drives::probe;
use crate::data_directory::locations::{LocateError, locate_logs};
use crate::data_directory::objects::{DEFAULT_DIRECTORY, contains_files};
use crate::data_directory::{DataDirectory, Drive, Members, move_unassigned_logs};
use crate::mesh::{CoreSenders, ToCore};

/// Consecutive failed checks after which the data directories count as removed.
const MISSING_CHECKS_MAX: u32 = 3;

/// How long the report of a failure, or a shutdown, waits for the metadata store to give up a copy.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time between attempts to give up the last current copy.
const RELEASE_INTERVAL: Duration = Duration::from_secs(2);

/// A handle to the drives of the broker.
#[derive(Clone, Debug)]
pub struct Drives(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    list: Vec<Drive>,
    timeout_ms: u64,
    statuses: watch::Sender<Vec<DriveStatus>>,
    /// The list that the drives store.
    members: Mutex<Members>,
    /// For each drive, held by the write of [`Drives::write_all`], which may outlive its caller.
    writes: Vec<Arc<Mutex<()>>>,
    /// The drive of each log at startup.
    locations: OnceLock<BTreeMap<PartitionId, DriveIndex>>,
    mirrors: StoreMirrors,
    /// The directory of the drive that contains the object store, if any does.
    store_root: OnceLock<PathBuf>,
    moves: moves::Moves,
}

impl Drives {
    /// The latest modification time in the data directories. It is only a hint, so errors are ignored.
    pub(super) fn last_used(&self) -> Wall {
        let latest_in = |root: &Path| {
            let entries = std::fs::read_dir(root)?;
            let times = entries.filter_map(|entry| entry.ok()?.metadata().ok()?.modified().ok());
            Ok(times.max())
        };
        let working = self.0.list.iter().filter(|drive| !drive.is_failed);
        let latest = working.filter_map(|drive| drive.run(latest_in).ok()?).max();
        let elapsed = latest.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        Wall(elapsed.map_or(0, |elapsed| elapsed.as_millis() as u64))
    }

    /// Creates the handle. A drive fails after `timeout_ms` without a response.
    pub fn new(members: &Members, timeout_ms: u64) -> Self {
        let status = |drive: &Drive| DriveStatus {
            state: if drive.is_failed {
                DriveState::Failed
            } else {
                DriveState::Online
            },
            is_draining: drive.is_draining,
            ..DriveStatus::default()
        };
        let others = members.working().skip(1);
        Self(Arc::new(Shared {
            list: members.drives.clone(),
            timeout_ms,
            statuses: watch::Sender::new(members.drives.iter().map(status).collect()),
            members: Mutex::new(members.clone()),
            writes: members.drives.iter().map(|_| Arc::default()).collect(),
            locations: OnceLock::new(),
            mirrors: StoreMirrors::new(others.map(|drive| drive.path.join(CONTROL_NAME)).collect()),
            store_root: OnceLock::new(),
            moves: moves::Moves::new(members.drives.len()),
        }))
    }

    /// The drives as they were at startup, by index.
    pub fn list(&self) -> &[Drive] {
        &self.0.list
    }

    /// The copies of the metadata store on the drives after the first.
    pub(super) fn mirrors(&self) -> StoreMirrors {
        self.0.mirrors.clone()
    }

    /// The current status of each drive.
    pub fn statuses(&self) -> Vec<DriveStatus> {
        self.0.statuses.borrow().clone()
    }

    /// Follows [`Drives::statuses`].
    pub fn subscribe(&self) -> watch::Receiver<Vec<DriveStatus>> {
        self.0.statuses.subscribe()
    }

    /// Changes the status of a drive. The cores learn of it.
    pub fn update(&self, drive: DriveIndex, change: impl FnOnce(&mut DriveStatus)) {
        self.0.statuses.send_if_modified(|statuses| {
            let previous = statuses[drive.get()];
            change(&mut statuses[drive.get()]);
            statuses[drive.get()] != previous
        });
    }

    /// The drives that are online.
    pub fn working(&self) -> Vec<(DriveIndex, PathBuf)> {
        let statuses = self.statuses();
        DriveIndex::all(statuses.len())
            .filter(|drive| statuses[drive.get()].state == DriveState::Online)
            .map(|drive| (drive, self.path(drive).to_owned()))
            .collect()
    }

    fn path(&self, drive: DriveIndex) -> &Path {
        &self.0.list[drive.get()].path
    }

    /// Runs `operation` with the drive's directory on a blocking thread.
    ///
    /// # Errors
    /// That of `operation`, or as soon as the drive has failed. The operation may then still be running.
    pub async fn run<T: Send + 'static>(
        &self,
        drive: DriveIndex,
        operation: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = self.path(drive).to_owned();
        let work = async { spawn_blocking(move || operation(&path)).await? };
        self.unless(drive, |state| state == DriveState::Failed, work)
            .await
    }

    /// Runs `operation` on all drives at once, and on a stalled one when it responds again. Fails unless it succeeds on all.
    pub(super) async fn run_on_all(
        &self,
        operation: impl FnOnce(&Path) -> io::Result<()> + Copy + Send + 'static,
    ) -> io::Result<()> {
        let mut runs = Vec::new();
        for drive in DriveIndex::all(self.list().len()) {
            let mut statuses = self.subscribe();
            runs.push(async move {
                let _ = statuses
                    .wait_for(|statuses| statuses[drive.get()].state != DriveState::Stalled)
                    .await;
                self.run(drive, operation).await
            });
        }
        join_all(runs).await.into_iter().collect()
    }

    /// Abandons `work` once the drive is not online.
    pub(super) async fn while_online<T>(
        &self,
        drive: DriveIndex,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        self.unless(drive, |state| state != DriveState::Online, work)
            .await
    }

    async fn unless<T>(
        &self,
        drive: DriveIndex,
        is_unusable: fn(DriveState) -> bool,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut statuses = self.subscribe();
        let unusable = async {
            let _ = statuses
                .wait_for(|statuses| is_unusable(statuses[drive.get()].state))
                .await;
            Err(io::Error::other(format!(
                "{} is not online",
                self.path(drive).display()
            )))
        };
        futures_lite::future::or(unusable, work).await
    }

    /// Runs `write` on all online drives at once, after their earlier writes. Fails unless it succeeds on one.
    pub(super) async fn write_all(
        &self,
        write: impl Fn(&Drive) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<()> {
        let write = Arc::new(write);
        let mut tasks = JoinSet::new();
        for (index, _) in self.working() {
            let drives = self.clone();
            let write = Arc::clone(&write);
            let drive = self.0.list[index.get()].clone();
            let turn = Arc::clone(&self.0.writes[index.get()]);
            let work = async move {
                let turn = turn.lock_owned().await;
                spawn_blocking(move || {
                    let _turn = turn;
                    write(&drive)
                })
                .await?
            };
            tasks.spawn(async move { drives.while_online(index, work).await });
        }
        let mut outcome = Err(io::Error::other("no drive is online"));
        while let Some(result) = tasks.join_next().await {
            outcome = outcome.or(result?);
        }
        outcome
    }

    /// Finds the drive of each log, and moves outdated logs away. `image` must be current, and no core may be running.
    /// A drive that cannot be read fails, unless it is the last.
    pub(super) async fn locate_logs(&self, image: &Image, broker: BrokerId) -> io::Result<()> {
        let mut found = loop {
            let drives = self.0.members.lock().await.drives.clone();
            let snapshot = image.clone();
            let found =
                match spawn_blocking(move || locate_logs(&drives, &snapshot, broker)).await? {
                    Ok(found) => found,
                    Err(LocateError {
                        error,
                        faulty: Some(drive),
                    }) => {
                        self.fail_at_start(drive, error).await?;
                        continue;
                    }
                    Err(LocateError { error, .. }) => return Err(error),
                };
            if found.outdated.is_empty() {
                break found;
            }
            tracing::warn!(
                logs = found.outdated.len(),
                "removing logs that were replaced while their drive was away"
            );
            let outdated = Arc::new(found.outdated.clone());
            let working = self.working().len();
            let moved = self.prepare(move |drive, root| {
                move_unassigned_logs(root, |id| outdated.contains(&(id, drive)))
            });
            moved.await?;
            if self.working().len() == working {
                break found;
            }
        };
        found
            .current
            .retain(|id, _| !is_reassigned(image, *id, broker));
        let _ = self.0.locations.set(found.current);
        Ok(())
    }

    /// The settings of a core that is `near` the given drives.
    pub fn core_settings(
        &self,
        image: &Image,
        broker: BrokerId,
        core: CoreIndex,
        near: Vec<DriveIndex>,
    ) -> DriveSettings {
        let all = self.0.locations.get().into_iter().flatten();
        let own = all.filter(|(id, _)| {
            image
                .replica(**id, broker)
                .is_none_or(|replica| replica.core == core)
        });
        DriveSettings {
            statuses: self.statuses(),
            near,
            locations: own.map(|(id, drive)| (*id, *drive)).collect(),
            ..DriveSettings::default()
        }
    }

    /// Prevents the draining of the drive at `root`, which contains the object store.
    pub(crate) fn set_store_root(&self, root: &Path) {
        let _ = self.0.store_root.set(root.to_owned());
    }

    /// Durably starts or ends the draining of a drive.
    pub(super) async fn set_draining(
        &self,
        drive: DriveIndex,
        is_draining: bool,
    ) -> Result<(), DetailedRejection> {
        if is_draining && drive.get() < self.list().len() {
            // The drive would look empty, and its removal would lose the payloads of acknowledged records.
            let search = self.run(drive, |root| {
                Ok(contains_files(&root.join(DEFAULT_DIRECTORY)))
            });
            if self.while_online(drive, search).await.unwrap_or(false) {
                let detail = "the drive has objects, which a drain does not move; stop the broker, move its `objects` directory elsewhere and set object_store_url";
                return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
            }
        }
        let mut members = self.0.members.lock().await;
        let reject = |detail: &str| Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        let mut changed = members.clone();
        match changed.drives.get_mut(drive.get()) {
            None => return reject("the broker has no such drive"),
            Some(member) if member.is_draining == is_draining => return Ok(()),
            Some(member) => member.is_draining = is_draining,
        }
        if is_draining && changed.working().all(|member| member.is_draining) {
            return reject(
                "no other drive can take the replicas; add a drive, or move them to other brokers",
            );
        }
        if is_draining
            && self
                .0
                .store_root
                .get()
                .is_some_and(|root| root == self.path(drive))
        {
            return reject(
                "the drive contains the object store, which a drain does not move; stop the broker, move the store and change object_store_url",
            );
        }
        let stored = self.store(&mut changed).await;
        members.generation = changed.generation;
        stored
            .map_err(|error| DetailedRejection::new(Rejection::StorageError, error.to_string()))?;
        *members = changed;
        self.update(drive, |status| status.is_draining = is_draining);
        Ok(())
    }

    async fn store(&self, members: &mut Members) -> io::Result<()> {
        members.generation += 1;
        let members = members.clone();
        self.write_all(move |drive| members.write_to(drive)).await
    }

    /// Starts the tasks that probe the drives and inform the cores. It must precede [`Drives::core_settings`].
    pub(super) fn spawn(&self, cores: &CoreSenders) {
        for core in cores {
            let core = core.clone();
            let mut changes = self.subscribe();
            let mut sent = self.statuses();
            tokio::spawn(async move {
                while changes.changed().await.is_ok() {
                    let statuses = changes.borrow_and_update().clone();
                    for (drive, status) in DriveIndex::all(sent.len()).zip(statuses) {
                        if is_news(&sent[drive.get()], &status, sent.len()) {
                            sent[drive.get()] = status;
                            let _ = core.send(ToCore::Drive(drive, status)).await;
                        }
                    }
                }
            });
        }
        if self.list().len() > 1 {
            tokio::spawn(self.clone().watch());
        }
    }

    /// Completes when the directories of all working drives have been removed. Writes to their open files would still
    /// succeed, but their data would be lost.
    pub(super) async fn wait_for_removal(&self) -> ControlError {
        let mut missed = 0;
        while missed < MISSING_CHECKS_MAX {
            missed += 1;
            for (drive, _) in self.working() {
                let is_removed = self.run(drive, |root| Ok(DataDirectory::is_removed(root)));
                if !is_removed.await.unwrap_or(false) {
                    missed = 0;
                    break;
                }
            }
            tokio::time::sleep(Duration::from_millis(DriveWatch::ROUND_MS)).await;
        }
        let (_, path) = self.working().pop().unwrap_or_default();
        ControlError::Storage(format!(
            "{} was removed while the broker was running",
            path.display()
        ))
    }

    async fn watch(self) {
        let states = self.statuses().into_iter().map(|status| status.state);
        let mut watch = DriveWatch::new(states, self.0.timeout_ms);
        let mut idle = Vec::from_iter(DriveIndex::all(self.list().len()));
        let mut probes = JoinSet::new();
        loop {
            let statuses = self.statuses();
            for drive in idle
                .drain(..)
                .filter(|drive| statuses[drive.get()].state != DriveState::Failed)
            {
                let path = self.path(drive).to_owned();
                probes.spawn_blocking(move || (drive, probe(&path)));
            }
            tokio::time::sleep(Duration::from_millis(DriveWatch::ROUND_MS)).await;
            while let Some(Ok((drive, result))) = probes.try_join_next() {
                if let Err(error) = &result {
                    tracing::warn!(path = %self.path(drive).display(), %error, "failed to write to a drive");
                }
                watch.on_probe(drive, result.is_ok());
                idle.push(drive);
            }
            for (drive, state) in watch.end_round() {
                self.on_state(drive, state);
            }
        }
    }

    fn on_state(&self, drive: DriveIndex, state: DriveState) {
        let id = self.list()[drive.get()].id;
        let path = self.path(drive).display();
        match state {
            DriveState::Online => tracing::info!(%id, %path, "the drive responds again"),
            DriveState::Stalled => {
                tracing::warn!(%id, %path, "the drive does not respond; moving its leaders")
            }
            DriveState::Failed => {
                tokio::spawn(self.clone().fail(drive));
                return;
            }
        }
        self.update(drive, |status| status.state = state);
    }

    /// Stores the failure before it is reported, so that a broker with a failed drive can restart.
    async fn fail(self, drive: DriveIndex) {
        let id = self.list()[drive.get()].id;
        let path = self.path(drive).display();
        tracing::error!(%id, %path, "the drive has failed and is not used until the broker restarts; rebuilding its replicas");
        self.update(drive, |status| status.state = DriveState::Stalled);
        let is_released = timeout(RELEASE_TIMEOUT, self.release(drive))
            .await
            .unwrap_or(false);
        self.record(drive, |member| {
            member.is_failed = true;
            member.is_released = is_released;
        })
        .await;
        self.update(drive, |status| status.state = DriveState::Failed);
        if !is_released {
            tokio::spawn(async move {
                while !self.release(drive).await {
                    tokio::time::sleep(RELEASE_INTERVAL).await;
                }
                self.record(drive, |member| member.is_released = true).await;
            });
        }
    }

    /// Lets the next start do without the draining drives. They keep their copies of the metadata store until the broker stops,
    /// in case another drive fails.
    pub(super) async fn release_draining(&self) {
        for (drive, status) in DriveIndex::all(self.list().len()).zip(self.statuses()) {
            if status.is_draining && timeout(RELEASE_TIMEOUT, self.release(drive)).await == Ok(true)
            {
                self.record(drive, |member| member.is_released = true).await;
            }
        }
    }

    /// Returns whether the metadata store has given up its copy on the drive.
    async fn release(&self, drive: DriveIndex) -> bool {
        // The path of a drive that was absent at startup may belong to another one.
        let member = &self.list()[drive.get()];
        if member.is_failed {
            return member.is_released;
        }
        let mirrors = self.mirrors();
        let directory = member.path.join(CONTROL_NAME);
        matches!(
            spawn_blocking(move || mirrors.release(&directory)).await,
            Ok(Ok(()))
        )
    }

    async fn record(&self, drive: DriveIndex, change: impl FnOnce(&mut Drive)) {
        let mut members = self.0.members.lock().await;
        change(&mut members.drives[drive.get()]);
        if let Err(error) = self.store(&mut members).await {
            tracing::warn!(%error, "failed to record the state of a drive; the next start needs that drive or `removed_drives`");
        }
    }
}

/// Whether a change is worth waking every core. Until a drive is full, space and load matter only for the choice among several drives.
fn is_news(sent: &DriveStatus, current: &DriveStatus, drives: usize) -> bool {
    let differs = |sent: u64, current: u64| drives > 1 && sent.abs_diff(current) > sent / 16;
    let unmeasured = |status: &DriveStatus| DriveStatus {
        spare_bytes: 0,
        reserve_bytes: 0,
        capacity_bytes: 0,
        write_bytes_per_s: 0,
        ..*status
    };
    unmeasured(sent) != unmeasured(current)
        || sent.reserve_bytes.abs_diff(current.reserve_bytes) > sent.reserve_bytes / 16
        || differs(sent.spare_bytes, current.spare_bytes)
        || differs(
            sent.write_bytes_per_s >> 20,
            current.write_bytes_per_s >> 20,
        )
}

#[cfg(test)]
mod tests;
