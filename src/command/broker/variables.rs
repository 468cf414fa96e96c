//! The environment variables of the broker's settings, as `dev` reads them.

use super::DevArguments;
use crate::failure::Failure;
use crate::settings::SettingFlags;

/// The beginnings of the keys that `dev` sets itself: its directories, CPUs, addresses, members and security. Their variables
/// belong to another broker, whose data `dev` must not serve.
const OWN_KEYS: [&str; 21] = [
    "data_dir",
    "removed_drives",
    "broker_id",
    "zone",
    "cpus",
    "kafka_listen",
    "http_listen",
    "virtual_nodes_listen",
    "advertised_",
    "http_advertised_port",
    "external_",
    "peer_listen",
    "peer_advertised_host",
    "peer_tls",
    "seed_brokers",
    "create_cluster",
    "cluster_secret_file",
    "tls",
    "authentication",
    "initial_operator_password_file",
    "reset_operator_password",
];

/// The variables that apply to the brokers of `dev`, apart from those that its flags read.
///
/// # Errors
/// Fails for a variable that cannot apply, unless a flag overrides it.
pub fn read(arguments: &DevArguments) -> Result<SettingFlags, Failure> {
    let mut variables = SettingFlags::from_environment()?;
    variables.retain(|key| !is_decided_by_flag(arguments, key));
    let is_own = |key: &&str| OWN_KEYS.iter().any(|own| key.starts_with(own));
    if let Some(key) = variables.keys().find(is_own) {
        return Err(Failure::usage(format!(
            "CORELOG_{} does not apply to `corelog dev`; unset it and see `corelog dev --help`, or run `corelog serve`",
            key.to_uppercase()
        )));
    }
    Ok(variables)
}

fn is_decided_by_flag(arguments: &DevArguments, key: &str) -> bool {
    match key {
        // These flags read their variables.
        "cores"
        | "virtual_nodes"
        | "io_backend"
        | "object_store_url"
        | "schema_registry_url"
        | "calibration_file" => true,
        "data_dir" | "data_dirs" => arguments.data_dir.is_some(),
        "kafka_listen" => arguments.kafka_port.is_some(),
        "http_listen" => arguments.http_port.is_some(),
        "virtual_nodes_listen" => arguments.virtual_nodes_port.is_some(),
        _ => false,
    }
}
