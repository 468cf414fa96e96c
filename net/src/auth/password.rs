//! Password hashing (RFC 5802, section 3). One stored credential verifies both SCRAM proofs and
//! plain passwords.
//!
//! As in Kafka, a password is hashed as given, without SASLprep normalization.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use corelog_engine::ids::CredentialVersion;
use corelog_engine::tenant::{ScramCredential, ScramMechanism, User};
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq;

/// The PBKDF2 iteration count of passwords that the broker hashes. It is also Kafka's default.
pub const ITERATIONS: u32 = 4096;

/// The iteration counts that Kafka accepts. The maximum bounds the cost of a login attempt.
pub const ITERATIONS_RANGE: RangeInclusive<u32> = 4096..=16384;

/// Maximum length of a password.
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// Maximum length of a salt.
pub const SALT_BYTES_MAX: usize = 128;

/// Computes `SaltedPassword`. This takes milliseconds, so it must not run on a core.
pub fn salt_password(
    mechanism: ScramMechanism,
    password: &[u8],
    salt: &[u8],
    iterations: u32,
) -> Vec<u8> {
    let algorithm = match mechanism {
        ScramMechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
        ScramMechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
    };
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    let mut salted = vec![0; key_bytes(mechanism)];
    pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
    salted
}

/// Derives the credential of a password. As slow as [`salt_password`].
pub fn derive(
    mechanism: ScramMechanism,
    password: &[u8],
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    let salted = salt_password(mechanism, password, salt, iterations);
    credential(mechanism, &salted, salt, iterations)
}

/// Derives the credential of a password that the client has salted (KIP-554). Returns `None` if a
/// length or the iteration count is out of range.
pub fn from_salted(
    mechanism: ScramMechanism,
    salted: &[u8],
    salt: &[u8],
    iterations: u32,
) -> Option<ScramCredential> {
    let is_valid = salted.len() == key_bytes(mechanism)
        && (1..=SALT_BYTES_MAX).contains(&salt.len())
        && ITERATIONS_RANGE.contains(&iterations);
    is_valid.then(|| credential(mechanism, salted, salt, iterations))
}

/// Whether `password` matches, compared in constant time. As slow as [`salt_password`].
pub fn verify(stored: &ScramCredential, password: &[u8]) -> bool {
    let derived = derive(stored.mechanism, password, &stored.salt, stored.iterations);
    derived.stored_key.ct_eq(&stored.stored_key).into()
}

/// The credentials with which one user name logs in by one mechanism. They share their salt and iteration count.
#[derive(Clone, Debug)]
pub struct Accepted {
    current: (ScramCredential, CredentialVersion),
    old: Option<(ScramCredential, CredentialVersion)>,
}

impl Accepted {
    /// Accepts only `credential`.
    pub fn new(credential: ScramCredential, version: CredentialVersion) -> Self {
        Self {
            current: (credential, version),
            old: None,
        }
    }

    /// The credentials of `user`, or a decoy for `name` if it does not exist or has none.
    pub fn of(
        user: Option<&User>,
        name: &str,
        mechanism: ScramMechanism,
        decoy_key: &[u8],
    ) -> Self {
        let decoy = (decoy(mechanism, decoy_key, name), CredentialVersion::ZERO);
        let mut stored = (user.into_iter())
            .flat_map(|user| user.accepted_credentials(mechanism))
            .map(|(credential, version)| (credential.clone(), version));
        Self {
            current: stored.next().unwrap_or(decoy),
            old: stored.next(),
        }
    }

    /// The version of the credential that `password` matches. As slow as [`salt_password`].
    pub fn verify(&self, password: &[u8]) -> Option<CredentialVersion> {
        let current = self.current();
        let derived = derive(
            current.mechanism,
            password,
            &current.salt,
            current.iterations,
        );
        let (_, version) =
            self.find(|stored| derived.stored_key.ct_eq(&stored.stored_key).into())?;
        Some(*version)
    }

    pub(super) fn current(&self) -> &ScramCredential {
        &self.current.0
    }

    pub(super) fn find(
        &self,
        matches: impl Fn(&ScramCredential) -> bool,
    ) -> Option<&(ScramCredential, CredentialVersion)> {
        let mut all = std::iter::once(&self.current).chain(&self.old);
        all.find(|(credential, _)| matches(credential))
    }
}

/// A credential that matches no password, for a user who has none. Like a real salt, its salt is the
/// same on every attempt and every broker, provided that `key` is.
pub(super) fn decoy(mechanism: ScramMechanism, key: &[u8], user: &str) -> ScramCredential {
    let mut salt = sign(mechanism, key, user.as_bytes());
    salt.truncate(16);
    ScramCredential {
        mechanism,
        iterations: ITERATIONS,
        salt,
        stored_key: vec![0; key_bytes(mechanism)],
        server_key: vec![0; key_bytes(mechanism)],
    }
}

fn credential(
    mechanism: ScramMechanism,
    salted: &[u8],
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    ScramCredential {
        mechanism,
        iterations,
        salt: salt.to_vec(),
        stored_key: hash(mechanism, &sign(mechanism, salted, b"Client Key")),
        server_key: sign(mechanism, salted, b"Server Key"),
    }
}

fn hmac_algorithm(mechanism: ScramMechanism) -> hmac::Algorithm {
    match mechanism {
        ScramMechanism::Sha256 => hmac::HMAC_SHA256,
        ScramMechanism::Sha512 => hmac::HMAC_SHA512,
    }
}

pub(super) fn key_bytes(mechanism: ScramMechanism) -> usize {
    hmac_algorithm(mechanism).digest_algorithm().output_len()
}

pub(super) fn hash(mechanism: ScramMechanism, data: &[u8]) -> Vec<u8> {
    digest::digest(hmac_algorithm(mechanism).digest_algorithm(), data)
        .as_ref()
        .to_vec()
}

pub(super) fn sign(mechanism: ScramMechanism, key: &[u8], data: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac_algorithm(mechanism), key), data)
        .as_ref()
        .to_vec()
}
