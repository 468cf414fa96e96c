//! Judges the run of a scenario.

use corelog_tuning::quantity::format_number;
use corelog_tuning::workload::DeliveryResult;
use serde::Serialize;

use super::{Busiest, Expectation, PhaseResult, ScenarioResult, Style};

/// A generator thread that runs or waits for a CPU for this share of the time limits the load.
pub const GENERATOR_SATURATION: f64 = 0.9;
/// A core that is busy for this share of the time delays its requests.
const CORE_SATURATION: f64 = 0.85;
/// A drive that is busy for less than this share of the time is not the limit.
const DRIVE_SATURATION: f64 = 0.8;
/// A host on which tasks wait for a CPU for this share of the time is overloaded.
const PRESSURE_HIGH: f64 = 0.25;
/// This share of steal time dominates the latency.
const STEAL_HIGH: f64 = 0.05;

/// One condition that a run must meet.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// What is required.
    pub name: String,
    /// Whether it held.
    pub passed: bool,
    /// What was measured.
    pub measured: String,
}

impl Check {
    fn new(name: impl Into<String>, passed: bool, measured: String) -> Self {
        Self {
            name: name.into(),
            passed,
            measured,
        }
    }
}

/// The conclusion of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Verdict {
    /// Whether all checks passed.
    pub passed: bool,
    /// Describes each check that failed.
    pub violations: Vec<String>,
    /// Whether a generator, and not the cluster, limited the first phase that missed a target.
    pub generator_limited: bool,
    /// What limited that phase, or what was closest to its limit at the highest rate.
    pub bottleneck: String,
    /// The conditions.
    pub checks: Vec<Check>,
}

impl ScenarioResult {
    /// Judges the measurements.
    pub fn judge(&self) -> Verdict {
        let mut checks = self.publish_checks();
        checks.extend(self.storage_checks());
        checks.extend(self.phases.iter().flat_map(PhaseResult::checks));
        if self.is_interrupted
            && self
                .scenario
                .phases
                .iter()
                .any(|phase| phase.expect != Expectation::default())
        {
            let measured = "it was interrupted".to_owned();
            checks.insert(
                0,
                Check::new("All phases with targets are complete", false, measured),
            );
        }
        let failed = checks.iter().filter(|check| !check.passed);
        let violations: Vec<String> = failed
            .map(|check| format!("check failed: {} ({})", check.name, check.measured))
            .collect();
        let missed = self.phases.iter().find(|phase| phase.is_too_slow());
        Verdict {
            passed: violations.is_empty(),
            violations,
            generator_limited: missed.is_some_and(|phase| phase.limiting_generator().is_some()),
            bottleneck: match missed {
                Some(phase) => format!("In the {} phase, {}.", phase.name, phase.limit()),
                None => self.headroom(),
            },
            checks,
        }
    }

    fn publish_checks(&self) -> Vec<Check> {
        let (name, is_complete) = if self.scenario.must_acknowledge_all {
            ("Every record is acknowledged", self.unacknowledged == 0)
        } else {
            ("Records are acknowledged", true)
        };
        let measured = format!(
            "{} acknowledged, {} not",
            self.acknowledged, self.unacknowledged
        );
        let passed = is_complete && self.acknowledged > 0;
        let mut checks = vec![Check::new(name, passed, measured)];
        // The clients of the other styles report only errors that no failure of a broker explains.
        if self.scenario.load.style != Style::Application {
            let measured = format!("{:?}", self.errors);
            let passed = self.errors.is_empty();
            checks.push(Check::new("No client fails", passed, measured));
        }
        checks
    }

    fn storage_checks(&self) -> Vec<Check> {
        let mut checks = Vec::new();
        for group in &self.groups {
            let reader = format!("Group {}", group.name);
            if !self.is_interrupted {
                checks.push(completeness(&reader, &group.delivery));
            }
            checks.push(integrity(&reader, &group.delivery));
        }
        if let Some(audit) = &self.audit {
            checks.push(completeness("The audit", &audit.log));
            checks.push(integrity("The audit", &audit.log));
            checks.push(Check::new(
                "Acknowledged offset commits are stored",
                audit.lost_commits.is_empty(),
                format!("lost: {:?}", audit.lost_commits),
            ));
        }
        if self.scenario.topic.settings.contains_key("retention.ms") {
            checks.push(Check::new(
                "Retention deletes records on time",
                self.retention_overdue == 0 && self.deleted_early == 0,
                format!(
                    "{} deleted, {} too early, {} overdue",
                    self.removed_by_retention, self.deleted_early, self.retention_overdue
                ),
            ));
        }
        checks
    }

    fn headroom(&self) -> String {
        let phases = self.phases.iter();
        let peak = phases.max_by(|left, right| {
            let rate = left.scheduled_records_per_s;
            rate.total_cmp(&right.scheduled_records_per_s)
        });
        let closest = peak.and_then(|peak| {
            let resources = [
                ("thread", &peak.generator),
                ("core", &peak.brokers.core),
                ("drive", &peak.brokers.drive),
            ];
            let (resource, busiest) = resources
                .into_iter()
                .filter_map(|(resource, busiest)| Some((resource, busiest.as_ref()?)))
                .max_by(|(_, left), (_, right)| left.utilization.total_cmp(&right.utilization))?;
            let busiest = describe(resource, busiest);
            Some(format!(" In the {} phase, {busiest}.", peak.name))
        });
        format!("No target was missed.{}", closest.unwrap_or_default())
    }
}

fn completeness(reader: &str, delivery: &DeliveryResult) -> Check {
    let mut measured = format!(
        "{} read, {} again, {} expired, {} missing",
        delivery.records, delivery.redelivered, delivery.expired, delivery.unread
    );
    if let Some(first) = &delivery.first_unread
        && delivery.unread > 0
    {
        measured += &format!("; first in {first}");
    }
    let name = format!("{reader} reads every record");
    Check::new(name, delivery.unread == 0, measured)
}

fn integrity(reader: &str, delivery: &DeliveryResult) -> Check {
    let DeliveryResult {
        corrupt,
        duplicates,
        out_of_order,
        misplaced,
        ..
    } = *delivery;
    let mut measured = format!(
        "{corrupt} corrupt, {duplicates} stored twice, {out_of_order} out of order, {misplaced} misplaced"
    );
    if let Some(first) = &delivery.first_fault {
        measured += &format!("; first in {first}");
    }
    let passed = corrupt + duplicates + out_of_order + misplaced == 0;
    Check::new(
        format!("{reader} reads them intact and in order"),
        passed,
        measured,
    )
}

impl PhaseResult {
    fn ack_p99_ms(&self) -> Option<f64> {
        self.ack_latency.ms(|latency| latency.p99_us)
    }

    fn meets_latency_target(&self) -> bool {
        let target_ms = self.expect.ack_p99_ms;
        target_ms.is_none_or(|target_ms| self.ack_p99_ms().is_some_and(|ms| ms <= target_ms))
    }

    fn is_too_slow(&self) -> bool {
        !self.meets_latency_target() || (self.expect.drained && !self.is_drained)
    }

    fn checks(&self) -> Vec<Check> {
        let phase = &self.name;
        let mut checks = Vec::new();
        if let Some(target_ms) = self.expect.ack_p99_ms {
            let target_ms = format_number(target_ms);
            let name = format!("Ack p99 is at most {target_ms} ms: {phase}");
            let measured = match self.ack_p99_ms() {
                Some(ms) => format!("{} ms", format_number(ms)),
                None => "no records".to_owned(),
            };
            checks.push(Check::new(name, self.meets_latency_target(), measured));
        }
        if self.expect.drained {
            let measured = if self.is_drained {
                format!("after {} s", format_number(self.seconds))
            } else {
                "not in time".to_owned()
            };
            let name = format!("The backlog is consumed: {phase}");
            checks.push(Check::new(name, self.is_drained, measured));
        }
        if self.expect.zone_down {
            let measured = match self.stopped_zones.as_slice() {
                [] => "every zone was up at its start or end".to_owned(),
                zones => format!("zone {}", zones.join(", ")),
            };
            let name = format!("One zone is down: {phase}");
            checks.push(Check::new(name, self.stopped_zones.len() == 1, measured));
        }
        checks
    }

    /// A saturated generator does not excuse brokers that miss the target by their own measurement.
    fn limiting_generator(&self) -> Option<&Busiest> {
        let latencies = self.brokers.p99_ms.zip(self.expect.ack_p99_ms);
        let are_brokers_slow = latencies.is_some_and(|(p99_ms, target_ms)| p99_ms > target_ms);
        let thread = self.generator.as_ref()?;
        (thread.utilization >= GENERATOR_SATURATION && !are_brokers_slow).then_some(thread)
    }

    /// Explains why the phase was too slow.
    fn limit(&self) -> String {
        if let Some(thread) = self.limiting_generator() {
            return format!(
                "a generator was the limit, so the cluster may sustain more: {}. Add agents or CPUs for them",
                describe("thread", thread)
            );
        }
        let brokers = &self.brokers;
        if let Some(core) = at_least(&brokers.core, CORE_SATURATION) {
            return format!(
                "the brokers' CPUs were the limit: {}",
                describe("core", core)
            );
        }
        // A core that waits for a CPU looks idle, and notices completed writes late. Every stage is then long.
        if let Some(Busiest { host, utilization }) = at_least(&brokers.steal, STEAL_HIGH) {
            return format!(
                "the CPUs of the hosts were the limit: that of {host} had {:.0}% steal time. Use dedicated CPUs",
                utilization * 100.0
            );
        }
        if let Some(Busiest { host, utilization }) = at_least(&brokers.cpu_pressure, PRESSURE_HIGH)
        {
            return format!(
                "the CPUs of the hosts were the limit: on that of {host}, tasks waited for a CPU {:.0}% of the time. \
                 Move other processes away, or add CPUs",
                utilization * 100.0
            );
        }
        let target_ms = match self.expect.ack_p99_ms {
            Some(target_ms) if !self.meets_latency_target() => target_ms,
            _ => {
                return format!(
                    "the consumers did not catch up, and {}. Check the network and the quotas",
                    self.no_evidence()
                );
            }
        };
        let longest = brokers
            .stages
            .iter()
            .max_by(|left, right| left.p99_ms.total_cmp(&right.p99_ms));
        let (Some(stage), Some(p99_ms)) = (longest, brokers.p99_ms) else {
            return "no generator was saturated, and the brokers did not report their latency"
                .into();
        };
        if p99_ms < target_ms / 2.0 {
            return format!(
                "the brokers responded with a p99 of {} ms, so records waited elsewhere: check the network, the quotas and leader changes",
                format_number(p99_ms)
            );
        }
        let latency = format!(
            "the {} stage had a p99 of {} ms",
            stage.name,
            format_number(stage.p99_ms)
        );
        let is_dominant = stage.p99_ms >= p99_ms / 2.0;
        // A drive that is always busy may still accept more requests, so its stage must also be long.
        match (stage.name, at_least(&brokers.drive, DRIVE_SATURATION)) {
            ("collection" | "disk", Some(drive)) if is_dominant => format!(
                "the writes to the drives were the limit: {latency}, and {}",
                describe("drive", drive)
            ),
            ("replication", _) if is_dominant => {
                format!("the followers or the links to them were the limit: {latency}")
            }
            _ => format!("{latency}, but {}", self.no_evidence()),
        }
    }

    /// States that no resource can be blamed, with what was measured.
    fn no_evidence(&self) -> String {
        let percent = |busiest: &Option<Busiest>| match busiest {
            Some(busiest) => format!("{:.0}%", busiest.utilization * 100.0),
            None => "unknown".to_owned(),
        };
        format!(
            "the measurements show no bottleneck (busiest core {}, busiest drive {}, CPU pressure {}, steal time {})",
            percent(&self.brokers.core),
            percent(&self.brokers.drive),
            percent(&self.brokers.cpu_pressure),
            percent(&self.brokers.steal)
        )
    }
}

fn at_least(busiest: &Option<Busiest>, share: f64) -> Option<&Busiest> {
    busiest.as_ref().filter(|found| found.utilization >= share)
}

fn describe(resource: &str, Busiest { host, utilization }: &Busiest) -> String {
    format!(
        "a {resource} of {host} was {:.0}% busy",
        utilization * 100.0
    )
}
