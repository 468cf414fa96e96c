//! Brokers that require authentication, with their tenants and users.

pub mod authentication;
pub mod authorization;
pub mod kafka_conformance;
pub mod shop;
pub mod tls;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::access::Access;
use corelog_harness::certificates::Authority;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::is_fully_replicated;
use corelog_harness::{http, kafka, wait};
use serde_json::{Value, json};

use crate::deployment::{Deployment, Issuer, SecuredSpec, TestBroker, TlsFiles};

/// The name of the first operator.
pub const OPERATOR: &str = "admin";

/// Describes a deployment. By default it requires authentication and does not use TLS.
pub struct Setup<D: Deployment> {
    has_zones: bool,
    has_tls: bool,
    cores: usize,
    issuer: Option<Issuer>,
    settings: D::Settings,
}

impl<D: Deployment> Setup<D> {
    /// One broker with two cores.
    pub fn standalone() -> Self {
        Self {
            has_zones: false,
            has_tls: false,
            cores: 2,
            issuer: None,
            settings: D::default_settings(),
        }
    }

    /// Three brokers with one core each.
    pub fn zones() -> Self {
        Self {
            has_zones: true,
            cores: 1,
            ..Self::standalone()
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

    /// Accepts the tokens whose keys are at the path or URL `jwks`.
    pub fn issuer(self, jwks: impl ToString, ca_file: Option<PathBuf>) -> Self {
        let jwks = jwks.to_string();
        Self {
            issuer: Some(Issuer { jwks, ca_file }),
            ..self
        }
    }

    /// Uses `directory` as the object store.
    pub fn object_store(self, directory: &Path) -> Self {
        let url = format!("file://{}", directory.display());
        self.configure(|settings| D::set_object_store(settings, url))
    }

    /// Changes other settings of the brokers.
    pub fn configure(mut self, change: impl FnOnce(&mut D::Settings)) -> Self {
        change(&mut self.settings);
        self
    }

    /// Starts the brokers and waits until the operator can log in to each.
    pub fn start(self) -> Secured<D> {
        let directory = Scratch::new("corelog-security").unwrap();
        let authority = Authority::new().unwrap();
        let password_file = directory.path().join("operator-password");
        write_secret(&password_file, &password(OPERATOR));
        let anonymous = if self.has_tls {
            authority.access(None).unwrap()
        } else {
            Access::default()
        };
        let spec = SecuredSpec {
            has_zones: self.has_zones,
            cores: self.cores,
            password_file,
            operator: anonymous
                .clone()
                .with_password(OPERATOR, &password(OPERATOR)),
            tls: self.has_tls.then(|| TlsFiles {
                identity: authority.issue("broker").unwrap(),
                ca_file: authority.ca_file(),
            }),
            issuer: self.issuer,
        };
        let secured = Secured {
            cluster: D::start_secured(spec, self.settings),
            authority,
            anonymous,
            directory,
        };
        secured.wait_everywhere(OPERATOR, "/v1/cluster", |status| {
            status["brokers"].as_array().unwrap().len() == secured.cluster.brokers().len()
        });
        wait::until("every partition is fully replicated", || {
            is_fully_replicated(&secured.get(OPERATOR, "/v1/cluster"))
        });
        secured
    }
}

/// Running brokers with an operator. The methods panic on failure, and those that create something
/// wait until every running broker has it.
pub struct Secured<D> {
    /// The brokers. The harness connects to them as the operator.
    pub cluster: D,
    /// The CA of brokers and clients.
    pub authority: Authority,
    anonymous: Access,
    directory: Scratch,
}

impl<D: Deployment> Secured<D> {
    pub fn broker(&self, index: usize) -> &D::Broker {
        &self.cluster.brokers()[index]
    }

    /// The indexes of the running brokers.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.cluster.brokers().len()).filter(|index| self.broker(*index).is_running())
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

    /// Follows the pages of a listing, and returns the names in each.
    pub fn pages(&self, user: &str, list: &str, field: &str, page_size: usize) -> Vec<Vec<String>> {
        let mut pages = Vec::new();
        let mut token = String::new();
        loop {
            let path = format!("/v1/{list}?page_size={page_size}{token}");
            let page = self.get(user, &path);
            let entries = page[list].as_array().unwrap().iter();
            let names = entries.map(|entry| entry[field].as_str().unwrap().to_owned());
            pages.push(names.collect());
            match page["next_page_token"].as_str() {
                Some(next) => token = format!("&page_token={next}"),
                None => return pages,
            }
        }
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
}

pub fn write_secret(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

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
