//! Performs the engine's disk requests. Each drive has its own queue, open files and threads on each core.
//!
//! Invariant: once a drive has failed, no operation starts on it, and the engine gets no result from it.

use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::core_state::CoreState;
use corelog_engine::disk::DiskError;
use corelog_engine::drive::{DriveIndex, DriveState, DriveStatus, Transfer};
use corelog_engine::effect::Event;
use corelog_engine::fairness::{QueueUsage, Share};
use corelog_engine::ids::{CoreIndex, PartitionId};
use corelog_engine::log::IssuedRequest;
use corelog_engine::metadata::Image;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_runtime::channel::reply;
use corelog_runtime::{
    DrivePools, clock, isolate_drives, sleep, spawn_background, spawn_local, tenants, yield_now,
};
use futures_lite::future;

use super::Shard;
use crate::disk::Disk;
use crate::disk_queue::{DiskOperation, DiskQueue, IN_FLIGHT_MAX, IoClass, QueueDepths};
use crate::mesh::{DriveReport, DriveUse, ToCore, ToSupport};
use crate::resolved_settings::{DriveSettings, ResolvedSettings};

/// How often a core checks whether it still needs the copy that it waits for.
const COPY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// One core's access to one drive.
pub(super) struct CoreDrive {
    disk: Disk,
    queue: RefCell<DiskQueue>,
    pools: DrivePools,
    has_failed: Cell<bool>,
    written_bytes: Cell<u64>,
    errors: Cell<u64>,
}

impl CoreDrive {
    pub fn open_all(core: CoreIndex, settings: &ResolvedSettings) -> Vec<Self> {
        let count = settings.drives.len();
        if count > 1 {
            isolate_drives(count * IN_FLIGHT_MAX);
        }
        let open = |(index, drive): (usize, &DriveSettings)| Self {
            disk: Disk::new(&drive.path, settings.resources.open_files.div_ceil(count)),
            queue: RefCell::new(DiskQueue::new(settings.startup.shared_disk_window_bytes)),
            pools: if count > 1 {
                DrivePools::create(&format!("core-{core}.{index}"))
            } else {
                DrivePools::default()
            },
            has_failed: Cell::new(drive.is_failed),
            written_bytes: Cell::new(0),
            errors: Cell::new(0),
        };
        settings.drives.iter().enumerate().map(open).collect()
    }
}

impl Shard {
    pub(super) fn queue_disk_operation(&self, issued: IssuedRequest) {
        let IssuedRequest {
            operation,
            request,
            background,
        } = issued;
        let index = self.context.state.borrow().drive_of(request.partition());
        let drive = &self.drives[index.get()];
        assert!(!drive.has_failed.get(), "disk request for a failed drive");
        self.io_totals.borrow_mut().count_disk_request(&request);
        drive
            .written_bytes
            .set(drive.written_bytes.get() + request.device_bytes());
        let share = self.image(|image| image.share_of_topic(request.partition().topic));
        let work = DiskOperation {
            operation,
            request,
            background,
            share,
            read_buffer: None,
        };
        if drive.queue.borrow_mut().push(work, clock::monotonic())
            && self.image(Image::has_several_tenants)
            && let Some(collector) = self.cores.last()
        {
            // The report is repeated for as long as the tenant is active.
            let _ = collector.try_send(ToCore::DiskActivity(index, share));
        }
    }

    /// Records a report. The last core relays them, so that not every core has to send to every other.
    pub(super) fn on_disk_activity(&self, drive: DriveIndex, share: Share) {
        let mut queue = self.drives[drive.get()].queue.borrow_mut();
        let now = clock::monotonic();
        queue.record_activity(share, now);
        let others = &self.cores[..self.cores.len() - 1];
        if usize::from(self.core().get()) == others.len() && queue.must_relay(share, now) {
            for inbox in others {
                let _ = inbox.try_send(ToCore::DiskActivity(drive, share));
            }
        }
    }

    /// Starts as many queued disk operations as the limits allow. Each completion calls this again.
    pub(super) fn start_disk_operations(self: &Rc<Self>) {
        for index in 0..self.drives.len() {
            self.start_operations_on(index);
        }
    }

    fn start_operations_on(self: &Rc<Self>, index: usize) {
        loop {
            // `while let` would hold the borrow through the loop body.
            let Some((work, chunk)) = self.drives[index].queue.borrow_mut().start_next() else {
                return;
            };
            let shard = Rc::clone(self);
            // A system task, because it holds a part of the disk window that other tenants wait for.
            let task = async move {
                let drive = &shard.drives[index];
                let operation = work.operation;
                let share = work.share;
                tenants::charge_to(share);
                let performed = pin!(drive.disk.perform_chunk(work, chunk.bytes));
                let progress = drive.pools.scope(performed).await;
                tenants::charge_to(share);
                match progress {
                    _ if drive.has_failed.get() => {}
                    ControlFlow::Continue(rest) => {
                        drive.queue.borrow_mut().finish(chunk, Some(rest));
                        shard.start_operations_on(index);
                    }
                    ControlFlow::Break(result) => {
                        drive.queue.borrow_mut().finish(chunk, None);
                        if let Err(DiskError::Full | DiskError::Failed(_)) = result {
                            drive.errors.set(drive.errors.get() + 1);
                        }
                        // Checking a large read takes several time slices, so it must not run ahead of other tenants.
                        if chunk.class == IoClass::LargeRead && tenants::record_activity(share) {
                            shard.start_operations_on(index);
                            tenants::assign(share);
                            yield_now().await;
                            tenants::charge_to(share);
                        }
                        if !drive.has_failed.get() {
                            shard.step(Event::Disk { operation, result });
                        }
                    }
                }
            };
            match chunk.class {
                IoClass::Removal | IoClass::Background => spawn_background(task).detach(),
                IoClass::Foreground | IoClass::LargeRead | IoClass::Creation => {
                    spawn_local(task).detach()
                }
            }
        }
    }

    pub(super) fn on_drive_status(self: &Rc<Self>, index: DriveIndex, status: DriveStatus) {
        if status.state == DriveState::Failed {
            let drive = &self.drives[index.get()];
            drive.has_failed.set(true);
            *drive.queue.borrow_mut() =
                DiskQueue::new(self.settings().startup.shared_disk_window_bytes);
        }
        self.step(Event::Drive(index, status));
    }

    pub(super) fn start_transfer(self: &Rc<Self>, transfer: Transfer) {
        let shard = Rc::clone(self);
        spawn_local(async move {
            let (done, outcome) = reply();
            let interest = Arc::new(());
            let message =
                ToSupport::Transfer(shard.core(), transfer, Arc::downgrade(&interest), done);
            let cancel = async {
                while shard.context.state.borrow().wants_drive_copy() {
                    sleep(COPY_CHECK_INTERVAL).await;
                }
                drop(interest);
                future::pending().await
            };
            // Without the support thread the broker stops, and its next start settles the move.
            if shard.context.support.send(message).await.is_ok()
                && let Ok(outcome) = future::or(outcome, cancel).await
            {
                shard.step(Event::Transferred(outcome));
            }
        })
        .detach();
    }

    /// The status of each drive.
    pub fn drive_statuses(&self) -> Vec<DriveStatus> {
        self.context.state.borrow().drives().to_vec()
    }

    pub(super) fn drive_use(&self, state: &CoreState) -> DriveUse {
        DriveUse {
            written_bytes: self
                .drives
                .iter()
                .map(|drive| drive.written_bytes.get())
                .collect(),
            tenants: state.tenants_on_low_drives(),
        }
    }

    /// Queues the move of this broker's replica of a partition to a drive.
    ///
    /// # Errors
    /// [`Rejection::UnknownTopicOrPartition`] if the broker has no replica, or see [`CoreState::request_drive_move`].
    pub async fn move_replica(
        &self,
        id: PartitionId,
        to: DriveIndex,
    ) -> Result<(), DetailedRejection> {
        let owner = self.image(|image| Some(image.replica(id, self.settings().broker)?.core));
        let Some(inbox) = owner.and_then(|core| self.cores.get(usize::from(core.get()))) else {
            return Err(DetailedRejection::new(
                Rejection::UnknownTopicOrPartition,
                "this broker has no replica of the partition",
            ));
        };
        let (queued, result) = reply();
        drop(inbox.send(ToCore::MoveReplica(id, to, queued)).await);
        result.await.map_err(|_| {
            DetailedRejection::new(Rejection::RequestTimedOut, "the broker is stopping")
        })?
    }

    pub(super) fn queue_move(
        &self,
        id: PartitionId,
        to: DriveIndex,
    ) -> Result<(), DetailedRejection> {
        let result = self.context.state.borrow_mut().request_drive_move(id, to);
        result.map_err(|rejection| {
            let detail = match rejection {
                Rejection::StorageFull => "the drive lacks the space for the replica",
                Rejection::StorageError => {
                    "both drives must be online, and the target must not be draining"
                }
                Rejection::InvalidRequest => "the broker has no such drive",
                _ => "the replica is not open; try again",
            };
            DetailedRejection::new(rejection, detail)
        })
    }

    /// Durably starts or ends the draining of a drive.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`] if no other drive could take its replicas.
    pub async fn drain_drive(
        &self,
        drive: DriveIndex,
        is_draining: bool,
    ) -> Result<(), DetailedRejection> {
        self.call_support(|reply| ToSupport::DrainDrive(drive, is_draining, reply))
            .await
    }

    /// A tenant appears once for each drive that it has used.
    pub(super) fn tenant_disk_usage(&self) -> Vec<QueueUsage> {
        self.drives
            .iter()
            .flat_map(|drive| drive.queue.borrow().usage())
            .collect()
    }

    pub(super) fn disk_queue_depths(&self) -> QueueDepths {
        let mut total = QueueDepths::default();
        for drive in &self.drives {
            let depths = drive.queue.borrow().depths();
            total.in_flight += depths.in_flight;
            total.waiting += depths.waiting;
        }
        total
    }

    pub(super) fn drive_reports(&self, state: &CoreState) -> Vec<DriveReport> {
        let mut reports = Vec::from_iter(self.drives.iter().map(|drive| DriveReport {
            operations: drive.queue.borrow().depths(),
            written_bytes: drive.written_bytes.get(),
            errors: drive.errors.get(),
            ..DriveReport::default()
        }));
        for (id, drive) in state.replica_drives() {
            reports[drive.get()].replicas.push(id);
        }
        for (id, drive) in state.drive_moves() {
            reports[drive.get()].incoming.push(id);
        }
        reports
    }
}
