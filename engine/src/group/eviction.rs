//! Lets abandoned consumer groups give way to the limits on groups and offsets.
//!
//! An abandoned group does not count toward its tenant's quota of groups. At the limits of a core or of the group itself,
//! it is *evicted* from its topics: it loses their offsets, and its subscriptions stay to report that.
//!
//! Invariants:
//! 1. [`Unused`] has exactly the groups that are not [`Standing::InUse`].
//! 2. A tenant's requests evict a group of another tenant only once Kafka would have expired its offsets.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::id::GroupId;
use super::pending::Context;
use super::rebalance::Phase;
use super::request::OffsetToCommit;
use super::state::{Group, Standing};
use super::subscriptions::Usage;
use super::{Coordinator, GroupEffect, GroupEffects};
use crate::ids::{TenantId, TopicId};
use crate::metadata::Image;
use crate::time::Now;

/// The number of evicted groups that a coordinator keeps for one tenant. They count toward no limit on groups.
const EVICTED_MAX: usize = 32;

/// The groups of a coordinator that are not in use, each after the time of its [`Standing`].
#[derive(Debug, Default)]
pub(super) struct Unused {
    abandoned: ByTenant,
    evicted: ByTenant,
}

type ByTenant = BTreeMap<TenantId, BTreeSet<(u64, GroupId)>>;

/// An abandoned group that can make room. The least is evicted first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Evictable {
    has_commits: bool,
    is_foreign: bool,
    used_ms: u64,
    group: GroupId,
}

impl Unused {
    pub fn update(&mut self, group: &GroupId, from: Standing, to: Standing) {
        if from == to {
            return;
        }
        if let Some((groups, ms)) = self.index_of(from)
            && let Some(own) = groups.get_mut(&group.tenant)
        {
            own.remove(&(ms, group.clone()));
            if own.is_empty() {
                groups.remove(&group.tenant);
            }
        }
        if let Some((groups, ms)) = self.index_of(to) {
            groups
                .entry(group.tenant)
                .or_default()
                .insert((ms, group.clone()));
        }
    }

    fn index_of(&mut self, standing: Standing) -> Option<(&mut ByTenant, u64)> {
        match standing {
            Standing::InUse => None,
            Standing::Abandoned { used_ms } => Some((&mut self.abandoned, used_ms)),
            Standing::Evicted { at_ms } => Some((&mut self.evicted, at_ms)),
        }
    }

    pub fn count(&self, tenant: TenantId) -> usize {
        self.abandoned.get(&tenant).map_or(0, BTreeSet::len) + self.evicted(tenant)
    }

    pub fn evicted(&self, tenant: TenantId) -> usize {
        self.evicted.get(&tenant).map_or(0, BTreeSet::len)
    }

    pub fn all_evicted(&self) -> usize {
        self.evicted.values().map(BTreeSet::len).sum()
    }
}

impl Coordinator {
    /// The group that should make room first, for a request of `tenant` or for the memory of the core (invariant 2).
    pub fn evictable(&self, tenant: Option<TenantId>, now: Now) -> Option<Evictable> {
        let is_in_grace = self.clock.grace_remaining_ms(&self.settings, now) > 0;
        let oldest = self.unused.abandoned.values().filter_map(BTreeSet::first);
        let candidates = oldest.map(|(used_ms, group)| Evictable {
            has_commits: *used_ms > 0,
            is_foreign: tenant != Some(group.tenant),
            used_ms: *used_ms,
            group: group.clone(),
        });
        let is_permitted = |found: &Evictable| {
            let is_overdue =
                self.clock.age_ms(found.used_ms, now) >= self.settings.offsets_retention_ms;
            !found.has_commits || (!is_in_grace && (!found.is_foreign || is_overdue))
        };
        candidates.filter(is_permitted).min()
    }

    /// Evicts a result of [`Self::evictable`]. Returns about how much memory that will free, in bytes.
    pub fn evict(
        &mut self,
        evictable: &Evictable,
        image: &Image,
        now: Now,
        out: &mut GroupEffects,
    ) -> usize {
        let mut bytes = 0;
        self.with_group(&evictable.group, now, out, |group, ctx| {
            bytes = group.bytes;
            group.evict(image, ctx);
        });
        let evicted = self.unused.evicted.get(&evictable.group.tenant).into_iter();
        let excess = evicted.flat_map(|groups| groups.iter().rev().skip(EVICTED_MAX));
        for (_, name) in Vec::from_iter(excess.cloned()) {
            self.with_group(&name, now, out, |group, ctx| group.delete(None, ctx));
        }
        bytes
    }
}

impl Group {
    /// Returns the time until the group may become abandoned, in milliseconds.
    pub(super) fn update_standing(&mut self, ctx: &Context<'_>) -> u64 {
        if self.phase != Phase::Empty {
            return u64::MAX;
        }
        let evicted_at = self.topics().map(|topic| {
            let found = self
                .subscriptions
                .get(topic)
                .filter(|found| found.usage == Usage::Evicted)?;
            found.loss.as_ref()?.offsets_at_ms
        });
        let evicted_at = evicted_at.reduce(|a, b| Some(a?.max(b?))).flatten();
        let commits = self.offsets.values().map(|stored| stored.commit_time_ms);
        let used_ms = commits
            .max()
            .map_or(0, |ms| ms.max(self.empty_since_ms.unwrap_or(0)));
        let age_ms = ctx.clock.age_ms(used_ms, ctx.now);
        let remaining_ms = ctx.settings.abandoned_after_ms.saturating_sub(age_ms);
        self.standing = match evicted_at {
            Some(at_ms) => Standing::Evicted { at_ms },
            None if self.offsets.is_empty() || remaining_ms == 0 => Standing::Abandoned { used_ms },
            None => {
                self.standing = Standing::InUse;
                return remaining_ms;
            }
        };
        u64::MAX
    }

    fn evict(&mut self, image: &Image, ctx: &mut Context<'_>) {
        let has_commits = !self.offsets.is_empty();
        let can_report = self.subscriptions.iter().next().is_some();
        let at_ms = if has_commits {
            ctx.clock.timestamp_ms(ctx.now)
        } else {
            0
        };
        self.standing = Standing::Evicted { at_ms };
        if self.deleting {
            return;
        }
        if has_commits && can_report {
            return self.evict_from(Vec::from_iter(self.topics()), image, ctx);
        }
        // Without a commit, nobody knows that the group has missed anything.
        ctx.out
            .extend(has_commits.then_some(GroupEffect::OffsetsEvicted));
        self.delete(None, ctx);
        self.review_soon(ctx);
    }

    /// Evicts the group from its abandoned topics until `commit` fits in `offsets_per_group_max`. Returns how many offsets the
    /// group may then add.
    pub(super) fn make_room_for(
        &mut self,
        commit: &[OffsetToCommit],
        image: &Image,
        ctx: &mut Context<'_>,
    ) -> usize {
        let offsets_max = ctx.config.offsets_per_group_max;
        let mut kept = self.offsets.len();
        let added = commit
            .iter()
            .filter(|entry| !self.offsets.contains_key(&entry.partition));
        // Most commits are far below the limit.
        let added = if kept + commit.len() > offsets_max {
            added.count()
        } else {
            0
        };
        if added == 0
            || kept + added <= offsets_max
            || ctx.clock.grace_remaining_ms(ctx.settings, ctx.now) > 0
        {
            return offsets_max.saturating_sub(kept);
        }
        let committed = BTreeSet::from_iter(commit.iter().map(|entry| entry.partition.topic));
        let mut abandoned = Vec::new();
        for (topic, subscription) in self.subscriptions.iter() {
            if subscription.usage == Usage::Evicted {
                // Its tombstones are being appended.
                kept -= self.partitions_in(topic).count();
            } else if self.has_offsets_in(topic)
                && !committed.contains(&topic)
                && self.pending_keys_of(topic).next().is_none()
                && self.has_abandoned(topic, ctx)
            {
                abandoned.push((self.commit_time_ms(topic), topic));
            }
        }
        abandoned.sort_unstable();
        let mut evicted = Vec::new();
        for (_, topic) in abandoned {
            if kept + added <= offsets_max {
                break;
            }
            kept -= self.partitions_in(topic).count();
            evicted.push(topic);
        }
        if !evicted.is_empty() {
            self.evict_from(evicted, image, ctx);
        }
        offsets_max.saturating_sub(kept)
    }

    fn evict_from(&mut self, topics: Vec<TopicId>, image: &Image, ctx: &mut Context<'_>) {
        let now_ms = ctx.clock.timestamp_ms(ctx.now);
        let mut partitions = Vec::new();
        for topic in topics {
            partitions.extend(self.partitions_in(topic));
            self.change_subscription(topic, |subscription| {
                subscription.usage = Usage::Evicted;
                let loss = subscription.loss.get_or_insert_default();
                loss.at_ms = now_ms;
                loss.offsets_at_ms = Some(now_ms);
            });
        }
        ctx.out.push(GroupEffect::OffsetsEvicted);
        self.store_subscriptions(image, ctx);
        self.remove_offsets(&partitions, ctx);
    }
}
