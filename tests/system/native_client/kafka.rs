//! Tests the client against Apache Kafka, to cover protocol compatibility, SASL and TLS.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use corelog_client::batch::Codec;
use corelog_client::core::{
    ConsumerSettings, Credentials, GroupSettings, Mechanism, ProducerSettings, StartAt,
};
use corelog_client::monoio::Monoio;
use corelog_client::tokio::Tokio;
use corelog_client::transport::{
    Client, ClientError, ClientSettings, Consumer, NewTopic, Producer, Runtime, Tls, TlsSettings,
};
use corelog_harness::scratch::Scratch;
use corelog_steps::kafka::admin_requests;
use corelog_steps::native_client::incremental::check_rebalances;
use corelog_steps::native_client::{PARTITIONS, publish_to, results, sorted};
use corelog_wire::MetadataRequest;
use serde_json::Value;

use crate::runtimes::{on_monoio, on_tokio};

/// Environment variable with the path of the Apache Kafka launcher (`benches/peers/kafka.py`).
const LAUNCHER_VARIABLE: &str = "CORELOG_KAFKA";
const USER: &str = "alice";
const PASSWORD: &str = "alice-secret";
const MECHANISMS: [Mechanism; 3] = [
    Mechanism::Plain,
    Mechanism::ScramSha256,
    Mechanism::ScramSha512,
];
const CODECS: [Codec; 5] = [
    Codec::None,
    Codec::Gzip,
    Codec::Snappy,
    Codec::Lz4,
    Codec::Zstd,
];

/// Apache Kafka, with one listener per security protocol.
pub struct Kafka {
    process: Child,
    info: Value,
    _scratch: Scratch,
}

impl Kafka {
    /// Prints a notice and returns `None` if no launcher is configured.
    pub fn start() -> Option<Self> {
        let sessions = "--set connections.max.reauth.ms=5000";
        Self::start_with(&format!("--tls --user {USER}:{PASSWORD} {sessions}"))
    }

    /// Like [`Kafka::start`], with space-separated arguments for the launcher.
    pub fn start_with(arguments: &str) -> Option<Self> {
        Self::launch(&format!("--one {arguments}"))
    }

    /// Like [`Kafka::start_with`], but starts three brokers unless the arguments contain `--one`.
    pub fn launch(arguments: &str) -> Option<Self> {
        let Some(launcher) = std::env::var_os(LAUNCHER_VARIABLE) else {
            eprintln!("skipped: Apache Kafka (requires {LAUNCHER_VARIABLE})");
            return None;
        };
        let scratch = Scratch::new("corelog-kafka").unwrap();
        let mut process = Command::new(launcher)
            .args(arguments.split_whitespace())
            .arg("--directory")
            .arg(scratch.path().join("kafka"))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        let info =
            serde_json::from_str(&line).expect("the launcher must print Kafka's listeners as JSON");
        Some(Self {
            process,
            info,
            _scratch: scratch,
        })
    }

    pub fn info(&self, name: &str) -> &str {
        self.info[name].as_str().unwrap()
    }

    fn tls(&self) -> Tls {
        let settings = TlsSettings {
            ca_file: Some(PathBuf::from(self.info("certificate"))),
            certificate: None,
        };
        Tls::new(&settings).unwrap()
    }
}

impl Drop for Kafka {
    /// Sends SIGTERM, so that the launcher stops its child processes.
    fn drop(&mut self) {
        let id = self.process.id().to_string();
        let _ = Command::new("kill").arg(id).status();
        let _ = self.process.wait();
    }
}

fn sasl_settings(mechanism: Mechanism, password: &str) -> ClientSettings {
    ClientSettings {
        credentials: Some(Credentials::new(mechanism, USER, password)),
        ..ClientSettings::default()
    }
}

#[test]
#[ignore = "requires Apache Kafka"]
fn client_works_with_apache_kafka_on_both_runtimes() {
    let Some(kafka) = Kafka::start() else { return };
    admin_requests::check(kafka.info("plaintext"));
    on_tokio(check_all_listeners::<Tokio>(&kafka, "tokio"));
    on_monoio(check_all_listeners::<Monoio>(&kafka, "monoio"));
    on_tokio(check_wrong_password_is_rejected::<Tokio>(&kafka));
    on_monoio(check_wrong_password_is_rejected::<Monoio>(&kafka));
    on_tokio(check_reauthentication::<Tokio>(&kafka));
}

#[test]
#[ignore = "requires Apache Kafka"]
fn group_rebalances_incrementally_on_apache_kafka() {
    let Some(kafka) = Kafka::start_with("") else {
        return;
    };
    on_tokio(check_rebalances::<Tokio>(kafka.info("plaintext"), "tokio"));
    on_monoio(check_rebalances::<Monoio>(
        kafka.info("plaintext"),
        "monoio",
    ));
}

/// Produces and consumes with each listener, SASL mechanism and codec.
async fn check_all_listeners<R: Runtime>(kafka: &Kafka, topic: &str) {
    let plain = ClientSettings::default();
    let mut client = Client::<R>::connect(kafka.info("plaintext"), plain.clone())
        .await
        .unwrap();
    let new_topic = NewTopic::new(topic, PARTITIONS);
    client.create_topic(&new_topic).await.unwrap();

    let over_tls = |settings: ClientSettings| ClientSettings {
        tls: Some(kafka.tls()),
        ..settings
    };
    let mut cases = vec![("plaintext", plain.clone()), ("ssl", over_tls(plain))];
    for mechanism in MECHANISMS {
        let settings = sasl_settings(mechanism, PASSWORD);
        cases.push(("sasl_plaintext", settings.clone()));
        cases.push(("sasl_ssl", over_tls(settings)));
    }
    for (round, (listener, settings)) in (0_u32..).zip(cases) {
        let connect = || Client::<R>::connect(kafka.info(listener), settings.clone());
        let producer_settings = ProducerSettings {
            codec: CODECS[round as usize % CODECS.len()],
            ..ProducerSettings::default()
        };
        let producer = Producer::start(connect().await.unwrap(), producer_settings);
        let numbers = round * 500..(round + 1) * 500;
        publish_to(topic, &producer, numbers.clone()).await;
        let consumer_settings = ConsumerSettings::default();
        let mut consumer = Consumer::new(connect().await.unwrap(), consumer_settings);
        consumer.join(GroupSettings::new(topic, &[topic]), StartAt::Earliest);
        let consumed = sorted(results(&mut consumer, 500).await);
        assert_eq!(consumed, Vec::from_iter(numbers), "{listener} {settings:?}");
        consumer.commit().await.unwrap();
        consumer.leave().await.unwrap();
    }
}

async fn check_wrong_password_is_rejected<R: Runtime>(kafka: &Kafka) {
    for mechanism in MECHANISMS {
        let settings = sasl_settings(mechanism, "guessed");
        let rejected = Client::<R>::connect(kafka.info("sasl_plaintext"), settings).await;
        let error = rejected.unwrap_err();
        assert!(
            matches!(error, ClientError::Authentication { .. }),
            "{error}"
        );
    }
}

/// Kafka closes a connection that sends a request after its session has expired.
async fn check_reauthentication<R: Runtime>(kafka: &Kafka) {
    let settings = sasl_settings(Mechanism::ScramSha256, PASSWORD);
    let mut connection = R::open(kafka.info("sasl_plaintext").into(), settings)
        .await
        .unwrap();
    R::sleep_until(Instant::now() + Duration::from_secs(6)).await;
    connection
        .call(&MetadataRequest::default(), 30_000)
        .await
        .unwrap();
}
