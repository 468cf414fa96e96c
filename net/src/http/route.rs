//! Request routing by method, path and query.
//!
//! The path is split at literal `/` characters before percent-decoding, so a group name can contain
//! `/` as `%2F`, and `messages%3Apublish` is equivalent to `messages:publish`. Topic and group
//! names are validated by the engine.

use std::borrow::Cow;

use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::rejection::Rejection;

use super::head::{JSON_MEDIA_TYPES, PATCH_MEDIA_TYPES, PUBLISH_MEDIA_TYPES, uri_too_long};
use super::limits::{BODY_BYTES_MAX, PATH_BYTES_MAX, PUBLISH_BODY_BYTES_MAX, QUERY_BYTES_MAX};
use super::problem::Problem;
use super::query::{MessageParameters, Page, percent_decode_strict};

/// Number of segments in the longest route.
const SEGMENTS_MAX: usize = 7;

/// The segments and the `allow` header of every route. A segment in braces matches any value. All
/// other paths return 404.
pub const PATHS: &[(&[&str], &str)] = &[
    (&["v1", "topics"], "GET, HEAD, OPTIONS, POST"),
    (
        &["v1", "topics", "{topic}"],
        "DELETE, GET, HEAD, OPTIONS, PATCH",
    ),
    (
        &["v1", "topics", "{topic}", "messages:publish"],
        "OPTIONS, POST",
    ),
    (
        &["v1", "topics", "{topic}", "messages:delete"],
        "OPTIONS, POST",
    ),
    (
        &[
            "v1",
            "topics",
            "{topic}",
            "partitions",
            "{partition}",
            "messages",
            "{offset}",
        ],
        "GET, HEAD, OPTIONS",
    ),
    (&["v1", "producers"], "OPTIONS, POST"),
    (&["v1", "groups"], "GET, HEAD, OPTIONS"),
    (&["v1", "groups", "{group}"], "DELETE, GET, HEAD, OPTIONS"),
    (
        &["v1", "groups", "{group}", "messages:fetch"],
        "OPTIONS, POST",
    ),
    (
        &["v1", "groups", "{group}", "offsets:commit"],
        "OPTIONS, POST",
    ),
    (
        &["v1", "groups", "{group}", "offsets:reset"],
        "OPTIONS, POST",
    ),
    (
        &["v1", "groups", "{group}", "members:join"],
        "OPTIONS, POST",
    ),
    (
        &["v1", "groups", "{group}", "members:heartbeat"],
        "OPTIONS, POST",
    ),
    (
        &["v1", "groups", "{group}", "members:leave"],
        "OPTIONS, POST",
    ),
    (&["v1", "cluster"], "GET, HEAD, OPTIONS"),
    (&["v1", "cluster", "health"], "GET, HEAD, OPTIONS"),
    (&["v1", "cluster", "changes"], "OPTIONS, POST"),
    (&["v1", "openapi.json"], "GET, HEAD, OPTIONS"),
    (&["health", "live"], "GET, HEAD, OPTIONS"),
    (&["health", "ready"], "GET, HEAD, OPTIONS"),
    (&["metrics"], "GET, HEAD, OPTIONS"),
];

/// An API operation with its path parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// `POST /v1/topics`
    CreateTopic,
    /// `GET /v1/topics`
    ListTopics(Page),
    /// `GET /v1/topics/{topic}`
    DescribeTopic {
        /// The topic.
        topic: String,
    },
    /// `PATCH /v1/topics/{topic}`
    ChangeTopic {
        /// The topic.
        topic: String,
    },
    /// `DELETE /v1/topics/{topic}`
    DeleteTopic {
        /// The topic.
        topic: String,
    },
    /// `POST /v1/topics/{topic}/messages:publish`
    Publish {
        /// The topic.
        topic: String,
        /// Message fields from the query string, for a raw payload.
        parameters: MessageParameters,
    },
    /// `POST /v1/topics/{topic}/messages:delete`
    DeleteMessages {
        /// The topic.
        topic: String,
    },
    /// `GET /v1/topics/{topic}/partitions/{partition}/messages/{offset}`
    ReadMessage {
        /// The topic.
        topic: String,
        /// The partition.
        partition: PartitionIndex,
        /// The message's offset.
        offset: Offset,
    },
    /// `POST /v1/groups/{group}/messages:fetch`
    Fetch {
        /// The group.
        group: String,
    },
    /// `POST /v1/groups/{group}/offsets:commit`
    CommitOffsets {
        /// The group.
        group: String,
    },
    /// `POST /v1/groups/{group}/offsets:reset`
    ResetOffsets {
        /// The group.
        group: String,
    },
    /// `POST /v1/groups/{group}/members:join`
    JoinGroup {
        /// The group.
        group: String,
    },
    /// `POST /v1/groups/{group}/members:heartbeat`
    Heartbeat {
        /// The group.
        group: String,
    },
    /// `POST /v1/groups/{group}/members:leave`
    LeaveGroup {
        /// The group.
        group: String,
    },
    /// `GET /v1/groups`
    ListGroups(Page),
    /// `GET /v1/groups/{group}`
    DescribeGroup {
        /// The group.
        group: String,
    },
    /// `DELETE /v1/groups/{group}`
    DeleteGroup {
        /// The group.
        group: String,
    },
    /// `POST /v1/producers`
    InitProducer,
    /// `GET /v1/cluster`
    DescribeCluster,
    /// `GET /v1/cluster/health`
    ClusterHealth,
    /// `POST /v1/cluster/changes`
    ChangeCluster,
    /// `GET /v1/openapi.json`
    OpenApi,
    /// `GET /health/live`
    Live,
    /// `GET /health/ready`
    Ready,
    /// `GET /metrics`
    Metrics,
    /// `OPTIONS` on any path.
    Options {
        /// The value of `allow`.
        allow: &'static str,
    },
}

impl Route {
    /// Returns the metric label of the route.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::CreateTopic => "create_topic",
            Self::ListTopics(_) => "list_topics",
            Self::DescribeTopic { .. } => "describe_topic",
            Self::ChangeTopic { .. } => "change_topic",
            Self::DeleteTopic { .. } => "delete_topic",
            Self::Publish { .. } => "publish",
            Self::DeleteMessages { .. } => "delete_messages",
            Self::ReadMessage { .. } => "read_message",
            Self::Fetch { .. } => "fetch",
            Self::CommitOffsets { .. } => "commit_offsets",
            Self::ResetOffsets { .. } => "reset_offsets",
            Self::JoinGroup { .. } => "join_group",
            Self::Heartbeat { .. } => "heartbeat",
            Self::LeaveGroup { .. } => "leave_group",
            Self::ListGroups(_) => "list_groups",
            Self::DescribeGroup { .. } => "describe_group",
            Self::DeleteGroup { .. } => "delete_group",
            Self::InitProducer => "init_producer",
            Self::DescribeCluster => "describe_cluster",
            Self::ClusterHealth => "cluster_health",
            Self::ChangeCluster => "change_cluster",
            Self::OpenApi => "describe_interface",
            Self::Live => "live",
            Self::Ready => "ready",
            Self::Metrics => "metrics",
            Self::Options { .. } => "options",
        }
    }

    /// Returns the accepted body media types. Empty if the route has no body.
    pub const fn media_types(&self) -> &'static [&'static str] {
        match self {
            Self::Publish { .. } => PUBLISH_MEDIA_TYPES,
            Self::ChangeTopic { .. } => PATCH_MEDIA_TYPES,
            Self::CreateTopic
            | Self::DeleteMessages { .. }
            | Self::Fetch { .. }
            | Self::CommitOffsets { .. }
            | Self::ResetOffsets { .. }
            | Self::JoinGroup { .. }
            | Self::Heartbeat { .. }
            | Self::LeaveGroup { .. }
            | Self::ChangeCluster
            | Self::InitProducer => JSON_MEDIA_TYPES,
            Self::ListTopics(_)
            | Self::DescribeTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::ReadMessage { .. }
            | Self::ListGroups(_)
            | Self::DescribeGroup { .. }
            | Self::DeleteGroup { .. }
            | Self::DescribeCluster
            | Self::ClusterHealth
            | Self::OpenApi
            | Self::Live
            | Self::Ready
            | Self::Metrics
            | Self::Options { .. } => &[],
        }
    }

    /// Returns the maximum body size in bytes, or 0 if the route has no body.
    pub const fn body_bytes_max(&self) -> usize {
        match self {
            Self::Publish { .. } => PUBLISH_BODY_BYTES_MAX,
            _ if self.media_types().is_empty() => 0,
            _ => BODY_BYTES_MAX,
        }
    }
}

/// Resolves a request to its route. `HEAD` is routed as `GET`, and the connection omits the
/// response body.
///
/// # Errors
///
/// 404 for an unknown path; 405 with `allow` for an unsupported method; 414 if the path or query is
/// too long; 400 for invalid percent-encoding, an invalid number in the path, or an unknown query
/// parameter.
pub fn route(method: &str, path: &str, query: Option<&str>) -> Result<Route, Problem> {
    let query = query.unwrap_or_default();
    if path.len() > PATH_BYTES_MAX || query.len() > QUERY_BYTES_MAX {
        return Err(uri_too_long());
    }
    let segments = segments(path)?;
    let names: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    let allow = allowed_methods(&names).ok_or_else(not_found)?;
    let matched = match (method, names.as_slice()) {
        ("OPTIONS", _) => return Ok(Route::Options { allow }),
        ("GET" | "HEAD", names) => route_get(names, query)?,
        (_, ["v1", "topics", topic, names @ ..]) => route_topic(method, topic, names, query)?,
        (_, ["v1", "groups", group, names @ ..]) => route_group(method, group, names),
        ("POST", ["v1", "topics"]) => Some(Route::CreateTopic),
        ("POST", ["v1", "producers"]) => Some(Route::InitProducer),
        ("POST", ["v1", "cluster", "changes"]) => Some(Route::ChangeCluster),
        _ => None,
    };
    let matched = matched.ok_or_else(|| method_not_allowed(allow))?;
    let accepts_query = matches!(
        matched,
        Route::ListTopics(_)
            | Route::ListGroups(_)
            | Route::Publish { .. }
            | Route::Live
            | Route::Ready
            | Route::Metrics
    );
    if !query.is_empty() && !accepts_query {
        return Err(Problem::invalid(
            "this endpoint does not accept query parameters",
        ));
    }
    Ok(matched)
}

fn route_get(names: &[&str], query: &str) -> Result<Option<Route>, Problem> {
    Ok(Some(match *names {
        ["v1", "topics"] => Route::ListTopics(Page::parse(query)?),
        ["v1", "topics", topic] => Route::DescribeTopic {
            topic: topic.into(),
        },
        [
            "v1",
            "topics",
            topic,
            "partitions",
            partition,
            "messages",
            offset,
        ] => Route::ReadMessage {
            topic: topic.into(),
            partition: PartitionIndex(parse_number(partition)?),
            offset: super::fetch::validate_offset(parse_number(offset)?)?,
        },
        ["v1", "groups"] => Route::ListGroups(Page::parse(query)?),
        ["v1", "groups", group] => Route::DescribeGroup {
            group: group.into(),
        },
        ["v1", "cluster"] => Route::DescribeCluster,
        ["v1", "cluster", "health"] => Route::ClusterHealth,
        ["v1", "openapi.json"] => Route::OpenApi,
        ["health", "live"] => Route::Live,
        ["health", "ready"] => Route::Ready,
        ["metrics"] => Route::Metrics,
        _ => return Ok(None),
    }))
}

fn route_topic(
    method: &str,
    topic: &str,
    names: &[&str],
    query: &str,
) -> Result<Option<Route>, Problem> {
    let topic = topic.to_owned();
    Ok(Some(match (method, names) {
        ("DELETE", []) => Route::DeleteTopic { topic },
        ("PATCH", []) => Route::ChangeTopic { topic },
        ("POST", ["messages:publish"]) => Route::Publish {
            topic,
            parameters: MessageParameters::parse(query)?,
        },
        ("POST", ["messages:delete"]) => Route::DeleteMessages { topic },
        _ => return Ok(None),
    }))
}

fn route_group(method: &str, group: &str, names: &[&str]) -> Option<Route> {
    let group = group.to_owned();
    Some(match (method, names) {
        ("DELETE", []) => Route::DeleteGroup { group },
        ("POST", ["messages:fetch"]) => Route::Fetch { group },
        ("POST", ["offsets:commit"]) => Route::CommitOffsets { group },
        ("POST", ["offsets:reset"]) => Route::ResetOffsets { group },
        ("POST", ["members:join"]) => Route::JoinGroup { group },
        ("POST", ["members:heartbeat"]) => Route::Heartbeat { group },
        ("POST", ["members:leave"]) => Route::LeaveGroup { group },
        _ => return None,
    })
}

/// Returns the `allow` header for a path, or `None` if the path is unknown.
fn allowed_methods(names: &[&str]) -> Option<&'static str> {
    let segment_matches =
        |(pattern, name): (&&str, &&str)| pattern == name || pattern.starts_with('{');
    let path_matches = |segments: &[&str]| {
        segments.len() == names.len() && segments.iter().zip(names).all(segment_matches)
    };
    let matched = PATHS.iter().find(|(segments, _)| path_matches(segments));
    matched.map(|(_, allow)| *allow)
}

fn parse_number<T: std::str::FromStr>(segment: &str) -> Result<T, Problem> {
    let is_all_digits = segment.bytes().all(|byte| byte.is_ascii_digit());
    let number = segment.parse().ok().filter(|_| is_all_digits);
    number.ok_or_else(|| {
        Problem::invalid("partition or offset in the path is not an integer or is out of range")
    })
}

fn not_found() -> Problem {
    Problem::rejected(Rejection::InvalidRequest).with_kind(
        "no_such_route",
        404,
        "unknown path; see docs/http.md for the available endpoints",
    )
}

fn method_not_allowed(allow: &'static str) -> Problem {
    Problem::rejected(Rejection::InvalidRequest)
        .with_kind(
            "method_not_allowed",
            405,
            "method not allowed for this path; see the allow header",
        )
        .with_allow(allow)
}

/// Splits a path into decoded segments. An empty segment, such as after a trailing slash, results
/// in 404.
fn segments(path: &str) -> Result<Vec<Cow<'_, str>>, Problem> {
    let relative = path.strip_prefix('/').ok_or_else(not_found)?;
    if relative.split('/').count() > SEGMENTS_MAX {
        return Err(not_found());
    }
    relative
        .split('/')
        .map(|segment| match percent_decode_strict(segment)? {
            decoded if decoded.is_empty() => Err(not_found()),
            decoded => Ok(decoded),
        })
        .collect()
}
