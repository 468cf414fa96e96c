//! `consume --share`, `dlq` and the `group` commands for share groups.

use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_wire::{
    ErrorCode, OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use serde_json::{Value, json};

use super::Fixture;

/// Runs a shell script that must succeed, and returns its standard output.
fn run(fixture: &Fixture, script: &str) -> String {
    crate::readme::run(script, &fixture.cluster.addresses().join(","))
}

fn run_json(fixture: &Fixture, arguments: &str) -> Vec<Value> {
    let output = run(fixture, &format!("corelog {arguments} --json"));
    output
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[track_caller]
fn assert_prints(fixture: &Fixture, arguments: &str, status: u8, expected: &str) {
    let output = run(
        fixture,
        &format!("set +e; corelog {arguments} 2>&1; echo status $?"),
    );
    assert!(
        output.contains(expected) && output.ends_with(&format!("status {status}\n")),
        "{arguments}: {output}"
    );
}

#[test]
fn suggested_commands_keep_the_name_of_a_group() {
    let fixture = &Fixture::standalone();
    let group = r"$'a$(echo b)\t\'c'";
    run(
        fixture,
        &format!(
            "corelog topic create t
        corelog publish t -K : a:1
        corelog consume t -g {group} --share --from earliest -n 1 --exec 'exit 65'"
        ),
    );
    wait::until("a dead letter", || {
        run_json(fixture, &format!("dlq list {group} -t t")).len() == 1
    });
    for verb in ["show --key nobody", "redrive --no-wait"] {
        let printed = run(
            fixture,
            &format!("corelog dlq {verb} {group} -t t 2>&1 || true"),
        );
        let suggested = printed.split('`').nth(1).unwrap();
        let arguments = suggested.replace("corelog ", "").replace(" --follow", "");
        assert_eq!(run_json(fixture, &arguments).len(), 1, "{printed}");
    }
}

#[test]
fn order_is_refused_while_it_would_strand_a_dead_letter() {
    let fixture = &Fixture::standalone();
    run(
        fixture,
        "corelog topic create t -c corelog.order=none
        corelog publish t -K : a:1
        corelog consume t -g g --share --from earliest -n 1 --exec 'exit 65'",
    );
    wait::until("a dead letter", || {
        run_json(fixture, "dlq list g -t t").len() == 1
    });
    for flag in ["", "--dry-run", "--yes"] {
        let alter = format!("topic alter t -c corelog.order=key {flag}");
        assert_prints(fixture, &alter, 1, "share group g has");
    }
    run(
        fixture,
        "corelog topic alter t -c corelog.order=key -c corelog.after_last_attempt=continue",
    );
    let redriven = run_json(fixture, "dlq redrive g -t t");
    assert_eq!(redriven[0]["progress"]["redriven"], 1);
}

/// Pauses the keys `a` and `b`, each with one waiting message.
fn fail_two_keys(fixture: &Fixture) {
    let output = run(
        fixture,
        r#"
        corelog topic create t -p 2 -c corelog.order=key >&2
        corelog group settings g -c corelog.retry.max.attempts=2 -c corelog.retry.backoff.ms=10ms >&2
        corelog publish t -K : a:1 b:65 c:0 a:0 b:0 >&2
        corelog consume t -g g --share --from earliest --concurrency 4 -n 4 --exec '
            echo "$CORELOG_TOPIC $CORELOG_KEY $CORELOG_ATTEMPT ${CORELOG_LAST_ERROR##*[!a-z]}."
            seq 2000 >&2; echo broken >&2; exit $(cat)' | sort"#,
    );
    assert_eq!(output, "t a 1 .\nt a 2 broken.\nt b 1 .\nt c 1 .\n");
    wait::until("two dead letters", || {
        run_json(fixture, "dlq list g -t t").len() == 2
    });
    for arguments in [
        "dlq list",
        "dlq list g",
        "group paused",
        "group paused -t t",
    ] {
        let names = run_json(fixture, arguments).into_iter();
        let names = Vec::from_iter(names.map(|entry| json!([entry["group"], entry["topic"]])));
        assert_eq!(json!(names), json!([["g", "t"], ["g", "t"]]), "{arguments}");
    }
    assert_prints(fixture, "group paused", 0, "group g, topic t\nKEY");
    assert_prints(fixture, "dlq list -t other", 0, "none were found");
    assert_prints(fixture, "attention", 0, "see:  corelog group paused ");
    assert_prints(
        fixture,
        "group describe g --tenant absent",
        1,
        "tenant absent does not exist",
    );
    let permanent = run_json(fixture, "dlq list g -t t --error-class permanent --from 1h");
    assert_eq!(
        (permanent.len(), &permanent[0]["payload"]),
        (1, &json!("65"))
    );
    let position = format!(
        "-p {} -o {}",
        permanent[0]["partition"], permanent[0]["offset"]
    );
    assert_eq!(
        run_json(fixture, &format!("dlq show g -t t {position}")),
        permanent
    );
    assert_prints(fixture, "dlq show g -t t -k a", 0, r"2000\nbroken");
    assert_prints(
        fixture,
        "dlq show g -t t --to 1h",
        1,
        "no dead letter matches",
    );
    assert_prints(
        fixture,
        "dlq list g -t t -n 1",
        0,
        "showing the first 1 dead letter;",
    );
    assert_prints(fixture, "group paused g -t t", 0, "dead-lettered");
    assert_eq!(run_json(fixture, "group list")[0]["type"], "share");
    let group = &run_json(fixture, "group describe g")[0];
    assert!(
        group["lag_records"].as_u64() >= Some(2)
            && group["lag_bytes"].as_u64() > Some(0)
            && group["lag_ms"].is_u64(),
        "{group}"
    );
    assert_prints(fixture, "group describe g", 0, "not catching up");
}

fn resume_both_keys(fixture: &Fixture) {
    let consume = |flags: &str| run(fixture, &format!("corelog consume t --share -K : {flags}"));
    assert_prints(
        fixture,
        "dlq redrive g -t t --dry-run",
        0,
        "2 dead letters matched, 0 already redriven, 2 would be delivered",
    );
    assert_prints(
        fixture,
        "dlq redrive g -t t -k b --shadow-group trial",
        0,
        "completed",
    );
    assert_eq!(consume("-g trial -n 1"), "b:65\n");
    assert_prints(
        fixture,
        "group describe trial",
        0,
        "subscription to t is a shadow",
    );
    let real = fixture.get("/v1/groups/g");
    assert_eq!(real["partitions"][0]["share"]["shadow"], false, "{real}");
    assert_eq!(consume("-g g -e"), "");
    assert_eq!(
        run_json(fixture, "dlq redrive g -t t -k a")[0]["progress"]["redriven"],
        1
    );
    assert_eq!(consume("-g g -n 2"), "a:1\na:0\n");
    let unconfirmed = "of topic t, which cannot be undone; pass --yes";
    assert_prints(fixture, "group skip g -t t -k b", 1, unconfirmed);
    assert_prints(fixture, "group skip g -t t -k b -y", 0, "skipped t/");
    assert_prints(
        fixture,
        "group skip g -t t -k b -y",
        1,
        "corelog group paused",
    );
    assert_eq!(consume("-g g -n 1"), "b:0\n");
    assert_prints(
        fixture,
        "group describe g",
        0,
        "share group g: Empty, 0 records behind",
    );
    let reset = "group reset g -t t --to earliest";
    assert_prints(fixture, reset, 1, "skipped or canceled");
    run(fixture, &format!("corelog {reset} --yes"));
    assert_eq!(consume("-g g -n 5").lines().count(), 5);
    assert_prints(fixture, "group delete g --yes", 0, "deleted");
    assert_prints(fixture, "group describe g", 1, "corelog group list");
}

#[test]
fn paused_keys_are_redriven_and_skipped() {
    let fixture = Fixture::standalone();
    fail_two_keys(&fixture);
    resume_both_keys(&fixture);
}

#[test]
fn paused_keys_are_redriven_and_skipped_after_a_zone_failure() {
    let mut fixture = Fixture::zones();
    fail_two_keys(&fixture);
    fixture.cluster.wait_fully_replicated().unwrap();
    fixture.cluster.brokers[0].kill9().unwrap();
    resume_both_keys(&fixture);
}

#[test]
fn redrive_is_paused_resumed_and_canceled() {
    let fixture = &Fixture::standalone();
    run(
        fixture,
        "corelog topic create t -p 1; seq 300 | corelog publish t",
    );
    fixture.nack("g", &fixture.lease("g", "t", 300), "permanent", "invalid");
    wait::until("all pages are listed", || {
        run_json(fixture, "dlq list g -t t").len() == 300
    });
    let id = &run_json(fixture, "dlq redrive g -t t --rate 1 --no-wait")[0]["id"];
    for (action, state) in [
        ("pause", "paused"),
        ("resume", "running"),
        ("cancel", "canceled"),
    ] {
        assert_prints(fixture, &format!("dlq {action} g {id}"), 0, state);
        assert_eq!(run_json(fixture, "dlq status g")[0]["state"], state);
    }
    assert_prints(
        fixture,
        &format!("dlq status g {id} --follow"),
        1,
        "was canceled",
    );
}

#[test]
fn delays_and_local_errors_lose_no_message() {
    let fixture = &Fixture::standalone();
    run(
        fixture,
        "corelog topic create t -p 1; corelog publish t later --delay 1h; corelog publish t due --deliver-at 2020-01-01",
    );
    assert_prints(fixture, "publish t never --delay 31d", 2, "30 days");
    assert_prints(fixture, "consume t -g g --share --from 3", 2, "group reset");
    assert_prints(fixture, "consume t -g g --exec true", 2, "--share");
    assert_prints(
        fixture,
        "consume t -g g --share --from earliest >/dev/full",
        1,
        "",
    );
    let message = &run_json(fixture, "consume t -g g --share -n 1")[0];
    assert_eq!(
        (&message["value"], &message["attempt"]),
        (&json!("due"), &json!(1))
    );
    assert_eq!(
        run(
            fixture,
            "corelog consume t -g g --share --exit-when-idle 100ms"
        ),
        ""
    );
    assert_prints(
        fixture,
        "consume t -g plain --from earliest -n 2",
        0,
        "later\ndue\n",
    );
    assert_prints(fixture, "consume t -g plain --share", 1, "--to-group");
    assert_prints(fixture, "consume t -g g", 1, "share group");
}

#[test]
fn command_is_killed_with_its_lease_and_finishes_after_a_signal() {
    let fixture = &Fixture::standalone();
    let scratch = Scratch::new("exec").unwrap();
    run(
        fixture,
        "corelog topic create t -p 1; corelog publish t one two; corelog group settings short -c corelog.lease.max.ms=3s",
    );
    // A surviving child would keep the pipe open and then create the file.
    let file = scratch.path().join("survived");
    let exec = format!(
        "consume t -g short --share --from earliest --lease 1h -n 1 --exec '(sleep 60; touch {file:?}) & wait'"
    );
    assert_prints(fixture, &exec, 0, "0 acknowledged, 0 failed attempts");
    assert!(!file.exists());
    let exec = "consume t -g g --share --from earliest --exec 'kill $PPID; sleep 1; cat'";
    assert_prints(fixture, exec, 0, "one1 acknowledged");
}

#[test]
fn consumer_group_with_only_retry_logs_is_listed_until_it_is_deleted() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("k", "0")]);
    for group in ["a", "expired", "z"] {
        let commit = json!({ "topic": "t", "offsets": [{ "partition": 0, "offset": 0 }] });
        fixture.post(&format!("/v1/groups/{group}/offsets:commit"), commit);
        let message = json!({ "topic": "t", "partition": 0, "offset": 0 });
        fixture.post(&format!("/v1/groups/{group}/messages:dead-letter"), message);
    }
    // A coordinator does not load a group that has never had members and has no offsets, as if it had expired.
    let request = OffsetDeleteRequest {
        group_id: "expired".into(),
        topics: vec![OffsetDeleteRequestTopic {
            name: "t".into(),
            partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
        }],
    };
    let mut kafka = fixture.broker().kafka().unwrap();
    assert_eq!(
        kafka.request(&request, 0).unwrap().error_code,
        ErrorCode::NONE
    );
    fixture.restart();

    let names = || {
        let groups = run_json(&fixture, "group list");
        Value::from_iter(groups.iter().map(|listing| listing["group"].clone()))
    };
    assert_eq!(names(), json!(["a", "expired", "z"]));
    let mut query = String::new();
    for expected in ["a", "expired", "z"] {
        let page = fixture.get(&format!("/v1/groups?page_size=1{query}"));
        assert_eq!(page["groups"][0]["group"], expected, "{page}");
        assert_eq!(page["next_page_token"].is_null(), expected == "z", "{page}");
        query = format!("&page_token={expected}");
    }
    assert_eq!(fixture.get("/v1/groups/expired")["state"], "Empty");
    assert_prints(
        &fixture,
        "group describe expired",
        0,
        "group expired: Empty",
    );
    assert_prints(&fixture, "group delete expired -y", 0, "deleted");
    assert_eq!(names(), json!(["a", "z"]));
}

#[test]
fn pending_dead_letters_are_reported_and_a_former_topic_is_read() {
    let fixture = &Fixture::standalone();
    let fail = |payload| {
        fixture.publish("t", &[("k", payload)]);
        fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    };
    let list = |flags: &str| run_json(fixture, &format!("dlq list g -t t {flags}"));
    fixture.create_topic("t", 1, json!({ "corelog.order": "none" }));
    fail("former");
    wait::until("the dead letter is stored", || list("").len() == 1);
    assert_eq!(
        fixture.get("/v1/groups/g/dead-letters?topic=t")["dead_letters_pending"],
        0
    );
    run(
        fixture,
        "corelog topic create new -p 1; corelog group settings g -c corelog.dead_letter.topic=new",
    );
    fixture.call("DELETE", "/v1/topics/new", &Value::Null);
    fail("pending");

    let former = "--dead-letter-topic t.g.dlq";
    let notice = "1 dead letter not included";
    assert_prints(fixture, "dlq list g -t t", 0, notice);
    assert_prints(fixture, "dlq show g -t t", 1, notice);
    assert_prints(fixture, "dlq redrive g -t t --dry-run", 0, notice);
    assert_eq!(payloads(&list(former)), ["former"]);
    assert_prints(
        fixture,
        &format!("dlq show g -t t {former} --payload-file -"),
        0,
        "former",
    );
    assert_prints(fixture, &format!("dlq redrive g -t t {former}"), 0, notice);
    assert_eq!(payloads(&fixture.lease("g", "t", 1)), ["former"]);
}

#[test]
fn waiting_for_a_redrive_without_workers_explains_the_stall() {
    let fixture = &Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "none" }));
    // More dead letters than a redrive queues without workers.
    for _ in 0..2 {
        fixture.publish("t", &[("k", "0"); 550]);
        fixture.nack("g", &fixture.lease("g", "t", 550), "permanent", "invalid");
    }
    wait::until("all dead letters are stored", || {
        run_json(fixture, "dlq redrive g -t t --dry-run")[0]["matched"] == 1_100
    });
    // Only the notice starts the worker that lets the redrive complete.
    let script = r#"
        corelog dlq redrive g -t t --rate 10000 2>&1 | while read -r line; do
            echo "$line"
            if [[ $line == *"is not advancing"* ]]; then
                corelog consume t -g g --share -n 200 </dev/null >/dev/null
            fi
        done"#;
    let output = run(fixture, script);
    assert!(
        output.contains("when workers of group g process") && output.contains("completed"),
        "{output}"
    );
}

#[test]
fn search_finds_stored_and_new_messages_under_the_ids_that_consumers_show() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 8, json!({}));
    let mut kafka = fixture.broker().kafka().unwrap();
    let produced = kafka.produce("t", 5, corelog_steps::security::batch(1, 1));
    assert_eq!(produced.unwrap().error_code, ErrorCode::NONE);
    let stored = fixture.get("/v1/topics/t/partitions/5/messages/0");
    let id = stored["message_id"].as_str().unwrap();
    for command in [
        "consume t --from earliest -n 1",
        "consume t --from earliest -n 1 -g workers --share",
        &format!("search t --message-id {id}"),
    ] {
        assert_eq!(
            run_json(&fixture, command)[0]["message_id"],
            id,
            "{command}"
        );
    }

    let message = json!({ "message_key": "a", "payload": "red", "headers": { "zone": "eu" } });
    fixture.publish_json("t", json!([message]));
    assert_prints(
        &fixture,
        "search t -k a --from 1h",
        0,
        "Z\ta\tred\nfound 1 after reading",
    );
    assert_prints(
        &fixture,
        "search t -H zone=eu -f '%h %v.'",
        0,
        "zone=eu red.",
    );
    assert_prints(
        &fixture,
        "search t --text red --envelope",
        0,
        "batch_crc32c",
    );
    assert_prints(&fixture, "search t -k b", 0, "8 of 8 partitions done");
    let script = "corelog search t --follow -k a -n 1 -f '%v' 2>&1 |
        { read -r ready; corelog publish t -K : b:other a:new >&2; cat; }";
    assert_eq!(run(&fixture, script), "new");
}

#[test]
fn skip_by_key_waits_for_a_failover() {
    let mut fixture = Fixture::zones();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    fixture.publish("t", &[("a", "poison")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    fixture.cluster.wait_fully_replicated().unwrap();
    let leader = crate::wait_for_leader(&fixture.cluster.addresses(), "t", 0);
    let brokers = &mut fixture.cluster.brokers;
    brokers.sort_by_key(|broker| broker.kafka_address() == leader);
    brokers[2].kill9().unwrap();
    assert_prints(
        &fixture,
        "group skip g -t t -k a --yes",
        0,
        "skipped t/0 offset 0",
    );
}

#[test]
fn operator_pauses_a_group_corrects_a_message_and_skips_by_filter() {
    let fixture = Fixture::standalone();
    fail_two_keys(&fixture);
    assert_prints(&fixture, "group pause misspelled", 1, "does not exist");
    assert_prints(&fixture, "group skip-matching g -t t", 2, "--all");
    assert_prints(
        &fixture,
        "group skip-matching g -t t --all",
        1,
        "gives up 2 dead letters",
    );
    let output = run(
        &fixture,
        r#"
        corelog group pause g
        corelog group skip-matching g -t t --all --dry-run 2>&1 | grep -o 'would skip.*'
        corelog group skip-matching g -t t --error-class permanent --yes 2>&1 | grep -o 'skipped.*'
        printf fixed | corelog dlq correct g -t t -k a --payload-file - >&2
        corelog consume t -g g --share --exit-at-end
        corelog group resume g
        corelog consume t -g g --share -n 1 --exec 'exit 75'
        corelog consume t -g g --share -n 3 --exec 'echo "$CORELOG_KEY $CORELOG_ATTEMPT $(cat)"' | sort"#,
    );
    let expected = "paused group g\nwould skip 2 messages\nskipped 1 message\nresumed group g\na 1 0\na 3 fixed\nb 1 0\n";
    assert_eq!(output, expected);
}

#[test]
fn answer_covers_no_message_that_fails_while_the_question_is_open() {
    let fixture = &Fixture::standalone();
    let scratch = Scratch::new("question").unwrap();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let fail = |key: &str| {
        format!(
            "corelog publish t -K : {key}:x; corelog consume t -g g --share --from earliest -n 1 --exec 'exit 65'; \
             corelog dlq show g -t t -k {key}"
        )
    };
    run(fixture, &fail("a"));
    for (command, later) in [("group skip-matching --all", "b"), ("dlq discard", "c")] {
        let screen = scratch.path().join(later);
        let script = format!(
            "{{ until grep -qs Continue {screen}; do sleep 0.05; done; {{ {fail}; }} >&2; echo y; }} |
             script -qefc \"$0 {command} g -t t\" {screen}",
            screen = screen.display(),
            fail = fail(later)
        );
        let shown = run(fixture, &script);
        assert!(shown.contains("gives up 1 dead letter"), "{shown}");
        let paused = run_json(fixture, "group paused g -t t");
        let keys = Vec::from_iter(paused.iter().map(|entry| &entry["message_key"]));
        assert_eq!(keys, [later], "{command}");
    }
    let listed = run_json(fixture, "dlq list g -t t");
    let statuses = Vec::from_iter(listed.iter().map(|entry| &entry["status"]));
    assert_eq!(statuses, ["waiting", "skipped", "discarded"]);

    // A question needs a message that it can name.
    assert_prints(
        fixture,
        "group skip g -t t -k c",
        1,
        "the dead letter at offset 2",
    );
    assert_prints(
        fixture,
        "group skip g -t t -k d",
        1,
        "no matching key or partition is paused",
    );
}

#[test]
fn publish_to_an_ordered_topic_stops_at_a_failed_line() {
    let fixture = &Fixture::standalone();
    let oversized = "x".repeat(5_000);
    for (order, stored, error) in [
        ("none", "1\n3\n", "first error: line 2"),
        ("key", "1\n", "line 3 and the rest were not published"),
    ] {
        let settings = json!({ "corelog.order": order, "max.message.bytes": "4096" });
        fixture.create_topic(order, 1, settings);
        let publish = format!("publish {order} -k a <<< $'1\\n{oversized}\\n3'");
        assert_prints(fixture, &publish, 1, error);
        let consume = format!("corelog consume {order} --from earliest --exit-at-end");
        assert_eq!(run(fixture, &consume), stored);
    }
}

#[test]
fn listings_of_several_pages_are_one_table() {
    const KEYS: usize = 2_500;
    let fixture = &Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    run(
        fixture,
        &format!("seq {KEYS} | sed 's/$/:x/' | corelog publish t -K :"),
    );
    for _ in 0..KEYS / 500 {
        fixture.nack("g", &fixture.lease("g", "t", 500), "permanent", "invalid");
    }
    let assert_lists = |arguments: &str, rows: usize| {
        let table = run(fixture, &format!("corelog {arguments} 2>/dev/null"));
        let counts = [" invalid\n", "ATTEMPTS"].map(|text| table.matches(text).count());
        assert_eq!(counts, [rows, 1], "{arguments}");
        assert_eq!(run_json(fixture, arguments).len(), rows, "{arguments}");
    };
    wait::until("all dead letters are stored", || {
        run_json(fixture, "dlq list g -t t -n 9999").len() == KEYS
    });
    assert_lists("dlq list g -t t -n 2000", 2_000);
    assert_lists("group paused g -t t", KEYS);
    assert_prints(fixture, "group skip g -t t -k 2400 --yes", 0, "offset 2399");
    assert_lists("group skip-matching g -t t --all --dry-run", KEYS - 1);
}
