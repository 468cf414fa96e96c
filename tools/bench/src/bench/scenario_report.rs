//! The text format of scenario results.

use corelog_analysis::scenario::{AppliedEvent, LatencySummary, PhaseResult, ScenarioResult};
use corelog_cli::table::{Cell, Table, cell, optional_cell};

/// Formats the result of a scenario.
pub fn result_text(result: &ScenarioResult) -> String {
    let mut text = format!("{}: {}\n", result.name, result.scenario.description);
    text += &match &result.bootstrap {
        Some(bootstrap) => format!("on the brokers at {bootstrap}"),
        None => match result.scenario.brokers {
            1 => "on one local broker".to_owned(),
            count => format!("on {count} local brokers"),
        },
    };
    text += &format!(
        "; {}; steady rate {:.0} records/s ({})\n\n{}\n\n{}\n",
        result.durability,
        result.steady_records_per_s,
        if result.is_steady_measured {
            "25% of the measured maximum rate"
        } else {
            "configured"
        },
        phases_table(&result.phases),
        groups_table(&result.phases),
    );
    for AppliedEvent { at_s, description } in &result.events {
        text += &format!("\nafter {at_s:.1} s  {description}");
    }
    for (message, records) in &result.errors {
        text += &match records {
            0 => format!("\n{message}"),
            _ => format!("\n{records} records: {message}"),
        };
    }
    text += "\n";
    for check in &result.verdict.checks {
        let outcome = if check.passed { "pass" } else { "FAIL" };
        text += &format!("\n{outcome}  {:<46} {}", check.name, check.measured);
    }
    text += &format!("\n\nBottleneck: {}", result.verdict.bottleneck);
    for note in &result.notes {
        text += &format!("\n{note}");
    }
    text
}

fn phases_table(phases: &[PhaseResult]) -> Table {
    let rows = phases.iter().map(|phase| {
        let [p50, p99, p999, max] = latency_cells(&phase.ack_latency);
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
            optional_cell(phase.broker_cpu_s_per_gb.map(|cpu_s| format!("{cpu_s:.1}"))),
            optional_cell(phase.broker_memory_mb.map(|mb| format!("{mb:.0}"))),
        ]
    });
    Table::new(
        [
            "PHASE",
            "SECONDS",
            "TARGET/S",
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

fn groups_table(phases: &[PhaseResult]) -> Table {
    let rows = phases.iter().flat_map(|phase| {
        phase.groups.iter().map(|(group, stats)| {
            let [p50, p99, p999, max] = latency_cells(&stats.end_to_end_latency);
            [
                cell(&phase.name),
                cell(group),
                cell(format!("{:.0}", stats.records_per_s)),
                p50,
                p99,
                p999,
                max,
                cell(stats.backlog_max),
                cell(stats.backlog_at_end),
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
            "MAX LAG",
            "FINAL LAG",
        ],
        rows,
    )
}

fn latency_cells(latency: &LatencySummary) -> [Cell; 4] {
    let columns = [
        latency.p50_us,
        latency.p99_us,
        latency.p999_us,
        latency.max_us,
    ];
    columns.map(|us| cell(format!("{:.1}", us as f64 / 1e3)))
}
