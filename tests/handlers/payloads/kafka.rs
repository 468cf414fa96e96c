//! References in the Kafka protocol.

use std::time::UNIX_EPOCH;

use bytes::Bytes;
use corelog_batch::headers;
use corelog_batch::payload::{PayloadRef, parse_hex};
use corelog_batch::{
    BatchBuilder, BatchOptions, Codec, DecompressStatus, Decompressor, HeaderRef, batches, records,
};
use corelog_steps::payloads::{LARGE_BYTES, assert_refers_to, get, put, sample, sha256, success};
use corelog_wire::{ErrorCode, LocateObjectRequest, OpenUploadRequest};
use serde_json::{Value, json};

use super::Fixture;
use crate::security::Setup;

fn batch(codec: Codec, value: Option<&[u8]>, name: &str, header: &str) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        ..BatchOptions::default()
    });
    let header = HeaderRef {
        key: name.as_bytes(),
        value: Some(header.as_bytes()),
    };
    builder
        .append(
            UNIX_EPOCH.elapsed().unwrap().as_millis() as i64,
            None,
            value,
            &[header],
        )
        .unwrap();
    builder.build().unwrap().freeze()
}

#[test]
fn producers_publish_uploads_but_cannot_forge_references() {
    let fixture = Fixture::start(Setup::standalone());
    let mut kafka = fixture.secured.kafka(0, &fixture.access());
    let body = sample(LARGE_BYTES, 1);
    let open = OpenUploadRequest {
        topic: "videos".into(),
        size: body.len() as i64,
        sha256: parse_hex::<32>(&sha256(&body)).unwrap().to_vec().into(),
    };
    let session = kafka.request(&open, 0).unwrap();
    assert_eq!(session.error_code, ErrorCode::NONE, "{session:?}");
    let id = session.upload_id.as_str();
    let locate = LocateObjectRequest {
        topic: "videos".into(),
        object: id.to_owned().into(),
    };
    success(&put(
        &json!({ "url": session.url.as_str(), "headers": {} }),
        &body,
    ));
    assert_eq!(
        kafka.request(&locate, 0).unwrap().error_code,
        ErrorCode::RESOURCE_NOT_FOUND
    );

    let unknown = PayloadRef::default().upload_id();
    for codec in [Codec::None, Codec::Zstd] {
        for (value, name, header) in [
            (None, headers::OBJECT, id),
            (None, headers::UPLOAD_ID, "malformed"),
            (None, headers::UPLOAD_ID, &unknown),
            (Some(&b"value"[..]), headers::UPLOAD_ID, id),
        ] {
            let response = kafka
                .produce("videos", 0, batch(codec, value, name, header))
                .unwrap();
            assert_eq!(
                response.error_code,
                ErrorCode::INVALID_RECORD,
                "{codec:?} {name} {header}"
            );
        }
    }
    for (offset, codec) in [(0, Codec::None), (1, Codec::Zstd)] {
        let response = kafka
            .produce("videos", 0, batch(codec, None, headers::UPLOAD_ID, id))
            .unwrap();
        assert_eq!(
            (response.error_code, response.base_offset),
            (ErrorCode::NONE, offset)
        );
        assert_refers_to(&fixture.message("videos", offset as u64), &body);

        let fetched = kafka.fetch("videos", 0, offset).unwrap().records;
        let (header, bytes) = batches(fetched.to_bytes()).next().unwrap().unwrap();
        let Ok(DecompressStatus::Done(decompressed)) =
            Decompressor::new(&bytes, 1 << 20).unwrap().advance(1 << 20)
        else {
            panic!("the batch is not readable");
        };
        let record = records(&header, decompressed).next().unwrap().unwrap();
        assert_eq!(
            headers::last(record.headers.refs(), headers::OBJECT),
            Some(id.as_bytes())
        );
        let value: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
        assert_eq!(
            value,
            json!({ "id": id[..32], "size": LARGE_BYTES, "sha256": sha256(&body), "encryption": null })
        );
    }
    let download = kafka.request(&locate, 0).unwrap();
    assert!(get(&download.url.as_str().into()).unwrap().body == body);
}
