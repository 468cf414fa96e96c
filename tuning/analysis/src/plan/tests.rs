#![allow(clippy::unwrap_used, clippy::panic)]

use corelog_tuning::calibration::Calibration;

use super::*;

const HARDWARE: Hardware = Hardware {
    disk_bytes: None,
    disk_bytes_per_s: None,
    memory_bytes_per_core: 1_073_741_824.0,
    broker_cores: 32,
    broker_drives: 4,
};

fn manual_capacity() -> Capacity {
    Capacity::from_rates(Some(40e6), Some(40_000.0))
}

fn plan(change: impl FnOnce(&mut Demand)) -> Plan {
    let mut demand = Demand::default();
    change(&mut demand);
    Plan::new(demand, &manual_capacity(), &HARDWARE).unwrap()
}

fn item<'a>(plan: &'a Plan, name: &str) -> &'a PlanItem {
    let mut items = plan.sections.iter().flat_map(|section| &section.items);
    items.find(|item| item.name == name).unwrap()
}

#[test]
fn default_workload_matches_reference_values() {
    let plan = plan(|_| ());
    for (name, value) in [
        ("partitions_min", 75.0),
        ("partitions_with_headroom", 113.0),
        ("partitions", 128.0),
        ("logical_bytes_per_day", 86.4e12),
        ("replicated_bytes_per_day", 259.2e12),
        ("logical_bytes_per_day_with_peak", 88.2e12),
        ("peak_backlog_bytes", 1.8e12),
        ("drain_s", 3_600.0),
        ("oldest_unread_s", 1_200.0),
        ("network_in_bytes_per_s", 3e9),
        ("network_replication_bytes_per_s", 6e9),
        ("network_consumers_bytes_per_s", 1.5e9),
        ("retained_bytes", 88.2e12),
    ] {
        assert_eq!(plan.value(name), Some(value), "{name}");
    }
}

#[test]
fn tiered_plan_keeps_only_the_local_retention_and_an_outage_on_disks() {
    let tiered = |outage_s| {
        plan(|demand| {
            demand.retention_s = 30.0 * 86_400.0;
            demand.store_outage_s = outage_s;
            demand.local_retention_s = Some(3_600.0);
        })
    };
    let long = tiered(4.0 * 3_600.0);
    let short = tiered(600.0);
    let written = long.value("written_bytes_per_byte").unwrap();
    for (name, value) in [
        ("retained_bytes", 5.4e12),
        ("store_outage_bytes", 10.8e12),
        ("disk_bytes", 16.2e12 * 3.0 * 1.2),
        ("disk_bytes_per_s", 3e9 * (3.0 * written + 1.0) + 1e9),
        ("network_out_bytes_per_s", 10e9),
        ("zone_network_bytes_per_s", 4e9),
        ("object_storage_bytes", 30.0 * 88.2e12),
        ("object_storage_in_bytes_per_s", 3e9),
        ("object_storage_requests_per_s", 6e9 / 8_388_608.0),
    ] {
        assert_eq!(long.value(name), Some(value), "{name}");
    }
    assert_eq!(short.value("store_outage_bytes"), Some(0.0));
    assert_eq!(plan(|_| ()).value("store_outage_bytes"), None);
}

#[test]
fn local_retention_must_not_exceed_the_total() {
    let demand = Demand {
        local_retention_s: Some(2.0 * 86_400.0),
        ..Demand::default()
    };
    assert!(demand.validate().unwrap_err().contains("local retention"));
}

/// Compares the formulas with a second-by-second simulation of producers and consumers.
#[test]
fn backlog_and_drain_time_match_simulation() {
    for (peak, peak_s, peak_read_rate, catch_up) in [
        (3e6, 900, 1e6, 1.5e6),
        (3e6, 600, 2e6, 4e6),
        (1.2e6, 3_600, 0.0, 1.1e6),
        (5e6, 60, 1.5e6, 2.5e6),
    ] {
        let mut published = Vec::new();
        let mut read = 0.0;
        let mut second = 0;
        let mut end = 0.0;
        let mut backlog = 0.0;
        let mut oldest = 0.0_f64;
        loop {
            let is_peak = second < peak_s;
            end += if is_peak { peak } else { 1e6 };
            published.push(end);
            read += if is_peak { peak_read_rate } else { catch_up };
            second += 1;
            if second == peak_s {
                backlog = end - read;
            }
            let next_unread = published.partition_point(|until| *until <= read);
            oldest = oldest.max((second - next_unread) as f64);
            if !is_peak && read >= end {
                break;
            }
        }
        let plan = plan(|demand| {
            demand.peak_records_per_s = peak;
            demand.peak_s = peak_s as f64;
            demand.peak_consumed_records_per_s = peak_read_rate;
            demand.catch_up_records_per_s = catch_up;
        });
        assert_eq!(plan.value("peak_backlog_bytes"), Some(backlog * 1e3));
        let drain = plan.value("drain_s").unwrap();
        assert!(
            (drain - (second - peak_s) as f64).abs() <= 1.0,
            "{drain} {second}"
        );
        let planned = plan.value("oldest_unread_s").unwrap();
        // If consumers stop during a one-hour peak, the oldest record waits for the entire peak.
        assert!((planned - oldest).abs() <= 2.0, "{planned} {oldest}");
    }
}

#[test]
fn consumers_at_steady_rate_never_catch_up() {
    let plan = plan(|demand| demand.catch_up_records_per_s = 1e6);
    assert_eq!(plan.value("drain_s"), None);
    assert!(item(&plan, "drain_s").notes[0].contains("never"));
}

#[test]
fn plan_warns_when_records_expire_unread() {
    let plan = plan(|demand| demand.retention_s = 1_000.0);
    let note = item(&plan, "oldest_unread_s").notes[0].clone();
    assert!(note.contains("deleted before"), "{note}");
}

#[test]
fn tighter_rate_limit_determines_partition_count() {
    let small = plan(|demand| demand.record_bytes = 100.0);
    assert_eq!(small.value("partitions_by_bytes"), Some(8.0));
    assert_eq!(small.value("partitions_min"), Some(75.0));
    assert_eq!(
        item(&small, "partitions_min").limited_by.as_deref(),
        Some("records")
    );
    let large = plan(|demand| demand.record_bytes = 10_000.0);
    assert_eq!(large.value("partitions_min"), Some(750.0));
    assert_eq!(
        item(&large, "partitions_min").limited_by.as_deref(),
        Some("bytes")
    );
}

#[test]
fn disk_count_depends_on_size_or_throughput() {
    let plan_with = |disk_bytes, disk_bytes_per_s| {
        let hardware = Hardware {
            disk_bytes,
            disk_bytes_per_s,
            ..HARDWARE
        };
        Plan::new(Demand::default(), &manual_capacity(), &hardware).unwrap()
    };
    assert_eq!(plan_with(None, None).value("disks"), None);
    // 88.2 TB with three replicas and 20% overhead is 317.52 TB. Peak throughput is 11.1 GB/s.
    let by_size = plan_with(Some(10e12), Some(1e9));
    assert_eq!(by_size.value("disks"), Some(33.0));
    assert_eq!(item(&by_size, "disks").limited_by.as_deref(), Some("bytes"));
    let by_speed = plan_with(Some(100e12), Some(0.5e9));
    assert_eq!(by_speed.value("disks"), Some(24.0));
    assert_eq!(
        item(&plan_with(Some(10e12), None), "disks").bound,
        Bound::AtLeast
    );
}

#[test]
fn formula_names_match_inputs() {
    let hardware = Hardware {
        disk_bytes: Some(1e13),
        disk_bytes_per_s: Some(1e9),
        ..HARDWARE
    };
    let calibration = calibration(3);
    let measured =
        Capacity::from_calibration(&calibration, &Demand::default(), ProducerProfile::default());
    for capacity in [manual_capacity(), measured] {
        let plan = Plan::new(Demand::default(), &capacity, &hardware).unwrap();
        for item in plan.sections.iter().flat_map(|section| &section.items) {
            if item.value.is_none() {
                continue;
            }
            for name in item.inputs.keys() {
                assert!(item.formula.contains(name), "{}: {name}", item.name);
            }
            let substituted = item.substituted_formula();
            assert!(!substituted.contains('_'), "{}: {substituted}", item.name);
        }
    }
}

/// Builds a four-cell calibration from TOML, so that new optional fields do not affect these tests.
fn calibration(brokers: u32) -> Calibration {
    let mut text = format!(
        "format = 1\ncreated_at = '2026-12-19T08:30:00Z'\ncorelog_version = '0.1.0'\ntarget_ack_p99_us = 50000\n\
         machine = {{ cpus = 4, cpu_model = 'A', memory_bytes = 16000000000, kernel = '6.1.0' }}\n\
         brokers = {{ count = {brokers}, cores = 1, durability = 'acks=all' }}\nserve = {{}}\n"
    );
    for (record_bytes, partitions, median) in [
        (1_000, 1, 40_000.0),
        (1_000, 8, 150_000.0),
        (100, 1, 300_000.0),
        (100, 8, 900_000.0),
    ] {
        let low = median * 0.8;
        let high = median * 1.25;
        text += &format!(
            "[[cells]]\nrecord_bytes = {record_bytes}\nbatch_bytes = 100000\nproducers = 4\nkeys = 0\n\
             partitions = {partitions}\nack_p50_us = 5000\nack_p99_us = 40000\nbroker_cpu_s_per_gb = 2.0\n\
             limited_by = 'disk'\nruns = []\n\
             records_per_s = {{ median = {median:?}, low = {low:?}, high = {high:?} }}\n"
        );
    }
    toml::from_str(&text).unwrap()
}

fn measured(brokers: u32, change: impl FnOnce(&mut Demand)) -> Plan {
    let mut demand = Demand::default();
    change(&mut demand);
    let capacity =
        Capacity::from_calibration(&calibration(brokers), &demand, ProducerProfile::default());
    Plan::new(demand, &capacity, &HARDWARE).unwrap()
}

#[test]
fn plan_rejects_a_key_above_the_capacity_of_a_partition() {
    let plan = |keys, key_records_per_s, record_bytes| {
        let mut capacity = manual_capacity();
        capacity.profile.keys = keys;
        let demand = Demand {
            key_records_per_s,
            record_bytes,
            ..Demand::default()
        };
        Plan::new(demand, &capacity, &HARDWARE).map(|plan| plan.value("key_utilization"))
    };
    assert_eq!(plan(None, None, 1_000.0), Ok(None));
    assert_eq!(plan(None, Some(10_000.0), 1_000.0), Ok(Some(0.25)));
    assert_eq!(plan(Some(75), Some(10.0), 1_000.0), Ok(Some(1.0)));
    for rejected in [
        plan(Some(74), None, 1_000.0),
        plan(None, Some(40_001.0), 100.0),
        plan(None, Some(10_001.0), 4_000.0),
    ] {
        assert!(rejected.unwrap_err().contains("split the key"));
    }
}

#[test]
fn keyed_measurements_replace_predictions_only_where_they_apply() {
    let mut calibration = calibration(3);
    for workload in corelog_tuning::calibration::Workload::KEYED {
        let mut cell = calibration.cells[0].clone();
        cell.workload = workload;
        cell.records_per_s.median = 37_500.0;
        calibration.cells.push(cell);
    }
    let plan = |keys, key_records_per_s, record_bytes| {
        let profile = ProducerProfile {
            keys,
            ..ProducerProfile::default()
        };
        let demand = Demand {
            key_records_per_s,
            record_bytes,
            ..Demand::default()
        };
        let capacity = Capacity::from_calibration(&calibration, &demand, profile);
        Plan::new(demand, &capacity, &HARDWARE).map(|plan| plan.value("cores"))
    };
    assert_eq!(plan(None, None, 1_000.0), Ok(Some(90.0)));
    assert_eq!(plan(Some(100_000), None, 1_000.0), Ok(Some(360.0)));
    let error = |rate, record_bytes| plan(None, Some(rate), record_bytes).err();
    assert!(error(38_000.0, 1_000.0).unwrap().contains("split the key"));
    assert_eq!(error(38_000.0, 100.0), None);
    assert!(error(1.0, 50_000.0).unwrap().contains("cannot check"));
}

#[test]
fn calibration_intervals_propagate_to_ranges() {
    let plan = measured(3, |_| ());
    let min = item(&plan, "partitions_min");
    assert_eq!(min.value, Some(Amount(75.0)));
    assert_eq!(min.range, Some((Amount(60.0), Amount(94.0))));
    assert_eq!(min.limited_by.as_deref(), Some("disk"));
    // 4.5 million records per second, at 50,000 for each of three cores: 90 cores in three zones.
    assert_eq!(plan.value("cores"), Some(90.0));
    assert_eq!(plan.value("brokers_per_zone"), Some(30.0));
    // The plan needs more brokers than were measured, and linear scaling is not assumed.
    assert_eq!(item(&plan, "cores").bound, Bound::AtLeast);
}

#[test]
fn core_count_is_exact_within_measured_cluster_size() {
    let plan = measured(3, |demand| {
        demand.steady_records_per_s = 50_000.0;
        demand.peak_records_per_s = 90_000.0;
    });
    assert_eq!(plan.value("cores"), Some(3.0));
    assert_eq!(item(&plan, "cores").bound, Bound::Exact);
}

#[test]
fn rate_is_interpolated_between_record_sizes() {
    let partitions = |record_bytes| {
        let plan = measured(3, |demand| demand.record_bytes = record_bytes);
        plan.value("partitions_min").unwrap()
    };
    // At three million records per second, the two measured sizes need 10 and 75 partitions.
    let between = partitions(400.0);
    assert!((11.0..75.0).contains(&between), "{between}");
}

#[test]
fn plan_does_not_extrapolate() {
    let larger = measured(3, |demand| demand.record_bytes = 100_000.0);
    let stricter = measured(3, |demand| demand.ack_p99_s = 0.01);
    for plan in [larger, stricter] {
        for name in ["partitions", "cores", "brokers_per_zone", "memory_bytes"] {
            assert_eq!(plan.value(name), None, "{name}");
            assert!(!item(&plan, name).notes.is_empty());
        }
        assert!(plan.value("disk_bytes").is_some());
    }
    // A single broker does not replicate, so its results are a lower bound for three replicas.
    let unreplicated = measured(1, |_| ());
    assert_eq!(item(&unreplicated, "partitions").bound, Bound::AtLeast);
    assert!(
        item(&unreplicated, "partitions_min")
            .notes
            .iter()
            .any(|note| note.contains("1 replica"))
    );
}

#[test]
fn extreme_workloads_yield_finite_values() {
    for plan in [
        plan(|demand| {
            demand.steady_records_per_s = 1e12;
            demand.peak_records_per_s = 1e12;
            demand.record_bytes = 262_144.0;
            demand.retention_s = 3e9;
        }),
        plan(|demand| {
            demand.steady_records_per_s = 1e-3;
            demand.peak_records_per_s = 1e-3;
            demand.peak_s = 0.0;
            demand.consumer_groups = 0;
        }),
    ] {
        for item in plan.sections.iter().flat_map(|section| &section.items) {
            assert!(
                item.value.is_none_or(|value| value.0.is_finite()),
                "{}",
                item.name
            );
        }
        assert!(plan.value("partitions").unwrap() >= 1.0);
    }
}

#[test]
fn conclusion_has_brokers_for_both_the_cores_and_the_drives() {
    let plan_with = |broker_drives| {
        let hardware = Hardware {
            disk_bytes: Some(10e12),
            disk_bytes_per_s: Some(1e9),
            broker_drives,
            ..HARDWARE
        };
        Plan::new(Demand::default(), &manual_capacity(), &hardware).unwrap()
    };
    // Each zone needs 55 cores and 11 drives.
    let by_drives = plan_with(4);
    let by_cores = plan_with(12);
    assert_eq!(
        by_drives.conclusion[0],
        "Use 9 brokers in 3 zones, and 128 partitions."
    );
    assert!(by_drives.conclusion[1].contains("19 cores, 4 drives"));
    assert_eq!(by_cores.value("brokers"), Some(6.0));
    assert_eq!(by_cores.value("drives_per_broker"), Some(6.0));
}

#[test]
fn assumed_partition_count_is_not_recommended() {
    let unknown = Capacity::from_rates(None, None);
    let plan = Plan::new(Demand::default(), &unknown, &HARDWARE).unwrap();
    assert_eq!(plan.value("partitions"), None);
    assert_eq!(plan.conclusion[0], "Use 6 brokers in 3 zones.");
    assert!(plan.conclusion[2].starts_with("This assumes 128 partitions"));
}

#[test]
fn network_of_a_broker_includes_the_headroom() {
    let plan = plan(|_| ());
    // Two brokers share the 3 GB/s of a zone.
    assert_eq!(plan.value("broker_network_bytes_per_s"), Some(2.25e9));
    assert!(plan.conclusion[1].ends_with("18 Gbit/s."));
}

#[test]
fn partition_count_affects_the_cost_and_covers_all_cores() {
    let with = |count| plan(|demand| demand.partitions = Some(count));
    for name in ["cores", "disk_bytes_per_s"] {
        assert!(with(10_000).value(name).unwrap() > 1.5 * with(128).value(name).unwrap());
    }
    assert!(
        with(8)
            .conclusion
            .last()
            .unwrap()
            .starts_with("Too few partitions")
    );
    let fast = Capacity::from_rates(Some(1e10), Some(1e7));
    let plan = Plan::new(Demand::default(), &fast, &HARDWARE).unwrap();
    assert_eq!(
        (plan.value("partitions"), plan.planned_partitions),
        (Some(1.0), 64)
    );
}

#[test]
fn there_is_no_backlog_without_consumer_groups() {
    let plan = plan(|demand| demand.consumer_groups = 0);
    assert_eq!(plan.value("peak_backlog_bytes"), Some(0.0));
    assert_eq!(plan.value("drain_s"), Some(0.0));
}

#[test]
fn keys_that_cannot_be_checked_are_an_error() {
    let demand = Demand {
        record_bytes: 50_000.0,
        ..Demand::default()
    };
    let profile = ProducerProfile {
        keys: Some(2),
        ..ProducerProfile::default()
    };
    let capacity = Capacity::from_calibration(&calibration(3), &demand, profile);
    assert!(
        Plan::new(demand, &capacity, &HARDWARE)
            .unwrap_err()
            .contains("cannot check")
    );
}

#[test]
fn keyed_calibration_plans_other_record_and_batch_sizes() {
    use crate::prediction::tests::{cell, true_capacity};

    let workloads = crate::search::Grid::keyed(3, true).workloads.into_iter();
    let mut calibration = calibration(3);
    calibration.cells = workloads
        .map(|workload| cell(workload, true_capacity(&workload)))
        .collect();
    let cores = |batch_bytes| {
        let demand = Demand {
            record_bytes: 400.0,
            ..Demand::default()
        };
        let profile = ProducerProfile {
            batch_bytes,
            producers: None,
            keys: Some(100_000),
        };
        let capacity = Capacity::from_calibration(&calibration, &demand, profile);
        Plan::new(demand, &capacity, &HARDWARE)
            .unwrap()
            .value("cores")
            .unwrap()
    };
    assert!(cores(None) > 4.0 * cores(Some(4_000)));
}
