//! Transfers of large payloads to and from the object store.
//!
//! A broker issues a signed URL over the Kafka protocol (OpenUpload, LocateObject), and the client
//! sends the bytes over HTTP, to the store or to a broker.
//!
//! Invariants:
//! 1. A streaming transfer holds a few chunks of [`CHUNK_BYTES`], regardless of the payload's size.
//! 2. The last bytes of a payload are returned only after its size and digest are verified.

mod download;
mod http;
mod load;
mod upload;

use std::future::poll_fn;
use std::sync::Arc;
#[cfg(feature = "tls")]
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::task::Poll;
use std::{fmt, io};

use bytes::Bytes;
use corelog_wire::{Request, UploadHeader};
use tokio::sync::Mutex;

pub use self::download::PayloadReader;
use self::http::{Exchange, Url, within};
pub(super) use self::load::{PayloadLoad, remove_reference};
pub(super) use self::upload::{Upload, source_error};
use super::client::{Client, ClientSettings};
use super::clock::Clock;
use super::error::ClientError;
use super::randomness::random;
use super::runtime::{Runtime, timeout_at};
use super::stream::Stream;
#[cfg(feature = "tls")]
use super::tls::{Tls, TlsSettings};
use crate::core::{PayloadError, PayloadErrorKind, Rng, StoredPayload, backoff_ms};

/// The size of one read from a source or a socket.
const CHUNK_BYTES: usize = 256 << 10;
/// A request for a URL is sent to another broker after this long.
const FAILOVER_MS: u64 = 5_000;

/// Reads payloads from the object store. Clones share one broker connection, which opens on first use.
///
/// Consumers load payloads into memory by default. This type is for applications that set
/// `load_payloads` to `false` to stream them.
///
/// ```no_run
/// use corelog_client::core::{Message, Nack};
/// use corelog_client::tokio::Payloads;
///
/// async fn measure(payloads: &Payloads, message: Message) -> Result<(), Nack> {
///     if let Some(payload) = message.stored_payload() {
///         let mut reader = payloads.open(&payload);
///         while let Some(chunk) = reader.next().await? {
///             println!("{} of {} bytes", chunk.len(), payload.size);
///         }
///     }
///     Ok(())
/// }
/// ```
pub struct Payloads<R: Runtime>(Arc<Shared<R>>);

struct Shared<R: Runtime> {
    client: Mutex<Client<R>>,
    settings: ClientSettings,
    clock: Clock,
    /// Until this time, the cluster is assumed not to accept uploads.
    unsupported_until_ms: AtomicU64,
    /// Loaded on first use, because reading the system trust store takes milliseconds.
    #[cfg(feature = "tls")]
    tls: OnceLock<Tls>,
}

impl<R: Runtime> Client<R> {
    /// Creates a handle that reads large payloads with this client's brokers and settings.
    pub fn payloads(&self) -> Payloads<R> {
        Payloads(Arc::new(Shared {
            client: Mutex::new(self.duplicate()),
            settings: self.settings.clone(),
            clock: self.clock,
            unsupported_until_ms: AtomicU64::new(0),
            #[cfg(feature = "tls")]
            tls: OnceLock::new(),
        }))
    }
}

impl<R: Runtime> Payloads<R> {
    /// Creates a streaming reader, which connects when it is first read. It retries until it has made
    /// no progress for [`ClientSettings::leader_timeout_ms`].
    pub fn open(&self, payload: &StoredPayload) -> PayloadReader<R> {
        let retry_timeout_ms = self.0.settings.leader_timeout_ms;
        PayloadReader::new(self.clone(), payload.clone(), retry_timeout_ms)
    }

    /// Reads a payload into memory and verifies it.
    ///
    /// # Errors
    /// See [`PayloadReader::next`].
    pub async fn read(&self, payload: &StoredPayload) -> Result<Bytes, PayloadError> {
        self.open(payload).read_to_end().await
    }

    /// Sends a request to any broker. The timeout includes the wait for the shared connection.
    async fn call<Q: Request>(
        &self,
        request: &Q,
        is_retry: bool,
        timeout_ms: u64,
    ) -> Result<Q::Response, ClientError> {
        let call = async {
            let mut client = self.0.client.lock().await;
            if is_retry {
                // The broker may be the only one that cannot reach the store.
                client.report_stale_metadata();
            }
            client.call_with_timeout(request, FAILOVER_MS).await
        };
        let result = timeout_at::<R, _>(Clock::default().instant(timeout_ms), call).await;
        result.unwrap_or_else(|| {
            Err(ClientError::Timeout {
                address: "a broker".into(),
                operation: Q::API.name(),
                timeout_ms,
            })
        })
    }

    /// Connects to the URL's host and sends the head of a request.
    async fn request(
        &self,
        method: &str,
        url: &Url<'_>,
        headers: &[UploadHeader],
        timeout_ms: u64,
    ) -> io::Result<Exchange<R>> {
        let head = url.request_head(method, headers)?;
        let connect_timeout_ms = self.0.settings.connect_timeout_ms.min(timeout_ms);
        let stream = within::<R, _>(connect_timeout_ms, self.connect(url)).await?;
        let mut exchange = Exchange::new(stream, timeout_ms);
        exchange.write(head.as_bytes()).await?;
        Ok(exchange)
    }

    async fn connect(&self, url: &Url<'_>) -> io::Result<Stream<R::Stream>> {
        let address = url.address();
        let stream = R::connect(&address).await?;
        if !url.is_https {
            return Ok(Stream::Plain(stream));
        }
        #[cfg(feature = "tls")]
        {
            let stream = self.tls()?.handshake(&address, stream).await?;
            Ok(Stream::Tls(Box::new(stream)))
        }
        #[cfg(not(feature = "tls"))]
        Err(io::Error::other(
            "the URL uses HTTPS; enable the feature `tls` of corelog-client",
        ))
    }

    #[cfg(feature = "tls")]
    fn tls(&self) -> io::Result<&Tls> {
        if let Some(tls) = self.0.tls.get() {
            return Ok(tls);
        }
        let tls = match &self.0.settings.tls {
            Some(tls) => tls.with_system_roots()?,
            None => Tls::new(&TlsSettings::default())?,
        };
        Ok(self.0.tls.get_or_init(|| tls))
    }

    fn now_ms(&self) -> u64 {
        self.0.clock.now_ms()
    }

    async fn back_off(&self, failures: u32) {
        let settings = &self.0.settings;
        let initial_ms = settings.retry_backoff_ms;
        let max_ms = settings.retry_backoff_ms_max;
        let delay_ms = backoff_ms(initial_ms, max_ms, failures, &mut Rng::new(random()));
        R::sleep_until(Clock::default().instant(delay_ms)).await;
    }
}

impl<R: Runtime> Clone for Payloads<R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<R: Runtime> fmt::Debug for Payloads<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Payloads").finish_non_exhaustive()
    }
}

fn parse_url(text: &str) -> Result<Url<'_>, PayloadError> {
    let message = "the broker returned an invalid URL; check its advertised HTTP address";
    Url::parse(text).ok_or_else(|| PayloadError::new(PayloadErrorKind::Unavailable, message))
}

fn header(name: &str, value: String) -> UploadHeader {
    UploadHeader {
        name: name.into(),
        value: value.into(),
    }
}

/// Lets other tasks run between the chunks of a transfer that never has to wait.
async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
