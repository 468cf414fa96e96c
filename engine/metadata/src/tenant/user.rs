//! Users, their credentials, and the identity of a client.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use corelog_base::encoding::bounded;
use corelog_base::ids::{CredentialVersion, TenantId};
use corelog_base::tenant::Role;
use minicbor::{Decode, Encode};

use super::DEFAULT_TENANT;

/// The hash of a SCRAM credential. The discriminants are those of KIP-554.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    #[n(1)]
    Sha256 = 1,
    /// SCRAM-SHA-512.
    #[n(2)]
    Sha512 = 2,
}

impl ScramMechanism {
    /// The name of the SASL mechanism.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }
}

/// A salted and hashed password (RFC 5802, section 3). It also verifies plain passwords.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct ScramCredential {
    /// The hash function.
    #[n(0)]
    pub mechanism: ScramMechanism,
    /// The PBKDF2 iteration count.
    #[n(1)]
    pub iterations: u32,
    /// The random salt.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub salt: Vec<u8>,
    /// `H(ClientKey)`.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub stored_key: Vec<u8>,
    /// `HMAC(SaltedPassword, "Server Key")`.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub server_key: Vec<u8>,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ScramCredential({:?}, redacted)", self.mechanism)
    }
}

/// The key from which the SCRAM salts of unknown users are derived. It is random, because any client can
/// obtain those salts and could test guesses of a password or secret that determined them.
#[derive(Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct DecoyKey(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 16]);

impl fmt::Debug for DecoyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DecoyKey(redacted)")
    }
}

/// A user. User names are unique in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct User {
    /// The user's tenant.
    #[n(0)]
    pub tenant: TenantId,
    /// The user's role.
    #[n(1)]
    pub role: Role,
    /// The version of the credentials.
    #[n(2)]
    pub version: CredentialVersion,
    /// At most one per mechanism. Empty if the user has only tokens or certificates.
    #[cbor(n(3), decode_with = "bounded::<2, _, _>")]
    pub credentials: Vec<ScramCredential>,
    /// Whether tokens and certificates with the user's name can log in. Only the users that an operator has created allow this.
    /// Otherwise the admin of any tenant could take an unused name, and receive the records of its client.
    #[n(4)]
    pub allows_external_login: bool,
    /// The previous password, while it is kept for a rotation.
    #[n(5)]
    pub old_password: Option<OldPassword>,
}

impl User {
    /// The credential of the current password for `mechanism`.
    pub fn credential(&self, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        let mut credentials = self.credentials.iter();
        credentials.find(|credential| credential.mechanism == mechanism)
    }

    /// The credentials that log in with `mechanism`, each with its version. The current one is first.
    pub fn accepted_credentials(
        &self,
        mechanism: ScramMechanism,
    ) -> impl Iterator<Item = (&ScramCredential, CredentialVersion)> {
        let old = self.old_password.iter();
        core::iter::once((&self.credentials, self.version))
            .chain(old.map(|old| (&old.credentials, old.version)))
            .flat_map(|(credentials, version)| credentials.iter().map(move |one| (one, version)))
            .filter(move |(credential, _)| credential.mechanism == mechanism)
    }

    /// Whether a session that began at `version` is still valid.
    pub fn accepts(&self, version: CredentialVersion) -> bool {
        version == self.version
            || (self.old_password.as_ref()).is_some_and(|old| old.version == version)
    }
}

/// A replaced password that still logs in, and whose sessions continue.
///
/// A SCRAM server sends the salt before it learns which password the client has. Each of these credentials
/// therefore has the salt and the iteration count of the user's current one for the same mechanism.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OldPassword {
    /// The version that the user had with this password.
    #[n(0)]
    pub version: CredentialVersion,
    /// At most one per mechanism.
    #[cbor(n(1), decode_with = "bounded::<2, _, _>")]
    pub credentials: Vec<ScramCredential>,
}

/// A user without its secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserDescription {
    /// The user's name.
    pub name: String,
    /// The tenant's name.
    pub tenant: String,
    /// The user's role.
    pub role: Role,
    /// The mechanism and iteration count of each credential.
    pub credentials: Vec<(ScramMechanism, u32)>,
    /// Whether the previous password is kept.
    pub has_old_password: bool,
}

/// The identity on whose behalf a request is made.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Principal {
    /// The tenant's name. It is derived from the credential, never from a request.
    #[n(0)]
    pub tenant: String,
    /// The tenant's id.
    #[n(1)]
    pub tenant_id: TenantId,
    /// The user's name.
    #[n(2)]
    pub name: String,
    /// The user's credential version at authentication, or `None` for an anonymous client.
    #[n(3)]
    pub version: Option<CredentialVersion>,
    /// The client's IP address in canonical form, for ACLs and the audit log.
    #[n(4)]
    pub host: String,
}

impl Principal {
    /// The principal of a client that connects without credentials.
    pub fn anonymous() -> Self {
        Self {
            tenant: String::from(DEFAULT_TENANT),
            tenant_id: TenantId::ZERO,
            name: String::from("anonymous"),
            version: None,
            host: String::new(),
        }
    }
}
