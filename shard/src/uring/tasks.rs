//! The tasks of a core: which are to run, which wait, and how other threads wake them.
//!
//! Invariants:
//! 1. A task runs, and is dropped, on the core that started it.
//! 2. A task that is woken runs after the reactor has looked for answers and for wake-ups from elsewhere: one turn runs
//!    only what was ready when it began ([`next_turn`]).
//! 3. A core that sleeps is woken by whoever makes one of its tasks ready: it says that it sleeps before it looks for the
//!    last time, and they look whether it does after the task is in the queue.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::marker::PhantomData;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::{Context, Poll, Waker};

use async_task::{Builder, FallibleTask, Runnable};
use crossbeam_queue::SegQueue;
use pin_project_lite::pin_project;
use slab::Slab;

use crate::uring::core::ThreadBound;
use crate::uring::{clock, ring};

/// Tasks of the foreground that run before the reactor looks for answers.
const TASKS_PER_TURN: usize = 64;

/// While both have something to do, the background rests so many times as long as it ran.
const BACKGROUND_REST: u64 = 9;

/// Who goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Foreground,
    Background,
}

/// A task that is ready to run.
type Ready = Runnable<Class>;

struct Tasks {
    home: Arc<Home>,
    foreground: VecDeque<Ready>,
    background: VecDeque<Ready>,
    /// When the background may run beside the foreground, in microseconds of the monotonic clock.
    background_due_us: u64,
    /// How to wake each task that has not ended.
    living: Slab<Option<Waker>>,
}

thread_local! {
    static TASKS: RefCell<Option<Tasks>> = const { RefCell::new(None) };
}

/// What other threads know of a core.
pub(super) struct Home {
    /// Tasks that they have woken. Each is there once at most, so tasks bound it.
    woken: SegQueue<Ready>,
    is_asleep: AtomicBool,
    event: Arc<OwnedFd>,
}

impl Home {
    fn schedule(self: &Arc<Self>, ready: Ready) {
        let mut ready = Some(ready);
        // A thread that ends has no tasks left; one that is just changing them takes this one in its next turn.
        let _ = TASKS.try_with(|tasks| {
            let Ok(mut tasks) = tasks.try_borrow_mut() else {
                return;
            };
            if let Some(tasks) = tasks.as_mut().filter(|own| Arc::ptr_eq(&own.home, self)) {
                tasks.put(ready.take());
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
    pub(super) fn is_called(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Says that this core sleeps from now on, unless there is something to do.
    pub(super) fn fall_asleep(&self) -> bool {
        self.is_asleep.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if self.is_called() {
            self.wake_up();
            return false;
        }
        true
    }

    /// Says that this core no longer sleeps.
    pub(super) fn wake_up(&self) {
        self.is_asleep.store(false, Ordering::SeqCst);
    }
}

impl Tasks {
    fn queue_remote_wakeups(&mut self) {
        while let Some(ready) = self.home.woken.pop() {
            self.put(Some(ready));
        }
    }

    fn put(&mut self, ready: Option<Ready>) {
        let Some(ready) = ready else { return };
        match ready.metadata() {
            Class::Foreground => self.foreground.push_back(ready),
            Class::Background => self.background.push_back(ready),
        }
    }
}

/// Makes this thread one that has tasks.
///
/// # Panics
/// If it is one.
pub(super) fn open(event: Arc<OwnedFd>) -> Arc<Home> {
    let home = Arc::new(Home {
        woken: SegQueue::new(),
        is_asleep: AtomicBool::new(false),
        event,
    });
    let before = TASKS.replace(Some(Tasks {
        home: Arc::clone(&home),
        foreground: VecDeque::new(),
        background: VecDeque::new(),
        background_due_us: 0,
        living: Slab::new(),
    }));
    assert!(before.is_none(), "a thread is one core");
    home
}

/// Drops every task of this core, with all it holds.
pub(super) fn close(home: &Home) {
    loop {
        let living = TASKS.with_borrow_mut(|tasks| {
            let tasks = tasks.as_mut()?;
            if tasks.living.is_empty() {
                return None;
            }
            let wakers = tasks
                .living
                .iter_mut()
                .filter_map(|(_, waker)| waker.take());
            Some(wakers.collect::<Vec<Waker>>())
        });
        let Some(wakers) = living else { break };
        // Whoever is woken is ready, and a ready task that is dropped drops its future.
        wakers.into_iter().for_each(Waker::wake);
        let next = || {
            TASKS.with_borrow_mut(|tasks| {
                let tasks = tasks.as_mut()?;
                let own = tasks.foreground.pop_front();
                own.or_else(|| tasks.background.pop_front())
                    .or_else(|| home.woken.pop())
            })
        };
        while let Some(ready) = next() {
            drop(ready);
        }
        // Another thread may be about to hand over one that it has woken.
        std::thread::yield_now();
    }
    drop(TASKS.take());
}

/// Whether this thread is a core's.
pub(super) fn are_open() -> bool {
    TASKS
        .try_with(|tasks| tasks.try_borrow().is_ok_and(|tasks| tasks.is_some()))
        .unwrap_or(false)
}

/// Whether any task is ready to run.
pub(super) fn are_ready(home: &Home) -> bool {
    home.is_called()
        || TASKS.with_borrow(|tasks| {
            let queues = tasks.as_ref().map(|own| (&own.foreground, &own.background));
            queues.is_some_and(|(one, other)| !one.is_empty() || !other.is_empty())
        })
}

/// Starts a task on this core.
///
/// # Panics
/// If this thread is not a core.
pub(super) fn start<T: 'static>(
    class: Class,
    future: impl Future<Output = T> + 'static,
) -> FallibleTask<T, Class> {
    let (home, place) = TASKS.with_borrow_mut(|tasks| match tasks {
        Some(tasks) => (
            Arc::clone(&tasks.home),
            Place(tasks.living.insert(None), PhantomData),
        ),
        None => unreachable!("tasks are started on a core's own thread"),
    });
    let key = place.0;
    let living = Living { future, place };
    let schedule = move |ready| home.schedule(ready);
    let (ready, task) = Builder::new()
        .metadata(class)
        .spawn_local(|_| living, schedule);
    let waker = ready.waker();
    TASKS.with_borrow_mut(|tasks| {
        let place = tasks.as_mut().and_then(|own| own.living.get_mut(key));
        place.map(|place| place.insert(waker));
    });
    ready.schedule();
    task.fallible()
}

pin_project! {
    /// A task's future, as long as it lives. An `async` block around it would take twice its size.
    struct Living<F> {
        #[pin]
        future: F,
        place: Place,
    }
}

impl<F: Future> Future for Living<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        self.project().future.poll(context)
    }
}

/// A living task's place; it is left when the task's future is dropped.
struct Place(usize, ThreadBound);

impl Drop for Place {
    fn drop(&mut self) {
        let key = self.0;
        let waker = TASKS.try_with(|tasks| {
            let mut tasks = tasks.borrow_mut();
            tasks.as_mut().map(|own| own.living.try_remove(key))
        });
        // The task's last waker may be this one.
        drop(waker);
    }
}

/// Moves the tasks that other threads have woken to the run queues.
pub(super) fn queue_remote_wakeups() {
    TASKS.with_borrow_mut(|tasks| tasks.as_mut().map(Tasks::queue_remote_wakeups));
}

/// Runs what is ready: of the foreground up to [`TASKS_PER_TURN`], and one of the background, if it is due.
pub(super) fn run_some() {
    let (mut left, is_background_due) = TASKS.with_borrow_mut(|tasks| {
        let Some(tasks) = tasks else {
            return (0, false);
        };
        tasks.queue_remote_wakeups();
        let is_due = !tasks.background.is_empty()
            && (tasks.foreground.is_empty() || clock::monotonic().0 >= tasks.background_due_us);
        (tasks.foreground.len().min(TASKS_PER_TURN), is_due)
    });
    let next = || TASKS.with_borrow_mut(|tasks| tasks.as_mut()?.foreground.pop_front());
    while left > 0 {
        let Some(ready) = next() else { break };
        ready.run();
        left -= 1;
    }
    if is_background_due {
        let begun_us = clock::monotonic().0;
        let ready = TASKS.with_borrow_mut(|tasks| tasks.as_mut()?.background.pop_front());
        ready.map(Ready::run);
        let end_us = clock::monotonic().0;
        TASKS.with_borrow_mut(|tasks| {
            if let Some(tasks) = tasks {
                tasks.background_due_us = end_us + (end_us - begun_us) * BACKGROUND_REST;
            }
        });
    }
}

/// Puts the task aside until the reactor has looked for answers and for wake-ups from other threads.
pub async fn next_turn() {
    let mut was_aside = false;
    poll_fn(|context| {
        if std::mem::replace(&mut was_aside, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
