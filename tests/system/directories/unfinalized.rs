//! The requests that brokers of 0.1.0 cannot decode, before and after the upgrade is finalized.

use std::fs::File;

use corelog_harness::scratch::Scratch;
use serde_json::json;

use super::{HOUR_MS, RELEASES, Site, now_ms, unpack};

#[test]
fn deferrals_renewals_and_retries_wait_for_the_finalization() {
    let scratch = Scratch::new("unfinalized").unwrap();
    let first = RELEASES.iter().find(|path| path.ends_with("0.1.0.tar.gz"));
    let manifest = unpack(File::open(first.unwrap()).unwrap(), scratch.path());
    let site = Site::start(scratch.path(), Some(manifest.stopped_ms - now_ms()));
    let fixture = &site.zones;
    fixture.create_topic("hooks", 1, json!({ "corelog.order": "key" }));
    fixture.publish("hooks", &[("a", "hook")]);
    let held = fixture.lease("sender", "hooks", 1);
    fixture.settle("sender", "return", &held, json!({ "delay_ms": HOUR_MS }));
    let requests = [
        (
            "/v1/groups/sender/leases:renew",
            json!({ "worker_id": "one", "lease_ms": 60_000 }),
        ),
        ("/v1/groups/sender/messages:retry", json!({})),
    ];
    for (path, body) in &requests {
        let (status, problem) = fixture.request("POST", path, body);
        assert!(
            status == 400 && problem["detail"].to_string().contains("finaliz"),
            "{problem}"
        );
    }
    assert!(fixture.poll("sender", "hooks", 1).is_empty());

    site.finalize_upgrade();
    let [_, retry] = requests.map(|(path, body)| fixture.post(path, body));
    assert_eq!(retry["retried"], 1);
    let again = &fixture.lease("sender", "hooks", 1)[0];
    assert_eq!(again["attempt"], 2);
    assert_eq!(again["last_error"]["error"], "returned with a delay");
}
