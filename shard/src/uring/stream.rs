//! A connection of one core.
//!
//! Receiving makes one system call per arrival and no copy but the kernel's: bytes go straight
//! into the caller's memory, initialised or not, and a socket that was found empty is waited for rather
//! than asked again.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use socket2::{SockRef, Socket};

use crate::uring::ring::Operation;
use crate::uring::tcp::{SocketOptions, local_address, peer_address};
use crate::uring::timers::Sleep;

/// Bytes that one direction of a stream moves without waiting before it gives the reactor a turn, and that one
/// call may send: whoever publishes waits for several turns beside those who are sent megabytes.
const BYTES_PER_TURN: usize = 512 << 10;

/// System calls that one direction of a stream makes without waiting before the same.
const CALLS_PER_TURN: u32 = 64;

/// Parts sent by one call.
const PARTS_PER_CALL: usize = 64;

/// One direction's allowance until the reactor's next turn.
struct Pace {
    bytes_left: usize,
    calls_left: u32,
    /// Whether it has asked for that turn.
    is_aside: bool,
}

impl Pace {
    const fn new() -> Self {
        Self {
            bytes_left: BYTES_PER_TURN,
            calls_left: CALLS_PER_TURN,
            is_aside: false,
        }
    }

    fn refill(&mut self) {
        *self = Self::new();
    }

    fn spend(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.calls_left = self.calls_left.saturating_sub(1);
    }

    /// Pending once the allowance is used up, until the reactor had a turn.
    fn poll_allowed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.bytes_left == 0 || self.calls_left == 0 {
            if !self.is_aside {
                self.is_aside = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.refill();
        }
        Poll::Ready(())
    }
}

struct Connection {
    /// Taken back when the connection is dropped, as they come before the socket.
    readable: Option<Operation>,
    writable: Option<Operation>,
    socket: Rc<Socket>,
    read_pace: Pace,
    write_pace: Pace,
    /// The last read took all there was, so the next one waits instead of asking.
    is_drained: bool,
    /// How long a send may make no progress.
    write_timeout: Option<Duration>,
    /// Runs while a send makes none.
    stalled: Option<Sleep>,
    /// It has run out, and the next send is the last trial.
    is_overdue: bool,
}

/// A connection of this core. Cheap to clone: one task may read while another writes, but two tasks
/// must not read at once, nor two write.
#[derive(Clone)]
pub struct Stream {
    connection: Rc<RefCell<Connection>>,
    peer: SocketAddr,
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Stream({})", self.peer)
    }
}

impl Stream {
    /// A socket that does not block and is connected.
    pub(super) fn new(socket: Rc<Socket>, options: &SocketOptions) -> io::Result<Self> {
        options.apply(&SockRef::from(&*socket))?;
        let peer = peer_address(&socket)?;
        let connection = Connection {
            readable: None,
            writable: None,
            socket,
            read_pace: Pace::new(),
            write_pace: Pace::new(),
            is_drained: true,
            write_timeout: options.write_timeout.filter(|timeout| !timeout.is_zero()),
            stalled: None,
            is_overdue: false,
        };
        Ok(Self {
            connection: Rc::new(RefCell::new(connection)),
            peer,
        })
    }

    /// The peer's address.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer
    }

    /// The address at this side.
    ///
    /// # Errors
    /// Whatever the system says.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        local_address(&self.connection.borrow().socket)
    }

    /// Reads what is there into `buffer`, waiting for some; 0 at the stream's end.
    ///
    /// # Errors
    /// Whatever the connection says.
    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| self.poll_read(context, buffer)).await
    }

    /// Fills `buffer`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the stream ends before; whatever the connection says.
    pub async fn read_exact(&self, buffer: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        while filled < buffer.len() {
            let count = self.read(&mut buffer[filled..]).await?;
            if count == 0 {
                return Err(ended_early(filled, buffer.len()));
            }
            filled += count;
        }
        Ok(())
    }

    /// Appends what is there to `buffer`, up to its capacity, waiting for some; 0 at the stream's
    /// end. Nothing is reserved here: bounds are the caller's.
    ///
    /// # Errors
    /// Whatever the connection says.
    ///
    /// # Panics
    /// If `buffer` has no room.
    pub async fn read_into(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        let room = buffer.capacity() - buffer.len();
        self.read_up_to(buffer, room).await
    }

    /// Appends exactly `count` bytes to `buffer`, reserving room for them: the caller checks `count`
    /// against its bounds first.
    ///
    /// # Errors
    /// `UnexpectedEof` if the stream ends before; whatever the connection says.
    pub async fn read_exact_into(&self, buffer: &mut BytesMut, count: usize) -> io::Result<()> {
        buffer.reserve(count);
        let mut missing = count;
        while missing > 0 {
            let got = self.read_up_to(buffer, missing).await?;
            if got == 0 {
                return Err(ended_early(count - missing, count));
            }
            missing -= got;
        }
        Ok(())
    }

    /// Appends what is there to `buffer`, at most `count` bytes, waiting for some; 0 at the stream's end.
    ///
    /// # Errors
    /// Whatever the connection says.
    ///
    /// # Panics
    /// If `buffer` has no room, or `count` is zero.
    #[allow(unsafe_code)]
    pub async fn read_up_to(&self, buffer: &mut BytesMut, count: usize) -> io::Result<usize> {
        let room = buffer.spare_capacity_mut();
        let room = room.len().min(count);
        assert!(room > 0, "a read into a full buffer");
        let got = poll_fn(|context| {
            self.poll_read_uninit(context, &mut buffer.spare_capacity_mut()[..room])
        })
        .await?;
        assert!(got <= room, "{got} bytes read into {room}");
        // SAFETY: `poll_read_uninit` initialised the first `got` bytes behind the buffer's length,
        // and `got` is not more than the room there.
        unsafe { buffer.set_len(buffer.len() + got) };
        Ok(got)
    }

    /// Writes all of `bytes`.
    ///
    /// # Errors
    /// `TimedOut` if the peer took nothing for the write timeout; whatever the connection says. How
    /// much was sent is unknown then, so the connection is of no further use.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let sent = poll_fn(|context| self.poll_write(context, bytes)).await?;
            bytes = &bytes[sent..];
        }
        Ok(())
    }

    /// Writes all parts, one behind the other, with as few calls as possible.
    ///
    /// # Errors
    /// As [`Stream::write_all`].
    pub async fn write_all_parts(&self, parts: &mut [Bytes]) -> io::Result<()> {
        let mut parts = parts;
        loop {
            let empty = parts.iter().take_while(|part| part.is_empty()).count();
            parts = &mut parts[empty..];
            if parts.is_empty() {
                return Ok(());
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

    /// Tells the peer that nothing more comes. Reading goes on.
    ///
    /// # Errors
    /// Whatever the connection says.
    pub fn finish(&self) -> io::Result<()> {
        self.connection.borrow().socket.shutdown(Shutdown::Write)
    }

    /// Ends the connection at once: what was not sent is dropped, the peer sees a reset, and tasks
    /// that wait on this stream are woken.
    pub fn abort(&self) {
        self.connection.borrow().reset();
    }

    /// As [`Stream::read`], for code that polls.
    #[allow(unsafe_code)]
    pub(super) fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if buffer.is_empty() {
            return Poll::Ready(Ok(0));
        }
        // SAFETY: `MaybeUninit<u8>` has the layout of `u8`, and only initialised bytes are written there.
        let buffer = unsafe { &mut *(std::ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
        self.poll_read_uninit(context, buffer)
    }

    /// Reads into memory that need not be initialised; so many of its first bytes are, afterwards.
    fn poll_read_uninit(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [MaybeUninit<u8>],
    ) -> Poll<io::Result<usize>> {
        let mut connection = self.connection.borrow_mut();
        ready!(connection.read_pace.poll_allowed(context));
        loop {
            ready!(connection.poll_readable(context))?;
            match connection.receive(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    connection.is_drained = true;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                received => return Poll::Ready(received),
            }
        }
    }

    /// As [`Stream::write_all`], some of the bytes, for code that polls.
    pub(super) fn poll_write(
        &self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_slices(context, &[IoSlice::new(bytes)])
    }

    /// Sends some of the parts.
    fn poll_write_parts(
        &self,
        context: &mut Context<'_>,
        parts: &[Bytes],
    ) -> Poll<io::Result<usize>> {
        let mut room = BYTES_PER_TURN;
        let slices: Vec<IoSlice<'_>> = parts
            .iter()
            .take(PARTS_PER_CALL)
            .map_while(|part| {
                let fitting = part.get(..part.len().min(room)).filter(|_| room > 0)?;
                room -= fitting.len();
                Some(IoSlice::new(fitting))
            })
            .collect();
        self.poll_write_slices(context, &slices)
    }

    /// Sends some of the slices, which must not all be empty.
    pub(super) fn poll_write_slices(
        &self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let slices = slices.get(..PARTS_PER_CALL).unwrap_or(slices);
        let mut connection = self.connection.borrow_mut();
        ready!(connection.write_pace.poll_allowed(context));
        loop {
            // One that was begun goes on until the socket takes something.
            if connection.writable.is_some() {
                ready!(connection.poll_writable(context))?;
            }
            match connection.send(slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if connection.is_overdue {
                        // Frees the send buffer and wakes the reader, which would otherwise keep the connection open.
                        connection.reset();
                        return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                    }
                    ready!(connection.poll_writable(context))?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                sent => return Poll::Ready(sent),
            }
        }
    }
}

impl Connection {
    /// Sends a reset now, by connecting to `AF_UNSPEC` (connect(2)). `shutdown` would send a FIN, which the peer takes for an
    /// orderly end, and `SO_LINGER` acts only when the last reference to the socket is dropped.
    #[allow(unsafe_code)]
    fn reset(&self) {
        let address = libc::sockaddr {
            sa_family: libc::AF_UNSPEC as libc::sa_family_t,
            sa_data: [0; 14],
        };
        let length = size_of_val(&address) as libc::socklen_t;
        // SAFETY: the socket is open, and the kernel reads `length` bytes of a live address.
        if unsafe { libc::connect(self.socket.as_raw_fd(), &raw const address, length) } != 0 {
            // For sandboxes without that call. Both fail only if the connection has already ended.
            let _ = self.socket.set_linger(Some(Duration::ZERO));
            let _ = self.socket.shutdown(Shutdown::Both);
        }
    }

    /// Takes what has arrived, without waiting.
    fn receive(&mut self, buffer: &mut [MaybeUninit<u8>]) -> io::Result<usize> {
        let count = self.socket.recv(buffer)?;
        self.is_drained = count < buffer.len();
        self.read_pace.spend(count);
        Ok(count)
    }

    /// Gives what fits, without waiting.
    fn send(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = libc::MSG_NOSIGNAL;
        let count = match slices {
            [one] => self.socket.send_with_flags(one, flags)?,
            several => self.socket.send_vectored_with_flags(several, flags)?,
        };
        self.write_pace.spend(count);
        self.stalled = None;
        self.is_overdue = false;
        Ok(count)
    }

    /// Ready once there may be something to receive.
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_drained {
            return Poll::Ready(Ok(()));
        }
        let socket = &self.socket;
        let readable = self
            .readable
            .get_or_insert_with(|| Operation::wait(socket, libc::POLLIN));
        let Poll::Ready((result, _)) = Pin::new(readable).poll(context) else {
            self.read_pace.refill();
            return Poll::Pending;
        };
        self.readable = None;
        self.is_drained = false;
        Poll::Ready(result.map(drop))
    }

    /// Ready once the socket may take something, or has not told of any for too long: it tells only once a third of its
    /// buffer is free, and a slow reader takes longer to free that.
    fn poll_writable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = &self.socket;
        let writable = self
            .writable
            .get_or_insert_with(|| Operation::wait(socket, libc::POLLOUT));
        if let Poll::Ready((result, _)) = Pin::new(writable).poll(context) {
            self.writable = None;
            return Poll::Ready(result.map(drop));
        }
        self.write_pace.refill();
        if let Some(timeout) = self.write_timeout {
            let stalled = self.stalled.get_or_insert_with(|| Sleep::new(timeout));
            ready!(Pin::new(stalled).poll(context));
            self.writable = None;
            self.is_overdue = true;
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }
}

fn ended_early(got: usize, expected: usize) -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        format!("the stream ended after {got} of {expected} bytes"),
    )
}
