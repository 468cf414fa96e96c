//! The parameters, request bodies and responses of every operation.

use serde_json::{Value, json};

use super::schema::{bounded_string, integer, reference, uint32, uint63};
use crate::http::head::{OCTET_STREAM, TEXT_PLAIN};
use crate::http::limits::{MESSAGE_HEADERS_MAX, MESSAGE_ID_BYTES_MAX, PAGE_SIZE_MAX};

const JSON: &str = "application/json";

/// Error statuses for an invalid request line or headers, possible on any request.
const COMMON_ERRORS: &[u16] = &[400, 413, 414, 417, 431, 501];

/// Error statuses for a body that times out, has an unsupported type, or exceeds the memory budget.
const BODY_ERRORS: &[u16] = &[408, 415, 429];

/// Error statuses for a request whose target core is overloaded, is unavailable, or times out.
const AVAILABILITY_ERRORS: &[u16] = &[429, 503, 504];

/// One method of one path.
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// The route's label.
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    pub(super) parameters: Vec<Value>,
    /// Request body schemas by media type.
    pub(super) bodies: Vec<(&'static str, Value)>,
    pub(super) is_body_required: bool,
    pub(super) responses: Vec<ResponseSpec>,
    pub(super) error_statuses: Vec<u16>,
}

/// A response other than a problem.
pub(super) struct ResponseSpec {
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
            responses: Vec::new(),
            error_statuses: COMMON_ERRORS.to_vec(),
        }
    }

    /// Adds a required JSON body with the given schema.
    fn json_body(mut self, schema: &str) -> Self {
        self.bodies.push((JSON, reference(schema)));
        self.is_body_required = true;
        self.with_errors(BODY_ERRORS)
    }

    /// Makes the body optional. A missing body is treated as an empty object.
    fn optional_body(mut self) -> Self {
        self.is_body_required = false;
        self
    }

    fn with_body(mut self, media_type: &'static str, schema: Value) -> Self {
        self.bodies.push((media_type, schema));
        self
    }

    fn query_parameter(mut self, name: &str, description: &str, schema: Value) -> Self {
        self.parameters.push(json!({
            "name": name, "in": "query", "description": description, "schema": schema,
        }));
        self
    }

    /// Adds the `if-match` header parameter.
    fn with_if_match(mut self, description: &str) -> Self {
        let tag = json!({ "type": "string", "pattern": "^(\\*|\"[0-9a-f]{8}\")$" });
        self.parameters.push(json!({
            "name": "if-match", "in": "header", "description": description, "schema": tag,
        }));
        self
    }

    /// Adds a JSON response with the given schema.
    fn json_response(self, status: u16, schema: &str) -> Self {
        self.with_response(status, vec![(JSON, reference(schema))])
    }

    fn with_response(mut self, status: u16, bodies: Vec<(&'static str, Value)>) -> Self {
        self.responses.push(ResponseSpec {
            status,
            description: match status {
                201 => "Created.",
                503 => "The cluster is unavailable.",
                204 => "Success, with no content.",
                _ => "Success.",
            },
            bodies,
            has_etag: false,
        });
        self
    }

    /// Adds the `etag` header to the responses declared so far.
    fn with_etag(mut self) -> Self {
        for response in &mut self.responses {
            response.has_etag = true;
        }
        self
    }

    fn with_errors(mut self, statuses: &[u16]) -> Self {
        self.error_statuses.extend_from_slice(statuses);
        self
    }

    /// Adds the pagination parameters.
    fn paginated(self) -> Self {
        let token = json!({ "type": "string" });
        self.query_parameter(
            "page_size",
            "Maximum number of entries per page.",
            integer(1, PAGE_SIZE_MAX as u64),
        )
        .query_parameter(
            "page_token",
            "The `next_page_token` of the previous page.",
            token,
        )
    }
}

fn path_parameter(name: &str) -> Value {
    let schema = match name {
        "topic" => reference("TopicName"),
        "partition" => uint32(),
        "offset" => uint63(),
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
            .paginated()
            .json_response(200, "Topics"),
        Operation::new("post", TOPICS, "create_topic", "Create a topic")
            .json_body("NewTopic")
            .json_response(201, "Topic")
            .with_etag()
            .with_errors(AVAILABILITY_ERRORS)
            .with_errors(&[409, 507]),
        Operation::new(
            "get",
            TOPIC,
            "describe_topic",
            "Describe a topic and its partitions",
        )
        .json_response(200, "TopicDescription")
        .with_etag()
        .with_errors(&[404]),
        Operation::new(
            "patch",
            TOPIC,
            "change_topic",
            "Change settings or add partitions",
        )
        .with_if_match("Change the topic only if its current etag matches.")
        .json_body("TopicChange")
        .optional_body()
        .with_body("application/merge-patch+json", reference("TopicChange"))
        .json_response(200, "Topic")
        .with_etag()
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 412, 507]),
        Operation::new(
            "delete",
            TOPIC,
            "delete_topic",
            "Delete a topic and its messages",
        )
        .with_if_match("Delete the topic only if its current etag matches.")
        .with_response(204, Vec::new())
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 412]),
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
        .query_parameter(
            "message_key",
            "The message key. For raw payloads only.",
            json!({ "type": "string" }),
        )
        .query_parameter(
            "message_id",
            "The message id. For raw payloads only.",
            bounded_string(1, MESSAGE_ID_BYTES_MAX),
        )
        .query_parameter(
            "partition",
            "The destination partition. For raw payloads only.",
            uint32(),
        )
        .query_parameter(
            "created_at_ms",
            "The timestamp, in milliseconds since the Unix epoch. For raw payloads only.",
            uint63(),
        )
        .query_parameter(
            "header",
            "Record headers as NAME:VALUE. For raw payloads only.",
            headers,
        )
        .json_body("Publish")
        .with_body(OCTET_STREAM, payload())
        .with_body(TEXT_PLAIN, payload())
        .json_response(200, "Published")
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 409, 507]),
        Operation::new(
            "post",
            "/v1/topics/{topic}/messages:delete",
            "delete_messages",
            "Delete the oldest messages of partitions",
        )
        .json_body("MessagesToDelete")
        .json_response(200, "Deleted")
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 416]),
        Operation::new(
            "get",
            "/v1/topics/{topic}/partitions/{partition}/messages/{offset}",
            "read_message",
            "Read one message or its raw payload",
        )
        .with_response(
            200,
            vec![
                (JSON, reference("Message")),
                (OCTET_STREAM, payload()),
                (TEXT_PLAIN, payload()),
            ],
        )
        .with_response(204, Vec::new())
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 406, 416]),
        Operation::new(
            "post",
            "/v1/producers",
            "init_producer",
            "Allocate a producer id or bump its epoch",
        )
        .json_body("Producer")
        .optional_body()
        .json_response(200, "GrantedProducer")
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[409]),
    ]
}

fn groups() -> Vec<Operation> {
    const GROUP: &str = "/v1/groups/{group}";
    vec![
        Operation::new("get", "/v1/groups", "list_groups", "List groups")
            .paginated()
            .json_response(200, "Groups")
            .with_errors(AVAILABILITY_ERRORS),
        Operation::new(
            "get",
            GROUP,
            "describe_group",
            "Describe the state, members and lag of a group",
        )
        .json_response(200, "Group")
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404]),
        Operation::new("delete", GROUP, "delete_group", "Delete an empty group")
            .with_response(204, Vec::new())
            .with_errors(AVAILABILITY_ERRORS)
            .with_errors(&[404, 409]),
        Operation::new(
            "post",
            "/v1/groups/{group}/messages:fetch",
            "fetch",
            "Fetch messages",
        )
        .json_body("Fetch")
        .json_response(200, "Fetched")
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 409, 416]),
        Operation::new(
            "post",
            "/v1/groups/{group}/offsets:commit",
            "commit_offsets",
            "Commit offsets",
        )
        .json_body("Commit")
        .json_response(200, "Committed")
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 409]),
        Operation::new(
            "post",
            "/v1/groups/{group}/offsets:reset",
            "reset_offsets",
            "Reset a group to an offset or a timestamp",
        )
        .json_body("Reset")
        .json_response(200, "ResetOffsets")
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 409, 416]),
    ]
}

fn members() -> Vec<Operation> {
    vec![
        Operation::new(
            "post",
            "/v1/groups/{group}/members:join",
            "join_group",
            "Join or rejoin a group",
        )
        .json_body("Join")
        .json_response(200, "Joined")
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 409]),
        Operation::new(
            "post",
            "/v1/groups/{group}/members:heartbeat",
            "heartbeat",
            "Renew a member's lease",
        )
        .json_body("Heartbeat")
        .with_response(204, Vec::new())
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 409]),
        Operation::new(
            "post",
            "/v1/groups/{group}/members:leave",
            "leave_group",
            "Leave a group",
        )
        .json_body("Leave")
        .with_response(204, Vec::new())
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 409]),
    ]
}

fn broker() -> Vec<Operation> {
    const METRICS: &str = "application/openmetrics-text";
    vec![
        Operation::new(
            "get",
            "/v1/cluster",
            "describe_cluster",
            "Describe the cluster and its brokers",
        )
        .json_response(200, "Cluster")
        .with_errors(&[503]),
        Operation::new(
            "get",
            "/v1/cluster/health",
            "cluster_health",
            "Check the health of the cluster",
        )
        .json_response(200, "ClusterHealth")
        .json_response(503, "ClusterHealth"),
        Operation::new(
            "post",
            "/v1/cluster/changes",
            "change_cluster",
            "Move leaders or replicas, or decommission a broker",
        )
        .json_body("ClusterChange")
        .with_response(204, Vec::new())
        .with_errors(AVAILABILITY_ERRORS)
        .with_errors(&[404, 409]),
        Operation::new(
            "get",
            "/v1/openapi.json",
            "describe_interface",
            "Get this OpenAPI document",
        )
        .with_response(200, vec![(JSON, json!({ "type": "object" }))]),
        Operation::new("get", "/health/live", "live", "Check liveness")
            .json_response(200, "Health"),
        Operation::new("get", "/health/ready", "ready", "Check readiness")
            .json_response(200, "Health")
            .with_errors(&[503]),
        Operation::new(
            "get",
            "/metrics",
            "metrics",
            "Get metrics in the OpenMetrics format",
        )
        .with_response(200, vec![(METRICS, json!({ "type": "string" }))])
        .with_errors(AVAILABILITY_ERRORS),
    ]
}
