//! Lists the files that the logs of a core need for their next recovery, a bounded number at a time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::iter::successors;

use super::CoreState;
use crate::disk::{FileId, LogFile};
use crate::drive::DriveIndex;
use crate::ids::PartitionId;
use crate::log::ExpectedFile;

/// A part of the files that [`crate::log::Log::required_files`] lists.
#[derive(Debug, Default)]
pub struct FilePage {
    /// The files, in order.
    pub files: Vec<(FileId, ExpectedFile)>,
    /// The drive of each of their partitions.
    pub drives: BTreeMap<PartitionId, DriveIndex>,
    /// The start of the next page, or `None` after the last one.
    pub next: Option<FileId>,
}

impl CoreState {
    /// Lists at most `limit` files of at most `limit` logs, starting at `from`, which need not exist any longer.
    pub fn required_files(&self, from: Option<FileId>, limit: usize) -> FilePage {
        let partitions = &self.subsystems.partitions;
        let first = match from {
            Some(from) => Some(from.partition),
            None => partitions.iter().next().map(|replica| replica.partition()),
        };
        let mut files = Vec::new();
        let mut drives = BTreeMap::new();
        for (visited, partition) in successors(first, |id| partitions.after(*id)).enumerate() {
            let identify = |file| FileId { partition, file };
            if visited == limit {
                let next = Some(identify(LogFile::State));
                return FilePage {
                    files,
                    drives,
                    next,
                };
            }
            let Some(replica) = partitions.get(partition) else {
                continue;
            };
            drives.insert(partition, replica.store.drive);
            let required = replica.log().required_files().map(identify);
            for file in required.skip_while(|file| from.is_some_and(|from| *file < from)) {
                if files.len() == limit {
                    let next = Some(file);
                    return FilePage {
                        files,
                        drives,
                        next,
                    };
                }
                let mut expected = replica.log().expected_file(file.file);
                self.subsystems
                    .journal
                    .exclude_unflushed(partition, &mut expected);
                files.push((file, expected));
            }
        }
        FilePage {
            files,
            drives,
            next: None,
        }
    }
}
