//! The probe that decides whether presigned URLs are safe to issue.
//!
//! The holder of an upload URL is not trusted. The store must therefore reject a body of another
//! length or hash, a second write, a request that omits a signed header, and a request that adds
//! `x-amz-copy-source` to copy another object with the credentials of the broker. A URL reveals the
//! access key ID, so the store must also verify the signature of every kind of upload.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use object_store::HeaderValue;
use object_store::client::HttpRequest;
use object_store::path::Path;
use object_store::signer::{HeaderName, Method};
use percent_encoding::utf8_percent_encode;
use ring::digest::{SHA256, digest};

use crate::Error;
use crate::client::Client;
use crate::listing::Page;
use crate::presigning::{CHECKSUM_ALGORITHM, Presigner, RESERVED, hex};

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

/// The lifetime of the probe's URLs. Older probe objects were left by a crash.
const PROBE_LIFETIME: Duration = Duration::from_secs(900);

/// The longest delay between attempts to probe a store that is unavailable.
const PROBE_DELAY_MAX: Duration = Duration::from_secs(30);

/// Probes the store until there is a result or the client has been replaced.
pub(crate) async fn run(client: Weak<Client>) {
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
    let defect = find_defect(presigner, client, paths).await;
    client.delete(paths).await?;
    defect
}

/// Sends a request and returns whether it was accepted. A transient failure is an error.
async fn is_accepted(
    presigner: &Presigner,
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
    let response = presigner.http.execute(request).await;
    let response = response.map_err(|error| Error::Unavailable(client.redact(&error)))?;
    match response.status().as_u16() {
        status @ (408 | 429 | 500 | 502..) => Err(Error::Unavailable(format!("HTTP {status}"))),
        _ => Ok(response.status().is_success()),
    }
}

/// Returns the first requirement that the store violates.
async fn find_defect(
    presigner: &Presigner,
    client: &Client,
    paths: &[String; 2],
) -> Result<Option<String>, Error> {
    let path = &client.locate(&paths[0])?;
    let copy = &client.locate(&paths[1])?;
    let size = PROBE_BODY.len() as u64;
    let hash = digest(&SHA256, PROBE_BODY);
    let sign = async |path: &Path, size| {
        let result = presigner
            .put(path, size, hash.as_ref(), PROBE_LIFETIME)
            .await;
        result.map_err(|error| client.classify(error))
    };
    let put = async |url: &str, headers: &[(String, String)], body: &[u8]| {
        is_accepted(presigner, client, (Method::PUT, url), headers, body).await
    };
    let defect = |text: &str| Ok(Some(String::from(text)));
    let (url, headers) = sign(path, size).await?;
    if put(&url, &headers, &PROBE_BODY.to_ascii_uppercase()).await? {
        return defect("accepts a body with the wrong SHA-256 checksum");
    }
    let mut other = headers.clone();
    other.retain(|(name, _)| name != CHECKSUM_ALGORITHM.name);
    other.push((CHECKSUM_ALGORITHM.name.into(), String::from("CRC32")));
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
    let source = format!("{}/{path}", presigner.bucket);
    let source = utf8_percent_encode(&source, RESERVED).to_string();
    headers.push((
        String::from("x-amz-copy-source"),
        source.replace("%2F", "/"),
    ));
    if put(&url, &headers, PROBE_BODY).await? {
        return defect(COPY_DEFECT);
    }
    let url = presigner.get(path, PROBE_LIFETIME).await;
    let url = url.map_err(|error| client.classify(error))?;
    if is_accepted(presigner, client, (Method::GET, &url), &[], &[]).await? {
        Ok(None)
    } else {
        defect("rejects a valid download")
    }
}
