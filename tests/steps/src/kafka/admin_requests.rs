//! Admin requests whose behavior Kafka defines. The same checks run against Apache Kafka.

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_wire::*;

const TOPIC: &str = "administered";

/// Checks a cluster of one broker.
pub fn check(address: &str) {
    let kafka = &mut Connection::open(address).unwrap();
    let create = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: TOPIC.into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        }],
        ..Default::default()
    };
    assert_eq!(
        kafka.request(&create, 7).unwrap().topics[0].error_code,
        ErrorCode::NONE
    );
    let pending_upload = ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: TOPIC.into(),
            partitions: vec![ListOffsetsPartition {
                timestamp: -6,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    wait::until("ListOffsets reports no pending upload", || {
        let found = &kafka.request(&pending_upload, 11).unwrap().topics[0].partitions[0];
        (found.error_code, found.offset) == (ErrorCode::NONE, -1)
    });

    let mut list = |types: &[i8], version| {
        let request = ListConfigResourcesRequest {
            resource_types: types.to_vec(),
        };
        let response = kafka.request(&request, version).unwrap();
        let listed = || response.config_resources.iter();
        let has_topic =
            listed().any(|resource| resource.resource_type == 2 && resource.resource_name == TOPIC);
        (
            response.error_code,
            has_topic,
            listed()
                .filter(|resource| resource.resource_type == 4)
                .count(),
        )
    };
    assert_eq!(list(&[], 0), (ErrorCode::NONE, false, 0));
    assert_eq!(list(&[], 1), (ErrorCode::NONE, true, 1));
    assert_eq!(list(&[4, 16], 1), (ErrorCode::NONE, false, 1));
    assert_eq!(list(&[2, 3], 1), (ErrorCode::UNSUPPORTED_VERSION, false, 0));

    let directories = kafka
        .request(&DescribeLogDirsRequest::default(), 4)
        .unwrap();
    let log_dir = directories.results[0].log_dir.as_str();
    for (path, partition, expected) in [
        (log_dir, 0, ErrorCode::NONE),
        (log_dir, 1, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("/elsewhere", 0, ErrorCode::LOG_DIR_NOT_FOUND),
    ] {
        let topics = vec![DescribableLogDirTopic {
            topic: TOPIC.into(),
            partitions: vec![partition],
        }];
        let request = AlterReplicaLogDirsRequest {
            dirs: vec![AlterReplicaLogDir {
                path: path.into(),
                topics,
            }],
        };
        assert_eq!(
            kafka.request(&request, 2).unwrap().results[0].partitions[0].error_code,
            expected
        );
    }

    let quorum = describe_quorum(address, 0).unwrap();
    let [voter] = quorum.current_voters.as_slice() else {
        panic!("{quorum:?}")
    };
    assert_eq!(voter.replica_id, quorum.leader_id);
    assert!(
        (1..=voter.log_end_offset).contains(&quorum.high_watermark),
        "{quorum:?}"
    );
    assert_eq!(
        describe_quorum(address, 1).unwrap().error_code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
}

pub fn describe_quorum(address: &str, partition_index: i32) -> Result<QuorumPartition, ErrorCode> {
    let topics = vec![DescribeQuorumRequestTopic {
        topic_name: "__cluster_metadata".into(),
        partitions: vec![DescribeQuorumRequestPartition { partition_index }],
    }];
    let mut response = Connection::open(address)
        .unwrap()
        .request(&DescribeQuorumRequest { topics }, 2)
        .unwrap();
    response
        .topics
        .pop()
        .map(|mut topic| topic.partitions.remove(0))
        .ok_or(response.error_code)
}
