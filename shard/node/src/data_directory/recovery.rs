//! Offline recovery of a data directory after the control plane has lost its majority.
//!
//! The steps are: back up the metadata store, create a marker, rewrite the store in one transaction, write the new
//! cluster id, remove the marker. The new id makes the handshake reject all members of the previous cluster.
//!
//! Invariants:
//! 1. A broker does not start while the marker exists, so the new store never runs under the old cluster id.
//! 2. Repeating the command completes an interrupted recovery and does not change a completed one.
//! 3. Partition logs are not modified.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use corelog_control::{METADATA_FILE_NAME, OfflineStore, supersede_copies};
use corelog_engine::disk::CONTROL_NAME;
use corelog_engine::ids::{BrokerId, ClusterId};
use corelog_engine::metadata::identity_file::DataDirectoryIdentity;
use corelog_engine::metadata::recovery::RecoveryRequest;
pub use corelog_net::http::cluster::RecoveryRecord;
use corelog_net::http::cluster::recovery_record;
use corelog_runtime::clock;

use super::drives::DriveSet;
use super::{
    DataDirectory, IDENTITY_NAME, metadata_store, read_identity, read_or_create_identity,
    write_durably,
};
use crate::randomness::random_id;

/// An empty file that exists while the store and the identity file may disagree.
const MARKER_NAME: &str = "recovery.pending";

/// Parameters of [`Survivor::recover`].
#[derive(Clone, Debug, Default)]
pub struct RecoveryOptions {
    /// Other brokers whose data directories are intact.
    pub survivors: Vec<u32>,
    /// The account that runs the command, for the audit record.
    pub operator: String,
    /// An explanation for the audit record.
    pub reason: String,
    /// Computes the audit record without applying it.
    pub is_dry_run: bool,
}

/// The locked data directory of a stopped broker.
pub struct Survivor {
    path: PathBuf,
    identity: DataDirectoryIdentity,
    store: OfflineStore,
    _drives: DriveSet,
}

impl Survivor {
    /// Locks the directory and opens its metadata store.
    ///
    /// # Errors
    /// If the broker is running, or the identity file or the store is missing or unreadable.
    pub fn open(path: &Path) -> io::Result<Self> {
        let store = metadata_store::path(path);
        if !DataDirectory::exists(path) || !store.try_exists()? {
            return Err(io::Error::other(format!(
                "{IDENTITY_NAME} or control/{METADATA_FILE_NAME} is missing: pass the data directory of a surviving broker"
            )));
        }
        // A directory of an unsupported version must stay untouched.
        read_identity(path)?;
        // The next start copies the store and the identity from the first drive to the others.
        let drives = DriveSet::open_offline(path)?;
        let path = &drives.members.home().to_owned();
        let store = metadata_store::path(path);
        Ok(Self {
            _drives: drives,
            identity: read_or_create_identity(path, BrokerId::ZERO, None, clock::wall())?,
            store: OfflineStore::open(&store).map_err(io::Error::other)?,
            path: path.to_owned(),
        })
    }

    /// Makes this broker the only member of the control plane and returns the audit record, along with
    /// the names of the partitions that have no surviving replica.
    ///
    /// # Errors
    /// If the options are invalid, the broker never depended on other voters, or the disk fails.
    pub fn recover(self, options: RecoveryOptions) -> io::Result<(RecoveryRecord, Vec<String>)> {
        let broker = self.identity.broker;
        let stored = self.store.replay().map_err(io::Error::other)?;
        let needs_rewrite = !stored.is_only_voter(broker);
        let mut image = stored.image.clone();
        let others = options.survivors.into_iter().map(BrokerId);
        let survivors: BTreeSet<_> = others.chain([broker]).collect();
        if needs_rewrite {
            let request = RecoveryRequest {
                time: clock::wall(),
                operator: options.operator,
                reason: options.reason,
                previous_cluster: self.identity.cluster,
                cluster: ClusterId(random_id()),
                survivors: survivors.clone(),
            };
            let recovered = image.recover(request, stored.last_index(), &mut random_id);
            image = recovered.map_err(|rejection| io::Error::other(rejection.detail))?;
        }
        let Some(recovery) = image.recoveries().last() else {
            return Err(io::Error::other(format!(
                "broker {broker} is the only voter of its control plane and needs no recovery: start it"
            )));
        };
        if recovery.request.survivors != survivors {
            let listed: Vec<u32> = recovery
                .request
                .survivors
                .iter()
                .map(|id| id.get())
                .collect();
            let previous = recovery.request.previous_cluster;
            return Err(io::Error::other(format!(
                "this directory was already recovered with survivors {listed:?}. To change them before the broker is \
                 started, copy metadata-{previous}.backup to control/{METADATA_FILE_NAME} and \
                 identity-{previous}.backup to {IDENTITY_NAME}, then repeat the command"
            )));
        }
        if !options.is_dry_run {
            if needs_rewrite {
                self.begin()?;
                let rewritten = self.store.force_single_voter(broker, &stored, &image);
                rewritten.map_err(io::Error::other)?;
            }
            self.finish(recovery.request.cluster)?;
        }
        Ok((recovery_record(recovery), image.lost_partition_names()))
    }

    /// Moves this broker to the cluster recovered from another survivor. It keeps its partition logs and fetches the
    /// metadata on its next start.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn rejoin(self, cluster: [u8; 16]) -> io::Result<()> {
        let cluster = ClusterId(cluster);
        if self.identity.cluster != cluster {
            self.begin()?;
            self.store.reset().map_err(io::Error::other)?;
        }
        self.finish(cluster)
    }

    fn begin(&self) -> io::Result<()> {
        let marker = self.path.join(MARKER_NAME);
        // With a marker the backup is complete, and the store may already have changed.
        if !marker.try_exists()? {
            let backup = self
                .path
                .join(format!("metadata-{}.backup", self.identity.cluster));
            fs::copy(metadata_store::path(&self.path), &backup)?;
            File::open(&backup)?.sync_all()?;
            write_durably(
                &self.path,
                &format!("identity-{}.backup", self.identity.cluster),
                &self.identity.encode(),
            )?;
        }
        write_durably(&self.path, MARKER_NAME, &[])?;
        supersede_copies(&self.path.join(CONTROL_NAME))
    }

    fn finish(&self, cluster: ClusterId) -> io::Result<()> {
        let identity = DataDirectoryIdentity {
            cluster,
            // The store was rewritten. The next start records it.
            store: None,
            ..self.identity
        };
        write_durably(&self.path, IDENTITY_NAME, &identity.encode())?;
        super::ignore_not_found(fs::remove_file(self.path.join(MARKER_NAME)))?;
        File::open(&self.path)?.sync_all()
    }
}

/// Enforces invariant 1.
pub(super) fn reject_interrupted(path: &Path) -> io::Result<()> {
    if path.join(MARKER_NAME).try_exists()? {
        Err(io::Error::other(
            "`corelog cluster recover` was interrupted: run it again with the same arguments",
        ))
    } else {
        Ok(())
    }
}
