//! Tests that span several modules, including publish, fetch and partition assignment.
#![allow(clippy::unwrap_used, clippy::panic)]

mod fetch;
mod group;
mod health;
mod messages;
mod openapi;
mod operations;
mod publish;
mod reference;
mod route;

use std::num::NonZeroU32;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec, HeaderRef, stamp};
use corelog_engine::limits::{BATCH_BYTES_DEFAULT, TIMESTAMP_AHEAD_MS_DEFAULT};
use corelog_engine::share::Contract;
use corelog_engine::time::Wall;
use serde_json::Value;

use super::{HttpResponse, PublishContext};

const NOW_MS: u64 = 1_700_000_000_000;

fn context() -> PublishContext {
    PublishContext {
        routing: None,
        order: Contract::DeadLetter,
        partitions: NonZeroU32::new(4).unwrap(),
        batch_bytes_max: BATCH_BYTES_DEFAULT,
        requires_keys: false,
        now: Wall(NOW_MS),
        delay_ms_max: corelog_engine::limits::DELAY_MS_MAX,
        timestamp_range_ms: (0, (NOW_MS + TIMESTAMP_AHEAD_MS_DEFAULT) as i64),
        unkeyed_partition_seed: 2,
        message_id_seed: 0xff,
    }
}

/// The shortest valid query for `path`.
fn required_query(path: &str) -> Option<&'static str> {
    path.ends_with("/dead-letters").then_some("topic=")
}

fn json(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap()
}

/// Builds a batch as stored in the log, with one record per value, starting at `base_offset`.
fn stored_batch(base_offset: i64, codec: Codec, values: &[&[u8]]) -> Bytes {
    stored_batch_with(
        base_offset,
        BatchOptions {
            codec,
            ..BatchOptions::default()
        },
        values,
    )
}

fn stored_batch_with(base_offset: i64, options: BatchOptions, values: &[&[u8]]) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    let header = HeaderRef {
        key: b"h",
        value: Some(b"1"),
    };
    for value in values {
        builder
            .append(1_000, Some(b"k"), Some(value), &[header])
            .unwrap();
    }
    let mut batch = builder.build().unwrap();
    stamp(&mut batch, base_offset, 1);
    batch.freeze()
}
