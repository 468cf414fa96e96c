//! Text tables with aligned columns, right-aligned numbers and colored status cells.

use std::fmt;

use anstyle::{AnsiColor, Style};

/// Spaces between columns.
const GAP: usize = 2;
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
    severity: Severity,
}

/// Creates a cell. Empty text is shown as `-`.
pub fn cell(text: impl ToString) -> Cell {
    let text = text.to_string();
    Cell {
        text: if text.is_empty() {
            PLACEHOLDER.to_owned()
        } else {
            text
        },
        severity: Severity::Plain,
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
        Self { severity, ..self }
    }

    fn is_number(&self) -> bool {
        self.text == PLACEHOLDER || self.text.parse::<f64>().is_ok()
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }
}

/// A table with a header row. `Display` always emits ANSI colors; the output stream strips them if
/// necessary.
#[derive(Clone, Debug)]
pub struct Table {
    header: Vec<Cell>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    /// Creates a table from column names and rows.
    pub fn new<const COLUMNS: usize>(
        header: [&str; COLUMNS],
        rows: impl IntoIterator<Item = [Cell; COLUMNS]>,
    ) -> Self {
        Self {
            header: header.into_iter().map(cell).collect(),
            rows: rows.into_iter().map(Vec::from).collect(),
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.header.iter().enumerate().map(|(index, header)| {
            let cells = || self.rows.iter().filter_map(move |row| row.get(index));
            let width = cells().map(Cell::width).max().unwrap_or(0);
            let is_number = !self.rows.is_empty() && cells().all(Cell::is_number);
            (width.max(header.width()), is_number)
        });
        let columns: Vec<(usize, bool)> = columns.collect();
        let bold = Style::new().bold();
        for (index, row) in std::iter::once(&self.header).chain(&self.rows).enumerate() {
            if index > 0 {
                writeln!(formatter)?;
            }
            let mut pending_spaces = 0;
            for (cell, (width, is_number)) in row.iter().zip(&columns) {
                let style = if index == 0 {
                    bold
                } else {
                    cell.severity.style()
                };
                let padding = width - cell.width();
                let left_padding = if *is_number { padding } else { 0 };
                // Defer padding until the next cell to avoid trailing whitespace.
                write!(formatter, "{:1$}", "", pending_spaces + left_padding)?;
                write!(formatter, "{style}{}{style:#}", cell.text)?;
                pending_spaces = GAP + padding - left_padding;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_padded_and_numbers_right_aligned() {
        let table = Table::new(
            ["TOPIC", "LAG", "STATE"],
            [
                [cell("orders"), cell(1_200), cell("up")],
                [cell("é"), optional_cell(None::<u64>), cell("")],
            ],
        );
        let plain = anstream::adapter::strip_str(&table.to_string()).to_string();
        assert_eq!(
            plain,
            "TOPIC    LAG  STATE\norders  1200  up\né          -  -"
        );
    }

    #[test]
    fn color_does_not_affect_alignment() {
        let table = Table::new(
            ["A", "B"],
            [[cell("down").with_severity(Severity::Bad), cell("x")]],
        );
        let text = table.to_string();
        assert!(text.contains("\u{1b}[31mdown\u{1b}[0m  x"), "{text:?}");
    }
}
