//! Amounts, disk pressure and group sessions.

use crate::disk_space::DiskThresholds;
use crate::ids::{BrokerId, CoreIndex, TenantId};
use crate::metadata::Image;
use crate::quota::{
    Allowance, BrokerQuotas, DiskPressure, GroupSession, QuotaView, Rate, UsageTable,
    in_flight_share,
};
use crate::rejection::Rejection;
use crate::tenant::{Priority, Quota, Tenant};
use crate::time::Monotonic;

const TENANT: TenantId = TenantId::ZERO;

#[test]
fn usage_is_summed_over_cores_and_unfenced_brokers() {
    let now = Monotonic(500_000);
    let mut report = UsageTable::default();
    report.add_used(TENANT, Quota::Connections, 3);
    report.add_used(TENANT, Quota::RequestCpuPercent, 50_000);
    let [mut local, peer] = [(); 2].map(|()| {
        let mut broker = BrokerQuotas::new(2, Monotonic(0));
        (0..2).for_each(|core| broker.on_core_usage(CoreIndex(core), &report));
        broker.tick(now);
        broker
    });
    local.set_peers([BrokerId(2)]);
    local.on_report(BrokerId(2), peer.report(now), now);
    let view = local.view(&Image::default(), now);
    assert_eq!(view.cluster.get(TENANT, Quota::Connections).used, 12);
    assert_eq!(view.cluster.get(TENANT, Quota::RequestCpuPercent).used, 40);
    assert_eq!(local.count_connections(CoreIndex(1), TENANT, 4), 13);
    local.set_peers([]);
    assert_eq!(local.count_connections(CoreIndex(0), TENANT, 0), 4);
}

#[test]
fn in_flight_requests_are_divided_by_demand() {
    let shares = [(100, 0), (75, 25), (25, 75), (1, 999), (3, 5)];
    let shares = shares.map(|(local, remote)| in_flight_share(8, local, remote));
    assert_eq!(shares, [8, 6, 2, 1, 3]);
}

#[test]
fn disk_pressure_removes_bursts_and_then_rejects_over_quota_tenants() {
    let thresholds = DiskThresholds {
        low_free_bytes: 400,
        full_free_bytes: 100,
    };
    let mut normal = Tenant::new(TENANT, "shop");
    normal.quotas = [(Quota::IngressBytesPerS, 10), (Quota::StoredBytes, 100)].into();
    let mut low = normal.clone();
    low.priority = Priority::Low;
    for (free_bytes, low_burst_ms, over_quota) in [
        (350, 1_000, Ok(())),
        (250, 0, Ok(())),
        (150, 0, Err(Rejection::DiskPressure)),
    ] {
        let mut view = QuotaView::default();
        view.tenant_pressure
            .insert(TENANT, thresholds.pressure(free_bytes));
        let bursts =
            [&normal, &low].map(|tenant| view.limit(tenant, Rate::IngressBytes).unwrap().burst_ms);
        assert_eq!(bursts, [1_000, low_burst_ms]);
        assert_eq!(view.admit_publish(&low, 89), Ok(()));
        assert_eq!(view.admit_publish(&normal, 90), over_quota);
        view.throttled.insert(TENANT);
        assert_eq!(view.admit_publish(&normal, 0), over_quota);
    }
    assert_eq!(thresholds.pressure(0), DiskPressure::RejectOverQuota);
}

#[test]
fn delays_end_before_the_group_session_expires() {
    let at = |ms| Monotonic(0).plus_ms(ms);
    let mut session = GroupSession::default();
    assert_eq!(session.deadline(at(0)), None);
    session.join(9_000);
    session.join(45_000);
    session.renew(at(1_000));
    assert_eq!(session.deadline(at(8_000)), Some(at(7_000)));
    assert_eq!(session.deadline(at(10_000)), None);
}

#[test]
fn allowance_covers_heartbeats_but_not_floods() {
    let at = |ms| Monotonic(0).plus_ms(ms);
    let mut allowance = Allowance::new(at(0));
    assert_eq!(allowance.take(100, at(0)), at(500));
    for now in (1..=1_000).map(|second| at(second * 1_000)) {
        assert!(allowance.take(100, now) <= now);
    }
    let now = at(2_000_000);
    assert_eq!(
        (0..1_000)
            .take_while(|_| allowance.take(100, now) <= now)
            .count(),
        100
    );
    assert_eq!(allowance.take(1 << 20, now), now.plus_ms(9_000));
}

#[test]
fn pressure_of_one_drive_restricts_only_its_tenants_on_all_brokers() {
    let now = Monotonic(0);
    let [mut local, mut peer] = [(); 2].map(|()| BrokerQuotas::new(1, now));
    peer.set_peers([BrokerId(1)]);
    let filling = [DiskPressure::RejectOverQuota, DiskPressure::NoBursts];
    for (drives, expected) in [(&filling[..], Err(Rejection::DiskPressure)), (&[], Ok(()))] {
        local.set_drive_pressure(drives.iter().map(|pressure| (TENANT, *pressure)));
        let report = minicbor::to_vec(local.report(now)).unwrap();
        peer.on_report(BrokerId(1), minicbor::decode(&report).unwrap(), now);
        for broker in [&mut local, &mut peer] {
            let view = broker.view(&Image::default(), now);
            let admitted = [TENANT, TenantId(1)].map(|id| {
                let mut tenant = Tenant::new(id, "shop");
                tenant.quotas = [(Quota::StoredBytes, 100)].into();
                view.admit_publish(&tenant, 90)
            });
            assert_eq!(admitted, [expected, Ok(())]);
        }
    }
}
