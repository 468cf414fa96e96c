//! Topic name validation, following Kafka's rules.

use alloc::format;
use alloc::string::String;

use super::{DetailedRejection, OFFSETS_TOPIC};
use crate::limits::TOPIC_NAME_BYTES_MAX;
use crate::rejection::Rejection;

/// Validates a topic name.
///
/// # Errors
/// [`Rejection::InvalidTopic`] if the name is empty, `.`, `..`, too long or contains an illegal
/// character.
pub fn check_topic_name(name: &str) -> Result<(), DetailedRejection> {
    let reject = |detail: &str| Err(DetailedRejection::new(Rejection::InvalidTopic, detail));
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    match name {
        "" => reject("a topic name must not be empty"),
        "." | ".." => reject("a topic name must not be . or .."),
        _ if name.len() > TOPIC_NAME_BYTES_MAX => Err(DetailedRejection::new(
            Rejection::InvalidTopic,
            format!(
                "topic name is {} bytes long; the limit is {TOPIC_NAME_BYTES_MAX}",
                name.len()
            ),
        )),
        _ if !name.bytes().all(allowed) => {
            reject("a topic name may contain only a-z A-Z 0-9 . _ -")
        }
        _ => Ok(()),
    }
}

/// Whether the name is reserved for an internal topic.
pub fn is_reserved(name: &str) -> bool {
    name == OFFSETS_TOPIC
}

/// The name with `.` replaced by `_`, or `None` if it contains neither.
pub(super) fn normalized_name(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}
