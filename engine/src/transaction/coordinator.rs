//! The state machine of one transaction coordinator.
//!
//! A transition takes effect in memory immediately, and every effect is withheld until the log is committed up to it
//! ([`crate::state_log`]). A request that has to wait for markers is held, so that the client need not back off.
//!
//! Invariants:
//! 1. Only an ongoing transaction has a deadline, and only a decided one has markers to write.
//! 2. `held` and `markers` have the held requests and the markers in flight of all `endings`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::convert::Infallible;
use core::ops::Range;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::TransactionState::{Complete, Empty, Ongoing, Prepare};
use super::journal::{Journal, Key, Transaction, id_bytes};
use super::{
    AddParticipants, EndTransaction, InitProducer, LISTED_MAX, Marker, Outcome, PARTICIPANTS_MAX,
    Participant, Protocol, TIMEOUT_MS_MAX, TransactionAction, TransactionDescription,
    TransactionRequest, TransactionResponse, is_valid_id, needs_unused_id,
};
use crate::group::NAME_BYTES_MAX;
use crate::ids::{
    Offset, Producer, ProducerEpoch, ProducerId, RequestId, TenantId, TransactionSerial,
};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::state_log::{self, BATCH_BYTES, Part, Progress, Replayed, StateMachine};
use crate::time::{Monotonic, Now};

/// An id is removed after this long without a change, in milliseconds (Kafka's `transactional.id.expiration.ms`).
const EXPIRY_MS: u64 = 7 * 24 * 3_600_000;
/// How long a request waits for the markers of the previous transaction, in milliseconds.
const HOLD_MS: u64 = 1_000;
/// Maximum number of held requests.
const HELD_MAX: usize = 4_096;
/// The delay before a rejected marker is sent again, in milliseconds.
const MARKER_RETRY_MS: u64 = 50;
/// Maximum number of markers in flight for one transaction.
const MARKERS_MAX: usize = 128;
/// Maximum number of ids that one maintenance pass visits.
const SWEPT_MAX: usize = 2_048;

type StateContext<'a> = state_log::StateContext<'a, Coordinator>;

/// A marker for one participant.
#[derive(Debug)]
pub(crate) struct MarkerCall {
    pub marker: Marker,
    pub tenant: TenantId,
    /// The group, unless the participant is the partition itself.
    pub group: Option<String>,
}

/// The transactional ids of one partition of the coordinators' topic.
#[derive(Debug)]
pub(crate) struct Coordinator {
    journal: Journal,
    /// When each open transaction times out.
    deadlines: BTreeMap<Key, Monotonic>,
    endings: BTreeMap<Key, Ending>,
    markers: BTreeMap<u64, (Key, Participant)>,
    held: usize,
    /// The ids whose completion is not in the log yet.
    completed: BTreeSet<Key>,
    /// When the next rejected marker or held request is due.
    wake_at: Option<Monotonic>,
    /// The last id that the sweep has visited.
    cursor: Option<Key>,
    /// The last id that the snapshot has written.
    snapshot_cursor: Option<Key>,
}

/// A request that waits for markers.
#[derive(Debug)]
struct HeldRequest {
    id: RequestId,
    action: TransactionAction,
    until: Monotonic,
}

/// A transaction whose markers are being written.
#[derive(Debug, Default)]
struct Ending {
    unsent: Vec<Participant>,
    rejected: Vec<Participant>,
    in_flight: usize,
    held: Vec<HeldRequest>,
}

/// The result of a request, or `None` if it must wait for markers.
type Handled = Result<Option<TransactionResponse>, Rejection>;

impl Coordinator {
    pub fn new() -> Self {
        Self {
            journal: Journal::new(),
            deadlines: BTreeMap::new(),
            endings: BTreeMap::new(),
            markers: BTreeMap::new(),
            held: 0,
            completed: BTreeSet::new(),
            wake_at: None,
            cursor: None,
            snapshot_cursor: None,
        }
    }

    /// The tenant and the age in milliseconds of each transaction that is not complete.
    pub fn open_transactions(&self, now: Now) -> Vec<(TenantId, u64)> {
        let age = |key: &Key| {
            Some((
                key.tenant,
                now.wall
                    .0
                    .saturating_sub(self.journal.get(key)?.started_ms?),
            ))
        };
        self.deadlines
            .keys()
            .chain(self.endings.keys())
            .filter_map(age)
            .collect()
    }

    pub fn handle(&mut self, id: RequestId, request: TransactionRequest, cx: &mut StateContext) {
        // The sweep would take the tenant for deleted, although this core's metadata may only be behind.
        if cx.image.registry().tenant(request.tenant).is_none() {
            return cx.reply(id, Err(Rejection::CoordinatorLoading));
        }
        let until = cx.now.monotonic.plus_ms(HOLD_MS);
        let key = Key {
            tenant: request.tenant,
            id: request.id,
        };
        self.serve(id, &key, request.action, until, cx);
    }

    fn serve(
        &mut self,
        id: RequestId,
        key: &Key,
        action: TransactionAction,
        until: Monotonic,
        cx: &mut StateContext,
    ) {
        let handled = match &action {
            TransactionAction::List(list) => Ok(Some(self.list(&Key {
                tenant: key.tenant,
                id: list.after.clone().unwrap_or_default(),
            }))),
            _ if !is_valid_id(&key.id) => Err(Rejection::InvalidRequest),
            TransactionAction::DescribeTransaction => self.describe(key),
            TransactionAction::Init(init) => self.init(key, init, cx),
            TransactionAction::Add(add) => self.add(key, add, cx),
            TransactionAction::Verify(producer, participant) => {
                self.verify(key, *producer, participant)
            }
            TransactionAction::End(end) => self.end(key, end, cx),
        };
        let result = match (handled.transpose(), self.endings.get_mut(key)) {
            (Some(result), _) => result,
            (None, Some(ending)) if self.held < HELD_MAX => {
                self.held += 1;
                ending.held.push(HeldRequest { id, action, until });
                return self.wake(until);
            }
            (None, _) => Err(Rejection::ConcurrentTransactions),
        };
        // A deposed coordinator must not report a fatal error. Nor may it confirm a transaction to a group, which does not
        // remember markers as a partition does.
        let needs_confirmation = match (&action, &result) {
            (TransactionAction::DescribeTransaction | TransactionAction::List(_), _) => false,
            (_, Err(error)) => !error.is_retriable() && holds(Rule::FatalErrorConfirmed),
            (TransactionAction::Verify(_, participant), _) => participant.group.is_some(),
            (TransactionAction::Add(add), _) => add
                .participants
                .iter()
                .any(|participant| participant.group.is_some()),
            _ => true,
        };
        if needs_confirmation {
            self.journal.confirm();
        }
        cx.reply(id, result);
    }

    fn init(&mut self, key: &Key, init: &InitProducer, cx: &mut StateContext) -> Handled {
        if !(1..=TIMEOUT_MS_MAX).contains(&init.timeout_ms) {
            return Err(Rejection::InvalidTransactionTimeout);
        }
        let (producer, serial) = match self.journal.get(key) {
            None if !self.journal.admits_id(key) => return Err(Rejection::TooManyTransactions),
            None => (first_epoch(init.unused_id), TransactionSerial::ZERO),
            Some(old) => {
                let is_previous = init.current.is_some() && init.current == old.previous;
                if init.current.is_some_and(|current| current != old.producer) && !is_previous {
                    return Err(Rejection::ProducerFenced);
                }
                match old.state {
                    Empty
                        if is_previous
                            && init.is_exclusive
                            && init.unused_id != old.initializer =>
                    {
                        return Err(Rejection::ProducerFenced);
                    }
                    Empty if is_previous => {
                        return Ok(Some(TransactionResponse::Init(old.producer)));
                    }
                    Prepare(_) => return Ok(None),
                    Ongoing => {
                        cx.counters.transactions.fenced += 1;
                        self.decide(
                            key,
                            Outcome::Abort,
                            next_epoch(old.producer),
                            init.current,
                            cx,
                        );
                        return Ok(None);
                    }
                    Empty | Complete(_) => {
                        (successor(old.producer, Some(init.unused_id))?, old.serial)
                    }
                }
            }
        };
        let transaction = Transaction {
            producer,
            previous: init.current,
            timeout_ms: init.timeout_ms,
            state: Empty,
            serial,
            marker_producer: producer,
            started_ms: None,
            updated_ms: cx.now.wall.0,
            participants: BTreeSet::new(),
            initializer: init.unused_id,
        };
        self.write(key, Some(transaction));
        Ok(Some(TransactionResponse::Init(producer)))
    }

    /// Looks up the id of a producer that is not fenced.
    fn current(&self, key: &Key, producer: Producer) -> Result<&Transaction, Rejection> {
        let transaction = self
            .journal
            .get(key)
            .ok_or(Rejection::InvalidProducerIdMapping)?;
        if transaction.producer.id != producer.id {
            return Err(Rejection::InvalidProducerIdMapping);
        }
        if transaction.producer.epoch == producer.epoch || !holds(Rule::ZombieFenced) {
            Ok(transaction)
        } else {
            Err(Rejection::ProducerFenced)
        }
    }

    fn add(&mut self, key: &Key, add: &AddParticipants, cx: &mut StateContext) -> Handled {
        let old = self.current(key, add.producer)?;
        if let Prepare(_) = old.state {
            return Ok(None);
        }
        let new = BTreeSet::from_iter(
            add.participants
                .iter()
                .filter(|participant| !old.participants.contains(participant)),
        );
        let new = Vec::from_iter(new.into_iter().cloned());
        if new
            .iter()
            .filter_map(|participant| participant.group.as_ref())
            .any(|group| !(1..=NAME_BYTES_MAX).contains(&group.len()))
        {
            return Err(Rejection::InvalidGroupId);
        }
        // Such a participant would later count as deleted, although this core's metadata may only be behind.
        if new
            .iter()
            .any(|participant| cx.image.partition(participant.partition).is_none())
        {
            return Err(Rejection::UnknownTopicOrPartition);
        }
        if old.participants.len() + new.len() > PARTICIPANTS_MAX
            || !self.journal.admits_participants(key, &new)
        {
            return Err(Rejection::TooManyTransactions);
        }
        let mut serial = old.serial;
        if old.state == Ongoing {
            if !new.is_empty() {
                self.journal.add(key, new);
            }
        } else if old.producer.epoch == ProducerEpoch::MAX {
            // A timeout could not fence the producer.
            return Err(Rejection::ProducerFenced);
        } else if !new.is_empty() {
            // The leader epoch keeps the numbers increasing even if `unsafe-recover` has lost records.
            serial = TransactionSerial(serial.0.saturating_add(1).max(u64::from(cx.epoch.0) << 32));
            let transaction = Transaction {
                previous: None,
                state: Ongoing,
                serial,
                started_ms: Some(cx.now.wall.0),
                updated_ms: cx.now.wall.0,
                participants: new.into_iter().collect(),
                ..old.clone()
            };
            self.deadlines
                .insert(key.clone(), cx.now.monotonic.plus_ms(old.timeout_ms.into()));
            self.write(key, Some(transaction));
        }
        Ok(Some(TransactionResponse::Add(serial)))
    }

    fn verify(&self, key: &Key, producer: Producer, participant: &Participant) -> Handled {
        let transaction = self.current(key, producer)?;
        if transaction.state == Ongoing && transaction.participants.contains(participant) {
            Ok(Some(TransactionResponse::Verify(transaction.serial)))
        } else {
            Err(Rejection::InvalidTxnState)
        }
    }

    fn end(&mut self, key: &Key, end: &EndTransaction, cx: &mut StateContext) -> Handled {
        let respond = |producer| Ok(Some(TransactionResponse::End(producer)));
        let is_v2 = end.protocol == Protocol::V2;
        // The response to an earlier request was lost, or the transaction has timed out.
        if let Some(old) = self
            .journal
            .get(key)
            .filter(|transaction| transaction.previous == Some(end.producer))
            && let Prepare(outcome) | Complete(outcome) = old.state
            && (is_v2 || outcome == Outcome::Commit)
        {
            return if outcome == end.outcome {
                respond(old.producer)
            } else {
                Err(Rejection::InvalidTxnState)
            };
        }
        let old = self.current(key, end.producer)?;
        let next = if is_v2 {
            successor(old.producer, end.unused_id)?
        } else {
            old.producer
        };
        match old.state {
            Ongoing => {}
            Prepare(_) if is_v2 => return Ok(None),
            // The producer cannot know whether a failed write has started a transaction.
            Empty | Complete(_) if is_v2 && end.outcome == Outcome::Abort => {}
            Prepare(outcome) | Complete(outcome) if !is_v2 && outcome == end.outcome => {
                return respond(next);
            }
            _ => return Err(Rejection::InvalidTxnState),
        }
        self.decide(key, end.outcome, next, is_v2.then_some(end.producer), cx);
        respond(next)
    }

    /// Records the outcome and the producer's next identity, and starts writing markers.
    fn decide(
        &mut self,
        key: &Key,
        outcome: Outcome,
        next: Producer,
        previous: Option<Producer>,
        cx: &mut StateContext,
    ) {
        let old = self
            .journal
            .get(key)
            .expect("unknown transactional id")
            .clone();
        assert!(
            !matches!(old.state, Prepare(_)),
            "invariant 2 of `transaction`: the outcome is already decided"
        );
        let counters = &mut cx.counters.transactions;
        match outcome {
            Outcome::Commit => counters.committed += 1,
            Outcome::Abort => counters.aborted += 1,
        }
        let transaction = Transaction {
            producer: next,
            previous,
            state: if old.participants.is_empty() {
                Complete(outcome)
            } else {
                Prepare(outcome)
            },
            marker_producer: if next == old.producer {
                next
            } else {
                next_epoch(old.producer)
            },
            updated_ms: cx.now.wall.0,
            ..old
        };
        self.deadlines.remove(key);
        self.write(key, Some(transaction));
        self.start_markers(key, cx);
    }

    fn write(&mut self, key: &Key, transaction: Option<Transaction>) {
        self.completed.remove(key);
        self.journal.write(key, transaction);
    }

    fn start_markers(&mut self, key: &Key, cx: &mut StateContext) {
        if let Some(transaction) = self
            .journal
            .get(key)
            .filter(|transaction| matches!(transaction.state, Prepare(_)))
        {
            let unsent = transaction.participants.iter().cloned().collect();
            self.endings.insert(
                key.clone(),
                Ending {
                    unsent,
                    ..Ending::default()
                },
            );
            self.send_markers(key, cx);
        }
    }

    fn send_markers(&mut self, key: &Key, cx: &mut StateContext) {
        let Some((ending, transaction)) = self.endings.get_mut(key).zip(self.journal.get(key))
        else {
            return;
        };
        let Prepare(outcome) = transaction.state else {
            let held = core::mem::take(&mut ending.held);
            self.endings.remove(key);
            self.completed.insert(key.clone());
            self.held -= held.len();
            return held
                .into_iter()
                .for_each(|held| self.serve(held.id, key, held.action, held.until, cx));
        };
        let marker = Marker {
            producer: transaction.marker_producer,
            serial: Some(transaction.serial),
            outcome,
        };
        while ending.in_flight < MARKERS_MAX
            && let Some(participant) = ending.unsent.pop()
        {
            let request = MarkerCall {
                marker,
                tenant: key.tenant,
                group: participant.group.clone(),
            };
            ending.in_flight += 1;
            let token = cx.call(participant.partition, request);
            if !holds(Rule::DecisionCommitted)
                && let Some(call) = cx.outputs.withheld.pop()
            {
                cx.outputs.immediate.push(call);
            }
            self.markers.insert(token, (key.clone(), participant));
        }
    }

    fn describe(&self, key: &Key) -> Handled {
        let transaction = self
            .journal
            .get(key)
            .ok_or(Rejection::TransactionalIdNotFound)?;
        let mut description = description(key, transaction);
        description
            .participants
            .extend(transaction.participants.iter().cloned());
        Ok(Some(TransactionResponse::DescribeTransaction(description)))
    }

    fn list(&self, after: &Key) -> TransactionResponse {
        let own = self
            .journal
            .after(Some(after))
            .take_while(|(key, _)| key.tenant == after.tenant);
        TransactionResponse::List(
            own.take(LISTED_MAX)
                .map(|(key, transaction)| description(key, transaction))
                .collect(),
        )
    }

    fn wake(&mut self, at: Monotonic) {
        self.wake_at = Some(self.wake_at.map_or(at, |current| current.min(at)));
    }

    /// Visits the next ids, and removes the expired ones.
    fn sweep(&mut self, cx: &mut StateContext) {
        let now_ms = cx.now.for_expiry().wall.0;
        let mut expired = Vec::new();
        let mut last = None;
        for (key, transaction) in self.journal.after(self.cursor.as_ref()).take(SWEPT_MAX) {
            let is_expired = transaction.updated_ms.saturating_add(EXPIRY_MS) <= now_ms
                || cx.image.registry().tenant(key.tenant).is_none();
            if is_expired && matches!(transaction.state, Empty | Complete(_)) {
                cx.counters.transactions.ids_expired += 1;
                expired.push(key.clone());
            }
            last = Some(key);
        }
        self.cursor = last
            .filter(|key| self.journal.after(Some(key)).next().is_some())
            .cloned();
        for key in expired {
            self.write(&key, None);
        }
    }
}

impl StateMachine for Coordinator {
    type Response = TransactionResponse;
    type Call = MarkerCall;
    type CallResponse = ();
    type Effect = Infallible;

    fn replay(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<Replayed, String> {
        self.journal.replay(header, batch)
    }

    fn start(&mut self, _: Range<Offset>, cx: &mut StateContext) -> Result<(), String> {
        let mut decided = Vec::new();
        for (key, transaction) in self.journal.after(None) {
            match transaction.state {
                Ongoing => {
                    let elapsed_ms = cx
                        .now
                        .wall
                        .0
                        .saturating_sub(transaction.started_ms.unwrap_or(0));
                    let left_ms = u64::from(transaction.timeout_ms).saturating_sub(elapsed_ms);
                    self.deadlines
                        .insert(key.clone(), cx.now.monotonic.plus_ms(left_ms));
                }
                Prepare(_) if holds(Rule::MarkersResumed) => decided.push(key.clone()),
                _ => {}
            }
        }
        decided.iter().for_each(|key| self.start_markers(key, cx));
        Ok(())
    }

    fn flush(&mut self, cx: &mut StateContext) {
        cx.append_values(self.journal.take_unwritten());
    }

    fn write_snapshot(&mut self, part: Part, _: &mut StateContext) -> Progress {
        if part == Part::First {
            self.snapshot_cursor = None;
        }
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            let Some((key, transaction)) = self.journal.after(self.snapshot_cursor.as_ref()).next()
            else {
                return Progress::Finished;
            };
            bytes += id_bytes(key, transaction);
            let key = key.clone();
            self.write(&key, Some(transaction.clone()));
            self.snapshot_cursor = Some(key);
        }
        Progress::Written
    }

    fn on_response(&mut self, token: u64, result: Result<(), Rejection>, cx: &mut StateContext) {
        let Some((key, participant)) = self.markers.remove(&token) else {
            return;
        };
        let ending = self
            .endings
            .get_mut(&key)
            .expect("invariant 2: a marker outlived its transaction");
        ending.in_flight -= 1;
        if result.is_ok()
            || cx.image.partition(participant.partition).is_none()
            || !holds(Rule::MarkerRepeated)
        {
            self.journal.acknowledge(&key, &participant);
        } else {
            cx.counters.transactions.marker_retries += 1;
            ending.rejected.push(participant);
            // A partition throttles markers for minutes, whereas a failover ends soon.
            let factor = if matches!(result, Err(Rejection::Overloaded)) {
                20
            } else {
                1
            };
            self.wake(cx.now.monotonic.plus_ms(factor * MARKER_RETRY_MS));
        }
        self.send_markers(&key, cx);
    }

    fn next_deadline(&self) -> Option<Monotonic> {
        self.wake_at
    }

    fn tick(&mut self, cx: &mut StateContext) {
        let mut retried = Vec::new();
        let mut next = None;
        let now = cx.now.monotonic;
        for (key, ending) in &mut self.endings {
            for HeldRequest { id, .. } in ending.held.extract_if(.., |request| request.until <= now)
            {
                self.held -= 1;
                cx.reply(id, Err(Rejection::ConcurrentTransactions));
            }
            next = ending
                .held
                .iter()
                .map(|request| request.until)
                .chain(next)
                .min();
            if !ending.rejected.is_empty() {
                // Markers are sent from the back, so these cannot starve the others.
                ending.unsent.splice(..0, ending.rejected.drain(..));
                retried.push(key.clone());
            }
        }
        self.wake_at = next;
        retried.iter().for_each(|key| self.send_markers(key, cx));
    }

    fn maintain(&mut self, cx: &mut StateContext) {
        let overdue = self.deadlines.iter().filter(|(_, deadline)| {
            **deadline <= cx.now.monotonic && holds(Rule::TransactionTimesOut)
        });
        for key in Vec::from_iter(overdue.map(|(key, _)| key.clone())) {
            let producer = self
                .journal
                .get(&key)
                .expect("unknown transactional id")
                .producer;
            cx.counters.transactions.timed_out += 1;
            self.decide(
                &key,
                Outcome::Abort,
                next_epoch(producer),
                Some(producer),
                cx,
            );
        }
        for key in core::mem::take(&mut self.completed) {
            self.journal.write(&key, self.journal.get(&key).cloned());
        }
        self.sweep(cx);
        cx.snapshot_if_due(self.journal.size());
    }

    fn close(&mut self) -> Vec<RequestId> {
        self.endings
            .values()
            .flat_map(|ending| &ending.held)
            .map(|request| request.id)
            .collect()
    }

    fn check_invariants(&self, checker: &mut Checker) {
        self.journal.check_invariants(checker);
        let state_of = |key| self.journal.get(key).map(|transaction| transaction.state);
        for key in checker.walk(self.deadlines.keys()) {
            invariant!(
                1,
                state_of(key) == Some(Ongoing),
                "{key:?} has a deadline in state {:?}",
                state_of(key)
            );
        }
        let mut held = 0;
        let mut in_flight = 0;
        for (key, ending) in checker.walk(&self.endings) {
            invariant!(
                1,
                matches!(state_of(key), Some(Prepare(_))),
                "{key:?} writes markers in state {:?}",
                state_of(key)
            );
            held += ending.held.len();
            in_flight += ending.in_flight;
        }
        invariant_eq!(2, self.held, held);
        invariant_eq!(2, self.markers.len(), in_flight);
    }
}

fn first_epoch(id: ProducerId) -> Producer {
    Producer {
        id,
        epoch: ProducerEpoch::ZERO,
    }
}

fn next_epoch(producer: Producer) -> Producer {
    let epoch = ProducerEpoch(producer.epoch.0.saturating_add(1)).min(ProducerEpoch::MAX);
    Producer { epoch, ..producer }
}

fn successor(producer: Producer, unused_id: Option<ProducerId>) -> Result<Producer, Rejection> {
    if needs_unused_id(producer) {
        unused_id.map(first_epoch).ok_or(Rejection::InvalidRequest)
    } else {
        Ok(next_epoch(producer))
    }
}

fn description(key: &Key, transaction: &Transaction) -> TransactionDescription {
    TransactionDescription {
        id: key.id.clone(),
        state: transaction.state,
        producer: transaction.producer,
        timeout_ms: transaction.timeout_ms,
        started_ms: transaction.started_ms,
        participants: Vec::new(),
    }
}
