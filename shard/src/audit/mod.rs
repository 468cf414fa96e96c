//! The audit log: one JSON line per administrative action, denial and failed authentication.
//! `docs/authorization.md` describes the format.
//!
//! Invariants:
//! 1. Recording an entry never blocks a core. An entry that cannot be queued or written is counted.
//! 2. Administrative actions have their own queue, thread and files, so denials cannot displace them.
//! 3. Every value is truncated and escaped, so a client can neither forge an entry nor make one
//!    arbitrarily large.
//! 4. One tenant cannot rotate the log of actions: its entries above [`TENANT_BYTES_MAX`] per file are
//!    written to an overflow log. Operators are exempt, and half of the queue is reserved for them.

mod file;
mod location;

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_engine::ids::{BrokerId, TenantId};
use corelog_engine::tenant::{Action, ActionDescription, Principal};
use corelog_runtime::channel::{Receiver, Sender, bounded};
use corelog_runtime::clock;

use self::location::Locations;

/// Size at which a file is rotated, in bytes.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The share of one tenant in a file of actions, in bytes.
const TENANT_BYTES_MAX: u64 = FILE_BYTES_MAX / 8;

/// The initial capacity of an entry, in bytes.
const TYPICAL_LINE_BYTES: usize = 256;

/// The name and the limits of one of the two logs.
#[derive(Debug)]
struct Kind {
    name: &'static str,
    queued_entries_max: usize,
    value_bytes_max: usize,
    /// The pause after each write. Together with the queue, it bounds the load on the disk.
    pause: Duration,
}

const ADMIN: Kind = Kind {
    name: "admin",
    queued_entries_max: 8_192,
    value_bytes_max: 2_048,
    pause: Duration::from_millis(10),
};

const DENIED: Kind = Kind {
    name: "denied",
    queued_entries_max: 1_024,
    value_bytes_max: 256,
    pause: Duration::from_millis(100),
};

#[derive(Debug)]
enum Message {
    /// A line, and the tenant whose share it counts against.
    Entry(String, Option<TenantId>),
    Stop,
}

/// The queue of one log.
#[derive(Clone, Debug)]
struct Queue {
    kind: &'static Kind,
    broker: BrokerId,
    sender: Sender<Message>,
    dropped: Arc<AtomicU64>,
}

impl Queue {
    fn new(kind: &'static Kind, broker: BrokerId) -> (Self, Receiver<Message>) {
        let (sender, receiver) = bounded(kind.queued_entries_max);
        let dropped = Arc::default();
        (
            Self {
                kind,
                broker,
                sender,
                dropped,
            },
            receiver,
        )
    }

    fn push(&self, tenant: Option<TenantId>, event: &str, fields: &[(&str, &dyn Display)]) {
        let queued_max = self.kind.queued_entries_max / if tenant.is_some() { 2 } else { 1 };
        // The first check avoids formatting entries during a flood.
        if self.sender.len() >= queued_max
            || self
                .sender
                .try_send(Message::Entry(self.format(event, fields), tenant))
                .is_err()
        {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn format(&self, event: &str, fields: &[(&str, &dyn Display)]) -> String {
        let time_ms = clock::wall().0;
        let broker = self.broker;
        // One request can cause thousands of entries, so the buffers rarely grow.
        let mut line = String::with_capacity(TYPICAL_LINE_BYTES);
        let mut buffer = BoundedText {
            text: String::with_capacity(TYPICAL_LINE_BYTES / 4),
            bytes_max: self.kind.value_bytes_max,
        };
        let _ = write!(
            line,
            r#"{{"time_ms":{time_ms},"broker":{broker},"event":"{event}""#
        );
        for (name, value) in fields {
            buffer.text.clear();
            if write!(buffer, "{value}").is_err() {
                buffer.text += "...";
            }
            if !buffer.text.is_empty() {
                let text = serde_json::Value::from(buffer.text.as_str());
                let _ = write!(line, r#","{name}":{text}"#);
            }
        }
        line + "}\n"
    }

    /// Returns whether the lines started a new file.
    fn write(&self, locations: &Locations, name: &'static str, lines: &[String]) -> bool {
        if lines.is_empty() {
            return false;
        }
        locations
            .append(name, FILE_BYTES_MAX, &lines.concat())
            .unwrap_or_else(|error| {
                let log = self.kind.name;
                let entries = lines.len() as u64;
                self.dropped.fetch_add(entries, Ordering::Relaxed);
                tracing::warn!(log, entries, %error, "failed to write to the audit log");
                false
            })
    }

    /// Writes entries in batches until the log is stopped.
    fn drain(&self, receiver: &Receiver<Message>, locations: &Locations) {
        let mut shares: BTreeMap<TenantId, u64> = BTreeMap::new();
        while let Ok(first) = receiver.recv_blocking() {
            let queued = std::iter::from_fn(|| receiver.try_recv().ok().flatten());
            let mut lines = Vec::new();
            let mut excess = Vec::new();
            let mut is_stopping = false;
            for message in [first]
                .into_iter()
                .chain(queued)
                .take(self.kind.queued_entries_max)
            {
                match message {
                    Message::Entry(line, None) => lines.push(line),
                    Message::Entry(line, Some(tenant)) => match shares.entry(tenant).or_default() {
                        used if *used < TENANT_BYTES_MAX => {
                            *used += line.len() as u64;
                            lines.push(line);
                        }
                        _ => excess.push(line),
                    },
                    Message::Stop => is_stopping = true,
                }
            }
            if self.write(locations, self.kind.name, &lines) {
                shares.clear();
            }
            self.write(locations, "overflow", &excess);
            if is_stopping {
                return;
            }
            thread::sleep(self.kind.pause);
        }
    }
}

/// A buffer that fails the formatting once it is full.
struct BoundedText {
    text: String,
    bytes_max: usize,
}

impl Write for BoundedText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            if self.text.len() + character.len_utf8() > self.bytes_max {
                return Err(fmt::Error);
            }
            self.text.push(character);
        }
        Ok(())
    }
}

/// Records audit entries from any thread of a broker.
#[derive(Clone, Debug)]
pub struct AuditLog {
    admin: Queue,
    denied: Queue,
}

/// The threads that write the audit log. Dropping them writes the queued entries.
#[derive(Debug)]
pub struct AuditWriters(Vec<(Sender<Message>, JoinHandle<()>)>);

impl Drop for AuditWriters {
    fn drop(&mut self) {
        for (sender, thread) in self.0.drain(..) {
            let _ = futures_lite::future::block_on(sender.send(Message::Stop));
            let _ = thread.join();
        }
    }
}

impl AuditLog {
    /// Starts the writers. `directories` returns one for each working drive, which is created with its first entry.
    pub fn start(
        directories: impl Fn() -> Vec<PathBuf> + Send + Sync + 'static,
        broker: BrokerId,
    ) -> io::Result<(Self, AuditWriters)> {
        let locations = Locations(Arc::new(directories));
        let mut writers = AuditWriters(Vec::new());
        let mut start = |kind: &'static Kind| {
            let (queue, receiver) = Queue::new(kind, broker);
            let writer = queue.clone();
            let locations = locations.clone();
            let thread = thread::Builder::new().name(format!("audit-{}", kind.name));
            let thread = thread.spawn(move || writer.drain(&receiver, &locations))?;
            writers.0.push((queue.sender.clone(), thread));
            io::Result::Ok(queue)
        };
        let admin = start(&ADMIN)?;
        let denied = start(&DENIED)?;
        Ok((Self { admin, denied }, writers))
    }

    /// Records an authorized change. `outcome` is `success`, `unknown` or the label of an error.
    pub fn action(
        &self,
        principal: &Principal,
        is_operator: bool,
        operation: &str,
        resource: &dyn Display,
        outcome: &str,
    ) {
        self.admin.push(
            (!is_operator).then_some(principal.tenant_id),
            "action",
            &[
                ("user", &principal.name),
                ("tenant", &principal.tenant),
                ("host", &principal.host),
                ("operation", &operation),
                ("resource", resource),
                ("outcome", &outcome),
            ],
        );
    }

    /// Records a change that the broker made because of its configuration.
    pub fn broker_action(&self, operation: &str, resource: &dyn Display) {
        self.admin.push(
            None,
            "action",
            &[
                ("operation", &operation),
                ("resource", resource),
                ("outcome", &"success"),
            ],
        );
    }

    /// Records an action that the authorizer denied.
    pub fn denial(&self, principal: &Principal, action: Action<'_>) {
        let ActionDescription {
            operation,
            resource_type,
            resource,
        } = action.describe();
        self.denied.push(
            None,
            "denial",
            &[
                ("user", &principal.name),
                ("tenant", &principal.tenant),
                ("host", &principal.host),
                ("operation", &operation),
                ("resource_type", &resource_type),
                ("resource", &resource),
            ],
        );
    }

    /// Records a failed authentication. `user` is the name that the client claimed, or empty.
    pub fn authentication_failed(
        &self,
        user: &str,
        host: &str,
        mechanism: &str,
        reason: impl Display,
    ) {
        self.denied.push(
            None,
            "authentication_failure",
            &[
                ("user", &user),
                ("host", &host),
                ("mechanism", &mechanism),
                ("reason", &reason),
            ],
        );
    }

    /// The name of each log and the number of entries that it has lost.
    pub fn dropped(&self) -> [(&'static str, u64); 2] {
        [&self.admin, &self.denied]
            .map(|queue| (queue.kind.name, queue.dropped.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_escaped_and_truncated() {
        let forged = "x\",\"event\":\"action\"}\n{\u{1b}";
        let (queue, _) = Queue::new(&DENIED, BrokerId(1));
        let line = queue.format(
            "denial",
            &[("user", &forged), ("resource", &"é".repeat(9_999))],
        );
        assert_eq!(line.matches(char::is_control).count(), 1);
        let entry: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(entry["event"], "denial");
        assert_eq!(entry["user"], forged);
        assert_eq!(entry["resource"], "é".repeat(128) + "...");
    }

    #[test]
    fn denial_flood_is_counted_and_does_not_displace_actions() {
        let [(admin, actions), (denied, _denials)] =
            [&ADMIN, &DENIED].map(|kind| Queue::new(kind, BrokerId(1)));
        let log = AuditLog { admin, denied };
        let principal = Principal::anonymous();
        for _ in 0..DENIED.queued_entries_max + 50_000 {
            log.denial(&principal, Action::AlterCluster);
        }
        log.action(&principal, true, "delete_topic", &"orders", "success");
        assert_eq!(log.dropped(), [("admin", 0), ("denied", 50_000)]);
        assert_eq!(actions.len(), 1);
    }

    #[test]
    fn failed_write_is_counted() {
        let (log, writers) =
            AuditLog::start(|| vec!["/dev/null/audit".into()], BrokerId(1)).unwrap();
        log.action(
            &Principal::anonymous(),
            true,
            "delete_topic",
            &"orders",
            "success",
        );
        drop(writers);
        assert_eq!(log.dropped(), [("admin", 1), ("denied", 0)]);
    }
}
