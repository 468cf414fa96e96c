//! Temporary files that hold one large payload, so that it needs no memory and can be read repeatedly.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use corelog_client::batch::Record;
use corelog_client::core::{ConsumedRecords, PayloadError, PayloadErrorKind, StoredPayload};
use corelog_client::tokio::{Consumer, Payloads};
use corelog_client::transport::ClientError;
use indicatif::ProgressBar;

use crate::output::{Output, Unit};

/// A multiple of 3, so that chunks can be encoded in base64 separately.
const CHUNK_BYTES: u64 = 3 << 16;

/// Creates a file in `TMPDIR` that has no name, and so disappears when it is closed.
pub fn temporary_file() -> io::Result<File> {
    let directory = std::env::temp_dir();
    let path = directory.join(format!(
        "corelog-payload-{:x}",
        getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?
    ));
    let mut options = OpenOptions::new();
    let file = options
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path);
    file.and_then(|file| fs::remove_file(&path).map(|()| file)).map_err(|error| {
        io::Error::other(format!(
            "failed to create a temporary file in {}: {error}; set TMPDIR to a writable directory",
            directory.display()
        ))
    })
}

/// A downloaded and verified payload. Output starts only then, so it never contains a part of a payload.
pub struct Spool {
    /// Its position is zero.
    pub file: File,
    pub size: u64,
}

impl Spool {
    fn new() -> Result<Self, PayloadError> {
        let file = temporary_file().map_err(local_error)?;
        Ok(Self { file, size: 0 })
    }

    fn append(&mut self, chunk: &[u8], bar: &ProgressBar) -> io::Result<()> {
        self.file.write_all_at(chunk, self.size).map_err(|error| {
            io::Error::other(format!(
                "{error}; set TMPDIR to a directory with more free space"
            ))
        })?;
        self.size += chunk.len() as u64;
        bar.set_position(self.size);
        Ok(())
    }

    /// Downloads the payload of a share group's message.
    pub async fn download(
        payloads: &Payloads,
        payload: &StoredPayload,
        output: &Output,
    ) -> Result<Self, PayloadError> {
        let mut spool = Self::new()?;
        let mut reader = payloads.open(payload);
        let bar = output.progress(Some(payload.size), Unit::Bytes);
        while let Some(chunk) = reader.next().await? {
            spool.append(&chunk, &bar).map_err(local_error)?;
        }
        Ok(spool)
    }

    /// Downloads the value of a record. After a failure, the consumer's position is that record.
    pub async fn read(
        consumer: &mut Consumer,
        batch: &ConsumedRecords,
        record: &Record,
        output: &Output,
    ) -> Result<Self, ClientError> {
        let size = StoredPayload::of(&batch.topic, &record.headers).map(|payload| payload.size);
        let mut spool = Self::new()?;
        let bar = output.progress(size, Unit::Bytes);
        consumer
            .read_payload(batch, record, |chunk| spool.append(chunk, &bar))
            .await?;
        Ok(spool)
    }

    /// Calls `visit` for each chunk, in order.
    pub fn for_each_chunk(&self, mut visit: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut buffer = vec![0; CHUNK_BYTES as usize];
        for position in (0..self.size).step_by(buffer.len()) {
            let chunk = &mut buffer[..(self.size - position).min(CHUNK_BYTES) as usize];
            self.file.read_exact_at(chunk, position)?;
            visit(chunk)?;
        }
        Ok(())
    }

    /// Like [`Spool::for_each_chunk`], with chunks that end at character boundaries. Fails with
    /// `InvalidData` at the first byte that is not UTF-8.
    pub fn for_each_text(&self, mut visit: impl FnMut(&str) -> io::Result<()>) -> io::Result<()> {
        let mut pending = Vec::new();
        self.for_each_chunk(|chunk| {
            pending.write_all(chunk)?;
            let valid_bytes = match str::from_utf8(&pending) {
                Ok(text) => text.len(),
                Err(error) if error.error_len().is_none() => error.valid_up_to(),
                Err(_) => return Err(io::ErrorKind::InvalidData.into()),
            };
            let rest = pending.split_off(valid_bytes);
            visit(&String::from_utf8_lossy(&std::mem::replace(
                &mut pending,
                rest,
            )))
        })?;
        if pending.is_empty() {
            Ok(())
        } else {
            Err(io::ErrorKind::InvalidData.into())
        }
    }
}

fn local_error(error: io::Error) -> PayloadError {
    PayloadError::new(PayloadErrorKind::Local, error)
}
