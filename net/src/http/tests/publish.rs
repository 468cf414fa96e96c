//! Tests for publish validation, batching and responses.

use std::num::NonZeroU32;

use bytes::Bytes;
use corelog_batch::{
    BatchHeader, BatchLimits, Record, decompress, partition_for_key, records, verify_producer_batch,
};
use corelog_engine::ids::{LeaderEpoch, Offset};
use corelog_engine::limits::{BATCH_BYTES_DEFAULT, TIMESTAMP_AHEAD_MS_DEFAULT};
use corelog_engine::metadata::Durability;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use proptest::prelude::*;
use serde_json::json;

use super::super::limits::{MESSAGE_HEADERS_MAX, PUBLISH_MESSAGES_MAX};
use super::super::publish::PublishBody;
use super::super::{
    Problem, PublishContext, PublishPlan, parse_body, plan_publish, publish_response,
};
use super::{NOW_MS, context, json};

fn plan_with(context: &PublishContext, body: &str) -> Result<PublishPlan, Problem> {
    let body: PublishBody<'_> = parse_body(body.as_bytes())?;
    plan_publish(&body, context)
}

fn plan(body: &str) -> Result<PublishPlan, Problem> {
    plan_with(&context(), body)
}

/// Validates a batch as the engine does, and returns its header and records.
fn decode_batch(batch: &Bytes) -> (BatchHeader, Vec<Record>) {
    let limits = BatchLimits {
        batch_bytes_max: usize::MAX,
        ..BatchLimits::default()
    };
    let header = verify_producer_batch(batch, &limits).unwrap();
    let body = decompress(batch, usize::MAX).unwrap();
    (header, records(&header, body).map(Result::unwrap).collect())
}

fn published(first_offset: u64, is_duplicate: bool) -> Published {
    Published {
        first_offset: Offset(first_offset),
        log_start_offset: Offset(0),
        append_time_ms: None,
        leader_epoch: LeaderEpoch(1),
        durability: Durability::OneDisk,
        is_duplicate,
        stages: Default::default(),
        repeated: Vec::new(),
    }
}

fn error_detail(body: &str) -> String {
    let problem = plan(body).unwrap_err();
    assert_eq!(
        (problem.status(), problem.kind()),
        (400, "invalid_request"),
        "{body}"
    );
    problem.detail().to_owned()
}

#[test]
fn record_preserves_key_headers_and_id() {
    let plan = plan(
        r#"{"messages":[{"message_key":"kunde-é","message_id":"m-1","headers":{"b":"2","a":null},
            "payload":"line\n\u0000","created_at_ms":77}]}"#,
    )
    .unwrap();
    let key = "kunde-é".as_bytes();
    let partition = partition_for_key(key, NonZeroU32::new(4).unwrap());
    assert_eq!(plan.batches[0].partition.get(), partition);
    assert_eq!(plan.batches[0].messages, [0]);
    let (header, records) = decode_batch(&plan.batches[0].bytes);
    assert_eq!(header.producer_id, -1);
    assert_eq!(records[0].key.as_deref(), Some(key));
    assert_eq!(records[0].value.as_deref(), Some(&b"line\n\0"[..]));
    assert_eq!(records[0].timestamp_ms(&header), 77);
    let headers: Vec<_> = records[0]
        .headers
        .iter()
        .map(|h| (h.key, h.value))
        .collect();
    assert_eq!(headers[0], ("b".into(), Some("2".into())));
    assert_eq!(headers[1], ("a".into(), None));
    assert_eq!(
        headers[2],
        ("corelog.message-id".into(), Some("m-1".into()))
    );
}

#[test]
fn binary_null_and_empty_values_are_distinct() {
    let plan = plan(
        r#"{"messages":[
            {"payload_base64":"/wA=","message_key_base64":"gIE=","headers":[{"name":"x","value_base64":"/w=="},{"name":"x","value":"2"}],"partition":0},
            {"payload":null,"message_key":"","partition":0},
            {"payload":"","message_key":null,"partition":0}]}"#,
    )
    .unwrap();
    let (_, records) = decode_batch(&plan.batches[0].bytes);
    assert_eq!(records[0].value.as_deref(), Some(&[0xff, 0][..]));
    assert_eq!(records[0].key.as_deref(), Some(&[0x80, 0x81][..]));
    let headers: Vec<_> = records[0]
        .headers
        .iter()
        .map(|h| h.value.unwrap())
        .collect();
    assert_eq!(
        headers[..2],
        [Bytes::from_static(b"\xff"), Bytes::from_static(b"2")]
    );
    assert_eq!(
        (records[1].value.as_deref(), records[1].key.as_deref()),
        (None, Some(&b""[..]))
    );
    assert_eq!(
        (records[2].value.as_deref(), records[2].key.as_deref()),
        (Some(&b""[..]), None)
    );
}

#[test]
fn malformed_message_fails_request_and_reports_its_index() {
    let ok = r#"{"payload":"fine"}"#;
    for (bad, fragment) in [
        (r#"{}"#, "payload"),
        (
            r#"{"payload":"a","payload_base64":"YQ=="}"#,
            "mutually exclusive",
        ),
        (
            r#"{"payload":null,"payload_base64":null}"#,
            "mutually exclusive",
        ),
        (
            r#"{"payload_base64":"*"}"#,
            "payload_base64 is not valid base64",
        ),
        (
            r#"{"payload":"a","message_key_base64":"é"}"#,
            "message_key_base64 is not valid base64",
        ),
        (
            r#"{"payload":"a","message_key":"k","message_key_base64":"YQ=="}"#,
            "mutually exclusive",
        ),
        (
            r#"{"payload":"a","headers":{"corelog.message-id":"x"}}"#,
            "reserved for the broker",
        ),
        (
            r#"{"payload":"a","headers":[{"name":"corelog.","value":"x"}]}"#,
            "reserved for the broker",
        ),
        (
            r#"{"payload":"a","headers":[{"name":"h","value_base64":"?"}]}"#,
            "value_base64",
        ),
        (r#"{"payload":"a","message_id":""}"#, "message_id"),
        (r#"{"payload":"a","sequence":0}"#, "producer_id"),
    ] {
        let detail = error_detail(&format!("{{\"messages\":[{ok},{bad}]}}"));
        assert!(
            detail.starts_with("message 1: ") && detail.contains(fragment),
            "{bad}: {detail}"
        );
    }
    let long_id = "i".repeat(257);
    error_detail(&format!(
        "{{\"messages\":[{{\"payload\":\"a\",\"message_id\":\"{long_id}\"}}]}}"
    ));
}

#[test]
fn invalid_publish_bodies_are_rejected() {
    for bad in [
        "",
        "{}",
        "[]",
        r#"{"messages":[]}"#,
        r#"{"messages":{}}"#,
        r#"{"messages":["a"]}"#,
        r#"{"messages":[{"payload":1}]}"#,
        r#"{"messages":[{"payload":{"a":1}}]}"#,
        r#"{"messages":[{"payload":"a","key":"k"}]}"#,
        r#"{"messages":[{"payload":"a"}],"tenant":"t"}"#,
        r#"{"messages":[{"payload":"a","payload":"b"}]}"#,
        r#"{"messages":[{"payload":"a","partition":-1}]}"#,
        r#"{"messages":[{"payload":"a","headers":{"h":1}}]}"#,
        r#"{"messages":[{"payload":"a","headers":"h"}]}"#,
        r#"{"messages":[{"payload":"a","headers":[{"value":"x"}]}]}"#,
        r#"{"messages":[{"payload":"a"}],"producer_id":1}"#,
    ] {
        error_detail(bad);
    }
}

#[test]
fn message_and_header_limits_are_enforced() {
    let over_limit = vec![r#"{"payload":""}"#; PUBLISH_MESSAGES_MAX + 1].join(",");
    assert!(error_detail(&format!("{{\"messages\":[{over_limit}]}}")).contains("more than"));
    let at_limit = vec![r#"{"payload":""}"#; PUBLISH_MESSAGES_MAX].join(",");
    assert!(plan(&format!("{{\"messages\":[{at_limit}]}}")).is_ok());
    let headers = vec![r#""h":"""#; MESSAGE_HEADERS_MAX + 1].join(",");
    let detail = error_detail(&format!(
        "{{\"messages\":[{{\"payload\":\"\",\"headers\":{{{headers}}}}}]}}"
    ));
    assert!(detail.contains("headers"), "{detail}");
}

#[test]
fn unkeyed_messages_share_partition_and_explicit_partition_overrides_key() {
    let plan = plan(
        r#"{"messages":[{"payload":"a"},{"payload":"b"},{"payload":"c","message_key":"k","partition":3}]}"#,
    )
    .unwrap();
    let partitions: Vec<_> = plan.messages.iter().map(|m| m.partition.get()).collect();
    assert_eq!(partitions, [2, 2, 3]);
    assert_eq!(plan.batches.len(), 2);
    assert_eq!(plan.batches[0].messages, [0, 1]);
}

#[test]
fn generated_message_ids_are_distinct() {
    let plan = plan(r#"{"messages":[{"payload":"a"},{"payload":"b","message_id":null}]}"#).unwrap();
    assert_eq!(
        plan.messages[0].message_id,
        format!("c0e1061d{:024x}", 0xff)
    );
    assert_eq!(
        plan.messages[1].message_id,
        format!("c0e1061d{:024x}", 0x100)
    );
    let (_, records) = decode_batch(&plan.batches[0].bytes);
    let header = records[1].headers.iter().next().unwrap();
    assert_eq!(header.value.unwrap(), plan.messages[1].message_id);
}

#[test]
fn rejected_message_does_not_affect_others() {
    let huge = "x".repeat(BATCH_BYTES_DEFAULT);
    let future_ms = NOW_MS + TIMESTAMP_AHEAD_MS_DEFAULT + 1;
    let plan = plan(&format!(
        "{{\"messages\":[{{\"payload\":\"a\",\"partition\":0}},{{\"payload\":\"{huge}\",\"partition\":0}},
          {{\"payload\":\"c\",\"partition\":4}},{{\"payload\":\"d\",\"created_at_ms\":{future_ms},\"partition\":0}},
          {{\"payload\":\"e\",\"partition\":0}}]}}"
    ))
    .unwrap();
    let rejections: Vec<_> = plan
        .messages
        .iter()
        .map(|message| {
            message
                .rejection
                .as_ref()
                .map(|rejection| rejection.rejection)
        })
        .collect();
    assert_eq!(
        rejections,
        [
            None,
            Some(Rejection::MessageTooLarge),
            Some(Rejection::UnknownTopicOrPartition),
            Some(Rejection::InvalidTimestamp),
            None
        ]
    );
    assert_eq!(plan.batches.len(), 1);
    assert_eq!(plan.batches[0].messages, [0, 4]);
}

#[test]
fn message_is_stored_if_its_batch_fits_the_limit_of_the_topic() {
    for payload_bytes in [300_000, 9 << 20] {
        let payload = "x".repeat(payload_bytes);
        let body = format!("{{\"messages\":[{{\"payload\":\"{payload}\"}}]}}");
        let plan_within = |batch_bytes_max| {
            let context = PublishContext {
                batch_bytes_max,
                ..context()
            };
            plan_with(&context, &body).unwrap()
        };
        let batch_bytes = plan_within(usize::MAX).batches[0].bytes.len();
        assert_eq!(plan_within(batch_bytes).batches.len(), 1);
        let refused = plan_within(batch_bytes - 1);
        let detail = &refused.messages[0].rejection.as_ref().unwrap().detail;
        assert!(detail.contains("set corelog.inline.max.bytes"), "{detail}");
    }
}

#[test]
fn messages_are_split_into_batches_in_order() {
    let context = PublishContext {
        batch_bytes_max: 400,
        ..context()
    };
    let messages: Vec<_> = (0..9)
        .map(|n| json!({"payload": format!("{n:050}")}))
        .collect();
    let body = json!({ "messages": messages }).to_string();
    let plan = plan_with(&context, &body).unwrap();
    assert!(plan.batches.len() > 1);
    let order: Vec<u32> = plan
        .batches
        .iter()
        .flat_map(|b| b.messages.clone())
        .collect();
    assert_eq!(order, (0..9).collect::<Vec<u32>>());
    for batch in &plan.batches {
        assert!(batch.bytes.len() <= 400);
        assert_eq!(decode_batch(&batch.bytes).1.len(), batch.messages.len());
    }
    // Only the message that exceeds the topic's batch size limit is rejected.
    let body = json!({"messages": [{"payload": "x".repeat(400)}, {"payload": "y"}]}).to_string();
    let plan = plan_with(&context, &body).unwrap();
    let rejection = plan.messages[0].rejection.as_ref().unwrap();
    assert_eq!(rejection.rejection, Rejection::MessageTooLarge);
    assert_eq!(plan.batches[0].messages, [1]);
}

#[test]
fn non_consecutive_sequence_starts_new_batch() {
    let plan = plan(
        r#"{"producer_id":9,"producer_epoch":2,"messages":[
            {"payload":"a","partition":0,"sequence":2147483646},{"payload":"b","partition":1,"sequence":5},
            {"payload":"c","partition":0,"sequence":2147483647},{"payload":"d","partition":0,"sequence":0},
            {"payload":"e","partition":0,"sequence":2},{"payload":"f","partition":1,"sequence":5}]}"#,
    )
    .unwrap();
    let batches: Vec<_> = plan
        .batches
        .iter()
        .map(|batch| {
            let (header, _) = decode_batch(&batch.bytes);
            assert_eq!((header.producer_id, header.producer_epoch), (9, 2));
            (
                batch.partition.get(),
                header.base_sequence,
                batch.messages.clone(),
            )
        })
        .collect();
    // Sequences wrap after 2^31 - 1, and a duplicate within the request starts a new batch.
    assert!(batches.contains(&(0, i32::MAX - 1, vec![0, 2, 3])));
    assert!(batches.contains(&(0, 2, vec![4])));
    assert!(batches.contains(&(1, 5, vec![1])));
    assert!(batches.contains(&(1, 5, vec![5])));
    assert_eq!(batches.len(), 4);
}

#[test]
fn idempotent_messages_require_partition_and_sequence() {
    for message in [
        r#"{"payload":"a","partition":0}"#,
        r#"{"payload":"a","sequence":0}"#,
        r#"{"payload":"a","sequence":0,"message_key":"k"}"#,
        r#"{"payload":"a","partition":0,"sequence":2147483648}"#,
    ] {
        error_detail(&format!(
            "{{\"producer_id\":9,\"producer_epoch\":0,\"messages\":[{message}]}}"
        ));
    }
}

#[test]
fn idempotent_rejection_fails_later_messages_for_same_partition() {
    let huge = "x".repeat(BATCH_BYTES_DEFAULT);
    let plan = plan(&format!(
        "{{\"producer_id\":9,\"producer_epoch\":0,\"messages\":[{{\"payload\":\"{huge}\",\"partition\":0,\"sequence\":0}},
          {{\"payload\":\"b\",\"partition\":0,\"sequence\":1}},{{\"payload\":\"c\",\"partition\":1,\"sequence\":0}}]}}"
    ))
    .unwrap();
    assert_eq!(plan.batches.len(), 1);
    assert_eq!(plan.batches[0].messages, [2]);
    let rejection = plan.messages[1].rejection.as_ref().unwrap();
    assert_eq!(rejection.rejection, Rejection::OutOfOrderSequence(None));
}

#[test]
fn response_includes_partition_offset_and_status_per_message() {
    let plan = plan(
        r#"{"messages":[{"payload":"a","partition":0,"message_id":"x"},{"payload":"b","partition":1},{"payload":"c","partition":0},{"payload":"d","partition":9}]}"#,
    )
    .unwrap();
    let response = publish_response(
        &plan,
        &[Ok(published(40, false)), Err(Rejection::RequestTimedOut)],
    );
    assert_eq!(response.status, 200);
    let body = json(&response);
    assert_eq!(body["durability"], "one-disk");
    assert_eq!(body["failed"], 2);
    let messages = &body["messages"];
    assert_eq!(
        messages[0],
        json!({"status": "stored", "partition": 0, "offset": 40, "message_id": "x"})
    );
    assert_eq!(messages[2]["offset"], 41);
    assert_eq!(messages[1]["status"], "unknown");
    assert_eq!(messages[1]["error"]["type"], "request_timed_out");
    assert_eq!(messages[3]["status"], "rejected");
    assert_eq!(messages[3]["error"]["type"], "unknown_topic_or_partition");
    assert_eq!(messages[3]["offset"], serde_json::Value::Null);
}

#[test]
fn duplicates_succeed_and_return_only_explicit_ids() {
    let plan = plan(
        r#"{"producer_id":9,"producer_epoch":0,"messages":[{"payload":"a","partition":0,"sequence":0,"message_id":"x"},
            {"payload":"b","partition":0,"sequence":1},{"payload":"c","partition":1,"sequence":0}]}"#,
    )
    .unwrap();
    let response = publish_response(
        &plan,
        &[Ok(published(7, true)), Err(Rejection::DuplicateSequence)],
    );
    let body = json(&response);
    assert_eq!((response.status, &body["failed"]), (200, &json!(0)));
    assert_eq!(
        body["messages"][0],
        json!({"status": "duplicate", "partition": 0, "offset": 7, "message_id": "x"})
    );
    assert_eq!(
        body["messages"][1],
        json!({"status": "duplicate", "partition": 0, "offset": 8, "message_id": null})
    );
    assert_eq!(body["messages"][2]["offset"], serde_json::Value::Null);
}

#[test]
fn all_messages_failing_returns_problem_with_results() {
    let plan =
        plan(r#"{"messages":[{"payload":"a","partition":0},{"payload":"b","partition":1}]}"#)
            .unwrap();
    let fail_both = |first, second| publish_response(&plan, &[Err(first), Err(second)]);
    let response = fail_both(Rejection::StorageError, Rejection::StorageError);
    assert_eq!(response.status, 503);
    assert_eq!(json(&response)["messages"][0]["status"], "unknown");
    let response = fail_both(Rejection::Overloaded, Rejection::Overloaded);
    assert_eq!((response.status, response.retry_after_s), (429, Some(1)));
    assert_eq!(response.content_type, Some("application/problem+json"));
    assert_eq!(json(&response)["type"], "throttling_quota_exceeded");
    let response = fail_both(Rejection::NotLeader, Rejection::Overloaded);
    assert_eq!(response.status, 503);
    assert!(
        json(&response)["detail"]
            .as_str()
            .unwrap()
            .contains("different reasons")
    );
}

proptest! {
    #[test]
    fn every_message_is_planned_once_and_in_order(
        partitions in proptest::collection::vec(0_u32..6, 1..60),
        batch_bytes_max in 150_usize..600,
    ) {
        let messages: Vec<_> = partitions.iter().map(|p| json!({"payload": "p".repeat(*p as usize * 9), "partition": p})).collect();
        let context = PublishContext { batch_bytes_max, ..context() };
        let plan = plan_with(&context, &json!({ "messages": messages }).to_string()).unwrap();
        let mut seen = vec![0; partitions.len()];
        for partition in 0..6 {
            let order: Vec<u32> = plan.batches.iter().filter(|b| b.partition.get() == partition).flat_map(|b| b.messages.clone()).collect();
            prop_assert!(order.is_sorted());
            for index in order {
                prop_assert_eq!(partitions[index as usize], partition);
                seen[index as usize] += 1;
            }
        }
        for (message, count) in plan.messages.iter().zip(seen) {
            prop_assert_eq!(usize::from(message.rejection.is_none()), count);
        }
    }

    #[test]
    fn planning_arbitrary_body_does_not_panic(body in "\\{\"messages\":\\[\\{(\"(payload|headers|partition|message_key)\":(\"\\PC{0,4}\"|1|null|\\{\\}),?){0,3}\\}\\]\\}") {
        let _ = plan(&body);
    }
}
