//! The running handlers of a worker. Each has its own waker, so that one event does not poll all of them.
//! A slot keeps its allocations for the next handler.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use slab::Slab;

use crate::core::Nack;
use crate::core::share::{DeliveryId, Settlement};

pub(super) struct Handlers<F> {
    /// The delivery of each occupied slot.
    running: Slab<DeliveryId>,
    slots: Vec<(Pin<Box<Option<F>>>, Waker)>,
    woken: Arc<Woken>,
}

/// The slots that were woken, and the worker's task unless it has been woken since it last looked.
#[derive(Default)]
struct Woken(Mutex<(Vec<usize>, Option<Waker>)>);

impl Woken {
    fn lock(&self) -> MutexGuard<'_, (Vec<usize>, Option<Waker>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct SlotWaker(usize, Arc<Woken>);

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        let mut woken = self.1.lock();
        woken.0.push(self.0);
        let task = woken.1.take();
        drop(woken);
        task.into_iter().for_each(Waker::wake);
    }
}

impl<F: Future<Output = Settlement>> Handlers<F> {
    pub fn new() -> Self {
        Self {
            running: Slab::new(),
            slots: Vec::new(),
            woken: Arc::default(),
        }
    }

    pub fn count(&self) -> usize {
        self.running.len()
    }

    pub fn start(&mut self, id: DeliveryId, future: F) {
        let index = self.running.insert(id);
        if index == self.slots.len() {
            let waker = Arc::new(SlotWaker(index, Arc::clone(&self.woken)));
            self.slots.push((Box::pin(None), waker.into()));
        }
        self.slots[index].0.set(Some(future));
        self.woken.lock().0.push(index);
    }

    /// Drops the handlers for which `keep` returns `false`.
    pub fn retain(&mut self, mut keep: impl FnMut(DeliveryId) -> bool) {
        for (index, (future, _)) in self.slots.iter_mut().enumerate() {
            if self.running.get(index).is_some_and(|id| !keep(*id)) {
                self.running.remove(index);
                future.set(None);
            }
        }
    }

    /// Whether a handler was woken. Otherwise, the next one wakes `task`.
    pub fn is_woken(&mut self, task: &Waker) -> bool {
        let mut woken = self.woken.lock();
        woken.1 = Some(task.clone());
        !woken.0.is_empty()
    }

    /// Polls the new and the woken handlers once, oldest first, and passes on the results of those that finish.
    pub fn poll(&mut self, mut on_result: impl FnMut(DeliveryId, Settlement)) {
        let mut woken = std::mem::take(&mut self.woken.lock().0);
        woken.sort_by_key(|index| self.running.get(*index));
        woken.dedup();
        for index in woken {
            let (slot, waker) = &mut self.slots[index];
            // The waker of a finished handler may still be called.
            if let Some(future) = slot.as_mut().as_pin_mut()
                && let Poll::Ready(settlement) = poll_handler(future, waker)
            {
                slot.set(None);
                on_result(self.running.remove(index), settlement);
            }
        }
    }
}

fn poll_handler<F: Future<Output = Settlement>>(
    future: Pin<&mut F>,
    waker: &Waker,
) -> Poll<Settlement> {
    let poll = || future.poll(&mut Context::from_waker(waker));
    catch_unwind(AssertUnwindSafe(poll)).unwrap_or_else(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or(payload.downcast_ref::<&str>().copied());
        let error = format!("the handler panicked: {}", text.unwrap_or_default());
        Poll::Ready(Err(Nack::transient(error)))
    })
}
