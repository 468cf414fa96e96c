//! The flags with which `tune calibrate` and `tune check` choose the brokers and the load generators.

use std::path::PathBuf;
use std::thread::available_parallelism;

use clap::Args;
use corelog_api::operations;
use corelog_cli::failure::Failure;
use corelog_cli::http_client::ConnectionArguments;
use corelog_cli::units::SECONDS;
use corelog_cluster::TemporaryClusterOptions;
use corelog_load::calibration::{ExistingCluster, Setup, Target};

use crate::bench::GeneratorArguments;

/// The default of `--run-duration` for an existing cluster, whose many logs take longer to reach a steady state.
const CLUSTER_RUN_S: u64 = 10;

/// The tenant of all operators.
const OPERATOR_TENANT: &str = "default";

/// The conditions of a measurement.
#[derive(Args, Clone, Debug)]
pub struct SetupArguments {
    /// Measure the running cluster that the connection flags name, as an operator, instead of temporary brokers. This
    /// overloads it repeatedly.
    #[arg(long, conflicts_with_all = ["data_dir", "cores"])]
    cluster: bool,
    /// Directory on the disk to measure. The brokers use a temporary subdirectory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Cores per broker. With 0, a single broker uses all CPUs except one for the load generator,
    /// and multiple brokers use one each.
    #[arg(long, default_value_t = 0)]
    cores: usize,
    /// How long each rate is measured after its warm-up. Defaults to 1s, or to 10s with --cluster.
    #[arg(long = "run-duration", value_name = "DURATION", value_parser = SECONDS.range::<u64>(1..=900))]
    run_seconds: Option<u64>,
    #[command(flatten)]
    generators: GeneratorArguments,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl SetupArguments {
    /// Inspects the existing cluster, or plans `count` temporary brokers.
    pub fn resolve(&self, count: u32) -> Result<Setup, Failure> {
        // Temporary brokers leave only one CPU to the load generator.
        let generators = self.generators.generators((!self.cluster).then_some(1))?;
        if !self.cluster && !generators.agents.is_empty() {
            return Err(Failure::usage(
                "agents cannot reach temporary brokers; pass --cluster, or omit --agent",
            ));
        }
        let (target, run_s) = if self.cluster {
            (Target::Existing(Box::new(self.inspect()?)), CLUSTER_RUN_S)
        } else {
            (Target::Temporary(self.placement(count)), 1)
        };
        Ok(Setup {
            target,
            generators,
            run_s: self.run_seconds.unwrap_or(run_s),
        })
    }

    fn inspect(&self) -> Result<ExistingCluster, Failure> {
        let admin = self.connection.discover()?;
        let pool = admin
            .call(&operations::describe_tenant(OPERATOR_TENANT))?
            .tenant
            .pool;
        let addresses = self.connection.bootstrap().addresses()?;
        let client = self.connection.bootstrap().client_settings()?;
        Ok(ExistingCluster::inspect(
            addresses,
            client,
            admin,
            pool.as_deref(),
        )?)
    }

    fn placement(&self, count: u32) -> TemporaryClusterOptions {
        let cpus = available_parallelism().map_or(1, |cpus| cpus.get());
        let cores = match (self.cores, count) {
            (0, 1) => cpus.saturating_sub(1).max(1),
            (0, _) => 1,
            (cores, _) => cores,
        };
        TemporaryClusterOptions {
            data_dir: self.data_dir.clone(),
            cores,
            ..TemporaryClusterOptions::default()
        }
    }
}
