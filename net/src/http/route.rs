//! Method, path and query to what is asked.
//!
//! Segments are split at the raw `/` and percent-decoded afterwards, so a group's name may hold a `/` as
//! `%2F`, and `messages%3Apublish` is the same as `messages:publish`. Names are not judged here: the
//! engine knows which are allowed.

use std::borrow::Cow;

use corelog_engine::identity::{Offset, PartitionIndex};
use corelog_engine::rejection::Rejection;

use super::head::{JSON, JSON_PATCHES, MESSAGES, uri_too_long};
use super::limits::{BODY_BYTES_MAX, PATH_BYTES_MAX, PUBLISH_BODY_BYTES_MAX, QUERY_BYTES_MAX};
use super::problem::Problem;
use super::query::{MessageParameters, Page, decode};

/// Segments of the longest path there is.
const SEGMENTS_MAX: usize = 7;

/// Every path that is served, by its segments, and the value of `allow` there. What stands in braces is any name. A path
/// that is not here is 404.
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

/// What is asked, with the names from the path.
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
        /// What the query says of a message whose body is its payload.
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
    DescribeInterface,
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
    /// A name for metrics.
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
            Self::DescribeInterface => "describe_interface",
            Self::Live => "live",
            Self::Ready => "ready",
            Self::Metrics => "metrics",
            Self::Options { .. } => "options",
        }
    }

    /// Media types of the body that this route takes; none where a body has no meaning.
    pub const fn media_types(&self) -> &'static [&'static str] {
        match self {
            Self::Publish { .. } => MESSAGES,
            Self::ChangeTopic { .. } => JSON_PATCHES,
            Self::CreateTopic
            | Self::DeleteMessages { .. }
            | Self::Fetch { .. }
            | Self::CommitOffsets { .. }
            | Self::ResetOffsets { .. }
            | Self::JoinGroup { .. }
            | Self::Heartbeat { .. }
            | Self::LeaveGroup { .. }
            | Self::ChangeCluster
            | Self::InitProducer => JSON,
            Self::ListTopics(_)
            | Self::DescribeTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::ReadMessage { .. }
            | Self::ListGroups(_)
            | Self::DescribeGroup { .. }
            | Self::DeleteGroup { .. }
            | Self::DescribeCluster
            | Self::ClusterHealth
            | Self::DescribeInterface
            | Self::Live
            | Self::Ready
            | Self::Metrics
            | Self::Options { .. } => &[],
        }
    }

    /// Largest body this route takes, in bytes; 0 where a body has no meaning.
    pub const fn body_bytes_max(&self) -> usize {
        match self {
            Self::Publish { .. } => PUBLISH_BODY_BYTES_MAX,
            _ if self.media_types().is_empty() => 0,
            _ => BODY_BYTES_MAX,
        }
    }
}

/// Tells what is asked. `HEAD` is taken as `GET`; the connection leaves out the body.
///
/// # Errors
///
/// 404 for a path that is nothing, 405 with `allow` for a method that the path does not have, 414 for a
/// path or query above its limit, 400 for bad percent-encoding, a number in the path that is none, or a query parameter
/// that is not known.
pub fn route(method: &str, path: &str, query: Option<&str>) -> Result<Route, Problem> {
    let query = query.unwrap_or_default();
    if path.len() > PATH_BYTES_MAX || query.len() > QUERY_BYTES_MAX {
        return Err(uri_too_long());
    }
    let segments = segments(path)?;
    let names: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    let allow = allow(&names).ok_or_else(not_found)?;
    let found = match (method, names.as_slice()) {
        ("OPTIONS", _) => return Ok(Route::Options { allow }),
        ("GET" | "HEAD", names) => read(names, query)?,
        (_, ["v1", "topics", topic, names @ ..]) => on_topic(method, topic, names, query)?,
        (_, ["v1", "groups", group, names @ ..]) => on_group(method, group, names),
        ("POST", ["v1", "topics"]) => Some(Route::CreateTopic),
        ("POST", ["v1", "producers"]) => Some(Route::InitProducer),
        ("POST", ["v1", "cluster", "changes"]) => Some(Route::ChangeCluster),
        _ => None,
    };
    let found = found.ok_or_else(|| method_not_allowed(allow))?;
    let takes_query = matches!(
        found,
        Route::ListTopics(_)
            | Route::ListGroups(_)
            | Route::Publish { .. }
            | Route::Live
            | Route::Ready
            | Route::Metrics
    );
    if !query.is_empty() && !takes_query {
        return Err(Problem::invalid("this request takes no query parameters"));
    }
    Ok(found)
}

fn read(names: &[&str], query: &str) -> Result<Option<Route>, Problem> {
    Ok(Some(match *names {
        ["v1", "topics"] => Route::ListTopics(Page::read(query)?),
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
            partition: PartitionIndex(number(partition)?),
            offset: super::fetch::wire_offset(number(offset)?)?,
        },
        ["v1", "groups"] => Route::ListGroups(Page::read(query)?),
        ["v1", "groups", group] => Route::DescribeGroup {
            group: group.into(),
        },
        ["v1", "cluster"] => Route::DescribeCluster,
        ["v1", "cluster", "health"] => Route::ClusterHealth,
        ["v1", "openapi.json"] => Route::DescribeInterface,
        ["health", "live"] => Route::Live,
        ["health", "ready"] => Route::Ready,
        ["metrics"] => Route::Metrics,
        _ => return Ok(None),
    }))
}

fn on_topic(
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
            parameters: MessageParameters::read(query)?,
        },
        ("POST", ["messages:delete"]) => Route::DeleteMessages { topic },
        _ => return Ok(None),
    }))
}

fn on_group(method: &str, group: &str, names: &[&str]) -> Option<Route> {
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

/// The methods of a path, if it is served.
fn allow(names: &[&str]) -> Option<&'static str> {
    let fits = |(part, name): (&&str, &&str)| part == name || part.starts_with('{');
    let is_there =
        |segments: &[&str]| segments.len() == names.len() && segments.iter().zip(names).all(fits);
    let found = PATHS.iter().find(|(segments, _)| is_there(segments));
    found.map(|(_, allow)| *allow)
}

fn number<T: std::str::FromStr>(segment: &str) -> Result<T, Problem> {
    let digits = segment.bytes().all(|byte| byte.is_ascii_digit());
    let number = segment.parse().ok().filter(|_| digits);
    number.ok_or_else(|| Problem::invalid("partition and offset in a path are numbers"))
}

fn not_found() -> Problem {
    Problem::rejected(Rejection::InvalidRequest).with_kind(
        "no_such_route",
        404,
        "nothing is at this path; docs/http.md lists what there is",
    )
}

fn method_not_allowed(allow: &'static str) -> Problem {
    Problem::rejected(Rejection::InvalidRequest)
        .with_kind(
            "method_not_allowed",
            405,
            "this path does not have that method; see the allow header",
        )
        .with_allow(allow)
}

/// The decoded segments of a path. An empty one, as after a trailing slash, names nothing.
fn segments(path: &str) -> Result<Vec<Cow<'_, str>>, Problem> {
    let relative = path.strip_prefix('/').ok_or_else(not_found)?;
    if relative.split('/').count() > SEGMENTS_MAX {
        return Err(not_found());
    }
    relative
        .split('/')
        .map(|segment| match decode(segment)? {
            decoded if decoded.is_empty() => Err(not_found()),
            decoded => Ok(decoded),
        })
        .collect()
}
