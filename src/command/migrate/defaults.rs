//! The defaults of corelog that an application from Kafka does not expect.

use corelog_mirror::Selection;

use super::commands::Commands;
use super::topics::{Resource, read_settings};
use super::{Level, Migration};

/// Reports them if the target is corelog.
pub async fn report(migration: &mut Migration) {
    if matches!(migration.commands, Commands::Kafka { .. }) {
        return;
    }
    let settings = migration.commands.configure("group settings");
    for (difference, setting) in [
        (
            "starts at the earliest message, and in Kafka at the latest",
            "share.auto.offset.reset=latest",
        ),
        (
            "reads only committed records, and in Kafka also aborted ones",
            "share.isolation.level=read_uncommitted",
        ),
    ] {
        let detail = format!(
            "a new share group {difference}; for Kafka's behavior, set {setting} with `{settings}`"
        );
        migration.report.add(Level::Warning, "defaults", detail);
    }
    if !is_known_to_create_topics(migration).await {
        let detail = format!(
            "unlike Kafka, corelog creates no topic on first use; create those of new producers, Connect sources and the output of \
             Kafka Streams beforehand, or set auto_create_topics=true with `{}`",
            migration.commands.configure("cluster config set")
        );
        migration.report.add(Level::Warning, "defaults", detail);
    }
}

/// False also if the user may not read the target's settings, as a tenant's admin.
async fn is_known_to_create_topics(migration: &mut Migration) -> bool {
    let client = &mut migration.target.client;
    let Some(broker) = client
        .metadata()
        .brokers()
        .keys()
        .next()
        .map(ToString::to_string)
    else {
        return false;
    };
    let settings = read_settings(client, Resource::Broker, &broker, &Selection::default()).await;
    settings.is_ok_and(|settings| {
        settings
            .get("auto.create.topics.enable")
            .is_some_and(|setting| setting.value == "true")
    })
}
