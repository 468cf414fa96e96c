//! Writes the manifests and pages of a large tiered topic into a directory store, for `benches/objects.py`.
//!
//! Usage: `synthetic_tier CLUSTER_DIRECTORY TOPIC_ID PARTITIONS SEGMENTS_PER_PARTITION`
//!
//! Each segment claims 1 GB and has one offset. Only the first segment of each page has an index and a record.

use std::error::Error;
use std::fs;
use std::path::Path;

use corelog_batch::payload::parse_hex;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_engine::ids::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{ManifestSummary, RemoteLog, TopicSettings};
use corelog_engine::store::StoreSettings;
use corelog_engine::tier::format::{
    Block, Extent, Kind, Manifest, ObjectName, SegmentIndex, TopicDescription, encode,
};

const SEGMENT_BYTES: u64 = 1_000_000_000;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [directory, topic, partitions, segments] = &arguments[..] else {
        return Err(
            "usage: synthetic_tier CLUSTER_DIRECTORY TOPIC_ID PARTITIONS SEGMENTS_PER_PARTITION"
                .into(),
        );
    };
    let topic = TopicId(parse_hex(topic).ok_or("invalid topic id")?);
    let configs = [("remote.storage.enable", "true"), ("retention.ms", "-1")];
    let configs = configs.map(|(name, value)| (name.into(), Some(value.into())));
    let description = TopicDescription {
        tenant: "default".into(),
        name: "synthetic".into(),
        partitions: partitions.parse()?,
        settings: TopicSettings::default()
            .with_configs(&configs)
            .map_err(|error| error.detail)?
            .0,
        ..TopicDescription::default()
    };
    for partition in (0..description.partitions).map(PartitionIndex) {
        write_partition(
            directory.as_ref(),
            PartitionId { topic, partition },
            segments.parse()?,
            &description,
        )?;
    }
    Ok(())
}

/// The segments from offset `base` to `end`. The timestamp of a record is its offset.
fn extent(base: u64, end: u64) -> Extent {
    Extent {
        base: Offset(base),
        end: Offset(end),
        position: base * SEGMENT_BYTES,
        bytes: (end - base) * SEGMENT_BYTES,
        max_timestamp_ms: end as i64 - 1,
        ..Extent::default()
    }
}

fn write_partition(
    directory: &Path,
    id: PartitionId,
    count: u64,
    topic: &TopicDescription,
) -> Result<()> {
    for kind in [Kind::Manifest, Kind::Part] {
        fs::create_dir_all(directory.join(kind.prefix(id)))?;
    }
    let write = |name: ObjectName, bytes: &[u8]| fs::write(directory.join(name.path(id)), bytes);
    let mut manifest = Manifest {
        log: RemoteLog {
            end: Offset(count),
            end_epoch: Some(LeaderEpoch::ZERO),
            version: count,
            manifest: Some(ManifestSummary {
                bytes: count * SEGMENT_BYTES,
                first_bytes: SEGMENT_BYTES,
                max_timestamp_ms: count as i64 - 1,
                ..ManifestSummary::default()
            }),
            ..RemoteLog::default()
        },
        topic: topic.clone(),
        ..Manifest::default()
    };
    let page_segments = StoreSettings::default().page_segments;
    for base in (0..count).step_by(page_segments) {
        let end = count.min(base + page_segments as u64);
        let segments = Vec::from_iter((base..end).map(|offset| extent(offset, offset + 1)));
        let first = segments[0];
        let batch = batch_at(base)?;
        let block = Block {
            end: first.end,
            part_base: first.base,
            part_end: first.end,
            position: 0,
            bytes: batch.len() as u32,
            crc: crc32c::crc32c(&batch),
            max_timestamp_ms: first.max_timestamp_ms,
        };
        let index = SegmentIndex {
            blocks: vec![block],
            ..SegmentIndex::default()
        };
        write(first.part_name(&block), &batch)?;
        write(first.name(Kind::Index), &encode(&index))?;
        if segments.len() == page_segments {
            write(extent(base, end).name(Kind::Page), &encode(&segments))?;
            manifest.pages.push(extent(base, end));
        } else {
            manifest.segments = segments;
        }
    }
    let name = ObjectName::manifest_of(&manifest.log).ok_or("the log has no manifest")?;
    Ok(write(name, &encode(&manifest))?)
}

fn batch_at(offset: u64) -> Result<Vec<u8>> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(offset as i64, None, Some(b"synthetic"), &[])?;
    let mut batch = builder.build()?.to_vec();
    // The checksum of a batch does not cover its base offset.
    batch[..8].copy_from_slice(&offset.to_be_bytes());
    Ok(batch)
}
