//! The consumer as a member of a group.
//!
//! Invariant: dropping a future loses neither an answer of the coordinator nor an assignment.

use std::collections::BTreeMap;
use std::io;

use corelog_wire::{
    ErrorCode, FindCoordinatorRequest, JoinGroupRequest, OffsetCommitRequest, OffsetFetchResponse,
    Request, SyncGroupRequest,
};

use super::coordinator::Coordinator;
use super::{Consumer, start_of_added};
use crate::core::{
    Assignment, FetchError, GroupAction, GroupError, GroupMember, GroupSettings, Metadata, StartAt,
};
use crate::transport::client::PATIENCE_MS;
use crate::transport::error::ClientError;
use crate::transport::randomness::random;
use crate::transport::runtime::Runtime;

/// The longest that a member that leaves looks for a coordinator to tell, in milliseconds: whoever stops may do so because
/// the cluster is down, and the group notices by the session timeout.
const LEAVING_MS_MAX: u64 = 5_000;
/// What errors call it as long as its address is not known.
const COORDINATOR: &str = "the group's coordinator";

#[derive(Debug)]
pub(super) struct Membership<R: Runtime> {
    pub member: GroupMember,
    settings: GroupSettings,
    coordinator: Coordinator<R>,
    /// Where partitions begin for which the group has stored nothing.
    start: StartAt,
    /// The number of partitions of each topic at this member's first assignment.
    initial_partitions: BTreeMap<String, u32>,
    /// What this member was given and has not begun to read.
    to_begin: Option<Assignment>,
}

impl<R: Runtime> Membership<R> {
    fn record_initial_partitions(&mut self, metadata: &Metadata) {
        for topic in &self.settings.topics {
            // A topic that is listed without partitions has a transient error, and its size is unknown.
            let count = match metadata.topic(topic) {
                Some(_) => metadata.partition_count(topic).map(u32::from),
                None => Some(0),
            };
            if let Some(count) = count {
                self.initial_partitions
                    .entry(topic.clone())
                    .or_insert(count);
            }
        }
    }

    /// Where a partition without a committed offset starts.
    fn default_start(&self, topic: &str, partition: i32) -> StartAt {
        match self.initial_partitions.get(topic) {
            Some(count) if i64::from(partition) >= i64::from(*count) => start_of_added(self.start),
            _ => self.start,
        }
    }

    /// Whether this member waits for the others.
    pub fn is_joining(&self) -> bool {
        self.coordinator.is_joining()
    }

    /// Whether this member reads what it was given.
    pub fn is_reading(&self) -> bool {
        self.member.is_stable() && self.to_begin.is_none()
    }
}

impl<R: Runtime> Consumer<R> {
    /// Joins a group, which gives this consumer its partitions. `start`: where partitions begin for which
    /// the group has stored no position. Partitions that are added while this consumer is a member are read from their
    /// beginning, or from `start` if that is a time.
    pub fn join(&mut self, settings: GroupSettings, start: StartAt) {
        self.whole_topics.clear();
        self.membership = Some(Membership {
            member: GroupMember::new(settings.clone(), random()),
            settings,
            coordinator: Coordinator::new(),
            start,
            initial_partitions: BTreeMap::new(),
            to_begin: None,
        });
    }

    /// Stores in the group how far this consumer has read. Without a group nothing happens. A coordinator that has moved is
    /// found, until the request timeout.
    ///
    /// # Errors
    /// [`ClientError::Group`] when the group has moved on or refuses, or what the call met; the records
    /// since the last commit are then read again.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let request = self.commit_request(|_, _, position| position)?;
        self.store(request).await
    }

    /// Stores in the group how far this consumer has read, but `next_offset` for this partition: for those who
    /// processed only part of a batch.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`], or as [`Consumer::commit`].
    pub async fn commit_at(
        &mut self,
        topic: &str,
        partition: i32,
        next_offset: i64,
    ) -> Result<(), ClientError> {
        let is_it = |name: &str, index| name == topic && index == partition;
        if !(self.core.positions()).any(|(name, index, _)| is_it(name, index)) {
            let topic = topic.into();
            return Err(FetchError::NotAssigned { topic, partition }.into());
        }
        let request = self.commit_request(|name, index, position| {
            if is_it(name, index) {
                next_offset
            } else {
                position
            }
        })?;
        self.store(request).await
    }

    async fn store(&mut self, request: Option<OffsetCommitRequest>) -> Result<(), ClientError> {
        let Some(request) = request else {
            return Ok(());
        };
        let timeout_ms = self.client.settings.request_timeout_ms;
        self.insist(&request, GroupMember::on_commit, timeout_ms)
            .await
    }

    /// `None` where there is nothing to store. `next_offset`: what is stored for a partition that stands at this position.
    fn commit_request(
        &self,
        next_offset: impl Fn(&str, i32, i64) -> i64,
    ) -> Result<Option<OffsetCommitRequest>, GroupError> {
        let Some(membership) = &self.membership else {
            return Ok(None);
        };
        let positions = self.core.positions().map(|(topic, partition, position)| {
            (topic, partition, next_offset(topic, partition, position))
        });
        membership.member.commit_request(positions)
    }

    /// Leaves the group, so that its other members need not wait for the session timeout.
    ///
    /// # Errors
    /// What the call met; the group notices by the timeout then.
    pub async fn leave(&mut self) -> Result<(), ClientError> {
        let membership = self.membership.as_ref();
        let request = membership.and_then(|membership| membership.member.leave_request());
        let left = match request {
            Some(request) => {
                let timeout_ms = self.client.settings.request_timeout_ms.min(LEAVING_MS_MAX);
                self.insist(&request, GroupMember::on_leave, timeout_ms)
                    .await
            }
            None => Ok(()),
        };
        self.membership = None;
        left
    }

    /// Asks until the coordinator has answered for good or the time is over, wherever it moves meanwhile.
    async fn insist<Q: Request>(
        &mut self,
        request: &Q,
        take: Take<Q>,
        timeout_ms: u64,
    ) -> Result<(), ClientError> {
        let give_up_ms = self.client.clock.now_ms().saturating_add(timeout_ms);
        loop {
            let error = match self.ask_once(request, take, give_up_ms).await {
                Ok(true) => return Ok(()),
                Ok(false) => ClientError::Timeout {
                    address: COORDINATOR.to_owned(),
                    what: Q::API.name(),
                    waited_ms: timeout_ms,
                },
                Err(error) => error,
            };
            if !self.reach_coordinator(give_up_ms).await? {
                return Err(error);
            }
        }
    }

    /// Asks the coordinator once, and lets the member take the answer; `false`: there was none, and it may be gone.
    async fn ask_once<Q: Request>(
        &mut self,
        request: &Q,
        take: Take<Q>,
        give_up_ms: u64,
    ) -> Result<bool, ClientError> {
        let times = (self.client.settings.request_timeout_ms, give_up_ms);
        let response = self.ask_coordinator(request, times).await?;
        let now_ms = self.client.clock.now_ms();
        let (Some(response), Some(membership)) = (response, &mut self.membership) else {
            return Ok(false);
        };
        take(&mut membership.member, &response, now_ms)?;
        Ok(true)
    }

    /// Rests and finds the coordinator, if it is for that that it has not answered well; `false`: it is not, or the time is over.
    async fn reach_coordinator(&mut self, give_up_ms: u64) -> Result<bool, ClientError> {
        let mut was_away = false;
        while let Some(membership) = &self.membership {
            let now_ms = self.client.clock.now_ms();
            match membership.member.before_coordinator(now_ms) {
                Some(_) if now_ms >= give_up_ms => return Ok(false),
                Some(GroupAction::FindCoordinator(request)) => {
                    self.find_coordinator(&request).await?;
                }
                Some(GroupAction::WaitUntil(at_ms)) => {
                    let wake = self.client.clock.instant(at_ms.min(give_up_ms));
                    R::sleep_until(wake).await;
                }
                _ => break,
            }
            was_away = true;
        }
        Ok(was_away)
    }

    /// Does what the group asks for now. What takes longer than `give_up_ms` goes on with the next call.
    pub(super) async fn take_part(&mut self, give_up_ms: u64) -> Result<(), ClientError> {
        let mut has_acted = false;
        loop {
            if has_acted && self.client.clock.now_ms() >= give_up_ms {
                return Ok(());
            }
            let now_ms = self.client.clock.now_ms();
            let Some(membership) = &mut self.membership else {
                return Ok(());
            };
            let action = membership.member.next_action(now_ms)?;
            // Once found, the coordinator is asked at least once: whoever calls rarely and never waits would only find it.
            has_acted = !matches!(action, GroupAction::FindCoordinator(_));
            match action {
                GroupAction::WaitUntil(_) => {
                    let Some(assignment) = membership.to_begin.clone() else {
                        return Ok(());
                    };
                    let is_reached = membership.member.before_coordinator(now_ms).is_none();
                    if !(is_reached && membership.member.is_stable()) {
                        return Ok(());
                    }
                    self.begin(&assignment, give_up_ms).await?;
                }
                GroupAction::NeedMetadata(topics) => {
                    let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
                    // Without an answer the group goes by what is known, and looks again later.
                    self.look_for(&topics).await;
                    let now_ms = self.client.clock.now_ms();
                    if let Some(membership) = &mut self.membership {
                        let metadata = self.client.metadata();
                        membership.member.on_metadata(metadata, now_ms);
                    }
                }
                GroupAction::FindCoordinator(request) => self.find_coordinator(&request).await?,
                GroupAction::Join(request) => self.join_generation(&request, give_up_ms).await?,
                GroupAction::Sync(request) => self.sync(&request, give_up_ms).await?,
                GroupAction::Heartbeat(request) => {
                    let times = (membership.member.patience_ms(), give_up_ms);
                    let response = self.call_coordinator(&request, times).await?;
                    if let (Some(response), Some(membership)) = (response, &mut self.membership) {
                        let now_ms = self.client.clock.now_ms();
                        let code = response.error_code;
                        membership.member.on_heartbeat(code, now_ms)?;
                    }
                }
            }
        }
    }

    async fn find_coordinator(
        &mut self,
        request: &FindCoordinatorRequest,
    ) -> Result<(), ClientError> {
        self.client.doubt();
        let answer = self.client.ask_any(request).await;
        let now_ms = self.client.clock.now_ms();
        let Some(membership) = &mut self.membership else {
            return Ok(());
        };
        let had_none = membership.member.coordinator().is_none();
        match answer {
            Ok(response) => Ok(membership.member.on_coordinator(&response, now_ms)?),
            Err(error) if error.is_of_connection() => {
                membership.member.on_connection_lost(now_ms);
                // A first connection that fails is told at once; later ones are tried again.
                if had_none && membership.member.generation() < 0 {
                    return Err(error);
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Joins the next generation. What was handed out in the one that ends is stored before, if it counts as processed.
    async fn join_generation(
        &mut self,
        request: &JoinGroupRequest,
        give_up_ms: u64,
    ) -> Result<(), ClientError> {
        let membership = self.membership.as_ref();
        if membership.is_some_and(|membership| {
            membership.settings.commits_before_rebalance && !membership.coordinator.is_joining()
        }) {
            // Once only, since the others wait. What is not stored they read again.
            if let Ok(Some(request)) = self.commit_request(|_, _, position| position)
                && let Ok(true) = self
                    .ask_once(&request, GroupMember::on_commit, u64::MAX)
                    .await
            {
                self.core.unassign_all();
            }
        }
        let still_joining = self
            .membership
            .as_ref()
            .is_some_and(|membership| membership.member.coordinator().is_some());
        if !still_joining {
            return Ok(());
        }
        let waits_ms = u64::try_from(request.rebalance_timeout_ms).unwrap_or(0);
        let timeout_ms = self
            .client
            .settings
            .request_timeout_ms
            .saturating_add(waits_ms);
        let times = (timeout_ms, give_up_ms);
        let response = self.call_coordinator(request, times).await?;
        let now_ms = self.client.clock.now_ms();
        if let (Some(response), Some(membership)) = (response, &mut self.membership) {
            membership.member.on_join(response, now_ms)?;
        }
        Ok(())
    }

    /// Takes this member's assignment. What it read before is its no more.
    async fn sync(
        &mut self,
        request: &SyncGroupRequest,
        give_up_ms: u64,
    ) -> Result<(), ClientError> {
        let times = (self.client.settings.request_timeout_ms, give_up_ms);
        let response = self.call_coordinator(request, times).await?;
        let now_ms = self.client.clock.now_ms();
        if let (Some(response), Some(membership)) = (response, &mut self.membership) {
            membership.member.on_sync(response, now_ms)?;
            membership.to_begin = membership.member.take_assignment();
            self.core.unassign_all();
        }
        Ok(())
    }

    /// Begins each partition where the group stopped, unless the coordinator cannot tell yet where that is.
    async fn begin(&mut self, assignment: &Assignment, give_up_ms: u64) -> Result<(), ClientError> {
        let Some(membership) = &mut self.membership else {
            return Ok(());
        };
        let topics: Vec<&str> = membership
            .settings
            .topics
            .iter()
            .map(String::as_str)
            .collect();
        self.client.refresh(Some(&topics)).await?;
        membership.record_initial_partitions(self.client.metadata());
        let fetch = membership.member.offset_fetch_request(assignment);
        // Whoever never waits would ask for ever.
        let patience_ms = self.client.clock.now_ms().saturating_add(PATIENCE_MS);
        let until_ms = give_up_ms.max(patience_ms);
        let times = (self.client.settings.request_timeout_ms, until_ms);
        let stored = self.call_coordinator(&fetch, times).await?;
        let (Some(stored), Some(membership)) = (stored, &mut self.membership) else {
            return Ok(());
        };
        let default_start = |topic: &str, partition| membership.default_start(topic, partition);
        let starts = match starts(assignment, &stored, default_start) {
            Ok(starts) => starts,
            Err((_, code)) if code.is_retriable() => {
                let now_ms = self.client.clock.now_ms();
                membership.member.on_connection_lost(now_ms);
                return Ok(());
            }
            Err((what, code)) => {
                let group = &membership.settings.group;
                return Err(ClientError::Refused {
                    what: format!("position of group {group} in {what}"),
                    code,
                    message: None,
                });
            }
        };
        membership.to_begin = None;
        for (topic, partition, start) in starts {
            self.core.assign(topic, partition, start);
        }
        Ok(())
    }

    /// Asks the coordinator; `None` if it has not answered in time, or if its connection was lost, after which it is looked up
    /// again.
    async fn call_coordinator<Q: Request>(
        &mut self,
        request: &Q,
        times: (u64, u64),
    ) -> Result<Option<Q::Response>, ClientError> {
        match self.ask_coordinator(request, times).await {
            Err(error) if error.is_of_connection() => Ok(None),
            answer => answer,
        }
    }

    /// `times`: how long the answer may take, and until when it is waited for now: no longer than the coordinator may be
    /// silent.
    async fn ask_coordinator<Q: Request>(
        &mut self,
        request: &Q,
        (timeout_ms, until_ms): (u64, u64),
    ) -> Result<Option<Q::Response>, ClientError> {
        let now_ms = self.client.clock.now_ms();
        let known = self.membership.as_mut().and_then(|membership| {
            let address = membership.member.coordinator()?.host_port();
            Some((membership, address))
        });
        let Some((membership, address)) = known else {
            return Err(ClientError::Broken {
                address: COORDINATOR.to_owned(),
                error: io::ErrorKind::NotConnected.into(),
            });
        };
        let silent_at_ms = now_ms.saturating_add(membership.member.patience_ms());
        let times = (timeout_ms, until_ms.min(silent_at_ms));
        let coordinator = &mut membership.coordinator;
        let answer = coordinator
            .ask(&self.client, &address, request, times)
            .await;
        if let Err(error) = &answer
            && error.is_of_connection()
        {
            let now_ms = self.client.clock.now_ms();
            membership.member.on_connection_lost(now_ms);
        }
        answer
    }
}

/// How a member takes an answer.
type Take<Q> =
    fn(&mut GroupMember, &<Q as Request>::Response, now_ms: u64) -> Result<(), GroupError>;

/// Topic, partition, and where it begins.
type Start<'a> = (&'a str, i32, StartAt);

/// Where each partition begins: where the group stopped, or at `unless_stored`. An error names the partition.
fn starts<'a>(
    assignment: &'a Assignment,
    stored: &OffsetFetchResponse,
    unless_stored: impl Fn(&str, i32) -> StartAt,
) -> Result<Vec<Start<'a>>, (String, ErrorCode)> {
    if !stored.error_code.is_none() {
        return Err(("any partition".to_owned(), stored.error_code));
    }
    let mut starts = Vec::new();
    for (topic, partition) in assignment.partitions() {
        let found = stored
            .topics
            .iter()
            .filter(|stored| stored.name == *topic)
            .flat_map(|stored| &stored.partitions)
            .find(|stored| stored.partition_index == partition);
        let code = found.map_or(ErrorCode::NONE, |found| found.error_code);
        if !code.is_none() {
            return Err((format!("{topic}/{partition}"), code));
        }
        let offset = found.map(|found| found.committed_offset);
        let start = match offset.filter(|offset| *offset >= 0) {
            Some(offset) => StartAt::Offset(offset),
            None => unless_stored(topic, partition),
        };
        starts.push((topic, partition, start));
    }
    Ok(starts)
}
