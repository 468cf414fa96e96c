//! Accepts the loss of files that no other broker has, so that the broker starts with the rest.
//!
//! The command works on the directory of a stopped broker. It lists the affected partitions in a file, which the next
//! start turns into metadata records.
//!
//! Invariants:
//! 1. The list is durable before any evidence of the loss is removed.
//! 2. A broker does not start while the list is pending, and repeating the command completes it.
//! 3. A segment, state file or journal is kept in `lost/` before it is changed.
//! 4. A dry run changes no data, and reports what the command would. It opens the metadata store as a start does.
//! 5. A broker serves requests only after it has removed the list or recorded the failure of its drive, which cannot return with it.
//! 6. The loss of a listed partition is recorded once, even if a start finds the list again. A rollback is recorded by each such start.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use corelog_control::StoredState;
use corelog_engine::controller::{AcceptedLoss, last_replicas};
use corelog_engine::corruption::Corruption;
use corelog_engine::disk::{
    CONTROL_NAME, DiskError, DiskRequest, DiskResult, FileId, JOURNALS_NAME, LogFile,
};
use corelog_engine::ids::{BrokerId, ClusterId, LeaderEpoch, Offset, PartitionId};
use corelog_engine::log::{LogError, Salvaged};
use corelog_engine::metadata::identity_file::DataDirectoryIdentity;
use corelog_engine::metadata::{Image, OFFSETS_TOPIC, qualified_name};
use corelog_runtime::channel::{Reply, Sender, bounded, reply};
use corelog_runtime::{CoreOptions, clock, run_core};
use serde::{Deserialize, Serialize};

pub use super::LOST_NAME;
use super::drives::{DriveSet, LIST_NAME, Members};
use super::journal::{self, JournalLoss};
use super::locations::locate_logs;
use super::metadata_store::{self, StoreFile};
use super::objects::{DEFAULT_DIRECTORY, missing_directory, store_drive};
use super::trial::{ExpectedLog, JournalWrites, Overlay, Trial};
use super::{
    DELETING_NAME, IDENTITY_NAME, REMOVED_NAME, TOPICS_NAME, create_all, floors, ignore_not_found,
    list_names, parse_partition_index, parse_topic_id, read_identity, recovery, write_durably,
};
use crate::disk::Disk;
use crate::randomness::random_id;

/// The [`LossList`] while the command runs.
const PENDING_NAME: &str = "loss.pending";
/// The [`LossList`] until the next start has recorded it in the metadata.
const ACCEPTED_NAME: &str = "loss.accepted";

/// In such a subdirectory: a [`PartitionLoss`] for each rebuilt log, as JSON lines.
const REPORT_NAME: &str = "report.jsonl";

const OPEN_FILES_MAX: usize = 16;

/// The losses that an operator has accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossList {
    /// Each is `TOPIC_ID/PARTITION`.
    partitions: BTreeSet<String>,
    /// The leader epoch of each of the `partitions` when its loss was accepted.
    leader_epochs: BTreeMap<String, u32>,
    /// The logs that may lack the records of a journal, and are copied from other replicas.
    stale_replicas: BTreeSet<String>,
    pub(super) is_rolled_back: bool,
}

impl LossList {
    /// Reads the list that awaits a start. It is empty if there is none.
    pub(super) fn read_accepted(root: &Path) -> io::Result<Self> {
        if root.join(PENDING_NAME).try_exists()? {
            return Err(io::Error::other(
                "`corelog log accept-loss` was interrupted: run it again",
            ));
        }
        Ok(Self::read(&root.join(ACCEPTED_NAME))?.unwrap_or_default())
    }

    /// Fails if a drive that is not the home has a list. The broker may have run since, and would then lose later records by using it.
    /// `home` is `None` if it has not been selected yet.
    pub(super) fn reject_misplaced(root: &Path, home: Option<&Path>) -> io::Result<()> {
        for file in [PENDING_NAME, ACCEPTED_NAME].map(|name| root.join(name)) {
            if file.try_exists()? {
                let target = home.map_or("a working drive".into(), Path::to_string_lossy);
                let message = format!(
                    "{} is left from `corelog log accept-loss`: delete it if the broker has run since, and otherwise move it to {target}",
                    file.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
        }
        Ok(())
    }

    fn read(path: &Path) -> io::Result<Option<Self>> {
        match fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|error| io::Error::other(format!("{}: {error}", path.display()))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Removes the list once the metadata has it.
    ///
    /// # Errors
    /// File system errors.
    pub fn remove(root: &Path) -> io::Result<()> {
        ignore_not_found(fs::remove_file(root.join(ACCEPTED_NAME)))?;
        File::open(root)?.sync_all()
    }

    /// Whether no loss was accepted.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether any replica must be copied again.
    pub fn has_stale_replicas(&self) -> bool {
        !self.stale_replicas.is_empty()
    }

    /// Whether the replica of this partition must be copied again.
    pub fn is_stale(&self, id: PartitionId) -> bool {
        self.stale_replicas.contains(&list_entry(id))
    }

    /// The part that the metadata must record, and that `image` does not have yet.
    pub fn accepted_loss(&self, image: &Image) -> AcceptedLoss {
        let unrecorded = |entry: &String| {
            let id = parse_list_entry(entry)?;
            let loss_epoch = image.partition(id)?.loss_epoch;
            let is_recorded = match (loss_epoch, self.leader_epochs.get(entry)) {
                (Some(loss_epoch), Some(accepted_in)) => loss_epoch.0 > *accepted_in,
                _ => false,
            };
            (!is_recorded).then_some(id)
        };
        AcceptedLoss {
            partitions: self.partitions.iter().filter_map(unrecorded).collect(),
            is_rolled_back: self.is_rolled_back,
        }
    }

    fn set_leader_epochs(&mut self, image: &Image) {
        let with_epoch = |entry: &String| {
            let partition = image.partition(parse_list_entry(entry)?)?;
            Some((entry.clone(), partition.leader_epoch.0))
        };
        self.leader_epochs = self.partitions.iter().filter_map(with_epoch).collect();
    }
}

fn list_entry(id: PartitionId) -> String {
    format!("{}/{}", id.topic, id.partition)
}

fn parse_list_entry(entry: &str) -> Option<PartitionId> {
    let (topic, partition) = entry.split_once('/')?;
    Some(PartitionId {
        topic: parse_topic_id(topic)?,
        partition: parse_partition_index(partition)?,
    })
}

fn partition_name(image: &Image, id: PartitionId) -> String {
    let topic = image.topic(id.topic).map(qualified_name);
    format!("{}-{}", topic.unwrap_or_default(), id.partition)
}

/// What [`accept`] has found.
#[derive(Debug, Default, Serialize)]
pub struct LossReport {
    /// The lost files other than those of partitions, each with its consequence.
    pub files: Vec<String>,
    /// The partitions that have lost records, or may have.
    pub partitions: Vec<PartitionLoss>,
    /// The directory of the replaced files, if there are any.
    pub kept_in: Option<PathBuf>,
}

/// The loss of one partition.
#[derive(Debug, Serialize)]
pub struct PartitionLoss {
    /// The topic, with its tenant unless that is `default`.
    pub topic: String,
    /// The partition index.
    pub partition: u32,
    /// The file that showed the loss, unless it was a journal.
    pub cause: Option<String>,
    /// The first offset and the exclusive end of each range that is lost. These offsets are not used again.
    pub lost_offsets: Vec<(u64, u64)>,
    /// The next offset. Records from here on, if there were any, are lost, and their offsets are used again.
    pub end_offset: u64,
}

impl PartitionLoss {
    /// Whether the partition stores the committed offsets of groups.
    pub fn has_commits(&self) -> bool {
        self.topic == OFFSETS_TOPIC
    }
}

/// Makes the data directory at `root` start with the data that remains, and reports what is lost.
/// Logs that have another replica are left to the broker, which copies them. The partitions that are `named` as
/// `TOPIC-PARTITION` are rebuilt if they are damaged. Without another replica they are rebuilt in any case, which also
/// drops their corrupt batches. With `is_dry_run`, only the report is made.
///
/// # Errors
/// If the broker is running, other brokers can restore the metadata, a file has another format version, or a drive has failed.
pub fn accept(root: &Path, named: &[String], is_dry_run: bool) -> io::Result<LossReport> {
    let names = [IDENTITY_NAME, CONTROL_NAME, TOPICS_NAME];
    if !names.iter().any(|name| root.join(name).exists()) {
        return Err(io::Error::other(
            "it is not the data directory of a broker; with `dev --zones`, name a subdirectory such as zone-a",
        ));
    }
    let read_intact = |root: &Path| match read_identity(root) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
        result => result,
    };
    // A directory of an unsupported version must stay untouched.
    super::check_version(root)?;
    let drives = DriveSet::open_offline(root)?;
    if let Some(failed) = drives.members.drives.iter().find(|drive| drive.is_failed) {
        return Err(io::Error::other(format!(
            "drive {} may still have data: mount it, or first start the broker once with its id in `removed_drives`",
            failed.id
        )));
    }
    let root = drives.members.home();
    let identity = read_intact(root)?;
    recovery::reject_interrupted(root)?;
    let mut acceptance = Acceptance {
        members: &drives.members,
        root,
        named,
        is_dry_run,
        lost: root.join(LOST_NAME).join(clock::wall().0.to_string()),
        report: LossReport::default(),
    };
    match metadata_store::read(root)? {
        StoreFile::Intact(stored) => acceptance.keep_metadata(&stored, identity)?,
        StoreFile::Missing => acceptance.start_over("is missing or empty", identity)?,
        StoreFile::Corrupt(_) => acceptance.start_over("is corrupt", identity)?,
    }
    let Acceptance {
        lost, mut report, ..
    } = acceptance;
    report.kept_in = lost.exists().then_some(lost);
    Ok(report)
}

/// One run of the command.
struct Acceptance<'a> {
    members: &'a Members,
    /// The first drive.
    root: &'a Path,
    named: &'a [String],
    is_dry_run: bool,
    lost: PathBuf,
    report: LossReport,
}

impl Acceptance<'_> {
    /// Empties the directory, because its logs have no names or settings without the metadata.
    fn start_over(
        &mut self,
        problem: &str,
        identity: Option<DataDirectoryIdentity>,
    ) -> io::Result<()> {
        reject_shared_store(problem, identity)?;
        self.report.files.push(format!(
            "{} {problem}: all topics, groups, tenants and users are lost, and the broker starts as a new cluster",
            metadata_store::path(self.root).display()
        ));
        if self.is_dry_run {
            return Ok(());
        }
        let mut drives = self.members.drives.iter().rev();
        drives.try_for_each(|drive| self.empty_drive(&drive.path))
    }

    /// The directory of the replaced files of the drive at `root`.
    fn lost_on(&self, root: &Path) -> PathBuf {
        root.join(LOST_NAME)
            .join(self.lost.file_name().unwrap_or_default())
    }

    fn empty_drive(&self, root: &Path) -> io::Result<()> {
        let lost = self.lost_on(root);
        create_all(&lost)?;
        // The files that make a start fail are moved last.
        let lists = [PENDING_NAME, ACCEPTED_NAME];
        let data = [
            JOURNALS_NAME,
            DELETING_NAME,
            REMOVED_NAME,
            DEFAULT_DIRECTORY,
            TOPICS_NAME,
        ];
        for name in lists
            .into_iter()
            .chain(data)
            .chain([CONTROL_NAME, IDENTITY_NAME, LIST_NAME])
        {
            ignore_not_found(fs::rename(root.join(name), lost.join(name)))?;
            File::open(&lost)?.sync_all()?;
            File::open(root)?.sync_all()?;
        }
        Ok(())
    }

    fn keep_metadata(
        &mut self,
        stored: &StoredState,
        identity: Option<DataDirectoryIdentity>,
    ) -> io::Result<()> {
        let root = self.root;
        let image = &stored.image;
        let is_foreign = |identity: &_| metadata_store::is_foreign(stored, identity);
        let has_logs = image.topics().any(|topic| {
            self.members
                .working()
                .any(|drive| metadata_store::has_directory(&drive.path, topic.id))
        });
        let mut identity = match identity {
            Some(identity) if !is_foreign(&identity) => identity,
            Some(_) if !has_logs => return self.start_over("belongs to another cluster", identity),
            _ => self.recreate_identity(image)?,
        };
        self.recreate_object_store(image, identity.cluster)?;
        let pending = LossList::read(&root.join(PENDING_NAME))?;
        let mut list = pending.map_or_else(|| LossList::read_accepted(root), Ok)?;
        // A start may have ended before it removed the list.
        let unrecorded = list.accepted_loss(image).partitions;
        list.partitions = unrecorded.into_iter().map(list_entry).collect();
        list.is_rolled_back |=
            metadata_store::is_rolled_back(stored, &identity) || metadata_store::is_stale(root)?;
        if list.is_rolled_back {
            reject_shared_store("is an older copy", Some(identity))?;
            self.report_rollback(image)?;
        }
        let logs = self.select_logs(image, identity.broker)?;
        let mut writes = JournalWrites::new();
        let members = self.members;
        let journals = journal::on_each_drive(members, |drive| {
            if self.is_dry_run {
                journal::preview(&drive.path, &logs, &mut writes)
            } else {
                journal::replay_intact(&drive.path, &logs)
            }
        })?;
        let replicas = image.replicas_on(identity.broker);
        let initialized =
            replicas.filter_map(|hosted| hosted.replica.initialized.then_some(hosted.id));
        self.list_journal_losses(&journals, &logs, initialized, &mut list);
        self.write_pending(&mut list, image)?;
        let mut disks = Vec::new();
        for drive in &members.drives {
            let root = drive.path.as_path();
            let writes = &writes;
            disks.push(if self.is_dry_run {
                LogDisk::DryRun(Trial { root, writes }, RefCell::default())
            } else {
                journal::replay_damaged(root, |file| self.preserve(root, file))?;
                LogDisk::Writable(BlockingDisk::start(root)?)
            });
        }
        let locations = locate_logs(&members.drives, image, identity.broker)
            .map_err(|failure| failure.error)?
            .current;
        let drive_of = |id: PartitionId| locations.get(&id).map_or(0, |drive| drive.get());
        let mut outcomes = Vec::new();
        for log in &logs {
            // An intact replica may lag, so it must not replace the other voters.
            let drops_corrupt_batches = self.named.contains(&partition_name(image, log.id))
                && !log.partition.has_voter_besides(identity.broker);
            outcomes.push(match disks[drive_of(log.id)].recover(log) {
                Ok(_) if drops_corrupt_batches => {
                    list.partitions.insert(list_entry(log.id));
                    Err(String::from("named with --partition"))
                }
                Ok(end) => Ok(end),
                Err(LogError::Corruption(cause)) => {
                    list.partitions.insert(list_entry(log.id));
                    Err(describe_cause(&cause, &journals))
                }
                Err(error) => return Err(io::Error::other(error.to_string())),
            });
        }
        if list.is_empty() {
            return Ok(());
        }
        self.write_pending(&mut list, image)?;
        for (log, outcome) in logs.iter().zip(outcomes) {
            if list.partitions.contains(&list_entry(log.id)) {
                let epoch_max = (!list.is_rolled_back).then_some(log.partition.leader_epoch);
                let salvaged = match outcome {
                    Ok(end) => Salvaged {
                        lost: Vec::new(),
                        end,
                    },
                    Err(_) => {
                        let drive = drive_of(log.id);
                        self.rebuild(log, epoch_max, &members.drives[drive].path, &disks[drive])?
                    }
                };
                self.report_partition(image, log.id, outcome.err(), &salvaged)?;
            }
        }
        if self.is_dry_run {
            return Ok(());
        }
        if list.is_rolled_back
            && let Some(store) = identity.store.as_mut()
        {
            store.index = stored.last_index();
            metadata_store::update_identity(root, &identity)?;
        }
        fs::rename(root.join(PENDING_NAME), root.join(ACCEPTED_NAME))?;
        File::open(root)?.sync_all()
    }

    fn write_pending(&self, list: &mut LossList, image: &Image) -> io::Result<()> {
        list.set_leader_epochs(image);
        if self.is_dry_run || list.is_empty() {
            return Ok(());
        }
        write_durably(self.root, PENDING_NAME, &serde_json::to_vec(list)?)
    }

    /// Adds the logs that may lack records of the `journals` to `list`.
    fn list_journal_losses(
        &mut self,
        journals: &[JournalLoss],
        logs: &[ExpectedLog<'_>],
        initialized: impl Iterator<Item = PartitionId>,
        list: &mut LossList,
    ) {
        let selected = BTreeSet::from_iter(logs.iter().map(|log| log.id));
        for id in initialized.filter(|id| journals.iter().any(|loss| loss.affects(*id))) {
            if selected.contains(&id) {
                list.partitions.insert(list_entry(id));
            } else {
                list.stale_replicas.insert(list_entry(id));
            }
        }
        for JournalLoss { cause, .. } in journals {
            let consequence = "the partitions below may lack their newest records";
            self.report.files.push(format!("{cause}: {consequence}"));
        }
        if list.has_stale_replicas() {
            self.report.files.push(format!(
                "replicas that are discarded and copied again from other brokers: {}",
                list.stale_replicas.len()
            ));
        }
    }

    /// The logs that no other replica will replace.
    fn select_logs<'i>(
        &self,
        image: &'i Image,
        broker: BrokerId,
    ) -> io::Result<Vec<ExpectedLog<'i>>> {
        let mut logs = Vec::from_iter(last_replicas(image, broker));
        for name in self.named {
            let has_name = |id| *name == partition_name(image, id);
            let mut replicas = image.replicas_on(broker);
            let log = replicas.find(|hosted| hosted.replica.initialized && has_name(hosted.id));
            let missing = || io::Error::other(format!("this broker has no replica of {name}"));
            logs.push(log.ok_or_else(missing)?);
        }
        logs.sort_by_key(|hosted| hosted.id);
        logs.dedup_by_key(|hosted| hosted.id);
        let floors = floors::read(self.root)?;
        Ok(logs
            .into_iter()
            .map(|log| ExpectedLog::new(log, &floors))
            .collect())
    }

    /// Only the cluster id cannot be derived from the metadata. It is the name of the default object store's directory.
    fn recreate_identity(&mut self, image: &Image) -> io::Result<DataDirectoryIdentity> {
        let brokers = Vec::from_iter(image.brokers().map(|(id, _)| id));
        let [broker] = brokers[..] else {
            return Err(io::Error::other(format!(
                "{IDENTITY_NAME} is lost, and this is not the only broker: move the data directory away and start \
                 with `seed_brokers` to rebuild it from the others"
            )));
        };
        let known = match &list_names(&store_drive(self.members)?.path.join(DEFAULT_DIRECTORY))?[..]
        {
            [name] => u128::from_str_radix(name, 16).ok().map(u128::to_be_bytes),
            _ => None,
        };
        let identity = DataDirectoryIdentity {
            drive: None,
            cluster: ClusterId(known.unwrap_or_else(random_id)),
            broker,
            created_at_ms: clock::wall().0,
            store: None,
        };
        if !self.is_dry_run {
            self.preserve_path(self.root, IDENTITY_NAME)?;
            write_durably(self.root, IDENTITY_NAME, &identity.encode())?;
        }
        let consequence = match known {
            Some(_) => "it is written again with the same cluster id",
            None => {
                "the cluster has a new id, and objects that are stored under the old one are out of reach"
            }
        };
        let finding = format!("{IDENTITY_NAME} is missing or was replaced: {consequence}");
        self.report.files.push(finding);
        Ok(identity)
    }

    fn recreate_object_store(&mut self, image: &Image, cluster: ClusterId) -> io::Result<()> {
        let missing = missing_directory(&store_drive(self.members)?.path, image, cluster);
        let has_default_store = image.brokers().count() == 1 && self.members.drives.len() == 1;
        if has_default_store && let Some(directory) = missing {
            if !self.is_dry_run {
                create_all(&directory)?;
            }
            self.report.files.push(format!(
                "{} is missing: without `object_store_url`, all tiered segments and large payloads are lost",
                directory.display()
            ));
        }
        Ok(())
    }

    fn report_rollback(&mut self, image: &Image) -> io::Result<()> {
        let mut unknown = list_names(&self.root.join(TOPICS_NAME))?;
        unknown.retain(|name| parse_topic_id(name).is_some_and(|id| image.topic(id).is_none()));
        let verb = if metadata_store::is_stale(self.root)? {
            "may be"
        } else {
            "is"
        };
        self.report.files.push(format!(
            "{} {verb} an older copy: later changes to topics, users and settings are lost. \
             These directories in {TOPICS_NAME}/ are no longer served: {unknown:?}",
            metadata_store::path(self.root).display()
        ));
        Ok(())
    }

    fn report_partition(
        &mut self,
        image: &Image,
        id: PartitionId,
        cause: Option<String>,
        salvaged: &Salvaged,
    ) -> io::Result<()> {
        let name = image.topic(id.topic).map(qualified_name);
        let bounds = |range: &std::ops::Range<Offset>| (range.start.get(), range.end.get());
        let loss = PartitionLoss {
            topic: name.unwrap_or_default().into_owned(),
            partition: id.partition.get(),
            cause,
            lost_offsets: salvaged.lost.iter().map(bounds).collect(),
            end_offset: salvaged.end.get(),
        };
        // If this run is interrupted, the next one finds the log intact.
        if loss.cause.is_some() && !self.is_dry_run {
            create_all(&self.lost)?;
            let path = self.lost.join(REPORT_NAME);
            let mut file = File::options().create(true).append(true).open(path)?;
            writeln!(file, "{}", serde_json::to_string(&loss)?)?;
            file.sync_data()?;
        }
        self.report.partitions.push(loss);
        Ok(())
    }

    fn rebuild(
        &self,
        log: &ExpectedLog<'_>,
        epoch_max: Option<LeaderEpoch>,
        root: &Path,
        disk: &LogDisk<'_>,
    ) -> io::Result<Salvaged> {
        let id = log.id;
        let mut perform = |request: DiskRequest| {
            let changed = match &request {
                DiskRequest::Remove { files, .. } => files.clone(),
                DiskRequest::Replace { file, .. } | DiskRequest::Truncate { file, .. } => {
                    vec![file.file]
                }
                _ => Vec::new(),
            };
            for file in changed {
                if matches!(
                    file,
                    LogFile::Segment(_) | LogFile::StagedSegment(_) | LogFile::State
                ) {
                    let preserved = self.preserve(
                        root,
                        FileId {
                            partition: id,
                            file,
                        },
                    );
                    preserved.map_err(|error| DiskError::Failed(error.to_string()))?;
                }
            }
            disk.perform(request)
        };
        let mut log = log.open(&mut perform);
        log.epoch_max = epoch_max.unwrap_or(log.epoch_max);
        let failed = |error: String| io::Error::other(format!("failed to rebuild {id}: {error}"));
        let salvaged = log.rebuild().map_err(|error| failed(error.to_string()))?;
        if !self.is_dry_run {
            log.recover().map_err(|error| failed(error.to_string()))?;
        }
        Ok(salvaged)
    }

    fn preserve(&self, root: &Path, file: FileId) -> io::Result<()> {
        self.preserve_path(root, &file.path())
    }

    /// Durably copies a file to `lost/`, if it exists and has no copy yet.
    fn preserve_path(&self, root: &Path, relative: &str) -> io::Result<()> {
        let original = root.join(relative);
        let copy = self.lost_on(root).join(relative);
        if self.is_dry_run || !original.try_exists()? || copy.try_exists()? {
            return Ok(());
        }
        let directory = copy.parent().unwrap_or(&self.lost);
        create_all(directory)?;
        fs::copy(&original, &copy)?;
        File::open(&copy)?.sync_all()?;
        File::open(directory)?.sync_all()
    }
}

/// A segment looks truncated if its newest records were in a lost journal, so that is named first.
fn describe_cause(cause: &Corruption, journals: &[JournalLoss]) -> String {
    match journals.iter().find(|loss| loss.partitions.is_none()) {
        Some(loss) => format!(
            "probably the loss of {}; recovery found {cause}",
            loss.cause.file
        ),
        None => cause.to_string(),
    }
}

fn reject_shared_store(problem: &str, identity: Option<DataDirectoryIdentity>) -> io::Result<()> {
    if identity.as_ref().is_some_and(metadata_store::is_shared) {
        return Err(io::Error::other(format!(
            "the metadata store {problem}, but other brokers have it: start this one with `seed_brokers`"
        )));
    }
    Ok(())
}

/// The files of the logs.
enum LogDisk<'a> {
    Writable(BlockingDisk),
    DryRun(Trial<'a>, RefCell<BTreeMap<PartitionId, Overlay>>),
}

impl LogDisk<'_> {
    fn perform(&self, request: DiskRequest) -> DiskResult {
        match self {
            Self::Writable(disk) => disk.perform(request),
            Self::DryRun(trial, overlays) => {
                let mut overlays = overlays.borrow_mut();
                let overlay = overlays.entry(request.partition()).or_default();
                trial.perform(request, overlay)
            }
        }
    }

    fn recover(&self, log: &ExpectedLog<'_>) -> Result<Offset, LogError> {
        log.open(&mut |request| self.perform(request)).recover()
    }
}

/// Performs disk requests on a core of its own, which exits when this is dropped.
struct BlockingDisk(Sender<(DiskRequest, Reply<DiskResult>)>);

impl BlockingDisk {
    fn start(root: &Path) -> io::Result<Self> {
        let (sender, requests) = bounded::<(DiskRequest, Reply<DiskResult>)>(1);
        let root = root.to_owned();
        run_core(CoreOptions::default(), move || async move {
            let disk = Disk::new(&root, OPEN_FILES_MAX);
            while let Ok((request, result)) = requests.recv().await {
                let _ = result.send(disk.perform(request).await);
            }
        })?;
        Ok(Self(sender))
    }

    fn perform(&self, request: DiskRequest) -> DiskResult {
        let (result, receiver) = reply();
        // If the core has exited, the dropped request closes `receiver`.
        drop(self.0.try_send((request, result)));
        let result = futures_lite::future::block_on(receiver);
        result.unwrap_or_else(|_| Err(DiskError::Failed(String::from("the I/O thread has exited"))))
    }
}
