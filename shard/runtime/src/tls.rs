//! TLS for a [`crate::Stream`]. The handshake runs on a [`Worker`], and records are encrypted and decrypted on the core.
//!
//! This module uses rustls's buffered API, because the unbuffered one has no exporter and copies each record as well.
//!
//! Invariants:
//! 1. After the handshake, reading never waits for writability and writing never reads, so the two can run in separate tasks.
//! 2. All progress is stored in the session, so canceling a read loses no data.
//! 3. A session holds at most [`TRANSFER_BYTES_MAX`] of unsent data and a few records of unread data. An idle session keeps
//!    only rustls's 4 KiB receive buffer.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use rustls::Connection;

use crate::socket;
use crate::worker::Worker;

/// Maximum size of one socket read or write.
const TRANSFER_BYTES_MAX: usize = 256 << 10;

/// Content type, version and length (RFC 8446, 5.1).
const HEADER_BYTES: usize = 5;

/// Maximum size of an encrypted record (RFC 8446, 5.2).
const RECORD_BYTES_MAX: usize = HEADER_BYTES + (16 << 10) + 256;

/// Bytes that a peer may send during the handshake, including its certificate chain.
const HANDSHAKE_BYTES_MAX: usize = 32 << 10;

const HANDSHAKE_READ_BYTES: usize = 2 << 10;

thread_local! {
    /// The receive buffer of all sessions of this core. Sharing it keeps it in the CPU cache.
    static CIPHERTEXT: RefCell<Box<[u8]>> = RefCell::new(vec![0; TRANSFER_BYTES_MAX].into());
}

/// The TCP connection that carries a session.
type Transport = Rc<RefCell<socket::Connection>>;

/// An established TLS session.
pub(super) struct Session {
    connection: Box<Connection>,
    transport: Transport,
    /// Ciphertext that was received but not yet passed to rustls.
    unread: Vec<u8>,
}

impl Session {
    /// See [`crate::Stream::start_tls`].
    pub(super) async fn establish<Permit>(
        transport: Transport,
        mut connection: Box<Connection>,
        worker: Worker,
        acquire: impl AsyncFn() -> Permit,
    ) -> io::Result<Self> {
        let mut unread = Vec::new();
        let mut allowance = HANDSHAKE_BYTES_MAX;
        loop {
            poll_fn(|context| poll_send(&mut connection, &transport, context)).await?;
            if !connection.is_handshaking() {
                connection.set_buffer_limit(Some(TRANSFER_BYTES_MAX));
                return Ok(Self {
                    connection,
                    transport,
                    unread,
                });
            }
            receive_record(&transport, &mut unread, &mut allowance).await?;
            let _permit = acquire().await;
            let job = worker.run(move || {
                let result = advance_handshake(&mut connection, &mut unread);
                (connection, unread, result)
            });
            let result;
            (connection, unread, result) = job
                .await
                .map_err(|busy| io::Error::new(ErrorKind::ResourceBusy, busy))?;
            result.inspect_err(|_| send_alert(&mut connection, &transport))?;
        }
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Initializes a prefix of `buffer` with plaintext and returns its length, or 0 at end of stream.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [MaybeUninit<u8>],
    ) -> Poll<io::Result<usize>> {
        let mut unread = self.unread.as_slice();
        let decrypted = decrypt(&mut self.connection, &mut unread, buffer)?;
        if unread.len() < self.unread.len() {
            self.unread = unread.to_vec();
        }
        if let Some(count) = decrypted {
            return Poll::Ready(Ok(count));
        }
        assert!(
            self.unread.is_empty(),
            "socket read ahead of buffered ciphertext"
        );
        CIPHERTEXT.with_borrow_mut(|ciphertext| {
            let limit = ciphertext.len().min(buffer.len() + RECORD_BYTES_MAX);
            loop {
                let read = self
                    .transport
                    .borrow_mut()
                    .poll_read(context, &mut ciphertext[..limit]);
                let Poll::Ready(received) = read? else {
                    // rustls shrinks its receive buffer only when it reads.
                    let _ = self.connection.read_tls(&mut NoData);
                    return Poll::Pending;
                };
                // Many clients close without `close_notify`. All protocols of the broker detect a truncated message.
                if received == 0 {
                    return Poll::Ready(Ok(0));
                }
                let mut unread = &ciphertext[..received];
                if let Some(count) = decrypt(&mut self.connection, &mut unread, buffer)? {
                    self.unread = unread.to_vec();
                    return Poll::Ready(Ok(count));
                }
            }
        })
    }

    /// Encrypts a prefix of `slices` and returns its length. The next write or flush sends it.
    pub(super) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush(context))?;
        Poll::Ready(match self.connection.writer().write_vectored(slices)? {
            0 => Err(ErrorKind::WriteZero.into()),
            count => Ok(count),
        })
    }

    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll_send(&mut self.connection, &self.transport, context)
    }

    /// Sends `close_notify`, or the alert of an earlier error.
    pub(super) fn close(&mut self) {
        self.connection.send_close_notify();
        send_alert(&mut self.connection, &self.transport);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close();
    }
}

/// The length of the first record, if it is complete. Data that is not TLS counts as complete, so that rustls rejects it.
fn complete_record(bytes: &[u8]) -> Option<usize> {
    let [20..=23, 3, _, high, low] = *bytes.first_chunk::<HEADER_BYTES>()? else {
        return Some(bytes.len());
    };
    let length = HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
    (length <= bytes.len()).then_some(length)
}

/// Reads until `unread` starts with a complete record, and deducts the bytes from `allowance`.
async fn receive_record(
    transport: &Transport,
    unread: &mut Vec<u8>,
    allowance: &mut usize,
) -> io::Result<()> {
    while complete_record(unread).is_none() {
        if *allowance == 0 {
            let message = format!("the TLS handshake exceeds {HANDSHAKE_BYTES_MAX} bytes");
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        let start = unread.len();
        unread.resize(start + HANDSHAKE_READ_BYTES.min(*allowance), 0);
        let buffer = &mut unread[start..];
        let received = poll_fn(|context| transport.borrow_mut().poll_read(context, buffer)).await?;
        if received == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        unread.truncate(start + received);
        *allowance -= received;
    }
    Ok(())
}

/// Consumes complete records until the handshake ends. Public for fuzzing.
///
/// # Errors
/// If rustls rejects a record, or the peer has closed the session.
pub fn advance_handshake(connection: &mut Connection, unread: &mut Vec<u8>) -> io::Result<()> {
    let mut rest = unread.as_slice();
    while connection.is_handshaking()
        && let Some(length) = complete_record(rest)
    {
        let mut record;
        (record, rest) = rest.split_at(length);
        while !record.is_empty() {
            process(connection, &mut record)?;
        }
    }
    *unread = rest.to_vec();
    Ok(())
}

/// Passes at least one byte of `ciphertext` to rustls.
fn process(connection: &mut Connection, ciphertext: &mut &[u8]) -> io::Result<()> {
    if connection.read_tls(ciphertext)? == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    let processed = connection.process_new_packets().map(drop);
    processed.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

/// Decrypts into `buffer` and returns the number of bytes, which is 0 after `close_notify`. Returns `None` if all of
/// `ciphertext` was consumed without yielding plaintext.
fn decrypt(
    connection: &mut Connection,
    ciphertext: &mut &[u8],
    buffer: &mut [MaybeUninit<u8>],
) -> io::Result<Option<usize>> {
    let mut filled = 0;
    while filled < buffer.len() {
        let mut reader = connection.reader();
        match reader.fill_buf() {
            Ok([]) => break,
            Ok(plaintext) => {
                let count = plaintext.len().min(buffer.len() - filled);
                buffer[filled..filled + count].write_copy_of_slice(&plaintext[..count]);
                reader.consume(count);
                filled += count;
            }
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            Err(_) if ciphertext.is_empty() => return Ok((filled > 0).then_some(filled)),
            Err(_) => process(connection, ciphertext)?,
        }
    }
    Ok(Some(filled))
}

/// Sends all queued records.
fn poll_send(
    connection: &mut Connection,
    transport: &Transport,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    let mut writer = WriteWith(|slices: &[IoSlice<'_>]| {
        match transport.borrow_mut().poll_write(context, slices) {
            Poll::Ready(sent) => sent,
            Poll::Pending => Err(ErrorKind::WouldBlock.into()),
        }
    });
    while connection.wants_write() {
        match connection.write_tls(&mut writer) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Poll::Pending,
            Err(error) => return Poll::Ready(Err(error)),
        }
    }
    Poll::Ready(Ok(()))
}

/// Sends the queued alert if the socket accepts it without waiting.
fn send_alert(connection: &mut Connection, transport: &Transport) {
    let _ = connection.write_tls(&mut WriteWith(|slices: &[IoSlice<'_>]| {
        transport.borrow_mut().send(slices)
    }));
}

/// Implements [`Write`] with a function that sends slices.
struct WriteWith<F>(F);

impl<F: FnMut(&[IoSlice<'_>]) -> io::Result<usize>> Write for WriteWith<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        (self.0)(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader that is never ready.
struct NoData;

impl Read for NoData {
    fn read(&mut self, _buffer: &mut [u8]) -> io::Result<usize> {
        Err(ErrorKind::WouldBlock.into())
    }
}
