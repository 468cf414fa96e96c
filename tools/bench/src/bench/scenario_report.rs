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
    for phase in &result.phases {
        for (message, records) in &phase.errors {
            text += &match records {
                0 => format!("\n{}: {message}", phase.name),
                _ => format!("\n{}: {records} records: {message}", phase.name),
            };
        }
        if phase.generator_cpu > 0.9 {
            text += &format!(
                "\n{}: the load generator used {:.0}% of a CPU and was the bottleneck",
                phase.name,
                phase.generator_cpu * 100.0
            );
        }
    }
    text + "\n" + &verification_summary(result)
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

fn verification_summary(result: &ScenarioResult) -> String {
    let mut text = format!("\n{} records were acknowledged", result.acknowledged);
    if result.removed_by_retention > 0 {
        text += &format!(
            ", of which retention deleted {}",
            result.removed_by_retention
        );
    }
    for group in &result.groups {
        let stats = &group.delivery;
        text += &format!("\ngroup {} read {}", group.name, stats.records);
        if stats.redelivered > 0 {
            text += &format!(", plus {} redelivered", stats.redelivered);
        }
        if stats.expired > 0 {
            text += &format!("; {} expired before it read them", stats.expired);
        }
        if stats.unread > 0 {
            text += &format!("; {} missing", stats.unread);
        }
    }
    text += match (result.violations.is_empty(), result.is_interrupted) {
        (true, true) => "\ninterrupted; all consumed records were in order and unchanged",
        (true, false) => {
            "\nevery acknowledged record that had not expired was read, in order and unchanged"
        }
        (false, _) => "\nDATA VERIFICATION FAILED:",
    };
    for violation in &result.violations {
        text += &format!("\n  {violation}");
    }
    text
}
