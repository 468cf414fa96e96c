//! The steps of a start that use the drives from the support thread, before [`Drives::spawn`] watches them.
//!
//! Until the metadata store is open, a fault of the home repeats the start. Afterward any drive fails as it does in a running broker.

use std::io;
use std::path::Path;

use corelog_engine::disk::CONTROL_NAME;
use corelog_engine::drive::{DriveIndex, DriveState};
use futures_util::future::join_all;
use tokio::task::spawn_blocking;

use super::Drives;
use crate::data_directory::BrokenDrives;
use crate::data_directory::drives::faults::PROBE_INTERVAL;
use crate::data_directory::drives::is_device_error;

impl Drives {
    /// Runs `open`, which opens the metadata store on the home.
    ///
    /// # Errors
    /// That of `open`, or [`BrokenDrives`] if the home is at fault. [`Drives::abandon_store`] must follow.
    pub(crate) async fn open_store<T>(
        &self,
        open: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        if self.working().len() == 1 {
            return open.await;
        }
        let home = &self.list()[0];
        let watch = async {
            loop {
                tokio::time::sleep(PROBE_INTERVAL).await;
                // `open` also waits for a quorum, which may need this broker. An open store can do without the home.
                let home = home.clone();
                let mirrors = &self.0.mirrors;
                if !mirrors.is_open()
                    && let Ok(Err(error)) =
                        spawn_blocking(move || home.watch.check_responds(&home.path)).await
                    && !mirrors.is_open()
                {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            opened = open => opened.map_err(|error| home.watch.diagnose(&home.path, error)),
            error = watch => Err(error),
        }
    }

    /// Keeps the threads of a start that has failed with `error` away from the copies of the metadata store. Returns the error, with
    /// any other drive on which one of them hangs.
    pub(crate) fn abandon_store(&self, error: io::Error) -> io::Error {
        let mut broken = BrokenDrives::of(&error);
        if broken.count() == 0 {
            return error;
        }
        for (drive, path) in self.working() {
            let directory = path.join(CONTROL_NAME);
            let is_left_alone = || !self.0.mirrors.abandon().contains(&directory);
            if !is_left_alone()
                && broken.cause(&path).is_none()
                && let Err(error) = self.list()[drive.get()]
                    .watch
                    .wait_for(&path, is_left_alone)
            {
                broken.insert(&path, &error);
            }
        }
        io::Error::other(broken)
    }

    /// Runs `step` on all working drives at once, and returns the results of those that do not fail.
    ///
    /// # Errors
    /// That of `step`, unless it is a device error and another drive works.
    pub(crate) async fn prepare<T: Send + 'static>(
        &self,
        step: impl FnOnce(DriveIndex, &Path) -> io::Result<T> + Clone + Send + 'static,
    ) -> io::Result<Vec<T>> {
        let runs = self.working().into_iter().map(|(index, _)| {
            let drive = self.list()[index.get()].clone();
            let step = step.clone();
            let run = spawn_blocking(move || drive.run(move |root| step(index, root)));
            async move { (index, run.await) }
        });
        let mut results = Vec::new();
        for (index, result) in join_all(runs).await {
            match result? {
                Ok(result) => results.push(result),
                Err(error) if is_device_error(&error) => self.fail_at_start(index, error).await?,
                Err(error) => return Err(error),
            }
        }
        Ok(results)
    }

    /// Runs `step` on the home. On success, either the step has completed or another drive has recorded the failure of the home.
    ///
    /// # Errors
    /// As for [`Drives::prepare`], or if the failure cannot be recorded.
    pub(crate) async fn prepare_home(&self, step: fn(&Path) -> io::Result<()>) -> io::Result<()> {
        let on_home = move |drive: DriveIndex, root: &Path| match drive.get() {
            0 => step(root).map(|()| true),
            _ => Ok(false),
        };
        if self.prepare(on_home).await?.contains(&true) {
            return Ok(());
        }
        // `fail` only logs an error in storing the list of drives, so store it again.
        self.store(&mut *self.0.members.lock().await).await
    }

    /// Fails a drive because of `error`, and with it all others that do not respond, because the failure is written to the rest.
    ///
    /// # Errors
    /// `error`, if no drive would remain.
    pub(crate) async fn fail_at_start(
        &self,
        faulty: DriveIndex,
        error: io::Error,
    ) -> io::Result<()> {
        tracing::error!(path = %self.path(faulty).display(), %error, "failed to prepare a drive");
        let working = self.working();
        let checks = working.iter().cloned().map(|(drive, path)| async move {
            let watch = self.list()[drive.get()].watch.clone();
            let is_broken = drive == faulty
                || matches!(
                    spawn_blocking(move || watch.check_responds(&path)).await,
                    Ok(Err(_))
                );
            is_broken.then_some(drive)
        });
        let broken = Vec::from_iter(join_all(checks).await.into_iter().flatten());
        if broken.len() == working.len() {
            return Err(error);
        }
        for drive in &broken {
            self.update(*drive, |status| status.state = DriveState::Stalled);
        }
        for drive in broken {
            self.clone().fail(drive).await;
        }
        Ok(())
    }
}
