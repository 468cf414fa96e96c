//! Host name resolution.
//!
//! Invariant: each core runs at most one lookup per name, shared by all concurrent callers, on a
//! detached thread. The resolver may take 30 seconds to fail, which must not delay disk operations
//! or shutdown.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::thread;

use crate::blocking_pool;
use crate::channel::{LocalReply, local_reply, reply};
use crate::core::spawn_local;

/// The error is a string so that it can be cloned for each waiter.
type LookupResult = Result<Vec<SocketAddr>, String>;

thread_local! {
    /// The callers waiting for each host name.
    static WAITERS: RefCell<HashMap<String, Vec<LocalReply<LookupResult>>>> = RefCell::default();
}

/// Keeps a statically linked program from loading the modules that `/etc/nsswitch.conf` names. They need the host's C library,
/// and crash beside the program's own. Lookups then use the files in `/etc` and DNS, which are built into glibc 2.34 and later.
///
/// Call it first in `main`: it is not thread-safe.
#[allow(unsafe_code)]
pub fn avoid_nss_modules() {
    #[cfg(target_env = "gnu")]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            /// Declared in `<nss.h>`. It also stops glibc from reloading `/etc/nsswitch.conf`.
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }

        // SAFETY: the call only reads the auxiliary vector.
        let has_dynamic_linker = unsafe { libc::getauxval(libc::AT_BASE) } != 0;
        if has_dynamic_linker {
            return;
        }
        for (database, services) in [
            (c"hosts", c"files dns"),
            (c"networks", c"files"),
            (c"protocols", c"files"),
            (c"services", c"files"),
            (c"passwd", c"files"),
            (c"group", c"files"),
            (c"initgroups", c"files"),
        ] {
            // SAFETY: both strings end with NUL, and are static.
            let result = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
            assert_eq!(result, 0, "glibc knows the database {database:?}");
        }
    }
}

/// Returns all addresses of a host, in the resolver's order.
///
/// # Errors
/// If the host is unknown or has no address.
///
/// # Panics
/// If this thread is not a core.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let (result_tx, result) = local_reply();
    let is_in_flight = WAITERS.with_borrow_mut(|by_host| {
        let is_in_flight = by_host.contains_key(host);
        let waiters = by_host.entry(host.to_owned()).or_default();
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(result_tx);
        is_in_flight
    });
    if !is_in_flight {
        // Detached, because the first caller may be canceled while others still wait.
        spawn_local(look_up_and_notify(host.to_owned())).detach();
    }
    let result = result.await.map_err(io::Error::other)?;
    let mut addresses = result.map_err(io::Error::other)?;
    addresses
        .iter_mut()
        .for_each(|address| address.set_port(port));
    Ok(addresses)
}

/// Resolves `host` and sends the result to all its waiters.
async fn look_up_and_notify(host: String) {
    let result = look_up(host.clone()).await;
    let result = result.map_err(|error| format!("{host}: {error}"));
    let waiters = WAITERS.with_borrow_mut(|by_host| by_host.remove(&host));
    for result_tx in waiters.unwrap_or_default() {
        // The waiter may have been dropped.
        let _ = result_tx.send(result.clone());
    }
}

async fn look_up(host: String) -> io::Result<Vec<SocketAddr>> {
    let (result_tx, result_rx) = reply();
    let cpus = blocking_pool::cpus();
    let builder = thread::Builder::new().name("host-name".to_owned());
    builder.spawn(move || {
        blocking_pool::set_affinity(&cpus);
        let result = (host.as_str(), 0).to_socket_addrs();
        // The core may have exited.
        let _ = result_tx.send(result.map(Iterator::collect));
    })?;
    result_rx.await.map_err(io::Error::other)?
}
