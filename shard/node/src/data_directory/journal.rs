//! Replays the journals of the previous process into the segments.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use corelog_engine::corruption::Corruption;
use corelog_engine::disk::{
    CONTROL_NAME, FileId, JOURNAL_MARKER_EXTENSION, JOURNALS_NAME, LogFile, journal_directory,
};
use corelog_engine::drive::DriveIndex;
use corelog_engine::ids::{CoreIndex, PartitionId, Position};
use corelog_engine::log::Replay;

use super::drives::{Drive, Members, is_device_error};
use super::list_names;
use super::locations::list_logs;
use super::trial::{ExpectedLog, JournalWrites, Trial};

/// A journal that cannot be replayed in full.
#[derive(Clone, Debug)]
pub struct JournalLoss {
    /// The first file that is missing or damaged.
    pub cause: Corruption,
    /// The partitions that lack the segment for their records or would not recover, or `None` if the journal itself is damaged.
    pub partitions: Option<BTreeSet<PartitionId>>,
}

impl JournalLoss {
    /// Whether the partition may lack acknowledged records.
    pub fn affects(&self, id: PartitionId) -> bool {
        let partitions = self.partitions.as_ref();
        partitions.is_none_or(|partitions| partitions.contains(&id))
    }
}

/// Replays and removes the journals that can be replayed in full. The others stay in place until the loss is repaired or
/// accepted, so that restoring the lost file loses nothing. A journal also stays if it has records for one of the `logs`, and that
/// log would not recover. No core may be running.
pub(super) fn replay_intact(root: &Path, logs: &[ExpectedLog<'_>]) -> io::Result<Vec<JournalLoss>> {
    let mut losses = Vec::new();
    for core in cores(root)? {
        let replay = read(root, core)?;
        match find_loss(root, &replay, logs)? {
            Some(loss) => losses.push(loss),
            None => apply(root, core, &replay)?,
        }
    }
    Ok(losses)
}

/// Collects the losses that `find` returns for each drive. A damaged journal affects only the logs of its own drive.
pub(super) fn on_each_drive(
    members: &Members,
    mut find: impl FnMut(&Drive) -> io::Result<Vec<JournalLoss>>,
) -> io::Result<Vec<JournalLoss>> {
    let mut losses = Vec::new();
    for drive in members.working() {
        for mut loss in find(drive).map_err(|error| drive.explain(error))? {
            if members.drives.len() > 1 {
                loss.cause.reason += &format!(" (on {})", drive.path.display());
                if loss.partitions.is_none() {
                    loss.partitions = Some(drive.run(list_logs)?);
                }
            }
            losses.push(loss);
        }
    }
    Ok(losses)
}

/// Runs `replay`, which calls [`replay_intact`], on each drive. Also returns the drives that fail it with a device error, unless that leaves none. Their
/// logs may lack records until a later start has replayed the journals.
pub(super) fn replay_drives(
    members: &Members,
    replay: impl FnOnce(&Path) -> io::Result<Vec<JournalLoss>> + Clone + Send + 'static,
) -> io::Result<(Vec<JournalLoss>, Vec<DriveIndex>)> {
    let mut faulty = Vec::new();
    let losses = on_each_drive(members, |drive| {
        let replay = replay.clone();
        // Unlike a drive that hangs, one that returns an error can still give up its copy of the metadata store.
        match drive.run(move |root| Ok(replay(root)))? {
            Err(error)
                if is_device_error(&error) && faulty.len() + 1 < members.working().count() =>
            {
                tracing::error!(path = %drive.path.display(), %error, "failed to replay the journals of a drive");
                let mut indexes = DriveIndex::all(members.drives.len());
                faulty.extend(indexes.find(|index| members.drives[index.get()].id == drive.id));
                Ok(Vec::new())
            }
            result => result,
        }
    })?;
    Ok((losses, faulty))
}

/// Like [`replay_intact`], but changes nothing. Adds what remains of all journals to `writes`.
pub(super) fn preview(
    root: &Path,
    logs: &[ExpectedLog<'_>],
    writes: &mut JournalWrites,
) -> io::Result<Vec<JournalLoss>> {
    let mut losses = Vec::new();
    for core in cores(root)? {
        let replay = read(root, core)?;
        losses.extend(find_loss(root, &replay, logs)?);
        writes.extend(replay.writes);
    }
    Ok(losses)
}

fn find_loss(
    root: &Path,
    replay: &Replay,
    logs: &[ExpectedLog<'_>],
) -> io::Result<Option<JournalLoss>> {
    if let Some(cause) = replay.loss.clone() {
        let partitions = None;
        return Ok(Some(JournalLoss { cause, partitions }));
    }
    // The records of a segment are canceled before it is removed.
    let mut causes = Vec::new();
    for &file in replay.writes.keys() {
        if !root.join(file.path()).try_exists()? {
            causes.push(Corruption {
                file,
                position: Position(0),
                reason: String::from("segment is missing, but the journal has records for it"),
            });
        }
    }
    let writes = &replay.writes;
    causes.extend(Trial { root, writes }.find_damaged(logs)?);
    Ok(causes.first().map(|cause| JournalLoss {
        cause: cause.clone(),
        partitions: Some(causes.iter().map(|cause| cause.file.partition).collect()),
    }))
}

/// Replays what remains of the damaged journals and removes them. `preserve` is first called with each of their files.
pub(super) fn replay_damaged(
    root: &Path,
    preserve: impl Fn(FileId) -> io::Result<()>,
) -> io::Result<()> {
    for core in cores(root)? {
        let replay = read(root, core)?;
        replay.files.iter().copied().try_for_each(&preserve)?;
        apply(root, core, &replay)?;
    }
    Ok(())
}

/// Removes the damaged journals, once the logs that depend on them are marked as lost.
///
/// # Errors
/// File system errors.
pub fn discard_journals(root: &Path) -> io::Result<()> {
    replay_damaged(root, |_| Ok(()))
}

/// Whether the journals of the data directory `root` have records, which its segments may lack.
///
/// # Errors
/// If a journal is unreadable.
pub fn has_journal_records(root: &Path) -> io::Result<bool> {
    cores(root)?.into_iter().try_fold(false, |found, core| {
        let replay = read(root, core)?;
        Ok(found || !replay.writes.is_empty() || replay.loss.is_some())
    })
}

/// The cores that have a journal directory or a marker.
fn cores(root: &Path) -> io::Result<BTreeSet<CoreIndex>> {
    let directories = list_names(&root.join(JOURNALS_NAME))?;
    let control = list_names(&root.join(CONTROL_NAME))?;
    let markers = control.iter().filter_map(|name| {
        name.strip_suffix(JOURNAL_MARKER_EXTENSION)?
            .strip_suffix('.')
    });
    let names = directories.iter().map(String::as_str).chain(markers);
    Ok(names
        .filter_map(|name| name.parse().ok().map(CoreIndex))
        .collect())
}

fn failed(operation: &str, file: FileId, error: io::Error) -> io::Error {
    // Without its code, the error would count as a fault of the drive.
    if super::drives::is_process_limit(&error) {
        return error;
    }
    let mut message = format!("failed to {operation} {file} to replay the journal: {error}");
    if error.kind() != io::ErrorKind::PermissionDenied {
        message += ". Free disk space, or copy the data directory to a healthy disk";
    }
    io::Error::new(error.kind(), message)
}

fn read(root: &Path, core: CoreIndex) -> io::Result<Replay> {
    let partition = journal_directory(core);
    let mut files = Vec::new();
    for file in [
        LogFile::JournalMarker,
        LogFile::Journal(0),
        LogFile::Journal(1),
    ] {
        let file = FileId { partition, file };
        match fs::read(root.join(file.path())) {
            Ok(bytes) => files.push((file, Bytes::from(bytes))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed("read", file, error)),
        }
    }
    let replay = Replay::new(files);
    match &replay.unsupported {
        Some(file) => Err(io::Error::new(io::ErrorKind::Unsupported, file.to_string())),
        None => Ok(replay),
    }
}

fn apply(root: &Path, core: CoreIndex, replay: &Replay) -> io::Result<()> {
    for (file, writes) in &replay.writes {
        match write_segment(&root.join(file.path()), writes) {
            // `find_loss` has reported it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result.map_err(|error| failed("write", *file, error))?,
        }
    }
    if !replay.writes.is_empty() {
        tracing::info!(%core, segments = replay.writes.len(), "replayed the journal");
    }
    for &file in &replay.files {
        let path = root.join(file.path());
        fs::remove_file(&path)
            .and_then(|()| File::open(path.parent().unwrap_or(root))?.sync_all())
            .map_err(|error| failed("remove", file, error))?;
    }
    Ok(())
}

fn write_segment(path: &Path, writes: &[(Position, Bytes)]) -> io::Result<()> {
    let segment = OpenOptions::new().write(true).open(path)?;
    let runs = writes
        .chunk_by(|(position, bytes), (next, _)| position.get() + bytes.len() as u64 == next.get());
    for run in runs {
        let (start, _) = &run[0];
        let parts = Vec::from_iter(run.iter().map(|(_, bytes)| &bytes[..]));
        segment.write_all_at(&parts.concat(), start.get())?;
    }
    segment.sync_data()
}
