//! The broker's log: filtered by `log_level` or `CORELOG_LOG`, rate-limited, and queued for standard error. The last lines
//! also stay in memory.
//!
//! Invariants:
//! 1. No filter enables the debug or trace output of a library. HTTP clients and TLS dump requests there, with their credentials.
//! 2. An event is one line of bounded length, without control characters or the credentials of a URL.

use std::sync::OnceLock;
use std::{fmt, io};

use anstream::ColorChoice;
use anstream::adapter::strip_str;
use corelog_node::{LIBRARY_DIRECTIVES, LogFilter, redact_urls};
use corelog_shard::log_limiter::{LogLimiter, SuppressionReporter};
use corelog_shard::recent_log;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{ParseError, Targets, filter_fn};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, reload};

use crate::escape::escape;
use crate::failure::Failure;
use crate::stderr::{self, Stderr};

/// The start of the name of each crate of this workspace.
const OWN_TARGETS: &str = "corelog";
/// Limits the message and the fields of an event, and thereby the memory of the queue.
const FIELDS_BYTES_MAX: usize = 8 << 10;

/// Replaces the filter of the global subscriber. Enabled events take its read lock, and disabled ones are skipped at their call site.
static RELOAD: OnceLock<Box<dyn Fn(Targets) + Send + Sync>> = OnceLock::new();

struct RateLimit(LogLimiter);

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        self.0.admit(event)
    }
}

fn is_free_of_credentials(metadata: &Metadata<'_>) -> bool {
    *metadata.level() <= Level::INFO || metadata.target().starts_with(OWN_TARGETS)
}

/// Formats the message and the fields of an event or a span, which may contain text from clients.
struct SafeFields;

impl<'writer> FormatFields<'writer> for SafeFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        let redacted = redact_urls(&text);
        let escaped = escape(&redacted);
        if escaped.len() <= FIELDS_BYTES_MAX {
            return writer.write_str(&escaped);
        }
        let end = escaped.floor_char_boundary(FIELDS_BYTES_MAX);
        write!(writer, "{}...", &escaped[..end])
    }
}

/// Keeps lines for a debug bundle, without their colors. Each write is a whole line.
struct RecentLog;

impl io::Write for RecentLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = strip_str(&String::from_utf8_lossy(line)).to_string();
        recent_log::push(text.trim_end().to_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Installs the global subscriber. The caller keeps the reporter until the broker has stopped.
pub fn init() -> Result<(SuppressionReporter, LogFilter), Failure> {
    let (limiter, reporter) = LogLimiter::start(stderr::dropped_lines)
        .map_err(|error| Failure::io("failed to start the log rate limiter", &error))?;
    recent_log::start().map_err(|error| Failure::io("failed to start the recent log", &error))?;
    let directives = std::env::var("CORELOG_LOG").unwrap_or_else(|_| String::from("info"));
    let filter = parse(&directives).map_err(|error| {
        Failure::usage(format!(
            "invalid CORELOG_LOG {directives:?}: {error}; use for example \"info,openraft=warn\""
        ))
    })?;
    let (filter, handle) = reload::Layer::new(filter);
    let format = tracing_subscriber::fmt::layer()
        .with_ansi(anstream::AutoStream::choice(&io::stderr()) != ColorChoice::Never)
        .fmt_fields(SafeFields)
        // These errors would bypass the queue.
        .log_internal_errors(false)
        .with_writer((|| Stderr).and((|| RecentLog).with_max_level(Level::INFO)));
    tracing_subscriber::registry()
        .with(format)
        .with(RateLimit(limiter))
        .with(filter_fn(is_free_of_credentials))
        .with(filter)
        .init();
    // Reloading fails only without the subscriber, which lives as long as the process.
    RELOAD
        .get_or_init(|| Box::new(move |filter: Targets| handle.reload(filter).unwrap_or_default()));
    let startup = directives;
    Ok((reporter, LogFilter { startup, install }))
}

fn parse(directives: &str) -> Result<Targets, ParseError> {
    format!("{LIBRARY_DIRECTIVES},{directives}").parse()
}

fn install(directives: &str) {
    match (parse(directives), RELOAD.get()) {
        (Ok(filter), Some(reload)) => reload(filter),
        (Ok(_), None) => {}
        (Err(error), _) => tracing::error!(%error, "ignoring log_level {directives:?}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::Read;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn event_is_one_short_line_without_control_characters_or_credentials() {
        let (mut reader, writer) = io::pipe().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .fmt_fields(SafeFields)
            .with_writer(Arc::new(writer));
        tracing::subscriber::with_default(subscriber.finish(), || {
            let group = "a\nb\r\x1b[2J\u{202e}";
            let url = "https://user:hunter2@host/?token=hunter2";
            let _span = tracing::info_span!("request", %group).entered();
            tracing::info!(%group, url, long = "é".repeat(10_000), "group {group}");
        });
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        assert_eq!(
            log.matches(r"a\nb\r\x1b[2J\xe2\x80\xae").count(),
            3,
            "{log}"
        );
        assert_eq!(log.matches(char::is_control).count(), 1);
        assert!(!log.contains("hunter2") && log.len() < FIELDS_BYTES_MAX + 200);
    }
}
