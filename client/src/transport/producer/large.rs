//! Publishing of values that exceed the topic's inline limit.
//!
//! A record joins its partition's batch only after its upload, and then carries just the upload id.
//! Idempotence and outcomes are therefore those of any other record.

use std::io::{self, Cursor, Read, Seek, SeekFrom};

use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_batch::{HeaderRef, headers};
use tokio::sync::MutexGuard;

use super::key_order::Place;
use super::{Delivery, Producer};
use crate::core::{
    BATCH_BYTES_MAX, EnqueueError, PayloadError, PayloadErrorKind, ProducerRecord, PublishError,
    PublishFailure,
};
use crate::transport::clock::Clock;
use crate::transport::payloads::{Upload, source_error};
use crate::transport::runtime::{Runtime, timeout_at};
use crate::wire::ErrorCode;

/// A reference would not be much smaller than such a value.
const ALWAYS_INLINE_BYTES: u64 = 1 << 10;

impl<R: Runtime> Producer<R> {
    /// Like [`Producer::enqueue`], with the entire contents of `source` in place of `record.value`.
    ///
    /// A payload above the topic's inline limit is streamed: `source` is read once for its digest, and
    /// once per upload attempt, so it must not change. Each read is a blocking call for 256 KiB, which
    /// suits local files. `on_progress` receives the bytes sent and the total, and restarts with a retry.
    ///
    /// # Errors
    /// See [`Producer::enqueue`].
    pub async fn enqueue_from(
        &self,
        record: &ProducerRecord<'_>,
        mut source: impl Read + Seek,
        mut on_progress: impl FnMut(u64, u64),
    ) -> Result<Delivery<R>, PublishError> {
        let size = source.seek(SeekFrom::End(0)).map_err(source_failure)?;
        let place = self.shared.key_queues.join(record, false);
        let _turn = self.wait_for_turn(record, place.as_ref()).await?;
        let uploaded = self.enqueue_upload(record, &mut source, size, &mut on_progress);
        if let Some(delivery) = uploaded.await? {
            return Ok(delivery);
        }
        let mut value = vec![0; size as usize];
        let read = source.rewind().and_then(|()| source.read_exact(&mut value));
        read.map_err(source_failure)?;
        let record = ProducerRecord {
            value: Some(&value),
            ..*record
        };
        let delivery = self.enqueue_inline(&record).await?;
        on_progress(size, size);
        Ok(delivery)
    }

    /// Enqueues a record that may need an upload, or may have to wait for one.
    pub(super) async fn enqueue_in_turn(
        &self,
        record: &ProducerRecord<'_>,
        place: Option<Place<'_, R>>,
    ) -> Result<Delivery<R>, PublishError> {
        let _turn = self.wait_for_turn(record, place.as_ref()).await?;
        let value = record.value.unwrap_or_default();
        let upload = self.enqueue_upload(record, Cursor::new(value), value.len() as u64, |_, _| {});
        match upload.await? {
            Some(delivery) => Ok(delivery),
            None => self.enqueue_inline(record).await,
        }
    }

    async fn wait_for_turn<'a>(
        &self,
        record: &ProducerRecord<'_>,
        place: Option<&'a Place<'_, R>>,
    ) -> Result<Option<MutexGuard<'a, ()>>, PublishError> {
        let Some(place) = place else {
            return Ok(None);
        };
        let deadline = Clock::default().instant(self.timeout_ms(record));
        let turn = timeout_at::<R, _>(deadline, place.turn()).await;
        turn.map(Some).ok_or_else(|| self.timed_out(record))
    }

    /// Whether a value of this size is written to the log. It is an error if the topic is not known yet.
    pub(super) fn is_inline(&self, topic: &str, size: u64) -> Result<bool, EnqueueError> {
        if size <= ALWAYS_INLINE_BYTES {
            return Ok(true);
        }
        let limit = self.shared.with(|state| state.core.inline_bytes_max(topic));
        Ok(size <= limit? as u64)
    }

    /// Uploads the value and enqueues its record. Returns `None` if the value must be written inline,
    /// in which case it has at most [`BATCH_BYTES_MAX`] bytes.
    async fn enqueue_upload(
        &self,
        record: &ProducerRecord<'_>,
        source: impl Read + Seek,
        size: u64,
        on_progress: impl FnMut(u64, u64),
    ) -> Result<Option<Delivery<R>>, PublishError> {
        let topic = record.topic;
        let timeout_ms = self.timeout_ms(record);
        let too_large = |limit: u64, remedy: &str| {
            let kind = PayloadErrorKind::Rejected(ErrorCode::MESSAGE_TOO_LARGE);
            let message = format!("the payload has {size} bytes, but the limit is {limit}{remedy}");
            Err(failed(PayloadError::new(kind, message)))
        };
        if size > PAYLOAD_BYTES_MAX {
            return too_large(PAYLOAD_BYTES_MAX, "; split the payload");
        }
        if self.is_inline(topic, size) == Err(EnqueueError::UnknownTopic) {
            let deadline = Clock::default().instant(timeout_ms);
            let result = timeout_at::<R, _>(deadline, self.look_up(topic)).await;
            result.unwrap_or_else(|| Err(self.timed_out(record)))?;
        }
        let mut upload = Upload {
            topic,
            source,
            size,
            on_progress,
            timeout_ms,
        };
        let inline_or = |remedy| match size {
            size if size > BATCH_BYTES_MAX as u64 => too_large(BATCH_BYTES_MAX as u64, remedy),
            _ => Ok(None),
        };
        if self.is_inline(topic, size)? {
            return inline_or(
                " in the log; set corelog.inline.max.bytes on the topic so that larger payloads go to the object store",
            );
        }
        let Some(upload_id) = self.payloads.upload(&mut upload).await.map_err(failed)? else {
            return inline_or(" without an object store; set `object_store_url` on the brokers");
        };
        let mut record_headers = record.headers.to_vec();
        record_headers.push(HeaderRef {
            key: headers::UPLOAD_ID.as_bytes(),
            value: Some(upload_id.as_bytes()),
        });
        let record = ProducerRecord {
            value: None,
            headers: &record_headers,
            ..*record
        };
        self.enqueue_inline(&record).await.map(Some)
    }
}

fn failed(error: PayloadError) -> PublishError {
    PublishError::Failed(PublishFailure::Upload(error))
}

fn source_failure(error: io::Error) -> PublishError {
    failed(source_error(&error))
}
