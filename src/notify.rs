//! Reports the broker's state to the service manager, as specified by sd_notify(3). Does nothing if
//! `NOTIFY_SOCKET` is not set.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The environment variable that holds the socket address.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// A service state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// All logs are open and the broker serves requests.
    Ready,
    /// Shutdown has started.
    Stopping,
}

impl State {
    const fn message(self) -> &'static [u8] {
        match self {
            Self::Ready => b"READY=1\nSTATUS=every log is open",
            Self::Stopping => b"STOPPING=1\nSTATUS=closing the logs",
        }
    }
}

/// Sends a notification. Errors are ignored, because an absent service manager must not affect the
/// broker.
pub fn report(state: State) {
    if let Some(socket) = std::env::var_os(SOCKET_VARIABLE) {
        let _ = send(&socket, state);
    }
}

fn send(socket: &OsStr, state: State) -> io::Result<()> {
    let address = match socket.as_bytes().split_first() {
        Some((b'@', name)) => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    // A busy service manager must not block the broker.
    sender.set_nonblocking(true)?;
    sender.send_to_addr(state.message(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    fn round_trip(address: &SocketAddr, socket: &str) -> Vec<u8> {
        let receiver = UnixDatagram::bind_addr(address).unwrap();
        send(OsStr::new(socket), State::Ready).unwrap();
        let mut message = [0; 100];
        let length = receiver.recv(&mut message).unwrap();
        message[..length].to_vec()
    }

    #[test]
    fn supports_path_and_abstract_sockets() {
        let name = format!("corelog-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        assert!(round_trip(&address, &format!("@{name}")).starts_with(b"READY=1\n"));
        let path = std::env::temp_dir().join(&name);
        let address = SocketAddr::from_pathname(&path).unwrap();
        assert!(round_trip(&address, path.to_str().unwrap()).starts_with(b"READY=1\n"));
        std::fs::remove_file(&path).unwrap();
    }
}
