//! Every operation: what it takes and what it answers.

use serde_json::{Value, json};

use super::schema::{integer, large, reference, small, text};
use crate::http::head::{OCTETS, TEXT};
use crate::http::limits::{MESSAGE_HEADERS_MAX, MESSAGE_ID_BYTES_MAX, PAGE_MAX};

const JSON: &str = "application/json";

/// Refusals of any request: its line and head.
const OF_ANY: &[u16] = &[400, 413, 414, 417, 431, 501];

/// Refusals of a body, and of one that finds no memory.
const OF_BODIES: &[u16] = &[408, 415, 429];

/// Refusals of whoever is asked for an answer: he is overloaded, not there now, or too slow.
const OF_CORES: &[u16] = &[429, 503, 504];

/// One method of one path.
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// The route's label.
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    pub(super) parameters: Vec<Value>,
    /// By media type.
    pub(super) bodies: Vec<(&'static str, Value)>,
    pub(super) is_body_required: bool,
    pub(super) answers: Vec<Success>,
    pub(super) refusals: Vec<u16>,
}

/// An answer that is no refusal.
pub(super) struct Success {
    pub(super) status: u16,
    pub(super) description: &'static str,
    pub(super) bodies: Vec<(&'static str, Value)>,
    pub(super) has_etag: bool,
}

impl Operation {
    fn new(
        method: &'static str,
        path: &'static str,
        id: &'static str,
        summary: &'static str,
    ) -> Self {
        let segments = path.split('/');
        let names = segments.filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        Self {
            method,
            path,
            id,
            summary,
            parameters: names.map(path_parameter).collect(),
            bodies: Vec::new(),
            is_body_required: false,
            answers: Vec::new(),
            refusals: OF_ANY.to_vec(),
        }
    }

    /// Takes JSON of that schema.
    fn takes(mut self, schema: &str) -> Self {
        self.bodies.push((JSON, reference(schema)));
        self.is_body_required = true;
        self.refused(OF_BODIES)
    }

    /// The body may be missing, which is an empty object.
    fn or_nothing(mut self) -> Self {
        self.is_body_required = false;
        self
    }

    fn takes_also(mut self, media_type: &'static str, schema: Value) -> Self {
        self.bodies.push((media_type, schema));
        self
    }

    fn parameter(mut self, name: &str, description: &str, schema: Value) -> Self {
        self.parameters.push(json!({
            "name": name, "in": "query", "description": description, "schema": schema,
        }));
        self
    }

    /// Takes the etag of what the asker has read.
    fn only_if_matching(mut self, description: &str) -> Self {
        let tag = json!({ "type": "string", "pattern": "^(\\*|\"[0-9a-f]{8}\")$" });
        self.parameters.push(json!({
            "name": "if-match", "in": "header", "description": description, "schema": tag,
        }));
        self
    }

    /// Answers JSON of that schema.
    fn answers(self, status: u16, schema: &str) -> Self {
        self.answers_also(status, vec![(JSON, reference(schema))])
    }

    fn answers_also(mut self, status: u16, bodies: Vec<(&'static str, Value)>) -> Self {
        self.answers.push(Success {
            status,
            description: match status {
                201 => "Made.",
                503 => "The cluster is unavailable.",
                204 => "Done; there is nothing to say.",
                _ => "The answer.",
            },
            bodies,
            has_etag: false,
        });
        self
    }

    /// The answers so far name the topic's state.
    fn with_etag(mut self) -> Self {
        for answer in &mut self.answers {
            answer.has_etag = true;
        }
        self
    }

    fn refused(mut self, statuses: &[u16]) -> Self {
        self.refusals.extend_from_slice(statuses);
        self
    }

    /// A page of a listing.
    fn paged(self) -> Self {
        let token = json!({ "type": "string" });
        self.parameter(
            "page_size",
            "Names in one page.",
            integer(1, PAGE_MAX as u64),
        )
        .parameter("page_token", "`next_page_token` of the page before.", token)
    }
}

fn path_parameter(name: &str) -> Value {
    let schema = match name {
        "topic" => reference("TopicName"),
        "partition" => small(),
        "offset" => large(),
        _ => json!({ "type": "string", "minLength": 1 }),
    };
    json!({ "name": name, "in": "path", "required": true, "schema": schema })
}

pub(super) fn operations() -> Vec<Operation> {
    let mut operations = topics();
    operations.extend(messages());
    operations.extend(groups());
    operations.extend(members());
    operations.extend(broker());
    operations
}

fn topics() -> Vec<Operation> {
    const TOPICS: &str = "/v1/topics";
    const TOPIC: &str = "/v1/topics/{topic}";
    vec![
        Operation::new("get", TOPICS, "list_topics", "List topics")
            .paged()
            .answers(200, "Topics"),
        Operation::new("post", TOPICS, "create_topic", "Create a topic")
            .takes("NewTopic")
            .answers(201, "Topic")
            .with_etag()
            .refused(OF_CORES)
            .refused(&[409, 507]),
        Operation::new(
            "get",
            TOPIC,
            "describe_topic",
            "Describe a topic and its partitions",
        )
        .answers(200, "TopicDescription")
        .with_etag()
        .refused(&[404]),
        Operation::new(
            "patch",
            TOPIC,
            "change_topic",
            "Change settings, add partitions",
        )
        .only_if_matching("Change it only if its etag still is this.")
        .takes("TopicChange")
        .or_nothing()
        .takes_also("application/merge-patch+json", reference("TopicChange"))
        .answers(200, "Topic")
        .with_etag()
        .refused(OF_CORES)
        .refused(&[404, 412, 507]),
        Operation::new(
            "delete",
            TOPIC,
            "delete_topic",
            "Delete a topic and its messages",
        )
        .only_if_matching("Delete it only if its etag still is this.")
        .answers_also(204, Vec::new())
        .refused(OF_CORES)
        .refused(&[404, 412]),
    ]
}

fn messages() -> Vec<Operation> {
    let payload = || json!({});
    let header = json!({ "type": "string", "pattern": "^(?!corelog\\.)[^:]+:" });
    let headers = json!({ "type": "array", "items": header, "maxItems": MESSAGE_HEADERS_MAX });
    vec![
        Operation::new(
            "post",
            "/v1/topics/{topic}/messages:publish",
            "publish",
            "Publish messages",
        )
        .parameter(
            "message_key",
            "Of a payload as it is: its key.",
            json!({ "type": "string" }),
        )
        .parameter(
            "message_id",
            "Of a payload as it is: its id.",
            text(1, MESSAGE_ID_BYTES_MAX),
        )
        .parameter(
            "partition",
            "Of a payload as it is: its partition.",
            small(),
        )
        .parameter(
            "created_at_ms",
            "Of a payload as it is: when it was made.",
            large(),
        )
        .parameter(
            "header",
            "Of a payload as it is: headers, NAME:VALUE.",
            headers,
        )
        .takes("Publish")
        .takes_also(OCTETS, payload())
        .takes_also(TEXT, payload())
        .answers(200, "Published")
        .refused(OF_CORES)
        .refused(&[404, 409, 507]),
        Operation::new(
            "post",
            "/v1/topics/{topic}/messages:delete",
            "delete_messages",
            "Delete the oldest messages of partitions",
        )
        .takes("MessagesToDelete")
        .answers(200, "Deleted")
        .refused(OF_CORES)
        .refused(&[404, 416]),
        Operation::new(
            "get",
            "/v1/topics/{topic}/partitions/{partition}/messages/{offset}",
            "read_message",
            "Read one message, or its payload as it is",
        )
        .answers_also(
            200,
            vec![
                (JSON, reference("Message")),
                (OCTETS, payload()),
                (TEXT, payload()),
            ],
        )
        .answers_also(204, Vec::new())
        .refused(OF_CORES)
        .refused(&[404, 406, 416]),
        Operation::new(
            "post",
            "/v1/producers",
            "init_producer",
            "Get a producer's identity, or its next epoch",
        )
        .takes("Producer")
        .or_nothing()
        .answers(200, "GrantedProducer")
        .refused(OF_CORES)
        .refused(&[409]),
    ]
}

fn groups() -> Vec<Operation> {
    const GROUP: &str = "/v1/groups/{group}";
    vec![
        Operation::new("get", "/v1/groups", "list_groups", "List groups")
            .paged()
            .answers(200, "Groups")
            .refused(OF_CORES),
        Operation::new(
            "get",
            GROUP,
            "describe_group",
            "State, members and lag of a group",
        )
        .answers(200, "Group")
        .refused(OF_CORES)
        .refused(&[404]),
        Operation::new("delete", GROUP, "delete_group", "Delete an empty group")
            .answers_also(204, Vec::new())
            .refused(OF_CORES)
            .refused(&[404, 409]),
        Operation::new(
            "post",
            "/v1/groups/{group}/messages:fetch",
            "fetch",
            "Read messages",
        )
        .takes("Fetch")
        .answers(200, "Fetched")
        .refused(OF_CORES)
        .refused(&[404, 409, 416]),
        Operation::new(
            "post",
            "/v1/groups/{group}/offsets:commit",
            "commit_offsets",
            "Say what has been processed",
        )
        .takes("Commit")
        .answers(200, "Committed")
        .refused(OF_CORES)
        .refused(&[404, 409]),
        Operation::new(
            "post",
            "/v1/groups/{group}/offsets:reset",
            "reset_offsets",
            "Move a group to an offset or a time",
        )
        .takes("Reset")
        .answers(200, "ResetOffsets")
        .refused(OF_CORES)
        .refused(&[404, 409, 416]),
    ]
}

fn members() -> Vec<Operation> {
    vec![
        Operation::new(
            "post",
            "/v1/groups/{group}/members:join",
            "join_group",
            "Become a member with a lease, or join again",
        )
        .takes("Join")
        .answers(200, "Joined")
        .refused(OF_CORES)
        .refused(&[404, 409]),
        Operation::new(
            "post",
            "/v1/groups/{group}/members:heartbeat",
            "heartbeat",
            "Renew a lease",
        )
        .takes("Heartbeat")
        .answers_also(204, Vec::new())
        .refused(OF_CORES)
        .refused(&[404, 409]),
        Operation::new(
            "post",
            "/v1/groups/{group}/members:leave",
            "leave_group",
            "Give a lease up",
        )
        .takes("Leave")
        .answers_also(204, Vec::new())
        .refused(OF_CORES)
        .refused(&[404, 409]),
    ]
}

fn broker() -> Vec<Operation> {
    const METRICS: &str = "application/openmetrics-text";
    vec![
        Operation::new(
            "get",
            "/v1/cluster",
            "describe_cluster",
            "How the brokers stand",
        )
        .answers(200, "Cluster")
        .refused(&[503]),
        Operation::new(
            "get",
            "/v1/cluster/health",
            "cluster_health",
            "Check the health of the cluster",
        )
        .answers(200, "ClusterHealth")
        .answers(503, "ClusterHealth"),
        Operation::new(
            "post",
            "/v1/cluster/changes",
            "change_cluster",
            "Move leaders and copies, empty a broker",
        )
        .takes("ClusterChange")
        .answers_also(204, Vec::new())
        .refused(OF_CORES)
        .refused(&[404, 409]),
        Operation::new(
            "get",
            "/v1/openapi.json",
            "describe_interface",
            "This document",
        )
        .answers_also(200, vec![(JSON, json!({ "type": "object" }))]),
        Operation::new("get", "/health/live", "live", "Whether the process runs")
            .answers(200, "Health"),
        Operation::new(
            "get",
            "/health/ready",
            "ready",
            "Whether requests are served",
        )
        .answers(200, "Health")
        .refused(&[503]),
        Operation::new(
            "get",
            "/metrics",
            "metrics",
            "Metrics in the OpenMetrics format",
        )
        .answers_also(200, vec![(METRICS, json!({ "type": "string" }))])
        .refused(OF_CORES),
    ]
}
