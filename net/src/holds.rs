//! Says which group holds the data of a topic, and how to release it.

use corelog_engine::partition::hold::Obstacle;
use corelog_engine::shell::ShellCommand;

/// The command after which retention no longer waits for `group`. An operator names the group's `tenant`.
pub fn release_command(group: &str, tenant: Option<&str>) -> String {
    let command = ShellCommand::new("group settings").operand(group);
    let command = command
        .option("config", "corelog.retention.wait=false")
        .to_string();
    match tenant {
        Some(tenant) => format!("`{command}` as an administrator of tenant {tenant}"),
        None => format!("`{command}`"),
    }
}

/// What lets a topic accept publishes again when `group` has set aside too much.
pub fn set_aside_remedy(group: &str, tenant: Option<&str>) -> String {
    format!(
        "fix its workers and run `corelog group retry` or `corelog dlq redrive`, or give up its messages with {}",
        release_command(group, tenant)
    )
}

/// The message of a publish to the topic `refusing` that `obstacle` has caused to be refused.
pub fn explain_refusal(obstacle: &Obstacle, refusing: &str) -> String {
    let cause = match obstacle {
        Obstacle::Unfinished(group) => format!(
            "group {group} has not finished messages that are older than the topic's retention; let it catch up, or give them up with {}",
            release_command(group, None)
        ),
        Obstacle::DeadLetter { group, topic } => format!(
            "the topic has open dead letters of group {group} that are older than its retention; redrive them, or give them up with `{}`",
            ShellCommand::new("dlq discard")
                .operand(group)
                .option("topic", topic)
                .option("dead-letter-topic", refusing)
        ),
        Obstacle::SetAside(group) => format!(
            "the retries, waiting messages or dead letters of group {group} keep growing; {}",
            set_aside_remedy(group, None)
        ),
        Obstacle::Unreadable => String::from(
            "retention cannot read the position of a group; check `corelog cluster health`",
        ),
    };
    format!("disk space is running out, and {cause}")
}
