//! Keeps `publish` from storing a line of an ordered topic after an earlier one has failed.
//!
//! A producer continues with the next batch after a failure. The input is therefore sent in windows that fit one batch, and
//! each is acknowledged before the next is enqueued. Each partition stores all its lines of a window or none.

use corelog_client::core::ProducerRecord;
use corelog_client::tokio::Client;

/// An upper bound of what a record adds to its key, value and headers: its fields, its id, its delay and a batch header.
const RECORD_OVERHEAD_BYTES: usize = 200;

/// An upper bound of the lengths that precede the name and the value of a header.
const HEADER_OVERHEAD_BYTES: usize = 10;

/// The lines that are enqueued, but not known to be stored.
pub struct Window {
    bytes_max: usize,
    bytes: usize,
}

impl Window {
    /// Returns `None` if the topic has no order. It may have one if the user cannot read its settings.
    pub async fn of_topic(client: &mut Client, topic: &str, batch_bytes: usize) -> Option<Self> {
        let mut bytes_max = batch_bytes;
        if let Ok(settings) = client.topic_settings(topic).await {
            let value = |name: &str| {
                let (_, value) = settings.iter().find(|(other, _)| other == name)?;
                value.as_deref()
            };
            value("corelog.order").filter(|order| *order != "none")?;
            // The producer would split a larger batch, and store the part that follows an oversized line.
            let limit = value("max.message.bytes").and_then(|limit| limit.parse().ok());
            bytes_max = bytes_max.min(limit.unwrap_or(usize::MAX));
        }
        Some(Self {
            bytes_max,
            bytes: 0,
        })
    }

    /// Adds a record, unless the window must be acknowledged first. An empty window accepts any record.
    pub fn try_add(&mut self, record: &ProducerRecord<'_>) -> bool {
        let length = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
        let mut bytes = RECORD_OVERHEAD_BYTES + length(record.key) + length(record.value);
        for header in record.headers {
            bytes += HEADER_OVERHEAD_BYTES + header.key.len() + length(header.value);
        }
        let fits = self.bytes == 0 || self.bytes + bytes <= self.bytes_max;
        if fits {
            self.bytes += bytes;
        }
        fits
    }

    pub fn clear(&mut self) {
        self.bytes = 0;
    }
}
