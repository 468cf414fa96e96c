//! The provider's client for one set of options. It is replaced when the options file changes.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::signer::Url;
use object_store::{
    BackoffConfig, ClientOptions, GetOptions, GetResult, ObjectStore, ObjectStoreExt, RetryConfig,
};

use crate::connector::Connector;
use crate::environment::{self, Configuration};
use crate::listing::Page;
use crate::options::{Entries, is_secret, is_true};
use crate::presigning::Presigner;
use crate::{Error, ObjectInfo, StoreOptions};

/// Retries of a request after a server error, a timeout or a broken connection.
const RETRIES_MAX: usize = 3;

/// Maximum length of an error message, in characters.
const MESSAGE_CHARS_MAX: usize = 600;

pub(crate) struct Client {
    pub objects: Arc<dyn ObjectStore>,
    /// The directory that a `file://` URL names.
    pub directory: Option<PathBuf>,
    /// The S3 server-side encryption algorithm, or empty.
    pub encryption: String,
    /// `None` if presigned URLs are disabled or impossible.
    pub presigner: Option<Presigner>,
    pub has_passed_probe: AtomicBool,
    /// The path of the URL followed by the prefix. It is empty or ends with `/`.
    root: String,
    prefix: String,
    is_in_use: bool,
    secrets: Vec<String>,
}

impl Client {
    /// Builds the client without contacting the store. Blocks while it reads certificates.
    pub fn new(options: &StoreOptions, entries: &Entries) -> Result<Self, Error> {
        let url = options.parse_url()?;
        let base = Path::from_url_path(url.path())
            .map_err(|error| Error::Invalid(format!("invalid object_store_url: {error}")))?;
        let segments = [base.as_ref(), options.prefix.trim_matches('/')];
        let segments = segments.iter().filter(|segment| !segment.is_empty());
        let variables = environment::variables(url.scheme());
        let secrets = variables.iter().chain(entries);
        let secrets = secrets.filter(|(key, value)| is_secret(key) && !value.is_empty());
        let mut client = Self {
            objects: Arc::new(LocalFileSystem::new().with_fsync(true)),
            directory: None,
            encryption: String::new(),
            presigner: None,
            has_passed_probe: AtomicBool::new(false),
            root: segments.map(|segment| format!("{segment}/")).collect(),
            prefix: options.prefix.clone(),
            is_in_use: options.is_in_use,
            secrets: secrets.map(|(_, value)| value.clone()).collect(),
        };
        if url.scheme() == "file" {
            client.directory = Some(PathBuf::from(format!("/{base}")));
            return Ok(client);
        }
        // This fails only if a provider is already installed.
        #[allow(deprecated, reason = "the alternative to ring needs a slow C build")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        match client.connect(&url, options, &variables, entries) {
            Ok(()) => Ok(client),
            Err(error) => Err(Error::Invalid(format!(
                "invalid options for {url}: {}",
                client.redact(&error)
            ))),
        }
    }

    fn connect(
        &mut self,
        url: &Url,
        options: &StoreOptions,
        variables: &Entries,
        entries: &Entries,
    ) -> object_store::Result<()> {
        // A download may take any time as long as it makes progress.
        let mut http = ClientOptions::new()
            .with_timeout_disabled()
            .with_read_timeout(options.timeout / 3);
        let retry = RetryConfig {
            backoff: BackoffConfig {
                max_backoff: Duration::from_secs(1),
                ..BackoffConfig::default()
            },
            max_retries: RETRIES_MAX,
            retry_timeout: options.timeout,
        };
        macro_rules! configure {
            ($builder:ty, $key:ty) => {{
                let configuration = Configuration::<$key>::new(variables, entries)?;
                let endpoint = configuration.endpoint().map(str::to_ascii_lowercase);
                let is_plain = endpoint.map(|endpoint| endpoint.starts_with("http://"));
                http = http.with_allow_http(is_plain == Some(true));
                let connector = Connector {
                    // The emulators of the other providers get their endpoint from elsewhere.
                    has_https_endpoint: !is_plain.unwrap_or(url.scheme() != "s3"),
                };
                let mut builder = <$builder>::new()
                    .with_url(&options.url)
                    .with_client_options(http.clone())
                    .with_http_connector(connector)
                    .with_retry(retry);
                for (key, value) in &configuration.0 {
                    builder = builder.with_config(*key, *value);
                }
                (builder, configuration, connector)
            }};
        }
        self.objects = match url.scheme() {
            "gs" => {
                let (builder, ..) = configure!(GoogleCloudStorageBuilder, GoogleConfigKey);
                Arc::new(builder.build()?)
            }
            "az" => {
                let (builder, ..) = configure!(MicrosoftAzureBuilder, AzureConfigKey);
                Arc::new(builder.build()?)
            }
            _ => {
                let (builder, configuration, connector) =
                    configure!(AmazonS3Builder, AmazonS3ConfigKey);
                let bucket = url.host_str().unwrap_or_default();
                reject_directory_bucket(bucket, &configuration)?;
                let encryption = configuration.get("server_side_encryption");
                self.encryption = String::from(encryption.unwrap_or_default());
                let s3 = builder.clone().build()?;
                // A client would need the encryption key to use a URL with `sse-c`. A URL expires with its session token,
                // and the expiry of a configured one is unknown.
                let can_presign =
                    self.encryption != "sse-c" && configuration.get("session_token").is_none();
                if options.presigned_urls && can_presign {
                    for (key, value) in configuration.0 {
                        if let AmazonS3ConfigKey::Client(key) = key {
                            http = http.with_config(key, value);
                        }
                    }
                    self.presigner = Some(Presigner::new(builder, connector, bucket, &http)?);
                }
                Arc::new(s3)
            }
        };
        Ok(())
    }

    /// A client for the paths relative to the URL. It issues no presigned URLs.
    pub fn without_prefix(&self) -> Self {
        let prefix = format!("{}/", self.prefix.trim_matches('/'));
        let root = if prefix == "/" {
            None
        } else {
            self.root.strip_suffix(&prefix)
        };
        Self {
            objects: Arc::clone(&self.objects),
            directory: self.directory.clone(),
            encryption: self.encryption.clone(),
            presigner: None,
            has_passed_probe: AtomicBool::new(false),
            root: String::from(root.unwrap_or(&self.root)),
            prefix: String::new(),
            is_in_use: self.is_in_use,
            secrets: self.secrets.clone(),
        }
    }

    /// The directory that contains the objects, for a `file://` URL.
    pub fn object_directory(&self) -> Option<PathBuf> {
        let directory = self.directory.as_ref()?;
        Some(directory.join(self.prefix.trim_matches('/')))
    }

    /// Returns the provider's path for a relative one. Rejects `..` and empty segments.
    pub fn locate(&self, path: &str) -> Result<Path, Error> {
        // A write would create the directory again, and the other objects would then appear to be lost.
        if self.is_in_use {
            self.check_directory()?;
        }
        Path::parse(format!("{}{path}", self.root))
            .map_err(|error| Error::Invalid(format!("invalid object path: {error}")))
    }

    /// Classifies an error. A missing bucket or directory says nothing about the objects in it.
    pub fn classify(&self, error: object_store::Error) -> Error {
        let message = self.redact(&error);
        let lacks_bucket = ["NoSuchBucket", "ContainerNotFound"].map(|code| message.contains(code));
        match error {
            object_store::Error::NotFound { .. } if !lacks_bucket.contains(&true) => {
                self.check_directory().err().unwrap_or(Error::NotFound)
            }
            _ => Error::Unavailable(message),
        }
    }

    /// Classifies the error of a write, for which "not found" refers to the bucket or the upload.
    pub fn classify_write(&self, error: object_store::Error) -> Error {
        Error::Unavailable(self.redact(&error))
    }

    fn check_directory(&self) -> Result<(), Error> {
        let required = if self.is_in_use {
            self.object_directory()
        } else {
            None
        };
        match required.or_else(|| self.directory.clone()) {
            Some(directory) if !directory.is_dir() => Err(Error::Unavailable(format!(
                "the directory {} does not exist; mount or restore it",
                directory.display()
            ))),
            _ => Ok(()),
        }
    }

    /// Describes an error with its root cause and without secrets.
    pub fn redact(&self, error: &dyn std::error::Error) -> String {
        let mut message = error.to_string();
        let cause = std::iter::successors(error.source(), |error| error.source()).last();
        if let Some(cause) = cause.map(ToString::to_string)
            && !message.contains(&cause)
        {
            message = format!("{message}: {cause}");
        }
        // The rest of an S3 error document may repeat the signed request, with its session token.
        message.truncate(message.find("</Message>").unwrap_or(message.len()));
        message = crate::redact_urls(&message);
        for secret in &self.secrets {
            message = message.replace(secret, "[redacted]");
        }
        let characters = message.chars().filter(|character| !character.is_control());
        characters.take(MESSAGE_CHARS_MAX).collect()
    }

    pub async fn head(&self, path: &str) -> Result<u64, Error> {
        let result = self.objects.head(&self.locate(path)?).await;
        Ok(result.map_err(|error| self.classify(error))?.size)
    }

    /// Starts a read. Returns the size of the object, and the response unless the range has no bytes.
    pub async fn get(
        &self,
        path: &str,
        range: Option<Range<u64>>,
    ) -> Result<(u64, Option<GetResult>), Error> {
        if range.as_ref().is_some_and(Range::is_empty) {
            return Ok((self.head(path).await?, None));
        }
        let start = range.as_ref().map(|range| range.start);
        let options = GetOptions {
            range: range.map(Into::into),
            ..GetOptions::default()
        };
        let error = match self.objects.get_opts(&self.locate(path)?, options).await {
            Ok(response) => return Ok((response.meta.size, Some(response))),
            Err(error) => self.classify(error),
        };
        // A range that starts beyond the end has no error variant of its own.
        if let (Some(start), Error::Unavailable(message)) = (start, &error)
            && message.to_ascii_lowercase().contains("range")
            && let size = self.head(path).await?
            && size <= start
        {
            return Ok((size, None));
        }
        Err(error)
    }

    pub async fn list(&self, mut page: Page) -> Result<Vec<ObjectInfo>, Error> {
        let parent =
            String::from(&page.prefix[..page.prefix.rfind('/').map_or(0, |slash| slash + 1)]);
        let location = self.locate(&parent)?;
        if let Some(root) = self.object_directory() {
            self.check_directory()?;
            let fill = move || page.fill(&root, &parent).map(|()| page.objects);
            let result = tokio::task::spawn_blocking(fill).await;
            return result
                .map_err(Error::unavailable)?
                .map_err(Error::unavailable);
        }
        // The offset is exclusive, and an object may have the prefix as its name.
        let mut before_prefix = page.prefix.clone();
        before_prefix.pop();
        let mut listing = match page.after.as_str().max(&before_prefix) {
            offset if offset <= parent.as_str() => self.objects.list(Some(&location)),
            offset => (self.objects).list_with_offset(Some(&location), &self.locate(offset)?),
        };
        while page.objects.len() < page.limit
            && let Some(object) = listing
                .try_next()
                .await
                .map_err(|error| self.classify(error))?
        {
            let path = object.location.as_ref().strip_prefix(&self.root);
            match path.filter(|path| *path > page.after.as_str()) {
                Some(path) if path.starts_with(&page.prefix) => page.objects.push(ObjectInfo {
                    path: String::from(path),
                    size: object.size,
                    modified_ms: object.last_modified.timestamp_millis(),
                }),
                Some(path) if path > page.prefix.as_str() => break,
                _ => {}
            }
        }
        Ok(page.objects)
    }

    pub async fn directories(&self, parent: &str) -> Result<Vec<String>, Error> {
        self.check_directory()?;
        let listed = self
            .objects
            .list_with_delimiter(Some(&self.locate(parent)?))
            .await;
        let paths = listed
            .map_err(|error| self.classify(error))?
            .common_prefixes;
        let mut names = Vec::from_iter(paths.iter().filter_map(Path::filename).map(String::from));
        names.sort_unstable();
        Ok(names)
    }

    pub async fn delete(&self, paths: &[String]) -> Result<(), Error> {
        let locations = paths.iter().map(|path| self.locate(path));
        let locations = locations.collect::<Result<Vec<_>, _>>()?;
        let mut results = (self.objects).delete_stream(stream::iter(locations).map(Ok).boxed());
        while let Some(result) = results.next().await {
            match result.map_err(|error| self.classify(error)) {
                Ok(_) | Err(Error::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Restores and sweeps page through sorted listings. The directory buckets of S3 Express neither sort them nor start after a key.
fn reject_directory_bucket(
    bucket: &str,
    configuration: &Configuration<'_, AmazonS3ConfigKey>,
) -> object_store::Result<()> {
    let cause = if bucket.ends_with("--x-s3") || bucket.ends_with("--xa-s3") {
        "the name of the bucket"
    } else if configuration.get("s3_express").is_some_and(is_true) {
        "s3_express or AWS_S3_EXPRESS"
    } else {
        return Ok(());
    };
    let message = format!(
        "{cause} selects S3 Express, which does not list objects in order; use a general purpose bucket"
    );
    Err(object_store::Error::NotSupported {
        source: message.into(),
    })
}
