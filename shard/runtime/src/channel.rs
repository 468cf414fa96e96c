//! Channels between cores, and between cores and the support thread. This is the only module that
//! depends on the channel library.
//!
//! A channel is bounded and has any number of senders and one receiver. Both ends work on any
//! thread and any runtime.
//!
//! The receiver of a [`deferrable`] channel can ask not to be woken for the messages with one key.
//!
//! Invariant: a message whose sender does not wake the receiver was queued before [`Sender::resume`] woke it.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use tokio::sync::Notify;

use crate::tasks::{on_core, yield_now};

/// The number of messages that a receiver returns without waiting before it yields to the reactor.
const MESSAGES_PER_YIELD: u32 = 256;

/// Maximum capacity of a channel.
pub const CAPACITY_MAX: usize = 1 << 20;

/// A failed send. Contains the unsent message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError<T> {
    /// The channel is full.
    Full(T),
    /// The receiver was dropped.
    Closed(T),
}

impl<T> fmt::Display for SendError<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Full(_) => "the channel is full",
            Self::Closed(_) => "the receiver was dropped",
        })
    }
}

impl<T: fmt::Debug> std::error::Error for SendError<T> {}

/// The other end of the channel was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

impl fmt::Display for Closed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("channel closed")
    }
}

impl std::error::Error for Closed {}

/// Creates a channel that holds up to `capacity` messages.
///
/// # Panics
/// If `capacity` is zero or above [`CAPACITY_MAX`].
pub fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    assert!(
        (1..=CAPACITY_MAX).contains(&capacity),
        "invalid channel capacity: {capacity}"
    );
    let (sender, receiver) = flume::bounded(capacity);
    (
        Sender { sender, bell: None },
        Receiver {
            receiver,
            bell: None,
            received: Cell::new(0),
        },
    )
}

/// Like [`bounded`], for a channel that supports [`Sender::defer`]. A receiver that is waiting does not notice that all senders were
/// dropped.
pub fn deferrable<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let (mut sender, mut receiver) = bounded(capacity);
    let bell = Arc::new(Bell {
        notify: Notify::new(),
        deferred_key: AtomicU64::new(NO_KEY),
        deferred_max: capacity / 4,
    });
    sender.bell = Some(Arc::clone(&bell));
    receiver.bell = Some(bell);
    (sender, receiver)
}

const NO_KEY: u64 = u64::MAX;

/// Wakes the receiver of a [`deferrable`] channel.
struct Bell {
    notify: Notify,
    /// Only the receiver's thread writes it.
    deferred_key: AtomicU64,
    /// The receiver is woken for any message once this many are queued.
    deferred_max: usize,
}

/// The sending side. Clones send into the same channel.
pub struct Sender<T> {
    sender: flume::Sender<T>,
    bell: Option<Arc<Bell>>,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            bell: self.bell.clone(),
        }
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "Sender({} of {:?} messages)",
            self.sender.len(),
            self.sender.capacity()
        )
    }
}

impl<T> Sender<T> {
    /// Sends a message without waiting.
    ///
    /// # Errors
    /// Returns the message if the channel is full or closed.
    pub fn try_send(&self, message: T) -> Result<(), SendError<T>> {
        self.try_send_with_key(message, None)
    }

    /// Like [`Self::try_send`], but does not wake a receiver that defers `key`.
    ///
    /// # Errors
    /// Returns the message if the channel is full or closed.
    pub fn try_send_with_key(&self, message: T, key: Option<u32>) -> Result<(), SendError<T>> {
        self.sender.try_send(message).map_err(|error| match error {
            flume::TrySendError::Full(message) => SendError::Full(message),
            flume::TrySendError::Disconnected(message) => SendError::Closed(message),
        })?;
        self.wake_unless_deferred(key);
        Ok(())
    }

    /// Sends a message, waiting for capacity. Waiting messages do not count toward the capacity, so
    /// the caller must bound the number of sending tasks.
    ///
    /// # Errors
    /// Returns the message if the channel is closed.
    pub async fn send(&self, message: T) -> Result<(), SendError<T>> {
        self.send_with_key(message, None).await
    }

    /// Like [`Self::send`], but does not wake a receiver that defers `key`.
    ///
    /// # Errors
    /// Returns the message if the channel is closed.
    pub async fn send_with_key(&self, message: T, key: Option<u32>) -> Result<(), SendError<T>> {
        let sent = self.sender.send_async(message).await;
        sent.map_err(|error| SendError::Closed(error.0))?;
        self.wake_unless_deferred(key);
        Ok(())
    }

    /// The key is read after the message was queued, which establishes the invariant.
    fn wake_unless_deferred(&self, key: Option<u32>) {
        let is_deferred = self.bell.as_ref().zip(key).is_some_and(|(bell, key)| {
            bell.deferred_key.load(Ordering::SeqCst) == key.into() && self.len() < bell.deferred_max
        });
        if !is_deferred {
            self.wake();
        }
    }

    /// Lets the messages with this key wait until [`Self::resume`], or until another message wakes the receiver. It replaces
    /// any other deferred key. Only the receiver's thread may call it.
    pub fn defer(&self, key: u32) {
        if let Some(bell) = &self.bell {
            bell.deferred_key.store(key.into(), Ordering::SeqCst);
        }
    }

    /// Ends the deferral of `key`, and wakes the receiver. Only the receiver's thread may call it.
    pub fn resume(&self, key: u32) {
        if let Some(bell) = &self.bell
            && bell.deferred_key.load(Ordering::SeqCst) == key.into()
        {
            bell.deferred_key.store(NO_KEY, Ordering::SeqCst);
        }
        self.wake();
    }

    fn wake(&self) {
        if let Some(bell) = &self.bell {
            bell.notify.notify_one();
        }
    }

    /// The number of queued messages.
    pub fn len(&self) -> usize {
        self.sender.len()
    }

    /// Whether the channel is empty.
    pub fn is_empty(&self) -> bool {
        self.sender.is_empty()
    }

    /// Whether the receiver was dropped.
    pub fn is_closed(&self) -> bool {
        self.sender.is_disconnected()
    }
}

/// The receiving side.
pub struct Receiver<T> {
    receiver: flume::Receiver<T>,
    bell: Option<Arc<Bell>>,
    /// Messages received since the last wait or yield.
    received: Cell<u32>,
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "Receiver({} of {:?} messages)",
            self.receiver.len(),
            self.receiver.capacity()
        )
    }
}

impl<T> Receiver<T> {
    /// Waits for the next message. This method is cancellation safe.
    ///
    /// On a core, it yields periodically even if messages are always available.
    ///
    /// # Errors
    /// [`Closed`] if the channel is empty and all senders were dropped.
    pub async fn recv(&self) -> Result<T, Closed> {
        if self.received.get() >= MESSAGES_PER_YIELD && on_core() {
            self.received.set(0);
            yield_now().await;
        }
        if let Some(message) = self.try_recv()? {
            self.received.set(self.received.get() + 1);
            return Ok(message);
        }
        self.received.set(0);
        let Some(bell) = &self.bell else {
            return self.receiver.recv_async().await.map_err(|_| Closed);
        };
        loop {
            bell.notify.notified().await;
            if let Some(message) = self.try_recv()? {
                return Ok(message);
            }
        }
    }

    /// Returns the next message, or `None` if the channel is empty.
    ///
    /// # Errors
    /// [`Closed`] if the channel is empty and all senders were dropped.
    pub fn try_recv(&self) -> Result<Option<T>, Closed> {
        match self.receiver.try_recv() {
            Ok(message) => Ok(Some(message)),
            Err(flume::TryRecvError::Empty) => Ok(None),
            Err(flume::TryRecvError::Disconnected) => Err(Closed),
        }
    }

    /// Blocks the thread until a message arrives.
    ///
    /// # Errors
    /// [`Closed`] if the channel is empty and all senders were dropped.
    ///
    /// # Panics
    /// If this thread is a core.
    pub fn recv_blocking(&self) -> Result<T, Closed> {
        assert!(!on_core(), "blocking receive on a core thread");
        self.receiver.recv().map_err(|_| Closed)
    }

    /// The number of queued messages.
    pub fn len(&self) -> usize {
        self.receiver.len()
    }

    /// Whether the channel is empty.
    pub fn is_empty(&self) -> bool {
        self.receiver.is_empty()
    }
}

/// Creates a oneshot channel that works across threads.
pub fn reply<T>() -> (Reply<T>, ReplyReceiver<T>) {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    (Reply { sender }, ReplyReceiver { receiver })
}

/// The sender of a oneshot channel. If it is dropped without sending, the receiver gets [`Closed`].
#[derive(Debug)]
pub struct Reply<T> {
    sender: tokio::sync::oneshot::Sender<T>,
}

impl<T> Reply<T> {
    /// Sends the value.
    ///
    /// # Errors
    /// Returns the value if the receiver was dropped.
    pub fn send(self, value: T) -> Result<(), T> {
        self.sender.send(value)
    }

    /// Whether the receiver was dropped.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

/// A future that resolves to the value sent through a [`Reply`].
#[derive(Debug)]
pub struct ReplyReceiver<T> {
    receiver: tokio::sync::oneshot::Receiver<T>,
}

impl<T> Future for ReplyReceiver<T> {
    type Output = Result<T, Closed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver)
            .poll(context)
            .map(|value| value.map_err(|_| Closed))
    }
}

/// Creates a oneshot channel for tasks on the same core. It uses no atomics or locks.
pub fn local_reply<T>() -> (LocalReply<T>, LocalReplyReceiver<T>) {
    let slot = Rc::new(RefCell::new(Slot {
        state: SlotState::Waiting,
        waker: None,
    }));
    (
        LocalReply {
            slot: Rc::clone(&slot),
        },
        LocalReplyReceiver { slot },
    )
}

struct Slot<T> {
    state: SlotState<T>,
    waker: Option<Waker>,
}

enum SlotState<T> {
    Waiting,
    Ready(T),
    /// The value was received, or the sender was dropped without sending.
    Closed,
}

/// The sender of a core-local oneshot channel.
pub struct LocalReply<T> {
    slot: Rc<RefCell<Slot<T>>>,
}

impl<T> fmt::Debug for LocalReply<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LocalReply")
    }
}

impl<T> LocalReply<T> {
    /// Sends the value.
    ///
    /// # Errors
    /// Returns the value if the receiver was dropped.
    pub fn send(self, value: T) -> Result<(), T> {
        if self.is_closed() {
            return Err(value);
        }
        self.slot.borrow_mut().state = SlotState::Ready(value);
        Ok(())
    }

    /// Whether the receiver was dropped.
    pub fn is_closed(&self) -> bool {
        Rc::strong_count(&self.slot) == 1
    }
}

impl<T> Drop for LocalReply<T> {
    fn drop(&mut self) {
        let mut slot = self.slot.borrow_mut();
        if matches!(slot.state, SlotState::Waiting) {
            slot.state = SlotState::Closed;
        }
        let waker = slot.waker.take();
        drop(slot);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// A future that resolves to the value sent through a [`LocalReply`].
pub struct LocalReplyReceiver<T> {
    slot: Rc<RefCell<Slot<T>>>,
}

impl<T> fmt::Debug for LocalReplyReceiver<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LocalReplyReceiver")
    }
}

impl<T> Future for LocalReplyReceiver<T> {
    type Output = Result<T, Closed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut slot = self.slot.borrow_mut();
        if matches!(slot.state, SlotState::Waiting) {
            slot.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        match std::mem::replace(&mut slot.state, SlotState::Closed) {
            SlotState::Ready(value) => Poll::Ready(Ok(value)),
            SlotState::Waiting | SlotState::Closed => Poll::Ready(Err(Closed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    /// Whether a waiting receiver gets a message with `key` at once, while key 1 is deferred.
    fn is_woken(capacity: usize, key: Option<u32>) -> bool {
        let (sender, receiver) = deferrable(capacity);
        let mut received = pin!(receiver.recv());
        assert_eq!(poll(received.as_mut()), Poll::Pending);
        sender.defer(1);
        assert_eq!(
            poll(pin!(sender.send_with_key(7, key))),
            Poll::Ready(Ok(()))
        );
        let is_woken = poll(received.as_mut()).is_ready();
        if !is_woken {
            sender.resume(1);
            assert_eq!(poll(received), Poll::Ready(Ok(7)));
        }
        is_woken
    }

    #[test]
    fn only_the_deferred_key_waits_and_only_while_the_channel_has_room() {
        assert!(!is_woken(64, Some(1)));
        assert!(is_woken(64, Some(2)));
        assert!(is_woken(64, None));
        assert!(is_woken(4, Some(1)));
    }
}
