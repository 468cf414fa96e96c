//! The tables of a report.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_tuning::calibration::{Calibration, Interval, Run};
use corelog_tuning::quantity::{Unit, format_number};
use maud::{Markup, html};

use super::Source;
use super::charts::workload_text;
use super::comparison::{Pair, Verdict, differing_conditions, pairs};
use crate::search::settings::TRIAL_WORKLOAD;

/// Browsers limit URLs to 2 MB, and base64 adds a third to the size.
const LINK_TEXT_BYTES_MAX: usize = 1_400_000;
/// Width and height of an interval plot.
const INTERVAL: (f64, f64) = (160.0, 18.0);

/// Renders the comparison with another calibration.
pub fn comparison(this: Source<'_>, other: Source<'_>) -> Markup {
    let pairs = pairs(this.calibration, other.calibration);
    let count = |verdict| pairs.iter().filter(|pair| pair.verdict == verdict).count();
    let conditions = differing_conditions(this.calibration, other.calibration);
    // All interval plots share a scale that covers the most extreme ratio, within 1.25 to 10.
    let max_ratio = pairs
        .iter()
        .flat_map(|pair| [pair.ratio.low, pair.ratio.high]);
    let max_ratio = max_ratio
        .fold(1.25_f64, |max, ratio| max.max(ratio).max(1.0 / ratio))
        .min(10.0);
    html! {
        h2 { "Comparison with " (other.name) }
        @if pairs.is_empty() {
            p { "The calibrations have no workloads in common." }
        } @else {
            p {
                "Of " (pairs.len()) " common workloads, " (this.name) " was faster in "
                (count(Verdict::Faster)) " and slower in " (count(Verdict::Slower)) ". In the other "
                (count(Verdict::NoDifference)) " the intervals overlap, so the difference is not significant."
            }
            @if !conditions.is_empty() {
                p { "The calibrations differ in " (conditions.join(", ")) ", which may explain differences in throughput." }
            }
            @let (unchanged, changed): (Vec<&Pair<'_>>, Vec<&Pair<'_>>) =
                pairs.iter().partition(|pair| pair.verdict == Verdict::NoDifference);
            @if !changed.is_empty() { (rows(this, other, &changed, max_ratio)) }
            @if !unchanged.is_empty() {
                details {
                    summary { (unchanged.len()) " workloads with no significant difference" }
                    (rows(this, other, &unchanged, max_ratio))
                }
            }
        }
    }
}

fn rows(this: Source<'_>, other: Source<'_>, pairs: &[&Pair<'_>], max_ratio: f64) -> Markup {
    html! {
        div class="wide" {
            table {
                thead { tr {
                    th { "Workload" }
                    th class="number" { (this.name) ", records/s" }
                    th class="number" { (other.name) ", records/s" }
                    th class="number" { "Difference" }
                    th class="interval" { (interval_header(max_ratio)) }
                    th { "Result" }
                } }
                tbody { @for pair in pairs { (row(pair, max_ratio)) } }
            }
        }
    }
}

fn row(pair: &Pair<'_>, max_ratio: f64) -> Markup {
    let (class, verdict_text) = match pair.verdict {
        Verdict::Faster => ("more", "faster"),
        Verdict::Slower => ("less", "slower"),
        Verdict::NoDifference => ("same", "no significant difference"),
    };
    let Interval { median, low, high } = pair.ratio;
    let position = |ratio: f64| interval_position(ratio, max_ratio);
    html! {
        tr {
            td { (workload_text(pair.workload)) }
            td class="number" { (interval_text(pair.this.records_per_s)) }
            td class="number" { (interval_text(pair.other.records_per_s)) }
            td class="number" { (percent(median)) br; span class="soft" { (percent(low)) " to " (percent(high)) } }
            td class="interval" {
                svg viewBox={ "0 0 " (INTERVAL.0) " " (INTERVAL.1) } class=(class) aria-hidden="true" {
                    path class="axis" d={ "M" (position(1.0)) " 0V" (INTERVAL.1) } {}
                    path class="line" d={ "M" (position(low)) " 9H" (position(high)) } {}
                    path class="mark" d={ "M" (position(median) - 4.0) " 9a4 4 0 1 0 8 0a4 4 0 1 0 -8 0z" } {}
                }
            }
            td class=[(pair.verdict != Verdict::NoDifference).then_some("differs")] { (verdict_text) }
        }
    }
}

/// Renders the axis labels of the interval plots: both extremes and the point of equality.
fn interval_header(max_ratio: f64) -> Markup {
    html! {
        svg viewBox={ "0 0 " (INTERVAL.0) " " (INTERVAL.1) } role="img" aria-label="difference" {
            text x="0" y="13" { (percent(1.0 / max_ratio)) }
            text x=(INTERVAL.0 / 2.0) y="13" text-anchor="middle" { "same" }
            text x=(INTERVAL.0) y="13" text-anchor="end" { (percent(max_ratio)) }
        }
    }
}

/// Maps a ratio to a position on a log scale, so that 2 and 1/2 are equally far from the center.
fn interval_position(ratio: f64, max_ratio: f64) -> f64 {
    let fraction = (ratio.ln() / max_ratio.ln()).clamp(-1.0, 1.0);
    let half = INTERVAL.0 / 2.0;
    let margin = 5.0;
    ((half + fraction * (half - margin)) * 10.0).round() / 10.0
}

fn percent(ratio: f64) -> String {
    let change = ((ratio - 1.0) * 100.0).round();
    match change {
        less if less < 0.0 => format!("\u{2212}{} %", format_number(-less)),
        more if more > 0.0 => format!("+{} %", format_number(more)),
        _ => "0 %".to_owned(),
    }
}

fn interval_text(interval: Interval) -> Markup {
    html! {
        (format_number(interval.median.round())) br;
        span class="soft" { (format_number(interval.low.round())) " to " (format_number(interval.high.round())) }
    }
}

/// Renders the hardware, broker settings and latency target.
pub fn configuration(this: Source<'_>, other: Option<Source<'_>>) -> Markup {
    let this_settings = settings(this.calibration);
    let other_settings = other.map_or_else(Vec::new, |other| settings(other.calibration));
    let value_in = |settings: &[(String, String)], name: &str| {
        let setting = settings.iter().find(|(key, _)| key == name);
        setting.map_or_else(|| "default".to_owned(), |(_, value)| value.clone())
    };
    let names = this_settings.iter().chain(&other_settings);
    let mut names: Vec<&str> = names.map(|(name, _)| name.as_str()).collect();
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(*name));
    html! {
        div class="wide" {
            table {
                @if let Some(other) = other {
                    thead { tr { th {} th { (this.name) } th { (other.name) } } }
                }
                tbody {
                    @for name in names {
                        @let value = value_in(&this_settings, name);
                        tr {
                            th { (name) }
                            td { (value) }
                            @if other.is_some() {
                                @let other_value = value_in(&other_settings, name);
                                td class=[(other_value != value).then_some("differs")] { (other_value) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn settings(calibration: &Calibration) -> Vec<(String, String)> {
    let Calibration {
        machine, brokers, ..
    } = calibration;
    let target_ms = calibration.target_ack_p99_us as f64 / 1e3;
    let facts = [
        ("Created at", calibration.created_at.clone()),
        ("corelog", calibration.corelog_version.clone()),
        ("Processor", machine.cpu_model.clone()),
        ("Processors", machine.cpus.to_string()),
        ("Memory", Unit::Bytes.format(machine.memory_bytes as f64)),
        ("Kernel", machine.kernel.clone()),
        ("Brokers", brokers.count.to_string()),
        ("Cores per broker", brokers.cores.to_string()),
        ("Durability", brokers.durability.clone()),
        (
            "p99 ack latency target",
            format!("{} ms", format_number(target_ms)),
        ),
    ];
    let facts = facts.map(|(name, value)| (name.to_owned(), value));
    // List the tuned settings under their broker configuration names.
    let tuned = toml::Table::try_from(&calibration.serve).unwrap_or_default();
    let tuned = tuned
        .into_iter()
        .filter_map(|(name, value)| Some((name, format_number(value.as_integer()? as f64))));
    facts.into_iter().chain(tuned).collect()
}

/// Renders the trials from which the broker settings were selected.
pub fn trials(source: Source<'_>) -> Markup {
    let trials = &source.calibration.serve.trials;
    if trials.is_empty() {
        return html! {};
    }
    html! {
        details {
            summary { "Settings tried for " (source.name) ", with " (workload_text(&TRIAL_WORKLOAD)) }
            div class="wide" {
                table {
                    thead { tr {
                        th { "Setting" }
                        th class="number" { "Value" }
                        th class="number" { "Records/s" }
                        th class="number" { "Runs" }
                    } }
                    tbody {
                        @for trial in trials {
                            tr {
                                td { (trial.setting) }
                                td class="number" { (format_number(trial.value as f64)) }
                                td class="number" { (interval_text(rate_range(&trial.runs))) }
                                td class="number" { (trial.runs.len()) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the median, minimum and maximum throughput of `runs`.
fn rate_range(runs: &[Run]) -> Interval {
    let mut rates: Vec<f64> = runs.iter().map(|run| run.records_per_s).collect();
    rates.sort_by(f64::total_cmp);
    let or_zero = |run: Option<&f64>| run.copied().unwrap_or_default();
    Interval {
        median: or_zero(rates.get(rates.len() / 2)),
        low: or_zero(rates.first()),
        high: or_zero(rates.last()),
    }
}

/// Renders the results of all workloads.
pub fn cells(source: Source<'_>) -> Markup {
    let cells = &source.calibration.cells;
    html! {
        details {
            summary { (cells.len()) " workloads in " (source.name) }
            div class="wide" {
                table {
                    thead { tr {
                        @for name in ["Record", "Batch", "Producers", "Keys", "Partitions", "Records/s", "MB/s", "Ack p50, ms", "Ack p99, ms", "CPU s/GB"] {
                            th class="number" { (name) }
                        }
                        th { "Limited by" }
                    } }
                    tbody {
                        @for cell in cells {
                            @let workload = &cell.workload;
                            tr {
                                td class="number" { (Unit::Bytes.format(workload.record_bytes as f64)) }
                                td class="number" { (Unit::Bytes.format(workload.batch_bytes as f64)) }
                                td class="number" { (workload.producers) }
                                td class="number" { (format_number(workload.keys as f64)) }
                                td class="number" { (workload.partitions) }
                                td class="number" { (interval_text(cell.records_per_s)) }
                                td class="number" { (format_number(cell.records_per_s.median * workload.record_bytes as f64 / 1e6)) }
                                td class="number" { (format_number(cell.ack_p50_us as f64 / 1e3)) }
                                td class="number" { (format_number(cell.ack_p99_us as f64 / 1e3)) }
                                td class="number" { (format_number(cell.broker_cpu_s_per_gb)) }
                                td { (cell.limited_by) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Embeds the calibration file, including all runs.
pub fn text(source: Source<'_>) -> Markup {
    let is_short = source.text.len() <= LINK_TEXT_BYTES_MAX;
    html! {
        details {
            summary { (source.name) ", including all runs" }
            @if is_short {
                p {
                    a download=(source.name) href={ "data:application/toml;base64," (BASE64_STANDARD.encode(source.text)) } {
                        "Download"
                    }
                }
            }
            div class="wide" { pre { (source.text) } }
        }
    }
}
