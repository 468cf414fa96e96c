//! The cost of HTTP requests. They are derived from the operations and their schemas, so a new route or
//! field is covered without a change here.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use corelog_engine::limits::TOPIC_PARTITIONS_MAX;
use corelog_harness::broker::{Broker, Options};
use corelog_harness::http::{Connection, Response};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_net::auth::LOGIN_BYTES_MAX;
use corelog_net::http::limits::{
    ENTRY_BYTES, HEADERS_MAX, NAME_BYTES_MAX, PAGE_BYTES_MAX, PATH_BYTES_MAX,
};
use corelog_net::http::{JsonBody, ROUTES, RouteSpec, openapi_response};
use corelog_steps::security::OPERATOR;
use corelog_wire::ListGroupsRequest;
use corelog_wire::consumer_protocol::{Assignment, encode_assignment, encode_subscription};
use serde_json::{Value, json};

use super::http_bodies::{Field, Names, Plan, Schemas, has_type};
use super::http_resources::{PAYLOAD, Resources};
use super::{ADMIN, Fixture, GROUP, NOBODY, PIPELINED_REQUESTS, TENANT, TOPIC};
use crate::is_long;
use crate::security::Setup;

/// The work of one poll, whatever the size of the request. Authorizing 20,000 entries takes more.
const POLL_WORK_MAX: u64 = 200_000;

/// The routes that reserve memory for the records in their response.
const RECORD_READERS: &[&str] = &[
    "fetch",
    "read_messages",
    "search_messages",
    "trace_messages",
    "read_message",
    "list_dead_letters",
];

/// The routes that no request of this test can complete.
const UNREACHABLE: &[&str] = &[
    // Only a lost coordinator leaves a transaction hanging.
    "abort_hanging_transaction",
    // The brokers have no schema registry.
    "get_schema",
    // These are for operators, and need spare brokers, spare drives or the objects of another cluster.
    "change_drive",
    "change_cluster",
    "restore_topic",
];

/// The most that a request reserves for each partition of a topic (`docs/http.md`).
const PARTITION_BYTES: usize = 8 << 10;

const JSON: &str = "content-type: application/json\r\n";
const OCTET_STREAM: &str = "content-type: application/octet-stream\r\n";

/// The brokers under test, and the failures so far.
struct Target {
    resources: Resources,
    document: Value,
    failures: RefCell<Vec<String>>,
}

/// Sends requests as one user.
struct Client<'a> {
    target: &'a Target,
    user: &'static str,
    /// Opened for the first request, because the broker closes a connection that does not log in.
    connection: Option<Connection>,
}

impl<'a> Client<'a> {
    fn new(target: &'a Target, user: &'static str) -> Self {
        Self {
            target,
            user,
            connection: None,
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
        let fixture = &self.target.resources.fixture;
        let access = fixture.secured.user(self.user);
        let open = || fixture.secured.http(fixture.entry, &access);
        let connection = self.connection.get_or_insert_with(open);
        let request = || connection.request_with(route.method, path, headers, body.as_bytes());
        let (response, cost) = fixture.measure(request);
        let context = format!("{} {path:.60} {}", route.label, abridge(body));
        let response = response.unwrap_or_else(|error| panic!("{context}: {error}"));
        let checked = JsonBody::check(body.to_owned().into());
        let mut reserved_bytes = checked.map_or(0, |body| body.memory_bytes());
        reserved_bytes += self.target.resources.partitions * PARTITION_BYTES;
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
            self.connection = None;
        }
        response
    }
}

/// The start and the end of a body.
fn abridge(body: &str) -> String {
    format!("{body:.150} … {}", &body[body.len().saturating_sub(150)..])
}

impl Target {
    fn new(fixture: Fixture) -> Self {
        Self {
            resources: Resources::create(fixture),
            document: serde_json::from_slice(&openapi_response().body).unwrap(),
            failures: RefCell::default(),
        }
    }

    /// Calls `visit` for each route whose method is included. Deletions come last and in reverse
    /// order, so that a resource outlasts its parts.
    fn each_route(&self, includes: fn(&str) -> bool, mut visit: impl FnMut(Operation<'_>)) {
        let is_deletion = |route: &&RouteSpec| route.method == "DELETE";
        let others = ROUTES.iter().filter(|route| !is_deletion(route));
        let routes = others.chain(ROUTES.iter().rev().filter(is_deletion));
        for route in routes.filter(|route| includes(route.method)) {
            let existing = |field: &str, index| self.resources.existing(route, field, index);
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
        let resources = &self.resources;
        let get = |path: &str| resources.fixture.secured.get(ADMIN, path);
        let acls = format!("/v1/tenants/{TENANT}/acls");
        let listings = [
            "/v1/topics",
            "/v1/groups",
            "/v1/users",
            "/v1/transactions",
            &acls,
        ];
        let mut state = Vec::from(listings.map(get));
        // A group's state changes by itself when a worker's session ends.
        for group in state[1]["groups"].as_array_mut().unwrap() {
            group["state"].take();
        }
        let topic = get(&format!("/v1/topics/{}", resources.topic));
        let partitions = topic["partition_states"].as_array().unwrap().iter();
        state.extend(partitions.map(|partition| partition["log_end_offset"].clone()));
        for group in [&resources.consumer_group, &resources.share_group] {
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
        let mut path = self.route.path.to_owned();
        let mut query = Vec::new();
        for parameter in self.parameters() {
            let name = parameter["name"].as_str().unwrap();
            let schema = &parameter["schema"];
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

/// Sends the largest valid requests, and notes which kinds have succeeded.
struct Sender<'a> {
    target: &'a Target,
    clients: Vec<Client<'a>>,
    /// Repeats what the tenant's admin may not do.
    operator: Client<'a>,
    /// The last rejection of each route, body form and list, or `None` once a request has succeeded.
    rejections: BTreeMap<String, Option<String>>,
}

impl<'a> Sender<'a> {
    fn new(target: &'a Target, users: &[&'static str]) -> Self {
        Self {
            target,
            clients: users.iter().map(|user| Client::new(target, user)).collect(),
            operator: Client::new(target, OPERATOR),
            rejections: BTreeMap::new(),
        }
    }

    /// Sends a request as each user. It is evidence for each of `kinds`.
    fn send(&mut self, operation: Operation<'_>, names: Names, body: Body<'_>, kinds: &[String]) {
        let route = operation.route;
        let path = operation.path(names, None);
        // A join stores the user agent, and a response repeats the request id.
        let long = "h".repeat(5_000);
        let headers = format!(
            "{}user-agent: {long}\r\nx-request-id: {long}\r\n",
            body.content_type
        );
        for client in &mut self.clients {
            let mut response = client.send(route, &path, &headers, body.text);
            if response.status == 403 && client.user == ADMIN {
                response = self.operator.send(route, &path, &headers, body.text);
            }
            let text = String::from_utf8_lossy(&response.body);
            let has_invalid_receipts =
                body.text.contains("\"receipts\"") && text.contains("\"rejected\"");
            for kind in kinds {
                let first = Some(String::new());
                let rejection = self.rejections.entry(kind.clone()).or_insert(first);
                if response.status < 300 && !has_invalid_receipts {
                    *rejection = None;
                } else if rejection.is_some() && client.user == ADMIN && names != Names::Unknown {
                    *rejection = Some(format!("{}: {text:.400}", abridge(body.text)));
                }
            }
        }
    }

    fn send_largest(&mut self, operation: Operation<'_>) {
        let route = operation.route;
        let resources = &self.target.resources;
        let content = &operation.object["requestBody"]["content"];
        let raw = if content["application/octet-stream"].is_null() {
            Body {
                content_type: "",
                text: "",
            }
        } else {
            Body {
                content_type: OCTET_STREAM,
                text: PAYLOAD,
            }
        };
        resources.prepare(route, &Value::Null, "");
        for names in [Names::Unknown, Names::Existing] {
            self.send(operation, names, raw, &[route.label.to_owned()]);
        }
        for (number, (form, fields)) in operation.bodies().into_iter().enumerate() {
            for focus in &fields {
                let mut kinds = vec![
                    route.label.to_owned(),
                    format!("{} form {number}", route.label),
                ];
                // How lists are filled. The first choice also applies to the lists around another field.
                let mut choices = vec![
                    Names::Existing,
                    Names::Repeated,
                    // Some routes accept only partitions that exist.
                    Names::Few(self.target.resources.partitions),
                    Names::Unknown,
                ];
                if focus.is_list && focus.path.len() == 1 {
                    kinds.push(format!("{} form {number} {}", route.label, focus.path[0]));
                } else {
                    choices.truncate(1);
                }
                resources.prepare(route, form, focus.path.last().unwrap());
                for shared in shared_fields(&fields, focus, form) {
                    for &names in &choices {
                        let plan = Plan {
                            focus,
                            shared,
                            names,
                            oversized: None,
                        };
                        let text = &operation.schemas.build(form, &plan, &[], 0).to_string();
                        self.send(
                            operation,
                            names,
                            Body {
                                content_type: JSON,
                                text,
                            },
                            &kinds,
                        );
                    }
                }
            }
        }
    }

    /// Sends to each route whose method is included, and checks that each has done its real work.
    fn send_to_routes(&mut self, includes: fn(&str) -> bool) {
        let target = self.target;
        target.each_route(includes, |operation| self.send_largest(operation));
        for (kind, rejection) in std::mem::take(&mut self.rejections) {
            if let Some(rejection) = rejection
                && !UNREACHABLE.iter().any(|label| kind.starts_with(label))
            {
                let failure = format!("no request of {kind} succeeded: {rejection}");
                target.failures.borrow_mut().push(failure);
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Body<'a> {
    /// The header line, if any.
    content_type: &'a str,
    text: &'a str,
}

#[test]
fn largest_requests_cost_what_they_send_or_reserve() {
    let target = Target::new(Fixture::start());
    let mut sender = Sender::new(&target, &[NOBODY, ADMIN]);
    sender.send_to_routes(|method| method != "DELETE");
    target.assert_no_failures();
    target.resources.fixture.read_back();
    sender.send_to_routes(|method| method == "DELETE");
    target.assert_no_failures();
}

#[test]
fn pipelined_requests_yield() {
    let target = Target::new(Fixture::start());
    let fixture = &target.resources.fixture;
    let authorization = fixture.admin().login.unwrap().authorization();
    let is_read = |method: &str| method == "GET";
    target.each_route(is_read, |operation| {
        target.resources.prepare(operation.route, &Value::Null, "");
        let path = operation.path(Names::Existing, None);
        let head =
            format!("GET {path} HTTP/1.1\r\nhost: test\r\nauthorization: {authorization}\r\n");
        let requests = format!("{head}\r\n").repeat(PIPELINED_REQUESTS - 1)
            + &head
            + "connection: close\r\n\r\n";
        let socket = TcpStream::connect(fixture.secured.broker(0).http_address()).unwrap();
        let (received, cost) = fixture.measure(|| {
            std::thread::scope(|scope| {
                scope.spawn(|| (&socket).write_all(requests.as_bytes()));
                std::io::copy(&mut &socket, &mut std::io::sink())
            })
        });
        let received = received.map_err(|error| error.to_string());
        if let Err(failure) = received.and(cost.check_pipelined(head.len())) {
            let failure = format!("{}: {failure}", operation.route.label);
            target.failures.borrow_mut().push(failure);
        }
    });
    target.assert_no_failures();
}

#[test]
fn forwarded_requests_cost_what_they_send_or_reserve_on_each_broker() {
    if !is_long() {
        return;
    }
    let store = Scratch::new("corelog-costs-store").unwrap();
    let url = format!("file://{}", store.path().display());
    let setup = Setup::zones().flag("--object-store-url", url);
    let target = Target::new(Fixture::start_forwarding(setup));
    let Resources { fixture, topic, .. } = &target.resources;
    for partition in 0..4 {
        assert_ne!(
            fixture.secured.leader(ADMIN, topic, partition),
            fixture.entry
        );
    }
    // The requests of a user without rights end on the first broker.
    let mut sender = Sender::new(&target, &[ADMIN]);
    sender.send_to_routes(|_| true);
    target.assert_no_failures();
}

#[test]
fn long_headers_cost_what_they_send() {
    const FOR_SOME_ROUTES: &[&str] = &["accept", "content-type", "if-match"];
    const FOR_ALL_ROUTES: &[&str] = &["content-encoding", "expect", "origin", "sec-fetch-site"];
    let target = Target::new(Fixture::start());
    let mut client = Client::new(&target, ADMIN);
    let many = |count| String::from_iter((0..count).map(|index| format!("{index:h>120}: 0\r\n")));
    target.each_route(
        |_| true,
        |operation| {
            let route = operation.route;
            let path = operation.path(Names::Existing, None);
            let has_all = is_long() || route.label == "publish";
            let common = if has_all { FOR_ALL_ROUTES } else { &[] };
            for name in FOR_SOME_ROUTES.iter().chain(common) {
                // The most list elements and parameters that fit.
                let header = format!("{name}: {}\r\n", "*/*;q=1,".repeat(1_700));
                assert_ne!(client.send(route, &path, &header, "").status, 431);
            }
            if has_all {
                assert_ne!(
                    client.send(route, &path, &many(HEADERS_MAX - 3), "").status,
                    431
                );
                let too_long = format!("accept: {}\r\n", "a".repeat(LOGIN_BYTES_MAX));
                for headers in [many(HEADERS_MAX - 2), too_long] {
                    let response = client.send(route, &path, &headers, "");
                    assert_eq!(response.status, 431, "{}", route.label);
                    check_names_limit(&client, &response, route.label);
                }
            }
        },
    );
    let secured = &target.resources.fixture.secured;
    for scheme in ["Basic", "Bearer"] {
        client.connection = Some(secured.http(0, &secured.anonymous()));
        let header = format!("authorization: {scheme} {}\r\n", "YTph".repeat(3_900));
        assert_eq!(
            client.send(&ROUTES[0], ROUTES[0].path, &header, "").status,
            401
        );
    }
    target.assert_no_failures();
}

/// Checks that a response names a limit. A denial may come first, except for the operator.
fn check_names_limit(client: &Client<'_>, response: &Response, context: &str) {
    let problem = response.json().unwrap_or_default();
    let detail = problem["detail"].as_str().unwrap_or_default();
    let names_limit = matches!(response.status, 400 | 413 | 414 | 431)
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
    let route = operation.route;
    let path = operation.path(Names::Existing, None);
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
                focus: if is_top_text {
                    longest.unwrap_or(field)
                } else {
                    field
                },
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
    let target = Target::new(Fixture::start());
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
    target.resources.fixture.read_back();
}

/// Makes a Kafka client the only member of `group`, with `assignment`. Returns the body of its fetch.
fn store_assignment(fixture: &Fixture, group: &str, assignment: &Assignment) -> String {
    let subscription = encode_subscription([TOPIC].into_iter()).unwrap();
    let assignment = encode_assignment(assignment, None).unwrap();
    let joined = fixture.form_group(group, subscription, assignment);
    json!({ "member_id": joined.member_id.as_str(), "generation": joined.generation_id })
        .to_string()
}

#[test]
fn stored_assignment_is_not_multiplied_by_its_topic_name() {
    const ASSIGNED: u32 = 20_000;
    let fixture = Fixture::start();
    for (group, name_bytes, status) in [("longest", 249, 404), ("oversized", 30_000, 400)] {
        // The coordinator withholds the partitions that an unknown topic could have.
        let partitions = TOPIC_PARTITIONS_MAX..TOPIC_PARTITIONS_MAX + ASSIGNED;
        let assignment = Assignment::from([("t".repeat(name_bytes), partitions.collect())]);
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
fn listing_of_groups_holds_only_its_page() {
    let groups = if is_long() { 12_000 } else { 2_000 };
    let fixture = Fixture::start();
    let name = |number| format!("{number:0>NAME_BYTES_MAX$}");
    let mut names = Vec::from_iter((0..groups).map(name));
    std::thread::scope(|scope| {
        for names in names.chunks(groups / 10) {
            let mut kafka = fixture.secured.kafka(0, &fixture.admin());
            scope.spawn(move || {
                for name in names {
                    kafka.commit(name, TOPIC, 0, 0).unwrap();
                }
            });
        }
    });
    names.push(GROUP.to_owned());

    for user in [NOBODY, ADMIN] {
        let list = || fixture.secured.get(user, "/v1/groups?page_size=1");
        let (_, cost) = fixture.measure(list);
        let all_bytes = (groups * NAME_BYTES_MAX) as u64;
        assert!(cost.peak_bytes < all_bytes * 3 / 4, "{user}: {cost:?}");
    }
    let largest = fixture.secured.pages(ADMIN, "groups", "group", 10_000);
    let entry_bytes = NAME_BYTES_MAX + size_of::<String>() + TOPIC.len();
    assert_eq!(largest[0].len(), PAGE_BYTES_MAX / entry_bytes);
    assert!(largest.concat() == names);
    assert!(
        fixture
            .secured
            .pages(ADMIN, "groups", "group", 300)
            .concat()
            == names
    );

    // Kafka's listing has no pages, so concurrent ones must wait for their memory.
    let connections = [(); 8].map(|()| fixture.secured.kafka(0, &fixture.admin()));
    let count = names.len();
    let ((), cost) = fixture.measure(|| {
        std::thread::scope(|scope| {
            for mut kafka in connections {
                scope.spawn(move || {
                    let listed = kafka.request(&ListGroupsRequest::default(), 5).unwrap();
                    assert_eq!(listed.groups.len(), count);
                });
            }
        });
    });
    assert!(cost.peak_bytes < super::BUDGET_BYTES / 2, "{cost:?}");
}

#[test]
fn client_that_reads_too_slowly_is_disconnected() {
    // The bytes in the socket's buffers count as read, so this takes about two minutes.
    if !is_long() {
        return;
    }
    let broker = Broker::start(Options::default()).unwrap();
    let mut http = broker.http().unwrap();
    let topic = json!({ "name": TOPIC, "partitions": 1 });
    http.post("/v1/topics", &topic).unwrap();
    let messages = json!({ "messages": [{ "payload": "x".repeat(250_000) }] });
    for _ in 0..64 {
        let path = format!("/v1/topics/{TOPIC}/messages:publish");
        http.post(&path, &messages).unwrap();
    }
    let body = r#"{"positions": [{"partition": 0, "offset": 0}], "max_bytes": 16000000}"#;
    let request = format!(
        "POST /v1/topics/{TOPIC}/messages:read HTTP/1.1\r\nhost: localhost\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut socket = TcpStream::connect(broker.http_address()).unwrap();
    socket.write_all(request.as_bytes()).unwrap();
    // At 16 KiB/s, the whole response would take 1,000 reads.
    let is_counted =
        || (broker.counter("corelog_connection_errors_total")).is_ok_and(|count| count > 0);
    for _ in 0..500 {
        if is_counted() || socket.read_exact(&mut [0; 16 << 10]).is_err() {
            return wait::until("the disconnection is counted", is_counted);
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    panic!("the slow client is still connected");
}
