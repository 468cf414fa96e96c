//! A rotating check that the peer ports of another broker's cores accept connections.
//!
//! It omits the handshake, which is the same as that of the control plane. A busy core therefore cannot fail it.

use std::io;
use std::net::SocketAddr;

use corelog_engine::metadata::Address;
use futures_util::future::{join_all, select_ok};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::tls::peer::CONNECT_TIMEOUT;

/// The ports of one broker that are checked at a time.
const PORTS_MAX: usize = 16;

/// The cores that are checked in a turn. Consecutive turns cover all of them.
fn cores_of_turn(cores: u16, turn: usize) -> impl Iterator<Item = u16> {
    let turns = usize::from(cores).div_ceil(PORTS_MAX).max(1);
    (0..cores).skip(turn % turns * PORTS_MAX).take(PORTS_MAX)
}

/// Connects to some of the `cores`, of which the first listens at `first`. The error names the lowest port that failed.
pub(super) async fn check(first: &Address, cores: u16, turn: usize) -> Result<(), String> {
    let host = first.host.as_str();
    let resolved = match timeout(CONNECT_TIMEOUT, lookup_host((host, first.port))).await {
        Ok(Ok(addresses)) => Vec::from_iter(addresses),
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    if resolved.is_empty() {
        return Err(format!("failed to resolve {host}"));
    }
    let resolved = &resolved;
    let checks = cores_of_turn(cores, turn).map(|core| async move {
        let port = first.port.saturating_add(core);
        let result = connect(resolved, port).await;
        result.map_err(|error| format!("port {port} of core {core} on {host}: {error}"))
    });
    join_all(checks).await.into_iter().collect()
}

/// A name may have IPv4 and IPv6 addresses while the broker listens on only one.
async fn connect(addresses: &[SocketAddr], port: u16) -> io::Result<()> {
    let attempts = select_ok(
        addresses
            .iter()
            .map(|address| Box::pin(TcpStream::connect((address.ip(), port)))),
    );
    timeout(CONNECT_TIMEOUT, attempts).await?.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_turns_cover_every_core_once() {
        for (cores, turns) in [(0, 1), (1, 1), (16, 1), (17, 2), (128, 8)] {
            let mut checked =
                Vec::from_iter((5..5 + turns).flat_map(|turn| cores_of_turn(cores, turn)));
            checked.sort_unstable();
            assert!(checked.into_iter().eq(0..cores));
        }
    }
}
