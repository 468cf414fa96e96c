//! Says what keeps the expired segments of a topic, and how to release them.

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
        Obstacle::Unreadable => String::from(
            "retention cannot read the position of a group; check `corelog cluster health`",
        ),
    };
    format!("disk space is running out, and {cause}")
}
