//! Measures the CPU cost of receiving and sending batches. The peer is a blocking thread.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread;

use bytes::{Bytes, BytesMut};
use corelog_analysis::core_cost::CpuUsage;
use corelog_runtime::{Listener, SocketOptions, Stream, blocking, clock};

use super::Sample;

/// Size of the length prefix of a frame.
const PREFIX_BYTES: usize = 4;

/// Size of the peer's read buffer, in bytes.
const PEER_READ_BYTES: usize = 1 << 20;

/// Receives batches, each into a new allocation.
pub(super) async fn receive(sample: &Sample) -> io::Result<CpuUsage> {
    let mut frame = vec![0; PREFIX_BYTES];
    frame.extend_from_slice(&sample.batch);
    // Ends when this side closes the connection.
    let sending = move |mut peer: TcpStream| while peer.write_all(&frame).is_ok() {};
    let batch_bytes = sample.batch.len();
    with_peer(sending, async |stream| {
        measure_repeatedly(sample, async || {
            let mut prefix = [0; PREFIX_BYTES];
            stream.read_exact(&mut prefix).await?;
            let mut batch = BytesMut::new();
            stream.read_exact_into(&mut batch, batch_bytes).await
        })
        .await
    })
    .await
}

/// Sends batches from memory, like a fetch that hits the cache.
pub(super) async fn send(sample: &Sample) -> io::Result<CpuUsage> {
    let receiving = |mut peer: TcpStream| {
        let mut received = vec![0; PEER_READ_BYTES];
        while peer.read(&mut received).is_ok_and(|count| count > 0) {}
    };
    let prefix = Bytes::from_static(&[0; PREFIX_BYTES]);
    with_peer(receiving, async |stream| {
        measure_repeatedly(sample, async || {
            let mut parts = [prefix.clone(), sample.batch.clone()];
            stream.write_all_parts(&mut parts).await
        })
        .await
    })
    .await
}

/// Connects a thread that runs `peer` to this core, runs the measurement and joins the thread.
async fn with_peer(
    peer: impl FnOnce(TcpStream) + Send + 'static,
    measuring: impl AsyncFnOnce(&Stream) -> io::Result<CpuUsage>,
) -> io::Result<CpuUsage> {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let listener = Listener::bind(any_port, SocketOptions::default())?;
    let address = listener.local_address();
    let thread = thread::Builder::new()
        .name(String::from("tune-core-peer"))
        .spawn(move || TcpStream::connect(address).map(peer))?;
    let stream = listener.accept().await?.into_stream()?;
    let cost = measuring(&stream).await;
    stream.abort();
    drop(stream);
    // The panic hook has already reported any panic.
    let _ = blocking(move || thread.join()).await;
    cost
}

/// Measures the CPU time of `operation`, called once per batch for the duration of a stage.
async fn measure_repeatedly(
    sample: &Sample,
    operation: impl AsyncFn() -> io::Result<()>,
) -> io::Result<CpuUsage> {
    let end_us = clock::monotonic().0 + sample.stage_ms * 1_000;
    let started_ns = clock::thread_cpu_ns();
    let mut batches = 0;
    while clock::monotonic().0 < end_us {
        operation().await?;
        batches += 1;
    }
    Ok(CpuUsage {
        cpu_ns: clock::thread_cpu_ns() - started_ns,
        batches,
    })
}
