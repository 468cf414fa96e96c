//! Renders line charts as inline SVG.
//!
//! Charts are sized for a phone screen, so that their text is legible without zooming.

use std::ops::RangeInclusive;

use maud::{Markup, html};

use super::axis::{Axis, Tick};

/// Chart size and margins.
const WIDTH: f64 = 380.0;
const HEIGHT: f64 = 270.0;
const LEFT: f64 = 46.0;
const RIGHT: f64 = 58.0;
const TOP: f64 = 24.0;
const BOTTOM: f64 = 42.0;
const LINE_HEIGHT: f64 = 14.0;
/// A line with more points has markers only on some of them.
const MARKERS_MAX: usize = 24;
/// The number of markers on such a line.
const SPARSE_MARKERS: usize = 6;
/// Number of series with a distinct color and marker.
pub const SERIES_MAX: usize = 4;

/// A line chart.
#[derive(Clone, Debug)]
pub struct Chart {
    /// The chart title.
    pub title: String,
    /// The workload parameters that all points share.
    pub subtitle: String,
    /// The horizontal axis.
    pub x: Axis,
    /// The vertical axis.
    pub y: Axis,
    /// At most [`SERIES_MAX`] lines.
    pub series: Vec<Series>,
    /// The value and label of a horizontal reference line.
    pub reference_line: Option<Tick>,
}

/// One line.
#[derive(Clone, Debug)]
pub struct Series {
    /// A short name.
    pub name: String,
    /// The points, from left to right.
    pub points: Vec<Point>,
}

/// One measured point.
#[derive(Clone, Debug, PartialEq)]
pub struct Point {
    /// The horizontal value.
    pub x: f64,
    /// The vertical value.
    pub y: f64,
    /// The bounds of the error bar, if known.
    pub range: Option<RangeInclusive<f64>>,
    /// The tooltip text.
    pub tooltip: String,
}

/// The name at the end of a line, in SVG coordinates.
struct Label {
    x: f64,
    y: f64,
    name: String,
}

impl Chart {
    /// Renders the chart with its title and legend.
    pub fn draw(&self) -> Markup {
        html! {
            figure {
                figcaption {
                    strong { (self.title) }
                    span { (self.subtitle) }
                }
                svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" aria-label={ (self.title) ", " (self.subtitle) } {
                    (self.draw_axes())
                    @if let Some(Tick { value, .. }) = &self.reference_line {
                        path class="level" d={ "M" (LEFT) " " (rounded(self.svg_y(*value))) "H" (WIDTH - RIGHT) } {}
                    }
                    @for (index, series) in self.series.iter().enumerate() { (self.draw_series(index, series)) }
                    (self.draw_labels())
                }
                @if self.series.len() > 1 {
                    ul class="legend" {
                        @for (index, series) in self.series.iter().enumerate() {
                            li {
                                svg viewBox="0 0 28 14" class={ "series-" (index) } aria-hidden="true" {
                                    path class="line" d="M1 7H27" {}
                                    path class="mark" d=(marker_path(index, 14.0, 7.0)) {}
                                }
                                (series.name)
                            }
                        }
                        @if let Some(line) = &self.reference_line {
                            li {
                                svg viewBox="0 0 28 14" aria-hidden="true" { path class="level" d="M1 7H27" {} }
                                (line.label)
                            }
                        }
                    }
                }
            }
        }
    }

    fn svg_x(&self, value: f64) -> f64 {
        LEFT + self.x.position(value) * (WIDTH - LEFT - RIGHT)
    }

    fn svg_y(&self, value: f64) -> f64 {
        HEIGHT - BOTTOM - self.y.position(value) * (HEIGHT - TOP - BOTTOM)
    }

    fn draw_axes(&self) -> Markup {
        let right = WIDTH - RIGHT;
        let bottom = HEIGHT - BOTTOM;
        html! {
            @for tick in &self.y.ticks {
                @let y = rounded(self.svg_y(tick.value));
                path class="grid" d={ "M" (LEFT) " " (y) "H" (right) } {}
                text x=(LEFT - 6.0) y=(y + 4.0) text-anchor="end" { (tick.label) }
            }
            path class="axis" d={ "M" (LEFT) " " (bottom) "H" (right) } {}
            @for tick in &self.x.ticks {
                @let x = rounded(self.svg_x(tick.value));
                path class="axis" d={ "M" (x) " " (bottom) "v4" } {}
                text x=(x) y=(bottom + 16.0) text-anchor="middle" { (tick.label) }
            }
            text class="title" x="2" y="12" { (self.y.title) }
            text class="title" x=((LEFT + right) / 2.0) y=(HEIGHT - 6.0) text-anchor="middle" { (self.x.title) }
        }
    }

    fn draw_series(&self, index: usize, series: &Series) -> Markup {
        let coordinates = series
            .points
            .iter()
            .map(|point| (self.svg_x(point.x), self.svg_y(point.y)));
        let line: Vec<String> = coordinates
            .map(|(x, y)| format!("{} {}", rounded(x), rounded(y)))
            .collect();
        let marker_step = match series.points.len() {
            ..=MARKERS_MAX => 1,
            points => points / SPARSE_MARKERS,
        };
        html! {
            g class={ "series-" (index) } {
                path class="line" d={ "M" (line.join("L")) } {}
                @for (position, point) in series.points.iter().enumerate() {
                    @let (x, y) = (rounded(self.svg_x(point.x)), rounded(self.svg_y(point.y)));
                    @if let Some(range) = &point.range {
                        path class="range" d={ "M" (x) " " (rounded(self.svg_y(*range.start()))) "V" (rounded(self.svg_y(*range.end()))) } {}
                    }
                    @if (position + index).is_multiple_of(marker_step) { path class="mark" d=(marker_path(index, x, y)) {} }
                    // The touch target is larger than the marker.
                    circle class="touch" cx=(x) cy=(y) r="10" { title { (series.name) ": " (point.tooltip) } }
                }
            }
        }
    }

    /// Labels the end of each line, avoiding overlaps.
    fn draw_labels(&self) -> Markup {
        if self.series.len() < 2 {
            return html! {};
        }
        let label = |series: &Series| {
            let last = series.points.last()?;
            Some(Label {
                x: self.svg_x(last.x),
                y: self.svg_y(last.y),
                name: series.name.clone(),
            })
        };
        let mut labels: Vec<Label> = self.series.iter().filter_map(label).collect();
        labels.sort_by(|left, right| left.y.total_cmp(&right.y));
        let mut next_y = TOP;
        for Label { y, .. } in &mut labels {
            *y = y.max(next_y);
            next_y = *y + LINE_HEIGHT;
        }
        // Move labels that overflow the bottom back up, along with those above them.
        let mut next_y = HEIGHT - BOTTOM;
        for Label { y, .. } in labels.iter_mut().rev() {
            *y = y.min(next_y);
            next_y = *y - LINE_HEIGHT;
        }
        html! {
            @for label in labels {
                text class="name" x=(rounded(label.x + 8.0)) y=(rounded(label.y + 4.0)) { (label.name) }
            }
        }
    }
}

/// Rounds to a tenth of a unit, which is below screen resolution.
fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Returns a circle, square, triangle or diamond, so that series are distinguishable without color.
fn marker_path(index: usize, x: f64, y: f64) -> String {
    match index % SERIES_MAX {
        0 => format!("M{} {y}a4 4 0 1 0 8 0a4 4 0 1 0 -8 0z", x - 4.0),
        1 => format!("M{} {}h7v7h-7z", x - 3.5, y - 3.5),
        2 => format!("M{x} {}l4.6 8h-9.2z", y - 5.0),
        _ => format!("M{x} {}l5 5l-5 5l-5 -5z", y - 5.0),
    }
}
