//! `changes:preview`: what each change says that it gives up, and that a confirmed one affects only that.

use std::collections::BTreeSet;
use std::time::Duration;

use corelog_engine::metadata::settings::{ClusterSetting, Domain, GroupSetting, Setting};
use corelog_harness::wait;
use corelog_net::http::ROUTES;
use corelog_steps::delivery::payloads;
use serde_json::Value::Null;
use serde_json::{Value, json};

use super::Fixture;

const PREVIEW: &str = "/v1/changes:preview";
const TOPIC: &str = "/v1/topics/t";
const SETTINGS: &str = "/v1/groups/g/settings";
const RESET: &str = "/v1/groups/g/offsets:reset";

/// A request, and what the broker has said about it.
struct Previewed<'a> {
    fixture: &'a Fixture,
    request: Value,
    answer: Value,
}

#[track_caller]
fn preview<'a>(fixture: &'a Fixture, method: &str, path: &str, body: Value) -> Previewed<'a> {
    let request = json!({ "method": method, "path": path, "body": body });
    Previewed {
        fixture,
        answer: fixture.post(PREVIEW, request.clone()),
        request,
    }
}

#[track_caller]
fn preview_settings<'a>(fixture: &'a Fixture, path: &str, settings: Value) -> Previewed<'a> {
    preview(fixture, "PATCH", path, json!({ "settings": settings }))
}

impl Previewed<'_> {
    /// The kind, the group and the count of each consequence.
    fn summary(&self) -> Value {
        let consequences = self.answer["consequences"].as_array().unwrap();
        assert_eq!(consequences.is_empty(), self.answer["warning"].is_null());
        let entry = |found: &Value| json!([found["kind"], found["group"], found["count"]]);
        consequences.iter().map(entry).collect()
    }

    #[track_caller]
    fn assert_says(&self, field: &str, part: &str) {
        let text = self.answer[field].to_string();
        assert!(text.contains(part), "{text}");
    }

    /// Sends the request as it was counted, and returns the status.
    fn confirm(&self) -> u16 {
        let body = [&self.answer["body"], &self.request["body"]];
        let body = body.into_iter().find(|body| !body.is_null());
        let body = body.map(Value::to_string).unwrap_or_default();
        let tag = self.answer["if_match"].as_str().unwrap_or("*");
        let headers = format!("content-type: application/json\r\nif-match: {tag}\r\n");
        let [method, path] = ["method", "path"].map(|name| self.request[name].as_str().unwrap());
        wait::for_value(path, || {
            let mut connection = self.fixture.broker().http().unwrap();
            let response = connection.request_with(method, path, &headers, body.as_bytes());
            Some(response.unwrap().status).filter(|status| *status != 503)
        })
    }
}

fn commit(fixture: &Fixture, group: &str, offset: u64) {
    let commit = json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": offset }] });
    fixture.post(&format!("/v1/groups/{group}/offsets:commit"), commit);
}

/// Creates the topic `t` with three messages that the share group `g` has not received.
fn fall_behind(fixture: &Fixture, settings: Value) {
    fixture.create_topic("t", 1, settings);
    assert!(fixture.poll("g", "t", 1).is_empty());
    fixture.publish("t", &[("a", "1"), ("b", "2"), ("c", "3")]);
}

#[test]
fn release_of_a_group_counts_what_retention_keeps_for_it() {
    for fixture in [Fixture::standalone(), Fixture::zones()] {
        fall_behind(&fixture, json!({}));
        commit(&fixture, "reader", 1);
        commit(&fixture, "current", 3);
        let release = |group: &str| {
            let path = format!("/v1/groups/{group}/settings");
            preview_settings(
                &fixture,
                &path,
                json!({ "corelog.retention.wait": "false" }),
            )
        };
        assert_eq!(release("g").summary(), json!([["unprotect", "g", 3]]));
        assert_eq!(
            release("reader").summary(),
            json!([["unprotect", "reader", 2]])
        );
        assert_eq!(release("current").summary(), json!([]));
        assert_eq!(release("unknown").summary(), json!([]));

        let of_topic = preview_settings(&fixture, TOPIC, json!({ "retention.ms": "3600000" }));
        let behind = json!([["unprotect", "g", 3], ["unprotect", "reader", 2]]);
        assert_eq!(of_topic.summary(), behind);
        of_topic.assert_says("notes", "corelog.retention.wait=true");
        let waiting = json!({ "retention.ms": "3600000", "corelog.retention.wait": "true" });
        assert_eq!(
            preview_settings(&fixture, TOPIC, waiting).summary(),
            json!([])
        );

        assert_eq!(release("g").confirm(), 200);
        assert_eq!(release("g").summary(), json!([]));
    }
}

#[test]
fn release_names_expired_messages_and_dead_letters() {
    let fixture = Fixture::standalone();
    let expiring = json!({ "retention.ms": "60000", "corelog.retention.wait": "true" });
    fall_behind(&fixture, expiring);
    commit(&fixture, "reader", 0);
    fixture.publish_json("t", json!([{ "payload": "poison" }]));
    let leased = fixture.lease("g", "t", 4);
    fixture.ack("g", &leased[..3]);
    fixture.nack("g", &leased[3..], "permanent", "invalid");
    wait::until("the dead letter is stored", || {
        fixture.get("/v1/groups/g/dead-letters?topic=t")["dead_letters"][0].is_object()
    });
    fixture.cluster.clock.advance(Duration::from_secs(120));
    let release = json!({ "corelog.retention.wait": "false" });
    let reader = preview_settings(&fixture, "/v1/groups/reader/settings", release.clone());
    reader.assert_says("warning", "up to 4 of them are older than retention.ms");
    preview_settings(&fixture, SETTINGS, release.clone()).assert_says("warning", "1 dead letter");
    preview_settings(&fixture, "/v1/topics/t.g.dlq", release)
        .assert_says("warning", "1 dead letter");
}

#[test]
fn weaker_order_names_the_groups_that_it_reorders() {
    let fixture = Fixture::standalone();
    fall_behind(&fixture, json!({ "corelog.order": "key" }));
    commit(&fixture, "reader", 0);
    let change = |name: &str, value: &str| {
        preview_settings(&fixture, TOPIC, json!({ name: value })).summary()
    };
    assert_eq!(
        change("corelog.order", "none"),
        json!([["reorder", "g", 3]])
    );
    assert_eq!(change("corelog.order", "partition"), json!([]));
    let of_group =
        |order: &str| preview_settings(&fixture, SETTINGS, json!({ "corelog.order": order }));
    assert_eq!(of_group("none").summary(), json!([["reorder", "g", 3]]));
    assert_eq!(of_group("key").summary(), json!([]));
    let by_default = preview_settings(&fixture, TOPIC, json!({ "corelog.order": null }));
    by_default.assert_says("warning", "no longer holds back the later ones of its key");
    assert_eq!(change("corelog.on_gap", "continue"), json!([]));
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    wait::until("the key is paused", || {
        change("corelog.after_last_attempt", "continue") == json!([["reorder", "g", 1]])
    });
}

#[test]
fn growth_without_a_cutover_names_the_groups_that_are_behind() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "1"), ("b", "2")]);
    commit(&fixture, "behind", 1);
    commit(&fixture, "current", 2);
    let unordered = json!({ "settings": { "corelog.order": "none" } });
    fixture.call("PATCH", "/v1/groups/unordered/settings", &unordered);
    for group in ["g", "unordered"] {
        fixture.lease(group, "t", 1);
    }
    let growth = preview(&fixture, "PATCH", TOPIC, json!({ "partitions": 2 }));
    assert_eq!(
        growth.summary(),
        json!([["reorder", "g", 2], ["reorder", "behind", 1]])
    );
    assert_eq!(growth.answer["consequences"][0]["is_advisory"], true);
    growth.assert_says("warning", "catch up first, or set corelog.order=key");

    let settings = json!({ "corelog.order": "key", "corelog.partitioner": "murmur2" });
    let ordered = json!({ "partitions": 2, "settings": settings });
    let growth = preview(&fixture, "PATCH", TOPIC, ordered);
    assert_eq!(growth.summary(), json!([]));
    growth.assert_says("notes", "INVALID_PARTITIONS");
}

#[test]
fn lower_limit_names_only_the_groups_that_are_abandoned() {
    let mut fixture = Fixture::standalone();
    fall_behind(&fixture, json!({}));
    commit(&fixture, "abandoned", 1);
    fixture.cluster.clock.jump(Duration::from_hours(4 * 24));
    fixture.cluster.brokers[0].restart();
    commit(&fixture, "slow", 0);
    let change = |path: &str, body| preview(&fixture, "PATCH", path, body);
    let quotas = |limits| change("/v1/tenants/default/quotas", limits);
    let gives_way = json!([["unprotect", "abandoned", 2]]);
    fixture
        .cluster
        .clock
        .advance_until("the usage is known", || {
            quotas(json!({ "stored_bytes": 1 })).summary() == gives_way
        });
    quotas(json!({ "stored_bytes": 1 })).assert_says("notes", "tenant default already uses");
    assert_eq!(
        quotas(json!({ "stored_bytes": 1_u64 << 40 })).summary(),
        json!([])
    );
    assert_eq!(
        quotas(json!({ "ingress_bytes_per_s": 1_024 })).summary(),
        json!([])
    );
    let rule = json!({ "scope": "tenants", "quotas": { "stored_bytes": 1 } });
    assert_eq!(change("/v1/quota-rules", rule).summary(), gives_way);
    let config = |limit: &str| {
        let settings = json!({ "groups_per_core_max": limit });
        preview_settings(&fixture, "/v1/cluster/config", settings).summary()
    };
    assert_eq!(config("1"), gives_way);
    assert_eq!(config("1000"), json!([]));
}

#[test]
fn confirmed_reset_stops_at_the_counted_offsets() {
    for (fixture, is_share) in [(Fixture::standalone(), false), (Fixture::zones(), true)] {
        fixture.create_topic("t", 2, json!({}));
        let publish = |payload: &str, partition: u32| {
            fixture.publish_json("t", json!([{ "payload": payload, "partition": partition }]));
        };
        let mut reset = json!({ "topic": "t", "to": "earliest", "share": is_share });
        fixture.post(RESET, reset.clone());
        [0, 1, 1]
            .into_iter()
            .for_each(|index| publish("counted", index));
        reset["to"] = json!("latest");
        let counted = preview(&fixture, "POST", RESET, reset);
        assert_eq!(counted.summary(), json!([["skip", "g", 3]]));
        publish("later", 1);
        assert_eq!(counted.confirm(), 200);
        let received = if is_share {
            fixture.lease("g", "t", 1)
        } else {
            fixture.fetch("g", json!({ "topic": "t" }))
        };
        assert_eq!(payloads(&received), ["later"]);
    }
}

#[test]
fn confirmed_change_spares_a_new_topic_of_the_same_name() {
    let fixture = Fixture::standalone();
    let create = || {
        fixture.create_topic("t", 1, json!({}));
        fixture.publish("t", &[("a", "1")]);
        commit(&fixture, "g", 0);
    };
    create();
    let purge = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    let counted = [
        preview(&fixture, "DELETE", TOPIC, Null),
        preview(&fixture, "POST", "/v1/topics/t/messages:delete", purge),
        preview(
            &fixture,
            "POST",
            RESET,
            json!({ "topic": "t", "to": "latest" }),
        ),
        preview_settings(&fixture, TOPIC, json!({ "retention.bytes": "0" })),
    ];
    assert_eq!(counted[0].confirm(), 204);
    create();
    for change in &counted {
        assert_ne!(change.summary(), json!([]));
        assert_eq!(change.confirm(), 412, "{}", change.request);
    }
    assert_eq!(fixture.get("/v1/groups/g")["lag_records"], 1);
}

#[test]
fn confirmed_deletion_spares_a_group_that_has_worked_since() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "1"), ("b", "2")]);
    commit(&fixture, "g", 0);
    let outdated = preview(&fixture, "DELETE", "/v1/groups/g", Null);
    commit(&fixture, "g", 1);
    assert_eq!(outdated.confirm(), 412);
    let current = preview(&fixture, "DELETE", "/v1/groups/g", Null);
    fixture.publish("t", &[("c", "3")]);
    assert_eq!(current.confirm(), 204);
}

/// The smallest and the largest value, or every choice.
fn extremes(domain: Domain) -> Vec<String> {
    let all = |values: &[&str]| Vec::from_iter(values.iter().map(ToString::to_string));
    match domain {
        Domain::Integer { min, max, .. } => vec![max.to_string(), min.max(0).to_string()],
        Domain::Flag | Domain::EnabledFlag | Domain::Disabled(_) => all(&["true", "false"]),
        Domain::Choice(names) => all(names),
        Domain::Policies => all(&["compact", ""]),
        Domain::StartPosition => all(&["earliest", "latest"]),
        Domain::Ratio => all(&["1", "0"]),
        Domain::Replicas => all(&["*"]),
        Domain::LogFilter => all(&["info"]),
        Domain::TopicName | Domain::TopicId | Domain::Zone | Domain::Text(_) => all(&[""]),
    }
}

/// A setting that the broker declares harmless is changed to its extremes, under a group that must still get every message.
#[test]
fn every_setting_asks_or_costs_a_group_nothing() {
    let fixture = Fixture::standalone();
    let settings = json!({ "corelog.order": "key", "retention.ms": "60000", "corelog.retention.wait": "true" });
    fall_behind(&fixture, settings);
    fixture.publish("t", &[("a", "4")]);
    fixture.cluster.clock.advance(Duration::from_secs(120));
    let of_topic = Setting::ALL
        .iter()
        .map(|setting| (TOPIC, setting.name(), setting.domain()));
    let of_group = GroupSetting::ALL
        .iter()
        .map(|setting| (SETTINGS, setting.name(), setting.domain()));
    let config = "/v1/cluster/config";
    let of_cluster = ClusterSetting::ALL
        .iter()
        .map(|setting| (config, setting.name(), setting.domain()));
    let mut asking = BTreeSet::new();
    for (path, name, domain) in of_topic.chain(of_group).chain(of_cluster) {
        let stored = fixture.get(path)["settings"][name].clone();
        for value in extremes(domain) {
            let body = json!({ "settings": { name: value } });
            let request = json!({ "method": "PATCH", "path": path, "body": body });
            let (status, answer) = fixture.request("POST", PREVIEW, &request);
            if answer["warning"].is_string() {
                asking.insert((path, name));
                continue;
            }
            let (changed, problem) = fixture.request("PATCH", path, &body);
            assert_eq!(status, changed, "{name}={value}: {answer} {problem}");
            if changed == 200 {
                // Lets retention and compaction run.
                fixture.cluster.clock.advance(Duration::from_secs(2));
                let mut restored = json!({ name: stored });
                if name == "remote.storage.enable" {
                    restored["remote.log.delete.on.disable"] = json!("true");
                }
                fixture.call("PATCH", path, &json!({ "settings": restored }));
            }
        }
    }
    let expected = [
        (TOPIC, "cleanup.policy"),
        (TOPIC, "corelog.after_last_attempt"),
        (TOPIC, "corelog.order"),
        (TOPIC, "corelog.retention.wait"),
        (TOPIC, "retention.bytes"),
        (TOPIC, "retention.ms"),
        (SETTINGS, "corelog.order"),
        (SETTINGS, "corelog.retention.wait"),
        (SETTINGS, "share.isolation.level"),
    ];
    assert_eq!(asking, BTreeSet::from(expected));
    let first = fixture.lease("g", "t", 3);
    assert_eq!(payloads(&first), ["1", "2", "3"]);
    assert!(fixture.poll("g", "t", 1).is_empty());
    fixture.ack("g", &first);
    assert_eq!(payloads(&fixture.lease("g", "t", 1)), ["4"]);
}

/// The compiler requires a declaration of each operation. This shows them, so that a review sees a new one.
#[test]
fn every_operation_is_counted_has_a_dry_run_or_gives_up_nothing() {
    let fixture = Fixture::standalone();
    let (mut counted, mut with_dry_run) = (Vec::new(), Vec::new());
    for route in ROUTES.iter().filter(|route| route.method != "GET") {
        let parts = route.path.split(['{', '}']).enumerate();
        let path = String::from_iter(parts.map(|(index, part)| [part, "1"][index % 2]));
        // Only a counted change looks at its resources and at its body.
        let request = json!({ "method": route.method, "path": path, "body": { "unknown": 1 } });
        let (status, answer) = fixture.request("POST", PREVIEW, &request);
        if status == 200 {
            assert_eq!(answer["consequences"], json!([]));
        } else if answer.to_string().contains("has no preview") {
            with_dry_run.push(route.label);
        } else {
            counted.push(route.label);
        }
    }
    counted.sort_unstable();
    assert_eq!(
        counted.join(" "),
        "change_config change_group_settings change_quota_rule change_quotas change_tenant change_topic change_user \
         delete_group delete_messages delete_topic delete_user reset_offsets restore_user"
    );
    with_dry_run.sort_unstable();
    assert_eq!(
        with_dry_run.join(" "),
        "create_redrive discard_dead_letters skip_key skip_matching_keys"
    );
    for (method, path) in [("DELETE", "/v1/nothing"), ("PUT", TOPIC), ("DELETE", "")] {
        let request = json!({ "method": method, "path": path });
        assert_eq!(fixture.request("POST", PREVIEW, &request).0, 400);
    }
}
