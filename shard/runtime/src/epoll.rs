//! One-shot socket readiness through epoll, reported as completions in the format of io_uring's `POLL_ADD`.
//!
//! Invariants:
//! 1. Every wait produces exactly one completion, including a wait that is canceled or cannot be registered.
//! 2. A socket is armed only while it has a waiter, and its waiters keep it open. An event therefore never refers to a
//!    reused descriptor.

use std::collections::VecDeque;

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use socket2::Socket;

/// Events fetched by one system call.
const EVENTS_PER_CALL: usize = 256;

/// An epoll instance. The process's descriptors and the operation table of the core bound its collections.
pub(super) struct Epoll {
    descriptor: OwnedFd,
    /// By descriptor, for which the kernel chooses the lowest free number.
    sockets: Vec<Registration>,
    /// The number of sockets that have waiters.
    armed: usize,
    events: Vec<Event>,
    completions: VecDeque<(u64, i32)>,
}

/// epoll accepts one registration per socket, so a reader and a writer share it.
#[derive(Default)]
struct Registration {
    /// `None` without waiters.
    socket: Option<Rc<Socket>>,
    waiters: Vec<(u64, EventFlags)>,
}

impl Epoll {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            descriptor: epoll::create(CreateFlags::CLOEXEC)?,
            sockets: Vec::new(),
            armed: 0,
            events: Vec::with_capacity(EVENTS_PER_CALL),
            completions: VecDeque::new(),
        })
    }

    /// The descriptor that becomes readable when [`Self::collect`] has events to fetch; `None` without waiters.
    pub(super) fn active_descriptor(&self) -> Option<RawFd> {
        (self.armed > 0).then(|| self.descriptor.as_raw_fd())
    }

    /// Starts a wait for `POLLIN`, `POLLOUT` or `POLLRDHUP`, identified by `token`.
    pub(super) fn register(&mut self, token: u64, socket: &Rc<Socket>, events: libc::c_short) {
        let index = socket.as_raw_fd() as usize;
        if index >= self.sockets.len() {
            self.sockets.resize_with(index + 1, Registration::default);
        }
        let registration = &mut self.sockets[index];
        if registration.socket.is_none() {
            registration.socket = Some(Rc::clone(socket));
            self.armed += 1;
        }
        registration
            .waiters
            .push((token, EventFlags::from_bits_retain(events as u32)));
        self.arm(index);
    }

    /// Completes a wait with `ECANCELED`. Does nothing if the wait is not pending here.
    pub(super) fn cancel(&mut self, token: u64, socket: &Socket) {
        let descriptor = socket.as_raw_fd();
        if self
            .sockets
            .get(descriptor as usize)
            .is_some_and(|registration| registration.socket.is_some())
        {
            // Cannot fail for a registered socket. Any other waiter is registered again below.
            let _ = epoll::delete(&self.descriptor, socket);
            self.complete(descriptor, -libc::ECANCELED, |waiter, _| waiter == token);
        }
    }

    /// Blocks until a socket is ready, the eventfd `wakeup` is signalled, or the timeout expires.
    pub(super) fn sleep(&self, wakeup: &OwnedFd, timeout: Duration) {
        if self.has_completions() {
            return;
        }
        // `epoll_wait` rounds up to milliseconds, and older kernels and seccomp profiles lack `epoll_pwait2`.
        let mut polled = [wakeup, &self.descriptor].map(|fd| PollFd::new(fd, PollFlags::IN));
        let result = poll(&mut polled, Timespec::try_from(timeout).ok().as_ref());
        assert!(
            matches!(result, Ok(_) | Err(Errno::INTR)),
            "ppoll failed: {result:?}"
        );
        if polled[0].revents().contains(PollFlags::IN) {
            // Resets the counter. After a failure the next sleep returns at once and reads again.
            let _ = rustix::io::read(wakeup, &mut [0_u8; 8]);
        }
    }

    /// Turns one batch of pending events into completions, without blocking.
    pub(super) fn collect(&mut self) {
        let mut events = std::mem::take(&mut self.events);
        let result = epoll::wait(
            &self.descriptor,
            spare_capacity(&mut events),
            Some(&Timespec::default()),
        );
        assert!(
            matches!(result, Ok(_) | Err(Errno::INTR)),
            "epoll_wait failed: {result:?}"
        );
        for Event { flags, data, .. } in events.drain(..) {
            self.complete(data.u64() as RawFd, flags.bits() as i32, |_, interest| {
                flags.intersects(interest | EventFlags::ERR | EventFlags::HUP)
            });
        }
        self.events = events;
    }

    pub(super) fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    /// A token with its event mask or negated error number.
    pub(super) fn next_completion(&mut self) -> Option<(u64, i32)> {
        self.completions.pop_front()
    }

    /// Completes the selected waiters of a disarmed socket, and arms it for the others.
    fn complete(
        &mut self,
        descriptor: RawFd,
        result: i32,
        selects: impl Fn(u64, EventFlags) -> bool,
    ) {
        let index = descriptor as usize;
        self.sockets[index].waiters.retain(|&(token, interest)| {
            let is_selected = selects(token, interest);
            if is_selected {
                self.completions.push_back((token, result));
            }
            !is_selected
        });
        self.arm(index);
    }

    /// Arms a socket for its waiters, or releases it if it has none. If that fails, they are completed with the error.
    #[inline(always)]
    fn arm(&mut self, index: usize) {
        let Registration { socket, waiters } = &mut self.sockets[index];
        let Some(open) = socket.as_deref() else {
            unreachable!("invariant 2: socket {index} has no waiter")
        };
        if !waiters.is_empty() {
            let flags = waiters
                .iter()
                .fold(EventFlags::ONESHOT, |all, (_, interest)| all | *interest);
            let data = EventData::new_u64(index as u64);
            // A socket stays in the kernel's set, disarmed, between waits.
            let armed = match epoll::modify(&self.descriptor, open, data, flags) {
                Err(Errno::NOENT) => epoll::add(&self.descriptor, open, data, flags),
                result => result,
            };
            let Err(error) = armed else { return };
            self.completions.extend(
                waiters
                    .drain(..)
                    .map(|(token, _)| (token, -error.raw_os_error())),
            );
        }
        *socket = None;
        self.armed -= 1;
    }
}
