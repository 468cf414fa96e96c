//! `bench agent`, and the flags of the commands that use agents.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use corelog_cli::addresses::parse_addresses;
use corelog_cli::connection::Bootstrap;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_cli::secret::Secret;
use corelog_cli::signals::stop_on_signal;
use corelog_cli::units::SECONDS;
use corelog_load::agent::{self, AgentOptions};
use corelog_load::generators::{AgentSecret, Generators, Target};

const DEFAULT_PORT: u16 = 7780;

/// Arguments of `bench agent`.
#[derive(Args, Debug)]
pub struct AgentArguments {
    /// The address for coordinators. Defaults to 127.0.0.1:7780, or to 0.0.0.0:7780 with a secret.
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// File with a random secret of at least 16 bytes, which coordinators must have.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Reject runs that are longer than this.
    #[arg(long = "max-duration", value_name = "DURATION", default_value = "2h", value_parser = SECONDS.range::<u64>(1..=604_800))]
    max_seconds: u64,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// The flags that select where a load is generated.
#[derive(Args, Clone, Debug)]
pub struct GeneratorArguments {
    /// Generator threads on each host. Agents default to one per CPU.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    threads: Option<u16>,
    /// Generate the load on hosts that run `corelog bench agent`, given as a comma-separated list of
    /// HOST or HOST:PORT. May be repeated.
    #[arg(long = "agent", value_name = "AGENTS")]
    agents: Vec<String>,
    /// File with the secret of the agents.
    #[arg(long, value_name = "FILE", requires = "agents")]
    agent_secret_file: Option<PathBuf>,
}

impl GeneratorArguments {
    /// `default_threads` applies without agents, and `None` means one per CPU.
    pub fn generators(&self, default_threads: Option<u16>) -> Result<Generators, Failure> {
        let mut agents = Vec::new();
        for list in &self.agents {
            agents.extend(parse_addresses("--agent", list, DEFAULT_PORT)?);
        }
        Ok(Generators {
            threads: if agents.is_empty() {
                self.threads.or(default_threads)
            } else {
                self.threads
            },
            agents,
            secret: self
                .agent_secret_file
                .as_deref()
                .map(read_secret)
                .transpose()?,
        })
    }
}

fn read_secret(path: &Path) -> Result<AgentSecret, Failure> {
    let Secret(secret) = Secret::from_file(path)?;
    Ok(AgentSecret::new(&secret)?)
}

/// Runs an agent until it receives a signal.
pub fn run(arguments: &AgentArguments, output: &Output) -> Result<(), Failure> {
    let secret = arguments
        .secret_file
        .as_deref()
        .map(read_secret)
        .transpose()?;
    let default_host = if secret.is_some() {
        Ipv4Addr::UNSPECIFIED
    } else {
        Ipv4Addr::LOCALHOST
    };
    let options = AgentOptions {
        listen: arguments
            .listen
            .unwrap_or((default_host, DEFAULT_PORT).into()),
        secret,
        duration_max: Duration::from_secs(arguments.max_seconds),
        target: Target {
            bootstrap: arguments.bootstrap.addresses()?,
            client: arguments.bootstrap.client_settings()?,
        },
    };
    let output = *output;
    Ok(agent::run(
        options,
        Box::new(move |line| output.note(line)),
        &stop_on_signal()?,
    )?)
}
