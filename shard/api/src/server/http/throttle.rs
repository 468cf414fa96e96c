//! Applies the tenant's quotas to an HTTP request.

use std::cell::Cell;

use corelog_api::Quota;
use corelog_engine::quota::Overflow;
use corelog_engine::rejection::Rejection;
use corelog_net::http::Route;
use corelog_runtime::clock;

use crate::http::context::{QUOTA_DELAY_MS_MAX, RequestContext};
use crate::produce;
use crate::quotas::{ConnectionPermit, Prepayment, RequestKind, RequestPermit};
use crate::service::Service;

/// Admits a request before its body is read. The caller holds the result while it handles the request.
/// It is `None` for an exempt or essential request, which needs no permit.
pub(super) async fn admit<'a>(
    service: &'a Service,
    connection: &Cell<Option<ConnectionPermit>>,
    route: &Route,
    context: &mut RequestContext,
) -> Result<Option<(RequestPermit, Prepayment<'a>)>, Rejection> {
    let kind = service.quota_kind(match route.spec().quota {
        // A request without a body only fences, which a tenant at its storage quota must be able to do.
        Quota::Transaction if !context.has_unread_body => RequestKind::InitProducer,
        Quota::Publish | Quota::Transaction => RequestKind::Publish,
        Quota::Fetch => RequestKind::Fetch,
        Quota::ProducerId => RequestKind::InitProducer,
        Quota::Essential => RequestKind::Essential,
        Quota::Exempt => RequestKind::Exempt,
        Quota::Monitoring if service.sees_all_tenants() => RequestKind::Exempt,
        Quota::Monitoring | Quota::Cpu => RequestKind::Other,
    });
    let meter = service.meter();
    let is_exempt = kind == RequestKind::Exempt;
    let is_anonymous = service.principal().version.is_none();
    if is_exempt && (service.is_operator() || is_anonymous) {
        return Ok(None);
    }
    if let Err(rejection) = meter.admit_connection(connection).await {
        // An exempt request is still served at the connection quota, so that the tenant can inspect
        // and reduce its usage, but its connection does not stay open.
        context.closes_connection = true;
        if !is_exempt {
            return Err(rejection);
        }
    }
    // The remaining exempt requests are not rejected either, but beyond the connection's allowance
    // they wait for the CPU quota.
    let kind = if is_exempt {
        RequestKind::Essential
    } else {
        kind
    };
    let bytes = context.content_length().unwrap_or(0);
    // A large payload pays for the upload rate as it arrives.
    let is_streamed = match route {
        Route::Publish { topic, parameters } => {
            produce::http::raw_bytes_max(context, topic, parameters)
                .is_some_and(|max| bytes > max as u64)
        }
        route => matches!(route, Route::PutObject { .. }),
    };
    let bytes = if is_streamed { 0 } else { bytes };
    let deadline = clock::monotonic().plus_ms(QUOTA_DELAY_MS_MAX);
    let admitted = meter
        .admit_request(kind, bytes, Overflow::Reject, deadline)
        .await;
    admitted.map_err(|rejection| meter.count(rejection))
}
