//! Loads the payloads of leased messages before they are delivered.
//!
//! Invariants:
//! 1. A reference is never delivered as a message's value.
//! 2. An outage uses no attempt. The lease is extended while the download is retried, and the message is
//!    returned as unprocessed before a lease that cannot be extended expires.
//! 3. A missing or corrupt object counts as a failed attempt, so that the message is eventually
//!    dead-lettered with the cause.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use super::ShareConsumer;
use crate::core::{Message, Nack, PayloadErrorKind};
use crate::transport::payloads::{PayloadLoad, Payloads, remove_reference};
use crate::transport::{ClientError, Runtime};

/// Maximum number of concurrent downloads, which bounds the memory of undelivered payloads.
const DOWNLOADS_MAX: usize = 4;

/// The leased messages that have a stored payload and are not delivered yet.
#[derive(Debug)]
pub(super) struct PayloadQueue<R: Runtime> {
    payloads: Payloads<R>,
    loading: Vec<(Message, PayloadLoad<R>)>,
    loaded: VecDeque<Message>,
}

impl<R: Runtime> PayloadQueue<R> {
    pub fn new(payloads: Payloads<R>) -> Self {
        Self {
            payloads,
            loading: Vec::new(),
            loaded: VecDeque::new(),
        }
    }

    pub fn count(&self) -> usize {
        self.loading.len() + self.loaded.len()
    }

    pub fn has_loaded(&self) -> bool {
        !self.loaded.is_empty()
    }

    pub fn stall_reason(&self) -> Option<&String> {
        let mut loads = self.loading.iter().take(DOWNLOADS_MAX);
        loads.find_map(|(_, load)| load.stall_reason.as_ref())
    }
}

impl<R: Runtime> ShareConsumer<R> {
    /// Returns the next message that is ready for the application.
    pub(super) fn next_message(&mut self) -> Option<Message> {
        while let Some(message) = self.queue.loaded.pop_front() {
            if self.leases.contains(message.delivery) {
                return Some(message);
            }
        }
        let now_ms = self.now_ms();
        loop {
            let mut message = self.leases.next_message(now_ms)?;
            let Some(payload) = message.stored_payload() else {
                return Some(message);
            };
            message.value = None;
            if !self.fetcher.settings().load_payloads {
                return Some(message);
            }
            let load = PayloadLoad::new(&self.queue.payloads, payload);
            self.queue.loading.push((message, load));
        }
    }

    /// Maintains the leases of invariant 2, and abandons the downloads of messages that are settled or lost.
    pub(super) fn keep_loading_leases(&mut self) {
        let now_ms = self.now_ms();
        let queue = &mut self.queue;
        let leases = &mut self.leases;
        let mut keep = |message: &Message| leases.keep_or_return(message.delivery, now_ms);
        queue.loading.retain(|(message, _)| keep(message));
        queue.loaded.retain(keep);
    }

    /// Drives the downloads, and returns whether any has ended.
    pub(super) fn poll_payloads(&mut self, context: &mut Context<'_>) -> bool {
        let mut index = 0;
        let count = self.queue.loading.len();
        while index + self.queue.loaded.len() < DOWNLOADS_MAX
            && let Some((_, load)) = self.queue.loading.get_mut(index)
        {
            let Poll::Ready(result) = load.poll(context) else {
                index += 1;
                continue;
            };
            let (mut message, _) = self.queue.loading.remove(index);
            match result {
                Ok(value) => {
                    message.value = Some(value);
                    remove_reference(&mut message.headers);
                    self.queue.loaded.push_back(message);
                }
                Err(error) if matches!(error.kind(), PayloadErrorKind::Rejected(_)) => {
                    self.nack(&message, Nack::unprocessed());
                    self.error.get_or_insert(ClientError::Payload(error));
                }
                Err(error) => self.nack(&message, error.into()),
            }
        }
        self.queue.loading.len() < count
    }
}
