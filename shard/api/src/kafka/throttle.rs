//! Applies the tenant's quotas to a Kafka connection (KIP-219).
//!
//! The broker does not read a request until the quotas admit it, which mutes the connection. Responses
//! carry the time for which the next request would wait anyway.

use std::cell::Cell;

use corelog_engine::quota::{GroupSession, Overflow, Rate};
use corelog_engine::rejection::Rejection;
use corelog_engine::time::Monotonic;
use corelog_runtime::clock;
use corelog_wire::ApiKey;

use super::call::Disconnect;
use crate::quotas::{ConnectionPermit, Prepayment, RequestKind, RequestPermit};
use crate::service::Service;

/// The longest delay of a request, in milliseconds. Clients time out after 30 seconds by default
/// and would resend a request that the broker still holds.
const DELAY_MS_MAX: u64 = 20_000;

/// The longest delay of the requests that precede the first heartbeat of a member that reconnects, in
/// milliseconds.
const COORDINATOR_DELAY_MS_MAX: u64 = 1_000;

/// The longest delay of a ShareFetch, in milliseconds. It may carry acknowledgments, whose leases are running.
const SHARE_FETCH_DELAY_MS_MAX: u64 = 500;

/// The throttling state of a connection.
#[derive(Default)]
pub(crate) struct ConnectionThrottle {
    permit: Cell<Option<ConnectionPermit>>,
    session: Cell<GroupSession>,
}

/// The outcome of the admission of one request.
#[derive(Clone, Copy)]
pub(crate) struct Throttle {
    kind: RequestKind,
    deadline: Monotonic,
    /// Set if the request was not admitted. Produce and Fetch then transfer no records.
    pub rejection: Option<Rejection>,
}

impl ConnectionThrottle {
    /// Counts the connection against the tenant's quota, unless requests of this kind are exempt.
    pub async fn count(&self, service: &Service, kind: RequestKind) -> Result<(), Disconnect> {
        if service.quota_kind(kind) == RequestKind::Exempt {
            return Ok(());
        }
        let admitted = service.meter().admit_connection(&self.permit).await;
        admitted.map_err(|reason| {
            let tenant = &service.principal().tenant;
            tracing::warn!(tenant, %reason, "closed a Kafka connection");
            Disconnect::ConnectionQuota(reason.into())
        })
    }

    /// Waits until a request of `bytes` may be read. It starts at `now`.
    #[inline(always)]
    pub async fn admit<'a>(
        &self,
        service: &'a Service,
        api: Option<ApiKey>,
        bytes: usize,
        now: Monotonic,
    ) -> Result<(Throttle, Option<(RequestPermit, Prepayment<'a>)>), Disconnect> {
        let kind = kind(api);
        let mut session = self.session.get();
        if kind == RequestKind::Essential
            && !matches!(api, Some(ApiKey::SaslHandshake | ApiKey::ShareAcknowledge))
        {
            session.renew(now);
            self.session.set(session);
        }
        let kind = service.quota_kind(kind);
        if !service.meter().holds(&self.permit) {
            self.count(service, kind).await?;
        }
        let deadline = now.plus_ms(match api {
            Some(ApiKey::FindCoordinator | ApiKey::OffsetCommit | ApiKey::OffsetFetch) => {
                COORDINATOR_DELAY_MS_MAX
            }
            Some(ApiKey::ShareFetch) => SHARE_FETCH_DELAY_MS_MAX,
            _ => DELAY_MS_MAX,
        });
        let deadline = session
            .deadline(now)
            .map_or(deadline, |session_deadline| session_deadline.min(deadline));
        let admitted = service
            .meter()
            .admit_request(kind, bytes as u64, Overflow::Delay, deadline)
            .await;
        let throttle = Throttle {
            kind,
            deadline,
            rejection: admitted.as_ref().err().copied(),
        };
        Ok((throttle, admitted.ok().flatten()))
    }

    /// Records the session timeout of a JoinGroup request.
    pub fn on_join(&self, session_timeout_ms: i32) {
        let mut session = self.session.get();
        session.join(session_timeout_ms.unsigned_abs().into());
        self.session.set(session);
    }
}

impl Throttle {
    /// The `throttle_time_ms` of the response. A client that pauses also holds back its heartbeats, so the
    /// pause ends well before the deadline.
    pub fn time_ms(&self, service: &Service) -> i32 {
        match service.meter().throttle_time_ms(self.kind) {
            0 => 0,
            delay_ms => {
                let remaining_ms = self.deadline.ms_since(clock::monotonic());
                delay_ms.min(remaining_ms / 2).max(1) as i32
            }
        }
    }
}

/// Whether the CPU quota can admit the next request only once this one is complete. The handlers of metadata and
/// administrative requests run when the earlier responses are sent, so a whole pipeline would be admitted before any of
/// its time is charged. A commit does its work when it starts.
pub(crate) fn is_charged_late(service: &Service, api: ApiKey) -> bool {
    kind(Some(api)) == RequestKind::Other
        && api != ApiKey::OffsetCommit
        && service.meter().is_limited(Rate::Cpu)
}

fn kind(api: Option<ApiKey>) -> RequestKind {
    match api {
        Some(ApiKey::Produce | ApiKey::AppendMirror) => RequestKind::Publish,
        Some(ApiKey::Fetch | ApiKey::ShareFetch) => RequestKind::Fetch,
        Some(ApiKey::InitProducerId) => RequestKind::InitProducer,
        Some(
            ApiKey::JoinGroup
            | ApiKey::SyncGroup
            | ApiKey::Heartbeat
            | ApiKey::LeaveGroup
            | ApiKey::ShareAcknowledge
            | ApiKey::ConsumerGroupHeartbeat
            | ApiKey::ShareGroupHeartbeat
            | ApiKey::SaslHandshake,
        ) => RequestKind::Essential,
        _ => RequestKind::Other,
    }
}
