//! Reads everything that the tenant has stored, through every reader.

use corelog_harness::{http, kafka};
use corelog_net::http::ROUTES;
use corelog_steps::security::OPERATOR;
use corelog_wire::*;
use serde_json::{Value, json};

use super::{ADMIN, BUDGET_BYTES, Fixture, GROUP, TENANT, TOPIC};

/// How many of the topics, groups and transactional ids are read one by one. The longest names come first.
const SAMPLE_SIZE: usize = 2;

/// The groups through which records are fetched.
const PLAIN_READER: &str = "plain-reader";
const SHARE_READER: &str = "share-reader";

/// The resource types of DescribeConfigs.
const TOPIC_RESOURCE: i8 = 2;
const GROUP_RESOURCE: i8 = 32;

/// The value of a numeric ACL filter that matches everything.
const ANY: i8 = 1;

/// A selection of the tenant's resources.
struct Names {
    topics: Vec<String>,
    groups: Vec<String>,
    transactions: Vec<String>,
}

struct Readers<'a> {
    fixture: &'a Fixture,
    kafka: kafka::Connection,
    /// Opened for its first request, because a broker closes a connection that does not log in.
    http: Option<http::Connection>,
}

impl Fixture {
    /// Reads the stored state through Kafka and HTTP as the tenant's admin, and scrapes the metrics.
    ///
    /// # Panics
    /// If a reader gets no response, or costs more than the core's memory budget.
    pub fn read_back(&self) {
        let mut readers = Readers {
            fixture: self,
            kafka: self.secured.kafka(0, &self.admin()),
            http: None,
        };
        let names = readers.list();
        readers.describe_with_kafka(&names);
        readers.get_every_route(&names);
        for topic in &names.topics {
            readers.read_records(topic);
        }
        let mut operator = self.secured.http(0, &self.secured.user(OPERATOR));
        self.measure_reader("/metrics", || operator.request("GET", "/metrics", b""));
    }

    fn measure_reader<T>(&self, name: &str, read: impl FnOnce() -> std::io::Result<T>) -> T {
        let (response, cost) = self.measure(read);
        if let Err(excess) = cost.check_charged(0, BUDGET_BYTES) {
            panic!("the reader {name:.200} costs too much: {excess}");
        }
        response.unwrap_or_else(|error| panic!("the reader {name:.200} failed: {error}"))
    }
}

impl Readers<'_> {
    fn kafka<R: Request>(&mut self, request: R, version: i16) -> R::Response {
        let name = format!("{:?}", R::API);
        let read = || self.kafka.request(&request, version);
        self.fixture.measure_reader(&name, read)
    }

    fn http(&mut self, method: &str, path: &str, body: &Value) -> http::Response {
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let open = || self.fixture.secured.http(0, &self.fixture.admin());
        let http = self.http.get_or_insert_with(open);
        let read = || http.request(method, path, body.as_bytes());
        let response = self.fixture.measure_reader(path, read);
        if response.header("connection") == Some("close") {
            self.http = None;
        }
        response
    }

    fn list(&mut self) -> Names {
        let every_topic = MetadataRequest {
            topics: None,
            ..MetadataRequest::default()
        };
        let topics = self.kafka(every_topic, 9).topics;
        let topics = topics.iter().filter_map(|topic| topic.name.as_ref());
        let groups = self.kafka(ListGroupsRequest::default(), 5).groups;
        let groups = groups.iter().map(|group| &group.group_id);
        let transactions = self.kafka(ListTransactionsRequest::default(), 0);
        let transactions = transactions.transaction_states.iter();
        Names {
            topics: sample(TOPIC, topics),
            groups: sample(GROUP, groups),
            transactions: sample("payer", transactions.map(|state| &state.transactional_id)),
        }
    }

    fn describe_with_kafka(&mut self, names: &Names) {
        let strings = |names: &[String]| -> Vec<WireString> {
            names.iter().map(|name| name.as_str().into()).collect()
        };
        let topics = strings(&names.topics);
        let groups = strings(&names.groups);

        self.kafka(DescribeTopicPartitionsRequest::default(), 0);
        self.kafka(DescribeLogDirsRequest { topics: None }, 4);
        self.kafka(ListConfigResourcesRequest::default(), 1);
        self.kafka(DescribeClientQuotasRequest::default(), 1);
        self.kafka(DescribeUserScramCredentialsRequest { users: None }, 0);
        let every_acl = DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        };
        self.kafka(every_acl, 3);

        for (resource_type, names) in [(TOPIC_RESOURCE, &topics), (GROUP_RESOURCE, &groups)] {
            let resources = names.iter().map(|name| DescribeConfigsResource {
                resource_type,
                resource_name: name.clone(),
                configuration_keys: None,
            });
            let request = DescribeConfigsRequest {
                resources: resources.collect(),
                include_synonyms: true,
                include_documentation: true,
            };
            self.kafka(request, 4);
        }
        let producers = topics.iter().map(|name| DescribeProducersRequestTopic {
            name: name.clone(),
            partition_indexes: vec![0],
        });
        let topics = producers.collect();
        self.kafka(DescribeProducersRequest { topics }, 0);
        let transactional_ids = strings(&names.transactions);
        self.kafka(DescribeTransactionsRequest { transactional_ids }, 0);

        for group in groups {
            self.describe_group(group);
        }
    }

    fn describe_group(&mut self, group: WireString) {
        let classic = DescribeGroupsRequest {
            groups: vec![group.clone()],
            include_authorized_operations: true,
        };
        self.kafka(classic, 5);
        let consumer = ConsumerGroupDescribeRequest {
            group_ids: vec![group.clone()],
            include_authorized_operations: true,
        };
        self.kafka(consumer, 1);
        let share = ShareGroupDescribeRequest {
            group_ids: vec![group.clone()],
            include_authorized_operations: true,
        };
        self.kafka(share, 1);
        let offsets = OffsetFetchRequest {
            group_id: group.clone(),
            topics: None,
            ..OffsetFetchRequest::default()
        };
        self.kafka(offsets, 7);
        let groups = vec![DescribeShareOffsetsGroup {
            group_id: group,
            topics: None,
        }];
        self.kafka(DescribeShareGroupOffsetsRequest { groups }, 1);
    }

    /// Derived from the route table, so that it includes new readers.
    fn get_every_route(&mut self, names: &Names) {
        for route in ROUTES.iter().filter(|route| route.method == "GET") {
            let mut template = route.path.to_owned();
            if matches!(route.label, "list_dead_letters" | "list_paused_keys") {
                template += "?topic={topic}";
            }
            let mut paths = vec![
                template
                    .replace("{tenant}", TENANT)
                    .replace("{user}", ADMIN),
            ];
            for (placeholder, values) in [
                ("{topic}", &names.topics),
                ("{group}", &names.groups),
                ("{transactional_id}", &names.transactions),
            ] {
                if template.contains(placeholder) {
                    paths = substitute(&paths, placeholder, values);
                }
            }
            for mut path in paths {
                for placeholder in ["{partition}", "{offset}", "{schema}", "{id}", "{token}"] {
                    path = path.replace(placeholder, "0");
                }
                assert!(!path.contains('{'), "no value for a parameter of {path}");
                self.http("GET", &path, &Value::Null);
            }
        }
    }

    /// Reads the first partition of a topic.
    fn read_records(&mut self, topic: &str) {
        let read = || self.kafka.fetch(topic, 0, 0);
        self.fixture.measure_reader("Fetch", read);
        // The first timestamp, and the largest (KIP-734).
        for timestamp in [0, -3] {
            let partitions = vec![ListOffsetsPartition {
                timestamp,
                ..ListOffsetsPartition::default()
            }];
            let request = ListOffsetsRequest {
                topics: vec![ListOffsetsTopic {
                    name: topic.into(),
                    partitions,
                }],
                ..ListOffsetsRequest::default()
            };
            self.kafka(request, 7);
        }

        let positions = json!([{ "partition": 0, "offset": 0 }]);
        let read = json!({ "positions": positions, "max_wait_ms": 0 });
        self.http("POST", &format!("/v1/topics/{topic}/messages:read"), &read);
        let search = json!({ "partitions": [0], "filter": { "text": "x" }, "envelope": true });
        self.http(
            "POST",
            &format!("/v1/topics/{topic}/messages:search"),
            &search,
        );
        let path = format!("/v1/topics/{topic}/messages:trace");
        self.http("POST", &path, &positions[0]);
        let plain = json!({ "topic": topic, "positions": positions, "max_wait_ms": 0 });
        let path = format!("/v1/groups/{PLAIN_READER}/messages:fetch");
        self.http("POST", &path, &plain);
        let leased =
            json!({ "topic": topic, "lease_ms": 60_000, "from": "earliest", "max_wait_ms": 20 });
        let path = format!("/v1/groups/{SHARE_READER}/messages:fetch");
        self.http("POST", &path, &leased);
    }
}

/// `usual` and the longest of the other names.
fn sample<'a>(usual: &str, names: impl Iterator<Item = &'a WireString>) -> Vec<String> {
    let others = names.filter(|name| name.as_str() != usual);
    let mut sample: Vec<String> = others.map(|name| name.as_str().to_owned()).collect();
    sample.sort_by_key(|name| std::cmp::Reverse(name.len()));
    sample.truncate(SAMPLE_SIZE);
    sample.push(usual.to_owned());
    sample
}

/// Each path with each value in place of `placeholder`.
fn substitute(paths: &[String], placeholder: &str, values: &[String]) -> Vec<String> {
    let mut substituted = Vec::new();
    for value in values {
        let encoded =
            percent_encoding::utf8_percent_encode(value, percent_encoding::NON_ALPHANUMERIC);
        let encoded = encoded.to_string();
        substituted.extend(paths.iter().map(|path| path.replace(placeholder, &encoded)));
    }
    substituted
}
