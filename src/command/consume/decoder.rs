//! Decodes the keys and values of `consume`. Schemas are loaded on another thread, so leases are extended meanwhile.

use std::time::{Duration, Instant};

use corelog_client::admin::AdminClient;
use tokio::sync::{Mutex, OnceCell};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::ConsumeArguments;
use crate::command::record_format::{DecodedFields, RecordFormat};
use crate::output::Output;
use crate::schemas::{Codec, Decoded, Frame, Loaded, SchemaCache};

/// Longer than a broker waits for the registry, and shorter than a group's session.
const LOAD_TIMEOUT: Duration = Duration::from_secs(15);

pub struct RecordDecoder<'a> {
    arguments: &'a ConsumeArguments,
    output: Output,
    decodes_key: bool,
    decodes_value: bool,
    /// Discovered for the first frame, so that other topics need only the Kafka protocol.
    admin: OnceCell<AdminClient>,
    cache: Mutex<SchemaCache>,
}

impl<'a> RecordDecoder<'a> {
    pub fn new(arguments: &'a ConsumeArguments, format: &RecordFormat, output: Output) -> Self {
        Self {
            arguments,
            output,
            decodes_key: !arguments.no_decode && format.decodes_key(),
            decodes_value: !arguments.no_decode && format.decodes_value(),
            admin: OnceCell::new(),
            cache: Mutex::default(),
        }
    }

    pub async fn decode(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> DecodedFields {
        let mut fields = DecodedFields::default();
        if self.decodes_key
            && let Some(frame) = key.and_then(Frame::parse)
        {
            fields.key = self.decode_frame(frame).await;
        }
        if self.decodes_value
            && let Some(frame) = value.and_then(Frame::parse)
        {
            fields.value = self.decode_frame(frame).await;
        }
        fields
    }

    async fn decode_frame(&self, frame: Frame<'_>) -> Option<Decoded> {
        let id = frame.schema_id;
        let mut cache = self.cache.lock().await;
        if cache.needs(id) {
            let started_at = Instant::now();
            let loaded = timeout(LOAD_TIMEOUT, Box::pin(self.load(id))).await;
            let loaded = loaded.unwrap_or_else(|_| {
                Err("no broker responded over HTTP; pass --http or --no-decode".into())
            });
            cache.insert(id, loaded, started_at.elapsed());
        }
        let decoded = cache.decode(frame)?;
        cache.note_failure(&decoded, self.output);
        Some(decoded)
    }

    async fn load(&self, id: u32) -> Loaded {
        let discover = || self.arguments.connection.admin_client();
        let admin = self
            .admin
            .get_or_try_init(discover)
            .await
            .map_err(|failure| failure.message)?
            .clone();
        let topic = self.arguments.topic().to_owned();
        spawn_blocking(move || Codec::load(&admin, &topic, id))
            .await
            .map_err(|error| error.to_string())?
    }
}
