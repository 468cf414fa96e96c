//! The configuration of MirrorMaker 2 for a migration, and the topics that it cannot copy.

use std::collections::BTreeMap;
use std::path::Path;

use corelog_cli::shell;
use corelog_mirror::Selection;

use super::topics::Topic;
use super::{Cluster, Level, Migration};
use crate::command::declarations::is_replaceable;
use crate::failure::Failure;
use crate::secret::{PrivateFile, Secret};

/// The producer applies its limit before it compresses, so no setting of the source bounds the size that it needs. This is
/// close to the most that corelog accepts in a request, and in a batch after decompression.
const REQUEST_BYTES: u64 = 60 << 20;
/// The producer's default.
const BATCH_BYTES: u64 = 16 << 10;
const REPLICAS_MAX: usize = 3;

const FIXED_SETTINGS: &str = "\
# Keep the topic names, and skip aborted records.
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
old.consumer.isolation.level = read_committed
tasks.max = 2

# Write nothing to the old cluster.
offset-syncs.topic.location = target
emit.heartbeats.enabled = false

# Keep the ACLs and settings that `migrate check` has compared. MirrorMaker would reset the retention to the default.
sync.topic.acls.enabled = false
sync.topic.configs.enabled = false

# Translate group offsets every five seconds, as exactly as possible.
sync.group.offsets.enabled = true
sync.group.offsets.interval.seconds = 5
emit.checkpoints.interval.seconds = 5
refresh.groups.interval.seconds = 30
offset.lag.max = 0
new.offset.flush.interval.ms = 5000
";

/// What the topics of the source require of the copy.
pub struct MirrorMaker {
    batch_bytes: u64,
}

impl MirrorMaker {
    pub const fn new() -> Self {
        Self {
            batch_bytes: BATCH_BYTES,
        }
    }

    /// Adapts the configuration to a topic of the source, and reports what no configuration can copy.
    pub fn add_topic(&mut self, migration: &mut Migration, name: &str, topic: &Topic) {
        // The producer does not split a batch below its own batch size.
        let limit = topic.number("max.message.bytes").unwrap_or(u64::MAX);
        self.batch_bytes = self.batch_bytes.min(limit / 2);
        let subject = format!("topic {name}");
        let report = &mut migration.report;
        if let Some(reason) = exclusion(name) {
            let exclude = shell::option("exclude", name);
            let detail =
                format!("{reason}; pass {exclude}, and copy or rebuild the topic in another way");
            report.add(Level::Error, &subject, detail);
        } else if name.ends_with(".internal") || name.ends_with("-internal") {
            let detail = "only MirrorMaker 4.0 and later copies a topic with this suffix";
            report.add(Level::Warning, &subject, detail);
        }
        let age = "message.timestamp.before.max.ms";
        if !topic.has_append_time()
            && migration.settings.contains(age)
            && let Some(age_ms) = topic.number(age).filter(|age_ms| *age_ms < i64::MAX as u64)
        {
            let exclude = shell::option("exclude-setting", age);
            let detail = format!(
                "with {age}={age_ms}, the target refuses the copy of an older record; pass {exclude}, and set it after the switch"
            );
            report.add(Level::Warning, &subject, detail);
        }
    }

    /// Writes the configuration to `file`, or else says why it is needed.
    pub fn finish(&self, migration: &mut Migration, file: Option<&Path>) -> Result<(), Failure> {
        let Some(path) = file else {
            let detail = format!(
                "its defaults fail on large records, and skip some topics and groups; --write-mirror-maker FILE writes its \
                 configuration, with max.request.size={REQUEST_BYTES} and compression.type=gzip for the producer"
            );
            migration.report.add(Level::Info, "MirrorMaker", detail);
            return Ok(());
        };
        if !is_replaceable(path) {
            return Err(Failure::usage(format!(
                "{} is not a regular file, and the configuration may contain passwords; name another",
                path.display()
            )));
        }
        PrivateFile::stage(path, &self.properties(migration)?)?.commit()?;
        for (alias, cluster) in [("old", &migration.source), ("new", &migration.target)] {
            let profile = cluster.bootstrap.profile()?;
            if profile.has_login() && profile.user.is_none() {
                let detail = format!(
                    "cannot renew the token of a profile; add {alias}.sasl.jaas.config and {alias}.sasl.login.callback.handler.class \
                     for your identity provider"
                );
                migration.report.add(Level::Warning, "MirrorMaker", detail);
            }
        }
        let detail = format!("wrote its configuration to {}", path.display());
        migration.report.add(Level::Info, "MirrorMaker", detail);
        Ok(())
    }

    fn properties(&self, migration: &Migration) -> Result<String, Failure> {
        let mut text = "clusters = old, new\n".to_owned();
        text += &connection("old", &migration.source)?;
        text += &connection("new", &migration.target)?;
        text += "\n# The default exclusions would skip topics such as orders.replica, and the groups of Kafka Connect.\n";
        text += "old->new.enabled = true\n";
        text += &selection("topics", &migration.topics);
        text += &selection("groups", &migration.groups);
        text += "\n# The copy decompresses records, and must compress them again to fit max.message.bytes. Every client reads gzip.\n";
        for (name, value) in [
            ("compression.type", "gzip".to_owned()),
            ("max.request.size", REQUEST_BYTES.to_string()),
            ("buffer.memory", (REQUEST_BYTES + (4 << 20)).to_string()),
            ("batch.size", self.batch_bytes.to_string()),
        ] {
            text += &line(&format!("new.producer.{name}"), &value);
        }
        text += "\n";
        let brokers = migration.target.client.metadata().brokers().len();
        for topic in [
            "",
            "config.storage.",
            "offset.storage.",
            "status.storage.",
            "checkpoints.topic.",
            "heartbeats.topic.",
            "offset-syncs.topic.",
        ] {
            let factor = brokers.min(REPLICAS_MAX).to_string();
            text += &line(&format!("{topic}replication.factor"), &factor);
        }
        Ok(format!("{text}\n{FIXED_SETTINGS}"))
    }
}

/// Why MirrorMaker does not copy a topic under its name. These rules are in the code of its replication policy.
fn exclusion(name: &str) -> Option<&'static str> {
    if name.starts_with("__")
        || name.starts_with('.')
        || (name.starts_with("mm2") && name.ends_with(".internal"))
    {
        Some(
            "MirrorMaker takes this name for an internal one, and no setting makes it copy the topic",
        )
    } else if name.ends_with("heartbeats") && name != "heartbeats" {
        Some(
            "MirrorMaker takes this topic for one of its own, and would add a prefix to the name of the copy",
        )
    } else {
        None
    }
}

/// The addresses, TLS settings and credentials with which this command has reached a cluster.
fn connection(alias: &str, cluster: &Cluster) -> Result<String, Failure> {
    let profile = cluster.bootstrap.profile()?;
    let mut settings = vec![("bootstrap.servers", cluster.bootstrap.addresses()?)];
    let protocol = match (profile.has_login(), profile.uses_tls()) {
        (false, false) => "PLAINTEXT",
        (false, true) => "SSL",
        (true, false) => "SASL_PLAINTEXT",
        (true, true) => "SASL_SSL",
    };
    settings.push(("security.protocol", protocol.to_owned()));
    // MirrorMaker may run on a host that lacks these files.
    for (store, name, file) in [
        (
            "ssl.truststore.type",
            "ssl.truststore.certificates",
            &profile.ca_file,
        ),
        (
            "ssl.keystore.type",
            "ssl.keystore.certificate.chain",
            &profile.certificate_file,
        ),
        ("ssl.keystore.type", "ssl.keystore.key", &profile.key_file),
    ] {
        if let Some(path) = file {
            let pem = corelog_text::read_pem(path)
                .map_err(|error| Failure::io(path.display(), &error))?;
            settings.push((store, "PEM".to_owned()));
            settings.push((name, String::from_utf8_lossy(&pem).into_owned()));
        }
    }
    if let (Some(user), Some(Secret(password))) = (&profile.user, &profile.password) {
        let mechanism = profile.mechanism.as_deref().unwrap_or("SCRAM-SHA-256");
        let mechanism = mechanism.to_ascii_uppercase();
        let module = match mechanism.as_str() {
            "PLAIN" => "plain.PlainLoginModule",
            _ => "scram.ScramLoginModule",
        };
        let [user, password] =
            [user, password].map(|text| text.replace('\\', "\\\\").replace('"', "\\\""));
        let login = format!(
            "org.apache.kafka.common.security.{module} required username=\"{user}\" password=\"{password}\";"
        );
        settings.extend([("sasl.mechanism", mechanism), ("sasl.jaas.config", login)]);
    } else if profile.has_login() {
        settings.push(("sasl.mechanism", "OAUTHBEARER".to_owned()));
    }
    let settings = BTreeMap::from_iter(settings).into_iter();
    Ok(settings
        .map(|(name, value)| line(&format!("{alias}.{name}"), &value))
        .collect())
}

/// The lists of regular expressions that select the topics or the groups.
fn selection(kind: &str, selection: &Selection) -> String {
    let list = |names: &[String]| Vec::from_iter(names.iter().map(|name| pattern(name))).join(", ");
    let included = match &selection.included[..] {
        [] => ".*".to_owned(),
        names => list(names),
    };
    line(&format!("old->new.{kind}"), &included)
        + &line(
            &format!("old->new.{kind}.exclude"),
            &list(&selection.excluded),
        )
}

/// The regular expression for a name, or for a prefix that ends in `*`. It has no comma, which would split the list.
fn pattern(name: &str) -> String {
    let (literal, rest) = name
        .strip_suffix('*')
        .map_or((name, ""), |prefix| (prefix, ".*"));
    let escaped = literal.chars().map(|character| match character {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_' => character.to_string(),
        '.' => "[.]".to_owned(),
        _ => format!("\\x{{{:x}}}", u32::from(character)),
    });
    String::from_iter(escaped) + rest
}

/// A line of a properties file, which Java reads as ISO 8859-1.
fn line(name: &str, value: &str) -> String {
    let escaped = value.encode_utf16().map(|unit| match u8::try_from(unit) {
        Ok(b'\\') => "\\\\".to_owned(),
        Ok(b'\n') => "\\n".to_owned(),
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    });
    format!("{name} = {}\n", String::from_iter(escaped))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_matched_literally_and_replace_the_default_exclusions() {
        let mut names = Selection::default();
        let all = "old->new.groups = .*\nold->new.groups.exclude = \n";
        assert_eq!(selection("groups", &names), all);
        names.included = vec!["orders.eu".into(), "logs-*".into()];
        names.excluded = vec!["a,b".into()];
        assert_eq!(
            selection("groups", &names),
            "old->new.groups = orders[.]eu, logs-.*\nold->new.groups.exclude = a\\\\x{2c}b\n"
        );
    }

    #[test]
    fn topics_that_no_configuration_copies_are_known() {
        for name in ["__audit", ".hidden", "device-heartbeats"] {
            assert!(exclusion(name).is_some(), "{name}");
        }
        for name in ["orders.replica", "_schemas", "heartbeats"] {
            assert_eq!(exclusion(name), None, "{name}");
        }
    }
}
