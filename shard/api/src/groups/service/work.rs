//! The work that a group keeps in its retry logs, and that its offsets do not describe. A deletion, a reset and a switchover
//! keep at most the offsets, so they report this work first.

use std::collections::BTreeMap;

use corelog_engine::ids::TopicId;
use corelog_engine::share::{ShareStatus, SubscriptionKind};

use super::lag::{Lag, ShareStatuses};

/// The work of a group in one topic, or its sum over several.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    /// Messages that workers hold.
    pub leased: u64,
    /// Messages that wait for a retry, or that were redriven.
    pub retrying: u64,
    /// An estimate of the dead letters that still exist, and were neither redriven nor skipped.
    pub dead_letters: u64,
    /// Those of them that pause a key or a partition.
    pub pausing: u64,
    /// The losses at which a key or a partition waits.
    pub gaps: u64,
    /// Whether the figures omit a retry log, because it is unavailable.
    pub is_incomplete: bool,
}

impl Work {
    /// The sum over the topics of a group.
    pub fn total(topics: &BTreeMap<String, Self>) -> Self {
        topics.values().fold(Self::default(), |sum, work| Self {
            leased: sum.leased.saturating_add(work.leased),
            retrying: sum.retrying.saturating_add(work.retrying),
            dead_letters: sum.dead_letters.saturating_add(work.dead_letters),
            pausing: sum.pausing.saturating_add(work.pausing),
            gaps: sum.gaps.saturating_add(work.gaps),
            is_incomplete: sum.is_incomplete || work.is_incomplete,
        })
    }
}

impl Lag<'_> {
    /// The work in `logs`, which belong to a group of the viewed tenant, by the name of their topic.
    pub async fn work(self, group: &str, logs: &ShareStatuses) -> BTreeMap<String, Work> {
        let mut by_topic = BTreeMap::<TopicId, Vec<_>>::new();
        // The messages of a shadow group are copies, whose originals remain dead letters.
        for (id, log) in logs {
            if log.kind != SubscriptionKind::Shadow {
                by_topic.entry(id.topic).or_default().push(&log.status);
            }
        }
        let mut topics = BTreeMap::new();
        for (id, statuses) in by_topic {
            let name = self.service.catalog(|catalog| {
                let topic = catalog.unaudited().topic(id);
                topic.map(|topic| topic.name.clone())
            });
            // The topic has been deleted since its logs were described.
            let Ok(name) = name else { continue };
            let sum = |value: fn(&ShareStatus) -> u64| {
                let known = statuses.iter().copied().flatten();
                known.map(value).fold(0, u64::saturating_add)
            };
            let pausing = sum(|status| status.paused_keys.saturating_sub(status.gaps));
            let others = self.open_dead_letters(
                (self.service.viewed_tenant(), group, &name),
                sum(|status| status.totals.unredriven()),
                pausing.saturating_add(sum(|status| status.totals.skipped)),
            );
            // Those that are pending are not in the dead-letter topic yet.
            let pending = sum(|status| status.dead_letters_pending);
            let work = Work {
                leased: sum(|status| status.leased),
                retrying: sum(|status| status.retrying),
                dead_letters: pausing.saturating_add(others.await).max(pending),
                pausing,
                gaps: sum(|status| status.gaps),
                is_incomplete: statuses.iter().any(|status| status.is_err()),
            };
            topics.insert(name, work);
        }
        topics
    }
}
