//! Tests for mapping brokers to Kafka nodes.

use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId};
use corelog_engine::metadata::{BrokerMode, MetadataRecord};

use super::Cluster;
use crate::kafka::cluster::{describe_cluster, find_coordinator, metadata_brokers, metadata_topic};
use crate::kafka::{Addressing, EXTERNAL_LISTENER, NODE_LISTENERS};

#[test]
fn cores_are_nodes_only_on_brokers_with_per_core_listeners() {
    let mut cluster = Cluster::new();
    let ports = NODE_LISTENERS.into_iter().zip([9_192, 9_193]);
    cluster.add_broker_at(4, "b", ports.chain([("kafka", 9_092)]));
    let placement = cluster.catalog().placement();
    let nodes = metadata_brokers(placement, Addressing::Cores);
    let advertised: Vec<_> = nodes.iter().map(|node| (node.node_id, node.port)).collect();
    assert_eq!(advertised, [(3, 9_092), (4, 9_192), (1_004, 9_193)]);
    for (core, expected) in [(0, 4), (1, 1_004), (2, 4)] {
        let core = CoreIndex(core);
        let node = Addressing::Cores
            .node(placement, BrokerId(4), core)
            .unwrap();
        assert_eq!(node.id, expected);
        assert_eq!(
            Addressing::Cores.node_id(placement, BrokerId(4), core),
            expected
        );
        assert_eq!(Addressing::Brokers.node_id(placement, BrokerId(4), core), 4);
    }
    assert_eq!(Addressing::Cores.broker(1_004), 4);
}

#[test]
fn fenced_broker_is_described_only_on_request_and_a_removed_one_never() {
    let mut cluster = Cluster::new();
    for id in [4, 5] {
        cluster.add_broker(id, "b");
        cluster.apply(vec![MetadataRecord::BrokerFenced {
            broker: BrokerId(id),
            incarnation: IncarnationId([7; 16]),
            fenced: true,
        }]);
    }
    cluster.apply(vec![MetadataRecord::BrokerModeChanged {
        broker: BrokerId(5),
        from: BrokerMode::Active,
        to: BrokerMode::Decommissioning,
    }]);
    let placement = cluster.catalog().placement();
    let described = |includes_fenced| {
        let addressing = Addressing::Brokers;
        let response = describe_cluster(
            placement,
            addressing,
            "c",
            BrokerId(3),
            None,
            includes_fenced,
        );
        let brokers = response.brokers.iter();
        Vec::from_iter(brokers.map(|broker| (broker.broker_id, broker.is_fenced)))
    };
    assert_eq!(described(false), [(3, false)]);
    assert_eq!(described(true), [(3, false), (4, true)]);
}

#[test]
fn leaders_and_coordinators_appear_in_metadata_of_same_listener() {
    let mut cluster = Cluster::new();
    let ports = NODE_LISTENERS.into_iter().zip([9_192, 9_193]);
    cluster.add_broker_at(4, "b", ports.chain([("kafka", 9_092)]));
    cluster.create("orders", 8);
    let placement = cluster.catalog().placement();
    for addressing in [Addressing::Brokers, Addressing::Cores] {
        let nodes = metadata_brokers(placement, addressing);
        let is_node = |id: i32| nodes.iter().any(|node| node.node_id == id);
        let topic = cluster
            .image
            .topics()
            .find(|topic| topic.name == "orders")
            .unwrap();
        let advertised = metadata_topic(
            cluster.catalog(),
            &ClusterView::default(),
            addressing,
            topic,
            false,
        );
        for partition in advertised.partitions {
            assert!(is_node(partition.leader_id), "{partition:?}");
            assert!(partition.replica_nodes.iter().all(|id| is_node(*id)));
        }
        let coordinator = find_coordinator(
            placement,
            addressing,
            placement.group_coordinator("g").unwrap(),
        );
        assert!(is_node(coordinator.unwrap().id));
    }
}

#[test]
fn external_clients_never_receive_an_internal_address() {
    let mut cluster = Cluster::new();
    cluster.add_broker_at(4, "b", [("kafka", 9_092), (EXTERNAL_LISTENER, 9_094)]);
    cluster.create("orders", 40);
    let placement = cluster.catalog().placement();
    let nodes = Addressing::External.nodes(placement);
    assert!(
        nodes
            .iter()
            .map(|node| (node.id, node.port))
            .eq([(4, 9_094)])
    );
    let topic = cluster
        .image
        .topics()
        .find(|topic| topic.name == "orders")
        .unwrap();
    let partitions = metadata_topic(
        cluster.catalog(),
        &ClusterView::default(),
        Addressing::External,
        topic,
        false,
    )
    .partitions;
    let mut leaders: Vec<i32> = partitions
        .iter()
        .map(|partition| partition.leader_id)
        .collect();
    leaders.sort_unstable();
    leaders.dedup();
    assert_eq!(leaders, [-1, 4]);
}
