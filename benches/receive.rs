//! Measures the receive cost of a core in CPU seconds per gigabyte. An ordinary thread sends 1 MB
//! frames over loopback, and the core reads them in the same way as a connection task.
//!
//! `cargo run --release -p corelog-shard --example receive -- 8` (gigabytes)

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};

use bytes::BytesMut;
use corelog_runtime::channel::reply;
use corelog_runtime::{CoreOptions, Listener, SocketOptions, clock, run_core};
use corelog_shard::cpus::core_cpus;

const FRAME_BYTES: usize = 1_000_000;

fn main() -> io::Result<()> {
    let gigabytes = std::env::args()
        .nth(1)
        .and_then(|count| count.parse().ok())
        .unwrap_or(4_usize);
    let frames = gigabytes * 1_000_000_000 / FRAME_BYTES;
    let cpus = core_cpus(1, None);
    for allocates_per_frame in [false, true] {
        let (address_sender, address) = reply::<SocketAddr>();
        let cpu = cpus.first().copied();
        let core = run_core(
            CoreOptions {
                cpu,
                ..CoreOptions::default()
            },
            move || async move {
                let listener = Listener::bind(
                    SocketAddr::from(([127, 0, 0, 1], 0)),
                    SocketOptions::default(),
                )?;
                let _ = address_sender.send(listener.local_address());
                let stream = listener.accept().await?.into_stream()?;
                let started_at = clock::monotonic().0;
                let cpu_before = cpu_us()?;
                let mut frame = BytesMut::with_capacity(FRAME_BYTES);
                for _ in 0..frames {
                    frame.clear();
                    if allocates_per_frame {
                        frame = BytesMut::new();
                    }
                    let mut prefix = [0; 4];
                    stream.read_exact(&mut prefix).await?;
                    stream.read_exact_into(&mut frame, FRAME_BYTES - 4).await?;
                }
                Ok::<_, io::Error>((clock::monotonic().0 - started_at, cpu_us()? - cpu_before))
            },
        )?;
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let address = runtime.block_on(address).map_err(io::Error::other)?;
        let mut sender = TcpStream::connect(address)?;
        let frame = vec![0x5A; FRAME_BYTES];
        for _ in 0..frames {
            sender.write_all(&frame)?;
        }
        let (micros, cpu_us) = core.join()??;
        println!(
            "{}: {:.2} GB/s, {:.3} core-seconds per GB",
            if allocates_per_frame {
                "new buffer per frame"
            } else {
                "reused buffer"
            },
            gigabytes as f64 * 1e6 / micros as f64,
            cpu_us as f64 / 1e6 / gigabytes as f64
        );
    }
    Ok(())
}

/// CPU time of this thread, in microseconds.
fn cpu_us() -> io::Result<u64> {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat")?;
    let nanos = stat
        .split_whitespace()
        .next()
        .and_then(|field| field.parse::<u64>().ok());
    nanos
        .map(|nanos| nanos / 1_000)
        .ok_or_else(|| io::Error::other("failed to parse /proc/thread-self/schedstat"))
}
