//! `dev --secure`: the certificates, operator and client settings of a development cluster.
//!
//! Invariants:
//! 1. The subdirectory `secure` is created atomically, and marks a data directory as secured.
//! 2. A restart keeps the CA and the credentials, and updates only addresses and paths.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use corelog_bench::StopRequest;
use corelog_bench::http::HttpAccess;
use corelog_bench::local_cluster::{PORTS_FILE, shell_quote};
use corelog_shard::{AuthenticationMode, TlsMode};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use serde::Serialize;

use crate::failure::Failure;
use crate::output::Output;
use crate::profile::Profile;
use crate::secret::{PrivateFile, Secret};
use crate::settings::SettingFlags;

const SECURE_DIRECTORY: &str = "secure";
const CA_FILE: &str = "ca.pem";
const CERTIFICATE_FILE: &str = "broker.pem";
const KEY_FILE: &str = "broker.key";
const PASSWORD_FILE: &str = "admin.password";
const OPERATOR: &str = "admin";
/// How long the brokers may take to create the operator.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
const LOGIN_INTERVAL: Duration = Duration::from_millis(100);

/// The security files of a data directory. The serialized fields are part of the startup summary.
#[derive(Debug, Serialize)]
pub struct DevSecurity {
    profile: PathBuf,
    ca_file: PathBuf,
    java_config: PathBuf,
    librdkafka_config: PathBuf,
    #[serde(skip)]
    directory: PathBuf,
    #[serde(skip)]
    password: Secret,
}

/// Fails if `dev --secure` has used this data directory, or the local cluster that contains it.
pub fn reject_secured(data_dir: &Path, remedy: &str) -> Result<(), Failure> {
    let cluster = data_dir
        .parent()
        .filter(|parent| parent.join(PORTS_FILE).exists());
    let marker = cluster.unwrap_or(data_dir).join(SECURE_DIRECTORY);
    if !marker.exists() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{} was secured by `corelog dev --secure`; {remedy}, or remove {} to serve it without authentication",
        data_dir.display(),
        marker.display()
    )))
}

impl DevSecurity {
    /// Loads the files of `data_dir`, generating them on the first start.
    pub fn open(data_dir: &Path) -> Result<Self, Failure> {
        let io_error =
            |error| Failure::io(format!("failed to secure {}", data_dir.display()), &error);
        let root = std::path::absolute(data_dir).map_err(io_error)?;
        let directory = root.join(SECURE_DIRECTORY);
        if !directory.exists() {
            let staging = directory.with_extension("tmp");
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&staging)
                .map_err(io_error)?;
            let files = generate_certificates().map_err(|error| {
                Failure::new(format!("failed to generate certificates: {error}"))
            })?;
            for (name, text) in files
                .into_iter()
                .chain([(PASSWORD_FILE, Secret::generate()?.0)])
            {
                PrivateFile::stage(&staging.join(name), &text)?.commit()?;
            }
            fs::rename(staging, &directory).map_err(io_error)?;
        }
        let (ca_file, profile) = (root.join(CA_FILE), root.join("admin.toml"));
        fs::write(
            &ca_file,
            fs::read(directory.join(CA_FILE)).map_err(io_error)?,
        )
        .map_err(io_error)?;
        // The profile has the current password if the initial one was changed.
        let saved = profile
            .exists()
            .then(|| Profile::read(&profile))
            .transpose()?;
        let password = match saved.and_then(|profile| profile.password) {
            Some(password) => password,
            None => Secret::from_file(&directory.join(PASSWORD_FILE))?,
        };
        PrivateFile::stage(&directory.join(PASSWORD_FILE), &password.0)?.commit()?;
        Ok(Self {
            profile,
            ca_file,
            java_config: root.join("admin.properties"),
            librdkafka_config: root.join("admin.librdkafka.conf"),
            directory,
            password,
        })
    }

    /// The settings of a standalone broker.
    pub fn settings(&self) -> SettingFlags {
        let file = |name| Some(self.directory.join(name));
        SettingFlags {
            authentication: Some(AuthenticationMode::Required),
            initial_operator_password_file: file(PASSWORD_FILE),
            tls: Some(TlsMode::Required),
            tls_certificate_file: file(CERTIFICATE_FILE),
            tls_key_file: file(KEY_FILE),
            tls_client_ca_file: file(CA_FILE),
            ..SettingFlags::default()
        }
    }

    /// The `serve` arguments of a cluster member.
    pub fn serve_arguments(&self) -> Vec<String> {
        let modes = ["authentication", "tls", "peer-tls"].map(|flag| format!("--{flag}=required"));
        let files = [
            ("initial-operator-password-file", PASSWORD_FILE),
            ("tls-certificate-file", CERTIFICATE_FILE),
            ("tls-key-file", KEY_FILE),
            ("tls-client-ca-file", CA_FILE),
            ("peer-tls-ca-file", CA_FILE),
        ];
        let files =
            files.map(|(flag, name)| format!("--{flag}={}", self.directory.join(name).display()));
        modes.into_iter().chain(files).collect()
    }

    fn operator(&self) -> Profile {
        self.profile_of(OPERATOR, &self.password)
    }

    /// The TLS settings and credentials of a user of this cluster.
    pub fn profile_of(&self, user: &str, password: &Secret) -> Profile {
        let cluster = Profile {
            ca_file: Some(self.ca_file.clone()),
            ..Profile::default()
        };
        cluster.for_user(user, password)
    }

    /// The operator's access to the HTTP API.
    pub fn http_access(&self) -> Result<HttpAccess, Failure> {
        self.operator().http_access()
    }

    /// Writes the operator's settings for the CLI, Java and librdkafka. Addresses are separated by
    /// commas.
    pub fn write_client_files(&self, kafka: &str, http: &str) -> Result<(), Failure> {
        let (ca_file, password) = (self.ca_file.display(), &self.password.0);
        let common = format!(
            "bootstrap.servers={kafka}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\n"
        );
        // The password is escaped once for JAAS and once for the properties format.
        let quoted = format!("{password:?}").replace('\\', r"\\");
        let java = format!(
            "{common}ssl.truststore.type=PEM\nssl.truststore.location={ca_file}\n\
             sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"{OPERATOR}\" password={quoted};\n"
        );
        let librdkafka = format!(
            "{common}ssl.ca.location={ca_file}\nsasl.username={OPERATOR}\nsasl.password={password}\n"
        );
        let profile = Profile {
            bootstrap: Some(kafka.into()),
            http: Some(http.into()),
            ..self.operator()
        };
        profile.stage(&self.profile)?.commit()?;
        PrivateFile::stage(&self.java_config, &java)?.commit()?;
        PrivateFile::stage(&self.librdkafka_config, &librdkafka)?.commit()
    }

    /// Waits until the operator can log in at this HTTP address, or prints a warning.
    pub fn wait_for_login(
        &self,
        http: &str,
        stop: &StopRequest,
        output: &Output,
    ) -> Result<(), Failure> {
        let (access, deadline) = (self.http_access()?, Instant::now() + LOGIN_TIMEOUT);
        let can_log_in = || access.is_ready(http) && access.probe(http, "/v1/whoami").is_some();
        while !stop.is_requested() && !can_log_in() {
            if Instant::now() > deadline {
                output.note(&format!(
                    "failed to log in as {OPERATOR}; if the password was changed, update it in {}",
                    self.profile.display()
                ));
                break;
            }
            std::thread::sleep(LOGIN_INTERVAL);
        }
        Ok(())
    }

    /// The instructions that follow the startup summary.
    pub fn instructions(&self) -> String {
        let [profile, ca_file, java, librdkafka] = [
            &self.profile,
            &self.ca_file,
            &self.java_config,
            &self.librdkafka_config,
        ]
        .map(|path| shell_quote(path.as_os_str()));
        format!(
            "\n\nTLS and authentication are required. In another terminal:\n  \
             export CORELOG_PROFILE={profile}\n  \
             corelog tenant create shop\n  \
             corelog user create alice --tenant shop --admin --write-profile alice.toml\n\n\
             In the console, sign in as {OPERATOR} with the password in that profile.\n\n\
             Kafka clients use SASL_SSL, SCRAM-SHA-256 and the CA {ca_file}. As the operator {OPERATOR}:\n  \
             kcat        -F {librdkafka}\n  \
             Java tools  --command-config {java}"
        )
    }
}

/// Returns the names and PEM contents of a CA and of a certificate for brokers on loopback.
fn generate_certificates() -> Result<[(&'static str, String); 4], rcgen::Error> {
    let mut ca = CertificateParams::default();
    ca.distinguished_name
        .push(DnType::CommonName, "corelog development CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;

    let mut broker = CertificateParams::new(["localhost", "127.0.0.1"].map(String::from))?;
    // librdkafka with older OpenSSL versions compares an IP address only with DNS names.
    broker
        .subject_alt_names
        .push(rcgen::SanType::DnsName("127.0.0.1".try_into()?));
    // The spaces make this an invalid user name, so the certificate cannot log in as a user.
    broker
        .distinguished_name
        .push(DnType::CommonName, "corelog development broker");
    broker.use_authority_key_identifier_extension = true;
    broker.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let key = KeyPair::generate()?;
    Ok([
        (CA_FILE, ca.pem()),
        ("ca.key", ca.key().serialize_pem()),
        (CERTIFICATE_FILE, broker.signed_by(&key, &ca)?.pem()),
        (KEY_FILE, key.serialize_pem()),
    ])
}
