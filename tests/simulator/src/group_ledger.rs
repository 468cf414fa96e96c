//! Records responses to group members and checks that they are consistent.
//!
//! Invariants of a group whose coordinator partition is not corrupted:
//! 1. A generation identifies one membership, and never falls below a generation whose assignments
//!    were delivered. Only a coordinator that loads its log again may roll back a generation without
//!    delivered assignments.
//! 2. Once a newer generation is issued, members of older generations cannot commit.
//! 3. A member whose session has expired cannot commit.
//! 4. A member whose static ID was taken over by another member cannot commit.
//! 5. A commit that was acknowledged or observed is visible to all later requests until it is
//!    overwritten.
//! 6. In a consumer group (KIP-848), to which 1 and 2 do not apply, a partition has one owner per epoch.
//!    Once it has a new owner, earlier owners cannot commit with the epochs in which they had it.
//!    This also holds across migrations between the two protocols.

use std::collections::BTreeMap;

use corelog_engine::ids::{PartitionId, TopicId};

use super::violation::{CheckResult, ensure};

/// A group's commits for one partition. They are numbered in order of arrival at the core, which is
/// also storage order.
#[derive(Debug, Default)]
struct Commits {
    /// The lowest commit number that may still be returned.
    floor: u64,
    /// Definitively rejected commits, which must never be returned.
    rejected: Vec<u64>,
    /// All commits that have reached a core.
    arrived: Vec<u64>,
}

/// The observed history of one group.
#[derive(Debug, Default)]
struct Group {
    /// The leader's member ID for each generation.
    leaders: BTreeMap<u32, String>,
    /// The newest generation in a join response since the broker started.
    joined_generation: u32,
    /// The newest generation in which a member received its assignment.
    assigned_generation: u32,
    commits: BTreeMap<PartitionId, Commits>,
    /// The member that received each partition in each epoch.
    owners: BTreeMap<PartitionId, BTreeMap<u32, String>>,
    protocol: Option<GroupProtocol>,
}

/// The protocol with which a group assigns its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupProtocol {
    /// A member assigns them.
    Classic,
    /// The coordinator assigns them (KIP-848).
    Consumer,
}

/// The reason why a commit must be rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// The commit may succeed.
    NotRequired,
    /// A newer generation was issued.
    StaleGeneration,
    /// The member's session has expired.
    SessionExpired,
    /// Another member has taken over the static id.
    Replaced,
}

/// The observed history of all groups.
#[derive(Debug, Default)]
pub struct GroupLedger {
    groups: BTreeMap<String, Group>,
    last_number: u64,
}

impl GroupLedger {
    /// Allocates the sequence number for a commit that is arriving at the core.
    pub fn next_commit_number(&mut self, name: &str, partition: PartitionId) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        self.commits(name, partition).arrived.push(number);
        number
    }

    /// Returns the highest commit that may have taken effect, or zero.
    pub fn highest_commit(&mut self, name: &str, partition: PartitionId) -> u64 {
        let Commits {
            arrived, rejected, ..
        } = self.commits(name, partition);
        *arrived
            .iter()
            .rfind(|offset| !rejected.contains(offset))
            .unwrap_or(&0)
    }

    /// Returns the current generation. Members of older generations must not commit.
    pub fn generation(&self, group: &str) -> u32 {
        let group = self.groups.get(group);
        group.map_or(0, |group| {
            group.joined_generation.max(group.assigned_generation)
        })
    }

    /// Records the group's current protocol, and returns the previous one.
    pub fn replace_protocol(
        &mut self,
        name: &str,
        protocol: GroupProtocol,
    ) -> Option<GroupProtocol> {
        let group = self.groups.entry(name.to_string()).or_default();
        group.protocol.replace(protocol)
    }

    /// Records a broker restart.
    pub fn restart(&mut self) {
        self.reload(|_| true);
    }

    /// Records that the groups for which `is_affected` holds are loaded from their log again.
    pub fn reload(&mut self, is_affected: impl Fn(&str) -> bool) {
        for (name, group) in &mut self.groups {
            if is_affected(name) {
                group.joined_generation = 0;
            }
        }
    }

    /// Records a join response.
    ///
    /// # Errors
    /// If the generation decreased or was already issued with a different leader.
    pub fn record_join(
        &mut self,
        name: &str,
        generation: u32,
        leader: &str,
        has_static_members: bool,
    ) -> CheckResult {
        let group = self.groups.entry(name.to_string()).or_default();
        let newest = group.joined_generation.max(group.assigned_generation);
        ensure(
            generation >= newest,
            "the group generation never decreases",
            || format!("{name}: {generation} after {newest}"),
        )?;
        let recorded_leader = group.leaders.entry(generation);
        let recorded_leader = recorded_leader.or_insert_with(|| leader.to_string());
        // A static leader gets a new member ID when it rejoins.
        let is_same = recorded_leader == leader || has_static_members;
        ensure(is_same, "a generation is issued only once", || {
            format!("{name}: {generation} led by {recorded_leader} and by {leader}")
        })?;
        group.joined_generation = generation;
        Ok(())
    }

    /// Records that a member received its assignment in this generation.
    pub fn record_assignment(&mut self, name: &str, generation: u32) {
        let group = self.groups.entry(name.to_string()).or_default();
        group.assigned_generation = group.assigned_generation.max(generation);
    }

    /// Records that a member of a consumer group received a partition.
    ///
    /// # Errors
    /// If another member received it in the same epoch.
    pub fn record_owner(
        &mut self,
        name: &str,
        partition: PartitionId,
        member: &str,
        epoch: u32,
    ) -> CheckResult {
        let group = self.groups.entry(name.to_string()).or_default();
        let owners = group.owners.entry(partition).or_default();
        let owner = owners.entry(epoch).or_insert_with(|| member.to_string());
        ensure(
            owner == member,
            "a partition has one owner per epoch",
            || format!("{name}: {owner} and {member} own {partition} in epoch {epoch}"),
        )
    }

    /// Whether a member received a partition of `topic` in `epoch` or earlier.
    pub fn is_assigned_by(&self, name: &str, topic: TopicId, epoch: u32) -> bool {
        let mut partitions = self
            .groups
            .get(name)
            .into_iter()
            .flat_map(|group| &group.owners);
        partitions.any(|(id, owners)| id.topic == topic && owners.range(..=epoch).next().is_some())
    }

    /// Whether another member has since received a partition that `member` had in `epoch`.
    pub fn has_lost_partition(&self, name: &str, member: &str, epoch: u32) -> bool {
        let mut partitions = self
            .groups
            .get(name)
            .into_iter()
            .flat_map(|group| group.owners.values());
        partitions.any(|owners| {
            owners.get(&epoch).is_some_and(|owner| owner == member)
                && owners.range(epoch..).any(|(_, owner)| owner != member)
        })
    }

    /// Records a successful commit for one partition.
    ///
    /// # Errors
    /// If the commit should have been rejected.
    pub fn record_commit(
        &mut self,
        name: &str,
        partition: PartitionId,
        number: u64,
        reject_reason: RejectReason,
    ) -> CheckResult {
        let invariant = match reject_reason {
            RejectReason::StaleGeneration => "a member of an older generation cannot commit",
            RejectReason::Replaced => "a replaced static member cannot commit",
            _ => "a member with an expired session cannot commit",
        };
        ensure(
            reject_reason == RejectReason::NotRequired,
            invariant,
            || format!("{name}: commit {number} to {partition}"),
        )?;
        let commits = self.commits(name, partition);
        commits.floor = commits.floor.max(number);
        Ok(())
    }

    /// Records a rejected commit, which must never become visible.
    pub fn record_rejection(&mut self, name: &str, partition: PartitionId, number: u64) {
        self.commits(name, partition).rejected.push(number);
    }

    fn commits(&mut self, name: &str, partition: PartitionId) -> &mut Commits {
        let group = self.groups.entry(name.to_string()).or_default();
        group.commits.entry(partition).or_default()
    }

    /// Returns, per partition, the lowest commit number that an offset fetch arriving now may
    /// return.
    pub fn floors(&self, name: &str) -> BTreeMap<PartitionId, u64> {
        let group = self.groups.get(name);
        let commits = group.into_iter().flat_map(|group| &group.commits);
        commits
            .map(|(partition, commits)| (*partition, commits.floor))
            .collect()
    }

    /// Checks and records an offset fetch response. `observed` maps partitions to commit numbers.
    ///
    /// # Errors
    /// If a commit was rejected, or is older than the floor at the time of the request.
    pub fn check_offsets(
        &mut self,
        name: &str,
        floors: &BTreeMap<PartitionId, u64>,
        observed: &BTreeMap<PartitionId, u64>,
        is_deleted: impl Fn(PartitionId) -> bool,
    ) -> CheckResult {
        for (partition, floor) in floors {
            let number = observed.get(partition).copied().unwrap_or(0);
            ensure(
                number >= *floor || is_deleted(*partition),
                "an offset commit is visible to all later requests",
                || {
                    format!(
                        "{name}: {partition} returned commit {number}, expected at least {floor}"
                    )
                },
            )?;
        }
        for (partition, number) in observed {
            let commits = self.commits(name, *partition);
            ensure(
                !commits.rejected.contains(number),
                "a rejected offset commit is never visible",
                || format!("{name}: {partition} returned commit {number}"),
            )?;
            commits.floor = commits.floor.max(*number);
        }
        Ok(())
    }
}
