//! Drives the broker's [`BrokerQuotas`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use corelog_control::Control;
use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::quota::BrokerQuotas;
use corelog_runtime::clock;

use crate::mesh::{CoreSenders, QuotaRequest, QuotaUpdate, ToCore};

/// A handle to the quota state. Only tasks of the support thread use it, so the lock is never contended.
#[derive(Clone)]
pub(crate) struct QuotaDriver(Arc<Mutex<BrokerQuotas>>);

impl QuotaDriver {
    pub fn new(cores: usize) -> Self {
        Self(Arc::new(Mutex::new(BrokerQuotas::new(
            cores,
            clock::monotonic(),
        ))))
    }

    pub fn state(&self) -> MutexGuard<'_, BrokerQuotas> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Responds to a core.
    pub async fn serve(&self, core: CoreIndex, request: QuotaRequest, cores: &CoreSenders) {
        match request {
            QuotaRequest::Tokens(tenant, client, rate, request) => {
                let now = clock::monotonic();
                let grant = match client {
                    None => self.state().grant(core, (tenant, rate), request, now),
                    Some(client) => {
                        let key = (tenant, client, rate);
                        self.state().grant_to_client(core, key, request, now)
                    }
                };
                let update = ToCore::Quota(QuotaUpdate::Grant(tenant, client, rate, grant));
                // The core sends no further request for this rate until the grant arrives.
                let _ = cores[usize::from(core.get())].send(update).await;
            }
            QuotaRequest::Connections(tenant, open, reply) => {
                let total = self.state().count_connections(core, tenant, open);
                if let Some(reply) = reply {
                    let _ = reply.send(total);
                }
            }
        }
    }

    /// Updates the shares of `broker` and sends the usage to its cores.
    pub fn tick(&self, control: &Control, broker: BrokerId, cores: &CoreSenders) {
        let mut state = self.state();
        let now = clock::monotonic();
        let view = Arc::new(control.read(|image| {
            let peers = image
                .brokers()
                .filter(|(id, peer)| *id != broker && !peer.fenced);
            state.set_peers(peers.map(|(id, _)| id));
            state.tick(now);
            state.view(image, now)
        }));
        for (index, core) in (0..).map(CoreIndex).zip(cores) {
            let update = QuotaUpdate::View(Arc::clone(&view), state.core_amounts(index).clone());
            // A core with a full inbox receives the next view.
            let _ = core.try_send(ToCore::Quota(update));
        }
    }
}
