//! Parses sizes, durations, timestamps and ids in arguments and settings.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytesize::ByteSize;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use corelog_tuning::quantity::{check_separators, parse_number};
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};
use serde::de::DeserializeOwned;

pub use corelog_net::text::counted;

/// Either is a decimal separator for some users, and separates thousands for others.
const SEPARATORS: &[char] = &['.', ','];

/// The unit of an integer flag or setting, to which a value such as `7d` or `1GiB` is converted.
#[derive(Clone, Copy, Debug)]
pub enum BaseUnit {
    /// One byte.
    Bytes,
    /// This duration.
    Time(Duration),
}

/// Whole bytes.
pub const BYTES: BaseUnit = BaseUnit::Bytes;
/// Whole milliseconds.
pub const MILLISECONDS: BaseUnit = BaseUnit::Time(Duration::from_millis(1));
/// Whole seconds.
pub const SECONDS: BaseUnit = BaseUnit::Time(Duration::from_secs(1));
/// Whole minutes.
pub const MINUTES: BaseUnit = BaseUnit::Time(Duration::from_secs(60));

impl BaseUnit {
    /// The unit in the name of a broker or topic setting, such as `write_bytes_max` or
    /// `retention.ms`.
    pub fn of_setting(name: &str) -> Option<Self> {
        name.split(['_', '.']).find_map(|word| match word {
            "bytes" => Some(BYTES),
            "ms" => Some(MILLISECONDS),
            "us" => Some(Self::Time(Duration::from_micros(1))),
            _ => None,
        })
    }

    /// Parses the value of a setting or flag whose name has this unit, so that a plain number is clear.
    pub fn parse(self, text: &str) -> Result<u64, String> {
        match (text.parse(), self) {
            (Ok(number), _) => Ok(number),
            (_, Self::Bytes) => {
                check_separators(text, SEPARATORS)?;
                // The parser would round a fraction of a byte down.
                let has_prefix =
                    text.contains(|unit: char| unit.is_alphabetic() && !"bB".contains(unit));
                match text.parse() {
                    Ok(ByteSize(bytes)) if has_prefix || !text.contains('.') => Ok(bytes),
                    _ => Err("expected a size such as 1000, 64kB, 1GiB or 7.68TB".to_owned()),
                }
            }
            (_, Self::Time(unit)) => {
                let nanos = parse_duration(text)?.as_nanos();
                let unit_nanos = unit.as_nanos();
                // Rounding could turn a short retention time or timeout into 0.
                let count = u64::try_from(nanos / unit_nanos).ok();
                match count {
                    Some(count) if nanos % unit_nanos == 0 => Ok(count),
                    _ => Err(format!("expected a multiple of {unit:?}")),
                }
            }
        }
    }

    /// Rejects a duration without a unit, except 0: whoever types `7` for a timeout seldom means milliseconds.
    fn require_suffix(self, text: &str) -> Result<(), String> {
        match (self, text.parse::<u64>()) {
            (Self::Time(_), Ok(number @ 1..)) => Err(format!(
                "a duration needs a unit, such as {number}ms, {number}s, {number}min, {number}h or {number}d"
            )),
            _ => Ok(()),
        }
    }

    /// A flag parser that accepts the values in `range`. A duration needs a unit.
    pub fn range<T>(self, range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
    where
        T: TryFrom<u64> + PartialOrd + Clone + std::fmt::Display,
    {
        move |text| {
            self.require_suffix(text)?;
            let number = self.parse(text)?;
            let value = T::try_from(number)
                .ok()
                .filter(|value| range.contains(value));
            let suffix = match self {
                Self::Bytes => "",
                Self::Time(unit) if unit.as_secs() == 60 => "min",
                Self::Time(unit) if unit.as_secs() == 1 => "s",
                Self::Time(_) => "ms",
            };
            value.ok_or_else(|| {
                format!(
                    "{number}{suffix} is out of range; expected {}{suffix} to {}{suffix}",
                    range.start(),
                    range.end()
                )
            })
        }
    }
}

/// Converts the value of a size or duration setting to a plain number. Other settings, and values
/// such as `auto` and `-1`, are returned unchanged.
pub fn normalize_setting(name: &str, value: &str) -> Result<String, String> {
    match BaseUnit::of_setting(name) {
        Some(unit) if value.starts_with(char::is_numeric) => match unit.parse(value) {
            Ok(number) => Ok(number.to_string()),
            Err(error) => Err(format!("{name} = {value}: {error}")),
        },
        _ => Ok(value.to_owned()),
    }
}

/// Parses a broker or topic setting given as `NAME=VALUE`.
pub fn parse_setting(text: &str) -> Result<(String, String), String> {
    match text
        .split_once('=')
        .map(|(name, value)| (name.trim(), value.trim()))
    {
        None | Some(("", _)) => Err("expected NAME=VALUE".to_owned()),
        Some((name, value)) => Ok((name.to_owned(), normalize_setting(name, value)?)),
    }
}

/// Parses an enum of the HTTP API. The help lists its `names`.
pub fn one_of<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(names.iter().copied())
        .try_map(|name| serde_json::from_value::<T>(name.into()))
}

/// Parses a duration such as `50ms`, `1h30m` or `7d`. A day is 24 hours.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    check_separators(text, SEPARATORS)?;
    text.parse::<Span>()
        .and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        .and_then(Duration::try_from)
        .map_err(|_| "expected a duration such as 900s, 50ms, 15min, 24h or 7d".to_owned())
}

/// Checks a group id or a transactional id. Several Kafka responses cannot say why they reject one.
pub fn parse_id(text: &str) -> Result<String, String> {
    let bytes = text.len();
    let bytes_max = corelog_client::wire::NAME_BYTES_MAX;
    if !(1..=bytes_max).contains(&bytes) {
        return Err(format!("expected 1 to {bytes_max} bytes, found {bytes}"));
    }
    Ok(text.to_owned())
}

/// Parses the number of zones.
pub fn parse_zones(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(zones @ (1 | 3 | 5)) => Ok(zones),
        _ => Err(String::from(
            "expected 1, 3 or 5; an even number of zones tolerates no more failures than the \
             odd number below it",
        )),
    }
}

/// Like [`parse_duration`], in milliseconds.
pub fn parse_duration_ms(text: &str) -> Result<u64, String> {
    Ok(parse_duration(text)?
        .as_millis()
        .try_into()
        .unwrap_or(u64::MAX))
}

/// Formats milliseconds such as `250ms`, or in whole seconds such as `1h 5m 3s`.
pub fn format_duration_ms(duration_ms: u64) -> String {
    match duration_ms / 1_000 {
        0 => format!("{duration_ms}ms"),
        seconds => format!("{:#}", SignedDuration::from_secs(seconds.cast_signed())),
    }
}

/// Like [`parse_duration`], in seconds. 0 needs no unit.
pub fn parse_seconds(text: &str) -> Result<f64, String> {
    match text {
        "0" => Ok(0.0),
        _ => Ok(parse_duration(text)?.as_secs_f64()),
    }
}

/// Parses a size, or a number of bytes such as `1e9`.
pub fn parse_bytes(text: &str) -> Result<f64, String> {
    check_separators(text, &['.'])?;
    parse_number(text).map_or_else(|| Ok(BYTES.parse(text)? as f64), Ok)
}

/// Parses an RFC 3339 timestamp into Unix milliseconds. The seconds and the whole time of day default to zero.
/// Without a UTC offset the time is local, and is rejected if a change of the clocks skips or repeats it.
pub fn parse_time_ms(text: &str) -> Option<i64> {
    let pieces = Pieces::parse(text).ok()?;
    // An hour without minutes is probably a mistake, and the name of a zone would be ignored.
    if pieces.time().is_some() && !text.contains(':') || pieces.time_zone_annotation().is_some() {
        return None;
    }
    let time = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let zone = pieces
        .to_numeric_offset()
        .map(TimeZone::fixed)
        .or_else(local_zone)?;
    Some(
        zone.to_ambiguous_timestamp(time)
            .unambiguous()
            .ok()?
            .as_millisecond(),
    )
}

/// `None` if `TZ` names an unknown zone. A system without any zone, such as a container, uses UTC.
fn local_zone() -> Option<TimeZone> {
    let default = || std::env::var_os("TZ").is_none().then_some(TimeZone::UTC);
    TimeZone::try_system().ok().or_else(default)
}

/// Formats Unix seconds in UTC, such as `2026-12-19T08:30:00Z`.
pub fn format_time(unix_s: u64) -> String {
    let time = Timestamp::from_second(unix_s.cast_signed());
    time.map_or_else(|_| unix_s.to_string(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sizes_and_durations() {
        for (parsed, expected) in [
            (parse_bytes("1000"), 1e3),
            (parse_bytes("64 KiB"), 65_536.0),
            (parse_bytes("7.68TB"), 7.68e12),
            (parse_bytes("1gb"), 1e9),
            (parse_seconds("24h"), 86_400.0),
            (parse_seconds("15min"), 900.0),
            (parse_seconds("50ms"), 0.05),
        ] {
            assert_eq!(parsed, Ok(expected));
        }
    }

    #[test]
    fn invalid_quantity_is_rejected_with_example() {
        for text in [
            "", "-1", "24x", "h", "NaN", "inf", "1e999", "1 2", "--", "1.5.2",
        ] {
            let result = parse_seconds(text);
            assert!(result.is_err_and(|reason| reason.contains("24h")), "{text}");
        }
    }

    #[test]
    fn settings_are_converted_to_the_unit_in_their_name() {
        for (name, value, expected) in [
            ("retention.ms", "1h30m", Some("5400000")),
            ("retention.ms", "-1", Some("-1")),
            ("retention.ms", "500us", None),
            ("retention.ms", "1GiB", None),
            ("retention.bytes", "7d", None),
            ("busy_poll_us", "1ms", Some("1000")),
            ("zone", "1d", Some("1d")),
        ] {
            assert_eq!(
                normalize_setting(name, value).ok().as_deref(),
                expected,
                "{name}={value}"
            );
        }
    }

    #[test]
    fn ambiguous_separator_is_refused_with_both_meanings() {
        for (text, expected) in [
            ("retention.ms=86,400s", "write 86400 or 86.4"),
            ("retention.ms=1h 1.125s", "write 1125 or 1.1250"),
            ("retention.bytes=500.000", "write 500000 or 500"),
            ("retention.bytes=1.024MB", "write 1024 or 1.0240"),
            ("retention.bytes=1000.5", "7.68TB"),
            ("retention.bytes=1,000,000", "7.68TB"),
        ] {
            let error = parse_setting(text).unwrap_err();
            assert!(error.ends_with(expected), "{text}: {error}");
        }
        for (text, ms) in [("0.250s", 250), ("1.1250s", 1_125), ("1,5s", 1_500)] {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn duration_needs_a_unit_unless_its_name_has_one() {
        for (name, value) in [
            ("retention.ms", "7"),
            ("busy_poll_us", "7"),
            ("retention.ms", "-1"),
        ] {
            let parsed = parse_setting(&format!("{name}={value}"));
            assert_eq!(parsed, Ok((name.into(), value.into())));
        }
        let flag = SECONDS.range::<u64>(0..=60);
        assert_eq!([flag("0"), flag("1min")], [Ok(0), Ok(60)]);
        assert!(flag("7").is_err() && parse_seconds("7").is_err());
        assert!(flag("1h").unwrap_err().ends_with("expected 0s to 60s"));
    }

    #[test]
    fn parses_rfc_3339() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", 0),
            ("1970-01-01T01:00:00.5+01:00", 500),
            ("2000-03-01T00:00Z", 951_868_800_000),
            ("2026-12-01T17:29:03.123Z", 1_796_146_143_123),
            ("1969-12-31T23:59:59Z", -1_000),
        ] {
            assert_eq!(parse_time_ms(text), Some(ms), "{text}");
        }
    }

    #[test]
    fn formatting_round_trips() {
        for text in [
            "1970-01-01T00:00:00Z",
            "2000-02-29T23:59:59Z",
            "2026-12-31T08:30:07Z",
        ] {
            let ms = parse_time_ms(text).unwrap_or_default();
            assert_eq!(format_time(ms as u64 / 1_000), text);
        }
    }

    #[test]
    fn rejects_invalid_times() {
        for text in [
            "",
            "now",
            "2026",
            "2026-13-01",
            "2026-02-29",
            "2026-01-01T24:00",
            "2026-1-1",
            "2026-01-01T10",
            "2026-01-01T10:00:00:00",
            "2026-01-01T10:00.x",
        ] {
            assert_eq!(parse_time_ms(text), None, "{text}");
        }
    }
}
