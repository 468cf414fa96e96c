//! What all producers and readers of a scenario share. They run on one thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_client::core::{ConsumedRecords, PublishError, Receipt};
use corelog_tuning::Latencies;
use corelog_tuning::scenario::{
    Delivery, LatencySummary, ReadingResult, RecordForm, Retention, Scenario, Schedule, Seen,
};
use tokio::sync::Notify;

/// Kinds of trouble that are told apart in a phase; what comes after them counts as others.
const ERRORS_MAX: usize = 20;

/// See [`Load`].
pub type SharedLoad = Rc<RefCell<Load>>;

/// The load: what is due, what was published and what was read.
#[derive(Debug)]
pub struct Load {
    pub form: RecordForm,
    pub delivery: Delivery,
    pub retention: Option<Retention>,
    gaps: Vec<Gap>,
    pub phases: Vec<PhaseFigures>,
    /// Wakes producers when a phase begins: they may have had nothing to do before.
    pub phase_begins: Rc<Notify>,
    begun: Instant,
    schedules: Vec<Schedule>,
    allowances: Vec<Option<Allowance>>,
    /// Records that have their outcome.
    settled: u64,
    /// Readers that have got records.
    pub readers_at_work: u32,
    /// Producers send what is due and end.
    pub is_published: bool,
    /// Readers end.
    pub is_read: bool,
}

/// Offsets that a group skipped, and when it did.
#[derive(Debug)]
struct Gap {
    group: usize,
    partition: usize,
    offsets: Range<i64>,
    at_s: f64,
}

/// How much a group may read.
#[derive(Clone, Copy, Debug)]
struct Allowance {
    since: Instant,
    records_before: u64,
    records_per_s: f64,
}

/// What is counted in a phase.
#[derive(Debug)]
pub struct PhaseFigures {
    pub acknowledged: u64,
    pub acknowledged_after: Latencies,
    pub groups: Vec<GroupFigures>,
    pub errors: BTreeMap<String, u64>,
}

/// What a group did in a phase.
#[derive(Clone, Debug, Default)]
pub struct GroupFigures {
    pub records: u64,
    pub read_after: Latencies,
    pub backlog_max: u64,
}

impl PhaseFigures {
    fn new(groups: usize) -> Self {
        Self {
            acknowledged: 0,
            acknowledged_after: Latencies::new(),
            groups: vec![GroupFigures::default(); groups],
            errors: BTreeMap::new(),
        }
    }

    fn error(&mut self, what: String, records: u64) {
        let is_full = self.errors.len() >= ERRORS_MAX && !self.errors.contains_key(&what);
        let what = if is_full { "others".to_owned() } else { what };
        *self.errors.entry(what).or_default() += records;
    }
}

impl Load {
    /// Nothing is due yet.
    pub fn new(scenario: &Scenario) -> Self {
        let load = &scenario.load;
        let (producers, groups) = (load.producers, scenario.groups.len());
        let record_bytes = usize::try_from(load.record_bytes).unwrap_or(usize::MAX);
        Self {
            form: RecordForm::new(record_bytes, load.keys, load.hot_key_share),
            delivery: Delivery::new(
                producers as usize,
                scenario.topic.partitions as usize,
                groups,
            ),
            retention: Retention::of(&scenario.topic),
            gaps: Vec::new(),
            phases: Vec::new(),
            phase_begins: Rc::default(),
            begun: Instant::now(),
            schedules: (0..producers)
                .map(|index| Schedule::new(index, producers))
                .collect(),
            allowances: vec![None; groups],
            settled: 0,
            readers_at_work: 0,
            is_published: false,
            is_read: false,
        }
    }

    /// From now on `producers` of all share this rate; `None`: as fast as there is room. A new phase of the figures begins.
    pub fn begin_phase(&mut self, records_per_s: Option<f64>, producers: u32) {
        let (phase, at_s) = (self.phases.len(), self.begun.elapsed().as_secs_f64());
        self.phases.push(PhaseFigures::new(self.allowances.len()));
        for (index, schedule) in self.schedules.iter_mut().enumerate() {
            let own = match index < producers as usize {
                true => records_per_s.map(|rate| rate / f64::from(producers)),
                false => Some(0.0),
            };
            schedule.begin(phase, at_s, own, self.delivery.taken(index));
        }
        self.phase_begins.notify_waiters();
    }

    /// From now on a group reads so many records per second at most; `None`: as they come.
    pub fn allow(&mut self, group: usize, records_per_s: Option<f64>) {
        let allowance = records_per_s.map(|records_per_s| Allowance {
            since: Instant::now(),
            records_before: self.delivery.records_read(group),
            records_per_s,
        });
        if let Some(own) = self.allowances.get_mut(group) {
            *own = allowance;
        }
    }

    /// How long a group has to wait until it may read on.
    pub fn must_wait(&self, group: usize, now: Instant) -> Option<Duration> {
        let allowance = self.allowances.get(group).copied().flatten()?;
        let read = self.delivery.records_read(group) - allowance.records_before;
        let at = later(allowance.since, read as f64 / allowance.records_per_s);
        (at > now).then(|| at - now)
    }

    /// Writes the next record of a producer that is due by `now`.
    pub fn next_due(&self, producer: usize, now: Instant, value: &mut Vec<u8>) -> Option<u64> {
        let sequence = self.delivery.taken(producer);
        if sequence
            >= self
                .schedules
                .get(producer)?
                .due_by(self.since_begun_s(now))
        {
            return None;
        }
        self.form.write(producer as u32, sequence, value);
        Some(sequence)
    }

    /// When the next record of a producer is due.
    pub fn due_next(&self, producer: usize) -> Option<Instant> {
        let next = self.delivery.taken(producer);
        let due = self.schedules.get(producer)?.due(next)?;
        Some(later(self.begun, due.at_s))
    }

    /// Records that producers have taken and that have no outcome yet.
    pub fn open_records(&self) -> u64 {
        let producers = 0..self.schedules.len();
        let taken: u64 = producers.map(|index| self.delivery.taken(index)).sum();
        taken.saturating_sub(self.settled)
    }

    /// What came of a record.
    pub fn settle(
        &mut self,
        producer: usize,
        sequence: u64,
        outcome: Result<Receipt, PublishError>,
        now: Instant,
    ) {
        self.settled += 1;
        let receipt = match outcome {
            Ok(receipt) => receipt,
            Err(error) => return self.error(error.to_string(), 1),
        };
        let now_s = self.since_begun_s(now);
        if let (Some(retention), Some(offset)) = (&mut self.retention, receipt.offset) {
            let due = self
                .schedules
                .get(producer)
                .and_then(|one| one.due(sequence));
            let scheduled_s = due.map_or(0.0, |due| due.at_s);
            retention.acknowledge(receipt.partition as usize, offset, scheduled_s, now_s);
        }
        self.delivery.acknowledge(producer, sequence);
        self.record_latency(producer, sequence, now, |phase| {
            Some(&mut phase.acknowledged_after)
        });
        if let Some(phase) = self.phases.last_mut() {
            phase.acknowledged += 1;
        }
    }

    /// A group has read these.
    pub fn read(&mut self, group: usize, batch: &ConsumedRecords, now: Instant) {
        let partition = usize::try_from(batch.partition).unwrap_or(usize::MAX);
        let mut new = 0;
        for record in &batch.records {
            let value = record.value.as_deref().unwrap_or_default();
            let known = self.form.read(value).filter(|(producer, sequence)| {
                let key = self.form.key(*producer, *sequence);
                key.as_ref().map(<[u8; 8]>::as_slice) == record.key.as_deref()
            });
            let place = (partition, record.offset(&batch.header));
            let offsets = self.delivery.position(group, partition).unwrap_or(0)..place.1;
            if !offsets.is_empty() {
                let at_s = self.since_begun_s(now);
                self.gaps.push(Gap {
                    group,
                    partition,
                    offsets,
                    at_s,
                });
            }
            let seen = self.delivery.read(group, place, known);
            if let (Seen::New | Seen::OutOfOrder, Some((producer, sequence))) = (seen, known) {
                new += 1;
                self.record_latency(producer as usize, sequence, now, |phase| {
                    phase.groups.get_mut(group).map(|own| &mut own.read_after)
                });
            }
        }
        let phase = self.phases.last_mut();
        if let Some(own) = phase.and_then(|phase| phase.groups.get_mut(group)) {
            own.records += new;
        }
    }

    /// The result of a group, with the records that expired before it read them counted apart from missing ones.
    pub fn reading(&self, group: usize) -> ReadingResult {
        let mut result = self.delivery.judge(group);
        if let Some(retention) = &self.retention {
            let gaps = self.gaps.iter().filter(|gap| gap.group == group);
            let skipped =
                gaps.map(|gap| retention.expired(gap.partition, gap.offsets.clone(), gap.at_s));
            let not_reached = (0..).map_while(|partition| {
                let position = self.delivery.position(group, partition)?;
                Some(retention.expired(partition, position..i64::MAX, f64::INFINITY))
            });
            result.expired = result.unread.min(skipped.chain(not_reached).sum());
            result.unread -= result.expired;
        }
        result
    }

    /// Takes note of trouble in this phase.
    pub fn error(&mut self, what: String, records: u64) {
        if let Some(phase) = self.phases.last_mut() {
            phase.error(what, records);
        }
    }

    /// Takes note of how far each group is behind; the answer is the most.
    pub fn look_at_backlogs(&mut self) -> u64 {
        let Some(phase) = self.phases.last_mut() else {
            return 0;
        };
        let mut most = 0;
        for (group, own) in phase.groups.iter_mut().enumerate() {
            let backlog = self.delivery.backlog(group);
            own.backlog_max = own.backlog_max.max(backlog);
            most = most.max(backlog);
        }
        most
    }

    /// How records of this phase were acknowledged so far.
    pub fn latest(&self) -> LatencySummary {
        let phase = self.phases.last();
        phase.map_or_else(LatencySummary::default, |phase| {
            LatencySummary::of(&phase.acknowledged_after)
        })
    }

    /// Seconds from the start of the run until `now`.
    pub fn since_begun_s(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.begun).as_secs_f64()
    }

    /// Counts the time since a record was due, in the phase by which it was.
    fn record_latency(
        &mut self,
        producer: usize,
        sequence: u64,
        now: Instant,
        to: impl FnOnce(&mut PhaseFigures) -> Option<&mut Latencies>,
    ) {
        let now_s = self.since_begun_s(now);
        let schedule = self.schedules.get(producer);
        let Some(due) = schedule.and_then(|schedule| schedule.due(sequence)) else {
            return;
        };
        if let Some(latencies) = self.phases.get_mut(due.phase).and_then(to) {
            latencies.record(((now_s - due.at_s) * 1e6).max(0.0) as u64);
        }
    }
}

/// So many seconds later, or a year if that is sooner: nobody waits for what comes behind it.
fn later(since: Instant, seconds: f64) -> Instant {
    since + Duration::from_secs_f64(seconds.clamp(0.0, 365.0 * 86_400.0))
}
