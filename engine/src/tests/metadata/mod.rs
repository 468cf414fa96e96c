//! Tests of the metadata image, with records that the controller has planned.
#![allow(clippy::unwrap_used, clippy::panic)]

mod apply;
mod authorization;
mod cluster_config;
mod decisions;
mod elections;
mod encoding;
mod generators;
mod golden;
mod refused_topics;
mod subscriptions;
pub(crate) mod tenants;
mod topic_settings;
mod recovery;

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::controller::{
    BrokerStart, TopicDefaults, TopicPlan, TopicRequest, create_topic, start_broker,
};
use crate::ids::{BrokerId, IncarnationId};
use crate::metadata::{Image, MetadataRecord};
use crate::rejection::DetailedRejection;
use crate::tenant::DEFAULT_TENANT;

pub(crate) const BROKER: BrokerId = BrokerId(1);

/// Generates distinct, deterministic ids.
pub(crate) fn sequential_ids() -> impl FnMut() -> [u8; 16] {
    let mut next = 0_u128;
    move || {
        next += 1;
        next.to_be_bytes()
    }
}

pub(crate) fn start(broker: BrokerId, incarnation: u8, cores: u16) -> BrokerStart {
    BrokerStart {
        broker,
        incarnation: IncarnationId([incarnation; 16]),
        zone: alloc::format!("zone-{broker}"),
        cores,
        addresses: Vec::new(),
    }
}

pub(crate) fn apply_all(image: &mut Image, records: &[MetadataRecord]) {
    for record in records {
        image.apply(record).unwrap();
    }
}

pub(crate) fn image_with_broker(cores: u16) -> Image {
    let mut image = Image::new();
    let records = start_broker(&image, &start(BROKER, 1, cores)).unwrap();
    apply_all(&mut image, &records);
    image
}

pub(crate) fn request(name: &str, partitions: i32) -> TopicRequest {
    TopicRequest {
        tenant: DEFAULT_TENANT.to_string(),
        name: name.to_string(),
        partitions,
        replication_factor: -1,
        ..TopicRequest::default()
    }
}

fn config(key: &str, value: &str) -> (String, Option<String>) {
    (key.to_string(), Some(value.to_string()))
}

fn plan(
    image: &Image,
    request: &TopicRequest,
    ids: &mut dyn FnMut() -> [u8; 16],
) -> Result<TopicPlan, DetailedRejection> {
    let defaults = TopicDefaults::default();
    create_topic(image, request, &defaults, ids)
}

pub(crate) fn create(image: &mut Image, request: &TopicRequest, ids: &mut dyn FnMut() -> [u8; 16]) {
    let planned = plan(image, request, ids).unwrap();
    apply_all(image, &planned.records);
    let created = image.topic(planned.topic).unwrap();
    assert_eq!(planned.tag(), created.tag());
}
