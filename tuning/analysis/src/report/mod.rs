//! Renders a calibration for `tune report`, or the run of a scenario, as a self-contained HTML page without
//! scripts, external fonts or images.
//!
//! The template escapes all values that come from a calibration file.

mod axis;
mod chart;
mod charts;
mod comparison;
pub mod scenario;
mod tables;
#[cfg(test)]
mod tests;

use corelog_tuning::calibration::{Calibration, Cell};
use corelog_tuning::quantity::{format_number, pluralize};
use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::search::disturbance_warning;

/// Blocks external resources and scripts, regardless of the calibration file's contents.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// A calibration and its source file.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The file's name.
    pub name: &'a str,
    /// The file's contents, which are embedded in the page.
    pub text: &'a str,
    /// The parsed calibration.
    pub calibration: &'a Calibration,
}

/// Renders the report, including a comparison with `other` if given.
pub fn page(this: Source<'_>, other: Option<Source<'_>>) -> String {
    let calibration = this.calibration;
    let title = format!("corelog performance on {}", machine(calibration));
    let mut charts = charts::throughput(calibration);
    charts.extend(other.and_then(|other| charts::cores(calibration, other.calibration)));
    let latencies = charts::latencies(calibration);
    let body = html! {
        p class="soft" { (subtitle(calibration)) }
        @if let Some(disturbance) = disturbance_warning(calibration) { p { (disturbance) "." } }
        (highlights(calibration))
        @if let Some(other) = other { (tables::comparison(this, other)) }
        h2 { "Throughput" }
        p {
            "The highest rate with a p99 ack latency of at most "
            (target_ms(calibration)) " ms. Error bars show the variation between repetitions."
        }
        @if charts.is_empty() {
            p { "No two workloads differ only in batch size or only in partition count." }
        }
        div class="charts" { @for chart in &charts { (chart.draw()) } }
        @if !latencies.is_empty() {
            h2 { "Latency" }
            p { "Time from a record's scheduled send time to its acknowledgment, at \
             rates below and above the sustained maximum." }
            div class="charts" { @for chart in &latencies { (chart.draw()) } }
        }
        h2 { "Configuration" }
        (tables::configuration(this, other))
        (tables::trials(this))
        @if let Some(other) = other { (tables::trials(other)) }
        h2 { "Data" }
        (tables::cells(this))
        (tables::text(this))
        @if let Some(other) = other { (tables::cells(other)) (tables::text(other)) }
    };
    document(&title, &body)
}

fn document(title: &str, body: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy" content=(CONTENT_SECURITY_POLICY);
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (PreEscaped(include_str!("style.css"))) }
            }
            body {
                main {
                    h1 { (title) }
                    (body)
                }
            }
        }
    };
    page.into_string()
}

fn machine(calibration: &Calibration) -> &str {
    match calibration.machine.cpu_model.trim() {
        "" => "this machine",
        model => model,
    }
}

fn subtitle(calibration: &Calibration) -> String {
    let brokers = &calibration.brokers;
    let each = if brokers.count == 1 { "" } else { " each" };
    format!(
        "{} with {}{each}, corelog {}, {}. The results do not extrapolate to higher core counts.",
        pluralize(brokers.count.into(), "broker", "brokers"),
        pluralize(brokers.cores.into(), "core", "cores"),
        calibration.corelog_version,
        calibration.created_at
    )
}

fn target_ms(calibration: &Calibration) -> String {
    format_number(calibration.target_ack_p99_us as f64 / 1e3)
}

/// Renders the headline results.
fn highlights(calibration: &Calibration) -> Markup {
    let cells = || calibration.cells.iter();
    let mb_per_s =
        |cell: &Cell| cell.records_per_s.median * cell.workload.record_bytes as f64 / 1e6;
    let most_bytes = cells().max_by(|left, right| mb_per_s(left).total_cmp(&mb_per_s(right)));
    let most_records = cells().max_by(|left, right| {
        left.records_per_s
            .median
            .total_cmp(&right.records_per_s.median)
    });
    let single_partition = cells().filter(|cell| cell.workload.partitions == 1);
    let best_partition =
        single_partition.max_by(|left, right| mb_per_s(left).total_cmp(&mb_per_s(right)));
    let highlights = [
        ("Highest throughput", most_bytes, "MB/s"),
        ("Highest record rate", most_records, "records/s"),
        (
            "Highest single-partition throughput",
            best_partition,
            "MB/s",
        ),
    ];
    html! {
        dl class="facts" {
            @for (name, cell, unit) in highlights {
                @if let Some(cell) = cell {
                    div {
                        dt { (name) }
                        dd { (format_number(if unit == "MB/s" { mb_per_s(cell) } else { cell.records_per_s.median })) " " (unit) }
                        dd { (charts::workload_text(&cell.workload)) "; limited by: " (cell.limited_by) }
                    }
                }
            }
        }
    }
}
