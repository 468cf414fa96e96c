//! The metrics and the health check of a forwarder.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use corelog_client::transport::WorkerEvent;
use corelog_tools::{Error, exporter};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};
use tokio::sync::watch;

use super::outcome::Outcome;

const BUCKETS_SECONDS: [f64; 13] = [
    0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
];

pub struct Monitor {
    registry: Arc<Registry>,
    acknowledged: Counter,
    deferred: Counter,
    failed: Counter,
    rejected: Counter,
    unavailable: Counter,
    duration: Histogram,
    in_flight: Gauge,
    lost_leases: Counter,
    stopped: Gauge,
    /// Why forwarding is stopped.
    stall: watch::Sender<Option<String>>,
}

fn register<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

impl Monitor {
    /// Creates every series at 0, so that `increase` sees its first change.
    pub fn new() -> Self {
        let mut registry = Registry::with_prefix("corelog_forwarder");
        let requests: Family<[(&str, &str); 1], Counter> =
            register(&mut registry, "requests", "Requests to the handler");
        let outcome = |name| requests.get_or_create_owned(&[("outcome", name)]);
        let duration = Histogram::new(BUCKETS_SECONDS);
        let help = "Duration of the requests";
        registry.register("request_duration_seconds", help, duration.clone());
        Self {
            acknowledged: outcome("acknowledged"),
            deferred: outcome("deferred"),
            failed: outcome("failed"),
            rejected: outcome("rejected"),
            unavailable: outcome("unavailable"),
            duration,
            in_flight: register(&mut registry, "requests_in_flight", "Unfinished requests"),
            lost_leases: register(&mut registry, "lost_leases", "Leases that ended unsettled"),
            stopped: register(&mut registry, "stopped", "1 while the health check fails"),
            stall: watch::Sender::new(None),
            registry: Arc::new(registry),
        }
    }

    /// Starts to serve the pages, and returns a note with the address.
    pub async fn listen(&self, address: SocketAddr) -> Result<String, Error> {
        let (registry, stall) = (Arc::clone(&self.registry), self.stall.subscribe());
        let pages = move |path: &str| match path {
            "/health" => health(stall.borrow().as_deref()),
            _ => exporter::respond(&registry, path),
        };
        exporter::start_with("--listen", address, pages).await
    }

    pub fn on_event(&self, event: &WorkerEvent) {
        match event {
            WorkerEvent::LeaseLost(_) => _ = self.lost_leases.inc(),
            WorkerEvent::Stalled(reason) => self.set_stall(Some(reason.clone())),
            WorkerEvent::Resumed => self.set_stall(None),
            _ => {}
        }
    }

    fn set_stall(&self, reason: Option<String>) {
        self.stopped.set(reason.is_some().into());
        self.stall.send_replace(reason);
    }

    pub fn start_request(&self) -> RunningRequest<'_> {
        self.in_flight.inc();
        RunningRequest {
            monitor: self,
            started_at: Instant::now(),
        }
    }
}

fn health(stall: Option<&str>) -> Response<String> {
    let mut response = Response::new(format!("{}\n", stall.unwrap_or("forwarding")));
    if stall.is_some() {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    // The reason may quote the handler's response, which a browser must not interpret.
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

/// A request in flight. It is dropped without an outcome if its lease is lost.
pub struct RunningRequest<'a> {
    monitor: &'a Monitor,
    started_at: Instant,
}

impl RunningRequest<'_> {
    pub fn finish(self, outcome: &Outcome) {
        let monitor = self.monitor;
        let counter = match outcome {
            Outcome::Acknowledged => &monitor.acknowledged,
            Outcome::Deferred(_) => &monitor.deferred,
            Outcome::Failed(_) => &monitor.failed,
            Outcome::Rejected(_) => &monitor.rejected,
            Outcome::Unavailable { .. } => &monitor.unavailable,
        };
        counter.inc();
        (monitor.duration).observe(self.started_at.elapsed().as_secs_f64());
    }
}

impl Drop for RunningRequest<'_> {
    fn drop(&mut self) {
        self.monitor.in_flight.dec();
    }
}
