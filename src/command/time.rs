//! Parses and formats timestamps.

const DAY_MS: i64 = 86_400_000;

/// Parses `YYYY-MM-DD`, optionally followed by `THH:MM[:SS[.fff]]` and `Z` or `+HH:MM` (RFC 3339),
/// into Unix milliseconds. A time without a zone is UTC.
pub fn parse_time_ms(text: &str) -> Option<i64> {
    let (date, time) = match text.split_once(['T', ' ']) {
        Some((date, time)) => (date, time),
        None => (text, "00:00"),
    };
    let (time, zone_ms) = split_zone(time)?;
    let mut date = date.split('-');
    let year = parse_digits(date.next()?, 4)?;
    let month = parse_digits(date.next()?, 2).filter(|month| (1..=12).contains(month))?;
    let day = parse_digits(date.next()?, 2)
        .filter(|day| (1..=days_in_month(year, month)).contains(day))?;
    if date.next().is_some() {
        return None;
    }
    let day_ms = parse_clock_ms(time)?;
    Some(days_since_1970(year, month, day) * DAY_MS + day_ms - zone_ms)
}

/// Formats Unix seconds in UTC, such as `2026-12-19T08:30:00Z`.
pub fn format_time(unix_s: u64) -> String {
    let (mut days, second_of_day) = ((unix_s / 86_400) as i64, unix_s % 86_400);
    let mut year = 1970;
    while days >= 365 + i64::from(is_leap(year)) {
        days -= 365 + i64::from(is_leap(year));
        year += 1;
    }
    let mut month = 1;
    while days >= days_in_month(year, month) {
        days -= days_in_month(year, month);
        month += 1;
    }
    let (hours, minutes, seconds) = (
        second_of_day / 3_600,
        second_of_day / 60 % 60,
        second_of_day % 60,
    );
    let day = days + 1;
    format!("{year:04}-{month:02}-{day:02}T{hours:02}:{minutes:02}:{seconds:02}Z")
}

fn split_zone(time: &str) -> Option<(&str, i64)> {
    if let Some(time) = time.strip_suffix('Z') {
        return Some((time, 0));
    }
    let Some(index) = time.find(['+', '-']) else {
        return Some((time, 0));
    };
    let (time, zone) = time.split_at(index);
    let sign = if zone.starts_with('-') { -1 } else { 1 };
    Some((time, sign * parse_clock_ms(zone.get(1..)?)?))
}

fn parse_clock_ms(clock: &str) -> Option<i64> {
    let (clock, millis) = match clock.split_once('.') {
        Some((clock, fraction)) => {
            let digits = fraction.get(..fraction.len().min(3))?;
            let scale = 10_i64.pow(3 - u32::try_from(digits.len()).ok()?);
            (clock, parse_digits(digits, digits.len())? * scale)
        }
        None => (clock, 0),
    };
    let mut parts = clock.split(':');
    let hours = parse_digits(parts.next()?, 2).filter(|hours| *hours < 24)?;
    let minutes = parse_digits(parts.next()?, 2).filter(|minutes| *minutes < 60)?;
    let seconds = match parts.next() {
        Some(seconds) => parse_digits(seconds, 2).filter(|seconds| *seconds < 60)?,
        None => 0,
    };
    let extra = parts.next();
    extra
        .is_none()
        .then_some(((hours * 60 + minutes) * 60 + seconds) * 1_000 + millis)
}

fn parse_digits(text: &str, digits: usize) -> Option<i64> {
    let is_valid = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then(|| text.parse().ok())?
}

fn is_leap(year: i64) -> bool {
    year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)
}

fn days_in_month(year: i64, month: i64) -> i64 {
    match month {
        2 => 28 + i64::from(is_leap(year)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    let days_in_year = |year: i64| 365 + i64::from(is_leap(year));
    let years: i64 = (1970..year).map(days_in_year).sum();
    let before: i64 = (year..1970).map(days_in_year).sum();
    let months: i64 = (1..month).map(|month| days_in_month(year, month)).sum();
    years - before + months + day - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rfc_3339() {
        for (text, ms) in [
            ("1970-01-01", 0),
            ("1970-01-01T00:00:00Z", 0),
            ("1970-01-01T01:00:00.5+01:00", 500),
            ("2000-03-01", 951_868_800_000),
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
