//! Tests against a broker that disconnects, truncates responses, and sends invalid lengths and
//! unsolicited responses. The client must recover on both runtimes once the faults stop.
#![cfg(all(feature = "monoio", feature = "tokio"))]
#![allow(clippy::unwrap_used, clippy::panic)]

#[path = "../runtimes/mod.rs"]
mod runtimes;
mod share;

use std::future::{Future, poll_fn};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use corelog_client::batch::{BatchBuilder, BatchOptions};
use corelog_client::core::{
    ConsumerSettings, GroupSettings, ProducerRecord, ProducerSettings, StartAt,
};
use corelog_client::transport::{Client, ClientError, ClientSettings, Consumer, Producer, Runtime};
use corelog_client::wire::frame::{decode_request_header, encode_any_response, take_frame};
use corelog_client::wire::{
    AnyRequest, AnyResponse, ApiKey, ApiVersionsResponse, DecodeLimits, DeletableTopicResult,
    DeleteTopicsResponse, DescribeConfigsResponse, ErrorCode, FetchPartitionData, FetchResponse,
    FetchableTopicResponse, FindCoordinatorResponse, HeartbeatResponse, InitProducerIdResponse,
    JoinGroupResponse, JoinGroupResponseMember, LeaveGroupResponse, ListOffsetsPartitionResponse,
    ListOffsetsResponse, ListOffsetsTopicResponse, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchResponse,
    PartitionProduceResponse, ProduceResponse, Records, SyncGroupResponse, TopicProduceResponse,
    Uuid,
};

use runtimes::on_both_runtimes;

const TOPIC: &str = "t";
/// A topic with an id, which is gone by the time a deletion gets a response.
const DELETED_TOPIC: &str = "deleted";
const RECORDS: usize = 3;
const MEMBER: &str = "m";
/// The number of faults injected before the broker behaves correctly.
const FAULT_COUNT: usize = 3;

/// A fault that replaces a normal response.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Closes the connection without responding.
    Disconnect,
    /// Sends half of the response, then closes the connection.
    Truncated,
    /// Sends a valid header with an invalid body.
    GarbageBody,
    /// Sends a frame length of 2 GiB.
    HugeLength,
    NegativeLength,
    WrongCorrelationId,
    /// Sends the response twice.
    Duplicate,
    /// Keeps the connection open without responding.
    NoResponse,
    NotCoordinator,
    RebalanceInProgress,
    /// Omits all partitions from a ListOffsets response.
    MissingPartitions,
    /// Reports a throttle time, and stops reading for this many milliseconds.
    Throttle(u64),
}

const TRANSPORT_FAULTS: [Fault; 8] = [
    Fault::Disconnect,
    Fault::Truncated,
    Fault::GarbageBody,
    Fault::HugeLength,
    Fault::NegativeLength,
    Fault::WrongCorrelationId,
    Fault::Duplicate,
    Fault::NoResponse,
];

/// Starts a broker that runs until the process exits and injects `fault` into the first
/// `fault_count` requests of `target_api`. Returns its address.
fn serve(target_api: ApiKey, fault: Fault, fault_count: usize) -> String {
    let request_count = AtomicUsize::new(0);
    serve_with(move |api| {
        (api == target_api && request_count.fetch_add(1, Ordering::Relaxed) < fault_count)
            .then_some(fault)
    })
}

/// Like [`serve`], but calls `next_fault` before each response.
fn serve_with(next_fault: impl Fn(ApiKey) -> Option<Fault> + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let next_fault = Arc::new(next_fault);
    thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            let next_fault = next_fault.clone();
            // Disconnects are expected in these tests, so the result is ignored.
            thread::spawn(move || serve_connection(stream, address.port(), &*next_fault));
        }
    });
    address.to_string()
}

fn serve_connection(
    mut stream: TcpStream,
    port: u16,
    next_fault: impl Fn(ApiKey) -> Option<Fault>,
) -> io::Result<()> {
    let mut received = BytesMut::new();
    let mut chunk = [0; 4_096];
    loop {
        while let Some(frame) = take_frame(&mut received, 1 << 20).unwrap() {
            let (header, body) = decode_request_header(frame, DecodeLimits::REQUEST).unwrap();
            let request =
                AnyRequest::decode(header.api, header.version, body, DecodeLimits::REQUEST);
            let fault = next_fault(header.api);
            let response = match fault {
                Some(Fault::NotCoordinator) => not_coordinator_response(&request.unwrap()),
                Some(Fault::RebalanceInProgress) => AnyResponse::Heartbeat(HeartbeatResponse {
                    error_code: ErrorCode::REBALANCE_IN_PROGRESS,
                    ..HeartbeatResponse::default()
                }),
                Some(Fault::MissingPartitions) => AnyResponse::ListOffsets(Default::default()),
                Some(Fault::Throttle(_)) => throttled(valid_response(&request.unwrap(), port)),
                _ => valid_response(&request.unwrap(), port),
            };
            let encoded = encode_any_response(header.correlation_id, header.version, &response);
            let mut encoded = encoded.unwrap().into_bytes().to_vec();
            let half = encoded.len() / 2;
            match fault {
                None
                | Some(
                    Fault::NotCoordinator | Fault::RebalanceInProgress | Fault::MissingPartitions,
                ) => stream.write_all(&encoded)?,
                Some(Fault::Disconnect) => return Ok(()),
                Some(Fault::Truncated) => return stream.write_all(&encoded[..half]),
                Some(Fault::GarbageBody) => {
                    encoded[8..].fill(0xa5);
                    stream.write_all(&encoded)?;
                }
                Some(Fault::HugeLength) => {
                    encoded[..4].copy_from_slice(&i32::MAX.to_be_bytes());
                    stream.write_all(&encoded)?;
                }
                Some(Fault::NegativeLength) => {
                    encoded[..4].copy_from_slice(&i32::MIN.to_be_bytes());
                    stream.write_all(&encoded)?;
                }
                Some(Fault::WrongCorrelationId) => {
                    encoded[4..8].copy_from_slice(&i32::MAX.to_be_bytes());
                    stream.write_all(&encoded)?;
                }
                Some(Fault::Duplicate) => {
                    stream.write_all(&[&encoded[..], &encoded[..]].concat())?
                }
                Some(Fault::NoResponse) => {}
                Some(Fault::Throttle(muted_ms)) => {
                    stream.write_all(&encoded)?;
                    thread::sleep(Duration::from_millis(muted_ms));
                }
            }
        }
        match stream.read(&mut chunk)? {
            0 => return Ok(()),
            read => received.extend_from_slice(&chunk[..read]),
        }
    }
}

/// Models one topic with one partition, which holds a few records and accepts every batch.
fn valid_response(request: &AnyRequest, port: u16) -> AnyResponse {
    match request {
        AnyRequest::ApiVersions(_) => {
            AnyResponse::ApiVersions(ApiVersionsResponse::advertising(|_| true))
        }
        AnyRequest::Metadata(request)
            if request
                .topics
                .iter()
                .flatten()
                .any(|topic| topic.name.as_deref() == Some(DELETED_TOPIC)) =>
        {
            AnyResponse::Metadata(MetadataResponse {
                topics: vec![MetadataResponseTopic {
                    name: Some(DELETED_TOPIC.into()),
                    topic_id: Uuid([1; 16]),
                    ..MetadataResponseTopic::default()
                }],
                ..MetadataResponse::default()
            })
        }
        AnyRequest::DeleteTopics(request) => {
            assert_eq!(request.topics[0].topic_id, Uuid([1; 16]));
            AnyResponse::DeleteTopics(DeleteTopicsResponse {
                responses: vec![DeletableTopicResult {
                    error_code: ErrorCode::UNKNOWN_TOPIC_ID,
                    ..DeletableTopicResult::default()
                }],
                ..DeleteTopicsResponse::default()
            })
        }
        AnyRequest::Metadata(_) => AnyResponse::Metadata(MetadataResponse {
            brokers: vec![MetadataResponseBroker {
                node_id: 1,
                host: "127.0.0.1".into(),
                port: i32::from(port),
                rack: None,
            }],
            topics: vec![MetadataResponseTopic {
                name: Some(TOPIC.into()),
                partitions: vec![MetadataResponsePartition {
                    leader_id: 1,
                    ..MetadataResponsePartition::default()
                }],
                ..MetadataResponseTopic::default()
            }],
            ..MetadataResponse::default()
        }),
        AnyRequest::Fetch(request) => {
            let fetch_offset = request.topics[0].partitions[0].fetch_offset;
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for _ in 0..RECORDS {
                builder.append(1, None, Some(b"value"), &[]).unwrap();
            }
            let batch = builder.build().unwrap().freeze();
            if fetch_offset > 0 {
                thread::sleep(Duration::from_millis(10));
            }
            AnyResponse::Fetch(FetchResponse {
                responses: vec![FetchableTopicResponse {
                    topic: TOPIC.into(),
                    partitions: vec![FetchPartitionData {
                        high_watermark: RECORDS as i64,
                        records: if fetch_offset == 0 {
                            Records::from(batch)
                        } else {
                            Records::default()
                        },
                        ..FetchPartitionData::default()
                    }],
                    ..FetchableTopicResponse::default()
                }],
                ..FetchResponse::default()
            })
        }
        AnyRequest::InitProducerId(_) => AnyResponse::InitProducerId(InitProducerIdResponse {
            producer_id: 5,
            ..InitProducerIdResponse::default()
        }),
        AnyRequest::DescribeConfigs(_) => {
            AnyResponse::DescribeConfigs(DescribeConfigsResponse::default())
        }
        AnyRequest::Produce(_) => AnyResponse::Produce(ProduceResponse {
            responses: vec![TopicProduceResponse {
                name: TOPIC.into(),
                partition_responses: vec![PartitionProduceResponse::default()],
                ..TopicProduceResponse::default()
            }],
            ..ProduceResponse::default()
        }),
        other => group_response(other, port),
    }
}

/// Models a group in which the requester is the only member.
fn group_response(request: &AnyRequest, port: u16) -> AnyResponse {
    match request {
        AnyRequest::FindCoordinator(_) => AnyResponse::FindCoordinator(FindCoordinatorResponse {
            host: "127.0.0.1".into(),
            port: i32::from(port),
            ..FindCoordinatorResponse::default()
        }),
        AnyRequest::JoinGroup(request) => AnyResponse::JoinGroup(JoinGroupResponse {
            generation_id: 1,
            leader: MEMBER.into(),
            member_id: MEMBER.into(),
            members: vec![JoinGroupResponseMember {
                member_id: MEMBER.into(),
                metadata: request.protocols[0].metadata.clone(),
                ..JoinGroupResponseMember::default()
            }],
            ..JoinGroupResponse::default()
        }),
        AnyRequest::SyncGroup(request) => AnyResponse::SyncGroup(SyncGroupResponse {
            assignment: request.assignments[0].assignment.clone(),
            ..SyncGroupResponse::default()
        }),
        AnyRequest::Heartbeat(_) => AnyResponse::Heartbeat(HeartbeatResponse::default()),
        AnyRequest::OffsetFetch(_) => AnyResponse::OffsetFetch(OffsetFetchResponse::default()),
        AnyRequest::ListOffsets(_) => AnyResponse::ListOffsets(ListOffsetsResponse {
            topics: vec![ListOffsetsTopicResponse {
                name: TOPIC.into(),
                partitions: vec![ListOffsetsPartitionResponse {
                    offset: 0,
                    ..ListOffsetsPartitionResponse::default()
                }],
            }],
            ..ListOffsetsResponse::default()
        }),
        AnyRequest::OffsetCommit(_) => AnyResponse::OffsetCommit(OffsetCommitResponse::default()),
        AnyRequest::LeaveGroup(_) => AnyResponse::LeaveGroup(LeaveGroupResponse::default()),
        other => share::response(other),
    }
}

fn not_coordinator_response(request: &AnyRequest) -> AnyResponse {
    let error_code = ErrorCode::NOT_COORDINATOR;
    match request {
        AnyRequest::OffsetCommit(request) => AnyResponse::OffsetCommit(OffsetCommitResponse {
            topics: vec![OffsetCommitResponseTopic {
                name: request.topics[0].name.clone(),
                partitions: vec![OffsetCommitResponsePartition {
                    partition_index: 0,
                    error_code,
                }],
                ..OffsetCommitResponseTopic::default()
            }],
            ..OffsetCommitResponse::default()
        }),
        AnyRequest::LeaveGroup(_) => AnyResponse::LeaveGroup(LeaveGroupResponse {
            error_code,
            ..LeaveGroupResponse::default()
        }),
        other => panic!("unexpected request: {other:?}"),
    }
}

fn settings() -> ClientSettings {
    ClientSettings {
        connect_timeout_ms: 300,
        request_timeout_ms: 300,
        retry_backoff_ms: 1,
        ..ClientSettings::default()
    }
}

/// Timeouts are short only if the fault requires one, because a slow machine also triggers them.
fn settings_for(fault: Fault) -> ClientSettings {
    match fault {
        Fault::NoResponse => settings(),
        _ => ClientSettings {
            retry_backoff_ms: 1,
            ..ClientSettings::default()
        },
    }
}

/// Connects despite injected faults and short timeouts.
async fn connect<R: Runtime>(address: &str, settings: ClientSettings) -> Client<R> {
    for _ in 0..100 {
        if let Ok(client) = Client::connect(address, settings.clone()).await {
            return client;
        }
    }
    panic!("cannot connect to {address}");
}

fn consumer_settings() -> ConsumerSettings {
    ConsumerSettings {
        max_wait_ms: 10,
        retry_backoff_ms: 1,
        ..ConsumerSettings::default()
    }
}

on_both_runtimes!(failed_handshake_returns_error());
async fn failed_handshake_returns_error<R: Runtime>() {
    for fault in TRANSPORT_FAULTS {
        let address = serve(ApiKey::ApiVersions, fault, usize::MAX);
        let connected = Client::<R>::connect(&address, settings()).await;
        let error = connected.expect_err(&format!("{fault:?}"));
        let expected = matches!(
            error,
            ClientError::Disconnected { .. }
                | ClientError::Protocol { .. }
                | ClientError::Timeout { .. }
        );
        assert!(expected, "{fault:?}: {error}");
    }
}

on_both_runtimes!(consumer_recovers_from_every_fault());
async fn consumer_recovers_from_every_fault<R: Runtime>() {
    for fault in TRANSPORT_FAULTS {
        for target_api in [ApiKey::Fetch, ApiKey::Metadata] {
            let address = serve(target_api, fault, FAULT_COUNT);
            let client = connect::<R>(&address, settings_for(fault)).await;
            let mut consumer = Consumer::new(client, consumer_settings());
            consumer.assign(TOPIC, 0, StartAt::Offset(0)).await.unwrap();
            let mut records = 0;
            while records < RECORDS {
                let read = consumer.next(10_000).await;
                let batch =
                    read.unwrap_or_else(|error| panic!("{fault:?} on {target_api:?}: {error}"));
                records += batch.map_or(0, |batch| batch.records.len());
            }
            assert_eq!(records, RECORDS, "{fault:?} on {target_api:?}");
        }
    }
}

// Models a lost controller quorum: partitions still have leaders, but producer ids cannot be
// allocated.
on_both_runtimes!(records_are_enqueued_without_producer_id());
async fn records_are_enqueued_without_producer_id<R: Runtime>() {
    let address = serve(ApiKey::InitProducerId, Fault::Disconnect, usize::MAX);
    let client = connect::<R>(&address, settings()).await;
    let producer = Producer::start(client, ProducerSettings::default());
    let record = ProducerRecord {
        value: Some(b"value"),
        timeout_ms: Some(5_000),
        ..ProducerRecord::to(TOPIC)
    };
    assert!(producer.enqueue(&record).await.is_ok());
}

on_both_runtimes!(group_member_recovers_from_every_fault());
async fn group_member_recovers_from_every_fault<R: Runtime>() {
    let target_apis = [
        ApiKey::FindCoordinator,
        ApiKey::JoinGroup,
        ApiKey::SyncGroup,
        ApiKey::OffsetFetch,
        ApiKey::OffsetCommit,
    ];
    for (fault, target_api) in TRANSPORT_FAULTS
        .iter()
        .flat_map(|fault| target_apis.map(|target_api| (*fault, target_api)))
    {
        let address = serve(target_api, fault, FAULT_COUNT);
        let mut consumer = member::<R>(&address, settings_for(fault)).await;
        // A malformed coordinator response returns an error, and the next call recovers.
        let mut errors = 0;
        let mut records = 0;
        while records < RECORDS || consumer.commit().await.is_err() {
            match consumer.next(10).await {
                Ok(batch) => records += batch.map_or(0, |batch| batch.records.len()),
                Err(_) => errors += 1,
            }
            assert!(errors <= FAULT_COUNT, "{fault:?} on {target_api:?}");
        }
    }
}

on_both_runtimes!(member_waits_for_a_broker_that_fails_after_the_assignment());
async fn member_waits_for_a_broker_that_fails_after_the_assignment<R: Runtime>() {
    let is_assigned = AtomicBool::new(false);
    let lookups = AtomicUsize::new(0);
    let address = serve_with(move |api| {
        let is_assigned = is_assigned.fetch_or(api == ApiKey::SyncGroup, Ordering::Relaxed);
        let is_lookup = is_assigned && api == ApiKey::Metadata;
        (is_lookup && lookups.fetch_add(1, Ordering::Relaxed) < FAULT_COUNT)
            .then_some(Fault::Disconnect)
    });
    let mut consumer = member::<R>(&address, settings_for(Fault::Disconnect)).await;
    while consumer.next(10).await.unwrap().is_none() {}
}

on_both_runtimes!(deletion_is_resent_with_the_topic_id());
async fn deletion_is_resent_with_the_topic_id<R: Runtime>() {
    let address = serve(ApiKey::DeleteTopics, Fault::Disconnect, 1);
    let mut client = Client::<R>::connect(&address, settings_for(Fault::Disconnect))
        .await
        .unwrap();
    client.delete_topic(DELETED_TOPIC).await.unwrap();
    client.delete_topic(DELETED_TOPIC).await.unwrap_err();
}

on_both_runtimes!(commit_and_leave_follow_coordinator_change());
async fn commit_and_leave_follow_coordinator_change<R: Runtime>() {
    for fault in [Fault::Disconnect, Fault::NotCoordinator] {
        for target_api in [ApiKey::OffsetCommit, ApiKey::LeaveGroup] {
            let mut consumer =
                member::<R>(&serve(target_api, fault, FAULT_COUNT), settings_for(fault)).await;
            while consumer.next(10).await.unwrap().is_none() {}
            consumer.commit().await.unwrap();
            consumer.leave().await.unwrap();
            assert_eq!(consumer.positions().count(), 0);
        }
    }
}

on_both_runtimes!(heartbeat_response_during_commit_starts_rebalance());
async fn heartbeat_response_during_commit_starts_rebalance<R: Runtime>() {
    #[derive(Default)]
    struct Script {
        is_rebalancing: AtomicBool,
        withholds_heartbeats: AtomicBool,
        rejected_heartbeats: AtomicUsize,
    }
    let script = Arc::new(Script::default());
    let broker = script.clone();
    let address = serve_with(move |api| {
        if api == ApiKey::JoinGroup {
            broker.is_rebalancing.store(false, Ordering::SeqCst);
        }
        if api != ApiKey::Heartbeat || !broker.is_rebalancing.load(Ordering::SeqCst) {
            return None;
        }
        while broker.withholds_heartbeats.load(Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(1));
        }
        broker.rejected_heartbeats.fetch_add(1, Ordering::SeqCst);
        Some(Fault::RebalanceInProgress)
    });
    let mut consumer = member::<R>(&address, ClientSettings::default()).await;
    while consumer.next(10).await.unwrap().is_none() {}
    script.withholds_heartbeats.store(true, Ordering::SeqCst);
    script.is_rebalancing.store(true, Ordering::SeqCst);
    // Heartbeat responses arrive only while the member commits.
    while script.is_rebalancing.load(Ordering::SeqCst) {
        script.withholds_heartbeats.store(false, Ordering::SeqCst);
        consumer.commit().await.unwrap();
        script.withholds_heartbeats.store(true, Ordering::SeqCst);
        consumer.next(0).await.unwrap();
        // A heartbeat may time out on an overloaded machine, so more than one is allowed.
        let rejected = script.rejected_heartbeats.load(Ordering::SeqCst);
        assert!(rejected < 20, "the member ignores heartbeat responses");
    }
}

on_both_runtimes!(partition_missing_from_offsets_is_an_error());
async fn partition_missing_from_offsets_is_an_error<R: Runtime>() {
    let address = serve(ApiKey::ListOffsets, Fault::MissingPartitions, usize::MAX);
    let client = Client::<R>::connect(&address, ClientSettings::default()).await;
    let error = client.unwrap().partition_offsets(TOPIC).await.unwrap_err();
    assert!(error.to_string().contains("offsets of t/0"), "{error}");
}

on_both_runtimes!(producer_id_failure_reports_its_cause());
async fn producer_id_failure_reports_its_cause<R: Runtime>() {
    let address = serve(ApiKey::InitProducerId, Fault::GarbageBody, usize::MAX);
    let client = Client::<R>::connect(&address, ClientSettings::default()).await;
    let producer = Producer::start(client.unwrap(), ProducerSettings::default());
    let error = producer
        .publish(&ProducerRecord::to(TOPIC))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("InitProducerId"), "{error}");
}

on_both_runtimes!(consumer_joins_despite_infrequent_polls());
async fn consumer_joins_despite_infrequent_polls<R: Runtime>() {
    let address = serve(ApiKey::Fetch, Fault::Disconnect, 0);
    let mut consumer = member::<R>(&address, ClientSettings::default()).await;
    let mut polls = 0;
    while consumer.positions().next().is_none() {
        // Each poll completes a round trip. Heartbeats must displace neither OffsetFetch nor ListOffsets.
        assert!(polls < 15, "{consumer:?}");
        assert!(consumer.next(0).await.unwrap().is_none());
        // Sleep past the coordinator timeout.
        R::sleep_until(Instant::now() + Duration::from_millis(1_100)).await;
        polls += 1;
    }
}

on_both_runtimes!(broker_discovery_survives_repeated_cancellation());
async fn broker_discovery_survives_repeated_cancellation<R: Runtime>() {
    // The first bootstrap address never responds.
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let live = serve(ApiKey::Fetch, Fault::Disconnect, 0);
    let bootstrap = format!("{},{live}", unresponsive.local_addr().unwrap());
    let mut client = connect::<R>(&bootstrap, settings()).await;
    let mut waits = 0;
    let mut responses = 0;
    while responses < 3 {
        assert!(waits < 60, "{client:?}");
        let wait_ms = [0, 100][waits % 2];
        let mut timeout = pin!(R::sleep_until(
            Instant::now() + Duration::from_millis(wait_ms)
        ));
        let mut refresh = pin!(client.refresh_metadata(None));
        responses += poll_fn(|context| match refresh.as_mut().poll(context) {
            Poll::Ready(response) => Poll::Ready(usize::from(response.is_ok())),
            Poll::Pending => timeout.as_mut().poll(context).map(|()| 0),
        })
        .await;
        waits += 1;
    }
}

async fn member<R: Runtime>(address: &str, settings: ClientSettings) -> Consumer<R> {
    let client = connect::<R>(address, settings).await;
    let mut consumer = Consumer::new(client, consumer_settings());
    let group = GroupSettings {
        rebalance_timeout_ms: 1,
        retry_backoff_ms: 1,
        heartbeat_interval_ms: 100,
        ..GroupSettings::new("g", &[TOPIC])
    };
    consumer.join(group, StartAt::Earliest);
    consumer
}

on_both_runtimes!(producer_recovers_from_every_fault());
async fn producer_recovers_from_every_fault<R: Runtime>() {
    for fault in TRANSPORT_FAULTS {
        let address = serve(ApiKey::Produce, fault, FAULT_COUNT);
        let client = connect::<R>(&address, settings()).await;
        let producer_settings = ProducerSettings {
            retry_backoff_ms: 1,
            request_timeout_ms: 10,
            ..ProducerSettings::default()
        };
        let producer = Producer::start(client, producer_settings);
        let record = ProducerRecord {
            value: Some(b"value"),
            ..ProducerRecord::to(TOPIC)
        };
        let outcome = producer.publish(&record).await;
        assert!(outcome.is_ok(), "{fault:?}: {outcome:?}");
    }
}

/// Reports a throttle time that no test outlasts, so a client that also waits for it fails.
fn throttled(mut response: AnyResponse) -> AnyResponse {
    let throttle_time_ms = match &mut response {
        AnyResponse::Produce(response) => &mut response.throttle_time_ms,
        AnyResponse::Fetch(response) => &mut response.throttle_time_ms,
        AnyResponse::Metadata(response) => &mut response.throttle_time_ms,
        _ => return response,
    };
    *throttle_time_ms = 300_000;
    response
}

on_both_runtimes!(throttling_causes_no_timeout_and_no_extra_delay());
async fn throttling_causes_no_timeout_and_no_extra_delay<R: Runtime>() {
    for target in [ApiKey::Metadata, ApiKey::Produce, ApiKey::Fetch] {
        // A stalled machine can exceed a short timeout. A client that ignores throttling exceeds both.
        if !matches!(
            connections_under_throttling::<R>(target, 1_000).await,
            Ok(2)
        ) {
            let connections = connections_under_throttling::<R>(target, 15_000).await;
            assert_eq!(connections.unwrap(), 2, "{target:?}");
        }
    }
}

/// Throttles `target` for longer than the request timeout and counts the client's connections. A timeout
/// adds one to those for metadata and for the leader.
async fn connections_under_throttling<R: Runtime>(
    target: ApiKey,
    timeout_ms: u64,
) -> Result<usize, ClientError> {
    let muted_ms = timeout_ms * 3 / 2;
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = connections.clone();
    let is_first = AtomicBool::new(true);
    let address = serve_with(move |api| {
        counter.fetch_add(usize::from(api == ApiKey::ApiVersions), Ordering::Relaxed);
        (api == target && is_first.swap(false, Ordering::Relaxed))
            .then_some(Fault::Throttle(muted_ms))
    });
    let settings = ClientSettings {
        request_timeout_ms: timeout_ms,
        ..ClientSettings::default()
    };
    let client = Client::<R>::connect(&address, settings).await?;
    if target == ApiKey::Fetch {
        let settings = ConsumerSettings {
            max_wait_ms: 0,
            ..ConsumerSettings::default()
        };
        let mut consumer = Consumer::new(client, settings);
        consumer.assign(TOPIC, 0, StartAt::Offset(0)).await?;
        assert!(consumer.next(60_000).await?.is_some());
        assert!(consumer.next(muted_ms).await?.is_none());
    } else {
        let settings = ProducerSettings {
            request_timeout_ms: 0,
            batch_bytes_max: 1,
            ..ProducerSettings::default()
        };
        let producer = Producer::start(client, settings);
        // Some requests are in flight when the throttling starts, and others follow.
        let mut deliveries = Vec::new();
        for _ in 0..10 {
            deliveries.push(producer.enqueue(&ProducerRecord::to(TOPIC)).await?);
        }
        for delivery in deliveries {
            delivery.await?;
        }
    }
    Ok(connections.load(Ordering::Relaxed))
}
