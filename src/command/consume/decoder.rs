//! Decodes the keys and values of `consume`. Schemas are loaded on another thread, so leases are extended meanwhile.

use std::time::{Duration, Instant};

use corelog_client::admin::AdminClient;
use tokio::sync::{Mutex, OnceCell};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::ConsumeArguments;
use crate::command::record_format::{DecodedFields, RecordFormat};
use crate::output::Output;
use crate::schemas::{Codec, Decoded, Frame, Loaded, MessagePart, SchemaAddress, SchemaCache};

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
        let parse = |part, bytes| Frame::parse(self.arguments.topic(), part, bytes);
        if self.decodes_key
            && let Some(frame) = key.and_then(|key| parse(MessagePart::Key, key))
        {
            fields.key = self.decode_frame(frame).await;
        }
        if self.decodes_value
            && let Some(frame) = value.and_then(|value| parse(MessagePart::Value, value))
        {
            fields.value = self.decode_frame(frame).await;
        }
        fields
    }

    async fn decode_frame(&self, frame: Frame<'_>) -> Option<Decoded> {
        let mut cache = self.cache.lock().await;
        if cache.needs(&frame.schema) {
            let started_at = Instant::now();
            let loaded = timeout(LOAD_TIMEOUT, Box::pin(self.load(frame.schema.clone()))).await;
            let loaded = loaded.unwrap_or_else(|_| {
                Err("no broker responded over HTTP; pass --http or --no-decode".into())
            });
            cache.insert(frame.schema.clone(), loaded, started_at.elapsed());
        }
        let decoded = cache.decode(frame)?;
        cache.note_failure(&decoded, self.output);
        Some(decoded)
    }

    async fn load(&self, schema: SchemaAddress) -> Loaded {
        let discover = || self.arguments.connection.admin_client();
        let admin = self
            .admin
            .get_or_try_init(discover)
            .await
            .map_err(|failure| failure.message)?
            .clone();
        spawn_blocking(move || Codec::load(&admin, &schema))
            .await
            .map_err(|error| error.to_string())?
    }
}
