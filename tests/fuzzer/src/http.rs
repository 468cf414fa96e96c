//! Fuzz targets for the HTTP API: routes, headers, JSON bodies, and the Kafka consumer protocol
//! that HTTP group members use internally.

use std::num::NonZeroU32;

use corelog_engine::metadata::TopicTag;
use corelog_engine::time::Wall;
use corelog_net::http::acls::{requested_acls, requested_filters};
use corelog_net::http::dead_letters::validate_dead_letter;
use corelog_net::http::deletion::validate_deletion;
use corelog_net::http::fetch::{validate_fetch, validate_read};
use corelog_net::http::group::{validate_heartbeat, validate_join, validate_leave};
use corelog_net::http::group_settings::ChangeGroupSettingsRequest;
use corelog_net::http::limits::body_bytes_max;
use corelog_net::http::offsets::validate_commit;
use corelog_net::http::paused::{skip_matching_page, skip_target};
use corelog_net::http::payloads::{Direction, DownloadRequest, UrlSigner, validate_upload};
use corelog_net::http::producers::validate_producer;
use corelog_net::http::publish::PublishBody;
use corelog_net::http::redrives::{validate_correction, validate_discard, validate_redrive};
use corelog_net::http::reset::validate_reset;
use corelog_net::http::search::validate_search;
use corelog_net::http::share::{
    validate_ack, validate_extend, validate_nack, validate_renew, validate_return,
};
use corelog_net::http::single_message::MessageFormat;
use corelog_net::http::tenants::{
    validate_new_tenant, validate_quota_rule, validate_quotas, validate_tenant_change,
};
use corelog_net::http::topics::{ChangeTopicRequest, CreateTopicRequest, expected_tag};
use corelog_net::http::trace::validate_trace;
use corelog_net::http::transactions::validate_transaction;
use corelog_net::http::users::{ChangeUserRequest, CreateUserRequest};
use corelog_net::http::{
    Problem, PublishContext, RequestHead, check_head, parse_body, plan_publish, route,
};
use corelog_net::operations::groups::JoiningClient;
use corelog_net::operations::store::{StoreCheckRequest, StoreRestoreRequest};
use corelog_wire::consumer_protocol::{
    decode_assignment, decode_subscription, encode_assignment, encode_subscription,
};

use super::{MemoryLimits, Target, record_coverage};

const JSON_TOKENS: &[&[u8]] = &[
    b"\"messages\"",
    b"\"payload\":",
    b"\"payload_base64\":",
    b"\"message_key\":",
    b"\"message_id\":",
    b"\"headers\":[",
    b"\"name\":",
    b"\"value\":",
    b"\"partition\":",
    b"\"sequence\":",
    b"\"topic\":",
    b"\"topics\":[",
    b"\"offset\":",
    b"\"offsets\":[",
    b"\"member_id\":",
    b"\"generation\":",
    b"\"instance_id\":",
    b"\"max_messages\":",
    b"\"max_bytes\":",
    b"\"max_wait_ms\":",
    b"\"from\":",
    b"\"positions\":[",
    b"\"to\":",
    b"\"time_ms\":",
    b"\"created_at_ms\":",
    b"\"corelog.x\"",
    b"\"\\ud800\"",
    b"\"\\u0000\"",
    b"null",
    b"true",
    b"-1",
    b"1e999",
    b"18446744073709551616",
    b"9223372036854775808",
    b"[[[[[[[[",
    b"{\"a\":",
    b"}",
    b"]",
    b",",
    b"\xff",
];

/// A message of a few bytes takes several hundred in memory, up to the message limit of a publish.
/// A publish also copies its payloads into a batch.
const BODY_LIMITS: MemoryLimits = MemoryLimits {
    allocation_bytes_max: 9 << 20,
    allocation_per_input_byte: 64,
    ..MemoryLimits::DEFAULT
};

pub(super) const TARGETS: &[Target] = &[
    Target {
        name: "http_route",
        run: routes,
        samples: route_samples,
        dictionary: &[
            b"/v1/topics/",
            b"/v1/groups/",
            b"messages:publish",
            b"messages:fetch",
            b"offsets:commit",
            b"%2F",
            b"%00",
            b"%zz",
            b"%",
            b"..",
            b"page_token=",
            b"page_size=",
            b"header=",
            b"partition=",
            b"/partitions/",
            b"&",
            b"18446744073709551616",
        ],
        repair: None,
        memory_limits: MemoryLimits::DEFAULT,
    },
    Target {
        name: "http_head",
        run: head,
        samples: || {
            [
                "application/json\n\n10\n",
                "application/json; charset=utf-8\nidentity\n\n100-continue",
                "text/plain\ngzip\n99999999999\n",
            ]
            .map(|text| text.as_bytes().to_vec())
            .to_vec()
        },
        dictionary: &[b";", b"charset=", b"\"utf-8\"", b"\n", b"application/json"],
        repair: None,
        memory_limits: MemoryLimits::DEFAULT,
    },
    Target {
        name: "http_bodies",
        run: bodies,
        samples: body_samples,
        dictionary: JSON_TOKENS,
        repair: None,
        memory_limits: BODY_LIMITS,
    },
    Target {
        name: "http_message_operations",
        run: message_operations,
        samples: || OPERATION_SAMPLES.map(Vec::from).into(),
        dictionary: JSON_TOKENS,
        repair: None,
        memory_limits: BODY_LIMITS,
    },
    Target {
        name: "consumer_protocol",
        run: consumer_protocol,
        samples: protocol_samples,
        dictionary: &[&[0, 0, 0, 1], &[0, 1], &[0x7f, 0xff, 0xff, 0xff], &[0, 3]],
        repair: None,
        memory_limits: MemoryLimits {
            allocation_per_input_byte: 64,
            ..MemoryLimits::DEFAULT
        },
    },
];

fn check_rejection<T>(result: &Result<T, Problem>) {
    record_coverage(result.as_ref().err().map(Problem::status));
    if let Err(problem) = result {
        assert!(
            (400..500).contains(&problem.status()),
            "invalid input must produce a 4xx status"
        );
        let text = serde_json::from_slice::<serde_json::Value>(&problem.to_bytes());
        assert!(text.is_ok(), "the problem document must be valid JSON");
    }
}

/// Input lines: method, path, query.
fn routes(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.splitn(3, '\n');
    let method = lines.next().unwrap_or_default();
    let path = lines.next().unwrap_or_default();
    check_rejection(&UrlSigner::new(b"key").verify(path, Direction::Download, 0));
    let routed = route(method, path, lines.next());
    check_rejection(&routed);
    if let Ok(route) = routed {
        record_coverage(route.spec().label);
        let _ = body_bytes_max(&route);
    }
}

/// Input lines: `Content-Type`, `Content-Encoding`, `Content-Length`, `Expect`.
fn head(bytes: &[u8]) {
    let mut lines = bytes.splitn(4, |byte| *byte == b'\n');
    let mut line = || lines.next().filter(|line| !line.is_empty());
    let content_type = line();
    let content_encoding = line();
    let length = line().and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
    let head = RequestHead {
        content_type,
        content_encoding,
        content_length: length,
        expect: line(),
    };
    for path in ["/v1/producers", "/v1/topics/t/messages:publish"] {
        if let Ok(route) = route("POST", path, None) {
            check_rejection(&check_head(&head, &route));
        }
    }
    let _ = MessageFormat::negotiate(head.content_type);
    let _ = expected_tag(head.content_type, TopicTag(1));
}

/// The first byte selects the body type. A parsed body runs through all validation that needs no
/// broker.
fn bodies(bytes: &[u8]) {
    let Some((&kind, body)) = bytes.split_first() else {
        return;
    };
    record_coverage(kind % 12);
    match kind % 12 {
        0 => publish(body),
        1 => check_rejection(&parse_body(body).and_then(validate_fetch)),
        2 => check_rejection(&parse_body(body).and_then(validate_commit)),
        3 => check_rejection(&parse_body(body).and_then(validate_reset)),
        4 => {
            let client = || JoiningClient {
                new_member_id: "http-1".to_owned(),
                client_id: "curl".to_owned(),
                client_host: "127.0.0.1".to_owned(),
            };
            check_rejection(&parse_body(body).and_then(|join| validate_join(join, client())));
        }
        5 => check_rejection(&parse_body(body).and_then(validate_heartbeat)),
        6 => check_rejection(&parse_body(body).and_then(validate_leave)),
        7 => {
            check_rejection(&parse_body(body).and_then(|body| validate_producer(&body)));
        }
        8 => check_rejection(&parse_body::<CreateTopicRequest>(body)),
        9 => check_rejection(&parse_body::<ChangeTopicRequest>(body)),
        11 => registry_change(body),
        _ => {
            check_rejection(&parse_body(body).and_then(validate_deletion));
        }
    }
}

fn registry_change(body: &[u8]) {
    check_rejection(&parse_body(body).and_then(|body| validate_new_tenant(&body)));
    check_rejection(&parse_body(body).and_then(|body| validate_tenant_change(&body)));
    check_rejection(&parse_body(body).and_then(|body| validate_quotas(&body)));
    check_rejection(&parse_body(body).and_then(validate_quota_rule));
    check_rejection(&parse_body::<ChangeGroupSettingsRequest>(body));
    check_rejection(&parse_body::<StoreCheckRequest>(body));
    check_rejection(&parse_body::<StoreRestoreRequest>(body));
    check_rejection(&parse_body::<CreateUserRequest>(body));
    check_rejection(&parse_body::<ChangeUserRequest>(body));
    check_rejection(&parse_body(body).map(requested_filters));
    for acl in parse_body(body).map_or(Vec::new(), requested_acls) {
        check_rejection(&acl.validate().map_err(Problem::from));
    }
}

const OPERATION_SAMPLES: [&str; 13] = [
    r#"{"positions":[{"partition":0,"offset":7}],"isolation":"read_committed","filter":{"text":"a"}}"#,
    r#"{"filter":{"message_key":"k","headers":[{"name":"n","value":"v"}],"from_ms":1,"to_ms":2},"partitions":[0],"max_lateness_ms":5,"cursor":"h4gAAAAAAAAAAPYAhAABAgMAAAA"}"#,
    r#"{"message_id":"m","all_partitions":true,"from_ms":1}"#,
    r#"{"receipts":["AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"]}"#,
    r#"{"receipts":["AAAA"],"error":"e","delay_ms":5}"#,
    r#"{"receipts":["AAAA"],"lease_ms":30000}"#,
    r#"{"topic":"a","message_key":"k","partition":1,"offset":7}"#,
    r#"{"topic":"a","partition":1,"offset":7,"error":"e","member_id":"m","generation":1}"#,
    r#"{"topic":"a","rate_per_s":5,"dry_run":true,"shadow_group":"s"}"#,
    r#"{"topic":"a","dead_letter_partition":0,"dead_letter_offset":7,"payload_base64":"YQ=="}"#,
    r#"{"topic":"a","key_prefix":"k","error_contains":"e","page_token":"AAAA"}"#,
    r#"{"messages":[{"topic":"a","payload":"b"}],"group":"g","offsets":[{"topic":"a","partition":0,"offset":1}]}"#,
    r#"{"size":5,"sha256":"0000000000000000000000000000000000000000000000000000000000000000"}"#,
];

/// Validates the input as each body of reads, searches, share groups, transactions and payloads.
fn message_operations(body: &[u8]) {
    check_rejection(&parse_body(body).and_then(|read| validate_read(read, "a")));
    check_rejection(&parse_body(body).and_then(validate_search));
    check_rejection(&parse_body(body).and_then(validate_trace));
    check_rejection(&parse_body(body).and_then(validate_ack));
    check_rejection(&parse_body(body).and_then(validate_nack));
    check_rejection(&parse_body(body).and_then(validate_extend));
    check_rejection(&parse_body(body).and_then(validate_return));
    check_rejection(&parse_body(body).and_then(validate_renew));
    check_rejection(&parse_body(body).and_then(validate_dead_letter));
    check_rejection(&parse_body(body).and_then(validate_redrive));
    check_rejection(&parse_body(body).and_then(validate_correction));
    check_rejection(&parse_body(body).and_then(validate_discard));
    check_rejection(&parse_body(body).and_then(validate_transaction));
    check_rejection(&parse_body(body).and_then(|skip| skip_matching_page(&skip)));
    check_rejection(&parse_body(body).and_then(|skip| skip_target(&skip, 3)));
    check_rejection(&parse_body(body).and_then(|upload| validate_upload(&upload)));
    check_rejection(&parse_body::<DownloadRequest>(body));
}

/// Every message must be rejected or appear in exactly one batch, and every batch must be valid.
fn publish(body: &[u8]) {
    let parsed = parse_body::<PublishBody<'_>>(body);
    check_rejection(&parsed);
    let Ok(parsed) = parsed else { return };
    let context = PublishContext {
        routing: None,
        order: corelog_engine::share::Contract::PauseKey,
        partitions: NonZeroU32::MIN.saturating_add(2),
        batch_bytes_max: 1 << 20,
        requires_keys: false,
        now: Wall(1_700_000_000_000),
        delay_ms_max: corelog_engine::limits::DELAY_MS_MAX,
        timestamp_range_ms: (0, 1_700_003_600_000),
        unkeyed_partition_seed: 1,
        message_id_seed: 9,
    };
    let planned = plan_publish(&parsed, &context);
    check_rejection(&planned);
    let Ok(plan) = planned else { return };
    assert_eq!(plan.messages.len(), parsed.message_count());
    let mut occurrences = vec![0; plan.messages.len()];
    for batch in &plan.batches {
        let header = corelog_batch::verify_stored_batch(&batch.bytes);
        let records = header.map(|header| header.record_count as usize);
        assert_eq!(records, Ok(batch.messages.len()));
        for message in &batch.messages {
            occurrences[*message as usize] += 1;
        }
    }
    for (occurrences, message) in occurrences.iter().zip(&plan.messages) {
        assert_eq!(
            *occurrences,
            i32::from(message.rejection.is_none()),
            "{message:?}"
        );
    }
}

/// A decoded subscription or assignment must survive a round trip.
fn consumer_protocol(bytes: &[u8]) {
    let bytes = &bytes::Bytes::copy_from_slice(bytes);
    let subscription = decode_subscription(bytes);
    record_coverage(subscription.is_ok());
    if let Ok(topics) = subscription {
        let encoded =
            encode_subscription(topics.iter().map(String::as_str)).expect("valid topic names");
        assert_eq!(decode_subscription(&encoded), Ok(topics));
    }
    let assignment = decode_assignment(bytes);
    record_coverage(assignment.is_ok());
    if let Ok(assignment) = assignment {
        assert_eq!(
            decode_assignment(&encode_assignment(&assignment, None).expect("valid topic names")),
            Ok(assignment)
        );
    }
}

fn protocol_samples() -> Vec<Vec<u8>> {
    let assignment = [
        ("orders".to_owned(), vec![0, 1, 7]),
        ("x".to_owned(), Vec::new()),
    ]
    .into();
    let owned_partitions: &[u8] =
        b"\0\x01\0\0\0\x01\0\x01x\0\0\0\x02ab\0\0\0\x01\0\x01x\0\0\0\x01\0\0\0\0";
    vec![
        encode_subscription(["orders", "x"].into_iter())
            .expect("valid topic names")
            .to_vec(),
        encode_assignment(&assignment, None)
            .expect("valid topic names")
            .to_vec(),
        owned_partitions.to_vec(),
    ]
}

fn route_samples() -> Vec<Vec<u8>> {
    [
        "POST\n/v1/topics",
        "GET\n/v1/topics\npage_token=a%20b&page_size=10",
        "GET\n/v1/topics/orders",
        "DELETE\n/v1/topics/orders",
        "POST\n/v1/topics/orders/messages:publish",
        "POST\n/v1/topics/orders/messages:publish\nmessage_key=k&partition=1&header=a:b&created_at_ms=5&message_id=m",
        "PATCH\n/v1/topics/orders",
        "GET\n/v1/topics/orders/partitions/0/messages/17",
        "POST\n/v1/groups/a%2Fb/messages%3Afetch",
        "POST\n/v1/groups/g/offsets:commit",
        "POST\n/v1/groups/g/offsets:reset",
        "POST\n/v1/groups/g/members:join",
        "GET\n/v1/groups\npage_size=1",
        "GET\n/v1/groups/g/dead-letters\ntopic=a&from_ms=1&page_token=0:1",
        "GET\n/health/ready",
        "GET\n/metrics",
        "PUT\n/v1/nothing/at/all/there",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

fn body_samples() -> Vec<Vec<u8>> {
    let samples: [(u8, &str); 22] = [
        (
            0,
            r#"{"messages":[{"payload":"a"},{"message_key":"k","payload_base64":"AP8=","headers":[{"name":"n","value":"v"}],"message_id":"m","created_at_ms":5}]}"#,
        ),
        (
            0,
            r#"{"producer_id":1000,"producer_epoch":0,"messages":[{"partition":0,"sequence":0,"payload":"a"},{"partition":0,"sequence":1,"payload":"b"},{"partition":1,"sequence":5,"payload":null}]}"#,
        ),
        (
            0,
            r#"{"messages":[{"message_key_base64":"AAE=","payload":"a\nb","headers":[{"name":"n","value_base64":"/w=="}]}]}"#,
        ),
        (
            1,
            r#"{"topic":"orders","max_messages":100,"max_wait_ms":1000,"max_bytes":1,"from":"latest"}"#,
        ),
        (
            1,
            r#"{"topics":["a","b"],"positions":[{"topic":"a","partition":0,"offset":7}]}"#,
        ),
        (1, r#"{"member_id":"m","generation":3,"instance_id":"i"}"#),
        (
            2,
            r#"{"topic":"orders","offsets":[{"partition":2,"offset":18,"metadata":"batch 7"}]}"#,
        ),
        (
            2,
            r#"{"member_id":"m","generation":3,"offsets":[{"topic":"a","partition":2,"offset":18}]}"#,
        ),
        (
            3,
            r#"{"topic":"orders","to":{"time_ms":1767225600000},"dry_run":true}"#,
        ),
        (
            3,
            r#"{"topic":"orders","to":{"offset":3},"partitions":[0,1]}"#,
        ),
        (
            4,
            r#"{"topics":["orders"],"session_timeout_ms":30000,"rebalance_timeout_ms":60000}"#,
        ),
        (5, r#"{"member_id":"http-8c1d","generation":3}"#),
        (6, r#"{"member_id":"http-8c1d"}"#),
        (7, r#"{"producer_id":1000,"producer_epoch":0}"#),
        (
            8,
            r#"{"name":"orders","partitions":3,"settings":{"retention.ms":"1000"}}"#,
        ),
        (8, r#"{}"#),
        (
            9,
            r#"{"settings":{"retention.ms":null},"partitions":3,"validate_only":true}"#,
        ),
        (10, r#"{"offsets":[{"partition":1,"offset":7}]}"#),
        (11, r#"{"name":"a","weight":2,"quotas":{"groups":1}}"#),
        (11, r#"{"name":"a","role":"admin","password":"b"}"#),
        (11, r#"{"filters":[{"user":"a","pattern_type":"match"}]}"#),
        (
            11,
            r#"{"acls":[{"user":"a","resource_type":"topic","resource":"b","operation":"read","host":"::1"}]}"#,
        ),
    ];
    samples
        .iter()
        .map(|(kind, text)| [&[*kind], text.as_bytes()].concat())
        .collect()
}
