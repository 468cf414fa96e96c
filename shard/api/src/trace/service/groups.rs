//! Finds the groups that read a topic. The metadata lists those with retry logs; the others have only committed offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::GroupType;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{
    CommittedOffset, DescribeProgress, GroupListing, GroupState, OffsetFetch,
};
use corelog_engine::share::{RetryPolicy, SourcePosition, SubscriptionKind};
use corelog_engine::tenant::{Action, GroupAccess};
use corelog_engine::trace::Subject;

use super::Tracer;

/// Maximum number of groups in a trace.
const GROUPS_MAX: usize = 64;

/// Maximum number of groups that are listed in order to find them.
const LISTED_GROUPS_MAX: usize = 2_000;

/// Maximum number of offset fetches in flight.
const OFFSET_FETCHES_MAX: usize = 32;

/// A commit in one of the first partitions shows that a group reads the topic, even if it has none in the traced ones.
const PROBED_PARTITIONS: u32 = 16;

pub(super) struct TracedGroup {
    pub name: String,
    pub logs: Option<RetryLogs>,
    /// The offsets of a consumer group.
    pub committed: Result<BTreeMap<PartitionIndex, Offset>, Rejection>,
    /// The added partitions that are withheld from a consumer group, and its position in the source of each.
    pub withheld: BTreeMap<PartitionIndex, SourcePosition>,
}

/// A group's subscription to the traced topic.
pub(super) struct RetryLogs {
    pub topic: TopicId,
    pub secret: (u64, u64),
    pub policy: RetryPolicy,
    kind: SubscriptionKind,
}

impl TracedGroup {
    fn new(name: String, logs: Option<RetryLogs>) -> Self {
        Self {
            name,
            logs,
            committed: Err(Rejection::RequestTimedOut),
            withheld: BTreeMap::new(),
        }
    }

    pub fn is_share(&self) -> bool {
        self.logs
            .as_ref()
            .is_some_and(|logs| logs.kind == SubscriptionKind::Share)
    }
}

impl RetryLogs {
    pub fn of(&self, partition: PartitionIndex) -> PartitionId {
        PartitionId {
            topic: self.topic,
            partition,
        }
    }
}

impl Tracer<'_> {
    /// The groups that have retry logs for the topic. A shadow group does not read it.
    pub(super) fn subscribed_groups(&mut self) -> Vec<TracedGroup> {
        let mut groups = self.service.shard.image(|image| {
            let topics = image.retry_topics_on(self.query.source);
            Vec::from_iter(topics.filter_map(|topic| {
                let subscription = image.subscription(topic.id)?;
                let logs = RetryLogs {
                    topic: topic.id,
                    secret: subscription.secret,
                    policy: image.retry_policy(topic.id)?,
                    kind: subscription.kind,
                };
                (logs.kind != SubscriptionKind::Shadow)
                    .then(|| TracedGroup::new(subscription.group.clone(), Some(logs)))
            }))
        });
        groups.retain(|group| self.selects_group(&group.name));
        self.limit_groups(&mut groups);
        groups
    }

    /// Adds the other consumer groups, and loads the positions of all.
    pub(super) async fn add_consumer_groups(
        &mut self,
        groups: &mut Vec<TracedGroup>,
        subjects: &[Subject],
    ) -> Result<(), DetailedRejection> {
        let (count, has_grown) = self.service.topics().read(&self.query.topic, |topic| {
            (topic.partition_count(), topic.slot_map.is_some())
        })?;
        let traced = subjects.iter().map(|subject| subject.position.partition);
        let probed = (0..count.min(PROBED_PARTITIONS)).map(PartitionIndex);
        let partitions = BTreeSet::from_iter(traced.chain(probed).map(|index| self.source(index)));

        let mut candidates = Vec::new();
        match &self.query.group {
            None => candidates = self.list_consumer_groups().await,
            Some(group) if groups.is_empty() => {
                self.require_consumer_group(group).await?;
                groups.push(TracedGroup::new(group.clone(), None));
            }
            Some(_) => {}
        }
        self.load_offsets(groups, &partitions).await;
        self.start_phase();
        for names in candidates.chunks(OFFSET_FETCHES_MAX) {
            let new = names
                .iter()
                .map(|name| TracedGroup::new(name.clone(), None));
            let mut loaded = Vec::from_iter(new);
            if self.has_time() {
                self.load_offsets(&mut loaded, &partitions).await;
            }
            for group in loaded {
                match &group.committed {
                    Ok(offsets) if offsets.is_empty() => {}
                    Ok(_) => groups.push(group),
                    Err(rejection) => self.note_missing_groups(&rejection.to_string()),
                }
            }
            self.limit_groups(groups);
        }
        if has_grown {
            self.load_withheld(groups, &partitions).await;
        }
        Ok(())
    }

    async fn require_consumer_group(&self, group: &str) -> Result<(), DetailedRejection> {
        let description = self.service.groups().describe(group).await?;
        if description.state == GroupState::Dead || description.group_type == GroupType::Share {
            let detail = format!("group {group} does not read topic {}", self.query.topic);
            return Err(DetailedRejection::new(Rejection::GroupIdNotFound, detail));
        }
        Ok(())
    }

    /// The consumer groups that have no retry logs for the topic.
    async fn list_consumer_groups(&mut self) -> Vec<String> {
        let mut names = Vec::new();
        let mut listed = 0;
        let subscriptions = self.service.subscriptions();
        let visit = async |listing: GroupListing| {
            listed += 1;
            if listed > LISTED_GROUPS_MAX {
                return ControlFlow::Break(());
            }
            if listing.group_type != GroupType::Share
                && self.selects_group(&listing.group)
                && subscriptions
                    .retry_topic(&listing.group, self.query.source)
                    .is_none()
            {
                names.push(listing.group);
            }
            ControlFlow::Continue(())
        };
        let result = self.service.groups().list("", visit).await;
        if let Err(rejection) = result {
            self.note_missing_groups(&rejection.to_string());
        }
        if listed > LISTED_GROUPS_MAX {
            self.note_missing_groups(&format!("the tenant has more than {LISTED_GROUPS_MAX}"));
        }
        names
    }

    async fn load_offsets(&self, groups: &mut [TracedGroup], partitions: &BTreeSet<PartitionId>) {
        let consumers = Vec::from_iter(groups.iter_mut().filter(|group| !group.is_share()));
        let fetches = consumers.iter().map(|group| {
            let fetch = OffsetFetch {
                fence: None,
                partitions: Some(partitions.iter().copied().collect()),
                requires_stable: false,
            };
            (group.name.as_str(), fetch)
        });
        let results = self.service.groups().call_each(fetches).await;
        let position =
            |entry: &CommittedOffset| Some((entry.partition.partition, entry.offset.position()?));
        for (group, result) in consumers.into_iter().zip(results) {
            group.committed = result.map(|offsets| offsets.iter().filter_map(position).collect());
        }
    }

    /// After a failure, the messages of a withheld partition are reported as unread, which they also are.
    async fn load_withheld(&self, groups: &mut [TracedGroup], partitions: &BTreeSet<PartitionId>) {
        let consumers = Vec::from_iter(groups.iter_mut().filter(|group| !group.is_share()));
        let requests = consumers
            .iter()
            .map(|group| (group.name.as_str(), DescribeProgress));
        let results = self.service.groups().call_each(requests).await;
        for (group, progress) in consumers.into_iter().zip(results) {
            for withheld in progress.unwrap_or_default().withheld {
                let position = SourcePosition {
                    partition: withheld.source,
                    offset: withheld.position,
                };
                if partitions.contains(&withheld.partition) {
                    group
                        .withheld
                        .insert(withheld.partition.partition, position);
                }
            }
        }
    }

    fn selects_group(&self, name: &str) -> bool {
        self.query.group.as_ref().is_none_or(|only| only == name)
            && self
                .service
                .permits(Action::Group(GroupAccess::Describe, name))
    }

    fn limit_groups(&mut self, groups: &mut Vec<TracedGroup>) {
        groups.sort_by(|a, b| a.name.cmp(&b.name));
        if groups.len() > GROUPS_MAX {
            groups.truncate(GROUPS_MAX);
            self.note_missing_groups(&format!("a trace shows at most {GROUPS_MAX}"));
        }
    }

    fn note_missing_groups(&mut self, reason: &str) {
        self.notes.insert(format!(
            "Groups may be missing: {reason}. Name a group to trace it."
        ));
    }
}
