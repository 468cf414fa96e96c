//! The secured three-zone cluster, and the faults that can be applied to its brokers.

use std::cell::{Cell, Ref, RefCell};
use std::fs::{self, DirEntry};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_client::admin::AdminSettings;
use corelog_client::api::cluster::{BrokerState, ClusterChange};
use corelog_client::api::tenants::CreateTenantRequest;
use corelog_client::api::users::{CreateUserRequest, Role};
use corelog_client::api::{Operation, operations};
use corelog_client::tokio::Client;
use corelog_cluster::{BrokerInfo, LocalClusterOptions, TemporaryCluster, TemporaryDirectory};
use corelog_load::generators::Target;
use corelog_load::scenario::RunningCluster;
use corelog_tools::{Error, StopRequest};
use rustix::process::Signal;

use super::api::{Api, HttpErrors, wait_for, wait_until};
use super::metrics::Metrics;
use super::proxy::{Hold, Proxy};
use super::{FaultOptions, Security, TENANTS};

/// The ids of the brokers.
pub const BROKERS: [u32; 3] = [1, 2, 3];

/// Small caches and a short producer horizon let the memory reach its final size early in a soak.
/// Short lifetimes let a row see the deletion of an object.
const SETTINGS: [&str; 7] = [
    "--memory-bytes-per-core=64MiB",
    "--tail-cache-bytes-per-core=4MiB",
    "--remote-cache-bytes-per-core=4MiB",
    "--producer-horizon-ms=180000",
    "--preallocation-bytes=256MiB",
    "--object-url-ttl-ms=6000",
    "--object-grace-ms=7000",
];

/// The partitions of `__consumer_offsets`, all of which a row moves to its victim.
pub(crate) const COORDINATOR_PARTITIONS: u32 = 16;

/// The arguments of the brokers of a cluster. Creates its object store in `directory`.
pub fn serve_arguments(security: &Security, directory: &Path) -> Result<Vec<String>, Error> {
    let store = directory.join("objects");
    fs::create_dir_all(&store).map_err(|error| Error::io(store.display(), &error))?;
    let mut arguments = security.serve_arguments.clone();
    arguments.extend(SETTINGS.map(String::from));
    arguments.push(format!("--coordinator-partitions={COORDINATOR_PARTITIONS}"));
    arguments.push(format!("--object-store-url=file://{}", store.display()));
    Ok(arguments)
}

/// Creates a tenant with an admin of the same name.
pub async fn create_tenant(operator: &Api, name: &str, password: &str) -> Result<(), Error> {
    let tenant = CreateTenantRequest {
        name: name.to_owned(),
        ..CreateTenantRequest::default()
    };
    operator.call(&operations::create_tenant(&tenant)).await?;
    let user = CreateUserRequest {
        name: name.to_owned(),
        tenant: Some(name.to_owned()),
        role: Some(Role::Admin),
        password: password.into(),
    };
    operator
        .call(&operations::create_user(&user))
        .await
        .map(drop)
}

/// Transfers the leadership of a partition. `topic` is qualified with its tenant.
pub fn move_leader(topic: &str, partition: u32, to: u32) -> Operation<()> {
    operations::change_cluster(&ClusterChange::MoveLeader {
        topic: topic.to_owned(),
        partition,
        to,
    })
}

/// The entries of a directory and of its subdirectories.
fn walk(directory: PathBuf) -> Vec<DirEntry> {
    let mut directories = vec![directory];
    let mut entries = Vec::new();
    while let Some(directory) = directories.pop() {
        // The brokers create and delete entries concurrently.
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            directories.push(entry.path());
            entries.push(entry);
        }
    }
    entries
}

/// The brokers behind their proxies, with their metrics and the errors of their HTTP clients.
pub struct Cluster {
    local: RefCell<TemporaryCluster>,
    proxy: Proxy,
    pub security: Security,
    pub directory: PathBuf,
    metrics: RefCell<Metrics>,
    /// The errors that the tenants' users received since [`Cluster::reset_counters`].
    pub user_errors: Rc<RefCell<HttpErrors>>,
    /// The same for the operator, who injects the faults and polls the brokers.
    pub operator_errors: Rc<RefCell<HttpErrors>>,
    /// The broker that is dead or runs with other settings.
    needs_restart: Cell<Option<u32>>,
}

impl Cluster {
    /// Starts the brokers, and blocks until they are ready.
    pub fn start(options: &FaultOptions<'_>, stop: &StopRequest) -> Result<Self, Error> {
        let directory = TemporaryDirectory::new(options.data_dir)?;
        let io_error = |error: std::io::Error| Error::io(directory.path.display(), &error);
        let path = std::path::absolute(&directory.path).map_err(io_error)?;
        let security = (options.secure)(&path)?;
        let options = LocalClusterOptions {
            cores: 1,
            arguments: vec![serve_arguments(&security, &path)?],
            is_proxied: true,
            admin_settings: security.operator.clone(),
            ..LocalClusterOptions::default()
        };
        let mut local = TemporaryCluster::spawn(directory, BROKERS.len() as u16, options)?;
        let proxy = Proxy::start(&local.brokers.broker_infos())?;
        local.brokers.wait_until_ready(stop)?;
        Ok(Self {
            local: RefCell::new(local),
            proxy,
            security,
            directory: path,
            metrics: RefCell::default(),
            user_errors: Rc::default(),
            operator_errors: Rc::default(),
            needs_restart: Cell::new(None),
        })
    }

    /// Creates the tenants, and waits until all brokers know them.
    pub async fn create_tenants(&self) -> Result<(), Error> {
        self.wait_until_healthy().await?;
        for name in TENANTS {
            create_tenant(&self.operator(1), name, &self.security.password).await?;
        }
        for id in BROKERS {
            wait_until("the users to reach all brokers", async || {
                let reply = self
                    .operator(id)
                    .send(&operations::describe_user(TENANTS[1]))
                    .await;
                Ok(reply.is_success())
            })
            .await?;
        }
        Ok(())
    }

    pub fn bootstrap(&self) -> String {
        BROKERS.map(|id| self.broker(id).kafka).join(",")
    }

    /// The brokers as the admin of the first tenant reaches them over the Kafka protocol.
    pub fn running(&self) -> RunningCluster {
        let user = &self.security.users[0];
        RunningCluster {
            target: Target {
                bootstrap: self.bootstrap(),
                client: user.client.clone(),
            },
            http: Vec::new(),
            admin: user.http.clone(),
        }
    }

    /// Connects as the admin of the first tenant.
    pub async fn connect(&self) -> Result<Client, Error> {
        let settings = self.security.users[0].client.clone();
        Ok(Client::connect(&self.bootstrap(), settings).await?)
    }

    /// Describes one of [`BROKERS`], or an added broker.
    pub fn broker(&self, id: u32) -> BrokerInfo {
        self.local
            .borrow()
            .brokers
            .broker_infos()
            .swap_remove(id as usize - 1)
    }

    pub fn operator(&self, broker: u32) -> Api {
        self.api(&self.security.operator, broker, &self.operator_errors)
    }

    /// The API of a broker as the admin of the tenant with this index in [`TENANTS`].
    pub fn user(&self, tenant: usize, broker: u32) -> Api {
        self.api(&self.security.users[tenant].http, broker, &self.user_errors)
    }

    fn api(&self, access: &AdminSettings, broker: u32, errors: &Rc<RefCell<HttpErrors>>) -> Api {
        Api {
            access: access.clone(),
            address: self.broker(broker).http,
            errors: Rc::clone(errors),
        }
    }

    pub async fn controller(&self) -> Result<u32, Error> {
        wait_for("a controller", async || {
            let status = self
                .operator(1)
                .call(&operations::describe_cluster())
                .await?;
            Ok(status.controller_id.filter(|id| BROKERS.contains(id)))
        })
        .await
    }

    pub fn metrics(&self) -> Ref<'_, Metrics> {
        self.metrics.borrow()
    }

    /// Updates the metrics of these brokers.
    pub async fn scrape(&self, brokers: &[u32]) -> Result<(), Error> {
        for &id in brokers {
            let subject = format!("the metrics of broker {id}");
            let text = wait_for(&subject, async || {
                let reply = self.operator(id).send(&operations::metrics()).await;
                // A broker omits the counters of a core that is starting or slow.
                Ok(Some(reply.body).filter(|body| body.contains("corelog_core_ready{")))
            });
            let text = text.await?;
            self.metrics.borrow_mut().record(self.broker(id).pid, &text);
        }
        Ok(())
    }

    /// Starts to count from zero, in the brokers and in the clients.
    pub async fn reset_counters(&self) -> Result<(), Error> {
        self.user_errors.take();
        self.operator_errors.take();
        self.scrape(&BROKERS).await?;
        let pids = BROKERS.map(|id| self.broker(id).pid);
        self.metrics.borrow_mut().reset(&pids);
        Ok(())
    }

    pub fn hold(&self, hold: Hold) {
        self.proxy.hold(Some(hold));
    }

    pub fn release(&self) {
        self.proxy.hold(None);
    }

    pub fn signal(&self, broker: u32, signal: Signal) -> Result<(), Error> {
        self.local.borrow_mut().brokers.signal(broker, signal)
    }

    /// Kills a broker. Its counters end at its last scrape, and its held bytes are discarded.
    pub fn kill(&self, broker: u32) -> Result<(), Error> {
        self.local.borrow_mut().brokers.kill(broker)?;
        self.proxy.set_process(broker, None);
        self.needs_restart.set(Some(broker));
        Ok(())
    }

    /// Stops a broker with SIGTERM. Its counters end before that.
    ///
    /// # Errors
    /// If it exits without having handed over its leaders.
    pub async fn stop(&self, broker: u32) -> Result<(), Error> {
        self.scrape(&[broker]).await?;
        self.signal(broker, Signal::TERM)?;
        let has_handed_over = Cell::new(false);
        wait_for("the broker to exit", async || {
            if let Some(status) = self
                .operator(broker)
                .send(&operations::describe_cluster())
                .await
                .content
            {
                let mut brokers = status.brokers.iter();
                has_handed_over
                    .set(brokers.any(|own| own.id == broker && own.leader_count == Some(0)));
            }
            Ok(self
                .local
                .borrow_mut()
                .brokers
                .has_exited(broker)?
                .then_some(()))
        })
        .await?;
        self.proxy.set_process(broker, None);
        if has_handed_over.get() {
            return Ok(());
        }
        self.kill(broker)?;
        Err(Error::new(format!("broker {broker} exited as a leader")))
    }

    /// Starts a killed broker with extra arguments, which last until [`Cluster::restore`].
    pub fn restart(&self, broker: u32, arguments: &[&str]) -> Result<(), Error> {
        self.local.borrow_mut().brokers.restart(broker, arguments)?;
        self.proxy
            .set_process(broker, Some(self.broker(broker).pid));
        Ok(())
    }

    /// Starts another broker in each zone, without a proxy. Returns their ids.
    pub fn add_brokers(&self) -> Result<Vec<u32>, Error> {
        let brokers = &mut self.local.borrow_mut().brokers;
        BROKERS.iter().map(|_| brokers.add_broker()).collect()
    }

    /// Kills brokers that have been decommissioned.
    pub fn switch_off(&self, ids: &[u32]) -> Result<(), Error> {
        let brokers = &mut self.local.borrow_mut().brokers;
        ids.iter().try_for_each(|id| brokers.kill(*id))
    }

    /// Releases all traffic, and resumes a suspended broker.
    ///
    /// # Errors
    /// If a broker has exited by itself.
    pub fn resume(&self) -> Result<(), Error> {
        self.local.borrow_mut().brokers.check()?;
        self.release();
        // A killed broker has no process to signal.
        let mut running = BROKERS
            .into_iter()
            .filter(|id| Some(*id) != self.needs_restart.get());
        running.try_for_each(|id| self.signal(id, Signal::CONT))
    }

    /// Ends all faults and waits until the cluster tolerates the next one.
    pub async fn restore(&self) -> Result<(), Error> {
        self.resume()?;
        if let Some(broker) = self.needs_restart.get() {
            self.kill(broker)?;
            self.restart(broker, &[])?;
            self.needs_restart.set(None);
        }
        for broker in self.wait_until_healthy().await? {
            let cancel = operations::change_cluster(&ClusterChange::CancelCordon { broker });
            self.operator(1).call(&cancel).await?;
        }
        Ok(())
    }

    /// Waits until every broker sees all replicas in sync. Returns the cordoned brokers.
    pub async fn wait_until_healthy(&self) -> Result<Vec<u32>, Error> {
        wait_for("all replicas to be in sync", async || {
            self.local.borrow_mut().brokers.check()?;
            let mut cordoned = Vec::new();
            for id in BROKERS {
                let Some(status) = self
                    .operator(id)
                    .send(&operations::describe_cluster())
                    .await
                    .content
                else {
                    return Ok(None);
                };
                let in_state = |state: BrokerState| {
                    let matching = status
                        .brokers
                        .iter()
                        .filter(move |broker| broker.state == state);
                    matching.map(|broker| broker.id)
                };
                cordoned = in_state(BrokerState::Cordoned).collect();
                if in_state(BrokerState::Up).count() + cordoned.len() != BROKERS.len()
                    || status.controller_id.is_none()
                    || status.partitions.leaderless != 0
                    || status.partitions.changing_leader != 0
                    || status.partitions.under_replicated != 0
                {
                    return Ok(None);
                }
            }
            Ok(Some(cordoned))
        })
        .await
    }

    /// Finds the file of an object in the store.
    pub fn find_object(&self, name: &str) -> Option<PathBuf> {
        let mut entries = walk(self.directory.join("objects")).into_iter();
        entries
            .find(|entry| entry.file_name() == name)
            .map(|entry| entry.path())
    }

    /// The disk space of the whole run, in MB (10^6 bytes).
    pub fn disk_mb(&self) -> u64 {
        let entries = walk(self.directory.clone()).into_iter();
        let blocks = entries.filter_map(|entry| Some(entry.metadata().ok()?.blocks()));
        blocks.sum::<u64>() * 512 / 1_000_000
    }

    /// Copies the brokers' logs, which are otherwise removed with their data.
    pub fn save_logs(&self, directory: &Path) -> Result<(), Error> {
        for id in BROKERS {
            let BrokerInfo { zone, log_file, .. } = self.broker(id);
            let name = format!("zone-{zone}.log");
            fs::copy(log_file, directory.join(&name))
                .map_err(|error| Error::io(format!("failed to save {name}"), &error))?;
        }
        Ok(())
    }
}
