//! A TCP connection owned by one core, with or without TLS.
//!
//! Receiving takes one system call per arrival, and the kernel copies directly into the caller's
//! buffer, which may be uninitialized. After draining the socket, the stream waits for readiness
//! before it reads again.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::ops::Deref;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use socket2::{SockRef, Socket};

use crate::ring::Operation;
use crate::running_task;
use crate::socket::{
    BYTES_PER_YIELD, Connection, PARTS_PER_CALL, SocketOptions, local_address, peer_address,
};
use crate::tls::Session;
use crate::worker::Worker;

/// The limit of one send while several tenants use the core. A system call cannot yield, and one of [`BYTES_PER_YIELD`]
/// takes several time slices.
const SLICED_SEND_BYTES: usize = 64 << 10;

/// A TCP connection on this core. Clones are cheap and share the connection. At most one task may
/// read and one task may write at a time.
#[derive(Clone)]
pub struct Stream {
    connection: Rc<RefCell<Connection>>,
    tls: Option<Rc<RefCell<Session>>>,
    peer: SocketAddr,
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Stream({})", self.peer)
    }
}

impl Stream {
    /// Wraps a connected, non-blocking socket.
    pub(super) fn new(socket: Rc<Socket>, options: &SocketOptions) -> io::Result<Self> {
        options.apply(&SockRef::from(&*socket))?;
        let peer = peer_address(&socket)?;
        let connection = Connection::new(socket, options);
        Ok(Self {
            connection: Rc::new(RefCell::new(connection)),
            tls: None,
            peer,
        })
    }

    /// The peer's address.
    #[inline]
    pub fn peer_address(&self) -> SocketAddr {
        self.peer
    }

    /// Performs a TLS handshake and returns the encrypted stream, which replaces this one. Each step runs on `worker`
    /// while holding the result of `acquire`. The caller must apply a timeout.
    ///
    /// # Errors
    /// `InvalidData` if the handshake is rejected or too large, `ResourceBusy` if the worker is overloaded, or any socket error.
    ///
    /// # Panics
    /// If the stream already uses TLS.
    pub async fn start_tls<Permit>(
        &self,
        connection: rustls::Connection,
        worker: Worker,
        acquire: impl AsyncFn() -> Permit,
    ) -> io::Result<Self> {
        assert!(!self.is_tls(), "TLS started twice");
        let transport = Rc::clone(&self.connection);
        let session = Session::establish(transport, Box::new(connection), worker, acquire).await?;
        Ok(Self {
            tls: Some(Rc::new(RefCell::new(session))),
            ..self.clone()
        })
    }

    /// Limits the further bytes that are read from the socket, including TLS overhead. At the limit, reads wait
    /// for the next call, so the caller must apply a timeout.
    pub fn limit_reads(&self, bytes: Option<usize>) {
        self.connection.borrow_mut().limit_reads(bytes);
    }

    /// Whether the connection uses TLS.
    #[inline]
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The peer's verified leaf certificate in DER, if it presented one.
    pub fn peer_certificate(&self) -> Option<Vec<u8>> {
        let session = self.tls.as_ref()?.borrow();
        Some(session.connection().peer_certificates()?.first()?.to_vec())
    }

    /// Derives bytes that only the two ends of this TLS session know (RFC 8446, 7.5).
    ///
    /// # Errors
    /// If the stream does not use TLS, or the session has failed.
    pub fn export_keying_material<const N: usize>(&self, label: &[u8]) -> io::Result<[u8; N]> {
        let session = self
            .tls
            .as_ref()
            .ok_or(io::ErrorKind::Unsupported)?
            .borrow();
        let exported = session
            .connection()
            .export_keying_material([0; N], label, None);
        exported.map_err(io::Error::other)
    }

    /// Waits for the next byte on the socket without consuming or decrypting it. Returns `None` at end of stream.
    ///
    /// # Errors
    /// Any socket error.
    pub async fn peek(&self) -> io::Result<Option<u8>> {
        poll_fn(|context| self.connection.borrow_mut().poll_peek(context)).await
    }

    /// Waits until the peer closes or resets its side of the connection, without reading.
    pub async fn until_peer_closes(&self) {
        let closed = Operation::wait(self.connection.borrow().socket(), libc::POLLRDHUP);
        if closed.await.0.is_err() {
            std::future::pending().await
        }
    }

    /// What the connection has sent so far.
    ///
    /// # Errors
    /// Any error from `getsockopt`.
    pub fn segment_counters(&self) -> io::Result<crate::socket::SegmentCounters> {
        crate::socket::segment_counters(self.connection.borrow().socket())
    }

    /// The local address.
    ///
    /// # Errors
    /// Any error from `getsockname`.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        local_address(self.connection.borrow().socket())
    }

    /// Waits for data and reads it into `buffer`. Returns the number of bytes read, or 0 at end of
    /// stream.
    ///
    /// # Errors
    /// Any socket error.
    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| self.poll_read(context, buffer)).await
    }

    /// Fills `buffer`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the stream ends first, or any socket error.
    pub async fn read_exact(&self, buffer: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        while filled < buffer.len() {
            let count = self.read(&mut buffer[filled..]).await?;
            if count == 0 {
                return Err(unexpected_eof(filled, buffer.len()));
            }
            filled += count;
        }
        Ok(())
    }

    /// Waits for data and appends it to `buffer` without growing its capacity. Returns the number
    /// of bytes read, or 0 at end of stream.
    ///
    /// # Errors
    /// Any socket error.
    ///
    /// # Panics
    /// If `buffer` has no spare capacity.
    pub async fn read_into(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        let available = buffer.capacity() - buffer.len();
        self.read_up_to(buffer, available).await
    }

    /// Reserves and appends exactly `count` bytes. The caller must first check `count` against its
    /// limits.
    ///
    /// # Errors
    /// `UnexpectedEof` if the stream ends first, or any socket error.
    pub async fn read_exact_into(&self, buffer: &mut BytesMut, count: usize) -> io::Result<()> {
        buffer.reserve(count);
        let mut remaining = count;
        while remaining > 0 {
            let received = self.read_up_to(buffer, remaining).await?;
            if received == 0 {
                return Err(unexpected_eof(count - remaining, count));
            }
            remaining -= received;
        }
        Ok(())
    }

    /// Waits for data and appends at most `count` bytes to `buffer`. Returns the number of bytes
    /// read, or 0 at end of stream.
    ///
    /// # Errors
    /// Any socket error.
    ///
    /// # Panics
    /// If `buffer` has no spare capacity, or `count` is zero.
    #[allow(unsafe_code)]
    #[inline(always)]
    pub async fn read_up_to(&self, buffer: &mut BytesMut, count: usize) -> io::Result<usize> {
        let available = buffer.spare_capacity_mut();
        let available = available.len().min(count);
        assert!(available > 0, "read into a full buffer");
        let received = poll_fn(|context| {
            self.poll_read_uninit(context, &mut buffer.spare_capacity_mut()[..available])
        })
        .await?;
        assert!(
            received <= available,
            "read of {received} bytes exceeds the buffer size {available}"
        );
        // SAFETY: `poll_read_uninit` initialized the first `received` bytes of the spare capacity,
        // and `received` does not exceed it.
        unsafe { buffer.set_len(buffer.len() + received) };
        Ok(received)
    }

    /// Writes all of `bytes`.
    ///
    /// # Errors
    /// `TimedOut` if no progress was made for the write timeout, or any socket error. After an
    /// error the amount sent is unknown, so the connection must be discarded.
    #[inline(always)]
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let part = &bytes[..bytes.len().min(BYTES_PER_YIELD)];
            let sent = poll_fn(|context| self.poll_write(context, part)).await?;
            bytes = &bytes[sent..];
        }
        poll_fn(|context| self.poll_flush(context)).await
    }

    /// Writes all parts in order, using vectored sends.
    ///
    /// # Errors
    /// See [`Stream::write_all`].
    pub async fn write_all_parts(&self, parts: &mut [Bytes]) -> io::Result<()> {
        let mut parts = parts;
        loop {
            let empty = parts.iter().take_while(|part| part.is_empty()).count();
            parts = &mut parts[empty..];
            if parts.is_empty() {
                return poll_fn(|context| self.poll_flush(context)).await;
            }
            let mut sent = poll_fn(|context| self.poll_write_parts(context, parts)).await?;
            for part in parts.iter_mut() {
                let from_part = sent.min(part.len());
                part.advance(from_part);
                sent -= from_part;
                if sent == 0 {
                    break;
                }
            }
        }
    }

    /// Shuts down the write half of the connection. The stream can still be read.
    ///
    /// # Errors
    /// Any socket error.
    pub fn shutdown_write(&self) -> io::Result<()> {
        if let Some(session) = &self.tls {
            session.borrow_mut().close();
        }
        self.connection.borrow().socket().shutdown(Shutdown::Write)
    }

    /// Resets the connection immediately, discarding unsent data and waking the tasks that wait on
    /// it.
    pub fn abort(&self) {
        self.connection.borrow().reset();
    }

    /// Ends the stream and then resets the connection, so that the peer's next write fails. Does nothing if that would discard
    /// data.
    pub fn abort_if_delivered(&self) {
        let is_delivered = crate::socket::is_delivered(self.connection.borrow().socket());
        if is_delivered && self.shutdown_write().is_ok() {
            self.abort();
        }
    }

    /// The polling version of [`Stream::read`].
    #[allow(unsafe_code)]
    #[inline]
    pub fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if buffer.is_empty() {
            return Poll::Ready(Ok(0));
        }
        // SAFETY: `MaybeUninit<u8>` has the layout of `u8`, and only initialized bytes are written
        // to the buffer.
        let buffer = unsafe { &mut *(std::ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
        self.poll_read_uninit(context, buffer)
    }

    /// Reads into possibly uninitialized memory, and returns the length of the prefix that it
    /// initialized.
    #[inline]
    fn poll_read_uninit(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [MaybeUninit<u8>],
    ) -> Poll<io::Result<usize>> {
        if let Some(session) = &self.tls {
            return session.borrow_mut().poll_read(context, buffer);
        }
        self.connection
            .borrow_mut()
            .poll_read_uninit(context, buffer)
    }

    /// Sends the data that TLS has buffered. Must follow the last `poll_write` of a message.
    #[inline]
    pub(super) fn poll_flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.tls {
            Some(session) => session.borrow_mut().poll_flush(context),
            None => Poll::Ready(Ok(())),
        }
    }

    /// Sends a prefix of `bytes` and returns its length. Fails like [`Stream::write_all`].
    #[inline]
    pub(super) fn poll_write(
        &self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_slices(context, &[IoSlice::new(bytes)])
    }

    /// Sends a prefix of `parts` and returns its length in bytes.
    fn poll_write_parts(
        &self,
        context: &mut Context<'_>,
        parts: &[Bytes],
    ) -> Poll<io::Result<usize>> {
        let slices = prefix(parts, BYTES_PER_YIELD);
        self.poll_write_slices(context, &slices)
    }

    /// Sends a prefix of `slices`, which must not all be empty, and returns its length in bytes.
    pub(super) fn poll_write_slices(
        &self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let sliced = running_task::is_contended().then(|| prefix(slices, SLICED_SEND_BYTES));
        let slices = sliced.as_deref().unwrap_or(slices);
        let slices = slices.get(..PARTS_PER_CALL).unwrap_or(slices);
        if let Some(session) = &self.tls {
            return session.borrow_mut().poll_write(context, slices);
        }
        self.connection.borrow_mut().poll_write(context, slices)
    }
}

/// The first `bytes` of the parts that one system call can send.
fn prefix(parts: &[impl Deref<Target = [u8]>], mut bytes: usize) -> Vec<IoSlice<'_>> {
    let parts = parts.iter().take(PARTS_PER_CALL);
    parts
        .map_while(|part| {
            if bytes == 0 {
                return None;
            }
            let prefix = part.get(..part.len().min(bytes))?;
            bytes -= prefix.len();
            Some(IoSlice::new(prefix))
        })
        .collect()
}

fn unexpected_eof(received: usize, expected: usize) -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        format!("the stream ended after {received} of {expected} bytes"),
    )
}
