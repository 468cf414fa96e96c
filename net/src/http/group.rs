//! Consumer group operations: join, heartbeat, leave, describe and list.
//!
//! `members:join` combines JoinGroup and SyncGroup, with protocol type `consumer`, protocols `range`
//! and `roundrobin`, and a subscription as the metadata. The coordinator normally assigns the
//! partitions and rebalances incrementally. With Kafka members that use a
//! custom assignor, the group stays a classic group, and an HTTP member that is elected leader sends
//! the result of [`assign_as_leader`].
//!
//! A member's lease is its session timeout. Heartbeats and fetches renew it. When it expires, the
//! member is removed and its partitions are reassigned. If a heartbeat returns
//! `rebalance_in_progress`, the client must rejoin with the same `member_id`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use corelog_api::groups as api;
use corelog_engine::group::{
    HTTP_USER_DATA_PREFIX, HTTP_WORKER_PREFIX, LostMessages, WithheldPartition,
};
use corelog_engine::ids::Offset;
use corelog_engine::lag::catch_up_ms;
use corelog_engine::limits::{MEMBER_BLOB_BYTES_MAX, SESSION_TIMEOUT_MS, TOPIC_NAME_BYTES_MAX};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    GroupDescription, GroupListing, Join, Joined, LeavingMember, MemberFence,
};
use corelog_engine::share::{GroupOrder, ShareStatus, WorkerId};
use corelog_engine::trace::Wait;
use corelog_wire::consumer_protocol::{
    Assignment, Assignor, Subscriber, decode_assignment, decode_subscription, decode_user_data,
    encode_assignment, encode_subscription,
};

use super::backlog::Backlog;
use super::enums::ToApi;
use super::fetch::member_fence;
use super::limits::LEASE_MS_DEFAULT;
use super::page::Listed;
use super::paused::source_position;
use super::problem::{Problem, item_problem};
use super::response::HttpResponse;
use crate::operations::groups::JoiningClient;

pub use corelog_api::groups::WithheldPartition as WithheldView;

/// The protocol type of consumer groups.
pub const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// Converts the body to a join request. The rebalance timeout defaults to the session timeout.
///
/// # Errors
///
/// 400 if there are no topics, a topic name is empty or too long, the instance id is empty, or a
/// timeout is out of range.
pub fn validate_join(body: api::JoinRequest, client: JoiningClient) -> Result<Join, Problem> {
    let topics: BTreeSet<String> = body.topics.into_iter().collect();
    if topics.is_empty() {
        return Err(Problem::invalid("topics must not be empty"));
    }
    if topics
        .iter()
        .any(|topic| topic.is_empty() || topic.len() > TOPIC_NAME_BYTES_MAX)
    {
        return Err(Rejection::InvalidTopic.into());
    }
    if body.instance_id.as_ref().is_some_and(String::is_empty) {
        return Err(Problem::invalid("instance_id must not be empty"));
    }
    let session_timeout_ms = body.session_timeout_ms.unwrap_or(LEASE_MS_DEFAULT);
    let rebalance_timeout_ms = body.rebalance_timeout_ms.unwrap_or(session_timeout_ms);
    for timeout_ms in [session_timeout_ms, rebalance_timeout_ms] {
        if !SESSION_TIMEOUT_MS.contains(&timeout_ms) {
            return Err(Rejection::InvalidSessionTimeout.into());
        }
    }
    let subscription = encode_subscription(topics.iter().map(String::as_str))
        .map_err(|_| Rejection::InvalidTopic)?;
    Ok(Join {
        member_id: body.member_id.unwrap_or_default(),
        new_member_id: client.new_member_id,
        instance_id: body.instance_id,
        member_id_required: false,
        session_timeout_ms,
        rebalance_timeout_ms,
        protocol_type: CONSUMER_PROTOCOL_TYPE.to_owned(),
        protocols: Assignor::ALL
            .map(|assignor| (assignor.name().to_owned(), subscription.clone()))
            .to_vec(),
        client_id: client.client_id,
        client_host: client.client_host,
    })
}

/// The topics whose partition counts [`assign_as_leader`] needs.
pub fn subscribed_topics(joined: &Joined) -> BTreeSet<String> {
    let members = joined.members.iter();
    members
        .flat_map(|member| decode_subscription(&member.metadata).unwrap_or_default())
        .collect()
}

/// Computes the assignments of all members for the group leader's sync request. Returns an empty
/// list if this member is not the leader, or is a rejoining static leader that must skip
/// assignment.
///
/// # Errors
///
/// [`Rejection::InconsistentGroupProtocol`] if the selected assignor is unknown or a member's
/// metadata is not a subscription; [`Rejection::RecordListTooLarge`] if an assignment exceeds
/// `MEMBER_BLOB_BYTES_MAX`.
pub fn assign_as_leader(
    joined: &Joined,
    partition_count: impl Fn(&str) -> Option<u32>,
) -> Result<Vec<(String, Bytes)>, Rejection> {
    if joined.leader != joined.member_id || joined.skip_assignment {
        return Ok(Vec::new());
    }
    let inconsistent = Rejection::InconsistentGroupProtocol;
    let assignor = Assignor::from_name(&joined.protocol).ok_or(inconsistent)?;
    let mut members = Vec::with_capacity(joined.members.len());
    for member in &joined.members {
        members.push(Subscriber {
            member_id: member.member_id.clone(),
            instance_id: member.instance_id.clone(),
            topics: decode_subscription(&member.metadata).map_err(|_| inconsistent)?,
        });
    }
    let topics = members.iter().flat_map(|member| &member.topics);
    let count = |topic: &String| (topic.clone(), vec![partition_count(topic).unwrap_or(0)]);
    let counts = encode_assignment(&topics.map(count).collect(), None).map_err(|_| inconsistent)?;
    let counts = [HTTP_USER_DATA_PREFIX, &counts].concat();
    let assignments = assignor.assign(&members, partition_count);
    let mut encoded = Vec::with_capacity(members.len());
    for (member, assignment) in members.into_iter().zip(&assignments) {
        let encode = |user_data| encode_assignment(assignment, user_data).map_err(|_| inconsistent);
        let mut bytes = encode(None)?;
        if member.member_id == joined.leader {
            let with_counts = encode(Some(&counts))?;
            // If the counts do not fit, new partitions are assigned only when a member joins or
            // leaves.
            if with_counts.len() <= MEMBER_BLOB_BYTES_MAX {
                bytes = with_counts;
            }
        }
        if bytes.len() > MEMBER_BLOB_BYTES_MAX {
            return Err(Rejection::RecordListTooLarge);
        }
        encoded.push((member.member_id, bytes));
    }
    Ok(encoded)
}

/// Returns the partition counts that [`assign_as_leader`] stored in the leader's own assignment, or
/// an empty map for any other assignment. In Kafka's protocol, the leader must trigger a rebalance
/// when a topic gains partitions.
pub fn decode_partition_counts(assignment: &Bytes) -> BTreeMap<String, u32> {
    decode_user_data(assignment)
        .filter(|data| data.starts_with(HTTP_USER_DATA_PREFIX))
        .and_then(|data| decode_assignment(&data.slice(HTTP_USER_DATA_PREFIX.len()..)).ok())
        .into_iter()
        .flatten()
        .filter_map(|(topic, count)| Some((topic, *count.first()?)))
        .collect()
}

fn topic_assignments(assignment: Assignment) -> Vec<api::TopicAssignment> {
    assignment
        .into_iter()
        .map(|(topic, partitions)| api::TopicAssignment { topic, partitions })
        .collect()
}

/// Returns 200 with the member's id, generation, lease and assignment.
pub fn join_response(joined: &Joined, assignment: &Assignment, lease_ms: u32) -> HttpResponse {
    HttpResponse::json(
        200,
        &api::JoinResponse {
            member_id: joined.member_id.clone(),
            generation: joined.generation.get(),
            lease_ms,
            assignment: topic_assignments(assignment.clone()),
        },
    )
}

/// Returns the identity of the member whose lease is renewed.
///
/// # Errors
///
/// 400 for an empty member id.
pub fn validate_heartbeat(body: api::HeartbeatRequest) -> Result<MemberFence, Problem> {
    member_fence(
        Some(body.member_id),
        Some(body.generation),
        body.instance_id,
    )?
    .ok_or_else(|| Problem::invalid("member_id must not be empty"))
}

/// Returns the member to remove.
///
/// # Errors
///
/// 400 if neither id is given.
pub fn validate_leave(body: api::LeaveRequest) -> Result<LeavingMember, Problem> {
    let member = LeavingMember {
        member_id: body.member_id.unwrap_or_default(),
        instance_id: body.instance_id,
    };
    if member.member_id.is_empty() && member.instance_id.is_none() {
        return Err(Problem::invalid("member_id or instance_id is required"));
    }
    Ok(member)
}

/// A group's lag on one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionLag {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The committed offset, or `None` for an assigned partition without one.
    pub committed: Option<Offset>,
    /// The state of a share group, whose `committed` is its oldest unfinished offset.
    pub share: Option<ShareStatus>,
    /// Whether the group receives only the redriven dead letters of another group.
    pub is_shadow: bool,
    /// From its position up to this offset, the partition has no message that the group would receive.
    pub empty_until: Option<Offset>,
    /// What retention has deleted while the consumer group gave way.
    pub given_up: LostMessages,
    /// The partition's log statistics, or the error from querying them.
    pub stats: Result<LogStats, Rejection>,
}

/// The log statistics used to compute lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogStats {
    /// The log start offset.
    pub log_start_offset: Offset,
    /// The offsets between the group's position and the log start that are known to have had no message.
    pub deleted_voids: u64,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The first offset of an open transaction, unless the group is known to read past those.
    pub open_transaction: Option<Offset>,
    /// Size of the retained log, in bytes.
    pub log_bytes: u64,
    /// Timestamp of the record at [`PartitionLag::cursor`], if it exists and is known.
    pub oldest_unread_ms: Option<u64>,
}

impl LogStats {
    /// The retained offsets from `next`, or all of them if it is `None`.
    fn offsets_from(&self, next: Option<Offset>) -> Range<u64> {
        let next = next.unwrap_or(Offset::ZERO).max(self.log_start_offset);
        next.min(self.high_watermark).get()..self.high_watermark.get()
    }

    fn records_from(&self, next: Option<Offset>) -> u64 {
        let offsets = self.offsets_from(next);
        offsets.end - offsets.start
    }

    /// Estimates the size of the records from `next` with the average record size.
    pub fn bytes_from(&self, next: Option<Offset>) -> u64 {
        let scaled = u128::from(self.records_from(next)) * u128::from(self.log_bytes);
        scaled
            .checked_div(self.records_from(None).into())
            .unwrap_or(0) as u64
    }
}

impl PartitionLag {
    /// The oldest retained record that the group must still read from the partition.
    pub fn cursor(&self) -> Option<Offset> {
        let next = match &self.share {
            Some(share) => Some(share.source_cursor),
            None => self.unread_from(),
        };
        self.stats.ok()?.offsets_from(next).next().map(Offset)
    }

    /// The first retained offset that the group has not read, unless that is the high watermark.
    pub fn first_unread(&self) -> Option<Offset> {
        let mut offsets = self.stats.ok()?.offsets_from(self.unread_from());
        offsets.next().map(Offset)
    }

    fn unread_from(&self) -> Option<Offset> {
        let read = self.share.as_ref().map(|share| share.read_offset);
        read.or(self.committed).max(self.empty_until)
    }

    /// The number of unfinished records, including parked ones.
    pub fn records(&self, stats: &LogStats) -> u64 {
        match &self.share {
            Some(share) => share
                .unfinished
                .saturating_add(stats.records_from(self.unread_from())),
            None => stats.records_from(self.unread_from()),
        }
    }

    /// Their estimated size.
    pub fn bytes(&self, stats: &LogStats) -> u64 {
        match &self.share {
            Some(share) => share
                .unfinished_bytes
                .saturating_add(stats.bytes_from(self.unread_from())),
            None => stats.bytes_from(self.unread_from()),
        }
    }

    /// The lag by what its messages wait for. It is empty if the partition is unavailable.
    pub fn backlog(&self) -> Backlog {
        let Ok(stats) = &self.stats else {
            return Backlog::default();
        };
        let unread = stats.offsets_from(self.unread_from());
        // Only the members of a consumer group know their isolation level, but passing a transaction reveals it.
        let unstable = match stats.open_transaction {
            Some(first) if unread.contains(&first.get()) => unread.end - first.get(),
            _ => 0,
        };
        let unread = unread.end - unread.start;
        match &self.share {
            Some(status) => Backlog::of_share(status, unread, unstable),
            None => Backlog::of_consumers(unread, unstable),
        }
    }

    /// Counts the messages that retention deleted before the group processed them.
    pub fn expired_records(&self, stats: &LogStats) -> u64 {
        if let Some(share) = &self.share {
            return share.totals.expired;
        }
        let passed = if self.has_passed_given_up() {
            self.given_up.count
        } else {
            0
        };
        passed.saturating_add(self.unpassed_losses(stats))
    }

    /// Counts those of a consumer group that it has not committed past yet.
    pub fn unpassed_losses(&self, stats: &LogStats) -> u64 {
        let below_start = self.committed.map_or(0, |committed| {
            let deleted = stats.log_start_offset.get().saturating_sub(committed.get());
            deleted.saturating_sub(stats.deleted_voids)
        });
        // Until then, both figures count the same messages.
        below_start.max(if self.has_passed_given_up() {
            0
        } else {
            self.given_up.count
        })
    }

    fn has_passed_given_up(&self) -> bool {
        self.committed >= Some(self.given_up.end)
    }
}

fn share_view(status: &ShareStatus, lag: &PartitionLag) -> api::SharePartition {
    api::SharePartition {
        shadow: lag.is_shadow,
        ready: lag.backlog().ready,
        leased: status.leased,
        retrying: status.retrying,
        delayed: status.delayed,
        paused_keys: status.paused_keys,
        held_keys: status.held_keys,
        lane_bytes: status.lane_bytes,
        dead_letters_pending: status.dead_letters_pending,
        source_cursor: status.source_cursor.get(),
        stall: status.stall.map(ToApi::to_api),
        waits_for: status.waits_for.map(source_position),
        delivered: status.totals.delivered,
        redelivered: status.totals.redelivered,
        acked: status.totals.acked,
        nacked: status.totals.nacked,
        leases_expired: status.totals.leases_expired,
        dead_lettered: status.totals.dead_lettered,
        skipped: status.totals.skipped,
        expired: status.totals.expired,
        redriven: status.totals.redriven,
    }
}

fn lag_view(lag: &PartitionLag, stats: &LogStats, now_ms: u64) -> api::Lag {
    let records = lag.records(stats);
    let parked_ms = lag
        .share
        .as_ref()
        .and_then(|share| share.oldest_timestamp_ms);
    let age_ms = parked_ms
        .into_iter()
        .chain(stats.oldest_unread_ms)
        .min()
        .map(|oldest_ms| now_ms.saturating_sub(oldest_ms));
    api::Lag {
        log_start_offset: stats.log_start_offset.get(),
        high_watermark: stats.high_watermark.get(),
        lag_records: records,
        lag_bytes: lag.bytes(stats),
        lag_ms: if records == 0 { Some(0) } else { age_ms },
        expired_records: lag.expired_records(stats),
    }
}

/// Describes a partition of `topic`.
pub fn withheld_view(topic: &str, withheld: &WithheldPartition) -> WithheldView {
    WithheldView {
        topic: topic.to_owned(),
        partition: withheld.partition.partition.get(),
        source: withheld.source.get(),
        cutover_offset: withheld.cutover_offset.map(Offset::get),
        position: withheld.position.get(),
    }
}

/// What each worker holds in all partitions.
fn holdings(lags: &[PartitionLag]) -> BTreeMap<WorkerId, api::Holding<'_>> {
    let mut holdings = BTreeMap::new();
    for lag in lags {
        let held = lag.share.iter().flat_map(|share| &share.holdings).flatten();
        for (worker, held) in held {
            let here = api::Holding {
                messages: 0,
                topic: lag.topic.as_str().into(),
                partition: lag.partition,
                offset: held.oldest.get(),
                age_ms: held.age_ms,
            };
            let total = holdings.entry(*worker).or_insert_with(|| here.clone());
            let messages = total.messages.saturating_add(held.messages);
            if here.age_ms > total.age_ms {
                *total = here;
            }
            total.messages = messages;
        }
    }
    holdings
}

/// The order of a share group in `topic`.
pub fn order_view(topic: &str, order: GroupOrder) -> api::TopicOrder {
    api::TopicOrder {
        topic: topic.into(),
        order: order.contract.name().into(),
        source: order.source.to_api(),
    }
}

/// What the description of a group says of its topics, besides their lag.
#[derive(Debug, Default)]
pub struct TopicDetails {
    /// The added partitions that a consumer group does not get yet.
    pub withheld: Vec<WithheldView>,
    /// The orders of a share group.
    pub orders: Vec<api::TopicOrder>,
    /// The topics whose offsets a consumer group has lost.
    pub lost_offsets: Vec<api::LostOffsets>,
    /// The numbers of waiting dead letters.
    pub dead_letters: Vec<api::TopicDeadLetters>,
}

/// Returns 200 with the group's state, members and per-partition lag.
pub fn describe_group_response(
    group: &str,
    description: &GroupDescription,
    lags: &[PartitionLag],
    topics: &TopicDetails,
    net_records_per_s: Option<f64>,
    now_ms: u64,
) -> HttpResponse {
    let holdings = holdings(lags);
    let holding_of = |id: &str| {
        let worker = WorkerId::of_member(id.strip_prefix(HTTP_WORKER_PREFIX).unwrap_or(id))?;
        holdings.get(&worker).cloned()
    };
    let members = description.members.iter().map(|member| api::Member {
        member_id: member.member_id.as_str().into(),
        instance_id: member.instance_id.as_deref().map(Into::into),
        client_id: member.client_id.as_str().into(),
        client_host: member.client_host.as_str().into(),
        assignment: decode_assignment(&member.assignment)
            .ok()
            .map(topic_assignments),
        holding: holding_of(&member.member_id),
    });
    let partitions: Vec<api::PartitionLag<'_>> = lags
        .iter()
        .map(|lag| api::PartitionLag {
            topic: lag.topic.as_str().into(),
            partition: lag.partition,
            committed_offset: lag.committed.map(Offset::get),
            share: lag.share.as_ref().map(|status| share_view(status, lag)),
            lag: lag
                .stats
                .as_ref()
                .ok()
                .map(|stats| lag_view(lag, stats, now_ms)),
            error: lag
                .stats
                .err()
                .map(|rejection| item_problem(rejection, None)),
        })
        .collect();
    let total = |figure: fn(api::Lag) -> u64| {
        partitions.iter().try_fold(0_u64, |sum, partition| {
            Some(sum.saturating_add(figure(partition.lag?)))
        })
    };
    let lag_records = total(|lag| lag.lag_records);
    let mut backlog = Backlog::default();
    for lag in lags {
        backlog.add(&lag.backlog());
    }
    let paused = backlog.waiting_for(Wait::Paused);
    let oldest_ms = partitions
        .iter()
        .filter_map(|partition| partition.lag?.lag_ms)
        .max();
    // The partitions without lag say nothing about the age of the others.
    let has_age = partitions
        .iter()
        .filter_map(|partition| partition.lag)
        .any(|lag| lag.lag_records > 0 && lag.lag_ms.is_some());
    let view = api::Group {
        group: group.into(),
        group_type: description.group_type.to_api(),
        state: description.state.to_api(),
        generation: description.generation.get(),
        protocol_type: description.protocol_type.as_str().into(),
        protocol: description.protocol.as_str().into(),
        members: members.collect(),
        orders: topics.orders.as_slice().into(),
        dead_letters: topics.dead_letters.as_slice().into(),
        lag_records,
        ready_records: backlog.ready,
        blocked: backlog.blocked_view(),
        net_records_per_s,
        catch_up_ms: lag_records
            .and_then(|records| catch_up_ms(records, paused, net_records_per_s)),
        lag_bytes: total(|lag| lag.lag_bytes),
        lag_ms: if lag_records.is_some_and(|records| records == 0 || has_age) {
            oldest_ms
        } else {
            None
        },
        partitions,
        withheld: topics.withheld.as_slice().into(),
        lost_offsets: topics.lost_offsets.as_slice().into(),
    };
    HttpResponse::json(200, &view)
}

/// A group in a page of groups.
#[derive(Debug)]
pub struct GroupEntry {
    /// What its coordinator has reported.
    pub listing: GroupListing,
    /// The names of its topics, if they are known.
    pub topics: Option<Vec<String>>,
}

impl GroupEntry {
    /// The memory of its names, in bytes.
    pub fn bytes(&self) -> usize {
        let topics = self.topics.iter().flatten();
        let topic_bytes: usize = topics.map(|name| size_of::<String>() + name.len()).sum();
        self.listing.group.len() + self.listing.protocol_type.len() + topic_bytes
    }
}

/// Returns 200 with one page of groups in name order, and `next_page_token` if more follow.
pub fn list_groups_response(groups: &Listed<GroupEntry>) -> HttpResponse {
    let listed = groups
        .entries
        .iter()
        .map(|GroupEntry { listing, topics }| api::GroupSummary {
            group: listing.group.as_str().into(),
            group_type: listing.group_type.to_api(),
            state: listing.state.to_api(),
            protocol_type: listing.protocol_type.as_str().into(),
            topics: topics.as_deref().map(Into::into),
        });
    let listing = api::GroupList {
        groups: listed.collect(),
        next_page_token: groups
            .next_token(|entry| &entry.listing.group)
            .map(Into::into),
    };
    HttpResponse::json(200, &listing)
}
