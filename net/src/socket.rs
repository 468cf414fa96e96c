//! Listening sockets, configured before they are bound.

use std::error::Error;
use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};

/// Socket options of a listener. On Linux, accepted connections inherit all of them except the
/// backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerOptions {
    /// The address to bind. Port 0 selects a free port.
    pub address: SocketAddr,
    /// Whether to set `SO_REUSEPORT`, which lets one socket per core share the incoming
    /// connections.
    pub reuse_port: bool,
    /// Maximum number of connections waiting to be accepted.
    pub backlog: u32,
    /// Size of the kernel's receive buffer, in bytes. `None` keeps kernel autotuning.
    pub receive_buffer_bytes: Option<usize>,
    /// Size of the kernel's send buffer, in bytes. `None` keeps kernel autotuning.
    pub send_buffer_bytes: Option<usize>,
    /// Idle time before TCP keepalive probes are sent to detect dead peers.
    pub keepalive: Option<Duration>,
}

impl ListenerOptions {
    /// Returns the defaults: no port sharing, a backlog of 1,024, autotuned buffers, and keepalive
    /// after 60 seconds.
    pub const fn new(address: SocketAddr) -> Self {
        Self {
            address,
            reuse_port: false,
            backlog: 1_024,
            receive_buffer_bytes: None,
            send_buffer_bytes: None,
            keepalive: Some(Duration::from_secs(60)),
        }
    }
}

/// A failure to set up a listener.
#[derive(Debug)]
pub struct ListenError {
    /// The requested address.
    pub address: SocketAddr,
    /// The operation that failed.
    pub step: &'static str,
    /// The operating system error.
    pub source: io::Error,
}

impl fmt::Display for ListenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hint = match self.source.kind() {
            io::ErrorKind::AddrInUse => {
                "; stop the process that is using this port or choose another port"
            }
            io::ErrorKind::AddrNotAvailable => {
                "; no network interface on this host has that address"
            }
            io::ErrorKind::PermissionDenied => "; choose a port above 1023",
            _ => "",
        };
        let step = self.step;
        let address = self.address;
        let source = &self.source;
        write!(f, "cannot {step} {address}: {source}{hint}")
    }
}

impl Error for ListenError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.source)
    }
}

/// Opens a listener. Always sets `SO_REUSEADDR`, so that a restarted broker need not wait for old
/// connections to time out, and `TCP_NODELAY`, because responses are written in full.
///
/// The listener is in blocking mode. The caller may change that.
///
/// # Errors
///
/// [`ListenError`] with the step that failed.
pub fn listen(options: &ListenerOptions) -> Result<TcpListener, ListenError> {
    let address = options.address;
    let error_in_step = |step| {
        move |source| ListenError {
            address,
            step,
            source,
        }
    };
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )
    .map_err(error_in_step("open a socket for"))?;
    configure(&socket, options).map_err(error_in_step("configure the socket for"))?;
    socket
        .bind(&address.into())
        .map_err(error_in_step("bind"))?;
    let backlog = i32::try_from(options.backlog).unwrap_or(i32::MAX);
    socket.listen(backlog).map_err(error_in_step("listen on"))?;
    Ok(socket.into())
}

fn configure(socket: &Socket, options: &ListenerOptions) -> io::Result<()> {
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.set_tcp_nodelay(true)?;
    // Must precede `listen`, because the window scale is negotiated in the TCP handshake.
    if let Some(bytes) = options.receive_buffer_bytes {
        socket.set_recv_buffer_size(bytes)?;
    }
    if let Some(bytes) = options.send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(idle) = options.keepalive {
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(idle))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use std::net::{Ipv4Addr, TcpStream};

    use socket2::SockRef;

    use super::*;

    fn loopback(port: u16) -> ListenerOptions {
        ListenerOptions::new((Ipv4Addr::LOCALHOST, port).into())
    }

    #[test]
    fn accepted_connections_inherit_listener_options() {
        let options = ListenerOptions {
            receive_buffer_bytes: Some(64 << 10),
            send_buffer_bytes: Some(32 << 10),
            ..loopback(0)
        };
        let listener = listen(&options).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let socket = SockRef::from(&accepted);
        assert!(socket.tcp_nodelay().unwrap());
        assert!(socket.keepalive().unwrap());
        // Linux doubles the requested size to allow for bookkeeping overhead.
        assert_eq!(socket.recv_buffer_size().unwrap(), 128 << 10);
        assert_eq!(socket.send_buffer_size().unwrap(), 64 << 10);
    }

    #[test]
    fn address_in_use_error_includes_port_and_remedy() {
        let listener = listen(&loopback(0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let error = listen(&loopback(port)).unwrap_err();
        assert_eq!(error.source.kind(), io::ErrorKind::AddrInUse);
        let text = error.to_string();
        assert!(
            text.contains(&port.to_string()) && text.contains("choose another port"),
            "{text}"
        );
    }

    #[test]
    fn reuse_port_allows_multiple_listeners() {
        let shared = |port| ListenerOptions {
            reuse_port: true,
            ..loopback(port)
        };
        let first = listen(&shared(0)).unwrap();
        let port = first.local_addr().unwrap().port();
        let second = listen(&shared(port)).unwrap();
        assert_eq!(second.local_addr().unwrap().port(), port);
    }

    #[test]
    fn listener_rebinds_during_time_wait() {
        let listener = listen(&loopback(0)).unwrap();
        let address = listener.local_addr().unwrap();
        let client = TcpStream::connect(address).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        // The server closes first, so its side remains in TIME_WAIT.
        drop(accepted);
        drop(listener);
        drop(client);
        assert!(listen(&ListenerOptions::new(address)).is_ok());
    }
}
