//! Suggests the equivalents of flags and commands of rpk, kcat and the Kafka tools.

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

/// Replaces clap's suggestion by spelling if the unknown argument has a known equivalent.
pub fn add_equivalent(mut error: Error) -> Error {
    let unknown = match error.kind() {
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        _ => None,
    };
    if let Some(tip) = unknown.and_then(|name| equivalent(&name.to_string())) {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

fn equivalent(argument: &str) -> Option<&'static str> {
    Some(match argument {
        "-X" | "-F" | "--command-config" => {
            "client commands take a TOML file with --profile, or flags such as --ca-file and --auth-user"
        }
        "--user" | "--username" => "to log in, pass --auth-user and set CORELOG_PASSWORD",
        "--password" | "--new-password" => {
            "set CORELOG_PASSWORD to log in; `user create` and `user alter` take --password-stdin"
        }
        "--tenant" => {
            "the login determines the tenant; operators can describe, alter and delete a topic as TENANT/TOPIC"
        }
        "--allow-principal" | "--allow-host" => "use --user and --host",
        "--deny-principal" | "--deny-host" => "use --deny with --user and --host",
        "--resource-pattern-type" => "names are literal unless you pass --prefixed",
        "security" | "user" | "quotas" => "see `corelog user`, `corelog acl` and `corelog quota`",
        "--share-group" => "use --share with --group",
        "redrive" | "dead-letters" => "see `corelog dlq`",
        _ => return None,
    })
}
