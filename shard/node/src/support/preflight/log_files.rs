//! A rotating scan of one drive for log and journal files that were deleted, truncated or replaced under the running broker.
//!
//! Invariants:
//! 1. A round checks at most [`ROUND_PAGES_MAX`] pages, and each core at most once. It ends with the page that reaches
//!    [`ROUND_READS_MAX`], unless that has a suspect.
//! 2. A file is reported only if its core still requires it after it was seen damaged, and it is then damaged again. The files
//!    that the broker itself removes or rewrites are therefore never reported.
//! 3. The scan stays at a reported file until it is restored or no longer required.

use std::fs::{self, File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use corelog_engine::core_state::FilePage;
use corelog_engine::disk::{FileId, LogFile, journal_directory};
use corelog_engine::drive::DriveIndex;
use corelog_engine::ids::CoreIndex;
use corelog_engine::log::Replay;
use corelog_runtime::channel::reply;
use corelog_runtime::{BLOCK_BYTES, DirectBuffer};
use tokio::sync::watch;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::sleep;

use super::{CHECK_INTERVAL, Findings};
use crate::mesh::{CoreSenders, ToCore};

/// The files that a core lists in one step.
const PAGE_FILES_MAX: usize = 128;

const ROUND_PAGES_MAX: usize = 32;

/// The files that are read in a round. The others cost only a `stat`.
const ROUND_READS_MAX: usize = 512;

/// Allows for coarse file times.
const CHANGE_MARGIN_S: i64 = 2;

pub(super) async fn watch_files(
    scan: &mut Scan,
    cores: &CoreSenders,
    findings: &watch::Sender<Findings>,
) {
    let list = |core: usize, from| {
        let core = cores[core].clone();
        async move {
            let (sender, page) = reply();
            // A core that has stopped requires nothing.
            let _ = core
                .send(ToCore::RequiredFiles(from, PAGE_FILES_MAX, sender))
                .await;
            page.await.unwrap_or_default()
        }
    };
    loop {
        sleep(CHECK_INTERVAL).await;
        let damage = scan.round(&list).await;
        let problem = damage.map(|Damage { file, reason }| {
            format!("{file} in {}: {reason}", scan.data_dir.display())
        });
        findings.send_modify(|findings| {
            let reported = &mut findings.drives.entry(scan.drive).or_default().lost_file;
            if let (None, Some(problem)) = (&reported, &problem) {
                tracing::warn!(problem, "a file was deleted, truncated or replaced");
            }
            *reported = problem;
        });
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Damage {
    file: FileId,
    reason: String,
}

/// The position of the scan.
pub(super) struct Scan {
    drive: DriveIndex,
    data_dir: PathBuf,
    cores: usize,
    core: usize,
    from: Option<FileId>,
    /// When this pass and the previous one began, in seconds since the Unix epoch.
    pass_began_s: i64,
    previous_began_s: i64,
}

/// File times do not follow the clock of a test.
fn system_time_s() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64
}

impl Scan {
    /// Recovery checks the files as they are now.
    pub(super) fn new(drive: DriveIndex, data_dir: PathBuf, cores: usize) -> Self {
        let now_s = system_time_s();
        Self {
            drive,
            data_dir,
            cores,
            core: 0,
            from: None,
            pass_began_s: now_s,
            previous_began_s: now_s,
        }
    }

    /// Continues the scan, and returns the damage at which it has stopped.
    async fn round<F: Future<Output = FilePage>>(
        &mut self,
        list: impl Fn(usize, Option<FileId>) -> F,
    ) -> Option<Damage> {
        let mut suspect = None;
        let mut reads = 0;
        for _ in 0..ROUND_PAGES_MAX {
            let page = list(self.core, self.from).await;
            let next = page.next;
            // This fails only if the runtime is shutting down.
            let checked = self.check_page(page).await.ok()?;
            reads += checked.reads;
            if let Some(damage) = checked.damage {
                if suspect == Some(damage.file) {
                    // Invariant 3: the next round starts here again.
                    return Some(damage);
                }
                // Invariant 2: the core may have removed the file since it listed it, so ask again.
                suspect = Some(damage.file);
                // Journals are in no page, and are checked with the last one.
                if !matches!(damage.file.file, LogFile::Journal(_)) {
                    self.from = Some(damage.file);
                }
                continue;
            }
            suspect = None;
            let has_ended_pass = self.advance(next);
            // Invariant 1.
            if has_ended_pass || reads >= ROUND_READS_MAX {
                break;
            }
        }
        None
    }

    /// Checks the files of a page that are on this drive, and after the last page the core's journal.
    async fn check_page(&self, page: FilePage) -> Result<CheckedPage, JoinError> {
        let FilePage {
            mut files,
            drives,
            next,
        } = page;
        files.retain(|(file, _)| drives.get(&file.partition) == Some(&self.drive));
        let mut inspector = Inspector {
            root: self.data_dir.clone(),
            since_s: self.previous_began_s - CHANGE_MARGIN_S,
            reads: 0,
        };
        let core = CoreIndex(self.core as u16);
        spawn_blocking(move || {
            let mut damage = files.into_iter().find_map(|(file, expected)| {
                inspector.inspect(file, |path, bytes| {
                    expected.mismatch(bytes, |position, length| read(path, position, length))
                })
            });
            if damage.is_none() && next.is_none() {
                damage = inspector.inspect_journal(core);
            }
            CheckedPage {
                damage,
                reads: inspector.reads,
            }
        })
        .await
    }

    /// Moves to the next page, or to the next core after the last one. Returns whether a pass over all cores has ended.
    fn advance(&mut self, next: Option<FileId>) -> bool {
        self.from = next;
        if next.is_some() {
            return false;
        }
        self.core = (self.core + 1) % self.cores;
        if self.core > 0 {
            return false;
        }
        self.previous_began_s = self.pass_began_s;
        self.pass_began_s = system_time_s();
        true
    }
}

struct CheckedPage {
    damage: Option<Damage>,
    /// The number of files that were read.
    reads: usize,
}

/// Checks files on a blocking thread. It ignores the errors of the disk, which the logs report themselves.
struct Inspector {
    root: PathBuf,
    /// Files that have not changed since this time are not read again.
    since_s: i64,
    reads: usize,
}

impl Inspector {
    /// `mismatch` gets the path and the size of the file.
    fn inspect(
        &mut self,
        file: FileId,
        mismatch: impl FnOnce(&Path, u64) -> Option<String>,
    ) -> Option<Damage> {
        let path = self.root.join(file.path());
        let metadata = match path.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Some(Damage {
                    file,
                    reason: String::from("file is missing"),
                });
            }
            result => result.ok()?,
        };
        // Unlike the modification time, a copy cannot preserve this one.
        let has_changed = |metadata: &Metadata| metadata.ctime() >= self.since_s;
        // A partition or topic directory that is moved into place leaves the times of its files as they were.
        let mut directories = path.ancestors().skip(1).take(2).flat_map(fs::metadata);
        if !has_changed(&metadata) && !directories.any(|directory| has_changed(&directory)) {
            return None;
        }
        self.reads += 1;
        mismatch(&path, metadata.len()).map(|reason| Damage { file, reason })
    }

    /// The marker of a journal exists while its files must exist.
    fn inspect_journal(&mut self, core: CoreIndex) -> Option<Damage> {
        let partition = journal_directory(core);
        let [marker, files @ ..] = [
            LogFile::JournalMarker,
            LogFile::Journal(0),
            LogFile::Journal(1),
        ]
        .map(|file| FileId { partition, file });
        let marker = self.root.join(marker.path());
        if !marker.exists() {
            return None;
        }
        files.into_iter().find_map(|file| {
            self.inspect(file, |path, bytes| {
                Replay::mismatch(
                    &read(&marker, 0, BLOCK_BYTES)?,
                    &read(path, 0, BLOCK_BYTES)?,
                    bytes,
                )
            })
        })
    }
}

/// Bypasses the page cache, which the direct writes of the cores would have to invalidate.
fn read(path: &Path, position: u64, length: usize) -> Option<Bytes> {
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(path)
        .ok()?;
    let skipped = position as usize % BLOCK_BYTES;
    let mut blocks = DirectBuffer::zeroed((skipped + length).next_multiple_of(BLOCK_BYTES));
    let found = file
        .read_at(blocks.as_mut_slice(), position - skipped as u64)
        .ok()?;
    Some(Bytes::copy_from_slice(
        &blocks.as_slice()[skipped.min(found)..found.min(skipped + length)],
    ))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
    use corelog_engine::log::ExpectedFile;

    use super::*;

    const FILE: FileId = FileId {
        partition: PartitionId {
            topic: TopicId([1; 16]),
            partition: PartitionIndex(0),
        },
        file: LogFile::State,
    };

    fn scan(name: &str, cores: usize) -> Scan {
        let name = format!("corelog-scan-{name}-{}", std::process::id());
        Scan::new(DriveIndex(0), std::env::temp_dir().join(name), cores)
    }

    fn page(file: Option<FileId>) -> impl Future<Output = FilePage> {
        ready(FilePage {
            files: Vec::from_iter(file.map(|file| (file, ExpectedFile::Unknown))),
            drives: [(FILE.partition, DriveIndex(0))].into(),
            next: None,
        })
    }

    #[tokio::test]
    async fn file_that_its_log_removes_during_the_check_is_not_reported() {
        let required = Cell::new(Some(FILE));
        assert_eq!(
            scan("removed", 1).round(|_, _| page(required.take())).await,
            None
        );
    }

    #[tokio::test]
    async fn scan_reaches_the_last_core_in_bounded_rounds_and_stays_at_a_missing_file() {
        let mut scan = scan("rotation", 2 * ROUND_PAGES_MAX + 1);
        let list = |core, _| page((core == 2 * ROUND_PAGES_MAX).then_some(FILE));
        for expected in [None, None, Some(FILE), Some(FILE)] {
            assert_eq!(scan.round(list).await.map(|damage| damage.file), expected);
        }
    }

    #[tokio::test]
    async fn file_of_another_drive_is_not_missing() {
        let mut scan = Scan {
            drive: DriveIndex(1),
            ..scan("drives", 1)
        };
        assert_eq!(scan.round(|_, _| page(Some(FILE))).await, None);
    }

    #[tokio::test]
    async fn journal_is_required_while_it_has_a_marker() {
        let mut scan = scan("journal", 1);
        fs::create_dir_all(scan.data_dir.join("control")).unwrap();
        fs::write(scan.data_dir.join("control/0.journal-marker"), "").unwrap();
        let missing = scan.round(|_, _| page(None)).await;
        fs::remove_dir_all(&scan.data_dir).unwrap();
        assert_eq!(missing.unwrap().file.path(), "journal/0/0.journal");
        assert_eq!(scan.round(|_, _| page(None)).await, None);
    }
}
