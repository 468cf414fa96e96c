//! Removes credentials from the URLs in a text.

const REDACTED: &str = "[redacted]";

/// Replaces the user information and the query of each URL in `text`. The query of a presigned URL is a credential, and
/// token services and Azure take tokens there. A URL ends at white space or a double quote.
pub fn redact_urls(mut text: &str) -> String {
    let mut redacted = String::with_capacity(text.len());
    while let Some((before, rest)) = text.split_once("://") {
        redacted += before;
        redacted += "://";
        let is_end = |character: char| character.is_whitespace() || character == '"';
        let (mut url, after) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
        let (location, _) = url.split_once('?').unwrap_or((url, ""));
        // A password may contain an unescaped slash, so only a URL without a host is known to have no user.
        if !url.starts_with('/')
            && let Some(at) = location.rfind('@')
        {
            redacted += REDACTED;
            url = &url[at..];
        }
        match url.split_once('?') {
            Some((location, _)) => redacted.extend([location, "?", REDACTED]),
            None => redacted += url,
        }
        text = after;
    }
    redacted + text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_information_and_queries_are_removed() {
        for (text, expected) in [
            (
                "at http://u:p/w@d@host/a b",
                "at http://[redacted]@host/a b",
            ),
            (
                r#"url="https://s3/k?X-Amz-Signature=a@b" or s3://key@bucket?token"#,
                r#"url="https://s3/k?[redacted]" or s3://[redacted]@bucket?[redacted]"#,
            ),
            ("file:///a@b, a@b? ://", "file:///a@b, a@b? ://"),
        ] {
            assert_eq!(redact_urls(text), expected);
            assert_eq!(redact_urls(expected), expected);
        }
    }
}
