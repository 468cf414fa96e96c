//! TCP listeners and connectors. See [`crate::stream`] for established connections.
//!
//! One listener accepts for all cores of a broker and distributes connections round-robin.
//! `SO_REUSEPORT` distributes by address hash, which leaves cores idle with the few long-lived,
//! busy connections of a message queue. With one port per core, each core binds its own listener
//! and keeps its connections. An [`Accepted`] connection can be sent to any core; a [`Stream`]
//! cannot.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use crate::clock;
use crate::core::{on_core, timeout};
use crate::ring::Operation;
use crate::stream::Stream;

/// How long to retry binding an address that is in use, in milliseconds.
const BIND_TIMEOUT_MS: u64 = 5_000;

/// Delay between bind attempts.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// TCP socket options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SocketOptions {
    /// The length of the accept queue.
    pub backlog: u32,
    /// The kernel's receive buffer in bytes; `None` lets the kernel size it.
    pub receive_buffer_bytes: Option<usize>,
    /// The kernel's send buffer in bytes; `None` lets the kernel size it.
    pub send_buffer_bytes: Option<usize>,
    /// How long a send may make no progress at all before it fails with `TimedOut`.
    pub write_timeout: Option<Duration>,
    /// Idle time before the first keepalive probe.
    pub keepalive: Option<Duration>,
    /// `TCP_USER_TIMEOUT`: how long sent data may stay unacknowledged before the connection fails.
    /// With `None`, the kernel retransmits with exponential backoff for about 15 minutes.
    pub user_timeout: Option<Duration>,
    /// `SO_REUSEPORT`: lets several listeners bind the same address, with the kernel distributing
    /// connections.
    pub reuse_port: bool,
}

impl Default for SocketOptions {
    fn default() -> Self {
        Self {
            backlog: 1024,
            receive_buffer_bytes: None,
            send_buffer_bytes: None,
            write_timeout: Some(Duration::from_secs(30)),
            keepalive: Some(Duration::from_secs(60)),
            user_timeout: None,
            reuse_port: false,
        }
    }
}

impl SocketOptions {
    /// Options for connections between brokers, which must detect and recover from network
    /// partitions quickly.
    pub fn inter_broker() -> Self {
        Self {
            keepalive: Some(Duration::from_secs(1)),
            user_timeout: Some(Duration::from_secs(3)),
            ..Self::default()
        }
    }

    pub(super) fn apply(&self, socket: &SockRef<'_>) -> io::Result<()> {
        socket.set_tcp_nodelay(true)?;
        if let Some(bytes) = self.receive_buffer_bytes {
            socket.set_recv_buffer_size(bytes)?;
        }
        if let Some(bytes) = self.send_buffer_bytes {
            socket.set_send_buffer_size(bytes)?;
        }
        if let Some(idle_time) = self.keepalive {
            socket.set_tcp_keepalive(
                &TcpKeepalive::new()
                    .with_time(idle_time)
                    .with_interval((idle_time / 4).max(Duration::from_secs(1))),
            )?;
        }
        if self.user_timeout.is_some() {
            socket.set_tcp_user_timeout(self.user_timeout)?;
        }
        Ok(())
    }
}

/// A socket that is bound but not yet listening. Connection attempts fail until
/// [`BoundAddress::listen`].
pub struct BoundAddress {
    socket: Socket,
    address: SocketAddr,
    options: SocketOptions,
}

impl std::fmt::Debug for BoundAddress {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "BoundAddress({})", self.address)
    }
}

impl BoundAddress {
    /// Binds `address`. Port 0 selects a free port.
    ///
    /// # Errors
    /// `AddrInUse`, or any other socket error.
    pub fn bind(address: SocketAddr, options: SocketOptions) -> io::Result<Self> {
        let socket = Socket::new(
            Domain::for_address(address),
            Type::STREAM,
            Some(Protocol::TCP),
        )?;
        socket.set_reuse_address(true)?;
        if options.reuse_port {
            socket.set_reuse_port(true)?;
        }
        // Accepted sockets inherit the options, and the window scale is negotiated before `accept`.
        options.apply(&SockRef::from(&socket))?;
        socket.bind(&address.into())?;
        let address = local_address(&socket)?;
        Ok(Self {
            socket,
            address,
            options,
        })
    }

    /// Like [`Self::bind`], but blocks the thread and retries for five seconds while the address is
    /// in use. The kernel closes the listener of a killed broker only when it tears down its rings,
    /// which happens after the process has exited.
    ///
    /// # Errors
    /// See [`Self::bind`].
    pub fn bind_with_retry(address: SocketAddr, options: &SocketOptions) -> io::Result<Self> {
        let started_at = clock::monotonic();
        let mut has_logged = false;
        loop {
            let result = Self::bind(address, options.clone());
            let is_in_use =
                (result.as_ref()).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
            if !is_in_use || clock::monotonic() >= started_at.plus_ms(BIND_TIMEOUT_MS) {
                return result;
            }
            if !has_logged {
                tracing::warn!(%address, "address in use; retrying bind");
                has_logged = true;
            }
            std::thread::sleep(BIND_RETRY_INTERVAL);
        }
    }

    /// The bound address, including the port that was selected for port 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A second descriptor for the socket, to accept connections before the cores start.
    pub fn duplicate_socket(&self) -> io::Result<Socket> {
        self.socket.try_clone()
    }

    /// Starts listening on this core.
    ///
    /// # Errors
    /// Any socket error.
    ///
    /// # Panics
    /// If this thread is not a core.
    pub fn listen(self) -> io::Result<Listener> {
        assert!(on_core(), "listener created outside a core thread");
        let backlog = i32::try_from(self.options.backlog).unwrap_or(i32::MAX);
        self.socket.listen(backlog)?;
        self.socket.set_nonblocking(true)?;
        Ok(Listener {
            socket: Rc::new(self.socket),
            local: self.address,
            options: self.options,
        })
    }
}

/// A listening socket on this core.
pub struct Listener {
    socket: Rc<Socket>,
    local: SocketAddr,
    options: SocketOptions,
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Listener({})", self.local)
    }
}

impl Listener {
    /// Binds `address` and starts listening. Port 0 selects a free port.
    ///
    /// # Errors
    /// `AddrInUse`, or any other socket error.
    ///
    /// # Panics
    /// If this thread is not a core.
    pub fn bind(address: SocketAddr, options: SocketOptions) -> io::Result<Self> {
        BoundAddress::bind(address, options)?.listen()
    }

    /// The bound address.
    pub fn local_address(&self) -> SocketAddr {
        self.local
    }

    /// Accepts the next connection, skipping any that the peer has already reset.
    ///
    /// # Errors
    /// Any socket error, such as running out of file descriptors. The caller should retry after a
    /// delay.
    pub async fn accept(&self) -> io::Result<Accepted> {
        loop {
            // Accept one connection per reactor iteration, so that a flood cannot starve other
            // tasks.
            Operation::wait(&self.socket, libc::POLLIN).await.0?;
            let socket = match self.socket.accept() {
                Ok((socket, _)) => socket,
                Err(error) if is_transient(&error) => continue,
                Err(error) => return Err(error),
            };
            let accepted = Accepted {
                socket,
                options: self.options.clone(),
            };
            // The peer may already have reset the connection.
            if accepted.peer_address().is_ok() {
                return Ok(accepted);
            }
        }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock
    )
}

pub(super) fn local_address(socket: &Socket) -> io::Result<SocketAddr> {
    let address = socket.local_addr()?.as_socket();
    address.ok_or_else(|| io::Error::other("socket has no local IP address"))
}

/// The peer's address in canonical form.
pub(super) fn peer_address(socket: &Socket) -> io::Result<SocketAddr> {
    let address = socket.peer_addr()?.as_socket();
    // A dual-stack listener reports IPv4 clients as `::ffff:a.b.c.d`.
    let address =
        address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
    address.ok_or_else(|| io::Error::other("socket has no peer IP address"))
}

/// An accepted connection that can be sent to any core.
pub struct Accepted {
    socket: Socket,
    options: SocketOptions,
}

impl std::fmt::Debug for Accepted {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Accepted({:?})", self.peer_address())
    }
}

impl Accepted {
    /// The peer's address.
    ///
    /// # Errors
    /// If the peer has disconnected.
    pub fn peer_address(&self) -> io::Result<SocketAddr> {
        peer_address(&self.socket)
    }

    /// Converts the connection into a stream on this core.
    ///
    /// # Errors
    /// Any socket error, which also closes the connection.
    ///
    /// # Panics
    /// If this thread is not a core.
    pub fn into_stream(self) -> io::Result<Stream> {
        assert!(on_core(), "stream created outside a core thread");
        self.socket.set_nonblocking(true)?;
        Stream::new(Rc::new(self.socket), &self.options)
    }
}

/// Opens connections from this core.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    /// The options for new sockets.
    pub options: SocketOptions,
}

impl Connector {
    /// Connects to `address`.
    ///
    /// # Errors
    /// `TimedOut` after `connect_timeout`, `ConnectionRefused`, or any other socket error.
    pub async fn connect(
        &self,
        address: SocketAddr,
        connect_timeout: Duration,
    ) -> io::Result<Stream> {
        let domain = Domain::for_address(address);
        let socket = Rc::new(Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?);
        socket.set_nonblocking(true)?;
        match socket.connect(&address.into()) {
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {
                let connected = Operation::wait(&socket, libc::POLLOUT);
                let connected = timeout(connect_timeout, connected).await;
                connected.ok_or(io::ErrorKind::TimedOut)?.0?;
                socket.take_error()?.map_or(Ok(()), Err)?;
            }
            other => other?,
        }
        Stream::new(socket, &self.options)
    }
}
