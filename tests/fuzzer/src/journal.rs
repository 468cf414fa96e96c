//! Fuzz targets for the replay of a journal and for the `log-floors` file (`docs/formats.md`).
//!
//! The targets add the checksums themselves, so an input holds only the contents of frames and groups.

use bytes::{BufMut, Bytes};
use corelog_engine::disk::{FileId, LogFile};
use corelog_engine::limits::BLOCK_BYTES;
use corelog_engine::log::{LogFloors, Replay};

use super::objects::PARTITION;
use super::{MemoryLimits, Target, record_coverage, record_result};

/// Separates the marker and the two files of a journal in an input.
const FILE_SEPARATOR: u8 = 0xfe;
/// Separates the header and the groups of a file.
const GROUP_SEPARATOR: u8 = 0xfd;
const GROUPS_MAX: usize = 16;

pub(super) const TARGETS: &[Target] = &[
    Target {
        name: "journal_replay",
        run: |bytes| {
            let replay = replay(bytes);
            record_coverage((replay.loss.is_some(), replay.writes.len()));
        },
        samples: || vec![journal_sample()],
        dictionary: &[&[FILE_SEPARATOR], &[GROUP_SEPARATOR]],
        repair: None,
        memory_limits: MemoryLimits::DEFAULT,
    },
    Target {
        name: "log_floors",
        run: floors,
        samples: || vec![vec![1; 48], LogFloors::default().encode()],
        dictionary: &[],
        repair: None,
        memory_limits: MemoryLimits::DEFAULT,
    },
];

/// Decodes the input as a file, and as the body of one.
fn floors(bytes: &[u8]) {
    for file in [bytes, &frame(b"corelogF", 1, bytes)] {
        let decoded = LogFloors::decode(file);
        record_result(&decoded);
        if let Ok(floors) = decoded {
            assert_eq!(LogFloors::decode(&floors.encode()), Ok(floors));
        }
    }
}

fn frame(magic: &[u8; 8], version: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = magic.to_vec();
    frame.put_slice(&[0, version, 0, 0]);
    frame.put_u32(body.len() as u32);
    frame.put_u32(crc32c::crc32c_append(crc32c::crc32c(&frame), body));
    frame.put_slice(body);
    frame
}

fn replay(bytes: &[u8]) -> Replay {
    let names = [
        LogFile::JournalMarker,
        LogFile::Journal(0),
        LogFile::Journal(1),
    ];
    let contents = bytes.split(|byte| *byte == FILE_SEPARATOR);
    Replay::new(names.into_iter().zip(contents).map(|(file, content)| {
        let bytes = match file {
            LogFile::JournalMarker => frame(b"corelogK", 1, content),
            _ => journal_file(content),
        };
        let partition = PARTITION;
        (FileId { partition, file }, Bytes::from(bytes))
    }))
}

/// A group in `content` starts with its length, so it is invalid if that is wrong.
fn journal_file(content: &[u8]) -> Vec<u8> {
    let mut parts = content.split(|byte| *byte == GROUP_SEPARATOR);
    let header = parts.next().unwrap_or_default();
    let mut file = frame(b"corelogJ", 2, header);
    let ([generation, salt, ..], _) = header.as_chunks::<8>() else {
        return file;
    };
    let tag = u64::from_be_bytes(*salt) ^ u64::from_be_bytes(*generation).rotate_left(32);
    for group in parts.take(GROUPS_MAX) {
        file.resize(file.len().next_multiple_of(BLOCK_BYTES), 0);
        file.put_u64(tag ^ file.len() as u64);
        file.put_u32(crc32c::crc32c(group));
        file.put_slice(group);
    }
    file
}

/// Two files, each with a cancellation and a write.
fn journal_sample() -> Vec<u8> {
    const SALT: u64 = 7;
    let mut input = [SALT, BLOCK_BYTES as u64, 1].map(u64::to_be_bytes).concat();
    for generation in [1, 2] {
        input.put_u8(FILE_SEPARATOR);
        input.put_u64(generation);
        input.put_u64(SALT);
        for (sequence, data) in (2 * generation..).zip(["", "batch"]) {
            let mut record = vec![0_u8; 32];
            record.put_u32(data.len() as u32);
            record.put_slice(data.as_bytes());
            input.put_u8(GROUP_SEPARATOR);
            input.put_u32(record.len() as u32);
            input.put_u64(sequence);
            input.put_slice(&record);
        }
    }
    input
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_accepted() {
        let replay = replay(&journal_sample());
        assert!(
            replay.loss.is_none() && replay.writes.len() == 1,
            "{replay:?}"
        );
        assert!(LogFloors::decode(&frame(b"corelogF", 1, &[1; 48])).is_ok());
    }
}
