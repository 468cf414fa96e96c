//! Reads the records of `publish` from its text input or its arguments.

use std::io::{BufReader, Read};

use corelog_text::Lines;
use tokio::task::spawn_blocking;

use super::PublishArguments;
use super::keys::{Entry, RECORD_BYTES_MAX, Splitter};
use crate::failure::Failure;

const READ_BYTES: usize = 256 << 10;

/// A record and its place in the input.
pub struct Record {
    /// The number of its first line.
    pub line: u64,
    /// The number of empty lines directly before it that are records too.
    pub empty_before: u64,
    pub entry: Entry,
}

/// What an empty line means.
enum EmptyLine {
    /// It has no key, so it is no record.
    Skipped,
    /// It is a record if another one follows. Editors leave empty lines at the end of a file.
    Deferred,
    /// It is the tombstone of `--key`.
    Tombstone,
}

/// The text input.
pub struct Input {
    lines: Lines<BufReader<Box<dyn Read + Send>>>,
    splitter: Splitter,
    empty_line: EmptyLine,
    deferred: u64,
    /// The first line of a record that continues on the next one.
    open_line: Option<u64>,
}

impl Input {
    pub fn new(source: impl Read + Send + 'static, arguments: &PublishArguments) -> Self {
        let source: Box<dyn Read + Send> = Box::new(source);
        let splitter = Splitter::of(arguments);
        Self {
            lines: Lines::new(
                BufReader::with_capacity(READ_BYTES, source),
                RECORD_BYTES_MAX,
            ),
            empty_line: match splitter {
                Splitter::Whole if arguments.tombstone && arguments.key.is_some() => {
                    EmptyLine::Tombstone
                }
                Splitter::Whole => EmptyLine::Deferred,
                _ => EmptyLine::Skipped,
            },
            splitter,
            deferred: 0,
            open_line: None,
        }
    }

    /// Returns the next records, and what follows them: more input, its end, or a failure. Reads on another thread,
    /// because a read can block indefinitely.
    pub async fn read(mut self) -> (Vec<Record>, Result<Option<Self>, Failure>) {
        let read = spawn_blocking(move || {
            let mut records = Vec::new();
            let has_more = self.read_available(&mut records);
            (records, has_more.map(|has_more| has_more.then_some(self)))
        });
        (read.await).unwrap_or_else(|error| (Vec::new(), Err(unreadable(error))))
    }

    /// Waits for one line, and takes all that have arrived with it. Returns `false` at the end.
    fn read_available(&mut self, records: &mut Vec<Record>) -> Result<bool, Failure> {
        loop {
            let Some(line) = self.lines.read().map_err(unreadable)? else {
                let first = self.open_line.unwrap_or_default();
                (self.splitter.check_complete()).map_err(|cause| invalid(first, &cause))?;
                return Ok(false);
            };
            let is_empty = line.text.is_empty() && self.open_line.is_none();
            match self.empty_line {
                EmptyLine::Skipped if is_empty => {}
                EmptyLine::Deferred if is_empty => self.deferred += 1,
                _ => {
                    let first = self.open_line.take().unwrap_or(line.number);
                    match self.splitter.push(line.text) {
                        Ok(Some(entry)) => records.push(Record {
                            line: first,
                            empty_before: std::mem::take(&mut self.deferred),
                            entry,
                        }),
                        Ok(None) => self.open_line = Some(first),
                        Err(cause) => return Err(invalid(first, &cause)),
                    }
                }
            }
            if !self.lines.has_buffered_line() {
                return Ok(true);
            }
        }
    }
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::new(format!("failed to read input: {error}"))
}

fn invalid(line: u64, cause: &str) -> Failure {
    Failure::new(format!("line {line} {cause}"))
}

/// The records of the messages on the command line.
pub fn of_messages(arguments: &PublishArguments) -> Result<Vec<Record>, Failure> {
    let mut splitter = Splitter::of(arguments);
    let mut records = Vec::new();
    for (message, line) in arguments.messages().into_iter().zip(1..) {
        let invalid = |cause| Failure::usage(format!("message {line} {cause}"));
        let entry = splitter.push(message).map_err(invalid)?;
        splitter.check_complete().map_err(invalid)?;
        records.extend(entry.map(|entry| Record {
            line,
            empty_before: 0,
            entry,
        }));
    }
    Ok(records)
}
