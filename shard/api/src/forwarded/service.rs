//! Serves the requests that other brokers forward for their clients.

use corelog_engine::ids::CoreIndex;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, RequestId, RequestResult, Response};

use crate::service::Service;
use crate::share::service::fetch::Leases;

impl Service {
    /// Authorizes a request that another broker forwarded, and enqueues it on the core of its partition.
    /// Returns that core and the request's local id, unless it was denied, and its response.
    ///
    /// The sender has authorized the request, so a denial means that one of the two brokers has
    /// older metadata. The error is therefore retriable, and the sender decides again.
    pub fn serve_forwarded(
        self,
        request: Request,
    ) -> (
        Option<(CoreIndex, RequestId)>,
        impl Future<Output = RequestResult>,
    ) {
        let retriable = |rejection: Rejection| {
            if rejection.is_retriable() {
                rejection
            } else {
                Rejection::CredentialsStale
            }
        };
        let allowed = self.authorize_request(&request).map_err(retriable);
        let sent = allowed.map(|()| match &self.fence {
            // Such a request is forwarded directly to its core.
            Some(fence) => self.shard.send_fenced(self.shard.core(), request, fence),
            None => self.shard.relay(request),
        });
        (
            sent.as_ref()
                .ok()
                .map(|pending| (pending.owner().core, pending.id())),
            async move {
                let response = sent?.await?;
                if let Response::Fetched(partitions) = &response {
                    self.authorize_reads(partitions.iter().map(|fetched| fetched.partition))
                        .map_err(retriable)?;
                }
                if let Response::ShareFetched(logs) = response {
                    let leases = Leases::hold(&self, logs);
                    leases
                        .logs()
                        .iter()
                        .map(|fetched| fetched.log)
                        .try_for_each(self.lease_checker())
                        .map_err(retriable)?;
                    return Ok(Response::ShareFetched(leases.deliver()));
                }
                Ok(response)
            },
        )
    }
}
