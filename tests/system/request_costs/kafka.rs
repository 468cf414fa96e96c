//! The cost of Kafka requests. They are derived from the API table and the schemas, so that a new API
//! or field is covered too. `CORELOG_LONG=1` sends the most entries that an array may have.

mod acknowledgments;
mod generator;
mod resources;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::tenant::limits::{ACL_FILTERS_MAX, ACLS_PER_CHANGE_MAX};
use corelog_harness::access::Access;
use corelog_harness::object_store::directory_arguments;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::message;
use corelog_wire::frame::{RequestHeader, encode_request};
use corelog_wire::schema::measure;
use corelog_wire::*;

use self::generator::{Extreme, Names, Schema};
use self::resources::{Resources, first_error, longest_id, padded};
use super::{ADMIN, BUDGET_BYTES, Cost, Fixture, NOBODY, PIPELINED_REQUESTS, TOPIC};
use crate::is_long;
use crate::security::Setup;

/// The memory that the broker reserves for each entry of a request.
const ENTRY_BYTES: u64 = 512;

/// How often the broker reserves the group id for each entry of a request that changes offsets.
const GROUP_ID_COPIES: u64 = 10;

/// The most protocols that a member may have.
const PROTOCOLS_MAX: usize = 64;

/// The work units of one authorization.
const CHECK_WORK: u64 = 16;

const LIMITS: DecodeLimits = DecodeLimits::REQUEST;

/// The number of partitions that a valid request names at most.
fn wide_partitions() -> usize {
    if is_long() { 1_000 } else { 64 }
}

/// Every API, with those that delete something at the end. Those that use the transaction are adjacent, because all
/// requests together can take longer than its timeout.
fn schemas() -> Vec<Schema> {
    let mut apis = Vec::from_iter(API_VERSIONS.iter().map(|range| range.api));
    apis.sort_by_key(|api| {
        (
            deletes(*api),
            uses_transaction(*api),
            matches!(api, ApiKey::EndTxn | ApiKey::DeleteTopics),
        )
    });
    apis.into_iter().flat_map(Schema::covering).collect()
}

fn uses_transaction(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::AddPartitionsToTxn
            | ApiKey::AddOffsetsToTxn
            | ApiKey::TxnOffsetCommit
            | ApiKey::DescribeTransactions
            | ApiKey::ListTransactions
            | ApiKey::EndTxn
    )
}

fn deletes(api: ApiKey) -> bool {
    api.name().contains("Delete")
}

/// The number of entries in the longest array of a request that is within the limits.
fn entries(api: ApiKey, path: &[&str], names: Names) -> usize {
    match (api, path) {
        // The broker paces these changes to the metadata.
        (ApiKey::CreateTopics | ApiKey::AlterUserScramCredentials, [_]) => 32,
        (ApiKey::JoinGroup, _) => PROTOCOLS_MAX,
        (ApiKey::CreateAcls, _) => ACLS_PER_CHANGE_MAX,
        (ApiKey::DeleteAcls, _) => ACL_FILTERS_MAX,
        // More of the longest names would exceed the size of a frame.
        _ if is_long() && names == Names::Existing => 16_000,
        // Nested arrays of one entry each count against the total.
        _ if is_long() => LIMITS.array_elements_max - 2,
        _ => 1_500,
    }
}

/// One request of an API that is within the limits.
#[derive(Debug)]
struct Case {
    names: Names,
    extreme: Extreme,
}

impl Case {
    /// The requests of a schema, for a topic with `partitions`.
    fn all(schema: &Schema, partitions: usize) -> Vec<Self> {
        let mut cases = Vec::from([Names::Existing, Names::Repeated].map(|names| Self {
            names,
            extreme: Extreme::Contents,
        }));
        for path in &schema.arrays {
            if let [.., "partitions" | "partition_data" | "partition_indexes"] = path[..] {
                cases.push(Self {
                    names: Names::Partitions,
                    extreme: Extreme::Entries(path.clone(), partitions),
                });
            }
            for names in [Names::Existing, Names::Repeated, Names::Unique] {
                let extreme = Extreme::Entries(path.clone(), entries(schema.api, path, names));
                cases.push(Self { names, extreme });
            }
        }
        cases
    }

    /// Whether the request names only existing resources, and each of them once.
    fn is_valid(&self) -> bool {
        matches!(
            (self.names, &self.extreme),
            (Names::Existing, Extreme::Contents) | (Names::Partitions, _)
        )
    }
}

/// Sends generated requests to one broker as one user.
struct Client<'a> {
    fixture: &'a Fixture,
    broker: usize,
    access: Access,
    socket: Option<TcpStream>,
}

impl<'a> Client<'a> {
    fn new(fixture: &'a Fixture, broker: usize, access: Access) -> Self {
        Self {
            fixture,
            broker,
            access,
            socket: None,
        }
    }

    /// Creates the state that lets the admin's request reach the work of its handler.
    fn prepare(&mut self, resources: &mut Resources<'_>, schema: &Schema, case: &Case) {
        let partitions = match case.names {
            Names::Partitions => resources.partitions,
            Names::Existing => 1,
            _ => return,
        };
        resources.prepare(schema.api, partitions);
        resources.member_epoch = 0;
        match (schema.api, &case.extreme) {
            (ApiKey::SaslAuthenticate, _) => {
                drop(self.send_valid(resources, ApiKey::SaslHandshake))
            }
            // Opens the share session.
            (ApiKey::ShareAcknowledge, _) => drop(self.send_valid(resources, ApiKey::ShareFetch)),
            // Only a member can own partitions.
            (api @ ApiKey::ConsumerGroupHeartbeat, Extreme::Entries(path, _))
                if path[0] == "topic_partitions" =>
            {
                let body = self.send_valid(resources, api);
                let joined = ConsumerGroupHeartbeatResponse::decode(
                    body,
                    api.versions().max,
                    DecodeLimits::RESPONSE,
                );
                resources.member_epoch = joined.unwrap().member_epoch;
            }
            _ => {}
        }
    }

    /// Sends a request on which the next one depends, and returns the body of its response.
    fn send_valid(&mut self, resources: &Resources<'_>, api: ApiKey) -> Bytes {
        let schema = &Schema::covering(api)[0];
        let body = schema.request(resources, Names::Existing, &Extreme::Contents);
        let socket = self.take_socket();
        exchange(self.socket.insert(socket), schema, &body).unwrap()
    }

    /// Sends the request of a case and checks its cost. Returns the body of the response.
    fn check(
        &mut self,
        resources: &Resources<'_>,
        schema: &Schema,
        case: &Case,
    ) -> Result<Bytes, String> {
        let body = schema.request(resources, case.names, &case.extreme);
        let size = measure(schema.api, schema.version, body.clone(), usize::MAX).unwrap();
        let mut entry_bytes = ENTRY_BYTES;
        if case.names == Names::Partitions
            && let ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit | ApiKey::OffsetDelete =
                schema.api
        {
            entry_bytes += GROUP_ID_COPIES * size.group_id_bytes as u64;
        }
        let (response, mut cost) = self.send(schema, &body);
        if let ApiKey::AppendMirror | ApiKey::EndTxn | ApiKey::ShareGroupHeartbeat = schema.api {
            cost = cost.without_logs(resources.partitions);
        }
        cost.check_charged(body.len(), entry_bytes * size.entries as u64)?;
        match response {
            // The frame of a login has a lower limit.
            None if schema.api == ApiKey::SaslHandshake && !case.is_valid() => Ok(Bytes::new()),
            response => response.ok_or_else(|| "the connection was closed".to_owned()),
        }
    }

    fn take_socket(&mut self) -> TcpStream {
        self.socket.take().unwrap_or_else(|| {
            let connection = self.fixture.secured.kafka(self.broker, &self.access);
            // One request shows no progress: an idle broker allocates too. With `CORELOG_LONG=1` it has the most entries
            // that an array may have, and a debug build handles them on one core while it counts every allocation.
            connection
                .set_read_timeout(Duration::from_secs(300))
                .unwrap();
            connection.into_socket().unwrap()
        })
    }

    /// Sends a request many times without waiting for the responses, and checks the work of each poll.
    fn check_pipelined(&mut self, schema: &Schema, body: &Bytes) -> Result<(), String> {
        let mut socket = self.take_socket();
        let mut writer = socket.try_clone().unwrap();
        let frames = frame(schema, 1, body).repeat(PIPELINED_REQUESTS);
        let (received, cost) = self.fixture.measure(|| {
            std::thread::scope(|scope| {
                scope.spawn(|| writer.write_all(&frames));
                (0..PIPELINED_REQUESTS)
                    .try_for_each(|_| read_response(&mut socket, schema).map(drop))
            })
        });
        received.map_err(|error| error.to_string())?;
        self.socket = Some(socket);
        cost.check_pipelined(body.len())
    }

    /// Returns the body of the response, or `None` if the broker closed the connection.
    fn send(&mut self, schema: &Schema, body: &Bytes) -> (Option<Bytes>, Cost) {
        let mut socket = self.take_socket();
        let (response, cost) = self.fixture.measure(|| exchange(&mut socket, schema, body));
        // After a handshake, the broker expects a login or closes the connection.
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
    let api = schema.api;
    // The frame of a login has a lower limit.
    let client_id_bytes = if matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) {
        1
    } else {
        STRING_BYTES_MAX
    };
    socket.write_all(&frame(schema, client_id_bytes, body))?;
    read_response(socket, schema)
}

fn frame(schema: &Schema, client_id_bytes: usize, body: &Bytes) -> Vec<u8> {
    let header = RequestHeader {
        api: schema.api,
        version: schema.version,
        correlation_id: 1,
        client_id: Some(padded("", client_id_bytes).into()),
    };
    let mut writer = Writer::frame();
    header.encode(&mut writer);
    let mut frame = Vec::from(writer.finish().unwrap().into_bytes());
    frame.extend_from_slice(body);
    let length = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}

/// Returns the body of the next response.
fn read_response(socket: &mut TcpStream, schema: &Schema) -> io::Result<Bytes> {
    let Schema { api, version, .. } = *schema;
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

/// Reports an error in the response to a valid request of the admin. Such a request has ended early, so
/// its API needs other field values or more state in `resources.rs`.
fn unexpected_error(schema: &Schema, response: Bytes) -> Option<String> {
    let Schema { api, version, .. } = *schema;
    let expected = match api {
        // Only for operators.
        ApiKey::AlterClientQuotas
        | ApiKey::AlterPartitionReassignments
        | ApiKey::AlterReplicaLogDirs
        | ApiKey::DescribeQuorum
        | ApiKey::ElectLeaders => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        _ => ErrorCode::NONE,
    };
    let response = AnyResponse::decode(api, version, response, DecodeLimits::RESPONSE);
    first_error(&response.unwrap(), expected)
}

fn check_requests_within_limits(user: &str) {
    let fixture = &Fixture::start();
    let is_admin = user == ADMIN;
    let mut resources = Resources::create(fixture, if is_admin { wide_partitions() } else { 1 });
    let mut client = Client::new(fixture, 0, fixture.secured.user(user));
    let mut failures = Vec::new();
    let mut has_read_back = false;
    for schema in schemas() {
        let Schema { api, version, .. } = schema;
        if deletes(api) && !std::mem::replace(&mut has_read_back, true) {
            fixture.read_back();
        }
        for case in Case::all(&schema, resources.partitions) {
            if is_admin {
                client.prepare(&mut resources, &schema, &case);
            }
            let failure = match client.check(&resources, &schema, &case) {
                Ok(response) if is_admin && case.is_valid() => unexpected_error(&schema, response),
                outcome => outcome.err(),
            };
            failures
                .extend(failure.map(|failure| format!("{api:?} v{version}, {case:?}: {failure}")));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(rejections(fixture), BTreeMap::new());
    fixture.read_back();
}

/// Sends each request to every broker. The one that counts its costs forwards requests to the others,
/// and serves the requests that they forward.
#[test]
fn forwarded_requests_cost_what_they_send() {
    let store = Scratch::new("corelog-payloads").unwrap();
    let [flag, url] = &directory_arguments(store.path())[..] else {
        panic!("expected one flag");
    };
    let fixture = &Fixture::start_cluster(Setup::zones().cores(2).flag(flag, url));
    let mut resources = Resources::create(fixture, if is_long() { 64 } else { 6 });
    let mut clients = [0, 1, 2].map(|broker| Client::new(fixture, broker, fixture.admin()));
    let mut failures = Vec::new();
    for schema in schemas() {
        let Schema { api, version, .. } = schema;
        if version < api.versions().max {
            continue;
        }
        let cases = Case::all(&schema, resources.partitions).into_iter();
        for case in
            cases.filter(|case| case.is_valid() || (is_long() && case.names == Names::Existing))
        {
            // Only a request for one partition has a broker that can serve all of it.
            let mut is_served = !matches!(case.extreme, Extreme::Contents);
            wait::until(&format!("a broker serves {api:?}"), || {
                for client in &mut clients {
                    client.prepare(&mut resources, &schema, &case);
                    match client.check(&resources, &schema, &case) {
                        Ok(response) => is_served |= unexpected_error(&schema, response).is_none(),
                        Err(failure) => {
                            failures.push(format!("{api:?}, {case:?}: {failure}"));
                            return true;
                        }
                    }
                }
                is_served
            });
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    acknowledgments::check_forwarded(fixture);
}

#[test]
fn pipelined_requests_yield() {
    let fixture = &Fixture::start();
    let mut resources = Resources::create(fixture, wide_partitions());
    let mut client = Client::new(fixture, 0, fixture.admin());
    let case = Case {
        names: Names::Existing,
        // No array has this path, so each has one entry and no value is large.
        extreme: Extreme::Entries(vec!["none"], 1),
    };
    let mut failures = Vec::new();
    for schema in schemas() {
        let api = schema.api;
        // A login cannot be pipelined, and each new member would wait for the earlier ones to join again.
        let is_sequential = matches!(
            api,
            ApiKey::SaslHandshake | ApiKey::SaslAuthenticate | ApiKey::JoinGroup
        );
        if is_sequential || schema.version < api.versions().max {
            continue;
        }
        client.prepare(&mut resources, &schema, &case);
        let body = schema.request(&resources, case.names, &case.extreme);
        let failure = client.check_pipelined(&schema, &body).err();
        failures.extend(failure.map(|failure| format!("{api:?}: {failure}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn pipelined_patterns_yield() {
    let fixture = &Fixture::start();
    let schema = &Schema::covering(ApiKey::ConsumerGroupHeartbeat)[0];
    let request = message!(ConsumerGroupHeartbeatRequest {
        group_id: "g",
        member_id: "m",
        rebalance_timeout_ms: 30_000,
        subscribed_topic_regex: WireString::from("(?:(?:a?){50}){50}b"),
        topic_partitions: Vec::new()
    });
    let body = request.encode(schema.version).unwrap().into_bytes();
    let mut client = Client::new(fixture, 0, fixture.admin());
    client.check_pipelined(schema, &body).unwrap();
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
    let resources = Resources::create(&fixture, 1);
    let before = stored_state(&fixture);
    let mut clients =
        [fixture.admin(), fixture.nobody()].map(|access| Client::new(&fixture, 0, access));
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
        if is_selected {
            for path in schema.arrays.iter() {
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
    let resources = Resources::create(&fixture, 1);
    let mut client = Client::new(&fixture, 0, fixture.admin());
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

/// A request of version 8 for partitions of an unknown topic.
fn wide_produce(partitions: usize) -> ProduceRequest {
    let topic = message!(TopicProduceData {
        name: "unknown",
        partition_data: vec![PartitionProduceData::default(); partitions]
    });
    message!(ProduceRequest {
        acks: -1_i16,
        topic_data: [topic]
    })
}

/// The sum of a counter's samples that have a label with this value.
fn labeled_count(fixture: &Fixture, counter: &str, value: &str) -> u64 {
    let metrics = fixture.secured.metrics(0);
    let label = format!("=\"{value}\"");
    let samples = metrics
        .lines()
        .filter(|line| line.starts_with(counter) && line.contains(&label));
    samples
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

fn slow_readers(fixture: &Fixture) -> u64 {
    labeled_count(fixture, "corelog_connection_errors_total", "slow_reader")
}

#[test]
fn client_that_reads_slowly_is_disconnected() {
    // The broker tolerates a delay of 30 seconds.
    if !is_long() {
        return;
    }
    let fixture = Fixture::start();
    // Each response repeats 1 MB of names, and is read within 30 seconds.
    let topics = (0..1_000).map(|index| {
        message!(MetadataRequestTopic {
            name: WireString::from(padded(&index.to_string(), 1_000))
        })
    });
    let request = message!(MetadataRequest {
        topics: Vec::from_iter(topics)
    });
    let frame = encode_request(1, None, 4, &request).unwrap().into_bytes();
    let connection = fixture.secured.kafka(0, &fixture.admin());
    let mut socket = connection.into_socket().unwrap();
    let mut sender = socket.try_clone().unwrap();
    std::thread::spawn(move || while sender.write_all(&frame).is_ok() {});
    // At most 64 KiB/s, which is enough for every write to make progress.
    wait::until("the broker closes the connection", || {
        std::thread::sleep(Duration::from_millis(250));
        drop(socket.read_exact(&mut [0; 16 << 10]));
        slow_readers(&fixture) == 1
    });
}

#[test]
fn offset_commit_does_not_store_its_group_id_for_each_partition() {
    const PARTITIONS: i32 = 64;
    let mut fixture = Fixture::start();
    fixture
        .secured
        .create_topic(ADMIN, "wide", PARTITIONS as usize);
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    let commit = wide_commit(PARTITIONS);
    wait::until("the commit", || {
        first_error(&kafka.request(&commit, 8).unwrap(), ErrorCode::NONE).is_none()
    });

    let broker = &mut fixture.secured.cluster.brokers[0];
    broker.stop().unwrap();
    let mut stored_bytes = 0;
    for segment in broker.segments().unwrap() {
        // Zeros are preallocated.
        let bytes = std::fs::read(segment).unwrap();
        stored_bytes += bytes.iter().filter(|byte| **byte != 0).count();
    }
    assert!(stored_bytes < 8 * NAME_BYTES_MAX, "{stored_bytes}");

    fixture.restart();
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    for partition in 0..PARTITIONS {
        let read = || kafka.committed(&commit.group_id, "wide", partition).ok();
        assert_eq!(wait::for_value("the offset", read), i64::from(partition));
    }
}

#[test]
fn small_requests_do_not_expand_the_stored_subscriptions() {
    const GROUP: &str = "subscriber";
    let fixture = Fixture::start();
    // Nearly the most distinct names that fit in a member's metadata.
    let names = Vec::from_iter((0..149_000).map(|number| format!("{number:05x}")));
    let subscription = consumer_protocol::encode_subscription(names.iter().map(String::as_str));
    fixture.form_group(GROUP, subscription.unwrap(), Bytes::new());
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());

    let topic = message!(OffsetFetchRequestTopic {
        name: TOPIC,
        partition_indexes: [0]
    });
    let fetch = message!(OffsetFetchRequest {
        group_id: GROUP,
        topics: vec![topic]
    });
    let (response, cost) = fixture.measure(|| kafka.request(&fetch, 7).unwrap());
    assert_eq!(first_error(&response, ErrorCode::NONE), None);
    cost.check(0).unwrap();

    let topic = message!(OffsetDeleteRequestTopic {
        name: TOPIC,
        partitions: [OffsetDeleteRequestPartition::default()]
    });
    let deletion = message!(OffsetDeleteRequest {
        group_id: GROUP,
        topics: [topic]
    });
    let (response, cost) = fixture.measure(|| kafka.request(&deletion, 0).unwrap());
    assert_eq!(first_error(&response, ErrorCode::NONE), None);
    cost.check(0).unwrap();

    let heartbeat = message!(ConsumerGroupHeartbeatRequest {
        group_id: GROUP,
        member_id: "newcomer",
        rebalance_timeout_ms: 9_000,
        subscribed_topic_names: vec![WireString::from(TOPIC)],
        topic_partitions: Vec::<TopicIdPartitions>::new()
    });
    let (response, cost) = fixture.measure(|| kafka.request(&heartbeat, 1).unwrap());
    assert_eq!(response.error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);
    let message = response.error_message.unwrap();
    assert!(message.contains("the limit of 4194304 bytes"), "{message}");
    cost.check(0).unwrap();
}

/// A request of version 8 with the longest group id. Each partition of `wide` gets its index as its offset.
fn wide_commit(partitions: i32) -> OffsetCommitRequest {
    let partitions = (0..partitions).map(|index| {
        message!(OffsetCommitRequestPartition {
            partition_index: index,
            committed_offset: index
        })
    });
    let topic = message!(OffsetCommitRequestTopic {
        name: "wide",
        partitions: Vec::from_iter(partitions)
    });
    message!(OffsetCommitRequest {
        group_id: longest_id("wide"),
        topics: [topic]
    })
}

#[test]
fn unread_responses_block_only_large_requests_of_their_tenant() {
    const CONNECTIONS: usize = 96;
    let fixture = Fixture::start();
    let resources = Resources::create(&fixture, 1);
    let schema = &Schema::covering(ApiKey::DescribeGroups)[0];
    let body = schema.request(&resources, Names::Existing, &Extreme::Contents);
    let request = DescribeGroupsRequest::decode(body, schema.version, LIMITS).unwrap();
    fixture.secured.create_tenant("bank");
    let neighbor = fixture.secured.create_user("bank", "bank-admin", "admin");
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
    wait::until("a response to wait", || waits() > waits_before);

    // The entries of requests behind a waiting response fill their pool too.
    let produce = wide_produce(4_000);
    let produces = || labeled_count(&fixture, "corelog_kafka_requests_total", "Produce");
    let blocked_at = produces() + BUDGET_BYTES / 8 / (4_000 * ENTRY_BYTES) + 2;
    let mut producer = fixture.secured.kafka(0, &fixture.admin());
    producer.send(&ListGroupsRequest::default(), 5).unwrap();
    for _ in produces()..blocked_at {
        producer.send(&produce, 8).unwrap();
    }
    wait::until("a request to wait", || produces() == blocked_at);

    let mut kafka = fixture.secured.kafka(0, &neighbor);
    kafka.request(&ListGroupsRequest::default(), 5).unwrap();
    kafka.request(&produce, 8).unwrap();
    assert_eq!(slow_readers(&fixture), 0, "the other tenant had to wait");

    // Small responses need no reservation, and closed connections release theirs.
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    kafka.request(&MetadataRequest::default(), 9).unwrap();
    drop((connections, producer));
    let described = kafka.request(&request, schema.version).unwrap();
    assert_eq!(described.groups[0].members.len(), 1);
}

/// Sends `request` on many connections at once, and checks that they share the memory budget.
fn check_concurrent<R: Request + Clone + Send + 'static>(
    fixture: &Fixture,
    access: &Access,
    request: &R,
    version: i16,
) {
    const CONNECTIONS: usize = 64;
    let connections = Vec::from_iter((0..CONNECTIONS).map(|_| fixture.secured.kafka(0, access)));
    let ((), cost) = fixture.measure(|| {
        let mut threads = Vec::new();
        for mut connection in connections {
            // The requests take turns, so the last one waits for all others.
            connection.set_read_timeout(Duration::MAX).unwrap();
            let request = request.clone();
            let send = move || drop(connection.request(&request, version).unwrap());
            threads.push(std::thread::spawn(send));
        }
        wait::for_threads("another request completes", threads, || 0);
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

    check_concurrent(&fixture, &fixture.admin(), &wide_commit(PARTITIONS), 8);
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
    wait::until("a fetch to wait for memory", || waits() > waits_before);

    fixture
        .secured
        .kafka(0, &fixture.admin())
        .request(&wide_produce(2_000), 8)
        .unwrap();
    fixture.secured.get(ADMIN, "/v1/topics");
}
