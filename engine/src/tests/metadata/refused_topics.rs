//! The names of topics whose creation was refused.

use alloc::format;

use super::tenants::{SHOP, create_tenant};
use super::{create, image_with_broker, request, sequential_ids};
use crate::ids::TenantId;
use crate::metadata::{Image, MetadataRecord, REFUSED_TOPICS_MAX};

fn refuse(image: &mut Image, tenant: TenantId, name: &str) {
    let name = name.into();
    let record = MetadataRecord::TopicRefused { tenant, name };
    image.apply(&record).unwrap();
}

#[test]
fn refusal_lasts_until_the_topic_is_created() {
    let mut image = image_with_broker(1);
    refuse(&mut image, TenantId::ZERO, "orders");
    assert!(image.is_topic_refused(TenantId::ZERO, "orders"));
    create(&mut image, &request("orders", 1), &mut sequential_ids());
    assert!(!image.is_topic_refused(TenantId::ZERO, "orders"));

    // These records have lost a race with the creation of the topic, and with the deletion of the tenant.
    let before = image.clone();
    refuse(&mut image, TenantId::ZERO, "orders");
    refuse(&mut image, SHOP, "orders");
    assert_eq!(image, before);
}

#[test]
fn refusals_are_bounded_for_each_tenant() {
    let mut image = image_with_broker(1);
    image.apply(&create_tenant("shop").into()).unwrap();
    refuse(&mut image, TenantId::ZERO, "0");
    for number in 0..=REFUSED_TOPICS_MAX {
        refuse(&mut image, SHOP, &format!("{number}"));
    }
    assert!(!image.is_topic_refused(SHOP, "0") && image.is_topic_refused(SHOP, "1"));
    assert!(image.is_topic_refused(TenantId::ZERO, "0"));
}
