//! Finds the key and the value in the lines of `publish`.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder, Terminator};

use super::PublishArguments;

/// No topic accepts a longer record.
pub const RECORD_BYTES_MAX: usize = 32 << 20;

const QUOTE: char = '"';
const FIELD_FLAGS: &str = "--key-field and --field-separator";

/// The key and the value of a record.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// `None` unless the line has its own key.
    pub key: Option<Vec<u8>>,
    pub value: String,
}

/// Turns lines into entries. Its errors complete "line 1".
pub enum Splitter {
    /// The line is the value.
    Whole,
    /// The key ends at the first occurrence of the delimiter.
    Delimiter(String),
    /// The key is a field of a CSV row.
    Csv(Box<Row>),
    /// The key is a field of a line whose separator CSV does not allow.
    Field { separator: String, key_field: usize },
}

impl Splitter {
    pub fn of(arguments: &PublishArguments) -> Self {
        match (&arguments.key_delimiter, arguments.key_field) {
            (Some(delimiter), _) => Self::Delimiter(delimiter.clone()),
            (None, Some(field)) => Self::by_field(&arguments.field_separator, field as usize),
            (None, None) => Self::Whole,
        }
    }

    fn by_field(separator: &str, key_field: usize) -> Self {
        match *separator.as_bytes() {
            [byte] if !b"\"\n".contains(&byte) => Self::Csv(Box::new(Row::new(byte, key_field))),
            _ => Self::Field {
                separator: separator.to_owned(),
                key_field,
            },
        }
    }

    /// Returns the entry that ends with this line, or `None` if a quoted field continues on the next one.
    pub fn push(&mut self, line: &str) -> Result<Option<Entry>, String> {
        let (key, value) = match self {
            Self::Csv(row) => return row.push(line),
            Self::Whole => (None, line),
            Self::Delimiter(delimiter) => {
                let (key, value) = split_at(line, delimiter)?;
                (Some(key), value)
            }
            Self::Field {
                separator,
                key_field,
            } => (Some(nth_field(line, separator, *key_field)?), line),
        };
        Ok(Some(Entry {
            key: key.map(Vec::from),
            value: value.to_owned(),
        }))
    }

    /// Fails if the lines so far end inside a quoted field.
    pub fn check_complete(&self) -> Result<(), String> {
        match self {
            Self::Csv(row) if !row.text.is_empty() => Err(row.misquoted()),
            _ => Ok(()),
        }
    }
}

fn split_at<'a>(line: &'a str, delimiter: &str) -> Result<(&'a str, &'a str), String> {
    let split = line.split_once(delimiter);
    let (key, value) = split.ok_or_else(|| no_separator(delimiter, "--key-delimiter"))?;
    if key.starts_with(QUOTE) && !key.matches(QUOTE).count().is_multiple_of(2) {
        return Err(format!(
            "has the delimiter {delimiter:?} inside a quoted key; use another delimiter, or read CSV with {FIELD_FLAGS}"
        ));
    }
    Ok((key, value))
}

fn nth_field<'a>(line: &'a str, separator: &str, number: usize) -> Result<&'a str, String> {
    if !line.contains(separator) {
        return Err(no_separator(separator, FIELD_FLAGS));
    }
    let mut fields = line.split(separator);
    if (fields.clone().take(number)).any(|field| field.starts_with(QUOTE)) {
        return Err(
            "has a quoted field, which needs a --field-separator of one ASCII character".into(),
        );
    }
    fields.nth(number - 1).ok_or_else(|| no_field(number))
}

fn no_separator(separator: &str, flags: &str) -> String {
    format!("does not contain the separator {separator:?}, and so has no key; check {flags}")
}

fn no_field(number: usize) -> String {
    format!("has no field {number}; check {FIELD_FLAGS}")
}

/// The CSV row (RFC 4180) that is being read. The value is its text as it was written, and the key has no quotes.
pub struct Row {
    parser: Reader,
    separator: u8,
    key_field: usize,
    /// The lines so far, each with its end.
    text: String,
    key: Vec<u8>,
    /// The number of the current field, from 1.
    field: usize,
    /// The position of the current field in `text`.
    field_start: usize,
}

impl Row {
    fn new(separator: u8, key_field: usize) -> Self {
        Self {
            parser: ReaderBuilder::new()
                .delimiter(separator)
                .terminator(Terminator::Any(b'\n'))
                .build(),
            separator,
            key_field,
            text: String::new(),
            key: Vec::new(),
            field: 1,
            field_start: 0,
        }
    }

    fn push(&mut self, line: &str) -> Result<Option<Entry>, String> {
        let mut position = self.text.len();
        // The parser would skip the row.
        if position == 0 && line.is_empty() {
            return self.finish().map(Some);
        }
        if position + line.len() > RECORD_BYTES_MAX {
            return Err(self.misquoted());
        }
        self.text.reserve(line.len() + 1);
        self.text.push_str(line);
        self.text.push('\n');
        let mut unquoted = [0; 256];
        // The parser would take an empty input for the end of the file.
        while position < self.text.len() {
            let input = &self.text.as_bytes()[position..];
            let (result, consumed, written) = self.parser.read_field(input, &mut unquoted);
            position += consumed;
            if self.field == self.key_field {
                self.key.extend_from_slice(&unquoted[..written]);
            }
            if let ReadFieldResult::Field { record_end } = result {
                self.check_quotes(&self.text[self.field_start..position - 1])?;
                if record_end {
                    return self.finish().map(Some);
                }
                self.field += 1;
                self.field_start = position;
            }
        }
        Ok(None)
    }

    /// The parser accepts any quotes. Stray ones are harmless only after the key and within one line, as in a field with JSON.
    fn check_quotes(&self, field: &str) -> Result<(), String> {
        if self.field <= self.key_field
            && field.starts_with(' ')
            && field.trim_start().starts_with(QUOTE)
        {
            return Err(format!(
                "has a space before the quote of field {}, which CSV does not allow; remove the space",
                self.field
            ));
        }
        let Some(opened) = field.strip_prefix(QUOTE) else {
            return Ok(());
        };
        let is_harmless = self.field > self.key_field && !field.contains('\n');
        let is_escaped = |inner: &str| inner.split("\"\"").all(|part| !part.contains(QUOTE));
        if is_harmless || opened.strip_suffix(QUOTE).is_some_and(is_escaped) {
            return Ok(());
        }
        Err(self.misquoted())
    }

    fn misquoted(&self) -> String {
        format!(
            "has a field {} that begins with a quote, but does not end with the matching one; enclose the field in quotes \
             and double those inside it, or use --key-delimiter",
            self.field
        )
    }

    fn finish(&mut self) -> Result<Entry, String> {
        let fields = std::mem::replace(&mut self.field, 1);
        self.field_start = 0;
        if fields == 1 {
            let separator = char::from(self.separator).to_string();
            return Err(no_separator(&separator, FIELD_FLAGS));
        }
        if fields < self.key_field {
            return Err(no_field(self.key_field));
        }
        self.text.pop();
        Ok(Entry {
            key: Some(std::mem::take(&mut self.key)),
            value: std::mem::take(&mut self.text),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn split(mut splitter: Splitter, text: &str) -> Result<Vec<Entry>, String> {
        let mut entries = Vec::new();
        for line in text.lines() {
            entries.extend(splitter.push(line)?);
        }
        splitter.check_complete().map(|()| entries)
    }

    #[test]
    fn key_is_the_unquoted_field_and_the_value_is_the_row() {
        let long = "ë".repeat(1000);
        for (separator, row, key) in [
            (",", "\"Smith, Ann\",acct-1", "acct-1"),
            (",", "1,\"Smith, \"\"Ann\"\"\",x", "Smith, \"Ann\""),
            (",", "\"two\n\nlines\",a,\"and\nmore\"", "a"),
            (",", "5\" disk,a,{\"b\":1,\"c\":2}", "a"),
            (",", ",", ""),
            (";", &format!("{long};\"{long}\""), &long),
            ("\t", "1\ta\t\"Hello,\" she said", "a"),
            (", ", "a, b,c, d", "b,c"),
        ] {
            let entry = || Entry {
                key: Some(key.into()),
                value: row.into(),
            };
            let entries = split(Splitter::by_field(separator, 2), &format!("{row}\n{row}"));
            assert_eq!(entries.unwrap(), [entry(), entry()]);
        }
    }

    #[test]
    fn line_with_an_uncertain_key_or_end_is_refused() {
        let csv = |field| Splitter::by_field(",", field);
        for (splitter, text, cause) in [
            (csv(1), "\"a,b\"", "does not contain the separator"),
            (csv(3), "a,b", "has no field 3"),
            (csv(2), "a, \"b, c\"", "space before the quote of field 2"),
            (csv(1), "\"Big\" Ann,1", "field 1 that begins with a quote"),
            (csv(1), "a,\"open\nb,2", "field 2 that begins with a quote"),
            (
                csv(1),
                "a,\"open\nb,\"2\"",
                "field 2 that begins with a quote",
            ),
            (
                Splitter::by_field(", ", 2),
                "\"a, b\", c",
                "one ASCII character",
            ),
            (
                Splitter::Delimiter(",".into()),
                "\"a,b\",c",
                "inside a quoted key",
            ),
        ] {
            let error = split(splitter, text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
