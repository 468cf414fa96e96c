//! A computed value of a capacity plan, with its formula and inputs.

use std::collections::BTreeMap;

use corelog_tuning::quantity::{Amount, Unit};
use serde::Serialize;

/// The relation between a computed value and the actual requirement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// The value needs no qualification.
    #[default]
    Exact,
    /// A lower bound: more may be needed.
    AtLeast,
    /// An upper bound: less may suffice.
    AtMost,
    /// An approximation that may err in either direction.
    Approximate,
}

impl Bound {
    /// Combines two bounds. Opposite bounds yield an approximation.
    pub fn combine(self, other: Self) -> Self {
        match (self, other) {
            (Self::Exact, bound) | (bound, Self::Exact) => bound,
            (left, other) if left == other => left,
            _ => Self::Approximate,
        }
    }
}

/// A value with a range propagated from measurement intervals.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Estimate {
    /// The value derived from the measured medians.
    pub median: f64,
    /// The best-case value.
    pub low: f64,
    /// The worst-case value.
    pub high: f64,
}

impl Estimate {
    /// Creates an estimate without uncertainty.
    pub fn exact(value: f64) -> Self {
        Self {
            median: value,
            low: value,
            high: value,
        }
    }

    /// Applies a non-decreasing function to the median and both bounds.
    pub fn map(self, transform: impl Fn(f64) -> f64) -> Self {
        Self {
            median: transform(self.median),
            low: transform(self.low),
            high: transform(self.high),
        }
    }
}

/// One computed value of a plan.
#[derive(Clone, Debug, Serialize)]
pub struct PlanItem {
    /// The item's key in the plan.
    pub name: &'static str,
    /// The value, or `None` if it cannot be estimated.
    pub value: Option<Amount>,
    /// The best-case and worst-case values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range: Option<(Amount, Amount)>,
    /// The unit of the value.
    pub unit: Unit,
    /// Whether the value is exact, a bound or an approximation.
    pub bound: Bound,
    /// The formula, in terms of the input names.
    pub formula: &'static str,
    /// The formula's inputs, by name.
    pub inputs: BTreeMap<&'static str, Input>,
    /// The limiting factor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limited_by: Option<String>,
    /// Caveats, or the reason why there is no value.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// An input to a formula.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(transparent)]
pub struct Input {
    /// The input value.
    pub value: Amount,
    #[serde(skip)]
    unit: Unit,
}

impl PlanItem {
    /// Creates an item with the value `estimate`.
    pub fn new(name: &'static str, unit: Unit, estimate: Estimate, formula: &'static str) -> Self {
        let has_range = estimate.low < estimate.high;
        let range = has_range.then_some((Amount(estimate.low), Amount(estimate.high)));
        Self {
            name,
            value: Some(Amount(estimate.median)),
            range,
            unit,
            bound: Bound::Exact,
            formula,
            inputs: BTreeMap::new(),
            limited_by: None,
            notes: Vec::new(),
        }
    }

    /// Creates an item that cannot be estimated, with the reason as a note.
    pub fn unknown(
        name: &'static str,
        unit: Unit,
        reason: impl Into<String>,
        formula: &'static str,
    ) -> Self {
        Self {
            value: None,
            notes: vec![reason.into()],
            ..Self::new(name, unit, Estimate::exact(0.0), formula)
        }
    }

    /// Adds a named formula input.
    pub fn with_input(mut self, name: &'static str, value: f64, unit: Unit) -> Self {
        let value = Amount(value);
        self.inputs.insert(name, Input { value, unit });
        self
    }

    /// Sets the limiting factor.
    pub fn limited_by(mut self, factor: &str) -> Self {
        self.limited_by = Some(factor.to_owned());
        self
    }

    /// Sets the kind of bound.
    pub fn with_bound(mut self, bound: Bound) -> Self {
        self.bound = bound;
        self
    }

    /// Appends notes.
    pub fn with_notes(mut self, notes: impl IntoIterator<Item = String>) -> Self {
        self.notes.extend(notes);
        self
    }

    /// Formats the value with its bound, unit and range.
    pub fn value_text(&self) -> String {
        let Some(value) = self.value else {
            return "unknown".to_owned();
        };
        let bound = match self.bound {
            Bound::Exact => "",
            Bound::AtLeast => "at least ",
            Bound::AtMost => "at most ",
            Bound::Approximate => "about ",
        };
        let text = format!("{bound}{}", self.unit.format(value.0));
        match self.range {
            Some((low, high)) => {
                format!(
                    "{text} ({}..{})",
                    self.unit.format(low.0),
                    self.unit.format(high.0)
                )
            }
            None => text,
        }
    }

    /// Returns the formula with each input name replaced by its value.
    pub fn substituted_formula(&self) -> String {
        let mut text = String::new();
        for token in tokenize(self.formula) {
            match self.inputs.get(token) {
                Some(input) => text.push_str(&input.unit.format(input.value.0)),
                None => text.push_str(token),
            }
        }
        text
    }
}

/// Splits a formula into alternating identifiers and separators.
fn tokenize(formula: &str) -> impl Iterator<Item = &str> {
    let is_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let mut rest = formula;
    std::iter::from_fn(move || {
        let first = rest.chars().next()?;
        let end = rest
            .find(|character| is_name(character) != is_name(first))
            .unwrap_or(rest.len());
        let (token, remainder) = rest.split_at(end);
        rest = remainder;
        Some(token)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formula_substitutes_input_values() {
        let item = PlanItem::new(
            "x",
            Unit::Count,
            Estimate::exact(75.0),
            "ceil(rate / one_rate)",
        )
        .with_input("rate", 3e9, Unit::BytesPerS)
        .with_input("one_rate", 4e7, Unit::BytesPerS);
        assert_eq!(item.substituted_formula(), "ceil(3 GB/s / 40 MB/s)");
        assert_eq!(item.value_text(), "75");
        assert_eq!(item.with_bound(Bound::AtLeast).value_text(), "at least 75");
    }
}
