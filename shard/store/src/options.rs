//! The configuration of a store.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use object_store::signer::Url;

use crate::Error;

/// Maximum size of the options file, in bytes.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Lowercase keys of the `object_store` crate with their values. A later entry overrides an earlier one.
pub(crate) type Entries = Vec<(String, String)>;

/// The configuration of a [`crate::Store`].
///
/// The options of the provider come from the environment variables `AWS_*`, `GOOGLE_*` or `AZURE_*`,
/// then from `options` and then from `options_file`. Later sources take precedence, and an option also displaces the
/// variables that select another endpoint, region or kind of credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// `s3://bucket/path`, `gs://bucket/path`, `az://container/path` or `file:///directory`.
    pub url: String,
    /// A path below the URL to which all paths are relative; may be empty.
    pub prefix: String,
    /// Comma-separated `key=value` options of the provider. Secrets are rejected.
    pub options: String,
    /// A file with one `key = value` option per line, which may be secret. It is reloaded when it changes.
    pub options_file: Option<PathBuf>,
    /// Whether to probe an S3 store, and to issue presigned URLs if it passes.
    pub presigned_urls: bool,
    /// Whether objects may have been stored. A missing directory then makes a `file://` store unavailable.
    pub is_in_use: bool,
    /// Some directories below `prefix` in which the metadata has a manifest, or none if it refers to no segments. A bucket is
    /// unavailable if they are all empty and it lacks the cluster's marker.
    pub manifest_directories: Vec<String>,
    /// The time limit of a request, including its retries. One attempt may take a third of it.
    pub timeout: Duration,
    /// The number of threads for requests and hashing.
    pub threads: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            url: String::new(),
            prefix: String::new(),
            options: String::new(),
            options_file: None,
            presigned_urls: true,
            is_in_use: false,
            manifest_directories: Vec::new(),
            timeout: Duration::from_secs(60),
            threads: 2,
        }
    }
}

/// Returns the `file://` URL of a directory, which need not exist.
///
/// # Errors
/// If `path` is empty, or relative and the working directory is unreadable.
pub fn directory_url(path: &Path) -> io::Result<String> {
    // The URL syntax resolves `..` lexically, which is wrong after a symbolic link.
    let path = std::path::absolute(path)?;
    let resolved = path.ancestors().find_map(|ancestor| {
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(ancestor.canonicalize().ok()?.join(rest))
    });
    let url = Url::from_file_path(resolved.unwrap_or(path));
    url.map(String::from)
        .map_err(|()| io::ErrorKind::InvalidInput.into())
}

impl StoreOptions {
    /// Parses the URL. The error omits it, because it may contain a password.
    pub(crate) fn parse_url(&self) -> Result<Url, Error> {
        let is_supported = |url: &Url| {
            let has_location = match url.scheme() {
                "s3" | "gs" | "az" => url.has_host(),
                "file" => self.url.starts_with("file:///"),
                _ => false,
            };
            has_location && url.password().is_none() && url.query().is_none()
        };
        let url = Url::parse(&self.url).ok().filter(is_supported);
        url.ok_or_else(|| {
            Error::Invalid(String::from(
                "object_store_url must be s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or \
                 file:///DIRECTORY, without credentials or a query",
            ))
        })
    }

    /// Returns the entries of `options` and `options_file`.
    pub(crate) fn read_entries(&self) -> Result<Entries, Error> {
        let mut entries = parse("object_store_options", self.options.split(','))?;
        if let Some((key, _)) = entries.iter().find(|(key, _)| is_secret(key)) {
            return Err(Error::Invalid(format!(
                "object_store_options contains the secret `{key}`; move it to object_store_options_file"
            )));
        }
        if let Some(path) = &self.options_file {
            let source = format!("object_store_options_file = {}", path.display());
            let text = File::open(path)
                .and_then(|file| corelog_text::read(file, FILE_BYTES_MAX))
                .map_err(|error| Error::Invalid(format!("failed to read {source}: {error}")))?;
            entries.extend(parse(&source, text.lines())?);
        }
        Ok(entries)
    }
}

/// Whether the value of an option grants access to the store or its data.
pub(crate) fn is_secret(key: &str) -> bool {
    let suffixes = ["secret", "token", "_key", "_key_base64"];
    suffixes.iter().any(|suffix| key.ends_with(suffix))
}

/// Whether `object_store` reads the value of an option as true.
pub(crate) fn is_true(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str())
}

fn parse<'a>(source: &str, items: impl Iterator<Item = &'a str>) -> Result<Entries, Error> {
    let is_key = |key: &str| {
        key.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let items = items.map(str::trim).enumerate();
    items
        .filter(|(_, item)| !item.is_empty() && !item.starts_with('#'))
        .map(|(index, item)| match item.split_once('=') {
            Some((key, value))
                if is_key(key.trim()) && value.contains(|character| character != '=') =>
            {
                Ok((
                    key.trim().to_ascii_lowercase(),
                    String::from(value.trim().trim_matches('"')),
                ))
            }
            _ => Err(Error::Invalid(format!(
                "entry {} of {source} is not of the form key=value",
                index + 1
            ))),
        })
        .collect()
}
