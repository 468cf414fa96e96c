//! The format of the canary's records.
//!
//! The message id is `CANARY-PARTITION-SEQUENCE`, and the value is the id, a space and the Unix time
//! of the publish in microseconds.

use corelog_client::batch::Record;
use corelog_client::batch::headers::message_id;

use super::ledger::Key;

/// An intact record of this canary.
pub struct Message {
    pub key: Key,
    /// The Unix time of the publish.
    pub sent_us: i64,
}

pub fn id(
    canary_id: u64,
    Key {
        partition,
        sequence,
    }: Key,
) -> String {
    format!("{canary_id:016x}-{partition}-{sequence}")
}

pub fn value(id: &str, sent_us: i64) -> String {
    format!("{id} {sent_us}")
}

/// Returns `None` unless the record is intact and belongs to this canary.
pub fn parse(canary_id: u64, record: &Record) -> Option<Message> {
    let value = str::from_utf8(record.value.as_deref()?).ok()?;
    let (text, sent_us) = value.split_once(' ')?;
    let (_canary, position) = text.split_once('-')?;
    let (partition, sequence) = position.split_once('-')?;
    let key = Key {
        partition: partition.parse().ok()?,
        sequence: sequence.parse().ok()?,
    };
    let is_intact = text == id(canary_id, key) && message_id(record.headers.refs()) == Some(text);
    is_intact.then_some(Message {
        key,
        sent_us: sent_us.parse().ok()?,
    })
}
