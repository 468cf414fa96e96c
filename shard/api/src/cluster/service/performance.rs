//! The latencies, the resource usage and the diagnostics of this broker.

use std::sync::Arc;

use corelog_engine::ids::{CoreIndex, TenantId};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, Tenant};
use corelog_net::operations::performance::{
    CoreUsage, Diagnostics, DriveUsage, Latency, Resources,
};
use corelog_runtime::channel::reply;
use corelog_runtime::{blocking, timeout, yield_now};
use corelog_shard::recent_log;
use corelog_tuning::host::{BlockDevice, cpu_pressure_us, current_machine, host_cpus, steal_us};

use super::REPORT_TIMEOUT;
use crate::latency::{LatencyReport, Selection};
use crate::mesh::ToCore;
use crate::service::Service;

/// The latencies and the resource usage of this broker.
#[derive(Clone, Copy)]
pub struct Performance<'a> {
    service: &'a Service,
}

impl Service {
    /// The latencies and the resource usage of this broker.
    pub fn performance(&self) -> Performance<'_> {
        Performance { service: self }
    }
}

impl Performance<'_> {
    /// The latencies of a tenant. The default is all tenants for a principal that sees them, and otherwise its own.
    pub async fn latency(self, tenant: Option<&str>) -> Result<Latency, DetailedRejection> {
        let service = self.service;
        let select = |tenant: &Tenant| (Selection::Tenant(tenant.id), Some(tenant.name.clone()));
        let (selection, tenant) = if service.sees_all_tenants() {
            service.cluster().describe(|image| match tenant {
                Some(name) => image.registry().require_tenant(name).map(select),
                None => Ok((Selection::Broker([].into()), None)),
            })??
        } else {
            service.tenants().read(tenant, select)?
        };
        let settings = service.shard.settings();
        let cores = (0..settings.cores).map(CoreIndex).collect();
        let reports = self.collect(cores, selection).await;
        self.require_all_cores(reports.len())?;
        let mut sum = LatencyReport::default();
        for (_, report) in reports {
            sum.merge(&report);
            yield_now().await;
        }
        Ok(Latency {
            broker_id: settings.broker.get(),
            tenant,
            publish: sum.publish,
            fetch: sum.fetch,
        })
    }

    /// The [`Selection::Broker`] of each of `cores` that responds in time.
    pub async fn core_latencies(
        self,
        cores: Vec<CoreIndex>,
        tenants: Arc<[TenantId]>,
    ) -> Result<Vec<(CoreIndex, LatencyReport)>, Rejection> {
        self.service.authorize(Action::DescribeCluster)?;
        Ok(self.collect(cores, Selection::Broker(tenants)).await)
    }

    /// The hardware, and the work of each core and drive.
    pub async fn resources(self) -> Result<Resources, DetailedRejection> {
        self.service.authorize(Action::DescribeCluster)?;
        let shard = &self.service.shard;
        let clock_us = shard.now().monotonic.0;
        let reports = self.service.cluster().core_reports().await;
        self.require_all_cores(reports.len())?;
        let broker_id = shard.settings().broker.get();
        let drives = Arc::clone(&shard.settings().drives);
        let describe = move || {
            let cores = reports.iter().map(|(core, report)| CoreUsage {
                core: core.get(),
                busy_us: report.busy_us,
                published_bytes: report.counters.bytes_in,
                written_bytes: report.io_totals.disk_bytes,
                writes: report.io_totals.disk_writes,
            });
            let drives = drives.iter().enumerate().map(|(index, drive)| {
                let device = BlockDevice::mounted_at(&drive.path);
                let by_core = reports
                    .iter()
                    .filter_map(|(_, core)| core.drives.get(index));
                DriveUsage {
                    path: drive.path.display().to_string(),
                    device: device.as_ref().and_then(BlockDevice::name),
                    model: device.as_ref().and_then(BlockDevice::model),
                    written_bytes: by_core.map(|usage| usage.written_bytes).sum(),
                    busy_us: device.as_ref().and_then(BlockDevice::busy_us),
                }
            });
            let machine = current_machine();
            Resources {
                broker_id,
                clock_us,
                cpu_model: machine.cpu_model,
                cpus: host_cpus(),
                memory_bytes: machine.memory_bytes,
                kernel: machine.kernel,
                cpu_pressure_us: cpu_pressure_us(),
                steal_us: steal_us(),
                cores: cores.collect(),
                drives: drives.collect(),
            }
        };
        Ok(blocking(describe).await)
    }

    /// The version, the startup settings and the recent log. It needs neither the other cores nor a quorum.
    pub async fn diagnostics(self) -> Result<Diagnostics, Rejection> {
        self.service.authorize(Action::DescribeCluster)?;
        let log = recent_log::lines().await;
        let settings = self.service.shard.settings();
        let startup = settings.startup.redacted();
        Ok(Diagnostics {
            broker_id: settings.broker.get(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            settings: startup.map(|(key, value)| (key.into(), value)).collect(),
            log,
        })
    }

    /// A sum without some cores would look like a restart to a client that subtracts two responses.
    fn require_all_cores(self, responded: usize) -> Result<(), DetailedRejection> {
        let cores = usize::from(self.service.shard.settings().cores);
        if responded < cores {
            let message = format!("only {responded} of {cores} cores responded in time; try again");
            return Err(DetailedRejection::new(Rejection::Overloaded, message));
        }
        Ok(())
    }

    async fn collect(
        self,
        cores: Vec<CoreIndex>,
        selection: Selection,
    ) -> Vec<(CoreIndex, LatencyReport)> {
        let inboxes = self.service.shard.core_senders();
        let mut pending = Vec::new();
        for core in cores {
            let (sender, receiver) = reply();
            let message = ToCore::Latency(selection.clone(), sender);
            if inboxes[usize::from(core.get())].try_send(message).is_ok() {
                pending.push((core, receiver));
            }
        }
        let mut reports = Vec::new();
        let receive_all = async {
            for (core, receiver) in pending {
                if let Ok(report) = receiver.await {
                    reports.push((core, report));
                }
            }
        };
        let _ = timeout(REPORT_TIMEOUT, receive_all).await;
        reports
    }
}
