//! Adapters for running hyper's HTTP/1 implementation on a core.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::rt::{Read, ReadBufCursor, Write};

use crate::core::spawn_local;
use crate::stream::Stream;

/// Implements hyper's I/O traits for a [`Stream`].
#[derive(Clone, Debug)]
pub struct HttpStream {
    stream: Stream,
}

impl HttpStream {
    /// Wraps a stream. Other clones of the stream can still abort the connection.
    pub fn new(stream: Stream) -> Self {
        Self { stream }
    }
}

impl Read for HttpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut cursor: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let unfilled = cursor.initialize_unfilled();
        let count = ready!(self.stream.poll_read(context, unfilled))?;
        assert!(
            count <= cursor.remaining(),
            "read of {count} bytes exceeds the buffer size {}",
            cursor.remaining()
        );
        advance(&mut cursor, count);
        Poll::Ready(Ok(()))
    }
}

#[allow(unsafe_code)]
fn advance(cursor: &mut ReadBufCursor<'_>, count: usize) {
    // SAFETY: `initialize_unfilled` initialized the whole unfilled region, and `count` is within
    // it.
    unsafe { cursor.advance(count) }
}

impl Write for HttpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.stream.poll_flush(context))?;
        Poll::Ready(match self.stream.shutdown_write() {
            // The peer has already closed the connection.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            other => other,
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream.poll_write_slices(context, slices)
    }
}

/// Runs hyper's futures on this core.
#[derive(Clone, Copy, Debug, Default)]
pub struct CoreExecutor;

impl<F> hyper::rt::Executor<F> for CoreExecutor
where
    F: Future + 'static,
    F::Output: 'static,
{
    fn execute(&self, future: F) {
        spawn_local(future).detach();
    }
}
