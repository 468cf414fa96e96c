//! Wording that the broker's responses and the command line share.

/// Formats an exact count with a regular noun, such as `1 record` or `2 batches`.
pub fn counted(count: impl ToString, noun: &str) -> String {
    match count.to_string().as_str() {
        "1" => format!("1 {noun}"),
        count if noun.ends_with("ch") => format!("{count} {noun}es"),
        count => format!("{count} {noun}s"),
    }
}
