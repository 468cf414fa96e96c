//! Settings that a change of other settings must not end.

use corelog_steps::message;
use corelog_wire::*;
use serde_json::{Value, json};

use super::Fixture;

const WAIT: &str = "corelog.retention.wait";
const TOPIC_RESOURCE: i8 = 2;
const GROUP_RESOURCE: i8 = 32;

/// Replaces all settings with Kafka's AlterConfigs.
fn replace(fixture: &Fixture, resource_type: i8, name: &str, settings: &[(&str, &str)]) {
    let config = |(name, value): &(&str, &str)| {
        message!(AlterableConfig {
            name: *name,
            value: WireString::from(*value)
        })
    };
    let resource = message!(AlterConfigsResource {
        resource_type: resource_type,
        resource_name: name,
        configs: Vec::from_iter(settings.iter().map(config))
    });
    let request = message!(AlterConfigsRequest {
        resources: [resource]
    });
    let response = fixture
        .broker()
        .kafka()
        .unwrap()
        .request(&request, 2)
        .unwrap();
    assert_eq!(
        response.responses[0].error_code,
        ErrorCode::NONE,
        "{response:?}"
    );
}

fn alter(fixture: &Fixture, topic: &str, settings: Value) {
    fixture.call(
        "PATCH",
        &format!("/v1/topics/{topic}"),
        &json!({ "settings": settings }),
    );
}

/// The explicit settings of a topic.
fn stored(fixture: &Fixture, topic: &str) -> Value {
    fixture.get(&format!("/v1/topics/{topic}"))["settings"].take()
}

#[test]
fn only_a_shorter_retention_ends_the_wait() {
    let fixture = Fixture::standalone();
    let changes: [fn(&Fixture, &str, &str); 2] = [
        |fixture, topic, ms| alter(fixture, topic, json!({ "retention.ms": ms })),
        |fixture, topic, ms| replace(fixture, TOPIC_RESOURCE, topic, &[("retention.ms", ms)]),
    ];
    for (index, change) in changes.into_iter().enumerate() {
        for (ms, waits) in [
            ("86400000", true),
            ("604800000", true),
            ("-1", true),
            ("86399999", false),
        ] {
            let topic = format!("t{index}{ms}");
            fixture.create_topic(&topic, 1, json!({}));
            change(&fixture, &topic, ms);
            assert_eq!(stored(&fixture, &topic)[WAIT] == "true", waits, "{topic}");
        }
    }
}

#[test]
fn longer_retention_starts_no_wait_and_overrides_no_choice() {
    let fixture = Fixture::standalone();
    fixture.create_topic("promised", 1, json!({ "retention.ms": "3600000" }));
    alter(&fixture, "promised", json!({ "retention.ms": "604800000" }));
    assert_eq!(stored(&fixture, "promised")[WAIT], Value::Null);

    fixture.create_topic("chosen", 1, json!({}));
    alter(
        &fixture,
        "chosen",
        json!({ "retention.ms": "604800000", WAIT: "false" }),
    );
    assert_eq!(stored(&fixture, "chosen")[WAIT], "false");
}

#[test]
fn alter_configs_leaves_the_settings_of_corelog_that_it_does_not_name() {
    let fixture = Fixture::standalone();
    let own = json!({ "corelog.order": "key", "corelog.retry.max.attempts": "3", WAIT: "true" });
    let group = "/v1/groups/g/settings";
    fixture.create_topic("t", 1, own.clone());
    alter(&fixture, "t", json!({ "segment.ms": "3600000" }));
    for settings in [
        own.clone(),
        json!({ "share.record.lock.duration.ms": "60000" }),
    ] {
        fixture.call("PATCH", group, &json!({ "settings": settings }));
    }

    let named = [("corelog.retry.max.attempts", "5")];
    replace(&fixture, TOPIC_RESOURCE, "t", &named);
    replace(&fixture, GROUP_RESOURCE, "g", &named);
    let mut expected = own;
    expected["corelog.retry.max.attempts"] = json!("5");
    assert_eq!(stored(&fixture, "t"), expected);
    assert_eq!(fixture.get(group)["settings"], expected);
}
