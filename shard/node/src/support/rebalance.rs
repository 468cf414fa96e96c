//! Collects the sizes of all logs for the controller, and answers requests for a rebalance plan.

use corelog_control::Control;
use corelog_engine::controller::{Controller, ModelBuilder, RebalancePlan, RebalanceProgress};
use corelog_engine::load::{ClusterSizes, DiskSpace, LogSizes};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::time::Monotonic;
use corelog_net::peer::controller::{ControllerMessage, ControllerResponse};
use corelog_runtime::channel::reply;
use corelog_runtime::clock;
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};

use super::controller::{MESSAGE_TIMEOUT, respond, send_to_broker, send_to_controller};
use crate::mesh::{CoreSenders, ToCore};

/// The most requests that wait for the next plan.
const PLAN_REQUESTS_MAX: usize = 16;

type Reply = oneshot::Sender<Vec<u8>>;

pub(super) async fn fetch_progress(
    control: Control,
) -> Result<RebalanceProgress, DetailedRejection> {
    match send_to_controller(control, ControllerMessage::DescribeRebalance).await {
        Some(ControllerResponse::RebalanceProgress(progress)) => Ok(progress),
        _ => Err(no_response()),
    }
}

pub(super) async fn fetch_plan(control: Control) -> Result<RebalancePlan, DetailedRejection> {
    match send_to_controller(control, ControllerMessage::PlanRebalance).await {
        Some(ControllerResponse::RebalancePlan(plan)) => plan,
        _ => Err(no_response()),
    }
}

fn no_response() -> DetailedRejection {
    DetailedRejection::new(
        Rejection::NotController,
        "no response from the controller; check `corelog cluster health` and retry",
    )
}

/// Responds with the sizes of this broker's logs, if every core reports in time.
pub(super) async fn report_sizes(cores: CoreSenders, disk: DiskSpace, to: Reply) {
    let requests = cores.iter().map(|core| async move {
        let (sender, response) = reply();
        core.send(ToCore::LogSizes(sender)).await.ok()?;
        response.await.ok()
    });
    let reports = tokio::time::timeout(MESSAGE_TIMEOUT, join_all(requests)).await;
    let reports: Option<Vec<_>> = reports
        .ok()
        .and_then(|reports| reports.into_iter().collect());
    let sizes = reports.map(|reports| {
        let mut sizes = LogSizes {
            disk,
            ..LogSizes::default()
        };
        reports.into_iter().for_each(|core| sizes.append(core));
        sizes
    });
    respond(Some(to), &ControllerResponse::LogSizes(sizes));
}

/// Runs at most one poll of the brokers, and one dry run, at a time.
#[derive(Default)]
pub(super) struct SizePoller {
    poll: Option<JoinHandle<ClusterSizes>>,
    polled_at: Monotonic,
    plan_requests: Vec<Reply>,
    /// The unfinished model of a dry run, and the requests that wait for it.
    model: Option<(ModelBuilder, Vec<Reply>)>,
    planning: Option<JoinHandle<()>>,
}

impl SizePoller {
    /// Queues a request for a dry run, which uses the next poll.
    pub(super) fn request_plan(&mut self, reply: Reply) {
        if self.plan_requests.len() < PLAN_REQUESTS_MAX {
            return self.plan_requests.push(reply);
        }
        let error = DetailedRejection::new(
            Rejection::Overloaded,
            "too many requests for a rebalance plan; retry later",
        );
        respond(Some(reply), &ControllerResponse::RebalancePlan(Err(error)));
    }

    fn can_plan(&self) -> bool {
        !self.plan_requests.is_empty()
            && !self.is_building()
            && self.planning.as_ref().is_none_or(JoinHandle::is_finished)
    }

    pub(super) fn poll_if_due(&mut self, controller: &Controller, control: &Control) {
        let now = clock::monotonic();
        let interval_ms = controller.log_sizes_interval_ms();
        let is_due = self.can_plan()
            || interval_ms.is_some_and(|interval_ms| now.ms_since(self.polled_at) >= interval_ms);
        if !is_due || self.poll.is_some() {
            return;
        }
        self.polled_at = now;
        let brokers = controller
            .image()
            .brokers()
            .filter(|(_, broker)| !broker.fenced);
        let responses = join_all(brokers.map(|(id, _)| {
            let response = send_to_broker(control.clone(), id, ControllerMessage::LogSizes);
            async move {
                match response.await? {
                    ControllerResponse::LogSizes(sizes) => Some((id, sizes?)),
                    _ => None,
                }
            }
        }));
        self.poll = Some(tokio::spawn(async move {
            responses.await.into_iter().flatten().collect()
        }));
    }

    /// Waits for the result of a poll. Cancel safe.
    pub(super) async fn polled(&mut self) -> ClusterSizes {
        let Some(poll) = &mut self.poll else {
            return std::future::pending().await;
        };
        // The task fails only during shutdown.
        let sizes = poll.await.unwrap_or_default();
        self.poll = None;
        sizes
    }

    /// Starts a dry run if one was requested.
    pub(super) fn plan(&mut self, controller: &Controller, sizes: &ClusterSizes) {
        if !self.can_plan() {
            return;
        }
        let requests = std::mem::take(&mut self.plan_requests);
        match controller.rebalance_model(sizes, clock::monotonic()) {
            Ok(model) => self.model = Some((model, requests)),
            Err(error) => respond_with_plan(requests, Err(error)),
        }
    }

    pub(super) fn is_building(&self) -> bool {
        self.model.is_some()
    }

    /// Builds a portion of the model. The moves are then planned on another thread, because a large plan would delay Raft.
    pub(super) fn build(&mut self, controller: &Controller) {
        let Some((mut model, requests)) = self.model.take() else {
            return;
        };
        match controller.advance_model(&mut model, clock::monotonic()) {
            Ok(false) => self.model = Some((model, requests)),
            Ok(true) => {
                let plan = || respond_with_plan(requests, Ok(model.into_planner().into_plan()));
                self.planning = Some(spawn_blocking(plan));
            }
            Err(error) => respond_with_plan(requests, Err(error)),
        }
    }
}

fn respond_with_plan(requests: Vec<Reply>, plan: Result<RebalancePlan, DetailedRejection>) {
    let response = ControllerResponse::RebalancePlan(plan);
    for reply in requests {
        respond(Some(reply), &response);
    }
}
