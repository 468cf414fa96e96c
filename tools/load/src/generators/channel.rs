//! The connection between a coordinator and an agent: length-prefixed JSON over mutual TLS.
//!
//! Both sides derive the same Ed25519 key from the secret, and trust only that key. The secret is
//! never sent. Without a secret the key is public knowledge, so the agent stays on loopback.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use corelog_tools::Error;
use ring::pbkdf2;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig, crypto};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// A peer that is silent for this long has vanished.
const SILENCE_MAX: Duration = Duration::from_secs(20);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Anyone who connects sees the public key, and can test guesses of the secret against it.
const SECRET_BYTES_MIN: usize = 16;
const ITERATIONS: NonZeroU32 = NonZeroU32::new(50_000).expect("the count is not zero");
/// The name in the certificate, and the salt of its key.
const NAME: &str = "corelog-bench-agent";
/// The PKCS #8 encoding of an Ed25519 key, up to its seed (RFC 8410, section 7).
const KEY_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The key that a coordinator shares with its agents.
#[derive(Clone)]
pub struct AgentSecret {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl fmt::Debug for AgentSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("redacted")
    }
}

impl AgentSecret {
    /// Derives the key from a secret.
    ///
    /// # Errors
    /// If the secret is shorter than 16 bytes.
    pub fn new(secret: &str) -> Result<Self, Error> {
        if secret.len() < SECRET_BYTES_MIN {
            return Err(Error::Usage(format!(
                "the agent secret is shorter than {SECRET_BYTES_MIN} bytes; generate one with `openssl rand -hex 32`"
            )));
        }
        let mut seed = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            ITERATIONS,
            NAME.as_bytes(),
            secret.as_bytes(),
            &mut seed,
        );
        Self::from_seed(&seed)
            .map_err(|error| Error::new(format!("failed to derive the agent key: {error}")))
    }

    /// `secret`, or the key of agents that have none.
    pub(crate) fn or_public(secret: Option<&Self>) -> Result<Self, Error> {
        secret.cloned().map_or_else(|| Self::new(NAME), Ok)
    }

    fn from_seed(seed: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let key = PrivatePkcs8KeyDer::from([KEY_PREFIX, seed].concat());
        let parameters = rcgen::CertificateParams::new([NAME.to_owned()])?;
        let certificate = parameters.self_signed(&rcgen::KeyPair::try_from(&key)?)?;
        let chain = vec![certificate.der().clone()];
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone())?;
        let roots = Arc::new(roots);
        // The same provider as in the client, which gives the reason.
        #[allow(deprecated)]
        let provider = Arc::new(crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(chain.clone(), key.clone_key().into())?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key.into())?;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }
}

/// An authenticated connection. Every operation has a timeout.
pub struct Channel(Box<TlsStream<TcpStream>>);

impl Channel {
    pub async fn connect(address: &str, secret: &AgentSecret) -> io::Result<Self> {
        let socket = timeout(HANDSHAKE_TIMEOUT, TcpStream::connect(address)).await??;
        socket.set_nodelay(true)?;
        let name = ServerName::try_from(NAME).map_err(io::Error::other)?;
        let handshake = TlsConnector::from(secret.client.clone()).connect(name, socket);
        Ok(Self(Box::new(
            timeout(HANDSHAKE_TIMEOUT, handshake).await??.into(),
        )))
    }

    pub async fn accept(socket: TcpStream, secret: &AgentSecret) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        let handshake = TlsAcceptor::from(secret.server.clone()).accept(socket);
        Ok(Self(Box::new(
            timeout(HANDSHAKE_TIMEOUT, handshake).await??.into(),
        )))
    }

    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let body = serde_json::to_vec(message)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let write = async {
            self.0.write_u32(length).await?;
            self.0.write_all(&body).await?;
            self.0.flush().await
        };
        timeout(SILENCE_MAX, write).await?
    }

    pub async fn receive<T: DeserializeOwned>(&mut self, bytes_max: u32) -> io::Result<T> {
        let read = async {
            let length = self.0.read_u32().await?;
            if length > bytes_max {
                return Err(io::Error::other(format!(
                    "a message of {length} bytes exceeds the limit of {bytes_max}"
                )));
            }
            let mut body = vec![0; length as usize];
            self.0.read_exact(&mut body).await?;
            Ok(body)
        };
        match timeout(SILENCE_MAX, read).await? {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(io::Error::other("the connection was closed"))
            }
            body => Ok(serde_json::from_slice(&body?)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const SECRET: &str = "the secret of the agent";

    async fn deliver(coordinator: &AgentSecret, message: &str) -> io::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let agent = AgentSecret::new(SECRET).unwrap();
        let send = async {
            let mut channel = Channel::connect(&address, coordinator).await?;
            channel.send(&message).await.map(|()| channel)
        };
        let receive = async {
            let (socket, _) = listener.accept().await?;
            Channel::accept(socket, &agent).await?.receive(10).await
        };
        let (_channel, received) = tokio::join!(send, receive);
        received
    }

    #[tokio::test]
    async fn agent_receives_only_bounded_messages_from_holders_of_the_secret() {
        let same = AgentSecret::new(SECRET).unwrap();
        assert_eq!(deliver(&same, "run").await.unwrap(), "run");
        let error = deliver(&same, "a long message").await.unwrap_err();
        assert!(error.to_string().contains("exceeds the limit"), "{error}");

        let other = AgentSecret::or_public(None).unwrap();
        assert!(deliver(&other, "run").await.is_err());
        // An intruder accepts the agent's certificate, but has another key.
        let mut client = (*AgentSecret::new(SECRET).unwrap().client).clone();
        client.client_auth_cert_resolver = other.client.client_auth_cert_resolver.clone();
        let intruder = AgentSecret {
            client: Arc::new(client),
            ..other
        };
        assert!(deliver(&intruder, "run").await.is_err());
    }
}
