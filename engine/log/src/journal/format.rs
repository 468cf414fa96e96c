//! The journal's file format (`docs/formats.md`) and its replay.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use corelog_base::corruption::Corruption;
use corelog_base::disk::{FileId, LogFile, OperationId};
use corelog_base::ids::{Offset, PartitionId, PartitionIndex, Position, TopicId};
use corelog_base::limits::BLOCK_BYTES;
use corelog_batch::CrcShift;

use crate::frame::{self, Format, FrameError};

const FORMAT: Format = Format {
    magic: *b"corelogJ",
    version: 2,
    name: "journal",
};
const MARKER_FORMAT: Format = Format {
    magic: *b"corelogK",
    version: 1,
    name: "journal marker",
};

/// Tag (8), CRC-32C (4), length of the records (4), sequence number (8).
const GROUP_HEADER_BYTES: usize = 24;
/// Topic (16), partition (4), base offset (8), position (4), length (4).
pub(super) const RECORD_HEADER_BYTES: usize = 36;

/// The first block of a file. Writing it invalidates the groups of earlier generations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub generation: u64,
    pub salt: u64,
}

impl Header {
    pub fn encode(self) -> Bytes {
        let body = [self.generation, self.salt].map(u64::to_be_bytes);
        frame::encode(&FORMAT, body.as_flattened()).into()
    }

    fn decode(file: &[u8]) -> Result<Self, FrameError> {
        let block = &file[..file.len().min(BLOCK_BYTES)];
        let mut body = frame::decode(&FORMAT, block)?;
        match (body.try_get_u64(), body.try_get_u64()) {
            (Ok(generation), Ok(salt)) => Ok(Self { generation, salt }),
            _ => Err(FrameError::Invalid("journal header is too short".into())),
        }
    }

    /// Starts the group at `position`. The secret salt keeps an old record's content from passing for a group.
    fn tag(self, position: u64) -> u64 {
        self.salt ^ self.generation.rotate_left(32) ^ position
    }

    /// The sequence number and the records of the group at `position`, if it is valid.
    fn group(self, file: &Bytes, position: usize) -> Option<(u64, Bytes)> {
        let mut header = file.get(position..position + GROUP_HEADER_BYTES)?;
        if header.get_u64() != self.tag(position as u64) {
            return None;
        }
        let crc = header.get_u32();
        let length = header.get_u32();
        let sequence = header.get_u64();
        let records =
            position + GROUP_HEADER_BYTES..position + GROUP_HEADER_BYTES + length as usize;
        (crc32c::crc32c(file.get(position + 12..records.end)?) == crc)
            .then(|| (sequence, file.slice(records)))
    }
}

/// States that both files of a journal exist, and how old they can be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marker {
    pub salt: u64,
    /// The minimum size of each file.
    pub file_bytes: u64,
    /// The minimum generation of each file.
    pub generation: u64,
}

impl Marker {
    pub fn encode(self) -> Bytes {
        let body = [self.salt, self.file_bytes, self.generation].map(u64::to_be_bytes);
        frame::encode(&MARKER_FORMAT, body.as_flattened()).into()
    }

    /// Describes the difference if the file with this header is not the one that was written last.
    fn mismatch(self, header: Header) -> Option<String> {
        let found = header.generation;
        let expected = self.generation;
        if header.salt != self.salt {
            Some(String::from("file belongs to another journal"))
        } else if found < expected {
            Some(format!(
                "file is an older copy: it has generation {found}, expected at least {expected}"
            ))
        } else {
            None
        }
    }

    /// Returns `None` for a corrupt marker, which holds no records.
    fn decode(file: &[u8]) -> Option<Self> {
        let mut body = frame::decode(&MARKER_FORMAT, file).ok()?;
        Some(Self {
            salt: body.try_get_u64().ok()?,
            file_bytes: body.try_get_u64().ok()?,
            generation: body.try_get_u64().ok()?,
        })
    }
}

/// A journal file with a valid header.
struct JournalFile {
    id: FileId,
    header: Header,
    bytes: Bytes,
}

fn corrupt(file: FileId, position: usize, reason: impl Into<String>) -> Corruption {
    Corruption {
        file,
        position: Position(position as u64),
        reason: reason.into(),
    }
}

/// The bytes at `position` of a segment. A record without bytes cancels the partition's earlier records.
#[derive(Debug)]
pub(super) struct Record {
    pub partition: PartitionId,
    /// The append, or `None` for a cancellation.
    pub operation: Option<OperationId>,
    pub base: Offset,
    pub position: u64,
    pub parts: Vec<Bytes>,
    /// The CRC-32C of `parts`.
    pub crc: u32,
    /// The encoded size.
    pub bytes: usize,
}

/// The buffers of one durable write. They include the `parts` of the records, which are taken, but neither copied nor read.
pub(super) fn encode_group(
    records: &mut [Record],
    header: Header,
    position: u64,
    sequence: u64,
) -> Vec<Bytes> {
    let mut headers = Vec::with_capacity(GROUP_HEADER_BYTES + records.len() * RECORD_HEADER_BYTES);
    headers.put_u64(header.tag(position));
    headers.put_u32(0);
    headers.put_u32(records.iter().map(|record| record.bytes as u32).sum());
    headers.put_u64(sequence);
    let mut crc = crc32c::crc32c(&headers[12..]);
    for record in records.iter() {
        let start = headers.len();
        let length = record.bytes - RECORD_HEADER_BYTES;
        headers.put_slice(record.partition.topic.bytes());
        headers.put_u32(record.partition.partition.0);
        headers.put_u64(record.base.get());
        headers.put_u32(u32::try_from(record.position).expect("segment exceeds 4 GiB"));
        headers.put_u32(length as u32);
        crc = crc32c::crc32c_append(crc, &headers[start..]);
        crc = CrcShift::for_length(length).combine(crc, record.crc);
    }
    headers[8..12].copy_from_slice(&crc.to_be_bytes());

    let mut headers = Bytes::from(headers);
    let count: usize = records.iter().map(|record| 1 + record.parts.len()).sum();
    let mut parts = Vec::with_capacity(1 + count);
    parts.push(headers.split_to(GROUP_HEADER_BYTES));
    for record in records {
        parts.push(headers.split_to(RECORD_HEADER_BYTES));
        parts.append(&mut record.parts);
    }
    parts
}

/// The steps that restore the segments from the journal of one core. They can be repeated after a crash.
#[derive(Debug, Default)]
pub struct Replay {
    /// The bytes to write at each position, without padding. Each segment is then synced. A missing one is skipped.
    pub writes: BTreeMap<FileId, Vec<(Position, Bytes)>>,
    /// The marker and the journal files, which are then removed durably, one after the other.
    pub files: Vec<FileId>,
    /// The first proof that records may be lost, if there is one. `writes` then has those that remain.
    pub loss: Option<Corruption>,
    /// A file of another format version. No step may be performed.
    pub unsupported: Option<Corruption>,
}

impl Replay {
    /// Decodes the files of a journal directory and its marker.
    ///
    /// Records may be lost if a file does not match the marker or the other file, if a header is invalid, or if an invalid
    /// group is not the last one and therefore was not torn by a crash.
    pub fn new(files: impl IntoIterator<Item = (FileId, Bytes)>) -> Self {
        let mut replay = Self::default();
        let is_marker = |(id, _): &(FileId, Bytes)| id.file == LogFile::JournalMarker;
        let (markers, files): (Vec<_>, Vec<_>) = files.into_iter().partition(is_marker);
        let marker = markers.first().and_then(|(_, bytes)| Marker::decode(bytes));
        for (id, _) in &markers {
            replay.files.push(*id);
            for file in [0, 1].map(LogFile::Journal) {
                if files.iter().all(|(found, _)| found.file != file) {
                    replay.report(corrupt(
                        FileId { file, ..*id },
                        0,
                        "journal file is missing",
                    ));
                }
            }
        }
        let mut decoded = Vec::new();
        for (id, bytes) in files {
            match Header::decode(&bytes) {
                Ok(header) => match marker.and_then(|marker| marker.mismatch(header)) {
                    Some(reason) => replay.reject(id, reason),
                    None => decoded.push(JournalFile { id, header, bytes }),
                },
                Err(FrameError::UnsupportedVersion(reason)) => {
                    replay.unsupported = Some(corrupt(id, 0, reason));
                }
                Err(error) => replay.reject(id, error.into_reason()),
            }
        }
        decoded.sort_by_key(|file| file.header.generation);
        if let [older, newer] = &decoded[..]
            && (older.header.salt != newer.header.salt
                || newer.header.generation - older.header.generation != 1)
        {
            let older = decoded.remove(0);
            let newer = decoded[0].header.generation;
            let generation = older.header.generation;
            let reason = format!(
                "generation {generation} does not precede generation {newer} of this journal"
            );
            replay.reject(older.id, reason);
        }
        let mut previous = None;
        for file in decoded {
            let found = file.bytes.len();
            if let Some(marker) = marker.filter(|marker| (found as u64) < marker.file_bytes) {
                let reason = format!("journal file has {found} of {} bytes", marker.file_bytes);
                replay.report(corrupt(file.id, found, reason));
            }
            if let Err(corruption) = replay.apply_groups(&file, &mut previous) {
                replay.report(corruption);
            }
            replay.files.push(file.id);
        }
        replay
    }

    /// Describes why a replay would reject a journal file with this first block and size, given the contents of its `marker`.
    pub fn mismatch(marker: &[u8], first_block: &[u8], file_bytes: u64) -> Option<String> {
        let marker = Marker::decode(marker)?;
        if file_bytes < marker.file_bytes {
            return Some(format!(
                "file has {file_bytes} of {} bytes",
                marker.file_bytes
            ));
        }
        match Header::decode(first_block) {
            Ok(header) => marker.mismatch(header),
            Err(error) => Some(error.into_reason()),
        }
    }

    fn report(&mut self, loss: Corruption) {
        self.loss.get_or_insert(loss);
    }

    /// Skips a whole file.
    fn reject(&mut self, file: FileId, reason: String) {
        self.files.push(file);
        self.report(corrupt(file, 0, reason));
    }

    /// `previous` is the sequence number of the last group.
    fn apply_groups(
        &mut self,
        file: &JournalFile,
        previous: &mut Option<u64>,
    ) -> Result<(), Corruption> {
        let JournalFile { id, header, bytes } = file;
        let mut position = BLOCK_BYTES;
        while let Some((sequence, records)) = header.group(bytes, position) {
            // The number of a failed write is used again.
            if let Some(last) = previous.replace(sequence)
                && sequence.wrapping_sub(last) > 1
            {
                let reason = format!("journal group {sequence} follows group {last}");
                return Err(corrupt(*id, position, reason));
            }
            let length = GROUP_HEADER_BYTES + records.len();
            self.apply(records)
                .ok_or_else(|| corrupt(*id, position, "journal record is truncated"))?;
            position += length.next_multiple_of(BLOCK_BYTES);
        }
        let mut rest = (position..bytes.len()).step_by(BLOCK_BYTES);
        if let Some(next) = rest.find(|next| header.group(bytes, *next).is_some()) {
            let reason = format!("journal group is invalid, but the one at {next} is valid");
            return Err(corrupt(*id, position, reason));
        }
        Ok(())
    }

    fn apply(&mut self, mut records: Bytes) -> Option<()> {
        while !records.is_empty() {
            let (topic, mut header) = records.get(..RECORD_HEADER_BYTES)?.split_first_chunk()?;
            let partition = PartitionId {
                topic: TopicId(*topic),
                partition: PartitionIndex(header.get_u32()),
            };
            let segment = |base| FileId {
                partition,
                file: LogFile::Segment(Offset(base)),
            };
            let file = segment(header.get_u64());
            let position = header.get_u32();
            let end = RECORD_HEADER_BYTES + header.get_u32() as usize;
            let bytes = (end <= records.len()).then(|| records.split_to(end))?;
            if end == RECORD_HEADER_BYTES {
                let canceled = segment(0)..=segment(u64::MAX);
                self.writes.extract_if(canceled, |_, _| true).for_each(drop);
            } else {
                let write = (
                    Position(position.into()),
                    bytes.slice(RECORD_HEADER_BYTES..),
                );
                self.writes.entry(file).or_default().push(write);
            }
        }
        Some(())
    }
}
