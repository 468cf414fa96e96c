//! Finds the drives of a broker among its configured directories (`docs/formats.md`).
//!
//! Each drive has a list of all *members*, and the list with the highest generation applies. The first member is the *home*: the
//! broker reads its identity, metadata store and floors there, and the other drives keep copies.
//!
//! Invariants:
//! 1. A broker starts without a member only if it has recorded that drive's failure, finds it broken, or an operator has removed it.
//! 2. An empty directory becomes a member only while no member is absent, because it may be the mount point of that one.
//! 3. A list names a drive only after that drive has its own list.
//! 4. An adopted directory has the identity file of a drive before a second drive is added.
//! 5. An empty directory becomes a member only after [`format_drive`], because it may be the mount point of a missing drive.
//! 6. The metadata store is trusted only if every absent member is released. Any other may have continued the store alone.
//! 7. A start gives up the store by itself only once the other brokers have a quorum. Until then, a repaired drive loses nothing.

pub(crate) mod faults;
pub(crate) mod next_start;

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_control::store_generation;
use corelog_engine::disk::CONTROL_NAME;
use corelog_engine::drive::DRIVES_MAX;
use corelog_engine::ids::{BrokerId, ClusterId, DriveId};
use corelog_engine::metadata::DecodeError;
use corelog_engine::metadata::identity_file::{DataDirectoryIdentity, DriveList, DriveMember};
use corelog_engine::shell::ShellCommand;
use corelog_runtime::clock::Stopwatch;

use self::faults::{BrokenDrives, StartWatch};
use super::loss::LossList;
use super::metadata_store::Selection;
use super::mounts::reject_unmounted;
use super::sectors::reject_large_sectors;
use super::{
    IDENTITY_NAME, LOST_NAME, TOPICS_NAME, check_owner, create_all, list_names, lock,
    lock_unchecked, metadata_store, parse_topic_id, read_identity, reject_missing_identity,
    transfer, write_durably,
};
use crate::randomness::random_id;

/// The file of the [`DriveList`].
pub(super) const LIST_NAME: &str = "corelog.drives";

/// The empty file that [`format_drive`] creates.
const FORMATTED_NAME: &str = "corelog.formatted";

/// The file that [`probe`] writes.
const PROBE_NAME: &str = "drive-probe";

/// How long a start waits for a drive while another works.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Blocks until the seed brokers have a quorum, and returns the id of their cluster.
pub type FindCluster<'a> = &'a dyn Fn() -> io::Result<ClusterId>;

/// One data directory of a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drive {
    /// The id. It is zero on a broker that has never had several drives.
    pub id: DriveId,
    /// The absolute path. For a failed drive it is the last known one, where another drive may be mounted now.
    pub path: PathBuf,
    /// Whether it was unusable when the broker started.
    pub is_failed: bool,
    /// Whether it was being drained when the broker started.
    pub is_draining: bool,
    /// Whether the metadata store has given up its copy on this drive.
    pub is_released: bool,
    /// Watches the steps of the start.
    pub(crate) watch: StartWatch,
}

impl Drive {
    /// Runs a step of the start with [`StartWatch::run`], unless the broker has never had another drive.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.id == DriveId::ZERO {
            return step(&self.path);
        }
        self.watch.run(&self.path, step)
    }

    /// Adds the drive and the way to start without it to an I/O error. Damaged data and a lack of space have other remedies.
    pub(super) fn explain(&self, error: io::Error) -> io::Error {
        let id = self.id;
        let path = self.path.display();
        let kind = error.kind();
        if id == DriveId::ZERO
            || BrokenDrives::are_named_by(&error)
            || matches!(
                kind,
                io::ErrorKind::InvalidData | io::ErrorKind::StorageFull
            )
        {
            return error;
        }
        let message = format!(
            "{path}: {error}. If the drive cannot be repaired, take it out of `data_dirs`, and give up its data by adding {id} to `removed_drives`"
        );
        io::Error::new(kind, message)
    }

    /// Marks a drive that a start finds broken. Returns a description.
    fn fail(&mut self, error: &dyn Display) -> String {
        self.is_failed = true;
        let id = self.id;
        let path = self.path.display();
        tracing::error!(%id, %path, %error, "the drive has failed");
        format!(
            "drive {id} at {path} has failed: {error}. Repair it, or take it out of `data_dirs` and give up its data by adding {id} to `removed_drives`"
        )
    }
}

/// The drives of a broker, of which the first is the home.
#[derive(Clone, Debug, Default)]
pub struct Members {
    /// The drives.
    pub drives: Vec<Drive>,
    /// Rises with every change.
    pub generation: u64,
}

impl Members {
    /// Durably stores the list on one of the drives.
    ///
    /// # Errors
    /// File system errors.
    pub fn write_to(&self, drive: &Drive) -> io::Result<()> {
        let member = |drive: &Drive| DriveMember {
            id: drive.id,
            path: drive.path.to_string_lossy().into_owned(),
            is_failed: drive.is_failed,
            is_draining: drive.is_draining,
            is_released: drive.is_released,
        };
        let list = DriveList {
            drive: drive.id,
            generation: self.generation,
            members: self.drives.iter().map(member).collect(),
        };
        let bytes = list.encode();
        match write_durably(&drive.path, LIST_NAME, &bytes) {
            // An older list may omit a copy of the metadata store. If this write is torn, the other drives have a list.
            Err(error) if is_full(&error) && self.working().count() > 1 => {
                let mut file = File::options()
                    .write(true)
                    .open(drive.path.join(LIST_NAME))
                    .or(Err(error))?;
                file.write_all(&bytes)?;
                file.set_len(bytes.len() as u64)?;
                file.sync_all()
            }
            result => result,
        }
    }

    /// Like [`Members::write_to`], as a step of the start.
    fn write_at_start(&self, drive: &Drive) -> io::Result<()> {
        let members = self.clone();
        let target = drive.clone();
        drive.run(move |_| members.write_to(&target))
    }

    /// Makes the directory a member, without changing any drive.
    fn add(&mut self, path: &Path, watch: &StartWatch) -> Drive {
        let drive = Drive {
            id: DriveId(random_id()),
            path: path.to_owned(),
            watch: watch.clone(),
            ..Drive::default()
        };
        self.drives.push(drive.clone());
        self.generation += 1;
        drive
    }

    fn from_list(list: &DriveList) -> Self {
        let drive = |member: &DriveMember| Drive {
            id: member.id,
            path: PathBuf::from(&member.path),
            is_failed: member.is_failed,
            is_draining: member.is_draining,
            is_released: member.is_released,
            watch: StartWatch::default(),
        };
        Self {
            drives: list.members.iter().map(drive).collect(),
            generation: list.generation,
        }
    }

    /// The drives that have not failed.
    pub fn working(&self) -> impl Iterator<Item = &Drive> {
        self.drives.iter().filter(|drive| !drive.is_failed)
    }

    /// The directory of the first drive.
    pub fn home(&self) -> &Path {
        &self.drives[0].path
    }
}

/// What a directory says about itself. Either file suffices to recognize a drive.
struct Label {
    path: PathBuf,
    identity: Option<DataDirectoryIdentity>,
    list: Option<DriveList>,
}

impl Label {
    fn read(path: &Path) -> io::Result<Self> {
        fs::read_dir(path)?;
        let name = path.join(LIST_NAME);
        let list = match fs::read(&name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(DriveList::decode(&read?)),
        };
        let identity = match read_identity(path) {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            read => read,
        };
        // Without an intact identity file, only the list shows the version of the directory.
        if let Some(Err(error @ DecodeError::UnsupportedVersion { .. })) = &list
            && !matches!(identity, Ok(Some(_)))
        {
            let message = format!("{}: {error}", name.display());
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        let list = list.and_then(Result::ok);
        let identity = match identity {
            Err(_) if list.is_some() => None,
            read => read?,
        };
        if identity.is_none() && list.is_none() {
            reject_missing_identity(path)?;
        }
        Ok(Self {
            path: path.to_owned(),
            identity,
            list,
        })
    }

    fn id(&self) -> Option<DriveId> {
        let listed = self.list.as_ref().map(|list| list.drive);
        listed.or_else(|| self.identity?.drive)
    }

    fn is_empty(&self) -> bool {
        self.identity.is_none() && self.list.is_none()
    }
}

/// Checks, without writing, that `path` is not a data directory of another format version.
///
/// # Errors
/// [`io::ErrorKind::Unsupported`], with both versions and the remedy. Other faults are left to whoever opens the directory.
pub fn check_version(path: &Path) -> io::Result<()> {
    match Label::read(path) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Err(error),
        _ => Ok(()),
    }
}

/// Why a start cannot use a member.
enum Absence {
    /// It is mounted and does not work.
    Broken(String),
    /// It may work once it is mounted or configured correctly.
    Missing(String),
}

/// The contents of the configured directories.
struct Survey {
    labels: Vec<Label>,
    empty: Vec<PathBuf>,
    /// The directories that cannot be read.
    unreadable: Vec<(PathBuf, io::Error)>,
    watch: StartWatch,
}

impl Survey {
    /// Does not read the `broken` directories.
    fn new(paths: &[PathBuf], broken: &BrokenDrives) -> io::Result<Self> {
        let unbroken = paths.iter().filter(|path| broken.cause(path).is_none());
        let mut survey = Self {
            labels: Vec::new(),
            empty: Vec::new(),
            unreadable: Vec::new(),
            watch: StartWatch::new(unbroken),
        };
        for path in paths {
            let label = match broken.cause(path) {
                Some(cause) => Err(io::Error::other(cause)),
                None => survey.watch.with_timeout(path, Label::read),
            };
            match label {
                Ok(label) if label.is_empty() => survey.empty.push(label.path),
                Ok(label) => survey.labels.push(label),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => return Err(error),
                Err(error) => survey.unreadable.push((path.clone(), error)),
            }
        }
        Ok(survey)
    }

    fn find(&self, id: DriveId) -> Option<&Label> {
        self.labels.iter().find(|label| label.id() == Some(id))
    }

    /// Why a member has no label, as one of `absent` such members. A broken directory cannot say which drive it is.
    /// It counts as the one that was last seen there, or as any if no other mount can be missing.
    fn explain_absence(&self, last_path: &Path, absent: usize) -> Absence {
        let broken = self.unreadable.iter().filter(|(_, error)| is_broken(error));
        let broken = Vec::from_iter(broken.map(|(path, _)| path.as_path()));
        let has_all_mounts = self.empty.is_empty()
            && broken.len() == self.unreadable.len()
            && broken.len() >= absent;
        let describe =
            |(path, error): &(PathBuf, io::Error)| format!("{}: {error}", path.display());
        let cause = if self.unreadable.is_empty() {
            String::from("none of the directories is this drive")
        } else {
            Vec::from_iter(self.unreadable.iter().map(describe)).join("; ")
        };
        if has_all_mounts || broken.contains(&last_path) {
            Absence::Broken(cause)
        } else {
            Absence::Missing(cause)
        }
    }

    /// Whether each working drive has failed according to another. They have then run separately, and the generations of their
    /// metadata stores do not tell which ran last.
    fn has_diverged(&self, members: &Members) -> bool {
        let lists = members
            .working()
            .filter_map(|drive| self.find(drive.id)?.list.as_ref());
        let listed = lists.flat_map(|list| &list.members);
        let failed = Vec::from_iter(
            listed
                .filter(|member| member.is_failed)
                .map(|member| member.id),
        );
        members.working().all(|drive| failed.contains(&drive.id))
    }

    /// The newest list without the `removed` drives, and those drives. Every directory must be one of its members.
    fn members(&self, removed: &[String]) -> io::Result<(Members, Vec<Drive>)> {
        let lists = self
            .labels
            .iter()
            .filter_map(|label| Some((label.list.as_ref()?, &label.path)));
        let Some((newest, source)) = lists.max_by_key(|(list, _)| list.generation) else {
            return Err(invalid(format!(
                "no drive has an intact {LIST_NAME}: list all drives of this broker in `data_dirs`, and no other data directory"
            )));
        };
        let mut members = Members::from_list(newest);
        let is_removed = |drive: &mut Drive| removed.contains(&drive.id.to_string());
        let removed = members.drives.extract_if(.., is_removed).collect();
        let mut seen = Vec::new();
        for label in &self.labels {
            let path = label.path.display();
            let source = source.display();
            if !members
                .drives
                .iter()
                .any(|drive| Some(drive.id) == label.id())
            {
                return Err(invalid(format!(
                    "{path} was removed from this broker, or belongs to another broker than {source}: take it out of `data_dirs`, or empty it to add it as a new drive"
                )));
            }
            if seen.contains(&label.id()) {
                return Err(invalid(format!(
                    "{path} is a second mount or a copy of another drive: list each drive once in `data_dirs`"
                )));
            }
            seen.push(label.id());
        }
        Ok((members, removed))
    }

    fn reject_missing_mounts(&self) -> io::Result<()> {
        match self.unreadable.first() {
            Some((path, error)) => Err(invalid(format!(
                "{}: {error}. Mount the drive and create the directory with `corelog cluster drive format`, or take it out of `data_dirs`",
                path.display()
            ))),
            None => self
                .empty
                .iter()
                .try_for_each(|path| self.watch.run(path, check_new_drive)),
        }
    }
}

/// The locked drives of a broker.
#[derive(Debug)]
pub(super) struct DriveSet {
    pub members: Members,
    locks: Vec<File>,
}

impl DriveSet {
    /// Opens the drives at `paths`, adds the empty directories and forgets the `removed` drives. `identify` reads or creates
    /// the identity of a directory that is not yet a drive. `find_cluster` is `None` without seed brokers.
    /// The `broken` drives are not touched.
    pub fn open(
        paths: &[PathBuf],
        removed: &[String],
        broken: &BrokenDrives,
        broker: BrokerId,
        find_cluster: Option<FindCluster<'_>>,
        identify: impl Fn(&Path) -> io::Result<DataDirectoryIdentity>,
    ) -> io::Result<Self> {
        if let [only] = paths
            && !Label::read(only).is_ok_and(|label| label.id().is_some())
        {
            check_version(only)?;
            if !any_exists(paths) {
                reject_unmounted(only)?;
            }
            reject_large_sectors(only)?;
            create_all(only)?;
            return Self::plain(only, lock(only)?);
        }
        let paths = absolute_paths(paths)?;
        let mut survey = Survey::new(&paths, broken)?;
        for label in &survey.labels {
            if let Some(identity) = &label.identity {
                check_owner(&label.path, identity, broker)?;
            }
        }
        if survey.labels.len() <= 1 && survey.labels.iter().all(|label| label.id().is_none()) {
            survey.reject_missing_mounts()?;
            let first = survey.labels.first().map_or(&paths[0], |label| &label.path);
            let _lock = lock(first)?;
            identify(first)?;
            let mut members = Members::default();
            let drive = members.add(first, &survey.watch);
            members.write_at_start(&drive)?;
            survey = Survey::new(&paths, broken)?;
        }
        let (members, removed) = survey.members(removed)?;
        let mut set = Self::assemble(&survey, members, find_cluster)?;
        let is_present = |drive: &Drive| survey.find(drive.id).is_some();
        let has_all_members = set.members.drives.iter().all(is_present);
        // A start that fails here leaves no mark, so the removal can still be undone.
        if has_all_members {
            survey.reject_missing_mounts()?;
        }
        let may_be_stale = removed.iter().any(|drive| !drive.is_released);
        for drive in set
            .members
            .drives
            .iter_mut()
            .filter(|drive| !drive.is_failed)
        {
            drive.is_released = false;
            // The mark must be durable before a list forgets the removed drive.
            if may_be_stale {
                drive.run(metadata_store::distrust)?;
            }
        }
        let identity = set.copy_identity(&survey)?;
        if has_all_members {
            for path in &survey.empty {
                set.add(path, identity)?;
            }
            set.members.drives.sort_by_key(|drive| drive.is_failed);
        }
        // A drive that cannot store the list, because it is full, keeps an older one.
        set.members.generation += 1;
        for drive in set.members.working() {
            drive.run(|path| {
                create_all(&path.join(CONTROL_NAME))?;
                // A replica must be able to leave a drive that has no space for this directory.
                ignore_full(create_all(&path.join(transfer::OUTGOING_NAME)))
            })?;
            ignore_full(set.members.write_at_start(drive))?;
        }
        Ok(set)
    }

    /// Makes an empty directory a member. If its drive is broken, it is left to the next start.
    fn add(&mut self, path: &Path, identity: DataDirectoryIdentity) -> io::Result<()> {
        let watch = self.members.drives[0].watch.clone();
        let drive = self.members.add(path, &watch);
        let listed = drive
            .run(lock_unchecked)
            .and_then(|lock| self.members.write_at_start(&drive).map(|()| lock));
        match listed {
            Ok(lock) => self.locks.push(lock),
            Err(error) if BrokenDrives::are_named_by(&error) => {
                tracing::error!(%error, "failed to add a drive; repair it and restart the broker, or take it out of `data_dirs`");
                self.members.drives.pop();
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        // From here on, the drive's own list makes it a member, even if it breaks.
        let position = self.members.drives.len() - 1;
        let drive = &mut self.members.drives[position];
        match write_identity(drive, identity) {
            Ok(()) => tracing::info!(id = %drive.id, path = %path.display(), "added a drive"),
            Err(error) if BrokenDrives::are_named_by(&error) => {
                drive.fail(&error);
                // It has never had a copy of the metadata store.
                drive.is_released = true;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Opens all drives of the stopped broker that has one at `path`. The others must be where the broker last had them.
    pub fn open_offline(path: &Path) -> io::Result<Self> {
        let own = Label::read(&std::path::absolute(path)?).ok();
        let Some(own) = own.filter(|label| label.id().is_some()) else {
            return Self::plain(path, lock_unchecked(path)?);
        };
        let listed = own.list.iter().flat_map(|list| &list.members);
        let mut paths = Vec::from_iter(listed.map(|member| PathBuf::from(&member.path)));
        paths.sort();
        paths.dedup();
        let mut survey = Survey::new(&paths, &BrokenDrives::default())?;
        survey.labels.retain(|label| label.id() != own.id());
        survey.labels.push(own);
        let (members, _) = survey.members(&[])?;
        Self::assemble(&survey, members, None)
    }

    fn plain(path: &Path, lock: File) -> io::Result<Self> {
        let drive = Drive {
            path: std::path::absolute(path)?,
            ..Drive::default()
        };
        Ok(Self {
            members: Members {
                drives: vec![drive],
                generation: 0,
            },
            locks: vec![lock],
        })
    }

    /// Locks the members, gives the home the newest metadata store and completes interrupted moves.
    fn assemble(
        survey: &Survey,
        mut members: Members,
        find_cluster: Option<FindCluster<'_>>,
    ) -> io::Result<Self> {
        // A drive that returns must not become the home, whose other files it lacks.
        members.drives.sort_by_key(|drive| drive.is_failed);
        let is_absent = |drive: &&Drive| survey.find(drive.id).is_none();
        let absent = members.drives.iter().filter(is_absent).count();
        let mut locks = Vec::new();
        let mut failure = None;
        for drive in &mut members.drives {
            let locked = match survey.find(drive.id) {
                Some(label) => {
                    drive.path.clone_from(&label.path);
                    let is_returning = drive.is_failed;
                    let check = move |path: &Path| {
                        reject_large_sectors(path)?;
                        store_generation(&path.join(CONTROL_NAME))?;
                        list_names(&path.join(transfer::OUTGOING_NAME))?;
                        if is_returning {
                            LossList::reject_misplaced(path, None)?;
                            read_probe(path)?;
                        }
                        write_probe(path)
                    };
                    // A check that hangs must not keep the lock, which a repeated start needs.
                    let checked = survey
                        .watch
                        .with_timeout(&drive.path, lock_unchecked)
                        .and_then(|lock| {
                            survey.watch.with_timeout(&drive.path, check).map(|()| lock)
                        });
                    match checked {
                        Ok(lock) => Ok(lock),
                        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                            return Err(error);
                        }
                        Err(error) if is_broken(&error) => Err(Absence::Broken(error.to_string())),
                        Err(error) => Err(Absence::Missing(error.to_string())),
                    }
                }
                None => Err(survey.explain_absence(&drive.path, absent)),
            };
            let id = drive.id;
            let path = drive.path.display();
            let alternative = format!("give up its data by adding {id} to `removed_drives`");
            match locked {
                Ok(lock) => {
                    drive.is_failed = false;
                    locks.push(lock);
                }
                Err(Absence::Broken(error) | Absence::Missing(error)) if drive.is_failed => {
                    tracing::error!(%id, %path, %error, "continuing without a failed drive. Fix the cause and restart the broker, or {alternative}")
                }
                Err(Absence::Broken(error)) => {
                    let description = drive.fail(&error);
                    failure = failure.or((!drive.is_released).then_some(description));
                }
                Err(Absence::Missing(error)) => {
                    return Err(invalid(format!(
                        "drive {id}, last seen at {path}, is missing: {error}. Mount it and list it in `data_dirs`, or {alternative}"
                    )));
                }
            }
        }
        if locks.is_empty() {
            let cause = failure.map_or_else(String::new, |failure| format!("; {failure}"));
            return Err(invalid(format!("all drives have failed{cause}")));
        }
        members.drives.sort_by_key(|drive| drive.is_failed);
        // Each probe of a hung drive would leave a thread behind.
        let watch = StartWatch::new(members.working().map(|drive| &drive.path));
        for drive in &mut members.drives {
            drive.watch = watch.clone();
        }
        let working = Vec::from_iter(members.working());
        transfer::settle(&working, working.len() == members.drives.len())?;
        let home = select_home(survey, &mut members, failure, find_cluster)?;
        members.drives.swap(0, home);
        Ok(Self { members, locks })
    }

    /// Gives all drives the first intact identity, and returns it.
    fn copy_identity(&self, survey: &Survey) -> io::Result<DataDirectoryIdentity> {
        let stored = |drive: &Drive| survey.find(drive.id)?.identity;
        let identity = self.members.working().find_map(stored);
        let identity =
            identity.ok_or_else(|| invalid(format!("no drive has an intact {IDENTITY_NAME}")))?;
        for drive in self.members.working() {
            let is_intact = |own: DataDirectoryIdentity| {
                (own.cluster, own.drive) == (identity.cluster, Some(drive.id))
            };
            if !stored(drive).is_some_and(is_intact) {
                write_identity(drive, identity)?;
            }
        }
        Ok(identity)
    }
}

/// Returns the position of the drive whose metadata store the broker opens. If the store may be outdated, as it is after the
/// `failure` of a drive that was not released, a member of a cluster marks all copies as stale, and any other broker fails.
fn select_home(
    survey: &Survey,
    members: &mut Members,
    failure: Option<String>,
    find_cluster: Option<FindCluster<'_>>,
) -> io::Result<usize> {
    let identity = members
        .working()
        .find_map(|drive| survey.find(drive.id)?.identity);
    let cluster = find_cluster.zip(identity.filter(metadata_store::is_shared));
    let mut doubt = failure;
    if cluster.is_some() && survey.has_diverged(members) {
        doubt.get_or_insert_with(|| String::from("the drives were used without each other"));
    }
    let mut is_given_up = false;
    loop {
        if let Some(cause) = doubt {
            let Some((find_cluster, identity)) = cluster else {
                return Err(invalid(format!(
                    "the metadata store may be outdated, and only a member of a cluster with `seed_brokers` can fetch it again: {cause}"
                )));
            };
            tracing::warn!(
                cause,
                "the metadata store may be outdated; waiting for the other brokers"
            );
            let own = identity.cluster;
            let found = find_cluster()?;
            if found != own {
                return Err(invalid(format!(
                    "`seed_brokers` lead to cluster {found} instead of {own}, so the metadata store cannot be fetched again: {cause}"
                )));
            }
            // The marks are durable before a list releases the failed drives.
            for drive in &mut members.drives {
                drive.is_released = drive.is_failed;
                if !drive.is_failed {
                    drive
                        .run(metadata_store::give_up)
                        .map_err(|error| drive.explain(error))?;
                }
            }
            is_given_up = true;
        }
        doubt = Some(match metadata_store::select_copy(members, is_given_up)? {
            Selection::Home(index) => return Ok(index),
            Selection::Absent => String::from(
                "only a failed drive has a current copy: mount it, or give up its data by adding its id to `removed_drives`",
            ),
            Selection::Broken(index, error) => {
                let description = members.drives[index].fail(&error);
                members.drives.sort_by_key(|drive| drive.is_failed);
                description
            }
        });
    }
}

fn absolute_paths(paths: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    if !(1..=DRIVES_MAX).contains(&paths.len()) {
        return Err(invalid(format!(
            "`data_dirs` must have 1 to {DRIVES_MAX} directories"
        )));
    }
    paths.iter().map(std::path::absolute).collect()
}

fn write_identity(drive: &Drive, mut identity: DataDirectoryIdentity) -> io::Result<()> {
    identity.drive = Some(drive.id);
    drive.run(move |path| write_durably(path, IDENTITY_NAME, &identity.encode()))
}

/// Creates the directory `path` if necessary, and lets a broker use it as a new drive. Returns `false`, and changes nothing,
/// if it already belongs to a broker.
///
/// # Errors
/// If the host lacks a mount that is configured at or above `path`, or the file system fails.
pub fn format_drive(path: &Path) -> io::Result<bool> {
    if path.try_exists()? && !Label::read(path)?.is_empty() {
        return Ok(false);
    }
    reject_unmounted(path)?;
    reject_large_sectors(path)?;
    create_all(path)?;
    write_durably(path, FORMATTED_NAME, &[]).map(|()| true)
}

/// Checks that an empty directory may become a member.
fn check_new_drive(path: &Path) -> io::Result<()> {
    reject_large_sectors(path)?;
    reject_unformatted(path)
}

/// Enforces invariant 5. A directory with any of a broker's files passes, and is checked when it is opened.
pub(crate) fn reject_unformatted(path: &Path) -> io::Result<()> {
    for name in [
        FORMATTED_NAME,
        IDENTITY_NAME,
        LIST_NAME,
        CONTROL_NAME,
        TOPICS_NAME,
        LOST_NAME,
    ] {
        if path.join(name).try_exists()? {
            return Ok(());
        }
    }
    let path = path.display();
    let command = ShellCommand::new("cluster drive format").operand(&path);
    Err(invalid(format!(
        "{path} has no data and is not formatted: mount its drive. If the drive is new, run `{command}` once"
    )))
}

/// The former `data_dir` that a start with several `paths` would turn into a drive.
///
/// Any directory with files can decide, because [`DriveSet::open`] rejects a former `data_dir` unless all others are empty.
pub(crate) fn directory_to_adopt(paths: &[PathBuf]) -> Option<PathBuf> {
    let label = find_on_any(paths, |path| {
        Label::read(path).ok().filter(|label| !label.is_empty())
    })?;
    label.id().is_none().then_some(label.path)
}

/// Whether any of the directories belongs to a broker.
pub fn any_exists(paths: &[PathBuf]) -> bool {
    let find = |path: &Path| fs::metadata(path.join(IDENTITY_NAME)).ok();
    match paths {
        [only] => find(only).is_some(),
        _ => find_on_any(paths, find).is_some(),
    }
}

/// Checks that a drive is still in place and completes a durable write. A full drive passes.
///
/// # Errors
/// File system errors.
pub fn probe(path: &Path) -> io::Result<()> {
    match fs::metadata(path.join(IDENTITY_NAME)).and_then(|_| write_probe(path)) {
        Err(error) if is_process_limit(&error) => Ok(()),
        result => result,
    }
}

pub(super) fn is_process_limit(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM)
    )
}

/// Reads the directories and the metadata files, without which a start fails.
fn read_probe(path: &Path) -> io::Result<()> {
    let topics = path.join(TOPICS_NAME);
    let control = path.join(CONTROL_NAME);
    for name in list_names(&topics)? {
        if parse_topic_id(&name).is_some() {
            list_names(&topics.join(name))?;
        }
    }
    for name in list_names(&control)? {
        let file = control.join(name);
        if fs::metadata(&file)?.is_file() {
            io::copy(&mut File::open(file)?, &mut io::sink())?;
        }
    }
    Ok(())
}

fn write_probe(path: &Path) -> io::Result<()> {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path.join(PROBE_NAME));
    ignore_full(file.and_then(|mut file| {
        file.write_all(&random_id())?;
        file.sync_data()
    }))
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

fn ignore_full(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_full(&error) => Ok(()),
        other => other,
    }
}

/// Whether an error is a reason to continue without its drive. The others have a cheaper remedy than a rebuild.
pub(crate) fn is_device_error(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, OutOfMemory, PermissionDenied, Unsupported, WouldBlock};
    !is_full(error)
        && !is_process_limit(error)
        && !matches!(
            error.kind(),
            InvalidData | OutOfMemory | PermissionDenied | Unsupported | WouldBlock
        )
}

/// Whether an error at startup shows a drive that is mounted and does not work. An automount without its device returns `ENODEV`.
pub(super) fn is_broken(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidFilename, InvalidInput, NotADirectory, NotFound};
    is_device_error(error)
        && !matches!(error.raw_os_error(), Some(libc::ENODEV | libc::ELOOP))
        && !matches!(
            error.kind(),
            InvalidFilename | InvalidInput | NotADirectory | NotFound
        )
}

/// Runs `find` on all `paths` at once and returns the first result, so that a hung drive causes no delay.
fn find_on_any<T: Send + 'static>(paths: &[PathBuf], find: fn(&Path) -> Option<T>) -> Option<T> {
    let spawn = |path: PathBuf| std::thread::Builder::new().spawn(move || find(&path)).ok();
    let mut threads = Vec::from_iter(paths.iter().cloned().filter_map(spawn));
    let count = threads.len();
    let mut stopwatch = Stopwatch::start();
    while !threads.is_empty() && stopwatch.elapsed() < START_TIMEOUT {
        // A stall of all drives says nothing about their contents.
        if threads.len() == count {
            stopwatch = Stopwatch::start();
        }
        std::thread::sleep(Duration::from_millis(1));
        let mut finished = threads.extract_if(.., |thread| thread.is_finished());
        if let Some(found) = finished.find_map(|thread| thread.join().ok().flatten()) {
            return Some(found);
        }
    }
    None
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests;
