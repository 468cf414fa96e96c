//! The machine description and timestamp that are recorded with measurements.

pub use corelog_tuning::host::current_machine;

/// The current UTC time in RFC 3339 format, such as `2026-12-19T08:30:00Z`.
pub fn utc_now() -> String {
    format!("{:.0}", jiff::Timestamp::now())
}
