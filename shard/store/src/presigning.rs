//! Presigned S3 URLs. They are issued only if the store has passed the probe in `probe.rs`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use object_store::ClientOptions;
use object_store::aws::AmazonS3Builder;
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path;
use object_store::signer::{Method, Signer, Url};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use ring::hmac;

use crate::connector::Connector;
use crate::signing_credentials::SigningCredentials;

/// The characters that Signature Version 4 escapes in a query.
pub(crate) const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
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
const COPY_CONDITION: Header = Header {
    name: "x-amz-copy-source-if-match",
    value: "none",
};

/// Prevents the holder of a URL from selecting another checksum, which MinIO would verify instead.
pub(crate) const CHECKSUM_ALGORITHM: Header = Header {
    name: "x-amz-checksum-algorithm",
    value: "SHA256",
};

/// A header with a fixed value.
pub(crate) struct Header {
    pub name: &'static str,
    pub value: &'static str,
}

/// Header names in lowercase, with their values.
pub(crate) type Headers = Vec<(String, String)>;

pub(crate) struct Presigner {
    pub credentials: SigningCredentials,
    pub http: HttpClient,
    encryption: Headers,
    pub bucket: String,
    /// Whether the store accepts an unsigned `x-amz-copy-source`, as MinIO does.
    pub needs_copy_condition: AtomicBool,
}

impl Presigner {
    pub fn new(
        builder: AmazonS3Builder,
        connector: Connector,
        bucket: &str,
        http: &ClientOptions,
    ) -> object_store::Result<Self> {
        let option = |key: &str| builder.get_config_value(&key.parse().ok()?);
        let mut encryption = Vec::new();
        if option("server_side_encryption").is_some() {
            for (key, name) in ENCRYPTION_HEADERS {
                if let Some(value) = option(key) {
                    encryption.push((String::from(name), value));
                }
            }
        }
        Ok(Self {
            credentials: SigningCredentials::new(builder, connector)?,
            http: connector.connect(http)?,
            encryption,
            bucket: String::from(bucket),
            needs_copy_condition: AtomicBool::new(false),
        })
    }

    pub async fn get(&self, path: &Path, lifetime: Duration) -> object_store::Result<String> {
        let s3 = self.credentials.signer();
        let url = s3.signed_url(Method::GET, path, whole_seconds(lifetime));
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
        headers.push((
            CHECKSUM_ALGORITHM.name.into(),
            CHECKSUM_ALGORITHM.value.into(),
        ));
        if self.needs_copy_condition.load(Ordering::Relaxed) {
            headers.push((COPY_CONDITION.name.into(), COPY_CONDITION.value.into()));
        }
        let mut signed = headers.clone();
        signed.push((String::from("content-length"), size.to_string()));
        let s3 = self.credentials.signer();
        loop {
            let credential = s3.credentials().get_credential().await?;
            let url = s3.signed_url(Method::PUT, path, whole_seconds(lifetime));
            let url = url.await?;
            // Temporary credentials may have been renewed between the two calls.
            if credential == s3.credentials().get_credential().await? {
                return Ok((sign_put(url, signed, &credential.secret_key), headers));
            }
        }
    }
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
    let path = url.path();
    let lines = lines.collect::<String>();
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

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
