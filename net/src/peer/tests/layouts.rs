//! Golden test for the inter-broker wire format. Old and new builds must interoperate during a
//! rolling upgrade. `CORELOG_UPDATE=1` writes `layouts.txt` again.

use bytes::Bytes;
use corelog_engine::ids::{
    Generation, LeaderEpoch, Offset, PartitionId, PartitionIndex, Producer, ProducerEpoch,
    ProducerId, Sequence, TopicId,
};
use corelog_engine::metadata::{Durability, OffsetQuery};
use corelog_engine::partition::query::{Query, QueryResponse};
use corelog_engine::producer::ActiveProducer;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, Fetch, FetchPartition, Fetched, FetchedPartition, FindOffset, GroupAction,
    GroupRequest, GroupResponse, MemberFence, OffsetToCommit, Published, Request, RequestId,
    Response, Sync,
};
use corelog_engine::time::Monotonic;

use crate::peer::forward::{
    self, ForwardedRequest, ForwardedResponse, encode_request, encode_response,
};
use crate::peer::{controller, replication};

const PARTITION: PartitionId = PartitionId {
    topic: TopicId([1; 16]),
    partition: PartitionIndex(2),
};

fn requests() -> Vec<Request> {
    let fence = MemberFence {
        generation: Generation(3),
        member_id: "member".into(),
        instance_id: None,
    };
    let commit = Commit {
        fence: Some(fence.clone()),
        offsets: vec![OffsetToCommit {
            partition: PARTITION,
            offset: Offset(4).into(),
            leader_epoch: Some(LeaderEpoch(5)),
            metadata: "note".into(),
        }],
        is_reset: false,
    };
    let fetch = Fetch {
        partitions: vec![FetchPartition {
            partition: PARTITION,
            offset: Offset(6),
            bytes_max: 7,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        }],
        bytes_min: 8,
        bytes_max: 9,
        wait_until: Monotonic(10),
        client_zone: Some("not serialized".into()),
        isolation: Default::default(),
        reader: None,
        session: None,
        watcher: None,
    };
    let find = FindOffset {
        partition: PARTITION,
        query: OffsetQuery::AtOrAfterMs(11),
        leader_epoch: None,
        isolation: Default::default(),
        reader: None,
    };
    let group_actions = [
        GroupAction::Commit(commit),
        GroupAction::Heartbeat(fence.clone()),
    ];
    let mut requests = vec![
        Request::Fetch(fetch),
        Request::FindOffset(find),
        Request::DescribePartition(PARTITION),
        Request::DescribeReplicas(PARTITION),
    ];
    requests.extend(group_actions.map(|action| {
        Request::Group(GroupRequest {
            tenant: None,
            coordinator: PARTITION,
            group: "group".into(),
            action,
        })
    }));
    requests.push(Request::DeleteRecords(PARTITION, Some(Offset(7))));
    requests.push(Request::Query(PARTITION, Query::DescribeProducers));
    requests.push(Request::Group(GroupRequest {
        tenant: None,
        coordinator: PARTITION,
        group: "group".into(),
        action: GroupAction::DeleteOffsets(vec![PARTITION], Some(Generation(3))),
    }));
    let sync = Sync {
        fence,
        protocol_type: None,
        protocol: Some("range".into()),
        assignments: vec![("member".into(), Bytes::from_static(b"assignment"))],
    };
    requests.push(Request::Group(GroupRequest {
        tenant: None,
        coordinator: PARTITION,
        group: "group".into(),
        action: GroupAction::Sync(sync),
    }));
    requests
}

fn responses() -> Vec<Response> {
    vec![
        Response::Published(Published {
            first_offset: Offset(1),
            log_start_offset: Offset(2),
            append_time_ms: None,
            leader_epoch: LeaderEpoch(3),
            durability: Durability::TwoZones,
            is_duplicate: true,
            stages: Default::default(),
            repeated: Vec::new(),
        }),
        Response::Fetched(vec![FetchedPartition {
            partition: PARTITION,
            result: Ok(Fetched {
                high_watermark: Offset(4),
                log_start_offset: Offset(5),
                batches: vec![Bytes::from_static(b"batch")],
                diverging: None,
                preferred_replica: None,
                last_stable_offset: None,
                aborted: Vec::new(),
            }),
            watched_from: None,
        }]),
        Response::Group(GroupResponse::Commit(vec![(
            PARTITION,
            Err(Rejection::out_of_range(Offset(9), Offset(2), Offset(5))),
        )])),
        Response::RecordsDeleted(Offset(8)),
        Response::Query(QueryResponse::DescribeProducers(vec![ActiveProducer {
            producer: Producer {
                id: ProducerId(9),
                epoch: ProducerEpoch(10),
            },
            last_sequence: Some(Sequence(11)),
            appended_ms: 12,
        }])),
    ]
}

#[test]
fn wire_format_is_stable() {
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    let mut lines = Vec::new();
    for message in replication::tests::messages() {
        let frame = replication::tests::frame(&message);
        lines.push(format!("frame {}", hex(&frame)));
    }
    for message in controller::tests::messages() {
        lines.push(format!(
            "controller-message {}",
            hex(&controller::encode(&message))
        ));
    }
    for response in controller::tests::responses() {
        let bytes = controller::encode_response(&response);
        lines.push(format!("controller-response {}", hex(&bytes)));
    }
    let publish = encode_request(forward::tests::publish(5), Monotonic(0)).unwrap();
    lines.push(format!("request {}", hex(&publish)));
    for request in requests() {
        let request = ForwardedRequest::Request(RequestId(9), Box::new(request));
        let frame = encode_request(request, Monotonic(0)).unwrap();
        lines.push(format!("request {}", hex(&frame)));
    }
    for response in responses() {
        let forwarded = ForwardedResponse {
            id: RequestId(9),
            result: Ok(response),
        };
        lines.push(format!(
            "response {}",
            hex(&encode_response(&forwarded).unwrap())
        ));
    }
    if std::env::var("CORELOG_UPDATE").is_ok_and(|value| value == "1") {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/peer/tests/layouts.txt");
        return std::fs::write(path, lines.join("\n") + "\n").unwrap();
    }
    let expected: Vec<&str> = include_str!("layouts.txt").lines().collect();
    assert!(
        lines == expected,
        "the wire format has changed. If the change is incompatible, raise `handshake::VERSIONS`. \
         `CORELOG_UPDATE=1` records the current encoding:\n{}",
        lines.join("\n")
    );
}
