//! Limits on the headers of a record.

/// Maximum number of headers of a record, without those that [`crate::headers`] defines.
pub const APPLICATION_HEADERS_MAX: usize = 4_096;

/// Maximum number of [`dead_letter`](crate::headers::dead_letter) headers of a record. A dead letter that fails again in another
/// group has one set of them for each failure.
pub const DEAD_LETTER_HEADERS_MAX: usize = 1_024;
