//! The value of `Retry-After`, with which a handler or a command says how long a message should wait.

use std::time::SystemTime;

/// The shortest delay, so that a value of zero or a date in the past causes no busy loop.
pub const DELAY_MS_MIN: u64 = 1_000;

/// Converts seconds or an HTTP date to a delay of at most `delay_ms_max`. Returns `None` for other text.
pub fn delay_ms(value: &str, delay_ms_max: u64) -> Option<u64> {
    let value = value.trim();
    let is_number = value.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.'));
    let seconds = if is_number {
        value.parse().ok()?
    } else {
        let date = httpdate::parse_http_date(value).ok()?;
        let remaining = date.duration_since(SystemTime::now());
        remaining.unwrap_or_default().as_secs_f64()
    };
    let delay_ms = (seconds * 1e3).ceil() as u64;
    Some(delay_ms.max(DELAY_MS_MIN).min(delay_ms_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_and_dates_are_limited() {
        for (value, expected) in [
            (" 30 ", Some(30_000)),
            ("1.5", Some(1_500)),
            ("0", Some(1_000)),
            ("99999999999999999999999999", Some(60_000)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(1_000)),
            ("Fri, 31 Dec 9999 23:59:59 GMT", Some(60_000)),
            ("", None),
            ("-1", None),
            ("inf", None),
            ("30s", None),
        ] {
            assert_eq!(delay_ms(value, 60_000), expected, "{value}");
        }
        assert_eq!(delay_ms("30", 100), Some(100));
    }
}
