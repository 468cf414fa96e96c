//! `GET /v1/attention`: decides what needs attention, and states each cause and remedy.
//!
//! Invariant: a finding has names and counts, but no keys, payloads or errors of messages. Operators receive those of all tenants.

use corelog_api::attention::{AttentionItem, AttentionKind, AttentionList, AttentionSeverity};
use corelog_engine::quota::TenantUsage;
use corelog_engine::share::Stall;
use corelog_engine::shell::ShellCommand;
use corelog_engine::tenant::{Quota, Quotas};
use corelog_engine::trace::Wait;

use super::HttpResponse;
use super::backlog::Backlog;
use super::cluster_health::ClusterHealth;
use crate::holds::{release_command, set_aside_remedy};
use crate::text::counted;

/// A younger lag is normal, because a Kafka consumer commits only every few seconds. In milliseconds.
const LAG_AGE_MS_MIN: u64 = 30_000;

/// The smallest lag that is reported if its age is unknown, in records.
const LAG_RECORDS_MIN: u64 = 1_000;

/// The part of the retention above which messages are about to expire, as in the alert `CorelogRetentionApproachesGroup`.
const RETENTION_PERCENT_MAX: u64 = 75;

/// The part of a quota from which it is reported, as in the alert `CorelogTenantAtQuota`. A throttled rate varies around its limit.
const QUOTA_PERCENT_MIN: u64 = 90;

/// For how many hours a loss is reported if a share group has continued past it. No command resolves such a loss.
const PASSED_LOSS_HOURS: u64 = 24;

/// The remedy for a lag that has messages for further workers.
const ADD_WORKERS: &str = "start the missing consumers, or add more; delete an abandoned group";

/// The remedy for one that has none.
const SPEED_UP: &str = "the workers already hold every message that is ready; make them faster, or spread the messages of an ordered topic over more keys";

/// The state of a group on one topic.
#[derive(Clone, Debug, Default)]
pub struct GroupFigures<'a> {
    /// The tenant of both.
    pub tenant: &'a str,
    /// The group.
    pub group: &'a str,
    /// The topic.
    pub topic: &'a str,
    /// Whether the caller belongs to another tenant, and therefore cannot see keys or dead letters.
    pub is_foreign: bool,
    /// The lag.
    pub records: u64,
    /// What those wait for.
    pub backlog: Backlog,
    /// The age of the oldest of all records.
    pub age_ms: Option<u64>,
    /// Records per second by which the lag shrinks.
    pub net_rate: Option<f64>,
    /// The part of the topic's retention that the oldest unread record has used.
    pub retention_percent: u64,
    /// The size of the expired records that retention keeps for the group, in bytes.
    pub held_bytes: Option<u64>,
    /// Whether a partition refuses publishes because of them.
    pub refuses_publishes: bool,
    /// Whether one does because of the group's retries, waiting messages or dead letters.
    pub sets_aside_too_much: bool,
    /// The records that the topic removed too early, in the partitions where the group has not continued since.
    pub lost_records: u64,
    /// The same in all partitions.
    pub total_lost_records: u64,
    /// The time since the group last lost messages without stopping at a gap, or continued past them.
    pub passed_loss_age_ms: Option<u64>,
    /// Whether an abandoned consumer group has lost its offsets to a limit, and has not returned since.
    pub is_evicted: bool,
    /// The keys and partitions that wait for a skip, because their next messages are lost.
    pub gaps: u64,
    /// The other keys and partitions that wait for a redrive or a skip.
    pub paused_keys: u64,
    /// The keys that wait for an earlier partition.
    pub held_keys: u64,
    /// The retained dead letters that have not been redriven, and that pause no key.
    pub dead_letters: u64,
    /// Why partitions deliver no new messages, without duplicates.
    pub stalls: &'a [Stall],
}

impl GroupFigures<'_> {
    /// The problem and the remedy of a lag that is old and does not shrink. Blocked messages are not part of it.
    fn lag(&self) -> Option<(String, &'static str)> {
        let Backlog { ready, leased, .. } = self.backlog;
        let queued = self.backlog.waiting_for(Wait::Queued);
        let has_obstacle = self.backlog.has_obstacle() || self.held_keys > 0;
        let records_min = match self.age_ms {
            Some(age_ms) if age_ms < LAG_AGE_MS_MIN => return None,
            Some(_) if !has_obstacle => 1,
            // The age may be that of a blocked message.
            _ => LAG_RECORDS_MIN,
        };
        let trend = match self.net_rate {
            Some(rate) if rate > 0.0 => return None,
            Some(rate) if rate < 0.0 => ", and the lag is growing",
            Some(_) => ", and not catching up",
            None => "",
        };
        let waiting = ready.saturating_add(queued);
        if waiting < records_min {
            return None;
        }
        if has_obstacle {
            // The queued messages may be behind the blocked ones, so only those that are ready call for workers.
            let lacks_workers = ready >= records_min || (ready > 0 && leased == 0);
            let problem = format!("{} ready for a worker{trend}", counted(ready, "message"));
            return lacks_workers.then_some((problem, ADD_WORKERS));
        }
        let behind = counted(waiting.saturating_add(leased), "message");
        let remedy = if ready == 0 && leased > 0 {
            SPEED_UP
        } else {
            ADD_WORKERS
        };
        Some((format!("{behind} behind{trend}"), remedy))
    }

    /// The problem and the remedy of a loss that the group has not passed yet.
    fn loss(&self) -> Option<(String, &'static str)> {
        let lost = format!(
            "has lost {}, which the topic removed before the group had finished",
            counted(self.lost_records, "message")
        );
        if self.gaps > 0 {
            let problem = format!(
                "{lost}; to keep order, delivery has stopped at {}",
                counted(self.gaps, "gap")
            );
            let remedy = "repair what depends on them, and pass each gap with `corelog group skip` and its --partition, or its --key if it has one; raise the retention with `corelog topic alter`";
            return Some((problem, remedy));
        }
        let remedy = "repair what depends on them, and continue with `corelog group reset --to earliest` and the --partition that has lost them; raise the retention with `corelog topic alter`, or delete an abandoned group";
        (self.lost_records > 0).then_some((lost, remedy))
    }

    /// Describes a recent loss that has not stopped the group.
    fn passed_loss(&self) -> Option<String> {
        let is_recent = self.passed_loss_age_ms? < PASSED_LOSS_HOURS * 3_600_000;
        is_recent.then(|| {
            format!(
                "has continued past messages that the topic removed within the last {PASSED_LOSS_HOURS} hours, and has lost {} since it subscribed",
                counted(self.total_lost_records, "message")
            )
        })
    }

    /// The command for the details of a finding that the caller may run.
    fn command(&self, kind: AttentionKind) -> String {
        let command = |name| ShellCommand::new(name).operand(self.group);
        let on_topic = |name| command(name).option("topic", self.topic);
        let command = match kind {
            _ if self.is_foreign => command("group describe").option("tenant", self.tenant),
            AttentionKind::PausedKeys => on_topic("group paused"),
            AttentionKind::Loss if self.gaps > 0 => on_topic("group paused"),
            AttentionKind::DeadLetters => on_topic("dlq list"),
            _ => command("group describe"),
        };
        command.to_string()
    }
}

/// The problem and the remedy of a stall, unless it ends by itself or is the consequence of another finding.
fn describe_stall(stall: Stall) -> Option<(String, &'static str)> {
    let effect = match stall {
        Stall::FailedMessage | Stall::Gap | Stall::Draining => return None,
        Stall::Outage => "delivery has slowed down",
        Stall::OrderChange => "the new order is not in effect",
        Stall::Paused
        | Stall::DeadLetterRate
        | Stall::DeadLetterTopic
        | Stall::StateLimit
        | Stall::DiskSpace
        | Stall::Unreadable => "delivery has stopped",
    };
    let wait = Wait::Stall(stall);
    Some((
        format!("{effect}, because {}", wait.cause()),
        wait.remedy()?,
    ))
}

fn finding(
    kind: AttentionKind,
    severity: AttentionSeverity,
    problem: String,
    remedy: &str,
) -> AttentionItem {
    AttentionItem {
        kind: kind.into(),
        severity: severity.into(),
        tenant: None,
        group: None,
        topic: None,
        problem,
        remedy: remedy.to_owned(),
        command: None,
    }
}

/// Collects the findings of one response.
#[derive(Debug, Default)]
pub struct Findings(Vec<AttentionItem>);

impl Findings {
    /// Adds the problems of the cluster.
    pub fn check_health(&mut self, health: ClusterHealth) {
        for (severity, (problem, remedy)) in health.into_problems() {
            self.0
                .push(finding(AttentionKind::Health, severity, problem, &remedy));
        }
    }

    /// Adds an alert on the metrics of a broker.
    pub fn add_alert(&mut self, is_page: bool, problem: String, remedy: &str) {
        let severity = if is_page {
            AttentionSeverity::Critical
        } else {
            AttentionSeverity::Warning
        };
        self.0
            .push(finding(AttentionKind::Alert, severity, problem, remedy));
    }

    /// Adds what keeps a group from finishing the messages of a topic.
    pub fn check_group(&mut self, figures: &GroupFigures<'_>) {
        use AttentionSeverity::{Critical, Warning};
        let mut add = |kind, severity, problem, remedy: &str| {
            self.0.push(AttentionItem {
                tenant: Some(figures.tenant.to_owned()),
                group: Some(figures.group.to_owned()),
                topic: Some(figures.topic.to_owned()),
                command: Some(figures.command(kind)),
                ..finding(kind, severity, problem, remedy)
            });
        };
        if figures.is_evicted {
            let problem = "was abandoned, and has lost its offsets to a limit on groups or offsets, so retention no longer waits for it";
            let remedy = "if the group is still needed, choose where it continues with `corelog group reset`, and raise groups_per_core_max or offsets_per_group_max; otherwise delete it";
            add(AttentionKind::Loss, Warning, problem.into(), remedy);
        } else if let Some((problem, remedy)) = figures.loss() {
            add(AttentionKind::Loss, Critical, problem, remedy);
        } else if let Some(problem) = figures.passed_loss() {
            let remedy = "unless they were deleted on purpose, publish them again from their origin, and raise the retention with `corelog topic alter`";
            add(AttentionKind::Loss, Warning, problem, remedy);
        }
        if figures.retention_percent > RETENTION_PERCENT_MAX {
            let problem = format!(
                "unread messages are about to expire: the oldest has used {}% of the topic's retention",
                figures.retention_percent
            );
            let remedy = "raise the retention with `corelog topic alter`, then let the group catch up; delete an abandoned group";
            add(AttentionKind::Expiry, Critical, problem, remedy);
        }
        if figures.sets_aside_too_much {
            let problem = "its retries, waiting messages or dead letters keep growing, and the topic refuses publishes because disk space is running out";
            let tenant = figures.is_foreign.then_some(figures.tenant);
            let remedy = set_aside_remedy(figures.group, tenant);
            add(
                AttentionKind::PublishesRefused,
                Critical,
                problem.into(),
                &remedy,
            );
        } else if let Some(bytes) = figures.held_bytes {
            let held = format!(
                "holds up to {} MiB that retention would otherwise delete",
                bytes.div_ceil(1 << 20)
            );
            let remedy = format!(
                "let the group catch up, or delete it if it is abandoned; to give the messages up, run {}",
                release_command(figures.group, figures.is_foreign.then_some(figures.tenant))
            );
            if figures.refuses_publishes {
                let problem = format!(
                    "{held}, and the topic refuses publishes because disk space is running out"
                );
                add(AttentionKind::PublishesRefused, Critical, problem, &remedy);
            } else {
                add(AttentionKind::HeldData, Warning, held, &remedy);
            }
        }
        if figures.paused_keys > 0 {
            // Like the list of paused keys, this counts only the messages behind the dead-lettered ones.
            let paused = figures.backlog.waiting_for(Wait::Paused);
            let mut problem = format!(
                "{} after a failure",
                counted(figures.paused_keys, "paused key")
            );
            if let behind @ 1.. = paused.saturating_sub(figures.paused_keys) {
                problem += &format!(", with at least {} waiting", counted(behind, "message"));
            }
            let remedy = Wait::Paused.remedy().unwrap_or_default();
            add(AttentionKind::PausedKeys, Warning, problem, remedy);
        }
        for (problem, remedy) in figures.stalls.iter().copied().filter_map(describe_stall) {
            add(AttentionKind::Stall, Warning, problem, remedy);
        }
        if figures.dead_letters > 0 {
            let problem = format!(
                "{} not redriven",
                counted(figures.dead_letters, "dead letter")
            );
            let remedy = "fix the cause and run `corelog dlq redrive`, or give them up with `corelog dlq discard`";
            add(AttentionKind::DeadLetters, Warning, problem, remedy);
        }
        if let Some((problem, remedy)) = figures.lag() {
            add(AttentionKind::Lag, Warning, problem, remedy);
        }
    }

    /// Adds one finding for all the quotas that a tenant has nearly or fully used.
    pub fn check_quotas(&mut self, tenant: &str, quotas: &Quotas, usage: &TenantUsage) {
        let mut severity = AttentionSeverity::Warning;
        let mut reached = Vec::new();
        for (quota, &limit) in quotas {
            let used = usage.get(quota).map_or(0, |usage| usage.used);
            // A limit of zero without usage only switches a feature off.
            if used == 0 || used.saturating_mul(100) < limit.saturating_mul(QUOTA_PERCENT_MIN) {
                continue;
            }
            if *quota == Quota::StoredBytes && used >= limit {
                severity = AttentionSeverity::Critical;
            }
            reached.push(format!("{} ({used} of {limit})", quota.name()));
        }
        if reached.is_empty() {
            return;
        }
        let problem = format!("at or near the quota {}", reached.join(", "));
        let remedy = "reduce the usage, or raise the limit with `corelog quota set`";
        self.0.push(AttentionItem {
            tenant: Some(tenant.to_owned()),
            command: Some(
                ShellCommand::new("tenant describe")
                    .operand(tenant)
                    .to_string(),
            ),
            ..finding(AttentionKind::Quota, severity, problem, remedy)
        });
    }

    /// States that groups were not examined, so that their absence is not taken for health.
    pub fn note_excess_groups(&mut self) {
        self.0.push(finding(
            AttentionKind::Incomplete,
            AttentionSeverity::Info,
            String::from("some groups were not examined, because there are too many"),
            "check them with `corelog group describe`",
        ));
    }

    /// Reports groups whose state could not be read. This is the first sign of an outage that the health does not show yet.
    pub fn note_unavailable_groups(&mut self) {
        self.0.push(finding(
            AttentionKind::Incomplete,
            AttentionSeverity::Warning,
            String::from("some groups were not examined, because their partitions or coordinators are unavailable or slow"),
            "check `corelog cluster health`, and look again in a few seconds",
        ));
    }

    /// The number of findings.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// 200 with the findings, the most severe first.
    pub fn response(self) -> HttpResponse {
        let mut findings = self.0;
        findings.sort_by_key(|finding| finding.severity.known());
        HttpResponse::json(200, &AttentionList { findings })
    }
}

#[cfg(test)]
mod tests {
    use corelog_engine::share::ShareStatus;

    use super::*;

    const OLD: Option<u64> = Some(LAG_AGE_MS_MIN);

    #[test]
    fn lag_is_reported_if_it_is_old_and_does_not_shrink() {
        for (records, age_ms, net_rate, expected) in [
            (5, OLD, None, Some("5 messages behind")),
            (
                1,
                OLD,
                Some(-1.0),
                Some("1 message behind, and the lag is growing"),
            ),
            (
                5,
                OLD,
                Some(0.0),
                Some("5 messages behind, and not catching up"),
            ),
            (5, OLD, Some(1.0), None),
            (50_000, Some(LAG_AGE_MS_MIN - 1), Some(-1.0), None),
            (5, None, None, None),
        ] {
            let figures = GroupFigures {
                backlog: Backlog::of_consumers(records, 0),
                age_ms,
                net_rate,
                ..GroupFigures::default()
            };
            let problem = figures.lag().map(|(problem, _)| problem);
            assert_eq!(problem.as_deref(), expected, "{figures:?}");
        }
    }

    /// The lag finding of a partition with 5,000 old messages that have been read, and 5,000 that have not.
    fn lag_with(
        change: impl FnOnce(&mut ShareStatus),
        unstable: u64,
    ) -> Option<(String, &'static str)> {
        let mut status = ShareStatus {
            unfinished: 5_000,
            ..ShareStatus::default()
        };
        change(&mut status);
        let figures = GroupFigures {
            backlog: Backlog::of_share(&status, 5_000, unstable),
            held_keys: status.held_keys,
            age_ms: OLD,
            ..GroupFigures::default()
        };
        figures.lag()
    }

    #[test]
    fn blocked_messages_are_no_lag() {
        let obstacles: [fn(&mut ShareStatus); 5] = [
            |status| (status.paused_keys, status.paused_messages) = (1, 5_000),
            |status| status.retrying = 1,
            |status| status.delayed = 1,
            |status| status.held_keys = 1,
            |status| (status.retrying, status.leased, status.ready) = (1, 8, 2),
        ];
        for obstacle in obstacles {
            assert_eq!(lag_with(obstacle, 0), None);
        }
        for stall in Stall::ALL
            .into_iter()
            .filter(|stall| Wait::of_new_messages(*stall).is_some())
        {
            let stop =
                |status: &mut ShareStatus| (status.stall, status.retrying) = (Some(stall), 1);
            assert_eq!(lag_with(stop, 0), None, "{stall:?}");
        }
        assert_eq!(
            lag_with(|status| status.stall = Some(Stall::Paused), 0),
            None
        );
        assert_eq!(lag_with(|status| status.unfinished = 0, 5_000), None);
    }

    #[test]
    fn workers_are_advised_only_for_messages_that_they_could_start() {
        assert_eq!(
            lag_with(|status| (status.retrying, status.ready) = (1, 99), 0),
            Some(("99 messages ready for a worker".into(), ADD_WORKERS))
        );
        assert_eq!(
            lag_with(|status| status.leased = 1, 0),
            Some(("10000 messages behind".into(), SPEED_UP))
        );
    }

    #[test]
    fn deferred_change_of_order_is_reported_with_a_remedy() {
        let finding = describe_stall(Stall::OrderChange);
        assert!(finding.is_some_and(|(problem, remedy)| {
            problem.starts_with("the new order is not in effect")
                && remedy.contains("corelog group paused")
        }));
    }

    #[test]
    fn alerts_have_the_same_thresholds() {
        let alerts = include_str!("../../../docs/monitoring/alerts.yaml");
        let quota_ratio = QUOTA_PERCENT_MIN as f64 / 100.0;
        for comparison in [
            format!("(corelog_group_retention_used_percent) > {RETENTION_PERCENT_MAX}\n"),
            format!("(corelog_tenant_quota_usage) > {quota_ratio} * "),
        ] {
            assert!(alerts.contains(&comparison), "no alert has {comparison}");
        }
    }

    #[test]
    fn name_of_a_group_cannot_change_the_command() {
        for (group, expected) in [
            ("a;$(b)", "corelog group paused 'a;$(b)' --topic t"),
            (
                "--http=other",
                "corelog group paused --topic t -- --http=other",
            ),
        ] {
            let figures = GroupFigures {
                group,
                topic: "t",
                ..GroupFigures::default()
            };
            assert_eq!(figures.command(AttentionKind::PausedKeys), expected);
        }
    }
}
