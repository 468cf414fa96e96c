//! Compares the metadata store with the identity file, which records what the store must contain.
//!
//! The check precedes Raft, because Raft's own writes would make an older store look current.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use corelog_control::{
    ControlError, METADATA_FILE_NAME, OfflineStore, StoreCopy, StoredState, is_store_stale,
    mark_store_stale, store_generation,
};
use corelog_engine::disk::CONTROL_NAME;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::DecodeError;
use corelog_engine::metadata::identity_file::DataDirectoryIdentity;

use super::drives::faults::BrokenDrives;
use super::drives::{Members, is_broken};
use super::{
    DataDirectory, IDENTITY_NAME, TOPICS_NAME, create_all, ignore_not_found, list_names,
    write_durably,
};
use crate::data_loss::remedy;

/// The contents of the store's file.
pub(super) enum StoreFile {
    /// The file does not exist or is empty.
    Missing,
    Corrupt(String),
    Intact(Box<StoredState>),
}

pub(super) fn path(root: &Path) -> PathBuf {
    root.join(CONTROL_NAME).join(METADATA_FILE_NAME)
}

/// Reads the store.
///
/// # Errors
/// If the device fails, or the store has another format version.
pub(super) fn read(root: &Path) -> io::Result<StoreFile> {
    let path = path(root);
    match fs::metadata(&path) {
        Ok(metadata) if metadata.len() > 0 => {}
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => return Ok(StoreFile::Missing),
    }
    // redb can panic on a corrupt page.
    let replay = std::thread::spawn(move || {
        let store = OfflineStore::open(&path)?;
        store.verify()?;
        store.replay()
    });
    match replay.join() {
        Ok(Ok(stored)) => Ok(StoreFile::Intact(Box::new(stored))),
        Ok(Err(ControlError::Corrupt(reason))) => Ok(StoreFile::Corrupt(reason)),
        Ok(Err(ControlError::Decode(error)))
            if !matches!(error, DecodeError::UnsupportedVersion { .. }) =>
        {
            Ok(StoreFile::Corrupt(error.to_string()))
        }
        Ok(Err(error)) => Err(io::Error::other(error.to_string())),
        Err(_) => Ok(StoreFile::Corrupt(String::from("invalid page"))),
    }
}

/// The result of [`select_copy`].
pub(super) enum Selection {
    /// The position of the drive whose store the broker must open.
    Home(usize),
    /// The only current copy may be on a failed drive. On its return, it would replace whatever the broker had stored since.
    Absent,
    /// The device at this position fails to read the only current copy. Another drive works.
    Broken(usize, io::Error),
}

/// Selects the first of the `members`, which gets an intact copy of the newest generation unless it has one or lacks the space.
/// A store that `is_given_up` needs no intact copy.
pub(super) fn select_copy(members: &Members, is_given_up: bool) -> io::Result<Selection> {
    let drives = Vec::from_iter(members.working());
    let has_all_drives = drives.len() == members.drives.len();
    let has_all_copies = members
        .drives
        .iter()
        .all(|drive| !drive.is_failed || drive.is_released);
    let mut generations = Vec::new();
    let mut stale = Vec::new();
    for drive in &drives {
        let generation = drive.run(|root| store_generation(&root.join(CONTROL_NAME)));
        generations.push(generation.map_err(|error| drive.explain(error))?);
        stale.push(drive.run(is_stale)?);
    }
    let is_newest = |index: &usize| generations.iter().max() == Some(&generations[*index]);
    let mut unreadable = None;
    let mut broken = None;
    for index in (0..drives.len()).filter(|index| has_all_copies && is_newest(index)) {
        // The errors of redb do not tell a device's fault from other causes.
        if drives.len() > 1
            && let Err(error) = drives[index]
                .watch
                .with_timeout(&drives[index].path, read_bytes)
            && is_broken(&error)
        {
            broken = Some(Selection::Broken(index, error));
            continue;
        }
        match drives[index].run(read) {
            Ok(StoreFile::Intact(_)) => {}
            Ok(_) => continue,
            Err(error) if BrokenDrives::are_named_by(&error) => return Err(error),
            Err(error) => {
                unreadable = Some(error);
                continue;
            }
        }
        if index > 0 {
            let copy = drives[index].run(|root| StoreCopy::read(&root.join(CONTROL_NAME)))?;
            let restored = drives[0].run(move |root| {
                let directory = root.join(CONTROL_NAME);
                Ok(create_all(&directory).and_then(|()| copy.write(&directory)))
            })?;
            if let Err(error) = restored {
                tracing::warn!(%error, path = %drives[0].path.display(), "failed to update a copy of the metadata store");
                return Ok(Selection::Home(index));
            }
        }
        return Ok(Selection::Home(0));
    }
    if let Some(error) = unreadable {
        return Err(error);
    }
    if let Some(broken) = broken {
        return Ok(broken);
    }
    let has_had_store =
        stale.contains(&true) || generations.iter().any(|generation| *generation > 0);
    if has_had_store && !has_all_drives && !is_given_up {
        return Ok(Selection::Absent);
    }
    if !is_newest(&0) {
        // An older generation may lack votes, so the store counts as lost.
        drives[0].run(|root| ignore_not_found(discard(root, "has no intact copy")))?;
    }
    Ok(Selection::Home(0))
}

pub(super) fn read_bytes(root: &Path) -> io::Result<u64> {
    io::copy(&mut File::open(path(root))?, &mut io::sink())
}

/// Like [`distrust`], but also marks a drive without a copy, so that the rebuilt store outranks that of a drive that returns.
pub(super) fn give_up(root: &Path) -> io::Result<()> {
    let directory = root.join(CONTROL_NAME);
    create_all(&directory)?;
    mark_store_stale(&directory)
}

/// Records that the drive's copy, if it has one, may lack what a removed drive had.
pub(super) fn distrust(root: &Path) -> io::Result<()> {
    if path(root).try_exists()? {
        mark_store_stale(&root.join(CONTROL_NAME))?;
    }
    Ok(())
}

/// Whether the store may have continued without this drive's copy.
pub(super) fn is_stale(root: &Path) -> io::Result<bool> {
    is_store_stale(&root.join(CONTROL_NAME))
}

/// Whether the store and the identity file belong to different clusters.
pub(super) fn is_foreign(stored: &StoredState, identity: &DataDirectoryIdentity) -> bool {
    let both = stored.image.offsets_topic().zip(identity.store);
    both.is_some_and(|(topic, expected)| topic.id != expected.offsets_topic)
}

/// Whether the store lacks entries that it had, and would not ask another voter before it leads.
pub(super) fn is_rolled_back(stored: &StoredState, identity: &DataDirectoryIdentity) -> bool {
    stored.is_only_voter(identity.broker)
        && identity
            .store
            .is_some_and(|expected| stored.last_index() < expected.index)
}

pub(super) fn has_directory(root: &Path, topic: TopicId) -> bool {
    root.join(TOPICS_NAME).join(topic.to_string()).exists()
}

/// Fails if the store is lost or replaced, unless the broker `has_seeds` to rebuild it from. Returns its
/// contents, unless it is new or will be rebuilt.
pub(super) fn check(
    root: &Path,
    identity: &DataDirectoryIdentity,
    has_seeds: bool,
    accepts_rollback: bool,
) -> io::Result<Option<Box<StoredState>>> {
    let path = path(root);
    let must_exist = identity.store.is_some() || !list_names(&root.join(TOPICS_NAME))?.is_empty();
    let problem = match read(root)? {
        StoreFile::Missing if must_exist && has_seeds => {
            tracing::error!("the metadata store is missing; rebuilding it from the other brokers");
            return Ok(None);
        }
        StoreFile::Missing if must_exist => String::from("is missing or empty"),
        StoreFile::Corrupt(reason) if !has_seeds => {
            format!("is unreadable: the metadata store is corrupt ({reason})")
        }
        StoreFile::Intact(stored) if is_foreign(&stored, identity) => {
            let has_logs = identity
                .store
                .is_some_and(|store| has_directory(root, store.offsets_topic));
            if has_seeds && has_logs {
                return discard(root, "belongs to another cluster").map(|()| None);
            }
            format!("and {IDENTITY_NAME} belong to different clusters")
        }
        // It may lack votes.
        StoreFile::Intact(stored) if !accepts_rollback && is_stale(root)? => {
            let problem = "may lack changes that only a removed or failed drive had";
            if has_seeds && (is_shared(identity) || !stored.is_only_voter(identity.broker)) {
                return discard(root, problem).map(|()| None);
            }
            String::from(problem)
        }
        StoreFile::Intact(stored) if is_rolled_back(&stored, identity) => {
            if has_seeds && is_shared(identity) {
                return discard(root, "is an older copy").map(|()| None);
            }
            format!(
                "is an older copy, which ends at entry {}",
                stored.last_index()
            )
        }
        StoreFile::Intact(stored) => return Ok(Some(stored)),
        StoreFile::Missing | StoreFile::Corrupt(_) => return Ok(None),
    };
    let message = format!(
        "{} {problem}. In a cluster, set `seed_brokers` to rebuild it from the other brokers. {}",
        path.display(),
        remedy(root)
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, message))
}

/// Whether other brokers have the metadata too.
pub(super) fn is_shared(identity: &DataDirectoryIdentity) -> bool {
    identity.store.is_some_and(|store| store.is_shared)
}

fn discard(root: &Path, problem: &str) -> io::Result<()> {
    tracing::error!("the metadata store {problem}; rebuilding it from the other brokers");
    fs::rename(path(root), path(root).with_extension("discarded"))?;
    File::open(root.join(CONTROL_NAME))?.sync_all()
}

/// Durably replaces the identity file with one that describes the current store.
///
/// # Errors
/// File system errors. The previous file remains valid.
pub fn update_identity(root: &Path, identity: &DataDirectoryIdentity) -> io::Result<()> {
    // A running broker must still notice the removal of its directory.
    if DataDirectory::is_removed(root) {
        return Err(io::ErrorKind::NotFound.into());
    }
    write_durably(root, IDENTITY_NAME, &identity.encode())
}
