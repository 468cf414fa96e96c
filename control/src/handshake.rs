//! The handshake in which two brokers authenticate each other before either decodes any other data.
//! This module performs no I/O.
//!
//! The server sends a [`challenge`]. The client identifies itself and proves that it knows the
//! cluster secret ([`request`]). The server verifies that proof and returns its own ([`accept`]),
//! which the client verifies ([`confirm`]). Each proof is an HMAC-SHA256 that covers both nonces,
//! which prevents replay. The traffic after the handshake is not encrypted.
//!
//! All integers are little-endian.

use std::fmt;

use corelog_engine::ids::{BrokerId, ClusterId, CoreIndex, IncarnationId};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// The prefix of the challenge and of the request.
const MAGIC: [u8; 8] = *b"clogpeer";

/// The oldest and newest versions of the peer protocol that this build supports.
pub const VERSIONS: (u16, u16) = (1, 2);

const PROOF_BYTES: usize = 32;
/// Size of a [`challenge`] in bytes.
pub const CHALLENGE_BYTES: usize = 8 + 4 + 16;
const CALLER_BYTES: usize = 8 + 4 + 16 + 4 + 16 + 1 + 2 + 16;
/// Size of a [`request`] in bytes.
pub const REQUEST_BYTES: usize = CALLER_BYTES + PROOF_BYTES;
/// Size of the response from [`accept`] in bytes.
pub const RESPONSE_BYTES: usize = 1 + 2 + 16 + PROOF_BYTES;

/// The secret key shared by the brokers of a cluster.
#[derive(Clone)]
pub struct Secret([u8; 64]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    /// Derives the key from the contents of the secret file, ignoring leading and trailing
    /// whitespace.
    pub fn new(text: &[u8]) -> Self {
        let mut key = [0; 64];
        let digest = Sha256::digest(text.trim_ascii());
        key.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
        Self(key)
    }

    fn mac(&self, role: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
        let mut mac = <Hmac<Sha256> as KeyInit>::new(&self.0.into());
        mac.update(role);
        parts.iter().for_each(|part| mac.update(part));
        mac
    }
}

/// The purpose of a connection between brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    /// Raft traffic for the metadata log.
    Consensus,
    /// Messages to and from the controller. Closing this connection signals that the caller's
    /// process has exited.
    Messages,
    /// Partition replication between two cores.
    Replicas {
        /// The destination core.
        core: CoreIndex,
    },
    /// Client requests forwarded to the core that leads their partitions.
    Requests {
        /// The destination core.
        core: CoreIndex,
    },
}

/// The identity of the connecting broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The cluster id, or zero if the broker has not joined a cluster yet.
    pub cluster: ClusterId,
    /// The broker id.
    pub broker: BrokerId,
    /// The incarnation id of the broker process.
    pub incarnation: IncarnationId,
    /// The purpose of the connection.
    pub kind: ConnectionKind,
}

/// The reason why a handshake failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeError {
    /// The peer is not a broker, or uses an unknown handshake format.
    NotABroker,
    /// The brokers have no protocol version in common.
    Version,
    /// The peer has a different cluster secret.
    Secret,
    /// The peer belongs to another cluster.
    Cluster,
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotABroker => "the peer is not a corelog broker",
            Self::Version => {
                "the brokers have no common protocol version: upgrade the older one first"
            }
            Self::Secret => "the cluster secrets differ",
            Self::Cluster => "the peer belongs to another cluster",
        })
    }
}

impl std::error::Error for HandshakeError {}

impl HandshakeError {
    fn code(self) -> u8 {
        match self {
            Self::NotABroker => 1,
            Self::Version => 2,
            Self::Secret => 3,
            Self::Cluster => 4,
        }
    }

    fn from_code(code: u8) -> Self {
        match code {
            2 => Self::Version,
            3 => Self::Secret,
            4 => Self::Cluster,
            _ => Self::NotABroker,
        }
    }
}

fn header() -> Vec<u8> {
    let mut header = MAGIC.to_vec();
    header.extend(VERSIONS.0.to_le_bytes());
    header.extend(VERSIONS.1.to_le_bytes());
    header
}

/// The newest version that both sides support, given the peer's header.
fn common_version(header: &[u8]) -> Result<u16, HandshakeError> {
    let versions = header
        .strip_prefix(&MAGIC)
        .and_then(|rest| rest.first_chunk::<4>());
    let Some([a, b, c, d]) = versions else {
        return Err(HandshakeError::NotABroker);
    };
    let (oldest, newest) = (u16::from_le_bytes([*a, *b]), u16::from_le_bytes([*c, *d]));
    let common = newest.min(VERSIONS.1);
    match common >= oldest.max(VERSIONS.0) {
        true => Ok(common),
        false => Err(HandshakeError::Version),
    }
}

/// Whether a successful response is followed by the server's broker id (4 bytes), as it is since
/// version 2. `header` is the peer's challenge or request.
pub fn has_broker_id(header: &[u8]) -> bool {
    common_version(header).is_ok_and(|version| version >= 2)
}

fn read_array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let array = bytes.get(at..).and_then(|rest| rest.first_chunk::<N>());
    array.copied().unwrap_or([0; N])
}

/// Encodes the server's first message. `nonce` must be random and never reused.
pub fn challenge(nonce: [u8; 16]) -> Vec<u8> {
    let mut challenge = header();
    challenge.extend(nonce);
    challenge
}

/// Encodes the client's authentication request for a challenge.
///
/// # Errors
/// [`HandshakeError::NotABroker`], [`HandshakeError::Version`].
pub fn request(
    secret: &Secret,
    challenge: &[u8; CHALLENGE_BYTES],
    caller: &Caller,
    nonce: [u8; 16],
) -> Result<Vec<u8>, HandshakeError> {
    common_version(challenge)?;
    let (kind, core) = match caller.kind {
        ConnectionKind::Consensus => (0, 0),
        ConnectionKind::Messages => (1, 0),
        ConnectionKind::Replicas { core } => (2, core.get()),
        ConnectionKind::Requests { core } => (3, core.get()),
    };
    let mut request = header();
    request.extend(caller.cluster.bytes());
    request.extend(caller.broker.get().to_le_bytes());
    request.extend(caller.incarnation.bytes());
    request.push(kind);
    request.extend(core.to_le_bytes());
    request.extend(nonce);
    let proof = secret.mac(b"caller", &[challenge, &request]);
    request.extend(proof.finalize().into_bytes());
    Ok(request)
}

/// Verifies a client's request. `nonce` is the nonce of the [`challenge`], and `cluster` is this
/// broker's cluster id. Returns the response, which must be sent even on failure, and the client's
/// identity.
pub fn accept(
    secret: &Secret,
    nonce: [u8; 16],
    request: &[u8; REQUEST_BYTES],
    cluster: ClusterId,
) -> (Vec<u8>, Result<Caller, HandshakeError>) {
    let caller = verify_request(secret, nonce, request, cluster);
    let code = caller.err().map_or(0, HandshakeError::code);
    let version = common_version(request).unwrap_or_default();
    let mut response = vec![code];
    response.extend(version.to_le_bytes());
    // Do not reveal the cluster id or a proof to an unauthenticated peer.
    match code {
        0 => response.extend(cluster.bytes()),
        _ => response.extend([0; 16]),
    }
    let proof = secret.mac(b"called", &[&challenge(nonce), request, &response]);
    match code {
        0 => response.extend(proof.finalize().into_bytes()),
        _ => response.extend([0; PROOF_BYTES]),
    }
    (response, caller)
}

fn verify_request(
    secret: &Secret,
    nonce: [u8; 16],
    request: &[u8; REQUEST_BYTES],
    cluster: ClusterId,
) -> Result<Caller, HandshakeError> {
    common_version(request)?;
    let (signed, proof) = request.split_at(CALLER_BYTES);
    let expected = secret.mac(b"caller", &[&challenge(nonce), signed]);
    expected
        .verify_slice(proof)
        .map_err(|_| HandshakeError::Secret)?;
    let core = CoreIndex(u16::from_le_bytes(read_array(signed, 49)));
    let caller = Caller {
        cluster: ClusterId(read_array(signed, 12)),
        broker: BrokerId(u32::from_le_bytes(read_array(signed, 28))),
        incarnation: IncarnationId(read_array(signed, 32)),
        kind: match signed.get(48) {
            Some(0) => ConnectionKind::Consensus,
            Some(1) => ConnectionKind::Messages,
            Some(2) => ConnectionKind::Replicas { core },
            Some(3) => ConnectionKind::Requests { core },
            _ => return Err(HandshakeError::NotABroker),
        },
    };
    match [cluster, ClusterId::ZERO].contains(&caller.cluster) {
        true => Ok(caller),
        false => Err(HandshakeError::Cluster),
    }
}

/// Verifies the response to a [`request`] and returns the server's cluster id.
///
/// # Errors
/// The server's reason for rejecting the request, or [`HandshakeError::Secret`] if the server's
/// proof is invalid.
pub fn confirm(
    secret: &Secret,
    challenge: &[u8; CHALLENGE_BYTES],
    request: &[u8],
    response: &[u8; RESPONSE_BYTES],
) -> Result<ClusterId, HandshakeError> {
    let (signed, proof) = response.split_at(RESPONSE_BYTES - PROOF_BYTES);
    match signed.first() {
        Some(0) => {}
        code => return Err(HandshakeError::from_code(code.copied().unwrap_or_default())),
    }
    let expected = secret.mac(b"called", &[challenge, request, signed]);
    expected
        .verify_slice(proof)
        .map_err(|_| HandshakeError::Secret)?;
    Ok(ClusterId(read_array(signed, 3)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    fn caller(cluster: ClusterId) -> Caller {
        Caller {
            cluster,
            broker: BrokerId(3),
            incarnation: IncarnationId([9; 16]),
            kind: ConnectionKind::Replicas {
                core: CoreIndex(515),
            },
        }
    }

    /// Runs a handshake and returns the server's and the client's result.
    fn run_handshake(
        client_secret: &Secret,
        server_secret: &Secret,
        cluster: ClusterId,
        tamper: impl Fn(&mut Vec<u8>),
    ) -> (
        Result<Caller, HandshakeError>,
        Result<ClusterId, HandshakeError>,
    ) {
        let challenge: [u8; CHALLENGE_BYTES] = challenge([1; 16]).try_into().unwrap();
        let mut request = request(client_secret, &challenge, &caller(cluster), [2; 16]).unwrap();
        tamper(&mut request);
        let (response, accepted) = accept(
            server_secret,
            [1; 16],
            &request.clone().try_into().unwrap(),
            CLUSTER,
        );
        let confirmed = confirm(
            client_secret,
            &challenge,
            &request,
            &response.try_into().unwrap(),
        );
        (accepted, confirmed)
    }

    #[test]
    fn brokers_with_the_same_secret_authenticate_each_other() {
        let secret = Secret::new(b" swordfish\n");
        let same = Secret::new(b"swordfish");
        let results = run_handshake(&secret, &same, CLUSTER, |_| {});
        assert_eq!(results, (Ok(caller(CLUSTER)), Ok(CLUSTER)));
        // A joining broker learns the cluster id.
        let joined = run_handshake(&secret, &same, ClusterId::ZERO, |_| {});
        assert_eq!(joined, (Ok(caller(ClusterId::ZERO)), Ok(CLUSTER)));
    }

    #[test]
    fn invalid_request_is_rejected_with_its_reason() {
        let (server_secret, client_secret) = (Secret::new(b"a"), Secret::new(b"b"));
        let rejected = |error| (Err(error), Err(error));
        assert_eq!(
            run_handshake(&client_secret, &server_secret, CLUSTER, |_| {}),
            rejected(HandshakeError::Secret)
        );
        let other = ClusterId([8; 16]);
        assert_eq!(
            run_handshake(&server_secret, &server_secret, other, |_| {}),
            rejected(HandshakeError::Cluster)
        );
        let newer = |request: &mut Vec<u8>| request[8] = 9;
        assert_eq!(
            run_handshake(&server_secret, &server_secret, CLUSTER, newer),
            rejected(HandshakeError::Version)
        );
        for at in 0..REQUEST_BYTES {
            let (accepted, _) = run_handshake(&server_secret, &server_secret, CLUSTER, |request| {
                request[at] ^= 1
            });
            assert!(accepted.is_err(), "byte {at}");
        }
    }

    #[test]
    fn forged_response_is_rejected() {
        let secret = Secret::new(b"a");
        let challenge: [u8; CHALLENGE_BYTES] = challenge([1; 16]).try_into().unwrap();
        let request = request(&secret, &challenge, &caller(CLUSTER), [2; 16]).unwrap();
        let (response, _) = accept(
            &secret,
            [1; 16],
            &request.clone().try_into().unwrap(),
            CLUSTER,
        );
        let response: [u8; RESPONSE_BYTES] = response.try_into().unwrap();
        for at in 1..RESPONSE_BYTES {
            let mut forged = response;
            forged[at] ^= 1;
            let confirmed = confirm(&secret, &challenge, &request, &forged);
            assert_eq!(confirmed, Err(HandshakeError::Secret), "byte {at}");
        }
    }
}
