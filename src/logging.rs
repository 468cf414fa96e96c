//! The broker's log: filtered by `log_level` or `CORELOG_LOG`, rate-limited, and written to standard error.

use std::sync::OnceLock;

use anstream::ColorChoice;
use corelog_node::{LIBRARY_DIRECTIVES, LogFilter};
use corelog_shard::log_limiter::{LogLimiter, SuppressionReporter};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, reload};

use crate::failure::Failure;

/// Replaces the filter of the global subscriber. Enabled events take its read lock, and disabled ones are skipped at their call site.
static RELOAD: OnceLock<Box<dyn Fn(Targets) + Send + Sync>> = OnceLock::new();

struct RateLimit(LogLimiter);

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        self.0.admit(event)
    }
}

/// Installs the global subscriber. The caller keeps the reporter until the broker has stopped.
pub fn init() -> Result<(SuppressionReporter, LogFilter), Failure> {
    let (limiter, reporter) = LogLimiter::start()
        .map_err(|error| Failure::io("failed to start the log rate limiter", &error))?;
    let directives = std::env::var("CORELOG_LOG").unwrap_or_else(|_| String::from("info"));
    let filter = parse(&directives).map_err(|error| {
        Failure::usage(format!(
            "invalid CORELOG_LOG {directives:?}: {error}; use for example \"info,openraft=warn\""
        ))
    })?;
    let (filter, handle) = reload::Layer::new(filter);
    let format = tracing_subscriber::fmt::layer()
        .with_ansi(anstream::AutoStream::choice(&std::io::stderr()) != ColorChoice::Never)
        .with_writer(std::io::stderr);
    tracing_subscriber::registry()
        .with(format)
        .with(RateLimit(limiter))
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
