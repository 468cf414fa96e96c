//! The addresses behind names of hosts.
//!
//! Invariant: a name is looked up once at a time on each core, for all who ask meanwhile, by a thread that nobody joins. The
//! system may take half a minute to say that it does not know, and neither disk calls nor the core's end wait for that.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::thread;

use crate::uring::calls;
use crate::uring::channel::{LocalReply, local_reply, reply};
use crate::uring::core::spawn_local;

/// What came of a look-up; an error in words, since several are told of it.
type Found = Result<Vec<SocketAddr>, String>;

thread_local! {
    /// Who waits for which name.
    static WAITING: RefCell<HashMap<String, Vec<LocalReply<Found>>>> = RefCell::default();
}

/// All addresses of a host, in the resolver's order.
///
/// # Errors
/// If it has none, or the system does not know it.
///
/// # Panics
/// If this thread is not a core.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let (answer, found) = local_reply();
    let is_asked = WAITING.with_borrow_mut(|all| {
        let is_asked = all.contains_key(host);
        let waiting = all.entry(host.to_owned()).or_default();
        waiting.retain(|one| !one.is_closed());
        waiting.push(answer);
        is_asked
    });
    if !is_asked {
        // On its own: whoever asked first may be gone before the others have their answer.
        spawn_local(answer_all(host.to_owned())).detach();
    }
    let found = found.await.map_err(io::Error::other)?;
    let mut addresses = found.map_err(io::Error::other)?;
    addresses.iter_mut().for_each(|it| it.set_port(port));
    Ok(addresses)
}

/// Looks a name up and tells everyone who waits for it.
async fn answer_all(host: String) {
    let found = look_up(host.clone()).await;
    let found = found.map_err(|error| format!("{host}: {error}"));
    let waiting = WAITING.with_borrow_mut(|all| all.remove(&host));
    for answer in waiting.unwrap_or_default() {
        // It may have gone.
        let _ = answer.send(found.clone());
    }
}

async fn look_up(host: String) -> io::Result<Vec<SocketAddr>> {
    let (answer, answered) = reply();
    let cpus = calls::cpus();
    let builder = thread::Builder::new().name("host-name".to_owned());
    builder.spawn(move || {
        calls::run_on(&cpus);
        let found = (host.as_str(), 0).to_socket_addrs();
        // The core may have ended.
        let _ = answer.send(found.map(Iterator::collect));
    })?;
    answered.await.map_err(io::Error::other)?
}
