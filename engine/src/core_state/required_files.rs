//! Lists the files that the logs of a core need for their next recovery, a bounded number at a time.

use alloc::vec::Vec;
use core::iter::successors;

use super::CoreState;
use crate::disk::{FileId, LogFile};

/// A part of the files that [`crate::log::Log::required_files`] lists.
#[derive(Debug, Default)]
pub struct FilePage {
    /// The files, in order.
    pub files: Vec<FileId>,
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
        for (visited, partition) in successors(first, |id| partitions.after(*id)).enumerate() {
            let identify = |file| FileId { partition, file };
            if visited == limit {
                let next = Some(identify(LogFile::State));
                return FilePage { files, next };
            }
            let Some(replica) = partitions.get(partition) else {
                continue;
            };
            let required = replica.log().required_files().map(identify);
            for file in required.skip_while(|file| Some(*file) < from) {
                if files.len() == limit {
                    let next = Some(file);
                    return FilePage { files, next };
                }
                files.push(file);
            }
        }
        FilePage { files, next: None }
    }
}
