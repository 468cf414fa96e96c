//! Upload sessions and URLs of large payloads. The object catalog keeps the sessions.
//!
//! Invariants:
//! 1. The path of an object derives from the principal's tenant, never from a request or a record.
//! 2. An upload URL expires with its session, and accepts only the announced size and digest.
//! 3. A tenant with a rate quota gets URLs of the broker, because a presigned URL cannot be metered.

use std::time::Duration;

use corelog_batch::payload::{ObjectId, PAYLOAD_BYTES_MAX, PayloadRef};
use corelog_engine::controller;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::settings::Setting;
use corelog_engine::objects::{self, FindObject, FinishUpload, OpenUpload, Session};
use corelog_engine::quota::Rate;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::TopicAccess;
use corelog_net::endpoint::Endpoint;
use corelog_net::http::payloads::{
    Direction, DownloadUrl, Grant, PayloadLink, UploadSession, payload_link, payload_too_large,
};
use corelog_runtime::timeout;
use corelog_store::Store;

use super::transfers::Upload;
use super::{Routing, Service};
use crate::counters::Counter;
use crate::randomness::random_id;

/// Presigning may have to fetch credentials. After this time, the URL of the broker is used instead.
const PRESIGN_TIMEOUT: Duration = Duration::from_secs(2);

/// The upload of a body whose digest the broker computes.
pub struct StreamedUpload {
    /// Accepts the body.
    pub upload: Upload,
    topic: TopicId,
    session: Session,
}

impl Service {
    /// The scheme and the advertised address of this broker's HTTP listener. `is_tls` describes the
    /// connection of the client, which also works for HTTP because the listeners share their TLS settings.
    pub fn http_origin(&self, is_tls: bool) -> String {
        let address = self.shard.image(|image| {
            let broker = image.broker(self.shard.settings().broker)?;
            broker
                .addresses
                .iter()
                .find(|address| address.listener == "http")
                .map(|address| Endpoint::from(address).to_string())
        });
        format!(
            "{}://{}",
            if is_tls { "https" } else { "http" },
            address.unwrap_or_default()
        )
    }

    /// The `corelog.inline.max.bytes` of a topic that the principal may write to. Without a store, the
    /// setting does not apply. A denial is not recorded.
    pub fn inline_bytes_max(&self, topic: &str) -> Option<usize> {
        self.catalog(|catalog| {
            let topic = catalog
                .unaudited()
                .topic_for(TopicAccess::Write, topic)
                .ok()?;
            let bytes = usize::try_from(topic.settings.integer(Setting::InlineMaxBytes)).ok();
            Some(
                bytes
                    .filter(|_| self.shard.settings().store.is_some())
                    .unwrap_or(usize::MAX),
            )
        })
    }

    /// Opens a session for a payload of `size` bytes. A URL of the broker starts with `origin`.
    pub async fn open_upload(
        &self,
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
        let ttl = Duration::from_millis(expires_at_ms.saturating_sub(self.shard.now().wall.0));
        let presigned = match self.presigning_store(Rate::UploadBytes) {
            Some(store) => timeout(
                PRESIGN_TIMEOUT,
                store.presign_put(&self.payload_path(reference.id), size, sha256, ttl),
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
        &self,
        topic: &str,
        size: Option<u64>,
    ) -> Result<StreamedUpload, DetailedRejection> {
        let mut transfer = self.transfer(Direction::Upload);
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
        &self,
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
        let (catalog, upload_id) = (
            self.shard
                .image(|image| objects::catalog_of(image, reference.id)),
            reference.upload_id(),
        );
        let catalog = catalog.ok_or(Rejection::CatalogUnavailable)?;
        self.with_routing(Routing::Cluster)
            .call(FinishUpload {
                catalog,
                topic,
                reference,
            })
            .await?;
        Ok(upload_id)
    }

    /// Returns a URL for a payload to which a message of `topic` refers.
    pub async fn locate_object(
        &self,
        topic: &str,
        reference: PayloadRef,
        origin: &str,
    ) -> Result<DownloadUrl, DetailedRejection> {
        let found = self.find_object(topic, reference.clone()).await;
        found.inspect_err(|error| self.count_url(Direction::Download, error.rejection.label()))?;
        Ok(self.download_url(&reference, origin, &mut true).await)
    }

    /// Adds download URLs to messages that the principal has read from its topics.
    pub async fn link_payloads(
        &self,
        messages: impl IntoIterator<Item = (PayloadRef, &mut Option<Box<PayloadLink>>)>,
        origin: impl Fn() -> String,
    ) {
        let mut may_presign = true;
        for (reference, link) in messages {
            let url = self
                .download_url(&reference, &origin(), &mut may_presign)
                .await
                .url;
            *link = Some(Box::new(payload_link(&reference, url)));
            corelog_runtime::tenants::yield_if_due().await;
        }
    }

    pub(super) fn store(&self) -> Result<&Store, Rejection> {
        self.shard
            .settings()
            .store
            .as_ref()
            .ok_or(Rejection::ObjectStoreNotConfigured)
    }

    pub(super) fn payload_path(&self, id: ObjectId) -> String {
        objects::payload_path(self.principal.tenant_id, id)
    }

    async fn open_session(
        &self,
        name: &str,
        size: Option<u64>,
        sha256: Option<[u8; 32]>,
    ) -> Result<(TopicId, Session), DetailedRejection> {
        let (topic, ..) = self.publish_rules(name, self.shard.now().wall)?;
        let encryption = self.store()?.encryption().to_owned();
        if size.is_some_and(|size| size > PAYLOAD_BYTES_MAX) {
            return Err(payload_too_large());
        }
        self.create_catalog().await?;
        // A streamed body is charged once it has arrived.
        match sha256 {
            Some(_) => self.meter.charge_payload(size.unwrap_or(0))?,
            None => self.meter.admit_payload(size.unwrap_or(0))?,
        }
        let (size, nonce) = (
            size.unwrap_or(PAYLOAD_BYTES_MAX),
            u128::from_be_bytes(random_id()) as u64,
        );
        let catalog = self.shard.image(|image| objects::catalog_for(image, nonce));
        let catalog = catalog.ok_or(Rejection::CoordinatorUnavailable)?;
        let open = OpenUpload {
            catalog,
            topic,
            size,
            sha256,
            encryption,
            nonce,
        };
        Ok((topic, self.with_routing(Routing::Cluster).call(open).await?))
    }

    pub(super) async fn create_catalog(&self) -> Result<(), DetailedRejection> {
        if self.shard.image(|image| image.objects_topic().is_some()) {
            return Ok(());
        }
        self.propose(|image, defaults, _| {
            controller::ensure_objects_topic(image, defaults, &mut random_id)
        })
        .await
    }

    async fn find_object(
        &self,
        name: &str,
        reference: PayloadRef,
    ) -> Result<(), DetailedRejection> {
        let topic = self.topic_for(TopicAccess::Read, name, |topic| topic.id)?;
        self.store()?;
        let find_catalog = || {
            self.shard
                .image(|image| objects::catalog_of(image, reference.id))
        };
        if find_catalog().is_none() {
            // Another broker may have just created the catalog.
            self.refresh_metadata().await?;
        }
        let catalog = find_catalog().ok_or(Rejection::UnknownUpload)?;
        Ok(self
            .with_routing(Routing::Cluster)
            .call(FindObject {
                catalog,
                topic,
                reference,
            })
            .await?)
    }

    /// Clears `may_presign` after a failure, so that a response waits for at most one timeout.
    async fn download_url(
        &self,
        reference: &PayloadRef,
        origin: &str,
        may_presign: &mut bool,
    ) -> DownloadUrl {
        let ttl_ms = self.shard.settings().url_ttl_ms;
        let (expires_at_ms, ttl) = (
            self.shard.now().wall.0.saturating_add(ttl_ms),
            Duration::from_millis(ttl_ms),
        );
        let presigned = match self
            .presigning_store(Rate::DownloadBytes)
            .filter(|_| *may_presign)
        {
            Some(store) => timeout(
                PRESIGN_TIMEOUT,
                store.presign_get(&self.payload_path(reference.id), ttl),
            )
            .await
            .flatten(),
            None => None,
        };
        *may_presign = presigned.is_some();
        let url = self.choose_url(
            presigned,
            Direction::Download,
            reference,
            expires_at_ms,
            origin,
        );
        DownloadUrl { url, expires_at_ms }
    }

    fn presigning_store(&self, rate: Rate) -> Option<&Store> {
        self.shard
            .settings()
            .store
            .as_ref()
            .filter(|_| !self.meter.is_limited(rate))
    }

    fn choose_url(
        &self,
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
                tenant: self.principal.tenant_id,
                id,
                size,
                sha256,
                expires_at_ms,
            };
            self.shard.settings().url_signer.url(origin, &grant)
        })
    }

    fn count_url(&self, direction: Direction, outcome: &'static str) {
        self.shard
            .counters
            .increment(Counter::PayloadUrl(direction, outcome));
    }
}
