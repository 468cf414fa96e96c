//! The state directory: the ledger and the business results, each in a redb file.
//!
//! The files are separate because the results stand for an application's database, which shares no
//! transaction with its producer. Every write is durable when it returns.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use corelog_tools::Error;
use redb::{Builder, Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::ledger::{Changes, Header, Key, Ledger};

/// A [`Key`] as the files store it: the partition and the sequence.
type StoredKey = (i32, u64);

/// The JSON header, by format version.
const HEADER: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("header");
/// The JSON entries.
const ENTRIES: TableDefinition<'_, StoredKey, &[u8]> = TableDefinition::new("entries");
/// The offset at which each message was first processed.
const RESULTS: TableDefinition<'_, StoredKey, i64> = TableDefinition::new("results");

const FORMAT_VERSION: u32 = 1;
const CACHE_BYTES: usize = 4 << 20;

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Debug)]
struct Files {
    ledger: Database,
    results: Database,
}

/// The open state directory, which no other process can open.
#[derive(Debug)]
pub struct State {
    files: Arc<Files>,
    directory: String,
}

impl State {
    /// Opens or creates the directory, and loads its ledger.
    pub fn open(directory: &Path, topic: &str) -> Result<(Self, Ledger), Error> {
        let name = directory.display().to_string();
        let (files, ledger) = load(directory, topic).map_err(|error| {
            Error::new(format!(
                "failed to open the state directory {name}: {error}; check that no other canary \
                 uses it, or pass another --state-dir"
            ))
        })?;
        let saved = &ledger.header().topic;
        if saved != topic {
            return Err(Error::Usage(format!(
                "the state directory {name} belongs to topic {saved}; pass another --state-dir"
            )));
        }
        let state = Self {
            files: Arc::new(files),
            directory: name,
        };
        Ok((state, ledger))
    }

    /// Keeps file I/O off the thread that measures the latencies.
    async fn run<T: Send + 'static>(
        &self,
        action: impl FnOnce(&Files) -> Fallible<T> + Send + 'static,
    ) -> Result<T, Error> {
        let files = Arc::clone(&self.files);
        let result = tokio::task::spawn_blocking(move || action(&files)).await;
        let result = result.unwrap_or_else(|error| Err(error.into()));
        result.map_err(|error| {
            let directory = &self.directory;
            Error::new(format!(
                "failed to access the state directory {directory}: {error}; check its disk"
            ))
        })
    }

    /// Saves the changes of the ledger, and then deletes the results that it no longer needs. In the
    /// opposite order, a crash would leave entries whose results appear lost.
    pub async fn save(&self, changes: Changes) -> Result<(), Error> {
        self.run(move |files| {
            save(&files.ledger, &changes)?;
            if changes.entries.values().all(Option::is_some) {
                return Ok(());
            }
            let transaction = files.results.begin_write()?;
            let mut table = transaction.open_table(RESULTS)?;
            for floor in &changes.floors {
                table.retain_in((floor.partition, 0)..stored_key(*floor), |_, _| false)?;
            }
            drop(table);
            Ok(transaction.commit()?)
        })
        .await
    }

    /// Stores a result for each message and offset, unless it has one. Returns the offsets in the
    /// results that existed.
    pub async fn process(&self, messages: Vec<(Key, i64)>) -> Result<Vec<Option<i64>>, Error> {
        self.run(move |files| {
            let transaction = files.results.begin_write()?;
            let mut table = transaction.open_table(RESULTS)?;
            let mut existing = Vec::with_capacity(messages.len());
            for (key, offset) in messages {
                let key = stored_key(key);
                let stored = table.get(key)?.map(|guard| guard.value());
                if stored.is_none() {
                    table.insert(key, offset)?;
                }
                existing.push(stored);
            }
            drop(table);
            transaction.commit()?;
            Ok(existing)
        })
        .await
    }

    /// Reads the offsets in the results of a partition, by sequence.
    pub async fn results(&self, partition: i32) -> Result<BTreeMap<u64, i64>, Error> {
        self.run(move |files| {
            let table = files.results.begin_read()?.open_table(RESULTS)?;
            let mut results = BTreeMap::new();
            for row in table.range((partition, 0)..(partition, u64::MAX))? {
                let (key, offset) = row?;
                results.insert(loaded_key(key.value()).sequence, offset.value());
            }
            Ok(results)
        })
        .await
    }
}

fn stored_key(key: Key) -> StoredKey {
    (key.partition, key.sequence)
}

fn loaded_key((partition, sequence): StoredKey) -> Key {
    Key {
        partition,
        sequence,
    }
}

fn load(directory: &Path, topic: &str) -> Fallible<(Files, Ledger)> {
    fs::create_dir_all(directory)?;
    let files = Files {
        ledger: open(&directory.join("ledger.redb"))?,
        results: open(&directory.join("results.redb"))?,
    };
    File::open(directory)?.sync_all()?;

    let transaction = files.ledger.begin_write()?;
    let header: Option<Header> = match transaction.open_table(HEADER)?.first()? {
        Some((version, _)) if version.value() != FORMAT_VERSION => {
            return Err(format!("unsupported format version {}", version.value()).into());
        }
        Some((_, bytes)) => Some(serde_json::from_slice(bytes.value())?),
        None => None,
    };
    let mut entries = Vec::new();
    for row in transaction.open_table(ENTRIES)?.iter()? {
        let (key, bytes) = row?;
        entries.push((
            loaded_key(key.value()),
            serde_json::from_slice(bytes.value())?,
        ));
    }
    transaction.abort()?;

    let transaction = files.results.begin_write()?;
    if header.is_none() {
        // The sequences of a new ledger would match the results of its predecessor.
        transaction.delete_table(RESULTS)?;
    }
    transaction.open_table(RESULTS)?;
    transaction.commit()?;

    let canary_id = getrandom::u64().map_err(|error| error.to_string())?;
    let header = header.unwrap_or_else(|| Header::new(canary_id, topic));
    Ok((files, Ledger::new(header, entries)))
}

/// A new file is initialized under a temporary name, because a crash would leave it corrupt.
fn open(path: &Path) -> Fallible<Database> {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    builder.set_check_integrity_on_open(true);
    if !path.try_exists()? {
        let temporary = path.with_extension("new");
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
            _ => drop(builder.create(&temporary)?),
        }
        fs::rename(&temporary, path)?;
    }
    Ok(builder.open(path)?)
}

fn save(ledger: &Database, changes: &Changes) -> Fallible<()> {
    let transaction = ledger.begin_write()?;
    let header = serde_json::to_vec(&changes.header)?;
    (transaction.open_table(HEADER)?).insert(FORMAT_VERSION, header.as_slice())?;
    let mut table = transaction.open_table(ENTRIES)?;
    for (key, entry) in &changes.entries {
        let key = stored_key(*key);
        match entry {
            Some(entry) => table.insert(key, serde_json::to_vec(entry)?.as_slice())?,
            None => table.remove(key)?,
        };
    }
    drop(table);
    Ok(transaction.commit()?)
}
