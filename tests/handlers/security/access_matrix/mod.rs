//! Calls every Kafka API and HTTP route on each of three brokers as an anonymous client, as a user
//! without the required ACL and as the admins of other tenants. No response may reveal data of the
//! tenant `shop`, and its state must not change. Each request must then succeed with only the
//! documented permissions, which shows that it was well-formed. Operators and monitors see the topics
//! and groups of `shop`, but none of its messages.

mod http_cases;
mod kafka_cases;

use std::collections::BTreeMap;
use std::io;

use corelog_engine::limits::PEER_ROUND_TRIP_MS_MAX;
use corelog_harness::access::Access;
use corelog_harness::scratch::Scratch;
use corelog_harness::{kafka, wait};
use corelog_net::http::ROUTES;
use corelog_steps::payloads;
use corelog_steps::restore::write_expired_topic;
use corelog_steps::security::OPERATOR;
use corelog_steps::security::authorization::assert_audited;
use corelog_wire::{API_VERSIONS, ApiKey, FindCoordinatorRequest};
use serde_json::{Value, json};

use super::{Secured, Setup};

/// The admin of `shop`. No request contains the word `hidden`, so no response may contain it.
const OWNER: &str = "hidden-admin";

/// The value of a setting and a quota of `shop`.
const HIDDEN_NUMBER: &str = "918273645";

/// The JSON text of this string is a large payload. Signed URLs reveal it by design.
const PAYLOAD: &str = "shared";

const ACLS: &str = "/v1/tenants/shop/acls";

/// A resource type and an operation.
type Grant = (&'static str, &'static str);

/// The permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Needs {
    Nothing,
    /// Any valid credentials.
    Login,
    /// Any valid credentials, but the list has entries only with the ACL.
    Listing(Grant),
    Acls(&'static [Grant]),
    Admin,
    Operator,
}

type KafkaCall = Box<dyn Fn(&mut kafka::Connection) -> io::Result<String>>;

enum Call {
    /// Returns the debug format of the response.
    Kafka(ApiKey, KafkaCall),
    /// The method, path and body.
    Http(&'static str, String, Value),
}

struct Case {
    name: &'static str,
    needs: Needs,
    call: Call,
}

impl Case {
    /// The Kafka error code or HTTP status for a missing permission on a type of resource.
    fn denial(&self, resource_type: &str) -> i32 {
        match (&self.call, resource_type) {
            (Call::Http(..), _) => 403,
            (_, "transactional_id") => 53,
            (Call::Kafka(ApiKey::InitProducerId, _), _) | (_, "cluster") => 31,
            (_, "group") => 30,
            _ => 29,
        }
    }

    /// Whether the request refers to a topic, tenant or user that only `shop` can find.
    fn must_fail_in_other_tenants(&self) -> bool {
        match (&self.call, self.needs) {
            (
                Call::Kafka(
                    ApiKey::InitProducerId
                    | ApiKey::OffsetFetch
                    | ApiKey::DescribeShareGroupOffsets
                    | ApiKey::ConsumerGroupHeartbeat
                    | ApiKey::ShareGroupHeartbeat,
                    _,
                ),
                _,
            ) => false,
            (Call::Http(_, path, _), _) if path == "/v1/producers" => false,
            // The caller joins a group of its own tenant, and may subscribe to a missing topic.
            _ if self.name == "join_group" => false,
            (Call::Http(_, path, _), _) if path.contains("/shop") || path.contains("/target") => {
                true
            }
            (_, Needs::Acls(grants)) => grants
                .iter()
                .any(|(kind, operation)| *kind == "topic" && *operation != "create"),
            (_, needs) => matches!(needs, Needs::Admin | Needs::Operator),
        }
    }
}

#[derive(Debug)]
struct Response {
    /// Zero for success, and otherwise the first Kafka error code or the HTTP status.
    error: i32,
    text: String,
}

/// A client that keeps its Kafka connections.
struct Caller<'a> {
    secured: &'a Secured,
    access: Access,
    connections: [Option<kafka::Connection>; 3],
}

impl<'a> Caller<'a> {
    fn new(secured: &'a Secured, access: Access) -> Self {
        Self {
            secured,
            access,
            connections: Default::default(),
        }
    }

    /// Returns `None` if the broker closed the connection.
    fn send(&mut self, broker: usize, case: &Case) -> Option<Response> {
        match &case.call {
            Call::Kafka(api, call) => {
                let kept = self.connections[broker].take();
                let mut connection =
                    kept.unwrap_or_else(|| self.secured.kafka(broker, &self.access));
                let text = call(&mut connection).ok()?;
                if self.access.login.is_some()
                    && !matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
                {
                    self.connections[broker] = Some(connection);
                }
                let fields = text.split(" error_code: ").skip(1);
                let mut codes = fields.map(|field| {
                    field
                        .split(['(', ')'])
                        .nth(1)
                        .unwrap()
                        .parse::<i32>()
                        .unwrap()
                });
                let error = codes.find(|code| *code != 0).unwrap_or(0);
                Some(Response { error, text })
            }
            Call::Http(method, path, body) => {
                let response = self
                    .secured
                    .request(broker, &self.access, method, path, body);
                Some(Response {
                    error: if response.status < 300 {
                        0
                    } else {
                        response.status.into()
                    },
                    text: String::from_utf8(response.body).unwrap(),
                })
            }
        }
    }
}

/// The identifiers that the broker generated for `shop`.
struct Target {
    topic_id: String,
    /// A completed redrive of the group `failing`.
    redrive_id: String,
    /// The only member of the group `members`.
    member_id: String,
    generation: i32,
    /// Receipts of the share group `leased`.
    receipts: Vec<Value>,
    /// A large payload of the topic `large`, and the tokens of its signed URLs.
    object: String,
    upload_token: String,
    download_token: String,
    /// The producers of the transactional ids `payer` and `ending`. The latter has an open transaction in `hanging`.
    producers: [(i64, i16); 2],
    /// A request to restore a topic of another cluster.
    restore: Value,
    /// The data directory of the first broker.
    log_dir: String,
    /// A broker that neither leads `orders` nor coordinates `billing`.
    forwarder: usize,
}

impl Target {
    /// Creates the state that the cases refer to, or restores it after a deletion.
    fn seed(secured: &Secured, restore: Value) -> Self {
        let post = |path: &str, body| secured.call(OWNER, "POST", path, &body);
        let is_missing = |path: &str| {
            (0..3).any(|broker| {
                secured
                    .request(broker, &secured.user(OWNER), "GET", path, &Value::Null)
                    .status
                    == 404
            })
        };
        for topic in ["orders", "hidden-topic"] {
            let path = format!("/v1/topics/{topic}");
            if is_missing(&path) {
                secured.wait_everywhere(OWNER, "/v1/topics", |list| {
                    !list.to_string().contains(topic)
                });
                secured.create_topic(OWNER, topic, 1);
                secured.call(
                    OWNER,
                    "PATCH",
                    &path,
                    &json!({ "settings": { "retention.ms": HIDDEN_NUMBER } }),
                );
                post(
                    &format!("{path}/messages:publish"),
                    json!({ "messages": vec![json!({ "payload": "hidden" }); 3] }),
                );
            }
        }
        for (group, topic) in [("billing", "orders"), ("hidden-group", "hidden-topic")] {
            let offset = json!({ "partition": 0, "offset": 1, "metadata": "hidden" });
            post(
                &format!("/v1/groups/{group}/offsets:commit"),
                json!({ "topic": topic, "offsets": [offset] }),
            );
        }
        let join = json!({ "topics": ["hidden-topic"], "instance_id": "hidden", "session_timeout_ms": 900_000 });
        let member = post("/v1/groups/members/members:join", join);
        wait::until("the share group is subscribed", || {
            (0..3).any(|broker| {
                let response = secured
                    .kafka(broker, &secured.user(OWNER))
                    .request(&kafka_cases::share_reset(), 0)
                    .unwrap();
                response
                    .responses
                    .iter()
                    .any(|topic| topic.partitions[0].error_code.is_none())
            })
        });
        let redrives = "/v1/groups/failing/redrives";
        if is_missing("/v1/topics/failing") {
            secured.create_topic(OWNER, "failing", 1);
            post(
                "/v1/topics/failing/messages:publish",
                json!({ "messages": [{ "payload": "hidden" }] }),
            );
            post(
                "/v1/groups/failing/offsets:commit",
                json!({ "topic": "failing", "offsets": [{ "partition": 0, "offset": 0 }] }),
            );
            post(
                "/v1/groups/failing/messages:dead-letter",
                json!({ "topic": "failing", "partition": 0, "offset": 0 }),
            );
            wait::until("the dead-letter topic exists", || {
                !is_missing("/v1/topics/failing.failing.dlq")
            });
            post(
                redrives,
                json!({ "topic": "failing", "shadow_group": "hidden-shadow" }),
            );
            secured.wait_everywhere(OWNER, redrives, |response| {
                response["redrives"][0]["state"] == "completed"
            });
        }
        if is_missing("/v1/topics/wrong") {
            secured.create_topic(OWNER, "wrong", 1);
            post(
                "/v1/topics/wrong/messages:publish",
                json!({ "messages": [{ "payload": "hidden" }] }),
            );
            let fetch = json!({ "topic": "wrong", "lease_ms": 900_000, "max_wait_ms": 20_000 });
            let fetched = post("/v1/groups/wrong/messages:fetch", fetch);
            let nack = json!({ "receipts": [fetched["messages"][0]["receipt"]], "error_class": "permanent" });
            post("/v1/groups/wrong/messages:nack", nack);
            secured.wait_everywhere(
                OWNER,
                "/v1/groups/wrong/dead-letters?topic=wrong",
                |response| response["dead_letters"][0].is_object(),
            );
        }
        if is_missing("/v1/topics/large") {
            secured.create_topic(OWNER, "large", 1);
        }
        let payload = json!(PAYLOAD).to_string().into_bytes();
        let session = post(
            "/v1/topics/large/uploads",
            json!({ "size": payload.len(), "sha256": payloads::sha256(&payload) }),
        );
        payloads::success(&payloads::put(&session, &payload));
        post(
            "/v1/topics/large/messages:publish",
            json!({ "messages": [{ "upload_id": session["upload_id"] }] }),
        );
        let download = post(
            "/v1/topics/large/downloads",
            json!({ "object": session["upload_id"] }),
        );
        let token = |url: &Value| url.as_str().unwrap().rsplit('/').next().unwrap().to_owned();
        let find = FindCoordinatorRequest {
            key: "billing".into(),
            ..Default::default()
        };
        let coordinator = secured
            .kafka(0, &secured.user(OWNER))
            .request(&find, 3)
            .unwrap()
            .node_id;
        let leader = secured.leader(OWNER, "orders", 0);
        let [producers @ .., _, _] =
            ["payer", "ending", "by-http", "hidden-transaction"].map(|id| {
                let request = kafka_cases::init_transactions(id);
                wait::for_value("the transactional id has a producer", || {
                    (0..3).find_map(|broker| {
                        let mut connection = secured.kafka(broker, &secured.user(OWNER));
                        let response = connection.request(&request, 4).unwrap();
                        response
                            .error_code
                            .is_none()
                            .then_some((response.producer_id, response.producer_epoch))
                    })
                })
            });
        if is_missing("/v1/topics/hanging") {
            secured.create_topic(OWNER, "hanging", 1);
        }
        let write = kafka_cases::transactional_produce("ending", "hanging", producers[1]);
        wait::until("the transaction is open", || {
            (0..3).any(|broker| {
                let response = secured
                    .kafka(broker, &secured.user(OWNER))
                    .request(&write, 12);
                response.unwrap().responses[0].partition_responses[0]
                    .error_code
                    .is_none()
            })
        });
        Self {
            topic_id: secured.get(OWNER, "/v1/topics/orders")["id"]
                .as_str()
                .unwrap()
                .into(),
            redrive_id: secured.get(OWNER, redrives)["redrives"][0]["id"]
                .as_str()
                .unwrap()
                .into(),
            member_id: member["member_id"].as_str().unwrap().into(),
            generation: member["generation"].as_i64().unwrap() as i32,
            receipts: seed_leases(secured, is_missing("/v1/topics/leased")),
            object: session["upload_id"].as_str().unwrap().into(),
            upload_token: token(&session["url"]),
            download_token: token(&download["url"]),
            producers,
            restore,
            log_dir: secured.broker(0).data_directory().display().to_string(),
            forwarder: (0..3)
                .find(|index| *index != leader && *index as i32 + 1 != coordinator)
                .unwrap(),
        }
    }

    fn cases(&self) -> Vec<Case> {
        let kafka = API_VERSIONS
            .iter()
            .flat_map(|row| kafka_cases::cases(row.api, self));
        // A preview precedes its change, which may delete what it counts.
        let previews = ROUTES
            .iter()
            .filter_map(|route| http_cases::preview(route, self));
        previews
            .chain(kafka)
            .chain(ROUTES.iter().map(|route| http_cases::case(route, self)))
            .collect()
    }

    fn is_revealed_by(&self, response: &Response) -> bool {
        let quota_bits = HIDDEN_NUMBER.parse::<f64>().unwrap().to_bits().to_string();
        let secrets = [
            "hidden",
            "__consumer_offsets",
            "__corelog_objects",
            "__transaction_state",
            HIDDEN_NUMBER,
            &quota_bits,
            &self.topic_id,
        ];
        secrets.iter().any(|secret| response.text.contains(secret))
    }
}

/// Leases the keys `a` to `c` and `e`, and blocks the key `d` in the group and topic `leased`.
fn seed_leases(secured: &Secured, is_new: bool) -> Vec<Value> {
    let post = |path: &str, body| secured.call(OWNER, "POST", &format!("/v1/{path}"), &body);
    if is_new {
        post(
            "topics",
            json!({ "name": "leased", "partitions": 1, "settings": { "corelog.order": "key" } }),
        );
        let messages =
            ["a", "b", "c", "e", "d"].map(|key| json!({ "message_key": key, "payload": "hidden" }));
        post(
            "topics/leased/messages:publish",
            json!({ "messages": messages }),
        );
    } else {
        post(
            "groups/leased/offsets:reset",
            json!({ "topic": "leased", "to": "earliest" }),
        );
    }
    let fetched = post(
        "groups/leased/messages:fetch",
        json!({ "topic": "leased", "lease_ms": 900_000, "max_wait_ms": 20_000 }),
    );
    let mut receipts =
        Vec::from_iter((0..5).map(|index| fetched["messages"][index]["receipt"].clone()));
    post(
        "groups/leased/messages:nack",
        json!({ "receipts": [receipts.pop()], "error": "hidden", "delay_ms": 900_000 }),
    );
    receipts
}

/// The state that the cases would change, without values that change by themselves.
fn state(secured: &Secured) -> Value {
    fn remove_volatile(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(remove_volatile),
            Value::Object(fields) => {
                fields.retain(|name, _| {
                    ![
                        "lag_ms",
                        // These estimates change when a group without workers reads ahead.
                        "lag_bytes",
                        "ready",
                        "ready_records",
                        "blocked",
                        "net_records_per_s",
                        "replicas",
                        "leader_epoch",
                        "leader_count",
                        "disk_full_in_ms",
                        "stop_blockers",
                    ]
                    .contains(&name.as_str())
                });
                fields.values_mut().for_each(remove_volatile);
            }
            _ => {}
        }
    }
    let owned = [
        "topics",
        "topics/orders",
        "groups",
        "groups/billing",
        "groups/queue",
        "groups/billing/settings",
        "groups/members",
        "groups/leased",
        "groups/failing/redrives",
    ];
    let registry = ["/v1/tenants", "/v1/users", ACLS];
    let mut state = json!([
        owned.map(|path| secured.get(OWNER, &format!("/v1/{path}"))),
        registry.map(|path| secured.get(OPERATOR, path)),
        secured.get(OPERATOR, "/v1/cluster")["brokers"],
        secured.get("target", "/v1/whoami"),
    ]);
    remove_volatile(&mut state);
    state
}

/// Replaces the ACLs of the user `probe`.
fn set_acls(secured: &Secured, allowed: &[Grant], denied: &[Grant]) {
    let acl = |(kind, operation): &Grant, permission: &str| {
        let resource = if *kind == "cluster" {
            "kafka-cluster"
        } else {
            "*"
        };
        json!({
            "user": "probe", "resource_type": kind, "resource": resource, "operation": operation,
            "permission": permission, "pattern_type": "literal", "host": "*",
        })
    };
    let acls: Vec<Value> = allowed
        .iter()
        .map(|grant| acl(grant, "allow"))
        .chain(denied.iter().map(|grant| acl(grant, "deny")))
        .collect();
    secured.change(
        "POST",
        &format!("{ACLS}:delete"),
        &json!({ "filters": [{ "user": "probe" }] }),
    );
    if !acls.is_empty() {
        secured.change("POST", ACLS, &json!({ "acls": acls }));
    }
    let expected = secured.get(OPERATOR, ACLS);
    secured.wait_everywhere(OPERATOR, ACLS, |list| *list == expected);
}

/// Returns a description of each response that is wrong for a caller without any permission in `shop`.
fn call_without_permission(secured: &Secured, target: &Target, user: Option<&str>) -> Vec<String> {
    let mut caller = Caller::new(
        secured,
        user.map_or(secured.anonymous(), |user| secured.user(user)),
    );
    let mut failures = Vec::new();
    for case in target.cases() {
        for broker in 0..3 {
            let response = caller.send(broker, &case);
            let error = response.as_ref().map(|response| response.error);
            let is_expected = match (user, case.needs) {
                (_, Needs::Nothing) => true,
                (None, _) => matches!(error, None | Some(401)),
                (_, Needs::Operator) | (Some("probe"), Needs::Admin) => {
                    error == Some(case.denial("cluster"))
                }
                (Some("probe"), Needs::Acls(grants)) => error == Some(case.denial(grants[0].0)),
                _ => error.is_some_and(|error| error != 0 || !case.must_fail_in_other_tenants()),
            };
            if !is_expected
                || response
                    .as_ref()
                    .is_some_and(|response| target.is_revealed_by(response))
            {
                failures.push(format!(
                    "{} as {user:?} on broker {broker}: {response:?}",
                    case.name
                ));
            }
        }
    }
    failures
}

/// Like [`call_without_permission`], for a user who lacks only one of the required permissions.
fn call_with_other_permissions(secured: &Secured, target: &Target) -> Vec<String> {
    let mut caller = Caller::new(secured, secured.user("probe"));
    let mut failures = Vec::new();
    let cases = target.cases();
    let mut by_grant: BTreeMap<Grant, Vec<&Case>> = BTreeMap::new();
    for case in &cases {
        let missing: &[Grant] = match case.needs {
            Needs::Acls(grants) => grants,
            // No request needs this operation, so the user has every ACL and lacks only the role.
            Needs::Admin | Needs::Operator => &[("cluster", "cluster_action")],
            _ => &[],
        };
        for grant in missing {
            by_grant.entry(*grant).or_default().push(case);
        }
    }
    for (grant, cases) in by_grant {
        // Some permissions on the cluster would replace the one on a topic.
        set_acls(
            secured,
            &[
                ("topic", "all"),
                ("group", "all"),
                ("transactional_id", "all"),
                ("cluster", "alter"),
                (grant.0, "all"),
            ],
            &[grant],
        );
        for case in cases {
            // While a coordinator moves, every broker returns one of the coordinator errors 14 to 16.
            let errors = wait::for_value(case.name, || {
                Some([0, 1, 2].map(|broker| caller.send(broker, case).unwrap().error))
                    .filter(|errors| !errors.iter().all(|error| matches!(error, 14..=16 | 503)))
            });
            if errors.contains(&0) || !errors.contains(&case.denial(grant.0)) {
                failures.push(format!("{} without {grant:?}: {errors:?}", case.name));
            }
        }
    }
    set_acls(secured, &[], &[]);
    failures
}

/// Returns a description of each response that is wrong for a caller who names `shop` from another tenant.
fn call_across_tenants(secured: &Secured, target: &Target) -> Vec<String> {
    let mut failures = Vec::new();
    let mut expect = |user: &str, status: u16, method: &str, path: &str, body: &Value| {
        for broker in 0..3 {
            let response = wait::for_value(path, || {
                let response = secured.request(broker, &secured.user(user), method, path, body);
                (response.status != 503).then_some(response)
            });
            let text = String::from_utf8_lossy(&response.body);
            if response.status != status || text.contains("hidden") != (status == 200) {
                failures.push(format!(
                    "{method} {path} as {user} on broker {broker}: {} {text}",
                    response.status
                ));
            }
        }
    };
    for view in ["topics", "usage/topics", "groups", "groups/members"] {
        let path = format!("/v1/{view}?tenant=shop");
        for user in [OWNER, OPERATOR, "monitor"] {
            expect(user, 200, "GET", &path, &Value::Null);
        }
        for user in ["bank-admin", "default-admin"] {
            expect(user, 403, "GET", &path, &Value::Null);
        }
    }
    for user in [OPERATOR, "monitor"] {
        for list in [
            "leased/paused-keys?topic=shop/leased",
            "wrong/dead-letters?topic=shop/wrong",
        ] {
            expect(
                user,
                403,
                "GET",
                &format!("/v1/groups/{list}"),
                &Value::Null,
            );
        }
        for case in target.cases() {
            if let (Call::Http(method, path, body), Needs::Acls([("topic", "read" | "write")])) =
                (&case.call, case.needs)
                && let Some(rest) = path.strip_prefix("/v1/topics/")
            {
                expect(
                    user,
                    403,
                    method,
                    &format!("/v1/topics/shop%2F{rest}"),
                    body,
                );
            }
        }
    }
    failures
}

fn call_with_permission(secured: &Secured, mut target: Target) {
    let [mut probe, mut owner, mut operator] =
        ["probe", OWNER, OPERATOR].map(|user| Caller::new(secured, secured.user(user)));
    let mut anonymous = Caller::new(secured, secured.anonymous());
    // Cases with the same permission share one change of the ACLs.
    let mut order: Vec<(Needs, usize)> = target
        .cases()
        .iter()
        .map(|case| case.needs)
        .zip(0..)
        .collect();
    order.sort_unstable();
    let mut previous = None;
    for (needs, index) in order {
        let case = target.cases().swap_remove(index);
        match needs {
            _ if previous.replace(needs) == Some(needs) => {}
            Needs::Acls(grants) => set_acls(secured, grants, &[]),
            Needs::Listing(grant) => set_acls(secured, &[grant], &[]),
            Needs::Login => set_acls(secured, &[], &[]),
            _ => {}
        }
        let caller = match case.needs {
            Needs::Nothing => &mut anonymous,
            Needs::Admin => &mut owner,
            Needs::Operator => &mut operator,
            _ => &mut probe,
        };
        let mut brokers = match case.call {
            Call::Kafka(..) => 0..3,
            Call::Http(..) => target.forwarder..target.forwarder + 1,
        }
        .cycle();
        let mut errors = Vec::new();
        wait::until(
            &format!("{} succeeds with {:?}", case.name, case.needs),
            || {
                let response = caller.send(brokers.next().unwrap(), &case).unwrap();
                if response.error != 0 && !errors.contains(&response.error) {
                    errors.push(response.error);
                    eprintln!("{}: {:.400}", case.name, response.text);
                }
                // The tenant has no registry, which only a permitted caller learns.
                if case.name == "get_schema" {
                    return response.text.contains("no_schema_registry");
                }
                // The partition has no hanging transaction, which only a permitted caller learns.
                if case.name == "abort_hanging_transaction" {
                    return response.text.contains("no open transaction");
                }
                response.error == 0
                    && (!matches!(case.needs, Needs::Listing(_))
                        || target.is_revealed_by(&response))
            },
        );
        if ["delete", "leave"]
            .iter()
            .any(|verb| case.name.to_lowercase().contains(verb))
        {
            target = Target::seed(secured, target.restore);
        }
    }
}

#[test]
fn every_api_and_route_enforces_its_permission() {
    let store = Scratch::new("corelog-payloads").unwrap();
    // The timeouts for distant zones keep the quorum and the leaders through the stalls of an overloaded machine.
    let setup = Setup::zones()
        .configure(|options| options.settings.peer_round_trip_ms = PEER_ROUND_TRIP_MS_MAX);
    let secured = setup.object_store(store.path()).start();
    for tenant in ["shop", "bank", "spare", "hidden-tenant"] {
        secured.create_tenant(tenant);
    }
    for (tenant, user, role) in [
        ("shop", OWNER, "admin"),
        ("shop", "target", "user"),
        ("shop", "probe", "user"),
        ("bank", "bank-admin", "admin"),
        ("default", "default-admin", "admin"),
        ("default", "monitor", "monitor"),
    ] {
        secured.create_user(tenant, user, role);
    }
    secured.allow("shop", "target", "read", "topic", "hidden-topic");
    secured.set_quotas(
        "shop",
        &json!({ "ingress_bytes_per_s": HIDDEN_NUMBER.parse::<u64>().unwrap() }),
    );
    secured.cluster.wait_fully_replicated();
    let target = Target::seed(&secured, write_expired_topic(store.path()));
    // The new topics may have no leaders yet.
    secured.cluster.wait_fully_replicated();
    // A description omits the values of a broker that responds late.
    let before = wait::for_value("the state is stable", || {
        Some(state(&secured)).filter(|snapshot| *snapshot == state(&secured))
    });

    let mut failures = call_with_other_permissions(&secured, &target);
    for user in [
        None,
        Some("probe"),
        Some("bank-admin"),
        Some("default-admin"),
    ] {
        failures.extend(call_without_permission(&secured, &target, user));
    }
    failures.extend(call_across_tenants(&secured, &target));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    wait::for_state(
        || (state(&secured), &before),
        |(after, before)| after == *before,
    );

    call_with_permission(&secured, target);
    assert_audited(
        &secured,
        &[
            "create_topic",
            "alter_topic",
            "delete_topic",
            "delete_records",
            "delete_group",
            "delete_offsets",
            "reset_offsets",
            "skip_message",
            "correct_dead_letter",
            "abort_transaction",
            "create_redrive",
            "reassign",
            "cordon",
            "create_tenant",
            "alter_tenant",
            "alter_quota_rule",
            "delete_tenant",
            "create_user",
            "alter_user",
            "delete_user",
            "create_acl",
            "delete_acls",
        ]
        .map(
            |operation| json!({ "event": "action", "operation": operation, "outcome": "success" }),
        ),
    );
}
