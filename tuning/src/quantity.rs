//! Parsing and formatting of quantities such as `250k`, `50%` and `40 MB/s`.

use bytesize::ByteSize;
use serde::{Serialize, Serializer};

/// 2^53, above which `f64` cannot represent every integer.
const EXACT_INTEGER_MAX: f64 = 9_007_199_254_740_992.0;

const COUNT_UNITS: &[(&str, f64)] = &[("", 1.0), ("k", 1e3), ("m", 1e6), ("g", 1e9)];

/// The unit of a quantity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// A dimensionless count.
    Count,
    /// A count per second.
    CountPerS,
    /// Bytes, formatted with decimal prefixes.
    Bytes,
    /// Bytes per second.
    BytesPerS,
    /// Seconds.
    Seconds,
}

impl Unit {
    /// Formats `value` with this unit, at the precision of [`format_number`].
    pub fn format(self, value: f64) -> String {
        match self {
            Self::Count => format_number(value),
            Self::CountPerS => format!("{}/s", format_number(value)),
            Self::Bytes => format_bytes(value),
            Self::BytesPerS => format!("{}/s", format_bytes(value)),
            Self::Seconds => format!("{} s", format_number(value)),
        }
    }
}

fn format_bytes(value: f64) -> String {
    let text = format!("{:.6}", ByteSize(value as u64).display().si());
    let scaled = text
        .split_once(' ')
        .and_then(|(number, unit)| Some((number.parse().ok()?, unit)));
    // `ByteSize` holds neither fractions nor values above 2^64.
    let is_in_range = (1e3..u64::MAX as f64).contains(&value);
    let (number, unit) = match scaled {
        Some(scaled) if is_in_range => scaled,
        _ => (value, "B"),
    };
    format!("{} {unit}", format_number(number))
}

/// Formats a number with thousands separators. Keeps all integer digits and adds decimals up to a
/// total of four digits.
pub fn format_number(value: f64) -> String {
    let digits = match value.abs() {
        large if large >= 1e3 => 0,
        large if large >= 1e2 => 1,
        large if large >= 10.0 => 2,
        _ => 3,
    };
    let text = format!("{value:.digits$}");
    let (integer, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let mut formatted = String::new();
    for (index, digit) in integer.char_indices() {
        let remaining = integer.len() - index;
        if index > 0 && remaining % 3 == 0 && !formatted.ends_with('-') {
            formatted.push(',');
        }
        formatted.push(digit);
    }
    let fraction = fraction.trim_end_matches('0');
    if !fraction.is_empty() {
        formatted.push('.');
        formatted.push_str(fraction);
    }
    formatted
}

/// Formats a count with its noun: `no keys`, `1 core`, `4 producers`.
pub fn pluralize(count: u64, singular: &str, plural: &str) -> String {
    match count {
        0 => format!("no {plural}"),
        1 => format!("1 {singular}"),
        _ => format!("{} {plural}", format_number(count as f64)),
    }
}

/// Parses a count such as `1000000`, `1,000,000`, `250k` or `1M`.
///
/// # Errors
/// Returns a message with valid examples if `text` is malformed.
pub fn parse_count(text: &str) -> Result<f64, String> {
    check_separators(text, &['.'])?;
    parse(text, COUNT_UNITS, "a number such as 250k or 1M")
}

/// Parses a fraction such as `50%` or `0.5`.
///
/// # Errors
/// Returns a message with valid examples if `text` is malformed.
pub fn parse_fraction(text: &str) -> Result<f64, String> {
    parse(
        text,
        &[("", 1.0), ("%", 0.01)],
        "a fraction such as 50% or 0.5",
    )
}

/// Parses a finite, non-negative number such as `1e6` or `1,000`. Commas must separate thousands.
pub fn parse_number(text: &str) -> Option<f64> {
    if let Some((first, rest)) = text.trim().split_once(',') {
        let (groups, fraction) = rest.split_once('.').unwrap_or((rest, ""));
        let is_grouped = groups
            .split(',')
            .all(|group| could_be_thousands(first, group));
        if !is_grouped || fraction.contains(',') {
            return None;
        }
    }
    let number: f64 = text.trim().replace([',', '_'], "").parse().ok()?;
    (number.is_finite() && number >= 0.0).then_some(number)
}

/// Whether these digits on both sides of a separator have the form of `86,400`.
fn could_be_thousands(before: &str, after: &str) -> bool {
    (1..=3).contains(&before.len()) && !before.starts_with('0') && after.len() == 3
}

/// Rejects a number such as `1.500`, which is one and a half in some countries and fifteen hundred in others.
///
/// # Errors
/// Returns a message with both meanings if one of `separators` is used in this way.
pub fn check_separators(text: &str, separators: &[char]) -> Result<(), String> {
    let is_digit = |character: char| character.is_ascii_digit();
    for number in text.split(|character| !is_digit(character) && !".,".contains(character)) {
        if let Some((before, after)) = number.split_once(separators)
            && could_be_thousands(before, after)
            && before.chars().chain(after.chars()).all(is_digit)
        {
            let fraction = match after.trim_end_matches('0') {
                "" => String::new(),
                digits if digits == after => format!(".{digits}0"),
                digits => format!(".{digits}"),
            };
            return Err(format!(
                "{number} is ambiguous; write {before}{after} or {before}{fraction}"
            ));
        }
    }
    Ok(())
}

fn parse(text: &str, units: &[(&str, f64)], expected: &str) -> Result<f64, String> {
    let text = text.trim().to_ascii_lowercase();
    let value = units
        .iter()
        .find_map(|(unit, scale)| Some(parse_number(text.strip_suffix(unit)?)? * scale));
    value.ok_or_else(|| format!("expected {expected}"))
}

/// A number that serializes as an integer if it has no fractional part.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct Amount(pub f64);

impl Serialize for Amount {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.fract() == 0.0 && (0.0..=EXACT_INTEGER_MAX).contains(&self.0) {
            return serializer.serialize_u64(self.0 as u64);
        }
        serializer.serialize_f64(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_quantities_with_units() {
        for (parsed, expected) in [
            (parse_count("1,000,000"), 1e6),
            (parse_count("1e6"), 1e6),
            (parse_count("2.5M"), 2.5e6),
            (parse_fraction("50%"), 0.5),
            (parse_fraction("0.25"), 0.25),
        ] {
            assert_eq!(parsed, Ok(expected));
        }
    }

    #[test]
    fn count_with_a_doubtful_separator_is_refused() {
        for text in [
            "1,5k",
            "0,500",
            "1,00,000",
            "1.000,5",
            "1,000.5,0",
            "20.000",
        ] {
            assert!(parse_count(text).is_err(), "{text}");
        }
        assert_eq!(parse_count("1,000.250"), Ok(1000.25));
        assert!(parse_fraction("0,5").is_err() && parse_fraction("99.999%").is_ok());
    }

    #[test]
    fn formats_four_digits_with_unit() {
        assert_eq!(Unit::Bytes.format(86.4e12), "86.4 TB");
        assert_eq!(Unit::BytesPerS.format(40e6), "40 MB/s");
        assert_eq!(Unit::Bytes.format(0.0), "0 B");
        assert_eq!(Unit::Seconds.format(3_600.0), "3,600 s");
        assert_eq!(Unit::CountPerS.format(1_234_567.8), "1,234,568/s");
        assert_eq!(format_number(-1_234.0), "-1,234");
        assert_eq!(format_number(-123_456.0), "-123,456");
        assert_eq!(format_number(0.333_33), "0.333");
    }
}
