//! The data directory: its identity file, its process lock and its topic deletion markers.
//!
//! All functions block, so they run before the cores start or on a blocking thread.
//!
//! [`corelog_engine::broker`] decides when markers and directories are removed.

pub(crate) mod ballast;
pub(crate) mod drives;
mod floors;
mod journal;
pub(crate) mod locations;
pub mod loss;
mod metadata_store;
mod mounts;
pub(crate) mod objects;
pub mod privacy;
pub mod recovery;
mod sectors;
pub mod segments;
pub(crate) mod transfer;
mod trial;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corelog_engine::broker::DeletionRecovery;
use corelog_engine::controller::last_replicas;
use corelog_engine::disk::{CONTROL_NAME, REMOVED_NAME};
use corelog_engine::drive::DriveIndex;
use corelog_engine::ids::{BrokerId, ClusterId, PartitionId, PartitionIndex, TopicId};
use corelog_engine::log::LogFloors;
use corelog_engine::metadata::DecodeError;
use corelog_engine::metadata::identity_file::DataDirectoryIdentity;
use corelog_engine::time::Wall;

use crate::data_loss::remedy;
use crate::randomness::random_id;
use drives::DriveSet;
pub use drives::faults::BrokenDrives;
pub use drives::{Drive, FindCluster, Members, check_version, format_drive};
pub use floors::write_floors;
pub use journal::{JournalLoss, discard_journals, has_journal_records};
use loss::LossList;
pub use metadata_store::update_identity;
use trial::ExpectedLog;

/// Name of the identity file.
pub(crate) const IDENTITY_NAME: &str = "corelog.identity";

/// The directory of the files that the command has replaced, with a subdirectory for each run.
pub const LOST_NAME: &str = "lost";

/// The directory of the audit log.
pub(crate) const AUDIT_NAME: &str = "audit";

/// Name of the lock file.
const LOCK_NAME: &str = "lock";

/// The directory of the logs, with one subdirectory per topic.
const TOPICS_NAME: &str = "topics";

/// The directory of deletion markers: empty files named by topic ID.
const DELETING_NAME: &str = "deleting";

/// Maximum size of the identity file, in bytes.
const IDENTITY_BYTES_MAX: u64 = 4096;

/// The losses that the metadata must record before any log opens.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    /// The journals that could not be replayed.
    pub journals: Vec<JournalLoss>,
    /// The drives whose journals return I/O errors. They must count as failed.
    pub faulty_drives: Vec<DriveIndex>,
    /// The result of `corelog log accept-loss`.
    pub accepted: LossList,
}

/// The open data directories of a broker. Their locks are held until it is dropped.
#[derive(Debug)]
pub struct DataDirectory {
    drives: DriveSet,
    identity: DataDirectoryIdentity,
    losses: Losses,
    floors: LogFloors,
}

impl DataDirectory {
    /// Whether `path` contains an identity file.
    pub fn exists(path: &Path) -> bool {
        path.join(IDENTITY_NAME).exists()
    }

    /// Checks that a broker could open `path`, if it is a data directory.
    ///
    /// # Errors
    /// If it has an unsupported format version or is open in another process.
    pub fn check_available(path: &Path) -> io::Result<()> {
        Self::exists(path).then(|| lock(path)).transpose().map(drop)
    }

    /// Whether the identity file is missing. Other I/O errors do not count as removal.
    pub fn is_removed(path: &Path) -> bool {
        let metadata = fs::metadata(path.join(IDENTITY_NAME));
        metadata.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Checks the files that a running broker has open or no longer reads, and that its next start needs.
    ///
    /// # Errors
    /// If the identity file is corrupt or not that of `running`, or the metadata store is missing or read-only.
    pub fn check_reopen(path: &Path, running: DataDirectoryIdentity) -> io::Result<()> {
        let owner = read_identity(path)?.map(|stored| (stored.cluster, stored.broker));
        if owner != Some((running.cluster, running.broker)) {
            let name = path.join(IDENTITY_NAME);
            return Err(io::Error::other(format!(
                "{} was removed or replaced",
                name.display()
            )));
        }
        let store = metadata_store::path(path);
        match OpenOptions::new().read(true).write(true).open(&store) {
            Ok(_) => Ok(()),
            Err(error) => Err(io::Error::other(format!("{}: {error}", store.display()))),
        }
    }

    /// Opens or creates the directories of `broker`, without the drives whose ids are `removed` and those that are `broken`.
    /// A new directory belongs to `joined_cluster`, or
    /// to a new cluster if that is `None`. Replays the journals that a crash has left. `find_cluster` is `None` without
    /// seed brokers. It is called if a broken drive may have had the only current metadata.
    ///
    /// # Errors
    /// If the directory is locked by another process, belongs to another broker or format version,
    /// has lost its identity file or, unless it has seeds, its metadata store, or the file system fails. An unreadable
    /// directory is never reinitialized. If a drive breaks after its checks, the error contains [`BrokenDrives`].
    pub fn open(
        paths: &[PathBuf],
        removed: &[String],
        broken: &BrokenDrives,
        broker: BrokerId,
        joined_cluster: Option<ClusterId>,
        find_cluster: Option<FindCluster<'_>>,
        now: Wall,
    ) -> io::Result<Self> {
        let identify =
            move |path: &Path| read_or_create_identity(path, broker, joined_cluster, now);
        let drives = DriveSet::open(paths, removed, broken, broker, find_cluster, identify)?;
        let home = &drives.members.drives[0];
        let has_seeds = find_cluster.is_some();
        for drive in drives.members.working().skip(1) {
            let home = home.path.clone();
            drive.run(move |path| LossList::reject_misplaced(path, Some(&home)))?;
        }
        let (accepted, identity, stored) = home.run(move |path| {
            recovery::reject_interrupted(path)?;
            let accepted = LossList::read_accepted(path)?;
            let identity = identify(path)?;
            check_owner(path, &identity, broker)?;
            let stored =
                metadata_store::check(path, &identity, has_seeds, accepted.is_rolled_back)?;
            Ok((accepted, identity, stored))
        })?;
        let floors = floors::read_any(&drives.members)?;
        let expected = Arc::new((stored, floors.clone()));
        let (journals, faulty_drives) = journal::replay_drives(&drives.members, move |root| {
            let (stored, floors) = &*expected;
            // Any other log that fails to recover is copied from its leader, and then needs no journal.
            let logs = stored
                .iter()
                .flat_map(|stored| last_replicas(&stored.image, broker));
            let logs = Vec::from_iter(logs.map(|log| ExpectedLog::new(log, floors)));
            journal::replay_intact(root, &logs)
        })?;
        Ok(Self {
            drives,
            identity,
            losses: Losses {
                journals,
                faulty_drives,
                accepted,
            },
            floors,
        })
    }

    /// The drives.
    pub fn members(&self) -> &Members {
        &self.drives.members
    }

    /// The path of the first drive.
    pub fn path(&self) -> &Path {
        self.members().home()
    }

    /// The ID of the cluster that the directory belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.identity.cluster
    }

    /// The contents of the identity file when the directory was opened.
    pub fn identity(&self) -> DataDirectoryIdentity {
        self.identity
    }

    /// The losses that were found when the directory was opened.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// The floors of the logs when the directory was opened.
    pub fn floors(&self) -> &LogFloors {
        &self.floors
    }

    /// Removes the journals after the cores have exited, so that the next start does not need them.
    ///
    /// # Errors
    /// File system errors. The next start replays the journals.
    pub fn close(self) -> io::Result<()> {
        journal::on_each_drive(self.members(), |drive| {
            journal::replay_intact(&drive.path, &[])
        })
        .map(drop)
    }
}

fn check_owner(path: &Path, identity: &DataDirectoryIdentity, broker: BrokerId) -> io::Result<()> {
    if identity.broker != broker {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "{} belongs to broker {}, but this is broker {broker}: start it with its own data directory",
                path.display(),
                identity.broker
            ),
        ));
    }
    Ok(())
}

/// Takes the exclusive lock on the directory, makes room for its holder on a full disk, and keeps other users out.
fn lock(path: &Path) -> io::Result<File> {
    // A directory of an unsupported version must stay untouched, so it does not get a lock file.
    read_identity(path)?;
    lock_unchecked(path)
}

/// Like [`lock`], for a directory whose identity file may be corrupt.
fn lock_unchecked(path: &Path) -> io::Result<File> {
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.join(LOCK_NAME))?;
    lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::new(
                io::ErrorKind::ResourceBusy,
                format!("{} is open in another process: stop that broker first, or choose another --data-dir", path.display()),
            ),
            TryLockError::Error(error) => error,
        })?;
    ballast::release_for_start(path);
    privacy::close_drive(path);
    Ok(lock)
}

fn read_or_create_identity(
    path: &Path,
    broker: BrokerId,
    joined_cluster: Option<ClusterId>,
    now: Wall,
) -> io::Result<DataDirectoryIdentity> {
    if let Some(identity) = read_identity(path)? {
        return Ok(identity);
    }
    reject_missing_identity(path)?;
    let identity = DataDirectoryIdentity {
        drive: None,
        cluster: joined_cluster.unwrap_or_else(|| ClusterId(random_id())),
        broker,
        created_at_ms: now.0,
        store: None,
    };
    write_durably(path, IDENTITY_NAME, &identity.encode())?;
    Ok(identity)
}

/// Fails with [`io::ErrorKind::InvalidData`] only if the file is corrupt.
fn read_identity(path: &Path) -> io::Result<Option<DataDirectoryIdentity>> {
    let name = path.join(IDENTITY_NAME);
    let problem = match fs::metadata(&name) {
        Ok(metadata) if metadata.len() <= IDENTITY_BYTES_MAX => {
            match DataDirectoryIdentity::decode(&fs::read(&name)?) {
                Ok(identity) => return Ok(Some(identity)),
                Err(error @ DecodeError::UnsupportedVersion { .. }) => {
                    let message = format!("{}: {error}", name.display());
                    return Err(io::Error::new(io::ErrorKind::Unsupported, message));
                }
                Err(error) => error.to_string(),
            }
        }
        Ok(_) => format!("the file exceeds {IDENTITY_BYTES_MAX} bytes"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    Err(lost_identity(
        path,
        &format!("{}: {problem}", name.display()),
    ))
}

fn lost_identity(path: &Path, problem: &str) -> io::Error {
    let message = format!(
        "{problem}. In a cluster, move the directory away and start with `seed_brokers` to rebuild this broker. {}",
        remedy(path)
    );
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Fails if the directory has logs or metadata: its identity file was lost and must not be
/// regenerated.
fn reject_missing_identity(path: &Path) -> io::Result<()> {
    if path.join(TOPICS_NAME).exists() || path.join(CONTROL_NAME).exists() {
        let problem = format!("{} has data but no {IDENTITY_NAME}", path.display());
        return Err(lost_identity(path, &problem));
    }
    Ok(())
}

/// Durably creates a topic's deletion marker. Must precede the metadata record.
///
/// # Errors
/// File system errors. The marker may or may not exist afterward.
pub fn mark_deletion(root: &Path, topic: TopicId) -> io::Result<()> {
    let directory = root.join(DELETING_NAME);
    create_all(&directory)?;
    File::create(directory.join(topic.to_string()))?.sync_all()?;
    File::open(&directory)?.sync_all()
}

/// Durably removes a topic's deletion marker after the deletion was aborted or completed.
///
/// # Errors
/// File system errors.
pub fn unmark_deletion(root: &Path, topic: TopicId) -> io::Result<()> {
    let directory = root.join(DELETING_NAME);
    ignore_not_found(fs::remove_file(directory.join(topic.to_string())))?;
    ignore_not_found(File::open(&directory).and_then(|directory| directory.sync_all()))
}

/// Durably removes the directory of a deleted topic. No core may have the topic open.
///
/// # Errors
/// File system errors.
pub fn remove_topic(root: &Path, topic: TopicId) -> io::Result<()> {
    let topics = root.join(TOPICS_NAME);
    ignore_not_found(fs::remove_dir_all(topics.join(topic.to_string())))?;
    ignore_not_found(File::open(&topics).and_then(|topics| topics.sync_all()))
}

/// The result of [`scan_deletions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionScan {
    /// Topics that are deleted in the metadata and still need [`remove_topic`].
    pub deleted: Vec<TopicId>,
    /// Entries of the topics directory that have neither metadata nor a marker. They are not
    /// removed.
    pub unknown: Vec<String>,
}

/// Finds deletions that the previous process did not finish, and removes the markers of topics that
/// still exist. See [`DeletionRecovery::new`] for the arguments.
///
/// # Errors
/// File system errors.
pub fn scan_deletions(
    root: &Path,
    deleted: &[TopicId],
    exists: impl Fn(TopicId) -> bool,
) -> io::Result<DeletionScan> {
    let markers = list_names(&root.join(DELETING_NAME))?;
    let mut directories = list_names(&root.join(TOPICS_NAME))?;
    let has_directory = |topic: &TopicId| directories.binary_search(&topic.to_string()).is_ok();
    let marked = markers.iter().filter_map(|name| parse_topic_id(name));
    let deleted = deleted.iter().copied().filter(has_directory);
    let recovery = DeletionRecovery::new(marked, deleted, &exists);
    for topic in recovery.aborted {
        unmark_deletion(root, topic)?;
    }
    let is_expected = |topic| exists(topic) || recovery.interrupted.contains(&topic);
    directories.retain(|name| !parse_topic_id(name).is_some_and(is_expected));
    Ok(DeletionScan {
        deleted: Vec::from_iter(recovery.interrupted),
        unknown: directories,
    })
}

/// Moves the logs of partitions that were reassigned while this broker was down to `removed/`, and
/// returns their number.
///
/// Each move is one durable rename, so a core can recreate the partition without waiting for
/// [`delete_unassigned_logs`].
///
/// # Errors
/// File system errors.
pub fn move_unassigned_logs(
    root: &Path,
    is_reassigned: impl Fn(PartitionId) -> bool,
) -> io::Result<usize> {
    let topics = root.join(TOPICS_NAME);
    let removed = root.join(REMOVED_NAME);
    let mut count = 0;
    for topic in list_names(&topics)?
        .iter()
        .filter_map(|name| parse_topic_id(name))
    {
        let directory = topics.join(topic.to_string());
        let names = list_names(&directory)?;
        let partitions = names.iter().filter_map(|name| parse_partition_index(name));
        let is_unassigned = |&partition: &_| is_reassigned(PartitionId { topic, partition });
        let mut has_moved = false;
        for partition in partitions.filter(is_unassigned) {
            create_all(&removed)?;
            // An earlier log of the same partition may still await deletion.
            let candidate = |number: u32| removed.join(format!("{topic}-{partition}-{number}"));
            let destination = (0..).map(candidate).find(|path| !path.exists());
            if let Some(destination) = destination {
                fs::rename(directory.join(partition.to_string()), destination)?;
                has_moved = true;
                count += 1;
            }
        }
        if has_moved {
            File::open(&removed)?.sync_all()?;
            File::open(&directory)?.sync_all()?;
        }
    }
    Ok(count)
}

/// Deletes the logs in `removed/`, except those for which `is_needed` holds. Returns the remaining directories.
///
/// # Errors
/// File system errors. The next call deletes the rest.
pub fn delete_unassigned_logs(
    root: &Path,
    is_needed: impl Fn(PartitionId) -> bool,
) -> io::Result<Vec<PathBuf>> {
    let removed = root.join(REMOVED_NAME);
    let mut retained = Vec::new();
    let names = list_names(&removed)?;
    for name in &names {
        match parse_log_name(name).map(&is_needed) {
            Some(true) => retained.push(removed.join(name)),
            Some(false) => fs::remove_dir_all(removed.join(name))?,
            None => {}
        }
    }
    if retained.is_empty() && !names.is_empty() {
        // This fails if a core has added a log since the listing.
        let _ = fs::remove_dir(removed);
    }
    Ok(retained)
}

/// Returns the sorted entry names of a directory, or none if it does not exist. Skips names that
/// are not UTF-8, which the broker never creates.
fn list_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry?.file_name().into_string());
    }
    names.sort();
    Ok(names)
}

/// Parses `TOPIC_ID-PARTITION-SUFFIX`, the name of a log outside the topics directory.
fn parse_log_name(name: &str) -> Option<PartitionId> {
    let (topic, partition) = name.rsplit_once('-')?.0.rsplit_once('-')?;
    Some(PartitionId {
        topic: parse_topic_id(topic)?,
        partition: parse_partition_index(partition)?,
    })
}

/// Accepts only the canonical form of the ID.
fn parse_topic_id(name: &str) -> Option<TopicId> {
    let number = u128::from_str_radix(name, 16).ok()?;
    let topic = TopicId(number.to_be_bytes());
    (topic.to_string() == name).then_some(topic)
}

/// Accepts only the canonical form of the index.
fn parse_partition_index(name: &str) -> Option<PartitionIndex> {
    let number: u32 = name.parse().ok()?;
    (number.to_string() == name).then_some(PartitionIndex(number))
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Writes a temporary file, syncs it, renames it and syncs the directory.
fn write_durably(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let temporary = directory.join(format!("{name}.aside"));
    let mut file = File::create(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temporary, directory.join(name))?;
    File::open(directory)?.sync_all()
}

/// Creates a directory and its missing ancestors, and syncs the parent of each.
pub fn create_all(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    create_all(parent)?;
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    File::open(parent)?.sync_all()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;

    const DELETED: TopicId = TopicId([0x1d; 16]);
    const LIVE: TopicId = TopicId([0x2d; 16]);
    const UNKNOWN: TopicId = TopicId([0x3d; 16]);

    /// A temporary data directory, removed on drop.
    struct Scratch(PathBuf);

    impl Scratch {
        /// Creates two partition directories for each topic.
        fn new(name: &str) -> Self {
            let name = format!("corelog-deletions-{name}-{}", std::process::id());
            let root = std::env::temp_dir().join(name);
            let _ = fs::remove_dir_all(&root);
            for topic in [DELETED, LIVE, UNKNOWN] {
                for partition in 0..2 {
                    let directory = root.join(format!("topics/{topic}/{partition}"));
                    fs::create_dir_all(&directory).unwrap();
                    fs::write(directory.join("state"), b"state").unwrap();
                }
            }
            Self(root)
        }

        fn partitions(&self, topic: TopicId) -> Option<usize> {
            let entries = fs::read_dir(self.0.join(format!("topics/{topic}"))).ok()?;
            Some(entries.count())
        }

        fn remove_partition(&self, topic: TopicId, partition: u32) {
            fs::remove_dir_all(self.0.join(format!("topics/{topic}/{partition}"))).unwrap();
        }

        fn markers(&self) -> Vec<String> {
            list_names(&self.0.join(DELETING_NAME)).unwrap()
        }

        /// Simulates a broker start with the `known` topics in the metadata.
        fn start(&self, known: &[TopicId]) -> DeletionScan {
            let scan = scan_deletions(&self.0, &[], |topic| known.contains(&topic)).unwrap();
            for topic in &scan.deleted {
                remove_topic(&self.0, *topic).unwrap();
                unmark_deletion(&self.0, *topic).unwrap();
            }
            scan
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    /// The steps of a deletion. A crash may follow any of them.
    const STEPS: [fn(&Scratch); 6] = [
        |scratch| mark_deletion(&scratch.0, DELETED).unwrap(),
        // The metadata record is committed, which does not change these directories.
        |_| {},
        |scratch| scratch.remove_partition(DELETED, 1),
        |scratch| scratch.remove_partition(DELETED, 0),
        |scratch| fs::remove_dir(scratch.0.join(format!("topics/{DELETED}"))).unwrap(),
        |scratch| unmark_deletion(&scratch.0, DELETED).unwrap(),
    ];

    #[test]
    fn interrupted_deletion_completes_at_next_start() {
        for done in 2..=STEPS.len() {
            let scratch = Scratch::new(&format!("finished-{done}"));
            STEPS[..done].iter().for_each(|step| step(&scratch));
            scratch.start(&[LIVE]);
            assert_eq!(scratch.partitions(DELETED), None, "after step {done}");
            assert!(scratch.markers().is_empty());
            assert_eq!(scratch.partitions(LIVE), Some(2));
            assert_eq!(scratch.partitions(UNKNOWN), Some(2));
        }
    }

    #[test]
    fn uncommitted_deletion_is_rolled_back() {
        for done in 0..=1 {
            let scratch = Scratch::new(&format!("uncommitted-{done}"));
            STEPS[..done].iter().for_each(|step| step(&scratch));
            scratch.start(&[DELETED, LIVE]);
            assert_eq!(scratch.partitions(DELETED), Some(2), "after step {done}");
            assert!(scratch.markers().is_empty());
            // The topic also survives if the metadata is later lost or rolled back.
            scratch.start(&[]);
            assert_eq!(scratch.partitions(DELETED), Some(2));
        }
    }

    #[test]
    fn deletion_cleanup_resumes_after_a_second_crash() {
        let scratch = Scratch::new("twice");
        STEPS[..2].iter().for_each(|step| step(&scratch));
        // The cleanup has removed only some files.
        fs::remove_file(scratch.0.join(format!("topics/{DELETED}/0/state"))).unwrap();
        assert_eq!(
            scan_deletions(&scratch.0, &[], |topic| topic == LIVE)
                .unwrap()
                .deleted,
            [DELETED]
        );
        scratch.start(&[LIVE]);
        assert_eq!(scratch.partitions(DELETED), None);
        assert_eq!(scratch.start(&[LIVE]).deleted, []);
    }

    #[test]
    fn partition_reassigned_during_downtime_is_removed() {
        let scratch = Scratch::new("reassigned");
        fs::write(scratch.0.join(format!("topics/{LIVE}/notes")), b"").unwrap();
        let is_reassigned = |id: PartitionId| id.topic == LIVE && id.partition.0 != 0;
        assert_eq!(move_unassigned_logs(&scratch.0, is_reassigned).unwrap(), 1);
        // The partition is recreated and reassigned again before its first log is deleted.
        fs::create_dir(scratch.0.join(format!("topics/{LIVE}/1"))).unwrap();
        assert_eq!(move_unassigned_logs(&scratch.0, is_reassigned).unwrap(), 1);
        assert_eq!(move_unassigned_logs(&scratch.0, is_reassigned).unwrap(), 0);
        assert_eq!(list_names(&scratch.0.join(REMOVED_NAME)).unwrap().len(), 2);
        let retained = delete_unassigned_logs(&scratch.0, |id| id.topic == LIVE).unwrap();
        assert_eq!(retained.iter().filter(|path| path.exists()).count(), 2);
        delete_unassigned_logs(&scratch.0, |_| false).unwrap();
        delete_unassigned_logs(&scratch.0, |_| false).unwrap();
        assert!(!scratch.0.join(REMOVED_NAME).exists());
        let remaining = list_names(&scratch.0.join(format!("topics/{LIVE}"))).unwrap();
        assert_eq!(remaining, ["0", "notes"]);
        let others = [DELETED, UNKNOWN].map(|topic| scratch.partitions(topic));
        assert_eq!(others, [Some(2), Some(2)]);
    }

    #[test]
    fn unknown_directory_is_reported_and_kept() {
        let scratch = Scratch::new("unknown");
        fs::create_dir(scratch.0.join("topics/lost+found")).unwrap();
        fs::create_dir(scratch.0.join(DELETING_NAME)).unwrap();
        let upper = UNKNOWN.to_string().to_uppercase();
        for invalid_marker in ["notes", "3d", &upper, &format!("{UNKNOWN}.aside")] {
            fs::write(scratch.0.join(DELETING_NAME).join(invalid_marker), b"").unwrap();
        }
        let scan = scratch.start(&[LIVE, DELETED]);
        let lost = String::from("lost+found");
        assert_eq!(scan.unknown, [UNKNOWN.to_string(), lost]);
        assert_eq!(scan.deleted, []);
        assert_eq!(scratch.partitions(UNKNOWN), Some(2));
        assert_eq!(scratch.markers().len(), 4);
    }

    #[test]
    fn deletion_succeeds_without_a_topic_directory() {
        let scratch = Scratch::new("uninitialized");
        let uninitialized = TopicId([0x4d; 16]);
        mark_deletion(&scratch.0, uninitialized).unwrap();
        mark_deletion(&scratch.0, uninitialized).unwrap();
        assert_eq!(scratch.start(&[LIVE, DELETED]).deleted, [uninitialized]);
        assert!(scratch.markers().is_empty());
        fs::remove_dir_all(scratch.0.join(TOPICS_NAME)).unwrap();
        mark_deletion(&scratch.0, uninitialized).unwrap();
        assert_eq!(scratch.start(&[]).deleted, [uninitialized]);
        assert!(scratch.markers().is_empty());
    }
}
