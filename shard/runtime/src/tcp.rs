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

use socket2::{Domain, Protocol, SockRef, Socket, Type};

use crate::clock;
use crate::core::timeout;
use crate::ring::Operation;
use crate::socket::{local_address, peer_address};
use crate::stream::Stream;
use crate::tasks::on_core;

pub use crate::socket::SocketOptions;

/// How long to retry binding an address that is in use, in milliseconds.
const BIND_TIMEOUT_MS: u64 = 5_000;

/// Delay between bind attempts.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(50);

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
