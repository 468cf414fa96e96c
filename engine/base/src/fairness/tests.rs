#![allow(clippy::unwrap_used)]

use alloc::vec::Vec;

use super::queue::ACCOUNTS_MAX;
use super::*;

fn share(tenant: u32, weight: u32) -> Share {
    Share {
        tenant: TenantId(tenant),
        weight,
    }
}

/// Serves `count` items of the form (share, cost), queuing each again. Returns the cost by tenant.
fn serve(queue: &mut FairQueue<(Share, u64)>, count: usize) -> [u64; 3] {
    let mut served = [0; 3];
    for _ in 0..count {
        let (share, cost) = queue.pop().unwrap();
        queue.charge(share, cost);
        served[share.tenant.0 as usize] += cost;
        queue.push_back(share.tenant, (share, cost));
    }
    served
}

#[test]
fn service_follows_weights_regardless_of_backlog_and_item_cost() {
    for weights in [[1, 1, 1], [3, 1, 2], [1_000, 10, 300]] {
        let mut queue = FairQueue::new(1_000);
        for (tenant, items, cost) in [(0, 1, 700), (1, 100, 30), (2, 5, 2_000)] {
            let share = share(tenant, weights[tenant as usize]);
            (0..items).for_each(|_| queue.push_back(share.tenant, (share, cost)));
        }
        serve(&mut queue, 1_000);
        let served = serve(&mut queue, 20_000);
        let parts = [0, 1, 2].map(|index| served[index] / u64::from(weights[index]));
        assert!(
            parts
                .iter()
                .all(|part| part.abs_diff(parts[0]) < parts[0] / 100),
            "{parts:?}"
        );
    }
}

#[test]
fn idle_tenant_is_served_first_but_only_up_to_the_credit_limit() {
    let mut queue = FairQueue::new(100);
    let busy = share(0, 1);
    let idle = share(1, 1);
    queue.charge(idle, 10);
    queue.push_back(busy.tenant, (busy, 10));
    serve(&mut queue, 1_000);
    assert_eq!(queue.pop_with_credit(), None);
    queue.push_back(idle.tenant, (idle, 10));
    assert_eq!(serve(&mut queue, 11), [0, 110, 0]);
    assert_eq!(serve(&mut queue, 10), [50, 50, 0]);
}

#[test]
fn unqueued_work_delays_a_tenant_by_a_bounded_amount() {
    let mut queue = FairQueue::new(10);
    let first = share(0, 1);
    let second = share(1, 1);
    for share in [first, second] {
        queue.push_back(share.tenant, (share, 10));
    }
    serve(&mut queue, 100);
    for _ in 0..1_000 {
        queue.charge(first, 10);
    }
    assert_eq!(serve(&mut queue, 4), [0, 40, 0]);
    assert_eq!(serve(&mut queue, 10), [50, 50, 0]);
}

#[test]
fn continuous_unqueued_work_does_not_starve_a_tenant() {
    let mut queue = FairQueue::new(10);
    let follower = share(0, 1);
    let busy = share(1, 1);
    for share in [follower, busy] {
        queue.push_back(share.tenant, (share, 10));
    }
    let mut step = |_| {
        queue.charge(follower, 20);
        serve(&mut queue, 1)[0]
    };
    for _ in 0..10 {
        let served: u64 = (0..50).map(&mut step).sum();
        assert!((10..=100).contains(&served), "{served}");
    }
}

#[test]
fn items_keep_their_order_when_idle_accounts_are_dropped() {
    let mut queue = FairQueue::default();
    let tenant = TenantId(0);
    queue.push_back(tenant, 2);
    queue.push_back(tenant, 3);
    queue.push_front(tenant, 1);
    (0..2 * ACCOUNTS_MAX as u32).for_each(|id| queue.record(TenantId(id), 1));
    assert!(queue.usage().count() <= ACCOUNTS_MAX);
    assert_eq!(
        Vec::from_iter(core::iter::from_fn(|| queue.pop())),
        [1, 2, 3]
    );
    assert!(queue.is_empty());
}

fn fill(limit: &mut SharedLimit, tenant: u32) -> usize {
    while limit.fits(TenantId(tenant), 1) {
        limit.add(TenantId(tenant), 1);
    }
    limit.used(TenantId(tenant))
}

#[test]
fn tenants_that_never_release_leave_capacity_for_the_next() {
    let mut limit = SharedLimit::new(1_000);
    assert_eq!(fill(&mut limit, 0), 1_000);
    limit.add(TenantId(0), 5_000);
    assert_eq!(
        [1, 2, 3].map(|tenant| fill(&mut limit, tenant)),
        [200, 40, 8]
    );
    assert!(
        (4..100)
            .map(|tenant| fill(&mut limit, tenant))
            .sum::<usize>()
            <= 2
    );
}

#[test]
fn competing_tenants_converge_to_equal_parts() {
    let mut limit = SharedLimit::new(1_000);
    let mut used = [fill(&mut limit, 0), 0];
    for _ in 0..1_000 {
        limit.release(TenantId(0), used[0] / 10);
        limit.release(TenantId(1), used[1] / 10);
        for tenant in [TenantId(0), TenantId(1)].repeat(100) {
            limit.add(tenant, usize::from(limit.fits(tenant, 1)));
        }
        used = [0, 1].map(|tenant| limit.used(TenantId(tenant)));
    }
    assert!(used[0].abs_diff(used[1]) < 20, "{used:?}");
}

#[test]
fn contention_needs_two_recently_active_tenants() {
    const ACTIVE_MS: u64 = 5_000;
    let mut contention = Contention::<ACTIVE_MS>::default();
    let at = |ms| Monotonic(0).plus_ms(ms);
    for share in [share(0, 1), Share::SYSTEM, share(0, 2)] {
        contention.record(share, at(0));
    }
    assert!(!contention.is_contended(at(0)));
    contention.record(share(1, 1), at(1));
    assert!(contention.is_contended(at(ACTIVE_MS - 1)));
    contention.record(share(0, 1), at(2 * ACTIVE_MS));
    assert!(!contention.is_contended(at(2 * ACTIVE_MS)));
}

/// Runs an iteration in which every task takes 30 microseconds and stays ready.
fn iterate(queue: &mut RunQueue<Share>, now_ns: &mut u64) -> Vec<Share> {
    queue.start_iteration(*now_ns, |share| *share);
    let mut ran = Vec::new();
    while let Some((share, _)) = queue.pop() {
        *now_ns += 30_000;
        queue.push(share);
        queue.finish(share, true, *now_ns);
        ran.push(share);
    }
    ran
}

#[test]
fn tasks_of_a_single_tenant_run_in_fifo_order() {
    let mut queue = RunQueue::default();
    let mut now_ns = 0;
    let tasks = [share(0, 1), Share::SYSTEM].repeat(20);
    tasks.iter().for_each(|task| queue.push(*task));
    for _ in 0..3 {
        assert_eq!(iterate(&mut queue, &mut now_ns), tasks);
        assert_eq!(queue.take_cpu_ns(TenantId(0)), 20 * 30_000);
    }
}

#[test]
fn long_task_of_a_single_tenant_outlasts_its_slice_and_ends_the_iteration() {
    const TASK_NS: u64 = 30_000_000;
    let mut queue = RunQueue::default();
    (0..2).for_each(|_| queue.push(share(1, 1)));
    for start_ns in [0, TASK_NS] {
        queue.start_iteration(start_ns, |share| *share);
        let (share, slice) = queue.pop().unwrap();
        assert!(!slice.is_contended && slice.end_ns < start_ns + TASK_NS);
        queue.finish(share, true, start_ns + TASK_NS);
        assert_eq!(queue.pop(), None);
    }
}

#[test]
fn one_task_gets_its_weight_against_a_hundred_and_a_quiet_tenant_runs_at_once() {
    let mut queue = RunQueue::default();
    let mut now_ns = 0;
    queue.push(share(0, 3));
    queue.push(Share::SYSTEM);
    (0..100).for_each(|_| queue.push(share(1, 1)));
    let mut cpu_ns = [0; 2];
    for _ in 0..2 {
        (0..10_000).for_each(|_| assert!(!iterate(&mut queue, &mut now_ns).is_empty()));
        cpu_ns = [0, 1].map(|tenant| queue.take_cpu_ns(TenantId(tenant)));
    }
    assert!(
        cpu_ns[0].abs_diff(3 * cpu_ns[1]) < cpu_ns[0] / 100,
        "{cpu_ns:?}"
    );
    queue.push(share(2, 1));
    let ran = iterate(&mut queue, &mut now_ns);
    assert!(
        ran.contains(&share(2, 1)) && !ran.contains(&share(1, 1)),
        "{ran:?}"
    );
}

#[test]
fn occasional_task_overtakes_a_backlog_and_time_slices_end_soon() {
    let mut queue = RunQueue::default();
    let mut now_ns = 0;
    (0..10_000).for_each(|_| queue.push(share(1, 1)));
    let unsliced = iterate(&mut queue, &mut now_ns).len();
    queue.push(share(2, 1));
    queue.start_iteration(now_ns, |share| *share);
    let mut ran = Vec::new();
    while let Some((share, _)) = queue.pop() {
        now_ns += 30_000;
        queue.finish(share, true, now_ns);
        ran.push(share);
    }
    assert!(ran.contains(&share(2, 1)), "{ran:?}");
    assert!(iterate(&mut queue, &mut now_ns).len() < unsliced);
    now_ns += 200_000_000;
    assert_eq!(iterate(&mut queue, &mut now_ns).len(), unsliced);
}
