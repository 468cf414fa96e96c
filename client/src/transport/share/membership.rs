//! Heartbeats to the coordinator of a share group.
//!
//! Membership lists the consumer in the group's description and prevents a reset or deletion while it
//! runs. Delivery does not depend on it: the consumer fetches from all partitions, and failed
//! heartbeats are retried silently.

use std::task::{Context, Poll, ready};

use corelog_wire::{
    ApiKey, ErrorCode, FindCoordinatorRequest, ShareGroupHeartbeatRequest, WireString,
};

use super::lookup::LookupConnection;
use crate::core::{ResponseFrame, ShareSettings};
use crate::transport::groups::coordinator_address;
use crate::transport::randomness::random_u128;
use crate::transport::{Client, Runtime};

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    New,
    Active,
    Leaving,
    LeaveSent,
    Left,
}

/// One member of a share group.
#[derive(Debug)]
pub(super) struct Membership<R: Runtime> {
    connection: LookupConnection<R>,
    coordinator: Option<String>,
    member_id: WireString,
    epoch: i32,
    state: State,
    heartbeat_at_ms: u64,
}

impl<R: Runtime> Membership<R> {
    pub fn member_id(&self) -> &WireString {
        &self.member_id
    }

    pub fn new() -> Self {
        Self {
            connection: LookupConnection::new(),
            coordinator: None,
            member_id: format!("{:032x}", random_u128()).as_str().into(),
            epoch: JOIN_EPOCH,
            state: State::New,
            heartbeat_at_ms: 0,
        }
    }

    pub fn join(&mut self) {
        if self.state == State::New {
            self.state = State::Active;
        }
    }

    pub fn leave(&mut self) {
        self.state = if self.state == State::Active {
            State::Leaving
        } else {
            State::Left
        };
    }

    pub fn has_left(&self) -> bool {
        self.state == State::Left
    }

    pub fn send_due(&mut self, client: &Client<R>, settings: &ShareSettings) {
        let now_ms = client.clock.now_ms();
        let member_epoch = match self.state {
            _ if !self.connection.is_available(now_ms) => return,
            State::Active if self.heartbeat_at_ms <= now_ms => self.epoch,
            State::Leaving | State::LeaveSent => LEAVE_EPOCH,
            _ => return,
        };
        let Some(coordinator) = &self.coordinator else {
            let request = FindCoordinatorRequest {
                key: settings.group.clone(),
                ..FindCoordinatorRequest::default()
            };
            let _ = self.connection.send(client, None, &request);
            return;
        };
        let request = ShareGroupHeartbeatRequest {
            group_id: settings.group.clone(),
            member_id: self.member_id.clone(),
            member_epoch,
            rack_id: None,
            subscribed_topic_names: (member_epoch == JOIN_EPOCH).then(|| settings.topics.clone()),
            skip_subscribe: true,
        };
        if matches!(
            self.connection.send(client, Some(coordinator), &request),
            Ok(true)
        ) && self.state == State::Leaving
        {
            self.state = State::LeaveSent;
        }
    }

    pub fn poll(&mut self, client: &mut Client<R>, context: &mut Context<'_>) -> Poll<()> {
        if let Some(frame) = ready!(self.connection.poll(client, context)).transpose() {
            let now_ms = client.clock.now_ms();
            if frame
                .ok()
                .and_then(|frame| self.on_response(frame, now_ms))
                .is_none()
            {
                self.connection.fail_over(client);
                self.coordinator = None;
                self.epoch = JOIN_EPOCH;
                self.heartbeat_at_ms = now_ms.saturating_add(client.backoff_ms(u32::MAX));
            }
        }
        Poll::Ready(())
    }

    /// Returns `None` if the member must look up the coordinator and join again.
    fn on_response(&mut self, frame: ResponseFrame, now_ms: u64) -> Option<()> {
        if frame.api == ApiKey::FindCoordinator {
            let response = self
                .connection
                .decode::<FindCoordinatorRequest>(frame)
                .ok()?;
            self.coordinator = Some(coordinator_address(&response));
            return response.error_code.is_none().then_some(());
        }
        let response = self
            .connection
            .decode::<ShareGroupHeartbeatRequest>(frame)
            .ok()?;
        match response.error_code {
            code if self.state == State::LeaveSent && !code.is_retriable() => {
                self.state = State::Left
            }
            ErrorCode::NONE => {
                self.epoch = response.member_epoch.max(JOIN_EPOCH);
                self.heartbeat_at_ms =
                    now_ms + u64::from(response.heartbeat_interval_ms.max(50).unsigned_abs());
            }
            _ => return None,
        }
        Some(())
    }
}
