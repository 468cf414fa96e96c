//! The problems that the cluster's health derives from the metadata.

use corelog_engine::controller::{self, BrokerStart, TopicDefaults, TopicRequest};
use corelog_engine::disk::DiskLevel;
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, IncarnationId};
use corelog_engine::metadata::Image;
use corelog_engine::tenant::DEFAULT_TENANT;

use super::json;
use crate::http::cluster_health::ClusterHealth;

fn start_broker(image: &mut Image, id: u8, zone: &str) {
    let start = BrokerStart {
        broker: BrokerId(id.into()),
        incarnation: IncarnationId([id; 16]),
        zone: zone.into(),
        cores: 1,
        addresses: Vec::new(),
    };
    for record in controller::start_broker(image, &start).unwrap() {
        image.apply(&record).unwrap();
    }
}

#[test]
fn sickness_does_not_hide_a_full_disk() {
    let mut image = Image::new();
    start_broker(&mut image, 1, "a");
    let mut view = ClusterView::default();
    view.controller = Some(BrokerId(1));
    view.hung_disks.insert(BrokerId(1));
    view.disk_levels.insert(BrokerId(1), DiskLevel::Full);
    let health = json(&ClusterHealth::evaluate(BrokerId(1), &image, &view).response());
    assert_eq!(health["problems"][1], "broker 1 has a full disk");
}

#[test]
fn health_names_a_topic_that_predates_the_second_zone() {
    let mut image = Image::new();
    start_broker(&mut image, 1, "a");
    let request = TopicRequest {
        tenant: DEFAULT_TENANT.into(),
        name: "orders".into(),
        partitions: 1,
        replication_factor: -1,
        ..TopicRequest::default()
    };
    let defaults = TopicDefaults::default();
    let plan =
        controller::create_topic(&image, &request, &defaults, DiskLevel::Normal, &mut || {
            [7; 16]
        });
    for record in plan.unwrap().records {
        image.apply(&record).unwrap();
    }
    let mut view = ClusterView::default();
    view.controller = Some(BrokerId(1));
    let health =
        |image: &Image| json(&ClusterHealth::evaluate(BrokerId(1), image, &view).response());
    assert_eq!(health(&image)["status"], "healthy");

    start_broker(&mut image, 2, "b");
    let health = health(&Image::decode_snapshot(&image.encode_snapshot()).unwrap());
    assert_eq!(health["status"], "degraded");
    let problem = health["problems"][0].as_str().unwrap();
    assert!(
        problem.contains("one replica in a cluster of 2 zones: orders;"),
        "{problem}"
    );
}

#[test]
fn health_names_a_broker_with_too_many_replicated_partitions() {
    let mut image = Image::new();
    start_broker(&mut image, 1, "a");
    start_broker(&mut image, 2, "b");
    let mut defaults = TopicDefaults::default();
    defaults.limits.replicas_per_core_max = u32::MAX;
    let mut ids = (1_u128..).map(u128::to_be_bytes);
    let mut next_id = || ids.next().unwrap();
    let view = ClusterView::default();
    for (partitions, replication_factor, is_named) in [
        (10_000, 2, false),
        (3_000, 2, false),
        (10, 1, false),
        (1, 2, true),
    ] {
        let request = TopicRequest {
            tenant: DEFAULT_TENANT.into(),
            name: format!("topic-{partitions}"),
            partitions,
            replication_factor,
            ..TopicRequest::default()
        };
        let plan =
            controller::create_topic(&image, &request, &defaults, DiskLevel::Normal, &mut next_id);
        for record in plan.unwrap().records {
            image.apply(&record).unwrap();
        }
        let health = json(&ClusterHealth::evaluate(BrokerId(1), &image, &view).response());
        let problems = health["problems"].to_string();
        assert_eq!(
            problems.contains("its cores support 13000"),
            is_named,
            "{problems}"
        );
    }
}
