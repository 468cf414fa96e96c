//! Presigned S3 URLs, and the probe that decides whether they are safe to issue.
//!
//! The holder of an upload URL is not trusted. The store must therefore reject a body of another
//! length or hash, a second write, a request that omits a signed header, and a request that adds
//! `x-amz-copy-source` to copy another object with the credentials of the broker. A URL reveals the
//! access key ID, so the store must also verify the signature of every kind of upload.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpConnector, HttpRequest, ReqwestConnector};
use object_store::path::Path;
use object_store::signer::{HeaderName, Method, Signer, Url};
use object_store::{ClientOptions, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use ring::hmac;

use crate::Error;
use crate::client::Client;
use crate::directory::Page;

/// The characters that Signature Version 4 escapes in a query.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The options that select server-side encryption, with their headers.
const ENCRYPTION_HEADERS: [(&str, &str); 3] = [
    ("server_side_encryption", "x-amz-server-side-encryption"),
    (
        "sse_kms_key_id",
        "x-amz-server-side-encryption-aws-kms-key-id",
    ),
    (
        "sse_bucket_key_enabled",
        "x-amz-server-side-encryption-bucket-key-enabled",
    ),
];

/// Makes every copy fail, because no object has this entity tag. An ordinary PUT ignores the header.
const COPY_CONDITION: (&str, &str) = ("x-amz-copy-source-if-match", "none");

const COPY_DEFECT: &str = "copies another object for an unsigned x-amz-copy-source header";

const PROBE_PREFIX: &str = "probe/";
const PROBE_BODY: &[u8] = b"corelog probe";

/// [`PROBE_BODY`] in the `aws-chunked` encoding, with its CRC-32 in a trailer.
const CHUNKED_BODY: &[u8] = b"d\r\ncorelog probe\r\n0\r\nx-amz-checksum-crc32:nFYIoA==\r\n\r\n";
const CHUNKED_HEADERS: [(&str, &str); 4] = [
    ("content-encoding", "aws-chunked"),
    ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
    ("x-amz-decoded-content-length", "13"),
    ("x-amz-trailer", "x-amz-checksum-crc32"),
];

/// Prevents the holder of a URL from selecting another checksum, which MinIO would verify instead.
const CHECKSUM_ALGORITHM: (&str, &str) = ("x-amz-checksum-algorithm", "SHA256");

/// The lifetime of the probe's URLs. Older probe objects were left by a crash.
const PROBE_LIFETIME: Duration = Duration::from_secs(900);

/// The longest delay between attempts to probe a store that is unavailable.
const PROBE_DELAY_MAX: Duration = Duration::from_secs(30);

/// Header names in lowercase, with their values.
pub(crate) type Headers = Vec<(String, String)>;

pub(crate) struct Presigner {
    s3: AmazonS3,
    http: HttpClient,
    encryption: Headers,
    bucket: String,
    /// Whether the store accepts an unsigned `x-amz-copy-source`, as MinIO does.
    needs_copy_condition: AtomicBool,
}

impl Presigner {
    /// `option` returns the value of an option of the store.
    pub fn new(
        s3: AmazonS3,
        bucket: &str,
        http: &ClientOptions,
        option: impl Fn(&str) -> Option<String>,
    ) -> object_store::Result<Self> {
        let is_encrypted = option(ENCRYPTION_HEADERS[0].0).is_some();
        let headers = ENCRYPTION_HEADERS.iter().filter(|_| is_encrypted);
        let headers = headers.filter_map(|(key, name)| Some((String::from(*name), option(key)?)));
        Ok(Self {
            s3,
            http: ReqwestConnector::default().connect(http)?,
            encryption: headers.collect(),
            bucket: String::from(bucket),
            needs_copy_condition: AtomicBool::new(false),
        })
    }

    pub async fn get(&self, path: &Path, lifetime: Duration) -> object_store::Result<String> {
        let url = self
            .s3
            .signed_url(Method::GET, path, whole_seconds(lifetime));
        Ok(url.await?.into())
    }

    /// Returns a URL and the headers that the request must have, besides `Content-Length`.
    pub async fn put(
        &self,
        path: &Path,
        size: u64,
        sha256: &[u8],
        lifetime: Duration,
    ) -> object_store::Result<(String, Headers)> {
        let mut headers = self.encryption.clone();
        headers.push((String::from("if-none-match"), String::from("*")));
        let checksum = STANDARD.encode(sha256);
        headers.push((String::from("x-amz-checksum-sha256"), checksum));
        headers.push((CHECKSUM_ALGORITHM.0.into(), CHECKSUM_ALGORITHM.1.into()));
        if self.needs_copy_condition.load(Ordering::Relaxed) {
            headers.push((COPY_CONDITION.0.into(), COPY_CONDITION.1.into()));
        }
        let mut signed = headers.clone();
        signed.push((String::from("content-length"), size.to_string()));
        loop {
            let credential = self.s3.credentials().get_credential().await?;
            let url = self
                .s3
                .signed_url(Method::PUT, path, whole_seconds(lifetime));
            let url = url.await?;
            // Temporary credentials may have been renewed between the two calls.
            if credential == self.s3.credentials().get_credential().await? {
                return Ok((sign_put(url, signed, &credential.secret_key), headers));
            }
        }
    }

    /// Sends a request and returns whether it was accepted. A transient failure is an error.
    async fn is_accepted(
        &self,
        client: &Client,
        (method, url): (Method, &str),
        headers: &[(String, String)],
        body: &[u8],
    ) -> Result<bool, Error> {
        let mut request = HttpRequest::new(body.to_vec().into());
        *request.method_mut() = method;
        *request.uri_mut() = url.parse().map_err(Error::unavailable)?;
        for (name, value) in headers {
            request.headers_mut().insert(
                HeaderName::try_from(name).map_err(Error::unavailable)?,
                HeaderValue::try_from(value).map_err(Error::unavailable)?,
            );
        }
        let response = self.http.execute(request).await;
        let response = response.map_err(|error| Error::Unavailable(client.redact(&error)))?;
        match response.status().as_u16() {
            status @ (408 | 429 | 500 | 502..) => Err(Error::Unavailable(format!("HTTP {status}"))),
            _ => Ok(response.status().is_success()),
        }
    }

    /// Returns the first requirement that the store violates.
    async fn find_defect(
        &self,
        client: &Client,
        paths: &[String; 2],
    ) -> Result<Option<String>, Error> {
        let (path, copy) = (&client.locate(&paths[0])?, &client.locate(&paths[1])?);
        let (size, hash) = (PROBE_BODY.len() as u64, digest(&SHA256, PROBE_BODY));
        let sign = async |path: &Path, size| {
            let result = self.put(path, size, hash.as_ref(), PROBE_LIFETIME).await;
            result.map_err(|error| client.classify(error))
        };
        let put = async |url: &str, headers: &[(String, String)], body: &[u8]| {
            (self.is_accepted(client, (Method::PUT, url), headers, body)).await
        };
        let defect = |text: &str| Ok(Some(String::from(text)));
        let (url, headers) = sign(path, size).await?;
        if put(&url, &headers, &PROBE_BODY.to_ascii_uppercase()).await? {
            return defect("accepts a body with the wrong SHA-256 checksum");
        }
        let mut other = headers.clone();
        other.retain(|(name, _)| name != CHECKSUM_ALGORITHM.0);
        other.push((CHECKSUM_ALGORITHM.0.into(), String::from("CRC32")));
        if put(&url, &other, &PROBE_BODY.to_ascii_uppercase()).await? {
            return defect("lets a request replace the SHA-256 checksum with another algorithm");
        }
        // The signature is that of another path and other headers.
        let forged = url.replace(
            path.filename().unwrap_or_default(),
            copy.filename().unwrap_or_default(),
        );
        let chunked = CHUNKED_HEADERS.map(|(name, value)| (name.into(), value.into()));
        if put(&forged, &chunked, CHUNKED_BODY).await? {
            return defect("accepts a chunked upload with an invalid signature (CVE-2025-31489)");
        }
        if put(&sign(path, size - 1).await?.0, &headers, PROBE_BODY).await? {
            return defect("accepts a body of the wrong length");
        }
        for index in 0..headers.len() {
            let mut others = headers.clone();
            let (name, _) = others.remove(index);
            if put(&url, &others, PROBE_BODY).await? {
                return defect(&format!("accepts a request without the header {name}"));
            }
        }
        if !put(&url, &headers, PROBE_BODY).await? {
            return defect("rejects a valid upload");
        }
        if put(&url, &headers, PROBE_BODY).await? {
            return defect("overwrites an object despite If-None-Match");
        }
        let (url, mut headers) = sign(copy, size).await?;
        let source = format!("{}/{path}", self.bucket);
        let source = utf8_percent_encode(&source, RESERVED).to_string();
        headers.push((
            String::from("x-amz-copy-source"),
            source.replace("%2F", "/"),
        ));
        if put(&url, &headers, PROBE_BODY).await? {
            return defect(COPY_DEFECT);
        }
        let url = self.get(path, PROBE_LIFETIME).await;
        let url = url.map_err(|error| client.classify(error))?;
        if (self.is_accepted(client, (Method::GET, &url), &[], &[])).await? {
            Ok(None)
        } else {
            defect("rejects a valid download")
        }
    }
}

/// Probes the store until there is a result or the client has been replaced.
pub(crate) async fn probe(client: Weak<Client>) {
    let mut name = [0; 16];
    if let Err(error) = getrandom::fill(&mut name) {
        return tracing::warn!(%error, "failed to probe the object store");
    }
    let paths = [1, 2].map(|number| format!("{PROBE_PREFIX}{}-{number}", hex(&name)));
    let mut delay = Duration::from_millis(250);
    while let Some(client) = client.upgrade()
        && let Some(presigner) = &client.presigner
    {
        match probe_once(&client, presigner, &paths).await {
            Ok(None) => {
                client.has_passed_probe.store(true, Ordering::Relaxed);
                return tracing::info!("the object store supports presigned URLs");
            }
            Ok(Some(defect))
                if defect == COPY_DEFECT
                    && !presigner.needs_copy_condition.swap(true, Ordering::Relaxed) =>
            {
                continue;
            }
            Ok(Some(defect)) => {
                return tracing::warn!(
                    "presigned URLs are disabled, because the object store {defect}; large payloads pass through the brokers"
                );
            }
            Err(error) => tracing::warn!(%error, "failed to probe the object store; retrying"),
        }
        tokio::time::sleep(delay).await;
        delay = PROBE_DELAY_MAX.min(delay * 2);
    }
}

async fn probe_once(
    client: &Client,
    presigner: &Presigner,
    paths: &[String; 2],
) -> Result<Option<String>, Error> {
    // The listing also distinguishes invalid credentials from a store that rejects presigned requests.
    let objects = client.list(Page::new(PROBE_PREFIX, None, 1000)).await?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let expired_ms = now.saturating_sub(PROBE_LIFETIME).as_millis() as i64;
    let leftovers = objects.into_iter();
    let leftovers =
        leftovers.filter(|object| paths.contains(&object.path) || object.modified_ms < expired_ms);
    let leftovers: Vec<String> = leftovers.map(|object| object.path).collect();
    client.delete(&leftovers).await?;
    let defect = presigner.find_defect(client, paths).await;
    client.delete(paths).await?;
    defect
}

/// Replaces the signature of a presigned PUT with one that covers `headers`, according to AWS
/// Signature Version 4. `object_store` cannot sign `Content-Length`.
fn sign_put(mut url: Url, mut headers: Headers, secret_key: &str) -> String {
    let port = url.port().map(|port| format!(":{port}"));
    let host = url.host_str().unwrap_or_default().to_owned() + &port.unwrap_or_default();
    headers.push((String::from("host"), host));
    headers.sort();
    let names: Vec<&str> = headers.iter().map(|(name, _)| name.as_str()).collect();
    let names = names.join(";");
    let mut parameters: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
    parameters.remove("X-Amz-Signature");
    parameters.insert(String::from("X-Amz-SignedHeaders"), names.clone());
    let encode = |(key, value): (&String, &String)| {
        format!("{key}={}", utf8_percent_encode(value, RESERVED))
    };
    let query = parameters.iter().map(encode).collect::<Vec<_>>().join("&");
    let lines = headers
        .iter()
        .map(|(name, value)| format!("{name}:{value}\n"));
    let (path, lines) = (url.path(), lines.collect::<String>());
    let request = format!("PUT\n{path}\n{query}\n{lines}\n{names}\nUNSIGNED-PAYLOAD");

    // The credential is KEY_ID/DATE/REGION/SERVICE/aws4_request, and its last four parts are the scope.
    let parameter = |key: &str| parameters.get(key).map_or("", String::as_str);
    let mut scope: Vec<&str> = parameter("X-Amz-Credential").rsplit('/').take(4).collect();
    scope.reverse();
    let text = format!(
        "AWS4-HMAC-SHA256\n{}\n{}\n{}",
        parameter("X-Amz-Date"),
        scope.join("/"),
        hex(digest(&SHA256, request.as_bytes()).as_ref())
    );
    let mut key = format!("AWS4{secret_key}").into_bytes();
    for message in scope.into_iter().chain([text.as_str()]) {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), message.as_bytes());
        key = tag.as_ref().to_vec();
    }
    url.set_query(Some(&format!("{query}&X-Amz-Signature={}", hex(&key))));
    url.into()
}

/// Rounds up, because S3 counts the lifetime of a URL in seconds and rejects zero.
fn whole_seconds(lifetime: Duration) -> Duration {
    Duration::from_secs((lifetime.as_millis() as u64).div_ceil(1000).max(1))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
