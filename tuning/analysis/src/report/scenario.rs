//! The page of a scenario run.

use corelog_tuning::quantity::{Unit, format_number};
use maud::{Markup, html};

use super::axis::{Axis, Tick};
use super::chart::{Chart, Point, Series};
use super::charts::{format_compact, y_values};
use super::document;
use crate::scenario::{Busiest, Host, Interval, LatencySummary, PhaseResult, ScenarioResult};

/// Renders the report of a run.
pub fn page(run: &ScenarioResult) -> String {
    let verdict = &run.verdict;
    let scenario = &run.scenario;
    let outcome = |passed| if passed { "passed" } else { "failed" };
    let title = format!("corelog {}: {}", run.name, outcome(verdict.passed));
    let body = html! {
        p class="soft" {
            "Scenario: " (scenario.description) "." br;
            "Records of " (Unit::Bytes.format(scenario.load.record_bytes as f64)) " over " (scenario.topic.partitions) " partitions ("
            (run.durability) ")." br; "corelog " (run.corelog_version) ", " (run.created_at) "."
        }
        p { strong { "Bottleneck. " } (verdict.bottleneck) }
        @for note in &run.notes { p { (note) } }
        @for error in run.errors.keys() { p { "Client error: " (error) } }
        div class="wide" { table {
            thead { tr { th { "Check" } th { "Result" } th { "Measured" } } }
            tbody {
                @for check in &verdict.checks {
                    tr {
                        td { (check.name) }
                        td class=(outcome(check.passed)) { (outcome(check.passed)) }
                        td { (check.measured) }
                    }
                }
            }
        } }
        h2 { "Timeline" }
        div class="charts" { @for chart in charts(run) { (chart.draw()) } }
        h2 { "Phases" }
        p { "Latency runs from a record's scheduled send time. End-to-end latency includes the wait in the backlog." }
        (phases(&run.phases))
        h2 { "Where the time goes" }
        p { "The stages of a produce request inside the brokers, and the busiest resource of each kind." }
        (usage(&run.phases))
        h2 { "Hardware" }
        (hardware(run.brokers.iter().chain(&run.generators)))
    };
    document(&title, &body)
}

fn charts(run: &ScenarioResult) -> [Chart; 3] {
    let series = |name: &str, value: fn(&Interval) -> Option<f64>| {
        let points = run.timeline.iter().filter_map(|interval| {
            let x = interval.at_s;
            let y = value(interval)?;
            let tooltip = format!("{} at {x:.0} s", format_number(y));
            Some(Point {
                x,
                y,
                range: None,
                tooltip,
            })
        });
        Series {
            name: name.to_owned(),
            points: points.collect(),
        }
    };
    let times: Vec<f64> = run
        .timeline
        .iter()
        .map(|interval| interval.at_s)
        .chain([1.0])
        .collect();
    let chart = |title: &str, subtitle: &str, unit: &str, series: Vec<Series>| Chart {
        title: title.to_owned(),
        subtitle: subtitle.to_owned(),
        x: Axis::linear("seconds", &times, format_number),
        y: Axis::linear(
            unit,
            &[y_values(&series), vec![1.0]].concat(),
            format_compact,
        ),
        series,
        reference_line: None,
    };
    let rates = vec![
        series("offered", |interval| Some(interval.scheduled_per_s)),
        series("acked", |interval| Some(interval.acknowledged_per_s)),
        series("read", |interval| Some(interval.consumed_per_s)),
    ];
    let latencies = vec![
        series("p50", |interval| interval.ack_latency.ms(|ack| ack.p50_us)),
        series("p99", |interval| interval.ack_latency.ms(|ack| ack.p99_us)),
    ];
    let lag = vec![series("lag", |interval| Some(interval.lag as f64))];
    let target_ms = run.phases.iter().find_map(|phase| phase.expect.ack_p99_ms);
    [
        chart(
            "Throughput",
            "A phase can limit the rate of reads",
            "records/s",
            rates,
        ),
        Chart {
            y: Axis::logarithmic(
                "ms",
                &[y_values(&latencies), vec![target_ms.unwrap_or(1.0)]].concat(),
                format_compact,
            ),
            reference_line: target_ms.map(|value| Tick {
                value,
                label: "p99 target".into(),
            }),
            ..chart(
                "Ack latency",
                "By the time of the acknowledgment",
                "ms",
                latencies,
            )
        },
        chart(
            "Consumer lag",
            "Acknowledged and not yet read",
            "records",
            lag,
        ),
    ]
}

/// A table with one column per phase.
fn by_phase(phases: &[PhaseResult], rows: &[Markup]) -> Markup {
    html! {
        div class="wide" { table {
            thead { tr { td {} @for result in phases { th class="number" { (result.name) } } } }
            tbody { @for row in rows { (row) } }
        } }
    }
}

fn row(phases: &[PhaseResult], name: &str, value: impl Fn(&PhaseResult) -> Option<f64>) -> Markup {
    html! {
        tr {
            td { (name) }
            @for result in phases { td class="number" { (value(result).map_or("–".into(), format_number)) } }
        }
    }
}

fn phases(phases: &[PhaseResult]) -> Markup {
    let ack = |name, percentile: fn(&LatencySummary) -> u64| {
        row(phases, name, |result| result.ack_latency.ms(percentile))
    };
    let rows = [
        row(phases, "Start, s", |result| Some(result.start_s)),
        row(phases, "Duration, s", |result| Some(result.seconds)),
        row(phases, "Offered records/s", |result| {
            Some(result.scheduled_records_per_s)
        }),
        row(phases, "Acknowledged records/s", |result| {
            Some(result.records_per_s)
        }),
        ack("Ack p50, ms", |latency| latency.p50_us),
        ack("Ack p99, ms", |latency| latency.p99_us),
        ack("Ack p99.9, ms", |latency| latency.p999_us),
        ack("Ack maximum, ms", |latency| latency.max_us),
        row(phases, "End-to-end p99, ms", |result| {
            let groups = result.groups.values();
            let latencies = groups.map(|group| group.end_to_end_latency);
            let slowest = latencies.max_by_key(|latency| latency.p99_us)?;
            slowest.ms(|latency| latency.p99_us)
        }),
    ];
    by_phase(phases, &rows)
}

fn usage(phases: &[PhaseResult]) -> Markup {
    let percent = |busiest: &Option<Busiest>| Some((busiest.as_ref()?.utilization * 100.0).round());
    let mut rows = vec![row(phases, "Whole request p99, ms", |result| {
        result.brokers.p99_ms
    })];
    let stages = phases
        .iter()
        .map(|result| &result.brokers.stages)
        .find(|stages| !stages.is_empty());
    for (index, stage) in stages.into_iter().flatten().enumerate() {
        let name = format!("… {} p99, ms", stage.name);
        rows.push(row(phases, &name, |result| {
            Some(result.brokers.stages.get(index)?.p99_ms)
        }));
    }
    rows.extend([
        row(phases, "Busiest core, %", |result| {
            percent(&result.brokers.core)
        }),
        row(phases, "Busiest drive, %", |result| {
            percent(&result.brokers.drive)
        }),
        row(phases, "Busiest generator thread, %", |result| {
            percent(&result.generator)
        }),
    ]);
    by_phase(phases, &rows)
}

fn hardware<'a>(hosts: impl Iterator<Item = &'a Host>) -> Markup {
    html! {
        div class="wide" { table {
            thead { tr {
                th { "Host" } th { "Processor" } th class="number" { "CPUs" } th class="number" { "Cores or threads" }
                th class="number" { "Memory" } th { "Kernel" } th { "Drives" }
            } }
            tbody {
                @for host in hosts {
                    tr {
                        td { (host.name) }
                        td { (host.machine.cpu_model) }
                        td class="number" { (host.machine.cpus) }
                        td class="number" { (host.threads) }
                        td class="number" { (Unit::Bytes.format(host.machine.memory_bytes as f64)) }
                        td { (host.machine.kernel) }
                        td { (host.drives.join(", ")) }
                    }
                }
            }
        } }
    }
}
