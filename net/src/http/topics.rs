//! Topic operations: create, list, describe and alter. Deletion has no body and returns
//! [`HttpResponse::no_content`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use corelog_api::topics as api;
use corelog_engine::ids::{PartitionIndex, TopicId};
use corelog_engine::load::HotKey;
use corelog_engine::metadata::settings::SettingDescription;
use corelog_engine::metadata::{Durability, TopicTag};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::PartitionDescription;
use serde::Serialize;

use super::body::BASE64;
use super::enums::ToApi;
use super::page::Listed;
use super::partitioner::PlacementView;
use super::problem::{Problem, item_problem};
use super::response::HttpResponse;
use super::slots::SlotsView;

pub use corelog_api::topics::{
    ChangeTopicRequest, CreateTopicRequest, ReplicaRole, ReplicaState, TopicUsage,
};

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

pub(super) fn entity_tag(tag: TopicTag) -> String {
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

fn hot_key_view(key: &HotKey) -> api::HotKey<'_> {
    let text = str::from_utf8(&key.prefix).ok();
    api::HotKey {
        message_key: text.map(Into::into),
        message_key_base64: text.is_none().then(|| BASE64.encode(&key.prefix)),
        key_bytes: key.key_bytes,
        records_per_s: key.rate.records,
        bytes_per_s: key.rate.bytes,
        percent: key.percent,
    }
}

fn topic_view(topic_info: &TopicInfo) -> api::Topic<'_> {
    api::Topic {
        name: topic_info.name.as_str().into(),
        id: topic_info.id.to_string(),
        partitions: topic_info.partitions,
        durability: topic_info.durability.to_api(),
        settings: Cow::Borrowed(&topic_info.settings),
    }
}

/// Returns 201 with the topic's configuration.
pub fn create_topic_response(topic_info: &TopicInfo) -> HttpResponse {
    topic_info.response(201, &topic_view(topic_info))
}

/// Returns 200 with the resulting configuration, which is not applied if `validate_only` is set.
pub fn alter_topic_response(topic_info: &TopicInfo, validate_only: bool) -> HttpResponse {
    let response = topic_info.response(200, &topic_view(topic_info));
    HttpResponse {
        etag: if !validate_only { response.etag } else { None },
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
    let states = states.map(|((partition, state), replicas)| api::PartitionState {
        partition: partition.get(),
        leader: replicas
            .iter()
            .find(|replica| replica.role == ReplicaRole::Leader)
            .map(|replica| replica.broker),
        log: state.ok().map(|description| api::PartitionLog {
            leader_epoch: description.leader_epoch.get(),
            log_start_offset: description.log_start_offset.get(),
            high_watermark: description.high_watermark.get(),
            last_stable_offset: description.stable_end().get(),
            log_end_offset: description.log_end_offset.get(),
            log_bytes: description.log_bytes,
            compaction: description.compaction.map(|compaction| api::Compaction {
                clean_offset: compaction.clean_offset.get(),
                horizon_offset: compaction.horizon.get(),
                dirty_bytes: compaction.dirty_bytes,
            }),
            remote: description.remote.map(|remote| api::RemoteLog {
                local_start_offset: remote.local_start.get(),
                end_offset: remote.end.get(),
                bytes: remote.bytes,
                pending_bytes: remote.pending_bytes,
            }),
        }),
        error: state.err().map(|rejection| item_problem(rejection, None)),
        replicas: replicas.into(),
        hot_keys: match hot_keys.get(partition.get() as usize) {
            Some(Ok(keys)) => Some(keys.iter().map(hot_key_view).collect()),
            _ => None,
        },
    });
    let view = api::TopicDescription {
        topic: topic_view(topic_info),
        partition_states: states.collect(),
        slots: topic_info.slots.clone(),
        placement: topic_info.placement.clone(),
    };
    topic_info.response(200, &view)
}

/// Returns 200 with one page of topics in name order, and `next_page_token` if more follow.
pub fn list_topics_response(topics: &Listed<TopicInfo>) -> HttpResponse {
    let listing = api::TopicList {
        topics: topics.entries.iter().map(topic_view).collect(),
        next_page_token: topics.next_token(|topic| &topic.name).map(Into::into),
    };
    HttpResponse::json(200, &listing)
}

/// Returns 200 with all settings of a topic.
pub fn topic_settings_response(described: Vec<SettingDescription>) -> HttpResponse {
    let settings = described.into_iter().map(|setting| api::TopicSetting {
        name: setting.name.into(),
        value: setting.value,
        is_default: setting.is_default,
        read_only: setting.read_only,
        description: setting.documentation.into(),
    });
    let settings = settings.collect();
    HttpResponse::json(200, &api::TopicSettingList { settings })
}

/// Adds up the descriptions of a topic's partitions.
pub fn topic_usage(
    name: String,
    id: TopicId,
    partitions: impl Iterator<Item = Result<PartitionDescription, Rejection>>,
) -> TopicUsage {
    let mut usage = TopicUsage {
        name,
        id: id.to_string(),
        ..TopicUsage::default()
    };
    for partition in partitions {
        usage.partitions += 1;
        let Ok(partition) = partition else {
            usage.unavailable_partitions += 1;
            continue;
        };
        let remote_bytes = partition.remote.map_or(0, |remote| remote.bytes);
        let offsets = partition.high_watermark.get();
        usage.log_bytes = usage.log_bytes.saturating_add(partition.log_bytes);
        usage.remote_bytes = usage.remote_bytes.saturating_add(remote_bytes);
        usage.published_offsets = usage.published_offsets.saturating_add(offsets);
    }
    usage
}

/// Returns 200 with one page of sizes in name order, and `next_page_token` if more follow.
pub fn topic_usage_response(topics: Listed<TopicUsage>) -> HttpResponse {
    let listing = api::TopicUsageList {
        next_page_token: topics.next_token(|usage| &usage.name),
        topics: topics.entries,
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
        let body: CreateTopicRequest = parse_body(br#"{"name":"orders"}"#).unwrap();
        assert_eq!((body.name.as_str(), body.partitions), ("orders", None));
        let body: CreateTopicRequest =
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
            let problem = parse_body::<CreateTopicRequest>(rejected.as_bytes()).unwrap_err();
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
            deleted_voids: 0,
            held: None,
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
        let body: ChangeTopicRequest =
            parse_body(br#"{"settings":{"a":null,"b":"1"},"partitions":3}"#).unwrap();
        assert_eq!(body.settings["a"], None);
        assert_eq!(body.settings["b"].as_deref(), Some("1"));
        assert_eq!((body.partitions, body.validate_only), (Some(3), false));
        assert!(parse_body::<ChangeTopicRequest>(b"{}").is_ok());
        for rejected in [
            r#"{"settings":null}"#,
            r#"{"name":"b"}"#,
            r#"{"settings":{"a":1}}"#,
        ] {
            assert!(parse_body::<ChangeTopicRequest>(rejected.as_bytes()).is_err());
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
        let listed = |has_more| Listed {
            entries: vec![topic_info()],
            has_more,
        };
        let body = json(&list_topics_response(&listed(true)));
        assert_eq!(body["next_page_token"], "orders");
        let body = json(&list_topics_response(&listed(false)));
        assert_eq!(body["next_page_token"], Value::Null);
        assert_eq!(body["topics"][0]["name"], "orders");
    }
}
