//! Replays the journals of the previous process into the segments.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use corelog_engine::disk::{FileId, JOURNALS_NAME, LogFile, directory_path, journal_directory};
use corelog_engine::ids::{CoreIndex, Position};
use corelog_engine::log::Replay;

use super::list_names;

/// Replays and removes the journal of each core. No core may be running.
pub(super) fn replay(root: &Path) -> io::Result<()> {
    cores(root)?.try_for_each(|core| replay_core(root, core))
}

/// Whether the journals of the data directory `root` have records, which its segments may lack.
///
/// # Errors
/// If a journal is unreadable or corrupt.
pub fn has_journal_records(root: &Path) -> io::Result<bool> {
    cores(root)?.try_fold(false, |found, core| {
        Ok(found || !read(root, core)?.writes.is_empty())
    })
}

fn cores(root: &Path) -> io::Result<impl Iterator<Item = CoreIndex>> {
    let names = list_names(&root.join(JOURNALS_NAME))?.into_iter();
    Ok(names.filter_map(|name| name.parse().ok().map(CoreIndex)))
}

fn failed(operation: &str, file: FileId, error: io::Error) -> io::Error {
    let message = format!(
        "failed to {operation} {file} to replay the journal: {error}. Free disk space, or copy the data directory to a healthy disk"
    );
    io::Error::new(error.kind(), message)
}

fn read(root: &Path, core: CoreIndex) -> io::Result<Replay> {
    let partition = journal_directory(core);
    let mut files = Vec::new();
    for file in [0, 1].map(LogFile::Journal) {
        let file = FileId { partition, file };
        match fs::read(root.join(file.path())) {
            Ok(bytes) => files.push((file, Bytes::from(bytes))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed("read", file, error)),
        }
    }
    let directory = root.join(directory_path(&partition));
    Replay::new(files).map_err(|corruption| {
        let message = format!(
            "{corruption}. The journal may hold acknowledged records. In a cluster, move the data directory away and start \
             with `seed_brokers` to rebuild this broker from the others. On a single broker, remove {} to start without them",
            directory.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

fn replay_core(root: &Path, core: CoreIndex) -> io::Result<()> {
    let (replay, directory) = (
        read(root, core)?,
        root.join(directory_path(&journal_directory(core))),
    );
    for (file, writes) in &replay.writes {
        match write_segment(&root.join(file.path()), writes) {
            // The recovery of that log reports a segment that should exist.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result.map_err(|error| failed("write", *file, error))?,
        }
    }
    if !replay.writes.is_empty() {
        tracing::info!(%core, segments = replay.writes.len(), "replayed the journal");
    }
    for file in replay.files {
        fs::remove_file(root.join(file.path()))
            .and_then(|()| File::open(&directory)?.sync_all())
            .map_err(|error| failed("remove", file, error))?;
    }
    Ok(())
}

fn write_segment(path: &Path, writes: &[(Position, Bytes)]) -> io::Result<()> {
    let segment = OpenOptions::new().write(true).open(path)?;
    for run in writes.chunk_by(|a, b| a.0.get() + a.1.len() as u64 == b.0.get()) {
        let parts = Vec::from_iter(run.iter().map(|it| &it.1[..]));
        segment.write_all_at(&parts.concat(), run[0].0.get())?;
    }
    segment.sync_data()
}
