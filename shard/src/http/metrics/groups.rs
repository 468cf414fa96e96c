//! Encodes the lag of groups and the state of share groups.

use std::fmt;

use corelog_engine::lag::catch_up_ms;
use corelog_engine::share::{ShareStatus, Stall};

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use super::group_lags::GroupMetrics;
use crate::counters::Counter;

/// A metric or label name, and its value in one partition.
type Field = (&'static str, fn(&ShareStatus) -> u64);

const STATES: [Field; 4] = [
    ("leased", |it| it.leased),
    ("retrying", |it| it.retrying),
    ("delayed", |it| it.delayed),
    ("dead_letter_pending", |it| it.dead_letters_pending),
];

const EVENTS: [Field; 12] = [
    ("delivered", |it| it.totals.delivered),
    ("redelivered", |it| it.totals.redelivered),
    ("acked", |it| it.totals.acked),
    ("nacked", |it| it.totals.nacked),
    ("lease_expired", |it| it.totals.leases_expired),
    ("dead_lettered", |it| it.totals.dead_lettered),
    ("skipped", |it| it.totals.skipped),
    ("expired", |it| it.totals.expired),
    ("redriven", |it| it.totals.redriven),
    ("redrive_ignored", |it| it.not_redriven.ignored),
    ("redrive_deferred", |it| it.not_redriven.deferred),
    ("redrive_expired", |it| it.not_redriven.expired),
];

/// The sums over the partitions of a subscription.
#[derive(Debug, Default)]
pub(super) struct ShareMetrics {
    states: [u64; STATES.len()],
    events: [u64; EVENTS.len()],
    paused_keys: u64,
    held_keys: u64,
}

impl ShareMetrics {
    pub(super) fn sum(statuses: &[&ShareStatus]) -> Self {
        let sum = |value: fn(&ShareStatus) -> u64| {
            statuses
                .iter()
                .map(|it| value(it))
                .fold(0, u64::saturating_add)
        };
        Self {
            states: STATES.map(|it| sum(it.1)),
            events: EVENTS.map(|it| sum(it.1)),
            paused_keys: sum(|it| it.paused_keys),
            held_keys: sum(|status| status.held_keys),
        }
    }
}

impl Snapshot {
    pub(super) fn groups(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let mut gauge = |name, help, value: fn(&GroupMetrics) -> Option<u64>| {
            out.gauges(
                name,
                help,
                self.group_lags
                    .series
                    .iter()
                    .filter_map(|it| Some((it.labels.clone(), value(it)?))),
            )
        };
        gauge(
            "corelog_group_lag_records",
            "Records that the group has not finished",
            |it| Some(it.records),
        )?;
        gauge(
            "corelog_group_lag_bytes",
            "Estimated size of the records that the group has not finished",
            |it| Some(it.bytes),
        )?;
        gauge(
            "corelog_group_lag_seconds",
            "Age of the oldest record that the group has not finished",
            |it| Some(it.age_ms? / 1_000),
        )?;
        gauge(
            "corelog_group_catch_up_seconds",
            "Time until the lag is zero at the current net rate",
            |it| Some(catch_up_ms(it.records, it.net_rate)?.div_ceil(1_000)),
        )?;
        gauge(
            "corelog_group_retention_used_percent",
            "Part of the topic's retention that the oldest unread record has used",
            |it| Some(it.retention_percent),
        )?;
        gauge(
            "corelog_share_paused_keys",
            "Keys and partitions that wait for a redrive or a skip",
            |it| Some(it.share.as_ref()?.paused_keys),
        )?;
        gauge(
            "corelog_share_held_keys",
            "Keys of added partitions that wait for their messages in an earlier partition",
            |group| Some(group.share.as_ref()?.held_keys),
        )?;
        out.gauges(
            "corelog_group_committed_offset",
            "The committed offset, or the oldest unfinished offset of a share group",
            self.group_lags.offsets.iter().filter_map(|it| {
                let mut labels = self.group_lags.series.get(it.series)?.labels.clone();
                labels.push(("partition", it.partition.to_string()));
                Some((labels, it.offset.get()))
            }),
        )?;
        out.gauges(
            "corelog_share_messages",
            "Messages of a share group, by state",
            self.share_samples("state", &STATES, |it| &it.states),
        )?;
        out.counters(
            "corelog_share_events",
            "Deliveries and their outcomes",
            self.share_samples("event", &EVENTS, |it| &it.events),
        )?;
        out.gauges(
            "corelog_share_stalled_partitions",
            "Partitions of share groups on this broker that deliver no new messages",
            Stall::ALL.map(|stall| {
                let stalls = self.cores.iter().flat_map(|(_, core)| &core.share_stalls);
                (
                    vec![("reason", stall.name().to_owned())],
                    stalls.filter(|it| **it == stall).count() as u64,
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
            "corelog_share_returned_leases",
            "Leases with messages that could not be sent to the worker",
            self.counter_samples(|counter| (counter == Counter::LeaseReturned).then(Vec::new)),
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
                    let mut labels = group.labels.clone();
                    labels.push((label, String::from(*name)));
                    (labels, *value)
                })
        })
    }
}
