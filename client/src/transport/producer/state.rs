//! State shared by producer handles, deliveries and the driver.
//!
//! Invariant: no code awaits or wakes a task while the state is locked.

use std::collections::BTreeMap;
use std::mem;
use std::task::Waker;

use corelog_batch::NO_TIMESTAMP;
use corelog_wire::ErrorCode;
use slab::Slab;
use tokio::sync::Notify;

use super::key_order::KeyQueues;
use crate::core::{
    EnqueueError, Metadata, ProducerCore, ProducerRecord, ProducerSettings, PublishError,
    PublishFailure, PublishId, Receipt,
};
use crate::transport::client::Client;
use crate::transport::clock::{Clock, wall_ms};
use crate::transport::randomness::random_u128;
use crate::transport::runtime::{Exclusive, Runtime};

/// The producer's state and its notifications.
pub(super) struct Shared<R: Runtime> {
    state: R::Exclusive<State>,
    /// Notified when buffer space is freed. Wakes one waiter, which passes the notification on.
    pub space_available: Notify,
    /// Notified when records or topic lookups complete.
    pub progress: Notify,
    pub key_queues: KeyQueues<R>,
    pub clock: Clock,
    pub delivery_timeout_ms: u64,
}

/// The state that requires exclusive access.
pub(super) struct State {
    pub core: ProducerCore,
    pub metadata: Metadata,
    /// One entry per record whose outcome is pending or unread. The slab key is the record's tag.
    deliveries: Slab<DeliveryState>,
    /// Pending topic lookups.
    pub lookups: BTreeMap<String, Lookup>,
    last_lookup_id: u64,
    /// Set if the last lookup failed to authenticate.
    pub authentication_failure: Option<PublishFailure>,
    /// Set while the driver is asleep.
    pub driver_waker: Option<Waker>,
    /// Whether the driver has stopped.
    pub is_closed: bool,
    pub handles: usize,
}

enum DeliveryState {
    /// No outcome yet. Holds the waker once the delivery has been polled.
    Pending(Option<Waker>),
    Dropped,
    /// The outcome is available and unread.
    Completed(Result<Receipt, PublishError>),
}

/// A pending topic lookup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lookup {
    /// Distinguishes this lookup from later ones for the same topic. Zero for a periodic refresh.
    id: u64,
    pub started_at_ms: u64,
}

impl Lookup {
    /// Creates a periodic refresh of a known topic, which has no waiter.
    pub fn periodic(started_at_ms: u64) -> Self {
        Self {
            id: 0,
            started_at_ms,
        }
    }
}

impl<R: Runtime> Shared<R> {
    pub fn new(client: &Client<R>, settings: ProducerSettings) -> Self {
        let connection = &client.settings().connection;
        let in_flight_max = settings.requests_in_flight_per_broker_max;
        let settings = ProducerSettings {
            requests_in_flight_per_broker_max: in_flight_max.min(connection.requests_in_flight_max),
            ..settings
        };
        Self {
            state: Exclusive::new(State {
                core: ProducerCore::new(settings, random_u128()),
                metadata: client.metadata().clone(),
                deliveries: Slab::new(),
                lookups: BTreeMap::new(),
                last_lookup_id: 0,
                authentication_failure: None,
                driver_waker: None,
                is_closed: false,
                handles: 1,
            }),
            space_available: Notify::new(),
            progress: Notify::new(),
            key_queues: KeyQueues::new(),
            clock: client.clock,
            delivery_timeout_ms: settings.delivery_timeout_ms,
        }
    }

    pub fn with<O>(&self, action: impl FnOnce(&mut State) -> O) -> O {
        self.state.with(action)
    }

    /// Like [`Shared::with`], but then dispatches new outcomes and wakes their waiters.
    pub fn with_and_notify<O>(
        &self,
        wakers: &mut Vec<Waker>,
        action: impl FnOnce(&mut State) -> O,
    ) -> O {
        let (output, has_outcomes) = self.with(|state| {
            let output = action(state);
            (output, state.dispatch_outcomes(wakers))
        });
        if has_outcomes {
            wakers.drain(..).for_each(Waker::wake);
            self.space_available.notify_one();
            self.progress.notify_waiters();
        }
        output
    }

    /// Enqueues a record and returns its delivery slot.
    pub fn enqueue(&self, record: &ProducerRecord<'_>) -> Result<usize, EnqueueError> {
        let now_ms = self.clock.now_ms();
        let timestamp_ms = match record.timestamp_ms {
            NO_TIMESTAMP if record.delay_ms.is_none() => wall_ms(),
            explicit => explicit,
        };
        let record = ProducerRecord {
            timestamp_ms,
            ..*record
        };
        let (result, driver) = self.with(|state| {
            let result = state.enqueue(&record, now_ms);
            let has_new_batch = state.core.take_new_batch_flag();
            (
                result,
                if has_new_batch {
                    state.driver_waker.take()
                } else {
                    None
                },
            )
        });
        driver.into_iter().for_each(Waker::wake);
        if result == Err(EnqueueError::UnknownTopic) {
            self.look_up(record.topic);
        }
        result
    }

    /// Starts a topic lookup unless one is pending, and returns its id.
    pub fn look_up(&self, topic: &str) -> u64 {
        let started_at_ms = self.clock.now_ms();
        let (id, driver) = self.with(|state| {
            if let Some(lookup) = state.lookups.get(topic) {
                return (lookup.id, None);
            }
            state.last_lookup_id += 1;
            let id = state.last_lookup_id;
            let lookup = Lookup { id, started_at_ms };
            state.lookups.insert(topic.to_owned(), lookup);
            (id, state.driver_waker.take())
        });
        driver.into_iter().for_each(Waker::wake);
        id
    }

    pub fn wake_driver(&self) {
        let driver = self.with(|state| state.driver_waker.take());
        driver.into_iter().for_each(Waker::wake);
    }

    pub fn flush(&self) -> PublishId {
        let (flushed, driver) = self.with(|state| (state.core.flush(), state.driver_waker.take()));
        driver.into_iter().for_each(Waker::wake);
        flushed
    }

    pub fn is_complete_before(&self, id: PublishId) -> bool {
        let oldest_pending = self.with(|state| state.core.oldest_pending());
        oldest_pending.is_none_or(|first| first >= id)
    }

    /// Releases a handle. After the last one, the driver stops once all records have completed.
    pub fn release_handle(&self) {
        let driver = self.with(|state| {
            state.handles -= 1;
            (state.handles == 0).then(|| state.driver_waker.take())?
        });
        driver.into_iter().for_each(Waker::wake);
    }
}

impl State {
    fn enqueue(&mut self, record: &ProducerRecord<'_>, now_ms: u64) -> Result<usize, EnqueueError> {
        let entry = self.deliveries.vacant_entry();
        let slot = entry.key();
        self.core.publish(record, slot as u64, now_ms)?;
        entry.insert(DeliveryState::Pending(None));
        Ok(slot)
    }

    /// The reason why the last lookup of a topic was denied: the credentials, an ACL, or a quota that
    /// prevents its automatic creation.
    pub fn denial(&self, topic: &str) -> Option<PublishFailure> {
        self.authentication_failure.clone().or_else(|| {
            let code = self.metadata.topic(topic)?.error;
            let message = || Some(format!("topic {topic}").as_str().into());
            matches!(
                code,
                ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::POLICY_VIOLATION
            )
            .then(|| PublishFailure::Rejected {
                code,
                message: message(),
            })
        })
    }

    pub fn is_looking_up(&self, topic: &str, id: u64) -> bool {
        let lookup = self.lookups.get(topic);
        lookup.is_some_and(|lookup| lookup.id == id) && !self.is_closed
    }

    /// Takes a record's outcome, or registers `waker` if it is still pending.
    pub fn take_outcome(
        &mut self,
        slot: usize,
        waker: Option<&Waker>,
    ) -> Option<Result<Receipt, PublishError>> {
        match self.deliveries.get_mut(slot)? {
            DeliveryState::Completed(_) => match self.deliveries.remove(slot) {
                DeliveryState::Completed(result) => Some(result),
                _ => None,
            },
            DeliveryState::Pending(registered) => {
                match (registered, waker) {
                    (Some(registered), Some(waker)) => registered.clone_from(waker),
                    (registered, Some(waker)) => *registered = Some(waker.clone()),
                    (_, None) => {}
                }
                None
            }
            DeliveryState::Dropped => None,
        }
    }

    pub fn drop_delivery(&mut self, slot: usize) {
        match self.deliveries.get_mut(slot) {
            Some(DeliveryState::Completed(_)) => {
                self.deliveries.remove(slot);
            }
            Some(delivery) => *delivery = DeliveryState::Dropped,
            None => {}
        }
    }

    /// Moves new outcomes into their delivery slots and collects the wakers. Returns whether there
    /// were any outcomes.
    fn dispatch_outcomes(&mut self, wakers: &mut Vec<Waker>) -> bool {
        let mut has_outcomes = false;
        while let Some(batch) = self.core.next_outcome() {
            has_outcomes = true;
            for record in batch.records() {
                let slot = usize::try_from(record.tag).unwrap_or(usize::MAX);
                let Some(delivery) = self.deliveries.get_mut(slot) else {
                    continue;
                };
                match mem::replace(delivery, DeliveryState::Completed(record.result)) {
                    // One task may await many records, so skip consecutive duplicate wakers.
                    DeliveryState::Pending(Some(waker))
                        if wakers.last().is_none_or(|last| !last.will_wake(&waker)) =>
                    {
                        wakers.push(waker);
                    }
                    DeliveryState::Pending(_) | DeliveryState::Completed(_) => {}
                    DeliveryState::Dropped => {
                        self.deliveries.remove(slot);
                    }
                }
            }
        }
        has_outcomes
    }
}
