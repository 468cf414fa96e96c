//! The operations of the HTTP API, with a function for each that builds its request.
//!
//! An operation is declared only here. `CONTRIBUTING.md` of the repository explains the form of a declaration.

pub(crate) mod declaration;
#[cfg(feature = "openapi")]
pub mod openapi;

use self::declaration::operations;
use crate::changes::{ChangePreview, PreviewChangeRequest};
use crate::dead_letters::{DeadLetterQuery, RedrivePreview, RedriveRequest};
use crate::drives::DriveQuery;
use crate::messages::MessageQuery;
use crate::payloads::SignedToken;
use crate::performance::LatencyQuery;
use crate::publish::{MessageParameters, PublishRequest, PublishResponse};
use crate::schemas::SchemaQuery;
use crate::share::PausedQuery;
use crate::tenants::TenantQuery;
use crate::users::PermissionQuery;
use crate::{
    Page, Raw, TenantPage, acls, attention, changes, cluster, config, dead_letters, definitions,
    drives, groups, messages, payloads, performance, publish, rebalance, schemas, search, share,
    store, tenants, topics, trace, transactions, users,
};

operations! {
    /// List topics.
    ListTopics: GET "/v1/topics" {
        call: list_topics([page: TenantPage]),
        response: 200 topics::TopicList<'static>,
        priority: Admin, memory: Page, quota: Cpu,
        document: [errors(&[404])],
    }

    /// Create a topic.
    CreateTopic: POST "/v1/topics" {
        call: create_topic,
        body: Json(topics::CreateTopicRequest),
        response: 201 topics::Topic<'static>,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [etag().forwarded().errors(&[404, 409, 507])],
    }

    /// Check whether a topic could be created.
    ValidateTopic: POST "/v1/topics:validate" {
        call: validate_topic,
        body: Json(topics::CreateTopicRequest),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409, 507])],
    }

    /// Describe a topic and its partitions.
    DescribeTopic: GET "/v1/topics/{topic}" {
        call: describe_topic(topic: String),
        response: 200 topics::TopicDescription<'static>,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [etag().errors(&[404])],
    }

    /// Describe all settings of a topic.
    DescribeTopicSettings: GET "/v1/topics/{topic}/settings" {
        call: describe_topic_settings(topic: String),
        response: 200 topics::TopicSettingList,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [errors(&[404])],
    }

    /// List the sizes of topics.
    ListTopicUsage: GET "/v1/usage/topics" {
        call: list_topic_usage([page: TenantPage]),
        response: 200 topics::TopicUsageList,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Change settings or add partitions.
    ChangeTopic: PATCH "/v1/topics/{topic}" {
        call: change_topic(topic: String),
        body: Patch(topics::ChangeTopicRequest),
        response: 200 topics::Topic<'static>,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [if_match().optional_body().etag().forwarded().errors(&[404, 409, 507])],
    }

    /// Delete a topic and its messages.
    DeleteTopic: DELETE "/v1/topics/{topic}" {
        call: delete_topic(topic: String),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Exempt,
        document: [if_match().forwarded().errors(&[404])],
    }

    /// Publish messages.
    Publish: POST "/v1/topics/{topic}/messages:publish" {
        call: publish(topic: String, [parameters: MessageParameters]),
        body: Publish(publish::PublishRequest<'_>),
        response: 200 publish::PublishResponse<'static>,
        priority: Data, memory: Entries, quota: Publish,
        document: [forwarded().errors(&[404, 409, 410, 507])],
    }

    /// Open an upload session for a large payload.
    CreateUpload: POST "/v1/topics/{topic}/uploads" {
        call: create_upload(topic: String),
        body: Json(payloads::UploadRequest),
        response: 201 payloads::UploadSession,
        priority: Data, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409, 410, 507])],
    }

    /// Get a download URL for the large payload of a message.
    CreateDownload: POST "/v1/topics/{topic}/downloads" {
        call: create_download(topic: String),
        body: Json(payloads::DownloadRequest),
        response: 200 payloads::DownloadUrl,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Upload a large payload to a signed URL, which needs no credentials.
    PutObject: PUT "/v1/objects/{token}" {
        call: put_object(token: SignedToken),
        body: Object(Raw),
        response: 204 (),
        priority: Data, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[410])],
    }

    /// Download a large payload from a signed URL, which needs no credentials.
    GetObject: GET "/v1/objects/{token}" {
        call: get_object(token: SignedToken),
        response: 200 Raw,
        priority: Data, memory: Entries, quota: Cpu,
        document: [raw_response("application/octet-stream").forwarded().errors(&[502])],
    }

    /// Delete the oldest messages of partitions.
    DeleteMessages: POST "/v1/topics/{topic}/messages:delete" {
        call: delete_messages(topic: String),
        body: Json(topics::DeleteMessagesRequest),
        response: 200 topics::DeleteMessagesResponse,
        priority: Admin, memory: Entries, quota: Exempt,
        document: [if_match().forwarded().errors(&[404, 416])],
    }

    /// Estimate what a deletion or a change of settings would delete.
    PreviewDeletion: POST "/v1/topics/{topic}/messages:preview-deletion" {
        call: preview_deletion(topic: String),
        body: Json(topics::PreviewDeletionRequest),
        response: 200 topics::DeletionPreview,
        priority: Admin, memory: Unpaged, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404, 409, 507])],
    }

    /// Read messages from given offsets, without a group.
    ReadMessages: POST "/v1/topics/{topic}/messages:read" {
        call: read_messages(topic: String),
        body: Json(messages::ReadRequest),
        response: 200 messages::FetchResponse<'static>,
        priority: Data, memory: Records, quota: Fetch,
        document: [forwarded().errors(&[404, 416])],
    }

    /// Search messages by key, id, header, text and time.
    SearchMessages: POST "/v1/topics/{topic}/messages:search" {
        call: search_messages(topic: String),
        body: Json(search::SearchRequest),
        response: 200 search::SearchPage,
        priority: Data, memory: Records, quota: Fetch,
        document: [optional_body().forwarded().errors(&[404])],
    }

    /// Show what has happened to messages in each group.
    TraceMessages: POST "/v1/topics/{topic}/messages:trace" {
        call: trace_messages(topic: String),
        body: Json(trace::TraceRequest),
        response: 200 trace::TracePage,
        priority: Data, memory: Entries, quota: Fetch,
        document: [forwarded().errors(&[404])],
    }

    /// Read one message or its raw payload.
    ReadMessage: GET "/v1/topics/{topic}/partitions/{partition}/messages/{offset}" {
        call: read_message(topic: String, partition: u32, offset: u64, [query: MessageQuery]),
        response: 200 messages::Message,
        priority: Data, memory: Entries, quota: Fetch,
        document: [raw_response("application/octet-stream").raw_response("text/plain").response::<()>(204)
            .forwarded().errors(&[404, 406, 416, 502])],
    }

    /// Look up the schema of a message in the schema registry.
    GetSchema: GET "/v1/topics/{topic}/schemas/{schema}" {
        call: get_schema(topic: String, schema: u32, [query: SchemaQuery]),
        response: 200 schemas::RegisteredSchema,
        priority: Data, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 502])],
    }

    /// Allocate a producer id or bump its epoch.
    InitProducer: POST "/v1/producers" {
        call: init_producer,
        body: Json(publish::ProducerRequest),
        response: 200 publish::ProducerResponse,
        priority: Admin, memory: Entries, quota: ProducerId,
        document: [optional_body().forwarded().errors(&[409])],
    }

    /// Publish messages and commit offsets atomically.
    RunTransaction: POST "/v1/transactions/{transactional_id}" {
        call: run_transaction(transactional_id: String),
        body: Transaction(transactions::TransactionRequest<'_>),
        repeatable_if: transactions::TransactionRequest::is_empty,
        response: 200 transactions::TransactionResult<'static>,
        priority: Data, memory: Entries, quota: Transaction,
        document: [optional_body().forwarded().errors(&[404, 409, 410, 507])],
    }

    /// List transactional ids.
    ListTransactions: GET "/v1/transactions" {
        call: list_transactions([page: Page]),
        response: 200 transactions::TransactionList<'static>,
        priority: Admin, memory: Page, quota: Cpu,
        document: [forwarded()],
    }

    /// Describe a transactional id and its last transaction.
    DescribeTransaction: GET "/v1/transactions/{transactional_id}" {
        call: describe_transaction(transactional_id: String),
        response: 200 transactions::Transaction<'static>,
        priority: Admin, memory: Unpaged, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Fence the producer of a transactional id and abort its transaction.
    AbortTransaction: DELETE "/v1/transactions/{transactional_id}" {
        call: abort_transaction(transactional_id: String),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// List the open transactions of a partition.
    ListOpenTransactions: GET "/v1/topics/{topic}/partitions/{partition}/transactions" {
        call: list_open_transactions(topic: String, partition: u32),
        response: 200 transactions::OpenTransactionList<'static>,
        priority: Admin, memory: Page, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Abort the hanging transaction that starts at an offset.
    AbortHangingTransaction: DELETE "/v1/topics/{topic}/partitions/{partition}/transactions/{offset}" {
        call: abort_hanging_transaction(topic: String, partition: u32, offset: u64),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// List groups.
    ListGroups: GET "/v1/groups" {
        call: list_groups([page: TenantPage]),
        response: 200 groups::GroupList<'static>,
        priority: Admin, memory: Page, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Describe the state, members and lag of a group.
    DescribeGroup: GET "/v1/groups/{group}" {
        call: describe_group(group: String, [query: TenantQuery]),
        response: 200 groups::Group<'static>,
        priority: Admin, memory: Unpaged, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Describe the settings of a group.
    DescribeGroupSettings: GET "/v1/groups/{group}/settings" {
        call: describe_group_settings(group: String, [query: TenantQuery]),
        response: 200 groups::GroupSettingsResponse,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [errors(&[404])],
    }

    /// Change the settings of a group, which need not exist yet.
    ChangeGroupSettings: PATCH "/v1/groups/{group}/settings" {
        call: change_group_settings(group: String, [query: TenantQuery]),
        body: Patch(groups::ChangeGroupSettingsRequest),
        response: 200 groups::GroupSettingsResponse,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Say what the deletion of a group would discard.
    PreviewGroupDeletion: GET "/v1/groups/{group}/deletion-preview" {
        call: preview_group_deletion(group: String, [query: TenantQuery]),
        response: 200 groups::GroupDeletionPreview,
        priority: Admin, memory: Unpaged, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Delete a group that has no members and no running workers.
    DeleteGroup: DELETE "/v1/groups/{group}" {
        call: delete_group(group: String, [query: TenantQuery]),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Exempt,
        document: [if_match().forwarded().errors(&[404, 409])],
    }

    /// Fetch messages, and settle those of earlier fetches.
    Fetch: POST "/v1/groups/{group}/messages:fetch" {
        call: fetch(group: String),
        body: Json(messages::FetchRequest),
        response: 200 messages::FetchResponse<'static>,
        priority: Data, memory: Records, quota: Fetch,
        document: [forwarded().errors(&[404, 409, 416, 507])],
    }

    /// Acknowledge leased messages.
    Ack: POST "/v1/groups/{group}/messages:ack" {
        call: ack(group: String),
        body: Json(share::AckRequest),
        response: 200 share::SettleResponse,
        priority: Admin, memory: Entries, quota: Exempt,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Report that leased messages failed.
    Nack: POST "/v1/groups/{group}/messages:nack" {
        call: nack(group: String),
        body: Json(share::NackRequest),
        response: 200 share::SettleResponse,
        priority: Admin, memory: Entries, quota: Exempt,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Hand leased messages back, at once or for a delay, without using an attempt.
    ReturnMessages: POST "/v1/groups/{group}/messages:return" {
        call: return_messages(group: String),
        body: Json(share::ReturnRequest),
        response: 200 share::SettleResponse,
        priority: Admin, memory: Entries, quota: Exempt,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Extend leases.
    Extend: POST "/v1/groups/{group}/messages:extend" {
        call: extend(group: String),
        body: Json(share::ExtendRequest),
        response: 200 share::SettleResponse,
        priority: Admin, memory: Entries, quota: Exempt,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Renew all leases of a worker.
    RenewLeases: POST "/v1/groups/{group}/leases:renew" {
        call: renew_leases(group: String),
        body: Json(share::RenewRequest),
        response: 200 share::RenewResponse<'static>,
        priority: Admin, memory: Entries, quota: Exempt,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Make the waiting retries of a key, a topic or the group due at once.
    RetryMessages: POST "/v1/groups/{group}/messages:retry" {
        call: retry_messages(group: String),
        body: Json(share::RetryRequest<'_>),
        response: 200 share::RetryResponse,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404, 409])],
    }

    /// List the keys that a failed message blocks.
    ListPausedKeys: GET "/v1/groups/{group}/paused-keys" {
        call: list_paused_keys(group: String, query: PausedQuery),
        response: 200 share::PausedKeyList,
        priority: Admin, memory: Page, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Give up the failed message that blocks a key or a partition, or cancel a delayed message.
    SkipKey: POST "/v1/groups/{group}/keys:skip" {
        call: skip_key(group: String),
        body: Json(share::SkipRequest<'_>),
        repeatable_if: share::SkipRequest::has_offset,
        response: 200 share::SkipResponse,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Give up the dead letters that match a filter and block a key or a partition.
    SkipMatchingKeys: POST "/v1/groups/{group}/keys:skip-matching" {
        call: skip_matching_keys(group: String),
        body: Json(share::SkipMatchingRequest),
        repeatable_if: share::SkipMatchingRequest::is_dry_run,
        response: 200 share::PausedKeyList,
        priority: Admin, memory: Page, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Commit offsets.
    CommitOffsets: POST "/v1/groups/{group}/offsets:commit" {
        call: commit_offsets(group: String),
        body: Json(groups::CommitRequest),
        response: 200 groups::CommitResponse<'static>,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Reset a group to an offset, a timestamp or the position of another group.
    ResetOffsets: POST "/v1/groups/{group}/offsets:reset" {
        call: reset_offsets(group: String),
        body: Json(groups::ResetRequest),
        response: 200 groups::ResetResponse<'static>,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [if_match().forwarded().errors(&[404, 409, 416, 507])],
    }

    /// Join or rejoin a group.
    JoinGroup: POST "/v1/groups/{group}/members:join" {
        call: join_group(group: String),
        body: Json(groups::JoinRequest),
        response: 200 groups::JoinResponse,
        priority: Data, memory: Entries, quota: Essential,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Renew a member's lease.
    Heartbeat: POST "/v1/groups/{group}/members:heartbeat" {
        call: heartbeat(group: String),
        body: Json(groups::HeartbeatRequest),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Essential,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Leave a group.
    LeaveGroup: POST "/v1/groups/{group}/members:leave" {
        call: leave_group(group: String),
        body: Json(groups::LeaveRequest),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Essential,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Dead-letter a message for a consumer group.
    DeadLetter: POST "/v1/groups/{group}/messages:dead-letter" {
        call: dead_letter(group: String),
        body: Json(dead_letters::DeadLetterRequest),
        response: 200 dead_letters::DeadLetterResponse,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409, 416, 507])],
    }

    /// List dead letters with their history.
    ListDeadLetters: GET "/v1/groups/{group}/dead-letters" {
        call: list_dead_letters(group: String, query: DeadLetterQuery),
        response: 200 dead_letters::DeadLetterList,
        priority: Data, memory: Entries, quota: Fetch,
        document: [forwarded().errors(&[404])],
    }

    /// Deliver dead letters again.
    CreateRedrive: POST "/v1/groups/{group}/redrives" {
        call: create_redrive(group: String),
        body: Json(dead_letters::RedriveRequest),
        response: 201 dead_letters::Redrive,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [response::<dead_letters::RedrivePreview>(200).forwarded().errors(&[404, 409, 507])],
    }

    /// Deliver one dead letter again with another payload.
    CorrectDeadLetter: POST "/v1/groups/{group}/dead-letters:correct" {
        call: correct_dead_letter(group: String),
        body: Json(dead_letters::CorrectionRequest<'_>),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Give up open dead letters, and resume the keys that they pause.
    DiscardDeadLetters: POST "/v1/groups/{group}/dead-letters:discard" {
        call: discard_dead_letters(group: String),
        body: Json(dead_letters::DiscardRequest),
        repeatable_if: dead_letters::DiscardRequest::is_dry_run,
        response: 200 dead_letters::DiscardResponse,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// List recent redrives.
    ListRedrives: GET "/v1/groups/{group}/redrives" {
        call: list_redrives(group: String),
        response: 200 dead_letters::RedriveList,
        priority: Admin, memory: Page, quota: Cpu,
        document: [forwarded()],
    }

    /// Describe the scope and progress of a redrive.
    DescribeRedrive: GET "/v1/groups/{group}/redrives/{id}" {
        call: describe_redrive(group: String, id: String),
        response: 200 dead_letters::Redrive,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Pause a redrive.
    PauseRedrive: POST "/v1/groups/{group}/redrives/{id}:pause" {
        call: pause_redrive(group: String, id: String),
        body: Json(dead_letters::EmptyRequest),
        response: 200 dead_letters::Redrive,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404, 409])],
    }

    /// Resume a redrive.
    ResumeRedrive: POST "/v1/groups/{group}/redrives/{id}:resume" {
        call: resume_redrive(group: String, id: String),
        body: Json(dead_letters::EmptyRequest),
        response: 200 dead_letters::Redrive,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404, 409])],
    }

    /// Cancel a redrive.
    CancelRedrive: POST "/v1/groups/{group}/redrives/{id}:cancel" {
        call: cancel_redrive(group: String, id: String),
        body: Json(dead_letters::EmptyRequest),
        response: 200 dead_letters::Redrive,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404, 409])],
    }

    /// List what needs attention, with causes and remedies.
    ListFindings: GET "/v1/attention" {
        call: list_findings,
        response: 200 attention::AttentionList,
        priority: Admin, memory: Unpaged, quota: Monitoring,
        document: [forwarded()],
    }

    /// Say what a request would delete, stop protecting, revive or reorder.
    PreviewChange: POST "/v1/changes:preview" {
        call: preview_change,
        body: Json(changes::PreviewChangeRequest),
        response: 200 changes::ChangePreview,
        priority: Admin, memory: Unpaged, quota: Cpu,
        document: [forwarded().errors(&[404, 409, 416, 507])],
    }

    /// Describe the caller.
    WhoAmI: GET "/v1/whoami" {
        call: whoami,
        response: 200 users::Identity,
        priority: Admin, memory: Entries, quota: Cpu,
    }

    /// List what the caller may do.
    ListPermissions: GET "/v1/whoami/permissions" {
        call: list_permissions(query: PermissionQuery),
        response: 200 users::Permissions,
        priority: Admin, memory: Entries, quota: Cpu,
    }

    /// List tenants.
    ListTenants: GET "/v1/tenants" {
        call: list_tenants([page: Page]),
        response: 200 tenants::TenantList,
        priority: Admin, memory: Page, quota: Cpu,
    }

    /// Create a tenant.
    CreateTenant: POST "/v1/tenants" {
        call: create_tenant,
        body: Json(tenants::CreateTenantRequest),
        response: 201 tenants::Tenant,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Describe a tenant, its quotas and its usage.
    DescribeTenant: GET "/v1/tenants/{tenant}" {
        call: describe_tenant(tenant: String),
        response: 200 tenants::TenantDescription,
        priority: Admin, memory: Entries, quota: Exempt,
        document: [errors(&[404])],
    }

    /// Change the settings of a tenant.
    ChangeTenant: PATCH "/v1/tenants/{tenant}" {
        call: change_tenant(tenant: String),
        body: Json(tenants::ChangeTenantRequest<'_>),
        response: 200 tenants::Tenant,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404])],
    }

    /// Delete a tenant that has no topics, with its users and ACLs.
    DeleteTenant: DELETE "/v1/tenants/{tenant}" {
        call: delete_tenant(tenant: String),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Get the quotas of a tenant.
    DescribeQuotas: GET "/v1/tenants/{tenant}/quotas" {
        call: describe_quotas(tenant: String),
        response: 200 tenants::Quotas,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [errors(&[404])],
    }

    /// Set or remove quotas.
    ChangeQuotas: PATCH "/v1/tenants/{tenant}/quotas" {
        call: change_quotas(tenant: String),
        body: Patch(tenants::QuotaChanges),
        response: 200 tenants::Quotas,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404])],
    }

    /// Get the default quotas of tenants and the quotas of Kafka client ids.
    DescribeQuotaRules: GET "/v1/quota-rules" {
        call: describe_quota_rules,
        response: 200 tenants::QuotaRules,
        priority: Admin, memory: Entries, quota: Cpu,
    }

    /// Set or remove default quotas of tenants, or quotas of Kafka client ids.
    ChangeQuotaRule: PATCH "/v1/quota-rules" {
        call: change_quota_rule,
        body: Json(tenants::ChangeQuotaRuleRequest),
        response: 200 tenants::QuotaRules,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[409])],
    }

    /// List the ACLs of a tenant.
    ListAcls: GET "/v1/tenants/{tenant}/acls" {
        call: list_acls(tenant: String),
        response: 200 acls::AclList,
        priority: Admin, memory: Unpaged, quota: Cpu,
        document: [errors(&[404])],
    }

    /// Create ACLs.
    CreateAcls: POST "/v1/tenants/{tenant}/acls" {
        call: create_acls(tenant: String),
        body: Json(acls::CreateAclsRequest),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Delete the ACLs that match any of the filters.
    DeleteAcls: POST "/v1/tenants/{tenant}/acls:delete" {
        call: delete_acls(tenant: String),
        body: Json(acls::DeleteAclsRequest),
        response: 200 acls::AclList,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// List users.
    ListUsers: GET "/v1/users" {
        call: list_users([page: Page]),
        response: 200 users::UserList,
        priority: Admin, memory: Page, quota: Cpu,
    }

    /// Create a user.
    CreateUser: POST "/v1/users" {
        call: create_user,
        body: Json(users::CreateUserRequest<'_>),
        response: 201 users::User,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Describe a user.
    DescribeUser: GET "/v1/users/{user}" {
        call: describe_user(user: String),
        response: 200 users::User,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [errors(&[404])],
    }

    /// Change the role or password of a user.
    ChangeUser: PATCH "/v1/users/{user}" {
        call: change_user(user: String),
        body: Json(users::ChangeUserRequest<'_>),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404, 409])],
    }

    /// Check whether a password is the user's current one.
    ComparePassword: POST "/v1/users/{user}/password:compare" {
        call: compare_password(user: String),
        body: Json(definitions::ComparePasswordRequest),
        response: 200 definitions::PasswordComparison,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [errors(&[404, 503])],
    }

    /// Delete a user and its ACLs.
    DeleteUser: DELETE "/v1/users/{user}" {
        call: delete_user(user: String),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// List the password hashes of all users, for a backup.
    ListPasswordHashes: GET "/v1/password-hashes" {
        call: list_password_hashes([page: Page]),
        response: 200 definitions::PasswordHashList,
        priority: Admin, memory: Page, quota: Cpu,
    }

    /// Create or change a user with the password hashes of a backup.
    RestoreUser: POST "/v1/users:restore" {
        call: restore_user,
        body: Json(definitions::RestoreUserRequest),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// List what is needed to create the topics again.
    ListTopicDefinitions: GET "/v1/definitions/topics" {
        call: list_topic_definitions([page: TenantPage]),
        response: 200 definitions::TopicDefinitionList,
        priority: Admin, memory: Page, quota: Cpu,
        document: [errors(&[404])],
    }

    /// List the groups that have settings, with those settings.
    ListGroupDefinitions: GET "/v1/definitions/groups" {
        call: list_group_definitions([page: TenantPage]),
        response: 200 definitions::GroupDefinitionList,
        priority: Admin, memory: Page, quota: Cpu,
        document: [errors(&[404])],
    }

    /// Describe the cluster and its brokers.
    DescribeCluster: GET "/v1/cluster" {
        call: describe_cluster,
        response: 200 cluster::Cluster,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [errors(&[503])],
    }

    /// List the replicas of all partitions.
    ListPartitions: GET "/v1/cluster/partitions" {
        call: list_partitions([page: Page]),
        response: 200 cluster::PlacementList,
        priority: Admin, memory: Page, quota: Cpu,
        document: [errors(&[503])],
    }

    /// Get the progress of replica balancing.
    DescribeRebalance: GET "/v1/cluster/rebalance" {
        call: describe_rebalance,
        response: 200 rebalance::Rebalance,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded()],
    }

    /// Get the moves that a rebalance would make.
    PlanRebalance: GET "/v1/cluster/rebalance/plan" {
        call: plan_rebalance,
        response: 200 rebalance::RebalancePlan,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded()],
    }

    /// Get the latency histograms of this broker.
    DescribeLatency: GET "/v1/broker/latency" {
        call: describe_latency(query: LatencyQuery),
        response: 200 performance::Latency,
        priority: Admin, memory: Unpaged, quota: Monitoring,
        document: [errors(&[404, 503])],
    }

    /// Get the hardware of this broker and its usage.
    DescribeResources: GET "/v1/broker/resources" {
        call: describe_resources,
        response: 200 performance::Resources,
        priority: Admin, memory: Entries, quota: Monitoring,
        document: [errors(&[503])],
    }

    /// Get the version, the startup settings and the recent log of this broker.
    DescribeDiagnostics: GET "/v1/broker/diagnostics" {
        call: describe_diagnostics,
        response: 200 performance::Diagnostics,
        priority: Admin, memory: Unpaged, quota: Monitoring,
    }

    /// List the drives of the brokers.
    ListDrives: GET "/v1/cluster/drives" {
        call: list_drives(query: DriveQuery),
        response: 200 drives::DriveList,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404])],
    }

    /// Drain a drive, or move a replica between the drives of a broker.
    ChangeDrive: POST "/v1/cluster/drives/changes" {
        call: change_drive,
        body: Json(drives::DriveChange),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 507])],
    }

    /// Check the health of the cluster.
    ClusterHealth: GET "/v1/cluster/health" {
        call: cluster_health,
        response: 200 cluster::ClusterHealth,
        priority: Admin, memory: Entries, quota: Monitoring,
        document: [response::<cluster::ClusterHealth>(503)],
    }

    /// Move leaders or replicas, or decommission a broker.
    ChangeCluster: POST "/v1/cluster/changes" {
        call: change_cluster,
        body: Json(cluster::ClusterChange),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409])],
    }

    /// Describe the settings that can change without a restart.
    DescribeConfig: GET "/v1/cluster/config" {
        call: describe_config,
        response: 200 config::ClusterConfig,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [errors(&[503])],
    }

    /// Change settings of the cluster or of one broker.
    ChangeConfig: PATCH "/v1/cluster/config" {
        call: change_config,
        body: Patch(config::ChangeConfigRequest),
        response: 200 config::ClusterConfig,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded()],
    }

    /// Show what finalizing an upgrade would change.
    PreviewUpgrade: GET "/v1/cluster/upgrade" {
        call: preview_upgrade,
        response: 200 config::UpgradePreview,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded()],
    }

    /// Finalize an upgrade, after which it cannot be rolled back.
    FinalizeUpgrade: POST "/v1/cluster/upgrade:finalize" {
        call: finalize_upgrade,
        response: 200 config::FinalizedUpgrade,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded()],
    }

    /// List the tiered topics of all clusters in the object store.
    ListStoredTopics: GET "/v1/store/topics" {
        call: list_stored_topics([page: Page]),
        response: 200 store::StoredTopicList,
        priority: Admin, memory: Page, quota: Cpu,
        document: [forwarded()],
    }

    /// Perform the next step of a check of the object store.
    CheckStore: POST "/v1/store:check" {
        call: check_store,
        body: Json(store::StoreCheckRequest),
        response: 200 store::StoreProgress,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [optional_body().forwarded().errors(&[404])],
    }

    /// Give up an unfinished restore, and delete its copies.
    AbortRestore: POST "/v1/store/restores:abort" {
        call: abort_restore,
        body: Json(store::AbortRestoreRequest),
        response: 204 (),
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded()],
    }

    /// Perform the next step of restoring a topic from the object store.
    RestoreTopic: POST "/v1/store:restore" {
        call: restore_topic,
        body: Json(store::StoreRestoreRequest),
        response: 200 store::StoreProgress,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [forwarded().errors(&[404, 409, 502, 507])],
    }

    /// Get the OpenAPI document.
    OpenApi: GET "/v1/openapi.json" {
        call: get_openapi,
        response: 200 Raw,
        priority: Admin, memory: Entries, quota: Cpu,
        document: [raw_response("application/json")],
    }

    /// Check liveness.
    Live: GET "/health/live" {
        call: live,
        response: 200 cluster::Health,
        priority: Admin, memory: Entries, quota: Exempt,
    }

    /// Check readiness.
    Ready: GET "/health/ready" {
        call: ready,
        response: 200 cluster::Health,
        priority: Admin, memory: Entries, quota: Exempt,
        document: [errors(&[503])],
    }

    /// Get the metrics of the broker, or of the caller's tenant, in the OpenMetrics format.
    Metrics: GET "/metrics" {
        call: metrics,
        response: 200 Raw,
        priority: Admin, memory: Entries, quota: Monitoring,
        document: [raw_response("application/openmetrics-text").forwarded()],
    }
}

/// Publishes one message with a raw payload. [`Operation::with_parameter`] sets its [`MessageParameters`].
pub fn publish_payload(topic: &str, payload: Vec<u8>) -> Operation<PublishResponse<'static>> {
    publish(topic, &PublishRequest::default()).with_body(&Raw(payload))
}

/// Asks what `operation` would give up. [`Operation::as_counted`] then confines it to that.
pub fn preview<T>(operation: &Operation<T>) -> Operation<ChangePreview> {
    preview_change(&PreviewChangeRequest {
        method: operation.method().to_owned(),
        path: operation.target().to_owned(),
        // A raw payload has no bearing on the answer.
        body: (operation.body()).and_then(|body| serde_json::from_slice(&body.bytes).ok()),
    })
}

/// Counts the dead letters that [`create_redrive`] would deliver. Overrides `dry_run`.
pub fn preview_redrive(group: &str, mut request: RedriveRequest) -> Operation<RedrivePreview> {
    request.dry_run = Some(true);
    create_redrive(group, &request).with_response()
}
