//! The problems that the cluster's health derives from the metadata.

use corelog_engine::controller::{self, BrokerStart, TopicDefaults, TopicRequest};
use corelog_engine::disk::DiskLevel;
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, IncarnationId};
use corelog_engine::metadata::{BrokerMode, Image, MetadataRecord};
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
    let plan = controller::create_topic(&image, &request, &defaults, &mut || [7; 16]);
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
        problem.contains("one replica in a cluster of 2 zones: orders"),
        "{problem}"
    );
}

#[test]
fn health_names_a_broker_with_too_many_replicated_partitions() {
    let mut image = Image::new();
    start_broker(&mut image, 1, "a");
    start_broker(&mut image, 2, "b");
    let defaults = TopicDefaults {
        replicas_per_core_max: u32::MAX,
        ..TopicDefaults::default()
    };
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
        let plan = controller::create_topic(&image, &request, &defaults, &mut next_id);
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

/// Brokers in these zones that all vote, and a topic `orders` with the default replicas.
fn cluster(zones: &[&str]) -> (Image, ClusterView) {
    let mut image = Image::new();
    let mut view = ClusterView::default();
    for (id, zone) in (1..).zip(zones) {
        start_broker(&mut image, id, zone);
        view.voters.insert(BrokerId(id.into()));
    }
    view.controller = Some(BrokerId(1));
    view.reachable_voters = zones.len();
    let request = TopicRequest {
        tenant: DEFAULT_TENANT.into(),
        name: "orders".into(),
        partitions: 1,
        replication_factor: -1,
        ..TopicRequest::default()
    };
    let mut ids = (1_u128..).map(u128::to_be_bytes);
    let mut next_id = || ids.next().unwrap();
    let plan = controller::create_topic(&image, &request, &TopicDefaults::default(), &mut next_id);
    for record in plan.unwrap().records {
        image.apply(&record).unwrap();
    }
    (image, view)
}

fn evaluate(image: &Image, view: &ClusterView) -> serde_json::Value {
    json(&ClusterHealth::evaluate(BrokerId(1), image, view).response())
}

#[test]
fn health_names_a_drained_broker_and_the_command_that_ends_the_drain() {
    let (mut image, view) = cluster(&["a", "b", "c"]);
    let drain = MetadataRecord::BrokerModeChanged {
        broker: BrokerId(2),
        from: BrokerMode::Active,
        to: BrokerMode::Drained,
    };
    image.apply(&drain).unwrap();
    let health = evaluate(&image, &view);
    assert_eq!(health["status"], "healthy");
    assert_eq!(health["problems"][0], "broker 2 is drained");
    let remedy = health["remedies"][0].as_str().unwrap();
    assert!(remedy.contains("`corelog cluster drain 2 --cancel`"));
}

#[test]
fn health_says_which_failure_the_cluster_survives() {
    for (zones, survives) in [
        (&["a", "b", "c"][..], "zone"),
        (&["a", "a", "a"], "broker"),
        (&["a", "a", "b"], "nothing"),
        (&["a"], "nothing"),
    ] {
        let (image, view) = cluster(zones);
        let health = evaluate(&image, &view);
        assert_eq!(health["survives"], survives, "{zones:?}");
        assert_eq!(health["status"], "healthy");
        assert_eq!(
            health["stoppable_brokers"].as_array().unwrap().len(),
            zones.len()
        );
    }
}

#[test]
fn broker_cannot_be_stopped_while_it_is_needed_or_could_not_start() {
    let stoppable = |change: fn(&mut ClusterView)| {
        let (image, mut view) = cluster(&["a", "b", "c"]);
        change(&mut view);
        let health = evaluate(&image, &view);
        let length = |field: &str| health[field].as_array().unwrap().len();
        assert_eq!(length("problems"), length("remedies"));
        health["stoppable_brokers"].to_string()
    };
    assert_eq!(stoppable(|view| view.controller = None), "[]");
    assert_eq!(
        stoppable(|view| _ = view.disk_levels.insert(BrokerId(3), DiskLevel::Full)),
        "[3]"
    );
    assert_eq!(stoppable(|view| _ = view.behind.insert(BrokerId(2))), "[2]");
    assert_eq!(
        stoppable(|view| view
            .hazards
            .push((BrokerId(2), "cannot be restarted".into()))),
        "[1,3]"
    );
    // A rolling restart must be able to change such a setting.
    assert_eq!(
        stoppable(|view| view
            .differing_settings
            .push((BrokerId(2), "differs".into()))),
        "[1,2,3]"
    );
}

#[test]
fn examples_name_the_topics_of_mirror_maker_last() {
    let (mut image, mut view) = cluster(&["a", "b", "c"]);
    let mut ids = (100_u128..).map(u128::to_be_bytes);
    let mut next_id = || ids.next().unwrap();
    for name in ["mm2-status.old.internal", "payments"] {
        let request = TopicRequest {
            tenant: DEFAULT_TENANT.into(),
            name: name.into(),
            partitions: 1,
            replication_factor: -1,
            ..TopicRequest::default()
        };
        let defaults = TopicDefaults::default();
        let plan = controller::create_topic(&image, &request, &defaults, &mut next_id);
        for record in plan.unwrap().records {
            image.apply(&record).unwrap();
        }
    }
    view.disk_levels
        .extend([1, 2, 3].map(|id| (BrokerId(id), DiskLevel::Full)));
    let health = evaluate(&image, &view).to_string();
    assert!(health.contains("orders-0, payments-0, mm2-"), "{health}");
}

#[test]
fn full_followers_make_a_partition_unavailable() {
    let (image, mut view) = cluster(&["a", "b", "c"]);
    view.disk_levels
        .extend([2, 3].map(|id| (BrokerId(id), DiskLevel::Full)));
    let health = evaluate(&image, &view);
    assert_eq!(health["status"], "unavailable");
    let problem = health["problems"][2].as_str().unwrap();
    assert!(
        problem.ends_with("disk is full: orders-0 (brokers 2, 3)"),
        "{problem}"
    );
}
