//! Performs the steps of the cores' moves between drives.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use corelog_engine::drive::{DriveSettings, Transfer, TransferOutcome, TransferStep};
use corelog_engine::ids::CoreIndex;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{sleep, timeout};

use super::Drives;
use crate::data_directory::transfer::DirectoryMove;

/// How often a move that waits for its turn checks whether it was cancelled.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time in which the drives are measured again and the cores learn the result.
const SETTLE_TIME: Duration = Duration::from_millis(1_500);

/// A move changes the balance of the drives if it has at least one in this many bytes of the smaller one.
const NOTICEABLE_DIVISOR: u64 = 200;

#[derive(Debug)]
pub(super) struct Moves {
    /// For each drive, held for the whole of a move to it. Otherwise all cores would count on the same free space, and their
    /// closed replicas would wait for each other's active segments.
    turns: Vec<Arc<Mutex<()>>>,
    /// The move of each core that waits for its next step.
    copied: Mutex<BTreeMap<CoreIndex, (DirectoryMove, OwnedMutexGuard<()>)>>,
    /// For each drive, the copied bytes of the last move that had its turn.
    progress: watch::Sender<Vec<Option<Arc<AtomicU64>>>>,
}

impl Moves {
    pub fn new(drives: usize) -> Self {
        Self {
            turns: (0..drives).map(|_| Arc::default()).collect(),
            copied: Mutex::default(),
            progress: watch::Sender::new(vec![None; drives]),
        }
    }
}

impl Drives {
    /// For each drive, the bytes that the current move to it has copied.
    pub(crate) fn incoming_bytes(&self) -> Vec<u64> {
        let Moves {
            turns, progress, ..
        } = &self.0.moves;
        let progress = progress.borrow();
        let bytes = progress
            .iter()
            .zip(turns)
            .map(|(copied, turn)| match copied {
                Some(copied) if turn.try_lock().is_err() => copied.load(Ordering::Relaxed),
                _ => 0,
            });
        bytes.collect()
    }

    /// Performs one step for a core. `bytes_per_s` returns the current limit on copies, or an error to end the copy.
    pub(crate) async fn transfer(
        &self,
        core: CoreIndex,
        transfer: Transfer,
        bytes_per_s: impl Fn() -> io::Result<u64> + Send + 'static,
    ) -> TransferOutcome {
        let Transfer {
            partition,
            from,
            to,
            step,
        } = transfer;
        let (earlier, mut turn) = self.0.moves.copied.lock().await.remove(&core).unzip();
        let moving = earlier
            .unwrap_or_else(|| DirectoryMove::new(partition, self.path(from), self.path(to)));
        let result = match step {
            TransferStep::Copy => {
                self.copy_sealed(core, transfer, moving.clone(), turn, bytes_per_s)
                    .await
            }
            TransferStep::Commit => self.commit(transfer, moving.clone(), &mut turn).await,
            TransferStep::Abort => Ok(TransferOutcome::Done),
        };
        if step == TransferStep::Abort || result.is_err() {
            // The next start removes what remains.
            let _ = self
                .while_online(to, self.run(to, move |_| moving.remove_copy()))
                .await;
        }
        result.unwrap_or_else(|error| {
            tracing::warn!(%partition, to = %self.path(to).display(), %error, "failed to move a replica; it stays on its drive");
            TransferOutcome::Failed
        })
    }

    async fn copy_sealed(
        &self,
        core: CoreIndex,
        transfer: Transfer,
        moving: DirectoryMove,
        mut turn: Option<OwnedMutexGuard<()>>,
        bytes_per_s: impl Fn() -> io::Result<u64> + Send + 'static,
    ) -> io::Result<TransferOutcome> {
        let mut waiting = pin!(Arc::clone(&self.0.moves.turns[transfer.to.get()]).lock_owned());
        let turn = loop {
            if let Some(turn) = turn {
                break turn;
            }
            turn = timeout(CANCEL_CHECK_INTERVAL, waiting.as_mut()).await.ok();
            bytes_per_s()?;
        };
        self.0
            .moves
            .progress
            .send_modify(|drives| drives[transfer.to.get()] = Some(moving.progress()));
        let drives = self.clone();
        let spare_bytes = move || drives.statuses()[transfer.to.get()].spare_bytes;
        if !self.statuses()[transfer.to.get()].accepts_replicas() {
            return Err(io::Error::other("the drive no longer accepts replicas"));
        }
        let moving = self
            .copy(transfer, moving, move |moving| {
                moving.copy_sealed(&bytes_per_s, &spare_bytes)
            })
            .await?;
        self.0
            .moves
            .copied
            .lock()
            .await
            .insert(core, (moving, turn));
        Ok(TransferOutcome::Done)
    }

    /// A copy changes no log, so it can be left behind when either drive stalls.
    async fn copy(
        &self,
        transfer: Transfer,
        mut moving: DirectoryMove,
        pass: impl FnOnce(&mut DirectoryMove) -> io::Result<()> + Send + 'static,
    ) -> io::Result<DirectoryMove> {
        let work = self.run(transfer.to, move |_| pass(&mut moving).map(|()| moving));
        self.while_online(transfer.from, self.while_online(transfer.to, work))
            .await
    }

    /// Fails only if the original is still in place.
    async fn commit(
        &self,
        transfer: Transfer,
        moving: DirectoryMove,
        turn: &mut Option<OwnedMutexGuard<()>>,
    ) -> io::Result<TransferOutcome> {
        let Transfer {
            partition,
            from,
            to,
            ..
        } = transfer;
        let moving = self
            .copy(transfer, moving, DirectoryMove::copy_rest)
            .await?;
        let source = moving.clone();
        let target = moving.clone();
        let published = match self.run(from, move |_| source.retire_original()).await {
            Ok(true) => self.run(to, move |_| target.publish_copy()).await,
            Ok(false) => return Err(io::ErrorKind::StorageFull.into()),
            Err(error) => Err(error),
        };
        if let Err(error) = published {
            tracing::error!(%partition, %error, "failed to complete the move of a replica; it is offline until it is rebuilt or the broker restarts");
            return Ok(TransferOutcome::Unknown);
        }
        tracing::info!(%partition, from = %self.path(from).display(), to = %self.path(to).display(), "moved a replica");
        let drives = self.clone();
        // The next move waits until the measurements reflect this one. Otherwise it could reverse the gap between the drives.
        let bytes = moving.progress().swap(0, Ordering::Relaxed);
        let turn = turn.take_if(|_| self.changes_balance(transfer, bytes));
        tokio::spawn(async move {
            let source = drives.clone();
            let removal =
                tokio::spawn(
                    async move { source.run(from, move |_| moving.remove_original()).await },
                );
            if let Some(_turn) = turn {
                let _ = drives.while_online(from, async { removal.await? }).await;
                sleep(SETTLE_TIME).await;
            }
        });
        Ok(TransferOutcome::Done)
    }

    fn changes_balance(&self, Transfer { from, to, .. }: Transfer, bytes: u64) -> bool {
        let statuses = self.statuses();
        let [source, target] = [from, to].map(|drive| statuses[drive.get()].capacity_bytes);
        bytes >= DriveSettings::default().balance_bytes_min
            && bytes >= source.min(target) / NOTICEABLE_DIVISOR
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;

    use corelog_engine::drive::DriveIndex;
    use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};

    use super::*;
    use crate::data_directory::{Drive, IDENTITY_NAME, Members};
    use crate::randomness::random_id;

    #[tokio::test]
    async fn only_a_large_move_delays_the_next() {
        let topic = TopicId(random_id());
        let root = std::env::temp_dir().join(format!("corelog-moves-{topic}"));
        let mut members = Members::default();
        for path in ["a", "b"].map(|name| root.join(name)) {
            fs::create_dir_all(&path).unwrap();
            fs::write(path.join(IDENTITY_NAME), "").unwrap();
            members.drives.push(Drive {
                path,
                ..Drive::default()
            });
        }
        let drives = Drives::new(&members, 1_000);
        let Moves {
            turns, progress, ..
        } = &drives.0.moves;
        for (index, bytes, delays_next) in [(0, 1 << 20, false), (1, 1 << 30, true)] {
            let perform = |step| {
                let transfer = Transfer {
                    partition: PartitionId {
                        topic,
                        partition: PartitionIndex(index),
                    },
                    from: DriveIndex(0),
                    to: DriveIndex(1),
                    step,
                };
                drives.transfer(CoreIndex(0), transfer, || Ok(u64::MAX))
            };
            assert_eq!(perform(TransferStep::Copy).await, TransferOutcome::Done);
            let copied = progress.borrow()[1].clone().unwrap();
            copied.store(bytes, Ordering::Relaxed);
            assert_eq!(perform(TransferStep::Commit).await, TransferOutcome::Done);
            assert_eq!(turns[1].try_lock().is_err(), delays_next);
            assert_eq!(drives.incoming_bytes(), [0, 0]);
        }
        drop(turns[1].lock().await);
        let _ = fs::remove_dir_all(root);
    }
}
