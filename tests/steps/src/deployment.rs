//! What the steps need from a broker, whether it is a process or runs inside the test.

use std::io;
use std::path::PathBuf;

use corelog_harness::access::Access;
use corelog_harness::certificates::Identity;
use corelog_harness::{http, kafka};

/// A broker under test.
pub trait TestBroker: Sync {
    /// Starts a standalone broker with two cores, and waits until it is ready.
    fn start_default() -> Self;

    /// `host:port` of the Kafka listener.
    fn kafka_address(&self) -> String;

    /// `host:port` of the HTTP listener.
    fn http_address(&self) -> String;

    /// How the test connects unless it acts as a particular user.
    fn access(&self) -> &Access;

    fn data_directory(&self) -> PathBuf;

    fn is_running(&self) -> bool;

    fn http(&self) -> io::Result<http::Connection> {
        http::Connection::open_as(&self.http_address(), self.access())
    }

    fn kafka(&self) -> io::Result<kafka::Connection> {
        kafka::Connection::open_as(&self.kafka_address(), self.access())
    }

    /// See [`http::Connection::counter`].
    fn counter(&self, name: &str) -> io::Result<u64> {
        self.http()?.counter(name)
    }
}

/// A standalone broker, or three brokers in three zones. The constructors wait until all are ready.
pub trait Deployment: Sync {
    type Broker: TestBroker;
    /// The settings of each broker, in the form in which this kind of deployment takes them.
    type Settings: Clone;

    fn default_settings() -> Self::Settings;

    fn set_object_store(settings: &mut Self::Settings, url: String);

    /// Starts one broker with two cores.
    fn start_standalone() -> Self;

    /// Starts three brokers with one core each.
    fn start_zones() -> Self;

    /// Starts brokers that require authentication.
    fn start_secured(spec: SecuredSpec, settings: Self::Settings) -> Self;

    /// The brokers. Index `n` holds broker ID `n + 1`.
    fn brokers(&self) -> &[Self::Broker];

    /// The Kafka bootstrap addresses.
    fn addresses(&self) -> Vec<String> {
        self.brokers()
            .iter()
            .map(TestBroker::kafka_address)
            .collect()
    }
}

/// The shape and the secrets of a deployment that requires authentication.
pub struct SecuredSpec {
    pub has_zones: bool,
    /// The cores of each broker.
    pub cores: usize,
    /// The password of the first operator.
    pub password_file: PathBuf,
    /// How that operator connects.
    pub operator: Access,
    /// Requires TLS from clients and between brokers.
    pub tls: Option<TlsFiles>,
    /// Accepts bearer tokens.
    pub issuer: Option<Issuer>,
}

/// The certificate of the brokers, and the CA of brokers and clients.
pub struct TlsFiles {
    pub identity: Identity,
    pub ca_file: PathBuf,
}

/// Where the brokers get the keys of [`corelog_harness::issuer`].
#[derive(Clone)]
pub struct Issuer {
    /// A path or an HTTPS URL.
    pub jwks: String,
    /// The CA of that URL.
    pub ca_file: Option<PathBuf>,
}
