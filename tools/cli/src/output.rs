//! Command output as text or JSON. Progress bars and colors appear only on a terminal.
//!
//! All text is [escaped](crate::escape) here, so a command may print whatever a client has chosen.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use anstream::{AutoStream, ColorChoice};
use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::escape::{escape_json, escape_message, escape_styled};
use crate::failure::Failure;
use crate::stderr::{self, Stderr};
use crate::table::{Cell, Layout, Table};

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text and tables.
    Table,
    /// One JSON object per line.
    Json,
}

/// Display order that lists global flags after a command's own flags.
const LAST_IN_HELP: usize = 900;

/// A streamed table is aligned and printed in parts of this many rows.
const TABLE_PART_ROWS: usize = 1_000;

/// Global flags that select the output format.
#[derive(Args, Clone, Copy, Debug)]
pub struct FormatFlags {
    /// Output format.
    #[arg(
        long,
        global = true,
        display_order = LAST_IN_HELP,
        value_enum,
        value_name = "FORMAT",
        default_value = "table"
    )]
    output: Format,
    /// Shorthand for --output json.
    #[arg(long, global = true, display_order = LAST_IN_HELP, conflicts_with = "output")]
    json: bool,
}

/// Prints a command's results, notes and errors in the selected format.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    json: bool,
}

impl Output {
    /// Prints JSON regardless of the flags.
    pub const JSON: Self = Self { json: true };

    /// Uses the format selected by `flags`.
    pub fn new(flags: FormatFlags) -> Self {
        Self {
            json: flags.json || flags.output == Format::Json,
        }
    }

    /// Uses the format selected by a command line that this program does not parse.
    pub fn from_arguments(arguments: &[OsString]) -> Self {
        let is_flag = |argument: &OsString| argument == "--json" || argument == "--output=json";
        Self {
            json: arguments.iter().any(is_flag)
                || arguments
                    .windows(2)
                    .any(|pair| pair == ["--output", "json"]),
        }
    }

    /// Whether the format is JSON.
    pub fn is_json(self) -> bool {
        self.json
    }

    /// Prints a list as a table or as one JSON object per line.
    pub fn list<T: Serialize>(
        self,
        rows: &[T],
        table: impl FnOnce(&[T]) -> Table,
    ) -> Result<(), Failure> {
        if !self.json {
            return self.result(&rows, |rows| table(rows).to_string());
        }
        rows.iter()
            .try_for_each(|row| self.result(row, |_| String::new()))
    }

    /// Like [`Self::list`], in constant memory. The items before an error are printed too. Returns their number.
    pub fn stream<T: Serialize, E: Into<Failure>, const COLUMNS: usize>(
        self,
        items: impl Iterator<Item = Result<T, E>>,
        header: [&str; COLUMNS],
        row: impl Fn(&T) -> [Cell; COLUMNS],
    ) -> Result<usize, Failure> {
        let mut layout = Layout::default();
        let mut rows = Vec::new();
        let mut print_part = |rows: &mut Vec<[Cell; COLUMNS]>| {
            let table = Table::new(header, rows.drain(..));
            self.result(&(), |()| table.format_part(&mut layout))
        };
        let mut count = 0;
        let mut failure = None;
        for item in items {
            match item {
                Ok(item) if self.json => self.result(&item, |_| String::new())?,
                Ok(item) => rows.push(row(&item)),
                Err(error) => {
                    failure = Some(error.into());
                    break;
                }
            }
            count += 1;
            if rows.len() == TABLE_PART_ROWS {
                print_part(&mut rows)?;
            }
        }
        let is_empty_table = !self.json && count == 0 && failure.is_none();
        if !rows.is_empty() || is_empty_table {
            print_part(&mut rows)?;
        }
        failure.map_or(Ok(count), Err)
    }

    /// Prints one result as text or as a line of JSON.
    pub fn result<T: Serialize>(
        self,
        object: &T,
        text: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        Ok(print(&self.format_result(object, text)?)?)
    }

    /// Like [`Self::result`], for a server, which must keep running whatever happens to standard output.
    pub fn announce<T: Serialize>(
        self,
        object: &T,
        text: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        let text = self.format_result(object, text)?;
        if let Some(Err(error)) = stderr::unless_blocked(move || print(&text)) {
            self.note(&format!("failed to write to standard output: {error}"));
        }
        Ok(())
    }

    fn format_result<T: Serialize>(
        self,
        object: &T,
        text: impl FnOnce(&T) -> String,
    ) -> Result<String, Failure> {
        if !self.json {
            let has_colors = AutoStream::choice(&io::stdout()) != ColorChoice::Never;
            return Ok(escape_styled(&text(object), has_colors));
        }
        let line = serde_json::to_string(object)
            .map_err(|error| Failure::new(format!("failed to serialize the result: {error}")))?;
        Ok(escape_json(&line).into_owned())
    }

    /// Prints an informational message to standard error.
    pub fn note(self, text: &str) {
        // Standard error may be closed.
        let _ = Stderr.write_all(self.format_message("note", "", text).as_bytes());
    }

    /// Prints the error and returns its exit code.
    pub fn failure(self, failure: &Failure) -> ExitCode {
        if failure.code != 0 {
            stderr::write_last(self.format_message("error", "corelog: ", &failure.message));
        }
        ExitCode::from(failure.code)
    }

    /// Formats `text` as the JSON field `field` or after `prefix`, with a line break at the end.
    fn format_message(self, field: &str, prefix: &str, text: &str) -> String {
        if self.json {
            let line = serde_json::json!({ field: text }).to_string();
            format!("{}\n", escape_json(&line))
        } else {
            format!("{prefix}{}\n", escape_message(text))
        }
    }

    /// Creates a progress bar, or a spinner if `total` is `None`. It is hidden if the format is
    /// JSON or standard error is not a terminal.
    pub fn progress(self, total: Option<u64>, unit: Unit) -> ProgressBar {
        if self.json || !io::stderr().is_terminal() {
            return ProgressBar::hidden();
        }
        let template = match (total, unit) {
            (Some(_), Unit::Bytes) => {
                "{wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta} {msg}"
            }
            (_, Unit::Fraction) => "{wide_bar} {percent}% {msg}",
            (Some(_), Unit::Steps) => "{wide_bar} {pos}/{len} {eta} {msg}",
            (None, Unit::Bytes) => "{spinner} {bytes} {bytes_per_sec} {msg}",
            (None, Unit::Steps) => "{spinner} {human_pos} {per_sec} {msg}",
        };
        let bar = total.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
        bar.set_style(
            ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()),
        );
        bar
    }
}

fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}

/// The unit of a progress bar.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    /// Sizes, with a rate.
    Bytes,
    /// A count.
    Steps,
    /// The message has the amounts and the time left.
    Fraction,
}
