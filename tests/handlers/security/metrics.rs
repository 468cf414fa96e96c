//! The metrics of a tenant.

use std::collections::BTreeSet;

use corelog_harness::wait;
use corelog_steps::security::OPERATOR;
use corelog_steps::security::authorization::two_tenants;
use serde_json::{Value, json};

use super::{Secured, Setup};

/// The samples that `user` gets from all brokers.
fn scrape(secured: &Secured, user: &str) -> Vec<String> {
    let mut samples = Vec::new();
    for broker in secured.running() {
        let response =
            secured.request(broker, &secured.user(user), "GET", "/metrics", &Value::Null);
        let text = String::from_utf8(response.body).unwrap();
        assert_eq!(response.status, 200, "{text}");
        samples.extend(
            text.lines()
                .filter(|line| !line.starts_with('#'))
                .map(String::from),
        );
    }
    samples
}

fn values_of<'s>(samples: &'s [String], label: &str) -> BTreeSet<&'s str> {
    let start = format!("{label}=\"");
    let values = samples
        .iter()
        .filter_map(|sample| sample.split_once(&start)?.1.split('"').next());
    values.collect()
}

/// Leaves `group` two records behind in `topic`.
fn fall_behind(secured: &Secured, user: &str, group: &str, topic: &str) {
    let messages = json!({ "messages": vec![json!({ "partition": 0, "payload": "a" }); 3] });
    secured.call(
        user,
        "POST",
        &format!("/v1/topics/{topic}/messages:publish"),
        &messages,
    );
    let commit = json!({ "topic": topic, "offsets": [{ "partition": 0, "offset": 1 }] });
    secured.call(
        user,
        "POST",
        &format!("/v1/groups/{group}/offsets:commit"),
        &commit,
    );
}

fn lag(tenant: &str, group: &str, topic: &str, records: u64) -> String {
    format!(
        r#"corelog_group_lag_records{{tenant="{tenant}",group="{group}",topic="{topic}"}} {records}"#
    )
}

fn wait_for_sample(secured: &Secured, user: &str, expected: &str) -> Vec<String> {
    wait::for_value(expected, || {
        let samples = scrape(secured, user);
        let count = samples.iter().filter(|sample| *sample == expected).count();
        (count == 1).then_some(samples)
    })
}

#[test]
fn counters_of_a_new_tenant_are_zero() {
    let secured = Setup::standalone().start();
    secured.create_tenant("shop");
    secured.set_quotas("shop", &json!({ "connections": 5 }));
    let samples = scrape(&secured, OPERATOR);
    for series in [
        r#"tenant_ingress_records_total{tenant="shop"}"#,
        r#"tenant_download_bytes_total{tenant="shop"}"#,
        r#"tenant_rejections_total{tenant="shop",quota="connections"}"#,
        r#"tenant_rejections_total{tenant="shop",quota="stored_bytes"}"#,
        r#"tenant_throttled_milliseconds_total{tenant="shop",quota="ingress_bytes_per_s"}"#,
        r#"tenant_publish_duration_seconds_count{tenant="shop"}"#,
        r#"tenant_publish_stage_microseconds_total{tenant="shop",stage="disk"}"#,
        r#"scheduler_disk_bytes_total{tenant="shop"}"#,
        r#"payload_transfers_total{core="1",direction="download",outcome="object_lost"}"#,
    ] {
        assert!(samples.contains(&format!("corelog_{series} 0")), "{series}");
    }
}

#[test]
fn admin_gets_its_tenant_from_all_brokers_and_nothing_else() {
    let secured = two_tenants(Setup::zones());
    secured.create_user("default", "deputy", "admin");
    secured.create_topic("deputy", "orders", 1);
    let admins = [("shop", "shop"), ("bank", "bank"), ("default", "deputy")];
    for (tenant, user) in admins {
        fall_behind(&secured, user, &format!("of-{tenant}"), "orders");
    }
    let fetch = json!({ "topic": "orders", "lease_ms": 600_000 });
    secured.call("shop", "POST", "/v1/groups/workers/messages:fetch", &fetch);
    wait_for_sample(&secured, "shop", &lag("shop", "workers", "orders", 3));

    for (tenant, user) in admins {
        let group = format!("of-{tenant}");
        let samples = wait_for_sample(&secured, user, &lag(tenant, &group, "orders", 2));
        let own = format!("tenant=\"{tenant}\"");
        for sample in &samples {
            let is_own = sample.contains(&own) || sample.starts_with("corelog_metrics_omitted");
            assert!(is_own, "{user}: {sample}");
        }
        // The internal topics of `default` have the groups of all tenants.
        assert_eq!(values_of(&samples, "topic"), ["orders"].into(), "{user}");
        let mut groups = values_of(&samples, "group");
        groups.retain(|name| (tenant, *name) != ("shop", "workers"));
        assert_eq!(groups, [group.as_str()].into(), "{user}");
    }
    let ingress = r#"corelog_tenant_ingress_records_total{tenant="bank"} 3"#;
    wait_for_sample(&secured, "bank", ingress);
    let latency = r#"corelog_tenant_publish_duration_seconds_count{tenant="bank"} 1"#;
    wait_for_sample(&secured, "bank", latency);
}

#[test]
fn user_gets_only_the_topics_and_groups_that_it_may_describe() {
    let secured = two_tenants(Setup::standalone());
    secured.create_topic("shop", "secret", 1);
    fall_behind(&secured, "shop", "billing", "secret");
    for group in ["hidden", "billing"] {
        fall_behind(&secured, "shop", group, "orders");
    }
    let access = secured.create_user("shop", "scraper", "user");
    let denied = secured.request(0, &access, "GET", "/metrics", &Value::Null);
    let text = String::from_utf8_lossy(&denied.body);
    assert!(
        denied.status == 403 && text.contains("describe_configs"),
        "{text}"
    );

    secured.allow(
        "shop",
        "scraper",
        "describe_configs",
        "cluster",
        "kafka-cluster",
    );
    secured.allow("shop", "scraper", "describe", "topic", "orders");
    secured.allow("shop", "scraper", "describe", "group", "billing");
    let samples = wait_for_sample(&secured, "scraper", &lag("shop", "billing", "orders", 5));
    assert_eq!(values_of(&samples, "topic"), ["orders"].into());
    assert_eq!(values_of(&samples, "group"), ["billing"].into());
}
