//! Text tables with aligned columns, right-aligned numbers and colored status cells.

use std::fmt;

use anstyle::{AnsiColor, Style};
use comfy_table::{CellAlignment, presets};
use serde_json::Value;

use crate::escape::{Paint, escape};
use crate::units::format_time;

/// Spaces between columns.
const GAP: u16 = 2;
/// The text of an empty cell.
const PLACEHOLDER: &str = "-";

/// The status of a cell, which selects its color.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Severity {
    /// No color.
    #[default]
    Plain,
    /// Healthy (green).
    Good,
    /// Needs attention (yellow).
    Warning,
    /// Failed (red).
    Bad,
}

impl Severity {
    fn style(self) -> Style {
        let color = match self {
            Self::Plain => return Style::new(),
            Self::Good => AnsiColor::Green,
            Self::Warning => AnsiColor::Yellow,
            Self::Bad => AnsiColor::Red,
        };
        color.on_default()
    }
}

/// A table cell.
#[derive(Clone, Debug)]
pub struct Cell {
    text: String,
    style: Style,
}

/// Creates a cell. Empty text is shown as `-`.
pub fn cell(text: impl ToString) -> Cell {
    // Each row must be one line.
    let text = escape(&text.to_string()).into_owned();
    Cell {
        text: if text.is_empty() {
            PLACEHOLDER.to_owned()
        } else {
            text
        },
        style: Style::new(),
    }
}

/// Creates a cell from an optional value. `None` is shown as `-`.
pub fn optional_cell(text: Option<impl ToString>) -> Cell {
    cell(text.map_or_else(String::new, |text| text.to_string()))
}

/// Joins values with commas.
pub fn comma_separated(values: &[impl ToString]) -> String {
    let texts: Vec<String> = values.iter().map(ToString::to_string).collect();
    texts.join(",")
}

impl Cell {
    /// Sets the severity of the cell.
    pub fn with_severity(self, severity: Severity) -> Self {
        Self {
            style: severity.style(),
            ..self
        }
    }

    fn is_number(&self) -> bool {
        self.text == PLACEHOLDER || self.text.parse::<f64>().is_ok()
    }
}

/// A table with a header row. The text of `Display` has styles, which only
/// [`Output`](crate::output::Output) can print.
#[derive(Clone, Debug)]
pub struct Table(Vec<Vec<Cell>>);

impl Table {
    /// Creates a table from column names and rows.
    pub fn new<const COLUMNS: usize>(
        header: [&str; COLUMNS],
        rows: impl IntoIterator<Item = [Cell; COLUMNS]>,
    ) -> Self {
        let header = header.map(|name| Cell {
            style: Style::new().bold(),
            ..cell(name)
        });
        Self([header].into_iter().chain(rows).map(Vec::from).collect())
    }

    /// Creates a table with one row per JSON object and one column per field.
    pub fn of_fields<const COLUMNS: usize>(fields: [&str; COLUMNS], objects: &[Value]) -> Self {
        let header = fields.map(|field| field.replace('_', " ").to_uppercase());
        let row = |object: &Value| fields.map(|field| cell(plain_text(&object[field])));
        Self::new(
            header.each_ref().map(String::as_str),
            objects.iter().map(row),
        )
    }

    /// Formats the table as Markdown, with a line break after each row.
    pub fn to_markdown(&self) -> String {
        let mut text = String::new();
        for (index, row) in self.0.iter().enumerate() {
            for cell in row {
                text += &format!("| {} ", cell.text.replace('|', "\\|"));
            }
            text += "|\n";
            if index == 0 {
                text += &format!("{}|\n", "| --- ".repeat(row.len()));
            }
        }
        text
    }
}

/// Creates a cell from a time in Unix milliseconds.
pub fn time_cell(time_ms: u64) -> Cell {
    cell(format_time(time_ms / 1_000))
}

/// Creates a cell from up to 80 characters of the last line of an error text.
pub fn error_cell(error: &str) -> Cell {
    optional_cell(error.lines().last().map(|line| format!("{line:.80}")))
}

/// Formats bytes that the HTTP API returns as text, or as base64 if they are not UTF-8.
pub fn bytes_text(text: Option<&str>, base64: Option<&str>) -> String {
    match base64 {
        Some(encoded) => format!("{encoded} (base64)"),
        None => text.unwrap_or_default().to_owned(),
    }
}

/// Formats a JSON value without quotes. Null is empty.
fn plain_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(plain_text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// The columns of a table that is printed in parts. The first part decides their alignment, and later ones can widen them.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    widths: Vec<u16>,
    is_numeric: Vec<bool>,
}

impl Table {
    /// Formats a part of a table. Only the first has the header.
    pub(crate) fn format_part(&self, layout: &mut Layout) -> String {
        let is_first = layout.widths.is_empty();
        let (header, rows) = self.0.split_first().expect("a table has a header");
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        if is_first {
            table.add_row(header.iter().map(|cell| &cell.text));
            let is_numeric = |index: usize| rows.iter().all(|row| row[index].is_number());
            layout.is_numeric = (0..header.len()).map(is_numeric).collect();
        } else {
            // This row is not printed.
            table.add_row(
                layout
                    .widths
                    .iter()
                    .map(|width| "-".repeat((*width).into())),
            );
        }
        for row in rows {
            table.add_row(row.iter().map(|cell| &cell.text));
        }
        layout.widths = table.column_max_content_widths();
        for (column, is_numeric) in table.column_iter_mut().zip(&layout.is_numeric) {
            column.set_padding((0, GAP));
            if *is_numeric {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        // Colors are added after the layout, because comfy-table needs a terminal library for them.
        let paint = |(line, row): (String, &Vec<Cell>)| {
            let mut painted = String::new();
            let mut rest = line.as_str();
            for Cell { text, style } in row {
                let (padding, after) = rest.split_once(text).unwrap_or((" ", rest));
                let style = Paint(*style);
                painted += &format!("{padding}{style}{text}{style:#}");
                rest = after;
            }
            painted
        };
        let lines = table.lines().zip(&self.0).skip(usize::from(!is_first));
        Vec::from_iter(lines.map(paint)).join("\n")
    }
}

impl fmt::Display for Table {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.format_part(&mut Layout::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::escape::escape_styled;

    #[test]
    fn columns_are_padded_and_numbers_right_aligned() {
        let table = Table::new(
            ["TOPIC", "LAG", "STATE"],
            [
                [cell("orders"), cell(1_200), cell("up")],
                [cell("é"), optional_cell(None::<u64>), cell("")],
            ],
        );
        let plain = escape_styled(&table.to_string(), false);
        assert_eq!(
            plain,
            "TOPIC    LAG  STATE\norders  1200  up\né          -  -"
        );
    }

    #[test]
    fn later_part_keeps_the_columns_and_has_no_header() {
        let mut layout = Layout::default();
        let mut part = |topic: &str, lag: u64| {
            let table = Table::new(["TOPIC", "LAG"], [[cell(topic), cell(lag)]]);
            escape_styled(&table.format_part(&mut layout), false)
        };
        assert_eq!(part("orders", 1_200), "TOPIC    LAG\norders  1200");
        assert_eq!(part("a", 7), "a          7");
        assert_eq!(part("invoices", 7), "invoices     7");
        assert_eq!(part("a", 7), "a            7");
    }

    #[test]
    fn color_does_not_affect_alignment() {
        let table = Table::new(
            ["A", "B"],
            [[cell("down").with_severity(Severity::Bad), cell("x")]],
        );
        let text = escape_styled(&table.to_string(), true);
        assert!(text.contains("\u{1b}[31mdown\u{1b}[0m  x"), "{text:?}");
    }
}
