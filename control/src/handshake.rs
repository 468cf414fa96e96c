//! The handshake in which two brokers authenticate each other before either decodes any other data.
//! This module performs no I/O.
//!
//! The server sends a [`challenge`]. The client identifies itself and proves that it knows the
//! cluster secret ([`request`]). The server verifies that proof and returns its own ([`accept`]),
//! which the client verifies ([`confirm`]). Each proof is an HMAC-SHA256 that covers both nonces,
//! which prevents replay. [`crate::transport`] exchanges the messages and adds TLS.
//!
//! All integers are little-endian.

use std::fmt;

use corelog_base::ids::{BrokerId, ClusterId, CoreIndex, IncarnationId};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// The prefix of the challenge and of the request.
const MAGIC: [u8; 8] = *b"clogpeer";

/// The oldest and newest versions of the peer protocol that this build supports.
pub const VERSIONS: (u16, u16) = (10, 10);

const PROOF_BYTES: usize = 32;
/// Size of a [`challenge`] in bytes.
pub const CHALLENGE_BYTES: usize = 8 + 4 + 16;
const CALLER_BYTES: usize = 8 + 4 + 16 + 4 + 16 + 1 + 2 + 16;
/// Size of a [`request`] in bytes.
pub const REQUEST_BYTES: usize = CALLER_BYTES + PROOF_BYTES;
/// Size of the response from [`accept`] in bytes.
pub const RESPONSE_BYTES: usize = 1 + 2 + 16 + 4 + PROOF_BYTES;

/// The secret key shared by the brokers of a cluster.
#[derive(Clone, PartialEq, Eq)]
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

    /// Derives a key for another `purpose`, which reveals nothing about the keys of the handshake.
    pub fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        self.mac(b"derived key", &[purpose])
            .finalize()
            .into_bytes()
            .into()
    }

    /// Derives a key whose proofs are valid only in the TLS session that exported `binding`.
    fn bound_to(&self, binding: &[u8]) -> Self {
        let mut key = [0; 64];
        let derived = self.mac(b"session", &[binding]).finalize().into_bytes();
        key.iter_mut()
            .zip(derived)
            .for_each(|(to, from)| *to = from);
        Self(key)
    }

    fn mac(&self, role: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
        let mut mac = <Hmac<Sha256> as KeyInit>::new(&self.0.into());
        mac.update(role);
        parts.iter().for_each(|part| mac.update(part));
        mac
    }
}

/// The secrets of one broker. It has a second one while the cluster secret is rotated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secrets {
    /// The secret with which the broker connects and signs.
    pub current: Secret,
    /// Another secret that it accepts.
    pub other: Option<Secret>,
}

impl From<Secret> for Secrets {
    fn from(current: Secret) -> Self {
        Self {
            current,
            other: None,
        }
    }
}

impl Secrets {
    /// All accepted secrets, the current one first.
    pub fn accepted(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.current).chain(&self.other)
    }

    /// Whether a broker with these secrets and one with `peer` can each connect to the other.
    pub fn work_with(&self, peer: &Self) -> bool {
        let accepts = |server: &Self, client: &Self| {
            server.accepted().any(|secret| *secret == client.current)
        };
        accepts(self, peer) && accepts(peer, self)
    }

    /// The secrets for the TLS session that exported `binding`.
    pub(crate) fn bound_to(&self, binding: &[u8]) -> Self {
        Self {
            current: self.current.bound_to(binding),
            other: self.other.as_ref().map(|other| other.bound_to(binding)),
        }
    }

    /// The secret with which to [`accept`] a request: the one that it proves, or else the current one.
    pub(crate) fn for_request(&self, nonce: [u8; 16], request: &[u8; REQUEST_BYTES]) -> &Secret {
        let proven = self
            .accepted()
            .find(|secret| is_proven(secret, nonce, request));
        proven.unwrap_or(&self.current)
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
    Version {
        /// The oldest and newest versions that the peer supports.
        peer: (u16, u16),
    },
    /// The peer has a different cluster secret.
    Secret,
    /// The client connected in plaintext, and the server requires TLS.
    TlsRequired,
    /// The client started TLS, and the server has it disabled.
    TlsDisabled,
    /// The peer belongs to another cluster.
    Cluster {
        /// This broker's cluster id.
        local: ClusterId,
        /// The peer's cluster id.
        peer: ClusterId,
    },
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotABroker => f.write_str("the peer is not a corelog broker"),
            Self::Version { peer } => write!(
                f,
                "no common protocol version: the peer supports {} to {} and this broker {} to {}; \
                 upgrade the older one",
                peer.0, peer.1, VERSIONS.0, VERSIONS.1
            ),
            Self::Secret => f.write_str("the cluster secrets differ"),
Self::TlsRequired => f.write_str("the accepting broker requires TLS; set peer_tls = preferred or required on the connecting broker"),
Self::TlsDisabled => f.write_str("the accepting broker has peer_tls = off; set peer_tls = optional on all brokers first"),
            Self::Cluster { local, peer } => write!(
                f,
                "the peer belongs to another cluster: {peer} instead of {local}"
            ),
        }
    }
}

impl std::error::Error for HandshakeError {}

// The first byte of a response.
const ACCEPTED: u8 = 0;
const NOT_A_BROKER: u8 = 1;
const WRONG_VERSION: u8 = 2;
const WRONG_SECRET: u8 = 3;
const WRONG_CLUSTER: u8 = 4;
const TLS_REQUIRED: u8 = 5;

fn error_code(error: HandshakeError) -> u8 {
    match error {
        HandshakeError::NotABroker | HandshakeError::TlsDisabled => NOT_A_BROKER,
        HandshakeError::Version { .. } => WRONG_VERSION,
        HandshakeError::Secret => WRONG_SECRET,
        HandshakeError::Cluster { .. } => WRONG_CLUSTER,
        HandshakeError::TlsRequired => TLS_REQUIRED,
    }
}

/// Encodes the response to a request that is rejected without being verified.
pub(crate) fn reject(error: HandshakeError) -> Vec<u8> {
    let mut response = vec![error_code(error)];
    response.resize(RESPONSE_BYTES, 0);
    response
}

fn header() -> Vec<u8> {
    let mut header = MAGIC.to_vec();
    header.extend(VERSIONS.0.to_le_bytes());
    header.extend(VERSIONS.1.to_le_bytes());
    header
}

/// The newest version that both sides support, given the peer's header.
fn common_version(header: &[u8]) -> Result<u16, HandshakeError> {
    if !header.starts_with(&MAGIC) {
        return Err(HandshakeError::NotABroker);
    }
    let peer @ (oldest, newest) = versions(header);
    let common = newest.min(VERSIONS.1);
    if common >= oldest.max(VERSIONS.0) {
        Ok(common)
    } else {
        Err(HandshakeError::Version { peer })
    }
}

fn versions(header: &[u8]) -> (u16, u16) {
    [8, 10]
        .map(|at| u16::from_le_bytes(read_array(header, at)))
        .into()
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

/// Verifies a client's request. `nonce` is the nonce of the [`challenge`], and `cluster` and
/// `broker` identify this broker. Returns the response, which must be sent even on failure, and the
/// client's identity.
pub fn accept(
    secret: &Secret,
    nonce: [u8; 16],
    request: &[u8; REQUEST_BYTES],
    cluster: ClusterId,
    broker: BrokerId,
) -> (Vec<u8>, Result<Caller, HandshakeError>) {
    let caller = verify_request(secret, nonce, request, cluster);
    let code = caller.err().map_or(ACCEPTED, error_code);
    let version = common_version(request).unwrap_or_default();
    let mut response = vec![code];
    response.extend(version.to_le_bytes());
    // Do not reveal the cluster id or a proof to an unauthenticated peer.
    if matches!(code, ACCEPTED | WRONG_CLUSTER) {
        response.extend(cluster.bytes());
        response.extend(broker.get().to_le_bytes());
        let proof = secret.mac(b"called", &[&challenge(nonce), request, &response]);
        response.extend(proof.finalize().into_bytes());
    }
    response.resize(RESPONSE_BYTES, 0);
    (response, caller)
}

fn is_proven(secret: &Secret, nonce: [u8; 16], request: &[u8; REQUEST_BYTES]) -> bool {
    let (signed, proof) = request.split_at(CALLER_BYTES);
    let expected = secret.mac(b"caller", &[&challenge(nonce), signed]);
    expected.verify_slice(proof).is_ok()
}

fn verify_request(
    secret: &Secret,
    nonce: [u8; 16],
    request: &[u8; REQUEST_BYTES],
    cluster: ClusterId,
) -> Result<Caller, HandshakeError> {
    common_version(request)?;
    if !is_proven(secret, nonce, request) {
        return Err(HandshakeError::Secret);
    }
    let (signed, _) = request.split_at(CALLER_BYTES);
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
    if [cluster, ClusterId::ZERO].contains(&caller.cluster) {
        Ok(caller)
    } else {
        Err(HandshakeError::Cluster {
            local: cluster,
            peer: caller.cluster,
        })
    }
}

/// Verifies the response to a [`request`] and returns the server's cluster id and broker id.
///
/// # Errors
/// The server's reason for rejecting the request, or [`HandshakeError::Secret`] if the server's
/// proof is invalid.
pub fn confirm(
    secret: &Secret,
    challenge: &[u8; CHALLENGE_BYTES],
    request: &[u8],
    response: &[u8; RESPONSE_BYTES],
) -> Result<(ClusterId, BrokerId), HandshakeError> {
    let (signed, proof) = response.split_at(RESPONSE_BYTES - PROOF_BYTES);
    let [code, ..] = *response;
    match code {
        ACCEPTED | WRONG_CLUSTER => {}
        WRONG_VERSION => {
            return Err(HandshakeError::Version {
                peer: versions(challenge),
            });
        }
        TLS_REQUIRED => return Err(HandshakeError::TlsRequired),
        WRONG_SECRET => return Err(HandshakeError::Secret),
        _ => return Err(HandshakeError::NotABroker),
    }
    let expected = secret.mac(b"called", &[challenge, request, signed]);
    expected
        .verify_slice(proof)
        .map_err(|_| HandshakeError::Secret)?;
    let peer = ClusterId(read_array(signed, 3));
    if code == WRONG_CLUSTER {
        let local = ClusterId(read_array(request, 12));
        return Err(HandshakeError::Cluster { local, peer });
    }
    Ok((peer, BrokerId(u32::from_le_bytes(read_array(signed, 19)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);
    const SERVER: BrokerId = BrokerId(4);

    type Outcome<T> = Result<T, HandshakeError>;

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
    ) -> (Outcome<Caller>, Outcome<(ClusterId, BrokerId)>) {
        let challenge: [u8; CHALLENGE_BYTES] = challenge([1; 16]).try_into().unwrap();
        let mut request = request(client_secret, &challenge, &caller(cluster), [2; 16]).unwrap();
        tamper(&mut request);
        let (response, accepted) = accept(
            server_secret,
            [1; 16],
            &request.clone().try_into().unwrap(),
            CLUSTER,
            SERVER,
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
        assert_eq!(results, (Ok(caller(CLUSTER)), Ok((CLUSTER, SERVER))));
        // A joining broker learns the cluster id.
        let joined = run_handshake(&secret, &same, ClusterId::ZERO, |_| {});
        assert_eq!(joined, (Ok(caller(ClusterId::ZERO)), Ok((CLUSTER, SERVER))));
    }

    #[test]
    fn only_neighboring_steps_of_a_rotation_work_together() {
        let [old, new] = [b"old", b"new"].map(|text| Secret::new(text));
        let both = |current: &Secret, other: &Secret| Secrets {
            current: current.clone(),
            other: Some(other.clone()),
        };
        let steps = [
            old.clone().into(),
            both(&old, &new),
            both(&new, &old),
            new.clone().into(),
        ];
        for (first, left) in steps.iter().enumerate() {
            for (second, right) in steps.iter().enumerate() {
                assert_eq!(
                    left.work_with(right),
                    first.abs_diff(second) <= 1,
                    "{first} {second}"
                );
            }
        }
    }

    #[test]
    fn invalid_request_is_rejected_with_its_reason() {
        let server_secret = Secret::new(b"a");
        let client_secret = Secret::new(b"b");
        let rejected = |error| (Err(error), Err(error));
        assert_eq!(
            run_handshake(&client_secret, &server_secret, CLUSTER, |_| {}),
            rejected(HandshakeError::Secret)
        );
        let other = ClusterId([8; 16]);
        let mismatch = |local, peer| HandshakeError::Cluster { local, peer };
        assert_eq!(
            run_handshake(&server_secret, &server_secret, other, |_| {}),
            (Err(mismatch(CLUSTER, other)), Err(mismatch(other, CLUSTER)))
        );
        for (oldest, newest) in [(1, 2), (3, 3), (99, 99)] {
            let set_versions = |header: &mut Vec<u8>| (header[8], header[10]) = (oldest, newest);
            let peer = (oldest.into(), newest.into());
            let error = HandshakeError::Version { peer };
            assert_eq!(
                run_handshake(&server_secret, &server_secret, CLUSTER, set_versions),
                (Err(error), Err(HandshakeError::Version { peer: VERSIONS }))
            );
            let mut challenge = challenge([1; 16]);
            set_versions(&mut challenge);
            let challenge = challenge.try_into().unwrap();
            let sent = request(&server_secret, &challenge, &caller(CLUSTER), [2; 16]);
            assert_eq!(sent, Err(error));
        }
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
            SERVER,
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
