//! TCP sockets without TLS: their options, and reads and writes that wait for readiness.

use std::future::Future;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use socket2::{SockRef, Socket, TcpKeepalive};

use crate::ring::Operation;
use crate::running_task;
use crate::timers::Sleep;

/// TCP socket options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SocketOptions {
    /// The length of the accept queue.
    pub backlog: u32,
    /// The kernel's receive buffer in bytes; `None` lets the kernel size it.
    pub receive_buffer_bytes: Option<usize>,
    /// The kernel's send buffer in bytes; `None` lets the kernel size it.
    pub send_buffer_bytes: Option<usize>,
    /// How long a send may make no progress at all before it fails with `TimedOut`.
    pub write_timeout: Option<Duration>,
    /// Idle time before the first keepalive probe.
    pub keepalive: Option<Duration>,
    /// `TCP_USER_TIMEOUT`: how long sent data may stay unacknowledged before the connection fails.
    /// With `None`, the kernel retransmits with exponential backoff for about 15 minutes.
    pub user_timeout: Option<Duration>,
    /// `SO_REUSEPORT`: lets several listeners bind the same address, with the kernel distributing
    /// connections.
    pub reuse_port: bool,
}

impl Default for SocketOptions {
    fn default() -> Self {
        Self {
            backlog: 1024,
            receive_buffer_bytes: None,
            send_buffer_bytes: None,
            write_timeout: Some(Duration::from_secs(30)),
            keepalive: Some(Duration::from_secs(60)),
            user_timeout: None,
            reuse_port: false,
        }
    }
}

impl SocketOptions {
    /// Options for connections between brokers, which must detect and recover from network
    /// partitions quickly.
    pub fn inter_broker() -> Self {
        Self {
            keepalive: Some(Duration::from_secs(1)),
            user_timeout: Some(Duration::from_secs(3)),
            ..Self::default()
        }
    }

    pub(super) fn apply(&self, socket: &SockRef<'_>) -> io::Result<()> {
        socket.set_tcp_nodelay(true)?;
        if let Some(bytes) = self.receive_buffer_bytes {
            socket.set_recv_buffer_size(bytes)?;
        }
        if let Some(bytes) = self.send_buffer_bytes {
            socket.set_send_buffer_size(bytes)?;
        }
        if let Some(idle_time) = self.keepalive {
            socket.set_tcp_keepalive(
                &TcpKeepalive::new()
                    .with_time(idle_time)
                    .with_interval((idle_time / 4).max(Duration::from_secs(1))),
            )?;
        }
        if self.user_timeout.is_some() {
            socket.set_tcp_user_timeout(self.user_timeout)?;
        }
        Ok(())
    }
}

/// The counters of a connection's data segments. They wrap around.
#[derive(Clone, Copy, Debug, Default)]
pub struct SegmentCounters {
    /// Segments sent, including retransmissions.
    pub sent: u32,
    /// Retransmissions.
    pub retransmitted: u32,
    /// Retransmissions that the peer received twice (RFC 2883), so that nothing was lost.
    pub duplicated: u32,
}

#[allow(unsafe_code)]
pub(super) fn segment_counters(socket: &Socket) -> io::Result<SegmentCounters> {
    // Positions in the kernel's `struct tcp_info`, in words. The definitions of the C libraries end earlier.
    const TOTAL_RETRANS: usize = 25;
    const DATA_SEGS_OUT: usize = 39;
    const DSACK_DUPS: usize = 54;
    let mut words = [0_u32; DSACK_DUPS + 1];
    let mut length = size_of_val(&words) as libc::socklen_t;
    let descriptor = socket.as_raw_fd();
    let buffer = words.as_mut_ptr().cast();
    // SAFETY: the kernel writes at most `length` bytes, which is the size of `words`.
    if unsafe {
        libc::getsockopt(
            descriptor,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            buffer,
            &raw mut length,
        )
    } != 0
    {
        return Err(io::Error::last_os_error());
    }
    Ok(SegmentCounters {
        sent: words[DATA_SEGS_OUT],
        retransmitted: words[TOTAL_RETRANS],
        duplicated: words[DSACK_DUPS],
    })
}

/// Whether the peer has acknowledged every byte that was written (`SIOCOUTQ` in tcp(7)).
#[allow(unsafe_code)]
pub(super) fn is_delivered(socket: &Socket) -> bool {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the socket is open, and the kernel writes one `int`.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    result == 0 && bytes == 0
}

pub(super) fn local_address(socket: &Socket) -> io::Result<SocketAddr> {
    let address = socket.local_addr()?.as_socket();
    address.ok_or_else(|| io::Error::other("socket has no local IP address"))
}

/// The peer's address in canonical form.
pub(super) fn peer_address(socket: &Socket) -> io::Result<SocketAddr> {
    let address = socket.peer_addr()?.as_socket();
    // A dual-stack listener reports IPv4 clients as `::ffff:a.b.c.d`.
    let address =
        address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
    address.ok_or_else(|| io::Error::other("socket has no peer IP address"))
}

/// Bytes that one direction transfers without waiting before it yields, and the limit of one send
/// of parts. A produce request needs several reactor iterations, which large fetch responses would
/// otherwise prolong.
pub(super) const BYTES_PER_YIELD: usize = 512 << 10;

/// System calls that one direction makes without waiting before it yields.
const CALLS_PER_YIELD: u32 = 64;

/// Maximum number of buffers in one vectored send (`IOV_MAX`).
pub(super) const PARTS_PER_CALL: usize = 1_024;

/// The work that one direction may do before it yields to the reactor.
struct Budget {
    bytes_left: usize,
    calls_left: u32,
    /// Whether the task has yielded since the budget ran out.
    has_yielded: bool,
}

impl Budget {
    const fn new() -> Self {
        Self {
            bytes_left: BYTES_PER_YIELD,
            calls_left: CALLS_PER_YIELD,
            has_yielded: false,
        }
    }

    fn refill(&mut self) {
        *self = Self::new();
    }

    fn spend(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.calls_left = self.calls_left.saturating_sub(1);
    }

    /// Yields once if the budget is exhausted, then refills it.
    #[inline(always)]
    fn poll_proceed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.bytes_left == 0
            || self.calls_left == 0
            || self.has_yielded
            || running_task::is_yield_due()
        {
            if !self.has_yielded {
                self.has_yielded = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.refill();
        }
        Poll::Ready(())
    }
}

/// A connected, non-blocking socket and its waits for readiness.
pub(super) struct Connection {
    /// Declared before `socket`, so that the waits are canceled first on drop.
    readable: Option<Operation>,
    writable: Option<Operation>,
    socket: Rc<Socket>,
    read_budget: Budget,
    write_budget: Budget,
    /// The remaining bytes of [`Connection::limit_reads`].
    read_limit: Option<usize>,
    /// The task that waits for a higher `read_limit`.
    limited_reader: Option<Waker>,
    /// Whether the last read emptied the socket, so that the next one should wait for readiness
    /// first.
    is_drained: bool,
    /// Timeout for a send that makes no progress.
    write_timeout: Option<Duration>,
    /// Runs while a send makes no progress.
    stall_timer: Option<Sleep>,
    /// Whether `stall_timer` has expired, which makes the next send the final attempt.
    has_timed_out: bool,
}

impl Connection {
    pub fn new(socket: Rc<Socket>, options: &SocketOptions) -> Self {
        Self {
            readable: None,
            writable: None,
            socket,
            read_budget: Budget::new(),
            write_budget: Budget::new(),
            read_limit: None,
            limited_reader: None,
            is_drained: true,
            write_timeout: options.write_timeout.filter(|timeout| !timeout.is_zero()),
            stall_timer: None,
            has_timed_out: false,
        }
    }

    pub fn socket(&self) -> &Rc<Socket> {
        &self.socket
    }

    /// Limits the further bytes that are read. At the limit, reads wait for the next call.
    pub fn limit_reads(&mut self, bytes: Option<usize>) {
        self.read_limit = bytes;
        if let Some(reader) = self.limited_reader.take() {
            reader.wake();
        }
    }

    /// Returns the next byte without consuming it, or `None` at end of stream.
    #[allow(unsafe_code)]
    pub fn poll_peek(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<u8>>> {
        let mut byte = [MaybeUninit::new(0)];
        loop {
            ready!(self.poll_readable(context))?;
            match self.socket.peek(&mut byte) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_drained = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                received => {
                    // SAFETY: the byte was initialized above.
                    let byte = unsafe { byte[0].assume_init() };
                    return Poll::Ready(Ok((received? > 0).then_some(byte)));
                }
            }
        }
    }

    /// Like [`Self::poll_read_uninit`], for initialized memory.
    #[allow(unsafe_code)]
    pub fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        // SAFETY: `MaybeUninit<u8>` has the layout of `u8`, and the kernel writes only initialized bytes.
        let buffer = unsafe { &mut *(std::ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
        self.poll_read_uninit(context, buffer)
    }

    /// Initializes a prefix of `buffer`, which must not be empty, and returns its length, or 0 at end of stream.
    pub fn poll_read_uninit(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [MaybeUninit<u8>],
    ) -> Poll<io::Result<usize>> {
        if self.read_limit == Some(0) {
            self.limited_reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        ready!(self.read_budget.poll_proceed(context));
        loop {
            ready!(self.poll_readable(context))?;
            match self.receive(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_drained = true;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                received => return Poll::Ready(received),
            }
        }
    }

    /// Sends a prefix of `slices`, which must not all be empty, and returns its length in bytes.
    pub fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let slices = slices.get(..PARTS_PER_CALL).unwrap_or(slices);
        ready!(self.write_budget.poll_proceed(context));
        loop {
            // Finish a pending wait for writability before sending again.
            if self.writable.is_some() {
                ready!(self.poll_writable(context))?;
            }
            match self.send(slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if self.has_timed_out {
                        // Frees the send buffer and wakes the reader, which would otherwise keep the connection open.
                        self.reset();
                        return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                    }
                    ready!(self.poll_writable(context))?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                sent => return Poll::Ready(sent),
            }
        }
    }

    /// Sends a reset now, by connecting to `AF_UNSPEC` (connect(2)). `shutdown` would send a FIN, which the peer takes for an
    /// orderly end, and `SO_LINGER` acts only when the last reference to the socket is dropped.
    #[allow(unsafe_code)]
    pub fn reset(&self) {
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

    /// Receives the available data without blocking.
    fn receive(&mut self, buffer: &mut [MaybeUninit<u8>]) -> io::Result<usize> {
        let length = buffer.len().min(self.read_limit.unwrap_or(usize::MAX));
        let count = self.socket.recv(&mut buffer[..length])?;
        self.is_drained = count < length;
        self.read_limit = self.read_limit.map(|limit| limit - count);
        self.read_budget.spend(count);
        Ok(count)
    }

    /// Sends as much as the socket buffer accepts without blocking.
    #[inline]
    pub fn send(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = libc::MSG_NOSIGNAL;
        let count = match slices {
            [slice] => self.socket.send_with_flags(slice, flags)?,
            several => self.socket.send_vectored_with_flags(several, flags)?,
        };
        self.write_budget.spend(count);
        self.stall_timer = None;
        self.has_timed_out = false;
        Ok(count)
    }

    /// Ready once the socket may be readable.
    #[inline(always)]
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_drained {
            return Poll::Ready(Ok(()));
        }
        let socket = &self.socket;
        let readable = self
            .readable
            .get_or_insert_with(|| Operation::wait(socket, libc::POLLIN));
        let Poll::Ready((result, _)) = Pin::new(readable).poll(context) else {
            self.read_budget.refill();
            return Poll::Pending;
        };
        self.readable = None;
        self.is_drained = false;
        Poll::Ready(result.map(drop))
    }

    /// Ready once the socket may be writable, or the write timeout has expired. A send may succeed
    /// even then: the kernel reports writability only when a third of the buffer is free, which can
    /// take a slow reader longer than the timeout.
    fn poll_writable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = &self.socket;
        let writable = self
            .writable
            .get_or_insert_with(|| Operation::wait(socket, libc::POLLOUT));
        if let Poll::Ready((result, _)) = Pin::new(writable).poll(context) {
            self.writable = None;
            return Poll::Ready(result.map(drop));
        }
        self.write_budget.refill();
        if let Some(timeout) = self.write_timeout {
            let stall_timer = self.stall_timer.get_or_insert_with(|| Sleep::new(timeout));
            ready!(Pin::new(stall_timer).poll(context));
            self.writable = None;
            self.has_timed_out = true;
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }
}
