//! DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554).

use std::collections::BTreeMap;

use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::limits::{SALT_BYTES, SCRAM_ITERATIONS};
use corelog_engine::tenant::{ScramMechanism, UserDescription, UserPatch};
use corelog_wire::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult, ErrorCode,
    ScramCredentialInfo, ScramCredentialUpsertion, WireString,
};

use super::{error_code_and_message, reject_duplicates};
use crate::auth::password;

/// Builds the response from the users that the client may see. As in Kafka, a user without
/// credentials is not found.
pub fn describe_response(
    request: &DescribeUserScramCredentialsRequest,
    users: &Result<Vec<UserDescription>, DetailedRejection>,
) -> DescribeUserScramCredentialsResponse {
    let (error_code, error_message) = error_code_and_message(users);
    let visible = users
        .iter()
        .flatten()
        .filter(|user| !user.credentials.is_empty());
    let visible: BTreeMap<_, _> = visible.map(|user| (user.name.as_str(), user)).collect();
    let requested = request.users.as_deref().unwrap_or_default();
    let mut results = Vec::new();
    if requested.is_empty() {
        results.extend(visible.values().copied().map(description));
    }
    for (user, unique) in reject_duplicates(requested, |user| user.name.as_str()) {
        let failure = |error_code, message| DescribeUserScramCredentialsResult {
            user: user.name.clone(),
            error_code,
            error_message: Some(WireString::from_static(message)),
            credential_infos: Vec::new(),
        };
        results.push(match visible.get(user.name.as_str()) {
            _ if users.is_err() => failure(error_code, "the request was rejected"),
            _ if unique.is_err() => failure(
                ErrorCode::DUPLICATE_RESOURCE,
                "the request lists the user twice",
            ),
            None => failure(
                ErrorCode::RESOURCE_NOT_FOUND,
                "the user has no SCRAM credentials",
            ),
            Some(user) => description(user),
        });
    }
    DescribeUserScramCredentialsResponse {
        error_code,
        error_message,
        results,
        ..Default::default()
    }
}

fn description(user: &UserDescription) -> DescribeUserScramCredentialsResult {
    let info = |&(mechanism, iterations): &(ScramMechanism, u32)| ScramCredentialInfo {
        mechanism: mechanism as i8,
        iterations: iterations.cast_signed(),
    };
    DescribeUserScramCredentialsResult {
        user: user.name.as_str().into(),
        credential_infos: user.credentials.iter().map(info).collect(),
        ..Default::default()
    }
}

/// The entries of a request for one user. They are applied together or not at all.
#[derive(Default)]
pub struct Alteration<'a> {
    deletions: Vec<i8>,
    upsertions: Vec<&'a ScramCredentialUpsertion>,
}

/// Groups the entries of a request by user name.
pub fn alterations(
    request: &AlterUserScramCredentialsRequest,
) -> BTreeMap<&WireString, Alteration<'_>> {
    let mut users: BTreeMap<_, Alteration<'_>> = BTreeMap::new();
    for entry in &request.deletions {
        users
            .entry(&entry.name)
            .or_default()
            .deletions
            .push(entry.mechanism);
    }
    for entry in &request.upsertions {
        users.entry(&entry.name).or_default().upsertions.push(entry);
    }
    users
}

impl Alteration<'_> {
    /// Validates the entries and derives the keys to store.
    ///
    /// # Errors
    /// UNACCEPTABLE_CREDENTIAL, UNSUPPORTED_SASL_MECHANISM or DUPLICATE_RESOURCE.
    pub fn patch(&self, user: &str) -> Result<UserPatch, DetailedRejection> {
        if user.is_empty() {
            return Err(DetailedRejection::new(
                Rejection::UnacceptableCredential,
                "the user name is empty",
            ));
        }
        let is_mixed = !self.deletions.is_empty() && !self.upsertions.is_empty();
        let mut seen = Vec::new();
        let mut unique_mechanism = |code| {
            if is_mixed || seen.contains(&code) {
                let detail =
                    "a request may either set or delete a user's credentials, once per mechanism";
                // This rejection has the code DUPLICATE_RESOURCE.
                return Err(DetailedRejection::new(Rejection::UserAlreadyExists, detail));
            }
            seen.push(code);
            mechanism(code)
        };
        let mut patch = UserPatch::default();
        for code in &self.deletions {
            patch.delete_credentials.push(unique_mechanism(*code)?);
        }
        for entry in &self.upsertions {
            let mechanism = unique_mechanism(entry.mechanism)?;
            let iterations = entry.iterations.cast_unsigned();
            let credential =
                password::from_salted(mechanism, &entry.salted_password, &entry.salt, iterations);
            patch
                .set_credentials
                .push(credential.ok_or_else(|| unacceptable(entry))?);
        }
        Ok(patch)
    }
}

fn mechanism(code: i8) -> Result<ScramMechanism, DetailedRejection> {
    let mut all = [ScramMechanism::Sha256, ScramMechanism::Sha512].into_iter();
    all.find(|mechanism| *mechanism as i8 == code)
        .ok_or_else(|| {
            let detail =
                format!("unknown SCRAM mechanism {code}; use SCRAM-SHA-256 or SCRAM-SHA-512");
            DetailedRejection::new(Rejection::UnsupportedSaslMechanism, detail)
        })
}

fn unacceptable(entry: &ScramCredentialUpsertion) -> DetailedRejection {
    let detail = format!(
        "a credential needs {SCRAM_ITERATIONS:?} iterations (got {}), {SALT_BYTES:?} bytes of salt \
         (got {}) and a salted password as long as the hash (got {} bytes)",
        entry.iterations,
        entry.salt.len(),
        entry.salted_password.len()
    );
    DetailedRejection::new(Rejection::UnacceptableCredential, detail)
}
