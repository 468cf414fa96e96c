//! Collects the publishes that reach a core, so that one step handles them together (`docs/decisions.md`).
//!
//! Publishes arrive in *groups*: the batches of one request that this core owns. A group has one response, with a result for each
//! publish. Each tenant's publishes wait separately, until the end of the reactor's next iteration or of its commit window.
//!
//! Invariants:
//! 1. The publishes of a tenant are handled in their order of arrival.
//! 2. Fewer publishes and bytes of a tenant wait than one step may have.
//! 3. A group is answered once, after each of its publishes has a result.

mod window;

use alloc::collections::BTreeMap;

use alloc::vec::{Drain, Vec};

use slab::Slab;
use window::CommitWindow;

use crate::ids::TenantId;
use crate::invariants::invariant;
use crate::metadata::Image;
use crate::rejection::Rejection;
use crate::request::{
    Publish, PublishResults, Published, RequestId, RequestResult, Response, StageTimes,
};
use crate::time::Monotonic;

/// A publish of this many bytes gains nothing from waiting, and is handled while it is still in the CPU's cache.
pub const LARGE_PUBLISH_BYTES: usize = 64 << 10;

/// The most publishes that a group may have.
pub const GROUP_PUBLISHES_MAX: usize = 1 << INDEX_BITS;

/// The size at which waiting publishes are handled at once.
const STEP_MAX: StepSize = StepSize {
    publishes: GROUP_PUBLISHES_MAX,
    bytes: 1 << 20,
};
/// The same while several tenants use the core, whose time slices must stay short.
const SHARED_STEP_MAX: StepSize = StepSize {
    publishes: 64,
    bytes: 128 << 10,
};

/// The id of a publish has this bit, then the key of its group, and its index in the lowest bits.
const GROUP_FLAG: u64 = 1 << 63;
const INDEX_BITS: u32 = 10;

/// The state of a tenant is dropped after this time without a publish, in milliseconds.
const IDLE_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
struct StepSize {
    publishes: usize,
    bytes: usize,
}

/// Whether a sender must add nothing to a group of this many publishes and bytes.
#[inline]
pub fn is_group_full(image: &Image, publishes: usize, bytes: usize) -> bool {
    let limit = if image.has_several_tenants() {
        SHARED_STEP_MAX
    } else {
        STEP_MAX
    };
    publishes >= limit.publishes || bytes >= limit.bytes
}

/// The circumstances in which a group reaches a core.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The tenant that is charged for the publishes.
    pub tenant: TenantId,
    /// When the group was sent. A core that is collecting may receive it later.
    pub at: Monotonic,
    /// Whether several tenants use the core.
    pub is_contended: bool,
}

/// Identifies one wait of a tenant's publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowId {
    tenant: TenantId,
    number: u64,
}

/// What the caller of [`Intake::add`] must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Pass the result of [`Intake::take`] to a step now.
    Handle,
    /// Call [`Intake::close`] at this time, or in the next iteration of the reactor if there is none.
    Open(WindowId, Option<Monotonic>),
    /// Nothing, because the group has joined an open window.
    Joined,
}

/// The publishes that wait on one core, and the groups that await results. `R` is the recipient of a group's results.
#[derive(Debug)]
pub struct Intake<R> {
    width_us: u64,
    tenants: BTreeMap<TenantId, Collector>,
    groups: Slab<Group<R>>,
    last_window: u64,
    /// The number of waiting publishes.
    waiting: usize,
    next_sweep: Monotonic,
}

/// The publishes for one step.
#[derive(Debug)]
pub struct Taken<'a> {
    pub(crate) ids: Drain<'a, RequestId>,
    pub(crate) publishes: Drain<'a, Publish>,
}

/// The publishes of one tenant.
#[derive(Debug)]
struct Collector {
    publishes: Vec<Publish>,
    /// The id of each publish.
    ids: Vec<RequestId>,
    bytes: usize,
    window: CommitWindow,
    /// The number of the latest window.
    window_number: u64,
    /// When the latest window ends, if it is a timed one.
    window_end: Option<Monotonic>,
    unanswered_groups: usize,
}

#[derive(Debug)]
struct Group<R> {
    tenant: TenantId,
    recipient: R,
    results: PublishResults,
    missing: usize,
    /// See [`StageTimes::collection_us`].
    collection_us: u32,
}

impl<R> Intake<R> {
    /// Creates an intake whose publishes wait for at most `width_us` microseconds.
    pub fn new(width_us: u64) -> Self {
        Self {
            width_us,
            tenants: BTreeMap::new(),
            groups: Slab::new(),
            last_window: 0,
            waiting: 0,
            next_sweep: Monotonic::default(),
        }
    }

    /// Adds a group.
    ///
    /// # Panics
    /// If it is empty, or has more than [`GROUP_PUBLISHES_MAX`] publishes.
    pub fn add(&mut self, mut publishes: Vec<Publish>, recipient: R, arrival: Arrival) -> Decision {
        let Arrival {
            tenant,
            at,
            is_contended,
        } = arrival;
        let count = publishes.len();
        invariant!(
            3,
            (1..=GROUP_PUBLISHES_MAX).contains(&count),
            "a group has {count} publishes"
        );
        self.drop_idle_tenants(at);
        let key = self.groups.vacant_key() as u64;
        self.waiting += count;

        let collector = self
            .tenants
            .entry(tenant)
            .or_insert_with(|| Collector::new(self.width_us));
        collector
            .window
            .observe(collector.unanswered_groups > 0, at);
        collector.unanswered_groups += 1;
        let is_first = collector.publishes.is_empty();
        let mut has_large = false;
        for (index, publish) in (0..).zip(&publishes) {
            let bytes = publish.batches.bytes().len();
            collector.bytes += bytes;
            has_large |= bytes >= LARGE_PUBLISH_BYTES;
            let id = RequestId(GROUP_FLAG | key << INDEX_BITS | index);
            collector.ids.push(id);
        }
        collector.publishes.append(&mut publishes);
        let limit = if is_contended {
            SHARED_STEP_MAX
        } else {
            STEP_MAX
        };
        let is_due = has_large
            || collector.bytes >= limit.bytes
            || collector.publishes.len() >= limit.publishes;
        let decision = if is_due {
            Decision::Handle
        } else if is_first {
            self.last_window += 1;
            let number = self.last_window;
            collector.window_number = number;
            collector.window_end = collector.window.open(at);
            Decision::Open(WindowId { tenant, number }, collector.window_end)
        } else {
            Decision::Joined
        };
        if !is_due {
            collector.window.record(count, at);
        }
        let window_end = if is_due { None } else { collector.window_end };
        let group = Group {
            tenant,
            recipient,
            results: (0..count)
                .map(|_| Err(Rejection::RequestTimedOut))
                .collect(),
            missing: count,
            collection_us: window_end.map_or(0, |end| StageTimes::elapsed_us(at, end)),
        };
        self.groups.insert(group);
        decision
    }

    /// Ends a window. Returns the tenant whose publishes are now due, or `None` if they were taken earlier.
    pub fn close(&mut self, id: WindowId) -> Option<TenantId> {
        let collector = self.tenants.get_mut(&id.tenant)?;
        let is_open = collector.window_number == id.number && !collector.publishes.is_empty();
        is_open.then(|| {
            collector.window.close();
            id.tenant
        })
    }

    /// A tenant whose publishes wait, if there is one.
    pub fn waiting_tenant(&self) -> Option<TenantId> {
        if self.waiting == 0 {
            return None;
        }
        let mut tenants = self.tenants.iter();
        tenants.find_map(|(tenant, collector)| (!collector.publishes.is_empty()).then_some(*tenant))
    }

    /// Removes the waiting publishes of a tenant, for [`CoreState::step_publishes`](crate::core_state::CoreState::step_publishes).
    ///
    /// # Panics
    /// If the intake has not named that tenant as due or waiting.
    pub fn take(&mut self, tenant: TenantId) -> Taken<'_> {
        let collector = self
            .tenants
            .get_mut(&tenant)
            .expect("no publish of the tenant waits");
        self.waiting -= collector.publishes.len();
        collector.bytes = 0;
        Taken {
            ids: collector.ids.drain(..),
            publishes: collector.publishes.drain(..),
        }
    }

    /// Whether [`Intake::add`] has assigned this id. The ids of other requests must not have their highest bit set.
    pub fn owns(id: RequestId) -> bool {
        id.0 & GROUP_FLAG != 0
    }

    /// Like [`Self::on_result`], for the response of [`Effect::Reply`](crate::effect::Effect::Reply).
    pub fn on_response(
        &mut self,
        id: RequestId,
        response: RequestResult,
    ) -> Option<(R, PublishResults)> {
        let result = response.map(|response| match response {
            Response::Published(published) => published,
            other => unreachable!("a publish has the response {other:?}"),
        });
        self.on_result(id, result)
    }

    /// Records the result of a publish. Returns the recipient and the results of its group if it was the last.
    ///
    /// # Panics
    /// If the publish does not await a result.
    #[inline]
    pub fn on_result(
        &mut self,
        id: RequestId,
        result: Result<Published, Rejection>,
    ) -> Option<(R, PublishResults)> {
        let key = ((id.0 & !GROUP_FLAG) >> INDEX_BITS) as usize;
        let group = self
            .groups
            .get_mut(key)
            .expect("invariant 3: a group was answered twice");
        let slot = &mut group.results[id.0 as usize % GROUP_PUBLISHES_MAX];
        *slot = result;
        if let Ok(published) = slot {
            published.stages.collection_us = group.collection_us;
        }
        group.missing -= 1;
        if group.missing > 0 {
            return None;
        }
        let group = self.groups.remove(key);
        self.tenants.get_mut(&group.tenant)?.unanswered_groups -= 1;
        Some((group.recipient, group.results))
    }

    fn drop_idle_tenants(&mut self, now: Monotonic) {
        if now >= self.next_sweep {
            self.next_sweep = now.plus_ms(IDLE_MS);
            self.tenants.retain(|_, collector| {
                collector.unanswered_groups > 0
                    || now.ms_since(collector.window.active_at()) < IDLE_MS
            });
        }
    }
}

impl Collector {
    fn new(width_us: u64) -> Self {
        Self {
            publishes: Vec::new(),
            ids: Vec::new(),
            bytes: 0,
            window: CommitWindow::new(width_us),
            window_number: 0,
            window_end: None,
            unanswered_groups: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_batch::{BatchBuilder, BatchOptions};

    use super::*;
    use crate::batch_validation::VerifiedBatches;
    use crate::ids::{PartitionId, PartitionIndex, TopicId};

    fn publishes(count: u32, value_bytes: usize) -> Vec<Publish> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder
            .append(0, None, Some(&vec![0; value_bytes]), &[])
            .expect("the record does not fit");
        let batches = VerifiedBatches::from_internal(builder.build().expect("no batch").freeze());
        let publish = |index| Publish {
            partition: PartitionId {
                topic: TopicId([1; 16]),
                partition: PartitionIndex(index),
            },
            batches: batches.clone(),
            leader_epoch: None,
            deadline: Monotonic(0),
            follows_rejected: false,
            ignores_min_insync: false,
            transaction: None,
            serial: None,
            key_check: None,
        };
        (0..count).map(publish).collect()
    }

    fn arrival(tenant: u32, at_us: u64) -> Arrival {
        Arrival {
            tenant: TenantId(tenant),
            at: Monotonic(at_us),
            is_contended: false,
        }
    }

    fn take_ids(intake: &mut Intake<&str>, tenant: u32) -> Vec<RequestId> {
        intake.take(TenantId(tenant)).ids.collect()
    }

    #[test]
    fn group_is_answered_once_with_its_results_in_order() {
        let mut intake = Intake::new(4_000);
        let Decision::Open(window, None) = intake.add(publishes(2, 10), "first", arrival(0, 0))
        else {
            unreachable!("a lone request waits");
        };
        assert_eq!(
            intake.add(publishes(1, 10), "second", arrival(0, 0)),
            Decision::Joined
        );
        assert_eq!(intake.close(window), Some(TenantId(0)));
        let ids = take_ids(&mut intake, 0);
        assert_eq!(
            (intake.close(window), intake.waiting_tenant()),
            (None, None)
        );
        assert_eq!(intake.on_response(ids[1], Err(Rejection::Overloaded)), None);
        let results = vec![Err(Rejection::NotLeader), Err(Rejection::Overloaded)];
        assert_eq!(
            intake.on_response(ids[0], Err(Rejection::NotLeader)),
            Some(("first", results))
        );
        assert!(
            intake
                .on_response(ids[2], Err(Rejection::NotLeader))
                .is_some()
        );
    }

    #[test]
    fn window_of_one_tenant_does_not_delay_another() {
        let mut intake = Intake::new(4_000);
        for at_us in (0..4_000).step_by(500) {
            intake.add(publishes(1, 10), "", arrival(1, at_us));
            take_ids(&mut intake, 1);
        }
        let busy = intake.add(publishes(1, 10), "", arrival(1, 4_000));
        assert!(
            matches!(busy, Decision::Open(_, Some(Monotonic(8_000)))),
            "{busy:?}"
        );
        let quiet = intake.add(publishes(1, 10), "", arrival(2, 4_100));
        assert!(matches!(quiet, Decision::Open(_, None)), "{quiet:?}");
        assert_eq!(take_ids(&mut intake, 2).len(), 1);
        assert_eq!(intake.waiting_tenant(), Some(TenantId(1)));
    }

    #[test]
    fn collection_lasts_from_the_departure_to_the_end_of_the_window() {
        let mut intake = Intake::new(4_000);
        for at_us in (0..4_000).step_by(500) {
            intake.add(publishes(1, 10), "", arrival(1, at_us));
            take_ids(&mut intake, 1);
        }
        for (at_us, value_bytes, expected_us) in [
            (4_000, 10, 4_000),
            (7_000, 10, 1_000),
            (7_500, LARGE_PUBLISH_BYTES, 0),
        ] {
            let key = intake.groups.vacant_key();
            intake.add(publishes(1, value_bytes), "", arrival(1, at_us));
            assert_eq!(intake.groups[key].collection_us, expected_us);
        }
    }

    #[test]
    fn full_steps_and_large_publishes_do_not_wait() {
        let contended = Arrival {
            is_contended: true,
            ..arrival(0, 0)
        };
        for (group, arrival) in [
            (publishes(1, LARGE_PUBLISH_BYTES), arrival(0, 0)),
            (publishes(1_024, 10), arrival(0, 0)),
            (publishes(64, 10), contended),
        ] {
            assert_eq!(Intake::new(4_000).add(group, "", arrival), Decision::Handle);
        }
    }
}
