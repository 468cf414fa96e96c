//! Requests for each Kafka API.

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::access::Login as Credentials;
use corelog_steps::message;
use corelog_steps::security::authorization::fetch_request;
use corelog_steps::security::{batch, password};
use corelog_wire::*;

use super::Needs::{self, Acls, Admin, Listing, Login, Nothing, Operator};
use super::{Call, Case, KafkaCall, Target};

fn send<R: Request<Response: std::fmt::Debug> + 'static>(
    needs: Needs,
    version: i16,
    request: R,
) -> Case {
    let call: KafkaCall =
        Box::new(move |connection| Ok(format!("{:?}", connection.request(&request, version)?)));
    Case {
        name: R::API.name(),
        needs,
        call: Call::Kafka(R::API, call),
    }
}

/// A share group without members.
const SHARE_GROUP: &str = "queue";

const READER: Needs = Acls(&[("group", "read"), ("topic", "read")]);

const TRANSACTOR: Needs = Acls(&[("transactional_id", "write")]);
const TRANSACTIONAL_WRITER: Needs = Acls(&[("transactional_id", "write"), ("topic", "write")]);
const TRANSACTION_OBSERVER: Needs = Acls(&[("transactional_id", "describe")]);

pub(super) fn init_transactions(id: &str) -> InitProducerIdRequest {
    message!(InitProducerIdRequest {
        transactional_id: WireString::from(id),
        transaction_timeout_ms: 900_000
    })
}

pub(super) fn transactional_produce(
    id: &str,
    topic: &str,
    (producer_id, producer_epoch): (i64, i16),
) -> ProduceRequest {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        transactional: true,
        ..BatchOptions::default()
    });
    builder.append(1, None, Some(b"v"), &[]).unwrap();
    let partition = message!(PartitionProduceData {
        records: builder.build().unwrap().freeze()
    });
    message!(ProduceRequest {
        transactional_id: WireString::from(id),
        acks: -1_i16,
        timeout_ms: 30_000,
        topic_data: [message!(TopicProduceData {
            name: topic,
            partition_data: [partition]
        })]
    })
}

/// Subscribes [`SHARE_GROUP`] to `orders` from its start.
pub(super) fn share_reset() -> AlterShareGroupOffsetsRequest {
    let topic = message!(AlterShareOffsetsTopic {
        topic_name: "orders",
        partitions: [AlterShareOffsetsPartition::default()]
    });
    message!(AlterShareGroupOffsetsRequest {
        group_id: SHARE_GROUP,
        topics: [topic]
    })
}

fn share_topics(target: &Target) -> Vec<ShareRequestTopic> {
    let id = u128::from_str_radix(&target.topic_id, 16).unwrap();
    vec![message!(ShareRequestTopic {
        topic_id: Uuid(id.to_be_bytes()),
        partitions: [ShareRequestPartition::default()]
    })]
}

/// Like [`send`], for a share request that contains the id of `orders`, which the response may repeat.
fn send_with_topic_id<R: Request<Response: std::fmt::Debug> + 'static>(
    target: &Target,
    request: R,
) -> Case {
    let id = target.topic_id.clone();
    let call: KafkaCall = Box::new(move |connection| {
        Ok(format!("{:?}", connection.request(&request, 2)?).replace(&id, ""))
    });
    Case {
        name: R::API.name(),
        needs: READER,
        call: Call::Kafka(R::API, call),
    }
}

/// Like [`send`], for a request that `orders` rejects after its authorization, because it is not a mirror.
fn send_to_mirror<R: Request<Response: std::fmt::Debug> + 'static>(
    needs: Needs,
    request: R,
) -> Case {
    let call: KafkaCall = Box::new(move |connection| {
        Ok(format!("{:?}", connection.request(&request, 0)?).replace("(42)", "(0)"))
    });
    Case {
        name: R::API.name(),
        needs,
        call: Call::Kafka(R::API, call),
    }
}

/// The match is exhaustive, so a new API does not compile without a case.
pub(super) fn cases(api: ApiKey, target: &Target) -> Vec<Case> {
    let member_id = target.member_id.as_str();
    let generation = target.generation;
    let member = Acls(&[("group", "read")]);
    let describe = Acls(&[("topic", "describe")]);
    let subscriber = Acls(&[("group", "read"), ("topic", "describe")]);
    let principal = || Some(WireString::from("User:target"));
    let [payer, ending] = target.producers;
    let mut cases = Vec::new();
    let case = match api {
        ApiKey::ApiVersions => send(Nothing, 0, ApiVersionsRequest::default()),
        ApiKey::SaslHandshake => send(
            Nothing,
            1,
            message!(SaslHandshakeRequest { mechanism: "PLAIN" }),
        ),
        ApiKey::SaslAuthenticate => {
            let login = Credentials::Password {
                user: "probe".into(),
                password: password("probe"),
            };
            let call: KafkaCall =
                Box::new(move |connection| Ok(format!("{:?}", connection.authenticate(&login)?)));
            Case {
                name: api.name(),
                needs: Nothing,
                call: Call::Kafka(api, call),
            }
        }
        ApiKey::OpenUpload => send(
            Acls(&[("topic", "write")]),
            0,
            message!(OpenUploadRequest {
                topic: "orders",
                size: 1_i64,
                sha256: vec![0_u8; 32]
            }),
        ),
        ApiKey::LocateObject => send(
            Acls(&[("topic", "read")]),
            0,
            message!(LocateObjectRequest {
                topic: "large",
                object: target.object.clone()
            }),
        ),
        ApiKey::DescribeMirror => send(
            Acls(&[("topic", "describe"), ("topic", "describe_configs")]),
            0,
            message!(DescribeMirrorRequest {
                topics: [WireString::from("orders")]
            }),
        ),
        ApiKey::GrowMirror => send_to_mirror(
            Acls(&[("topic", "alter")]),
            message!(GrowMirrorRequest { topic: "orders" }),
        ),
        ApiKey::AppendMirror => send_to_mirror(
            Acls(&[("topic", "write"), ("topic", "alter")]),
            message!(AppendMirrorRequest {
                timeout_ms: 30_000,
                partitions: [message!(AppendMirrorPartition {
                    topic: "orders",
                    records: batch(1, 1)
                })]
            }),
        ),
        ApiKey::Produce => {
            cases.push(send(
                TRANSACTIONAL_WRITER,
                12,
                transactional_produce("payer", "orders", payer),
            ));
            let partition = message!(PartitionProduceData {
                records: batch(1, 1)
            });
            let topic = message!(TopicProduceData {
                name: "orders",
                partition_data: [partition]
            });
            send(
                Acls(&[("topic", "write")]),
                9,
                message!(ProduceRequest {
                    acks: -1_i16,
                    timeout_ms: 30_000,
                    topic_data: [topic]
                }),
            )
        }
        ApiKey::Fetch => send(
            Acls(&[("topic", "read")]),
            12,
            fetch_request("orders", 2, 0),
        ),
        ApiKey::ListOffsets => {
            let topic = message!(ListOffsetsTopic {
                name: "orders",
                partitions: [message!(ListOffsetsPartition { timestamp: -1 })]
            });
            send(
                describe,
                7,
                message!(ListOffsetsRequest { topics: [topic] }),
            )
        }
        ApiKey::OffsetForLeaderEpoch => {
            let topic = message!(OffsetForLeaderTopic {
                topic: "orders",
                partitions: [OffsetForLeaderPartition::default()]
            });
            send(
                describe,
                4,
                message!(OffsetForLeaderEpochRequest { topics: [topic] }),
            )
        }
        ApiKey::Metadata => {
            cases.push(send(
                Listing(("topic", "describe")),
                12,
                message!(MetadataRequest { topics: None }),
            ));
            let topic = message!(MetadataRequestTopic {
                name: WireString::from("orders")
            });
            send(
                describe,
                12,
                message!(MetadataRequest {
                    topics: vec![topic],
                    allow_auto_topic_creation: false
                }),
            )
        }
        ApiKey::DescribeTopicPartitions => {
            cases.push(send(
                Listing(("topic", "describe")),
                0,
                DescribeTopicPartitionsRequest::default(),
            ));
            let topic = message!(DescribeTopicPartitionsRequestTopic { name: "orders" });
            send(
                describe,
                0,
                message!(DescribeTopicPartitionsRequest { topics: [topic] }),
            )
        }
        ApiKey::DescribeProducers => {
            let topic = message!(DescribeProducersRequestTopic {
                name: "orders",
                partition_indexes: [0]
            });
            send(
                Acls(&[("topic", "read")]),
                0,
                message!(DescribeProducersRequest { topics: [topic] }),
            )
        }
        ApiKey::InitProducerId => {
            cases.push(send(TRANSACTOR, 4, init_transactions("new")));
            send(
                Acls(&[("topic", "write")]),
                4,
                InitProducerIdRequest::default(),
            )
        }
        ApiKey::AddPartitionsToTxn => send(
            TRANSACTIONAL_WRITER,
            3,
            message!(AddPartitionsToTxnRequest {
                transactional_id: "payer",
                producer_id: payer.0,
                producer_epoch: payer.1,
                topics: [message!(AddPartitionsToTxnTopic {
                    name: "orders",
                    partitions: [0]
                })]
            }),
        ),
        ApiKey::AddOffsetsToTxn => send(
            Acls(&[("transactional_id", "write"), ("group", "read")]),
            3,
            message!(AddOffsetsToTxnRequest {
                transactional_id: "payer",
                producer_id: payer.0,
                producer_epoch: payer.1,
                group_id: "paying"
            }),
        ),
        ApiKey::TxnOffsetCommit => {
            let topic = message!(TxnOffsetCommitRequestTopic {
                name: "orders",
                partitions: [TxnOffsetCommitRequestPartition::default()]
            });
            send(
                Acls(&[
                    ("transactional_id", "write"),
                    ("group", "read"),
                    ("topic", "read"),
                ]),
                5,
                message!(TxnOffsetCommitRequest {
                    transactional_id: "payer",
                    producer_id: payer.0,
                    producer_epoch: payer.1,
                    group_id: "paying",
                    topics: [topic]
                }),
            )
        }
        ApiKey::EndTxn => send(
            TRANSACTOR,
            5,
            message!(EndTxnRequest {
                transactional_id: "ending",
                producer_id: ending.0,
                producer_epoch: ending.1
            }),
        ),
        ApiKey::WriteTxnMarkers => {
            let marker = message!(WritableTxnMarker {
                producer_id: ending.0,
                producer_epoch: ending.1,
                topics: [message!(WritableTxnMarkerTopic {
                    name: "hanging",
                    partition_indexes: [0]
                })]
            });
            send(
                Acls(&[("cluster", "alter"), ("topic", "describe")]),
                1,
                message!(WriteTxnMarkersRequest { markers: [marker] }),
            )
        }
        ApiKey::DescribeTransactions => send(
            TRANSACTION_OBSERVER,
            0,
            message!(DescribeTransactionsRequest {
                transactional_ids: [WireString::from("payer")]
            }),
        ),
        ApiKey::ListTransactions => send(
            Listing(("transactional_id", "describe")),
            2,
            ListTransactionsRequest::default(),
        ),
        ApiKey::OffsetCommit => {
            let topic = message!(OffsetCommitRequestTopic {
                name: "orders",
                partitions: [OffsetCommitRequestPartition::default()]
            });
            send(
                Acls(&[("group", "read"), ("topic", "read")]),
                8,
                message!(OffsetCommitRequest {
                    group_id: "billing",
                    topics: [topic]
                }),
            )
        }
        ApiKey::OffsetFetch => {
            let topic = message!(OffsetFetchRequestTopic {
                name: "orders",
                partition_indexes: [0]
            });
            cases.push(send(
                Acls(&[("group", "describe")]),
                7,
                message!(OffsetFetchRequest {
                    group_id: "billing",
                    topics: None
                }),
            ));
            send(
                Acls(&[("group", "describe"), ("topic", "describe")]),
                7,
                message!(OffsetFetchRequest {
                    group_id: "billing",
                    topics: vec![topic]
                }),
            )
        }
        ApiKey::OffsetDelete => {
            let topic = message!(OffsetDeleteRequestTopic {
                name: "orders",
                partitions: [OffsetDeleteRequestPartition::default()]
            });
            send(
                Acls(&[("group", "delete"), ("topic", "read")]),
                0,
                message!(OffsetDeleteRequest {
                    group_id: "billing",
                    topics: [topic]
                }),
            )
        }
        ApiKey::FindCoordinator => {
            let request = message!(FindCoordinatorRequest {
                key: "payer",
                key_type: 1_i8
            });
            cases.push(send(TRANSACTION_OBSERVER, 3, request));
            send(
                Acls(&[("group", "describe")]),
                3,
                message!(FindCoordinatorRequest { key: "billing" }),
            )
        }
        ApiKey::JoinGroup => {
            let protocol = message!(JoinGroupRequestProtocol { name: "range" });
            send(
                member,
                0,
                message!(JoinGroupRequest {
                    group_id: "joined",
                    session_timeout_ms: 9_000,
                    protocol_type: "consumer",
                    protocols: [protocol]
                }),
            )
        }
        ApiKey::SyncGroup => send(
            member,
            2,
            message!(SyncGroupRequest {
                group_id: "members",
                member_id: member_id,
                generation_id: generation
            }),
        ),
        ApiKey::Heartbeat => send(
            member,
            2,
            message!(HeartbeatRequest {
                group_id: "members",
                member_id: member_id,
                generation_id: generation
            }),
        ),
        ApiKey::LeaveGroup => send(
            member,
            2,
            message!(LeaveGroupRequest {
                group_id: "members",
                member_id: member_id
            }),
        ),
        ApiKey::DescribeGroups => send(
            Acls(&[("group", "describe")]),
            6,
            message!(DescribeGroupsRequest {
                groups: [WireString::from("members")]
            }),
        ),
        ApiKey::ListGroups => {
            cases.push(send(
                Listing(("cluster", "describe")),
                4,
                ListGroupsRequest::default(),
            ));
            send(
                Listing(("group", "describe")),
                4,
                ListGroupsRequest::default(),
            )
        }
        ApiKey::ConsumerGroupHeartbeat => send(
            subscriber,
            1,
            message!(ConsumerGroupHeartbeatRequest {
                group_id: "consumers",
                member_id: "probe",
                rebalance_timeout_ms: 9_000,
                subscribed_topic_names: vec![WireString::from("orders")],
                topic_partitions: Vec::<TopicIdPartitions>::new()
            }),
        ),
        ApiKey::ShareGroupHeartbeat => send(
            subscriber,
            1,
            message!(ShareGroupHeartbeatRequest {
                group_id: "share-consumers",
                member_id: "probe",
                subscribed_topic_names: vec![WireString::from("orders")]
            }),
        ),
        ApiKey::ConsumerGroupDescribe => send(
            Acls(&[("group", "describe")]),
            1,
            message!(ConsumerGroupDescribeRequest {
                group_ids: [WireString::from("members")]
            }),
        ),
        ApiKey::ShareGroupDescribe => send(
            Acls(&[("group", "describe")]),
            1,
            message!(ShareGroupDescribeRequest {
                group_ids: [WireString::from(SHARE_GROUP)]
            }),
        ),
        ApiKey::ShareFetch => {
            let request = message!(ShareFetchRequest {
                group_id: SHARE_GROUP,
                member_id: "probe",
                max_records: 1,
                topics: share_topics(target)
            });
            cases.push(send_with_topic_id(
                target,
                ShareFetchRequest {
                    probe: true,
                    ..request.clone()
                },
            ));
            cases.push(send_with_topic_id(
                target,
                ShareFetchRequest {
                    use_receipts: true,
                    ..request.clone()
                },
            ));
            send_with_topic_id(target, request)
        }
        ApiKey::ShareAcknowledge => send_with_topic_id(
            target,
            message!(ShareAcknowledgeRequest {
                group_id: SHARE_GROUP,
                use_receipts: true,
                topics: share_topics(target)
            }),
        ),
        ApiKey::DescribeShareGroupOffsets => {
            let request = |topics| {
                let group = DescribeShareOffsetsGroup {
                    group_id: SHARE_GROUP.into(),
                    topics,
                };
                message!(DescribeShareGroupOffsetsRequest { groups: [group] })
            };
            cases.push(send(Acls(&[("group", "describe")]), 1, request(None)));
            let topic = message!(DescribeShareOffsetsTopic {
                topic_name: "orders",
                partitions: [0]
            });
            send(
                Acls(&[("group", "describe"), ("topic", "describe")]),
                1,
                request(Some(vec![topic])),
            )
        }
        ApiKey::AlterShareGroupOffsets => send(READER, 0, share_reset()),
        ApiKey::DeleteShareGroupOffsets => {
            let topic = message!(DeleteShareOffsetsTopic {
                topic_name: "orders"
            });
            send(
                Acls(&[("group", "delete"), ("topic", "read")]),
                0,
                message!(DeleteShareGroupOffsetsRequest {
                    group_id: SHARE_GROUP,
                    topics: [topic]
                }),
            )
        }
        ApiKey::DeleteGroups => send(
            Acls(&[("group", "delete")]),
            2,
            message!(DeleteGroupsRequest {
                groups_names: [WireString::from("billing")]
            }),
        ),
        ApiKey::CreateTopics => {
            let topic = message!(CreatableTopic {
                name: "created",
                num_partitions: 1,
                replication_factor: -1_i16
            });
            send(
                Acls(&[("topic", "create")]),
                7,
                message!(CreateTopicsRequest { topics: [topic] }),
            )
        }
        ApiKey::DeleteTopics => send(
            Acls(&[("topic", "delete")]),
            5,
            message!(DeleteTopicsRequest {
                topic_names: [WireString::from("orders")]
            }),
        ),
        ApiKey::DeleteRecords => {
            let topic = message!(DeleteRecordsTopic {
                name: "orders",
                partitions: [message!(DeleteRecordsPartition { offset: 1 })]
            });
            send(
                Acls(&[("topic", "delete")]),
                2,
                message!(DeleteRecordsRequest { topics: [topic] }),
            )
        }
        ApiKey::CreatePartitions => {
            let topic = message!(CreatePartitionsTopic {
                name: "orders",
                count: 2,
                assignments: None
            });
            send(
                Acls(&[("topic", "alter")]),
                2,
                message!(CreatePartitionsRequest { topics: [topic] }),
            )
        }
        ApiKey::DescribeConfigs => {
            let request = |kind: i8, name: &str| {
                let resource = message!(DescribeConfigsResource {
                    resource_type: kind,
                    resource_name: name,
                    configuration_keys: None
                });
                message!(DescribeConfigsRequest {
                    resources: [resource]
                })
            };
            cases.push(send(
                Acls(&[("cluster", "describe_configs")]),
                4,
                request(4, "1"),
            ));
            cases.push(send(
                Acls(&[("group", "describe_configs")]),
                4,
                request(32, "billing"),
            ));
            send(
                Acls(&[("topic", "describe_configs")]),
                4,
                request(2, "orders"),
            )
        }
        ApiKey::AlterConfigs => {
            let resource = message!(AlterConfigsResource {
                resource_type: 2_i8,
                resource_name: "orders"
            });
            send(
                Acls(&[("topic", "alter_configs")]),
                2,
                message!(AlterConfigsRequest {
                    resources: [resource]
                }),
            )
        }
        ApiKey::IncrementalAlterConfigs => {
            let group = message!(IncrementalAlterConfigsResource {
                resource_type: 32_i8,
                resource_name: "billing"
            });
            cases.push(send(
                Acls(&[("group", "alter_configs")]),
                1,
                message!(IncrementalAlterConfigsRequest { resources: [group] }),
            ));
            let config = message!(IncrementalAlterableConfig {
                name: "retention.ms",
                value: WireString::from("-1")
            });
            let resource = message!(IncrementalAlterConfigsResource {
                resource_type: 2_i8,
                resource_name: "orders",
                configs: [config]
            });
            send(
                Acls(&[("topic", "alter_configs")]),
                1,
                message!(IncrementalAlterConfigsRequest {
                    resources: [resource]
                }),
            )
        }
        ApiKey::ListConfigResources => send(
            Acls(&[("cluster", "describe_configs")]),
            1,
            ListConfigResourcesRequest::default(),
        ),
        ApiKey::DescribeCluster => send(Login, 1, DescribeClusterRequest::default()),
        ApiKey::DescribeLogDirs => send(
            Acls(&[("cluster", "describe")]),
            4,
            message!(DescribeLogDirsRequest { topics: None }),
        ),
        ApiKey::ListPartitionReassignments => send(
            Acls(&[("cluster", "describe")]),
            0,
            message!(ListPartitionReassignmentsRequest { topics: None }),
        ),
        ApiKey::AlterReplicaLogDirs => {
            let topic = message!(DescribableLogDirTopic {
                topic: "shop/orders",
                partitions: [0]
            });
            let directory = message!(AlterReplicaLogDir {
                path: target.log_dir.as_str(),
                topics: [topic]
            });
            send(
                Operator,
                2,
                message!(AlterReplicaLogDirsRequest { dirs: [directory] }),
            )
        }
        ApiKey::ElectLeaders => send(
            Operator,
            2,
            message!(ElectLeadersRequest {
                topic_partitions: None
            }),
        ),
        ApiKey::AlterPartitionReassignments => {
            let topic = message!(ReassignableTopic {
                name: "shop/orders",
                partitions: [message!(ReassignablePartition {
                    replicas: vec![3, 2, 1]
                })]
            });
            send(
                Operator,
                0,
                message!(AlterPartitionReassignmentsRequest { topics: [topic] }),
            )
        }
        ApiKey::DescribeQuorum => {
            let topic = message!(DescribeQuorumRequestTopic {
                topic_name: "__cluster_metadata",
                partitions: [DescribeQuorumRequestPartition::default()]
            });
            send(
                Operator,
                2,
                message!(DescribeQuorumRequest { topics: [topic] }),
            )
        }
        // In an ACL filter, 1 matches any value.
        ApiKey::DescribeAcls => send(
            Acls(&[("cluster", "describe")]),
            2,
            DescribeAclsRequest {
                resource_type_filter: 1,
                resource_name_filter: None,
                pattern_type_filter: 1,
                principal_filter: principal(),
                host_filter: None,
                operation: 1,
                permission_type: 1,
            },
        ),
        ApiKey::DeleteAcls => {
            let filter = DeleteAclsFilter {
                resource_type_filter: 1,
                resource_name_filter: None,
                pattern_type_filter: 1,
                principal_filter: principal(),
                host_filter: None,
                operation: 1,
                permission_type: 1,
            };
            send(
                Acls(&[("cluster", "alter")]),
                2,
                message!(DeleteAclsRequest { filters: [filter] }),
            )
        }
        ApiKey::CreateAcls => {
            let acl = message!(AclCreation {
                resource_type: 2_i8,
                resource_name: "unused",
                principal: "User:*",
                host: "*",
                operation: 8_i8,
                permission_type: 3_i8
            });
            send(
                Acls(&[("cluster", "alter")]),
                2,
                message!(CreateAclsRequest { creations: [acl] }),
            )
        }
        ApiKey::DescribeClientQuotas => send(
            Acls(&[("cluster", "describe_configs")]),
            1,
            DescribeClientQuotasRequest::default(),
        ),
        ApiKey::AlterClientQuotas => {
            let entity = message!(QuotaEntity {
                entity_type: "user",
                entity_name: WireString::from("shop")
            });
            let removal = message!(QuotaOperation {
                key: "producer_byte_rate",
                remove: true
            });
            let entry = message!(QuotaAlteration {
                entity: [entity],
                ops: [removal]
            });
            send(
                Operator,
                1,
                message!(AlterClientQuotasRequest { entries: [entry] }),
            )
        }
        ApiKey::DescribeUserScramCredentials => send(
            Acls(&[("cluster", "describe")]),
            0,
            DescribeUserScramCredentialsRequest::default(),
        ),
        ApiKey::AlterUserScramCredentials => {
            let credential = message!(ScramCredentialUpsertion {
                name: "target",
                mechanism: 1_i8,
                iterations: 4_096,
                salt: vec![1_u8; 16],
                salted_password: vec![2_u8; 32]
            });
            send(
                Admin,
                0,
                message!(AlterUserScramCredentialsRequest {
                    upsertions: [credential]
                }),
            )
        }
    };
    assert_eq!(case.name, api.name());
    cases.push(case);
    cases
}
