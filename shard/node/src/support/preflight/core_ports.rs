//! A check that the peer ports of another broker's cores accept connections.
//!
//! It omits the handshake, which is the same as that of the control plane. A busy core therefore cannot fail it.

use std::io;
use std::net::SocketAddr;

use corelog_engine::metadata::Address;
use futures_util::future::{join_all, select_ok};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::Refusal;
use crate::tls::peer::CONNECT_TIMEOUT;

/// The ports of one broker that are checked at a time.
const PORTS_MAX: usize = 16;

/// Connects to the `cores`, of which the first listens at `first`, until one fails. A `suspect` that still fails is the only one tried.
pub(super) async fn check(
    first: &Address,
    cores: u16,
    suspect: Option<u16>,
) -> Result<(), Refusal> {
    let host = first.host.as_str();
    let resolved = match timeout(CONNECT_TIMEOUT, lookup_host((host, first.port))).await {
        Ok(Ok(addresses)) => Vec::from_iter(addresses),
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    if resolved.is_empty() {
        return Err(Refusal {
            core: None,
            error: format!("failed to resolve {host}"),
        });
    }
    let resolved = &resolved;
    let check_core = |core: u16| async move {
        let port = first.port.saturating_add(core);
        let result = connect(resolved, port).await;
        result.map_err(|error| Refusal {
            core: Some(core),
            error: format!("port {port} of core {core} on {host}: {error}"),
        })
    };
    if let Some(core) = suspect.filter(|core| *core < cores) {
        check_core(core).await?;
    }
    for start in (0..cores).step_by(PORTS_MAX) {
        for result in join_all((start..cores).take(PORTS_MAX).map(check_core)).await {
            result?;
        }
    }
    Ok(())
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
