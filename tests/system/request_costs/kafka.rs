//! The cost of Kafka requests. They are derived from the API table and the schemas, so that a new API
//! or field is covered too. `CORELOG_LONG=1` sends the most entries that an array may have.

mod generator;
mod resources;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::tenant::limits::{ACL_FILTERS_MAX, ACLS_PER_CHANGE_MAX};
use corelog_tests::access::Access;
use corelog_wire::frame::RequestHeader;
use corelog_wire::schema::measure;
use corelog_wire::*;

use self::generator::{Extreme, Names, Schema};
use self::resources::{Resources, padded};
use super::{ADMIN, BUDGET_BYTES, Cost, Fixture, NOBODY, TOPIC};
use crate::security::authorization::message;

/// The memory that the broker reserves for each entry of a request.
const ENTRY_BYTES: u64 = 512;

/// The work units of one authorization.
const CHECK_WORK: u64 = 16;

const LIMITS: DecodeLimits = DecodeLimits::REQUEST;

fn is_long() -> bool {
    std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1")
}

/// Every API, with those that end the transaction or delete something at the end.
fn schemas() -> Vec<Schema> {
    let mut apis = Vec::from_iter(API_VERSIONS.iter().map(|range| range.api));
    apis.sort_by_key(|api| {
        (
            deletes(*api),
            matches!(api, ApiKey::EndTxn | ApiKey::DeleteTopics),
        )
    });
    apis.into_iter().flat_map(Schema::covering).collect()
}

fn deletes(api: ApiKey) -> bool {
    api.name().contains("Delete")
}

/// The number of entries in the longest array of a request that is within the limits.
fn entries(api: ApiKey, path: &[&str]) -> usize {
    match (api, path) {
        // The broker paces these changes to the metadata.
        (ApiKey::CreateTopics | ApiKey::AlterUserScramCredentials, [_]) => 32,
        (ApiKey::CreateAcls, _) => ACLS_PER_CHANGE_MAX,
        (ApiKey::DeleteAcls, _) => ACL_FILTERS_MAX,
        // Nested arrays of one entry each count against the total.
        _ if is_long() => LIMITS.array_elements_max - 2,
        _ => 1_500,
    }
}

/// Sends generated requests as one user.
struct Client<'a> {
    fixture: &'a Fixture,
    access: Access,
    socket: Option<TcpStream>,
}

impl<'a> Client<'a> {
    fn new(fixture: &'a Fixture, access: Access) -> Self {
        Self {
            fixture,
            access,
            socket: None,
        }
    }

    /// Returns the body of the response, or `None` if the broker closed the connection.
    fn send(&mut self, schema: &Schema, body: &Bytes) -> (Option<Bytes>, Cost) {
        let mut socket = self.socket.take().unwrap_or_else(|| {
            let connection = self.fixture.secured.kafka(0, &self.access);
            connection
                .set_read_timeout(Duration::from_secs(300))
                .unwrap();
            connection.into_socket().unwrap()
        });
        let (response, cost) = self.fixture.measure(|| exchange(&mut socket, schema, body));
        // A failed login closes the connection after its response.
        if response.is_ok() && schema.api != ApiKey::SaslHandshake {
            self.socket = Some(socket);
        }
        if let Err(error) = &response {
            assert_ne!(
                error.kind(),
                io::ErrorKind::WouldBlock,
                "{:?} has no response",
                schema.api
            );
        }
        (response.ok(), cost)
    }
}

fn exchange(socket: &mut TcpStream, schema: &Schema, body: &Bytes) -> io::Result<Bytes> {
    let Schema { api, version, .. } = *schema;
    // The frame of a login has a lower limit.
    let client_id_bytes = if api == ApiKey::SaslHandshake {
        1
    } else {
        STRING_BYTES_MAX
    };
    let header = RequestHeader {
        api,
        version,
        correlation_id: 1,
        client_id: Some(padded("", client_id_bytes).into()),
    };
    let mut writer = Writer::frame();
    header.encode(&mut writer);
    let mut frame = Vec::from(writer.finish().unwrap().into_bytes());
    frame.extend_from_slice(body);
    let length = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    socket.write_all(&frame)?;

    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut response)?;
    let header_bytes = 4 + api.response_header_version(version) as usize;
    Ok(Bytes::from(response).slice(header_bytes..))
}

/// The number of requests that were rejected for each limit.
fn rejections(fixture: &Fixture) -> BTreeMap<String, u64> {
    let metrics = fixture.secured.metrics(0);
    let samples = metrics.lines().filter_map(|line| {
        let (_, rest) = line
            .strip_prefix("corelog_admission_rejections_total")?
            .split_once("reason=\"kafka_")?;
        let (limit, count) = rest.split_once("\"} ")?;
        Some((limit.to_owned(), count.parse().unwrap()))
    });
    samples.collect()
}

/// Reports an error in the response to the admin's request for existing resources. Such a request has
/// ended early, so its API needs other field values in `resources.rs`.
fn unexpected_error(schema: &Schema, response: Bytes) -> Option<String> {
    let Schema { api, version, .. } = *schema;
    let expected = match api {
        // Only for operators.
        ApiKey::AlterClientQuotas
        | ApiKey::AlterPartitionReassignments
        | ApiKey::AlterReplicaLogDirs
        | ApiKey::DescribeQuorum
        | ApiKey::ElectLeaders => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        ApiKey::SaslHandshake => ErrorCode::UNSUPPORTED_SASL_MECHANISM,
        ApiKey::SaslAuthenticate => ErrorCode::ILLEGAL_SASL_STATE,
        // The member stays, so that later requests describe it.
        ApiKey::LeaveGroup => ErrorCode::UNKNOWN_MEMBER_ID,
        ApiKey::DeleteGroups => ErrorCode::NON_EMPTY_GROUP,
        // The newer version has deleted the topic.
        ApiKey::DeleteTopics => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        // The fixture has no hanging transaction, quota entity, payload or mirror.
        ApiKey::WriteTxnMarkers => ErrorCode::INVALID_TXN_STATE,
        ApiKey::DescribeClientQuotas => ErrorCode::UNSUPPORTED_VERSION,
        ApiKey::LocateObject | ApiKey::GrowMirror | ApiKey::AppendMirror => {
            ErrorCode::INVALID_REQUEST
        }
        _ => ErrorCode::NONE,
    };
    let response = AnyResponse::decode(api, version, response, DecodeLimits::RESPONSE);
    let text = format!("{:?}", response.unwrap());
    let mut codes = text.split("error_code: ").skip(1);
    let code =
        codes.find(|code| !code.starts_with("NONE") && !code.starts_with(expected.name()))?;
    Some(format!("{api:?} v{version} fails with {code:.200}"))
}

fn check_requests_within_limits(user: &str) {
    let fixture = &Fixture::start();
    let resources = Resources::create(fixture);
    let mut client = Client::new(fixture, fixture.secured.user(user));
    let is_admin = user == ADMIN;
    let mut failures = Vec::new();
    let mut has_read_back = false;
    for schema in schemas() {
        let Schema { api, version, .. } = schema;
        if deletes(api) && !std::mem::replace(&mut has_read_back, true) {
            fixture.read_back();
        }
        let arrays = schema.arrays.iter();
        let arrays = arrays.map(|path| Extreme::Entries(path.clone(), entries(api, path)));
        for extreme in [Extreme::Contents].into_iter().chain(arrays) {
            for names in [Names::Existing, Names::Repeated, Names::Unique] {
                if names == Names::Unique && matches!(extreme, Extreme::Contents) {
                    continue;
                }
                let body = schema.request(&resources, names, &extreme);
                let size = measure(api, version, body.clone(), usize::MAX).unwrap();

                let (response, cost) = client.send(&schema, &body);
                let is_plain = names == Names::Existing && matches!(extreme, Extreme::Contents);
                if let Some(response) = response.clone().filter(|_| is_plain && is_admin) {
                    failures.extend(unexpected_error(&schema, response));
                }
                let outcome = match response {
                    None if api != ApiKey::SaslHandshake => {
                        Err("the connection was closed".to_owned())
                    }
                    _ => cost.check_charged(body.len(), ENTRY_BYTES * size.entries as u64),
                };
                if let Err(failure) = outcome {
                    failures.push(format!(
                        "{api:?} v{version}, {names:?}, {extreme:?}: {failure}"
                    ));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(rejections(fixture), BTreeMap::new());
    fixture.read_back();
}

#[test]
fn requests_of_a_user_without_rights_cost_what_they_send() {
    check_requests_within_limits(NOBODY);
}

#[test]
fn requests_of_a_tenant_admin_cost_what_they_send() {
    check_requests_within_limits(ADMIN);
}

/// What the tenant has stored, as far as its lists show.
fn stored_state(fixture: &Fixture) -> String {
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    let topics = kafka
        .request(&MetadataRequest::default(), 9)
        .unwrap()
        .topics;
    let groups = kafka
        .request(&ListGroupsRequest::default(), 5)
        .unwrap()
        .groups;
    let transactions = kafka
        .request(&ListTransactionsRequest::default(), 0)
        .unwrap();
    let mut state = format!("{topics:?} {:?}", transactions.transaction_states);
    for name in topics.iter().filter_map(|topic| topic.name.as_ref()) {
        state += &kafka.fetch(name, 0, 0).unwrap().high_watermark.to_string();
    }
    for group in groups {
        let request = message!(OffsetFetchRequest {
            group_id: group.group_id.clone()
        });
        state += &format!("{group:?} {:?}", kafka.request(&request, 7).unwrap().topics);
    }
    state + &fixture.secured.get(ADMIN, "/v1/users").to_string()
}

#[test]
fn request_over_a_limit_names_it_and_changes_nothing() {
    let fixture = Fixture::start();
    let resources = Resources::create(&fixture);
    let before = stored_state(&fixture);
    let mut clients =
        [fixture.admin(), fixture.nobody()].map(|access| Client::new(&fixture, access));
    let mut expected: BTreeMap<String, u64> = BTreeMap::new();
    for schema in schemas() {
        let Schema { api, version, .. } = schema;
        for (path, bytes_max) in &schema.strings {
            if *bytes_max == STRING_BYTES_MAX && !schema.encoding().flexible {
                continue;
            }
            let extreme = Extreme::String(path.clone(), bytes_max + 1);
            let body = schema.request(&resources, Names::Existing, &extreme);
            for client in &mut clients {
                let case = format!("{api:?} v{version}, {path:?}");
                let (response, cost) = client.send(&schema, &body);
                cost.check(body.len()).expect(&case);
                *expected.entry("string_bytes".into()).or_default() += 1;
                let Some(response) = response else {
                    // No response can repeat a string that the protocol cannot encode.
                    assert_eq!(*bytes_max, STRING_BYTES_MAX, "{case} has no response");
                    continue;
                };
                let response = AnyResponse::decode(api, version, response, DecodeLimits::RESPONSE);
                let text = format!("{:?}", response.expect(&case));
                assert!(text.contains("error_code: INVALID_"), "{case}: {text}");
                let names_limit = text.contains(&format!("the limit of {bytes_max}"));
                assert!(
                    names_limit || !text.contains("error_message: Some"),
                    "{case}: {text}"
                );
            }
        }
    }
    // The limits on entries do not depend on the array, and such requests are slow to generate.
    for (index, schema) in schemas().iter().enumerate() {
        let is_selected = is_long() || index % 8 == 0;
        for path in schema.arrays.iter().filter(|_| is_selected) {
            let case = format!("{:?} v{}, {path:?}", schema.api, schema.version);
            let extreme = Extreme::Entries(path.clone(), LIMITS.array_elements_max + 1);
            let body = schema.request(&resources, Names::Repeated, &extreme);
            let size = measure(schema.api, schema.version, body.clone(), usize::MAX).unwrap();
            let (response, cost) = clients[0].send(schema, &body);
            cost.check_charged(body.len(), ENTRY_BYTES * size.entries as u64)
                .expect(&case);
            let limit = size.exceeded.unwrap();
            assert!(
                response.is_some() || matches!(limit, Limit::RequestEntries { .. }),
                "{case} has no response"
            );
            *expected
                .entry(limit.label().replace("kafka_", ""))
                .or_default() += 1;
        }
    }
    assert_eq!(rejections(&fixture), expected);
    assert!(fixture.secured.logs().contains("kafka_string_bytes"));
    assert_eq!(stored_state(&fixture), before);
    fixture.read_back();
}

#[test]
fn request_with_too_many_entries_is_rejected_before_it_is_decoded() {
    let fixture = Fixture::start();
    let topic = message!(OffsetFetchRequestTopic {
        partition_indexes: vec![0; LIMITS.array_elements_max]
    });
    let request = message!(OffsetFetchRequest {
        topics: vec![topic; LIMITS.elements_total_max / LIMITS.array_elements_max]
    });
    let mut kafka = fixture.secured.kafka(0, &fixture.nobody());
    let (response, cost) = fixture.measure(|| kafka.request(&request, 7).unwrap());
    assert_eq!(response.error_code, ErrorCode::INVALID_REQUEST);
    cost.check(0).unwrap();
    assert_eq!(
        rejections(&fixture),
        BTreeMap::from([("request_entries".into(), 1)])
    );
}

#[test]
fn requests_yield_while_they_authorize_their_topics() {
    const TOPICS: usize = 10_000;
    let fixture = Fixture::start();
    let resources = Resources::create(&fixture);
    let mut client = Client::new(&fixture, fixture.admin());
    for (api, path, names) in [
        (ApiKey::OffsetCommit, vec!["topics"], Names::Alternating),
        (
            ApiKey::OffsetFetch,
            vec!["groups", "topics"],
            Names::Alternating,
        ),
        (ApiKey::OffsetDelete, vec!["topics"], Names::Alternating),
        (
            ApiKey::AddPartitionsToTxn,
            vec!["topics"],
            Names::Alternating,
        ),
        (ApiKey::TxnOffsetCommit, vec!["topics"], Names::Alternating),
        (ApiKey::Fetch, vec!["topics"], Names::Alternating),
        (ApiKey::Metadata, vec!["topics"], Names::Unique),
        (
            ApiKey::DescribeTopicPartitions,
            vec!["topics"],
            Names::Unique,
        ),
    ] {
        let schema = &Schema::covering(api)[0];
        let body = schema.request(&resources, names, &Extreme::Entries(path, TOPICS));
        let (response, cost) = client.send(schema, &body);
        assert!(response.is_some(), "{api:?}");

        assert!(
            cost.poll_work_max < CHECK_WORK * TOPICS as u64,
            "{api:?}: {cost:?}"
        );
    }
}

#[test]
fn unread_descriptions_wait_for_the_memory_budget() {
    const CONNECTIONS: usize = 96;
    let fixture = Fixture::start();
    let resources = Resources::create(&fixture);
    let schema = &Schema::covering(ApiKey::DescribeGroups)[0];
    let body = schema.request(&resources, Names::Existing, &Extreme::Contents);
    let request = DescribeGroupsRequest::decode(body, schema.version, LIMITS).unwrap();
    let mut connections =
        Vec::from_iter((0..CONNECTIONS).map(|_| fixture.secured.kafka(0, &fixture.admin())));
    let waits = || fixture.secured.counter("corelog_memory_budget_waits_total");
    let waits_before = waits();
    // Each response has 1 MiB, and together they exceed what the sockets can buffer.
    for connection in &mut connections {
        for _ in 0..16 {
            connection.send(&request, schema.version).unwrap();
        }
    }
    corelog_tests::wait::until("a response to wait", || waits() > waits_before);

    // Small responses need no reservation, and closed connections release theirs.
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    kafka.request(&MetadataRequest::default(), 9).unwrap();
    drop(connections);
    let described = kafka.request(&request, schema.version).unwrap();
    assert_eq!(described.groups[0].members.len(), 1);
}

/// Sends `request` on many connections at once, and checks that they share the memory budget.
fn check_concurrent<R: Request + Sync>(
    fixture: &Fixture,
    access: &Access,
    request: &R,
    version: i16,
) {
    const CONNECTIONS: usize = 64;
    let connections = Vec::from_iter((0..CONNECTIONS).map(|_| fixture.secured.kafka(0, access)));
    let ((), cost) = fixture.measure(|| {
        std::thread::scope(|scope| {
            for mut connection in connections {
                connection
                    .set_read_timeout(Duration::from_secs(300))
                    .unwrap();
                scope.spawn(move || drop(connection.request(request, version).unwrap()));
            }
        });
    });
    assert!(cost.peak_bytes < BUDGET_BYTES / 3, "{:?}: {cost:?}", R::API);
}

#[test]
fn concurrent_requests_share_the_memory_budget() {
    const PARTITIONS: i32 = 256;
    let fixture = Fixture::start();
    fixture
        .secured
        .create_topic(ADMIN, "wide", PARTITIONS as usize);

    let partitions = vec![ListOffsetsPartition::default(); 1_000];
    let topic = message!(ListOffsetsTopic {
        name: "wide",
        partitions: partitions
    });
    let lookup = message!(ListOffsetsRequest { topics: [topic] });
    check_concurrent(&fixture, &fixture.nobody(), &lookup, 1);

    let partitions = (0..PARTITIONS).map(|index| {
        message!(OffsetCommitRequestPartition {
            partition_index: index
        })
    });
    let topic = message!(OffsetCommitRequestTopic {
        name: "wide",
        partitions: Vec::from_iter(partitions)
    });
    let commit = message!(OffsetCommitRequest {
        group_id: padded("", NAME_BYTES_MAX),
        topics: [topic]
    });
    check_concurrent(&fixture, &fixture.admin(), &commit, 8);
}

#[test]
fn waiting_fetches_do_not_block_other_requests() {
    const ENTRIES: usize = 20_000;
    let fixture = Fixture::start();
    let partitions = vec![FetchPartition::default(); ENTRIES];
    let topic = message!(FetchTopic {
        topic: TOPIC,
        partitions: partitions
    });
    let fetch = message!(FetchRequest {
        max_wait_ms: 300_000,
        min_bytes: 1,
        topics: [topic]
    });
    let waits = || fixture.secured.counter("corelog_memory_budget_waits_total");
    let waits_before = waits();
    let count = BUDGET_BYTES / 4 / (ENTRY_BYTES * ENTRIES as u64) + 2;
    let mut consumers =
        Vec::from_iter((0..count).map(|_| fixture.secured.kafka(0, &fixture.admin())));
    for consumer in &mut consumers {
        consumer.send(&fetch, 4).unwrap();
    }
    corelog_tests::wait::until("a fetch to wait for memory", || waits() > waits_before);

    let partitions = vec![PartitionProduceData::default(); 2_000];
    let topic = message!(TopicProduceData {
        name: "unknown",
        partition_data: partitions
    });
    let produce = message!(ProduceRequest {
        acks: -1_i16,
        topic_data: [topic]
    });
    fixture
        .secured
        .kafka(0, &fixture.admin())
        .request(&produce, 8)
        .unwrap();
    fixture.secured.get(ADMIN, "/v1/topics");
}
