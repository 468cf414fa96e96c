//! Large payloads after a broker has failed.

use corelog_steps::payloads::{
    LARGE_BYTES, assert_refers_to, object_header, put, sample, split_url, success,
};
use serde_json::json;

use super::Fixture;
use crate::security::Setup;

#[test]
fn sessions_urls_and_payloads_survive_the_loss_of_a_zone() {
    let mut fixture = Fixture::start(Setup::zones());
    let body = sample(LARGE_BYTES, 1);
    success(&fixture.publish_raw("videos", &body));
    // Some of these sessions are in partitions of the catalog that the first broker leads.
    let sessions = Vec::from_iter((0..12).map(|_| fixture.open("videos", &body)));
    fixture.secured.cluster.wait_fully_replicated().unwrap();
    fixture.secured.cluster.brokers[0].kill9().unwrap();
    for mut session in sessions {
        session["url"] = format!(
            "http://{}{}",
            fixture.secured.broker(1).http_address(),
            split_url(&session["url"]).1
        )
        .into();
        success(&put(&session, &body));
        success(&fixture.publish("videos", &session));
    }
    success(&fixture.publish_raw("videos", &body));
    for offset in [0, 12, 13] {
        let message = fixture.message("videos", offset);
        assert_refers_to(&message, &body);
        fixture.call(
            "topics/videos/downloads",
            json!({ "object": object_header(&message) }),
        );
    }
}
