//! A cluster that the calibration has not started, and observes through its HTTP API.

use corelog_client::admin::{AdminClient, AdminError};
use corelog_client::api::cluster::BrokerState;
use corelog_client::api::operations;
use corelog_client::api::performance::Resources;
use corelog_client::transport::ClientSettings;
use corelog_tools::Error;
use corelog_tuning::calibration::{Brokers, Machine};

/// The brokers that can host the user's topics, and the credentials for them.
#[derive(Clone, Debug)]
pub struct ExistingCluster {
    /// The host of the first broker.
    pub machine: Machine,
    /// The number of brokers and their mean number of cores.
    pub brokers: Brokers,
    pub(super) bootstrap: String,
    pub(super) client: ClientSettings,
    admin: AdminClient,
    http_addresses: Vec<String>,
}

/// The work of the brokers during one run, in seconds.
#[derive(Debug, Default)]
pub(super) struct BusyTimes {
    pub all_cores_s: f64,
    pub busiest_core_s: f64,
    pub busiest_drive_s: f64,
}

impl ExistingCluster {
    /// Finds the brokers of `pool`, or those without one, and reads their hardware. This requires the role `operator`.
    ///
    /// # Errors
    /// If one of them is not up or does not respond, because the results would not describe the cluster.
    pub fn inspect(
        bootstrap: String,
        client: ClientSettings,
        admin: AdminClient,
        pool: Option<&str>,
    ) -> Result<Self, Error> {
        let described = admin.call(&operations::describe_cluster());
        let described =
            described.map_err(|error| Error::new(format!("cannot list the brokers: {error}")))?;
        let mut http_addresses = Vec::new();
        let mut cores = 0;
        for broker in described.brokers {
            if broker.state == BrokerState::Removed || broker.pool.as_deref() != pool {
                continue;
            }
            let (Some(address), Some(BrokerState::Up)) = (broker.http, broker.state.known()) else {
                return Err(Error::new(format!(
                    "broker {} is not up; calibrate once `corelog cluster status` shows all brokers as up",
                    broker.id
                )));
            };
            http_addresses.push(address);
            cores += u32::from(broker.cores);
        }
        let count = http_addresses.len() as u32;
        let Some(first) = sample(&admin, &http_addresses)?.into_iter().next() else {
            return Err(Error::new(
                "no broker is in the pool of your tenant; see `corelog cluster status`",
            ));
        };
        Ok(Self {
            machine: Machine {
                cpus: first.cpus,
                cpu_model: first.cpu_model,
                memory_bytes: first.memory_bytes,
                kernel: first.kernel,
            },
            brokers: Brokers {
                count,
                cores: cores.div_ceil(count),
                durability: String::new(),
                cluster_id: Some(described.cluster),
            },
            bootstrap,
            client,
            admin,
            http_addresses,
        })
    }

    pub(super) fn sample(&self) -> Result<Vec<Resources>, Error> {
        sample(&self.admin, &self.http_addresses)
    }

    pub(super) fn busy_since(&self, before: &[Resources]) -> Result<BusyTimes, Error> {
        let mut busy = BusyTimes::default();
        for (broker, earlier) in self.sample()?.iter().zip(before) {
            let elapsed_s = broker.clock_us.saturating_sub(earlier.clock_us) as f64 / 1e6;
            for fraction in broker.core_utilization(earlier) {
                busy.all_cores_s += fraction * elapsed_s;
                busy.busiest_core_s = busy.busiest_core_s.max(fraction * elapsed_s);
            }
            for fraction in broker.drive_utilization(earlier).into_iter().flatten() {
                busy.busiest_drive_s = busy.busiest_drive_s.max(fraction * elapsed_s);
            }
        }
        Ok(busy)
    }

    /// Deletes a topic if it exists. The admin client retries while the cluster is unavailable.
    pub(super) fn delete_topic(&self, topic: &str) -> Result<(), Error> {
        match self.admin.call(&operations::delete_topic(topic)) {
            Ok(()) => Ok(()),
            Err(AdminError::Rejected(problem)) if problem.status == 404 => Ok(()),
            Err(error) => Err(Error::new(format!(
                "cannot delete the calibration's topic: {error}; run `corelog topic delete {topic}`"
            ))),
        }
    }
}

fn sample(admin: &AdminClient, addresses: &[String]) -> Result<Vec<Resources>, Error> {
    let sample = |address: &String| {
        let resources = admin
            .for_broker(address)
            .call(&operations::describe_resources());
        resources.map_err(|error| {
            Error::new(format!(
                "cannot read the resources of the broker at {address}: {error}"
            ))
        })
    };
    addresses.iter().map(sample).collect()
}
