//! Topic name validation, following Kafka's rules, and the names of derived topics.

use alloc::format;
use alloc::string::String;

use corelog_base::limits::TOPIC_NAME_BYTES_MAX;
use corelog_base::rejection::{DetailedRejection, Rejection};
use siphasher::sip128::SipHasher24;

use super::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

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

/// Whether the name is reserved for an internal topic, or would collide with one and prevent its creation. Other names
/// that start with `__` belong to applications, such as the heartbeats of Debezium.
pub fn is_reserved(name: &str) -> bool {
    name.starts_with(['.', '_'])
        && normalized_name(name).is_some_and(|name| {
            name == OFFSETS_TOPIC || name == TRANSACTIONS_TOPIC || name.starts_with("__corelog")
        })
}

/// The name with `.` replaced by `_`, or `None` if it contains neither.
pub(super) fn normalized_name(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

/// The name under which operators see a retry topic. No client can create a name with a `~`.
pub(super) fn retry_topic_name(source: &str, group: &str) -> String {
    match escape(group) {
        escaped if escaped == group => format!("{source}~{group}.retry"),
        escaped => format!("{source}~{escaped}~{:016x}.retry", name_hash(source, group)),
    }
}

/// The two possible names of a default dead-letter topic. The first is `None` if it would be illegal,
/// or ambiguous because the group contains a dot. Only the first ends in `.dlq`.
pub(super) fn dead_letter_names(source: &str, group: &str) -> (Option<String>, String) {
    let plain = format!("{source}.{group}.dlq");
    let is_usable = !group.contains('.') && check_topic_name(&plain).is_ok();
    let hashed = format!(
        "{source:.160}.{}.dlq-{:016x}",
        escape(group),
        name_hash(source, group)
    );
    (is_usable.then_some(plain), hashed)
}

/// The first 64 characters of a group id, with `-` for dots and illegal characters.
fn escape(group: &str) -> String {
    let escape = |character: char| {
        if character.is_ascii_alphanumeric() || character == '_' {
            character
        } else {
            '-'
        }
    };
    group.chars().take(64).map(escape).collect()
}

fn name_hash(source: &str, group: &str) -> u64 {
    SipHasher24::new()
        .hash(format!("{source}/{group}").as_bytes())
        .as_u64()
        .0
}
