//! The questions that commands and `apply` ask before they give up work.

use corelog_harness::wait;
use serde_json::json;

use super::Fixture;

/// Runs a shell script without a terminal, and returns what it has printed, with its exit code at the end.
fn attempt(fixture: &Fixture, script: &str) -> String {
    let script = format!("set +e; {{ {script}\n}} 2>&1; echo status $?");
    crate::readme::run(&script, &fixture.cluster.addresses().join(","))
}

#[track_caller]
fn assert_prints(fixture: &Fixture, script: &str, status: u8, expected: &str) {
    let output = attempt(fixture, script);
    let has_status = output.ends_with(&format!("status {status}\n"));
    assert!(
        has_status && output.contains(expected),
        "{script}: {output}"
    );
}

fn apply(declarations: &str) -> String {
    format!("printf '[tenants.default]\\n{declarations}\\n' | corelog apply -")
}

/// Neither change reorders anything by itself.
#[test]
fn apply_asks_about_what_only_its_steps_together_give_up() {
    let fixture = &Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let own = json!({ "corelog.order": "key" });
    fixture.call(
        "PATCH",
        "/v1/groups/g/settings",
        &json!({ "settings": own }),
    );
    assert!(fixture.poll("g", "t", 1).is_empty());
    let both = apply(r#"topics.t.corelog.order = "none"\ngroups.g = {}"#);
    assert_prints(fixture, &both, 1, "changes from key to none");
    assert_eq!(fixture.get("/v1/groups/g/settings")["settings"], own);
}

#[test]
fn apply_prunes_a_source_before_its_dead_letters() {
    let fixture = &Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "poison")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    wait::until("the dead letter is stored", || {
        fixture.get("/v1/groups/g/dead-letters?topic=t")["dead_letters"][0].is_object()
    });
    let prune = format!("{} --prune", apply("topics = {}"));
    assert_prints(fixture, &prune, 1, "1 dead letter");
    assert_prints(fixture, &format!("{prune} --yes"), 0, "applied 2 changes");
    assert_eq!(fixture.get("/v1/topics")["topics"], json!([]));
}

#[test]
fn file_that_omits_the_stored_wait_keeps_it() {
    let fixture = &Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    let longer = apply(r#"topics.t.retention.ms = "7d""#);
    assert_prints(fixture, &longer, 0, "applied 1 change");
    assert_prints(fixture, &format!("{longer} --check"), 0, "");
    assert_prints(fixture, "corelog export", 0, "retention.wait = true");
}

#[test]
fn commands_and_apply_ask_the_same_question() {
    let fixture = &Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "1"), ("b", "2")]);
    assert_prints(
        fixture,
        "corelog group reset g -t t --to earliest",
        0,
        "offsets were reset",
    );

    let backlog = "has not processed up to 2 messages of topic t";
    let release = "corelog group settings g -c corelog.retention.wait=false";
    for command in [
        release,
        "corelog topic alter t -c corelog.retention.wait=false",
        &apply("groups.g.corelog.retention.wait = false"),
        &apply("topics.t.corelog.retention.wait = false"),
    ] {
        assert_prints(fixture, command, 1, backlog);
        assert_prints(fixture, command, 1, "pass --yes");
    }
    assert_eq!(fixture.get("/v1/groups/g/settings")["settings"], json!({}));
    assert_eq!(fixture.get("/v1/topics/t")["settings"], json!({}));

    // Growth stops a person, but not a script.
    let overtaken = "can overtake up to 2 messages that group g has not processed";
    let on_terminal = "echo n | script -qec \"$0 topic alter t -p 2\" /dev/null";
    assert_prints(fixture, on_terminal, 1, overtaken);
    assert_prints(fixture, "corelog topic alter t -p 2", 0, overtaken);
    assert_prints(fixture, &apply("topics.t.partitions = 3"), 0, overtaken);
    assert_eq!(fixture.get("/v1/topics/t")["partitions"], 3);

    assert_prints(
        fixture,
        &format!("{release} --yes"),
        0,
        "corelog.retention.wait",
    );
}
