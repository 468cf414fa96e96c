//! Checks the transcript with which the handler tests compare corelog. `CORELOG_UPDATE=1` records it again.

use std::fs;

use corelog_steps::security::kafka_conformance::{Scenario, TRANSCRIPT_FILE, USER, assert_matches};
use corelog_steps::security::{OPERATOR, password};

use crate::native_client::kafka::Kafka;

#[test]
#[ignore = "requires Apache Kafka"]
fn apache_kafka_matches_the_transcript() {
    let arguments = format!(
        "--user {OPERATOR}:{} --user {USER}:{} --super-user {OPERATOR} \
         --set connections.max.reauth.ms=3600000 --set offsets.topic.num.partitions=1 \
         --set transaction.state.log.num.partitions=1",
        password(OPERATOR),
        password(USER)
    );
    let Some(kafka) = Kafka::start_with(&arguments) else {
        return;
    };
    let transcript = Scenario::run(kafka.info("sasl_plaintext"));
    if std::env::var_os("CORELOG_UPDATE").is_some() {
        fs::write(TRANSCRIPT_FILE, &transcript).unwrap();
    }
    assert_matches(&transcript, &[TRANSCRIPT_FILE]);
}
