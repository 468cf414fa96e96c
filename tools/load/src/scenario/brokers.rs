//! What the brokers report about themselves over HTTP.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::{BrokerUsage, Busiest, Host, Stage};
use corelog_client::admin::AdminClient;
use corelog_client::api::cluster::BrokerState;
use corelog_client::api::drives::{DriveQuery, DriveState};
use corelog_client::api::operations;
use corelog_client::api::performance::{DriveUsage, LatencyQuery, PublishLatency, Resources};
use corelog_tools::Error;
use corelog_tuning::calibration::Machine;
use corelog_tuning::quantity::Unit;

/// How long a broker that has just started may take to measure its drives.
const SPACE_TIMEOUT: Duration = Duration::from_secs(10);
const SPACE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The zone of each broker.
pub type Zones = BTreeMap<u32, String>;

/// The counters of the brokers that responded, by id.
#[derive(Default)]
pub struct Snapshot(BTreeMap<u32, Counters>);

#[derive(Default)]
struct Counters {
    resources: Resources,
    latency: PublishLatency,
    /// The brokers that this one has lost, or that are shutting down.
    stopped_peers: BTreeSet<u32>,
}

fn stopped_peers(broker: &AdminClient) -> BTreeSet<u32> {
    let peers = broker
        .call(&operations::describe_cluster())
        .map(|cluster| cluster.brokers)
        .unwrap_or_default();
    let states = [
        BrokerState::Down,
        BrokerState::Unreachable,
        BrokerState::Stopping,
    ];
    let stopped = peers
        .iter()
        .filter(|peer| states.iter().any(|state| peer.state == *state));
    stopped.map(|peer| peer.id).collect()
}

impl Snapshot {
    /// Asks all brokers at once, and blocks until each has responded or timed out.
    pub fn take(admin: &AdminClient) -> Self {
        let ask = |broker: AdminClient| {
            let resources = broker.call(&operations::describe_resources()).ok()?;
            let latency = broker
                .call(&operations::describe_latency(&LatencyQuery::default()))
                .ok()?
                .publish;
            let stopped_peers = stopped_peers(&broker);
            Some((
                resources.broker_id,
                Counters {
                    resources,
                    latency,
                    stopped_peers,
                },
            ))
        };
        let brokers = admin
            .addresses()
            .iter()
            .map(|address| admin.for_broker(address));
        let requests: Vec<_> = brokers
            .map(|broker| thread::spawn(move || ask(broker)))
            .collect();
        Self(
            requests
                .into_iter()
                .filter_map(|request| request.join().ok()?)
                .collect(),
        )
    }

    pub fn hosts(&self, zones: &Zones) -> Vec<Host> {
        let drive_name = |drive: &DriveUsage| {
            drive
                .model
                .as_deref()
                .or(drive.device.as_deref())
                .unwrap_or("unknown")
                .to_owned()
        };
        let hosts = self.0.iter().map(|(id, Counters { resources, .. })| Host {
            name: match zones.get(id).filter(|zone| !zone.is_empty()) {
                Some(zone) => format!("broker {id} in zone {zone}"),
                None => format!("broker {id}"),
            },
            machine: Machine {
                cpus: resources.cpus,
                cpu_model: resources.cpu_model.clone(),
                memory_bytes: resources.memory_bytes,
                kernel: resources.kernel.clone(),
            },
            threads: resources.cores.len() as u32,
            drives: resources.drives.iter().map(drive_name).collect(),
        });
        hosts.collect()
    }

    /// A broker that fails an HTTP request may still replicate, so another one must confirm its stop.
    fn is_stopped(&self, id: u32) -> bool {
        !self.0.contains_key(&id)
            && self
                .0
                .values()
                .any(|other| other.stopped_peers.contains(&id))
    }

    /// The zones that responded to this snapshot, and whose brokers are all stopped in each of the `later` ones.
    pub fn zones_stopped_in(&self, later: &[Self], zones: &Zones) -> Vec<String> {
        let mut stopped: BTreeSet<&String> = self.0.keys().filter_map(|id| zones.get(id)).collect();
        for (id, zone) in zones {
            if !later.iter().all(|snapshot| snapshot.is_stopped(*id)) {
                stopped.remove(zone);
            }
        }
        stopped.into_iter().cloned().collect()
    }

    pub fn usage_since(&self, earlier: &Self) -> BrokerUsage {
        let mut latency = PublishLatency::default();
        let mut cores = Vec::new();
        let mut drives = Vec::new();
        let mut pressures = Vec::new();
        let mut steals = Vec::new();
        for (id, after) in &self.0 {
            let Some(before) = earlier.0.get(id) else {
                continue;
            };
            let named = |utilization| Busiest {
                host: format!("broker {id}"),
                utilization,
            };
            latency.merge(&after.latency.since(&before.latency));
            pressures.extend(after.resources.cpu_pressure(&before.resources).map(named));
            steals.extend(after.resources.steal(&before.resources).map(named));
            cores.extend(
                after
                    .resources
                    .core_utilization(&before.resources)
                    .into_iter()
                    .map(named),
            );
            drives.extend(
                after
                    .resources
                    .drive_utilization(&before.resources)
                    .into_iter()
                    .flatten()
                    .map(named),
            );
        }
        let ms = |us: u64| us as f64 / 1e3;
        let stages = latency
            .stages()
            .into_iter()
            .filter_map(|(name, histogram)| {
                Some(Stage {
                    name,
                    mean_ms: ms(histogram.mean_us()?),
                    p99_ms: ms(histogram.quantile_us(0.99)?),
                })
            });
        let busiest = |all: Vec<Busiest>| {
            all.into_iter()
                .max_by(|left, right| left.utilization.total_cmp(&right.utilization))
        };
        BrokerUsage {
            p99_ms: latency.total.quantile_us(0.99).map(ms),
            stages: stages.collect(),
            core: busiest(cores),
            drive: busiest(drives),
            cpu_pressure: busiest(pressures),
            steal: busiest(steals),
        }
    }
}

/// Checks that each broker can store its `needed` bytes before it starts to throttle publishers.
pub fn check_space(admin: &AdminClient, needed: &BTreeMap<u32, f64>) -> Result<(), Error> {
    let deadline = Instant::now() + SPACE_TIMEOUT;
    let mut spare = spare_bytes(admin)?;
    while let Some(broker) = needed.keys().find(|broker| !spare.contains_key(broker)) {
        if Instant::now() >= deadline {
            return Err(Error::new(format!(
                "broker {broker} did not report its disk space; check `corelog cluster health`, or pass --skip-space-check"
            )));
        }
        thread::sleep(SPACE_RETRY_DELAY);
        spare = spare_bytes(admin)?;
    }
    for (broker, bytes) in needed {
        if *bytes > spare[broker] {
            return Err(Error::new(format!(
                "the run needs {} of disk space on broker {broker}, which has {} to spare; lower --scale or --time-scale",
                Unit::Bytes.format(*bytes),
                Unit::Bytes.format(spare[broker])
            )));
        }
    }
    Ok(())
}

fn spare_bytes(admin: &AdminClient) -> Result<BTreeMap<u32, f64>, Error> {
    let list = admin.call(&operations::list_drives(&DriveQuery::default())).map_err(|error| {
        Error::new(format!("failed to read the brokers' disk space: {error}; log in as an operator, or pass --skip-space-check"))
    })?;
    let mut spare = BTreeMap::new();
    for drive in list.drives {
        if let Some(space) = drive.space
            && drive.state == DriveState::Online
            && !drive.draining
        {
            *spare.entry(drive.broker).or_default() +=
                space.free_bytes.saturating_sub(space.low_free_bytes) as f64;
        }
    }
    Ok(spare)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_that_serves_a_part_of_the_peak_is_not_stopped() {
        let zones = Zones::from([(1, "a".into()), (2, "b".into()), (3, "b".into())]);
        let counters = || Counters {
            stopped_peers: [2, 3].into(),
            ..Counters::default()
        };
        let up_to = |last: u32| Snapshot((1..=last).map(|id| (id, counters())).collect());
        let stopped = |bounds: [u32; 2]| up_to(3).zones_stopped_in(&bounds.map(up_to), &zones);
        assert_eq!(stopped([1, 1]), ["b"]);
        assert!(stopped([2, 1]).is_empty(), "it stopped too late");
        assert!(stopped([1, 2]).is_empty(), "it returned too early");
        let unconfirmed = Snapshot([(1, Counters::default())].into());
        assert!(
            up_to(3).zones_stopped_in(&[unconfirmed], &zones).is_empty(),
            "only its HTTP requests failed"
        );
    }
}
