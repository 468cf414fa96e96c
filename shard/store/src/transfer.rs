//! Streaming uploads and downloads with bounded memory.

use std::collections::VecDeque;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetResult, GetResultPayload, MultipartUpload, ObjectStoreExt};
use ring::digest::{Context, SHA256};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::client::Client;
use crate::store::{Shared, Task};
use crate::{Error, Operation, Store};

/// The size of a part of a multipart upload, which is the minimum that S3 allows.
const PART_BYTES: usize = 5 << 20;

/// Maximum parts that one upload holds in memory, including the one that is being filled.
const PARTS_MAX: usize = 3;

/// Maximum size of a chunk that is hashed, or read from a file, in one step.
const CHUNK_BYTES: usize = 256 << 10;

/// Capacity of the queue between the caller and the store's threads, in chunks.
const CHUNKS_MAX: usize = 4;

/// The size in bytes and the SHA-256 hash of a body.
type Summary = (u64, [u8; 32]);

/// An object that is being written. It holds about 16 MiB. Dropping it discards the data.
#[derive(Debug)]
pub struct Upload {
    /// `None` marks the end of the body. The task aborts the upload if the channel closes without it.
    chunks: mpsc::Sender<Option<Bytes>>,
    task: Result<JoinHandle<Result<Summary, Error>>, Error>,
}

/// An object that is being read. It holds about 2 MiB. Dropping it cancels the read.
#[derive(Debug)]
pub struct Download {
    size: u64,
    chunks: mpsc::Receiver<Bytes>,
    task: Option<Task<()>>,
}

impl Store {
    /// Starts to write an object of at most `size_max` bytes. It becomes visible only in
    /// [`Upload::finish`], and only if it has the `expected` size and SHA-256 hash.
    pub fn upload(&self, path: &str, size_max: u64, expected: Option<(u64, [u8; 32])>) -> Upload {
        let (chunks, receiver) = mpsc::channel(CHUNKS_MAX);
        let shared = Arc::clone(&self.shared);
        let client = self.client();
        let path = String::from(path);
        let task = self.handle.spawn(async move {
            let permit = async { shared.uploads.acquire().await.map_err(Error::unavailable) };
            let _permit = shared.supervise(Operation::Put, permit).await?;
            let mut writer = Writer {
                shared: Arc::clone(&shared),
                location: client.locate(&path)?,
                client,
                multipart: None,
                parts: VecDeque::new(),
            };
            let result = writer.write(receiver, size_max, expected).await;
            if result.is_err() {
                writer.abort().await;
            }
            result
        });
        Upload {
            chunks,
            task: Ok(task),
        }
    }

    /// Reads an object and returns whether it is the concatenation of `parts`. It is compared on the store's threads.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the object does not exist.
    pub async fn compare(&self, path: &str, parts: Vec<Bytes>) -> Result<bool, Error> {
        let shared = Arc::clone(&self.shared);
        let path = String::from(path);
        self.request(Operation::Get, |client| async move {
            let expected_size: usize = parts.iter().map(Bytes::len).sum();
            let (size, response) = client.get(&path, None).await?;
            let response = match response {
                Some(response) if size == expected_size as u64 => response,
                _ => return Ok(false),
            };
            let mut body = body_of(response, client);
            let mut chunk = Bytes::new();
            for mut part in parts {
                while !part.is_empty() {
                    if chunk.is_empty() {
                        let ended = || Error::unavailable("the response ended early");
                        chunk = body.try_next().await?.ok_or_else(ended)?;
                        shared.counters.record_read(chunk.len());
                    }
                    let length = part.len().min(chunk.len());
                    if part.split_to(length) != chunk.split_to(length) {
                        return Ok(false);
                    }
                }
            }
            Ok(true)
        })
        .await
    }

    /// Reads an object and returns its SHA-256 hash, which is computed on the store's threads.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the object does not exist.
    pub async fn sha256(&self, path: &str) -> Result<[u8; 32], Error> {
        let mut download = self.download(path, None).await?;
        let hash = async move {
            let mut context = Context::new(&SHA256);
            while let Some(chunk) = download.next().await {
                context.update(&chunk?);
            }
            context
                .finish()
                .as_ref()
                .try_into()
                .map_err(Error::unavailable)
        };
        Task(self.handle.spawn(hash)).join().await
    }

    /// Starts to read an object, or the part of it that is within `range`.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the object does not exist.
    pub async fn download(&self, path: &str, range: Option<Range<u64>>) -> Result<Download, Error> {
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        let (started, size) = oneshot::channel();
        let shared = Arc::clone(&self.shared);
        let client = self.client();
        let path = String::from(path);
        let task = Task(self.handle.spawn(async move {
            let start = async {
                Ok((
                    shared.downloads.acquire().await,
                    client.get(&path, range).await?,
                ))
            };
            let (_permit, (size, response)) = shared.perform(Operation::Get, start).await?;
            let _ = started.send(size);
            let Some(response) = response else {
                return Ok(());
            };
            let mut remaining = response.range.end - response.range.start;
            let mut body = body_of(response, client);
            while remaining > 0 {
                let ended = || Error::unavailable("the response ended early");
                let next = async { body.try_next().await?.ok_or_else(ended) };
                let chunk = shared.supervise(Operation::Get, next).await?;
                shared.counters.record_read(chunk.len());
                remaining = remaining.saturating_sub(chunk.len() as u64);
                sender.send(chunk).await.map_err(Error::unavailable)?;
            }
            Ok(())
        }));
        match size.await {
            Ok(size) => Ok(Download {
                size,
                chunks,
                task: Some(task),
            }),
            Err(closed) => task.join().await.and(Err(Error::unavailable(closed))),
        }
    }
}

impl Upload {
    /// Appends to the body. Waits while the store is slower than the caller.
    ///
    /// # Errors
    /// The errors of [`Upload::finish`], possibly caused by an earlier write.
    pub async fn write(&mut self, mut data: Bytes) -> Result<(), Error> {
        while !data.is_empty() {
            let chunk = data.split_to(data.len().min(CHUNK_BYTES));
            if let Err(closed) = self.chunks.send(Some(chunk)).await {
                let error = self.join().await.err();
                let error = error.unwrap_or_else(|| Error::unavailable(closed));
                self.task = Err(error.clone());
                return Err(error);
            }
        }
        Ok(())
    }

    /// Verifies the body and makes the object durable. Returns its size and SHA-256 hash.
    ///
    /// # Errors
    /// After [`Error::TooLarge`], [`Error::SizeMismatch`] or [`Error::HashMismatch`], nothing was stored.
    /// After [`Error::Unavailable`], the complete, verified object may exist.
    pub async fn finish(mut self) -> Result<(u64, [u8; 32]), Error> {
        // If the task has ended, its result gives the reason.
        let _ = self.chunks.send(None).await;
        self.join().await
    }

    async fn join(&mut self) -> Result<Summary, Error> {
        let task = self.task.as_mut().map_err(|error| error.clone())?;
        task.await.map_err(Error::unavailable)?
    }
}

impl Download {
    /// The size of the whole object in bytes, regardless of the range.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the next chunk, or `None` at the end. A read that ends early returns an error first.
    pub async fn next(&mut self) -> Option<Result<Bytes, Error>> {
        if let Some(chunk) = self.chunks.recv().await {
            return Some(Ok(chunk));
        }
        // The task stays in place while it is awaited, so that a canceled call does not lose its error.
        let result = (&mut self.task.as_mut()?.0).await;
        self.task = None;
        result.map_err(Error::unavailable).flatten().err().map(Err)
    }
}

/// The part of an upload that runs on the store's threads.
struct Writer {
    shared: Arc<Shared>,
    client: Arc<Client>,
    location: Path,
    /// `None` while the body fits in one part.
    multipart: Option<Box<dyn MultipartUpload>>,
    parts: VecDeque<Task<()>>,
}

impl Writer {
    async fn write(
        &mut self,
        mut chunks: mpsc::Receiver<Option<Bytes>>,
        size_max: u64,
        expected: Option<Summary>,
    ) -> Result<Summary, Error> {
        let capacity = expected
            .map_or(size_max, |(size, _)| size)
            .min(PART_BYTES as u64) as usize;
        let mut actual = 0;
        let mut hasher = Context::new(&SHA256);
        let mut part = Vec::new();
        let canceled = || Error::unavailable("the upload was canceled");
        while let Some(chunk) = chunks.recv().await.ok_or_else(canceled)? {
            actual += chunk.len() as u64;
            match expected {
                Some((expected, _)) if actual > expected => {
                    return Err(Error::SizeMismatch { expected, actual });
                }
                _ if actual > size_max => return Err(Error::TooLarge { size_max }),
                _ => hasher.update(&chunk),
            }
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                if part.len() == PART_BYTES {
                    self.send_part(std::mem::take(&mut part)).await?;
                }
                part.reserve_exact(capacity.saturating_sub(part.len()));
                let (head, tail) = rest.split_at(rest.len().min(PART_BYTES - part.len()));
                part.extend_from_slice(head);
                rest = tail;
            }
        }
        let mut hash = [0; 32];
        hash.copy_from_slice(hasher.finish().as_ref());
        match expected {
            Some((expected, _)) if actual != expected => {
                Err(Error::SizeMismatch { expected, actual })
            }
            Some((_, expected)) if hash != expected => Err(Error::HashMismatch),
            _ => self.complete(part).await.map(|()| (actual, hash)),
        }
    }

    /// Starts to send a part, and waits until there is memory for the next one.
    async fn send_part(&mut self, part: Vec<u8>) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let client = Arc::clone(&self.client);
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => {
                let start = client.objects.put_multipart(&self.location);
                none.insert(put(&shared, &client, 0, start).await?)
            }
        };
        let bytes = part.len();
        let request = multipart.put_part(part.into());
        let task = async move { put(&shared, &client, bytes, request).await };
        self.parts.push_back(Task(tokio::spawn(task)));
        while self.parts.len() >= PARTS_MAX
            && let Some(oldest) = self.parts.pop_front()
        {
            oldest.join().await?;
        }
        Ok(())
    }

    async fn complete(&mut self, last: Vec<u8>) -> Result<(), Error> {
        if self.multipart.is_none() {
            let bytes = last.len();
            let request = self.client.objects.put(&self.location, last.into());
            put(&self.shared, &self.client, bytes, request).await?;
            return Ok(());
        }
        self.send_part(last).await?;
        while let Some(part) = self.parts.pop_front() {
            part.join().await?;
        }
        if let Some(multipart) = &mut self.multipart {
            put(&self.shared, &self.client, 0, multipart.complete()).await?;
        }
        Ok(())
    }

    async fn abort(mut self) {
        // S3 may retain a part that arrives after the abort.
        for part in self.parts.drain(..) {
            let _ = part.join().await;
        }
        if let Some(multipart) = &mut self.multipart {
            let _ = put(&self.shared, &self.client, 0, multipart.abort()).await;
        }
    }
}

/// Performs one request of an upload, which carries `bytes` of the body.
async fn put<T>(
    shared: &Shared,
    client: &Client,
    bytes: usize,
    request: impl Future<Output = object_store::Result<T>>,
) -> Result<T, Error> {
    let request = async { request.await.map_err(|error| client.classify_write(error)) };
    let response = shared.perform(Operation::Put, request).await?;
    shared.counters.record_written(bytes);
    Ok(response)
}

fn body_of(response: GetResult, client: Arc<Client>) -> BoxStream<'static, Result<Bytes, Error>> {
    let file = match response.payload {
        GetResultPayload::Stream(body) => {
            return body.map_err(move |error| client.classify(error)).boxed();
        }
        // `object_store` would switch threads for every 8 KiB.
        GetResultPayload::File(file, _) => Arc::new(file),
    };
    let end = response.range.end;
    let read = move |position: u64| {
        let file = Arc::clone(&file);
        spawn_blocking(move || {
            let mut chunk = vec![0; (end - position).min(CHUNK_BYTES as u64) as usize];
            let result = file.read_exact_at(&mut chunk, position);
            result.map(|()| chunk.into()).map_err(Error::unavailable)
        })
    };
    let chunks = stream::iter(response.range.step_by(CHUNK_BYTES)).then(read);
    chunks
        .map(|result| result.map_err(Error::unavailable).flatten())
        .boxed()
}
