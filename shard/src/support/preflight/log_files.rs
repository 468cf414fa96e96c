//! A rotating scan for log and journal files that were deleted under the running broker.
//!
//! Invariants:
//! 1. A round checks at most [`ROUND_PAGES_MAX`] pages, and each core at most once.
//! 2. A file is reported only if its core still requires it after it was seen missing, and it is then missing again. The files
//!    that the broker itself removes are therefore never reported.
//! 3. The scan stays at a reported file until it is restored or no longer required.

use std::path::{Path, PathBuf};

use corelog_engine::core_state::FilePage;
use corelog_engine::disk::{FileId, LogFile, journal_directory};
use corelog_engine::ids::CoreIndex;
use corelog_runtime::channel::reply;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{CHECK_INTERVAL, Findings};
use crate::mesh::{CoreSenders, ToCore};

/// The files that a core lists in one step.
const PAGE_FILES_MAX: usize = 128;

const ROUND_PAGES_MAX: usize = 32;

pub(super) async fn watch_files(
    data_dir: PathBuf,
    cores: CoreSenders,
    findings: watch::Sender<Findings>,
) {
    let mut scan = Scan {
        data_dir,
        cores: cores.len(),
        core: 0,
        from: None,
    };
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
        let missing = scan.round(&list).await;
        if let Some(file) = missing.filter(|_| missing != findings.borrow().missing_file) {
            tracing::warn!(%file, "a file was deleted from the data directory");
        }
        findings.send_modify(|findings| findings.missing_file = missing);
    }
}

/// The position of the scan.
struct Scan {
    data_dir: PathBuf,
    cores: usize,
    core: usize,
    from: Option<FileId>,
}

impl Scan {
    /// Continues the scan, and returns the missing file at which it has stopped.
    async fn round<F: Future<Output = FilePage>>(
        &mut self,
        list: impl Fn(usize, Option<FileId>) -> F,
    ) -> Option<FileId> {
        let mut suspect = None;
        for _ in 0..ROUND_PAGES_MAX {
            let FilePage { files, next } = list(self.core, self.from).await;
            let (root, core) = (self.data_dir.clone(), CoreIndex(self.core as u16));
            let check = move || {
                let log_file = files.into_iter().find(|file| is_missing(&root, *file));
                log_file.or_else(|| missing_journal_file(&root, core))
            };
            let missing = spawn_blocking(check).await.ok()?;
            if missing.is_some() && missing == suspect {
                return missing;
            }
            suspect = missing;
            self.from = missing.or(next);
            if self.from.is_none() {
                self.core = (self.core + 1) % self.cores;
                if self.core == 0 {
                    break;
                }
            }
        }
        None
    }
}

/// Other errors are those of the disk, which the logs report themselves.
fn is_missing(root: &Path, file: FileId) -> bool {
    matches!(root.join(file.path()).try_exists(), Ok(false))
}

/// The marker of a journal exists while its files must exist.
fn missing_journal_file(root: &Path, core: CoreIndex) -> Option<FileId> {
    let partition = journal_directory(core);
    let [marker, files @ ..] = [
        LogFile::JournalMarker,
        LogFile::Journal(0),
        LogFile::Journal(1),
    ]
    .map(|file| FileId { partition, file });
    if is_missing(root, marker) {
        return None;
    }
    files.into_iter().find(|file| is_missing(root, *file))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;
    use std::future::ready;

    use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};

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
        Scan {
            data_dir: std::env::temp_dir().join(name),
            cores,
            core: 0,
            from: None,
        }
    }

    fn page(file: Option<FileId>) -> impl Future<Output = FilePage> {
        ready(FilePage {
            files: Vec::from_iter(file),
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
            assert_eq!(scan.round(list).await, expected);
        }
    }

    #[tokio::test]
    async fn journal_is_required_while_it_has_a_marker() {
        let mut scan = scan("journal", 1);
        fs::create_dir_all(scan.data_dir.join("control")).unwrap();
        fs::write(scan.data_dir.join("control/0.journal-marker"), "").unwrap();
        let missing = scan.round(|_, _| page(None)).await;
        fs::remove_dir_all(&scan.data_dir).unwrap();
        assert_eq!(missing.unwrap().path(), "journal/0/0.journal");
        assert_eq!(scan.round(|_, _| page(None)).await, None);
    }
}
