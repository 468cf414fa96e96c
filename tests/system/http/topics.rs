//! Topic updates, raw access to single messages, and the OPTIONS and HEAD methods.

use serde_json::json;

use super::Fixture;

#[test]
fn message_deletion_survives_kill() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    fixture.publish(
        "t",
        json!([{ "payload": "a" }, { "payload": "b" }, { "payload": "c" }]),
    );
    let path = "/v1/topics/t/messages:delete";
    let past_end = json!({ "offsets": [{ "partition": 0, "offset": 4 }] });
    assert_eq!(fixture.expect_error("POST", path, past_end).0, 416);
    let offsets = json!([{ "partition": 0, "offset": 2 }, { "partition": 9, "offset": 2 }]);
    let deleted = fixture.post(path, json!({ "offsets": offsets }));
    assert_eq!(deleted["offsets"][0]["log_start_offset"], 2);
    assert_eq!(deleted["failed"], 1, "there is no partition 9");
    for kill in [false, true] {
        if kill {
            fixture.kill_and_restart();
        }
        let fetched = fixture.fetch("g", json!({ "topic": "t" }));
        assert_eq!(super::payloads(&fetched), ["c"]);
    }
}
