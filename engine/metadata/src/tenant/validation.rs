//! Validation of names, settings, credentials and ACLs, for both changes and snapshots. Error
//! messages truncate names, because a request can contain names of any length.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Display;
use core::net::IpAddr;
use core::ops::RangeInclusive;

use corelog_base::ids::TenantId;
use corelog_base::rejection::{DetailedRejection, Rejection};

use super::limits::*;
use super::quota::validate_quotas;
use super::{
    Acl, INITIAL_OPERATOR, ResourceType, Role, ScramCredential, ScramMechanism, Tenant, User,
};

pub(super) fn invalid(detail: String) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidRequest, detail)
}

pub(super) fn unacceptable(detail: String) -> DetailedRejection {
    DetailedRejection::new(Rejection::UnacceptableCredential, detail)
}

impl Tenant {
    /// Validates the name, the settings and the quotas.
    pub(super) fn validate_settings(&self) -> Result<(), String> {
        check_name("tenant", &self.name, "._-")?;
        check_range("weight", self.weight, WEIGHTS)?;
        if let Some(pool) = &self.pool {
            check_name("pool", pool, "._-")?;
        }
        validate_quotas(&self.own_quotas)
    }
}

impl Acl {
    /// Checks that the ACL can match a request. As in Kafka, its user and resource need not exist.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`], naming the field.
    pub fn validate(&self) -> Result<(), DetailedRejection> {
        let Self { resource, host, .. } = self;
        if self.user != "*" {
            check_user_name(&self.user).map_err(invalid)?;
        }
        check_range(
            "resource name length",
            resource.len(),
            1..=ACL_RESOURCE_BYTES_MAX,
        )
        .map_err(invalid)?;
        if self.resource_type == ResourceType::Cluster && resource != "kafka-cluster" {
            return Err(invalid(format!(
                "the cluster resource is named kafka-cluster, not {resource}"
            )));
        }
        // Hosts are compared as strings, so another spelling would silently disable a deny rule.
        match host.parse().map(|ip: IpAddr| ip.to_canonical().to_string()) {
            Ok(canonical) if canonical != *host => Err(invalid(format!(
                "host {host} must be written as {canonical}"
            ))),
            Err(_) if host != "*" => Err(invalid(format!(
                "host {host:.128} must be an IP address or *"
            ))),
            _ => Ok(()),
        }
    }
}

pub(super) fn check_user(
    name: &str,
    tenant: TenantId,
    role: Role,
    credentials: &[ScramCredential],
) -> Result<(), DetailedRejection> {
    check_user_name(name).map_err(unacceptable)?;
    // Another tenant could otherwise prevent the creation or the recovery of the first operator.
    if name == INITIAL_OPERATOR && tenant != TenantId::ZERO {
        return Err(unacceptable(format!(
            "user name {name} is reserved for the tenant default"
        )));
    }
    if role.is_cluster_wide() && tenant != TenantId::ZERO {
        let role = role.name();
        return Err(invalid(format!(
            "user {name} cannot have the role {role}: {role}s belong to the tenant default"
        )));
    }
    // HTTP Basic ends the user name at the first colon (RFC 7617).
    if name.contains(':') && !credentials.is_empty() {
        return Err(unacceptable(format!(
            "user {name} cannot have a password, because its name contains a colon; log in with a token or a client \
             certificate, or choose another name"
        )));
    }
    check_distinct(credentials.iter().map(|credential| credential.mechanism))?;
    credentials
        .iter()
        .try_for_each(check_credential)
        .map_err(unacceptable)
}

/// Establishes invariant 7 of the registry.
pub(super) fn check_old_password(name: &str, user: &User) -> Result<(), DetailedRejection> {
    for old in user.old_password.iter().flat_map(|old| &old.credentials) {
        check_credential(old).map_err(unacceptable)?;
        let current = user.credential(old.mechanism);
        if current.is_none_or(|new| new.salt != old.salt || new.iterations != old.iterations) {
            return Err(unacceptable(format!(
                "user {name} can keep its old password only with a new {} credential of the same salt and iteration \
                 count; set the password again",
                old.mechanism.name()
            )));
        }
    }
    Ok(())
}

pub(super) fn check_distinct(
    mut mechanisms: impl Iterator<Item = ScramMechanism>,
) -> Result<(), DetailedRejection> {
    let mut seen = BTreeSet::new();
    match mechanisms.find(|mechanism| !seen.insert(*mechanism)) {
        Some(mechanism) => Err(unacceptable(format!("{} is given twice", mechanism.name()))),
        None => Ok(()),
    }
}

fn check_credential(credential: &ScramCredential) -> Result<(), String> {
    check_range("iteration count", credential.iterations, SCRAM_ITERATIONS)?;
    check_range("salt length", credential.salt.len(), SALT_BYTES)?;
    let key_bytes = match credential.mechanism {
        ScramMechanism::Sha256 => 32,
        ScramMechanism::Sha512 => 64,
    };
    if credential.stored_key.len() != key_bytes || credential.server_key.len() != key_bytes {
        let mechanism = credential.mechanism.name();
        return Err(format!("{mechanism} keys must be {key_bytes} bytes long"));
    }
    Ok(())
}

/// Whether every feature level accepts the characters and the length of a user name.
pub(super) fn is_simple_user_name(name: &str) -> bool {
    check_name("user", name, "._-@+|=").is_ok()
}

/// A user has the name that an issuer of tokens or certificates has chosen, so few names are refused.
///
/// # Errors
/// The rule that the name violates.
pub fn check_user_name(name: &str) -> Result<(), String> {
    // These characters are invisible or reorder text, so a log would show the name of another user.
    let is_hidden = |c: char| {
        c.is_control()
            || matches!(c, '\u{a0}' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202f}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
    };
    let rule: &str = if name.eq_ignore_ascii_case("anonymous") {
        return Err(format!(
            "user name {name} is reserved for clients without credentials"
        ));
    } else if !(1..=USER_NAME_BYTES_MAX).contains(&name.len()) {
        &format!("use 1 to {USER_NAME_BYTES_MAX} bytes")
    } else if name.contains(is_hidden) || name.starts_with(' ') || name.ends_with(' ') {
        "remove invisible characters, and spaces at its start and end"
    } else if name.starts_with(['.', '-']) {
        "do not start with . or -"
    // An ACL with one of the next two would match nobody, which goes unnoticed if it denies.
    } else if name.starts_with("User:") {
        "omit Kafka's prefix User:"
    } else if name.ends_with('*') {
        "do not end with *, because user names are not patterns"
    } else {
        return Ok(());
    };
    let shown = &name[..name.floor_char_boundary(USER_NAME_BYTES_MAX)];
    Err(format!("invalid user name {shown:?}: {rule}"))
}

/// The first character is restricted so that a name is neither a relative URL path nor a flag.
pub fn check_name(kind: &str, name: &str, punctuation: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    if (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.chars().all(is_allowed)
    {
        return Ok(());
    }
    Err(format!(
        "invalid {kind} name \"{name:.128}\": use 1 to {NAME_BYTES_MAX} characters from a-z A-Z 0-9 \
         {punctuation} and do not start with . or -"
    ))
}

pub(super) fn check_range<T: PartialOrd + Display>(
    name: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<(), String> {
    if range.contains(&value) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(format!("invalid {name} {value}: must be {min} to {max}"))
}
