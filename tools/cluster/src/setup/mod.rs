//! Writes the files of a secured cluster, for `corelog cluster init` (`docs/first-cluster.md`).
//!
//! Invariants:
//! 1. No key, password or configuration is overwritten. A later run adds brokers, and takes removed ones out of the profile.
//! 2. The output directory, and that of each broker, appears atomically and is private to its owner.
//! 3. No broker receives the key of the CA, and no configuration file creates a cluster by itself.
//! 4. The file `secret` is the source of the cluster secret. A run never changes it, and gives every listed broker a copy.

mod ids;
mod plan;

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_tools::Error;

use crate::certificates::Authority;
use crate::secret::{random_hex, random_password, write_private};

pub use ids::BrokerIds;
pub use plan::{ClusterPlan, PlannedBroker};
use plan::{hosts_in, stored_setting};

const CA_NAME: &str = "corelog cluster CA";
const YEAR_S: u64 = 365 * 86_400;
const CA_LIFETIME: Duration = Duration::from_secs(10 * YEAR_S);
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(2 * YEAR_S);

/// The settings in which an existing broker must agree with the plan.
const FIXED_SETTINGS: [&str; 4] = ["broker_id", "zone", "peer_listen", "object_store_url"];

/// What [`write_files`] has created.
#[derive(Debug)]
pub struct Created {
    /// Whether the CA, the secret and the profile are new.
    pub is_new_cluster: bool,
    /// The hosts whose directories are new.
    pub hosts: Vec<String>,
    /// The hosts whose directories had an outdated copy of the secret.
    pub updated_hosts: Vec<String>,
    /// The hosts of earlier runs that the plan leaves out.
    pub removed_hosts: Vec<String>,
}

/// Writes the missing files of `plan` into `directory`, whose [`BrokerIds`] must have numbered the brokers.
///
/// # Errors
/// If the plan is invalid or contradicts the existing files, or a file cannot be written.
pub fn write_files(plan: &ClusterPlan, directory: &Path) -> Result<Created, Error> {
    plan.validate()?;
    let is_new_cluster = list(directory)?.is_empty();
    if is_new_cluster && directory.file_name().is_none() {
        return Err(Error::Usage(format!(
            "cannot create the directory {}; name a new one, such as cluster",
            directory.display()
        )));
    }
    if is_new_cluster {
        create_atomically(directory, |staging| write_shared(plan, staging))?;
    } else if !directory.join("brokers").is_dir() {
        return Err(Error::Usage(format!(
            "{} contains other files; choose a new directory",
            directory.display()
        )));
    }
    let brokers = directory.join("brokers");
    let existing = list(&brokers)?;
    let ids = BrokerIds::read(directory)?;
    if ids.excludes_all(&plan.brokers) {
        return Err(Error::Usage(format!(
            "{} belongs to a cluster with other hosts; list its brokers too, or choose a new directory",
            directory.display()
        )));
    }
    for broker in &plan.brokers {
        if existing.contains(&broker.host) {
            check_existing(plan, broker, &brokers.join(&broker.host))?;
        }
    }
    let removed_hosts = ids.unlisted(&plan.brokers);
    ids.record(&plan.brokers, directory)?;
    update_profile(plan, &removed_hosts, &directory.join("admin.toml"))?;
    let secret = read(&directory.join("secret"))?;
    let mut hosts = Vec::new();
    let mut updated_hosts = Vec::new();
    for broker in &plan.brokers {
        let copy = brokers.join(&broker.host).join("secret");
        if !existing.contains(&broker.host) {
            create_atomically(&brokers.join(&broker.host), |staging| {
                write_broker(plan, broker, directory, staging)
            })?;
            hosts.push(broker.host.clone());
        } else if !read(&copy).is_ok_and(|text| text == secret) {
            replace(&copy, &secret)?;
            updated_hosts.push(broker.host.clone());
        }
    }
    Ok(Created {
        is_new_cluster,
        hosts,
        updated_hosts,
        removed_hosts,
    })
}

/// Replaces the addresses in the profile if they include a removed broker. The operator's other changes stay.
fn update_profile(plan: &ClusterPlan, removed_hosts: &[String], path: &Path) -> Result<(), Error> {
    // The operator may keep the profile elsewhere.
    if removed_hosts.is_empty() || !path.exists() {
        return Ok(());
    }
    let profile = read(path)?;
    let is_outdated = |line: &str| {
        let addresses = stored_setting(line, "bootstrap").unwrap_or_default();
        hosts_in(addresses).any(|host| removed_hosts.contains(&host))
    };
    let Some(line) = profile.lines().find(|line| is_outdated(line)) else {
        return Ok(());
    };
    let updated = profile.replacen(line, plan.bootstrap_setting().trim_end(), 1);
    replace(path, &updated)
}

/// Replaces a private file atomically.
fn replace(path: &Path, text: &str) -> Result<(), Error> {
    let staging = staging_path(path)?;
    write_private(&staging, text)?;
    fs::rename(&staging, path).map_err(failed("write", path))
}

fn write_shared(plan: &ClusterPlan, directory: &Path) -> Result<(), Error> {
    let authority = Authority::generate(CA_NAME, Some(CA_LIFETIME))?;
    for (name, text) in [
        ("ca.pem", authority.certificate),
        ("ca.key", authority.key),
        ("secret", random_hex::<32>("the cluster secret")?),
        ("admin.password", random_password()?),
        ("admin.toml", plan.profile()),
    ] {
        write_private(&directory.join(name), &text)?;
    }
    fs::create_dir(directory.join("brokers")).map_err(failed("write", directory))
}

fn write_broker(
    plan: &ClusterPlan,
    broker: &PlannedBroker,
    shared: &Path,
    directory: &Path,
) -> Result<(), Error> {
    let authority = Authority::open(CA_NAME, &read(&shared.join("ca.key"))?)?;
    let identity = authority.issue(&[&broker.host], Some(CERTIFICATE_LIFETIME))?;
    let mut files = vec![
        ("ca.pem", read(&shared.join("ca.pem"))?),
        ("secret", read(&shared.join("secret"))?),
        ("broker.pem", identity.certificate),
        ("broker.key", identity.key),
        ("corelog.toml", plan.configuration(broker)),
        ("install", plan.install_script(broker)),
    ];
    if broker.id == 1 {
        files.push(("admin.password", read(&shared.join("admin.password"))?));
    }
    if let Some(options) = &plan.secret_store_options {
        files.push(("store-options", options.clone()));
    }
    for (name, text) in files {
        write_private(&directory.join(name), &text)?;
    }
    let script = directory.join("install");
    fs::set_permissions(&script, Permissions::from_mode(0o700)).map_err(failed("write", &script))
}

/// Prevents two brokers with the same id, and brokers with different object stores.
fn check_existing(
    plan: &ClusterPlan,
    broker: &PlannedBroker,
    directory: &Path,
) -> Result<(), Error> {
    let stored = read(&directory.join("corelog.toml"))?;
    let planned = plan.configuration(broker);
    for key in FIXED_SETTINGS {
        if stored_setting(&stored, key) != stored_setting(&planned, key) {
            return Err(Error::Usage(format!(
                "{} has another {key}; repeat the original options and zones, or choose a new directory",
                directory.display()
            )));
        }
    }
    Ok(())
}

/// An unused, hidden name beside `path`.
fn staging_path(path: &Path) -> Result<PathBuf, Error> {
    Ok(path.with_file_name(format!(".init-{}", random_hex::<8>("a file name")?)))
}

/// Creates `directory` with the files that `fill` writes. The rename fails if it has any content.
fn create_atomically(
    directory: &Path,
    fill: impl FnOnce(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let error = failed("create", directory);
    let staging = staging_path(directory)?;
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(&staging).map_err(&error)?;
    let commit = || {
        File::open(&staging)?.sync_all()?;
        fs::rename(&staging, directory)?;
        File::open(directory.join(".."))?.sync_all()
    };
    let result = fill(&staging).and_then(|()| commit().map_err(&error));
    if result.is_err() {
        // The original error is the one to report.
        _ = fs::remove_dir_all(&staging);
    }
    result
}

/// The names in a directory, which need not exist.
fn list(directory: &Path) -> Result<Vec<String>, Error> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("read", directory))?,
    };
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<_>>()
        .map_err(failed("read", directory))
}

fn read(path: &Path) -> Result<String, Error> {
    corelog_text::read_file(path).map_err(failed("read", path))
}

fn failed(action: &str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::io(format!("failed to {action} {}", path.display()), &error)
}
