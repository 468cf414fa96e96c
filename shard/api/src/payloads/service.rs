//! Upload sessions and URLs of large payloads. The object catalog keeps the sessions.
//!
//! Invariants:
//! 1. The path of an object derives from the principal's tenant, never from a request or a record.
//! 2. An upload URL expires with its session, and accepts only the announced size and digest.
//! 3. A tenant with a rate quota gets URLs of the broker, because a presigned URL cannot be metered.

pub mod transfers;

use std::time::Duration;

use corelog_batch::payload::{PAYLOAD_BYTES_MAX, PayloadRef};
use corelog_engine::controller;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::Image;
use corelog_engine::objects::{self, FindObject, FinishUpload, OpenUpload, Session};
use corelog_engine::operation::ToLeader;
use corelog_engine::quota::Rate;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::TopicAccess;
use corelog_net::endpoint::Endpoint;
use corelog_net::operations::payloads::{
    Direction, DownloadUrl, Grant, UploadSession, payload_too_large,
};
use corelog_runtime::tenants::yield_if_due;
use corelog_runtime::timeout;
use corelog_store::Store;

use self::transfers::Upload;
use crate::counters::Counter;
use crate::randomness::random_id;
use crate::service::{Routing, Service};

/// Presigning may have to fetch credentials. After this time, the URL of the broker is used instead.
const PRESIGN_TIMEOUT: Duration = Duration::from_secs(2);

/// The upload of a body whose digest the broker computes.
pub struct StreamedUpload {
    /// Accepts the body.
    pub upload: Upload,
    topic: TopicId,
    session: Session,
}

/// Upload sessions and URLs of large payloads.
#[derive(Clone, Copy)]
pub struct Payloads<'a> {
    service: &'a Service,
}

impl Service {
    /// Upload sessions and URLs of large payloads.
    pub fn payloads(&self) -> Payloads<'_> {
        Payloads { service: self }
    }
}

impl<'a> Payloads<'a> {
    /// The scheme and the advertised address of this broker's HTTP listener. `is_tls` describes the
    /// connection of the client, which also works for HTTP because the listeners share their TLS settings.
    /// `external` replaces the address.
    pub fn http_origin(self, is_tls: bool, external: Option<String>) -> String {
        let address = self.service.shard.image(|image| {
            let broker = image.broker(self.service.shard.settings().broker)?;
            broker
                .addresses
                .iter()
                .find(|address| address.listener == "http")
                .map(|address| Endpoint::from(address).to_string())
        });
        format!(
            "{}://{}",
            if is_tls { "https" } else { "http" },
            external.or(address).unwrap_or_default()
        )
    }

    /// Opens a session for a payload of `size` bytes. A URL of the broker starts with `origin`.
    pub async fn open_upload(
        self,
        topic: &str,
        size: u64,
        sha256: [u8; 32],
        origin: &str,
    ) -> Result<UploadSession, DetailedRejection> {
        let direction = Direction::Upload;
        let opened = self.open_session(topic, Some(size), Some(sha256)).await;
        let (
            _,
            Session {
                reference,
                expires_at_ms,
            },
        ) = opened.inspect_err(|error| self.count_url(direction, error.rejection.label()))?;
        let ttl =
            Duration::from_millis(expires_at_ms.saturating_sub(self.service.shard.now().wall.0));
        let presigned = match self.presigning_store(Rate::UploadBytes) {
            Some(store) => timeout(
                PRESIGN_TIMEOUT,
                store.presign_put(&self.service.payload_path(reference.id), size, sha256, ttl),
            )
            .await
            .flatten(),
            None => None,
        };
        let (url, headers) = presigned.unzip();
        Ok(UploadSession {
            upload_id: reference.upload_id(),
            url: self.choose_url(url, direction, &reference, expires_at_ms, origin),
            headers: headers.into_iter().flatten().collect(),
            expires_at_ms,
        })
    }

    /// Opens a session for a body that this broker receives, whose `size` may be unknown.
    pub async fn start_streamed_upload(
        self,
        topic: &str,
        size: Option<u64>,
    ) -> Result<StreamedUpload, DetailedRejection> {
        let mut transfer = self.service.transfers().begin_transfer(Direction::Upload);
        let opened = self.open_session(topic, size, None).await;
        let (topic, session) = transfer.check(opened)?;
        let reference = &session.reference;
        let upload = transfer
            .upload(reference.id, reference.size, None, session.expires_at_ms)
            .await?;
        Ok(StreamedUpload {
            upload,
            topic,
            session,
        })
    }

    /// Stores the body and returns the upload id with which it can be published.
    pub async fn finish_streamed_upload(
        self,
        streamed: StreamedUpload,
    ) -> Result<String, DetailedRejection> {
        let StreamedUpload {
            upload,
            topic,
            session,
        } = streamed;
        let (size, sha256) = upload.finish().await?;
        let reference = PayloadRef {
            size,
            sha256,
            ..session.reference
        };
        let catalog = self
            .service
            .shard
            .image(|image| objects::catalog_of(image, reference.id));
        let upload_id = reference.upload_id();
        let catalog = catalog.ok_or(Rejection::CatalogUnavailable)?;
        self.service
            .with_routing(Routing::Cluster)
            .partitions()
            .call(ToLeader(catalog, FinishUpload { topic, reference }))
            .await?;
        Ok(upload_id)
    }

    /// Returns a URL for a payload to which a message of `topic` refers.
    pub async fn locate(
        self,
        topic: &str,
        reference: PayloadRef,
        origin: &str,
    ) -> Result<DownloadUrl, DetailedRejection> {
        let found = self.find_object(topic, reference.clone()).await;
        found.inspect_err(|error| self.count_url(Direction::Download, error.rejection.label()))?;
        Ok(self.download_urls().issue(&reference, origin).await)
    }

    /// Starts to issue the URLs of one response, for messages that the principal has read from its topics.
    pub fn download_urls(self) -> DownloadUrls<'a> {
        DownloadUrls {
            payloads: self,
            may_presign: true,
        }
    }

    async fn open_session(
        self,
        name: &str,
        size: Option<u64>,
        sha256: Option<[u8; 32]>,
    ) -> Result<(TopicId, Session), DetailedRejection> {
        let topic = self.service.publisher().topic(name)?.id;
        let encryption = self.service.configured_store()?.encryption().to_owned();
        if size.is_some_and(|size| size > PAYLOAD_BYTES_MAX) {
            return Err(payload_too_large(size));
        }
        let is_tiered = |image: &Image| {
            image
                .topic(topic)
                .is_some_and(|topic| topic.settings.is_tiered())
        };
        if self.service.shard.image(is_tiered) {
            self.service.meter.admit_tiered()?;
        }
        self.create_catalog().await?;
        // A streamed body is charged once it has arrived.
        match sha256 {
            Some(_) => self.service.meter.charge_payload(size.unwrap_or(0))?,
            None => self.service.meter.admit_payload(size.unwrap_or(0))?,
        }
        let size = size.unwrap_or(PAYLOAD_BYTES_MAX);
        let nonce = u128::from_be_bytes(random_id()) as u64;
        let catalog = self
            .service
            .shard
            .image(|image| objects::catalog_for(image, nonce));
        let catalog = catalog.ok_or(Rejection::CoordinatorUnavailable)?;
        let open = OpenUpload {
            topic,
            size,
            sha256,
            encryption,
            nonce,
        };
        Ok((
            topic,
            self.service
                .with_routing(Routing::Cluster)
                .partitions()
                .call(ToLeader(catalog, open))
                .await?,
        ))
    }

    pub(crate) async fn create_catalog(self) -> Result<(), DetailedRejection> {
        if self
            .service
            .shard
            .image(|image| image.objects_topic().is_some())
        {
            return Ok(());
        }
        self.service
            .propose(|image, defaults| {
                controller::ensure_objects_topic(image, defaults, &mut random_id)
            })
            .await
    }

    async fn find_object(self, name: &str, reference: PayloadRef) -> Result<(), DetailedRejection> {
        let topic = self
            .service
            .topics()
            .read_for(TopicAccess::Read, name, |topic| topic.id)?;
        self.service.configured_store()?;
        let find_catalog = || {
            self.service
                .shard
                .image(|image| objects::catalog_of(image, reference.id))
        };
        if find_catalog().is_none() {
            // Another broker may have just created the catalog.
            self.service.refresh_metadata().await?;
        }
        let catalog = find_catalog().ok_or(Rejection::UnknownUpload)?;
        Ok(self
            .service
            .with_routing(Routing::Cluster)
            .partitions()
            .call(ToLeader(catalog, FindObject { topic, reference }))
            .await?)
    }

    fn presigning_store(self, rate: Rate) -> Option<&'a Store> {
        if !self.service.meter.is_limited(rate) {
            self.service.shard.settings().store.as_ref()
        } else {
            None
        }
    }

    fn choose_url(
        self,
        presigned: Option<String>,
        direction: Direction,
        reference: &PayloadRef,
        expires_at_ms: u64,
        origin: &str,
    ) -> String {
        self.count_url(
            direction,
            if presigned.is_some() {
                "presigned"
            } else {
                "broker"
            },
        );
        presigned.unwrap_or_else(|| {
            let PayloadRef {
                id, size, sha256, ..
            } = *reference;
            let grant = Grant {
                direction,
                tenant: self.service.principal().tenant_id,
                id,
                size,
                sha256,
                expires_at_ms,
            };
            self.service.shard.url_signer().url(origin, &grant)
        })
    }

    fn count_url(self, direction: Direction, outcome: &'static str) {
        self.service
            .shard
            .counters
            .increment(Counter::PayloadUrl(direction, outcome));
    }
}

/// Issues the download URLs of one response.
pub struct DownloadUrls<'a> {
    payloads: Payloads<'a>,
    /// Cleared after a failure, so that a response waits for at most one timeout.
    may_presign: bool,
}

impl DownloadUrls<'_> {
    /// Returns the URL of a payload. A URL of the broker starts with `origin`.
    pub async fn issue(&mut self, reference: &PayloadRef, origin: &str) -> DownloadUrl {
        yield_if_due().await;
        let payloads = self.payloads;
        let shard = &self.payloads.service.shard;
        let ttl_ms = shard.config().object_url_ttl_ms;
        let expires_at_ms = shard.now().wall.0.saturating_add(ttl_ms);
        let mut presigned = None;
        if self.may_presign
            && let Some(store) = payloads.presigning_store(Rate::DownloadBytes)
        {
            let path = payloads.service.payload_path(reference.id);
            let presign = store.presign_get(&path, Duration::from_millis(ttl_ms));
            presigned = timeout(PRESIGN_TIMEOUT, presign).await.flatten();
        }
        self.may_presign = presigned.is_some();
        let url = payloads.choose_url(
            presigned,
            Direction::Download,
            reference,
            expires_at_ms,
            origin,
        );
        DownloadUrl { url, expires_at_ms }
    }
}
