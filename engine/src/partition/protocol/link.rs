//! Heartbeats between two cores, which stand in for those of their idle partitions (`docs/replication.md`, "Idle partitions").
//!
//! A leader and a fully acknowledged follower agree to *quiesce*. Both then rely on the link between their cores, for as long
//! as each core keeps its *generation*. A core changes its generation as soon as a replica that has agreed leaves its role.
//!
//! Invariants:
//! 1. A time of contact belongs to one generation of the peer. It never counts for an agreement under another.
//! 2. No two incarnations of a core have a generation in common, except by a chance of 2^-64 per pair.

use alloc::collections::BTreeMap;

use super::message::{CoreAddress, LinkMessage};
use super::settings::ReplicationSettings;
use crate::ids::IncarnationId;
use crate::time::Monotonic;

/// A core in one of its generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkPeer {
    /// The core.
    pub address: CoreAddress,
    /// Its generation.
    pub generation: u64,
}

/// The latest contact with a core in one of its generations.
#[derive(Clone, Copy, Debug, Default)]
struct Contact {
    generation: u64,
    /// When the newest heartbeat that it has answered was sent.
    answered_at: Option<Monotonic>,
    /// When its newest heartbeat arrived.
    heard_at: Option<Monotonic>,
}

#[derive(Clone, Copy, Debug)]
struct Contacts {
    current: Contact,
    /// Covers the leases of the partitions that a new generation wakes, until their own heartbeats are answered.
    previous: Option<Contact>,
}

/// What a core has received from the cores of other brokers.
#[derive(Debug, Default)]
pub struct LinkContacts(BTreeMap<CoreAddress, Contacts>);

impl LinkContacts {
    /// Records a message. Returns whether the sender's generation is new, so that agreements with it may have ended.
    pub fn record(&mut self, message: &LinkMessage, own_generation: u64, now: Monotonic) -> bool {
        let new = Contact {
            generation: message.generation,
            ..Contact::default()
        };
        let is_first = !self.0.contains_key(&message.from);
        let contacts = self.0.entry(message.from).or_insert(Contacts {
            current: new,
            previous: None,
        });
        let has_changed = contacts.current.generation != message.generation;
        if has_changed {
            contacts.previous = Some(core::mem::replace(&mut contacts.current, new));
        }
        let contact = &mut contacts.current;
        match message.responds_to {
            None => contact.heard_at = Some(now),
            // The time in a response to another incarnation is from another clock.
            Some(generation) if generation == own_generation => {
                contact.answered_at = contact.answered_at.max(Some(message.sent_at.min(now)));
            }
            Some(_) => {}
        }
        is_first || has_changed
    }

    fn contact(&self, peer: LinkPeer) -> Option<Contact> {
        let contacts = self.0.get(&peer.address)?;
        let mut known = [Some(contacts.current), contacts.previous]
            .into_iter()
            .flatten();
        known.find(|contact| contact.generation == peer.generation)
    }

    /// When the newest heartbeat that `peer` has answered was sent.
    pub fn answered_at(&self, peer: LinkPeer) -> Option<Monotonic> {
        self.contact(peer)?.answered_at
    }

    /// When the newest heartbeat of `peer` arrived.
    pub fn heard_at(&self, peer: LinkPeer) -> Option<Monotonic> {
        self.contact(peer)?.heard_at
    }

    /// Whether the core's latest message named another generation.
    pub fn has_ended(&self, peer: LinkPeer) -> bool {
        let contacts = self.0.get(&peer.address);
        contacts.is_some_and(|contacts| contacts.current.generation != peer.generation)
    }
}

/// The generation of this core, and the cores to which it sends heartbeats.
#[derive(Debug)]
pub struct LinkHeartbeats {
    generation: u64,
    /// The cores of followers that were asked to quiesce, each with the time of the first request.
    targets: BTreeMap<CoreAddress, Monotonic>,
    next_heartbeat: Monotonic,
    /// Whether an agreement may have ended without an event of its partition.
    must_recheck: bool,
}

impl LinkHeartbeats {
    /// Creates the state of a core whose broker has started with this random id.
    pub fn new(incarnation: IncarnationId) -> Self {
        let id = u128::from_be_bytes(incarnation.0);
        Self {
            // The rotation keeps apart ids that differ only in their lowest bits.
            generation: (id >> 64) as u64 ^ (id as u64).rotate_left(32),
            targets: BTreeMap::new(),
            next_heartbeat: Monotonic::default(),
            must_recheck: false,
        }
    }

    /// The current generation.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Ends all agreements of `generation`, unless that has already happened.
    pub fn end_generation(&mut self, generation: u64) {
        if generation == self.generation {
            self.generation = generation.wrapping_add(1);
            self.targets.clear();
            self.must_recheck = true;
        }
    }

    /// Starts sending heartbeats to a core, unless it already receives them.
    pub fn add_target(&mut self, address: CoreAddress, now: Monotonic) {
        self.targets.entry(address).or_insert(now);
    }

    /// Whether the core receives heartbeats.
    pub fn has_target(&self, address: CoreAddress) -> bool {
        self.targets.contains_key(&address)
    }

    /// Makes the leaders with quiesced followers check their agreements in this step.
    pub fn schedule_recheck(&mut self) {
        self.must_recheck = true;
    }

    /// Whether such a check is due. It is not due again afterwards.
    pub fn take_recheck(&mut self) -> bool {
        core::mem::take(&mut self.must_recheck)
    }

    /// When the next heartbeats are due.
    pub fn next_deadline(&self) -> Option<Monotonic> {
        (!self.targets.is_empty()).then_some(self.next_heartbeat)
    }

    /// Returns the cores to which a heartbeat is due. One that has not responded for half a lease is dropped, and its
    /// partitions resume their own heartbeats. It may no longer exist.
    pub fn take_due(
        &mut self,
        contacts: &LinkContacts,
        settings: &ReplicationSettings,
        now: Monotonic,
    ) -> impl Iterator<Item = CoreAddress> {
        let is_due = self.next_deadline().is_some_and(|due| due <= now);
        if is_due {
            self.next_heartbeat = now.plus_ms(settings.heartbeat_ms);
            let count = self.targets.len();
            self.targets.retain(|address, added_at| {
                let answered_at = contacts
                    .0
                    .get(address)
                    .and_then(|contacts| contacts.current.answered_at);
                now.ms_since(answered_at.unwrap_or_default().max(*added_at))
                    <= settings.leader_lease_ms / 2
            });
            self.must_recheck |= self.targets.len() < count;
        }
        self.targets.keys().copied().take_while(move |_| is_due)
    }
}
