//! The io_uring of a core: what was handed to the kernel and has not come back.
//!
//! A core has one ring, and one call into the kernel hands over all that came up in a turn, waits, and brings the
//! answers.
//!
//! A core without io_uring keeps the same slots for socket waits and completes them through [`Epoll`]. Its file I/O runs on
//! a thread pool and does not pass through this module.
//!
//! Invariants:
//! 1. All that an operation reads, writes or waits for is held in its slot until the kernel has answered, also when
//!    nobody waits for the answer any more. Disk operations run to their end then; waits for a socket are taken back.
//! 2. An answer names an occupied slot.
//! 3. The ring is closed after the last answer.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use io_uring::squeue::Entry;
use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, opcode};
use slab::Slab;
use socket2::Socket;

use crate::uring::backend::IoBackend;
use crate::uring::buffer::FilledBuffer;
use crate::uring::core::{CoreOptions, ThreadBound};
use crate::uring::epoll::Epoll;
use crate::uring::memory::IoMemory;

/// Answers that fit for each entry that fits: every connection may have something to tell at the same moment.
const ANSWERS_PER_ENTRY: u32 = 16;

/// The name of answers that nobody waits for.
const NOBODY: u64 = u64::MAX;

/// The name of the answer that another thread brings about.
const WAKE: u64 = u64::MAX - 1;

/// The token of the io_uring poll on the epoll descriptor.
const EPOLL: u64 = u64::MAX - 2;

thread_local! {
    static RING: RefCell<Option<Ring>> = const { RefCell::new(None) };
}

/// What an operation needs until the kernel has answered.
#[expect(dead_code, reason = "most of it is only held")]
pub(super) enum Held {
    /// A file, and the memory that is read into.
    Read(Arc<File>, IoMemory),
    /// A file, and the memory that is written.
    Write(Arc<File>, FilledBuffer),
    /// A file whose data is made durable.
    Sync(Arc<File>),
    /// A socket that is waited for, and the requested events.
    Wait(Rc<Socket>, libc::c_short),
}

enum State {
    /// The kernel has it; whom to wake.
    Under(Option<Waker>),
    /// The kernel's answer, for whoever asked.
    Answered(i32),
    /// The kernel has it, and nobody waits.
    Forgotten,
}

struct Slot {
    state: State,
    held: Held,
}

struct Ring {
    /// `None` on the epoll backend.
    uring: Option<IoUring>,
    /// Serves all socket waits on the epoll backend, and writers to half-closed sockets on io_uring.
    epoll: Epoll,
    is_epoll_awaited: bool,
    slots: Slab<Slot>,
    /// What found the submission queue full. One entry for each slot, and one more for each that is taken back.
    backlog: VecDeque<Entry>,
    /// Operations on files that the kernel has.
    disk_operations: usize,
    /// Addresses of the memory that the kernel knows.
    registered: Range<usize>,
    /// What other threads write to, to end a sleep of this core.
    event: Arc<OwnedFd>,
    event_count: Box<u64>,
    is_event_awaited: bool,
}

/// Makes the ring of this core and registers its memory. If the kernel refuses that, disk I/O costs somewhat more.
///
/// # Errors
/// If io_uring is required and unavailable, or no descriptor is free.
///
/// # Safety
/// The memory stays where it is until [`close`].
#[allow(unsafe_code)]
pub(super) unsafe fn open(
    options: &CoreOptions,
    event: Arc<OwnedFd>,
    memory: (*mut u8, usize),
) -> io::Result<()> {
    let uring = options
        .io_backend
        .try_ring(|| make(options.ring_depth.max(8)))?;
    let region = libc::iovec {
        iov_base: memory.0.cast(),
        iov_len: memory.1,
    };
    // SAFETY: the caller's promise.
    let registered = uring
        .as_ref()
        .map(|uring| unsafe { uring.submitter().register_buffers(&[region]) });
    let begin = memory.0 as usize;
    let registered = match registered {
        None => begin..begin,
        Some(Ok(())) => begin..begin + memory.1,
        Some(Err(error)) => {
            tracing::warn!(%error, "the kernel does not register the memory for disk I/O, which costs some speed");
            begin..begin
        }
    };
    let ring = Ring {
        uring,
        epoll: Epoll::new()?,
        is_epoll_awaited: false,
        slots: Slab::new(),
        backlog: VecDeque::new(),
        disk_operations: 0,
        registered,
        event,
        event_count: Box::new(0),
        is_event_awaited: false,
    };
    let before = RING.replace(Some(ring));
    assert!(before.is_none(), "a core has one ring");
    Ok(())
}

/// The best ring that the kernel has: one that does all its work when this thread asks for it (6.1), one that does not
/// interrupt this thread (5.19), or any.
pub(super) fn make(entries: u32) -> io::Result<IoUring> {
    let builder = || {
        let mut builder = IoUring::builder();
        builder
            .dontfork()
            .setup_clamp()
            .setup_cqsize(entries.saturating_mul(ANSWERS_PER_ENTRY));
        builder
    };
    let deferred = builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_taskrun_flag()
        .build(entries);
    let uring = deferred
        .or_else(|_| {
            let mut builder = builder();
            builder.setup_coop_taskrun().setup_taskrun_flag();
            builder.build(entries)
        })
        .or_else(|_| builder().build(entries))?;
    if uring.params().is_feature_ext_arg() && uring.params().is_feature_nodrop() {
        // A seccomp filter may allow `io_uring_setup` and still deny `io_uring_enter`.
        uring.submit()?;
        Ok(uring)
    } else {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Waits for the kernel's last answers and closes the ring of this core, if it has one.
pub(super) fn close() {
    let is_open = RING.with_borrow(Option::is_some);
    if is_open {
        // Nobody else ends the wait for it any more.
        with(|ring| wake(&ring.event));
        while with(|ring| !ring.slots.is_empty() || ring.is_event_awaited) {
            hand_over(Some(Duration::from_millis(10)));
            take_answers();
        }
    }
    drop(RING.take());
}

/// # Panics
/// If this thread is not a core.
fn with<T>(call: impl FnOnce(&mut Ring) -> T) -> T {
    RING.with_borrow_mut(|ring| match ring {
        Some(ring) => call(ring),
        None => unreachable!("I/O is for cores"),
    })
}

/// The backend that this core runs on: never [`IoBackend::Auto`].
///
/// # Panics
/// If this thread is not a core.
pub fn active_backend() -> IoBackend {
    with(|ring| match ring.uring {
        Some(_) => IoBackend::IoUring,
        None => IoBackend::Epoll,
    })
}

/// Operations on files that the kernel has.
pub(super) fn disk_operations() -> usize {
    RING.with_borrow(|ring| ring.as_ref().map_or(0, |ring| ring.disk_operations))
}

/// Whether there is something to hand over, or the kernel has work to do for an answer.
pub(super) fn is_due() -> bool {
    with(Ring::is_due)
}

/// Whether answers are there to be taken.
pub(super) fn has_answers() -> bool {
    with(|ring| {
        ring.epoll.has_completions()
            || ring
                .uring
                .as_mut()
                .is_some_and(|uring| !uring.completion().is_empty())
    })
}

/// Has the next [`hand_over`] that waits end when another thread writes to the core's event.
pub(super) fn await_event() {
    with(Ring::await_event);
}

/// Hands over what came up. Waits so long for an answer, if at all.
pub(super) fn hand_over(patience: Option<Duration>) {
    with(|ring| ring.hand_over(patience));
}

/// Takes in what the kernel has answered, and wakes whoever waits for it.
pub(super) fn take_answers() {
    // Whoever is woken, and whatever is dropped, may call this module.
    while let Some(answer) = with(Ring::next_answer) {
        match answer {
            Answer::Wake(waker) => waker.wake(),
            Answer::Free(held) => drop(held),
            Answer::Nothing => {}
        }
    }
}

/// Delivers every completion that is ready, which may take several system calls: io_uring returns about 20 per call.
///
/// This terminates because operations are one-shot and no task runs to start new ones.
pub(super) fn drain() {
    loop {
        hand_over(None);
        if !has_answers() {
            return;
        }
        take_answers();
    }
}

/// What is to be done about an answer.
enum Answer {
    Wake(Waker),
    Free(Held),
    Nothing,
}

impl Ring {
    fn is_due(&mut self) -> bool {
        let Some(uring) = &mut self.uring else {
            return self.epoll.active_descriptor().is_some();
        };
        let queue = uring.submission();
        let is_asked = !queue.is_empty() || queue.taskrun() || queue.cq_overflow();
        drop(queue);
        is_asked || !self.backlog.is_empty()
    }

    /// Puts an operation into a slot and its entry, which may point to what the slot holds, into the queue.
    fn begin(&mut self, held: Held, entry: Entry) -> usize {
        let slot = self.insert(held);
        self.push(entry.user_data(slot as u64));
        slot
    }

    fn insert(&mut self, held: Held) -> usize {
        self.disk_operations += usize::from(held.is_of_disk());
        self.slots.insert(Slot {
            state: State::Under(None),
            held,
        })
    }

    #[allow(unsafe_code)]
    fn push(&mut self, entry: Entry) {
        let Some(uring) = &mut self.uring else {
            unreachable!("io_uring submission on the epoll backend")
        };
        let is_next = self.backlog.is_empty();
        // SAFETY: invariant 1 keeps alive what the entry points to.
        if !is_next || unsafe { uring.submission().push(&entry) }.is_err() {
            self.backlog.push_back(entry);
        }
    }

    #[allow(unsafe_code)]
    fn push_backlog(uring: &mut IoUring, backlog: &mut VecDeque<Entry>) {
        let mut queue = uring.submission();
        while let Some(entry) = backlog.front() {
            // SAFETY: as in `push`.
            if unsafe { queue.push(entry) }.is_err() {
                break;
            }
            backlog.pop_front();
        }
    }

    fn await_event(&mut self) {
        if self.uring.is_some() && !self.is_event_awaited {
            let count = std::ptr::from_mut(&mut *self.event_count);
            let length = size_of::<u64>() as u32;
            let read = opcode::Read::new(Fd(self.event.as_raw_fd()), count.cast(), length);
            self.push(read.build().user_data(WAKE));
            self.is_event_awaited = true;
        }
    }

    /// Makes io_uring report events of the sockets that were moved to epoll.
    fn await_epoll(&mut self) {
        if let Some(descriptor) = self.epoll.active_descriptor()
            && !self.is_epoll_awaited
        {
            let poll = opcode::PollAdd::new(Fd(descriptor), libc::POLLIN as u32);
            self.push(poll.build().user_data(EPOLL));
            self.is_epoll_awaited = true;
        }
    }

    #[allow(unsafe_code)]
    fn hand_over(&mut self, patience: Option<Duration>) {
        let Some(uring) = &mut self.uring else {
            if let Some(timeout) = patience {
                self.epoll.sleep(&self.event, timeout);
            }
            return self.epoll.collect();
        };
        loop {
            Self::push_backlog(uring, &mut self.backlog);
            let is_last = self.backlog.is_empty();
            let queued = uring.submission().len() as u32;
            let submitter = uring.submitter();
            let result = match patience {
                Some(patience) if is_last => {
                    let time = Timespec::from(patience);
                    submitter.submit_with_args(1, &SubmitArgs::new().timespec(&time))
                }
                // Unlike `submit`, this always requests completions, which `drain` relies on.
                // SAFETY: the call has no argument, and invariant 1 covers the queued entries.
                _ => unsafe {
                    submitter.enter::<libc::sigset_t>(queued, 0, EnterFlags::GETEVENTS.bits(), None)
                },
            };
            match result {
                Ok(_) if !is_last => {}
                Ok(_) => return,
                Err(error) => {
                    // Time is up, a signal came, or there are answers to be taken before more can be asked.
                    let code = error.raw_os_error();
                    let expected = [libc::ETIME, libc::EINTR, libc::EBUSY, libc::EAGAIN];
                    assert!(
                        code.is_some_and(|code| expected.contains(&code)),
                        "the kernel refuses the ring of a core: {error}"
                    );
                    return;
                }
            }
        }
    }

    fn next_answer(&mut self) -> Option<Answer> {
        let (name, result) = self.epoll.next_completion().or_else(|| {
            let completion = self.uring.as_mut()?.completion().next()?;
            Some((completion.user_data(), completion.result()))
        })?;
        if name == WAKE {
            self.is_event_awaited = false;
        } else if name == EPOLL {
            self.is_epoll_awaited = false;
            self.epoll.collect();
            self.await_epoll();
        }
        if name >= EPOLL {
            return Some(Answer::Nothing);
        }
        let key = name as usize;
        let Some(slot) = self.slots.get_mut(key) else {
            unreachable!("invariant 2: an answer for slot {name}")
        };
        // io_uring adds POLLRDHUP to every poll, so it cannot wait for a half-closed socket to become writable. epoll can.
        if let (Held::Wait(socket, libc::POLLOUT), State::Under(_)) = (&slot.held, &slot.state)
            && result == i32::from(libc::POLLRDHUP)
        {
            self.epoll.register(name, socket, libc::POLLOUT);
            self.await_epoll();
            return Some(Answer::Nothing);
        }
        self.disk_operations -= usize::from(slot.held.is_of_disk());
        match std::mem::replace(&mut slot.state, State::Answered(result)) {
            State::Under(Some(waker)) => Some(Answer::Wake(waker)),
            State::Under(None) => Some(Answer::Nothing),
            State::Forgotten => Some(Answer::Free(self.slots.remove(key).held)),
            State::Answered(_) => unreachable!("invariant 2: a second answer for slot {name}"),
        }
    }

    /// Takes an answer out, or notes whom to wake.
    fn poll(&mut self, key: usize, context: &mut Context<'_>) -> Poll<(i32, Held)> {
        let state = &mut self.slots[key].state;
        if let State::Under(waker) = state {
            match waker {
                Some(waker) => waker.clone_from(context.waker()),
                None => *waker = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        let slot = self.slots.remove(key);
        match slot.state {
            State::Answered(result) => Poll::Ready((result, slot.held)),
            State::Under(_) | State::Forgotten => {
                unreachable!("invariant 2: slot {key} is waited for")
            }
        }
    }

    /// Nobody waits for it any more. What is to be dropped once the ring is free again.
    fn forget(&mut self, key: usize) -> (Option<Waker>, Option<Slot>) {
        let slot = &mut self.slots[key];
        if let State::Answered(_) = slot.state {
            return (None, Some(self.slots.remove(key)));
        }
        let State::Under(waker) = std::mem::replace(&mut slot.state, State::Forgotten) else {
            unreachable!("invariant 2: slot {key} is forgotten once")
        };
        if let Held::Wait(socket, _) = &slot.held {
            self.epoll.cancel(key as u64, socket);
            if self.uring.is_some() {
                // `PollRemove` misses a poll that has a wake-up pending, which would then keep the socket open.
                self.push(
                    opcode::AsyncCancel::new(key as u64)
                        .build()
                        .user_data(NOBODY),
                );
            }
        }
        (waker, None)
    }
}

impl Held {
    fn is_of_disk(&self) -> bool {
        !matches!(self, Self::Wait(..))
    }
}

/// Ends the sleep of the core that this event belongs to.
pub(super) fn wake(event: &OwnedFd) {
    // It fails only when the count is full, and then the event has been told of.
    let _ = rustix::io::write(event, &1_u64.to_ne_bytes());
}

/// Something that was handed to the kernel: a future of its answer and of all that it needed.
///
/// Dropping it does not undo it (invariant 1).
#[must_use = "the answer may be an error"]
pub(super) struct Operation {
    slot: Option<usize>,
    _thread: ThreadBound,
}

impl Operation {
    fn begin(make: impl FnOnce(&mut Ring) -> usize) -> Self {
        Self {
            slot: Some(with(make)),
            _thread: PhantomData,
        }
    }

    /// Reads into the whole of the memory.
    pub(super) fn read(file: &Arc<File>, memory: IoMemory, position: u64) -> Self {
        let descriptor = Fd(file.as_raw_fd());
        let (start, length) = (memory.start().as_ptr(), memory.capacity() as u32);
        Self::begin(|ring| {
            let entry = if ring.registered.contains(&(start as usize)) {
                let read = opcode::ReadFixed::new(descriptor, start, length, 0);
                read.offset(position).build()
            } else {
                let read = opcode::Read::new(descriptor, start, length);
                read.offset(position).build()
            };
            ring.begin(Held::Read(Arc::clone(file), memory), entry)
        })
    }

    /// Writes the whole of the buffer, durably if asked.
    pub(super) fn write(
        file: &Arc<File>,
        content: FilledBuffer,
        position: u64,
        is_durable: bool,
    ) -> Self {
        let descriptor = Fd(file.as_raw_fd());
        let flags = if is_durable { libc::RWF_DSYNC } else { 0 };
        let (memory, length) = (content.buffer().memory(), content.buffer().len() as u32);
        let start = memory.start().as_ptr().cast_const();
        Self::begin(|ring| {
            let entry = if ring.registered.contains(&(start as usize)) {
                let write = opcode::WriteFixed::new(descriptor, start, length, 0);
                write.offset(position).rw_flags(flags).build()
            } else {
                let write = opcode::Write::new(descriptor, start, length);
                write.offset(position).rw_flags(flags).build()
            };
            ring.begin(Held::Write(Arc::clone(file), content), entry)
        })
    }

    /// Makes a file's data durable, and its length.
    pub(super) fn sync(file: &Arc<File>) -> Self {
        let sync = opcode::Fsync::new(Fd(file.as_raw_fd())).flags(FsyncFlags::DATASYNC);
        Self::begin(|ring| ring.begin(Held::Sync(Arc::clone(file)), sync.build()))
    }

    /// Waits until a socket is ready: `POLLIN` or `POLLOUT`.
    pub(super) fn wait(socket: &Rc<Socket>, events: libc::c_short) -> Self {
        let held = Held::Wait(Rc::clone(socket), events);
        Self::begin(|ring| {
            if ring.uring.is_some() {
                let wait = opcode::PollAdd::new(Fd(socket.as_raw_fd()), events as u32);
                return ring.begin(held, wait.build());
            }
            let slot = ring.insert(held);
            ring.epoll.register(slot as u64, socket, events);
            slot
        })
    }
}

impl Future for Operation {
    type Output = (io::Result<usize>, Held);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(slot) = self.slot else {
            return Poll::Pending;
        };
        let (result, held) = std::task::ready!(with(|ring| ring.poll(slot, context)));
        self.slot = None;
        let result = usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
        Poll::Ready((result, held))
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            // Dropped here, when the ring is free again.
            let _unused = with(|ring| ring.forget(slot));
        }
    }
}
