//! Tests of TLS, authentication, authorization, tenants and quotas, and their shared fixture.

mod access_matrix;
pub mod authorization;
mod authentication;
mod procedures;
mod tokens;
mod fairness;
mod hot_keys;
mod kafka_conformance;
mod listeners;
mod native_client;
mod peer_tls;
mod quotas;
mod shop;
mod third_party_clients;
mod tls;
mod tenants;
pub mod cli;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::access::Access;
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::certificates::Authority;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use corelog_harness::{http, kafka, wait};
use serde_json::{Value, json};

/// The name of the first operator.
pub const OPERATOR: &str = "admin";

/// The password of a user created by the fixture.
pub fn password(user: &str) -> String {
    format!("secret-password-of-{user}")
}

/// A batch without a producer id.
pub fn batch(records: usize, value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        batch_bytes_max: usize::MAX,
        ..BatchOptions::default()
    });
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let value = vec![b'x'; value_bytes];
    for _ in 0..records {
        builder.append(now_ms, None, Some(&value), &[]).unwrap();
    }
    builder.build().unwrap().freeze()
}

/// Describes a deployment. By default it requires authentication and does not use TLS.
#[derive(Clone, Default)]
pub struct Setup {
    has_zones: bool,
    has_tls: bool,
    cores: usize,
    flags: BTreeMap<String, String>,
}

impl Setup {
    /// One broker with two cores.
    pub fn standalone() -> Self {
        Self::default()
    }

    /// Three brokers with one core each.
    pub fn zones() -> Self {
        Self {
            has_zones: true,
            ..Self::default()
        }
    }

    /// Requires TLS from clients and between brokers, and accepts client certificates.
    pub fn tls(self) -> Self {
        Self {
            has_tls: true,
            ..self
        }
    }

    /// Sets the cores per broker.
    pub fn cores(self, cores: usize) -> Self {
        Self { cores, ..self }
    }

    /// Adds a flag of `corelog serve`, or replaces a security flag of the fixture.
    pub fn flag(mut self, flag: &str, value: impl ToString) -> Self {
        self.flags.insert(flag.into(), value.to_string());
        self
    }

    /// Starts the brokers and waits until the operator can log in to each.
    pub fn start(mut self) -> Secured {
        let directory = Scratch::new("corelog-security").unwrap();
        let authority = Authority::new().unwrap();
        let identity = authority.issue("broker").unwrap();
        let password_file = directory.path().join("operator-password");
        write_secret(&password_file, &password(OPERATOR));
        let ca_file = authority.ca_file();
        let has_peer_tls = self.has_tls && self.has_zones;
        for (applies, flag, value) in [
            (true, "--authentication", Some("required")),
            (
                true,
                "--initial-operator-password-file",
                password_file.to_str(),
            ),
            (self.has_tls, "--tls", Some("required")),
            (
                self.has_tls,
                "--tls-certificate-file",
                identity.certificate_file.to_str(),
            ),
            (self.has_tls, "--tls-key-file", identity.key_file.to_str()),
            (self.has_tls, "--tls-client-ca-file", ca_file.to_str()),
            (has_peer_tls, "--peer-tls", Some("required")),
            (has_peer_tls, "--peer-tls-ca-file", ca_file.to_str()),
        ] {
            if applies {
                self.flags
                    .entry(flag.into())
                    .or_insert(value.unwrap().into());
            }
        }
        let arguments: Vec<_> = self
            .flags
            .into_iter()
            .flat_map(|(flag, value)| [flag, value])
            .collect();
        let anonymous = if self.has_tls {
            authority.access(None).unwrap()
        } else {
            Access::default()
        };
        let operator = anonymous
            .clone()
            .with_password(OPERATOR, &password(OPERATOR));
        let cluster = if self.has_zones {
            let spec = |zone| BrokerSpec {
                cores: self.cores,
                arguments: arguments.clone(),
                access: operator.clone(),
                ..BrokerSpec::in_zone(zone)
            };
            TestCluster::start_brokers(["a", "b", "c"].map(spec).to_vec()).unwrap()
        } else {
            let options = Options {
                cores: self.cores,
                is_cluster_member: true,
                arguments,
                ..Options::default()
            };
            let mut broker = Broker::new(options).unwrap();
            broker.access = operator;
            broker.restart().unwrap();
            TestCluster::standalone(broker)
        };
        let secured = Secured {
            cluster,
            authority,
            anonymous,
            directory,
        };
        secured.wait_everywhere(OPERATOR, "/v1/cluster", |status| {
            status["brokers"].as_array().unwrap().len() == secured.cluster.brokers.len()
        });
        secured.cluster.wait_fully_replicated().unwrap();
        secured
    }
}

/// Running brokers with an operator. The methods panic on failure, and those that create something
/// wait until every running broker has it.
pub struct Secured {
    /// The brokers. The harness connects to them as the operator.
    pub cluster: TestCluster,
    /// The CA of brokers and clients.
    pub authority: Authority,
    anonymous: Access,
    directory: Scratch,
}

impl Secured {
    pub fn broker(&self, index: usize) -> &Broker {
        &self.cluster.brokers[index]
    }

    /// The indexes of the running brokers.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.cluster.brokers.len()).filter(|index| self.broker(*index).process_id().is_some())
    }

    /// The Kafka addresses, separated by commas.
    pub fn bootstrap(&self) -> String {
        self.cluster.addresses().join(",")
    }

    /// A path in a scratch directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// No credentials.
    pub fn anonymous(&self) -> Access {
        self.anonymous.clone()
    }

    /// The user's [`password`].
    pub fn user(&self, name: &str) -> Access {
        self.anonymous().with_password(name, &password(name))
    }

    /// A new client certificate for the user.
    pub fn certificate(&self, name: &str) -> Access {
        let identity = self.authority.issue(name).unwrap();
        self.authority.access(Some(&identity)).unwrap()
    }

    #[track_caller]
    pub fn kafka(&self, broker: usize, access: &Access) -> kafka::Connection {
        kafka::Connection::open_as(&self.broker(broker).kafka_address(), access).unwrap()
    }

    #[track_caller]
    pub fn http(&self, broker: usize, access: &Access) -> http::Connection {
        http::Connection::open_as(&self.broker(broker).http_address(), access).unwrap()
    }

    /// Sends a request on a new connection. `Null` sends no body.
    #[track_caller]
    pub fn request(
        &self,
        broker: usize,
        access: &Access,
        method: &str,
        path: &str,
        body: &Value,
    ) -> http::Response {
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        self.http(broker, access)
            .request(method, path, body.as_bytes())
            .unwrap()
    }

    /// Sends a request that must succeed, retrying while the cluster is unavailable.
    #[track_caller]
    pub fn call(&self, user: &str, method: &str, path: &str, body: &Value) -> Value {
        let response = wait::for_value(path, || {
            let response =
                self.request(self.running().next()?, &self.user(user), method, path, body);
            (response.status != 503).then_some(response)
        });
        let body = response.json().unwrap_or_default();
        assert!(response.status < 300, "{method} {path} as {user}: {body}");
        body
    }

    /// Sends a `GET` that must succeed.
    #[track_caller]
    pub fn get(&self, user: &str, path: &str) -> Value {
        self.call(user, "GET", path, &Value::Null)
    }

    /// Sends a request that must succeed, as the operator. Does not wait for the other brokers.
    #[track_caller]
    pub fn change(&self, method: &str, path: &str, body: &Value) -> Value {
        self.call(OPERATOR, method, path, body)
    }

    /// Waits until a `GET` succeeds on every running broker with a body that satisfies `condition`.
    #[track_caller]
    pub fn wait_everywhere(&self, user: &str, path: &str, condition: impl Fn(&Value) -> bool) {
        for broker in self.running() {
            let observe = || {
                let response = self.request(broker, &self.user(user), "GET", path, &Value::Null);
                (response.status, response.json().unwrap_or_default())
            };
            wait::for_state(observe, |(status, body)| *status == 200 && condition(body));
        }
    }

    #[track_caller]
    pub fn create_tenant(&self, name: &str) {
        self.change("POST", "/v1/tenants", &json!({ "name": name }));
        self.wait_everywhere(OPERATOR, &format!("/v1/tenants/{name}"), |_| true);
    }

    /// Creates a user with the role `user`, `admin` or `operator`.
    #[track_caller]
    pub fn create_user(&self, tenant: &str, name: &str, role: &str) -> Access {
        let user =
            json!({ "name": name, "tenant": tenant, "role": role, "password": password(name) });
        self.change("POST", "/v1/users", &user);
        self.wait_everywhere(OPERATOR, &format!("/v1/users/{name}"), |_| true);
        self.user(name)
    }

    /// Creates a literal ACL, with the names of the HTTP API.
    #[track_caller]
    pub fn allow(
        &self,
        tenant: &str,
        user: &str,
        operation: &str,
        resource_type: &str,
        resource: &str,
    ) {
        let path = format!("/v1/tenants/{tenant}/acls");
        let acl = json!({
            "user": user, "operation": operation, "resource_type": resource_type,
            "resource": resource, "pattern_type": "literal", "host": "*", "permission": "allow",
        });
        self.change("POST", &path, &json!({ "acls": [acl] }));
        self.wait_everywhere(OPERATOR, &path, |list| {
            list["acls"].as_array().unwrap().contains(&acl)
        });
    }

    /// Changes the quotas named in a JSON object. `null` removes a quota.
    #[track_caller]
    pub fn set_quotas(&self, tenant: &str, quotas: &Value) {
        let path = format!("/v1/tenants/{tenant}/quotas");
        self.change("PATCH", &path, quotas);
        self.wait_everywhere(OPERATOR, &path, |current| {
            let mut changed = quotas.as_object().unwrap().iter();
            changed.all(|(name, limit)| current[name] == *limit)
        });
    }

    /// Creates a topic in the user's tenant and waits until its leaders serve requests.
    #[track_caller]
    pub fn create_topic(&self, user: &str, name: &str, partitions: usize) {
        self.call(
            user,
            "POST",
            "/v1/topics",
            &json!({ "name": name, "partitions": partitions }),
        );
        self.wait_everywhere(user, &format!("/v1/topics/{name}"), |topic| {
            (0..partitions).all(|index| topic["partition_states"][index]["high_watermark"].is_u64())
        });
    }

    /// The index of the broker that leads a partition.
    #[track_caller]
    pub fn leader(&self, user: &str, topic: &str, partition: usize) -> usize {
        let id = wait::for_value("the partition has a leader", || {
            let topic = self.get(user, &format!("/v1/topics/{topic}"));
            let replicas = topic["partition_states"][partition]["replicas"].as_array()?;
            replicas
                .iter()
                .find(|replica| replica["role"] == "leader")?["broker"]
                .as_u64()
        });
        id as usize - 1
    }

    /// The body of `GET /metrics`.
    pub fn metrics(&self, broker: usize) -> String {
        let response = self.request(
            broker,
            &self.user(OPERATOR),
            "GET",
            "/metrics",
            &Value::Null,
        );
        assert_eq!(response.status, 200);
        String::from_utf8(response.body).unwrap()
    }

    /// A counter, summed over the running brokers and all labels.
    pub fn counter(&self, name: &str) -> u64 {
        self.running()
            .map(|index| self.broker(index).counter(name).unwrap())
            .sum()
    }

    /// The log output of all brokers.
    pub fn logs(&self) -> String {
        let brokers = self.cluster.brokers.iter();
        brokers
            .map(|broker| fs::read_to_string(broker.log_path()).unwrap())
            .collect()
    }

    /// The path of a client profile with the user's [`password`].
    pub fn profile(&self, user: &str) -> PathBuf {
        let (bootstrap, password) = (self.bootstrap(), password(user));
        let mut text =
            format!("bootstrap = {bootstrap:?}\nuser = {user:?}\npassword = {password:?}\n");
        if self.anonymous.tls.is_some() {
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

fn write_secret(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}
