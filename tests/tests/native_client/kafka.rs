//! The client against Apache Kafka: any broker that speaks its wire will do, and this one has users and TLS.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use corelog_client::batch::Codec;
use corelog_client::core::{
    ConsumerSettings, Credentials, GroupSettings, Mechanism, ProducerSettings, StartAt,
};
use corelog_client::monoio::Monoio;
use corelog_client::tokio::Tokio;
use corelog_client::transport::{
    Client, ClientError, ClientSettings, Consumer, NewTopic, Producer, Runtime, Tls, TlsSettings,
};
use corelog_tests::scratch::Scratch;
use serde_json::Value;

use super::{PARTITIONS, all, publish_to, read};
use crate::runtimes::{on_monoio, on_tokio};

/// Names the program that starts Apache Kafka (`benches/peers/kafka.py`).
const STARTER_VARIABLE: &str = "CORELOG_KAFKA";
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

/// One broker with a listener of each kind.
pub struct Kafka {
    process: Child,
    told: Value,
    _scratch: Scratch,
}

impl Kafka {
    /// None, and a word about it, where nobody says how.
    pub fn start() -> Option<Self> {
        let Some(starter) = std::env::var_os(STARTER_VARIABLE) else {
            eprintln!("without Apache Kafka: {STARTER_VARIABLE} does not say what starts it");
            return None;
        };
        let scratch = Scratch::new("corelog-kafka").unwrap();
        let mut process = Command::new(starter)
            .args(["--one", "--tls", "--user", &format!("{USER}:{PASSWORD}")])
            .arg("--folder")
            .arg(scratch.path().join("kafka"))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        let told = serde_json::from_str(&line).expect("it tells where Kafka listens");
        Some(Self {
            process,
            told,
            _scratch: scratch,
        })
    }

    pub fn told(&self, name: &str) -> &str {
        self.told[name].as_str().unwrap()
    }

    fn tls(&self) -> Tls {
        let settings = TlsSettings {
            authorities_file: Some(PathBuf::from(self.told("certificate"))),
            certificate: None,
        };
        Tls::new(&settings).unwrap()
    }
}

impl Drop for Kafka {
    /// Asks it to end, so that it ends what it started.
    fn drop(&mut self) {
        let id = self.process.id().to_string();
        let _ = Command::new("kill").arg(id).status();
        let _ = self.process.wait();
    }
}

fn logged_in(mechanism: Mechanism, password: &str) -> ClientSettings {
    ClientSettings {
        credentials: Some(Credentials::new(mechanism, USER, password)),
        ..ClientSettings::default()
    }
}

#[test]
#[ignore = "needs Apache Kafka: ./test --only client"]
fn apache_kafka_is_served_like_corelog_on_both_runtimes() {
    let Some(kafka) = Kafka::start() else { return };
    crate::admin_requests::check(kafka.told("plaintext"));
    on_tokio(every_way_in_is_taken::<Tokio>(&kafka, "tokio"));
    on_monoio(every_way_in_is_taken::<Monoio>(&kafka, "monoio"));
    on_tokio(nobody_gets_in_without_a_password::<Tokio>(&kafka));
    on_monoio(nobody_gets_in_without_a_password::<Monoio>(&kafka));
}

/// By each listener, as each kind of user and under each codec.
async fn every_way_in_is_taken<R: Runtime>(kafka: &Kafka, topic: &str) {
    let plain = ClientSettings::default();
    let mut client = Client::<R>::connect(kafka.told("plaintext"), plain.clone())
        .await
        .unwrap();
    let new_topic = NewTopic::new(topic, PARTITIONS);
    client.create_topic(&new_topic).await.unwrap();

    let over_tls = |settings: ClientSettings| ClientSettings {
        tls: Some(kafka.tls()),
        ..settings
    };
    let mut ways = vec![("plaintext", plain.clone()), ("ssl", over_tls(plain))];
    for mechanism in MECHANISMS {
        let settings = logged_in(mechanism, PASSWORD);
        ways.push(("sasl_plaintext", settings.clone()));
        ways.push(("sasl_ssl", over_tls(settings)));
    }
    for (round, (listener, settings)) in (0_u32..).zip(ways) {
        let connect = || Client::<R>::connect(kafka.told(listener), settings.clone());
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
        let read = all(read(&mut consumer, 500).await);
        assert_eq!(read, Vec::from_iter(numbers), "{listener} {settings:?}");
        consumer.commit().await.unwrap();
        consumer.leave().await.unwrap();
    }
}

async fn nobody_gets_in_without_a_password<R: Runtime>(kafka: &Kafka) {
    for mechanism in MECHANISMS {
        let settings = logged_in(mechanism, "guessed");
        let refused = Client::<R>::connect(kafka.told("sasl_plaintext"), settings).await;
        let error = refused.unwrap_err();
        assert!(matches!(error, ClientError::Login { .. }), "{error}");
    }
}
