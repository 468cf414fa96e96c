//! TCP on a core: how connections come about. [`crate::uring::stream`] is what they do then.
//!
//! One listener accepts for all cores of a broker and hands the connections round in turn: the
//! kernel's own spreading (SO_REUSEPORT) hashes addresses, and with the few, long, busy connections
//! of a message queue it leaves cores idle. Where each core has a port of its own, each core binds
//! its own listener and keeps what it accepts. [`Accepted`] may go to any core; a
//! [`Stream`] stays.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use crate::uring::clock;
use crate::uring::core::{on_core, timeout};
use crate::uring::ring::Operation;
use crate::uring::stream::Stream;

/// How long an address that is in use is tried again, in milliseconds.
const ADDRESS_PATIENCE_MS: u64 = 5_000;

/// Time between those trials.
const ADDRESS_REST: Duration = Duration::from_millis(50);

/// How sockets are set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SocketOptions {
    /// Connections that may wait to be accepted.
    pub backlog: u32,
    /// The kernel's receive buffer in bytes; `None` lets the kernel size it.
    pub receive_buffer_bytes: Option<usize>,
    /// The kernel's send buffer in bytes; `None` lets the kernel size it.
    pub send_buffer_bytes: Option<usize>,
    /// How long a send may make no progress at all before it fails with `TimedOut`.
    pub write_timeout: Option<Duration>,
    /// After how long a silence the kernel asks whether the peer is still there.
    pub keepalive: Option<Duration>,
    /// A connection on which nothing was confirmed for this long has ended; `None` leaves it to the kernel, which tries
    /// for a quarter of an hour, at ever longer intervals.
    pub silence: Option<Duration>,
    /// Lets several listeners bind the same address, spread by the kernel.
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
            silence: None,
            reuse_port: false,
        }
    }
}

impl SocketOptions {
    /// For connections between brokers: a cut link is noticed soon, and one that is whole again is used soon.
    pub fn between_brokers() -> Self {
        Self {
            keepalive: Some(Duration::from_secs(1)),
            silence: Some(Duration::from_secs(3)),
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
        if let Some(silence) = self.keepalive {
            socket.set_tcp_keepalive(
                &TcpKeepalive::new()
                    .with_time(silence)
                    .with_interval((silence / 4).max(Duration::from_secs(1))),
            )?;
        }
        if self.silence.is_some() {
            socket.set_tcp_user_timeout(self.silence)?;
        }
        Ok(())
    }
}

/// An address that nobody else can have, though nobody listens there yet: connections are refused until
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
    /// Takes an address; port 0 takes a free one.
    ///
    /// # Errors
    /// `AddrInUse`, or whatever the system says.
    pub fn take(address: SocketAddr, options: SocketOptions) -> io::Result<Self> {
        let socket = Socket::new(
            Domain::for_address(address),
            Type::STREAM,
            Some(Protocol::TCP),
        )?;
        socket.set_reuse_address(true)?;
        if options.reuse_port {
            socket.set_reuse_port(true)?;
        }
        // Connections inherit this, and the window's scale is fixed before they are accepted.
        options.apply(&SockRef::from(&socket))?;
        socket.bind(&address.into())?;
        let address = local_address(&socket)?;
        Ok(Self {
            socket,
            address,
            options,
        })
    }

    /// As [`Self::take`]. An address that is in use is tried again for a while, on this thread: the kernel closes the listener
    /// of a broker that was killed only when it has put away that process's rings, after the process is gone.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub fn take_patiently(address: SocketAddr, options: &SocketOptions) -> io::Result<Self> {
        let begun = clock::monotonic();
        let mut is_told = false;
        loop {
            let taken = Self::take(address, options.clone());
            let is_in_use =
                (taken.as_ref()).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
            if !is_in_use || clock::monotonic() >= begun.plus_ms(ADDRESS_PATIENCE_MS) {
                return taken;
            }
            if !is_told {
                tracing::warn!(%address, "address in use; retrying bind");
                is_told = true;
            }
            std::thread::sleep(ADDRESS_REST);
        }
    }

    /// The address, with the port that was found in place of 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A second descriptor for the socket, to accept connections before the cores start.
    pub(crate) fn duplicate_socket(&self) -> io::Result<Socket> {
        self.socket.try_clone()
    }

    /// Listens there, on this core.
    ///
    /// # Errors
    /// Whatever the system says.
    ///
    /// # Panics
    /// If this thread is not a core.
    pub fn listen(self) -> io::Result<Listener> {
        assert!(on_core(), "a listener belongs to a core");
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
    /// Takes an address and listens there at once; port 0 takes a free one.
    ///
    /// # Errors
    /// `AddrInUse`, or whatever the system says.
    ///
    /// # Panics
    /// If this thread is not a core.
    pub fn bind(address: SocketAddr, options: SocketOptions) -> io::Result<Self> {
        BoundAddress::take(address, options)?.listen()
    }

    /// The address listened at.
    pub fn local_address(&self) -> SocketAddr {
        self.local
    }

    /// The next connection. One that was gone before it was accepted is passed over.
    ///
    /// # Errors
    /// Whatever the system says, for example that no descriptor is free: wait a little, then go on.
    pub async fn accept(&self) -> io::Result<Accepted> {
        loop {
            // Each connection waits for the reactor's turn, so that a flood of them leaves room for other work.
            Operation::wait(&self.socket, libc::POLLIN).await.0?;
            let socket = match self.socket.accept() {
                Ok((socket, _)) => socket,
                Err(error) if passes(&error) => continue,
                Err(error) => return Err(error),
            };
            let accepted = Accepted {
                socket,
                options: self.options.clone(),
            };
            // The peer may have reset the connection already; the stream would find out.
            if accepted.peer_address().is_ok() {
                return Ok(accepted);
            }
        }
    }
}

fn passes(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock
    )
}

pub(super) fn local_address(socket: &Socket) -> io::Result<SocketAddr> {
    let address = socket.local_addr()?.as_socket();
    address.ok_or_else(|| io::Error::other("a TCP socket without an address"))
}

/// The address of whoever is at the other end.
pub(super) fn peer_address(socket: &Socket) -> io::Result<SocketAddr> {
    let address = socket.peer_addr()?.as_socket();
    // A dual-stack listener reports IPv4 clients as `::ffff:a.b.c.d`.
    let address = address.map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
    address.ok_or_else(|| io::Error::other("a TCP peer without an address"))
}

/// A connection that was accepted and may go to any core.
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
    /// If the peer is gone.
    pub fn peer_address(&self) -> io::Result<SocketAddr> {
        peer_address(&self.socket)
    }

    /// Makes it this core's.
    ///
    /// # Errors
    /// Whatever the system says; the connection is closed then.
    ///
    /// # Panics
    /// If this thread is not a core.
    pub fn into_stream(self) -> io::Result<Stream> {
        assert!(on_core(), "a stream belongs to a core");
        self.socket.set_nonblocking(true)?;
        Stream::new(Rc::new(self.socket), &self.options)
    }
}

/// Opens connections from this core.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    /// How the sockets are set up.
    pub options: SocketOptions,
}

impl Connector {
    /// Connects within `patience`.
    ///
    /// # Errors
    /// `TimedOut`, `ConnectionRefused`, or whatever the system says.
    pub async fn connect(&self, address: SocketAddr, patience: Duration) -> io::Result<Stream> {
        let domain = Domain::for_address(address);
        let socket = Rc::new(Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?);
        socket.set_nonblocking(true)?;
        match socket.connect(&address.into()) {
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {
                let connected = Operation::wait(&socket, libc::POLLOUT);
                let connected = timeout(patience, connected).await;
                connected.ok_or(io::ErrorKind::TimedOut)?.0?;
                socket.take_error()?.map_or(Ok(()), Err)?;
            }
            other => other?,
        }
        Stream::new(socket, &self.options)
    }
}
