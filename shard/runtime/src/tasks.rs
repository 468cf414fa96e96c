//! The task scheduler of a core: run queues and wakeups from other threads.
//!
//! Invariants:
//! 1. A task runs and is dropped on the core that spawned it.
//! 2. A reactor iteration runs only the tasks that were ready at its start, so the reactor checks
//!    for completions and remote wakeups before a newly woken task runs ([`yield_now`]). Only [`end_stage`]
//!    continues a task in the same iteration.
//! 3. No wakeup is lost: a core sets `is_asleep` before its final check of the remote queue, and a
//!    waker reads the flag after it has queued the task.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::marker::PhantomData;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::{Context, Poll, Waker};

use async_task::{Builder, FallibleTask, Runnable};
use corelog_base::fairness::{RunQueue, Share};
use crossbeam_queue::SegQueue;
use pin_project_lite::pin_project;
use slab::Slab;

use crate::thread_bound::ThreadBound;
use crate::{clock, cost, ring, running_task};

/// While foreground tasks are ready, background work pauses for this multiple of its last run time.
const BACKGROUND_PAUSE_FACTOR: u64 = 9;

/// The scheduling priority of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    Foreground,
    Background,
}

/// The immutable properties of a task.
#[derive(Debug)]
pub(super) struct Metadata {
    priority: Priority,
    /// The key in `live_tasks`.
    key: usize,
}

/// A task that is ready to run.
type ReadyTask = Runnable<Metadata>;

/// An unfinished task.
struct LiveTask {
    /// Used to drop the task at shutdown.
    waker: Option<Waker>,
    owner: Share,
}

fn owner_of(live_tasks: &Slab<LiveTask>, ready: &ReadyTask) -> Share {
    let task = live_tasks.get(ready.metadata().key);
    task.map_or(Share::SYSTEM, |task| task.owner)
}

struct Scheduler {
    remote: Arc<RemoteHandle>,
    foreground: RunQueue<ReadyTask>,
    background: VecDeque<ReadyTask>,
    /// The monotonic time, in microseconds, from which a background task may run although
    /// foreground tasks are ready.
    background_due_us: u64,
    live_tasks: Slab<LiveTask>,
}

thread_local! {
    static SCHEDULER: RefCell<Option<Scheduler>> = const { RefCell::new(None) };
}

/// The part of a scheduler that other threads use to wake its tasks.
pub(super) struct RemoteHandle {
    /// Tasks woken by other threads. Bounded by the number of tasks, because each is queued at most
    /// once.
    woken: SegQueue<ReadyTask>,
    is_asleep: AtomicBool,
    event: Arc<OwnedFd>,
}

impl RemoteHandle {
    fn schedule(self: &Arc<Self>, ready: ReadyTask) {
        let mut ready = Some(ready);
        // If the scheduler is destroyed or currently borrowed, the task goes through the remote
        // queue.
        let _ = SCHEDULER.try_with(|scheduler| {
            let Ok(mut scheduler) = scheduler.try_borrow_mut() else {
                return;
            };
            if let Some(scheduler) = scheduler
                .as_mut()
                .filter(|local| Arc::ptr_eq(&local.remote, self))
            {
                scheduler.enqueue(ready.take());
            }
        });
        if let Some(ready) = ready {
            self.woken.push(ready);
            fence(Ordering::SeqCst);
            if self.is_asleep.swap(false, Ordering::SeqCst) {
                ring::wake(&self.event);
            }
        }
    }

    /// Whether other threads have woken a task.
    pub(super) fn has_wakeups(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Marks this core as asleep and returns `true`, unless a remote wakeup is pending.
    pub(super) fn prepare_to_sleep(&self) -> bool {
        self.is_asleep.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if self.has_wakeups() {
            self.mark_awake();
            return false;
        }
        true
    }

    pub(super) fn mark_awake(&self) {
        self.is_asleep.store(false, Ordering::SeqCst);
    }
}

impl Scheduler {
    fn queue_remote_wakeups(&mut self) {
        while let Some(ready) = self.remote.woken.pop() {
            self.enqueue(Some(ready));
        }
    }

    #[inline(always)]
    fn enqueue(&mut self, ready: Option<ReadyTask>) {
        let Some(ready) = ready else { return };
        match ready.metadata().priority {
            Priority::Foreground => self.foreground.push(ready),
            Priority::Background => self.background.push_back(ready),
        }
    }
}

/// Initializes the scheduler of this thread.
///
/// # Panics
/// If it is already initialized.
pub(super) fn open(event: Arc<OwnedFd>) -> Arc<RemoteHandle> {
    let remote = Arc::new(RemoteHandle {
        woken: SegQueue::new(),
        is_asleep: AtomicBool::new(false),
        event,
    });
    let previous = SCHEDULER.replace(Some(Scheduler {
        remote: Arc::clone(&remote),
        foreground: RunQueue::default(),
        background: VecDeque::new(),
        background_due_us: 0,
        live_tasks: Slab::new(),
    }));
    assert!(previous.is_none(), "scheduler already initialized");
    remote
}

/// Drops all tasks of this core.
pub(super) fn close(remote: &RemoteHandle) {
    loop {
        let live_tasks = SCHEDULER.with_borrow_mut(|scheduler| {
            let scheduler = scheduler.as_mut()?;
            if scheduler.live_tasks.is_empty() {
                return None;
            }
            let wakers = scheduler
                .live_tasks
                .iter_mut()
                .filter_map(|(_, task)| task.waker.take());
            Some(wakers.collect::<Vec<Waker>>())
        });
        let Some(wakers) = live_tasks else { break };
        // Waking a task queues it, and dropping a queued task drops its future.
        wakers.into_iter().for_each(Waker::wake);
        let next = || {
            SCHEDULER.with_borrow_mut(|scheduler| {
                let scheduler = scheduler.as_mut()?;
                let task = scheduler.foreground.pop_any();
                task.or_else(|| scheduler.background.pop_front())
                    .or_else(|| remote.woken.pop())
            })
        };
        while let Some(ready) = next() {
            drop(ready);
        }
        // Another thread may have woken a task without having queued it yet.
        std::thread::yield_now();
    }
    drop(SCHEDULER.take());
}

/// Whether this thread is running a reactor.
pub(super) fn on_core() -> bool {
    SCHEDULER
        .try_with(|scheduler| {
            scheduler
                .try_borrow()
                .is_ok_and(|scheduler| scheduler.is_some())
        })
        .unwrap_or(false)
}

/// Whether any task is ready to run.
pub(super) fn has_ready_tasks(remote: &RemoteHandle) -> bool {
    remote.has_wakeups()
        || SCHEDULER.with_borrow(|scheduler| {
            let queues = scheduler
                .as_ref()
                .map(|scheduler| (&scheduler.foreground, &scheduler.background));
            queues.is_some_and(|(foreground, background)| {
                !foreground.is_empty() || !background.is_empty()
            })
        })
}

/// Spawns a task on this core.
///
/// # Panics
/// If this thread is not a core.
pub(super) fn spawn<T: 'static>(
    priority: Priority,
    future: impl Future<Output = T> + 'static,
) -> FallibleTask<T, Metadata> {
    let (remote, registration) = register();
    let key = registration.0;
    let tracked = TrackedFuture {
        future,
        registration,
    };
    let schedule = move |ready| remote.schedule(ready);
    let (ready, task) = Builder::new()
        .metadata(Metadata { priority, key })
        .spawn_local(|_| tracked, schedule);
    launch(ready);
    task.fallible()
}

/// Adds a task to `live_tasks`. This and [`launch`] are the parts of [`spawn`] that do not depend on the future's type.
fn register() -> (Arc<RemoteHandle>, Registration) {
    let live_task = LiveTask {
        waker: None,
        owner: Share::SYSTEM,
    };
    SCHEDULER.with_borrow_mut(|scheduler| match scheduler {
        Some(scheduler) => (
            Arc::clone(&scheduler.remote),
            Registration(scheduler.live_tasks.insert(live_task), PhantomData),
        ),
        None => unreachable!("task spawned outside a core thread"),
    })
}

/// Stores the waker of a registered task, and queues the task.
fn launch(ready: ReadyTask) {
    let key = ready.metadata().key;
    let waker = ready.waker();
    SCHEDULER.with_borrow_mut(|scheduler| {
        let registration = scheduler
            .as_mut()
            .and_then(|scheduler| scheduler.live_tasks.get_mut(key));
        registration.map(|registration| registration.waker.insert(waker));
    });
    ready.schedule();
}

pin_project! {
    /// A task's future with its registration. An `async` block would double the future's size.
    struct TrackedFuture<F> {
        #[pin]
        future: F,
        registration: Registration,
    }
}

impl<F: Future> Future for TrackedFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        self.project().future.poll(context)
    }
}

/// A task's key in `live_tasks`. Removes the entry when the task's future is dropped.
struct Registration(usize, ThreadBound);

impl Drop for Registration {
    fn drop(&mut self) {
        let key = self.0;
        let waker = SCHEDULER.try_with(|scheduler| {
            let mut scheduler = scheduler.borrow_mut();
            scheduler
                .as_mut()
                .map(|scheduler| scheduler.live_tasks.try_remove(key))
        });
        // This may be the task's last waker, so it is dropped outside the borrow.
        drop(waker);
    }
}

/// Moves the tasks that other threads have woken to the run queues.
pub(super) fn queue_remote_wakeups() {
    SCHEDULER.with_borrow_mut(|scheduler| scheduler.as_mut().map(Scheduler::queue_remote_wakeups));
}

/// Accesses the queue of foreground tasks. Returns `None` if this thread is not a core.
pub(super) fn with_run_queue<T>(access: impl FnOnce(&mut RunQueue<ReadyTask>) -> T) -> Option<T> {
    SCHEDULER.with_borrow_mut(|scheduler| Some(access(&mut scheduler.as_mut()?.foreground)))
}

/// Runs the next foreground task, and returns when it ended, in nanoseconds. Returns `None` at the end of the iteration.
fn run_foreground() -> Option<u64> {
    let (owner, ready, slice) = SCHEDULER.with_borrow_mut(|scheduler| {
        let scheduler = scheduler.as_mut()?;
        let (ready, slice) = scheduler.foreground.pop()?;
        Some((owner_of(&scheduler.live_tasks, &ready), ready, slice))
    })?;
    let key = ready.metadata().key;
    let poll = || cost::count_poll(|| ready.run());
    let (new_owner, payer) = running_task::run_as(owner, slice, poll);
    SCHEDULER.with_borrow_mut(|scheduler| {
        let scheduler = scheduler.as_mut()?;
        if new_owner != owner
            && let Some(task) = scheduler.live_tasks.get_mut(key)
        {
            task.owner = new_owner;
        }
        // A task that wakes itself is queued after its poll, and so after all those that it has woken.
        if running_task::HAS_ENDED_STAGE.get() {
            scheduler.foreground.resume_last();
        }
        let share = payer.unwrap_or(new_owner);
        let end_ns = clock::monotonic_ns();
        scheduler.foreground.finish(share, payer.is_none(), end_ns);
        Some(end_ns)
    })
}

/// Runs one iteration of foreground tasks, and one background task if it is due. Takes and returns the time in nanoseconds.
pub(super) fn run_ready(mut now_ns: u64) -> u64 {
    let is_background_due = SCHEDULER.with_borrow_mut(|scheduler| {
        let Some(scheduler) = scheduler else {
            return false;
        };
        scheduler.queue_remote_wakeups();
        let owner = |ready: &ReadyTask| owner_of(&scheduler.live_tasks, ready);
        scheduler.foreground.start_iteration(now_ns, owner);
        !scheduler.background.is_empty()
            && (scheduler.foreground.is_empty() || now_ns / 1_000 >= scheduler.background_due_us)
    });
    while let Some(end_ns) = run_foreground() {
        now_ns = end_ns;
    }
    if is_background_due {
        let start_us = now_ns / 1_000;
        let ready =
            SCHEDULER.with_borrow_mut(|scheduler| scheduler.as_mut()?.background.pop_front());
        cost::count_poll(|| ready.map(ReadyTask::run));
        now_ns = clock::monotonic_ns();
        let end_us = now_ns / 1_000;
        SCHEDULER.with_borrow_mut(|scheduler| {
            if let Some(scheduler) = scheduler {
                scheduler.background_due_us =
                    end_us + (end_us - start_us) * BACKGROUND_PAUSE_FACTOR;
            }
        });
    }
    now_ns
}

/// A future that gives up the core once, or not at all.
#[derive(Debug)]
#[must_use = "the task yields only if this is awaited"]
pub struct Yield {
    pub(super) is_due: bool,
}

impl Future for Yield {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !std::mem::take(&mut self.is_due) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Yields until the reactor has checked for completions and for wakeups from other threads.
#[inline]
pub fn yield_now() -> Yield {
    Yield { is_due: true }
}

/// Lets the other ready tasks run first, without waiting for the reactor. Tasks that do the same work then pass through each
/// of its stages together, and find the stage's code in the instruction cache. Returns at once if no other task is ready.
#[inline]
pub fn end_stage() -> Yield {
    let is_due = with_run_queue(|queue| queue.has_followers()) == Some(true);
    running_task::HAS_ENDED_STAGE.set(is_due);
    Yield { is_due }
}
