//! A control-plane connection, with or without TLS.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ConnectionCommon, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::sockets;
use crate::transport::{BINDING_LABEL, ChannelBinding, PeerTls, Transport};

/// TLS for the control plane.
#[derive(Clone, Debug)]
pub struct ControlTls {
    /// The configuration for new connections.
    pub config: watch::Receiver<Option<PeerTls>>,
    /// Runs the TLS handshakes, so that a flood of them cannot delay Raft.
    pub handshakes: Handle,
}

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

pub(crate) struct Stream {
    pub(crate) io: BufReader<Box<dyn Io>>,
    pub(crate) is_tls: bool,
    handshakes: Handle,
}

impl Stream {
    pub(crate) fn new(socket: TcpStream, tls: Option<&ControlTls>) -> io::Result<Self> {
        sockets::configure(&socket)?;
        Ok(Self {
            io: BufReader::new(Box::new(socket)),
            is_tls: false,
            handshakes: tls.map_or_else(Handle::current, |tls| tls.handshakes.clone()),
        })
    }

    /// Runs `handshake` on the runtime `handshakes`. Dropping the future aborts it.
    async fn upgrade<S: Io + 'static>(
        handshakes: Handle,
        handshake: impl Future<Output = io::Result<(ChannelBinding, S)>> + Send + 'static,
    ) -> io::Result<(Self, ChannelBinding)> {
        let mut task = JoinSet::new();
        task.spawn_on(handshake, &handshakes);
        let (binding, io) = task
            .join_next()
            .await
            .ok_or(io::ErrorKind::Interrupted)???;
        let stream = Self {
            io: BufReader::new(Box::new(io)),
            is_tls: true,
            handshakes,
        };
        Ok((stream, binding))
    }
}

fn binding<Side>(connection: &ConnectionCommon<Side>) -> io::Result<ChannelBinding> {
    let exported =
        connection.export_keying_material(ChannelBinding::default(), BINDING_LABEL, None);
    exported.map_err(io::Error::other)
}

impl Transport for Stream {
    async fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.io.fill_buf().await?.first().copied())
    }

    async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.io.read_exact(buffer).await.map(drop)
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.io.write_all(bytes).await?;
        self.io.flush().await
    }

    async fn accept_tls(self, config: Arc<ServerConfig>) -> io::Result<(Self, ChannelBinding)> {
        let handshake = async move {
            let stream = TlsAcceptor::from(config).accept(self.io).await?;
            Ok((binding(stream.get_ref().1)?, stream))
        };
        Self::upgrade(self.handshakes, handshake).await
    }

    async fn connect_tls(
        self,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<(Self, ChannelBinding)> {
        let handshake = async move {
            let stream = TlsConnector::from(config).connect(name, self.io).await?;
            Ok((binding(stream.get_ref().1)?, stream))
        };
        Self::upgrade(self.handshakes, handshake).await
    }
}
