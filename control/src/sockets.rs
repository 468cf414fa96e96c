//! Socket options that detect a network partition between brokers quickly.

use std::io::{self, ErrorKind};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// `TCP_USER_TIMEOUT`. Without it the kernel retransmits with exponential backoff, and a connection
/// can stay stalled after a partition for as long as the partition lasted.
const USER_TIMEOUT: Duration = Duration::from_secs(3);

/// Idle time before the first keepalive probe, and the interval between probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Applies the options to a new connection.
pub(crate) fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive.with_interval(KEEPALIVE_INTERVAL))?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))
}

/// Whether a connection failed because the peer was unreachable, as opposed to being closed by the
/// peer.
pub(crate) fn is_network_failure(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
    )
}
