//! The credentials that sign URLs. A URL expires with its credentials, so they must last as long as it does.
//!
//! `object_store` keeps temporary credentials until five minutes before they expire, and does not reveal that time. This module
//! reads it from the response of their source, and renews them earlier by building another client.

use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use object_store::ClientOptions;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::connector::Connector;

/// Allows for the time until a URL is signed, and for the difference from the store's clock.
const MARGIN: Duration = Duration::from_secs(10);

/// Minimum time between early renewals. A source may return the same credentials again.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// When the credentials that were fetched last expire, if that is known.
type Expiry = watch::Sender<Option<SystemTime>>;

pub(crate) struct SigningCredentials {
    builder: AmazonS3Builder,
    connector: Connector,
    session: watch::Sender<Session>,
    /// Locked during a renewal.
    renewed_at: Mutex<Option<Instant>>,
}

/// A client with its own cache of credentials. It sends requests only to their source.
#[derive(Clone)]
struct Session {
    s3: AmazonS3,
    expiry: Expiry,
}

impl SigningCredentials {
    /// Blocks while it reads certificates.
    pub fn new(builder: AmazonS3Builder, connector: Connector) -> object_store::Result<Self> {
        Ok(Self {
            session: watch::Sender::new(Session::new(builder.clone(), connector)?),
            builder,
            connector,
            renewed_at: Mutex::new(None),
        })
    }

    /// The client that signs with the current credentials.
    pub fn signer(&self) -> AmazonS3 {
        self.session.borrow().s3.clone()
    }

    /// Whether a URL that is signed now works for `lifetime`. Renews the credentials if they expire earlier.
    pub async fn last_for(&self, lifetime: Duration) -> bool {
        let end = SystemTime::now() + lifetime + MARGIN;
        let suffices = || self.session.borrow().clone().lasts_until(end);
        if suffices().await {
            return true;
        }
        let mut renewed_at = self.renewed_at.lock().await;
        if renewed_at.is_some_and(|time| time.elapsed() < RENEWAL_INTERVAL) {
            drop(renewed_at);
            // Another request may have renewed them while this one waited for the lock.
            return suffices().await;
        }
        *renewed_at = Some(Instant::now());
        let (builder, connector) = (self.builder.clone(), self.connector);
        if let Ok(Ok(session)) = spawn_blocking(move || Session::new(builder, connector)).await
            && session.clone().lasts_until(end).await
        {
            self.session.send_replace(session);
            return true;
        }
        tracing::warn!(
            "failed to get credentials of the object store that last for object_url_ttl_ms, so large payloads pass through \
             the brokers; lower that setting, or lengthen the sessions of the role"
        );
        false
    }
}

impl Session {
    fn new(builder: AmazonS3Builder, connector: Connector) -> object_store::Result<Self> {
        let expiry = Expiry::new(None);
        let builder = builder.with_http_connector(ExpiryReader {
            inner: connector,
            expiry: expiry.clone(),
        });
        let s3 = builder.build()?;
        Ok(Self { s3, expiry })
    }

    async fn lasts_until(self, end: SystemTime) -> bool {
        let credential = self.s3.credentials().get_credential().await;
        let is_long_enough = self.expiry.borrow().is_some_and(|expiry| expiry >= end);
        // Only temporary credentials have a token.
        credential.is_ok_and(|credential| credential.token.is_none() || is_long_enough)
    }
}

/// Wraps a connector and its clients, and records the expiry in their responses.
#[derive(Debug)]
struct ExpiryReader<T> {
    inner: T,
    expiry: Expiry,
}

impl HttpConnector for ExpiryReader<Connector> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(ExpiryReader {
            inner: self.inner.connect(options)?,
            expiry: self.expiry.clone(),
        }))
    }
}

impl HttpService for ExpiryReader<HttpClient> {
    // The trait declares an `async fn`, which `async_trait` expands to this signature.
    fn call<'a: 'b, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        Self: 'b,
    {
        Box::pin(async move {
            let (head, body) = self.inner.execute(request).await?.into_parts();
            let body = body.bytes().await?;
            // The instance metadata service also returns a token and the name of the role.
            if let Some(expiry) = find_expiry(&String::from_utf8_lossy(&body)) {
                self.expiry.send_replace(Some(expiry));
            }
            Ok(HttpResponse::from_parts(head, body.into()))
        })
    }
}

/// Finds the field `Expiration` in the JSON of EC2, ECS and EKS, or in the XML of STS.
fn find_expiry(body: &str) -> Option<SystemTime> {
    let time = match body.split_once("<Expiration>") {
        Some((_, rest)) => rest.split('<').next()?,
        None => body.split_once("\"Expiration\"")?.1.split('"').nth(1)?,
    };
    time.trim().parse::<jiff::Timestamp>().ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_found_in_json_and_xml() {
        let expected = SystemTime::UNIX_EPOCH + Duration::from_secs(86_400);
        for body in [
            r#"{"LastUpdated" : "1970-01-01T00:00:00Z", "Expiration" : "1970-01-02T00:00:00Z"}"#,
            "<Credentials><Expiration>1970-01-02T00:00:00.000Z</Expiration></Credentials>",
        ] {
            assert_eq!(find_expiry(body), Some(expected), "{body}");
        }
        assert_eq!(find_expiry("role-for-Expiration"), None);
    }
}
