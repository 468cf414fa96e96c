//! The file with the cluster secret.
//!
//! During a rotation it has two secrets, with [`SEPARATOR`] on a line between them. A line end alone separates nothing,
//! because one secret may span lines, as the output of `base64` does.

use std::fs;
use std::path::{Path, PathBuf};

use corelog_control::handshake::{Secret, Secrets};

const SEPARATOR: &str = "---";

/// Minimum length of a cluster secret.
const SECRET_BYTES_MIN: usize = 16;

/// The file as it was last read.
#[derive(PartialEq, Eq)]
pub(crate) struct SecretFile {
    pub path: PathBuf,
    contents: Result<Vec<u8>, String>,
}

impl SecretFile {
    pub fn read(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            contents: fs::read(path).map_err(|error| error.to_string()),
        }
    }

    /// The secrets with which a running broker replaces `in_use`, which the other brokers may still have.
    ///
    /// Almost any text is a valid secret, so only this comparison reveals a truncated file or a missing separator.
    pub fn successor_of(&self, in_use: &Secrets) -> Result<Secrets, String> {
        let secrets = self.secrets()?;
        if !secrets.work_with(in_use) {
            return Err(format!(
                "cluster_secret_file = {} is not the next step of a rotation: it must keep the first secret in use, \
                 and begin with one that the broker already accepts; check that the secrets are complete, with a \
                 line {SEPARATOR} between them, or restart all brokers to replace the secret outright",
                self.path.display()
            ));
        }
        Ok(secrets)
    }

    /// The error never quotes the file.
    pub fn secrets(&self) -> Result<Secrets, String> {
        let path = self.path.display();
        let bytes = self.contents.as_deref().map_err(|error| {
            format!(
                "failed to read cluster_secret_file = {path}: {error}; peer_listen requires a \
                 shared secret to authenticate brokers"
            )
        })?;
        // A secret may also consist of random bytes, which are not text.
        let text = corelog_text::read(bytes, corelog_text::FILE_BYTES_MAX);
        let bytes = text.as_ref().map_or(bytes, String::as_bytes);
        let lines = Vec::from_iter(bytes.split_inclusive(|byte| *byte == b'\n'));
        let parts = lines.split(|line| line.trim_ascii() == SEPARATOR.as_bytes());
        let parts = Vec::from_iter(parts.map(<[&[u8]]>::concat));
        let secret = |part: &[u8]| {
            if part.trim_ascii().len() < SECRET_BYTES_MIN {
                return Err(format!(
                    "a secret in cluster_secret_file = {path} is too short; use at least \
                     {SECRET_BYTES_MIN} characters"
                ));
            }
            Ok(Secret::new(part))
        };
        match parts.as_slice() {
            [only] => Ok(secret(only)?.into()),
            [current, other] => Ok(Secrets {
                current: secret(current)?,
                other: Some(secret(other)?),
            }),
            _ => Err(format!(
                "cluster_secret_file = {path} has {} secrets; keep at most two, with one line {SEPARATOR} between them",
                parts.len()
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &[u8] = b"a secret that spans\ntwo lines";
    const BINARY: &[u8] = b"\x80 is not text \r\n\x81\x82";

    fn parse(parts: &[&[u8]]) -> Result<Secrets, String> {
        let contents = Ok(parts.concat());
        let path = PathBuf::from("secret");
        SecretFile { path, contents }.secrets()
    }

    #[test]
    fn only_the_separator_begins_a_second_secret() {
        let [lines, binary] = [LINES, BINARY].map(Secret::new);
        assert_eq!(parse(&[LINES, b"\n"]), Ok(lines.clone().into()));
        assert_eq!(parse(&[BINARY]), Ok(binary.clone().into()));
        let both = parse(&[BINARY, b"\n---\n", LINES]).unwrap();
        assert_eq!((both.current, both.other), (binary, Some(lines)));

        let windows =
            "\u{feff}a secret that spans\r\ntwo lines\r\n--- \r\nthe second of two secrets\r\n";
        assert_eq!(
            parse(&[windows.as_bytes()]),
            parse(&[LINES, b"\n---\nthe second of two secrets"])
        );
    }

    #[test]
    fn reload_takes_one_step_of_a_rotation_at_most() {
        let file = |text: &str| SecretFile {
            path: PathBuf::from("secret"),
            contents: Ok(text
                .replace("OLD", "the old secret of the cluster")
                .replace("NEW", "the new secret of the cluster")
                .into()),
        };
        let reload = |from, to| file(to).successor_of(&file(from).secrets().unwrap());
        let steps = ["OLD", "OLD\n---\nNEW", "NEW\n---\nOLD", "NEW"];
        for (from_index, from) in steps.into_iter().enumerate() {
            for (to_index, to) in steps.into_iter().enumerate() {
                let is_adjacent = from_index.abs_diff(to_index) <= 1;
                assert_eq!(reload(from, to).is_ok(), is_adjacent, "{from:?} {to:?}");
            }
            for malformed in [
                "OLD\nNEW\n",
                "OLD\n--",
                "OLD\r---\rNEW\r",
                "the old secret of the",
                "the new secret of the\n---\nOLD",
            ] {
                let error = reload(from, malformed).unwrap_err();
                assert!(error.contains("restart all brokers"), "{error}");
            }
        }
    }

    #[test]
    fn missing_and_excess_secrets_are_refused() {
        let error = |parts: &[&[u8]]| parse(parts).unwrap_err();
        assert!(error(&[]).contains("too short"));
        assert!(error(&[LINES, b"\n---\n"]).contains("too short"));
        assert!(error(&[LINES, b"\n---\n", LINES, b"\n---\n", LINES]).contains("has 3 secrets"));
    }
}
