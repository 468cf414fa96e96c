//! Tests of the separation of tenants.

use super::*;

#[test]
fn equal_names_in_different_tenants_survive_restarts_and_snapshots() {
    let mut harness = Harness::new();
    let tenants = [(None, 5), (Some(TenantId(1)), 6), (Some(TenantId(300)), 7)];
    for (tenant, offset) in tenants {
        harness.tenant = tenant;
        assert_eq!(harness.state("g"), GroupState::Dead);
        let fences = harness.stable_group("g", &["a"]);
        harness.commit("g", Some(&fences[0]), offset).unwrap();
    }
    for _ in 0..2 {
        harness.restart();
        for (tenant, offset) in tenants {
            harness.tenant = tenant;
            assert_eq!(harness.offset("g"), Some(offset));
            let listed = harness.call("", GroupAction::ListAfter("".into()));
            assert!(matches!(listed, Ok(GroupResponse::ListAfter(groups)) if groups.len() == 1));
        }
        harness.begin_snapshot();
    }
}

/// A tenant is deleted after its topics, and then sends no more heartbeats.
#[test]
fn groups_of_a_deleted_tenant_expire_without_the_offset_retention() {
    let mut harness = Harness::new();
    harness.tenant = Some(TenantId(1));
    let fences = harness.stable_group("g", &["a"]);
    harness.commit("g", Some(&fences[0]), 5).unwrap();
    harness.commit("standalone", None, 5).unwrap();
    let mut out = Vec::new();
    for topic in harness.coordinator.topics() {
        harness
            .coordinator
            .purge_topic(topic, harness.now, &mut out);
    }
    harness.apply_effects(out);
    harness.advance_ms(3_600_000);
    harness.restart();
    assert_eq!(harness.coordinator.size(), (0, 0));
}

#[test]
fn one_group_cannot_take_the_memory_of_other_tenants() {
    let mut harness = Harness::with_settings(Settings {
        initial_rebalance_delay_ms: 0,
        bytes_max: 64 << 10,
        ..Settings::default()
    });
    for index in 1..1_000 {
        harness
            .call("g", commit(None, partition(1, index), 1))
            .unwrap();
    }
    harness.restart();
    assert_eq!(harness.commit("g", None, 1), Err(Rejection::Overloaded));
    assert_eq!(harness.coordinator.foreign_load(TenantId::ZERO).bytes, 0);

    harness.tenant = Some(TenantId(1));
    let foreign = harness.coordinator.foreign_load(TenantId(1));
    harness.coordinator.set_foreign_load(foreign);
    let fences = harness.stable_group("g", &["a"]);
    harness.commit("g", Some(&fences[0]), 1).unwrap();
    assert_eq!(harness.coordinator.foreign_load(TenantId(1)), foreign);
}

#[test]
fn one_tenant_cannot_fill_the_queues_of_a_coordinator() {
    for settings in [
        Settings {
            requests_waiting_max: 10,
            ..Settings::default()
        },
        Settings {
            appends_waiting_max: 10,
            ..Settings::default()
        },
        Settings {
            append_bytes_waiting_max: 2_000,
            ..Settings::default()
        },
    ] {
        let mut harness = Harness::with_settings(settings);
        harness.auto_commit = false;
        let is_accepted = |harness: &mut Harness, tenant| {
            harness.tenant = Some(TenantId(tenant));
            let foreign = harness.coordinator.foreign_load(TenantId(tenant));
            harness.coordinator.set_foreign_load(foreign);
            let id = harness.send("g", commit(None, partition(1, 0), 1));
            harness.is_waiting(id)
        };
        assert!(!(0..1_000).all(|_| is_accepted(&mut harness, 1)));
        assert!(is_accepted(&mut harness, 2));
        harness.commit_all();
        assert!(is_accepted(&mut harness, 1));
    }
}
