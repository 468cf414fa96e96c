//! Finds the drive of each log. A drive that returns after a failure may have the predecessors of logs that were rebuilt elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use corelog_engine::disk::{FileId, LogFile, directory_path};
use corelog_engine::drive::DriveIndex;
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::log::stored_identity;
use corelog_engine::metadata::{Image, Replica};

use super::drives::{Drive, is_device_error};
use super::{TOPICS_NAME, list_names, parse_partition_index, parse_topic_id};

/// The result of [`locate_logs`].
#[derive(Debug, Default)]
pub(crate) struct LogLocations {
    /// The directory that each partition uses. Empty if there is only one drive.
    pub current: BTreeMap<PartitionId, DriveIndex>,
    /// The other directories.
    pub outdated: BTreeSet<(PartitionId, DriveIndex)>,
}

/// A failure of [`locate_logs`].
#[derive(Debug)]
pub(crate) struct LocateError {
    pub error: io::Error,
    /// The drive whose device has returned the error.
    pub faulty: Option<DriveIndex>,
}

/// How well a directory fits the replica in the metadata.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    OtherLog,
    Unknown,
    OtherCreator,
    Exact,
}

/// The partitions that have a directory on a drive.
pub(super) fn list_logs(root: &Path) -> io::Result<BTreeSet<PartitionId>> {
    let topics = root.join(TOPICS_NAME);
    let mut logs = BTreeSet::new();
    for name in list_names(&topics)? {
        if let Some(topic) = parse_topic_id(&name) {
            let names = list_names(&topics.join(name))?;
            let indexes = names.iter().filter_map(|name| parse_partition_index(name));
            logs.extend(indexes.map(|partition| PartitionId { topic, partition }));
        }
    }
    Ok(logs)
}

/// Locates the directories of the partitions in `image`. Fails if two drives have the same log.
pub(crate) fn locate_logs(
    drives: &[Drive],
    image: &Image,
    broker: BrokerId,
) -> Result<LogLocations, LocateError> {
    let unreadable = |index: DriveIndex, error: io::Error| LocateError {
        faulty: is_device_error(&error).then_some(index),
        error: drives[index.get()].explain(error),
    };
    let mut found: BTreeMap<PartitionId, Vec<DriveIndex>> = BTreeMap::new();
    for (index, drive) in DriveIndex::all(drives.len()).zip(drives) {
        if drives.len() > 1 && !drive.is_failed {
            for id in drive
                .run(list_logs)
                .map_err(|error| unreadable(index, error))?
            {
                found.entry(id).or_default().push(index);
            }
        }
    }
    found.retain(|id, _| image.partition(*id).is_some());
    let has_failed_drive = drives.iter().any(|drive| drive.is_failed);
    let mut locations = LogLocations::default();
    let mut ambiguous: BTreeMap<DriveIndex, Vec<(PartitionId, Replica)>> = BTreeMap::new();
    for (id, candidates) in found {
        let is_ambiguous = candidates.len() > 1 || has_failed_drive;
        let replica = match image.replica(id, broker) {
            Some(replica) if is_ambiguous => replica,
            _ => {
                locations.current.insert(id, candidates[0]);
                continue;
            }
        };
        for index in candidates {
            ambiguous.entry(index).or_default().push((id, *replica));
        }
    }
    let mut fits = BTreeMap::new();
    for (index, logs) in ambiguous {
        let fit_all = move |root: &Path| -> io::Result<Vec<_>> {
            let fit_one = |(id, replica)| Ok((id, replica, fit(root, id, &replica)?));
            logs.into_iter().map(fit_one).collect()
        };
        let of_drive = drives[index.get()].run(fit_all);
        for (id, replica, fit) in of_drive.map_err(|error| unreadable(index, error))? {
            let (_, ranked) = fits.entry(id).or_insert((replica, Vec::new()));
            ranked.push((fit, index));
        }
    }
    for (id, (replica, mut ranked)) in fits {
        ranked.sort();
        // A wrong choice would lose the records of an only replica, so only an exact fit can decide.
        let is_only_voter = image
            .partition(id)
            .is_some_and(|partition| !partition.has_voter_besides(broker));
        if let [.., (next_best, first), (best, second)] = ranked[..]
            && (next_best == best
                || (is_only_voter && (next_best, best) == (Fit::Unknown, Fit::OtherCreator)))
            && best != Fit::OtherLog
            && replica.initialized
        {
            let [first, second] =
                [first, second].map(|drive| drives[drive.get()].path.join(directory_path(&id)));
            let error = io::Error::other(format!(
                "{} and {} may be copies of the same log: compare them with `corelog log verify`, and remove the older one",
                first.display(),
                second.display()
            ));
            return Err(LocateError {
                error,
                faulty: None,
            });
        }
        // The log that the metadata names may be on the failed drive.
        let best = ranked.pop_if(|(fit, _)| *fit != Fit::OtherLog || !has_failed_drive);
        // A log of another creator is neither used nor removed until that drive is back or removed.
        let best = best.filter(|(fit, _)| {
            !(*fit == Fit::OtherCreator && has_failed_drive && replica.initialized)
        });
        locations.current.extend(best.map(|(_, drive)| (id, drive)));
        locations
            .outdated
            .extend(ranked.into_iter().map(|(_, drive)| (id, drive)));
    }
    Ok(locations)
}

fn fit(root: &Path, partition: PartitionId, replica: &Replica) -> io::Result<Fit> {
    let state = FileId {
        partition,
        file: LogFile::State,
    };
    let stored = match fs::read(root.join(state.path())) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => stored_identity(&read?),
    };
    Ok(match stored {
        None => Fit::Unknown,
        Some((log_id, _)) if log_id != replica.log_id => Fit::OtherLog,
        Some((_, creator)) if creator != replica.creator => Fit::OtherCreator,
        Some(_) => Fit::Exact,
    })
}
