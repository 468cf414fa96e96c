//! Measures a publish request from its arrival to its acknowledgment.

use std::rc::Rc;

use corelog_engine::ids::TenantId;
use corelog_engine::request::{PublishResults, Published, StageTimes};
use corelog_engine::time::Monotonic;
use corelog_runtime::clock;

use super::Shard;
use crate::latency::{Sample, home_core};
use crate::mesh::ToCore;

/// Records one sample when it is dropped, if any batch of its request was acknowledged.
pub struct AckTimer {
    shard: Rc<Shard>,
    tenant: TenantId,
    arrived_at: Monotonic,
    acknowledged_at: Monotonic,
    /// The times of the slowest batch that was acknowledged.
    slowest: Option<StageTimes>,
}

impl AckTimer {
    /// Starts to time a request of `tenant`.
    #[inline]
    pub fn new(shard: &Rc<Shard>, tenant: TenantId, arrived_at: Monotonic) -> Self {
        Self {
            shard: Rc::clone(shard),
            tenant,
            arrived_at,
            acknowledged_at: arrived_at,
            slowest: None,
        }
    }

    /// Takes the results of some of the request's batches into account.
    pub fn observe(&mut self, results: &PublishResults) {
        let now = clock::resumed_at();
        for result in results {
            let Ok(Published { stages, .. }) = result else {
                continue;
            };
            self.acknowledged_at = now;
            if self
                .slowest
                .is_none_or(|slowest| stages.sum_us() >= slowest.sum_us())
            {
                self.slowest = Some(*stages);
            }
        }
    }
}

impl Drop for AckTimer {
    fn drop(&mut self) {
        let Some(stages) = self.slowest else {
            return;
        };
        let sample = Sample {
            total_us: self.acknowledged_at.0.saturating_sub(self.arrived_at.0),
            stages,
        };
        let shard = &self.shard;
        let tenant = self.tenant;
        if shard.latencies.borrow_mut().record_publish(tenant, sample) {
            return;
        }
        let home = home_core(tenant, shard.cores.len());
        if home == usize::from(shard.core().get()) || shard.latencies.borrow().has_room_for(tenant)
        {
            shard.record_tenant_latency(tenant, sample);
        } else if shard.has_room(&shard.cores[home]) {
            let _ = shard.cores[home].try_send(ToCore::TenantLatency(tenant, sample));
        }
    }
}

impl Shard {
    pub(super) fn record_tenant_latency(&self, tenant: TenantId, sample: Sample) {
        let exists = |tenant| self.image(|image| image.registry().tenant(tenant).is_some());
        let mut latencies = self.latencies.borrow_mut();
        latencies.record_for_tenant(tenant, sample, exists);
    }
}
