//! Establishes authenticated connections between brokers, for the control plane and for the cores.
//!
//! The server first sends the [`handshake`] challenge, which contains only versions and a nonce. The client then either
//! starts TLS or continues in plaintext, so one port can serve both during a migration.
//!
//! Invariants:
//! 1. With TLS, both sides present a certificate, and everything after the challenge is encrypted.
//! 2. With TLS, the proofs of the cluster secret are bound to the session. The holder of another certificate from the same
//!    CA can therefore neither act as a broker nor relay a handshake.
//! 3. A client that is configured to connect with TLS never falls back to plaintext.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use corelog_base::ids::{BrokerId, ClusterId};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, AlertDescription, ClientConfig, InvalidMessage, ServerConfig};

use crate::handshake::{self, Caller, HandshakeError, Secrets};

/// The first byte that a TLS client sends (RFC 8446, 5.1). No Kafka, HTTP or peer request starts with it.
pub const TLS_FIRST_BYTE: u8 = 22;

/// The exporter label of a [`ChannelBinding`] (RFC 9266).
pub const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// Keying material that identifies one TLS session.
pub type ChannelBinding = [u8; 32];

/// The TLS configuration for connections between brokers.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// For incoming connections.
    pub server: Arc<ServerConfig>,
    /// For outgoing connections, or `None` to connect in plaintext.
    pub client: Option<Arc<ClientConfig>>,
    /// Whether incoming plaintext connections are rejected.
    pub is_required: bool,
}

/// A connection on either runtime. Errors of rustls are the source of the returned I/O errors.
#[allow(async_fn_in_trait)]
pub trait Transport: Sized {
    /// Waits for the next byte without consuming it. Returns `None` at end of stream.
    async fn peek(&mut self) -> io::Result<Option<u8>>;
    /// Fills `buffer`.
    async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes and flushes `bytes`.
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Performs the server's side of a TLS handshake.
    async fn accept_tls(self, config: Arc<ServerConfig>) -> io::Result<(Self, ChannelBinding)>;
    /// Performs the client's side of a TLS handshake with the server `name`.
    async fn connect_tls(
        self,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<(Self, ChannelBinding)>;
}

/// The inputs for authenticating one connection.
#[derive(Debug)]
pub struct Negotiation {
    /// The cluster secrets.
    pub secrets: Secrets,
    /// `None` if TLS is off.
    pub tls: Option<PeerTls>,
    /// Must be random.
    pub nonce: [u8; 16],
}

impl Negotiation {
    /// Authenticates an outgoing connection to `host`, and returns it with the server's cluster id and broker id.
    ///
    /// # Errors
    /// A network, TLS or handshake error, which [`Outcome::of_error`] classifies.
    pub async fn connect<T: Transport>(
        mut self,
        mut transport: T,
        host: &str,
        caller: &Caller,
    ) -> io::Result<(T, ClusterId, BrokerId)> {
        let mut challenge = [0; handshake::CHALLENGE_BYTES];
        transport.receive(&mut challenge).await?;
        if let Some(config) = self.tls.and_then(|tls| tls.client) {
            let name = ServerName::try_from(host.to_owned()).map_err(|_| {
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("{host} is not a valid TLS server name"),
                )
            })?;
            let binding;
            (transport, binding) = transport
                .connect_tls(config, name)
                .await
                .map_err(explain_plaintext_response)?;
            self.secrets = self.secrets.bound_to(&binding);
        }
        let request = handshake::request(&self.secrets.current, &challenge, caller, self.nonce);
        let request = request.map_err(io::Error::other)?;
        let sent = transport.send(&request).await;
        let mut response = [0; handshake::RESPONSE_BYTES];
        // If the server has rejected the certificate and closed the connection, its alert is the more useful error.
        transport.receive(&mut response).await.and(sent)?;
        let confirmed = handshake::confirm(&self.secrets.current, &challenge, &request, &response);
        let (cluster, broker) = confirmed.map_err(io::Error::other)?;
        Ok((transport, cluster, broker))
    }

    /// Authenticates an incoming connection to `broker` of `cluster`, and returns it with the client's identity.
    ///
    /// # Errors
    /// See [`Self::connect`].
    pub async fn accept<T: Transport>(
        mut self,
        mut transport: T,
        cluster: ClusterId,
        broker: BrokerId,
    ) -> io::Result<(T, Caller)> {
        transport.send(&handshake::challenge(self.nonce)).await?;
        let is_tls = transport.peek().await? == Some(TLS_FIRST_BYTE);
        let is_tls_required = self.tls.as_ref().is_some_and(|tls| tls.is_required);
        let mismatch = match self.tls {
            Some(tls) if is_tls => {
                let binding;
                (transport, binding) = transport.accept_tls(tls.server).await?;
                self.secrets = self.secrets.bound_to(&binding);
                None
            }
            Some(tls) => tls.is_required.then_some(HandshakeError::TlsRequired),
            None => is_tls.then_some(HandshakeError::TlsDisabled),
        };
        let mut request = [0; handshake::REQUEST_BYTES];
        transport.receive(&mut request).await?;
        let (response, caller) = match mismatch {
            Some(error) => (handshake::reject(error), Err(error)),
            None => {
                let secret = self.secrets.for_request(self.nonce, &request);
                handshake::accept(secret, self.nonce, &request, cluster, broker)
            }
        };
        debug_assert!(
            caller.is_err() || is_tls || !is_tls_required,
            "invariant 1: a plaintext peer is accepted although TLS is required"
        );
        transport.send(&response).await?;
        Ok((transport, caller.map_err(io::Error::other)?))
    }
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// The handshake failure behind `error`; `None` for TLS, network and resolver errors.
pub(crate) fn handshake_error(error: &io::Error) -> Option<HandshakeError> {
    error.get_ref()?.downcast_ref().copied()
}

fn explain_plaintext_response(error: io::Error) -> io::Error {
    match tls_error(&error) {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            io::Error::other(HandshakeError::TlsDisabled)
        }
        _ => error,
    }
}

/// The result of establishing a connection with a client or a broker, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// Established with TLS.
    Tls,
    /// Established without TLS.
    Plaintext,
    /// The connection closed or broke.
    Closed,
    /// The handshake took too long.
    Timeout,
    /// Too many handshakes were pending.
    Overloaded,
    /// A plaintext client reached a listener that requires TLS.
    TlsRequired,
    /// A TLS client reached a listener without TLS.
    TlsDisabled,
    /// Either side rejected the other's certificate, or a required one was missing.
    Certificate,
    /// A message was malformed or too large, or there is no common version or cipher suite.
    Protocol,
    /// The cluster secrets differ, or the handshake was relayed.
    Secret,
    /// The peer belongs to another cluster.
    Cluster,
}

impl Outcome {
    /// All outcomes with their metric labels.
    pub const LABELS: [(Self, &'static str); 11] = [
        (Self::Tls, "tls"),
        (Self::Plaintext, "plaintext"),
        (Self::Closed, "closed"),
        (Self::Timeout, "timeout"),
        (Self::Overloaded, "overloaded"),
        (Self::TlsRequired, "tls_required"),
        (Self::TlsDisabled, "tls_disabled"),
        (Self::Certificate, "certificate"),
        (Self::Protocol, "protocol"),
        (Self::Secret, "secret"),
        (Self::Cluster, "cluster"),
    ];

    /// The outcome for an established connection.
    pub fn established(is_tls: bool) -> Self {
        if is_tls { Self::Tls } else { Self::Plaintext }
    }

    /// Classifies the error of a failed handshake.
    pub fn of_error(error: &io::Error) -> Self {
        match handshake_error(error) {
            Some(HandshakeError::NotABroker | HandshakeError::Version { .. }) => Self::Protocol,
            Some(HandshakeError::Secret) => Self::Secret,
            Some(HandshakeError::Cluster { .. }) => Self::Cluster,
            Some(HandshakeError::TlsRequired) => Self::TlsRequired,
            Some(HandshakeError::TlsDisabled) => Self::TlsDisabled,
            None if tls_error(error).is_some_and(is_certificate_error) => Self::Certificate,
            None => match error.kind() {
                ErrorKind::InvalidData => Self::Protocol,
                ErrorKind::TimedOut => Self::Timeout,
                ErrorKind::ResourceBusy => Self::Overloaded,
                _ => Self::Closed,
            },
        }
    }

    /// Whether one side rejected the other, so that a retry with the same configuration fails too.
    pub fn is_rejection(self) -> bool {
        !matches!(
            self,
            Self::Tls | Self::Plaintext | Self::Closed | Self::Timeout | Self::Overloaded
        )
    }
}

fn is_certificate_error(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidCertificate(_)
            | rustls::Error::NoCertificatesPresented
            | rustls::Error::AlertReceived(
                AlertDescription::BadCertificate
                    | AlertDescription::UnsupportedCertificate
                    | AlertDescription::CertificateRevoked
                    | AlertDescription::CertificateExpired
                    | AlertDescription::CertificateUnknown
                    | AlertDescription::CertificateRequired
                    | AlertDescription::UnknownCA
                    | AlertDescription::DecryptError
            )
    )
}

/// Classifies a handshake with the broker at `host`, and logs a rejection. `result` holds whether TLS is in use.
pub fn report_peer_handshake(
    host: &dyn std::fmt::Display,
    result: Result<bool, &io::Error>,
) -> Outcome {
    let outcome = result.map_or_else(Outcome::of_error, Outcome::established);
    if let Err(error) = result
        && outcome.is_rejection()
    {
        tracing::warn!(%host, %error, "peer handshake failed");
    }
    outcome
}
