//! `consume --exec`: runs a shell command for one message.

pub mod guard;
mod process_tree;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use std::time::Duration;

use corelog_client::core::{Message, Nack};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStderr, Command};
use tokio::time::timeout;

use self::guard::Guarded;
use super::retry_after;
use crate::command::spool::Spool;
use crate::output::Output;
use crate::units::format_duration_ms;

/// The exit status for a permanent failure: `EX_DATAERR` in sysexits.h.
const STATUS_PERMANENT: i32 = 65;
/// The exit status that hands the message back: `EX_TEMPFAIL` in sysexits.h.
const STATUS_RETURN: i32 = 75;
/// This many bytes from the end of standard error become the error text.
const ERROR_BYTES_MAX: usize = 1_000;
/// Longer values are omitted from the environment, whose size the kernel limits.
const VARIABLE_BYTES_MAX: usize = 32 << 10;
/// How long standard error is read after the exit. A background process may keep it open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `script` and converts its exit status to a settlement. Dropping the future kills the command.
/// `spool` replaces the message's value.
pub async fn run(
    script: &str,
    group: &str,
    message: &Message,
    spool: Option<Spool>,
    delay_ms_max: u64,
    output: &Output,
) -> io::Result<Result<(), Nack>> {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", script])
        .stdin(spool.map_or_else(Stdio::piped, |spool| spool.file.into()))
        .stderr(Stdio::piped());
    set_variables(&mut command, group, message);
    let mut guarded = Guarded::spawn(&mut command)?;
    let child = &mut guarded.child;
    let stdin = child.stdin.take();
    let stderr = child.stderr.take();
    let mut tail = Vec::new();
    let write = async {
        if let Some(mut stdin) = stdin {
            // The command need not read its input.
            let _ = stdin
                .write_all(message.value.as_deref().unwrap_or_default())
                .await;
        }
    };
    {
        let mut pipes =
            std::pin::pin!(async { tokio::join!(write, forward_stderr(stderr, &mut tail)) });
        tokio::select! {
            _ = &mut pipes => {}
            _ = child.wait() => { let _ = timeout(DRAIN_TIMEOUT, pipes).await; }
        }
    }
    let status = child.wait().await?;
    drop(guarded);
    if status.success() {
        return Ok(Ok(()));
    }
    let Message {
        topic,
        partition,
        offset,
        attempt,
        ..
    } = message;
    if status.code() == Some(STATUS_RETURN) {
        let delay_ms = return_delay_ms(&String::from_utf8_lossy(&tail), delay_ms_max);
        output.note(&format!(
            "{topic}/{partition} offset {offset}: handed back for {} ({status})",
            format_duration_ms(delay_ms)
        ));
        return Ok(Err(Nack::unprocessed().with_delay_ms(delay_ms)));
    }
    output.note(&format!(
        "{topic}/{partition} offset {offset}: attempt {attempt} failed ({status})"
    ));
    let error = match String::from_utf8_lossy(&tail).trim() {
        "" => status.to_string(),
        text => text.to_owned(),
    };
    Ok(Err(match status.code() {
        Some(STATUS_PERMANENT) => Nack::permanent(error),
        _ => Nack::transient(error),
    }))
}

/// The delay of the last `Retry-After` line in the end of standard error, or else the shortest one.
fn return_delay_ms(tail: &str, delay_ms_max: u64) -> u64 {
    let mut fields = tail.lines().filter_map(|line| line.split_once(':'));
    fields
        .rfind(|(name, _)| name.eq_ignore_ascii_case("retry-after"))
        .and_then(|(_, value)| retry_after::delay_ms(value, delay_ms_max))
        .unwrap_or(retry_after::DELAY_MS_MIN.min(delay_ms_max))
}

fn set_variables(command: &mut Command, group: &str, message: &Message) {
    let text = |value: &dyn ToString| Some(value.to_string().into_bytes());
    let version = message
        .version()
        .map(|version| format!("{}:{}", version.epoch, version.offset));
    for (name, value) in [
        ("CORELOG_GROUP", text(&group)),
        ("CORELOG_TOPIC", text(&message.topic)),
        ("CORELOG_PARTITION", text(&message.partition)),
        ("CORELOG_OFFSET", text(&message.offset)),
        ("CORELOG_TIMESTAMP_MS", text(&message.timestamp_ms)),
        ("CORELOG_KEY", message.key.as_deref().map(Vec::from)),
        ("CORELOG_MESSAGE_ID", text(&message.id())),
        ("CORELOG_ATTEMPT", text(&message.attempt)),
        ("CORELOG_FIRST_SEEN_MS", text(&message.first_seen_ms)),
        ("CORELOG_LAST_ERROR", message.last_error().map(Vec::from)),
        ("CORELOG_MESSAGE_VERSION", version.map(Vec::from)),
    ] {
        match value.filter(|value| value.len() <= VARIABLE_BYTES_MAX && !value.contains(&0)) {
            Some(value) => command.env(name, OsStr::from_bytes(&value)),
            None => command.env_remove(name),
        };
    }
}

/// Copies the command's standard error to that of this process, and keeps its end in `tail`.
async fn forward_stderr(pipe: Option<ChildStderr>, tail: &mut Vec<u8>) {
    let Some(mut pipe) = pipe else { return };
    let mut chunk = vec![0; 16 << 10];
    let mut stderr = tokio::io::stderr();
    while let Ok(length @ 1..) = pipe.read(&mut chunk).await {
        tail.extend_from_slice(&chunk[..length]);
        tail.drain(..tail.len().saturating_sub(ERROR_BYTES_MAX));
        let _ = stderr.write_all(&chunk[..length]).await;
        let _ = stderr.flush().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_retry_after_line_chooses_the_delay() {
        for (tail, expected) in [
            ("", 1_000),
            ("Retry-After: soon\n", 1_000),
            ("Retry-After: 5\nretry-after:7\r\nserver: busy\n", 7_000),
            ("Retry-After: 86400", 60_000),
        ] {
            assert_eq!(return_delay_ms(tail, 60_000), expected, "{tail}");
        }
    }
}
