//! Runs a load on many threads, in this process or in agents, and merges their results.
//!
//! An agent greets its coordinator and receives one job. The coordinator then sends the current stage
//! and any new phase several times a second, and the agent responds with its results since the previous one.
//!
//! Invariants:
//! 1. No message contains a credential or selects the brokers. An agent uses its own profile.
//! 2. No message contains a time of day. Each host starts a phase when it is told to, and
//!    measures latency on its own monotonic clock.
//! 3. The threads of an agent end with the connection to its coordinator.

pub(crate) mod channel;
pub(crate) mod sample;
pub(crate) mod workers;

use std::fmt::Display;
use std::io;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::{Busiest, Host};
use corelog_tools::Error;
use corelog_tuning::calibration::Machine;
use corelog_tuning::host::current_machine;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::channel::AgentSecret;
use self::channel::Channel;
use self::sample::Sample;
pub use self::workers::Target;
use self::workers::{Command, Load, Share, Stage, Workers};
use crate::schedule::Rates;

/// Both sides derive the load from a job, so they must be the same version.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The interval between samples.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The same without agents, whose samples are expensive to encode.
const LOCAL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The same while the threads start or end.
const WAIT_INTERVAL: Duration = Duration::from_millis(10);
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_BYTES_MAX: u32 = 32 << 20;

/// Where a load is generated. The default is one thread in this process.
#[derive(Clone, Debug)]
pub struct Generators {
    /// Threads on each host, or `None` for one per CPU.
    pub threads: Option<u16>,
    /// `HOST:PORT` addresses of agents. If there are any, this process only coordinates.
    pub agents: Vec<String>,
    /// The secret of the agents.
    pub secret: Option<AgentSecret>,
}

impl Default for Generators {
    fn default() -> Self {
        Self {
            threads: Some(1),
            agents: Vec::new(),
            secret: None,
        }
    }
}

/// The first message of an agent.
#[derive(Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub version: String,
    pub machine: Machine,
}

/// The first message of a coordinator.
#[derive(Serialize, Deserialize)]
pub(crate) struct Job<L> {
    /// See [`Load::NAME`].
    pub name: String,
    pub load: L,
    pub share: Share,
}

struct Agent {
    address: String,
    channel: Channel,
}

impl Agent {
    async fn connect(address: &str, secret: &AgentSecret) -> Result<(Self, Machine), Error> {
        let channel = Channel::connect(address, secret).await.map_err(|error| {
            let remedy = if error.kind() == io::ErrorKind::InvalidData {
                "check that --agent-secret-file holds the agent's secret"
            } else {
                "check that `corelog bench agent` listens there"
            };
            Error::new(format!(
                "failed to connect to agent {address}: {error}; {remedy}"
            ))
        })?;
        let mut agent = Self {
            address: address.to_owned(),
            channel,
        };
        let Greeting { version, machine } = agent.receive().await?;
        if version != VERSION {
            return Err(agent.error(format!("it runs corelog {version}; install {VERSION}")));
        }
        Ok((agent, machine))
    }

    async fn send(&mut self, message: &impl Serialize) -> Result<(), Error> {
        self.channel
            .send(message)
            .await
            .map_err(|error| self.error(error))
    }

    async fn receive<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        let received = self.channel.receive(RESPONSE_BYTES_MAX).await;
        let response: Result<T, String> = received.map_err(|error| self.error(error))?;
        response.map_err(|message| self.error(message))
    }

    fn error(&self, cause: impl Display) -> Error {
        Error::new(format!("agent {}: {cause}", self.address))
    }
}

/// The generators of one run. Dropping this stops them.
#[derive(Default)]
pub(crate) struct Coordinator {
    /// Has no threads if there are agents.
    local: Workers,
    agents: Vec<Agent>,
    hosts: Vec<Host>,
    total: Sample,
    /// The phase that begins with the next poll.
    next_phase: Option<Rates>,
}

impl Coordinator {
    /// Starts the threads, and waits until all are connected to the cluster.
    pub async fn prepare<L: Load>(
        &mut self,
        load: &L,
        target: &Target,
        cluster_id: Option<&str>,
    ) -> Result<(), Error> {
        let total_threads = self.threads();
        let share = |threads| Share {
            cluster_id: cluster_id.map(str::to_owned),
            threads,
            total_threads,
        };
        if self.agents.is_empty() {
            self.local = Workers::spawn(load, &share(0..total_threads), target)?;
        }
        let mut first = 0;
        for (agent, host) in self.agents.iter_mut().zip(&self.hosts) {
            let job = Job {
                name: L::NAME.to_owned(),
                load,
                share: share(first..first + host.threads),
            };
            agent.send(&job).await?;
            agent.receive::<()>().await?;
            first += host.threads;
        }
        self.wait(Stage::Preparing, "connect", |total| total.ready)
            .await
    }

    /// Connects to the agents, which determine the number of threads.
    pub async fn connect(generators: &Generators) -> Result<Self, Error> {
        let host = |name, machine: Machine| Host {
            name,
            threads: generators.threads.map_or(machine.cpus, u32::from).max(1),
            machine,
            drives: Vec::new(),
        };
        let mut this = Self::default();
        if generators.agents.is_empty() {
            this.hosts
                .push(host("the local generator".into(), current_machine()));
            return Ok(this);
        }
        let secret = AgentSecret::or_public(generators.secret.as_ref())?;
        for address in &generators.agents {
            let (agent, machine) = Agent::connect(address, &secret).await?;
            this.agents.push(agent);
            this.hosts.push(host(format!("agent {address}"), machine));
        }
        Ok(this)
    }

    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    pub fn threads(&self) -> u32 {
        self.hosts.iter().map(|host| host.threads).sum()
    }

    /// All results so far.
    pub fn total(&self) -> &Sample {
        &self.total
    }

    /// The thread that had the most work during `sample`.
    pub fn busiest(&self, sample: &Sample) -> Option<Busiest> {
        let threads = sample.threads.iter();
        let (index, usage) =
            threads.max_by(|(_, left), (_, right)| left.demand().total_cmp(&right.demand()))?;
        let mut owners = self
            .hosts
            .iter()
            .flat_map(|host| std::iter::repeat_n(host, host.threads as usize));
        Some(Busiest {
            host: owners.nth(*index as usize)?.name.clone(),
            utilization: usage.demand(),
        })
    }

    pub fn poll_interval(&self) -> Duration {
        if self.agents.is_empty() {
            LOCAL_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        }
    }

    /// Begins a phase with the next poll.
    pub fn begin_phase(&mut self, rates: Rates) {
        self.next_phase = Some(rates);
    }

    /// Proceeds to `stage`, and returns the new results. Agents abandon a run that is not polled.
    pub async fn poll(&mut self, stage: Stage) -> Result<Sample, Error> {
        let command = Command {
            stage,
            phase: self.next_phase.take(),
        };
        // All agents are told before any response is awaited, so that they start together.
        for agent in &mut self.agents {
            agent.send(&command).await?;
        }
        let mut sample = self.local.poll(command)?;
        for agent in &mut self.agents {
            sample.merge(&agent.receive().await?)?;
        }
        self.total.merge(&sample)?;
        Ok(sample)
    }

    /// Proceeds to `stage`, and waits for the threads to end. The total is then complete.
    pub async fn finish(&mut self, stage: Stage) -> Result<(), Error> {
        self.wait(stage, "finish", |total| total.finished).await
    }

    async fn wait(
        &mut self,
        stage: Stage,
        goal: &str,
        count: fn(&Sample) -> u32,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while count(&self.total) < self.threads() {
            if Instant::now() >= deadline {
                return Err(Error::new(format!(
                    "the generators did not {goal} within {WAIT_TIMEOUT:?}; check that they reach every broker"
                )));
            }
            tokio::time::sleep(WAIT_INTERVAL).await;
            self.poll(stage).await?;
        }
        Ok(())
    }
}
