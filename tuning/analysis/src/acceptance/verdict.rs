//! Judges the measurements of an acceptance run.

use corelog_tuning::quantity::format_number;
use serde::Serialize;

use super::{Busiest, GENERATOR_SATURATION, Measurements, PhaseKind, PhaseResult};

/// A core that is busy for this share of the time delays its requests.
const CORE_SATURATION: f64 = 0.85;

/// One condition of the acceptance.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// What is required.
    pub name: String,
    /// Whether it held.
    pub passed: bool,
    /// What was measured.
    pub measured: String,
}

/// The conclusion of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// Whether all checks passed.
    pub passed: bool,
    /// Whether a generator, and not the cluster, limited the first phase that missed a target.
    pub generator_limited: bool,
    /// What limited that phase, or what was closest to its limit during the peak.
    pub bottleneck: String,
    /// The conditions.
    pub checks: Vec<Check>,
}

impl Measurements {
    /// Judges the run.
    pub fn verdict(&self) -> Verdict {
        let checks = self.checks();
        let of_kind = |kind| self.phases.iter().find(|result| result.phase.kind == kind);
        let slow = self
            .judged_phases()
            .find(|result| !self.meets_target(result));
        let missed = if self.catch_up_s.is_none() {
            slow.or(of_kind(PhaseKind::CatchUp))
        } else {
            slow
        };
        let bottleneck = match missed {
            Some(result) => format!(
                "In the {} phase, {}.",
                result.phase.kind.name(),
                self.limit(result)
            ),
            None => headroom(of_kind(PhaseKind::Peak)),
        };
        Verdict {
            passed: checks.iter().all(|check| check.passed),
            generator_limited: missed
                .and_then(|result| self.limiting_generator(result))
                .is_some(),
            bottleneck,
            checks,
        }
    }

    fn judged_phases(&self) -> impl Iterator<Item = &PhaseResult> {
        self.phases
            .iter()
            .filter(|result| result.phase.kind.has_target())
    }

    fn meets_target(&self, result: &PhaseResult) -> bool {
        result.ack_ms.is_some_and(|ack| ack.p99 <= self.target_ms)
    }

    fn checks(&self) -> Vec<Check> {
        let mut checks = Vec::new();
        let mut add = |name: &str, passed, measured| {
            checks.push(Check {
                name: name.to_owned(),
                passed,
                measured,
            })
        };
        for result in self.judged_phases() {
            let name = format!(
                "Ack p99 is at most {} ms: {}",
                format_number(self.target_ms),
                result.phase.kind.name()
            );
            let p99 = result
                .ack_ms
                .map(|ack| format!("{} ms", format_number(ack.p99)));
            add(
                &name,
                self.meets_target(result),
                p99.unwrap_or("no records".into()),
            );
        }
        let count = |records: u64| format_number(records as f64);
        let verified = &self.verification;
        add(
            "Every record is acknowledged",
            self.unacknowledged == 0 && verified.acknowledged > 0,
            format!(
                "{} acknowledged, {} not",
                count(verified.acknowledged),
                count(self.unacknowledged)
            ),
        );
        add(
            "Every acknowledged record is consumed intact",
            verified.missing == 0 && self.corrupt == 0,
            format!(
                "{} missing, {} corrupt",
                count(verified.missing),
                count(self.corrupt)
            ),
        );
        add(
            "Each key is in order",
            verified.out_of_order == 0,
            format!("{} reordered or stored twice", count(verified.out_of_order)),
        );
        let catch_up = self
            .catch_up_s
            .map(|seconds| format!("after {} s", format_number(seconds)));
        add(
            "The group catches up",
            catch_up.is_some(),
            catch_up.unwrap_or("not in time".into()),
        );
        if self.plan.stops_zone {
            let measured = match self.stopped_zones.as_slice() {
                [] => "every zone was up at its start or end".to_owned(),
                zones => format!("zone {}", zones.join(", ")),
            };
            add(
                "One zone is down during the peak",
                self.stopped_zones.len() == 1,
                measured,
            );
        }
        checks
    }

    /// A saturated generator does not excuse brokers that miss the target by their own measurement.
    fn limiting_generator<'a>(&self, result: &'a PhaseResult) -> Option<&'a Busiest> {
        let are_brokers_slow = result.brokers.p99_ms > Some(self.target_ms);
        let thread = result.generator.as_ref()?;
        (thread.utilization >= GENERATOR_SATURATION && !are_brokers_slow).then_some(thread)
    }

    fn limit(&self, result: &PhaseResult) -> String {
        if let Some(thread) = self.limiting_generator(result) {
            return format!(
                "a generator was the limit, so the cluster may sustain more: {}. Add agents or CPUs for them",
                describe("thread", thread)
            );
        }
        let brokers = &result.brokers;
        if let Some(core) = brokers
            .core
            .as_ref()
            .filter(|core| core.utilization >= CORE_SATURATION)
        {
            return format!(
                "the brokers' CPUs were the limit: {}",
                describe("core", core)
            );
        }
        if self.meets_target(result) {
            return "fetching was the limit, with CPU to spare: check the drives' read rate, the network and the quotas".into();
        }
        // A drive that is always busy may still accept more requests, so its latency decides.
        let longest = brokers
            .stages
            .iter()
            .max_by(|left, right| left.p99_ms.total_cmp(&right.p99_ms));
        let (Some(stage), Some(p99_ms)) = (longest, brokers.p99_ms) else {
            return "no generator was saturated, and the brokers did not report their latency"
                .into();
        };
        if p99_ms < self.target_ms / 2.0 {
            return format!(
                "the brokers responded with a p99 of {} ms, so records waited elsewhere: check the network, the quotas and leader changes",
                format_number(p99_ms)
            );
        }
        let resource = match stage.name {
            "queue" => "the brokers' CPUs",
            "replication" => "the followers or the links to them",
            _ => "the writes to the drives",
        };
        format!(
            "{resource} were the limit: the {} stage had a p99 of {} ms",
            stage.name,
            format_number(stage.p99_ms)
        )
    }
}

fn describe(resource: &str, Busiest { host, utilization }: &Busiest) -> String {
    format!(
        "a {resource} of {host} was {:.0}% busy",
        utilization * 100.0
    )
}

fn headroom(peak: Option<&PhaseResult>) -> String {
    let resources = peak.into_iter().flat_map(|peak| {
        [
            ("thread", &peak.generator),
            ("core", &peak.brokers.core),
            ("drive", &peak.brokers.drive),
        ]
    });
    let known = resources.filter_map(|(resource, busiest)| Some((resource, busiest.as_ref()?)));
    match known.max_by(|(_, left), (_, right)| left.utilization.total_cmp(&right.utilization)) {
        Some((resource, busiest)) => format!(
            "None at this load. Closest during the peak: {}.",
            describe(resource, busiest)
        ),
        None => "None at this load.".into(),
    }
}
