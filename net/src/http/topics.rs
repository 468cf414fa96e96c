//! Topics: create, list, describe, change. (Deletion has no body and answers [`Answer::done`].)

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use corelog_engine::identity::{PartitionIndex, TopicId};
use corelog_engine::metadata::TopicTag;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Durability, PartitionDescription};
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::answer::Answer;
use super::limits::TOPIC_SETTINGS_MAX;
use super::problem::{PartProblem, Problem};

/// The body of `POST /v1/topics`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateTopicBody {
    /// Its name.
    pub name: String,
    /// How many partitions; the broker's default where absent.
    pub partitions: Option<u32>,
    /// Settings by name, as in Kafka's topic configuration.
    #[serde(default, deserialize_with = "settings")]
    pub settings: BTreeMap<String, String>,
}

/// The body of `PATCH /v1/topics/{topic}`: what is to be different.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeTopicBody {
    /// Settings by name; null: the broker's default again.
    #[serde(default, deserialize_with = "settings")]
    pub settings: BTreeMap<String, Option<String>>,
    /// How many partitions there are to be.
    pub partitions: Option<u32>,
    /// Whether to check everything and change nothing.
    #[serde(default)]
    pub validate_only: bool,
}

/// Settings, each once: where a name stands twice, neither value is surely the meant one.
fn settings<'de, D: Deserializer<'de>, V: Deserialize<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, V>, D::Error> {
    struct SettingsVisitor<V>(PhantomData<V>);
    impl<'de, V: Deserialize<'de>> Visitor<'de> for SettingsVisitor<V> {
        type Value = BTreeMap<String, V>;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {TOPIC_SETTINGS_MAX} settings, names to strings")
        }
        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut settings = BTreeMap::new();
            while let Some((name, value)) = map.next_entry()? {
                if settings.len() == TOPIC_SETTINGS_MAX {
                    return Err(A::Error::custom(format_args!(
                        "more than {TOPIC_SETTINGS_MAX} settings"
                    )));
                }
                if settings.insert(name, value).is_some() {
                    return Err(A::Error::custom("a setting stands twice"));
                }
            }
            Ok(settings)
        }
    }
    deserializer.deserialize_map(SettingsVisitor(PhantomData))
}

/// What a change is meant for, by `if-match`; `None`: whatever the topic is. Of several tags `current` is meant where it
/// is among them.
///
/// # Errors
/// [`Rejection::TopicChanged`] where no tag is one of a topic; 400 for what is no list of entity tags.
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
            let what = "if-match is * or a list of entity tags in double quotes";
            return Err(Problem::invalid(what));
        }
        tags.push(tag);
    }
    if tags.contains(&entity_tag(current).as_bytes()) {
        return Ok(Some(current));
    }
    // This broker may not have heard yet what the asker knows already.
    let newer = tags.into_iter().find_map(read_entity_tag);
    newer.map(Some).ok_or(Rejection::TopicChanged.into())
}

fn entity_tag(tag: TopicTag) -> String {
    format!("\"{:08x}\"", tag.0)
}

fn read_entity_tag(tag: &[u8]) -> Option<TopicTag> {
    let digits = str::from_utf8(tag).ok()?.trim_matches('"');
    let read = TopicTag(u32::from_str_radix(digits, 16).ok()?);
    (entity_tag(read).as_bytes() == tag).then_some(read)
}

/// A topic's contract, as answered by creation and description.
#[derive(Clone, Debug)]
pub struct TopicContract {
    /// Its name.
    pub name: String,
    /// Its incarnation.
    pub id: TopicId,
    /// How many partitions.
    pub partitions: u32,
    /// What an acknowledgement means.
    pub durability: Durability,
    /// Its settings, in the order in which they are shown.
    pub settings: BTreeMap<String, String>,
    /// Stands for all of this.
    pub tag: TopicTag,
}

impl TopicContract {
    fn answer(&self, status: u16, view: &TopicView<'_>) -> Answer {
        Answer {
            etag: Some(entity_tag(self.tag)),
            ..Answer::json(status, view)
        }
    }
}

/// One partition in a description: what it holds, or why that is not known now.
pub type PartitionState = (PartitionIndex, Result<PartitionDescription, Rejection>);

/// One copy of a partition.
#[derive(Clone, Debug, Serialize)]
pub struct ReplicaState {
    /// Its broker.
    pub broker: u32,
    /// Where that stands.
    pub zone: String,
    /// The core that owns it.
    pub core: u16,
    /// `leader`, `voter`, `learner` (it is being filled), or `lost`.
    pub role: &'static str,
    /// Up to where it durably holds the leader's log; `None` where the leader has not heard.
    pub agreed_end: Option<u64>,
    /// Whether the replica is an online voter that keeps up with the leader.
    pub in_sync: bool,
}

#[derive(Serialize)]
struct TopicView<'a> {
    name: &'a str,
    id: String,
    partitions: u32,
    durability: &'static str,
    settings: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_states: Option<Vec<PartitionView<'a>>>,
}

#[derive(Serialize)]
struct PartitionView<'a> {
    partition: u32,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    held: Option<HeldView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<PartProblem>,
    replicas: &'a [ReplicaState],
}

#[derive(Serialize)]
struct HeldView {
    leader_epoch: u32,
    log_start: u64,
    watermark: u64,
    log_end: u64,
    log_bytes: u64,
}

impl<'a> TopicView<'a> {
    fn new(contract: &'a TopicContract) -> Self {
        Self {
            name: &contract.name,
            id: contract.id.to_string(),
            partitions: contract.partitions,
            durability: contract.durability.name(),
            settings: &contract.settings,
            partition_states: None,
        }
    }
}

/// 201 with the contract.
pub fn topic_created_answer(contract: &TopicContract) -> Answer {
    contract.answer(201, &TopicView::new(contract))
}

/// 200 with what the topic is now, or, after a trial, would be.
pub fn topic_changed_answer(contract: &TopicContract, validate_only: bool) -> Answer {
    let answer = contract.answer(200, &TopicView::new(contract));
    Answer {
        etag: answer.etag.filter(|_| !validate_only),
        ..answer
    }
}

/// 200 with the contract, what each partition holds, and where its copies are.
pub fn topic_answer(
    contract: &TopicContract,
    partitions: &[PartitionState],
    replicas: &[Vec<ReplicaState>],
) -> Answer {
    let states = partitions.iter().zip(replicas);
    let states = states.map(|((partition, state), replicas)| PartitionView {
        partition: partition.get(),
        held: state.ok().map(|held| HeldView {
            leader_epoch: held.leader_epoch.get(),
            log_start: held.log_start.get(),
            watermark: held.watermark.get(),
            log_end: held.log_end.get(),
            log_bytes: held.log_bytes,
        }),
        error: state
            .err()
            .map(|rejection| PartProblem::new(rejection, None)),
        replicas,
    });
    let view = TopicView {
        partition_states: Some(states.collect()),
        ..TopicView::new(contract)
    };
    contract.answer(200, &view)
}

/// 200 with one page of contracts, in the order of names, and `next_page_token` while there are more.
pub fn topics_answer(contracts: &[TopicContract], more: bool) -> Answer {
    #[derive(Serialize)]
    struct Listing<'a> {
        topics: Vec<TopicView<'a>>,
        next_page_token: Option<&'a str>,
    }
    let last = contracts.last().filter(|_| more);
    let listing = Listing {
        topics: contracts.iter().map(TopicView::new).collect(),
        next_page_token: last.map(|contract| contract.name.as_str()),
    };
    Answer::json(200, &listing)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_engine::identity::{LeaderEpoch, Offset};
    use serde_json::Value;

    use super::super::parse_body;
    use super::*;

    fn contract() -> TopicContract {
        TopicContract {
            name: "orders".into(),
            id: TopicId([0xab; 16]),
            partitions: 2,
            durability: Durability::OneDisk,
            settings: BTreeMap::from([("retention.ms".into(), "1000".into())]),
            tag: TopicTag(0xab),
        }
    }

    fn json(answer: &Answer) -> Value {
        serde_json::from_slice(&answer.body).unwrap()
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
    fn creations_that_are_not_understood_are_refused() {
        let many: Vec<String> = (0..=TOPIC_SETTINGS_MAX)
            .map(|n| format!("\"{n}\":\"\""))
            .collect();
        for refused in [
            "{}",
            r#"{"name":7}"#,
            r#"{"name":"a","partitions":-1}"#,
            r#"{"name":"a","partitions":4294967296}"#,
            r#"{"name":"a","replicas":3}"#,
            r#"{"name":"a","settings":{"a":1}}"#,
            r#"{"name":"a","settings":{"a":"1","a":"2"}}"#,
            &format!("{{\"name\":\"a\",\"settings\":{{{}}}}}", many.join(",")),
        ] {
            let problem = parse_body::<CreateTopicBody>(refused.as_bytes()).unwrap_err();
            assert_eq!(problem.status(), 400, "{refused}");
        }
    }

    #[test]
    fn creation_answers_the_contract() {
        let answer = topic_created_answer(&contract());
        assert_eq!(answer.status, 201);
        let body = json(&answer);
        assert_eq!(body["id"], "ab".repeat(16));
        assert_eq!(body["partitions"], 2);
        assert_eq!(body["durability"], "one-disk");
        assert_eq!(body["settings"]["retention.ms"], "1000");
        assert!(body.get("partition_states").is_none());
    }

    #[test]
    fn a_description_names_what_each_partition_holds_or_why_not() {
        let held = PartitionDescription {
            leader_epoch: LeaderEpoch(3),
            log_start: Offset(10),
            watermark: Offset(30),
            log_end: Offset(31),
            log_bytes: 4_000,
        };
        let states = [
            (PartitionIndex(0), Ok(held)),
            (PartitionIndex(1), Err(Rejection::StorageError)),
        ];
        let body = json(&topic_answer(
            &contract(),
            &states,
            &[Vec::new(), Vec::new()],
        ));
        assert_eq!(body["partition_states"][0]["log_start"], 10);
        assert_eq!(body["partition_states"][0]["watermark"], 30);
        assert_eq!(
            body["partition_states"][1]["error"]["type"],
            "storage_error"
        );
        assert!(body["partition_states"][1].get("log_start").is_none());
    }

    #[test]
    fn a_change_names_settings_to_reset_and_everything_is_optional() {
        let body: ChangeTopicBody =
            parse_body(br#"{"settings":{"a":null,"b":"1"},"partitions":3}"#).unwrap();
        assert_eq!(body.settings["a"], None);
        assert_eq!(body.settings["b"].as_deref(), Some("1"));
        assert_eq!((body.partitions, body.validate_only), (Some(3), false));
        assert!(parse_body::<ChangeTopicBody>(b"{}").is_ok());
        for refused in [
            r#"{"settings":null}"#,
            r#"{"name":"b"}"#,
            r#"{"settings":{"a":1}}"#,
        ] {
            assert!(parse_body::<ChangeTopicBody>(refused.as_bytes()).is_err());
        }
    }

    #[test]
    fn the_tag_of_an_answer_is_expected_again_and_no_other_is() {
        let current = TopicTag(0xab);
        let answer = topic_changed_answer(&contract(), false);
        let tag = answer.etag.unwrap();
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
        assert_eq!(topic_changed_answer(&contract(), true).etag, None);
    }

    #[test]
    fn a_listing_says_where_to_go_on() {
        let body = json(&topics_answer(&[contract()], true));
        assert_eq!(body["next_page_token"], "orders");
        let body = json(&topics_answer(&[contract()], false));
        assert_eq!(body["next_page_token"], Value::Null);
        assert_eq!(body["topics"][0]["name"], "orders");
    }
}
