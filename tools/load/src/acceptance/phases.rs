//! Takes the generators through the phases of a run, and records what happens.

use std::time::{Duration, Instant};

use corelog_analysis::acceptance::{
    BrokerUsage, Interval, Measurements, Percentiles, Phase, PhaseKind, PhaseResult,
};
use corelog_client::admin::AdminClient;
use corelog_tools::Error;
use corelog_tuning::workload::spans::Verification;
use indicatif::ProgressBar;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::brokers::{Snapshot, Zones};
use super::zone::Outage;
use crate::generators::sample::Sample;
use crate::generators::workers::Stage;
use crate::generators::{Coordinator, POLL_INTERVAL};

/// The approximate number of points in a plot of a long run.
const INTERVALS: f64 = 150.0;
/// The group has caught up when it is less than this far behind the schedule, in seconds.
const CAUGHT_UP_S: f64 = 0.5;
/// The zone stops this long after the steady phase, whose last records would otherwise meet the outage.
const OUTAGE_DELAY_S: f64 = 1.0;
/// After the load, the group is awaited until it makes no progress for this long. It exceeds the
/// producers' delivery timeout and the members' session timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

pub struct Run<'a> {
    coordinator: Coordinator,
    result: Measurements,
    bar: &'a ProgressBar,
    start: Instant,
    /// The time of the last sample, in seconds since the start.
    now_s: f64,
    /// The results since the last point of the timeline.
    interval: Sample,
}

impl<'a> Run<'a> {
    pub fn new(coordinator: Coordinator, result: Measurements, bar: &'a ProgressBar) -> Self {
        bar.set_length(result.plan.seconds() as u64);
        Self {
            coordinator,
            result,
            bar,
            start: Instant::now(),
            now_s: 0.0,
            interval: Sample::default(),
        }
    }

    pub async fn measure(
        mut self,
        admin: &AdminClient,
        zones: &Zones,
        outage: &mut Outage<'_>,
    ) -> Result<Measurements, Error> {
        // In the background, because a stopped broker makes a snapshot wait for its timeout.
        let request_snapshot = || {
            let admin = admin.clone();
            spawn_blocking(move || Snapshot::take(&admin))
        };
        let mut requests = vec![request_snapshot()];
        self.coordinator.poll(Stage::Running).await?;
        for phase in self.result.plan.phases() {
            self.run_phase(phase, outage).await?;
            requests.push(request_snapshot());
        }
        self.drain().await?;
        let mut result = self.result;
        add_totals(
            &mut result,
            self.coordinator.finish(Stage::Finishing).await?,
        );
        let mut snapshots = Vec::new();
        for request in requests {
            snapshots.push(request.await.unwrap_or_default());
        }
        for (phase, bounds) in result.phases.iter_mut().zip(snapshots.windows(2)) {
            phase.brokers = bounds[1].usage_since(&bounds[0]);
            if phase.phase.kind == PhaseKind::Peak {
                result.stopped_zones = snapshots[0].zones_stopped_in(bounds, zones);
            }
        }
        Ok(result)
    }

    async fn run_phase(&mut self, mut phase: Phase, outage: &mut Outage<'_>) -> Result<(), Error> {
        self.bar.set_message(phase.kind.name());
        let end = self.start + Duration::from_secs_f64(phase.start_s + phase.seconds);
        let since_s = self.now_s;
        let mut during = Sample::default();
        loop {
            sleep(POLL_INTERVAL.min(end.saturating_duration_since(Instant::now()))).await;
            outage.check()?;
            during.add(&self.sample().await?);
            if phase.kind == PhaseKind::Failover && self.now_s >= phase.start_s + OUTAGE_DELAY_S {
                outage.begin()?;
            }
            if phase.kind == PhaseKind::CatchUp
                && self.backlog() <= phase.records_per_s * CAUGHT_UP_S
            {
                phase.seconds = self.now_s - phase.start_s;
                self.result.catch_up_s = Some(phase.seconds);
                break;
            }
            if Instant::now() >= end {
                break;
            }
        }
        self.result.phases.push(PhaseResult {
            phase,
            acknowledged_per_s: during.acknowledged as f64 / (self.now_s - since_s),
            generator: self.coordinator.busiest(&during),
            // These are complete only after the run.
            ack_ms: None,
            end_to_end_ms: None,
            brokers: BrokerUsage::default(),
        });
        Ok(())
    }

    /// Records that are due and have not been consumed, including those that producers still hold.
    fn backlog(&self) -> f64 {
        let total = self.coordinator.total();
        let completed = total.acknowledged + total.errors;
        self.result.plan.scheduled_by(self.now_s) - completed as f64 + total.lag() as f64
    }

    async fn sample(&mut self) -> Result<Sample, Error> {
        self.now_s = self.start.elapsed().as_secs_f64();
        self.bar.set_position(self.now_s as u64);
        let sample = self.coordinator.poll(Stage::Running).await?;
        self.interval.add(&sample);
        let Measurements { plan, timeline, .. } = &mut self.result;
        let since_s = timeline.last().map_or(0.0, |last| last.at_s);
        let seconds = self.now_s - since_s;
        if seconds >= (plan.seconds() / INTERVALS).max(1.0) {
            let interval = std::mem::take(&mut self.interval);
            timeline.push(Interval {
                at_s: self.now_s,
                scheduled_per_s: (plan.scheduled_by(self.now_s) - plan.scheduled_by(since_s))
                    / seconds,
                acknowledged_per_s: interval.acknowledged as f64 / seconds,
                consumed_per_s: interval.consumed as f64 / seconds,
                lag: self.coordinator.total().lag(),
                ack_ms: Percentiles::of(&interval.all_acks()),
            });
        }
        Ok(sample)
    }

    /// Ends the load, and waits until the group has read all that was acknowledged.
    async fn drain(&mut self) -> Result<(), Error> {
        self.bar.set_message("verifying");
        let mut progress = 0;
        let mut progressed_at = Instant::now();
        while progressed_at.elapsed() < STALL_TIMEOUT {
            self.coordinator.poll(Stage::Draining).await?;
            let total = self.coordinator.total();
            let consumed: u64 = total
                .partitions
                .values()
                .map(|partition| partition.consumed.unsigned_abs())
                .sum();
            // The lag misses acknowledgments without an offset.
            if total.drained == self.coordinator.threads()
                && total.lag() == 0
                && consumed >= total.acknowledged
            {
                return Ok(());
            }
            if consumed > progress {
                progress = consumed;
                progressed_at = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
        self.result.notes.push(format!(
            "The group received nothing for {STALL_TIMEOUT:?}, so missing records may be unavailable rather than lost."
        ));
        Ok(())
    }
}

fn add_totals(result: &mut Measurements, total: Sample) {
    for phase in &mut result.phases {
        phase.ack_ms = total.ack.get(&phase.phase.kind).and_then(Percentiles::of);
        phase.end_to_end_ms = total
            .end_to_end
            .get(&phase.phase.kind)
            .and_then(Percentiles::of);
    }
    result.unacknowledged = total.errors;
    result.corrupt = total.corrupt;
    result.verification = Verification::of(&total.acknowledged_spans, total.read_spans);
    assert_eq!(
        result.verification.acknowledged, total.acknowledged,
        "every acknowledged record is in one span"
    );
    let first_fault = result.verification.first_fault.as_ref();
    result
        .notes
        .extend(first_fault.map(|fault| format!("First delivery fault: {fault}.")));
    result.notes.extend(
        total
            .first_error
            .map(|error| format!("First client error: {error}.")),
    );
}
