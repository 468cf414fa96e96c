//! Adds latency between hosts with a TCP proxy in the test process. Data is neither reordered nor
//! lost.
//!
//! Connections are redirected by NAT, so the kernel does not need `netem`. Only connections opened
//! after setup are delayed.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use crate::network::Network;

/// Maximum number of buffered chunks per direction of a connection.
const CHUNKS_MAX: usize = 1_024;

const CHUNK_BYTES: usize = 64 << 10;

const ACCEPT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The running proxies. Dropping this stops accepting connections. Existing ones last until either
/// side closes.
#[derive(Debug)]
pub struct SlowLinks(Arc<AtomicBool>);

impl SlowLinks {
    /// Delays traffic from other hosts to `ports`, which is indexed by host, by `delay` in each
    /// direction.
    ///
    /// # Errors
    /// Fails if a proxy port cannot be bound or `nft` fails.
    pub fn new(network: &Network, ports: &[Vec<u16>], delay: Duration) -> io::Result<Self> {
        let links = Self(Arc::default());
        let hosts = network.hosts();
        for from in hosts {
            from.apply_rules(
                "table ip slow { chain sent { type nat hook output priority -100; }; }\n",
            )?;
            for (to, ports) in hosts.iter().zip(ports) {
                if to.address == from.address {
                    continue;
                }
                for port in ports {
                    let listener = TcpListener::bind((network.address, 0))?;
                    let proxy_address = listener.local_addr()?;
                    let target = SocketAddr::from((to.address, *port));
                    let is_stopping = Arc::clone(&links.0);
                    thread::spawn(move || serve(&listener, target, delay, &is_stopping));
                    let selector = format!("ip daddr {} tcp dport {port}", to.address);
                    from.apply_rules(&format!(
                        "add rule ip slow sent {selector} dnat to {proxy_address}\n"
                    ))?;
                }
            }
        }
        Ok(links)
    }

    /// Forwards each of `ports` from the address `from` to `to`, with `delay` in each direction. Needs no NAT.
    ///
    /// # Errors
    /// Fails if a port cannot be bound.
    pub fn between(from: IpAddr, to: IpAddr, ports: &[u16], delay: Duration) -> io::Result<Self> {
        let links = Self(Arc::default());
        for &port in ports {
            let listener = TcpListener::bind((from, port))?;
            let is_stopping = Arc::clone(&links.0);
            thread::spawn(move || serve(&listener, (to, port).into(), delay, &is_stopping));
        }
        Ok(links)
    }
}

impl Drop for SlowLinks {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn serve(listener: &TcpListener, target: SocketAddr, delay: Duration, is_stopping: &AtomicBool) {
    let _ = listener.set_nonblocking(true);
    while !is_stopping.load(Ordering::Relaxed) {
        let Ok((client, _)) = listener.accept() else {
            thread::sleep(ACCEPT_POLL_INTERVAL);
            continue;
        };
        let _ = client.set_nonblocking(false);
        thread::spawn(move || {
            // Simulate the round trip of the TCP handshake.
            thread::sleep(delay * 2);
            let Ok(upstream) = TcpStream::connect(target) else {
                return;
            };
            if let (Ok(from), Ok(to)) = (client.try_clone(), upstream.try_clone()) {
                thread::spawn(move || forward(from, to, delay));
                forward(upstream, client, delay);
            }
        });
    }
}

/// Forwards one direction until either side closes.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let _ = to.set_nodelay(true);
    let (chunk_sender, chunk_receiver) = sync_channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let source = from.try_clone();
    let writer = thread::spawn(move || {
        for (due, bytes) in chunk_receiver {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
        let _ = source.map(|source| source.shutdown(Shutdown::Both));
    });
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let due = Instant::now() + delay;
        if chunk_sender.send((due, buffer[..length].to_vec())).is_err() {
            break;
        }
    }
    drop(chunk_sender);
    let _ = writer.join();
}
