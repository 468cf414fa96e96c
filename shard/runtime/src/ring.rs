//! The io_uring instance of a core and its table of in-flight operations.
//!
//! One system call submits all operations queued during a reactor iteration, waits, and collects
//! completions.
//!
//! A core without io_uring uses the same slots for socket waits and completes them through
//! [`Epoll`]. Its file I/O runs on a thread pool and does not pass through this module.
//!
//! Invariants:
//! 1. A slot owns the buffer and descriptor of its operation until completion, even if the future
//!    is dropped. Abandoned disk operations run to completion; abandoned socket waits are canceled.
//! 2. Every completion of an operation refers to an occupied slot.
//! 3. The ring is closed only after the last completion.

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

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, opcode};
use rustix::thread::CpuSet;
use slab::Slab;
use socket2::Socket;

use crate::backend::IoBackend;
use crate::epoll::Epoll;
use crate::filled_buffer::{Extent, FilledBuffer};
use crate::memory::IoMemory;
use crate::thread_bound::ThreadBound;

/// Size of the completion queue relative to the submission queue. All connections may become ready
/// at once.
const CQ_SIZE_FACTOR: u32 = 16;

/// The token of operations whose completions are ignored.
const IGNORED_TOKEN: u64 = u64::MAX;

/// The token of the read on the wakeup eventfd.
const WAKE_TOKEN: u64 = u64::MAX - 1;

/// The token of the io_uring poll on the epoll descriptor.
const EPOLL_TOKEN: u64 = u64::MAX - 2;

thread_local! {
    static RING: RefCell<Option<Ring>> = const { RefCell::new(None) };
}

/// The resources that must stay alive until an operation completes.
#[expect(dead_code, reason = "most fields exist only to keep a resource alive")]
pub(super) enum Resources {
    /// The file and the destination buffer of a read.
    Read(Arc<File>, IoMemory),
    /// The file and the source buffer of a write.
    Write(Arc<File>, FilledBuffer),
    /// The file being synced.
    Sync(Arc<File>),
    /// The polled socket and the requested events.
    Wait(Rc<Socket>, libc::c_short),
}

enum State {
    /// Not yet completed. Contains the waker of the awaiting task.
    InFlight(Option<Waker>),
    /// Completed with this result, which the future has not yet taken.
    Completed(i32),
    /// Not yet completed, and the future was dropped.
    Abandoned,
}

struct Slot {
    state: State,
    resources: Resources,
}

struct Ring {
    /// `None` on the epoll backend.
    uring: Option<IoUring>,
    /// Serves all socket waits on the epoll backend, and writers to half-closed sockets on io_uring.
    epoll: Epoll,
    is_epoll_armed: bool,
    slots: Slab<Slot>,
    /// Entries that did not fit in the submission queue: at most one operation and one cancellation
    /// per slot.
    backlog: VecDeque<Entry>,
    /// The number of file operations in flight.
    disk_operations: usize,
    /// The flags of every write.
    write_flags: Flags,
    /// The address range of the registered buffer.
    registered: Range<usize>,
    /// The eventfd through which other threads wake this core.
    event: Arc<OwnedFd>,
    event_count: Box<u64>,
    is_wakeup_armed: bool,
}

/// Creates the ring of this core and registers `memory` as a fixed buffer. If registration fails,
/// disk I/O is somewhat slower.
///
/// # Errors
/// If io_uring is required but unavailable, or no file descriptor is available.
///
/// # Safety
/// `memory` must remain valid until [`close`].
#[allow(unsafe_code)]
pub(super) unsafe fn open(
    backend: IoBackend,
    depth: u32,
    event: Arc<OwnedFd>,
    memory: *mut [u8],
) -> io::Result<()> {
    let uring = backend.try_ring(|| build_ring(depth.max(8)))?;
    let region = libc::iovec {
        iov_base: memory.cast(),
        iov_len: memory.len(),
    };
    // SAFETY: the caller keeps the memory valid until the ring is closed.
    let registered = uring
        .as_ref()
        .map(|uring| unsafe { uring.submitter().register_buffers(&[region]) });
    let base = region.iov_base as usize;
    let registered = match registered {
        None => base..base,
        Some(Ok(())) => base..base + memory.len(),
        Some(Err(error)) => {
            tracing::warn!(%error, "failed to register I/O buffers with io_uring; disk I/O will be slower");
            base..base
        }
    };
    let ring = Ring {
        uring,
        epoll: Epoll::new()?,
        is_epoll_armed: false,
        slots: Slab::new(),
        backlog: VecDeque::new(),
        disk_operations: 0,
        write_flags: Flags::empty(),
        registered,
        event,
        event_count: Box::new(0),
        is_wakeup_armed: false,
    };
    let previous = RING.replace(Some(ring));
    assert!(previous.is_none(), "ring already initialized");
    Ok(())
}

/// Creates a ring in the most efficient mode available: `DEFER_TASKRUN` (Linux 6.1), which runs
/// completion work only on request, `COOP_TASKRUN` (5.19), which does not interrupt the thread, or
/// the default.
pub(super) fn build_ring(entries: u32) -> io::Result<IoUring> {
    let builder = || {
        let mut builder = IoUring::builder();
        builder
            .dontfork()
            .setup_clamp()
            .setup_cqsize(entries.saturating_mul(CQ_SIZE_FACTOR));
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

/// Waits for all outstanding completions and closes this core's ring, if it has one.
pub(super) fn close() {
    let is_open = RING.with_borrow(Option::is_some);
    if is_open {
        // Complete the pending eventfd read, since no other thread will.
        with_ring(|ring| wake(&ring.event));
        while with_ring(|ring| !ring.slots.is_empty() || ring.is_wakeup_armed) {
            submit(Some(Duration::from_millis(10)));
            dispatch_completions();
        }
    }
    drop(RING.take());
}

/// # Panics
/// If this thread is not a core.
fn with_ring<T>(call: impl FnOnce(&mut Ring) -> T) -> T {
    RING.with_borrow_mut(|ring| match ring {
        Some(ring) => call(ring),
        None => unreachable!("I/O attempted outside a core thread"),
    })
}

/// Keeps a drive that hangs from blocking this core's I/O on the others. `operations_max` is the sum of their queue depths.
///
/// # Panics
/// If this thread is not a core.
pub fn isolate_drives(operations_max: usize) {
    // Before Linux 6.12, the submission of a write to a frozen file system blocks the thread.
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let version = release
        .split(['.', '-'])
        .map_while(|part| part.parse::<u32>().ok());
    let may_block = version.lt([6, 12]);
    with_ring(|ring| {
        ring.write_flags.set(Flags::ASYNC, may_block);
        // By default, the operations of one drive can occupy all kernel workers.
        if let Some(uring) = &ring.uring
            && let Err(error) = uring
                .submitter()
                .register_iowq_max_workers(&mut [operations_max as u32, 0])
        {
            tracing::warn!(%error, "failed to raise the limit on io_uring workers; a hung drive may delay the others");
        }
    });
}

/// Restricts the kernel threads that perform this ring's blocking operations to `cpus`.
#[allow(unsafe_code)]
pub(super) fn confine_workers(cpus: &CpuSet) -> io::Result<()> {
    // SAFETY: the type is an array of integers, and all zeros is the empty set.
    let mut mask: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    let bits = CpuSet::MAX_CPU.min(8 * size_of_val(&mask));
    for cpu in (0..bits).filter(|cpu| cpus.is_set(*cpu)) {
        // SAFETY: `cpu` is within the mask.
        unsafe { libc::CPU_SET(cpu, &mut mask) };
    }
    with_ring(|ring| match &ring.uring {
        Some(uring) => uring.submitter().register_iowq_aff(&mask),
        None => Ok(()),
    })
}

/// The backend that this core runs on: never [`IoBackend::Auto`].
///
/// # Panics
/// If this thread is not a core.
pub fn active_backend() -> IoBackend {
    with_ring(|ring| match ring.uring {
        Some(_) => IoBackend::IoUring,
        None => IoBackend::Epoll,
    })
}

/// The number of file operations in flight.
pub(super) fn disk_operations() -> usize {
    RING.with_borrow(|ring| ring.as_ref().map_or(0, |ring| ring.disk_operations))
}

/// Whether a system call is needed to submit entries or to collect completions.
pub(super) fn needs_submit() -> bool {
    with_ring(Ring::needs_submit)
}

/// Whether completions are ready to be dispatched.
pub(super) fn has_completions() -> bool {
    with_ring(|ring| {
        ring.epoll.has_completions()
            || ring
                .uring
                .as_mut()
                .is_some_and(|uring| !uring.completion().is_empty())
    })
}

/// Makes the next blocking [`submit`] return when another thread signals the core's eventfd.
pub(super) fn arm_wakeup() {
    with_ring(Ring::arm_wakeup);
}

/// Submits the queued entries. With `max_wait`, also waits up to that long for a completion.
pub(super) fn submit(max_wait: Option<Duration>) {
    with_ring(|ring| ring.submit(max_wait));
}

/// Consumes the available completions and wakes their tasks.
pub(super) fn dispatch_completions() {
    // Wakers and destructors may reenter this module, so they run while the ring is not borrowed.
    while let Some(action) = with_ring(Ring::next_completion) {
        match action {
            CompletionAction::Wake(waker) => waker.wake(),
            CompletionAction::Free(resources) => drop(resources),
            CompletionAction::Nothing => {}
        }
    }
}

/// Delivers every completion that is ready, which may take several system calls: io_uring returns about 20 per call.
///
/// This terminates because operations are one-shot and no task runs to start new ones.
pub(super) fn drain() {
    loop {
        submit(None);
        if !has_completions() {
            return;
        }
        dispatch_completions();
    }
}

/// The action to take for a completion once the ring is no longer borrowed.
enum CompletionAction {
    Wake(Waker),
    Free(Resources),
    Nothing,
}

impl Ring {
    fn needs_submit(&mut self) -> bool {
        let Some(uring) = &mut self.uring else {
            return self.epoll.active_descriptor().is_some();
        };
        let queue = uring.submission();
        let has_work = !queue.is_empty() || queue.taskrun() || queue.cq_overflow();
        drop(queue);
        has_work || !self.backlog.is_empty()
    }

    /// Stores `resources` in a new slot and queues `entry`, which may point into them. Returns the
    /// slot's key.
    fn enqueue(&mut self, resources: Resources, entry: Entry) -> usize {
        let slot = self.insert(resources);
        self.push(entry.user_data(slot as u64));
        slot
    }

    fn insert(&mut self, resources: Resources) -> usize {
        self.disk_operations += usize::from(resources.is_disk_io());
        self.slots.insert(Slot {
            state: State::InFlight(None),
            resources,
        })
    }

    #[allow(unsafe_code)]
    fn push(&mut self, entry: Entry) {
        let Some(uring) = &mut self.uring else {
            unreachable!("io_uring submission on the epoll backend")
        };
        let is_next = self.backlog.is_empty();
        // SAFETY: by invariant 1, the resources that the entry refers to outlive the operation.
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

    fn arm_wakeup(&mut self) {
        if self.uring.is_some() && !self.is_wakeup_armed {
            let count = std::ptr::from_mut(&mut *self.event_count);
            let length = size_of::<u64>() as u32;
            let read = opcode::Read::new(Fd(self.event.as_raw_fd()), count.cast(), length);
            self.push(read.build().user_data(WAKE_TOKEN));
            self.is_wakeup_armed = true;
        }
    }

    /// Makes io_uring report events of the sockets that were moved to epoll.
    fn arm_epoll(&mut self) {
        if let Some(descriptor) = self.epoll.active_descriptor()
            && !self.is_epoll_armed
        {
            let poll = opcode::PollAdd::new(Fd(descriptor), libc::POLLIN as u32);
            self.push(poll.build().user_data(EPOLL_TOKEN));
            self.is_epoll_armed = true;
        }
    }

    #[allow(unsafe_code)]
    fn submit(&mut self, max_wait: Option<Duration>) {
        let Some(uring) = &mut self.uring else {
            if let Some(timeout) = max_wait {
                self.epoll.sleep(&self.event, timeout);
            }
            return self.epoll.collect();
        };
        loop {
            Self::push_backlog(uring, &mut self.backlog);
            let is_last = self.backlog.is_empty();
            let queued = uring.submission().len() as u32;
            let submitter = uring.submitter();
            let result = match max_wait {
                Some(max_wait) if is_last => {
                    let time = Timespec::from(max_wait);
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
                    // The wait timed out, a signal arrived, or completions must be consumed before
                    // more entries are accepted.
                    let code = error.raw_os_error();
                    let expected = [libc::ETIME, libc::EINTR, libc::EBUSY, libc::EAGAIN];
                    assert!(
                        code.is_some_and(|code| expected.contains(&code)),
                        "io_uring_enter failed: {error}"
                    );
                    return;
                }
            }
        }
    }

    fn next_completion(&mut self) -> Option<CompletionAction> {
        let (token, result) = self.epoll.next_completion().or_else(|| {
            let completion = self.uring.as_mut()?.completion().next()?;
            Some((completion.user_data(), completion.result()))
        })?;
        if token == WAKE_TOKEN {
            self.is_wakeup_armed = false;
        } else if token == EPOLL_TOKEN {
            self.is_epoll_armed = false;
            self.epoll.collect();
            self.arm_epoll();
        }
        if token >= EPOLL_TOKEN {
            return Some(CompletionAction::Nothing);
        }
        let key = token as usize;
        let Some(slot) = self.slots.get_mut(key) else {
            unreachable!("invariant 2: completion for vacant slot {token}")
        };
        // io_uring adds POLLRDHUP to every poll, so it cannot wait for a half-closed socket to become writable. epoll can.
        if let (Resources::Wait(socket, libc::POLLOUT), State::InFlight(_)) =
            (&slot.resources, &slot.state)
            && result == i32::from(libc::POLLRDHUP)
        {
            self.epoll.register(token, socket, libc::POLLOUT);
            self.arm_epoll();
            return Some(CompletionAction::Nothing);
        }
        self.disk_operations -= usize::from(slot.resources.is_disk_io());
        match std::mem::replace(&mut slot.state, State::Completed(result)) {
            State::InFlight(Some(waker)) => Some(CompletionAction::Wake(waker)),
            State::InFlight(None) => Some(CompletionAction::Nothing),
            State::Abandoned => Some(CompletionAction::Free(self.slots.remove(key).resources)),
            State::Completed(_) => {
                unreachable!("invariant 2: duplicate completion for slot {token}")
            }
        }
    }

    /// Takes the result of a completed operation, or registers the waker.
    fn poll(&mut self, key: usize, context: &mut Context<'_>) -> Poll<(i32, Resources)> {
        let state = &mut self.slots[key].state;
        if let State::InFlight(waker) = state {
            match waker {
                Some(waker) => waker.clone_from(context.waker()),
                None => *waker = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        let slot = self.slots.remove(key);
        match slot.state {
            State::Completed(result) => Poll::Ready((result, slot.resources)),
            State::InFlight(_) | State::Abandoned => {
                unreachable!("invariant 2: abandoned slot {key} was polled")
            }
        }
    }

    /// Abandons an operation whose future was dropped. The caller must drop the returned values
    /// after it has released the ring.
    fn abandon(&mut self, key: usize) -> (Option<Waker>, Option<Slot>) {
        let slot = &mut self.slots[key];
        if let State::Completed(_) = slot.state {
            return (None, Some(self.slots.remove(key)));
        }
        let State::InFlight(waker) = std::mem::replace(&mut slot.state, State::Abandoned) else {
            unreachable!("invariant 2: slot {key} was abandoned twice")
        };
        if let Resources::Wait(socket, _) = &slot.resources {
            self.epoll.cancel(key as u64, socket);
            if self.uring.is_some() {
                // `PollRemove` misses a poll that has a wake-up pending, which would then keep the socket open.
                self.push(
                    opcode::AsyncCancel::new(key as u64)
                        .build()
                        .user_data(IGNORED_TOKEN),
                );
            }
        }
        (waker, None)
    }
}

impl Resources {
    fn is_disk_io(&self) -> bool {
        !matches!(self, Self::Wait(..))
    }
}

/// Wakes the core that owns this eventfd.
pub(super) fn wake(event: &OwnedFd) {
    // The write fails only if the counter is saturated, in which case a wakeup is already pending.
    let _ = rustix::io::write(event, &1_u64.to_ne_bytes());
}

/// A future that resolves to the result and the resources of an I/O operation.
///
/// Dropping it does not cancel a disk operation (invariant 1).
#[must_use = "the operation may fail"]
pub(super) struct Operation {
    slot: Option<usize>,
    _thread: ThreadBound,
}

impl Operation {
    fn new(enqueue: impl FnOnce(&mut Ring) -> usize) -> Self {
        Self {
            slot: Some(with_ring(enqueue)),
            _thread: PhantomData,
        }
    }

    /// Reads into `range` of `memory`.
    pub(super) fn read(
        file: &Arc<File>,
        memory: IoMemory,
        range: Range<usize>,
        position: u64,
    ) -> Self {
        assert!(
            range.end <= memory.capacity(),
            "read exceeds the buffer capacity"
        );
        let descriptor = Fd(file.as_raw_fd());
        let start = memory.start().as_ptr().wrapping_add(range.start);
        let length = range.len() as u32;
        Self::new(|ring| {
            let entry = if ring.registered.contains(&(start as usize)) {
                let read = opcode::ReadFixed::new(descriptor, start, length, 0);
                read.offset(position).build()
            } else {
                let read = opcode::Read::new(descriptor, start, length);
                read.offset(position).build()
            };
            ring.enqueue(Resources::Read(Arc::clone(file), memory), entry)
        })
    }

    /// Writes the buffer, with `RWF_DSYNC` if `is_durable` is set.
    pub(super) fn write(
        file: &Arc<File>,
        content: FilledBuffer,
        position: u64,
        is_durable: bool,
    ) -> Self {
        let descriptor = Fd(file.as_raw_fd());
        let flags = if is_durable { libc::RWF_DSYNC } else { 0 };
        Self::new(|ring| {
            let entry = match content.extents() {
                &[Extent { address, bytes }]
                    if ring.registered.contains(&address)
                        && address + bytes <= ring.registered.end =>
                {
                    let start = std::ptr::with_exposed_provenance(address);
                    let write = opcode::WriteFixed::new(descriptor, start, bytes as u32, 0);
                    write.offset(position).rw_flags(flags).build()
                }
                extents => {
                    let count = extents.len() as u32;
                    let write = opcode::Writev::new(descriptor, extents.as_ptr().cast(), count);
                    write.offset(position).rw_flags(flags).build()
                }
            };
            let entry = entry.flags(ring.write_flags);
            ring.enqueue(Resources::Write(Arc::clone(file), content), entry)
        })
    }

    /// Syncs the file's data and length, like `fdatasync`.
    pub(super) fn sync(file: &Arc<File>) -> Self {
        let sync = opcode::Fsync::new(Fd(file.as_raw_fd())).flags(FsyncFlags::DATASYNC);
        Self::new(|ring| ring.enqueue(Resources::Sync(Arc::clone(file)), sync.build()))
    }

    /// Waits until a socket is ready: `POLLIN`, `POLLOUT` or `POLLRDHUP`.
    pub(super) fn wait(socket: &Rc<Socket>, events: libc::c_short) -> Self {
        let resources = Resources::Wait(Rc::clone(socket), events);
        Self::new(|ring| {
            if ring.uring.is_some() {
                let wait = opcode::PollAdd::new(Fd(socket.as_raw_fd()), events as u32);
                return ring.enqueue(resources, wait.build());
            }
            let slot = ring.insert(resources);
            ring.epoll.register(slot as u64, socket, events);
            slot
        })
    }
}

impl Future for Operation {
    type Output = (io::Result<usize>, Resources);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(slot) = self.slot else {
            return Poll::Pending;
        };
        let (result, resources) = std::task::ready!(with_ring(|ring| ring.poll(slot, context)));
        self.slot = None;
        let result = usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
        Poll::Ready((result, resources))
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            // Dropped after the borrow of the ring has ended.
            let _unused = with_ring(|ring| ring.abandon(slot));
        }
    }
}
