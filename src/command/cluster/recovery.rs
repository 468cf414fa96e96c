//! `cluster recover`: rebuilds the control plane from the data directory of a stopped broker.

use std::env;
use std::path::PathBuf;

use clap::Args;
use corelog_node::data_directory::recovery::{RecoveryOptions, RecoveryRecord, Survivor};
use serde_json::json;

use crate::failure::Failure;
use crate::output::Output;
use crate::units::format_time;

/// Arguments of `recover`.
#[derive(Args, Debug)]
pub struct RecoverArguments {
    /// Data directory of the surviving broker, which must be stopped.
    #[arg(long, env = "CORELOG_DATA_DIR")]
    data_dir: PathBuf,
    /// Confirm that all other brokers are stopped and that data held only by lost brokers is discarded. Without this
    /// flag the command prints its plan and changes nothing.
    #[arg(long)]
    accept_data_loss: bool,
    /// An explanation for the audit record.
    #[arg(long, default_value = "")]
    reason: String,
    /// With more than three brokers: the other brokers whose disks are intact, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "BROKERS")]
    survivors: Vec<u32>,
    /// On those other survivors: keep the partition logs and move to the recovered cluster with this id.
    #[arg(long, value_name = "CLUSTER_ID", value_parser = parse_cluster_id, conflicts_with_all = ["survivors", "reason"], requires = "accept_data_loss")]
    rejoin: Option<u128>,
}

fn parse_cluster_id(text: &str) -> Result<u128, &'static str> {
    let id = u128::from_str_radix(text, 16).ok();
    id.filter(|id| text.len() == 32 && *id != 0)
        .ok_or("a cluster id has 32 hexadecimal digits")
}

pub(super) fn run(arguments: &RecoverArguments, output: &Output) -> Result<(), Failure> {
    let io_error = |error| {
        Failure::io(
            format!("cannot recover {}", arguments.data_dir.display()),
            &error,
        )
    };
    let survivor = Survivor::open(&arguments.data_dir).map_err(io_error)?;
    if let Some(cluster) = arguments.rejoin {
        survivor.rejoin(cluster.to_be_bytes()).map_err(io_error)?;
        return output.result(&json!({ "cluster": format!("{cluster:032x}") }), |_| {
            format!("moved to cluster {cluster:032x}; start the broker with `seed_brokers` set to the recovered broker")
        });
    }
    let account = env::var("SUDO_USER").or_else(|_| env::var("USER"));
    let options = RecoveryOptions {
        survivors: arguments.survivors.clone(),
        operator: account.unwrap_or_else(|_| format!("uid {}", rustix::process::getuid().as_raw())),
        reason: arguments.reason.clone(),
        is_dry_run: !arguments.accept_data_loss,
    };
    let (record, offline) = survivor.recover(options).map_err(io_error)?;
    let mut result = json!(record);
    if !offline.is_empty() {
        result["offline_partition_names"] = json!(offline);
    }
    let with_offline = |text: String| {
        offline
            .iter()
            .fold(text, |text, name| text + "\n    " + name)
    };
    if !arguments.accept_data_loss {
        output.result(&result, |_| {
            with_offline(format!("recovery plan\n{}", effects(&record)))
        })?;
        return Err(Failure::usage(
            "nothing was changed: stop all other brokers, then repeat with --accept-data-loss",
        ));
    }
    output.result(&result, |_| with_offline(describe(&record)))?;
    output.note(
        "start this broker, then start the replacements with empty data directories and `seed_brokers` set",
    );
    Ok(())
}

/// Formats an audit record.
pub(super) fn describe(record: &RecoveryRecord) -> String {
    format!(
        "recovered at {} by {}, reason {:?}\n  cluster id          {} (previously {})\n{}",
        format_time(record.time_ms / 1_000),
        record.operator,
        record.reason,
        record.cluster,
        record.previous_cluster,
        effects(record)
    )
}

fn effects(record: &RecoveryRecord) -> String {
    format!(
        "  surviving brokers   {:?}\n  lost brokers        {:?}\n  metadata index      {}\n  \
         unclean partitions  {} (may lack their newest records)\n  offline partitions  {} (no surviving replica)",
        record.survivors,
        record.lost_brokers,
        record.metadata_index,
        record.unclean_partitions,
        record.offline_partitions
    )
}
