//! TLS streams and the worker threads.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{poll_once, zip};
use rustls::pki_types::PrivateKeyDer;
use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
};

use super::{on_a_core, pattern};
use crate::*;

/// Small socket buffers split records across reads and writes.
async fn tcp_pair() -> (Stream, Stream) {
    let options = SocketOptions {
        send_buffer_bytes: Some(100_000),
        ..SocketOptions::default()
    };
    let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), options.clone()).unwrap();
    let connector = Connector { options };
    let client = connector
        .connect(listener.local_address(), Duration::from_secs(30))
        .await
        .unwrap();
    (
        client,
        listener.accept().await.unwrap().into_stream().unwrap(),
    )
}

fn sessions() -> (Connection, Connection) {
    let issued = rcgen::generate_simple_self_signed([String::from("localhost")]).unwrap();
    let key = PrivateKeyDer::try_from(issued.signing_key.serialize_der()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    #[allow(deprecated, reason = "the broker uses the same provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let client = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let server = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key);
    let client = ClientConnection::new(Arc::new(client), "localhost".try_into().unwrap());
    let server = ServerConnection::new(Arc::new(server.unwrap()));
    (client.unwrap().into(), server.unwrap().into())
}

async fn start(stream: &Stream, session: Connection) -> std::io::Result<Stream> {
    stream
        .start_tls(session, Worker::PeerHandshakes, async || ())
        .await
}

async fn tls_pair(tcp: &(Stream, Stream)) -> (Stream, Stream) {
    let (client, server) = sessions();
    let (client, server) = zip(start(&tcp.0, client), start(&tcp.1, server)).await;
    (client.unwrap(), server.unwrap())
}

#[test]
fn duplex_transfer_survives_canceled_reads_and_a_half_close() {
    on_a_core(|| async {
        let (client, server) = tls_pair(&tcp_pair().await).await;
        let sent = Bytes::from(pattern(6 << 20));
        let mut parts = [sent.slice(..7), Bytes::new(), sent.slice(7..)];
        let writer = client.clone();
        let _writer = spawn_local(async move {
            writer.write_all_parts(&mut parts).await.unwrap();
            writer.shutdown_write().unwrap();
        });
        let _echo = spawn_local(async move {
            let mut buffer = vec![0; 1 << 20];
            while let count @ 1.. = server.read(&mut buffer).await.unwrap() {
                server.write_all(&buffer[..count]).await.unwrap();
            }
            server.write_all(b"end").await.unwrap();
        });
        let mut received = Vec::new();
        let mut buffer = vec![0; 300_000];
        for length in [1, 4_096, 16_384, 5, 300_000].into_iter().cycle() {
            let read = match poll_once(client.read(&mut buffer[..length])).await {
                Some(read) => read,
                None => client.read(&mut buffer[..length]).await,
            };
            match read.unwrap() {
                0 => break,
                count => received.extend_from_slice(&buffer[..count]),
            }
        }
        assert!(received.strip_suffix(b"end") == Some(&sent[..]));
    });
}

#[test]
fn forged_record_fails_the_connection() {
    on_a_core(|| async {
        let tcp = tcp_pair().await;
        let (_client, server) = tls_pair(&tcp).await;
        tcp.0
            .write_all(&[&[23, 3, 3, 0, 32][..], &[0; 32]].concat())
            .await
            .unwrap();
        let error = server.read(&mut [0; 64]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    });
}

#[test]
fn oversized_handshake_is_rejected() {
    on_a_core(|| async {
        let (client, server) = tcp_pair().await;
        // Fragments of a ClientHello of 60 KiB.
        let record = [&[22, 3, 1, 0x30, 4, 1, 0, 0xf0, 0][..], &[0; 0x3000]].concat();
        client.write_all(&record.repeat(3)).await.unwrap();
        let error = start(&server, sessions().1).await.unwrap_err();
        assert!(error.to_string().contains("exceeds"), "{error}");
    });
}

#[test]
fn worker_bounds_its_queue_and_skips_canceled_jobs() {
    on_a_core(|| async {
        let barrier = Arc::new(Barrier::new(2));
        let runs = Arc::new(AtomicUsize::new(0));
        let blocked = Arc::clone(&barrier);
        let mut first = Box::pin(Worker::Passwords.run(move || blocked.wait()));
        assert!(poll_once(&mut first).await.is_none());
        let is_bounded = (0..1_000).any(|_| {
            let runs = Arc::clone(&runs);
            let job = Worker::Passwords.run(move || runs.fetch_add(1, Ordering::Relaxed));
            std::pin::pin!(job).poll(&mut Context::from_waker(Waker::noop()))
                == Poll::Ready(Err(WorkerBusy))
        });
        assert!(is_bounded);
        assert_eq!(
            Worker::ClientHandshakes.run(crate::tasks::on_core).await,
            Ok(false)
        );
        barrier.wait();
        while Worker::Passwords.run(|| ()).await.is_err() {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(runs.load(Ordering::Relaxed), 0);
    });
}

#[test]
fn mutated_and_truncated_client_hellos_fail_without_a_panic() {
    on_a_core(|| async {
        let mut hello = Vec::new();
        sessions().0.write_tls(&mut hello).unwrap();
        for index in 0..hello.len() {
            let mut mutated = hello.clone();
            mutated[index] ^= 1 << (index % 8);
            for input in [&mutated[..], &hello[..index]] {
                let (client, server) = tcp_pair().await;
                client.write_all(input).await.unwrap();
                client.shutdown_write().unwrap();
                assert!(start(&server, sessions().1).await.is_err());
            }
        }
    });
}
