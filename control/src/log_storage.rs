//! openraft's log storage interface, implemented on redb.

use std::fmt::Debug;
use std::ops::RangeBounds;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, OptionalSend, RaftLogReader};

use crate::database::{Database, Failure};
use crate::entry_codec;
use crate::rpc::APPEND_BYTES_TARGET;
use crate::types::{Entry, LogId, StorageError, StorageIoError, TypeConfig, Vote};

/// Stores the log and the vote. openraft calls it sequentially, so writes are never reordered.
#[derive(Clone)]
pub(crate) struct LogStorage(pub(crate) Database);

/// Runs `work` on tokio's blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    database: &Database,
    work: impl FnOnce(&Database) -> Result<T, Failure> + Send + 'static,
) -> Result<T, AnyError> {
    let database = database.clone();
    let joined = tokio::task::spawn_blocking(move || work(&database)).await;
    match joined {
        Ok(result) => result.map_err(AnyError::error),
        Err(error) => Err(AnyError::error(error)),
    }
}

impl RaftLogReader<TypeConfig> for LogStorage {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let read = blocking(&self.0, move |database| database.entries(range)).await;
        read.map_err(|error| StorageIoError::read_logs(error).into())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let read =
            move |database: &Database| database.first_entries(start..end, APPEND_BYTES_TARGET);
        let entries = blocking(&self.0, read).await;
        entries.map_err(|error| StorageIoError::read_logs(error).into())
    }
}

impl RaftLogStorage<TypeConfig> for LogStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let bounds = blocking(&self.0, Database::log_bounds).await;
        let (last_purged_log_id, last_log_id) = bounds.map_err(StorageIoError::read_logs)?;
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let vote = *vote;
        let saved = blocking(&self.0, move |database| database.save_vote(&vote)).await;
        saved.map_err(|error| StorageIoError::write_vote(error).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let vote = blocking(&self.0, Database::vote).await;
        vote.map_err(|error| StorageIoError::read_vote(error).into())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let saved = blocking(&self.0, move |database| database.save_committed(committed)).await;
        saved.map_err(|error| StorageIoError::write(error).into())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        let committed = blocking(&self.0, Database::committed).await;
        committed.map_err(|error| StorageIoError::read(error).into())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encode = |entry: Entry| Ok((entry.log_id.index, entry_codec::encode(&entry)?));
        let encoded: Result<Vec<_>, Failure> = entries.into_iter().map(encode).collect();
        let encoded =
            encoded.map_err(|error| StorageIoError::write_logs(AnyError::error(error)))?;
        let stored = blocking(&self.0, move |database| database.append(&encoded)).await;
        match stored {
            Ok(()) => {
                callback.log_io_completed(Ok(()));
                Ok(())
            }
            Err(error) => {
                callback.log_io_completed(Err(std::io::Error::other(error.to_string())));
                Err(StorageIoError::write_logs(error).into())
            }
        }
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let truncated = blocking(&self.0, move |database| database.truncate(log_id.index)).await;
        truncated.map_err(|error| StorageIoError::write_logs(error).into())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let purged = blocking(&self.0, move |database| database.purge(&log_id)).await;
        purged.map_err(|error| StorageIoError::write_logs(error).into())
    }
}
