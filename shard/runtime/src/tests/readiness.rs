//! Socket readiness: ordering against timers, half-closed peers, resets and cancellation.

use std::future::poll_fn;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::{or, poll_once};
use socket2::Socket;

use super::{BACKEND, on_a_core};
use crate::ring::Operation;
use crate::*;

const DEADLINE: Duration = Duration::from_secs(30);

/// More than the socket buffers hold.
const LARGE_BYTES: usize = 16 << 20;

/// A non-blocking socket and its blocking peer.
fn socket_pair() -> (Rc<Socket>, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    peer.set_read_timeout(Some(DEADLINE)).unwrap();
    let socket = Socket::from(listener.accept().unwrap().0);
    socket.set_nonblocking(true).unwrap();
    (Rc::new(socket), peer)
}

fn stream_pair(write_timeout: Duration) -> (Stream, TcpStream) {
    let (socket, peer) = socket_pair();
    let options = SocketOptions {
        write_timeout: Some(write_timeout),
        ..SocketOptions::default()
    };
    (Stream::new(socket, &options).unwrap(), peer)
}

/// More connections than either backend reports in one system call.
fn many_pairs() -> (Vec<Stream>, Vec<TcpStream>) {
    // Raises the limit on open files.
    crate::process_limits::raise_descriptor_limit();
    (0..300).map(|_| stream_pair(DEADLINE)).unzip()
}

#[test]
fn core_uses_the_requested_backend() {
    assert_eq!(on_a_core(|| async { active_backend() }), BACKEND);
}

#[test]
fn data_that_arrives_during_a_stall_does_not_time_out() {
    const TIMEOUT: Duration = Duration::from_millis(50);
    on_a_core(|| async {
        let (streams, peers) = many_pairs();
        for stream in &streams {
            assert!(poll_once(stream.read(&mut [0])).await.is_none());
        }
        yield_now().await;
        // No reactor iteration lies between the start of the timeouts and the stall.
        let mut reads = Vec::new();
        for stream in streams {
            let mut read = Box::pin(async move { timeout(TIMEOUT, stream.read(&mut [0])).await });
            assert!(poll_once(&mut read).await.is_none());
            reads.push(read);
        }
        for mut peer in &peers {
            peer.write_all(b"x").unwrap();
        }
        std::thread::sleep(2 * TIMEOUT);
        // A task that is polled for another reason must not see the timeout either.
        assert!(poll_once(&mut reads[0]).await.is_none());
        for read in reads.into_iter().map(spawn_local).collect::<Vec<_>>() {
            assert!(matches!(read.await, Some(Ok(1))));
        }
    });
}

#[test]
fn read_that_yields_at_the_end_of_a_time_slice_does_not_time_out() {
    const TIMEOUT: Duration = Duration::from_millis(10);
    on_a_core(|| async {
        let (stream, mut peer) = stream_pair(DEADLINE);
        let mut read = pin!(async { timeout(TIMEOUT, stream.read(&mut [0])).await });
        yield_now().await;
        // The first poll may yield before it waits for the socket.
        for _ in 0..2 {
            assert!(poll_once(&mut read).await.is_none());
        }
        peer.write_all(b"x").unwrap();
        sleep(10 * TIMEOUT).await;
        std::thread::sleep(TIMEOUT);
        assert!(matches!(read.await, Some(Ok(1))));
    });
}

#[test]
fn busy_core_receives_a_whole_burst_of_completions() {
    on_a_core(|| async {
        let (streams, peers) = many_pairs();
        for stream in &streams {
            assert!(poll_once(stream.read(&mut [0])).await.is_none());
        }
        yield_now().await;
        for mut peer in &peers {
            peer.write_all(b"x").unwrap();
        }
        // No timer and no sleep: either would collect the completions.
        let deadline = clock::monotonic().plus_ms(DEADLINE.as_millis() as u64);
        for stream in &streams {
            while poll_once(stream.read(&mut [0])).await.is_none() {
                assert!(
                    clock::monotonic() < deadline,
                    "a completion was not delivered"
                );
                yield_now().await;
            }
        }
    });
}

#[test]
fn writer_sleeps_until_a_half_closed_peer_reads() {
    on_a_core(|| async {
        let (stream, mut peer) = stream_pair(2 * DEADLINE);
        peer.shutdown(Shutdown::Write).unwrap();
        let mut content = vec![7; LARGE_BYTES];
        let sent = content.clone();
        let mut write = pin!(stream.write_all(&sent));
        let mut polls = 0;
        let counted = poll_fn(|context| {
            polls += 1;
            assert!(write.as_mut().poll(context).is_pending());
            Poll::Pending
        });
        or(counted, sleep(Duration::from_millis(200))).await;
        assert!(polls < 50, "the blocked writer was polled {polls} times");
        let reader = spawn_local(blocking(move || peer.read_exact(&mut content)));
        write.await.unwrap();
        reader.await.unwrap();
    });
}

#[test]
fn write_timeout_resets_a_half_closed_peer() {
    on_a_core(|| async {
        let (stream, mut peer) = stream_pair(Duration::from_millis(50));
        peer.shutdown(Shutdown::Write).unwrap();
        let error = stream.write_all(&vec![7; LARGE_BYTES]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        let error = peer.read_to_end(&mut Vec::new()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    });
}

#[test]
fn abort_sends_a_reset_while_the_stream_is_still_referenced() {
    on_a_core(|| async {
        let (stream, mut peer) = stream_pair(DEADLINE);
        stream.abort();
        assert_eq!(
            peer.read(&mut [0]).unwrap_err().kind(),
            ErrorKind::ConnectionReset
        );
    });
}

#[test]
fn abort_fails_a_blocked_reader_and_writer() {
    on_a_core(|| async {
        let (stream, _peer) = stream_pair(2 * DEADLINE);
        let reading = stream.clone();
        let writing = stream.clone();
        let reader = spawn_local(async move { reading.read_exact(&mut [0]).await });
        let writer = spawn_local(async move { writing.write_all(&vec![7; LARGE_BYTES]).await });
        sleep(Duration::from_millis(50)).await;
        stream.abort();
        for task in [reader, writer] {
            assert!(timeout(DEADLINE, task).await.unwrap().is_err());
        }
    });
}

#[test]
fn wait_cancelled_right_after_a_shutdown_releases_the_socket() {
    on_a_core(|| async {
        let (socket, _peer) = socket_pair();
        let wait = Operation::wait(&socket, libc::POLLIN);
        yield_now().await;
        // Wakes the kernel's poll request without making the socket readable.
        socket.shutdown(Shutdown::Write).unwrap();
        drop(wait);
        let released = async {
            while Rc::strong_count(&socket) > 1 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        assert!(timeout(DEADLINE, released).await.is_some());
    });
}
