//! Reports the state of a broker that is waiting to join its cluster.
//!
//! The cores, which normally serve HTTP, cannot start before the controller has registered the broker. Without
//! this server, a liveness probe would keep restarting the brokers that have to form the quorum.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use corelog_control::Control;
use corelog_control::pending::PendingSockets;
use corelog_control::transport::TLS_FIRST_BYTE;
use corelog_engine::ids::BrokerId;
use corelog_net::http::cluster_health::ClusterHealth;
use corelog_net::http::{HttpResponse, Route, health_response, metrics_response, route};
use corelog_runtime::BoundAddress;
use hyper::StatusCode;
use socket2::Socket;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::certificates::CertificateReloader;
use crate::connection_limit::Protocol;
use crate::event_loop::PROGRESS_INTERVAL;
use crate::tls::TlsState;
use crate::tls::files::ListenerTls;
use crate::tls::listener::plaintext_rejection;

/// A normal start completes sooner. Until then connections are rejected, so that clients try another broker.
const LISTEN_DELAY: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
const REQUEST_BYTES_MAX: u64 = 64 << 10;
const CONNECTIONS_MAX: usize = 64;

const REASON: &str = "no controller: the broker is starting and waiting for the quorum";

/// Partition counts are unknown until the metadata is loaded, so they are omitted.
const METRICS: &str = "# TYPE corelog_quorum_available gauge\ncorelog_quorum_available 0\n# EOF\n";

/// Serves the health endpoints on the broker's HTTP socket until it is dropped.
pub(crate) struct StartupServer(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl StartupServer {
    /// Starts the server's thread.
    pub(crate) fn start(
        address: &BoundAddress,
        certificates: &CertificateReloader,
        broker: BrokerId,
        requires_authentication: bool,
    ) -> io::Result<Self> {
        let socket = address.duplicate_socket()?;
        let tls = certificates.watch();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (stop, stopped) = oneshot::channel();
        let run = async move {
            tokio::select! {
                _ = stopped => {}
                Err(error) = listen(socket, tls, broker, requires_authentication) => {
                    tracing::warn!(%error, "failed to serve health requests during startup");
                }
            }
        };
        let thread = thread::Builder::new().name(String::from("startup"));
        Ok(Self(Some((
            stop,
            thread.spawn(move || runtime.block_on(run))?,
        ))))
    }
}

impl Drop for StartupServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

async fn listen(
    socket: Socket,
    tls: watch::Receiver<Arc<TlsState>>,
    broker: BrokerId,
    requires_authentication: bool,
) -> io::Result<()> {
    sleep(LISTEN_DELAY).await;
    socket.listen(CONNECTIONS_MAX as i32)?;
    socket.set_nonblocking(true)?;
    let listener = TcpListener::from_std(socket.into())?;
    let mut connections = PendingSockets::<CONNECTIONS_MAX>::default();
    loop {
        match listener.accept().await {
            Ok((stream, client)) => {
                let evicted = connections.admit(client.ip()).await;
                let tls = tls.borrow().client.config.clone();
                let served = async move {
                    serve(accept(stream, tls).await?, broker, requires_authentication).await
                };
                tokio::spawn(async move {
                    tokio::select! {
                        _ = evicted => {}
                        _ = timeout(REQUEST_TIMEOUT, served) => {}
                    }
                });
            }
            Err(_) => sleep(ACCEPT_BACKOFF).await,
        }
    }
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Detects and starts TLS as the cores do.
async fn accept(socket: TcpStream, tls: Option<ListenerTls>) -> io::Result<Box<dyn Io>> {
    let mut stream = BufReader::new(socket);
    let is_tls = stream.fill_buf().await?.first() == Some(&TLS_FIRST_BYTE);
    match tls {
        Some(tls) if is_tls => Ok(Box::new(
            TlsAcceptor::from(tls.server).accept(stream).await?,
        )),
        Some(tls) if tls.is_required => {
            stream
                .write_all(&plaintext_rejection(Protocol::Http))
                .await?;
            Err(io::ErrorKind::InvalidData.into())
        }
        _ => Ok(Box::new(stream)),
    }
}

/// Serves one request. The response depends on the request line only.
async fn serve(
    stream: Box<dyn Io>,
    broker: BrokerId,
    requires_authentication: bool,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let mut reader = BufReader::new(reader.take(REQUEST_BYTES_MAX));
    let mut line = String::new();
    reader.read_line(&mut line).await?;
    let mut words = line.split([' ', '?']);
    let method = words.next().unwrap_or("");
    let path = words.next().unwrap_or("");
    let response = respond(method, path, broker, requires_authentication);
    let head = format!(
        "HTTP/1.1 {}\r\ncontent-type: {}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        StatusCode::from_u16(response.status).map_err(io::Error::other)?,
        response.content_type.unwrap_or_default(),
        response.body.len()
    );
    writer.write_all(head.as_bytes()).await?;
    if method != "HEAD" {
        writer.write_all(&response.body).await?;
    }
    writer.shutdown().await?;
    // Closing with unread input would reset the connection and could discard the response (RFC 9112, 9.6).
    tokio::io::copy(&mut reader, &mut tokio::io::sink())
        .await
        .map(drop)
}

fn respond(
    method: &str,
    path: &str,
    broker: BrokerId,
    requires_authentication: bool,
) -> HttpResponse {
    match route(method, path, None) {
        Ok(Route::Live) => health_response(Ok(())),
        // Credentials cannot be verified before the metadata is loaded.
        _ if requires_authentication => health_response(Err("the broker is starting")),
        Ok(Route::Metrics) => metrics_response(Bytes::from_static(METRICS.as_bytes())),
        Ok(Route::ClusterHealth) => ClusterHealth::unavailable(broker, REASON).response(),
        _ => health_response(Err(REASON)),
    }
}

/// Periodically logs the voters that the broker's registration depends on. Runs until it is aborted.
pub(super) async fn log_registration_wait(control: Control) {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let members = control.members().into_iter();
        let voters: Vec<String> = members
            .filter_map(|(id, address, votes)| votes.then(|| format!("{id}@{address}")))
            .collect();
        tracing::info!(
            ?voters,
            "waiting for the control plane: a majority of the voters must register this broker"
        );
    }
}
