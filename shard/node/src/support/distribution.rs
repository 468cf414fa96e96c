//! Waits until the cores of this broker, or of the others, have applied a change of the metadata.

use corelog_control::AppliedIndex;
use corelog_net::peer::controller::ControllerMessage;
use corelog_runtime::channel::reply;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::Support;
use super::controller::send_to_broker;
use crate::mesh::{CoreSenders, ToCore};

/// The progress of the metadata records towards this broker's cores.
#[derive(Clone)]
pub(super) struct Distribution {
    /// The last entry whose records have been sent to every core.
    pub sent: watch::Receiver<AppliedIndex>,
    pub cores: CoreSenders,
}

impl Distribution {
    /// Waits until every core has applied the entry, so that a client sees its change on any core
    /// after the response.
    pub async fn wait_until_applied(&self, index: AppliedIndex) {
        let mut sent = self.sent.clone();
        if sent.wait_for(|reached| *reached >= index).await.is_ok() {
            self.wait_for_cores().await;
        }
    }

    /// Waits until every core has processed the messages in its inbox.
    pub async fn wait_for_cores(&self) {
        let mut barriers = Vec::with_capacity(self.cores.len());
        for core in &self.cores {
            let (done, receiver) = reply();
            if core.send(ToCore::Barrier(done)).await.is_ok() {
                barriers.push(receiver);
            }
        }
        for barrier in barriers {
            let _ = barrier.await;
        }
    }
}

impl Support {
    /// Waits until the other brokers have applied the entry, because the client's next request may depend on one of them.
    /// The change is committed, so a broker that does not respond in time is no reason to fail.
    pub(super) async fn wait_for_peers(&self, index: AppliedIndex) {
        let peers = self.running_peers();
        let message = ControllerMessage::AwaitApplied(index.0);
        let ask = |peer| send_to_broker(self.control.clone(), peer, message.clone());
        join_all(peers.into_iter().map(ask)).await;
    }
}
