//! TLS settings and credentials of the test clients.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

/// The initial read timeout, which also limits the TLS handshake.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// How a client connects. The default is plaintext and anonymous.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The trusted CA and the client certificate, or `None` for plaintext.
    pub tls: Option<Arc<ClientConfig>>,
    /// The credentials.
    pub login: Option<Login>,
}

impl Access {
    /// Replaces the credentials with a password.
    #[must_use]
    pub fn with_password(mut self, user: &str, password: &str) -> Self {
        self.login = Some(Login::Password {
            user: user.into(),
            password: password.into(),
        });
        self
    }

    /// Replaces the credentials with a token.
    #[must_use]
    pub fn with_token(mut self, token: &str) -> Self {
        self.login = Some(Login::Token(token.into()));
        self
    }
}

/// Credentials for both protocols.
#[derive(Clone, Debug)]
pub enum Login {
    /// SASL PLAIN (RFC 4616) or HTTP Basic.
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: String,
    },
    /// SASL OAUTHBEARER (RFC 7628) or HTTP Bearer.
    Token(String),
}

impl Login {
    /// The value of the `Authorization` header.
    pub fn authorization(&self) -> String {
        match self {
            Self::Password { user, password } => {
                format!(
                    "Basic {}",
                    BASE64_STANDARD.encode(format!("{user}:{password}"))
                )
            }
            Self::Token(token) => format!("Bearer {token}"),
        }
    }

    /// The SASL mechanism and the client's only message.
    pub fn sasl(&self) -> (&'static str, String) {
        match self {
            Self::Password { user, password } => ("PLAIN", format!("\0{user}\0{password}")),
            Self::Token(token) => ("OAUTHBEARER", format!("n,,\x01auth=Bearer {token}\x01\x01")),
        }
    }
}

/// A blocking connection.
#[derive(Debug)]
pub enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS.
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    /// Connects to `host:port` and completes the TLS handshake, if any. Does not log in.
    ///
    /// # Errors
    /// Fails if the connection or the handshake fails.
    pub fn connect(address: &str, access: &Access) -> io::Result<Self> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        let Some(config) = access.tls.clone() else {
            return Ok(Self::Plain(socket));
        };
        let name = socket.peer_addr()?.ip().into();
        let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
        session.complete_io(&mut socket)?;
        Ok(Self::Tls(Box::new(StreamOwned::new(session, socket))))
    }

    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => &stream.sock,
        }
    }

    /// The broker's certificate in DER format.
    pub fn peer_certificate(&self) -> Option<Vec<u8>> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => Some(stream.conn.peer_certificates()?.first()?.to_vec()),
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.flush(),
            Self::Tls(stream) => stream.flush(),
        }
    }
}
