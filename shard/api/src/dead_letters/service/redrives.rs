//! Redrives. Their definitions are metadata, and the retry logs that receive the messages store
//! their progress.
//!
//! Invariants:
//! 1. Only the subscription that produced the dead letters, or a shadow subscription, receives them.
//! 2. A redrive is marked as completed only after every retry log has reported its completion.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use corelog_engine::controller;
use corelog_engine::ids::TopicId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{DescribeShare, Redrive, RedriveId, RedriveState, SubscriptionKind};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_net::operations::dead_letters::{RedriveDescription, RedriveRequest};
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::timeout;

use crate::randomness::random_id;
use crate::service::Service;
use crate::service::routing::RETRY_TIMEOUT_MS;
use crate::share::service::subscriptions::Subscribed;

/// Redrives of dead letters.
#[derive(Clone, Copy)]
pub struct Redrives<'a> {
    service: &'a Service,
}

impl Service {
    /// Redrives of dead letters.
    pub fn redrives(&self) -> Redrives<'_> {
        Redrives { service: self }
    }
}

impl Redrives<'_> {
    /// Freezes the scope of a redrive and starts it.
    pub async fn create(
        self,
        group: &str,
        request: RedriveRequest,
    ) -> Result<RedriveDescription, DetailedRejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        let scope = self
            .service
            .dead_letters()
            .scope(group, &request.selection, true)
            .await?
            .limited_to(request.counted.as_ref());
        let dead_letter_topic = scope.topic.ok_or_else(|| {
            let topic = &scope.topic_name;
            let detail = match scope.pending() {
                Some(1..) => format!(
                    "the group's dead letters wait for topic {topic}, which does not exist; `corelog dlq list` names the possible causes"
                ),
                _ => format!(
                    "there are no dead letters to redrive: topic {topic} does not exist; if it was deleted, resume the keys that `corelog group paused` lists with `corelog group skip`, or deliver their messages again with `corelog group reset`"
                ),
            };
            DetailedRejection::new(Rejection::InvalidRequest, detail)
        })?;
        match request.shadow_group.as_deref() {
            Some(shadow) if shadow == group => {
                let detail = format!("shadow_group must be a group other than {group}");
                return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
            }
            Some(shadow) => self.check_shadow_group(shadow, scope.source)?,
            None if scope.kind == SubscriptionKind::Consumer => {
                let detail = format!(
                    "consumer group {group} cannot receive a redrive; set shadow_group and consume that share group"
                );
                return Err(DetailedRejection::new(
                    Rejection::WrongGroupType(None),
                    detail,
                ));
            }
            None => {}
        }
        let pending = scope.pending();
        let redrive = Redrive {
            id: RedriveId(u128::from_le_bytes(random_id()) as u64),
            origin: scope.retry_topic,
            dead_letter_topic,
            ranges: scope.ranges,
            filter: request.selection.filter,
            rate_per_s: request.rate_per_s,
            state: RedriveState::Running,
            created_ms: self.service.shard.now().wall.0,
        };
        let mut description = RedriveDescription {
            redrive,
            topic: request.selection.topic,
            receiving_group: request.shadow_group.as_deref().unwrap_or(group).to_owned(),
            pending,
            dead_letter_topic: Some(scope.topic_name),
            partitions: Vec::new(),
        };
        let creation = async {
            let redrive = &description.redrive;
            let receiver = match &request.shadow_group {
                Some(shadow) => self.subscribe_shadow(shadow, scope.source, redrive).await?,
                None => scope.retry_topic,
            };
            let propose = async || self.propose_redrive(receiver, redrive.clone()).await;
            self.with_redrive_capacity(receiver, propose).await?;
            Ok(receiver)
        };
        let resource = self.redrive_audit_name(group, &description);
        let receiver = self
            .service
            .audited("create_redrive", resource, creation)
            .await?;
        let partitions = self.service.topics().partition_ids(receiver).len();
        description.partitions = vec![Some(Default::default()); partitions];
        Ok(description)
    }

    /// Returns the retry topic of a shadow group. The redrive is checked first, so that its rejection leaves no new group.
    async fn subscribe_shadow(
        self,
        shadow: &str,
        source: TopicId,
        redrive: &Redrive,
    ) -> Result<TopicId, DetailedRejection> {
        let check = async || {
            let tenant = self.service.principal().tenant.clone();
            let redrive = redrive.clone();
            self.service
                .propose(move |image, _| {
                    image.check_new_redrive(&tenant, &redrive)?;
                    Ok(Vec::new())
                })
                .await
        };
        self.with_redrive_capacity(redrive.origin, check).await?;
        let subscriptions = self.service.subscriptions();
        subscriptions
            .subscribe(shadow, source, SubscriptionKind::Shadow, &BTreeMap::new())
            .await
    }

    /// A shadow subscription never receives the source's messages, which a group in regular use would miss.
    fn check_shadow_group(self, group: &str, source: TopicId) -> Result<(), DetailedRejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        let subscriptions = self.service.subscriptions().of_group(group);
        let is_regular = |subscribed: &Subscribed| subscribed.kind != SubscriptionKind::Shadow;
        if self
            .service
            .subscriptions()
            .retry_topic(group, source)
            .is_none()
            && subscriptions.iter().any(is_regular)
        {
            let detail =
                format!("group {group} consumes other topics; choose an unused shadow_group");
            return Err(DetailedRejection::new(
                Rejection::WrongGroupType(None),
                detail,
            ));
        }
        Ok(())
    }

    /// The recent redrives of a group's dead letters that the principal may see, oldest first.
    pub async fn list(self, group: &str) -> Result<Vec<RedriveDescription>, Rejection> {
        self.service.require_group(GroupAccess::Describe, group)?;
        let mut found = Vec::new();
        for candidate in self.redrives_of(group, None) {
            consume_budget().await;
            let redrive = &candidate.description;
            // A filter may contain a message key.
            if self
                .service
                .permits(Action::Topic(TopicAccess::Read, &redrive.topic))
                && self.service.permits(Action::Group(
                    GroupAccess::Describe,
                    &redrive.receiving_group,
                ))
            {
                found.push(candidate);
            }
        }
        self.add_progress(&mut found).await;
        found.sort_by_key(|found| found.description.redrive.created_ms);
        Ok(found.into_iter().map(|found| found.description).collect())
    }

    /// Returns a redrive and its progress.
    pub async fn describe(
        self,
        group: &str,
        id: RedriveId,
    ) -> Result<RedriveDescription, Rejection> {
        Ok(self
            .find(GroupAccess::Describe, group, id)
            .await?
            .description)
    }

    /// Pauses, resumes or cancels a redrive. One that has completed stays unchanged.
    pub async fn change(
        self,
        group: &str,
        id: RedriveId,
        state: RedriveState,
    ) -> Result<RedriveDescription, DetailedRejection> {
        let Found {
            receiver,
            mut description,
        } = self.find(GroupAccess::Read, group, id).await?;
        if description.state() != RedriveState::Completed {
            let operation = match state {
                RedriveState::Running => "resume_redrive",
                RedriveState::Paused => "pause_redrive",
                RedriveState::Canceled | RedriveState::Completed => "cancel_redrive",
            };
            let propose = async || self.propose_redrive_state(receiver, id, state).await;
            let resource = self.redrive_audit_name(group, &description);
            self.service
                .audited(
                    operation,
                    resource,
                    self.with_redrive_capacity(receiver, propose),
                )
                .await?;
            description.redrive.state = state;
        }
        Ok(description)
    }

    async fn find(
        self,
        access: GroupAccess,
        group: &str,
        id: RedriveId,
    ) -> Result<Found, Rejection> {
        self.service.require_group(access, group)?;
        if self.redrives_of(group, Some(id)).is_empty() {
            // Another broker may have just created it.
            self.service
                .refresh_metadata()
                .await
                .map_err(|error| error.rejection)?;
        }
        let mut found = self
            .redrives_of(group, Some(id))
            .pop()
            .ok_or(Rejection::UnknownRedrive)?;
        self.service
            .authorize(Action::Topic(TopicAccess::Read, &found.description.topic))?;
        self.service
            .require_group(access, &found.description.receiving_group)?;
        self.add_progress(std::slice::from_mut(&mut found)).await;
        Ok(found)
    }

    fn redrives_of(self, group: &str, id: Option<RedriveId>) -> Vec<Found> {
        self.select_redrives(|redrive, origin| {
            origin == Some(group) && id.is_none_or(|id| id == redrive.id)
        })
    }

    /// Selects redrives of the tenant by their definition and the group that produced the dead letters.
    fn select_redrives(self, matches: impl Fn(&Redrive, Option<&str>) -> bool) -> Vec<Found> {
        self.service.shard.image(|image| {
            let name = |id| image.topic(id).map(|topic| topic.name.clone());
            let topics = image.retry_topics_in(&self.service.principal().tenant);
            let mut found = Vec::new();
            for (receiver, subscription) in
                topics.filter_map(|topic| Some((topic.id, topic.subscription.as_ref()?)))
            {
                for redrive in &subscription.redrives {
                    if matches(
                        redrive,
                        image
                            .subscription(redrive.origin)
                            .map(|origin| origin.group.as_str()),
                    ) {
                        let description = RedriveDescription {
                            redrive: redrive.clone(),
                            topic: name(subscription.source).unwrap_or_default(),
                            receiving_group: subscription.group.clone(),
                            dead_letter_topic: name(redrive.dead_letter_topic),
                            partitions: Vec::new(),
                            pending: None,
                        };
                        found.push(Found {
                            receiver,
                            description,
                        });
                    }
                }
            }
            found
        })
    }

    async fn add_progress(self, found: &mut [Found]) {
        for redrives in found.chunk_by_mut(|a, b| a.receiver == b.receiver) {
            let logs = self.service.topics().partition_ids(redrives[0].receiver);
            let statuses = self
                .service
                .share_groups()
                .call_each(logs.into_iter().map(|log| (log, DescribeShare)))
                .await;
            for Found { description, .. } in redrives {
                let progress = statuses.iter().map(|status| {
                    let mut started = status.as_ref().ok()?.redrives.iter();
                    Some(
                        started
                            .find(|progress| progress.id == description.redrive.id)
                            .cloned()
                            .unwrap_or_default(),
                    )
                });
                description.partitions = progress.collect();
            }
        }
    }

    /// Proposes a change. While it exceeds the number of redrives or the tenant's rate, frees capacity
    /// by marking completed redrives, and proposes it again.
    async fn with_redrive_capacity(
        self,
        receiver: TopicId,
        propose: impl AsyncFn() -> Result<(), DetailedRejection>,
    ) -> Result<(), DetailedRejection> {
        let is_at_limit = |result: &Result<(), DetailedRejection>| {
            result
                .as_ref()
                .is_err_and(|error| error.rejection == Rejection::MetadataLimitReached)
        };
        let mut result = propose().await;
        if !is_at_limit(&result) {
            return result;
        }
        let mut candidates = self.select_redrives(|redrive, _| !redrive.state.is_final());
        candidates.sort_by_key(|found| {
            (
                found.receiver != receiver,
                Reverse(found.description.redrive.rate_per_s),
            )
        });
        for found in candidates {
            let topic = found.receiver;
            let redrive = found.description.redrive;
            if timeout(
                Duration::from_millis(RETRY_TIMEOUT_MS),
                self.has_completed(topic, redrive.id),
            )
            .await
                == Some(true)
            {
                self.propose_redrive_state(topic, redrive.id, RedriveState::Completed)
                    .await?;
                result = propose().await;
            }
            if !is_at_limit(&result) {
                break;
            }
        }
        result
    }

    async fn has_completed(self, receiver: TopicId, id: RedriveId) -> bool {
        let statuses = self
            .service
            .share_groups()
            .statuses_as_broker(receiver)
            .await;
        statuses.iter().all(|status| {
            let mut redrives = status.iter().flat_map(|status| &status.redrives);
            redrives.any(|progress| progress.id == id && progress.is_complete)
        })
    }

    /// Adds a redrive to a subscription. The caller authorizes and audits the request.
    async fn propose_redrive(
        self,
        retry_topic: TopicId,
        redrive: Redrive,
    ) -> Result<(), DetailedRejection> {
        self.service
            .propose(move |image, _| controller::add_redrive(image, retry_topic, redrive.clone()))
            .await
    }

    /// Changes the state of a redrive. The caller authorizes and audits the request.
    async fn propose_redrive_state(
        self,
        retry_topic: TopicId,
        id: RedriveId,
        state: RedriveState,
    ) -> Result<(), DetailedRejection> {
        self.service
            .propose(move |image, _| controller::set_redrive_state(image, retry_topic, id, state))
            .await
    }

    fn redrive_audit_name(self, group: &str, description: &RedriveDescription) -> String {
        let RedriveDescription {
            redrive,
            topic,
            receiving_group,
            ..
        } = description;
        let id = redrive.id.0;
        let tenant = &self.service.principal().tenant;
        format!(
            "redrive {id:016x} of topic {tenant}/{topic} from group {group} to group {receiving_group}"
        )
    }
}

/// A redrive, and the retry topic that receives its messages.
struct Found {
    receiver: TopicId,
    description: RedriveDescription,
}
