//! The format of the canary's records.
//!
//! The message id is `CANARY-PARTITION-SEQUENCE`, and the value is the id, a space and the Unix time
//! of the publish in microseconds.

use corelog_client::batch::Record;
use corelog_client::batch::headers::message_id;

use super::ledger::Key;

pub fn id(canary_id: u64, (partition, sequence): Key) -> String {
    format!("{canary_id:016x}-{partition}-{sequence}")
}

pub fn value(id: &str, sent_us: i64) -> String {
    format!("{id} {sent_us}")
}

/// Returns the key and the publish time of an intact record of this canary.
pub fn parse(canary_id: u64, record: &Record) -> Option<(Key, i64)> {
    let value = str::from_utf8(record.value.as_deref()?).ok()?;
    let (text, sent_us) = value.split_once(' ')?;
    let (partition, sequence) = text.split_once('-')?.1.split_once('-')?;
    let key = (partition.parse().ok()?, sequence.parse().ok()?);
    let is_intact = text == id(canary_id, key) && message_id(record.headers.refs()) == Some(text);
    is_intact.then_some((key, sent_us.parse().ok()?))
}
