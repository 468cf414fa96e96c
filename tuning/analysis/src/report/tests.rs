#![allow(clippy::unwrap_used, clippy::panic)]

use corelog_tuning::calibration::{Run, Trial, Utilization};

use super::comparison::{Verdict, differing_conditions, pairs};
use super::*;

fn cell(record_bytes: u64, batch_bytes: u64, partitions: u32, mb_per_s: f64) -> String {
    let median = mb_per_s * 1e6 / record_bytes as f64;
    let low = median * 0.9;
    let high = median * 1.1;
    let mut text = format!(
        "[[cells]]\nrecord_bytes = {record_bytes}\nbatch_bytes = {batch_bytes}\nproducers = 4\nkeys = 0\n\
         partitions = {partitions}\nack_p50_us = 3000\nack_p99_us = 45000\nbroker_cpu_s_per_gb = 2.0\n\
         limited_by = 'disk'\nrecords_per_s = {{ median = {median:?}, low = {low:?}, high = {high:?} }}\n"
    );
    for (load_factor, ack_p99_us) in [(1.0, 45_000), (0.5, 9_000), (1.2, 800_000), (1.0, 47_000)] {
        text += &format!(
            "[[cells.runs]]\nscheduled_records_per_s = {:?}\nrecords_per_s = {:?}\nack_p50_us = 3000\n\
             ack_p99_us = {ack_p99_us}\nack_p999_us = {}\nbroker_cpu_s_per_gb = 2.0\n",
            median * load_factor,
            median * load_factor.min(1.0),
            ack_p99_us * 2
        );
    }
    text
}

/// Builds a calibration from TOML, so that new optional fields do not affect these tests.
fn calibration(factor: f64) -> Calibration {
    let mut text = String::from(
        "format = 1\ncreated_at = '2026-12-19T08:30:00Z'\ncorelog_version = '0.1.0'\ntarget_ack_p99_us = 50000\n\
         machine = { cpus = 4, cpu_model = 'A', memory_bytes = 16000000000, kernel = '6.1.0' }\n\
         brokers = { count = 1, cores = 2, durability = 'on one disk' }\nserve = {}\n",
    );
    for record_bytes in [100, 1_000, 10_000] {
        for (batch_bytes, batch_factor) in [(16_000, 0.4), (128_000, 1.0), (1_000_000, 1.4)] {
            for (partitions, base_mb_per_s) in [(1, 40.0), (8, 110.0)] {
                let mb_per_s = factor * batch_factor * base_mb_per_s;
                text += &cell(record_bytes, batch_bytes, partitions, mb_per_s);
            }
        }
    }
    toml::from_str(&text).unwrap()
}

fn source<'a>(name: &'a str, calibration: &'a Calibration) -> Source<'a> {
    Source {
        name,
        text: "format = 1",
        calibration,
    }
}

#[test]
fn file_contents_are_escaped() {
    const HOSTILE: &str =
        "\"'></title></style><script>alert(1)</script><img src=x onerror=alert(2)>&lt;";
    let mut calibration = calibration(1.0);
    calibration.machine.cpu_model = HOSTILE.to_owned();
    calibration.machine.kernel = HOSTILE.to_owned();
    calibration.created_at = HOSTILE.to_owned();
    calibration.corelog_version = HOSTILE.to_owned();
    calibration.brokers.durability = HOSTILE.to_owned();
    for cell in &mut calibration.cells {
        cell.limited_by = HOSTILE.to_owned();
    }
    let hostile = Source {
        name: HOSTILE,
        text: HOSTILE,
        calibration: &calibration,
    };
    let page = page(hostile, Some(hostile));
    assert!(!page.contains("<script") && !page.contains("<img"));
    assert_eq!(
        page.matches("</title>").count(),
        page.matches("<title>").count()
    );
    assert_eq!(page.matches("</style>").count(), 1);
    // An unescaped quotation mark would terminate an attribute value.
    assert!(!page.contains(HOSTILE) && page.contains("&quot;'&gt;&lt;/title&gt;"));
}

#[test]
fn page_has_no_external_resources() {
    let this = calibration(1.0);
    let other = calibration(2.0);
    let page = page(source("a.toml", &this), Some(source("b.toml", &other)));
    for word in ["http:", "https:", "//", " src=", "url(", "@import"] {
        assert!(!page.contains(word), "{word}");
    }
}

#[test]
fn page_has_latency_batch_partition_and_core_charts() {
    let this = calibration(1.0);
    let mut other = calibration(2.0);
    other.brokers.cores = 4;
    let page = page(source("a.toml", &this), Some(source("b.toml", &other)));
    for title in [
        "Throughput by batch size",
        "Throughput by partition count",
        "Throughput by core count",
        "Latency by rate, records of 100 B",
        "Latency by rate, records of 10 kB",
    ] {
        assert!(page.contains(title), "{title}");
    }
}

#[test]
fn rates_differ_only_if_intervals_are_disjoint() {
    let this = calibration(1.0);
    for (factor, verdict) in [
        (0.7, Verdict::Faster),
        (0.95, Verdict::NoDifference),
        (1.3, Verdict::Slower),
    ] {
        let other = calibration(factor);
        let pairs = pairs(&this, &other);
        assert_eq!(pairs.len(), this.cells.len());
        for pair in pairs {
            assert_eq!(pair.verdict, verdict, "{factor}");
            assert!((pair.ratio.median * factor - 1.0).abs() < 1e-9);
            let is_inside = pair.ratio.low < 1.0 && 1.0 < pair.ratio.high;
            assert_eq!(is_inside, verdict == Verdict::NoDifference);
        }
    }
    assert!(differing_conditions(&this, &this).is_empty());
    let faster = Calibration {
        target_ack_p99_us: 10_000,
        ..this.clone()
    };
    assert_eq!(differing_conditions(&this, &faster), ["ack latency target"]);
}

#[test]
fn page_lists_setting_trials() {
    let mut calibration = calibration(1.0);
    calibration.serve.trials = vec![Trial {
        setting: "write_coalesce_bytes".to_owned(),
        value: 65_536,
        runs: calibration.cells[0].runs.clone(),
    }];
    let page = page(source("a.toml", &calibration), None);
    assert!(page.contains("Settings tried for a.toml") && page.contains("65,536"));
}

#[test]
fn disturbed_runs_are_not_plotted() {
    let mut calibration = calibration(1.0);
    for cell in &mut calibration.cells {
        let disturbed = Run {
            ack_p99_us: 9_000_000,
            utilization: Utilization {
                others: 0.5,
                ..Utilization::default()
            },
            ..cell.runs[0]
        };
        cell.runs.push(disturbed);
    }
    let page = page(source("a.toml", &calibration), None);
    assert!(!page.contains("9,000 ms"));
    assert!(page.contains("excludes 1 run disturbed by other processes"));
}

#[test]
fn minimal_calibration_renders() {
    let mut calibration = calibration(1.0);
    calibration.cells.truncate(1);
    calibration.cells[0].runs.clear();
    let page = page(source("a.toml", &calibration), None);
    assert!(page.contains("No two workloads"), "{page}");
    assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
}
