//! Blanks comments, literals and test modules in Rust source while preserving line numbers.

/// A file of the repository.
#[derive(Clone, Debug)]
pub struct SourceFile {
    /// Path relative to the repository root, separated by `/`.
    pub path: String,
    /// File contents.
    pub text: String,
}

impl SourceFile {
    /// Creates a file from its path and contents.
    pub fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }

    /// Whether this is a Rust source file.
    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Whether the path marks the entire file as test code.
    pub fn is_test(&self) -> bool {
        let stem = self.path.trim_end_matches(".rs");
        self.path.contains("/tests/") || stem.ends_with("/tests") || stem.ends_with("_tests")
    }
}

/// Whether `path` starts with one of `prefixes`, in which `*` stands for one directory.
pub fn is_under(path: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| match prefix.split_once("*/") {
        None => path.starts_with(prefix),
        Some((parent, child)) => path
            .strip_prefix(parent)
            .and_then(|rest| rest.split_once('/'))
            .is_some_and(|(_, rest)| rest.starts_with(child)),
    })
}

/// Replaces comments and string and character literals with spaces.
pub fn code_only(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut code = bytes.to_vec();
    let mut position = 0;
    while position < bytes.len() {
        let end = comment_or_literal_end(bytes, position);
        for byte in &mut code[position..end] {
            if *byte != b'\n' {
                *byte = b' ';
            }
        }
        position = end.max(position + 1);
    }
    String::from_utf8_lossy(&code).into_owned()
}

/// Returns the end of the comment or literal that starts at `position`, or `position` if there is
/// none.
fn comment_or_literal_end(bytes: &[u8], position: usize) -> usize {
    let rest = &bytes[position..];
    if rest.starts_with(b"//") {
        return find(bytes, position, b"\n");
    }
    if rest.starts_with(b"/*") {
        return block_comment_end(bytes, position);
    }
    let after_identifier = position > 0 && is_identifier(bytes[position - 1]);
    if rest.starts_with(b"r") && !after_identifier {
        let hashes = rest[1..].iter().take_while(|byte| **byte == b'#').count();
        if rest.get(1 + hashes) == Some(&b'"') {
            let closing = [b"\"".as_slice(), &b"#".repeat(hashes)].concat();
            return find(bytes, position + hashes + 2, &closing) + closing.len();
        }
    }
    match rest {
        [b'"', ..] => quoted_end(bytes, position, b'"'),
        // Unlike a character literal, a lifetime has no closing quote after its first character.
        [b'\'', b'\\', ..] | [b'\'', _, b'\'', ..] => quoted_end(bytes, position, b'\''),
        _ => position,
    }
    .min(bytes.len())
}

fn block_comment_end(bytes: &[u8], start: usize) -> usize {
    let mut depth = 0;
    let mut position = start;
    while position < bytes.len() {
        if bytes[position..].starts_with(b"/*") {
            depth += 1;
            position += 2;
        } else if bytes[position..].starts_with(b"*/") {
            depth -= 1;
            position += 2;
            if depth == 0 {
                break;
            }
        } else {
            position += 1;
        }
    }
    position.min(bytes.len())
}

fn quoted_end(bytes: &[u8], start: usize, quote: u8) -> usize {
    let mut position = start + 1;
    while position < bytes.len() && bytes[position] != quote {
        position += if bytes[position] == b'\\' { 2 } else { 1 };
    }
    (position + 1).min(bytes.len())
}

fn find(bytes: &[u8], from: usize, needle: &[u8]) -> usize {
    bytes[from.min(bytes.len())..]
        .windows(needle.len())
        .position(|window| window == needle)
        .map_or(bytes.len(), |index| from + index)
}

/// Replaces every `#[cfg(test)]` item with spaces.
pub fn without_tests(code: &str) -> String {
    const ATTRIBUTE: &str = "#[cfg(test)]";
    let mut stripped = code.to_owned();
    while let Some(start) = stripped.find(ATTRIBUTE) {
        let end = item_end(stripped.as_bytes(), start + ATTRIBUTE.len());
        let blank: String = stripped[start..end]
            .chars()
            .map(|character| if character == '\n' { '\n' } else { ' ' })
            .collect();
        stripped.replace_range(start..end, &blank);
    }
    stripped
}

/// Returns the position after the closing brace or semicolon of the item that starts at `from`.
fn item_end(code: &[u8], from: usize) -> usize {
    let mut depth = 0;
    for (position, byte) in code.iter().enumerate().skip(from) {
        match byte {
            b'{' => depth += 1,
            b'}' => {
                depth -= 1;
                if depth == 0 {
                    return position + 1;
                }
            }
            b';' if depth == 0 => return position + 1,
            _ => {}
        }
    }
    code.len()
}

/// Whether a byte can be part of an identifier.
pub fn is_identifier(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Whether `line` contains `word` other than as part of a longer identifier.
pub fn has_word(line: &str, word: &str) -> bool {
    let bytes = line.as_bytes();
    let ends_in_identifier = word.bytes().last().is_some_and(is_identifier);
    let starts_in_identifier = word.bytes().next().is_some_and(is_identifier);
    line.match_indices(word).any(|(start, _)| {
        let end = start + word.len();
        let joined_before = starts_in_identifier && start > 0 && is_identifier(bytes[start - 1]);
        let joined_after = ends_in_identifier && bytes.get(end).copied().is_some_and(is_identifier);
        !joined_before && !joined_after
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blanks_comments_literals_and_test_modules() {
        let text = "a(); // std::x\n/* std::y /* z */ */ b(\"std::q\\\"\", r#\"std::\"r\"#, '\"', 'a');\nfn c<'a>() {}\n";
        let code = code_only(text);
        assert!(!code.contains("std"), "{code}");
        assert!(code.contains("fn c<'a>() {}"), "{code}");
        assert_eq!(code.lines().count(), 3);

        let code =
            without_tests("one();\n#[cfg(test)]\nmod tests {\n  fn x() { two(); }\n}\nthree();");
        assert!(!code.contains("two") && code.contains("three"));
        assert_eq!(code.lines().count(), 6);
    }

    #[test]
    fn has_word_matches_whole_words_only() {
        assert!(has_word("use tokio::net;", "tokio"));
        assert!(!has_word("fn tokio_like()", "tokio"));
        assert!(has_word("x.unwrap()", ".unwrap()"));
        assert!(!has_word("no_std::x", "std::"));
    }
}
