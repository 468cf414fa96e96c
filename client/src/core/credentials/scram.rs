//! The client side of SCRAM (RFC 5802, RFC 7677), without channel binding.
//!
//! The exchange has four messages: client-first (user name), server-first (salt and iteration
//! count), client-final (client proof) and server-final (server signature).

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use pbkdf2::pbkdf2_hmac_array;
use sha2::{Digest, Sha256, Sha512};

use super::SaslError;

/// Maximum accepted iteration count, about one second of CPU time. Kafka's default is 4,096.
const ITERATIONS_MAX: u32 = 1_000_000;
/// Minimum accepted iteration count. Lower counts make an offline attack on a captured proof too
/// cheap (RFC 7677).
const ITERATIONS_MIN: u32 = 4_096;
/// The GS2 header for "no channel binding". It prefixes client-first and appears base64-encoded in
/// client-final.
const GS2_HEADER: &str = "n,,";
const GS2_HEADER_BASE64: &str = "biws";

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug)]
pub enum Hash {
    Sha256,
    Sha512,
}

impl Hash {
    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(bytes).to_vec(),
            Self::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => mac::<Hmac<Sha256>>(key, message)
                .finalize()
                .into_bytes()
                .to_vec(),
            Self::Sha512 => mac::<Hmac<Sha512>>(key, message)
                .finalize()
                .into_bytes()
                .to_vec(),
        }
    }

    /// Verifies an HMAC in constant time.
    fn verify_hmac(self, key: &[u8], message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Sha256 => mac::<Hmac<Sha256>>(key, message)
                .verify_slice(signature)
                .is_ok(),
            Self::Sha512 => mac::<Hmac<Sha512>>(key, message)
                .verify_slice(signature)
                .is_ok(),
        }
    }

    pub fn salted_password(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let password = password.as_bytes();
        match self {
            Self::Sha256 => pbkdf2_hmac_array::<Sha256, 32>(password, salt, iterations).to_vec(),
            Self::Sha512 => pbkdf2_hmac_array::<Sha512, 64>(password, salt, iterations).to_vec(),
        }
    }
}

fn mac<M: Mac + KeyInit>(key: &[u8], message: &[u8]) -> M {
    let mac = <M as KeyInit>::new_from_slice(key);
    let mut mac = mac.unwrap_or_else(|_| unreachable!("HMAC accepts keys of any length"));
    mac.update(message);
    mac
}

enum State {
    SendClientFirst,
    /// Waiting for the salt and iteration count.
    AwaitServerFirst,
    /// The client proof is ready to send.
    SendClientFinal {
        client_final: String,
        server_key: Vec<u8>,
        auth_message: String,
    },
    /// Waiting for the server signature.
    AwaitServerFinal {
        server_key: Vec<u8>,
        auth_message: String,
    },
    Done,
}

/// The state of one SCRAM exchange.
pub struct Scram {
    hash: Hash,
    password: String,
    nonce: String,
    /// The client-first message without the GS2 header.
    client_first_bare: String,
    state: State,
}

/// Omits the password and all values derived from it.
impl fmt::Debug for Scram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.hash, self.client_first_bare)
    }
}

impl Scram {
    pub fn new(hash: Hash, user: &str, password: &str, random: u128) -> Self {
        Self::with_nonce(hash, user, password, format!("{random:032x}"))
    }

    fn with_nonce(hash: Hash, user: &str, password: &str, nonce: String) -> Self {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        Self {
            hash,
            password: password.to_owned(),
            client_first_bare: format!("n={user},r={nonce}"),
            nonce,
            state: State::SendClientFirst,
        }
    }

    /// Returns the next message to send, if any.
    pub fn next_message(&mut self) -> Option<String> {
        let (message, next) = match std::mem::replace(&mut self.state, State::Done) {
            State::SendClientFirst => (
                format!("{GS2_HEADER}{}", self.client_first_bare),
                State::AwaitServerFirst,
            ),
            State::SendClientFinal {
                client_final,
                server_key,
                auth_message,
            } => (
                client_final,
                State::AwaitServerFinal {
                    server_key,
                    auth_message,
                },
            ),
            state => {
                self.state = state;
                return None;
            }
        };
        self.state = next;
        Some(message)
    }

    /// Handles a message from the broker.
    pub fn on_message(&mut self, message: &[u8]) -> Result<(), SaslError> {
        let message =
            std::str::from_utf8(message).map_err(|_| SaslError::Malformed("not valid UTF-8"))?;
        self.state = match &self.state {
            State::AwaitServerFirst => self.on_server_first(message)?,
            State::AwaitServerFinal {
                server_key,
                auth_message,
            } => {
                let signature = field(message, "v=").ok_or(SaslError::InvalidServerSignature)?;
                let signature = BASE64_STANDARD.decode(signature);
                let signature = signature
                    .map_err(|_| SaslError::Malformed("server signature is not valid base64"))?;
                if !self
                    .hash
                    .verify_hmac(server_key, auth_message.as_bytes(), &signature)
                {
                    return Err(SaslError::InvalidServerSignature);
                }
                State::Done
            }
            State::SendClientFirst | State::SendClientFinal { .. } | State::Done => {
                return Err(SaslError::Malformed("unexpected message"));
            }
        };
        Ok(())
    }

    fn on_server_first(&self, message: &str) -> Result<State, SaslError> {
        let nonce = field(message, "r=").ok_or(SaslError::Malformed("missing nonce"))?;
        if nonce.len() <= self.nonce.len() || !nonce.starts_with(&self.nonce) {
            return Err(SaslError::Malformed(
                "server nonce does not extend the client nonce",
            ));
        }
        let salt = field(message, "s=").and_then(|salt| BASE64_STANDARD.decode(salt).ok());
        let salt = salt.ok_or(SaslError::Malformed("missing or invalid salt"))?;
        let iterations = field(message, "i=").and_then(|count| count.parse::<u32>().ok());
        let iterations = iterations
            .filter(|count| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(count))
            .ok_or(SaslError::Malformed(
                "iteration count is not between 4,096 and 1,000,000",
            ))?;
        let hash = self.hash;
        let without_proof = format!("c={GS2_HEADER_BASE64},r={nonce}");
        let auth_message = format!("{},{message},{without_proof}", self.client_first_bare);
        let salted = hash.salted_password(&self.password, &salt, iterations);
        let client_key = hash.hmac(&salted, b"Client Key");
        let signature = hash.hmac(&hash.digest(&client_key), auth_message.as_bytes());
        let proof: Vec<u8> = client_key
            .iter()
            .zip(&signature)
            .map(|(key, sign)| key ^ sign)
            .collect();
        Ok(State::SendClientFinal {
            client_final: format!("{without_proof},p={}", BASE64_STANDARD.encode(proof)),
            server_key: hash.hmac(&salted, b"Server Key"),
            auth_message,
        })
    }
}

/// Returns the value of the attribute with the prefix `name`.
fn field<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    message
        .split(',')
        .find_map(|field| field.strip_prefix(name))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use proptest::prelude::*;

    use super::*;

    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const SERVER_FIRST: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";

    fn after_client_first(password: &str) -> Scram {
        let mut scram = Scram::with_nonce(Hash::Sha256, "user", password, NONCE.to_owned());
        assert_eq!(
            scram.next_message().unwrap(),
            format!("n,,n=user,r={NONCE}")
        );
        assert!(
            scram.next_message().is_none(),
            "the client must wait for server-first"
        );
        scram
    }

    #[test]
    fn rfc_7677_example_succeeds() {
        let mut scram = after_client_first("pencil");
        scram.on_message(SERVER_FIRST.as_bytes()).unwrap();
        assert_eq!(
            scram.next_message().unwrap(),
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
             p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        scram
            .on_message(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
            .unwrap();
        assert!(scram.next_message().is_none());
    }

    #[test]
    fn invalid_server_signature_is_rejected() {
        let mut scram = after_client_first("pencil");
        scram.on_message(SERVER_FIRST.as_bytes()).unwrap();
        scram.next_message().unwrap();
        let signature = b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
        assert_eq!(
            scram.on_message(signature),
            Err(SaslError::InvalidServerSignature)
        );
        let mut scram = after_client_first("pencil");
        scram.on_message(SERVER_FIRST.as_bytes()).unwrap();
        scram.next_message().unwrap();
        assert_eq!(
            scram.on_message(b""),
            Err(SaslError::InvalidServerSignature)
        );
    }

    #[test]
    fn out_of_range_iteration_count_is_rejected() {
        for iterations in [
            "1",
            "4095",
            "1000001",
            "4294967295",
            "99999999999",
            "-1",
            "",
        ] {
            let server_first = SERVER_FIRST.replace("i=4096", &format!("i={iterations}"));
            let result = after_client_first("pencil").on_message(server_first.as_bytes());
            assert!(
                matches!(result, Err(SaslError::Malformed(_))),
                "{iterations}"
            );
        }
    }

    #[test]
    fn server_nonce_must_extend_client_nonce() {
        for nonce in [NONCE, "another", ""] {
            let server_first = format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
            let result = after_client_first("pencil").on_message(server_first.as_bytes());
            assert!(matches!(result, Err(SaslError::Malformed(_))), "{nonce}");
        }
    }

    /// Runs the server side of the exchange. Returns server-final if the client proof is valid.
    fn run_server(hash: Hash, scram: &mut Scram, password: &str) -> Option<String> {
        let salt = b"salt";
        let iterations = ITERATIONS_MIN;
        let salted = hash.salted_password(password, salt, iterations);
        let stored_key = hash.digest(&hash.hmac(&salted, b"Client Key"));
        let server_key = hash.hmac(&salted, b"Server Key");

        let client_first_bare = scram.next_message()?.strip_prefix(GS2_HEADER)?.to_owned();
        let nonce = format!("{}more", field(&client_first_bare, "r=")?);
        let salt = BASE64_STANDARD.encode(salt);
        let server_first = format!("r={nonce},s={salt},i={iterations}");
        scram.on_message(server_first.as_bytes()).ok()?;

        let client_final = scram.next_message()?;
        let (without_proof, proof) = client_final.split_once(",p=")?;
        let auth_message = format!("{client_first_bare},{server_first},{without_proof}");
        let signature = hash.hmac(&stored_key, auth_message.as_bytes());
        let proof = BASE64_STANDARD.decode(proof).ok()?;
        let client_key: Vec<u8> = std::iter::zip(proof, signature)
            .map(|(proof, sign)| proof ^ sign)
            .collect();
        let signature = BASE64_STANDARD.encode(hash.hmac(&server_key, auth_message.as_bytes()));
        (hash.digest(&client_key) == stored_key).then(|| format!("v={signature}"))
    }

    #[test]
    fn only_correct_password_authenticates_with_either_hash() {
        for hash in [Hash::Sha256, Hash::Sha512] {
            let mut scram = Scram::new(hash, "a=l,ice", "pencil", 7);
            let server_final = run_server(hash, &mut scram, "pencil").unwrap();
            scram.on_message(server_final.as_bytes()).unwrap();
            let mut scram = Scram::new(hash, "a=l,ice", "pencil", 7);
            assert!(
                run_server(hash, &mut scram, "pencils").is_none(),
                "{hash:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn arbitrary_server_messages_do_not_panic(
            messages in prop::collection::vec(
                prop_oneof![
                    prop::collection::vec(any::<u8>(), 0..80),
                    "(r=rOprNGfwEbeRWgbNEkqO[a-z]{0,3}|s=[A-Za-z=]{0,9}|i=[0-9]{0,5}|v=.{0,9}|,){0,9}"
                        .prop_map(String::into_bytes),
                ],
                0..4,
            ),
        ) {
            let mut scram = after_client_first("pencil");
            for message in messages {
                let _ = scram.on_message(&message);
                let _ = scram.next_message();
            }
        }
    }
}
