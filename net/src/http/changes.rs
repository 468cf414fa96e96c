//! `POST /v1/changes:preview`: decodes the request to preview, and declares for every operation whether it gives up anything.

mod report;

use std::collections::BTreeMap;

use corelog_api::config::ChangeConfigRequest;
use corelog_api::definitions::RestoreUserRequest;
use corelog_api::groups::{ChangeGroupSettingsRequest, ResetRequest};
use corelog_api::topics::ChangeTopicRequest;
use corelog_api::users::{ChangeUserRequest, OldPassword};
use corelog_api::{Field, Route};
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::metadata::TopicTag;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::{QuotaChanges, QuotaScope, Role, TenantPatch};
use serde::Deserialize;
use serde::de::IgnoredAny;

pub use self::report::{Report, Scope};
use super::deletion::validate_deletion;
use super::tenants::{validate_quota_rule, validate_quotas, validate_tenant_change};
use super::topics::expected_tag;
use super::{JsonBody, Problem, ToEngine, parse_body, route};

/// A change whose consequences depend on the state of the cluster.
#[derive(Debug)]
pub enum Change {
    /// New settings or partitions of the topic.
    Topic(String, ChangeTopicRequest),
    /// The deletion of the topic.
    TopicDeletion(String),
    /// The deletion of the topic's messages below these offsets.
    Purge(String, BTreeMap<PartitionIndex, Offset>),
    /// New values of the group's settings, or `None` for the default.
    GroupSettings(GroupName, Vec<(String, Option<String>)>),
    /// The deletion of the group.
    GroupDeletion(GroupName),
    /// A reset of the group's offsets.
    Reset(String, ResetRequest),
    /// New settings of the cluster or of a broker.
    Config(ChangeConfigRequest),
    /// New settings or quotas of the tenant.
    Tenant(String, TenantPatch),
    /// New quotas of a rule.
    QuotaRule(QuotaScope, QuotaChanges),
    /// A new role or password of the user.
    User(String, Option<Role>, PasswordChange),
    /// The deletion of the user.
    UserDeletion(String),
}

/// A group of the named tenant, or of the caller's.
#[derive(Debug)]
pub struct GroupName {
    /// The tenant.
    pub tenant: Option<String>,
    /// The group id.
    pub group: String,
}

/// What a change does to a user's password. The password itself does not matter to a preview.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordChange {
    /// It stays, or the caller has chosen a new one that replaces all others.
    Known,
    /// It stays valid beside a new one.
    Kept,
    /// It is removed.
    Removed,
    /// The hashes of a backup replace it, or remove it if the backup has none.
    Restored {
        /// Whether the backup has a password.
        exists: bool,
    },
}

/// A [`corelog_api::changes::PreviewChangeRequest`] whose body has the type of its operation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<B> {
    method: String,
    path: String,
    body: Option<B>,
}

fn body<'a, B: Deserialize<'a>>(envelope: &'a JsonBody) -> Result<B, Problem> {
    let Envelope { body, .. } = envelope.parse::<Envelope<B>>()?;
    body.map_or_else(|| parse_body(b""), Ok)
}

/// Returns the change to count, or `None` if the operation never gives up anything.
///
/// # Errors
/// Those with which the request itself would be rejected, and 400 for an operation that has a dry run of its own.
pub fn parse_change(envelope: &JsonBody) -> Result<Option<Change>, Problem> {
    let Envelope { method, path, .. } = envelope.parse::<Envelope<IgnoredAny>>()?;
    let (path, query) = match path.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (path.as_str(), None),
    };
    // A 404 would look like that of a broker that has no previews.
    let route = route(&method, path, query).map_err(|problem| {
        let detail = match problem.detail() {
            "" => "no operation has this method and path",
            detail => detail,
        };
        Problem::invalid(format!("cannot preview {method:.16} {path:.256}: {detail}"))
    })?;
    declared_change(route, envelope)
}

/// The declaration of every operation. It has no wildcard, so that a new operation does not compile without one.
#[deny(clippy::wildcard_enum_match_arm)]
#[allow(clippy::match_same_arms, reason = "each arm has its own reason")]
fn declared_change(route: Route, envelope: &JsonBody) -> Result<Option<Change>, Problem> {
    use Route::*;
    let label = route.spec().label;
    Ok(Some(match route {
        ChangeTopic { topic } => Change::Topic(topic, body(envelope)?),
        DeleteTopic { topic } => Change::TopicDeletion(topic),
        DeleteMessages { topic } => Change::Purge(topic, validate_deletion(body(envelope)?)?),
        ChangeGroupSettings { group, query } => {
            let ChangeGroupSettingsRequest { settings } = body(envelope)?;
            let tenant = query.tenant;
            Change::GroupSettings(GroupName { tenant, group }, Vec::from_iter(settings))
        }
        DeleteGroup { group, query } => {
            let tenant = query.tenant;
            Change::GroupDeletion(GroupName { tenant, group })
        }
        ResetOffsets { group } => Change::Reset(group, body(envelope)?),
        ChangeConfig => Change::Config(body(envelope)?),
        ChangeTenant { tenant } => {
            Change::Tenant(tenant, validate_tenant_change(&body(envelope)?)?)
        }
        ChangeQuotas { tenant } => Change::Tenant(tenant, validate_quotas(&body(envelope)?)?),
        ChangeQuotaRule => {
            let (scope, quotas) = validate_quota_rule(body(envelope)?)?;
            Change::QuotaRule(scope, quotas)
        }
        ChangeUser { user } => {
            let request: ChangeUserRequest<'_> = body(envelope)?;
            let password = match (request.password, request.old_password) {
                (Field::Null, _) => PasswordChange::Removed,
                (Field::Text(_), Some(OldPassword::Keep)) => PasswordChange::Kept,
                (Field::Text(_) | Field::Absent, _) => PasswordChange::Known,
            };
            Change::User(user, request.role.map(ToEngine::to_engine), password)
        }
        RestoreUser => {
            let user: RestoreUserRequest = body(envelope)?;
            let exists = !user.password_hashes.is_empty();
            let role = Some(user.role.to_engine());
            Change::User(user.name, role, PasswordChange::Restored { exists })
        }
        DeleteUser { user } => Change::UserDeletion(user),

        // These read dead letters in pages, so they list what they affect themselves.
        SkipKey { .. }
        | SkipMatchingKeys { .. }
        | DiscardDeadLetters { .. }
        | CreateRedrive { .. } => {
            return Err(Problem::invalid(format!(
                "{label} has no preview; list the paused keys, or send the request itself with dry_run"
            )));
        }
        // The request names the one thing that it gives up or replaces: a message, a transaction, a restore, a tenant without
        // topics, some ACLs, or the offset from which a recovery accepts a loss.
        DeadLetter { .. }
        | CorrectDeadLetter { .. }
        | AbortTransaction { .. }
        | AbortHangingTransaction { .. }
        | AbortRestore
        | DeleteTenant { .. }
        | DeleteAcls { .. }
        | ChangeCluster => return Ok(None),
        // A client reports its own work.
        Publish { .. }
        | CreateUpload { .. }
        | PutObject { .. }
        | InitProducer
        | RunTransaction { .. }
        | Fetch { .. }
        | Ack { .. }
        | Nack { .. }
        | ReturnMessages { .. }
        | Extend { .. }
        | RenewLeases { .. }
        | CommitOffsets { .. }
        | JoinGroup { .. }
        | Heartbeat { .. }
        | LeaveGroup { .. } => return Ok(None),
        // These add something, or change only when and where it happens. A dead letter outlives the end of its redrive.
        CreateTopic
        | CreateTenant
        | CreateAcls { .. }
        | CreateUser
        | RestoreTopic
        | RetryMessages { .. }
        | PauseRedrive { .. }
        | ResumeRedrive { .. }
        | CancelRedrive { .. }
        | ChangeDrive
        | FinalizeUpgrade => return Ok(None),
        // These change nothing.
        ListTopics { .. }
        | ValidateTopic
        | DescribeTopic { .. }
        | DescribeTopicSettings { .. }
        | ListTopicUsage { .. }
        | CreateDownload { .. }
        | GetObject { .. }
        | PreviewChange
        | PreviewDeletion { .. }
        | ReadMessages { .. }
        | SearchMessages { .. }
        | TraceMessages { .. }
        | ReadMessage { .. }
        | GetSchema { .. }
        | ListTransactions { .. }
        | DescribeTransaction { .. }
        | ListOpenTransactions { .. }
        | ListGroups { .. }
        | DescribeGroup { .. }
        | DescribeGroupSettings { .. }
        | PreviewGroupDeletion { .. }
        | ListPausedKeys { .. }
        | ListDeadLetters { .. }
        | ListRedrives { .. }
        | DescribeRedrive { .. }
        | ListFindings
        | WhoAmI
        | ListPermissions { .. }
        | ListTenants { .. }
        | DescribeTenant { .. }
        | DescribeQuotas { .. }
        | DescribeQuotaRules
        | ListAcls { .. }
        | ListUsers { .. }
        | DescribeUser { .. }
        | ComparePassword { .. }
        | ListPasswordHashes { .. }
        | ListTopicDefinitions { .. }
        | ListGroupDefinitions { .. }
        | DescribeCluster
        | ListPartitions { .. }
        | DescribeRebalance
        | PlanRebalance
        | DescribeLatency { .. }
        | DescribeResources
        | DescribeDiagnostics
        | ListDrives { .. }
        | ClusterHealth
        | DescribeConfig
        | PreviewUpgrade
        | ListStoredTopics { .. }
        | CheckStore
        | OpenApi
        | Live
        | Ready
        | Metrics
        | Options { .. } => return Ok(None),
    }))
}

/// Checks the `If-Match` header of a change that the controller does not make, against the tag that its preview would have now.
///
/// # Errors
/// 412 with `subject`, such as `topic orders`, if the header names another tag. 400 if it is malformed.
pub fn require_counted(
    if_match: Option<&[u8]>,
    current: TopicTag,
    subject: &str,
) -> Result<(), Problem> {
    match expected_tag(if_match, current) {
        Err(problem) if problem.status() == 400 => Err(problem),
        Ok(expected) if expected.is_none_or(|expected| expected == current) => Ok(()),
        Ok(_) | Err(_) => Err(
            Problem::rejected(Rejection::TopicChanged).with_detail(format!(
                "{subject} has changed since the preview; check it and retry"
            )),
        ),
    }
}
