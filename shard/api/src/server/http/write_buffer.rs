//! Coalesces small responses, so that pipelined requests do not cost one system call each.
//!
//! Invariant: the buffer is flushed before the connection task sleeps, so no response waits for a
//! later one. The task calls `poll_send` after every poll of the connection and shuts down the
//! stream after the last poll.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use corelog_runtime::http::HttpStream;
use hyper::rt::{Read, ReadBufCursor, Write};

/// Buffer capacity. Larger writes bypass the buffer.
const BUFFER_BYTES_MAX: usize = 16 << 10;

/// A stream with a write buffer. Clones share the socket and the buffer.
#[derive(Clone)]
pub(super) struct BufferedStream {
    inner: HttpStream,
    buffer: Rc<RefCell<WriteBuffer>>,
}

/// Bytes that have not been sent yet.
#[derive(Default)]
struct WriteBuffer {
    bytes: BytesMut,
    /// Length of the most recent buffered write.
    last_write_bytes: usize,
}

impl BufferedStream {
    pub(super) fn new(inner: HttpStream) -> Self {
        Self {
            inner,
            buffer: Rc::default(),
        }
    }

    /// Sends all buffered bytes.
    pub(super) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffer = self.buffer.borrow_mut();
        while !buffer.bytes.is_empty() {
            let sent = ready!(Pin::new(&mut self.inner).poll_write(context, &buffer.bytes))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            buffer.bytes.advance(sent);
        }
        Pin::new(&mut self.inner).poll_flush(context)
    }

    /// Replaces the most recent write with the result of `replace`, if none of it has been sent.
    pub(super) fn replace_last(&mut self, replace: impl FnOnce(&[u8]) -> Option<Vec<u8>>) {
        let buffer = &mut *self.buffer.borrow_mut();
        let Some(start) = buffer.bytes.len().checked_sub(buffer.last_write_bytes) else {
            return;
        };
        if let Some(replacement) = replace(&buffer.bytes[start..]) {
            buffer.bytes.truncate(start);
            buffer.bytes.extend_from_slice(&replacement);
            buffer.last_write_bytes = replacement.len();
        }
    }

    /// Flushes the buffer if `bytes` more do not fit. Returns `false` if they do not fit in the
    /// empty buffer either.
    fn poll_capacity(&mut self, context: &mut Context<'_>, bytes: usize) -> Poll<io::Result<bool>> {
        if self.buffer.borrow().bytes.len().saturating_add(bytes) > BUFFER_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        Poll::Ready(Ok(bytes <= BUFFER_BYTES_MAX))
    }
}

impl Read for BufferedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        cursor: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_read(context, cursor)
    }
}

impl Write for BufferedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    /// No-op: the connection task flushes after each poll.
    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// No-op: the connection task shuts down the stream.
    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        if !ready!(this.poll_capacity(context, bytes))? {
            return Pin::new(&mut this.inner).poll_write_vectored(context, slices);
        }
        let mut buffer = this.buffer.borrow_mut();
        for slice in slices {
            buffer.bytes.extend_from_slice(slice);
        }
        buffer.last_write_bytes = bytes;
        Poll::Ready(Ok(bytes))
    }
}
