//! Reads a Produce request, and writes its response, without building either in memory.

use bytes::{Buf, Bytes};

use crate::api::ApiKey;
use crate::error::EncodeError;
use crate::frame::write_response_header;
use crate::limits::{DecodeLimits, NAME_BYTES_MAX};
use crate::messages::{NodeEndpoint, PartitionProduceResponse};
use crate::primitives::{EncodedBytes, Encoding, Uuid, Value, WireString, Writer};

/// First version that identifies topics by id (KIP-516).
const TOPIC_IDS_FROM: i16 = 13;

/// First version whose response can list the addresses of leaders (KIP-951).
const ENDPOINTS_FROM: i16 = 10;

/// How a request names a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProduceTopic<'a> {
    /// By name, which is UTF-8.
    Name(&'a [u8]),
    /// By id.
    Id(Uuid),
}

/// A well-formed [`crate::ProduceRequest`], and a position in its topics and partitions.
#[derive(Debug, Clone)]
pub struct ProduceView {
    /// See [`crate::ProduceRequest::transactional_id`].
    pub transactional_id: Option<WireString>,
    /// See [`crate::ProduceRequest::acks`].
    pub acks: i16,
    /// See [`crate::ProduceRequest::timeout_ms`].
    pub timeout_ms: i32,
    /// The number of topics.
    pub topics: usize,
    /// The number of partitions of all topics.
    pub partitions: usize,
    body: Bytes,
    /// The index of the next byte of `body`.
    position: usize,
    encoding: Encoding,
    /// The partitions of the current topic that are still to be read.
    following: usize,
    /// The same for the whole request.
    unread: usize,
}

impl ProduceView {
    /// Checks a body of at most `entries_max` topics and partitions.
    ///
    /// # Errors
    /// Returns the body if it is malformed, or exceeds a limit. [`crate::schema::measure`] and [`crate::Message::decode`] then tell why.
    #[inline(always)]
    pub fn new(body: Bytes, version: i16, entries_max: usize) -> Result<Self, Bytes> {
        let Some(encoding) = ApiKey::Produce.encoding(version) else {
            return Err(body);
        };
        let mut view = Self {
            transactional_id: None,
            acks: 0,
            timeout_ms: 0,
            topics: 0,
            partitions: 0,
            body,
            position: 0,
            encoding,
            following: 0,
            unread: 0,
        };
        match view.check(entries_max.min(DecodeLimits::REQUEST.elements_total_max)) {
            Some(()) => Ok(view),
            None => Err(view.body),
        }
    }

    /// Reads the fields before the topics, and checks and counts the rest.
    fn check(&mut self, entries_max: usize) -> Option<()> {
        let mut fields = Fields {
            rest: &self.body,
            encoding: self.encoding,
        };
        if let Some(id) = fields.name()? {
            self.transactional_id = Some(str::from_utf8(id).ok()?.into());
        }
        self.acks = i16::from_be_bytes(fields.fixed()?);
        self.timeout_ms = i32::from_be_bytes(fields.fixed()?);
        self.topics = fields.count()?;
        self.position = self.body.len() - fields.rest.len();
        let mut entries_left = entries_max.checked_sub(self.topics)?;
        for _ in 0..self.topics {
            let (topic, partitions) = fields.topic()?;
            // The name of an existing topic is ASCII, which is several times faster to check.
            if let ProduceTopic::Name(name) = topic
                && !name.is_ascii()
            {
                str::from_utf8(name).ok()?;
            }
            entries_left = entries_left.checked_sub(partitions)?;
            for _ in 0..partitions {
                fields.partition()?;
            }
            fields.skip_tagged()?;
        }
        fields.skip_tagged()?;
        self.partitions = entries_max - entries_left - self.topics;
        self.unread = self.partitions;
        fields.rest.is_empty().then_some(())
    }

    /// Moves to the next topic that has partitions, if there is one.
    ///
    /// # Panics
    /// If the current topic has an unread partition.
    #[inline(always)]
    pub fn next_topic(&mut self) -> Option<ProduceTopic<'_>> {
        assert!(self.following == 0, "a partition was skipped");
        if self.unread == 0 {
            return None;
        }
        // Here and below, reading cannot fail, because `check` has read the same fields.
        let mut fields = Fields {
            rest: self.body.get(self.position..)?,
            encoding: self.encoding,
        };
        loop {
            let (topic, partitions) = fields.topic()?;
            if partitions > 0 {
                self.following = partitions;
                self.position = self.body.len() - fields.rest.len();
                return Some(topic);
            }
            fields.skip_tagged()?;
        }
    }

    /// The index and the record batches of the current topic's next partition. The batches are empty if the field is null.
    ///
    /// The batches of a request's only partition take over the frame, so that a log can assign their offsets in place.
    #[inline(always)]
    pub fn next_partition(&mut self) -> Option<(i32, Bytes)> {
        self.following = self.following.checked_sub(1)?;
        self.unread -= 1;
        let mut fields = Fields {
            rest: self.body.get(self.position..)?,
            encoding: self.encoding,
        };
        let (index, bytes, remaining) = fields.partition()?;
        if self.following == 0 {
            fields.skip_tagged()?;
        }
        self.position = self.body.len() - fields.rest.len();
        let end = self.body.len() - remaining;
        if self.partitions > 1 {
            return Some((index, self.body.slice(end - bytes..end)));
        }
        let mut records = core::mem::take(&mut self.body);
        records.truncate(end);
        records.advance(end - bytes);
        Some((index, records))
    }
}

/// The unread part of a request. Each function returns `None` if its field is malformed or exceeds a limit.
struct Fields<'a> {
    rest: &'a [u8],
    encoding: Encoding,
}

impl<'a> Fields<'a> {
    /// A topic, and its number of partitions.
    #[inline(always)]
    fn topic(&mut self) -> Option<(ProduceTopic<'a>, usize)> {
        let topic = match self.encoding.version {
            TOPIC_IDS_FROM.. => ProduceTopic::Id(Uuid(self.fixed()?)),
            _ => ProduceTopic::Name(self.name()??),
        };
        Some((topic, self.count()?))
    }

    /// The index of a partition, the size of its batches, and the size of all that follows them.
    #[inline(always)]
    fn partition(&mut self) -> Option<(i32, usize, usize)> {
        let index = i32::from_be_bytes(self.fixed()?);
        let bytes = self.length(true)?.unwrap_or(0);
        self.rest.split_off(..bytes)?;
        let remaining = self.rest.len();
        self.skip_tagged()?;
        Some((index, bytes, remaining))
    }

    #[inline(always)]
    fn name(&mut self) -> Option<Option<&'a [u8]>> {
        match self.length(false)? {
            None => Some(None),
            Some(bytes @ ..=NAME_BYTES_MAX) => self.rest.split_off(..bytes).map(Some),
            Some(_) => None,
        }
    }

    #[inline(always)]
    fn count(&mut self) -> Option<usize> {
        self.length(true)?
            .filter(|count| *count <= DecodeLimits::REQUEST.array_elements_max)
    }

    /// A length, or null. Unless the version is flexible, `is_wide` selects 32 bits instead of 16.
    #[inline(always)]
    fn length(&mut self, is_wide: bool) -> Option<Option<usize>> {
        let length = match (self.encoding.flexible, is_wide) {
            (true, _) => i64::from(self.uvarint()?) - 1,
            (false, true) => i32::from_be_bytes(self.fixed()?).into(),
            (false, false) => i16::from_be_bytes(self.fixed()?).into(),
        };
        (length >= -1).then(|| usize::try_from(length).ok())
    }

    /// No version of the request has a tagged field that the broker uses.
    #[inline(always)]
    fn skip_tagged(&mut self) -> Option<()> {
        let count = if self.encoding.flexible {
            self.uvarint()?
        } else {
            0
        };
        if count > 0 {
            self.rest = skip_tagged_fields(Self { ..*self }, count)?;
        }
        Some(())
    }

    #[inline(always)]
    fn uvarint(&mut self) -> Option<u32> {
        let mut value = 0_u64;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return value.try_into().ok();
            }
        }
        None
    }

    #[inline(always)]
    fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*bytes)
    }
}

/// Returns what follows `count` tagged fields, whose tags must ascend (KIP-482).
#[cold]
fn skip_tagged_fields(mut fields: Fields<'_>, count: u32) -> Option<&[u8]> {
    if count as usize > DecodeLimits::REQUEST.tagged_fields_max {
        return None;
    }
    let mut tag_min = 0;
    for _ in 0..count {
        tag_min = fields
            .uvarint()
            .filter(|tag| *tag >= tag_min)?
            .saturating_add(1);
        let bytes = fields.uvarint()? as usize;
        fields.rest.split_off(..bytes)?;
    }
    Some(fields.rest)
}

/// Writes the frame of a [`crate::ProduceResponse`], one partition at a time.
#[derive(Debug)]
pub struct ProduceWriter {
    writer: Writer,
    encoding: Encoding,
    /// The topics that are still to be started.
    topics: usize,
    /// The partitions of the current topic that are still to be written.
    partitions: usize,
}

impl ProduceWriter {
    /// Starts a response with this many topics.
    ///
    /// # Panics
    /// If the version is not supported.
    #[inline(always)]
    pub fn new(correlation_id: i32, version: i16, topics: usize) -> Self {
        let encoding = ApiKey::Produce.encoding(version);
        let encoding = encoding.expect("the version of a response is not supported");
        let mut writer = Writer::frame();
        write_response_header(&mut writer, correlation_id, ApiKey::Produce, version);
        writer.write_length(Some(topics), encoding.flexible);
        Self {
            writer,
            encoding,
            topics,
            partitions: 0,
        }
    }

    /// Starts a topic, which must be named as in the request.
    ///
    /// # Panics
    /// If it has no partitions, or if the previous one is incomplete.
    #[inline]
    pub fn start_topic(&mut self, topic: ProduceTopic<'_>, partitions: usize) {
        assert!(
            self.topics > 0 && self.partitions == 0 && partitions > 0,
            "a topic is out of place"
        );
        (self.topics, self.partitions) = (self.topics - 1, partitions);
        let flexible = self.encoding.flexible;
        match topic {
            ProduceTopic::Name(name) => self.writer.write_nullable_string(Some(name), flexible),
            ProduceTopic::Id(id) => self.writer.write_uuid(id),
        }
        self.writer.write_length(Some(partitions), flexible);
    }

    /// Writes the next partition of the current topic.
    ///
    /// # Panics
    /// If that topic is complete.
    #[inline]
    pub fn add(&mut self, partition: &PartitionProduceResponse) {
        assert!(self.partitions > 0, "a partition is out of place");
        self.partitions -= 1;
        partition.write(&mut self.writer, self.encoding, false);
        if self.partitions == 0 && self.encoding.flexible {
            self.writer.write_uvarint(0);
        }
    }

    /// Ends the response.
    ///
    /// # Errors
    /// If a string is too long for the protocol.
    ///
    /// # Panics
    /// If a topic or a partition is missing.
    #[inline]
    pub fn finish(
        mut self,
        throttle_time_ms: i32,
        endpoints: &[NodeEndpoint],
    ) -> Result<EncodedBytes, EncodeError> {
        assert!(
            self.topics == 0 && self.partitions == 0,
            "a response is incomplete"
        );
        let (writer, encoding) = (&mut self.writer, self.encoding);
        writer.write_i32(throttle_time_ms);
        if encoding.version >= ENDPOINTS_FROM && !endpoints.is_empty() {
            writer.write_uvarint(1);
            writer.write_tagged_field(0, |writer| {
                endpoints.to_vec().write(writer, encoding, false)
            });
        } else if encoding.flexible {
            writer.write_uvarint(0);
        }
        self.writer.finish()
    }
}
