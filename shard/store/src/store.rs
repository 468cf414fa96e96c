//! The handle to a store, its threads and its single-request operations.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use object_store::{ObjectStoreExt, PutPayload};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{Notify, OnceCell, Semaphore, watch};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::client::Client;
use crate::listing::Page;
use crate::options::Entries;
use crate::{Error, ObjectInfo, Operation, StoreCounters, StoreOptions, directory, marker, probe};

/// Maximum concurrent requests of [`Store::get_range`] and [`Store::head`].
const READS_MAX: usize = 64;

/// Maximum concurrent requests of the other single-request operations.
const WRITES_MAX: usize = 32;

/// Maximum concurrent uploads. This queue ignores tenants, so it must exceed the limits of the cores.
const UPLOADS_MAX: usize = 16_384;

/// Maximum concurrent downloads. See [`UPLOADS_MAX`].
const DOWNLOADS_MAX: usize = 16_384;

/// Maximum threads for file operations and name resolution.
const BLOCKING_THREADS_MAX: usize = 32;

/// Interval between reads of the options file.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between cleanups of a directory store.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);

/// Interval between attempts to find the objects of the cluster and to write the marker.
const MARKER_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A handle to an object store. Clones share the threads, which stop when the last clone is dropped.
///
/// Dropping a future cancels its operation, but a write that was already sent may still be applied.
/// Every operation can fail with [`Error::Unavailable`], or with [`Error::Invalid`] for a malformed path.
#[derive(Clone)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    pub(crate) handle: Handle,
    has_prefix: bool,
    _threads: Arc<Threads>,
}

/// The state that the tasks of a store share.
pub(crate) struct Shared {
    options: StoreOptions,
    client: watch::Sender<Arc<Client>>,
    encryption: String,
    /// Set once the URL is known to lead to the objects of the cluster.
    located: OnceCell<()>,
    manifest_stored: Notify,
    pub counters: StoreCounters,
    reads: Semaphore,
    writes: Semaphore,
    pub uploads: Semaphore,
    pub downloads: Semaphore,
}

struct Threads(Option<Runtime>);

impl Drop for Threads {
    /// The default waits for the threads, which would block a core or panic in another runtime.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A task that is canceled when this is dropped.
#[derive(Debug)]
pub(crate) struct Task<T>(pub JoinHandle<Result<T, Error>>);

impl<T> Task<T> {
    pub async fn join(mut self) -> Result<T, Error> {
        (&mut self.0).await.map_err(Error::unavailable)?
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({})", self.url())
    }
}

impl StoreOptions {
    /// Validates the URL and the options without contacting the store.
    ///
    /// # Errors
    /// [`Error::Invalid`], which names the setting.
    pub fn check(&self) -> Result<(), Error> {
        Client::new(self, &self.read_entries()?).map(drop)
    }
}

impl Store {
    /// Starts the threads. Succeeds even if the store is down, because the probe runs in the background.
    ///
    /// # Errors
    /// If the options are invalid or the threads cannot be started.
    pub fn open(options: StoreOptions) -> Result<Self, Error> {
        let entries = options.read_entries()?;
        let client = Arc::new(Client::new(&options, &entries)?);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(options.threads.max(1))
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("object-store")
            .enable_all()
            .build()
            .map_err(Error::unavailable)?;
        runtime.spawn(probe::run(Arc::downgrade(&client)));
        if let Some(directory) = client.object_directory() {
            runtime.spawn(clean_up_periodically(directory));
        }
        let is_bucket = client.directory.is_none();
        let must_locate = is_bucket && !options.manifest_directories.is_empty();
        let shared = Arc::new(Shared {
            located: OnceCell::new_with((!must_locate).then_some(())),
            manifest_stored: Notify::new(),
            options,
            encryption: client.encryption.clone(),
            client: watch::Sender::new(client),
            counters: StoreCounters::default(),
            reads: Semaphore::new(READS_MAX),
            writes: Semaphore::new(WRITES_MAX),
            uploads: Semaphore::new(UPLOADS_MAX),
            downloads: Semaphore::new(DOWNLOADS_MAX),
        });
        if is_bucket {
            runtime.spawn(write_marker(Arc::clone(&shared)));
        }
        if shared.options.options_file.is_some() {
            runtime.spawn(reload_periodically(Arc::clone(&shared), entries));
        }
        Ok(Self {
            shared,
            handle: runtime.handle().clone(),
            has_prefix: true,
            _threads: Arc::new(Threads(Some(runtime))),
        })
    }

    /// The URL of the store, without the prefix. It contains no credentials.
    pub fn url(&self) -> &str {
        &self.shared.options.url
    }

    /// The path below the URL to which the paths of this handle are relative.
    pub fn prefix(&self) -> &str {
        if self.has_prefix {
            &self.shared.options.prefix
        } else {
            ""
        }
    }

    /// A handle whose paths are relative to the URL, so that it reaches the objects of other clusters.
    pub fn without_prefix(&self) -> Self {
        Self {
            has_prefix: false,
            ..self.clone()
        }
    }

    pub(crate) fn client(&self) -> Arc<Client> {
        let client = self.shared.client();
        if self.has_prefix {
            client
        } else {
            Arc::new(client.without_prefix())
        }
    }

    /// The directory that a `file://` URL names. Reads fail while it does not exist.
    pub fn directory(&self) -> Option<PathBuf> {
        self.shared.client().directory.clone()
    }

    /// The server-side encryption that writes request: `AES256`, `aws:kms`, `aws:kms:dsse` or `sse-c`.
    /// It is empty if the default of the bucket applies.
    pub fn encryption(&self) -> &str {
        &self.shared.encryption
    }

    /// Whether the store has passed the probe, so that presigned URLs are issued.
    pub fn presigns(&self) -> bool {
        (self.shared.client().has_passed_probe).load(Ordering::Relaxed)
    }

    /// The request and byte counters.
    pub fn counters(&self) -> &StoreCounters {
        &self.shared.counters
    }

    /// Writes the concatenation of `parts` as one object, replacing any existing one.
    pub async fn put(&self, path: &str, parts: Vec<Bytes>) -> Result<(), Error> {
        let is_manifest = marker::is_manifest(path);
        let path = String::from(path);
        let payload = PutPayload::from_iter(parts);
        let bytes = payload.content_length();
        self.request(Operation::Put, |client| async move {
            let result = client.objects.put(&client.locate(&path)?, payload).await;
            result.map_err(|error| client.classify_write(error))
        })
        .await?;
        self.shared.counters.record_written(bytes);
        if is_manifest {
            self.shared.manifest_stored.notify_one();
        }
        Ok(())
    }

    /// Reads a range of bytes. Returns fewer, or none, if the object ends earlier.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the object does not exist.
    pub async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let path = String::from(path);
        let data = self.request(Operation::Get, |client| async move {
            match client.get(&path, Some(range)).await? {
                (_, Some(response)) => response
                    .bytes()
                    .await
                    .map_err(|error| client.classify(error)),
                (_, None) => Ok(Bytes::new()),
            }
        });
        let data = data.await?;
        self.shared.counters.record_read(data.len());
        Ok(data)
    }

    /// Returns the size of an object in bytes.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the object does not exist.
    pub async fn head(&self, path: &str) -> Result<u64, Error> {
        let path = String::from(path);
        let head = |client: Arc<Client>| async move { client.head(&path).await };
        self.request(Operation::Head, head).await
    }

    /// Returns the first `limit` objects, in order, whose paths start with `prefix` and are greater than `after`.
    pub async fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<ObjectInfo>, Error> {
        let page = Page::new(prefix, after, limit);
        let list = |client: Arc<Client>| async move { client.list(page).await };
        self.request(Operation::List, list).await
    }

    /// Returns the sorted names of the directories in `parent`. In a directory store, they may be empty.
    pub async fn directories(&self, parent: &str) -> Result<Vec<String>, Error> {
        let parent = String::from(parent);
        let list = |client: Arc<Client>| async move { client.directories(&parent).await };
        self.request(Operation::List, list).await
    }

    /// Deletes objects. Missing objects are ignored. After an error, some may have been deleted.
    pub async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        let delete = |client: Arc<Client>| async move { client.delete(&paths).await };
        self.request(Operation::Delete, delete).await
    }

    /// Copies an object within the store, replacing any existing one.
    ///
    /// # Errors
    /// [`Error::NotFound`] if `from` does not exist.
    pub async fn copy(&self, from: &str, to: &str) -> Result<(), Error> {
        let to = String::from(to);
        let from = String::from(from);
        self.request(Operation::Copy, |client| async move {
            let from = client.locate(&from)?;
            let to = client.locate(&to)?;
            let result = client.objects.copy(&from, &to).await;
            result.map_err(|error| client.classify(error))
        })
        .await
    }

    /// Returns a URL that creates the object once, with exactly this size and hash, and the headers that the
    /// PUT request must have besides `Content-Length`. Returns `None` as [`Store::presign_get`] does.
    pub async fn presign_put(
        &self,
        path: &str,
        size: u64,
        sha256: [u8; 32],
        lifetime: Duration,
    ) -> Option<(String, Vec<(String, String)>)> {
        self.presign(path, lifetime, |client, path| async move {
            let presigner = client.presigner.as_ref()?;
            presigner.put(&path, size, &sha256, lifetime).await.ok()
        })
        .await
    }

    /// Returns a URL that reads the object. Returns `None` unless [`Store::presigns`] and the credentials last for `lifetime`.
    pub async fn presign_get(&self, path: &str, lifetime: Duration) -> Option<String> {
        self.presign(path, lifetime, |client, path| async move {
            client.presigner.as_ref()?.get(&path, lifetime).await.ok()
        })
        .await
    }

    /// Signs on the store's threads, because temporary credentials may have to be fetched first.
    async fn presign<T: Send + 'static, F: Future<Output = Option<T>> + Send + 'static>(
        &self,
        path: &str,
        lifetime: Duration,
        sign: impl FnOnce(Arc<Client>, object_store::path::Path) -> F,
    ) -> Option<T> {
        let client = self.client();
        if !client.has_passed_probe.load(Ordering::Relaxed) || !self.shared.located.initialized() {
            return None;
        }
        let path = client.locate(path).ok()?;
        let timeout = self.shared.options.timeout;
        let url = sign(Arc::clone(&client), path);
        let signing = async move {
            let credentials = &client.presigner.as_ref()?.credentials;
            if credentials.last_for(lifetime).await {
                url.await
            } else {
                None
            }
        };
        let task = async move { Ok(tokio::time::timeout(timeout, signing).await.ok().flatten()) };
        Task(self.handle.spawn(task)).join().await.ok().flatten()
    }

    pub(crate) async fn request<
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    >(
        &self,
        operation: Operation,
        send: impl FnOnce(Arc<Client>) -> F + Send + 'static,
    ) -> Result<T, Error> {
        let shared = Arc::clone(&self.shared);
        let client = self.client();
        let task = async move {
            let permits = match operation {
                Operation::Get | Operation::Head => &shared.reads,
                _ => &shared.writes,
            };
            let request = async {
                let _permit = permits.acquire().await;
                Box::pin(send(client)).await
            };
            shared.perform(operation, request).await
        };
        Task(self.handle.spawn(task)).join().await
    }
}

impl Shared {
    pub fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client.borrow())
    }

    /// Counts a request and applies [`Shared::supervise`].
    pub async fn perform<T>(
        &self,
        operation: Operation,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.counters.record_request(operation);
        let request = async {
            let locate =
                || Box::pin(async { marker::find_segments(&self.client(), &self.options).await });
            self.located.get_or_try_init(locate).await?;
            request.await
        };
        self.supervise(operation, request).await
    }

    /// Applies the timeout to one step of an operation, and counts and logs its failure.
    pub async fn supervise<T>(
        &self,
        operation: Operation,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let timeout = self.options.timeout;
        let result = tokio::time::timeout(timeout, step).await;
        let result = result.unwrap_or_else(|_| {
            Err(Error::Unavailable(format!(
                "no response within object_store_timeout_ms = {}",
                timeout.as_millis()
            )))
        });
        if let Err(Error::Unavailable(reason)) = &result {
            self.counters.record_failure(operation);
            tracing::warn!(?operation, reason, "object store request failed");
        }
        result
    }
}

/// Each failure is logged and counted, so a wrong URL or wrong credentials show before the first upload.
async fn write_marker(shared: Arc<Shared>) {
    if shared.options.manifest_directories.is_empty() {
        loop {
            let client = shared.client();
            let check = Box::pin(marker::warn_if_empty(&client, &shared.options));
            if shared.perform(Operation::List, check).await.is_ok() {
                break;
            }
            tokio::time::sleep(MARKER_RETRY_INTERVAL).await;
        }
        shared.manifest_stored.notified().await;
    }
    loop {
        let client = shared.client();
        let write = Box::pin(marker::write(&client, &shared.options));
        if shared.perform(Operation::Put, write).await.is_ok() {
            return;
        }
        tokio::time::sleep(MARKER_RETRY_INTERVAL).await;
    }
}

/// Replaces the client whenever the options file has changed. Requests in flight keep the old one.
async fn reload_periodically(shared: Arc<Shared>, entries: Entries) {
    let mut last = Ok(entries);
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let options = shared.options.clone();
        let previous = last.clone();
        let reload = spawn_blocking(move || {
            let entries = options.read_entries();
            let build = || Client::new(&options, &entries.clone()?);
            ((entries != previous).then(build), entries)
        });
        let Ok((Some(client), entries)) = reload.await else {
            continue;
        };
        last = entries;
        match client {
            Ok(client) if client.encryption == shared.encryption => {
                let client = Arc::new(client);
                tokio::spawn(probe::run(Arc::downgrade(&client)));
                shared.client.send_replace(client);
                tracing::info!("reloaded object_store_options_file");
            }
            Ok(_) => tracing::error!(
                "kept the previous object store options: a change of the encryption requires a restart"
            ),
            Err(error) => tracing::error!(%error, "kept the previous object store options"),
        }
    }
}

async fn clean_up_periodically(root: PathBuf) {
    loop {
        let root = root.clone();
        if let Ok(Err(error)) = spawn_blocking(move || directory::clean_up(&root)).await {
            tracing::warn!(%error, "failed to clean up the object store's directory");
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}
