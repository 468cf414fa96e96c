//! The result of a scenario, for people.

use corelog_tuning::scenario::{LatencySummary, PhaseResult, ScenarioResult};

use crate::table::{Cell, Table, cell, cell_if};

/// What a scenario found.
pub fn result_text(result: &ScenarioResult) -> String {
    let mut text = format!("{}: {}\n", result.name, result.scenario.about);
    text += &match &result.bootstrap {
        Some(bootstrap) => format!("on the brokers at {bootstrap}"),
        None => match result.scenario.brokers {
            1 => "on one broker of this machine".to_owned(),
            several => format!("on {several} brokers of this machine"),
        },
    };
    text += &format!(
        "; {}; steady is {:.0} records/s ({})\n\n{}\n\n{}\n",
        result.durability,
        result.steady_records_per_s,
        match result.is_steady_measured {
            true => "a quarter of the highest rate, measured before",
            false => "as told",
        },
        phases(&result.phases),
        readings(&result.phases),
    );
    for (at_s, what) in &result.events {
        text += &format!("\nafter {at_s:.1} s  {what}");
    }
    for phase in &result.phases {
        for (what, records) in &phase.errors {
            text += &match records {
                0 => format!("\n{}: {what}", phase.name),
                _ => format!("\n{}: {records} records {what}", phase.name),
            };
        }
        if phase.generator_cpu > 0.9 {
            text += &format!(
                "\n{}: the load took {:.0}% of a processor, and was itself the limit",
                phase.name,
                phase.generator_cpu * 100.0
            );
        }
    }
    text + "\n" + &verdict(result)
}

fn phases(phases: &[PhaseResult]) -> Table {
    let rows = phases.iter().map(|phase| {
        let [p50, p99, p999, max] = latencies(&phase.acknowledged_after);
        [
            cell(&phase.name),
            cell(format!("{:.0}", phase.seconds)),
            cell(format!("{:.0}", phase.scheduled_records_per_s)),
            cell(format!("{:.0}", phase.records_per_s)),
            cell(format!("{:.1}", phase.mb_per_s)),
            p50,
            p99,
            p999,
            max,
            cell_if(phase.broker_cpu_s_per_gb.map(|cpu_s| format!("{cpu_s:.1}"))),
            cell_if(phase.broker_memory_mb.map(|mb| format!("{mb:.0}"))),
        ]
    });
    Table::new(
        [
            "PHASE",
            "SECONDS",
            "DUE/S",
            "ACKED/S",
            "MB/S",
            "ACK MS P50",
            "P99",
            "P99.9",
            "MAX",
            "CPU S/GB",
            "MEMORY MB",
        ],
        rows,
    )
}

fn readings(phases: &[PhaseResult]) -> Table {
    let rows = phases.iter().flat_map(|phase| {
        phase.groups.iter().map(|(group, reading)| {
            let [p50, p99, p999, max] = latencies(&reading.read_after);
            [
                cell(&phase.name),
                cell(group),
                cell(format!("{:.0}", reading.records_per_s)),
                p50,
                p99,
                p999,
                max,
                cell(reading.backlog_max),
                cell(reading.backlog_at_end),
            ]
        })
    });
    Table::new(
        [
            "PHASE",
            "GROUP",
            "READ/S",
            "READ MS P50",
            "P99",
            "P99.9",
            "MAX",
            "BEHIND AT MOST",
            "AT THE END",
        ],
        rows,
    )
}

fn latencies(latency: &LatencySummary) -> [Cell; 4] {
    let columns = [
        latency.p50_us,
        latency.p99_us,
        latency.p999_us,
        latency.max_us,
    ];
    columns.map(|us| cell(format!("{:.1}", us as f64 / 1e3)))
}

fn verdict(result: &ScenarioResult) -> String {
    let mut text = format!("\n{} records were acknowledged", result.acknowledged);
    if result.removed_by_retention > 0 {
        text += &format!(
            ", {} of them are past their retention and gone",
            result.removed_by_retention
        );
    }
    for group in &result.groups {
        let reading = &group.reading;
        text += &format!("\ngroup {} read {}", group.name, reading.records);
        if reading.read_again > 0 {
            text += &format!(", and {} once more", reading.read_again);
        }
        if reading.expired > 0 {
            text += &format!("; {} expired before it read them", reading.expired);
        }
        if reading.unread > 0 {
            text += &format!("; {} did not come", reading.unread);
        }
    }
    text += match (result.faults.is_empty(), result.is_cut_short) {
        (true, true) => "\nended before its time; what was read is in order and unchanged",
        (true, false) => {
            "\nevery acknowledged record that had not expired was read, in order and unchanged"
        }
        (false, _) => "\nTHE DATA IS NOT WHOLE:",
    };
    for fault in &result.faults {
        text += &format!("\n  {fault}");
    }
    text
}
