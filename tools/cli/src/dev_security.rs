//! `dev --secure`: the settings of a secured development cluster and of its operator's clients. A
//! restart updates only their addresses and paths.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use corelog_base::shell::quote;
use corelog_client::admin::AdminSettings;
use corelog_cluster::security::SecurityFiles;
use corelog_tools::StopRequest;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::Output;
use crate::profile::Profile;
use crate::secret::{PrivateFile, Secret};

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
    files: SecurityFiles,
    #[serde(skip)]
    password: Secret,
}

/// Fails if `dev --secure` has used this data directory, or the local cluster that contains it.
pub fn reject_secured(data_dir: &Path, remedy: &str) -> Result<(), Failure> {
    let Some(marker) = SecurityFiles::find_marker(data_dir) else {
        return Ok(());
    };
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
        let files = SecurityFiles::open(data_dir)?;
        let ca_file = root.join("ca.pem");
        let profile = root.join("admin.toml");
        fs::write(&ca_file, fs::read(&files.ca).map_err(io_error)?).map_err(io_error)?;
        // The profile has the current password if the initial one was changed.
        let saved = profile
            .exists()
            .then(|| Profile::read(&profile))
            .transpose()?;
        let password = match saved.and_then(|profile| profile.password) {
            Some(password) => password,
            None => Secret::from_file(&files.password)?,
        };
        PrivateFile::stage(&files.password, &password.0)?.commit()?;
        Ok(Self {
            profile,
            ca_file,
            java_config: root.join("admin.properties"),
            librdkafka_config: root.join("admin.librdkafka.conf"),
            files,
            password,
        })
    }

    /// The certificates and the password file of the brokers.
    pub fn files(&self) -> &SecurityFiles {
        &self.files
    }

    /// The `serve` arguments of a cluster member.
    pub fn serve_arguments(&self) -> Vec<String> {
        self.files.serve_arguments()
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
    pub fn admin_settings(&self) -> Result<AdminSettings, Failure> {
        self.operator().admin_settings()
    }

    /// Writes the operator's settings for the CLI, Java and librdkafka. Addresses are separated by
    /// commas.
    pub fn write_client_files(&self, kafka: &str, http: &str) -> Result<(), Failure> {
        let ca_file = self.ca_file.display();
        let password = &self.password.0;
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
        let settings = self.admin_settings()?;
        let deadline = Instant::now() + LOGIN_TIMEOUT;
        while !stop.is_requested() && !corelog_cluster::accepts_login(&settings, http) {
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
        .map(|path| quote(path.display()));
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
