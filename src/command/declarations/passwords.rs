//! Reads the passwords to which declarations refer.
//!
//! Invariant: a user's password comes from a variable or a directory that is named after its tenant. The author of a file
//! can log in with what it names, so it must not reach the other secrets of whoever applies it.

use std::env;
use std::path::Path;

use corelog_engine::tenant::check_name;

use crate::secret::Secret;

const VARIABLE_PREFIX: &str = "APPLY_PASSWORD_";
/// The directory of the passwords, beside the declaring file.
const DEFAULT_DIRECTORY: &str = "passwords";

/// A password, with the description of its source for the plan.
pub type Found = (Secret, String);

/// Reads the variable `name`.
pub fn from_variable(tenant: &str, name: &str) -> Result<Found, String> {
    let own = tenant.to_ascii_uppercase().replace(['.', '-'], "_");
    // The last separator counts, so that the tenant `a` cannot name the variables of `a__b`.
    let owner = (name.strip_prefix(VARIABLE_PREFIX)).and_then(|rest| rest.rsplit_once("__"));
    if owner.is_none_or(|(owner, _)| owner != own) {
        return Err(format!(
            "a user of tenant {tenant:.128} cannot read the variable {name:.200}; use {VARIABLE_PREFIX}{own:.128}__NAME, without a further __"
        ));
    }
    let source = format!("variable {name:.200}");
    match env::var(name) {
        Ok(text) => single_line(&text, source),
        Err(env::VarError::NotUnicode(_)) => Err(format!("{source} is not valid UTF-8")),
        Err(env::VarError::NotPresent) => {
            Err(format!("{source} is not set; set it, or pass --skip users"))
        }
    }
}

/// Reads the file `name` in the tenant's subdirectory of `directory`, or else of the default one beside `declaring`.
pub fn from_file(
    tenant: &str,
    name: &str,
    directory: Option<&Path>,
    declaring: &Path,
) -> Result<Found, String> {
    check_name("tenant", tenant, "._-")?;
    let resolve = |path: &Path| {
        path.canonicalize().map_err(|error| {
            format!(
                "failed to read {}: {error}; create it, or pass --password-dir or --skip users",
                path.display()
            )
        })
    };
    // Only the part that the applying user has chosen is resolved. The author of the file may have made a link of the rest.
    let own = match directory {
        Some(directory) => resolve(directory)?,
        None => resolve(&declaring.with_file_name("."))?.join(DEFAULT_DIRECTORY),
    }
    .join(tenant);
    let path = own.join(name);
    let resolved = resolve(&path)?;
    if !resolved.starts_with(&own) {
        return Err(format!(
            "{name:.200} leads out of {}, the directory of this tenant's passwords; put the file there",
            own.display()
        ));
    }
    let source = format!("file {}", path.display());
    let text = corelog_text::read_file(&resolved)
        .map_err(|error| format!("failed to read {source}: {error}"))?;
    single_line(&text, source)
}

/// Refuses what an editor does not show, because it would silently become a part of the password.
fn single_line(text: &str, source: String) -> Result<Found, String> {
    let mut lines = text.split(['\r', '\n']);
    let password = lines.next().unwrap_or_default();
    let fault = if text.trim().is_empty() {
        "is empty; put the password there, or pass --skip users"
    } else if lines.any(|line| !line.trim().is_empty()) {
        "has more than one line; leave only the password"
    } else if password.trim() != password {
        "has white space before or after the password; remove it"
    } else {
        return Ok((Secret(password.to_owned()), source));
    };
    Err(format!("{source} {fault}"))
}
