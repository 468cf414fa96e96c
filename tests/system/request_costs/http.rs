//! The cost of HTTP requests. They are derived from the route table and its schemas, so a new route or
//! field is covered without a change here.

use std::cell::RefCell;
use std::collections::BTreeMap;

use corelog_net::http::limits::{ENTRY_BYTES, NAME_BYTES_MAX, PATH_BYTES_MAX};
use corelog_net::http::{JsonBody, ROUTES, RouteSpec, openapi_response};
use corelog_tests::http::{Connection, Response};
use corelog_wire::consumer_protocol::{Assignment, encode_assignment, encode_subscription};
use corelog_wire::{
    JoinGroupRequest, JoinGroupRequestProtocol, SyncGroupRequest, SyncGroupRequestAssignment,
};
use serde_json::{Value, json};

use super::http_bodies::{Field, Names, Plan, Schemas, has_type};
use super::{ADMIN, Fixture, NOBODY, TENANT, TOPIC};
use crate::security::{OPERATOR, Setup};

/// The user that requests change and delete.
const VICTIM: &str = "victim";

const PARTITIONS: usize = 4;

/// The work of one poll, whatever the size of the request. Authorizing 20,000 entries takes more.
const POLL_WORK_MAX: u64 = 200_000;

/// The routes that reserve memory for the records in their response.
const RECORD_READERS: &[&str] = &[
    "fetch",
    "read_messages",
    "read_message",
    "list_dead_letters",
];

const JSON: &str = "content-type: application/json\r\n";

/// A broker with resources that have the longest names.
struct Target {
    fixture: Fixture,
    document: Value,
    topic: String,
    consumer_group: String,
    share_group: String,
    receipts: Vec<String>,
    failures: RefCell<Vec<String>>,
}

/// Sends requests as one user.
struct Client<'a> {
    target: &'a Target,
    user: &'static str,
    connection: Connection,
}

impl<'a> Client<'a> {
    fn new(target: &'a Target, user: &'static str) -> Self {
        let secured = &target.fixture.secured;
        let connection = secured.http(0, &secured.user(user));
        Self {
            target,
            user,
            connection,
        }
    }

    fn fail(&self, failure: &str) {
        self.target
            .failures
            .borrow_mut()
            .push(format!("as {}: {failure}", self.user));
    }

    /// Sends a request, and checks that it costs no more than it sends and reserves.
    fn send(&mut self, route: &RouteSpec, path: &str, headers: &str, body: &str) -> Response {
        let request = || {
            self.connection
                .request_with(route.method, path, headers, body.as_bytes())
        };
        let (response, cost) = self.target.fixture.measure(request);
        let context = format!("{} {path:.60} {}", route.label, abridge(body));
        let response = response.unwrap_or_else(|error| panic!("{context}: {error}"));
        let checked = JsonBody::check(body.to_owned().into());
        let mut reserved_bytes = checked.map_or(0, |body| body.memory_bytes());
        if RECORD_READERS.contains(&route.label) && response.status == 200 {
            reserved_bytes += 2 * response.body.len();
        }
        let request_bytes = path.len() + headers.len() + body.len();
        if let Err(excess) = cost.check_charged(request_bytes, reserved_bytes as u64) {
            self.fail(&format!("{context}: {excess}"));
        }
        if cost.poll_work_max > POLL_WORK_MAX {
            self.fail(&format!("{context} does not yield: {cost:?}"));
        }
        if response.header("connection") == Some("close") {
            *self = Self::new(self.target, self.user);
        }
        response
    }
}

/// The start and the end of a body.
fn abridge(body: &str) -> String {
    format!("{body:.150} … {}", &body[body.len().saturating_sub(150)..])
}

impl Target {
    fn start() -> Self {
        let fixture = Fixture::start();
        let secured = &fixture.secured;
        let topic = "t".repeat(249);
        let [consumer_group, share_group] = ["c", "s"].map(|name| name.repeat(NAME_BYTES_MAX));
        secured.create_user(TENANT, VICTIM, "user");
        secured.create_topic(ADMIN, &topic, PARTITIONS);
        let mut http = secured.http(0, &fixture.admin());
        let mut post = |path: String, body: Value| http.post(&path, &body).unwrap();
        let messages = json!({ "messages": vec![json!({ "payload": "x" }); 500] });
        post(format!("/v1/topics/{topic}/messages:publish"), messages);
        let commit = json!({ "topic": topic, "offsets": [{ "partition": 0, "offset": 0 }] });
        post(
            format!("/v1/groups/{consumer_group}/offsets:commit"),
            commit,
        );
        // The first transactional id creates the coordinators' topic.
        secured.call(ADMIN, "POST", "/v1/transactions/first", &Value::Null);
        let lease = json!({ "topic": topic, "lease_ms": 600_000, "max_wait_ms": 30_000 });
        let leased = post(format!("/v1/groups/{share_group}/messages:fetch"), lease);
        let messages = leased["messages"].as_array().unwrap().iter();
        let receipts = messages.map(|message| message["receipt"].as_str().unwrap().to_owned());
        Self {
            document: serde_json::from_slice(&openapi_response().body).unwrap(),
            receipts: receipts.collect(),
            failures: RefCell::default(),
            fixture,
            topic,
            consumer_group,
            share_group,
        }
    }

    fn existing(&self, route: &RouteSpec, field: &str, index: usize) -> Option<String> {
        let shared = ["ack", "extend", "keys", "dead-letters", "redrives"];
        let is_share_route = shared.iter().any(|word| route.path.contains(word));
        let name: &str = match field {
            "topic" | "topics" => &self.topic,
            "group" if is_share_route => &self.share_group,
            "group" => &self.consumer_group,
            "tenant" => TENANT,
            "user" => VICTIM,
            "host" => "*",
            // Each route has a third of the receipts.
            "receipts" => {
                let routes = ["ack", "nack", "extend"];
                let third = routes.iter().position(|label| *label == route.label)?;
                let mut receipts = self.receipts.chunks(self.receipts.len() / routes.len());
                let receipts = receipts.nth(third)?;
                &receipts[index % receipts.len()]
            }
            _ => return None,
        };
        Some(name.to_owned())
    }

    /// Calls `visit` for each route whose method is included.
    fn each_route(&self, includes: fn(&str) -> bool, mut visit: impl FnMut(Operation<'_>)) {
        for route in ROUTES.iter().filter(|route| includes(route.method)) {
            let existing = |field: &str, index| self.existing(route, field, index);
            visit(Operation {
                route,
                object: &self.document["paths"][route.path][route.method.to_lowercase()],
                schemas: Schemas {
                    document: &self.document,
                    existing: &existing,
                },
            });
        }
    }

    fn assert_no_failures(&self) {
        let failures = self.failures.take();
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }

    /// The state that a rejected request must not change.
    fn snapshot(&self) -> Vec<Value> {
        let get = |path: &str| self.fixture.secured.get(ADMIN, path);
        let acls = format!("/v1/tenants/{TENANT}/acls");
        let listings = [
            "/v1/topics",
            "/v1/groups",
            "/v1/users",
            "/v1/transactions",
            &acls,
        ];
        let mut state = Vec::from(listings.map(get));
        let topic = get(&format!("/v1/topics/{}", self.topic));
        let partitions = topic["partition_states"].as_array().unwrap().iter();
        state.extend(partitions.map(|partition| partition["log_end_offset"].clone()));
        for group in [&self.consumer_group, &self.share_group] {
            state.push(get(&format!("/v1/groups/{group}/settings")));
            let group = get(&format!("/v1/groups/{group}"));
            state.extend([group["members"].clone(), group["lag_records"].clone()]);
        }
        state
    }
}

/// A route with its description.
#[derive(Clone, Copy)]
struct Operation<'a> {
    route: &'static RouteSpec,
    object: &'a Value,
    schemas: Schemas<'a>,
}

impl<'a> Operation<'a> {
    fn parameters(self) -> impl Iterator<Item = &'a Value> {
        self.object["parameters"].as_array().into_iter().flatten()
    }

    /// The path and the required query. `replaced` is a parameter with another value.
    fn path(self, names: Names, replaced: Option<(&str, &str)>) -> String {
        let (mut path, mut query) = (self.route.path.to_owned(), Vec::new());
        for parameter in self.parameters() {
            let (name, schema) = (parameter["name"].as_str().unwrap(), &parameter["schema"]);
            let value = match replaced {
                Some((replaced, value)) if replaced == name => value.to_owned(),
                _ if parameter["required"] != true => continue,
                _ if has_type(schema, "integer") => "0".to_owned(),
                _ if parameter["in"] == "query" => {
                    let name_schema = &self.schemas.document["components"]["schemas"]["TopicName"];
                    self.schemas.text(name_schema, name, names, 0, false)
                }
                _ => self.schemas.text(schema, name, names, 0, false),
            };
            if parameter["in"] == "path" {
                path = path.replace(&format!("{{{name}}}"), &value);
            } else {
                query.push(format!("{name}={value}"));
            }
        }
        if query.is_empty() {
            path
        } else {
            format!("{path}?{}", query.join("&"))
        }
    }

    /// Each form of the JSON body with its fields.
    fn bodies(self) -> Vec<(&'a Value, Vec<Field<'a>>)> {
        let schema = &self.object["requestBody"]["content"]["application/json"]["schema"];
        let forms = self.schemas.alternatives(schema).into_iter();
        forms
            .map(|form| (form, self.schemas.fields(form, &[])))
            .collect()
    }
}

/// The top-level strings to combine with `focus`. A list is combined with each of them.
fn shared_fields<'a>(
    fields: &[Field<'a>],
    focus: &Field<'_>,
    form: &Value,
) -> Vec<Option<&'a str>> {
    if !focus.is_list || focus.path.len() > 1 {
        return vec![Some("topic")];
    }
    let is_text = |name: &&str| {
        let schema = &form["properties"][*name];
        has_type(schema, "string") || schema.to_string().contains("TopicName")
    };
    let top_level = fields
        .iter()
        .filter(|field| field.path.len() == 1 && !field.is_list);
    let names = top_level.map(|field| field.path[0]).filter(is_text);
    names.map(Some).chain([None]).collect()
}

/// Sends the largest valid requests of a route.
fn send_largest(operation: Operation<'_>, clients: &mut [Client<'_>]) {
    let route = operation.route;
    for names in [Names::Unknown, Names::Existing] {
        for client in clients.iter_mut() {
            client.send(route, &operation.path(names, None), "", "");
        }
    }
    let mut unreached = BTreeMap::new();
    for (form, fields) in operation.bodies() {
        for focus in &fields {
            let is_top_list = focus.is_list && focus.path.len() == 1;
            let names: &[Names] = if is_top_list {
                &[Names::Existing, Names::Repeated, Names::Unknown]
            } else {
                &[Names::Existing]
            };
            for shared in shared_fields(&fields, focus, form) {
                for &names in names {
                    let plan = Plan {
                        focus,
                        shared,
                        names,
                        oversized: None,
                    };
                    let body = operation.schemas.build(form, &plan, &[], 0).to_string();
                    for client in clients.iter_mut() {
                        let response =
                            client.send(route, &operation.path(names, None), JSON, &body);
                        if is_top_list && client.user == ADMIN {
                            let is_invalid = response
                                .json()
                                .is_ok_and(|body| body["type"] == "invalid_request");
                            *unreached.entry(focus.path[0]).or_insert(true) &= is_invalid;
                        }
                    }
                }
            }
        }
    }
    // A fetch has a position only for partitions that exist, and slots move only in a routed topic.
    unreached.retain(|list, is_unreached| {
        *is_unreached
            && !matches!(
                (route.label, *list),
                ("fetch", "positions") | ("change_topic", "move_slots")
            )
    });
    if !unreached.is_empty() {
        clients[1].fail(&format!(
            "{} rejected every request with {unreached:?}",
            route.label
        ));
    }
}

#[test]
fn largest_requests_cost_what_they_send_or_reserve() {
    let target = Target::start();
    let mut clients = [NOBODY, ADMIN].map(|user| Client::new(&target, user));
    target.each_route(
        |method| method != "DELETE",
        |operation| send_largest(operation, &mut clients),
    );
    target.assert_no_failures();
    target.fixture.read_back();
    target.each_route(
        |method| method == "DELETE",
        |operation| send_largest(operation, &mut clients),
    );
    target.assert_no_failures();
}

/// Checks that a response names a limit. A denial may come first, except for the operator.
fn check_names_limit(client: &Client<'_>, response: &Response, context: &str) {
    let problem = response.json().unwrap_or_default();
    let detail = problem["detail"].as_str().unwrap_or_default();
    let names_limit = matches!(response.status, 400 | 413 | 414)
        && (detail.contains("limit") || detail.contains("at most"))
        && detail.contains(|character: char| character.is_ascii_digit());
    let is_denied = response.status == 403 && client.user != OPERATOR;
    if !names_limit && !is_denied {
        client.fail(&format!(
            "{context} names no limit: {:.300}",
            problem.to_string()
        ));
    }
}

/// Sends requests in which one field is far above its limit.
fn send_oversized_fields(operation: Operation<'_>, clients: &mut [Client<'_>]) {
    let (route, path) = (operation.route, operation.path(Names::Existing, None));
    for (form, fields) in operation.bodies() {
        // A long string is combined with the longest list.
        let lists = fields
            .iter()
            .filter(|field| field.is_list && field.path.len() == 1);
        let longest = lists.max_by_key(|list| list.limit);
        // The offsets of a transaction are validated only with a group.
        let has_group = form["properties"].get("group").is_some();
        let owner = if has_group { "group" } else { "topic" };
        for field in fields.iter().filter(|field| field.limit.is_some()) {
            let is_top_text = field.path.len() == 1 && !field.is_list;
            let plan = Plan {
                focus: longest.filter(|_| is_top_text).unwrap_or(field),
                shared: Some(if is_top_text { field.path[0] } else { owner }),
                names: Names::Existing,
                oversized: Some(&field.path),
            };
            let body = operation.schemas.build(form, &plan, &[], 0).to_string();
            for client in clients.iter_mut() {
                let response = client.send(route, &path, JSON, &body);
                check_names_limit(
                    client,
                    &response,
                    &format!("{} {:?}", route.label, field.path),
                );
            }
        }
    }
}

/// Sends requests with long parameters, and bodies that belong to no schema.
fn send_oversized_targets(operation: Operation<'_>, client: &mut Client<'_>) {
    let route = operation.route;
    for parameter in operation
        .parameters()
        .filter(|parameter| parameter["in"] != "header")
    {
        let name = parameter["name"].as_str().unwrap();
        let is_name = parameter["in"] == "path" && !has_type(&parameter["schema"], "integer");
        let lengths = [PATH_BYTES_MAX + 1, NAME_BYTES_MAX + 1];
        for length in &lengths[..1 + usize::from(is_name)] {
            let path = operation.path(Names::Existing, Some((name, &"a".repeat(*length))));
            let response = client.send(route, &path, "", "");
            check_names_limit(client, &response, &format!("{} {name}", route.label));
        }
    }
    if operation.object["requestBody"]["content"]["application/json"].is_null() {
        return;
    }
    let path = operation.path(Names::Existing, None);
    for body in [
        format!(r#"{{"{}":0}}"#, "\u{7f}".repeat(500_000)),
        format!(r#"{{"unknown":[{}0]}}"#, "0,".repeat(250_000)),
        format!(r#"{{"unknown":{}"#, "[".repeat(500_000)),
    ] {
        let response = client.send(route, &path, JSON, &body);
        check_names_limit(client, &response, &format!("{} {body:.20}", route.label));
    }
    let compressed = client.send(route, &path, "content-encoding: gzip\r\n", "{}");
    assert_eq!(compressed.status, 415, "{}", route.label);
}

#[test]
fn oversized_requests_name_the_limit_and_change_nothing() {
    let target = Target::start();
    let before = target.snapshot();
    let mut clients = [NOBODY, ADMIN].map(|user| Client::new(&target, user));
    target.each_route(
        |_| true,
        |operation| {
            send_oversized_fields(operation, &mut clients);
            send_oversized_targets(operation, &mut clients[1]);
            if ["/v1/cluster", "/v1/store"]
                .iter()
                .any(|prefix| operation.route.path.starts_with(prefix))
            {
                send_oversized_fields(operation, &mut [Client::new(&target, OPERATOR)]);
            }
        },
    );
    target.assert_no_failures();
    assert_eq!(target.snapshot(), before);
    target.fixture.read_back();
}

#[test]
fn entries_that_exceed_the_memory_budget_are_rejected() {
    let secured = Setup::standalone()
        .flag("--memory-bytes-per-core", 16 << 20)
        .start();
    secured.create_topic(OPERATOR, "orders", 1);
    let headers = Value::from_iter((0..100).map(|index| (index.to_string(), "")));
    let publish = |count| {
        let body = json!({ "messages": vec![json!({ "payload": "", "headers": headers }); count] });
        let path = "/v1/topics/orders/messages:publish";
        secured.request(0, &secured.user(OPERATOR), "POST", path, &body)
    };
    let rejected = publish(2_000);
    assert_eq!(rejected.status, 413);
    let detail = rejected.json().unwrap()["detail"].to_string();
    assert!(detail.contains("memory_bytes_per_core"), "{detail}");
    assert_eq!(publish(1_000).json().unwrap()["messages"][0]["offset"], 0);
}

/// Makes a Kafka client the only member of `group`, with `assignment`. Returns the body of its fetch.
fn store_assignment(fixture: &Fixture, group: &str, assignment: &Assignment) -> String {
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    let join = JoinGroupRequest {
        group_id: group.into(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "custom".into(),
            metadata: encode_subscription([TOPIC].into_iter()).unwrap(),
        }],
        ..JoinGroupRequest::default()
    };
    let joined = kafka.request(&join, 3).unwrap();
    let sync = SyncGroupRequest {
        group_id: group.into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        assignments: vec![SyncGroupRequestAssignment {
            member_id: joined.member_id.clone(),
            assignment: encode_assignment(assignment, None).unwrap(),
        }],
        ..SyncGroupRequest::default()
    };
    assert!(kafka.request(&sync, 2).unwrap().error_code.is_none());
    json!({ "member_id": joined.member_id.as_str(), "generation": joined.generation_id })
        .to_string()
}

#[test]
fn stored_assignment_is_not_multiplied_by_its_topic_name() {
    const ASSIGNED: u32 = 20_000;
    let fixture = Fixture::start();
    for (group, name_bytes, status) in [("longest", 249, 404), ("oversized", 30_000, 400)] {
        let assignment = Assignment::from([("t".repeat(name_bytes), (0..ASSIGNED).collect())]);
        let body = store_assignment(&fixture, group, &assignment);
        let mut http = fixture.secured.http(0, &fixture.admin());
        let path = format!("/v1/groups/{group}/messages:fetch");
        let (response, cost) = fixture.measure(|| http.request("POST", &path, body.as_bytes()));
        assert_eq!(response.unwrap().status, status);
        let reserved_bytes = u64::from(ASSIGNED) * ENTRY_BYTES as u64;
        cost.check_charged(body.len(), reserved_bytes).unwrap();
    }
    fixture.read_back();
}

#[test]
fn requests_for_many_partitions_stay_within_the_documented_reservation() {
    const WIDE: usize = 500;
    let fixture = Fixture::start();
    fixture.secured.create_topic(ADMIN, "wide", WIDE);
    let group = format!("/v1/groups/{}", "g".repeat(NAME_BYTES_MAX));
    let offsets = (0..WIDE).map(|partition| json!({ "partition": partition, "offset": 0 }));
    let commit = json!({ "topic": "wide", "offsets": Vec::from_iter(offsets) });
    let reset = json!({ "topic": "wide", "to": "earliest" });
    let fetch = json!({ "topic": "wide" });
    for (method, path, body, partition_kib) in [
        ("GET", "/v1/topics/wide".to_owned(), Value::Null, 8),
        ("POST", format!("{group}/messages:fetch"), fetch, 3),
        ("POST", format!("{group}/offsets:commit"), commit, 8),
        ("POST", format!("{group}/offsets:reset"), reset, 7),
        ("GET", group.clone(), Value::Null, 6),
    ] {
        // The first request also grows the broker's tables.
        let send = || fixture.secured.call(ADMIN, method, &path, &body);
        send();
        let (_, cost) = fixture.measure(send);
        let allowed_kib = partition_kib * WIDE as u64 + 512;
        assert!(
            cost.peak_bytes <= allowed_kib << 10,
            "{method} {}: {cost:?}",
            &path[path.len() - 10..]
        );
    }
}

#[test]
fn long_polls_that_fill_their_pool_block_neither_listings_nor_publishes() {
    let setup = Setup::standalone().cores(1);
    let secured = setup.flag("--memory-bytes-per-core", 16 << 20).start();
    secured.create_topic(OPERATOR, "wide", 300);
    let (sender, statuses) = std::sync::mpsc::channel();
    // The pool has 4 MiB, and each poll holds 300 KiB.
    for _ in 0..20 {
        let mut http = secured.http(0, &secured.user(OPERATOR));
        let sender = sender.clone();
        std::thread::spawn(move || {
            let body = br#"{"topic": "wide", "max_wait_ms": 50000}"#;
            let response = http.request("POST", "/v1/groups/idle/messages:fetch", body);
            let _ = sender.send(response.map(|response| response.status).ok());
        });
    }
    assert_eq!(statuses.recv().unwrap(), Some(429));
    secured.get(OPERATOR, "/v1/topics");
    let messages = json!({ "messages": vec![json!({ "payload": "x" }); 200] });
    secured.call(
        OPERATOR,
        "POST",
        "/v1/topics/wide/messages:publish",
        &messages,
    );
}
