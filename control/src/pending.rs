//! Limits the unauthenticated connections of a tokio listener, fairly among source addresses.

use std::net::{IpAddr, Ipv6Addr};

use tokio::sync::oneshot;

/// The unit of fairness among unauthenticated clients: an IPv4 address, or the /64 network of an IPv6 host.
pub fn source_of(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// At most `MAX` connections, oldest first. An eviction takes time quadratic in `MAX`.
#[derive(Debug, Default)]
pub struct PendingSockets<const MAX: usize>(Vec<(IpAddr, oneshot::Sender<()>)>);

impl<const MAX: usize> PendingSockets<MAX> {
    /// Admits a connection, if necessary by evicting the oldest one of the source that has the most.
    /// The receiver completes on eviction, and dropping it frees the slot.
    pub async fn admit(&mut self, client: IpAddr) -> oneshot::Receiver<()> {
        let all = &mut self.0;
        let (sender, evicted) = oneshot::channel();
        all.retain(|(_, sender)| !sender.is_closed());
        all.push((source_of(client), sender));
        let count = |source| all.iter().filter(|socket| socket.0 == source).count();
        if all.len() > MAX
            && let Some((index, _)) = all
                .iter()
                .enumerate()
                .rev()
                .max_by_key(|(_, socket)| count(socket.0))
        {
            all.remove(index);
            // Lets the evicted connection close before the next one is accepted.
            tokio::task::yield_now().await;
        }
        evicted
    }
}
