//! Finds the conditions under which the next start of this broker, or its next connection to another, would fail.
//!
//! A running broker keeps its configuration, its last valid files and its connections, so it works on after these have become unusable. The
//! checks repeat the steps of a start that have no side effects.
//!
//! Invariants:
//! 1. A check changes nothing. Its result is only reported.
//! 2. A problem never quotes a secret, because monitors can read it.

mod core_ports;
mod log_files;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use corelog_control::Control;
use corelog_control::handshake::Secrets;
use corelog_engine::controller::last_replicas;
use corelog_engine::drive::{DriveIndex, DriveState};
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::identity_file::DataDirectoryIdentity;
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use futures_util::future::{join, join_all};
use tokio::sync::watch;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::SupportOptions;
use super::controller::send_to_broker;
use super::drive_requests;
use super::drives::Drives;
use super::health_monitor::HealthMonitor;
use super::token_keys::{self, LastLoad};
use crate::data_directory::DataDirectory;
use crate::data_directory::drives::next_start;
use crate::data_directory::objects::{DEFAULT_DIRECTORY, contains_files, required_directory};
use crate::mesh::{CoreSenders, PEER_LISTENER};
use crate::password_hashing::read_password_file;
use crate::settings::{ClusterOptions, Settings, optional_path};
use crate::tls::files::TlsFiles;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// A check that takes longer is reported, because a start would hang on the same file.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// Valid options of the object store are checked only in one of this many rounds, because that loads the system's CAs.
const STORE_CHECK_ROUNDS: u64 = 20;

/// Every peer is checked once in this many rounds.
const PASS_ROUNDS: usize = 10;

/// The settings of a start, which can become invalid while the broker runs.
#[derive(Clone, Debug)]
pub struct StartSettings {
    /// The settings.
    pub settings: Settings,
    /// The addresses and the secret that follow from them, or `None` for a standalone broker.
    pub cluster: Option<ClusterOptions>,
}

impl StartSettings {
    /// Whether the broker has seed brokers, from which it can rebuild its metadata store.
    fn has_seeds(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| !cluster.seed_brokers.is_empty())
    }
}

/// Reads the configuration as the next start would. It may block.
#[derive(Clone)]
pub struct SettingsLoader(pub Arc<dyn Fn() -> Result<StartSettings, String> + Send + Sync>);

impl fmt::Debug for SettingsLoader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SettingsLoader")
    }
}

/// Whether `path` is a pipe or a device, whose contents cannot be read a second time.
pub fn is_read_once(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|file| !file.is_file() && !file.is_dir())
}

/// The inputs of the check of the next start.
#[derive(Clone, Debug)]
pub(crate) struct Preflight {
    pub(crate) running: StartSettings,
    /// `None` if the settings cannot change.
    pub(crate) loader: Option<SettingsLoader>,
    pub(crate) token_keys: Option<LastLoad>,
}

/// Fails if a working drive is `removed` before it has been drained.
async fn reject_undrained(
    drives: &Drives,
    removed: &[String],
    cores: &CoreSenders,
) -> Result<(), String> {
    let statuses = drives.statuses();
    let contents = if statuses.iter().any(|status| status.is_draining) {
        drive_requests::contents(statuses.len(), cores, None)
            .await
            .unwrap_or_default()
    } else {
        Vec::new()
    };
    for (index, (drive, status)) in drives.list().iter().zip(&statuses).enumerate() {
        if status.state == DriveState::Failed || !removed.contains(&drive.id.to_string()) {
            continue;
        }
        let is_drained = status.is_draining
            && contents
                .get(index)
                .is_some_and(|content| content.replicas + content.incoming == 0);
        if !is_drained {
            return Err(format!(
                "{} is in `removed_drives` but still in use: run `corelog cluster drive drain` and wait until it is empty",
                drive.path.display()
            ));
        }
    }
    Ok(())
}

impl Preflight {
    /// Returns the settings of the next start, or its first error. Blocks. `store_directory` is what a start with the default
    /// object store needs, relative to the drive. `secrets` are those in use, unless the broker is standalone.
    fn check(
        &self,
        drives: &Drives,
        secrets: Option<&Secrets>,
        store_directory: Option<PathBuf>,
        checks_store: bool,
    ) -> Result<StartSettings, String> {
        let running = &self.running;
        let next = match &self.loader {
            Some(SettingsLoader(load)) => load()?,
            None => running.clone(),
        };
        let settings = &next.settings;
        if settings.broker_id != running.settings.broker_id {
            return Err(format!(
                "broker_id is now {}, but the data directory belongs to broker {}",
                settings.broker_id, running.settings.broker_id
            ));
        }
        let has_secrets = |secrets: &Secrets| {
            let cluster = next.cluster.as_ref();
            cluster.is_some_and(|cluster| cluster.secrets.work_with(secrets))
        };
        if !secrets.is_none_or(has_secrets) {
            return Err(String::from(
                "the configuration no longer has the secret that the running brokers use; restore peer_listen and cluster_secret_file",
            ));
        }
        let mut current = drives.list().to_vec();
        for (drive, status) in current.iter_mut().zip(drives.statuses()) {
            drive.is_failed = status.state == DriveState::Failed;
        }
        next_start::check(&current, settings.drive_paths(), &settings.removed_drives)
            .map_err(|error| error.to_string())?;
        if let [only] = drives.list()
            && settings.object_store_url.is_empty()
        {
            let has_default_store = settings.drive_paths().len() == 1 && next.cluster.is_none();
            if !has_default_store && contains_files(&only.path.join(DEFAULT_DIRECTORY)) {
                return Err(String::from(
                    "the default object store is in use, but a broker with several drives or with peer_listen has none; set object_store_url",
                ));
            }
            if has_default_store
                && let Some(directory) = store_directory.map(|name| only.path.join(name))
                && directory.try_exists().is_ok_and(|exists| !exists)
            {
                return Err(format!(
                    "{} is missing, but the metadata refers to objects; restore it, or set object_store_url",
                    directory.display()
                ));
            }
        }
        TlsFiles::check(settings, next.cluster.as_ref())?;
        if let Some(path) = optional_path(&settings.initial_operator_password_file)
            && !is_read_once(path)
        {
            read_password_file(path)
                .map_err(|error| format!("invalid initial_operator_password_file: {error}"))?;
        }
        if settings.accepts_tokens() {
            token_keys::check(settings, self.token_keys.as_ref())
                .map_err(|error| format!("failed to load oauth_jwks: {error}"))?;
        }
        if checks_store && !settings.object_store_url.is_empty() {
            settings
                .store_options()
                .check()
                .map_err(|error| format!("failed to configure the object store: {error}"))?;
        }
        Ok(next)
    }
}

/// The current results of the checks.
#[derive(Debug, Default)]
pub(super) struct Findings {
    start: Option<String>,
    /// Only those that are online. The health reports the others anyway.
    drives: BTreeMap<DriveIndex, DriveFindings>,
    connections: BTreeMap<BrokerId, String>,
}

#[derive(Debug, Default)]
struct DriveFindings {
    start: Option<String>,
    lost_file: Option<String>,
}

impl Findings {
    /// Each continues a sentence that starts with the name of the broker.
    pub(super) fn describe(&self) -> impl Iterator<Item = String> {
        let start = self
            .start
            .iter()
            .chain(self.drives.values().flat_map(|drive| &drive.start))
            .map(|error| format!("cannot be restarted: {error}"));
        let connections = self.connections.iter();
        let files = self
            .drives
            .values()
            .flat_map(|drive| &drive.lost_file)
            .map(|file| format!("has lost a file that its next start needs: {file}"));
        start.chain(files).chain(
            connections.map(|(peer, error)| format!("cannot reconnect to broker {peer}: {error}")),
        )
    }
}

/// Starts the checks on the current runtime.
pub(super) fn spawn(
    options: &SupportOptions,
    control: &Control,
    cores: &CoreSenders,
    health: &HealthMonitor,
) {
    let identity = options.identity;
    let inputs = (
        options.preflight.clone(),
        options.drives.clone(),
        control.clone(),
        cores.clone(),
    );
    let secrets = options.peers.as_ref().map(|peers| peers.secrets.clone());
    let check = move |checks_store| {
        let secrets = secrets.as_ref().map(|secrets| secrets.borrow().clone());
        let (preflight, drives, control, cores) = inputs.clone();
        async move {
            let store_directory = match preflight.running.cluster {
                Some(_) => None,
                None => control.read(|image| required_directory(image, identity.cluster)),
            };
            let checked = drives.clone();
            let next = spawn_blocking(move || {
                preflight.check(&checked, secrets.as_ref(), store_directory, checks_store)
            });
            let has_last_replica =
                || control.read(|image| last_replicas(image, identity.broker).next().is_some());
            Ok(match next.await? {
                Ok(next) if next.settings.removed_drives.is_empty() => Ok(()),
                // The other brokers can rebuild the metadata store and all replicas.
                Ok(next) if next.has_seeds() && !has_last_replica() => Ok(()),
                Ok(next) => reject_undrained(&drives, &next.settings.removed_drives, &cores).await,
                Err(error) => Err(error),
            })
        }
    };
    tokio::spawn(watch_start(
        check,
        CHECK_TIMEOUT,
        None,
        health.findings.clone(),
    ));
    for drive in DriveIndex::all(options.drives.list().len()) {
        tokio::spawn(watch_drive(
            options.drives.clone(),
            drive,
            identity,
            cores.clone(),
            health.findings.clone(),
        ));
    }
    if options.peers.is_some() {
        tokio::spawn(watch_connections(
            control.clone(),
            identity.broker,
            health.findings.clone(),
        ));
    }
}

/// Checks a drive whenever it is online. One that hangs delays no other check.
async fn watch_drive(
    drives: Drives,
    drive: DriveIndex,
    identity: DataDirectoryIdentity,
    cores: CoreSenders,
    findings: watch::Sender<Findings>,
) {
    let root = drives.list()[drive.get()].path.clone();
    let mut scan = log_files::Scan::new(drive, root.clone(), cores.len());
    let check =
        move || DataDirectory::check_reopen(&root, identity).map_err(|error| error.to_string());
    while drives.statuses()[drive.get()].state != DriveState::Failed {
        let start = watch_start(
            |_| spawn_blocking(check.clone()),
            CHECK_TIMEOUT,
            Some(drive),
            findings.clone(),
        );
        let checks = join(start, log_files::watch_files(&mut scan, &cores, &findings));
        let _ = drives.while_online(drive, async { Ok(checks.await) }).await;
        findings.send_modify(|findings| {
            findings.drives.remove(&drive);
        });
        sleep(CHECK_INTERVAL).await;
    }
}

/// Repeats the check of a `drive`, or that of the settings.
async fn watch_start<F: Future<Output = Result<Result<(), String>, JoinError>>>(
    check: impl Fn(bool) -> F,
    limit: Duration,
    drive: Option<DriveIndex>,
    findings: watch::Sender<Findings>,
) {
    let report = |problem| {
        findings.send_modify(|findings| match drive {
            Some(drive) => findings.drives.entry(drive).or_default().start = problem,
            None => findings.start = problem,
        })
    };
    let mut previous: Option<String> = None;
    for round in 1..=u64::MAX {
        sleep(CHECK_INTERVAL).await;
        let checks_store = previous.is_some() || round.is_multiple_of(STORE_CHECK_ROUNDS);
        let mut running = pin!(check(checks_store));
        let finished = match timeout(limit, &mut running).await {
            Ok(finished) => finished,
            Err(_) => {
                let problem = format!("its files could not be read within {limit:?}");
                report(Some(problem));
                running.await
            }
        };
        let result = finished.unwrap_or_else(|error| Err(error.to_string()));
        let problem = result.err();
        match (&previous, &problem) {
            (None, Some(error)) => tracing::warn!(error, "this broker cannot be restarted"),
            (Some(_), None) => tracing::info!("this broker can be restarted again"),
            _ => {}
        }
        previous.clone_from(&problem);
        report(problem);
    }
}

/// Whether the peer at `index` of `peers` is checked in a round.
fn is_due(index: usize, peers: usize, round: usize) -> bool {
    let rounds = peers.clamp(1, PASS_ROUNDS);
    index % rounds == round % rounds
}

/// A new connection that failed.
struct Refusal {
    /// The core whose port failed, which the next check tries first.
    core: Option<u16>,
    error: String,
}

/// Each round connects to the peers that are due, and to those that failed. Only a repeated failure is reported, because a peer
/// may have started between the two steps of a check.
async fn watch_connections(control: Control, local: BrokerId, findings: watch::Sender<Findings>) {
    let mut failed = BTreeMap::<BrokerId, Refusal>::new();
    let mut interval = sleep(CHECK_INTERVAL);
    // Different starting points let some broker check each peer in almost every round.
    for round in local.get() as usize..=usize::MAX {
        interval.await;
        interval = sleep(CHECK_INTERVAL);
        let mut peers: Vec<BrokerId> = control.members().into_iter().map(|(id, ..)| id).collect();
        peers.retain(|id| *id != local);
        let mut checks = Vec::new();
        for (index, peer) in peers.iter().enumerate() {
            let refusal = failed.get(peer);
            if refusal.is_some() || is_due(index, peers.len(), round) {
                checks.push(reconnection_error(
                    &control,
                    *peer,
                    refusal.and_then(|refusal| refusal.core),
                ));
            }
        }
        let results = join_all(checks).await;
        let previous = std::mem::replace(&mut failed, results.into_iter().flatten().collect());
        let repeated = failed
            .iter()
            .filter(|(peer, _)| previous.contains_key(*peer))
            .map(|(peer, refusal)| (*peer, refusal.error.clone()))
            .collect();
        findings.send_modify(|findings| findings.connections = repeated);
    }
}

/// The error of a new connection to `peer`, provided that the existing one works. Otherwise the peer is reported as unreachable.
async fn reconnection_error(
    control: &Control,
    peer: BrokerId,
    suspect: Option<u16>,
) -> Option<(BrokerId, Refusal)> {
    let health = || send_to_broker(control.clone(), peer, ControllerMessage::Health);
    if let Err(error) = control.check_connection(peer).await {
        let error = error.to_string();
        return health()
            .await
            .map(|_| (peer, Refusal { core: None, error }));
    }
    let (first, cores) = control.read(|image| {
        let broker = image
            .broker(peer)
            .filter(|broker| !broker.fenced && !broker.stopping)?;
        Some((broker.address(PEER_LISTENER)?.clone(), broker.cores()))
    })?;
    let error = core_ports::check(&first, cores, suspect).await.err()?;
    // A broker reports its load only while all its cores respond, and they listen before they do.
    let is_listening = matches!(
        health().await?,
        ControllerResponse::Health(_, _, Some(_), _)
    );
    is_listening.then_some((peer, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_peers_are_checked_within_30_seconds_and_a_tenth_at_a_time() {
        let rounds = 7..7 + 30 / CHECK_INTERVAL.as_secs() as usize;
        for peers in [1_usize, 2, 11, 29] {
            let due = |round| (0..peers).filter(move |index| is_due(*index, peers, round));
            assert!(
                rounds
                    .clone()
                    .all(|round| due(round).count() <= peers.div_ceil(10))
            );
            let checked = std::collections::BTreeSet::from_iter(rounds.clone().flat_map(due));
            assert_eq!(checked.len(), peers);
        }
    }

    #[tokio::test]
    async fn check_that_hangs_or_panics_is_reported() {
        let (findings, mut reported) = watch::channel(Findings::default());
        let disk = Arc::new(tokio::sync::Mutex::new(()));
        let hang = Arc::clone(&disk).lock_owned().await;
        let check = move || {
            drop(disk.blocking_lock());
            panic!("a defect");
        };
        let check = move |_| spawn_blocking(check.clone());
        tokio::spawn(watch_start(check, Duration::ZERO, None, findings));
        let mut expect = async |text| {
            let found =
                reported.wait_for(|found| found.describe().any(|line| line.contains::<&str>(text)));
            assert!(
                timeout(Duration::from_secs(120), found)
                    .await
                    .unwrap()
                    .is_ok()
            );
        };
        expect("could not be read").await;
        drop(hang);
        expect("panicked").await;
    }
}
