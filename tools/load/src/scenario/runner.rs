//! Sets the rates of a scenario's clients, collects what they observe, and writes the report.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::{
    GroupPhaseResult, GroupResult, Interval, LatencySummary, Phase, PhaseResult, SCENARIO_FORMAT,
    Scenario, ScenarioResult,
};
use corelog_client::admin::{AdminClient, AdminSettings};
use corelog_client::tokio::Client;
use corelog_client::wire::ErrorCode;
use corelog_tools::{Error, StopRequest};
use corelog_tuning::Latencies;
use corelog_tuning::workload::{DeliveryResult, Entry, Reader};
use tokio::time::timeout;

use super::audit::audit;
use super::load::ScenarioLoad;
use super::records::compaction_keys;
use super::retention::Retention;
use crate::connect;
use crate::generators::sample::Sample;
use crate::generators::workers::{Stage, wait_for_topic};
use crate::generators::{Coordinator, Generators, Target, VERSION};
use crate::machine::utc_now;
use crate::publish::durability;
use crate::schedule::{Rate, Rates};

/// How long the maximum rate is measured, after a warm-up.
const PROBE_WARM_UP: Duration = Duration::from_secs(4);
const PROBE_DURATION: Duration = Duration::from_secs(8);
/// The steady rate as a fraction of the maximum rate. A threefold peak still leaves 25% headroom.
const STEADY_RATE_FRACTION: f64 = 0.25;
/// How long the warm-up waits for consumers that receive nothing.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Clients are awaited until they make no progress for this long. It exceeds the producers' delivery timeout
/// and the members' session timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// Shorter than the time after which agents abandon a run that is not polled.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(10);
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
/// The approximate number of points in a plot of a long run.
const INTERVALS: f64 = 150.0;
const MB: f64 = 1e6;

/// The addresses and credentials of running brokers.
#[derive(Clone, Debug)]
pub struct RunningCluster {
    /// For the Kafka protocol.
    pub target: Target,
    /// The HTTP address of every broker. It may be empty, as for other Kafka brokers.
    pub http: Vec<String>,
    /// TLS and credentials for HTTP.
    pub admin: AdminSettings,
}

impl RunningCluster {
    /// A client that does not retry, because the brokers may be stopped on purpose.
    pub(super) fn admin_client(&self) -> AdminClient {
        let settings = AdminSettings {
            request_timeout: HTTP_TIMEOUT,
            retry_timeout: Duration::ZERO,
            ..self.admin.clone()
        };
        AdminClient::new(self.http.clone(), settings)
    }
}

/// Offsets that a group skipped, and when it did.
struct Gap {
    group: usize,
    partition: usize,
    offsets: Range<i64>,
    at_s: f64,
}

/// A phase that is being measured.
struct OpenPhase {
    /// Its index in the timetable, which also has the warm-up and the pauses.
    index: usize,
    result: PhaseResult,
    during: Sample,
    /// The highest lag of each group.
    lag_max: Vec<u64>,
}

/// The running clients of a scenario. Dropping this stops them.
///
/// The methods fail if a client cannot continue or an agent is lost. Violations are part of the [report](Self::report).
pub struct Runner {
    load: ScenarioLoad,
    coordinator: Coordinator,
    client: Client,
    stop: StopRequest,
    stage: Stage,
    started_at: Instant,
    /// The number of phases in the timetable, and the start of the last one in seconds.
    phases: usize,
    phase_start_s: f64,
    open_phase: Option<OpenPhase>,
    /// The index in the timetable of each of the report's phases.
    reported_phases: Vec<usize>,
    /// The results since the last point of the timeline.
    interval: Sample,
    retention: Option<Retention>,
    gaps: Vec<Gap>,
    /// The parts of the report that are known already.
    pub(super) result: ScenarioResult,
}

impl Runner {
    /// Connects the clients of `scenario` to `topic`, which must be empty. They are idle until the first phase.
    /// Each group is named after the topic, as in `TOPIC-GROUP`. `stop` ends the waits of all methods.
    ///
    /// # Errors
    /// If a client or an agent cannot connect.
    pub async fn start(
        mut scenario: Scenario,
        topic: &str,
        cluster: &RunningCluster,
        generators: &Generators,
        stop: &StopRequest,
    ) -> Result<Self, Error> {
        let target = &cluster.target;
        let mut client = connect(&target.bootstrap, &target.client).await?;
        wait_for_topic(&mut client, topic).await?;
        let durability = durability(&mut client, topic).await;
        let mut coordinator = Coordinator::connect(generators).await?;
        if scenario.load.one_client_per_thread {
            scenario.load.producers = coordinator.threads();
            for group in &mut scenario.groups {
                // A group has no use for more members than partitions.
                group.consumers = coordinator.threads().min(scenario.topic.partitions);
            }
        }
        let load = ScenarioLoad {
            topic: topic.to_owned(),
            scenario: scenario.clone(),
            admin: Some(cluster.admin_client()),
        };
        let cluster_id = client.metadata().cluster_id();
        coordinator.prepare(&load, target, cluster_id).await?;
        Ok(Self {
            retention: Retention::for_topic(&scenario.topic),
            result: ScenarioResult {
                format: SCENARIO_FORMAT,
                name: topic.to_owned(),
                created_at: utc_now(),
                corelog_version: VERSION.to_owned(),
                generators: coordinator.hosts().to_vec(),
                durability,
                scenario,
                ..ScenarioResult::default()
            },
            load,
            coordinator,
            client,
            stop: stop.clone(),
            stage: Stage::Running,
            started_at: Instant::now(),
            phases: 0,
            phase_start_s: 0.0,
            open_phase: None,
            reported_phases: Vec::new(),
            interval: Sample::default(),
            gaps: Vec::new(),
        })
    }

    /// The number of acknowledged records, as of the last poll.
    pub fn acknowledged(&self) -> u64 {
        self.total().acknowledged
    }

    /// The number of records that are due and have no outcome yet, as of the last poll.
    pub fn outstanding(&self) -> u64 {
        self.total().outstanding.max(0).cast_unsigned()
    }

    /// The acknowledgment latency of the current phase, as of the last poll.
    pub fn ack_latency(&self) -> LatencySummary {
        summarize(self.total().ack.get(&self.phases.saturating_sub(1)))
    }

    /// The lag of the slowest group, in records.
    pub(super) fn lag(&self) -> u64 {
        self.groups()
            .map(|group| self.lag_of(group))
            .max()
            .unwrap_or(0)
    }

    pub(super) fn total(&self) -> &Sample {
        self.coordinator.total()
    }

    fn groups(&self) -> Range<usize> {
        0..self.load.scenario.groups.len()
    }

    fn now_s(&self) -> f64 {
        self.started_at.elapsed().as_secs_f64()
    }

    /// The offset at which a group continues in a partition.
    fn position(&self, group: usize, partition: i32) -> i64 {
        let retention = self.retention.as_ref();
        let log_start = retention.map_or(0, |retention| retention.log_start(partition as usize));
        self.total().position(group, partition).max(log_start)
    }

    fn lag_of(&self, group: usize) -> u64 {
        let mut lag = 0;
        let mut passed = 0;
        for (partition, acknowledged) in &self.total().partitions {
            let position = self.position(group, *partition);
            lag += (acknowledged.end - position).max(0).cast_unsigned();
            passed += position.cast_unsigned();
        }
        // The offsets miss acknowledgments that had none.
        lag.max(self.acknowledged().saturating_sub(passed))
    }

    /// Collects what the clients have observed since the last poll.
    ///
    /// # Errors
    /// See [`Runner`].
    pub async fn poll(&mut self) -> Result<(), Error> {
        let groups_before = self.total().groups.iter();
        let positions = groups_before.map(|(group, observed)| (*group, observed.positions.clone()));
        let positions = positions.collect();
        let sample = self.coordinator.poll(self.stage).await?;
        self.track_retention(&sample, &positions);
        self.extend_timeline(&sample);
        let lags = Vec::from_iter(self.groups().map(|group| self.lag_of(group)));
        if let Some(phase) = &mut self.open_phase {
            phase.during.add(&sample);
            for (lag_max, lag) in phase.lag_max.iter_mut().zip(lags) {
                *lag_max = lag.max(*lag_max);
            }
        }
        Ok(())
    }

    /// Waits for the next poll, or at most for `limit`, and then polls.
    pub(super) async fn tick(&mut self, limit: Duration) -> Result<(), Error> {
        let delay = self.coordinator.poll_interval().min(limit);
        let _ = timeout(delay, self.stop.until_requested()).await;
        self.poll().await
    }

    /// `positions` has the offsets that each group had reached before `sample`, by partition.
    fn track_retention(
        &mut self,
        sample: &Sample,
        positions: &BTreeMap<usize, BTreeMap<i32, i64>>,
    ) {
        let now_s = self.now_s();
        let Some(retention) = &mut self.retention else {
            return;
        };
        for (partition, acknowledged) in &sample.partitions {
            let offset = acknowledged.end - 1;
            retention.acknowledge(*partition as usize, offset, acknowledged.first_due_s, now_s);
        }
        for entry in &sample.ledger.entries {
            if let Entry::Skipped(Reader::Group(group), partition, offsets) = entry {
                // Members on other threads have read the records before the group's position.
                let position = positions.get(group).and_then(|group| group.get(partition));
                self.gaps.push(Gap {
                    group: *group,
                    partition: *partition as usize,
                    offsets: offsets.start.max(position.copied().unwrap_or(0))..offsets.end,
                    at_s: now_s,
                });
            }
        }
    }

    fn extend_timeline(&mut self, sample: &Sample) {
        self.interval.add(sample);
        let at_s = self.now_s();
        let seconds = at_s - self.result.timeline.last().map_or(0.0, |last| last.at_s);
        if seconds < (self.load.scenario.seconds() / INTERVALS).max(1.0) {
            return;
        }
        let interval = std::mem::take(&mut self.interval);
        let completed = interval.acknowledged + interval.errors;
        let consumed: u64 = interval.groups.values().map(|group| group.consumed).sum();
        let point = Interval {
            at_s,
            scheduled_per_s: (completed as f64 + interval.outstanding as f64) / seconds,
            acknowledged_per_s: interval.acknowledged as f64 / seconds,
            consumed_per_s: consumed as f64 / seconds,
            lag: self.lag(),
            ack_latency: LatencySummary::from_latencies(&interval.all_acks()),
        };
        self.result.timeline.push(point);
    }

    /// Lets all producers publish at `publish`, without limits for the groups. The report omits such a phase.
    pub(super) async fn set_rate(&mut self, publish: Rate) -> Result<(), Error> {
        self.set_rates(Rates {
            publish,
            producers: self.load.scenario.load.producers,
            read: Vec::new(),
        })
        .await
    }

    async fn set_rates(&mut self, rates: Rates) -> Result<(), Error> {
        self.end_phase();
        if self.phases == 0 {
            self.started_at = Instant::now();
        }
        self.phases += 1;
        self.phase_start_s = self.now_s();
        // Until the groups have caught up again, records that they have not read prove nothing.
        self.result.is_interrupted = true;
        self.coordinator.begin_phase(rates);
        self.poll().await
    }

    /// Begins a phase of the report, which lasts until the next one or a pause. Its rates are multiples of the steady rate
    /// of [`Runner::warm_up`].
    ///
    /// # Errors
    /// See [`Runner`].
    pub async fn begin_phase(&mut self, phase: &Phase) -> Result<(), Error> {
        let scenario = &self.load.scenario;
        let steady = self.result.steady_records_per_s;
        let limits = scenario
            .groups
            .iter()
            .map(|group| phase.read.get(&group.name));
        let rates = Rates {
            publish: Rate::RecordsPerS(phase.publish * steady),
            producers: phase.producers.unwrap_or(scenario.load.producers),
            read: limits
                .map(|limit| limit.map(|limit| limit * steady))
                .collect(),
        };
        self.set_rates(rates).await?;
        self.open_phase = Some(OpenPhase {
            index: self.phases - 1,
            result: PhaseResult {
                name: phase.name.clone(),
                expect: phase.expect,
                start_s: self.phase_start_s,
                scheduled_records_per_s: phase.publish * steady,
                ..PhaseResult::default()
            },
            during: Sample::default(),
            lag_max: vec![0; self.groups().len()],
        });
        Ok(())
    }

    /// Adds the current phase to the report. Its latencies are added later, because they may still arrive.
    pub(super) fn end_phase(&mut self) -> Option<&mut PhaseResult> {
        let OpenPhase {
            index,
            mut result,
            during,
            lag_max,
        } = self.open_phase.take()?;
        let scenario = &self.load.scenario;
        result.seconds = self.now_s() - result.start_s;
        result.records_per_s = during.acknowledged as f64 / result.seconds;
        result.mb_per_s = result.records_per_s * scenario.load.record_bytes as f64 / MB;
        result.generator = self.coordinator.busiest(&during);
        for (group, spec) in scenario.groups.iter().enumerate() {
            let consumed = during.groups.get(&group).map_or(0, |group| group.consumed);
            let group_result = GroupPhaseResult {
                records_per_s: consumed as f64 / result.seconds,
                end_to_end_latency: LatencySummary::default(),
                backlog_max: lag_max[group],
                backlog_at_end: self.lag_of(group),
            };
            result.groups.insert(spec.name.clone(), group_result);
        }
        result.errors = during.messages;
        self.reported_phases.push(index);
        self.result.phases.push(result);
        self.result.phases.last_mut()
    }

    /// Applies load until every consumer has received records, and lets the groups consume them. Without a
    /// `steady` rate in records per second, it measures the maximum rate to choose one.
    ///
    /// # Errors
    /// Also if no record is acknowledged, or a stop is requested.
    pub async fn warm_up(&mut self, steady: Option<f64>) -> Result<(), Error> {
        self.result.is_steady_measured = steady.is_none();
        self.result.steady_records_per_s = match steady {
            Some(steady) => {
                self.set_rate(Rate::RecordsPerS(steady)).await?;
                self.run_until(JOIN_TIMEOUT, Self::is_warm).await?;
                steady
            }
            None => {
                self.set_rate(Rate::Max).await?;
                self.run_until(PROBE_WARM_UP, |_| false).await?;
                let before = self.acknowledged();
                self.run_until(PROBE_DURATION, |_| false).await?;
                let records = self.acknowledged() - before;
                records as f64 / PROBE_DURATION.as_secs_f64() * STEADY_RATE_FRACTION
            }
        };
        if self.acknowledged() == 0 && !self.stop.is_requested() {
            let error = self.total().messages.keys().next();
            return Err(Error::new(format!(
                "no records were acknowledged: {}",
                error.map_or("no broker responded", String::as_str)
            )));
        }
        // The records of the warm-up must not add load to the first phase.
        self.settle().await?;
        if self.stop.is_requested() {
            return Err(Error::new("interrupted before the first phase"));
        }
        Ok(())
    }

    /// Whether every consumer that can be assigned a partition has received records. Each join
    /// causes a rebalance, during which the group consumes nothing.
    fn is_warm(&self) -> bool {
        let scenario = &self.load.scenario;
        let members = scenario.groups.iter().map(|group| group.consumers);
        let expected: u32 = members
            .map(|count| count.min(scenario.topic.partitions))
            .sum();
        let active: u32 = self
            .total()
            .groups
            .values()
            .map(|group| group.active_members)
            .sum();
        active >= expected && self.acknowledged() > 0
    }

    async fn run_until(
        &mut self,
        limit: Duration,
        is_done: fn(&Self) -> bool,
    ) -> Result<(), Error> {
        let end = Instant::now() + limit;
        while !is_done(self) && Instant::now() < end && !self.stop.is_requested() {
            self.tick(end.saturating_duration_since(Instant::now()))
                .await?;
        }
        Ok(())
    }

    /// Waits until nothing is `remaining`. Returns `false` if it stops shrinking, or a stop is requested.
    async fn wait_for_none(&mut self, remaining: fn(&Self) -> u64) -> Result<bool, Error> {
        let mut remaining_min = u64::MAX;
        let mut progressed_at = Instant::now();
        while progressed_at.elapsed() < STALL_TIMEOUT && !self.stop.is_requested() {
            self.observe_retention().await;
            let remaining = remaining(self);
            if remaining == 0 {
                return Ok(true);
            }
            if remaining < remaining_min {
                remaining_min = remaining;
                progressed_at = Instant::now();
            }
            self.tick(Duration::MAX).await?;
        }
        Ok(false)
    }

    /// Fetches the log start offsets, and counts the stored records that had expired when the load paused.
    async fn observe_retention(&mut self) {
        let Some(retention) = &mut self.retention else {
            return;
        };
        let request = self.client.partition_offsets(&self.load.topic);
        // After a failed request the records still count as stored, and the caller retries.
        if let Ok(Ok(partitions)) = timeout(OFFSETS_TIMEOUT, request).await {
            let now_s = self.started_at.elapsed().as_secs_f64();
            for offsets in partitions {
                retention.observe(offsets.partition as usize, offsets.earliest, now_s);
            }
        }
        self.result.retention_overdue = retention.overdue(self.phase_start_s);
    }

    /// Ends the current phase. Returns whether every record that was due has got its outcome.
    ///
    /// # Errors
    /// See [`Runner`].
    pub async fn pause(&mut self) -> Result<bool, Error> {
        self.set_rate(Rate::RecordsPerS(0.0)).await?;
        self.wait_for_none(|runner| {
            let idle = runner.total().idle_producers.get(&(runner.phases - 1));
            let producers = runner.load.scenario.load.producers;
            let busy = producers.saturating_sub(idle.copied().unwrap_or(0));
            runner.outstanding() + u64::from(busy)
        })
        .await
    }

    /// Pauses, and waits until every group has read all retained records and the brokers have deleted the expired ones.
    pub(super) async fn settle(&mut self) -> Result<(), Error> {
        if !self.pause().await? && !self.stop.is_requested() {
            return Err(Error::new(format!(
                "{} records had no outcome for {STALL_TIMEOUT:?}; check the broker logs",
                self.outstanding()
            )));
        }
        let remaining = |runner: &Self| {
            let lags = runner.groups().map(|group| runner.lag_of(group));
            lags.sum::<u64>() + runner.result.retention_overdue
        };
        let is_settled = self.wait_for_none(remaining).await?;
        self.result.is_interrupted = self.stop.is_requested();
        if !is_settled && !self.result.is_interrupted && self.lag() > 0 {
            self.result.notes.push(format!(
                "A group received nothing for {STALL_TIMEOUT:?}, so missing records may be unavailable rather than lost."
            ));
        }
        Ok(())
    }

    /// Ends the load, lets the groups consume the remaining records, and stops the clients.
    ///
    /// # Errors
    /// See [`Runner`].
    pub async fn finish(&mut self) -> Result<(), Error> {
        self.stage = Stage::Draining;
        self.settle().await?;
        self.stop_clients().await
    }

    /// Stops the clients without waiting for the brokers. The outcome of pending records stays unknown.
    pub(super) async fn stop_clients(&mut self) -> Result<(), Error> {
        self.end_phase();
        self.stage = Stage::Finishing;
        self.coordinator.finish(self.stage).await
    }

    /// Reads the whole log and the committed offsets at `target`, for the report. The producers must be paused or stopped.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn audit(&mut self, target: &Target) -> Result<(), Error> {
        let audit = Box::pin(audit(target, &self.load, self.total())).await?;
        self.result.audit = Some(audit);
        Ok(())
    }

    /// Verifies the records of a group. Those that expired before it read them do not count as missing.
    fn verify(&self, group: usize) -> DeliveryResult {
        let keys = compaction_keys(&self.load.scenario);
        let mut result = self.total().ledger.verify(Reader::Group(group), keys);
        if let Some(retention) = &self.retention {
            let gaps = self.gaps.iter().filter(|gap| gap.group == group);
            let skipped =
                gaps.map(|gap| retention.expired(gap.partition, gap.offsets.clone(), gap.at_s));
            let not_reached = self.total().partitions.keys().map(|partition| {
                let position = self.total().position(group, *partition);
                retention.expired(*partition as usize, position..i64::MAX, f64::INFINITY)
            });
            let expired = result.unread.min(skipped.chain(not_reached).sum());
            result.expired += expired;
            result.unread -= expired;
        }
        result
    }

    /// Verifies and judges the run. It is complete after [`Runner::finish`].
    pub fn report(&self) -> ScenarioResult {
        let total = self.total();
        let mut result = self.result.clone();
        result.acknowledged = total.acknowledged;
        result.unacknowledged = total.errors;
        result.errors = total.messages.clone();
        result.lost_responses = total.lost_responses;
        for (code, count) in &total.produce_errors {
            let name = ErrorCode(*code).name();
            *result.produce_errors.entry(name).or_default() += count;
        }
        for (phase, index) in result.phases.iter_mut().zip(&self.reported_phases) {
            phase.ack_latency = summarize(total.ack.get(index));
        }
        for (group, spec) in self.load.scenario.groups.iter().enumerate() {
            let observed = total.groups.get(&group);
            for (phase, index) in result.phases.iter_mut().zip(&self.reported_phases) {
                let latencies = observed.and_then(|observed| observed.end_to_end.get(index));
                let group_result = phase.groups.entry(spec.name.clone()).or_default();
                group_result.end_to_end_latency = summarize(latencies);
            }
            result.groups.push(GroupResult {
                name: spec.name.clone(),
                delivery: self.verify(group),
                stale_commits: observed.map_or(0, |observed| observed.stale_commits),
            });
        }
        result.deleted_early = self.retention.as_ref().map_or(0, Retention::deleted_early);
        if result.is_interrupted {
            // The brokers had no time to delete them.
            result.retention_overdue = 0;
        }
        result.verdict = result.judge();
        result
    }
}

fn summarize(latencies: Option<&Latencies>) -> LatencySummary {
    latencies.map_or_else(LatencySummary::default, LatencySummary::from_latencies)
}
