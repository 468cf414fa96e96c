//! Changes to the metadata. Each returns after every core of this broker has applied it.

use std::sync::Arc;

use corelog_engine::controller::TopicDefaults;
use corelog_engine::metadata::Image;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Author, Registry, Role};
use futures_util::future::LocalBoxFuture;

use super::Service;
use crate::counters::AdmissionRejection;
use crate::mesh::{PlanResult, Proposal, RegistryRequest, RegistryResult, ToSupport};

impl Service {
    /// Waits until this broker's cores have every metadata change that any broker has acknowledged.
    pub(crate) async fn refresh_metadata(&self) -> Result<(), DetailedRejection> {
        self.propose(|_, _| Ok(Vec::new())).await
    }

    pub(crate) fn propose(
        &self,
        plan: impl Fn(&Image, &TopicDefaults) -> PlanResult + Send + Sync + 'static,
    ) -> LocalBoxFuture<'_, Result<(), DetailedRejection>> {
        self.propose_erased(Proposal(Arc::new(plan)))
    }

    /// The part of [`Self::propose`] that is compiled once for all plans.
    fn propose_erased(
        &self,
        Proposal(plan): Proposal,
    ) -> LocalBoxFuture<'_, Result<(), DetailedRejection>> {
        Box::pin(async move {
            self.pace_metadata_change().await?;
            let fence = self.fence.as_deref().cloned();
            let committed = self.shard.commit_metadata(move |image, defaults| {
                if let Some(fence) = &fence {
                    fence.check(image)?;
                }
                plan(image, defaults)
            });
            let result = committed.await;
            result.inspect_err(|error| self.count_placement_rejection(error.rejection))
        })
    }

    /// A dry run of [`Self::propose`]. The caller paces it.
    pub(crate) async fn validate_change(
        &self,
        plan: impl Fn(&Image, &TopicDefaults) -> PlanResult + Send + Sync + 'static,
    ) -> Result<(), DetailedRejection> {
        let message = |reply| ToSupport::Validate(Proposal(Arc::new(plan)), reply);
        self.shard.call_support(message).await
    }

    pub(crate) fn with_registry<T>(&self, read: impl FnOnce(&Registry) -> T) -> T {
        self.shard.image(|image| read(image.registry()))
    }

    /// Commits an authorized change. See [`RegistryRequest`].
    pub(crate) async fn change_registry(
        &self,
        validate_only: bool,
        resolve: impl Fn(&Registry) -> RegistryResult + Send + Sync + 'static,
    ) -> RegistryResult {
        let role = self.role()?;
        let request = RegistryRequest {
            author: Author::of(&self.principal),
            queue: (role != Role::Operator).then_some((self.principal.tenant_id, role)),
            resolve: Arc::new(resolve),
            validate_only,
        };
        let message = |reply| ToSupport::ChangeRegistry(request, reply);
        let result = self.shard.call_support(message).await;
        result.inspect_err(|error| {
            self.shard.counters.record_rejection(match error.rejection {
                Rejection::Overloaded | Rejection::MetadataLimitReached => {
                    AdmissionRejection::RegistryLimit
                }
                Rejection::ClusterAuthorizationFailed(_) => AdmissionRejection::Unauthorized,
                _ => return,
            });
        })
    }
}
