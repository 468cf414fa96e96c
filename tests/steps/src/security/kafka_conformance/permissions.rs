//! The error code of each denied API, and the ACLs that change its outcome.

use std::collections::BTreeMap;
use std::fmt::Debug;

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_wire::*;

use super::administration::{
    alter_credentials, alter_quotas, create_acls, delete_acls, describe_acls, set_acls,
};
use super::{Scenario, USER, errors, log_in};
use crate::security::batch;

const TOPIC: WireString = WireString::from_static("orders");
const DELETED_TOPIC: WireString = WireString::from_static("deleted");
const GROUP: WireString = WireString::from_static("billing");
/// A group that requests may join or delete.
const OTHER_GROUP: WireString = WireString::from_static("other");

/// The sets of ACLs that are tried, each on all resources of its type.
const GRANTS: &str = "topic:describe topic:read topic:write topic:create topic:delete topic:alter \
    topic:describe-configs topic:alter-configs group:describe group:read group:delete \
    group:describe+topic:describe group:read+topic:read group:delete+topic:read cluster:describe \
    cluster:create cluster:alter cluster:describe-configs cluster:alter-configs cluster:idempotent-write \
    transactional-id:describe transactional-id:write transactional-id:write+topic:write \
    transactional-id:write+group:read transactional-id:write+group:read+topic:read";

/// Builds a message whose other fields have their defaults.
macro_rules! message {
    ($name:ident $(, $field:ident: $value:expr)*) => {{
        #[allow(clippy::needless_update)]
        let message = $name { $($field: $value,)* ..Default::default() };
        message
    }};
}

/// Calls APIs as the user and collects their outcomes by case.
struct Probe {
    connection: Connection,
    outcomes: BTreeMap<String, String>,
}

impl Probe {
    fn call<R: Request<Response: Debug>>(&mut self, version: i16, request: R) {
        self.call_case("", version, request);
    }

    fn call_case<R: Request<Response: Debug>>(&mut self, case: &str, version: i16, request: R) {
        let response = self.connection.request(&request, version);
        self.record(&format!("{}{case}", R::API.name()), errors(&response));
    }

    fn record(&mut self, case: &str, errors: String) {
        let is_denied = errors.contains("AUTHORIZATION") || errors == "disconnect";
        self.outcomes.insert(
            case.into(),
            if is_denied { errors } else { "allowed".into() },
        );
    }

    /// Records whether a listing includes a name.
    fn list<R: Request<Response: Debug>>(&mut self, version: i16, request: R, name: &str) {
        let response = self.connection.request(&request, version).unwrap();
        let outcome = if format!("{response:?}").contains(name) {
            "listed"
        } else {
            "hidden"
        };
        self.outcomes
            .insert(format!("{} listing", R::API.name()), outcome.into());
    }
}

fn create_topic(name: WireString, validate_only: bool) -> CreateTopicsRequest {
    let topic = message!(CreatableTopic, name: name, num_partitions: 1, replication_factor: 1);
    message!(CreateTopicsRequest, topics: vec![topic], validate_only: validate_only)
}

pub fn run(scenario: &mut Scenario) {
    let topic_id = scenario.call(&create_topic(TOPIC, false)).topics[0].topic_id;
    wait::until("the group has an offset", || {
        scenario.call(&message!(FindCoordinatorRequest, coordinator_keys: vec![GROUP]));
        scenario.operator.commit(&GROUP, &TOPIC, 0, 0).is_ok()
    });
    let mut probe = Probe {
        connection: log_in(&scenario.address, USER),
        outcomes: BTreeMap::new(),
    };
    let mut outcomes_with = |grant: &str| {
        scenario.call(&create_topic(DELETED_TOPIC, false));
        let acls = grant.split('+').filter_map(|acl| acl.split_once(':'));
        let acls = Vec::from_iter(acls.map(|(resource, operation)| {
            let name = if resource == "cluster" {
                "kafka-cluster"
            } else {
                "*"
            };
            format!("{resource} literal {name} User:{USER} * {operation} allow")
        }));
        set_acls(scenario, &Vec::from_iter(acls.iter().map(String::as_str)));
        data_apis(&mut probe, topic_id);
        topic_apis(&mut probe);
        group_apis(&mut probe);
        transaction_apis(&mut probe);
        cluster_apis(&mut probe);
        std::mem::take(&mut probe.outcomes)
    };
    let without_acls = outcomes_with("");
    let with_acls = Vec::from_iter(GRANTS.split(' ').map(|grant| (grant, outcomes_with(grant))));
    for (case, baseline) in without_acls {
        let mut changes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (grant, outcomes) in with_acls
            .iter()
            .filter(|(_, outcomes)| outcomes[&case] != baseline)
        {
            let grants = changes.entry(&outcomes[&case]).or_default();
            // Omit a combination if one of its ACLs suffices.
            if !grant.split('+').any(|acl| grants.contains(&acl)) {
                grants.push(grant);
            }
        }
        let changes = changes
            .iter()
            .map(|(outcome, grants)| format!("; {outcome} with {}", grants.join(" ")));
        scenario.record(
            format!("access to {case}"),
            baseline + &String::from_iter(changes),
        );
    }
}

fn data_apis(probe: &mut Probe, topic_id: Uuid) {
    for (case, topic) in [("", "orders"), (" of a missing topic", "missing")] {
        let produced = errors(&probe.connection.produce(topic, 0, batch(1, 1)));
        probe.record(&format!("Produce{case}"), produced);
        let fetched = errors(&probe.connection.fetch(topic, 0, 0));
        probe.record(&format!("Fetch{case}"), fetched);
        let topic = message!(MetadataRequestTopic, name: Some(topic.into()));
        probe.call_case(
            case,
            12,
            message!(MetadataRequest, topics: Some(vec![topic]), allow_auto_topic_creation: false),
        );
    }
    let topic = message!(MetadataRequestTopic, topic_id: topic_id);
    probe.call_case(
        " by id",
        12,
        message!(MetadataRequest, topics: Some(vec![topic])),
    );
    let topic = message!(FetchTopic, topic_id: topic_id, partitions: vec![Default::default()]);
    probe.call_case(" by id", 13, message!(FetchRequest, topics: vec![topic]));
    probe.list(12, MetadataRequest::default(), &TOPIC);
    probe.call(4, InitProducerIdRequest::default());
    let topic = message!(ListOffsetsTopic, name: TOPIC, partitions: vec![Default::default()]);
    probe.call(7, message!(ListOffsetsRequest, topics: vec![topic]));
    let topic = message!(OffsetForLeaderTopic, topic: TOPIC, partitions: vec![Default::default()]);
    probe.call(
        4,
        message!(OffsetForLeaderEpochRequest, topics: vec![topic]),
    );
    let topic = message!(DescribeProducersRequestTopic, name: TOPIC, partition_indexes: vec![0]);
    probe.call(0, message!(DescribeProducersRequest, topics: vec![topic]));
    let topic = message!(DeleteRecordsTopic, name: TOPIC, partitions: vec![Default::default()]);
    probe.call(2, message!(DeleteRecordsRequest, topics: vec![topic]));
}

fn topic_apis(probe: &mut Probe) {
    // The response has a separate error code for the settings of the topic.
    let created = probe
        .connection
        .request(&create_topic("new".into(), true), 7)
        .unwrap();
    probe.record("CreateTopics", created.topics[0].error_code.name().into());
    probe.call(
        5,
        message!(DeleteTopicsRequest, topic_names: vec![DELETED_TOPIC], timeout_ms: 30_000),
    );
    let topic = message!(CreatePartitionsTopic, name: TOPIC, count: 2);
    probe.call(3, message!(CreatePartitionsRequest, topics: vec![topic], validate_only: true, timeout_ms: 30_000));
    let topic = message!(DescribeTopicPartitionsRequestTopic, name: TOPIC);
    probe.call(
        0,
        message!(DescribeTopicPartitionsRequest, topics: vec![topic]),
    );
    for (case, kind, name) in [(" of a topic", 2, "orders"), (" of a broker", 4, "1")] {
        let resource =
            message!(DescribeConfigsResource, resource_type: kind, resource_name: name.into());
        probe.call_case(
            case,
            4,
            message!(DescribeConfigsRequest, resources: vec![resource]),
        );
        let resource =
            message!(AlterConfigsResource, resource_type: kind, resource_name: name.into());
        probe.call_case(
            case,
            2,
            message!(AlterConfigsRequest, resources: vec![resource], validate_only: true),
        );
        let resource = message!(IncrementalAlterConfigsResource, resource_type: kind, resource_name: name.into());
        probe.call_case(case, 1, message!(IncrementalAlterConfigsRequest, resources: vec![resource], validate_only: true));
    }
}

fn group_apis(probe: &mut Probe) {
    probe.call(
        4,
        message!(FindCoordinatorRequest, coordinator_keys: vec![GROUP]),
    );
    probe.call(
        5,
        message!(JoinGroupRequest, group_id: OTHER_GROUP, member_id: "unknown".into()),
    );
    probe.call(3, message!(SyncGroupRequest, group_id: OTHER_GROUP));
    probe.call(3, message!(HeartbeatRequest, group_id: OTHER_GROUP));
    probe.call(2, message!(LeaveGroupRequest, group_id: OTHER_GROUP));
    probe.call(5, message!(DescribeGroupsRequest, groups: vec![GROUP]));
    probe.call(
        2,
        message!(DeleteGroupsRequest, groups_names: vec![OTHER_GROUP]),
    );
    probe.list(4, ListGroupsRequest::default(), &GROUP);
    let topic =
        message!(OffsetCommitRequestTopic, name: TOPIC, partitions: vec![Default::default()]);
    probe.call(
        8,
        message!(OffsetCommitRequest, group_id: GROUP, topics: vec![topic]),
    );
    let topic = message!(OffsetFetchRequestTopic, name: TOPIC, partition_indexes: vec![0]);
    probe.call(
        7,
        message!(OffsetFetchRequest, group_id: GROUP, topics: Some(vec![topic])),
    );
    probe.list(7, message!(OffsetFetchRequest, group_id: GROUP), &TOPIC);
    let topic = message!(OffsetDeleteRequestTopic, name: DELETED_TOPIC, partitions: vec![Default::default()]);
    probe.call(
        0,
        message!(OffsetDeleteRequest, group_id: GROUP, topics: vec![topic]),
    );
}

fn transaction_apis(probe: &mut Probe) {
    const ID: WireString = WireString::from_static("payer");
    let case = " of a transactional id";
    probe.call_case(
        case,
        3,
        message!(FindCoordinatorRequest, key: ID, key_type: 1),
    );
    probe.call_case(
        case,
        4,
        message!(InitProducerIdRequest, transactional_id: Some(ID)),
    );
    let topic = message!(AddPartitionsToTxnTopic, name: TOPIC, partitions: vec![0]);
    probe.call(
        3,
        message!(AddPartitionsToTxnRequest, transactional_id: ID, topics: vec![topic]),
    );
    probe.call(
        3,
        message!(AddOffsetsToTxnRequest, transactional_id: ID, group_id: GROUP),
    );
    let topic =
        message!(TxnOffsetCommitRequestTopic, name: TOPIC, partitions: vec![Default::default()]);
    probe.call(3, message!(TxnOffsetCommitRequest, transactional_id: ID, group_id: GROUP, topics: vec![topic]));
    probe.call(3, message!(EndTxnRequest, transactional_id: ID));
    probe.call(
        0,
        message!(DescribeTransactionsRequest, transactional_ids: vec![ID]),
    );
}

fn cluster_apis(probe: &mut Probe) {
    let acl = "topic literal unused User:carol * read allow";
    probe.call(3, describe_acls(acl));
    probe.call(3, create_acls(&[acl]));
    probe.call(3, delete_acls(&[acl]));
    // Kafka sends no response to a denied request with a null list.
    probe.call(
        0,
        DescribeUserScramCredentialsRequest {
            users: Some(Vec::new()),
        },
    );
    probe.call(0, alter_credentials("delete unknown 1"));
    probe.call(1, DescribeClientQuotasRequest::default());
    probe.call(1, alter_quotas("user shop producer_byte_rate=1", true));
    probe.call(1, DescribeClusterRequest::default());
    probe.call(4, DescribeLogDirsRequest::default());
    probe.call(1, ListConfigResourcesRequest::default());
    probe.call(0, ListPartitionReassignmentsRequest::default());
    let topic = message!(DescribeQuorumRequestTopic, topic_name: "__cluster_metadata".into(), partitions: vec![Default::default()]);
    probe.call(1, message!(DescribeQuorumRequest, topics: vec![topic]));
    let topic = message!(ElectLeadersTopic, topic: TOPIC, partitions: vec![0]);
    probe.call(
        2,
        message!(ElectLeadersRequest, topic_partitions: Some(vec![topic])),
    );
    let topic = message!(ReassignableTopic, name: TOPIC, partitions: vec![Default::default()]);
    probe.call(
        0,
        message!(AlterPartitionReassignmentsRequest, topics: vec![topic]),
    );
    let topic = message!(DescribableLogDirTopic, topic: TOPIC, partitions: vec![0]);
    let directory = message!(AlterReplicaLogDir, path: "/missing".into(), topics: vec![topic]);
    probe.call(
        2,
        message!(AlterReplicaLogDirsRequest, dirs: vec![directory]),
    );
}
