//! Compares corelog with the recorded responses of Apache Kafka.

use corelog_steps::security::kafka_conformance::{
    DIFFERENCES_FILE, QUOTA_ENTITY, Scenario, TRANSCRIPT_FILE, USER, assert_matches,
};

use super::Setup;

#[test]
fn corelog_matches_the_transcript() {
    let secured = Setup::standalone().cores(1).start();
    secured.create_user("default", USER, "user");
    secured.create_tenant(QUOTA_ENTITY);
    assert_matches(
        &Scenario::run(&secured.bootstrap()),
        &[TRANSCRIPT_FILE, DIFFERENCES_FILE],
    );
}
