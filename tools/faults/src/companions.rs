//! The processes that run beside the brokers for a whole soak: the canary, a mirror, and the
//! mirror's target cluster.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use corelog_canary::Summary;
use corelog_client::api::operations;
use corelog_cluster::{
    LocalClusterOptions, TemporaryCluster, TemporaryDirectory, find_corelog,
    remove_settings_from_environment,
};
use corelog_tools::{Error, StopRequest};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::TENANTS;
use super::api::{Api, wait_until, wait_within};
use super::cluster::{BROKERS, Cluster, create_tenant, move_leader, serve_arguments};

/// The topic and the group of the canary.
pub const CANARY: &str = "corelog-canary";
const CANARY_FLAGS: &str = "--profile=source.toml --state-dir=canary --metrics-listen=127.0.0.1:0 \
                            --interval=250ms --window=2m --timeout=60s --json";
/// Exceeds the canary's timeouts for its last publish and its last reconciliation.
const CANARY_STOP_TIMEOUT: Duration = Duration::from_secs(180);
/// The topics and groups of a round are omitted, because a mirror does not copy deletions.
const MIRROR_FLAGS: &str = "--source=source.toml --target=target.toml --interval=1s \
                            --exclude=tasks-* --exclude-group=tasks-*";
/// Runs its arguments, and terminates them when its input closes, as it does if this process is killed.
const SUPERVISOR: &str = r#"exec 3<&0; (read -r line <&3; kill $$) & exec "$@""#;

/// A command of this executable, which is killed on drop.
struct Process {
    name: &'static str,
    child: Child,
    /// The file with its standard output.
    output: PathBuf,
}

impl Process {
    /// Starts the command `name` in `directory`. Its output goes to `NAME.out` and `NAME.log` in `logs`.
    fn start(
        name: &'static str,
        arguments: &str,
        directory: &Path,
        logs: &Path,
    ) -> Result<Self, Error> {
        let output = logs.join(format!("{name}.out"));
        let corelog = find_corelog()?;
        let spawn = || {
            let mut command = Command::new("/bin/sh");
            command.args(["-c", SUPERVISOR, name]);
            command.arg(&corelog).arg(name);
            command.args(arguments.split_whitespace());
            remove_settings_from_environment(&mut command, &[]);
            command.current_dir(directory).process_group(0);
            command.stdin(Stdio::piped()).stdout(File::create(&output)?);
            command.stderr(File::create(output.with_extension("log"))?);
            command.spawn()
        };
        let child =
            spawn().map_err(|error| Error::io(format!("failed to start the {name}"), &error))?;
        Ok(Self {
            name,
            child,
            output,
        })
    }

    fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    fn failure(&self, what: &str) -> Error {
        let log = self.output.with_extension("log");
        Error::new(format!("the {} {what}; see {}", self.name, log.display()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The supervisor keeps the group's id in use even after the command has exited.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

/// The canary and the mirror of the second tenant, and a secured broker as the mirror's target.
pub struct Companions {
    canary: Process,
    mirror: Process,
    target: TemporaryCluster,
    /// The API of the target, as the tenant's admin.
    pub target_api: Api,
}

impl Companions {
    /// Starts the processes, and waits until the canary's topic is mirrored.
    pub async fn start(cluster: &Cluster, logs: &Path, stop: &StopRequest) -> Result<Self, Error> {
        let security = &cluster.security;
        let root = &cluster.directory;
        let directory = TemporaryDirectory::new(Some(&root.join("target")))?;
        let options = LocalClusterOptions {
            cores: 1,
            arguments: vec![serve_arguments(security, &directory.path)?],
            admin_settings: security.operator.clone(),
            ..LocalClusterOptions::default()
        };
        let mut target = TemporaryCluster::spawn(directory, 1, options)?;
        target.brokers.wait_until_ready(stop)?;
        let login = &security.users[1];
        let [operator, target_api] = [&security.operator, &login.http].map(|access| Api {
            access: access.clone(),
            address: target.brokers.broker_infos().swap_remove(0).http,
            errors: Rc::default(),
        });
        wait_until("the operator of the mirror's target", async || {
            let reply = operator.send(&operations::whoami()).await;
            Ok(reply.is_success())
        })
        .await?;
        create_tenant(&operator, TENANTS[1], &security.password).await?;

        for (name, bootstrap) in [
            ("source.toml", cluster.bootstrap()),
            ("target.toml", target.brokers.bootstrap()),
        ] {
            let mut options = File::options();
            options.write(true).create_new(true).mode(0o600);
            let text = format!("bootstrap = \"{bootstrap}\"\n{}", login.profile);
            let file = options.open(root.join(name));
            file.and_then(|mut file| file.write_all(text.as_bytes()))
                .map_err(|error| Error::io(format!("failed to write {name}"), &error))?;
        }
        let mut companions = Self {
            canary: Process::start("canary", CANARY_FLAGS, root, logs)?,
            mirror: Process::start(
                "mirror",
                &format!("run * {CANARY} {MIRROR_FLAGS}"),
                root,
                logs,
            )?,
            target,
            target_api,
        };
        wait_until("the mirror of the canary's topic", async || {
            companions.check()?;
            let reply = companions
                .target_api
                .send(&operations::describe_topic(CANARY))
                .await;
            Ok(reply.is_success())
        })
        .await?;
        Ok(companions)
    }

    /// Fails if a process has exited.
    pub fn check(&mut self) -> Result<(), Error> {
        for process in [&mut self.canary, &mut self.mirror] {
            if process.has_exited() {
                return Err(process.failure("exited"));
            }
        }
        let checked = self.target.brokers.check();
        checked.map_err(|_| Error::new("the target of the mirror exited"))
    }

    /// The ids of the canary, the mirror and the target.
    pub fn pids(&self) -> [u32; 3] {
        let target = self.target.brokers.broker_infos().swap_remove(0).pid;
        [self.canary.child.id(), self.mirror.child.id(), target]
    }

    /// Gives each broker a partition of the canary, so that every fault affects it. The canary would
    /// otherwise add partitions, whose files look like a leak.
    pub async fn spread_canary(cluster: &Cluster) {
        let topic = format!("{}/{CANARY}", TENANTS[1]);
        for (partition, to) in (0..).zip(BROKERS) {
            // The controller declines a broker that recently failed to commit to the partition.
            let operator = cluster.operator(to);
            operator.send(&move_leader(&topic, partition, to)).await;
        }
    }

    /// Lets the canary verify its last messages and exit. Returns its summary.
    pub async fn stop_canary(&mut self) -> Result<Summary, Error> {
        self.check()?;
        let canary = &mut self.canary;
        kill_process(Pid::from_child(&canary.child), Signal::TERM)
            .map_err(|error| Error::new(format!("failed to stop the canary: {error}")))?;
        let has_exited = async || Ok(canary.has_exited().then_some(()));
        wait_within(CANARY_STOP_TIMEOUT, "the canary to exit", has_exited).await?;
        let summary = fs::read_to_string(&canary.output).unwrap_or_default();
        serde_json::from_str(&summary).map_err(|_| canary.failure("printed no summary"))
    }

    /// Copies the log of the target, which is otherwise removed with its data.
    pub fn save_log(&self, directory: &Path) -> Result<(), Error> {
        let log = self.target.brokers.broker_infos().swap_remove(0).log_file;
        let copied = fs::copy(log, directory.join("target.log")).map(drop);
        copied.map_err(|error| Error::io("failed to save target.log", &error))
    }
}
