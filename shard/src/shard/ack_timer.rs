//! Measures a publish request from its arrival to its acknowledgment.

use std::rc::Rc;

use corelog_engine::ids::TenantId;
use corelog_engine::request::{PublishResults, StageTimes};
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
    sample: Option<Sample>,
}

impl AckTimer {
    /// Starts to time a request of `tenant`.
    pub fn new(shard: &Rc<Shard>, tenant: TenantId, arrived_at: Monotonic) -> Self {
        Self {
            shard: Rc::clone(shard),
            tenant,
            arrived_at,
            sample: None,
        }
    }

    /// Takes the results of some of the request's batches into account.
    pub fn observe(&mut self, results: &PublishResults) {
        let acknowledged = results.iter().flatten();
        let stages = acknowledged.map(|published| published.stages);
        let Some(slowest) = stages.max_by_key(StageTimes::sum_us) else {
            return;
        };
        let earlier = self.sample.map_or(slowest, |sample| sample.stages);
        self.sample = Some(Sample {
            total_us: clock::monotonic().0.saturating_sub(self.arrived_at.0),
            stages: std::cmp::max_by_key(earlier, slowest, StageTimes::sum_us),
        });
    }
}

impl Drop for AckTimer {
    fn drop(&mut self) {
        let Some(sample) = self.sample else {
            return;
        };
        let shard = &self.shard;
        let tenant = self.tenant;
        shard.latencies.borrow_mut().record_publish(sample);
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
