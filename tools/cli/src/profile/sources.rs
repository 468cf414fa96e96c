//! Chooses among the sources of a connection: the command line, the environment and the current profile.
//!
//! Invariants:
//! 1. The first of them that has addresses decides the cluster. `--profile` is part of the command line, and
//!    `CORELOG_PROFILE` part of the environment.
//! 2. A source that has the addresses of another cluster contributes nothing, and so never its credentials.
//! 3. A password that is stored with a user name is never combined with another one.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::Profile;
use crate::addresses::{HTTP_PORT, KAFKA_PORT, parse_addresses};
use crate::failure::Failure;
use crate::named_profiles;
use crate::secret::Secret;

/// Returns the value of an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

impl Profile {
    /// Completes the flags in `self` from the other sources.
    pub fn resolve(self) -> Result<Self, Failure> {
        let mut profile = self.combine(&|name| env::var_os(name))?;
        // A saved copy of the profile must name its cluster.
        if !profile.has_addresses() {
            profile.bootstrap = Some(super::DEFAULT_BOOTSTRAP.into());
        }
        profile.load_secrets()
    }

    fn combine(mut self, environment: Environment<'_>) -> Result<Self, Failure> {
        let variables = Self::from_variables(environment)?;
        self.check_source("the command line")?;
        variables.check_source("the environment")?;
        let selection = environment("CORELOG_PROFILE");
        let selected = selection.as_ref().filter(|name| !name.is_empty());

        if let Some(path) = self.path.take() {
            let command_line = self.overriding(Self::read(&path)?);
            if !command_line.has_addresses() && variables.has_addresses() {
                return Err(Failure::usage(format!(
                    "profile {} has no addresses, and the environment names {}; pass --bootstrap, or add `bootstrap` to the profile",
                    path.display(),
                    variables.describe()
                )));
            }
            // Next to CORELOG_PROFILE, the variables belong to that profile.
            if selected.is_some() || command_line.is_other_cluster(&variables) {
                return Ok(command_line);
            }
            return Ok(command_line.overriding(variables));
        }

        if self.is_other_cluster(&variables) {
            return Ok(self);
        }
        let given = self.clone().overriding(variables);
        let file = match selected {
            Some(name) => Self::read(Path::new(name))?,
            // An empty CORELOG_PROFILE selects no profile.
            None if selection.is_some() || given.has_addresses() => return Ok(given),
            None => match named_profiles::current()? {
                Some(name) => Self::read(Path::new(&name))?,
                None => return Ok(given),
            },
        };
        if !given.is_other_cluster(&file) {
            Ok(given.overriding(file))
        } else if self.has_addresses() {
            Ok(self)
        } else {
            Err(Failure::usage(format!(
                "CORELOG_PROFILE names {}, but {} names {}; unset one of them, or choose with --profile or --bootstrap",
                file.describe(),
                if given.bootstrap.is_some() {
                    "CORELOG_BOOTSTRAP"
                } else {
                    "CORELOG_HTTP"
                },
                given.describe()
            )))
        }
    }

    fn from_variables(environment: Environment<'_>) -> Result<Self, Failure> {
        let variable = |name| environment(name).filter(|value| !value.is_empty());
        let path = |name| variable(name).map(PathBuf::from);
        let text = |name| {
            let text = variable(name).map(OsString::into_string).transpose();
            text.map_err(|_| Failure::usage(format!("{name} is not valid UTF-8")))
        };
        let tls = text("CORELOG_CLIENT_TLS")?.map(|text| {
            text.parse().map_err(|_| {
                Failure::usage(format!(
                    "CORELOG_CLIENT_TLS is {text}; expected true or false"
                ))
            })
        });
        Ok(Self {
            path: None,
            bootstrap: text("CORELOG_BOOTSTRAP")?,
            http: text("CORELOG_HTTP")?,
            tls: tls.transpose()?,
            ca_file: path("CORELOG_CA_FILE"),
            certificate_file: path("CORELOG_CERTIFICATE_FILE"),
            key_file: path("CORELOG_KEY_FILE"),
            user: text("CORELOG_USER")?,
            password: text("CORELOG_PASSWORD")?.map(Secret),
            password_file: path("CORELOG_PASSWORD_FILE"),
            mechanism: text("CORELOG_MECHANISM")?,
            token: text("CORELOG_TOKEN")?.map(Secret),
            token_file: path("CORELOG_TOKEN_FILE"),
        })
    }

    fn has_addresses(&self) -> bool {
        self.bootstrap.is_some() || self.http.is_some()
    }

    /// Whether both have addresses, and nothing shows that they belong to the same cluster.
    fn is_other_cluster(&self, other: &Self) -> bool {
        // `None` unless both have this kind of address.
        let overlap = |ours: &Option<String>, theirs: &Option<String>, port| {
            let [ours, theirs] = [ours.as_ref()?, theirs.as_ref()?]
                .map(|list| parse_addresses("", list, port).unwrap_or_default());
            Some(ours.iter().any(|address| theirs.contains(address)))
        };
        let overlaps = [
            overlap(&self.bootstrap, &other.bootstrap, KAFKA_PORT),
            overlap(&self.http, &other.http, HTTP_PORT),
        ];
        let is_same = overlaps.contains(&Some(true)) && !overlaps.contains(&Some(false));
        self.has_addresses() && other.has_addresses() && !is_same
    }

    /// Fills the gaps from a source of lower precedence.
    fn overriding(mut self, mut lower: Self) -> Self {
        let implies_tls = self.uses_tls();
        if self.tls == Some(false) {
            (lower.ca_file, lower.certificate_file, lower.key_file) = (None, None, None);
        }
        let is_other_identity = match &self.user {
            Some(_) => lower.user.is_some() && self.user != lower.user,
            None => self.has_token() || self.certificate_file.is_some(),
        };
        if !is_other_identity {
            if self.password.is_none() && self.password_file.is_none() {
                self.password = lower.password;
                self.password_file = lower.password_file;
            }
            if self.user.is_none() {
                self.user = lower.user;
                self.token = lower.token;
                self.token_file = lower.token_file;
            }
        }
        if self.user.is_some() || !is_other_identity {
            self.mechanism = self.mechanism.or(lower.mechanism);
        }
        if !self.has_addresses() {
            self.path = self.path.or(lower.path);
        }
        // The HTTP addresses of given brokers are discovered, because the others could lead to another cluster.
        if self.bootstrap.is_none() {
            self.bootstrap = lower.bootstrap;
            self.http = self.http.or(lower.http);
        }
        Self {
            tls: self.tls.or(implies_tls.then_some(true)).or(lower.tls),
            ca_file: self.ca_file.or(lower.ca_file),
            certificate_file: self.certificate_file.or(lower.certificate_file),
            key_file: self.key_file.or(lower.key_file),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::Parser;

    use super::*;
    use crate::http_client::ConnectionArguments;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        connection: ConnectionArguments,
    }

    /// Resolves words such as `USER=a -b host`, and returns the Kafka and HTTP addresses and the login.
    fn resolve(directory: &Path, line: &str) -> String {
        let line = line.replace('@', &format!("{}/", directory.display()));
        let (variables, flags): (Vec<_>, Vec<_>) =
            line.split(' ').partition(|word| word.contains('='));
        let environment = |name: &str| {
            let prefix = format!("{}=", name.trim_start_matches("CORELOG_"));
            let value = variables.iter().find_map(|word| word.strip_prefix(&prefix));
            // The current profile of whoever runs the test must not apply.
            value
                .or((name == "CORELOG_PROFILE").then_some(""))
                .map(OsString::from)
        };
        let CommandLine { connection } =
            CommandLine::parse_from(["corelog"].into_iter().chain(flags));
        match connection.bootstrap().given().combine(&environment) {
            Ok(profile) => {
                let secret = profile.password.or(profile.token).map(|Secret(text)| text);
                let fields = [profile.bootstrap, profile.http, profile.user, secret];
                fields.map(|field| field.unwrap_or("-".into())).join(" ")
            }
            Err(failure) => failure.message,
        }
    }

    #[test]
    fn credentials_stay_with_the_addresses_of_their_source() {
        let directory = env::temp_dir().join(format!("corelog-sources-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        for (name, text) in [
            (
                "prod",
                "bootstrap = 'p1,p2'\nuser = 'admin'\npassword = 'stored'",
            ),
            ("staging", "bootstrap = 's1'"),
            ("alice", "user = 'alice'"),
        ] {
            fs::write(directory.join(name), text).unwrap();
        }
        let results = [
            // The command line wins as a whole.
            (
                "BOOTSTRAP=p1 HTTP=p1 USER=a PASSWORD=x --profile @staging",
                "s1 - - -",
            ),
            ("HTTP=p1 TOKEN=x --profile @staging", "s1 - - -"),
            (
                "PROFILE=@prod USER=a PASSWORD=x --profile @staging",
                "s1 - - -",
            ),
            ("USER=a PASSWORD=x --profile @prod", "p1,p2 - admin stored"),
            ("BOOTSTRAP=p1 HTTP=p1 USER=a PASSWORD=x -b s1", "s1 - - -"),
            ("BOOTSTRAP=p1 USER=a PASSWORD=x --http s1", "- s1 - -"),
            ("PROFILE=@prod -b s1", "s1 - - -"),
            ("PROFILE=@prod PASSWORD=x --http p1", "- p1 - -"),
            ("--profile @prod -b tunnel", "tunnel - admin stored"),
            // Settings without addresses, or for the same cluster, are combined.
            ("USER=a PASSWORD=x -b s1", "s1 - a x"),
            ("PROFILE=@prod -b p2:9092", "p2:9092 - admin stored"),
            ("PROFILE=@prod BOOTSTRAP=p1 HTTP=p1", "p1 p1 admin stored"),
            ("PROFILE=@prod PASSWORD=x --auth-user bob", "p1,p2 - bob x"),
            ("PROFILE=@prod --auth-user bob", "p1,p2 - bob -"),
            ("PROFILE=@alice BOOTSTRAP=s1 PASSWORD=x", "s1 - alice x"),
            // Only one of the two values could apply.
            (
                "USER=a PASSWORD=x PASSWORD_FILE=f",
                "environment has both a password and",
            ),
            ("TOKEN=x TOKEN_FILE=f", "environment has both a token and"),
            (
                "CLIENT_TLS=false CA_FILE=f",
                "environment has both tls=false and",
            ),
            // Nothing shows which cluster is meant.
            (
                "PROFILE=@staging BOOTSTRAP=p1",
                "but CORELOG_BOOTSTRAP names p1;",
            ),
            ("PROFILE=@staging HTTP=p1", "but CORELOG_HTTP names p1;"),
            ("BOOTSTRAP=p1 --profile @alice", "has no addresses"),
        ]
        .map(|(line, expected)| (line, expected, resolve(&directory, line)));
        fs::remove_dir_all(&directory).unwrap();
        for (line, expected, result) in results {
            assert!(result.contains(expected), "{line}: {result}");
        }
    }

    #[test]
    fn certificate_flag_overrides_a_plaintext_profile() {
        let flags = Profile {
            certificate_file: Some("alice.pem".into()),
            ..Profile::default()
        };
        let file = Profile {
            tls: Some(false),
            ..Profile::default()
        };
        assert!(flags.overriding(file).uses_tls());
    }
}
