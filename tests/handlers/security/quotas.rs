//! Quotas on running brokers. A slow machine can only lower a rate, so these tests check upper bounds and
//! progress. `engine/src/quota/tests/` checks lower bounds on a virtual clock.

use std::io::Write;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use bytes::Bytes;
use corelog_batch::transaction::EndMarker;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::access::Access;
use corelog_harness::{http, kafka, wait};
use corelog_node::AutoOr;
use corelog_steps::message;
use corelog_steps::security::{OPERATOR, batch};
use corelog_wire::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AlterClientQuotasRequest, CreatableTopic,
    CreateTopicsRequest, DescribeClientQuotasRequest, ErrorCode, FetchPartition, FetchRequest,
    FetchTopic, HeartbeatRequest, JoinGroupRequest, MetadataRequest, PartitionProduceData,
    ProduceRequest, QuotaAlteration, QuotaEntity, QuotaFilter, QuotaOperation, TopicProduceData,
    WireString,
};
use serde_json::{Value, json};

use super::{Secured, Setup};

const TOPIC: &str = "orders";
const PUBLISH: &str = "/v1/topics/orders/messages:publish";
const FETCH: &str = "/v1/groups/readers/messages:fetch";

/// A tenant with an admin of the same name and one topic.
struct Tenant<'a> {
    secured: &'a Secured,
    name: &'a str,
    access: Access,
}

impl<'a> Tenant<'a> {
    fn new(secured: &'a Secured, name: &'a str, quotas: Value) -> Self {
        secured.create_tenant(name);
        // Logins from one address are hashed in order, and the wait counts toward the login timeout.
        static HASHING: Mutex<()> = Mutex::new(());
        let guard = HASHING.lock();
        let access = secured.create_user(name, name, "admin");
        secured.get(name, "/v1/whoami");
        drop(guard);
        secured.create_topic(name, TOPIC, 3);
        secured.set_quotas(name, &quotas);
        Self {
            secured,
            name,
            access,
        }
    }

    fn kafka(&self, broker: usize) -> kafka::Connection {
        let kafka = self.secured.kafka(broker, &self.access);
        // A response may follow hundreds of paced operations.
        kafka.set_read_timeout(wait::TIMEOUT).unwrap();
        kafka
    }

    fn post(&self, broker: usize, path: &str, body: Value) -> http::Response {
        wait::for_value("the leader or coordinator is available", || {
            Some(
                self.secured
                    .request(broker, &self.access, "POST", path, &body),
            )
            .filter(|response| response.status != 503)
        })
    }

    fn publish(&self, broker: usize, bytes: usize) -> http::Response {
        let mut http = self.secured.http(broker, &self.access);
        let path = format!("{PUBLISH}?partition=0");
        http.request_with(
            "POST",
            &path,
            "content-type: application/octet-stream\r\n",
            &vec![b'x'; bytes],
        )
        .unwrap()
    }

    #[track_caller]
    fn wait_for_usage(&self, quota: &str, field: &str, condition: impl Fn(u64) -> bool) {
        let path = format!("/v1/tenants/{}", self.name);
        self.secured.wait_everywhere(OPERATOR, &path, |tenant| {
            condition(tenant["usage"][quota][field].as_u64().unwrap())
        });
    }
}

fn produce_request(acks: i16, partition: i32, batch: Bytes) -> ProduceRequest {
    ProduceRequest {
        acks,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: TOPIC.into(),
            partition_data: vec![PartitionProduceData {
                index: partition,
                records: batch.into(),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    }
}

fn idempotent_batch((producer_id, producer_epoch): (i64, i16), base_sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence,
        ..BatchOptions::default()
    });
    builder.append(0, None, Some(&[0; 1_000]), &[]).unwrap();
    builder.build().unwrap().freeze()
}

/// Publishes a batch and returns the throttle time.
#[track_caller]
fn produce(kafka: &mut kafka::Connection, partition: i32, batch: Bytes) -> i32 {
    let response = kafka
        .request(&produce_request(-1, partition, batch), 9)
        .unwrap();
    let result = &response.responses[0].partition_responses[0];
    assert_eq!(result.error_code, ErrorCode::NONE, "{result:?}");
    response.throttle_time_ms
}

/// Checks that `work` takes as long as `amount` requires at `limit` per second. The allowance covers the
/// burst of one second and the requests that pass on debt.
#[track_caller]
fn assert_limited(amount: usize, limit: usize, work: impl FnOnce()) {
    let start = Instant::now();
    work();
    let allowed = limit as f64 * (1.1 * start.elapsed().as_secs_f64() + 2.0);
    assert!(
        amount as f64 <= allowed,
        "{amount} passed, but the quota allows {allowed}"
    );
}

fn in_parallel<T: Send>(items: Vec<T>, work: impl Fn(T) + Sync) {
    thread::scope(|scope| {
        for item in items {
            scope.spawn(|| work(item));
        }
    });
}

#[track_caller]
fn assert_names_quota(response: &http::Response, status: u16, quota: &str, limit: u64) {
    let body = response.json().unwrap();
    assert_eq!(response.status, status, "{body}");
    let expected = format!("{quota} exceeded: the limit is {limit} and the usage is ");
    assert!(
        body["detail"].as_str().unwrap().contains(&expected),
        "{body}"
    );
    assert_eq!(response.header("retry-after").is_some(), status == 429);
}

#[test]
fn rates_hold_on_one_broker() {
    let secured = Setup::standalone().start();
    let cases: Vec<fn(&Secured)> = vec![
        many_connections_share_the_byte_rate,
        pipelined_publishes_without_acks_share_the_message_rate,
        oversized_batch_passes_without_expiring_a_group_session,
        fetches_are_clamped_and_throttled,
        producer_ids_are_throttled,
        transactions_pay_for_new_ids_and_messages,
        markers_of_added_partitions_count_as_ingress,
        uploads_that_start_together_do_not_bypass_quotas,
        large_record_after_small_ones_is_not_throttled,
        topic_changes_are_paced,
        pipelined_requests_wait_for_the_in_flight_quota,
        cpu_time_is_throttled_except_for_heartbeats,
        floods_wait_for_the_cpu_time_of_recompression,
        user_without_write_access_reserves_no_ingress,
    ];
    in_parallel(cases, |case| case(&secured));
}

fn many_connections_share_the_byte_rate(secured: &Secured) {
    let tenant = Tenant::new(secured, "bytes", json!({"ingress_bytes_per_s": 200_000}));
    let connections = (0..20).map(|_| tenant.kafka(0)).collect();
    assert_limited(20 * 60_000, 200_000, || {
        in_parallel(connections, |mut kafka| {
            produce(&mut kafka, 0, batch(1, 60_000));
        });
    });
    tenant.wait_for_usage("ingress_bytes_per_s", "throttled_ms", |throttled_ms| {
        throttled_ms > 0
    });
}

fn pipelined_publishes_without_acks_share_the_message_rate(secured: &Secured) {
    let tenant = Tenant::new(secured, "messages", json!({"ingress_messages_per_s": 200}));
    let mut kafka = tenant.kafka(0);
    assert_limited(1_000, 200, || {
        for _ in 0..50 {
            kafka
                .send(&produce_request(0, 0, batch(20, 10)), 9)
                .unwrap();
        }
        assert_eq!(
            kafka.produce(TOPIC, 0, batch(1, 10)).unwrap().base_offset,
            1_000
        );
    });
}

fn pipelined_requests_wait_for_the_in_flight_quota(secured: &Secured) {
    let tenant = Tenant::new(secured, "pipeline", json!({"in_flight_requests": 1}));
    let mut kafka = tenant.kafka(0);
    for _ in 0..100 {
        kafka.send(&produce_request(0, 0, batch(1, 10)), 9).unwrap();
    }
    assert_eq!(
        kafka.produce(TOPIC, 0, batch(1, 10)).unwrap().base_offset,
        100
    );
    tenant.wait_for_usage("in_flight_requests", "throttled_ms", |throttled_ms| {
        throttled_ms > 0
    });
}

fn heartbeat(kafka: &mut kafka::Connection) {
    let request = HeartbeatRequest {
        group_id: "readers".into(),
        ..HeartbeatRequest::default()
    };
    assert_eq!(kafka.request(&request, 4).unwrap().throttle_time_ms, 0);
}

fn oversized_batch_passes_without_expiring_a_group_session(secured: &Secured) {
    let tenant = Tenant::new(secured, "debt", json!({"ingress_bytes_per_s": 1_000}));
    let mut kafka = tenant.kafka(0);
    assert!(produce(&mut kafka, 0, batch(1, 500_000)) > 0);
    let rejected = tenant.publish(0, 1_000);
    assert_names_quota(&rejected, 429, "ingress_bytes_per_s", 1_000);
    assert!(
        rejected
            .header("retry-after")
            .unwrap()
            .parse::<u32>()
            .unwrap()
            > 100
    );

    // A publish that would block the next heartbeat fails with a retriable error.
    let producer = kafka.init_producer().unwrap();
    heartbeat(&mut kafka);
    let result = kafka
        .produce(TOPIC, 0, idempotent_batch(producer, 0))
        .unwrap();
    assert_eq!(result.error_code, ErrorCode::NOT_ENOUGH_REPLICAS);
    assert!(
        result
            .error_message
            .unwrap()
            .contains("ingress_bytes_per_s")
    );
    heartbeat(&mut kafka);
    tenant.wait_for_usage("ingress_bytes_per_s", "rejections", |rejections| {
        rejections == 2
    });
    tenant.wait_for_usage("ingress_bytes_per_s", "throttled_ms", |throttled_ms| {
        throttled_ms < 15_000
    });

    secured.set_quotas("debt", &json!({"ingress_bytes_per_s": null}));
    let overtaking = kafka
        .produce(TOPIC, 0, idempotent_batch(producer, 1))
        .unwrap();
    assert_eq!(
        overtaking.error_code,
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
    );
    for sequence in 0..2 {
        assert_eq!(
            produce(&mut kafka, 0, idempotent_batch(producer, sequence)),
            0
        );
    }
}

fn fetches_are_clamped_and_throttled(secured: &Secured) {
    let tenant = Tenant::new(secured, "egress", json!({"egress_bytes_per_s": 100_000}));
    let mut kafka = tenant.kafka(0);
    for _ in 0..20 {
        assert_eq!(produce(&mut kafka, 0, batch(1, 10_000)), 0);
    }
    let request = FetchRequest {
        max_bytes: 1 << 20,
        topics: vec![FetchTopic {
            topic: TOPIC.into(),
            partitions: vec![FetchPartition {
                partition_max_bytes: 1 << 20,
                ..FetchPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let consume = |mut kafka: kafka::Connection| {
        let mut total = 0;
        wait::until("the consumer has its records", || {
            let response = kafka.request(&request, 11).unwrap();
            let bytes = response
                .responses
                .first()
                .map_or(0, |topic| topic.partitions[0].records.bytes_len());
            assert!(
                bytes <= 25_000 && (bytes > 0 || response.throttle_time_ms > 0),
                "{bytes}"
            );
            total += bytes;
            total >= 60_000
        });
    };
    let connections = (0..10).map(|_| tenant.kafka(0)).collect();
    assert_limited(600_000, 100_000, || in_parallel(connections, consume));

    secured.set_quotas("egress", &json!({"egress_bytes_per_s": 10}));
    let rejected = wait::for_value("a fetch is rejected", || {
        Some(tenant.post(0, FETCH, json!({"topic": TOPIC, "from": "earliest"})))
            .filter(|response| response.status != 200)
    });
    assert_names_quota(&rejected, 429, "egress_bytes_per_s", 10);

    // A search pays for what it reads, even if nothing matches.
    let search = json!({ "filter": { "text": "absent" } });
    let rejected = wait::for_value("a search is rejected", || {
        Some(tenant.post(0, "/v1/topics/orders/messages:search", search.clone()))
            .filter(|response| response.status != 200)
    });
    assert_names_quota(&rejected, 429, "egress_bytes_per_s", 10);
}

fn producer_ids_are_throttled(secured: &Secured) {
    let tenant = Tenant::new(secured, "ids", json!({"producer_ids_per_s": 2}));
    assert_limited(9, 2, || {
        for _ in 0..9 {
            tenant.kafka(0).init_producer().unwrap();
        }
    });
    let mut http = secured.http(0, &tenant.access);
    let rejected = wait::for_value("a request is rejected", || {
        Some(http.request("POST", "/v1/producers", b"{}").unwrap())
            .filter(|response| response.status >= 300)
    });
    assert_names_quota(&rejected, 429, "producer_ids_per_s", 2);
}

fn transactions_pay_for_new_ids_and_messages(secured: &Secured) {
    let quotas = json!({"producer_ids_per_s": 1, "ingress_bytes_per_s": 10_000});
    let tenant = Tenant::new(secured, "teller", quotas);
    let run = |id: usize, body| tenant.post(0, &format!("/v1/transactions/{id}"), body);
    wait::until("the id is created", || run(0, json!({})).status == 200);
    let mut id = 0;
    let rejected = wait::for_value("a new id is rejected", || {
        id += 1;
        Some(run(id, json!({}))).filter(|response| response.status != 200)
    });
    assert_names_quota(&rejected, 429, "producer_ids_per_s", 1);
    for _ in 0..5 {
        let response = run(0, json!({})).json().unwrap().to_string();
        assert!(!response.contains("producer_ids_per_s"), "{response}");
    }

    let body = json!({ "messages": [{ "topic": TOPIC, "payload": "x".repeat(50_000) }] });
    let rejected = wait::for_value("a transaction is rejected", || {
        Some(run(0, body.clone())).filter(|response| response.status != 200)
    });
    assert_names_quota(&rejected, 429, "ingress_bytes_per_s", 10_000);
}

fn markers_of_added_partitions_count_as_ingress(secured: &Secured) {
    let marker = EndMarker {
        is_commit: true,
        serial: Some(1),
    };
    assert_eq!(
        marker.to_batch(0, 0, 0).unwrap().len(),
        EndMarker::BATCH_BYTES
    );
    let tenant = Tenant::new(secured, "markers", json!({"ingress_bytes_per_s": 1_000}));
    let producer = wait::for_value("the id is created", || {
        let response = tenant.post(0, "/v1/transactions/a", json!({ "timeout_ms": 3_600_000 }));
        if response.status == 200 {
            response.json().ok()
        } else {
            None
        }
    });
    let request = AddPartitionsToTxnRequest {
        transactional_id: "a".into(),
        producer_id: producer["producer_id"].as_i64().unwrap(),
        producer_epoch: producer["producer_epoch"].as_i64().unwrap() as i16,
        topics: vec![AddPartitionsToTxnTopic {
            name: TOPIC.into(),
            partitions: vec![0, 1, 2],
        }],
    };
    let mut kafka = tenant.kafka(0);
    assert_limited(16 * 3 * EndMarker::BATCH_BYTES, 1_000, || {
        for _ in 0..16 {
            let response = kafka.request(&request, 3).unwrap();
            assert_eq!(
                response.results[0].partitions[0].error_code,
                ErrorCode::NONE
            );
        }
    });
}

fn uploads_that_start_together_do_not_bypass_quotas(secured: &Secured) {
    for (name, quota, status) in [
        ("chunked", "ingress_bytes_per_s", 429),
        ("late", "stored_bytes", 409),
    ] {
        let tenant = Tenant::new(secured, name, json!({quota: 1_000}));
        let mut uploads = [(); 2].map(|()| secured.http(0, &tenant.access));
        for http in &mut uploads {
            assert_eq!(http.start_upload(PUBLISH).unwrap().status, 100);
        }
        let body = vec![b'x'; 200_000];
        assert_eq!(uploads[0].finish_upload(&body).unwrap().status, 200);
        tenant.wait_for_usage("stored_bytes", "used", |used| used >= 200_000);
        assert_names_quota(
            &uploads[1].finish_upload(&body).unwrap(),
            status,
            quota,
            1_000,
        );
    }
}

fn large_record_after_small_ones_is_not_throttled(secured: &Secured) {
    let tenant = Tenant::new(secured, "mixed", json!({"ingress_messages_per_s": 100}));
    let mut kafka = tenant.kafka(0);
    for bytes in [1, 500_000] {
        assert_eq!(produce(&mut kafka, 0, batch(1, bytes)), 0);
    }
}

fn topic_changes_are_paced(secured: &Secured) {
    let tenant = Tenant::new(secured, "topics", json!({}));
    let topic = |number| CreatableTopic {
        name: format!("topic-{number}").as_str().into(),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest {
        topics: (0..100).map(topic).collect(),
        validate_only: true,
        ..CreateTopicsRequest::default()
    };
    let connections = (0..6).map(|_| tenant.kafka(0)).collect();
    assert_limited(600, 100, || {
        in_parallel(connections, |mut kafka| {
            let results = kafka.request(&request, 5).unwrap().topics;
            assert!(
                results
                    .iter()
                    .all(|result| result.error_code == ErrorCode::NONE)
            );
        })
    });
}

fn cpu_time_is_throttled_except_for_heartbeats(secured: &Secured) {
    let tenant = Tenant::new(secured, "cpu", json!({"request_cpu_percent": 1}));
    let mut kafka = tenant.kafka(0);
    wait::until("a request is throttled", || {
        (0..1_000).any(|_| {
            kafka
                .request(&MetadataRequest::default(), 9)
                .unwrap()
                .throttle_time_ms
                > 0
        })
    });
    heartbeat(&mut kafka);
}

fn floods_wait_for_the_cpu_time_of_recompression(secured: &Secured) {
    let tenant = Tenant::new(secured, "floods", json!({}));
    let settings = json!({"compression.type": "zstd", "compression.zstd.level": "19"});
    assert_eq!(
        tenant
            .post(
                0,
                "/v1/topics",
                json!({"name": "slow", "settings": settings})
            )
            .status,
        201
    );
    // On a slow machine, the quota would reject the creation of the topic.
    secured.set_quotas("floods", &json!({"request_cpu_percent": 1}));
    // Compressing this text takes more than ten seconds of the quota.
    let text: String = (0..120_000_u64)
        .map(|number| (number * number % 9_999_991).to_string())
        .collect();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(0, None, Some(text.as_bytes()), &[]).unwrap();
    let result = tenant
        .kafka(0)
        .produce("slow", 0, builder.build().unwrap().freeze());
    assert_eq!(result.unwrap().error_code, ErrorCode::NONE);

    let floods: Vec<fn(&mut kafka::Connection, &Access)> = vec![
        |kafka, _| heartbeat(kafka),
        |kafka, access| drop(kafka.authenticate(access.login.as_ref().unwrap()).unwrap()),
        |kafka, _| drop(kafka.request(&JoinGroupRequest::default(), 5).unwrap()),
    ];
    wait::until("the debt is known", || tenant.publish(0, 1).status == 429);
    in_parallel(floods, |request| {
        assert_limited(12, 2, || {
            let mut kafka = tenant.kafka(0);
            (0..12).for_each(|_| request(&mut kafka, &tenant.access));
        })
    });
}

fn user_without_write_access_reserves_no_ingress(secured: &Secured) {
    let tenant = Tenant::new(secured, "announced", json!({"ingress_bytes_per_s": 1_000}));
    let reader = secured.create_user("announced", "reader", "user");
    let mut socket = secured.kafka(0, &reader).into_socket().unwrap();
    // The length and the API key of a Produce request of 1 MiB.
    socket.write_all(&[0, 16, 0, 0, 0, 0]).unwrap();
    tenant.wait_for_usage("in_flight_requests", "used", |used| used == 1);
    assert_eq!(tenant.publish(0, 500).status, 200);
}

#[test]
fn quotas_hold_across_brokers() {
    let secured = Setup::zones().start();
    let cases: Vec<fn(&Secured)> = vec![
        brokers_share_the_byte_rate,
        stored_bytes_count_one_replica_and_can_be_freed,
        groups_are_limited,
        connections_are_limited,
        in_flight_requests_are_limited,
    ];
    in_parallel(cases, |case| case(&secured));

    // An operator can undo quotas that admit nothing in the operator's own tenant.
    secured.set_quotas(
        "default",
        &json!({"connections": 0, "in_flight_requests": 0}),
    );
    let mut kafka = secured.kafka(0, &secured.user(OPERATOR));
    assert_eq!(
        kafka
            .request(&MetadataRequest::default(), 9)
            .unwrap()
            .throttle_time_ms,
        0
    );
    secured.set_quotas("default", &json!({"connections": null}));
}

fn brokers_share_the_byte_rate(secured: &Secured) {
    let tenant = Tenant::new(secured, "bytes", json!({"ingress_bytes_per_s": 100_000}));
    assert_limited(750_000, 100_000, || {
        in_parallel(vec![0, 1, 2], |partition| {
            let mut remaining = 25;
            wait::until("every batch is stored", || {
                let mut kafka = tenant.kafka(secured.leader("bytes", TOPIC, partition as usize));
                let mut publish = || {
                    kafka
                        .produce(TOPIC, partition, batch(1, 10_000))
                        .unwrap()
                        .error_code
                };
                remaining -= (0..remaining)
                    .take_while(|_| publish() == ErrorCode::NONE)
                    .count();
                remaining == 0
            });
        });
    });
}

fn stored_bytes_count_one_replica_and_can_be_freed(secured: &Secured) {
    // A publish that a failover interrupts may be charged and stored, so the next attempt needs a new tenant.
    let attempt = |name| {
        let tenant = Tenant::new(secured, name, json!({"stored_bytes": 100_000}));
        for broker in 0..3 {
            match tenant.publish(broker, 40_000).status {
                503 => return None,
                status => assert_eq!(status, 200),
            }
        }
        Some(tenant)
    };
    let tenant = ["stored1", "stored2", "stored3"]
        .into_iter()
        .find_map(attempt)
        .unwrap();
    tenant.wait_for_usage("stored_bytes", "used", |used| {
        (120_000..130_000).contains(&used)
    });
    for broker in 0..3 {
        assert_names_quota(&tenant.publish(broker, 1), 409, "stored_bytes", 100_000);
        // Two of the publishes were forwarded, and the leader did not charge them again.
        let name = tenant.name;
        let sample = &format!("corelog_tenant_ingress_records_total{{tenant=\"{name}\"}} 1\n");
        wait::until(sample, || secured.metrics(broker).contains(sample));
    }
    let result = tenant.kafka(0).produce(TOPIC, 0, batch(1, 1)).unwrap();
    assert_eq!(result.error_code, ErrorCode::POLICY_VIOLATION);
    assert!(result.error_message.unwrap().contains("stored_bytes"));

    let deletion = json!({"offsets": [{"partition": 0, "offset": 2}]});
    assert_eq!(
        tenant
            .post(0, "/v1/topics/orders/messages:delete", deletion)
            .status,
        200
    );
    wait::until("publishing resumes", || tenant.publish(0, 1).status == 200);
}

fn groups_are_limited(secured: &Secured) {
    let commit = |tenant: &Tenant<'_>, group: &str| {
        let offsets = json!({"topic": TOPIC, "offsets": [{"partition": 0, "offset": 0}]});
        tenant.post(0, &format!("/v1/groups/{group}/offsets:commit"), offsets)
    };
    // While its coordinator moves, a group may count twice or not at all, and a rejected request may be repeated. The next
    // attempt then needs a new tenant.
    let attempt = |name| {
        let tenant = Tenant::new(secured, name, json!({"groups": 2}));
        for group in ["a", "b"] {
            wait::until("the group exists", || commit(&tenant, group).status == 200);
        }
        tenant.wait_for_usage("groups", "used", |used| used == 2);
        // Groups are created implicitly, by a commit or a join.
        let committed = ["c", "d", "e"].map(|group| commit(&tenant, group));
        let joined = tenant.post(1, "/v1/groups/f/members:join", json!({"topics": [TOPIC]}));
        for response in committed.iter().chain([&joined]) {
            if response.status == 200 {
                return None;
            }
            assert_names_quota(response, 409, "groups", 2);
        }
        assert_eq!(commit(&tenant, "a").status, 200);
        tenant.wait_for_usage("groups", "rejections", |rejections| rejections >= 4);
        let usage = &secured.get(OPERATOR, &format!("/v1/tenants/{name}"))["usage"]["groups"];
        (usage["rejections"] == 4).then_some(tenant)
    };
    let tenant = ["groups1", "groups2", "groups3"]
        .into_iter()
        .find_map(attempt)
        .expect("no attempt had exactly four rejections");
    // A repeated deletion finds no group.
    wait::until("the group is deleted", || {
        let deleted = secured.request(0, &tenant.access, "DELETE", "/v1/groups/a", &Value::Null);
        matches!(deleted.status, 204 | 404)
    });
    wait::until("a new group is accepted", || {
        commit(&tenant, "c").status == 200
    });
}

fn connections_are_limited(secured: &Secured) {
    let tenant = Tenant::new(secured, "connections", json!({"connections": 1_000}));
    // The connections that created the topic must not be mistaken for the idle ones.
    tenant.wait_for_usage("connections", "used", |used| used == 0);
    let idle = [tenant.kafka(0), tenant.kafka(1)];
    secured.set_quotas("connections", &json!({"connections": 2}));
    tenant.wait_for_usage("connections", "used", |used| used == 2);
    assert_names_quota(&tenant.publish(2, 1), 429, "connections", 2);
    let connect = || kafka::Connection::open_as(&secured.broker(2).kafka_address(), &tenant.access);
    let error = connect().map(drop).unwrap_err().to_string();
    assert!(
        error.contains("connections exceeded: the limit is 2 and the usage is "),
        "{error}"
    );
    let deleted = secured.request(
        2,
        &tenant.access,
        "DELETE",
        "/v1/topics/orders",
        &Value::Null,
    );
    assert_eq!(
        (deleted.status, deleted.header("connection")),
        (204, Some("close"))
    );
    drop(idle);
    wait::until("a connection is accepted", || {
        connect().is_ok_and(|mut connection| connection.init_producer().is_ok())
    });
}

fn in_flight_requests_are_limited(secured: &Secured) {
    let tenant = Tenant::new(secured, "requests", json!({"in_flight_requests": 1}));
    thread::scope(|scope| {
        let poll = json!({"topic": TOPIC, "from": "earliest", "max_wait_ms": 20_000});
        let has_messages =
            |response: http::Response| response.json().unwrap()["messages"][0].is_object();
        let tenant = &tenant;
        scope.spawn(move || {
            wait::until("a message arrives", || {
                has_messages(tenant.post(0, FETCH, poll.clone()))
            })
        });
        let rejected = wait::for_value("a request is rejected", || {
            Some(secured.request(1, &tenant.access, "GET", "/v1/topics", &Value::Null))
                .filter(|response| response.status != 200)
        });
        secured.set_quotas("requests", &json!({"in_flight_requests": 5}));
        let status = wait::for_value("the leader is available", || {
            Some(tenant.publish(1, 1).status).filter(|status| *status != 503)
        });
        assert_eq!(status, 200);
        assert_names_quota(&rejected, 429, "in_flight_requests", 1);
    });
}

#[test]
fn disk_pressure_restricts_low_priority_and_over_quota_tenants_first() {
    let mut secured = Setup::standalone().start();
    let quotas = json!({"ingress_bytes_per_s": 4_000, "burst_ms": 60_000});
    for name in ["low", "normal"] {
        Tenant::new(&secured, name, quotas.clone());
    }
    secured.change("PATCH", "/v1/tenants/low", &json!({"priority": "low"}));
    secured.cluster.brokers[0].restart_with(|options| {
        options.settings.disk_low_free_bytes = AutoOr::Value(1 << 50);
        options.settings.disk_full_free_bytes = AutoOr::Value(1 << 20);
    });
    wait::until("the disk is under pressure", || {
        secured.counter("corelog_disk_pressure") == 2
    });
    let [low, normal] = ["low", "normal"].map(|name| Tenant {
        secured: &secured,
        name,
        access: secured.user(name),
    });

    assert_eq!(
        normal.post(0, "/v1/topics", json!({"name": "new"})).status,
        507
    );
    // One connection can use the whole burst, although the broker has two cores.
    assert_eq!(produce(&mut normal.kafka(0), 0, batch(1, 200_000)), 0);
    assert!(produce(&mut low.kafka(0), 0, batch(1, 230_000)) > 0);
    wait::until("the over-quota tenant is rejected", || {
        low.publish(0, 1_000).status == 507
    });
    let result = low.kafka(0).produce(TOPIC, 0, batch(1, 1)).unwrap();
    assert_eq!(result.error_code, ErrorCode::NOT_ENOUGH_REPLICAS);
    assert_eq!(normal.publish(0, 1_000).status, 200);
}

/// Sets a quota as Kafka's tools do. A `name` of `None` is the default entity, and a `limit` of `None` removes it.
#[track_caller]
fn alter_entity(
    secured: &Secured,
    (entity_type, name): (&str, Option<&str>),
    key: &str,
    limit: Option<f64>,
) {
    let entity = message!(QuotaEntity {
        entity_type: entity_type,
        entity_name: name.map(WireString::from)
    });
    let operation = message!(QuotaOperation {
        key: key,
        value_bits: limit.unwrap_or(0.0).to_bits().cast_signed(),
        remove: limit.is_none()
    });
    let entry = message!(QuotaAlteration {
        entity: [entity],
        ops: [operation]
    });
    let request = message!(AlterClientQuotasRequest { entries: [entry] });
    let mut operator = secured.kafka(0, &secured.user(OPERATOR));
    let response = operator.request(&request, 1).unwrap();
    assert_eq!(response.entries[0].error_code, ErrorCode::NONE);
}

/// The entities that match a filter of one component, or all without one.
fn described_entities(secured: &Secured, user: &str, filter: Option<(&str, i8)>) -> Vec<String> {
    let components = filter.map(|(entity_type, match_type)| {
        message!(QuotaFilter {
            entity_type: entity_type,
            match_type: match_type,
            match_name: None::<WireString>
        })
    });
    let request = message!(DescribeClientQuotasRequest {
        components: Vec::from_iter(components)
    });
    let response = secured.kafka(0, &secured.user(user)).request(&request, 1);
    let entries = response.unwrap().entries.unwrap();
    let entities = entries.iter().map(|entry| &entry.entity[0]);
    let format = |entity: &QuotaEntity| {
        format!(
            "{}={}",
            entity.entity_type,
            entity.entity_name.as_deref().unwrap_or("*")
        )
    };
    entities.map(format).collect()
}

#[test]
fn default_quota_limits_each_tenant_without_its_own() {
    let secured = Setup::zones().start();
    let plain = Tenant::new(&secured, "plain", json!({}));
    let large = Tenant::new(&secured, "large", json!({"ingress_bytes_per_s": 1 << 30}));
    alter_entity(
        &secured,
        ("user", None),
        "producer_byte_rate",
        Some(1_000.0),
    );
    secured.wait_everywhere("plain", "/v1/tenants/plain/quotas", |quotas| {
        quotas["ingress_bytes_per_s"] == 1_000
    });
    for broker in 0..3 {
        let rejected = wait::for_value("a publish is throttled", || {
            Some(plain.publish(broker, 100_000)).filter(|response| response.status == 429)
        });
        assert_names_quota(&rejected, 429, "ingress_bytes_per_s", 1_000);
        assert_ne!(large.publish(broker, 100_000).status, 429);
    }
    assert_eq!(
        described_entities(&secured, OPERATOR, None),
        ["user=large", "user=*"]
    );
    assert_eq!(
        described_entities(&secured, OPERATOR, Some(("user", 1))),
        ["user=*"]
    );

    let removal = json!({"scope": "tenants", "quotas": {"ingress_bytes_per_s": null}});
    assert_eq!(
        secured.change("PATCH", "/v1/quota-rules", &removal),
        json!({"rules": []})
    );
    wait::until("a publish passes", || {
        plain.publish(0, 100_000).status == 200
    });
}

#[test]
fn client_quotas_hold_for_each_client_id_of_each_tenant() {
    let secured = Setup::standalone().start();
    let shop = Tenant::new(&secured, "shop", json!({}));
    let bank = Tenant::new(&secured, "bank", json!({}));
    let connect = |tenant: &Tenant<'_>, client_id: &str| {
        let mut kafka = tenant.kafka(0);
        kafka.client_id = client_id.into();
        kafka
    };
    let mut open = connect(&shop, "job");
    assert_eq!(produce(&mut open, 0, batch(1, 10)), 0);
    alter_entity(
        &secured,
        ("client-id", Some("job")),
        "producer_byte_rate",
        Some(1_000.0),
    );
    for key in ["producer_byte_rate", "consumer_byte_rate"] {
        alter_entity(&secured, ("client-id", None), key, Some(200_000.0));
    }
    let clients = Some(("client-id", 2));
    assert_eq!(
        described_entities(&secured, OPERATOR, clients),
        ["client-id=*", "client-id=job"]
    );
    assert_eq!(
        described_entities(&secured, "shop", clients),
        ["client-id=*"]
    );

    // The debt of an open connection also holds back a new one, and no other client.
    assert!(produce(&mut open, 1, batch(1, 500_000)) > 0);
    let mut second = connect(&shop, "job");
    heartbeat(&mut second);
    let rejected = second.produce(TOPIC, 0, batch(1, 5_000)).unwrap();
    assert_eq!(rejected.error_code, ErrorCode::NOT_ENOUGH_REPLICAS);
    let message = rejected.error_message.unwrap();
    assert!(
        message.contains("client quota ingress_bytes_per_s exceeded: the limit is 1000 "),
        "{message}"
    );
    assert_eq!(produce(&mut connect(&shop, "other"), 0, batch(1, 10)), 0);
    assert_eq!(produce(&mut connect(&bank, "job"), 0, batch(1, 10)), 0);
    shop.wait_for_usage("ingress_bytes_per_s", "throttled_ms", |throttled_ms| {
        throttled_ms > 0
    });
    alter_entity(
        &secured,
        ("client-id", Some("job")),
        "producer_byte_rate",
        Some(1e9),
    );
    heartbeat(&mut second);
    produce(&mut second, 0, batch(1, 10));

    let long_id = "x".repeat(1_000);
    assert_limited(50 * 20_000, 200_000, || {
        for _ in 0..50 {
            produce(&mut connect(&shop, &long_id), 2, batch(1, 20_000));
        }
    });
    let mut consumer = connect(&shop, "reader");
    assert_limited(1_000_000, 200_000, || {
        let mut total = 0;
        wait::until("the consumer has its records", || {
            let partition = message!(FetchPartition {
                partition: 2,
                partition_max_bytes: 1 << 20
            });
            let topic = message!(FetchTopic {
                topic: TOPIC,
                partitions: [partition]
            });
            let request = message!(FetchRequest {
                max_bytes: 1 << 20,
                topics: [topic]
            });
            for topic in consumer.request(&request, 11).unwrap().responses {
                let bytes = topic.partitions[0].records.bytes_len();
                assert!(bytes <= 50_000, "{bytes}");
                total += bytes;
            }
            total >= 1_000_000
        });
    });
}
