//! The route table, from which [`Route`], the router, the metric labels and the OpenAPI document
//! are derived.

#[cfg(test)]
use corelog_api as api;
use corelog_api::performance::LatencyQuery;
use corelog_api::users::PermissionQuery;
use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_engine::ids::{Offset, PartitionIndex};

use super::dead_letters::DeadLetterQueryString;
use super::drives::DriveQuery;
use super::head::{JSON, OCTET_STREAM, TEXT_PLAIN};
use super::limits::{BODY_BYTES_MAX, PUBLISH_BODY_BYTES_MAX};
#[cfg(test)]
use super::openapi::document::Operation;
use super::paused::PausedQuery;
use super::problem::Problem;
use super::query::{MessageParameters, Page};
use super::router::{FromTarget, Target};
use super::single_message::MessageQuery;

/// One entry of [`ROUTES`].
#[derive(Debug)]
pub struct RouteSpec {
    /// The metric label and OpenAPI operation id.
    pub label: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// The method, in upper case.
    pub method: &'static str,
    /// The path template. A segment in braces matches any value.
    pub path: &'static str,
    pub(super) parse: fn(&mut Target<'_>) -> Result<Route, Problem>,
    #[cfg(test)]
    pub(super) body: BodySpec,
    #[cfg(test)]
    pub(super) document: fn(Operation) -> Operation,
}

/// The request bodies that a route accepts.
#[derive(Debug)]
pub(super) struct BodySpec {
    pub(super) media_types: &'static [&'static str],
    bytes_max: usize,
}

const NO_BODY: BodySpec = BodySpec {
    media_types: &[],
    bytes_max: 0,
};

const JSON_BODY: BodySpec = BodySpec {
    media_types: &[JSON],
    bytes_max: BODY_BYTES_MAX,
};

/// A merge patch, in which null restores the default value (RFC 7396).
const PATCH_BODY: BodySpec = BodySpec {
    media_types: &[JSON, "application/merge-patch+json"],
    bytes_max: BODY_BYTES_MAX,
};

/// JSON messages, or the raw payload of one message.
const PUBLISH_BODY: BodySpec = BodySpec {
    media_types: &[JSON, OCTET_STREAM, TEXT_PLAIN],
    bytes_max: PUBLISH_BODY_BYTES_MAX,
};

/// The messages and offsets of a transaction.
const TRANSACTION_BODY: BodySpec = BodySpec {
    media_types: &[JSON],
    bytes_max: PUBLISH_BODY_BYTES_MAX,
};

/// A large payload. Any media type is accepted.
const OBJECT_BODY: BodySpec = BodySpec {
    media_types: &[OCTET_STREAM],
    bytes_max: PAYLOAD_BYTES_MAX as usize,
};

/// Defines the routes. Each entry has this form:
///
/// ```text
/// /// Summary.
/// label: METHOD "/path/{field}" => Variant { field: Type }, BODY_SPEC,
/// [calls to `Operation` that document the bodies and statuses];
/// ```
///
/// The fields of the variant are parsed with [`FromTarget`].
macro_rules! routes {
    ($(
        #[doc = $summary:literal]
        $label:ident: $method:ident $path:literal
        => $variant:ident $(($query:ty))? $({ $($field:ident: $type:ty),* })?, $body:ident,
        [$($document:tt)*];
    )*) => {
        /// An API operation with its path and query parameters.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[allow(missing_docs, reason = "the fields are the parameters of the route")]
        pub enum Route {
            $(
                #[doc = concat!("`", stringify!($method), " ", $path, "`:", $summary)]
                $variant $(($query))? $({ $($field: $type),* })?,
            )*
            /// `OPTIONS` on any path, with the value of the `allow` header.
            Options { allow: &'static str },
        }

        /// All routes, except the implicit `HEAD` and `OPTIONS`.
        pub const ROUTES: &[RouteSpec] = &[$(RouteSpec {
            label: stringify!($label),
            summary: $summary.trim_ascii(),
            method: stringify!($method),
            path: $path,
            parse: |_target| Ok(Route::$variant
                $((<$query>::from_target(_target, "")?))?
                $({ $($field: <$type>::from_target(_target, stringify!($field))?),* })?
            ),
            #[cfg(test)]
            body: $body,
            #[cfg(test)]
            document: |operation| operation.$($document)*,
        }),*];

        impl Route {
            /// Returns the metric label of the route.
            pub const fn label(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => stringify!($label),)*
                    Self::Options { .. } => "options",
                }
            }

            const fn body(&self) -> BodySpec {
                match self {
                    $(Self::$variant { .. } => $body,)*
                    Self::Options { .. } => NO_BODY,
                }
            }
        }
    };
}

routes! {
    /// List topics.
    list_topics: GET "/v1/topics" => ListTopics(Page), NO_BODY,
    [query::<Page>().response::<api::topics::TopicList>(200)];

    /// Create a topic.
    create_topic: POST "/v1/topics" => CreateTopic, JSON_BODY,
    [request::<api::topics::CreateTopicRequest>().tagged_response::<api::topics::Topic>(201)
        .forwarded().errors(&[409, 507])];

    /// Describe a topic and its partitions.
    describe_topic: GET "/v1/topics/{topic}" => DescribeTopic { topic: String }, NO_BODY,
    [tagged_response::<api::topics::TopicDescription>(200).errors(&[404])];

    /// Describe all settings of a topic.
    describe_topic_settings: GET "/v1/topics/{topic}/settings"
    => DescribeTopicSettings { topic: String }, NO_BODY,
    [response::<api::topics::TopicSettingList>(200).errors(&[404])];

    /// List the sizes of topics.
    list_topic_usage: GET "/v1/usage/topics" => ListTopicUsage(Page), NO_BODY,
    [query::<Page>().response::<api::topics::TopicUsageList>(200).forwarded()];

    /// Change settings or add partitions.
    change_topic: PATCH "/v1/topics/{topic}" => ChangeTopic { topic: String }, PATCH_BODY,
    [if_match().request::<api::topics::ChangeTopicRequest>().optional()
        .tagged_response::<api::topics::Topic>(200).forwarded().errors(&[404, 409, 507])];

    /// Delete a topic and its messages.
    delete_topic: DELETE "/v1/topics/{topic}" => DeleteTopic { topic: String }, NO_BODY,
    [if_match().no_content().forwarded().errors(&[404])];

    /// Publish messages.
    publish: POST "/v1/topics/{topic}/messages:publish"
    => Publish { topic: String, parameters: MessageParameters }, PUBLISH_BODY,
    [query::<MessageParameters>().request::<api::publish::PublishRequest>()
        .response::<api::publish::PublishResponse>(200).forwarded()
        .errors(&[404, 409, 410, 507])];

    /// Open an upload session for a large payload.
    create_upload: POST "/v1/topics/{topic}/uploads" => CreateUpload { topic: String }, JSON_BODY,
    [request::<api::payloads::UploadRequest>().response::<api::payloads::UploadSession>(201)
        .forwarded().errors(&[404, 409, 410, 507])];

    /// Get a download URL for the large payload of a message.
    create_download: POST "/v1/topics/{topic}/downloads"
    => CreateDownload { topic: String }, JSON_BODY,
    [request::<api::payloads::DownloadRequest>().response::<api::payloads::DownloadUrl>(200)
        .forwarded().errors(&[404])];

    /// Upload a large payload to a signed URL, which needs no credentials.
    put_object: PUT "/v1/objects/{token}" => PutObject, OBJECT_BODY,
    [request::<api::payloads::UploadRequest>().no_content().forwarded().errors(&[410])];

    /// Download a large payload from a signed URL, which needs no credentials.
    get_object: GET "/v1/objects/{token}" => GetObject, NO_BODY,
    [raw_response(OCTET_STREAM).forwarded().errors(&[502])];

    /// Delete the oldest messages of partitions.
    delete_messages: POST "/v1/topics/{topic}/messages:delete"
    => DeleteMessages { topic: String }, JSON_BODY,
    [request::<api::topics::DeleteMessagesRequest>().response::<api::topics::DeleteMessagesResponse>(200)
        .forwarded().errors(&[404, 416])];

    /// Read messages from given offsets, without a group.
    read_messages: POST "/v1/topics/{topic}/messages:read"
    => ReadMessages { topic: String }, JSON_BODY,
    [request::<api::messages::ReadRequest>().response::<api::messages::FetchResponse>(200)
        .forwarded().errors(&[404, 416])];

    /// Search messages by key, id, header, text and time.
    search_messages: POST "/v1/topics/{topic}/messages:search"
    => SearchMessages { topic: String }, JSON_BODY,
    [request::<api::search::SearchRequest>().optional().response::<api::search::SearchPage>(200)
        .forwarded().errors(&[404])];

    /// Show what has happened to messages in each group.
    trace_messages: POST "/v1/topics/{topic}/messages:trace"
    => TraceMessages { topic: String }, JSON_BODY,
    [request::<api::trace::TraceRequest>().response::<api::trace::TracePage>(200)
        .forwarded().errors(&[404])];

    /// Read one message or its raw payload.
    read_message: GET "/v1/topics/{topic}/partitions/{partition}/messages/{offset}"
    => ReadMessage { topic: String, partition: PartitionIndex, offset: Offset, query: MessageQuery },
    NO_BODY,
    [query::<MessageQuery>().response::<api::messages::Message>(200).raw_response(OCTET_STREAM)
        .raw_response(TEXT_PLAIN).no_content().forwarded().errors(&[404, 406, 416, 502])];

    /// Look up the schema of a message in the schema registry.
    get_schema: GET "/v1/topics/{topic}/schemas/{schema}" => GetSchema { topic: String, schema: u32 }, NO_BODY,
    [response::<api::schemas::RegisteredSchema>(200).forwarded().errors(&[404, 502])];

    /// Allocate a producer id or bump its epoch.
    init_producer: POST "/v1/producers" => InitProducer, JSON_BODY,
    [request::<api::publish::ProducerRequest>().optional().response::<api::publish::ProducerResponse>(200)
        .forwarded().errors(&[409])];

    /// Publish messages and commit offsets atomically.
    run_transaction: POST "/v1/transactions/{transactional_id}"
    => RunTransaction { transactional_id: String }, TRANSACTION_BODY,
    [request::<api::transactions::TransactionRequest>().optional()
        .response::<api::transactions::TransactionResult>(200).forwarded().errors(&[404, 409, 410, 507])];

    /// List transactional ids.
    list_transactions: GET "/v1/transactions" => ListTransactions(Page), NO_BODY,
    [query::<Page>().response::<api::transactions::TransactionList>(200).forwarded()];

    /// Describe a transactional id and its last transaction.
    describe_transaction: GET "/v1/transactions/{transactional_id}"
    => DescribeTransaction { transactional_id: String }, NO_BODY,
    [response::<api::transactions::Transaction>(200).forwarded().errors(&[404])];

    /// Fence the producer of a transactional id and abort its transaction.
    abort_transaction: DELETE "/v1/transactions/{transactional_id}"
    => AbortTransaction { transactional_id: String }, NO_BODY,
    [no_content().forwarded().errors(&[404, 409])];

    /// List the open transactions of a partition.
    list_open_transactions: GET "/v1/topics/{topic}/partitions/{partition}/transactions"
    => ListOpenTransactions { topic: String, partition: PartitionIndex }, NO_BODY,
    [response::<api::transactions::OpenTransactionList>(200).forwarded().errors(&[404])];

    /// Abort the hanging transaction that starts at an offset.
    abort_hanging_transaction: DELETE "/v1/topics/{topic}/partitions/{partition}/transactions/{offset}"
    => AbortHangingTransaction { topic: String, partition: PartitionIndex, offset: Offset }, NO_BODY,
    [no_content().forwarded().errors(&[404, 409])];

    /// List groups.
    list_groups: GET "/v1/groups" => ListGroups(Page), NO_BODY,
    [query::<Page>().response::<api::groups::GroupList>(200).forwarded()];

    /// Describe the state, members and lag of a group.
    describe_group: GET "/v1/groups/{group}" => DescribeGroup { group: String }, NO_BODY,
    [response::<api::groups::Group>(200).forwarded().errors(&[404])];

    /// Describe the settings of a group.
    describe_group_settings: GET "/v1/groups/{group}/settings"
    => DescribeGroupSettings { group: String }, NO_BODY,
    [response::<api::groups::GroupSettingsResponse>(200)];

    /// Change the settings of a group, which need not exist yet.
    change_group_settings: PATCH "/v1/groups/{group}/settings"
    => ChangeGroupSettings { group: String }, PATCH_BODY,
    [request::<api::groups::ChangeGroupSettingsRequest>()
        .response::<api::groups::GroupSettingsResponse>(200).forwarded().errors(&[404, 409])];

    /// Delete an empty group.
    delete_group: DELETE "/v1/groups/{group}" => DeleteGroup { group: String }, NO_BODY,
    [no_content().forwarded().errors(&[404, 409])];

    /// Fetch messages.
    fetch: POST "/v1/groups/{group}/messages:fetch" => Fetch { group: String }, JSON_BODY,
    [request::<api::messages::FetchRequest>().response::<api::messages::FetchResponse>(200)
        .forwarded().errors(&[404, 409, 416, 507])];

    /// Acknowledge leased messages.
    ack: POST "/v1/groups/{group}/messages:ack" => Ack { group: String }, JSON_BODY,
    [request::<api::share::AckRequest>().response::<api::share::SettleResponse>(200)
        .forwarded().errors(&[404, 409])];

    /// Report that leased messages failed.
    nack: POST "/v1/groups/{group}/messages:nack" => Nack { group: String }, JSON_BODY,
    [request::<api::share::NackRequest>().response::<api::share::SettleResponse>(200)
        .forwarded().errors(&[404, 409])];

    /// Extend leases.
    extend: POST "/v1/groups/{group}/messages:extend" => Extend { group: String }, JSON_BODY,
    [request::<api::share::ExtendRequest>().response::<api::share::SettleResponse>(200)
        .forwarded().errors(&[404, 409])];

    /// List the keys that a failed message blocks.
    list_paused_keys: GET "/v1/groups/{group}/paused-keys"
    => ListPausedKeys { group: String, query: PausedQuery }, NO_BODY,
    [query::<PausedQuery>().response::<api::share::PausedKeyList>(200).forwarded().errors(&[404, 409])];

    /// Give up the failed message that blocks a key or a partition.
    skip_key: POST "/v1/groups/{group}/keys:skip" => SkipKey { group: String }, JSON_BODY,
    [request::<api::share::SkipRequest>().response::<api::share::SkipResponse>(200)
        .forwarded().errors(&[404, 409])];

    /// Commit offsets.
    commit_offsets: POST "/v1/groups/{group}/offsets:commit"
    => CommitOffsets { group: String }, JSON_BODY,
    [request::<api::groups::CommitRequest>().response::<api::groups::CommitResponse>(200)
        .forwarded().errors(&[404, 409])];

    /// Reset a group to an offset or a timestamp.
    reset_offsets: POST "/v1/groups/{group}/offsets:reset"
    => ResetOffsets { group: String }, JSON_BODY,
    [request::<api::groups::ResetRequest>().response::<api::groups::ResetResponse>(200)
        .forwarded().errors(&[404, 409, 416, 507])];

    /// Join or rejoin a group.
    join_group: POST "/v1/groups/{group}/members:join" => JoinGroup { group: String }, JSON_BODY,
    [request::<api::groups::JoinRequest>().response::<api::groups::JoinResponse>(200)
        .forwarded().errors(&[404, 409])];

    /// Renew a member's lease.
    heartbeat: POST "/v1/groups/{group}/members:heartbeat"
    => Heartbeat { group: String }, JSON_BODY,
    [request::<api::groups::HeartbeatRequest>().no_content().forwarded().errors(&[404, 409])];

    /// Leave a group.
    leave_group: POST "/v1/groups/{group}/members:leave" => LeaveGroup { group: String }, JSON_BODY,
    [request::<api::groups::LeaveRequest>().no_content().forwarded().errors(&[404, 409])];

    /// Dead-letter a message for a consumer group.
    dead_letter: POST "/v1/groups/{group}/messages:dead-letter"
    => DeadLetter { group: String }, JSON_BODY,
    [request::<api::dead_letters::DeadLetterRequest>().response::<api::dead_letters::DeadLetterResponse>(200)
        .forwarded().errors(&[404, 409, 416, 507])];

    /// List dead letters with their history.
    list_dead_letters: GET "/v1/groups/{group}/dead-letters"
    => ListDeadLetters { group: String, query: DeadLetterQueryString }, NO_BODY,
    [query::<api::dead_letters::DeadLetterQuery>().response::<api::dead_letters::DeadLetterList>(200)
        .forwarded().errors(&[404])];

    /// Deliver dead letters again.
    create_redrive: POST "/v1/groups/{group}/redrives" => CreateRedrive { group: String }, JSON_BODY,
    [request::<api::dead_letters::RedriveRequest>().response::<api::dead_letters::Redrive>(201)
        .response::<api::dead_letters::RedrivePreview>(200).forwarded().errors(&[404, 409, 507])];

    /// List recent redrives.
    list_redrives: GET "/v1/groups/{group}/redrives" => ListRedrives { group: String }, NO_BODY,
    [response::<api::dead_letters::RedriveList>(200).forwarded()];

    /// Describe the scope and progress of a redrive.
    describe_redrive: GET "/v1/groups/{group}/redrives/{id}"
    => DescribeRedrive { group: String, id: String }, NO_BODY,
    [response::<api::dead_letters::Redrive>(200).forwarded().errors(&[404])];

    /// Pause a redrive.
    pause_redrive: POST "/v1/groups/{group}/redrives/{id}:pause"
    => PauseRedrive { group: String, id: String }, JSON_BODY,
    [request::<api::dead_letters::EmptyRequest>().optional().response::<api::dead_letters::Redrive>(200)
        .forwarded().errors(&[404, 409])];

    /// Resume a redrive.
    resume_redrive: POST "/v1/groups/{group}/redrives/{id}:resume"
    => ResumeRedrive { group: String, id: String }, JSON_BODY,
    [request::<api::dead_letters::EmptyRequest>().optional().response::<api::dead_letters::Redrive>(200)
        .forwarded().errors(&[404, 409])];

    /// Cancel a redrive.
    cancel_redrive: POST "/v1/groups/{group}/redrives/{id}:cancel"
    => CancelRedrive { group: String, id: String }, JSON_BODY,
    [request::<api::dead_letters::EmptyRequest>().optional().response::<api::dead_letters::Redrive>(200)
        .forwarded().errors(&[404, 409])];

    /// Describe the caller.
    whoami: GET "/v1/whoami" => WhoAmI, NO_BODY,
    [response::<api::users::Identity>(200)];

    /// List what the caller may do.
    list_permissions: GET "/v1/whoami/permissions" => ListPermissions(PermissionQuery), NO_BODY,
    [query::<PermissionQuery>().response::<api::users::Permissions>(200)];

    /// List tenants.
    list_tenants: GET "/v1/tenants" => ListTenants(Page), NO_BODY,
    [query::<Page>().response::<api::tenants::TenantList>(200)];

    /// Create a tenant.
    create_tenant: POST "/v1/tenants" => CreateTenant, JSON_BODY,
    [request::<api::tenants::CreateTenantRequest>().response::<api::tenants::Tenant>(201)
        .forwarded().errors(&[404, 409])];

    /// Describe a tenant, its quotas and its usage.
    describe_tenant: GET "/v1/tenants/{tenant}" => DescribeTenant { tenant: String }, NO_BODY,
    [response::<api::tenants::TenantDescription>(200).errors(&[404])];

    /// Change the settings of a tenant.
    change_tenant: PATCH "/v1/tenants/{tenant}" => ChangeTenant { tenant: String }, JSON_BODY,
    [request::<api::tenants::ChangeTenantRequest>().optional().response::<api::tenants::Tenant>(200)
        .forwarded().errors(&[404])];

    /// Delete a tenant that has no topics, with its users and ACLs.
    delete_tenant: DELETE "/v1/tenants/{tenant}" => DeleteTenant { tenant: String }, NO_BODY,
    [no_content().forwarded().errors(&[404, 409])];

    /// Get the quotas of a tenant.
    describe_quotas: GET "/v1/tenants/{tenant}/quotas"
    => DescribeQuotas { tenant: String }, NO_BODY,
    [response::<api::schema::Quotas>(200).errors(&[404])];

    /// Set or remove quotas.
    change_quotas: PATCH "/v1/tenants/{tenant}/quotas"
    => ChangeQuotas { tenant: String }, PATCH_BODY,
    [request::<api::schema::QuotaChanges>().optional().response::<api::schema::Quotas>(200)
        .forwarded().errors(&[404])];

    /// List the ACLs of a tenant.
    list_acls: GET "/v1/tenants/{tenant}/acls" => ListAcls { tenant: String }, NO_BODY,
    [response::<api::acls::AclList>(200).errors(&[404])];

    /// Create ACLs.
    create_acls: POST "/v1/tenants/{tenant}/acls" => CreateAcls { tenant: String }, JSON_BODY,
    [request::<api::acls::CreateAclsRequest>().no_content().forwarded().errors(&[404, 409])];

    /// Delete the ACLs that match any of the filters.
    delete_acls: POST "/v1/tenants/{tenant}/acls:delete"
    => DeleteAcls { tenant: String }, JSON_BODY,
    [request::<api::acls::DeleteAclsRequest>().response::<api::acls::AclList>(200).forwarded().errors(&[404])];

    /// List users.
    list_users: GET "/v1/users" => ListUsers(Page), NO_BODY,
    [query::<Page>().response::<api::users::UserList>(200)];

    /// Create a user.
    create_user: POST "/v1/users" => CreateUser, JSON_BODY,
    [request::<api::users::CreateUserRequest>().response::<api::users::User>(201)
        .forwarded().errors(&[404, 409])];

    /// Describe a user.
    describe_user: GET "/v1/users/{user}" => DescribeUser { user: String }, NO_BODY,
    [response::<api::users::User>(200).errors(&[404])];

    /// Change the role or password of a user.
    change_user: PATCH "/v1/users/{user}" => ChangeUser { user: String }, JSON_BODY,
    [request::<api::users::ChangeUserRequest>().optional().no_content().forwarded().errors(&[404, 409])];

    /// Delete a user and its ACLs.
    delete_user: DELETE "/v1/users/{user}" => DeleteUser { user: String }, NO_BODY,
    [no_content().forwarded().errors(&[404, 409])];

    /// Describe the cluster and its brokers.
    describe_cluster: GET "/v1/cluster" => DescribeCluster, NO_BODY,
    [response::<api::cluster::Cluster>(200).errors(&[503])];

    /// List the replicas of all partitions.
    list_partitions: GET "/v1/cluster/partitions" => ListPartitions(Page), NO_BODY,
    [query::<Page>().response::<api::cluster::PlacementList>(200).errors(&[503])];

    /// Get the progress of replica balancing.
    describe_rebalance: GET "/v1/cluster/rebalance" => DescribeRebalance, NO_BODY,
    [response::<api::rebalance::Rebalance>(200).forwarded()];

    /// Get the moves that a rebalance would make.
    plan_rebalance: GET "/v1/cluster/rebalance/plan" => PlanRebalance, NO_BODY,
    [response::<api::rebalance::RebalancePlan>(200).forwarded()];

    /// Get the latency histograms of this broker.
    describe_latency: GET "/v1/broker/latency" => DescribeLatency(LatencyQuery), NO_BODY,
    [query::<LatencyQuery>().response::<api::performance::Latency>(200).errors(&[404, 503])];

    /// Get the hardware of this broker and its usage.
    describe_resources: GET "/v1/broker/resources" => DescribeResources, NO_BODY,
    [response::<api::performance::Resources>(200).errors(&[503])];

    /// List the drives of the brokers.
    list_drives: GET "/v1/cluster/drives" => ListDrives(DriveQuery), NO_BODY,
    [query::<DriveQuery>().response::<api::drives::DriveList>(200).forwarded().errors(&[404])];

    /// Drain a drive, or move a replica between the drives of a broker.
    change_drive: POST "/v1/cluster/drives/changes" => ChangeDrive, JSON_BODY,
    [request::<api::drives::DriveChange>().no_content().forwarded().errors(&[404, 507])];

    /// Check the health of the cluster.
    cluster_health: GET "/v1/cluster/health" => ClusterHealth, NO_BODY,
    [response::<api::cluster::ClusterHealth>(200).response::<api::cluster::ClusterHealth>(503)];

    /// Move leaders or replicas, or decommission a broker.
    change_cluster: POST "/v1/cluster/changes" => ChangeCluster, JSON_BODY,
    [request::<api::cluster::ClusterChange>().no_content().forwarded().errors(&[404, 409])];

    /// Describe the settings that can change without a restart.
    describe_config: GET "/v1/cluster/config" => DescribeConfig, NO_BODY,
    [response::<api::config::ClusterConfig>(200).errors(&[503])];

    /// Change settings of the cluster or of one broker.
    change_config: PATCH "/v1/cluster/config" => ChangeConfig, PATCH_BODY,
    [request::<api::config::ChangeConfigRequest>().response::<api::config::ClusterConfig>(200).forwarded()];

    /// Finalize an upgrade, after which it cannot be rolled back.
    finalize_upgrade: POST "/v1/cluster/upgrade:finalize" => FinalizeUpgrade, NO_BODY,
    [response::<api::config::FinalizedUpgrade>(200).forwarded()];

    /// List the tiered topics of all clusters in the object store.
    list_stored_topics: GET "/v1/store/topics" => ListStoredTopics(Page), NO_BODY,
    [query::<Page>().response::<api::store::StoredTopicList>(200).forwarded()];

    /// Perform the next step of a check of the object store.
    check_store: POST "/v1/store:check" => CheckStore, JSON_BODY,
    [request::<api::store::StoreCheckRequest>().optional().response::<api::store::StoreProgress>(200)
        .forwarded().errors(&[404])];

    /// Give up an unfinished restore, and delete its copies.
    abort_restore: POST "/v1/store/restores:abort" => AbortRestore, JSON_BODY,
    [request::<api::store::AbortRestoreRequest>().no_content().forwarded()];

    /// Perform the next step of restoring a topic from the object store.
    restore_topic: POST "/v1/store:restore" => RestoreTopic, JSON_BODY,
    [request::<api::store::StoreRestoreRequest>().response::<api::store::StoreProgress>(200)
        .forwarded().errors(&[404, 409, 502, 507])];

    /// Get the OpenAPI document.
    get_openapi: GET "/v1/openapi.json" => OpenApi, NO_BODY, [raw_response(JSON)];

    /// Check liveness.
    live: GET "/health/live" => Live, NO_BODY, [response::<api::cluster::Health>(200)];

    /// Check readiness.
    ready: GET "/health/ready" => Ready, NO_BODY,
    [response::<api::cluster::Health>(200).errors(&[503])];

    /// Get metrics in the OpenMetrics format.
    metrics: GET "/metrics" => Metrics, NO_BODY,
    [raw_response("application/openmetrics-text").forwarded()];
}

impl Route {
    /// Returns the accepted body media types. Empty if the route has no body.
    pub const fn media_types(&self) -> &'static [&'static str] {
        self.body().media_types
    }

    /// Returns the maximum body size in bytes, or 0 if the route has no body.
    pub const fn body_bytes_max(&self) -> usize {
        self.body().bytes_max
    }
}
