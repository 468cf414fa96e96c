//! Controlled shutdown: the broker asks the controller to move its leaders, and serves until its clients have followed them.
//!
//! Nothing depends on its success. Whatever the broker still leads when it exits fails over as after a crash.

use std::time::Duration;

use corelog_engine::controller::evacuation_targets;
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::metadata::{Broker, Image, MetadataRecord};
use corelog_engine::time::Monotonic;
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use corelog_runtime::channel::{Reply, reply};
use corelog_runtime::clock::{self, Stopwatch};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::Support;
use super::controller::{MESSAGE_TIMEOUT, send_to_broker};
use crate::mesh::{CoreSenders, ToCore};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long the broker waits for a controller. It covers an election by timeout.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(3);

/// The handover is abandoned if nothing moves for this long. The controller has then tried a second target.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(8);

/// The clients have moved once none has needed this broker for this long, in milliseconds.
const CLIENTS_QUIET_MS: u64 = 500;

/// Limits the wait for clients that never move, such as those of a load balancer without health checks.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(5);

impl Support {
    /// Performs the controlled shutdown, for at most `limit`.
    pub(super) async fn hand_over(&self, limit: Duration) {
        if limit.is_zero() || !self.has_running_peer() {
            return;
        }
        let started_at = Stopwatch::start();
        let steps = async {
            let announced = timeout(CONTROLLER_TIMEOUT, self.announce_stop()).await;
            announced.map_err(|_| "no controller responds")?;
            self.wait_for_successors().await?;
            let _ = timeout(CLIENTS_TIMEOUT, self.wait_for_clients()).await;
            // A topic may have been created, or an earlier transfer completed, in the meantime.
            self.wait_for_successors().await
        };
        let result = timeout(limit, steps).await;
        let remaining = limit.saturating_sub(started_at.elapsed());
        if result == Ok(Ok(()))
            && timeout(remaining, self.wait_for_share_sessions())
                .await
                .is_err()
        {
            tracing::warn!(
                "share consumers have not acknowledged their records, which will be delivered again; raise shutdown_handover_ms if their jobs take longer"
            );
        }
        let elapsed_ms = started_at.elapsed_ms();
        let broker = self.options.start.broker;
        let partitions = self
            .control
            .read(|image| image.broker(broker).map_or(0, Broker::leader_count));
        match result.unwrap_or(Err("shutdown_handover_ms has passed")) {
            Ok(()) if partitions > 0 => tracing::warn!(
                elapsed_ms,
                partitions,
                "handover complete, except for partitions that have no quorum without this broker"
            ),
            Ok(()) => tracing::info!(elapsed_ms, "handover complete"),
            Err(reason) => tracing::warn!(
                elapsed_ms,
                "handover abandoned: {reason}; the remaining leaders fail over after the exit"
            ),
        }
    }

    pub(super) fn running_peers(&self) -> Vec<BrokerId> {
        self.control.read(|image| {
            let running = image.brokers().filter(|(id, broker)| {
                *id != self.options.start.broker && !broker.fenced && !broker.stopping
            });
            running.map(|(id, _)| id).collect()
        })
    }

    fn has_running_peer(&self) -> bool {
        !self.running_peers().is_empty()
    }

    async fn announce_stop(&self) {
        let record = MetadataRecord::BrokerStopping {
            broker: self.options.start.broker,
            incarnation: self.options.start.incarnation,
        };
        while self.control.append(record.clone()).await.is_err() && self.has_running_peer() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until other brokers have taken over all that they can.
    async fn wait_for_successors(&self) -> Result<(), &'static str> {
        let broker = self.options.start.broker;
        let mut fewest = usize::MAX;
        let mut progress_at = Stopwatch::start();
        let mut controller_at = Stopwatch::start();
        let mut led = self
            .control
            .read(|image| Vec::from_iter(image.partitions().map(|(id, _)| id)));
        while self.has_running_peer() {
            self.control
                .read(|image| led.retain(|id| is_movable(image, *id, broker)));
            let has_controller = self.control.leader().borrow().is_some();
            // The next controller may need this broker's vote.
            let remaining =
                led.len() + usize::from(!has_controller || self.control.can_transfer_leadership());
            if remaining == 0 {
                break;
            }
            if remaining < fewest {
                fewest = remaining;
                progress_at = Stopwatch::start();
            }
            if has_controller {
                controller_at = Stopwatch::start();
            }
            if controller_at.elapsed() >= CONTROLLER_TIMEOUT {
                return Err("no controller responds");
            }
            if progress_at.elapsed() >= PROGRESS_TIMEOUT {
                return Err("no other replica has caught up");
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// A Kafka share consumer can acknowledge or renew its records only on the connection that delivered them, and only until it learns
    /// that their leader has moved. The Java client before 4.4 learns that after any disconnect, so the sessions of other brokers count too.
    async fn wait_for_share_sessions(&self) {
        while self.has_running_peer()
            && (busy_share_sessions(&self.cores).await > 0 || self.has_busy_peer().await)
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A broker that does not respond is not awaited.
    async fn has_busy_peer(&self) -> bool {
        let requests = self.running_peers().into_iter().map(|peer| {
            send_to_broker(
                self.control.clone(),
                peer,
                ControllerMessage::BusyShareSessions,
            )
        });
        let responses = join_all(requests).await;
        responses
            .iter()
            .any(|response| matches!(response, Some(ControllerResponse::BusyShareSessions(1..))))
    }

    async fn wait_for_clients(&self) {
        let mut needed_at = clock::monotonic();
        // If all brokers stop, this also lets the others learn so before the controller exits.
        loop {
            sleep(2 * POLL_INTERVAL).await;
            let times = ask_cores(&self.cores, ToCore::LastNeeded).await;
            needed_at = times.into_iter().fold(needed_at, Monotonic::max);
            if clock::monotonic().ms_since(needed_at) >= CLIENTS_QUIET_MS
                || !self.has_running_peer()
            {
                return;
            }
        }
    }
}

/// The sum of [`ToCore::BusyShareSessions`], or 0 if a core is stalled.
pub(super) async fn busy_share_sessions(cores: &CoreSenders) -> u64 {
    let counts = timeout(MESSAGE_TIMEOUT, ask_cores(cores, ToCore::BusyShareSessions)).await;
    counts.unwrap_or_default().into_iter().sum::<usize>() as u64
}

/// The responses of the cores that are still running.
async fn ask_cores<T: Send + 'static>(
    cores: &CoreSenders,
    query: fn(Reply<T>) -> ToCore,
) -> Vec<T> {
    let mut responses = Vec::new();
    for core in cores {
        let (sender, receiver) = reply();
        if core.send(query(sender)).await.is_ok() {
            responses.extend(receiver.await);
        }
    }
    responses
}

/// Whether `broker` leads the partition and another broker can take over.
fn is_movable(image: &Image, id: PartitionId, broker: BrokerId) -> bool {
    image.partition(id).is_some_and(|partition| {
        partition.leader == broker && evacuation_targets(image, partition).next().is_some()
    })
}
