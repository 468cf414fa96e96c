//! Topics that hold references from version 0.1.0 or from a restore get `corelog.inline.max.bytes`.

use super::harness::{BILLS, Broker, ORDERS, partition};
use super::payloads::{open, publish, put};
use crate::ids::{Offset, TenantId};
use crate::objects::{AdoptObject, PayloadRef, catalog_of};
use crate::operation::{PartitionOperation, ToLeader};

/// Longer than two passes of the collector.
const PASSES_MS: u64 = 30_000;

#[test]
fn adopted_reference_opts_its_topic_in_once_and_an_upload_does_not() {
    let mut broker = Broker::new();
    broker.create_catalog();
    let upload = open(&mut broker, 1);
    put(&mut broker, &upload);
    publish(&mut broker, partition(ORDERS, 0), &upload).unwrap();
    let reference = PayloadRef::default();
    let catalog = catalog_of(broker.core.image(), reference.id).unwrap();
    let adopt = AdoptObject {
        tenant: TenantId::ZERO,
        partition: partition(BILLS, 0),
        offset: Offset::ZERO,
        reference,
    };
    broker.publish(adopt.partition, 0).unwrap();
    let (_, request) = ToLeader(catalog, adopt).into_request();
    broker.call(request).unwrap();
    let limits_later = |broker: &mut Broker| {
        broker.advance_ms(PASSES_MS);
        let image = broker.core.image();
        [ORDERS, BILLS].map(|topic| image.topic(topic).unwrap().settings.inline_bytes_max())
    };

    broker.drops_proposals = true;
    assert_eq!(limits_later(&mut broker), [None, None]);
    broker.drops_proposals = false;
    assert_eq!(limits_later(&mut broker), [None, Some(256 << 10)]);

    broker.configure(BILLS, &[("corelog.inline.max.bytes", "-1")]);
    broker.restart(|_| {});
    assert_eq!(limits_later(&mut broker), [None, None]);
}
