//! Detects and starts TLS on a new client connection.

use std::io::{self, ErrorKind};
use std::time::Duration;

use corelog_control::transport::{Outcome, TLS_FIRST_BYTE};
use corelog_net::http::Problem;
use corelog_runtime::{Stream, Worker, timeout};
use rustls::ServerConnection;

use super::CoreTls;
use super::files::ListenerTls;
use crate::connection_limit::Protocol;
use crate::counters::Counter;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits on the input that is discarded after a rejection.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
const LINGER_READS_MAX: usize = 64;
const LINGER_READ_BYTES: usize = 512;

/// A fatal `unexpected_message` alert (RFC 8446, 6), from which Kafka clients can infer that the listener uses TLS.
const PLAINTEXT_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 10];

/// Returns the stream to serve, or `None` if the connection was rejected.
pub async fn accept(core: &CoreTls, stream: Stream, protocol: Protocol) -> Option<Stream> {
    let tls = core.state().client.config.clone();
    if !tls.as_ref().is_some_and(|tls| tls.is_required) {
        // A plaintext client may stay idle before its first request.
        let first = timeout(HANDSHAKE_TIMEOUT, stream.peek()).await;
        if !matches!(first, Some(Ok(Some(TLS_FIRST_BYTE)))) {
            count(core, Outcome::Plaintext);
            return Some(stream);
        }
    }
    match tls {
        // Boxed, so that an established connection does not keep the memory of the handshake.
        Some(tls) => Box::pin(handshake(core, stream, protocol, tls)).await,
        None => {
            count(core, Outcome::TlsDisabled);
            let client = stream.peer_address().ip();
            tracing::warn!(%client, ?protocol, "a client started a TLS handshake, but tls = off");
            // The protocol's parser rejects the data.
            Some(stream)
        }
    }
}

async fn handshake(
    core: &CoreTls,
    stream: Stream,
    protocol: Protocol,
    tls: ListenerTls,
) -> Option<Stream> {
    let client = stream.peer_address().ip();
    let slot = core.clients.admit(client);
    let handshake = async {
        if stream.peek().await?.ok_or(ErrorKind::UnexpectedEof)? != TLS_FIRST_BYTE {
            return Ok(None);
        }
        let connection = ServerConnection::new(tls.server).map_err(io::Error::other)?;
        let permit = async || slot.job_permit().await;
        stream
            .start_tls(connection.into(), Worker::ClientHandshakes, permit)
            .await
            .map(Some)
    };
    let response = match slot.run(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Some(stream)) => {
            count(core, Outcome::Tls);
            return Some(stream);
        }
        Ok(None) => {
            count(core, Outcome::TlsRequired);
            tracing::warn!(%client, ?protocol, "rejected a plaintext client because tls = required");
            plaintext_rejection(protocol)
        }
        Err(error) => {
            let outcome = Outcome::of_error(&error);
            count(core, outcome);
            if !outcome.is_rejection() {
                return None;
            }
            // rustls passes this error of webpki on without a type of its own.
            let is_old = error.to_string().contains("UnsupportedCertVersion");
            let remedy = is_old.then_some(corelog_text::keys::OLD_VERSION);
            tracing::warn!(%client, ?protocol, %error, remedy, "TLS handshake failed");
            Vec::new()
        }
    };
    let _ = slot
        .run(LINGER_TIMEOUT, close_after(&stream, &response))
        .await;
    None
}

fn count(core: &CoreTls, outcome: Outcome) {
    core.counters.increment(Counter::ClientHandshake(outcome));
}

/// The response to a plaintext request on a listener that requires TLS.
pub fn plaintext_rejection(protocol: Protocol) -> Vec<u8> {
    if protocol == Protocol::Kafka {
        return PLAINTEXT_ALERT.to_vec();
    }
    let response = Problem::invalid("this listener requires TLS; use https://").into_response();
    let head = format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: {}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        response.content_type.unwrap_or_default(),
        response.body.len()
    );
    [head.as_bytes(), &response.body].concat()
}

/// Closing with unread input would reset the connection, which can discard the response or the TLS alert.
async fn close_after(stream: &Stream, response: &[u8]) -> io::Result<()> {
    stream.write_all(response).await?;
    stream.shutdown_write()?;
    for _ in 0..LINGER_READS_MAX {
        stream.read_exact(&mut [0; LINGER_READ_BYTES]).await?;
    }
    Ok(())
}
