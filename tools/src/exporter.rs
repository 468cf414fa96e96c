//! The listener on which a long-running client serves `/metrics` and `/health/live`.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::Error;

const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Returns the response for a path.
type Pages = dyn Fn(&str) -> Response<String> + Send + Sync;

/// Serves `registry` in a task of the current runtime, and returns a note with the address.
///
/// # Errors
/// If `address`, the value of `--metrics-listen`, cannot be bound.
pub async fn start(address: SocketAddr, registry: Arc<Registry>) -> Result<String, Error> {
    let pages = move |path: &str| respond(&registry, path);
    start_with("--metrics-listen", address, pages).await
}

/// Like [`start`], for a client that has more pages than [`respond`] serves.
///
/// # Errors
/// If `address`, the value of `flag`, cannot be bound.
pub async fn start_with(
    flag: &str,
    address: SocketAddr,
    pages: impl Fn(&str) -> Response<String> + Send + Sync + 'static,
) -> Result<String, Error> {
    let context = format!("failed to listen on {flag} {address}");
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| Error::io(context, &error))?;
    let address = listener.local_addr().unwrap_or(address);
    tokio::spawn(serve(listener, Arc::new(pages)));
    Ok(format!("serving metrics on http://{address}/metrics"))
}

/// Serves one request per connection.
async fn serve(listener: TcpListener, pages: Arc<Pages>) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            // The process may be out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let pages = Arc::clone(&pages);
        let service = service_fn(move |request: Request<hyper::body::Incoming>| {
            std::future::ready(Ok::<_, Infallible>(pages(request.uri().path())))
        });
        connections.spawn(async move {
            let mut builder = http1::Builder::new();
            builder.keep_alive(false);
            let connection = builder.serve_connection(TokioIo::new(stream), service);
            // The failure of a connection concerns only its client.
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
        });
    }
}

/// The response to a request for `path`.
pub fn respond(registry: &Registry, path: &str) -> Response<String> {
    let mut response = Response::new(String::new());
    match path {
        "/health/live" => {}
        "/metrics" if encode(response.body_mut(), registry).is_ok() => {
            let content_type = HeaderValue::from_static(OPEN_METRICS);
            response.headers_mut().insert(CONTENT_TYPE, content_type);
        }
        "/metrics" => *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR,
        _ => *response.status_mut() = StatusCode::NOT_FOUND,
    }
    response
}
