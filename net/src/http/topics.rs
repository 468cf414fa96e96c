//! Topic operations: create, list, describe and alter. Deletion has no body and returns
//! [`HttpResponse::no_content`].

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine as _;
use corelog_engine::ids::{PartitionIndex, TopicId};
use corelog_engine::load::HotKey;
use corelog_engine::metadata::{Durability, TopicTag};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::PartitionDescription;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::body::BASE64;
#[cfg(test)]
use super::openapi::schema;
use super::partitioner::PlacementView;
use super::problem::{ItemProblem, Problem};
use super::response::HttpResponse;
use super::slots::SlotsView;

/// The body of `POST /v1/topics`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = CreateTopicRequest))]
#[serde(deny_unknown_fields)]
pub struct CreateTopicBody {
    /// The topic name.
    #[cfg_attr(test, schema(value_type = schema::TopicName))]
    pub name: String,
    /// The partition count. If absent, the broker's default applies.
    #[cfg_attr(test, schema(value_type = Option<schema::PartitionCount>))]
    pub partitions: Option<u32>,
    /// Settings by name, as in Kafka's topic configuration.
    #[serde(default, deserialize_with = "settings")]
    #[cfg_attr(test, schema(value_type = schema::TopicSettings))]
    pub settings: BTreeMap<String, String>,
}

/// The body of `PATCH /v1/topics/{topic}`.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = ChangeTopicRequest))]
#[serde(deny_unknown_fields)]
pub struct ChangeTopicBody {
    /// Settings to change, by name. Null restores the broker's default.
    #[serde(default, deserialize_with = "settings")]
    #[cfg_attr(test, schema(value_type = schema::TopicSettingChanges))]
    pub settings: BTreeMap<String, Option<String>>,
    /// The new partition count.
    #[cfg_attr(test, schema(value_type = Option<schema::PartitionCount>))]
    pub partitions: Option<u32>,
    /// Slots of a `routed` topic to move to one new partition, instead of `partitions`.
    #[serde(default)]
    pub move_slots: Vec<u32>,
    /// Whether to validate the request without applying it.
    #[serde(default)]
    pub validate_only: bool,
}

/// Deserializes a map of settings. Duplicate names are rejected as ambiguous.
pub(super) fn settings<'de, D: Deserializer<'de>, V: Deserialize<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, V>, D::Error> {
    struct SettingsVisitor<V>(PhantomData<V>);
    impl<'de, V: Deserialize<'de>> Visitor<'de> for SettingsVisitor<V> {
        type Value = BTreeMap<String, V>;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object of settings")
        }
        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut settings = BTreeMap::new();
            while let Some((name, value)) = map.next_entry::<String, V>()? {
                if settings.contains_key(&name) {
                    return Err(A::Error::custom(format_args!("duplicate setting {name}")));
                }
                settings.insert(name, value);
            }
            Ok(settings)
        }
    }
    deserializer.deserialize_map(SettingsVisitor(PhantomData))
}

/// Returns the tag required by the `if-match` header, or `None` if the request is unconditional. If
/// the header lists several tags, `current` is preferred.
///
/// # Errors
/// [`Rejection::TopicChanged`] if no listed tag has the format of a topic tag; 400 if the header is
/// not a list of entity tags.
pub fn expected_tag(
    if_match: Option<&[u8]>,
    current: TopicTag,
) -> Result<Option<TopicTag>, Problem> {
    let Some(list) = if_match.map(<[u8]>::trim_ascii).filter(|list| list != b"*") else {
        return Ok(None);
    };
    let mut tags = Vec::new();
    for tag in list.split(|&byte| byte == b',').map(<[u8]>::trim_ascii) {
        let opaque = tag.strip_prefix(b"W/").unwrap_or(tag);
        if opaque.len() < 2 || !opaque.starts_with(b"\"") || !opaque.ends_with(b"\"") {
            let detail = "if-match must be * or a list of entity tags in double quotes";
            return Err(Problem::invalid(detail));
        }
        tags.push(tag);
    }
    if tags.contains(&entity_tag(current).as_bytes()) {
        return Ok(Some(current));
    }
    // The client may have seen newer metadata than this broker has.
    let newer = tags.into_iter().find_map(parse_entity_tag);
    newer.map(Some).ok_or(Rejection::TopicChanged.into())
}

fn entity_tag(tag: TopicTag) -> String {
    format!("\"{:08x}\"", tag.0)
}

fn parse_entity_tag(tag: &[u8]) -> Option<TopicTag> {
    let digits = str::from_utf8(tag).ok()?.trim_matches('"');
    let parsed = TopicTag(u32::from_str_radix(digits, 16).ok()?);
    (entity_tag(parsed).as_bytes() == tag).then_some(parsed)
}

/// A topic's identity and configuration, as returned by create and describe requests.
#[derive(Clone, Debug)]
pub struct TopicInfo {
    /// The topic name.
    pub name: String,
    /// The unique id, which changes if the topic is recreated.
    pub id: TopicId,
    /// The partition count.
    pub partitions: u32,
    /// The durability guaranteed by an acknowledgment.
    pub durability: Durability,
    /// The settings, in display order.
    pub settings: BTreeMap<String, String>,
    /// The entity tag of this configuration.
    pub tag: TopicTag,
    /// The slot table and the cutovers, for a description.
    pub slots: Option<SlotsView>,
    /// The partitioner and its conflicts, for a description.
    pub placement: Option<PlacementView>,
}

impl TopicInfo {
    fn response(&self, status: u16, view: &impl Serialize) -> HttpResponse {
        HttpResponse {
            etag: Some(entity_tag(self.tag)),
            ..HttpResponse::json(status, view)
        }
    }
}

/// A partition with its description, or the error from querying it.
pub type PartitionState = (PartitionIndex, Result<PartitionDescription, Rejection>);

/// The state of one replica.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ReplicaState {
    /// The broker that hosts the replica.
    pub broker: u32,
    /// The broker's zone.
    pub zone: String,
    /// The core that owns the replica.
    pub core: u16,
    /// `leader`, `voter`, `learner` (still catching up), or `lost`.
    #[cfg_attr(test, schema(value_type = schema::ReplicaRole))]
    pub role: &'static str,
    /// The offset up to which the replica durably matches the leader's log, if it has
    /// reported to the leader.
    #[cfg_attr(test, schema(required))]
    pub match_offset: Option<u64>,
    /// Whether the replica is an online voter that keeps up with the leader.
    pub in_sync: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Topic))]
pub(super) struct TopicView<'a> {
    #[cfg_attr(test, schema(value_type = schema::QualifiedTopicName))]
    name: &'a str,
    #[cfg_attr(test, schema(pattern = "^[0-9a-f]{32}$"))]
    id: String,
    partitions: u32,
    #[cfg_attr(test, schema(value_type = schema::Durability))]
    durability: &'static str,
    settings: &'a BTreeMap<String, String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct TopicDescription<'a> {
    #[serde(flatten)]
    #[cfg_attr(test, schema(inline))]
    topic: TopicView<'a>,
    partition_states: Vec<PartitionView<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(inline, nullable = false))]
    slots: Option<SlotsView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(inline, nullable = false))]
    placement: Option<PlacementView>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = PartitionState))]
struct PartitionView<'a> {
    partition: u32,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(inline))]
    log: Option<LogView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    error: Option<ItemProblem>,
    replicas: &'a [ReplicaState],
    /// The hottest first. Absent without Read on the topic, or if the leader did not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    hot_keys: Option<Vec<HotKeyView<'a>>>,
}

/// A key with a large share of its partition's recent writes. The rates are estimated from a sample.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = HotKey))]
struct HotKeyView<'a> {
    /// The first 128 bytes of the key, if they are UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    message_key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = schema::Base64))]
    message_key_base64: Option<String>,
    /// The length of the whole key.
    key_bytes: u64,
    records_per_s: u64,
    /// The rate after compression.
    bytes_per_s: u64,
    /// The key's share of the partition's load.
    percent: u8,
}

impl<'a> HotKeyView<'a> {
    fn new(key: &'a HotKey) -> Self {
        let text = str::from_utf8(&key.prefix).ok();
        Self {
            message_key: text,
            message_key_base64: text.is_none().then(|| BASE64.encode(&key.prefix)),
            key_bytes: key.key_bytes,
            records_per_s: key.rate.records,
            bytes_per_s: key.rate.bytes,
            percent: key.percent,
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct LogView {
    leader_epoch: u32,
    log_start_offset: u64,
    high_watermark: u64,
    /// The first offset of the oldest open transaction, or the high watermark.
    last_stable_offset: u64,
    log_end_offset: u64,
    /// The size of the local log.
    log_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(inline, nullable = false))]
    remote: Option<RemoteView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(inline, nullable = false))]
    compaction: Option<CompactionView>,
}

/// The progress of compaction in a partition that is or was compacted.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct CompactionView {
    /// Below this offset, the leader has at most one message per key.
    clean_offset: u64,
    /// The offset up to which all replicas have compacted. Tombstones are removed only below it.
    horizon_offset: u64,
    /// The estimated size of the messages from the clean offset.
    dirty_bytes: u64,
}

/// The remote tier of a tiered partition.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct RemoteView {
    /// The oldest offset of the local log.
    local_start_offset: u64,
    /// The first offset that is not uploaded.
    end_offset: u64,
    /// The size of the remote segments.
    bytes: u64,
    /// The size of the closed segments that await upload.
    pending_bytes: u64,
}

impl<'a> TopicView<'a> {
    fn new(topic_info: &'a TopicInfo) -> Self {
        Self {
            name: &topic_info.name,
            id: topic_info.id.to_string(),
            partitions: topic_info.partitions,
            durability: topic_info.durability.name(),
            settings: &topic_info.settings,
        }
    }
}

/// Returns 201 with the topic's configuration.
pub fn create_topic_response(topic_info: &TopicInfo) -> HttpResponse {
    topic_info.response(201, &TopicView::new(topic_info))
}

/// Returns 200 with the resulting configuration, which is not applied if `validate_only` is set.
pub fn alter_topic_response(topic_info: &TopicInfo, validate_only: bool) -> HttpResponse {
    let response = topic_info.response(200, &TopicView::new(topic_info));
    HttpResponse {
        etag: response.etag.filter(|_| !validate_only),
        ..response
    }
}

/// Returns 200 with the topic's configuration and each partition's offsets, replicas and hot keys.
/// `hot_keys` is indexed by partition.
pub fn describe_topic_response(
    topic_info: &TopicInfo,
    partitions: &[PartitionState],
    replicas: &[Vec<ReplicaState>],
    hot_keys: &[Result<Vec<HotKey>, Rejection>],
) -> HttpResponse {
    let states = partitions.iter().zip(replicas);
    let states = states.map(|((partition, state), replicas)| PartitionView {
        partition: partition.get(),
        log: state.ok().map(|description| LogView {
            leader_epoch: description.leader_epoch.get(),
            log_start_offset: description.log_start_offset.get(),
            high_watermark: description.high_watermark.get(),
            last_stable_offset: description.stable_end().get(),
            log_end_offset: description.log_end_offset.get(),
            log_bytes: description.log_bytes,
            compaction: description.compaction.map(|compaction| CompactionView {
                clean_offset: compaction.clean_offset.get(),
                horizon_offset: compaction.horizon.get(),
                dirty_bytes: compaction.dirty_bytes,
            }),
            remote: description.remote.map(|remote| RemoteView {
                local_start_offset: remote.local_start.get(),
                end_offset: remote.end.get(),
                bytes: remote.bytes,
                pending_bytes: remote.pending_bytes,
            }),
        }),
        error: state
            .err()
            .map(|rejection| ItemProblem::new(rejection, None)),
        replicas,
        hot_keys: match hot_keys.get(partition.get() as usize) {
            Some(Ok(keys)) => Some(keys.iter().map(HotKeyView::new).collect()),
            _ => None,
        },
    });
    let view = TopicDescription {
        topic: TopicView::new(topic_info),
        partition_states: states.collect(),
        slots: topic_info.slots.clone(),
        placement: topic_info.placement.clone(),
    };
    topic_info.response(200, &view)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct TopicList<'a> {
    topics: Vec<TopicView<'a>>,
    #[cfg_attr(test, schema(required))]
    next_page_token: Option<&'a str>,
}

/// Returns 200 with one page of topics in name order, and `next_page_token` if more follow.
pub fn list_topics_response(topics: &[TopicInfo], has_more: bool) -> HttpResponse {
    let last = topics.last().filter(|_| has_more);
    let listing = TopicList {
        topics: topics.iter().map(TopicView::new).collect(),
        next_page_token: last.map(|topic_info| topic_info.name.as_str()),
    };
    HttpResponse::json(200, &listing)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_engine::ids::{LeaderEpoch, Offset};
    use serde_json::Value;

    use super::super::parse_body;
    use super::*;

    fn topic_info() -> TopicInfo {
        TopicInfo {
            name: "orders".into(),
            id: TopicId([0xab; 16]),
            partitions: 2,
            durability: Durability::OneDisk,
            settings: BTreeMap::from([("retention.ms".into(), "1000".into())]),
            tag: TopicTag(0xab),
            slots: None,
            placement: None,
        }
    }

    fn json(response: &HttpResponse) -> Value {
        serde_json::from_slice(&response.body).unwrap()
    }

    #[test]
    fn only_the_name_is_required() {
        let body: CreateTopicBody = parse_body(br#"{"name":"orders"}"#).unwrap();
        assert_eq!((body.name.as_str(), body.partitions), ("orders", None));
        let body: CreateTopicBody =
            parse_body(br#"{"name":"orders","partitions":8,"settings":{"retention.ms":"1000"}}"#)
                .unwrap();
        assert_eq!(body.partitions, Some(8));
        assert_eq!(body.settings["retention.ms"], "1000");
    }

    #[test]
    fn invalid_create_bodies_are_rejected() {
        let many: Vec<String> = (0..=crate::http::limits::ENTRIES_MAX)
            .map(|n| format!("\"{n}\":\"\""))
            .collect();
        for rejected in [
            "{}",
            r#"{"name":7}"#,
            r#"{"name":"a","partitions":-1}"#,
            r#"{"name":"a","partitions":4294967296}"#,
            r#"{"name":"a","replicas":3}"#,
            r#"{"name":"a","settings":{"a":1}}"#,
            r#"{"name":"a","settings":{"a":"1","a":"2"}}"#,
            &format!("{{\"name\":\"a\",\"settings\":{{{}}}}}", many.join(",")),
        ] {
            let problem = parse_body::<CreateTopicBody>(rejected.as_bytes()).unwrap_err();
            assert_eq!(problem.status(), 400, "{rejected}");
        }
    }

    #[test]
    fn create_response_describes_topic() {
        let response = create_topic_response(&topic_info());
        assert_eq!(response.status, 201);
        let body = json(&response);
        assert_eq!(body["id"], "ab".repeat(16));
        assert_eq!(body["partitions"], 2);
        assert_eq!(body["durability"], "one-disk");
        assert_eq!(body["settings"]["retention.ms"], "1000");
        assert!(body.get("partition_states").is_none());
    }

    #[test]
    fn describe_response_has_offsets_or_error_per_partition() {
        let description = PartitionDescription {
            leader_epoch: LeaderEpoch(3),
            log_start_offset: Offset(10),
            high_watermark: Offset(30),
            log_end_offset: Offset(31),
            log_bytes: 4_000,
            remote: None,
            compaction: None,
            last_stable_offset: None,
        };
        let states = [
            (PartitionIndex(0), Ok(description)),
            (PartitionIndex(1), Err(Rejection::StorageError)),
        ];
        let hot_key = HotKey {
            prefix: vec![0, 255],
            key_bytes: 2,
            rate: Default::default(),
            percent: 50,
        };
        let body = json(&describe_topic_response(
            &topic_info(),
            &states,
            &[Vec::new(), Vec::new()],
            &[Ok(vec![hot_key]), Err(Rejection::NotLeader)],
        ));
        let hot_keys = |index: usize| body["partition_states"][index].get("hot_keys");
        assert_eq!(hot_keys(0).unwrap()[0]["message_key_base64"], "AP8=");
        assert_eq!(hot_keys(1), None);
        assert_eq!(body["partition_states"][0]["log_start_offset"], 10);
        assert_eq!(body["partition_states"][0]["high_watermark"], 30);
        assert_eq!(
            body["partition_states"][1]["error"]["type"],
            "storage_error"
        );
        assert!(
            body["partition_states"][1]
                .get("log_start_offset")
                .is_none()
        );
    }

    #[test]
    fn patch_fields_are_optional_and_null_resets_setting() {
        let body: ChangeTopicBody =
            parse_body(br#"{"settings":{"a":null,"b":"1"},"partitions":3}"#).unwrap();
        assert_eq!(body.settings["a"], None);
        assert_eq!(body.settings["b"].as_deref(), Some("1"));
        assert_eq!((body.partitions, body.validate_only), (Some(3), false));
        assert!(parse_body::<ChangeTopicBody>(b"{}").is_ok());
        for rejected in [
            r#"{"settings":null}"#,
            r#"{"name":"b"}"#,
            r#"{"settings":{"a":1}}"#,
        ] {
            assert!(parse_body::<ChangeTopicBody>(rejected.as_bytes()).is_err());
        }
    }

    #[test]
    fn if_match_accepts_only_valid_topic_etags() {
        let current = TopicTag(0xab);
        let response = alter_topic_response(&topic_info(), false);
        let tag = response.etag.unwrap();
        let expected = |text: &str| expected_tag(Some(text.as_bytes()), current);
        assert_eq!(expected(&tag).unwrap(), Some(current));
        assert_eq!(expected(&format!("\"1\", {tag}")).unwrap(), Some(current));
        assert_eq!(expected("*").unwrap(), None);
        assert_eq!(expected_tag(None, current).unwrap(), None);
        assert_eq!(expected("\"0000000c\"").unwrap(), Some(TopicTag(12)));
        for (text, status) in [
            ("\"of another kind\"", 412),
            ("\"AB\"", 412),
            (&format!("W/{tag}"), 412),
            ("ab", 400),
            ("", 400),
            ("\"", 400),
        ] {
            assert_eq!(expected(text).unwrap_err().status(), status, "{text}");
        }
        assert_eq!(alter_topic_response(&topic_info(), true).etag, None);
    }

    #[test]
    fn listing_returns_next_page_token() {
        let body = json(&list_topics_response(&[topic_info()], true));
        assert_eq!(body["next_page_token"], "orders");
        let body = json(&list_topics_response(&[topic_info()], false));
        assert_eq!(body["next_page_token"], Value::Null);
        assert_eq!(body["topics"][0]["name"], "orders");
    }
}
