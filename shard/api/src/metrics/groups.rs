//! Encodes the lag of groups and the state of share groups.

use std::fmt;

use corelog_engine::lag::catch_up_ms;
use corelog_engine::share::{ShareStatus, Stall};
use corelog_engine::trace::Wait;

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use super::group_lags::GroupMetrics;
use super::tenant_series::TenantSeries;
use crate::counters::Counter;

/// A metric or label name, and its value in one partition.
type Field = (&'static str, fn(&ShareStatus) -> u64);

const STATES: [Field; 4] = [
    ("leased", |status| status.leased),
    ("retrying", |status| status.retrying),
    ("delayed", |status| status.delayed),
    ("dead_letter_pending", |status| status.dead_letters_pending),
];

const EVENTS: [Field; 13] = [
    ("delivered", |status| status.totals.delivered),
    ("redelivered", |status| status.totals.redelivered),
    ("acked", |status| status.totals.acked),
    ("nacked", |status| status.totals.nacked),
    ("lease_expired", |status| status.totals.leases_expired),
    ("dead_lettered", |status| status.totals.dead_lettered),
    ("skipped", |status| status.totals.skipped),
    ("expired", |status| status.totals.expired),
    ("redriven", |status| status.totals.redriven),
    ("discarded", |status| status.totals.discarded.unwrap_or(0)),
    ("redrive_ignored", |status| status.not_redriven.ignored),
    ("redrive_deferred", |status| status.not_redriven.deferred),
    ("redrive_expired", |status| status.not_redriven.expired),
];

/// The sums over the partitions of a subscription.
#[derive(Debug, Default)]
pub(super) struct ShareMetrics {
    states: [u64; STATES.len()],
    events: [u64; EVENTS.len()],
    pub paused_keys: u64,
    /// Those of them that wait at a gap.
    pub gaps: u64,
    pub held_keys: u64,
    lane_bytes: u64,
    /// The dead letters that have not been redriven, including those that have since been deleted.
    pub unredriven: u64,
    pub skipped: u64,
    /// When a partition last lost messages without stopping at a gap, in milliseconds since the Unix epoch.
    pub passed_loss_at_ms: Option<u64>,
    pub stalls: Vec<Stall>,
    /// Whether the copies or the dead letters of a partition make it refuse publishes.
    pub refuses_publishes: bool,
}

impl ShareMetrics {
    pub(super) fn sum(statuses: &[&ShareStatus]) -> Self {
        let sum = |value: fn(&ShareStatus) -> u64| {
            statuses
                .iter()
                .map(|status| value(status))
                .fold(0, u64::saturating_add)
        };
        Self {
            states: STATES.map(|(_, value)| sum(value)),
            events: EVENTS.map(|(_, value)| sum(value)),
            paused_keys: sum(|status| status.paused_keys),
            gaps: sum(|status| status.gaps),
            held_keys: sum(|status| status.held_keys),
            lane_bytes: sum(|status| status.lane_bytes),
            unredriven: sum(|status| status.totals.unredriven()),
            skipped: sum(|status| status.totals.skipped),
            passed_loss_at_ms: statuses
                .iter()
                .filter_map(|status| status.passed_loss_at_ms)
                .max(),
            refuses_publishes: statuses.iter().any(|status| status.refuses_publishes),
            stalls: Stall::ALL
                .into_iter()
                .filter(|stall| statuses.iter().any(|status| status.stall == Some(*stall)))
                .collect(),
        }
    }
}

impl TenantSeries {
    pub(super) fn groups(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let mut gauge = |name, help, value: fn(&GroupMetrics) -> Option<u64>| {
            out.gauges(
                name,
                help,
                self.group_lags
                    .series
                    .iter()
                    .filter_map(|metrics| Some((metrics.labels(), value(metrics)?))),
            )
        };
        gauge(
            "corelog_group_lag_records",
            "Records that the group has not finished",
            |metrics| Some(metrics.records),
        )?;
        gauge(
            "corelog_group_ready_records",
            "Records that workers could start now, without those that are leased, delayed or behind their key",
            |metrics| Some(metrics.backlog.ready),
        )?;
        gauge(
            "corelog_group_held_bytes",
            "Estimated size of the records that are older than retention.ms, and are kept because the group has not finished them",
            |metrics| Some(metrics.held_bytes.unwrap_or(0)),
        )?;
        gauge(
            "corelog_group_lag_bytes",
            "Estimated size of the records that the group has not finished",
            |metrics| Some(metrics.bytes),
        )?;
        gauge(
            "corelog_group_lag_seconds",
            "Age of the oldest record that the group has not finished",
            |metrics| Some(metrics.age_ms? / 1_000),
        )?;
        gauge(
            "corelog_group_catch_up_seconds",
            "Time until the lag without paused keys is zero at the current net rate; absent unless it shrinks",
            |metrics| {
                let paused = metrics.backlog.waiting_for(Wait::Paused);
                let time_ms = catch_up_ms(metrics.records, paused, metrics.net_rate);
                Some(time_ms?.div_ceil(1_000))
            },
        )?;
        gauge(
            "corelog_group_retention_used_percent",
            "Part of the topic's retention that the oldest unread record has used; from 100, unread records can be deleted",
            |metrics| Some(metrics.retention_percent),
        )?;
        gauge(
            "corelog_group_expired_records",
            "Records that the topic removed before the group had finished them; for a consumer group that retention does not wait for, until it commits a later offset",
            |metrics| Some(metrics.expired_records),
        )?;
        gauge(
            "corelog_share_paused_keys",
            "Keys and partitions that wait for a redrive or a skip",
            |metrics| Some(metrics.share.as_ref()?.paused_keys),
        )?;
        gauge(
            "corelog_share_held_keys",
            "Keys of added partitions that wait for their messages in an earlier partition",
            |group| Some(group.share.as_ref()?.held_keys),
        )?;
        gauge(
            "corelog_share_lane_bytes",
            "Size of the messages that a share group stores because they wait for their key",
            |group| Some(group.share.as_ref()?.lane_bytes),
        )?;
        out.gauges(
            "corelog_group_committed_offset",
            "The committed offset, or the oldest unfinished offset of a share group",
            self.group_lags.offsets.iter().filter_map(|offset| {
                let mut labels = self.group_lags.series.get(offset.series)?.labels();
                labels.push(("partition", offset.partition.to_string()));
                Some((labels, offset.offset.get()))
            }),
        )?;
        out.gauges(
            "corelog_share_messages",
            "Messages of a share group that are `leased`, `retrying`, `delayed` or `dead_letter_pending`",
            self.share_samples("state", &STATES, |share| &share.states),
        )?;
        out.counters(
            "corelog_share_events",
            "Deliveries and their outcomes, such as `acked`, `dead_lettered` or `expired` (removed before they were finished); survives restarts",
            self.share_samples("event", &EVENTS, |share| &share.events),
        )
    }

    fn share_samples(
        &self,
        label: &'static str,
        fields: &'static [Field],
        values: fn(&ShareMetrics) -> &[u64],
    ) -> impl Iterator<Item = (Labels, u64)> {
        self.group_lags.series.iter().flat_map(move |group| {
            group
                .share
                .iter()
                .flat_map(values)
                .zip(fields)
                .map(move |(value, (name, _))| {
                    let mut labels = group.labels();
                    labels.push((label, String::from(*name)));
                    (labels, *value)
                })
        })
    }
}

impl Snapshot {
    pub(super) fn deliveries(&self, out: &mut Exposition<'_>) -> fmt::Result {
        out.gauges(
            "corelog_share_stalled_partitions",
            "Partitions of share groups on this broker that deliver no new messages",
            Stall::ALL.map(|stall| {
                let stalls = self.cores.iter().flat_map(|(_, core)| &core.share_stalls);
                (
                    vec![("reason", stall.name().to_owned())],
                    stalls.filter(|other| **other == stall).count() as u64,
                )
            }),
        )?;
        out.gauges(
            "corelog_share_memory_bytes",
            "Memory used by the state of share groups",
            self.by_core(|core| core.share_memory_bytes as u64),
        )?;
        out.counters(
            "corelog_duplicate_settlements",
            "Settlements that repeated an earlier outcome",
            self.by_core(|core| core.counters.duplicate_settlements),
        )?;
        out.counters(
            "corelog_share_pending_nacks",
            "Nacks that were answered before their messages were copied into the retry log",
            self.by_core(|core| core.counters.pending_nacks),
        )?;
        out.counters(
            "corelog_share_core_requests",
            "Requests that share fetches sent to the cores that lead their partitions",
            self.counter_samples(|counter| (counter == Counter::ShareCoreRequest).then(Vec::new)),
        )?;
        out.counters(
            "corelog_share_returned_leases",
            "Leases with messages that could not be sent to the worker",
            self.counter_samples(|counter| (counter == Counter::LeaseReturned).then(Vec::new)),
        )
    }
}
