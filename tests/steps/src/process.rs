//! Brokers that are processes, and the steps that only they support.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_harness::access::Access;
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::issuer::{AUDIENCE, ISSUER};
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster, leader};
use serde_json::json;

use crate::deployment::{Deployment, SecuredSpec, TestBroker};
use crate::security::{Secured, Setup, password, write_secret};
use crate::{delivery, http, kafka};

/// The values of flags of `corelog serve`.
type Flags = BTreeMap<String, String>;

impl TestBroker for Broker {
    fn start_default() -> Self {
        Self::start(Options::default()).unwrap()
    }

    fn kafka_address(&self) -> String {
        self.kafka_address()
    }

    fn http_address(&self) -> String {
        self.http_address()
    }

    fn access(&self) -> &Access {
        &self.access
    }

    fn data_directory(&self) -> PathBuf {
        self.data_directory()
    }

    fn is_running(&self) -> bool {
        self.process_id().is_some()
    }
}

impl Deployment for TestCluster {
    type Broker = Broker;
    type Settings = Flags;

    fn default_settings() -> Flags {
        Flags::new()
    }

    fn set_object_store(flags: &mut Flags, url: String) {
        flags.insert("--object-store-url".into(), url);
    }

    fn start_standalone() -> Self {
        Self::standalone(Broker::start_default())
    }

    fn start_zones() -> Self {
        Self::start().unwrap()
    }

    fn start_secured(spec: SecuredSpec, settings: Flags) -> Self {
        let mut flags = security_flags(&spec);
        flags.extend(settings);
        let arguments = Vec::from_iter(flags.into_iter().flat_map(|(flag, value)| [flag, value]));
        if spec.has_zones {
            let in_zone = |zone| BrokerSpec {
                cores: spec.cores,
                arguments: arguments.clone(),
                access: spec.operator.clone(),
                ..BrokerSpec::in_zone(zone)
            };
            return Self::start_brokers(["a", "b", "c"].map(in_zone).to_vec()).unwrap();
        }
        let options = Options {
            cores: spec.cores,
            is_cluster_member: true,
            arguments,
            ..Options::default()
        };
        let mut broker = Broker::new(options).unwrap();
        broker.access = spec.operator;
        broker.restart().unwrap();
        Self::standalone(broker)
    }

    fn brokers(&self) -> &[Broker] {
        &self.brokers
    }
}

fn security_flags(spec: &SecuredSpec) -> Flags {
    fn text(path: &Path) -> &str {
        path.to_str().unwrap()
    }

    let mut flags = vec![
        ("--authentication", "required"),
        (
            "--initial-operator-password-file",
            text(&spec.password_file),
        ),
    ];
    if let Some(tls) = &spec.tls {
        flags.extend([
            ("--tls", "required"),
            (
                "--tls-certificate-file",
                text(&tls.identity.certificate_file),
            ),
            ("--tls-key-file", text(&tls.identity.key_file)),
            ("--tls-client-ca-file", text(&tls.ca_file)),
        ]);
        if spec.has_zones {
            flags.extend([
                ("--peer-tls", "required"),
                ("--peer-tls-ca-file", text(&tls.ca_file)),
            ]);
        }
    }
    if let Some(issuer) = &spec.issuer {
        flags.extend([
            ("--oauth-jwks", issuer.jwks.as_str()),
            ("--oauth-issuer", ISSUER),
            ("--oauth-audience", AUDIENCE),
        ]);
        if let Some(ca_file) = &issuer.ca_file {
            flags.push(("--oauth-jwks-ca-file", text(ca_file)));
        }
    }
    flags
        .into_iter()
        .map(|(flag, value)| (flag.to_owned(), value.to_owned()))
        .collect()
}

impl http::Fixture<Broker> {
    pub fn kill_and_restart(&mut self) {
        self.broker.kill9().unwrap();
        self.broker.restart().unwrap();
        self.http = self.broker.http().unwrap();
    }
}

impl kafka::Fixture<Broker> {
    pub fn kill_and_restart(&mut self) {
        self.broker.kill9().unwrap();
        self.broker.restart().unwrap();
        self.kafka = self.broker.kafka().unwrap();
    }
}

impl delivery::Fixture<TestCluster> {
    /// Kills all brokers and starts them again.
    pub fn restart(&mut self) {
        for broker in &mut self.cluster.brokers {
            broker.kill9().unwrap();
        }
        self.cluster.start_stopped().unwrap();
    }

    /// Makes the broker at `index` the leader of partition 0, once all replicas have caught up.
    pub fn move_leader(&self, topic: &str, index: usize) {
        let cluster = &self.cluster;
        cluster.wait_converged(topic).unwrap();
        let change =
            json!({ "change": "move_leader", "topic": topic, "partition": 0, "to": index + 1 });
        wait::until("the leader moves", || {
            let _ = cluster.request_change(&change);
            leader(&cluster.addresses(), topic, 0) == Some(cluster.brokers[index].kafka_address())
        });
    }
}

impl Setup<TestCluster> {
    /// Adds a flag of `corelog serve`, or replaces a security flag of the fixture.
    pub fn flag(self, flag: &str, value: impl ToString) -> Self {
        self.configure(|flags| {
            flags.insert(flag.into(), value.to_string());
        })
    }
}

impl Secured<TestCluster> {
    /// The log output of all brokers.
    pub fn logs(&self) -> String {
        let brokers = self.cluster.brokers.iter();
        brokers
            .map(|broker| fs::read_to_string(broker.log_path()).unwrap())
            .collect()
    }

    /// The path of a client profile with the user's [`password`].
    pub fn profile(&self, user: &str) -> PathBuf {
        let bootstrap = self.bootstrap();
        let password = password(user);
        let mut text =
            format!("bootstrap = {bootstrap:?}\nuser = {user:?}\npassword = {password:?}\n");
        if self.anonymous().tls.is_some() {
            text += &format!("ca_file = {:?}\n", self.authority.ca_file());
        }
        let path = self.file(&format!("{user}.toml"));
        if !path.exists() {
            write_secret(&path, &text);
        }
        path
    }

    /// A `corelog` command with whitespace-separated arguments that runs as the user.
    pub fn cli(&self, user: &str, arguments: &str) -> Command {
        let mut command = Command::new(binary().unwrap());
        command
            .args(arguments.split_whitespace())
            .env("CORELOG_PROFILE", self.profile(user));
        command
    }
}
