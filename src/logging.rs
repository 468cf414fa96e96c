//! The broker's log: filtered by `CORELOG_LOG`, rate-limited, and written to standard error.

use anstream::ColorChoice;
use corelog_shard::log_limiter::{LogLimiter, SuppressionReporter};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::failure::Failure;

/// openraft logs every failed RPC as an error, and object_store logs every retry. `CORELOG_LOG` can
/// override these levels.
const LIBRARY_DIRECTIVES: &str = "openraft=off,object_store=warn";

struct RateLimit(LogLimiter);

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        self.0.admit(event)
    }
}

/// Installs the global subscriber. The caller keeps the reporter until the broker has stopped.
pub fn init() -> Result<SuppressionReporter, Failure> {
    let (limiter, reporter) = LogLimiter::start()
        .map_err(|error| Failure::io("failed to start the log rate limiter", &error))?;
    let directives = std::env::var("CORELOG_LOG").unwrap_or_else(|_| String::from("info"));
    let filter: Targets = format!("{LIBRARY_DIRECTIVES},{directives}").parse().map_err(|error| {
        Failure::usage(format!("invalid CORELOG_LOG {directives:?}: {error}; use for example \"info,openraft=warn\""))
    })?;
    let format = tracing_subscriber::fmt::layer()
        .with_ansi(anstream::AutoStream::choice(&std::io::stderr()) != ColorChoice::Never)
        .with_writer(std::io::stderr);
    tracing_subscriber::registry()
        .with(format)
        .with(RateLimit(limiter))
        .with(filter)
        .init();
    Ok(reporter)
}
