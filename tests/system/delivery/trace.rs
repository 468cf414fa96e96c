//! `corelog trace` in three zones, and the commands that it suggests.

use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::transactions::transact;
use serde_json::{Value, json};

use super::Fixture;

/// A key that a shell would interpret.
const KEY: &str = "-a '$(exit)";

fn run(fixture: &Fixture, script: &str) -> String {
    crate::readme::run(script, &fixture.cluster.addresses().join(","))
}

/// Waits until the trace of a message suggests a command with this text, and runs it.
fn follow_remedy(fixture: &Fixture, topic: &str, offset: u64, text: &str) {
    let trace = format!(
        "CORELOG_BOOTSTRAP=127.0.0.1:1 corelog trace {topic} -b $CORELOG_BOOTSTRAP --partition 0 --offset {offset} --json"
    );
    let command = wait::for_value(text, || {
        let message: Value = serde_json::from_str(&run(fixture, &trace)).ok()?;
        let remedies = message["groups"][0]["remedies"].as_array()?;
        let mut commands = remedies
            .iter()
            .filter_map(|remedy| remedy["command"].as_str());
        commands
            .find(|command| command.contains(text))
            .map(str::to_owned)
    });
    let command = command.replace("group skip", "group skip --yes");
    // The command must repeat the address that the trace was given.
    run(fixture, &format!("CORELOG_BOOTSTRAP=127.0.0.1:1 {command}"));
}

#[test]
fn suggested_commands_unblock_the_message() {
    let fixture = Fixture::zones();
    for (topic, group) in [("key", "ledger"), ("partition", "-it's")] {
        let fail = |dead_letters: usize| {
            let leased = fixture.lease(group, topic, 1);
            assert_eq!(payloads(&leased), ["first"]);
            fixture.nack(group, &leased, "permanent", "invalid");
            let path = format!("/v1/groups/{group}/dead-letters?topic={topic}");
            wait::until("the dead letter is stored", || {
                fixture.get(&path)["dead_letters"].as_array().unwrap().len() == dead_letters
            });
        };
        fixture.create_topic(topic, 1, json!({ "corelog.order": topic }));
        fixture.publish(topic, &[(KEY, "first"), (KEY, "second")]);
        fail(1);
        let key = corelog_cli::shell::quote(KEY);
        let traced = run(&fixture, &format!("corelog trace {topic} --key={key}"));
        assert_eq!(traced.matches("group skip").count(), 1, "{traced}");
        follow_remedy(&fixture, topic, 1, "dlq redrive");
        fail(2);
        follow_remedy(&fixture, topic, 1, "group skip");
        follow_remedy(&fixture, topic, 1, "group describe");
        let leased = fixture.lease(group, topic, 1);
        assert_eq!(payloads(&leased), ["second"]);
        fixture.settle(
            group,
            "nack",
            &leased,
            json!({ "error": "timeout", "delay_ms": 3_600_000 }),
        );
    }

    follow_remedy(&fixture, "key", 0, "--shadow-group");
    assert_eq!(
        payloads(&fixture.lease("ledger.shadow", "key", 1)),
        ["first"]
    );

    // Two of the brokers must read the retry log from another one.
    for broker in &fixture.cluster.brokers {
        let key = corelog_cli::shell::quote(KEY);
        let address = broker.http_address();
        let trace = format!("corelog trace key --key={key} --http {address}");
        let expected = [
            "ledger (share group): skipped.",
            "Z  failed, attempt 2, permanent: invalid\n",
            "ledger (share group): retrying until ",
            "Z  failed, attempt 1, transient: timeout\n",
        ];
        wait::for_state(
            || run(&fixture, &trace),
            |output| expected.iter().all(|text| output.contains(text)),
        );
    }
}

#[test]
fn search_marks_or_omits_aborted_messages() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    transact(&fixture, "t", &[("a", "void")], false);
    transact(&fixture, "t", &[("a", "real")], true);
    let search = |flags: &str| run(&fixture, &format!("corelog search t -k a {flags}"));
    wait::for_state(|| search("-f '%v.'"), |found| found == "real.");
    assert_eq!(
        search("-f '%v.' --isolation read_uncommitted"),
        "void.real."
    );
    assert!(search("").starts_with("0:0 (aborted)\t"));
    assert!(search("--json -n 1").contains(r#""transaction":"aborted""#));
    assert!(search("-f '%v.' 2>&1").contains("omitted 1 message of aborted or open"));
}
