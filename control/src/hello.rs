//! How two brokers prove to each other that they belong to one cluster, before either decodes anything else of the
//! other's. Pure: bytes in, bytes out; whoever has a socket carries them.
//!
//! The side that was called sends a [`challenge`]; the caller names itself and proves that it knows the cluster's
//! secret ([`call`]); the other one checks that ([`accept`]) and proves the same ([`confirm`]). Each proof covers the
//! nonces of both, so that none can be used again. What follows is not encrypted.
//!
//! All numbers are little-endian.

use std::fmt;

use corelog_engine::identity::{BrokerId, ClusterId, CoreIndex, ProcessId};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// Begins both first messages.
const MAGIC: [u8; 8] = *b"clogpeer";

/// The oldest and the newest version of what follows the greeting that this build speaks.
pub const VERSIONS: (u16, u16) = (1, 2);

const PROOF_BYTES: usize = 32;
/// Bytes of a [`challenge`].
pub const CHALLENGE_BYTES: usize = 8 + 4 + 16;
const CALLER_BYTES: usize = 8 + 4 + 16 + 4 + 16 + 1 + 2 + 16;
/// Bytes of a [`call`].
pub const CALL_BYTES: usize = CALLER_BYTES + PROOF_BYTES;
/// Bytes of the answer to a call.
pub const ANSWER_BYTES: usize = 1 + 2 + 16 + PROOF_BYTES;

/// What all brokers of a cluster know, and nobody else.
#[derive(Clone)]
pub struct Secret([u8; 64]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    /// From whatever the operator has put down: a file's content, without white space around it.
    pub fn new(text: &[u8]) -> Self {
        let mut key = [0; 64];
        let digest = Sha256::digest(text.trim_ascii());
        key.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
        Self(key)
    }

    fn prove(&self, who: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
        let mut mac = <Hmac<Sha256> as KeyInit>::new(&self.0.into());
        mac.update(who);
        parts.iter().for_each(|part| mac.update(part));
        mac
    }
}

/// What a connection between brokers is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Consensus on metadata.
    Consensus,
    /// Messages to and from whoever leads the control plane. Its end tells that the caller's process has ended.
    Messages,
    /// One core's replicas to another's.
    Replicas {
        /// The core that is called.
        core: CoreIndex,
    },
    /// Clients' requests to the core that leads their partitions.
    Requests {
        /// The core that is called.
        core: CoreIndex,
    },
}

/// Whoever calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The cluster; zero of a broker that is about to join one.
    pub cluster: ClusterId,
    /// The broker.
    pub broker: BrokerId,
    /// Its process.
    pub process: ProcessId,
    /// What for.
    pub lane: Lane,
}

/// Why two brokers do not speak to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HelloError {
    /// It is no broker, or one of another time.
    NotABroker,
    /// No version that both speak.
    Version,
    /// It does not know the cluster's secret.
    Secret,
    /// It belongs to another cluster.
    Cluster,
}

impl fmt::Display for HelloError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotABroker => "it does not speak as a broker does",
            Self::Version => "the two builds have no common version: upgrade the older one first",
            Self::Secret => "the cluster secrets differ",
            Self::Cluster => "it belongs to another cluster",
        })
    }
}

impl std::error::Error for HelloError {}

impl HelloError {
    fn code(self) -> u8 {
        match self {
            Self::NotABroker => 1,
            Self::Version => 2,
            Self::Secret => 3,
            Self::Cluster => 4,
        }
    }

    fn of_code(code: u8) -> Self {
        match code {
            2 => Self::Version,
            3 => Self::Secret,
            4 => Self::Cluster,
            _ => Self::NotABroker,
        }
    }
}

fn head() -> Vec<u8> {
    let mut head = MAGIC.to_vec();
    head.extend(VERSIONS.0.to_le_bytes());
    head.extend(VERSIONS.1.to_le_bytes());
    head
}

/// The newest version that both speak, by the other side's head.
fn common_version(head: &[u8]) -> Result<u16, HelloError> {
    let versions = head
        .strip_prefix(&MAGIC)
        .and_then(|rest| rest.first_chunk::<4>());
    let Some([a, b, c, d]) = versions else {
        return Err(HelloError::NotABroker);
    };
    let (oldest, newest) = (u16::from_le_bytes([*a, *b]), u16::from_le_bytes([*c, *d]));
    let common = newest.min(VERSIONS.1);
    match common >= oldest.max(VERSIONS.0) {
        true => Ok(common),
        false => Err(HelloError::Version),
    }
}

/// Whether a successful answer is followed by the accepting broker's id (4 bytes), as it is from version 2 on. `head` is
/// the peer's challenge or call.
pub fn has_broker_id(head: &[u8]) -> bool {
    common_version(head).is_ok_and(|version| version >= 2)
}

fn part<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let part = bytes.get(at..).and_then(|rest| rest.first_chunk::<N>());
    part.copied().unwrap_or([0; N])
}

/// What the side that was called says first. `nonce` is random, and used once.
pub fn challenge(nonce: [u8; 16]) -> Vec<u8> {
    let mut challenge = head();
    challenge.extend(nonce);
    challenge
}

/// Answers a challenge.
///
/// # Errors
/// [`HelloError::NotABroker`], [`HelloError::Version`].
pub fn call(
    secret: &Secret,
    challenge: &[u8; CHALLENGE_BYTES],
    caller: &Caller,
    nonce: [u8; 16],
) -> Result<Vec<u8>, HelloError> {
    common_version(challenge)?;
    let (lane, core) = match caller.lane {
        Lane::Consensus => (0, 0),
        Lane::Messages => (1, 0),
        Lane::Replicas { core } => (2, core.get()),
        Lane::Requests { core } => (3, core.get()),
    };
    let mut call = head();
    call.extend(caller.cluster.bytes());
    call.extend(caller.broker.get().to_le_bytes());
    call.extend(caller.process.bytes());
    call.push(lane);
    call.extend(core.to_le_bytes());
    call.extend(nonce);
    let proof = secret.prove(b"caller", &[challenge, &call]);
    call.extend(proof.finalize().into_bytes());
    Ok(call)
}

/// Checks who calls. `nonce` is that of the [`challenge`]; `cluster` is the one that this broker belongs to. Returns
/// what to send back in any case, and who it is.
pub fn accept(
    secret: &Secret,
    nonce: [u8; 16],
    call: &[u8; CALL_BYTES],
    cluster: ClusterId,
) -> (Vec<u8>, Result<Caller, HelloError>) {
    let caller = check_call(secret, nonce, call, cluster);
    let code = caller.err().map_or(0, HelloError::code);
    let version = common_version(call).unwrap_or_default();
    let mut answer = vec![code];
    answer.extend(version.to_le_bytes());
    // Whoever does not know the secret learns nothing.
    match code {
        0 => answer.extend(cluster.bytes()),
        _ => answer.extend([0; 16]),
    }
    let proof = secret.prove(b"called", &[&challenge(nonce), call, &answer]);
    match code {
        0 => answer.extend(proof.finalize().into_bytes()),
        _ => answer.extend([0; PROOF_BYTES]),
    }
    (answer, caller)
}

fn check_call(
    secret: &Secret,
    nonce: [u8; 16],
    call: &[u8; CALL_BYTES],
    cluster: ClusterId,
) -> Result<Caller, HelloError> {
    common_version(call)?;
    let (said, proof) = call.split_at(CALLER_BYTES);
    let expected = secret.prove(b"caller", &[&challenge(nonce), said]);
    expected
        .verify_slice(proof)
        .map_err(|_| HelloError::Secret)?;
    let core = CoreIndex(u16::from_le_bytes(part(said, 49)));
    let caller = Caller {
        cluster: ClusterId(part(said, 12)),
        broker: BrokerId(u32::from_le_bytes(part(said, 28))),
        process: ProcessId(part(said, 32)),
        lane: match said.get(48) {
            Some(0) => Lane::Consensus,
            Some(1) => Lane::Messages,
            Some(2) => Lane::Replicas { core },
            Some(3) => Lane::Requests { core },
            _ => return Err(HelloError::NotABroker),
        },
    };
    match [cluster, ClusterId::ZERO].contains(&caller.cluster) {
        true => Ok(caller),
        false => Err(HelloError::Cluster),
    }
}

/// Checks the answer to a [`call`]. Returns the cluster that was called.
///
/// # Errors
/// Why it refused, or [`HelloError::Secret`] if it does not know the secret itself.
pub fn confirm(
    secret: &Secret,
    challenge: &[u8; CHALLENGE_BYTES],
    call: &[u8],
    answer: &[u8; ANSWER_BYTES],
) -> Result<ClusterId, HelloError> {
    let (said, proof) = answer.split_at(ANSWER_BYTES - PROOF_BYTES);
    match said.first() {
        Some(0) => {}
        code => return Err(HelloError::of_code(code.copied().unwrap_or_default())),
    }
    let expected = secret.prove(b"called", &[challenge, call, said]);
    expected
        .verify_slice(proof)
        .map_err(|_| HelloError::Secret)?;
    Ok(ClusterId(part(said, 3)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    fn caller(cluster: ClusterId) -> Caller {
        Caller {
            cluster,
            broker: BrokerId(3),
            process: ProcessId([9; 16]),
            lane: Lane::Replicas {
                core: CoreIndex(515),
            },
        }
    }

    /// Both sides of a greeting.
    fn greet(
        theirs: &Secret,
        ours: &Secret,
        cluster: ClusterId,
        spoil: impl Fn(&mut Vec<u8>),
    ) -> (Result<Caller, HelloError>, Result<ClusterId, HelloError>) {
        let challenge: [u8; CHALLENGE_BYTES] = challenge([1; 16]).try_into().unwrap();
        let mut call = call(theirs, &challenge, &caller(cluster), [2; 16]).unwrap();
        spoil(&mut call);
        let (answer, accepted) = accept(ours, [1; 16], &call.clone().try_into().unwrap(), CLUSTER);
        let confirmed = confirm(theirs, &challenge, &call, &answer.try_into().unwrap());
        (accepted, confirmed)
    }

    #[test]
    fn brokers_of_one_cluster_know_each_other() {
        let secret = Secret::new(b" swordfish\n");
        let same = Secret::new(b"swordfish");
        let greeted = greet(&secret, &same, CLUSTER, |_| {});
        assert_eq!(greeted, (Ok(caller(CLUSTER)), Ok(CLUSTER)));
        // One that joins learns the cluster's id.
        let joined = greet(&secret, &same, ClusterId::ZERO, |_| {});
        assert_eq!(joined, (Ok(caller(ClusterId::ZERO)), Ok(CLUSTER)));
    }

    #[test]
    fn whoever_does_not_belong_is_refused_by_name() {
        let (ours, theirs) = (Secret::new(b"a"), Secret::new(b"b"));
        let refused = |error| (Err(error), Err(error));
        assert_eq!(
            greet(&theirs, &ours, CLUSTER, |_| {}),
            refused(HelloError::Secret)
        );
        let other = ClusterId([8; 16]);
        assert_eq!(
            greet(&ours, &ours, other, |_| {}),
            refused(HelloError::Cluster)
        );
        let newer = |call: &mut Vec<u8>| call[8] = 9;
        assert_eq!(
            greet(&ours, &ours, CLUSTER, newer),
            refused(HelloError::Version)
        );
        for at in 0..CALL_BYTES {
            let (accepted, _) = greet(&ours, &ours, CLUSTER, |call| call[at] ^= 1);
            assert!(accepted.is_err(), "byte {at}");
        }
    }

    #[test]
    fn nobody_passes_for_the_one_that_was_called() {
        let secret = Secret::new(b"a");
        let challenge: [u8; CHALLENGE_BYTES] = challenge([1; 16]).try_into().unwrap();
        let call = call(&secret, &challenge, &caller(CLUSTER), [2; 16]).unwrap();
        let (answer, _) = accept(&secret, [1; 16], &call.clone().try_into().unwrap(), CLUSTER);
        let answer: [u8; ANSWER_BYTES] = answer.try_into().unwrap();
        for at in 1..ANSWER_BYTES {
            let mut forged = answer;
            forged[at] ^= 1;
            let confirmed = confirm(&secret, &challenge, &call, &forged);
            assert_eq!(confirmed, Err(HelloError::Secret), "byte {at}");
        }
    }
}
