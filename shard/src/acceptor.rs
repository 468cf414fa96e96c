//! The accept loop of a listener, which runs until its core stops.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::ids::CoreIndex;
use corelog_runtime::channel::reply;
use corelog_runtime::{Accepted, BoundAddress, sleep, spawn_local, timeout};

use crate::mesh::ToCore;
use crate::shard::Shard;

/// Delay after a failed accept, for example when no file descriptor is available.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Connections accepted before the listener waits for the cores. A connection holds a descriptor before any
/// core counts it, so an unpaced burst could take the descriptors that logs need.
const ACCEPT_BURST: usize = 16;

/// A stalled core delays the next burst by at most this long.
const PING_TIMEOUT: Duration = Duration::from_millis(250);

/// Waits until these cores have taken the connections sent to them.
async fn wait_for_cores(shard: &Shard, cores: BTreeSet<CoreIndex>) {
    let pings = cores.into_iter().filter_map(|core| {
        let core = &shard.core_senders()[usize::from(core.get())];
        let (sender, receiver) = reply();
        core.try_send(ToCore::Ping(sender)).ok().map(|()| receiver)
    });
    for ping in pings.collect::<Vec<_>>() {
        let _ = ping.await;
    }
}

/// Listens on this core and calls `on_accept` for every connection. It returns the core that serves the connection.
///
/// # Errors
/// If `listen(2)` fails, for example because another process started listening after the bind.
pub fn accept(
    shard: &Rc<Shard>,
    bound: BoundAddress,
    mut on_accept: impl FnMut(&Rc<Shard>, Accepted) -> CoreIndex + 'static,
) -> io::Result<()> {
    let address = bound.address();
    let listener = bound.listen();
    let listener =
        listener.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))?;
    let shard = Rc::clone(shard);
    spawn_local(async move {
        let mut recipients = BTreeSet::new();
        for attempt in (1_usize..).take_while(|_| !shard.is_stopping()) {
            if attempt.is_multiple_of(ACCEPT_BURST) {
                timeout(
                    PING_TIMEOUT,
                    wait_for_cores(&shard, std::mem::take(&mut recipients)),
                )
                .await;
            }
            match listener.accept().await {
                Ok(accepted) => _ = recipients.insert(on_accept(&shard, accepted)),
                Err(error) => {
                    tracing::warn!(%error, %address, "failed to accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    })
    .detach();
    Ok(())
}
