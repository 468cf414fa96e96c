//! The names and formats of the objects of the remote tier. No object is ever modified.
//!
//! | path below `topics/{topic id}/{partition}/` | content |
//! | --- | --- |
//! | `manifests/{version}-{version}-{epoch}-{attempt}.manifest` | [`Manifest`] |
//! | `data/{base}-{end}-{epoch}-{attempt}.page` | a list of [`Extent`]s, one per segment |
//! | `data/{base}-{end}-{epoch}-{attempt}.index` | the [`SegmentIndex`] of a segment |
//! | `data/{base}-{end}-{epoch}-{attempt}.log` | a part of a segment: record batches, as in the local log |
//! | `data/{base}-{end}-{epoch}-{attempt}.producers` | the producer snapshot at the end of a segment, unless it is empty |
//! | `states/{revision}-{progress}-{epoch}-{attempt}.state`, only in partition 0 | [`TopicState`](super::TopicState) |
//!
//! Numbers are padded, so that a listing is ordered by offset. Parts are separate objects, because an interrupted
//! multipart upload leaves data that no listing shows.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use minicbor::{Decode, Encode};

use crate::ids::{LeaderEpoch, Offset, PartitionId, TopicId};
use crate::metadata::{DecodeError, Format, Image, RemoteLog, Topic, TopicSettings};

/// Largest manifest, page, index or topic state, in bytes.
pub const METADATA_BYTES_MAX: u64 = 16 << 20;
// A topic state has no more than the metadata record that restores it.
const _: () = assert!(METADATA_BYTES_MAX > crate::metadata::record::RECORD_BYTES_MAX as u64);

const VERSION: u32 = 3;

const FORMAT: Format = Format {
    name: "an object of the remote tier",
    magic: b"CORELOGT",
    versions: VERSION..=VERSION,
    body_bytes_max: METADATA_BYTES_MAX as usize,
};

/// Encodes a manifest, a page, an index or a topic state with a version and a checksum.
pub fn encode(value: &impl Encode<()>) -> Bytes {
    FORMAT.encode(VERSION, value).into()
}

/// The inverse of [`encode`].
///
/// # Errors
/// If the object is truncated or corrupt, or has another format version.
pub fn decode<'a, T: Decode<'a, ()>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    FORMAT.decode(bytes).map(|(_, value)| value)
}

/// The directory with all objects of a topic.
pub fn topic_prefix(topic: TopicId) -> String {
    format!("topics/{topic}/")
}

/// The object that marks a topic as deleted while its other objects are being removed.
pub fn deletion_marker(topic: TopicId) -> String {
    format!("{}deleted", topic_prefix(topic))
}

/// The object that marks the others of a topic as the copies of a restore, until that has created the topic.
pub fn restore_marker(topic: TopicId) -> String {
    format!("{}restoring", topic_prefix(topic))
}

/// The type of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the table above describes the types")]
pub enum Kind {
    Manifest,
    Page,
    Index,
    Part,
    Producers,
    State,
}

impl Kind {
    const EXTENSIONS: [(Self, &'static str); 6] = [
        (Self::Manifest, "manifest"),
        (Self::Page, "page"),
        (Self::Index, "index"),
        (Self::Part, "log"),
        (Self::Producers, "producers"),
        (Self::State, "state"),
    ];

    /// The directory with a partition's objects of this type.
    pub fn prefix(self, id: PartitionId) -> String {
        let directory = match self {
            Self::Manifest => "manifests",
            Self::State => "states",
            _ => "data",
        };
        format!("{}{}/{directory}/", topic_prefix(id.topic), id.partition)
    }
}

/// The name of an object within its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// The type.
    pub kind: Kind,
    /// The first offset, the version of a manifest, or the revision of a state.
    pub base: u64,
    /// One past the last offset, the version of a manifest, or the progress of a state.
    pub end: u64,
    /// The leader epoch in which the object was written.
    pub epoch: LeaderEpoch,
    /// The random id of the attempt that wrote it.
    pub attempt: u64,
}

impl ObjectName {
    /// The name of the current manifest, if there is one.
    pub fn manifest_of(log: &RemoteLog) -> Option<Self> {
        log.manifest.map(|manifest| Self {
            kind: Kind::Manifest,
            base: log.version,
            end: log.version,
            epoch: manifest.epoch,
            attempt: manifest.attempt,
        })
    }

    /// The path in the store.
    pub fn path(&self, id: PartitionId) -> String {
        let base = self.base;
        let end = self.end;
        let epoch = self.epoch.0;
        let attempt = self.attempt;
        let prefix = self.kind.prefix(id);
        let (_, extension) = Kind::EXTENSIONS[self.kind as usize];
        format!("{prefix}{base:020}-{end:020}-{epoch:010}-{attempt:016x}.{extension}")
    }

    /// Parses the last component of a path.
    pub fn parse(path: &str) -> Option<Self> {
        let (name, extension) = path.rsplit('/').next()?.split_once('.')?;
        let mut fields = name.splitn(4, '-');
        Some(Self {
            kind: Kind::EXTENSIONS
                .iter()
                .find(|known| known.1 == extension)?
                .0,
            base: fields.next()?.parse().ok()?,
            end: fields.next()?.parse().ok()?,
            epoch: LeaderEpoch(fields.next()?.parse().ok()?),
            attempt: u64::from_str_radix(fields.next()?, 16).ok()?,
        })
    }
}

/// The segments of a partition: those of `pages`, followed by `segments`, without gaps. The first page may begin with
/// deleted segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Manifest {
    /// The remote log that the metadata has once this manifest is committed.
    #[n(0)]
    pub log: RemoteLog,
    /// The topic, for a restore.
    #[n(1)]
    pub topic: TopicDescription,
    /// One extent for each page of older segments.
    #[n(2)]
    pub pages: Vec<Extent>,
    /// The newest segments.
    #[n(3)]
    pub segments: Vec<Extent>,
}

/// A topic at the time of a [`Manifest`] or a [`TopicState`](super::TopicState).
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TopicDescription {
    /// The name of the tenant.
    #[n(0)]
    pub tenant: String,
    /// The id of the tenant, from which the paths of its payloads derive.
    #[n(1)]
    pub tenant_id: crate::ids::TenantId,
    /// The name of the topic.
    #[n(2)]
    pub name: String,
    /// The number of partitions.
    #[n(3)]
    pub partitions: u32,
    /// The settings.
    #[n(4)]
    pub settings: TopicSettings,
    /// Whether a slot table placed the keys. Only a topic state has that table.
    #[n(5)]
    pub has_slot_map: bool,
    /// See [`Topic::revision`]. Of two descriptions of a topic, the one with the higher revision is newer.
    /// It is `None` in the copies that a restore writes.
    #[n(6)]
    pub revision: Option<u64>,
}

impl TopicDescription {
    pub(super) fn new(image: &Image, topic: &Topic) -> Self {
        Self {
            tenant: topic.tenant.clone(),
            tenant_id: image.share_of_topic(topic.id).tenant,
            name: topic.name.clone(),
            partitions: topic.partition_count(),
            settings: topic.settings.clone(),
            has_slot_map: topic.slot_map.is_some(),
            revision: Some(topic.revision),
        }
    }
}

/// A segment, or a page of consecutive segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Extent {
    /// The first offset. After DeleteRecords, it can be inside the first batch.
    #[n(0)]
    pub base: Offset,
    /// One past the last offset.
    #[n(1)]
    pub end: Offset,
    /// The leader epoch of the upload.
    #[n(2)]
    pub epoch: LeaderEpoch,
    /// The random id of the upload.
    #[n(3)]
    pub attempt: u64,
    /// The total size of the earlier segments, including deleted ones, in bytes.
    #[n(4)]
    pub position: u64,
    /// The size of the batches, in bytes.
    #[n(5)]
    pub bytes: u64,
    /// The largest record timestamp, in milliseconds.
    #[n(6)]
    pub max_timestamp_ms: i64,
    /// The time of the last append, in milliseconds.
    #[n(7)]
    pub last_append_ms: u64,
}

impl Extent {
    /// The name of the page, the index or the producer snapshot.
    pub fn name(&self, kind: Kind) -> ObjectName {
        ObjectName {
            kind,
            base: self.base.0,
            end: self.end.0,
            epoch: self.epoch,
            attempt: self.attempt,
        }
    }

    /// The name of the part of this segment that contains `block`.
    pub fn part_name(&self, block: &Block) -> ObjectName {
        ObjectName {
            base: block.part_base.0,
            end: block.part_end.0,
            ..self.name(Kind::Part)
        }
    }

    /// The position after the last batch.
    pub fn end_position(&self) -> u64 {
        self.position.saturating_add(self.bytes)
    }
}

/// The offset and time index of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SegmentIndex {
    /// The blocks, in offset order and without gaps.
    #[n(0)]
    pub blocks: Vec<Block>,
    /// Each leader epoch that has batches in the segment, with its first offset there.
    #[n(1)]
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Whether the segment has a producer snapshot.
    #[n(2)]
    pub has_producers: bool,
    /// The aborted batches of each block that has any, by the end offset of the block.
    #[cbor(n(3), skip_if = "BTreeMap::is_empty")]
    pub aborted: BTreeMap<Offset, BatchSet>,
}

/// A set of batches of one block. Bit `i % 8` of byte `i / 8` stands for batch `i`, so the size does not depend on the
/// number of transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct BatchSet(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>);

impl BatchSet {
    pub(super) fn insert(&mut self, index: usize) {
        let length = self.0.len().max(index / 8 + 1);
        self.0.resize(length, 0);
        self.0[index / 8] |= 1 << (index % 8);
    }

    /// Whether the set has the batch with this index in its block.
    pub fn contains(&self, index: usize) -> bool {
        let byte = self.0.get(index / 8);
        byte.is_some_and(|byte| byte & (1 << (index % 8)) != 0)
    }
}

/// Consecutive batches, which are read and verified together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Block {
    /// One past the last offset.
    #[n(0)]
    pub end: Offset,
    /// The first offset of the part that contains the block.
    #[n(1)]
    pub part_base: Offset,
    /// The end offset of that part.
    #[n(2)]
    pub part_end: Offset,
    /// The position in the part.
    #[n(3)]
    pub position: u32,
    /// The size in bytes.
    #[n(4)]
    pub bytes: u32,
    /// The CRC-32C of all bytes. Unlike that of a batch, it covers the offsets and epochs.
    #[n(5)]
    pub crc: u32,
    /// The largest record timestamp, in milliseconds.
    #[n(6)]
    pub max_timestamp_ms: i64,
}

impl Block {
    /// The batches of this block, or `None` if `part` is truncated or corrupt there.
    pub fn read_from(&self, part: &Bytes) -> Option<Bytes> {
        let bytes = part
            .get(self.position as usize..)?
            .get(..self.bytes as usize)?;
        (crc32c::crc32c(bytes) == self.crc).then(|| part.slice_ref(bytes))
    }
}
