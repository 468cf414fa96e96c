//! Chart axes: scales and tick labels.

use std::ops::RangeInclusive;

/// The mapping from values to positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scale {
    Linear,
    Logarithmic,
}

/// A labeled value on an axis.
#[derive(Clone, Debug)]
pub struct Tick {
    /// The value, in the unit of the axis.
    pub value: f64,
    /// The text beside it.
    pub label: String,
}

impl Tick {
    fn new(value: f64, format_label: fn(f64) -> String) -> Self {
        Self {
            value,
            label: format_label(value),
        }
    }
}

/// One axis of a plot.
#[derive(Clone, Debug)]
pub struct Axis {
    /// The axis title, including the unit.
    pub title: String,
    /// The ticks, in ascending order.
    pub ticks: Vec<Tick>,
    scale: Scale,
    bounds: RangeInclusive<f64>,
}

/// Maximum number of tick intervals on a linear axis.
const STEPS_MAX: f64 = 6.0;

impl Axis {
    /// Creates a linear axis from 0 to at least the maximum value.
    pub fn linear(title: &str, values: &[f64], format_label: fn(f64) -> String) -> Self {
        let max = values.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
        let step = round_step(max / STEPS_MAX);
        let steps = (max / step).ceil().clamp(1.0, STEPS_MAX) as u32;
        let ticks = (0..=steps).map(|index| f64::from(index) * step);
        Self {
            title: title.to_owned(),
            ticks: ticks.map(|value| Tick::new(value, format_label)).collect(),
            scale: Scale::Linear,
            bounds: 0.0..=f64::from(steps) * step,
        }
    }

    /// Creates a linear axis fitted to the range of closely spaced values.
    pub fn linear_fitted(title: &str, values: &[f64], format_label: fn(f64) -> String) -> Self {
        /// Minimum span as a fraction of the maximum value, for values that are nearly equal.
        const RANGE_MIN: f64 = 0.1;
        let (min, max) = bounds(values);
        let step = round_step((max - min).max(max * RANGE_MIN) / (STEPS_MAX - 2.0));
        let first = (min / step).floor();
        let last = (max / step).ceil();
        let steps = (last - first).clamp(1.0, STEPS_MAX) as u32;
        let ticks = (0..=steps).map(|index| (first + f64::from(index)) * step);
        Self {
            title: title.to_owned(),
            ticks: ticks.map(|value| Tick::new(value, format_label)).collect(),
            scale: Scale::Linear,
            bounds: first * step..=(first + f64::from(steps)) * step,
        }
    }

    /// Creates a logarithmic axis with ticks at powers of ten.
    pub fn logarithmic(title: &str, values: &[f64], format_label: fn(f64) -> String) -> Self {
        let (min, max) = bounds(values);
        let first = min.log10().floor() as i32;
        let last = (max.log10().ceil() as i32).max(first + 1);
        let ticks = (first..=last).map(|power| 10.0_f64.powi(power));
        Self {
            title: title.to_owned(),
            ticks: ticks.map(|value| Tick::new(value, format_label)).collect(),
            scale: Scale::Logarithmic,
            bounds: 10.0_f64.powi(first)..=10.0_f64.powi(last),
        }
    }

    /// Creates a logarithmic axis with a tick at each value, omitting labels that would overlap.
    pub fn logarithmic_at_values(
        title: &str,
        values: &[f64],
        format_label: fn(f64) -> String,
    ) -> Self {
        /// The fraction of the axis that one label occupies.
        const LABEL_FRACTION: f64 = 0.16;
        let (min, max) = bounds(values);
        // Leave a margin of half a label at each end.
        let margin = (max / min).powf(LABEL_FRACTION / 2.0).max(1.1);
        let mut axis = Self {
            title: title.to_owned(),
            ticks: Vec::new(),
            scale: Scale::Logarithmic,
            bounds: min / margin..=max * margin,
        };
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        for value in sorted {
            let position = axis.position(value);
            let previous = axis
                .ticks
                .last()
                .map(|previous| axis.position(previous.value));
            if previous.is_none_or(|previous| position - previous >= LABEL_FRACTION) {
                axis.ticks.push(Tick::new(value, format_label));
            }
        }
        axis
    }

    /// Maps a value to a position from 0 to 1, clamping values outside the axis.
    pub fn position(&self, value: f64) -> f64 {
        let (min, max) = self.bounds.clone().into_inner();
        let position = match self.scale {
            Scale::Linear => (value - min) / (max - min),
            Scale::Logarithmic => (value.max(min) / min).ln() / (max / min).ln(),
        };
        position.clamp(0.0, 1.0)
    }
}

/// Returns the minimum and maximum positive values, or `(1.0, 1.0)` if there are none.
fn bounds(values: &[f64]) -> (f64, f64) {
    let positive = values.iter().copied().filter(|value| *value > 0.0);
    let (min, max) = positive.fold((f64::INFINITY, 0.0_f64), |(min, max), value| {
        (min.min(value), max.max(value))
    });
    if max > 0.0 { (min, max) } else { (1.0, 1.0) }
}

/// Rounds up to 1, 2, 2.5, 5 or 10 times a power of ten.
fn round_step(min: f64) -> f64 {
    let power = 10.0_f64.powf(min.log10().floor());
    let steps = [1.0, 2.0, 2.5, 5.0].map(|step| step * power);
    let fits = |step: &f64| *step >= min * (1.0 - 1e-9);
    steps.into_iter().find(fits).unwrap_or(10.0 * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(axis: &Axis) -> Vec<&str> {
        axis.ticks.iter().map(|tick| tick.label.as_str()).collect()
    }

    #[test]
    fn axes_cover_values_with_round_ticks() {
        let format_label: fn(f64) -> String = |value| format!("{value}");
        let linear = Axis::linear("", &[12.0, 87.0], format_label);
        assert_eq!(labels(&linear), ["0", "20", "40", "60", "80", "100"]);
        assert!((linear.position(50.0) - 0.5).abs() < 1e-9);
        let linear_fitted = Axis::linear_fitted("", &[910.0, 1_140.0, 1_010.0], format_label);
        assert_eq!(labels(&linear_fitted), ["900", "1000", "1100", "1200"]);
        assert!((linear_fitted.position(1_050.0) - 0.5).abs() < 1e-9);
        let logarithmic = Axis::logarithmic("", &[0.4, 30.0], format_label);
        assert_eq!(labels(&logarithmic), ["0.1", "1", "10", "100"]);
        assert!((logarithmic.position(1.0) - 1.0 / 3.0).abs() < 1e-9);
        let at_values = Axis::logarithmic_at_values("", &[1.0, 8.0, 64.0, 65.0], format_label);
        assert_eq!(labels(&at_values), ["1", "8", "64"]);
        for axis in [linear, logarithmic, at_values] {
            assert!(axis.position(30.0) > axis.position(12.0));
        }
    }

    #[test]
    fn empty_or_equal_values_produce_valid_axis() {
        for values in [&[][..], &[0.0], &[7.0], &[7.0, 7.0]] {
            for make in [
                Axis::linear,
                Axis::linear_fitted,
                Axis::logarithmic,
                Axis::logarithmic_at_values,
            ] {
                let axis = make("", values, |value| format!("{value}"));
                assert!((0.0..=1.0).contains(&axis.position(7.0)), "{axis:?}");
            }
        }
    }
}
