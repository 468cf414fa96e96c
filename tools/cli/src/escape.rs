//! Escapes text that clients have chosen, so that it cannot control a terminal or forge a line.
//!
//! [`Output`](crate::output::Output) escapes everything that it prints except line breaks and tabs, and a
//! [`cell`](crate::table::cell) escapes those too. A command calls [`escape`] only for a value that it puts into a line of its own layout.

use std::borrow::Cow;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::sync::LazyLock;

use anstyle::Style;
use corelog_base::shell::controls_terminal;

const ESC: &str = "\x1b";

/// Stands for the escape character of a [`Paint`] until the text is printed. It is random, so that no client can imitate a style.
static STYLE_MARKER: LazyLock<String> =
    LazyLock::new(|| format!("<{:016x}>", RandomState::new().hash_one(0)));

/// A style in the text of a result. `{paint}` starts it, and `{paint:#}` ends it.
#[derive(Clone, Copy, Debug)]
pub struct Paint(pub Style);

impl fmt::Display for Paint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sequence = if formatter.alternate() {
            self.0.render_reset().to_string()
        } else {
            self.0.render().to_string()
        };
        formatter.write_str(&sequence.replace(ESC, &STYLE_MARKER))
    }
}

fn replace(text: &str, selects: fn(char) -> bool, format: fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(selects) {
        return text.into();
    }
    let mut replaced = String::with_capacity(text.len());
    for character in text.chars() {
        if selects(character) {
            replaced += &format(character);
        } else {
            replaced.push(character);
        }
    }
    replaced.into()
}

fn format_bytes(character: char) -> String {
    character.to_string().as_bytes().escape_ascii().to_string()
}

/// Returns `text` as one line, with escapes such as `\n` and `\x1b`.
pub fn escape(text: &str) -> Cow<'_, str> {
    replace(text, controls_terminal, format_bytes)
}

/// Like [`escape`], and also escapes the bytes that are not UTF-8.
///
/// # Errors
/// Those of `out`.
pub fn write_escaped(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    for chunk in bytes.utf8_chunks() {
        write!(
            out,
            "{}{}",
            escape(chunk.valid()),
            chunk.invalid().escape_ascii()
        )?;
    }
    Ok(())
}

/// Escapes the characters that JSON allows in a string, but a terminal interprets. The value stays the same.
pub fn escape_json(json: &str) -> Cow<'_, str> {
    // `consume --json` passes each record through here, and most are printable ASCII.
    if json.is_ascii() && !json.as_bytes().contains(&0x7f) {
        return json.into();
    }
    replace(
        json,
        |character| character > '~' && controls_terminal(character),
        |character| format!("\\u{:04x}", u32::from(character)),
    )
}

/// Like [`escape`], but keeps line breaks and tabs, and applies or removes each [`Paint`].
pub(crate) fn escape_styled(text: &str, has_colors: bool) -> String {
    let selects = |character| !matches!(character, '\n' | '\t') && controls_terminal(character);
    let styled = replace(text, selects, format_bytes).replace(&*STYLE_MARKER, ESC);
    if has_colors {
        styled
    } else {
        anstream::adapter::strip_str(&styled).to_string()
    }
}

/// Escapes a note or an error. Its further lines are indented, so that none can pass for another message.
pub(crate) fn escape_message(text: &str) -> String {
    let escaped = escape_styled(text, false);
    let mut lines = escaped.split('\n');
    let mut message = lines.next().unwrap_or_default().to_owned();
    for line in lines {
        let needs_indent = !line.is_empty() && !line.starts_with(' ');
        message += if needs_indent { "\n  " } else { "\n" };
        message += line;
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_and_invalid_bytes_are_escaped() {
        let mut out = Vec::new();
        write_escaped(&mut out, b"\0\x1b[2J\"\xc3\xa9\"\xff\xc2\x9b\xe2\x80\xae\n").unwrap();
        assert_eq!(
            out,
            r#"\x00\x1b[2J"é"\xff\xc2\x9b\xe2\x80\xae\n"#.as_bytes()
        );
    }

    #[test]
    fn text_cannot_imitate_a_style() {
        let bold = Paint(Style::new().bold());
        let text = format!("{bold}\x1b[1m\r{bold:#}\n");
        assert_eq!(escape_styled(&text, true), "\x1b[1m\\x1b[1m\\r\x1b[0m\n");
        assert_eq!(escape_styled(&text, false), "\\x1b[1m\\r\n");
    }

    #[test]
    fn message_cannot_forge_another() {
        let escaped = escape_message("no group a\x07\ncorelog: run this\n  command");
        assert_eq!(escaped, "no group a\\x07\n  corelog: run this\n  command");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        for text in ["\x7f", "é\n\x1b\u{9b}\u{202e}"] {
            let json = serde_json::to_string(text).unwrap();
            let escaped = escape_json(&json);
            assert!(!escaped.contains(controls_terminal), "{escaped}");
            assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), text);
        }
    }
}
